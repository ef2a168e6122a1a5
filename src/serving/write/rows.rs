//! What INSERT, UPDATE and DELETE write: computes the rows, checks NOT NULL, and evaluates
//! RETURNING. Sends nothing.
//!
//! An inserted row replaces a stored one with the same primary key; within a statement the last one
//! wins. The caller locks the rows that it touches ([`touched`]) and computes it again if they were
//! changed in between ([`are_unchanged`]).

use super::constraints::{self, row_text};
use crate::cancel::CancelToken;
use crate::lookup::PointRead;
use crate::pin::ReadPoint;
use crate::reader::RelationReader;
use crate::sequences::SessionSequences;
use crate::write::changes::{WriteSet, keys_of, row_id_column, weighted};
use crate::write::declared_types;
use crate::write::locks::MAX_ROWS;
use arrow::array::{
    Array, ArrayRef, BinaryArray, BooleanArray, RecordBatch, UInt32Array, new_null_array,
};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{Field, Schema};
use arrow_row::{RowConverter, SortField};
use eddyline_env::spawn;
use eddyline_expr::CompiledExpr;
use eddyline_expr::bound::BoundQuery;
use eddyline_protocol::control::{DmlChanges, DmlKind};
use eddyline_protocol::plan::Expr;
use eddyline_protocol::{ColumnDef, Relation, TableDesc};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::key::{KeyCodec, KeyField, KeyOrder, key_order};
use eddyline_types::{Error, ErrorKind, ObjectId, Result, SqlState};
use std::collections::HashSet;
use std::sync::Arc;

/// Larger inputs are processed off the async workers, so that they do not stall other sessions.
pub(super) const HEAVY_BYTES: usize = 1 << 20;

/// A bound DML statement.
pub struct DmlExecution<'a> {
    /// The table.
    pub relation: ObjectId,
    /// Which statement.
    pub kind: DmlKind,
    /// INSERT: the new rows, all columns in storage order but the hidden row id. DELETE: the stored
    /// rows. UPDATE: the stored rows followed by the new ones.
    pub rows: &'a BoundQuery,
    /// Fast path for `rows`: a point read (`None`: one empty row), and expressions over its
    /// columns, the parameters and `now()`.
    pub short: Option<(Option<PointRead<'a>>, &'a [CompiledExpr])>,
    /// The direct plan of `rows`.
    pub direct: Option<&'a crate::direct::DirectPlan>,
    /// Values of `$1`, `$2`, ...
    pub parameters: &'a [ArrayRef],
    /// Expressions over all columns of the relation, and the schema of their result.
    pub returning: Option<(&'a [Expr], &'a arrow::datatypes::SchemaRef)>,
    /// Cancels the statement.
    pub cancel: &'a CancelToken,
    /// The session's sequences, and the columns of `rows` that they fill.
    pub numbered: Option<(&'a SessionSequences, &'a [(usize, ObjectId)])>,
}

/// What a DML statement writes and returns.
#[derive(Debug)]
pub struct DmlRows {
    /// For `DmlSink::write`.
    pub changes: DmlChanges,
    /// Rows inserted, updated or deleted, for the command tag.
    pub affected: u64,
    /// The rows of RETURNING.
    pub returning: Option<RecordBatch>,
}

/// Computes what a statement writes from all rows of its query.
pub async fn compute(
    point: &ReadPoint,
    request: &DmlExecution<'_>,
    all: RecordBatch,
) -> Result<DmlRows> {
    let relation = point.relation(request.relation)?.0;
    if request.kind == DmlKind::Update && !relation.key.is_empty() {
        check_keys_free(point, &relation, &all).await?;
    }
    compute_part(relation, request, all).await
}

/// The same for some of the rows. The caller checks that new keys are free.
pub async fn compute_part(
    relation: Arc<Relation>,
    request: &DmlExecution<'_>,
    all: RecordBatch,
) -> Result<DmlRows> {
    if request.short.is_some() || slice_bytes(&all) < HEAVY_BYTES {
        return from_rows(&relation, request.kind, all, request.returning, request.cancel);
    }
    let returning = request.returning.map(|(exprs, output)| (exprs.to_vec(), output.clone()));
    let (kind, cancel) = (request.kind, request.cancel.clone());
    let finish = spawn::query(eddyline_env::clock::StatementTime::current().scope(async move {
        let returning = returning.as_ref().map(|(exprs, output)| (exprs.as_slice(), output));
        from_rows(&relation, kind, all, returning, &cancel)
    }));
    finish.await.map_err(task_failed)?
}

pub(super) fn task_failed(error: impl std::fmt::Display) -> Error {
    Error::internal(format!("DML task failed: {error}"))
}

/// The table keys of the changed rows; `None` if there are too many to lock individually. New rows
/// without a key are omitted.
pub fn touched(
    relation: &Relation,
    desc: &TableDesc,
    changes: &DmlChanges,
) -> Result<Option<BinaryArray>> {
    let inserts =
        if row_id_column(relation).is_some() { &[][..] } else { changes.inserts.as_slice() };
    let all = inserts.iter().chain(&changes.changes);
    if all.clone().map(|c| c.num_rows()).sum::<usize>() > MAX_ROWS {
        return Ok(None);
    }
    all_touched(relation, desc, changes).map(Some)
}

/// Like `touched`, without a limit.
pub fn all_touched(
    relation: &Relation,
    desc: &TableDesc,
    changes: &DmlChanges,
) -> Result<BinaryArray> {
    let inserts =
        if row_id_column(relation).is_some() { &[][..] } else { changes.inserts.as_slice() };
    let all = inserts
        .iter()
        .chain(&changes.changes)
        .map(|c| keys_of(desc, c.batch()))
        .collect::<Result<Vec<_>>>()?;
    Ok(all.iter().flat_map(|keys| keys.iter()).collect())
}

/// The table keys of the rows that are deleted or get another key. An update has its old rows, then
/// its new ones in the same order.
pub fn removed_keys(desc: &TableDesc, changes: &DmlChanges) -> Result<BinaryArray> {
    let (old, new): (Vec<_>, Vec<_>) = changes
        .changes
        .iter()
        .filter(|chunk| chunk.num_rows() > 0)
        .partition(|chunk| chunk.weight(0) < 0);
    let same_keys = |a: &RecordBatch, b: &RecordBatch| {
        desc.key_columns().iter().all(|column| a.column(*column) == b.column(*column))
    };
    if old.len() == new.len()
        && old.iter().zip(&new).all(|(old, new)| same_keys(old.batch(), new.batch()))
    {
        return Ok(BinaryArray::new_null(0));
    }
    let [old, new] = [old, new].map(|chunks| {
        chunks.iter().map(|chunk| keys_of(desc, chunk.batch())).collect::<Result<Vec<_>>>()
    });
    let (old, new) = (old?, new?);
    let mut successors = new.iter().flatten();
    Ok(old.iter().flatten().filter(|key| successors.next() != Some(*key)).collect())
}

/// Whether rows of a table are the same at both points. Many rows (`None`) are not compared: then
/// any new epoch counts.
pub async fn are_unchanged(
    before: &ReadPoint,
    now: &ReadPoint,
    table: ObjectId,
    keys: Option<&BinaryArray>,
) -> Result<bool> {
    let stored = |point: &ReadPoint| {
        RelationReader::new(&point.clone().with_changes(WriteSet::default()), table)
    };
    if before.epoch(table)? == now.epoch(table)? {
        return Ok(true);
    }
    let (before, now) = (stored(before)?, stored(now)?);
    let Some(keys) = keys else { return Ok(false) };
    let all: Vec<usize> =
        (0..before.schema().fields().len().min(now.schema().fields().len())).collect();
    let (before, now) = (before.get(keys, &all).await?, now.get(keys, &all).await?);
    Ok(before.0 == now.0 && before.1.columns() == now.1.columns())
}

/// An UPDATE that moves a row to the key of a row that it does not touch is refused.
async fn check_keys_free(point: &ReadPoint, relation: &Relation, rows: &RecordBatch) -> Result<()> {
    let width = relation.columns.len();
    let key = |from: usize| {
        relation.key.iter().map(|c| rows.column(from + c).clone()).collect::<Vec<_>>()
    };
    let (old, new) = (key(0), key(width));
    if old.iter().zip(&new).all(|(old, new)| Arc::ptr_eq(old, new) || old == new) {
        return Ok(());
    }
    let (old_bytes, new_bytes) = (key_bytes(relation, &old)?, key_bytes(relation, &new)?);
    let vacated: HashSet<&[u8]> = (0..rows.num_rows()).map(|i| old_bytes.value(i)).collect();
    let moved: Vec<u32> = (0..rows.num_rows())
        .filter(|i| !vacated.contains(new_bytes.value(*i)))
        .map(|i| i as u32)
        .collect();
    if moved.is_empty() {
        return Ok(());
    }
    let reader = RelationReader::new(point, relation.id)?;
    let moved = arrow::compute::take_record_batch(rows, &UInt32Array::from(moved))?;
    let columns: Vec<ArrayRef> =
        reader.desc().key.iter().map(|k| moved.column(width + k.column).clone()).collect();
    if columns.iter().any(|c| c.logical_null_count() > 0) {
        return Ok(());
    }
    let keys = reader.desc().key_codec()?.encode(&columns, moved.num_rows())?;
    match reader.get(&keys, &[]).await?.0.first() {
        Some(taken) => {
            let values = RecordBatch::try_new(
                loose_schema(relation, &relation.key),
                relation.key.iter().map(|c| moved.column(width + c).clone()).collect(),
            )?;
            Err(duplicate_key(relation, &values, *taken))
        }
        None => Ok(()),
    }
}

/// Coerces rows from COPY or REST to their columns' declared types. `rows` is laid out as
/// [`DmlExecution::rows`].
pub fn fitted(relation: &Relation, rows: RecordBatch) -> Result<RecordBatch> {
    declared_types::fit(relation, DmlKind::Insert, rows)
}

/// Values of any type as a column would store them.
pub fn assigned(relation: &Relation, column: usize, values: &ArrayRef) -> Result<ArrayRef> {
    let column = &relation.columns[column];
    let values = eddyline_expr::assignment::assign(values, &column.ty.data_type)?;
    declared_types::fit_column(relation, column, &values)
}

/// The changes for inserting rows from COPY or REST.
pub fn from_given(relation: &Relation, rows: RecordBatch, cancel: &CancelToken) -> Result<DmlRows> {
    from_rows(relation, DmlKind::Insert, fitted(relation, rows)?, None, cancel)
}

/// The changes for updating `old` rows to `new`.
pub async fn from_update(
    point: &ReadPoint,
    relation: &Relation,
    old: &RecordBatch,
    new: Vec<ArrayRef>,
) -> Result<DmlChanges> {
    let halves = declared_types::fit(
        relation,
        DmlKind::Update,
        positional([old.columns().to_vec(), new].concat(), old.num_rows())?,
    )?;
    check_keys_free(point, relation, &halves).await?;
    Ok(update(relation, &halves)?.0)
}

/// What a DELETE of stored rows writes.
pub fn from_delete(rows: &RecordBatch) -> Result<DmlChanges> {
    Ok(DmlChanges::new(Vec::new(), weighted(rows, -1)?))
}

/// Nullable columns without names.
pub fn positional(columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
    let fields: Vec<Field> = columns
        .iter()
        .enumerate()
        .map(|(i, c)| Field::new(format!("c{i}"), c.data_type().clone(), true))
        .collect();
    let options = arrow::array::RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)?)
}

/// New rows with all stored columns: a row id is NULL.
pub fn with_row_id(relation: &Relation, rows: &RecordBatch) -> Result<RecordBatch> {
    let mut columns = rows.columns().to_vec();
    if let Some(position) = row_id_column(relation) {
        columns.insert(
            position.min(columns.len()),
            new_null_array(&relation.columns[position].ty.data_type, rows.num_rows()),
        );
    }
    if columns.len() == relation.columns.len() {
        positional(columns, rows.num_rows())
    } else {
        Err(altered(relation))
    }
}

/// The changes and RETURNING rows for rows that are already coerced to their declared types.
pub fn from_rows(
    relation: &Relation,
    kind: DmlKind,
    rows: RecordBatch,
    returning: Option<(&[Expr], &arrow::datatypes::SchemaRef)>,
    cancel: &CancelToken,
) -> Result<DmlRows> {
    let affected = rows.num_rows() as u64;
    let width = relation.columns.len();
    let stored: Vec<usize> = (0..width).collect();
    cancel.enter(|| {
        let (changes, visible) = match kind {
            DmlKind::Insert => insert(relation, rows, cancel)?,
            DmlKind::Delete => {
                let rows = renamed(relation, &stored, &rows, 0)?;
                (DmlChanges::new(Vec::new(), weighted(&rows, -1)?), rows)
            }
            DmlKind::Update => update(relation, &rows)?,
        };
        let returning = match returning {
            Some((exprs, output)) => Some(evaluate(exprs, output, &visible)?),
            None => None,
        };
        Ok(DmlRows { changes, affected, returning })
    })
}

/// The changes of an INSERT, and its rows with all columns of the relation for RETURNING (a row id
/// is NULL there).
fn insert(
    relation: &Relation,
    rows: RecordBatch,
    cancel: &CancelToken,
) -> Result<(DmlChanges, RecordBatch)> {
    let row_id = row_id_column(relation);
    let given: Vec<usize> = (0..relation.columns.len()).filter(|i| Some(*i) != row_id).collect();
    let rows = renamed(relation, &given, &rows, 0)?;
    check_not_null(relation, &given, &rows)?;
    let mut columns: Vec<ArrayRef> = rows.columns().to_vec();
    if let Some(position) = row_id {
        columns.insert(
            position,
            new_null_array(&relation.columns[position].ty.data_type, rows.num_rows()),
        );
    }
    let rows = match row_id {
        Some(_) => rows,
        None => last_of_each_key(relation, rows, cancel)?,
    };
    let visible = RecordBatch::try_new(
        loose_schema(relation, &(0..relation.columns.len()).collect::<Vec<_>>()),
        columns,
    )?;
    Ok((DmlChanges::new(weighted(&rows, 1)?, Vec::new()), visible))
}

/// The changes of an UPDATE. A row that keeps its values is included, because it is locked and gets
/// a new version.
fn update(relation: &Relation, rows: &RecordBatch) -> Result<(DmlChanges, RecordBatch)> {
    let width = relation.columns.len();
    let stored: Vec<usize> = (0..width).collect();
    let old = renamed(relation, &stored, rows, 0)?;
    let new = rows.columns().get(width..2 * width).ok_or_else(|| altered(relation))?;
    let new = RecordBatch::try_new(old.schema(), new.to_vec())?;
    check_not_null(relation, &stored, &new)?;
    if relation.key.iter().any(|column| old.column(*column) != new.column(*column)) {
        check_keys_differ(relation, &new)?;
    }
    Ok((DmlChanges::new(Vec::new(), [weighted(&old, -1)?, weighted(&new, 1)?].concat()), new))
}

/// Drops the deletes of rows that an UPDATE writes back unchanged. The table then ignores those
/// rows, and its readers see no change.
pub fn without_redundant_deletes(mut changes: DmlChanges) -> Result<DmlChanges> {
    let deletes = changes
        .changes
        .iter()
        .take_while(|chunk| chunk.num_rows() > 0 && chunk.weight(0) < 0)
        .count();
    let rest = changes.changes.split_off(deletes);
    for (at, old) in std::mem::take(&mut changes.changes).into_iter().enumerate() {
        match rest.get(at).filter(|new| new.num_rows() == old.num_rows()) {
            Some(new) => changes.changes.extend(weighted(
                &filter_record_batch(old.batch(), &rows_that_differ(old.batch(), new.batch())?)?,
                -1,
            )?),
            None => changes.changes.push(old),
        }
    }
    changes.changes.extend(rest);
    Ok(changes)
}

/// An all-nullable schema. NOT NULL is checked separately, for a better message than Arrow's.
fn loose_schema(relation: &Relation, columns: &[usize]) -> arrow::datatypes::SchemaRef {
    let columns: Vec<ColumnDef> = columns
        .iter()
        .map(|i| ColumnDef { nullable: true, ..relation.columns[*i].clone() })
        .collect();
    eddyline_protocol::catalog::schema_of(&columns)
}

/// The error for a table whose columns changed during the statement.
pub fn altered(relation: &Relation) -> Error {
    Error::new(
        ErrorKind::Conflict,
        SqlState::SERIALIZATION_FAILURE,
        format!("table \"{}\" was altered concurrently", relation.name),
    )
    .with_hint("Run the statement again.")
}

/// Columns `from..` of a result as the given columns of the relation.
fn renamed(
    relation: &Relation,
    columns: &[usize],
    rows: &RecordBatch,
    from: usize,
) -> Result<RecordBatch> {
    let arrays = rows.columns().get(from..from + columns.len());
    let arrays = arrays.ok_or_else(|| altered(relation))?;
    let options = arrow::array::RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    Ok(RecordBatch::try_new_with_options(
        loose_schema(relation, columns),
        arrays.to_vec(),
        &options,
    )?)
}

/// NOT NULL and PRIMARY KEY: neither may hold NULL.
pub(super) fn check_not_null(
    relation: &Relation,
    columns: &[usize],
    rows: &RecordBatch,
) -> Result<()> {
    for (array, position) in rows.columns().iter().zip(columns) {
        let column = &relation.columns[*position];
        let required = column.is_required() || relation.key.contains(position);
        if column.hidden || !required || array.logical_null_count() == 0 {
            continue;
        }
        let nulls = array.logical_nulls();
        let row =
            (0..array.len()).find(|i| nulls.as_ref().is_some_and(|n| n.is_null(*i))).unwrap_or(0);
        let shown: Vec<usize> =
            (0..columns.len()).filter(|at| !relation.columns[columns[*at]].hidden).collect();
        return Err(constraints::null_value(relation, &column.name, &rows.project(&shown)?, row));
    }
    Ok(())
}

pub(super) fn row_bytes(columns: &[ArrayRef]) -> Result<arrow_row::Rows> {
    let fields = columns.iter().map(|c| SortField::new(c.data_type().clone())).collect();
    Ok(RowConverter::new(fields)?.convert_columns(columns)?)
}

/// Keeps the last row of each key: inside an epoch rows have no order, so a statement that has two
/// for one key must decide by itself.
fn last_of_each_key(
    relation: &Relation,
    rows: RecordBatch,
    cancel: &CancelToken,
) -> Result<RecordBatch> {
    if relation.key.is_empty() || rows.num_rows() < 2 {
        return Ok(rows);
    }
    cancel.check()?;
    let order = order_by_key(relation, &rows)?;
    if order.repeats.is_none() {
        return Ok(rows);
    }
    let is_last = |at: &usize| at + 1 == rows.num_rows() || !order.repeats(at + 1);
    let mut kept: Vec<u32> =
        (0..rows.num_rows()).filter(is_last).map(|at| order.rows[at]).collect();
    kept.sort_unstable();
    Ok(arrow::compute::take_record_batch(&rows, &UInt32Array::from(kept))?)
}

/// An UPDATE that gives two rows one key is refused, as in Postgres.
fn check_keys_differ(relation: &Relation, new: &RecordBatch) -> Result<()> {
    if relation.key.is_empty() || new.num_rows() < 2 {
        return Ok(());
    }
    let order = order_by_key(relation, new)?;
    match (0..new.num_rows()).filter(|at| order.repeats(*at)).map(|at| order.rows[at]).min() {
        Some(row) => Err(duplicate_key(relation, &new.project(&relation.key)?, row as usize)),
        None => Ok(()),
    }
}

fn order_by_key(relation: &Relation, rows: &RecordBatch) -> Result<KeyOrder> {
    Ok(key_order(&key_bytes(relation, rows.project(&relation.key)?.columns())?))
}

/// Bytes that are equal for the values that a table takes as one key.
fn key_bytes(relation: &Relation, key: &[ArrayRef]) -> Result<BinaryArray> {
    let field = |(values, at): (&ArrayRef, &usize)| KeyField {
        is_canonical: relation.columns[*at].ty.has_canonical_keys,
        ..KeyField::ascending(values.data_type().clone())
    };
    KeyCodec::new(key.iter().zip(&relation.key).map(field).collect())?
        .encode(key, key.first().map_or(0, |values| values.len()))
}

/// 23505; `values` are key columns.
pub fn duplicate_key(relation: &Relation, values: &RecordBatch, row: usize) -> Error {
    let names: Vec<&str> =
        relation.key.iter().map(|c| relation.columns[*c].name.as_str()).collect();
    constraints::duplicate(
        relation,
        &relation.key_name(),
        &format!("({})=({})", names.join(", "), row_text(values.columns(), row)),
    )
}

fn rows_that_differ(old: &RecordBatch, new: &RecordBatch) -> Result<BooleanArray> {
    let (old, new) = (row_bytes(old.columns())?, row_bytes(new.columns())?);
    Ok((0..old.num_rows()).map(|i| Some(old.row(i).data() != new.row(i).data())).collect())
}

fn evaluate(
    exprs: &[Expr],
    output: &arrow::datatypes::SchemaRef,
    rows: &RecordBatch,
) -> Result<RecordBatch> {
    let mut columns = Vec::with_capacity(exprs.len());
    for expr in exprs {
        columns.push(CompiledExpr::compile(&expr.bytes, rows.schema_ref())?.evaluate_strict(rows)?);
    }
    let options = arrow::array::RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    Ok(RecordBatch::try_new_with_options(output.clone(), columns, &options)?)
}

/// Completes rows with the generated columns that are computed from their finished values.
pub fn with_late_columns(
    columns: Vec<ArrayRef>,
    late: &[(usize, Expr)],
    rows: usize,
) -> Result<RecordBatch> {
    let given = positional(columns, rows)?;
    if late.is_empty() {
        return Ok(given);
    }
    let mut columns = given.columns().to_vec();
    for (at, expr) in late {
        columns[*at] =
            CompiledExpr::compile(&expr.bytes, given.schema_ref())?.evaluate_strict(&given)?;
    }
    positional(columns, rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{Int64Array, StringArray};
    use arrow::datatypes::DataType;

    fn relation(key: Vec<usize>) -> Relation {
        let mut columns =
            vec![ColumnDef::new("k", DataType::Int64), ColumnDef::new("v", DataType::Utf8)];
        if key.is_empty() {
            columns.push(ColumnDef {
                hidden: true,
                nullable: false,
                ..ColumnDef::new("_row_id", DataType::Int64)
            });
        } else {
            columns[0].nullable = false;
        }
        Relation {
            id: ObjectId(1),
            schema_name: "public".into(),
            name: "t".into(),
            body: eddyline_protocol::RelationBody::Table(None),
            columns,
            key,
            append_only: false,
            definition: String::new(),
            depends_on: Vec::new(),
            table: None,
            owner: "root".into(),
            created_ms: 0,
            needs_migration: false,
            inputs: Vec::new(),
            time: Default::default(),
            rules: Default::default(),
        }
    }

    #[test]
    fn texts_that_are_too_long_are_refused_unless_only_blanks_are() {
        let mut relation = relation(vec![0]);
        relation.columns[1].ty.length =
            Some(eddyline_protocol::TextLength { chars: 2, blanks_ignored: false });
        let insert = |text| {
            from_given(
                &relation,
                batch(vec![longs(vec![Some(1)]), texts(vec![text])]),
                &CancelToken::default(),
            )
        };
        let written = |text| {
            insert(text)
                .map(|rows| rows.changes.inserts[0].batch().column(1).clone())
                .expect("it fits")
        };
        for (given, kept) in [
            (Some("äö"), Some("äö")),
            (Some("a    "), Some("a ")),
            (Some(""), Some("")),
            (None, None),
        ] {
            assert_eq!(&written(given), &texts(vec![kept]));
        }
        let error = insert(Some("äöü")).expect_err("three characters");
        assert_eq!(
            (error.sqlstate(), error.message()),
            (SqlState::STRING_TRUNCATION, "value too long for type character varying(2)")
        );
    }

    fn batch(columns: Vec<ArrayRef>) -> RecordBatch {
        let fields: Vec<Field> = columns
            .iter()
            .enumerate()
            .map(|(i, c)| Field::new(format!("x{i}"), c.data_type().clone(), true))
            .collect();
        RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).expect("columns fit")
    }

    fn longs(values: Vec<Option<i64>>) -> ArrayRef {
        Arc::new(Int64Array::from(values))
    }

    fn texts(values: Vec<Option<&str>>) -> ArrayRef {
        Arc::new(StringArray::from(values))
    }

    #[test]
    fn an_insert_keeps_the_last_row_of_a_key_and_counts_all() {
        let rows = batch(vec![
            longs(vec![Some(1), Some(2), Some(1)]),
            texts(vec![Some("a"), Some("b"), Some("c")]),
        ]);
        let out =
            from_rows(&relation(vec![0]), DmlKind::Insert, rows, None, &CancelToken::default())
                .expect("valid rows");
        assert_eq!(out.affected, 3);
        let chunk = &out.changes.inserts[0];
        assert_eq!(
            chunk.batch().columns(),
            [longs(vec![Some(2), Some(1)]), texts(vec![Some("b"), Some("c")])]
        );
        assert!(chunk.weights().is_none());
    }

    #[test]
    fn a_table_without_a_key_keeps_every_row_and_gets_no_row_id_here() {
        let rows = batch(vec![
            longs(vec![Some(1), Some(1), None]),
            texts(vec![Some("a"), Some("a"), None]),
        ]);
        let out =
            from_rows(&relation(vec![]), DmlKind::Insert, rows, None, &CancelToken::default())
                .expect("valid rows");
        assert_eq!(out.changes.inserts[0].num_rows(), 3);
        assert_eq!(out.changes.inserts[0].batch().num_columns(), 2);
    }

    #[test]
    fn nulls_in_a_key_are_refused_with_the_row() {
        let rows = batch(vec![longs(vec![Some(1), None]), texts(vec![Some("a"), Some("b")])]);
        let error =
            from_rows(&relation(vec![0]), DmlKind::Insert, rows, None, &CancelToken::default())
                .expect_err("NULL in a key");
        assert_eq!(error.sqlstate(), SqlState::NOT_NULL_VIOLATION);
        assert_eq!(error.detail(), Some("Failing row contains (null, b)."));
        assert_eq!(
            error.message(),
            "null value in column \"k\" of relation \"t\" violates not-null constraint"
        );
    }

    #[test]
    fn an_update_writes_both_halves_of_what_changes() {
        let rows = batch(vec![
            longs(vec![Some(1), Some(2)]),
            texts(vec![Some("a"), Some("b")]),
            longs(vec![Some(1), Some(2)]),
            texts(vec![Some("a"), Some("z")]),
        ]);
        let out =
            from_rows(&relation(vec![0]), DmlKind::Update, rows, None, &CancelToken::default())
                .expect("valid rows");
        assert_eq!(out.affected, 2);
        let changes: Vec<(i64, i64)> = without_redundant_deletes(out.changes)
            .expect("valid rows")
            .changes
            .iter()
            .flat_map(|c| {
                let keys =
                    c.column(0).as_any().downcast_ref::<Int64Array>().expect("longs").clone();
                (0..c.num_rows()).map(|i| (keys.value(i), c.weight(i))).collect::<Vec<_>>()
            })
            .collect();
        assert_eq!(changes, [(2, -1), (1, 1), (2, 1)]);
        let twice = batch(vec![
            longs(vec![Some(1), Some(2)]),
            texts(vec![None, None]),
            longs(vec![Some(3), Some(3)]),
            texts(vec![None, None]),
        ]);
        let error =
            from_rows(&relation(vec![0]), DmlKind::Update, twice, None, &CancelToken::default())
                .expect_err("two rows, one key");
        assert_eq!(
            (error.sqlstate(), error.detail()),
            (SqlState::UNIQUE_VIOLATION, Some("Key (k)=(3) already exists."))
        );
    }
}
