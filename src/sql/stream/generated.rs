//! The type modifiers and NOT NULL of generated columns, for rows that a connector reads. No
//! statement checks those rows.

use super::lower::filter_plan;
use super::plan::StreamPlan;
use super::table::{is_processing_time, stored_expr};
use crate::bind::expr::{internal, null};
use crate::encode::encode_expr;
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::DFSchema;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr as Logical, ident, lit};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::functions::domains::CHECKED;
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::{Catalog, ColumnDef, Expr, OperatorKind, Relation};
use eddyline_types::Result;

/// How the text of a fitted value starts in a stored plan.
const FITTED: &str = "ASSIGN(";

fn value_schema(data_type: &DataType) -> Result<DFSchema> {
    DFSchema::try_from(Schema::new(vec![Field::new("value", data_type.clone(), true)]))
        .map_err(from_datafusion)
}

/// A generated value with the length or precision of its column. It fails for a text that is too
/// long.
pub(crate) fn fitted(
    catalog: &Catalog,
    relation: &Relation,
    column: &ColumnDef,
    mut value: Logical,
) -> Result<Logical> {
    let has_modifier = column.length.is_some()
        || column.interval_fields().is_some()
        || column.declared.as_ref().is_some_and(|declared| declared.modifier().is_some());
    // Rounding a processing time down could put it behind its watermark.
    let follows_clock = || relation.time.watermark.is_some() && is_processing_time(column);
    if column.hidden || !has_modifier || follows_clock() {
        return Ok(value);
    }
    let declared = column.sql_type();
    if let Some(length) = column.length {
        let (schema, result) =
            (value_schema(&DataType::Utf8)?, ColumnDef::new("fits", DataType::Boolean));
        let fits = stored_expr(
            &format!("length(rtrim(value)) <= {}", length.chars),
            &schema,
            &result,
            &Catalog::default(),
            true,
        )?;
        let message = format!("value too long for type {}", declared.element());
        value = internal(
            CHECKED,
            vec![
                value,
                null(&DataType::Utf8)?,
                lit(encode_expr(&fits, &schema)?.bytes),
                lit(message),
            ],
        );
    }
    let cast = stored_expr(
        &format!("CAST(value AS {declared})"),
        &value_schema(&column.data_type)?,
        column,
        catalog,
        true,
    )?;
    let replaced = cast.map_up(|part| {
        Ok(if part.try_as_col().is_some() {
            Transformed::yes(value.clone())
        } else {
            Transformed::no(part)
        })
    });
    Ok(replaced.map_err(from_datafusion)?.data)
}

/// The same for a plan. A running table that stores the column without its modifier goes on so: its
/// keys must stay the same.
pub(super) fn planned(
    catalog: &Catalog,
    relation: &Relation,
    column: &ColumnDef,
    value: &Logical,
    input: &DFSchema,
) -> Result<Expr> {
    let (plain, fitted) =
        (encode_expr(value, input)?, fitted(catalog, relation, column, value.clone())?);
    let fragments =
        catalog.jobs.get(&relation.id.into()).into_iter().flat_map(|job| &job.graph.fragments);
    let running =
        fragments.flat_map(|fragment| &fragment.chain).find_map(|node| match &node.kind {
            OperatorKind::Project { exprs } => exprs.get(node.schema.index_of(&column.name).ok()?),
            _ => None,
        });
    if fitted == *value || running.is_some_and(|expr| !expr.text.starts_with(FITTED)) {
        return Ok(plain);
    }
    Ok(Expr {
        text: format!("{FITTED}{} AS {})", plain.text, column.sql_type()),
        ..encode_expr(&fitted, input)?
    })
}

/// The generated columns in which a connector's rows cannot have NULL. Its plan has one filter for
/// each.
pub fn required_generated(relation: &Relation) -> Vec<&ColumnDef> {
    let is_checked = relation.spec().is_some_and(|spec| !spec.is_pushed());
    relation
        .columns
        .iter()
        .filter(|column| {
            is_checked && !column.hidden && column.generated.is_some() && column.is_required()
        })
        .collect()
}

/// The predicates of those filters. Each fails for a NULL, which drops the row with an error
/// record.
pub(super) fn null_checks(relation: &Relation, rows: &Schema) -> Result<Vec<Expr>> {
    let check = |column: &ColumnDef| {
        let message =
            format!("null value in column \"{}\" violates not-null constraint", column.name);
        let value = internal(
            CHECKED,
            vec![
                ident(&column.name),
                null(&column.data_type)?,
                lit(Vec::<u8>::new()),
                lit(message),
            ],
        );
        let schema = DFSchema::try_from(rows.clone()).map_err(from_datafusion)?;
        Ok(Expr {
            text: format!("{} IS NOT NULL", column.name),
            ..encode_expr(&value.is_not_null(), &schema)?
        })
    };
    required_generated(relation).into_iter().map(check).collect()
}

/// The rows that pass [`null_checks`].
pub(super) fn without_nulls(relation: &Relation, rows: StreamPlan) -> Result<StreamPlan> {
    Ok(null_checks(relation, &rows.arrow_schema())?.into_iter().fold(rows, filter_plan))
}
