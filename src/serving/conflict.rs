//! INSERT ... ON CONFLICT: new rows against the stored ones with their keys. Who calls has locked the keys.

use crate::cancel::Cancel;
use crate::changes::keys_of;
use crate::dml::{DmlKind, DmlRows, duplicate_key, from_rows};
use crate::pin::ReadPoint;
use crate::reader::RelationReader;
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, BooleanArray, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::compute::{concat_batches, filter_record_batch, take, take_record_batch};
use arrow::datatypes::{Field, Schema, SchemaRef};
use eddyline_expr::CompiledExpr;
use eddyline_protocol::plan::Expr;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::collections::HashSet;
use std::sync::Arc;

/// What becomes of a row whose key is taken. Expressions are over the stored row, the new one, and the statement's parameters.
#[derive(Clone, Copy, Debug)]
pub struct OnConflict<'a> {
    /// The row that replaces the stored one; `None`: the new row is left out.
    pub update: Option<&'a [Expr]>,
    /// Which rows are replaced.
    pub filter: Option<&'a Expr>,
    /// Values of `$1`, `$2`, ...: arrays of one row.
    pub parameters: &'a [ArrayRef],
}

/// Table keys of new rows. `rows` has all columns of the table.
pub fn keys(point: &ReadPoint, table: ObjectId, rows: &RecordBatch) -> Result<BinaryArray> {
    keys_of(&point.relation(table)?.1, rows)
}

/// What the statement writes and returns, and the keys that it moves rows to.
pub async fn resolve(
    point: &ReadPoint,
    table: ObjectId,
    rows: RecordBatch,
    on: OnConflict<'_>,
    returning: Option<(&[Expr], &SchemaRef)>,
    cancel: &Cancel,
) -> Result<(DmlRows, BinaryArray)> {
    let (relation, desc) = point.relation(table)?;
    let keys = keys_of(&desc, &rows)?;
    let mut seen = HashSet::with_capacity(keys.len());
    let first: BooleanArray = keys.iter().map(|k| Some(k.is_none_or(|k| seen.insert(k)))).collect();
    if first.true_count() < keys.len() && on.update.is_some() {
        return Err(Error::user(SqlState::CARDINALITY_VIOLATION, "ON CONFLICT DO UPDATE command cannot affect row a second time")
            .with_hint("Ensure that no rows proposed for insertion within the same command have duplicate constrained values."));
    }
    let rows = filter_record_batch(&rows, &first)?;
    let keys = keys_of(&desc, &rows)?;
    let all: Vec<usize> = (0..relation.columns.len()).collect();
    let (taken, stored) = RelationReader::new(point, table)?.get(&keys, &all).await?;
    let is_taken: HashSet<usize> = taken.iter().copied().collect();
    let free: BooleanArray = (0..rows.num_rows()).map(|i| Some(!is_taken.contains(&i))).collect();
    let mut done = from_rows(&relation, DmlKind::Insert, filter_record_batch(&rows, &free)?, returning, cancel)?;
    let Some(update) = on.update.filter(|_| !taken.is_empty()) else { return Ok((done, BinaryArray::new_null(0))) };

    let excluded = take_record_batch(&rows, &UInt32Array::from_iter_values(taken.iter().map(|i| *i as u32)))?;
    let mut columns: Vec<ArrayRef> = stored.columns().iter().chain(excluded.columns()).cloned().collect();
    let repeated = UInt32Array::from(vec![0; taken.len()]);
    columns.extend(on.parameters.iter().map(|p| take(p, &repeated, None)).collect::<std::result::Result<Vec<_>, _>>()?);
    let mut both = positional(columns, taken.len())?;
    if let Some(filter) = on.filter {
        let passes = CompiledExpr::compile(&filter.bytes, both.schema_ref())?.evaluate_strict(&both)?;
        both = filter_record_batch(&both, passes.as_boolean())?;
    }
    let new = update.iter().map(|e| CompiledExpr::compile(&e.bytes, both.schema_ref())?.evaluate_strict(&both));
    let mut halves = both.columns()[..all.len()].to_vec();
    halves.extend(new.collect::<Result<Vec<_>>>()?);
    let halves = crate::declared_types::fit(&relation, DmlKind::Update, positional(halves, both.num_rows())?)?;
    let (old, new) = (halves.project(&all)?, positional(halves.columns()[all.len()..].to_vec(), both.num_rows())?);
    let updated = from_rows(&relation, DmlKind::Update, halves, returning, cancel)?;
    let new_keys = check_moved_keys(point, table, &keys, &old, &new).await?;
    done.affected += updated.affected;
    done.changes.changes.extend(updated.changes.changes);
    done.returning = match (done.returning, updated.returning) {
        (Some(a), Some(b)) => Some(concat_batches(&a.schema(), [&a, &b])?),
        (a, b) => a.or(b),
    };
    Ok((done, new_keys))
}

/// Refuses to move a row to a key that is stored or `proposed` for insertion, unless an earlier row has left it. Returns the new keys.
async fn check_moved_keys(
    point: &ReadPoint,
    table: ObjectId,
    proposed: &BinaryArray,
    old: &RecordBatch,
    new: &RecordBatch,
) -> Result<BinaryArray> {
    let (relation, desc) = point.relation(table)?;
    let (from, to) = (keys_of(&desc, old)?, keys_of(&desc, new)?);
    let moved: Vec<usize> = (0..from.len()).filter(|row| from.value(*row) != to.value(*row)).collect();
    let targets = BinaryArray::from_iter_values(moved.iter().map(|row| to.value(*row)));
    if moved.is_empty() {
        return Ok(targets);
    }
    let stored = RelationReader::new(point, table)?.get(&targets, &[]).await?.0;
    let mut taken: HashSet<&[u8]> = proposed.iter().flatten().chain(stored.iter().map(|at| targets.value(*at))).collect();
    for row in moved {
        if !taken.insert(to.value(row)) {
            return Err(duplicate_key(&relation, &new.project(&relation.key)?, row));
        }
        taken.remove(from.value(row));
    }
    Ok(targets)
}

fn positional(columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
    let fields: Vec<Field> = columns.iter().enumerate().map(|(i, c)| Field::new(format!("c{i}"), c.data_type().clone(), true)).collect();
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)?)
}
