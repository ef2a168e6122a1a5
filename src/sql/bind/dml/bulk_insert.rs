//! Binds a long INSERT of constants directly to a record batch.

use super::{copy, numbering};
use crate::bind::{Binder, dml, privileges};
use crate::parse::{BulkInsertTree, StatementTree};
use crate::statement::{BoundStatement, CopyOptions, ParsedStatement};
use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::{Field, Schema};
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
    })
}

/// Falls back to the planner. The suspect row is planned alone first, so that an error does not
/// cost planning all rows.
fn planned(binder: &Binder<'_>, tree: &BulkInsertTree, row: usize) -> Result<BoundStatement> {
    let bind = |parsed: &ParsedStatement| {
        let StatementTree::Sql(insert) = &parsed.tree else {
            return Err(Error::internal("an INSERT was expected"));
        };
        let binder = Binder::new(parsed, &binder.context, &binder.types, false);
        let bound = super::bind_modifying(&binder, insert)?;
        privileges::check(&binder, &bound)?;
        Ok(bound)
    };
    bind(&tree.one(binder.parsed, row)?)?;
    bind(&tree.planned(binder.parsed)?)
}
