//! Binds a long INSERT of constants or parameters directly to a record batch.

use super::{copy, numbering};
use crate::bind::{Binder, dml, privileges};
use crate::parse::{BulkInsertTree, ParameterInsertTree, StatementTree};
use crate::statement::{BoundStatement, CopyOptions, DmlStatement, ParsedStatement};
use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::{DataType, Field, Schema};
use eddyline_protocol::ColumnDef;
use eddyline_types::sql_types::{NUMERIC, TypeIdentity, UnmodifiedType};
use eddyline_types::{Error, Result};
use std::sync::Arc;

pub fn bind_rows(binder: &Binder<'_>, tree: &BulkInsertTree) -> Result<BoundStatement> {
    let relation = binder.target(&tree.name, "insert into")?;
    let (listed, mut targets) = dml::insert_targets(binder, &relation, &tree.columns)?;
    if !tree.overriding {
        numbering::check_generated_always(&relation, &targets)?;
    }
    let width = tree.rows.width();
    dml::check_width(width, targets.len(), listed)?;
    targets.truncate(width);
    let (mut fields, mut arrays) = (Vec::new(), Vec::new());
    for (column, target) in targets.iter().enumerate() {
        let of = &relation.columns[*target];
        // Their text depends on more than the storage type.
        let is_local = binder.zone.is_some()
            && matches!(of.ty.sql_type().element(), eddyline_types::SqlType::TimeTz(_));
        if is_local || of.ty.interval_fields().is_some() {
            return planned(binder, tree, 0);
        }
        let read_as = binder.zone.as_ref().map_or_else(
            || of.ty.data_type.clone(),
            |zone| eddyline_types::time_zone::labelled(&of.ty.data_type, zone),
        );
        match binder.date_style().order.scope(|| tree.rows.column(column, &read_as)) {
            Ok(array) => arrays.push(eddyline_expr::assignment::assign(&array, &of.ty.data_type)?),
            Err(row) => return planned(binder, tree, row),
        }
        fields.push(Field::new(&of.name, of.ty.data_type.clone(), true));
    }
    let options = RecordBatchOptions::new().with_row_count(Some(tree.rows.len()));
    let rows = RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), arrays, &options)?;
    Ok(BoundStatement::InsertRows {
        into: Box::new(copy::rows_into(binder, &relation, targets, CopyOptions::default())?),
        rows,
        parameters: Vec::new(),
    })
}

/// The planner checks the first row and infers its types. All rows go to the planner if a value
/// would need more than a conversion between numbers.
pub fn bind_parameter_rows(
    binder: &Binder<'_>,
    tree: &ParameterInsertTree,
) -> Result<BoundStatement> {
    let planned = || bind_planned(binder, &tree.planned(binder.parsed)?, &binder.types);
    let has_types = binder.types.iter().any(Option::is_some);
    let first = match bind_planned(binder, &tree.first(binder.parsed)?, &[]) {
        Ok(BoundStatement::Dml(first)) => first,
        Err(error) if !has_types && !tree.has_clauses() => return Err(error),
        _ => return planned(),
    };
    let inferred = &first.parameters;
    let relation = binder.target(&tree.name, "insert into")?;
    let (_, mut targets) = dml::insert_targets(binder, &relation, &tree.columns)?;
    targets.truncate(tree.width);
    let columns = Vec::from_iter(targets.iter().map(|target| &relation.columns[*target]));
    let parameters = Vec::from_iter((0..tree.rows * tree.width).map(|at| {
        let inferred = inferred[at % tree.width].clone();
        let given = binder.types.get(at).and_then(Option::as_ref);
        (given.map_or_else(|| inferred.clone(), |of| of.storage.clone()), inferred)
    }));
    let is_own = |(given, column): (&Option<UnmodifiedType>, &&ColumnDef)| {
        let own =
            [TypeIdentity::Storage, column.ty.base_identity(), column.ty.unmodified().identity];
        given.as_ref().is_none_or(|of| own.contains(&of.identity))
    };
    let is_number = |of: &DataType| of.is_numeric() || *of == NUMERIC;
    let converts = |from: &DataType, to: &DataType| from == to || is_number(from) && is_number(to);
    let is_plain = |(column, inferred): (&&ColumnDef, &DataType)| {
        converts(inferred, &column.ty.data_type) && column.ty.interval_fields().is_none()
    };
    if binder.types.len() > parameters.len()
        || !binder.types.iter().zip(columns.iter().cycle()).all(is_own)
        || !columns.iter().zip(inferred).all(is_plain)
        || !parameters.iter().all(|(given, inferred)| converts(given, inferred))
    {
        return planned();
    }
    if tree.has_clauses() {
        return match first.short {
            Some(_) => Ok(BoundStatement::Dml(Box::new(DmlStatement {
                parameter_rows: parameters,
                ..*first
            }))),
            None => planned(),
        };
    }
    let fields = columns.iter().map(|of| Field::new(&of.name, of.ty.data_type.clone(), true));
    Ok(BoundStatement::InsertRows {
        rows: RecordBatch::new_empty(Arc::new(Schema::new(Vec::from_iter(fields)))),
        into: Box::new(copy::rows_into(binder, &relation, targets, CopyOptions::default())?),
        parameters,
    })
}

/// Falls back to the planner. The suspect row is planned alone first, so that an error does not
/// cost planning all rows.
fn planned(binder: &Binder<'_>, tree: &BulkInsertTree, row: usize) -> Result<BoundStatement> {
    bind_planned(binder, &tree.one(binder.parsed, row)?, &binder.types)?;
    bind_planned(binder, &tree.planned(binder.parsed)?, &binder.types)
}

fn bind_planned(
    binder: &Binder<'_>,
    parsed: &ParsedStatement,
    types: &[Option<UnmodifiedType>],
) -> Result<BoundStatement> {
    let StatementTree::Sql(insert) = &parsed.tree else {
        return Err(Error::internal("an INSERT was expected"));
    };
    let binder = Binder::new(parsed, &binder.context, types, false);
    let bound = super::bind_modifying(&binder, insert)?;
    privileges::check(&binder, &bound)?;
    Ok(bound)
}
