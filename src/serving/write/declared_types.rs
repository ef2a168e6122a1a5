//! Written values must fit their columns' declared types: text lengths, precisions, vector lengths,
//! enum labels and domains, also in arrays and fields.

use arrow::array::{Array, Int32Array, StructArray};
use arrow::array::{ArrayRef, AsArray, RecordBatch, StringArray};
use eddyline_expr::functions::enums::{map_elements, unknown_label};
use eddyline_protocol::control::DmlKind;
use eddyline_protocol::{ColumnDef, Relation, TextLength};
use eddyline_types::Result;
use eddyline_types::vector::{VectorColumn, check_length};
use std::sync::Arc;

/// Rows that a statement writes (as for [`crate::write::rows::DmlExecution::rows`]) as their
/// columns store them. Errors: 22001, 22P02.
pub fn fit(relation: &Relation, kind: DmlKind, rows: RecordBatch) -> Result<RecordBatch> {
    if kind == DmlKind::Delete
        || relation.columns.iter().all(|c| {
            c.ty.length.is_none()
                && c.ty.declared.is_none()
                && c.ty.domain.is_none()
                && !is_bpchar(c)
                && c.ty.interval_fields().is_none()
                && c.ty.numeric_modifier().is_none()
        })
    {
        return Ok(rows);
    }
    let first = if kind == DmlKind::Update { relation.columns.len() } else { 0 };
    let written = relation.columns.iter().filter(|c| kind == DmlKind::Update || !c.is_row_id());
    let mut columns = rows.columns().to_vec();
    for (column, definition) in columns.iter_mut().skip(first).zip(written) {
        *column = fit_column(relation, definition, column)?;
        check_domains(column, definition)?;
    }
    Ok(RecordBatch::try_new(rows.schema(), columns)?)
}

/// Values of a column's type as it stores them. Its domain is not checked.
pub fn fit_column(relation: &Relation, column: &ColumnDef, values: &ArrayRef) -> Result<ArrayRef> {
    let values = conforming(values, column)?;
    // Values that differ only in their padding are one key.
    if is_bpchar(column) && relation.key.iter().any(|at| relation.columns[*at].name == column.name)
    {
        return fitted(&values, TextLength { chars: u32::MAX, blanks_ignored: true });
    }
    Ok(values)
}

fn is_bpchar(column: &ColumnDef) -> bool {
    matches!(column.ty.scalar_type, Some(eddyline_types::SqlType::Char(None)))
}

fn check_domains(column: &ArrayRef, definition: &ColumnDef) -> Result<()> {
    for (of, condition, message) in
        definition.ty.domain.iter().flat_map(|domain| domain.constraints())
    {
        eddyline_expr::functions::domains::check(column, of, condition, &message)?;
    }
    let Some(declared) = definition
        .ty
        .declared
        .as_ref()
        .filter(|of| of.fields.iter().any(|column| column.ty.has_domain_constraints()))
    else {
        return Ok(());
    };
    let check_fields = |rows: &ArrayRef| {
        let present = arrow::compute::filter(rows, &arrow::compute::is_not_null(rows)?)?;
        present
            .as_struct()
            .columns()
            .iter()
            .zip(&declared.fields)
            .try_for_each(|(field, definition)| check_domains(field, definition))?;
        Ok(rows.clone())
    };
    map_elements(column, &check_fields).map(drop)
}

fn conforming(column: &ArrayRef, definition: &ColumnDef) -> Result<ArrayRef> {
    let column = &definition
        .ty
        .interval_fields()
        .map_or_else(|| Ok(column.clone()), |fields| fields.truncate(column))?;
    if let Some((precision, scale)) = definition.ty.numeric_modifier() {
        return eddyline_expr::functions::fit_numbers(column, precision, scale);
    }
    let Some(declared) = &definition.ty.declared else {
        let is_char =
            matches!(definition.ty.sql_type().element(), eddyline_types::SqlType::Char(_));
        let length =
            definition.ty.length.map(|length| TextLength { blanks_ignored: is_char, ..length });
        return length.map_or_else(
            || Ok(column.clone()),
            |length| map_elements(column, &|texts| fitted(texts, length)),
        );
    };
    map_elements(column, &|values| {
        if let Some((labels, texts)) = declared.labels.as_ref().zip(values.as_string_opt::<i32>()) {
            let unknown =
                texts.iter().flatten().find(|text| !labels.iter().any(|label| label == text));
            return unknown.map_or_else(
                || Ok(values.clone()),
                |label| Err(unknown_label(&declared.name, label)),
            );
        }
        if let Some(rows) = values.as_struct_opt() {
            let fields = rows
                .columns()
                .iter()
                .zip(&declared.fields)
                .map(|(field, definition)| conforming(field, definition));
            return Ok(Arc::new(StructArray::try_new(
                rows.fields().clone(),
                fields.collect::<Result<_>>()?,
                rows.nulls().cloned(),
            )?));
        }
        if let Some(length) = declared.dimensions {
            return VectorColumn::new(values)
                .iter()
                .flatten()
                .try_for_each(|value| check_length(value, length.into()))
                .map(|()| values.clone());
        }
        let digits = Int32Array::from(vec![declared.precision.map_or(6, i32::from); values.len()]);
        eddyline_expr::functions::evaluate(
            "eddy_round_time",
            vec![values.clone(), Arc::new(digits)],
        )
    })
}

fn fitted(column: &ArrayRef, length: TextLength) -> Result<ArrayRef> {
    let Some(texts) = column.as_string_opt::<i32>() else { return Ok(column.clone()) };
    let limit = length.chars as usize;
    // No text has more characters than bytes.
    let fits = |text: &str| text.len() <= limit && !(length.blanks_ignored && text.ends_with(' '));
    if texts.iter().flatten().all(fits) {
        return Ok(column.clone());
    }
    let kept = texts.iter().map(|text| text.map(|text| length.fit(text)).transpose());
    Ok(Arc::new(kept.collect::<Result<StringArray>>()?))
}
