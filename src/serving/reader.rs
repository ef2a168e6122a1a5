//! Rows of one relation at one epoch: maps the relation's columns to its table's and turns stored
//! multiplicities into rows.
//!
//! A table without a key (`MaterializeMode::Multiset`) stores each row's multiplicity in an extra
//! last column, `_weight`.

use crate::pin::MissingValue;
use crate::pin::ReadPoint;
use crate::write::changes::{TableWriteSet, WriteSet};
use crate::write::reads::ReadLog;
use arrow::array::new_null_array;
use arrow::array::{
    Array, ArrayRef, BinaryArray, Int64Array, RecordBatch, RecordBatchOptions, UInt32Array,
};
use arrow::compute::take;
use arrow::datatypes::{FieldRef, SchemaRef};
use eddyline_protocol::{ColumnDef, Relation, TableDesc};
use eddyline_store::{
    KeyWindow, PrefixRows, ScanCondition, ScanOptions, StoreSnapshot, WindowLimit, WindowPage,
};
use eddyline_types::{Epoch, Error, ErrorKind, ObjectId, Result, SqlState};
use futures::stream::{BoxStream, StreamExt};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

/// A range of table keys.
pub type TableKeyRange = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// Rows of an expanded batch at most, so that one row with a huge multiplicity does not fill the
/// memory.
const EXPANDED_ROWS: usize = 8192;

/// Scans and point reads of one relation at one epoch. Cheap to clone.
#[derive(Clone)]
pub struct RelationReader {
    snapshot: StoreSnapshot,
    epoch: Epoch,
    relation: Arc<Relation>,
    desc: Arc<TableDesc>,
    schema: SchemaRef,
    weighted: bool,
    /// What the reading transaction has changed.
    changes: Option<Arc<TableWriteSet>>,
    /// Where a serializable transaction records its reads.
    log: Option<Arc<ReadLog>>,
    missing: Vec<MissingValue>,
    conditions: Vec<ScanCondition>,
    buffered_bytes: Option<Arc<AtomicUsize>>,
}

impl std::fmt::Debug for RelationReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.relation.name, self.epoch)
    }
}

impl RelationReader {
    /// A reader of a table or materialized view at the point's epoch.
    pub fn new(point: &ReadPoint, id: ObjectId) -> Result<Self> {
        let epoch = point.epoch(id)?;
        let (relation, mut desc) = point.relation(id)?;
        let is_same = |(field, column): (&FieldRef, &ColumnDef)| {
            (field.name(), field.data_type(), field.is_nullable())
                == (&column.name, &column.ty.data_type, column.nullable)
                && field.metadata().is_empty()
        };
        let is_stored_schema = desc.schema.fields().len() == relation.columns.len()
            && desc.schema.fields().iter().zip(&relation.columns).all(is_same);
        let schema = if is_stored_schema { desc.schema.clone() } else { relation.schema() };
        let stored = desc.schema.fields().len();
        let weighted = stored == relation.columns.len() + 1;
        if !weighted && stored != relation.columns.len() {
            return Err(Error::internal(format!(
                "\"{}\" has {} columns, its table {stored}",
                relation.name,
                relation.columns.len()
            )));
        }
        let mut changes = point.changes().of(id).cloned();
        changes.iter_mut().try_for_each(|changes| TableWriteSet::fit(changes, &relation))?;
        let mut snapshot = point.holding(id).snapshot().clone();
        snapshot.register(&desc);
        // A job's tables are committed together, unless one is newer than the snapshot.
        let job = point.catalog().jobs.get(&id.into());
        if snapshot.committed(desc.id) == Epoch::ZERO
            && job.is_some_and(|job| snapshot.committed(job.graph.errors_table) > Epoch::ZERO)
        {
            let message = format!(
                "could not serialize access: the columns of \"{}\" were widened concurrently",
                relation.name
            );
            return Err(Error::new(ErrorKind::Conflict, SqlState::SERIALIZATION_FAILURE, message));
        }
        if let Some(spilled) = changes.as_ref().and_then(|changes| changes.spilled.as_ref()) {
            snapshot.set_overlay(spilled.rows.clone());
        }
        // Filters name columns, and a table's plan keeps the names from before a RENAME.
        if !weighted {
            desc.schema = schema.clone();
        }
        let missing =
            point.missing_values.iter().filter(|value| value.table == id).cloned().collect();
        Ok(RelationReader {
            snapshot,
            epoch,
            relation,
            missing,
            conditions: Vec::new(),
            buffered_bytes: None,
            desc: Arc::new(desc),
            schema,
            weighted,
            changes,
            log: point.log().cloned(),
        })
    }

    /// A replaced relation just before its swap, for reading its changes.
    pub(crate) fn of_replaced(
        snapshot: &StoreSnapshot,
        old: &eddyline_protocol::replacement::ReplacedRelation,
    ) -> Self {
        RelationReader {
            snapshot: snapshot.clone(),
            epoch: snapshot.committed(old.table.id).min(Epoch(old.epoch.0.saturating_sub(1))),
            relation: old.relation.clone(),
            desc: Arc::new(old.table.clone()),
            schema: old.relation.schema(),
            weighted: old.table.schema.fields().len() > old.relation.columns.len(),
            changes: None,
            log: None,
            missing: Vec::new(),
            conditions: Vec::new(),
            buffered_bytes: None,
        }
    }

    /// For reading the changes up to an epoch.
    pub(crate) fn until(self, epoch: Epoch) -> Self {
        RelationReader { epoch: self.epoch.min(epoch), ..self }
    }

    /// A reader of what a relation had at its last checkpoint at or before an epoch.
    pub fn at(point: &ReadPoint, id: ObjectId, epoch: Epoch) -> Result<Self> {
        let now = Self::new(&point.clone().with_changes(WriteSet::default()), id)?;
        let added_later = now
            .relation
            .columns
            .iter()
            .enumerate()
            .filter(|(_, column)| epoch.millis() < column.added_ms);
        let missing = added_later
            .map(|(column, of)| MissingValue {
                table: id,
                column,
                value: new_null_array(&of.ty.data_type, 1),
            })
            .collect();
        match now.snapshot.clone().at(now.desc.id, epoch) {
            Some((snapshot, epoch)) => Ok(RelationReader { snapshot, epoch, missing, ..now }),
            None => Err(crate::time_travel::snapshot_too_old(
                &now.relation.name,
                epoch,
                now.snapshot.first_epoch(now.desc.id),
            )),
        }
    }

    /// A reader whose scans may leave out the rows that fail a condition.
    pub(crate) fn with_conditions(mut self, conditions: Vec<ScanCondition>) -> Self {
        self.conditions = conditions;
        self.conditions
            .retain(|condition| self.missing.iter().all(|value| value.column != condition.column));
        self
    }

    /// See [`ScanOptions::buffered_bytes`].
    pub(crate) fn reporting_to(&self, buffered_bytes: &Arc<AtomicUsize>) -> Self {
        RelationReader { buffered_bytes: Some(buffered_bytes.clone()), ..self.clone() }
    }

    /// All columns of the relation, hidden ones included.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// The relation.
    pub fn relation(&self) -> &Arc<Relation> {
        &self.relation
    }

    /// Its table.
    pub fn desc(&self) -> &Arc<TableDesc> {
        &self.desc
    }

    pub(crate) fn snapshot(&self) -> &StoreSnapshot {
        &self.snapshot
    }

    /// The epoch that is read.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Rows of some key ranges, one range after the other: the given columns of the relation, in
    /// order; `limit` is a hint to stop early.
    pub fn scan(
        &self,
        ranges: Vec<TableKeyRange>,
        columns: Vec<usize>,
        limit: Option<usize>,
    ) -> Result<BoxStream<'static, Result<RecordBatch>>> {
        if let Some(log) = &self.log {
            log.record(self.relation.id, ranges.iter().cloned());
        }
        if let Some(changes) = self.changes.as_ref().filter(|changes| !changes.is_all_spilled()) {
            return self.scan_changed(changes, ranges, columns);
        }
        let shape = Arc::new(ScanProjection::new(self, &columns)?);
        let batches = self.scan_stored(
            ranges,
            ScanOptions { columns: Some(shape.stored.clone()), limit, ..ScanOptions::default() },
        );
        Ok(expand_all(shape, batches))
    }

    fn scan_stored(
        &self,
        ranges: Vec<TableKeyRange>,
        options: ScanOptions,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        let (columns, missing) =
            (options.columns.clone().unwrap_or_default(), self.missing.clone());
        let options = ScanOptions {
            conditions: self.conditions.clone(),
            buffered_bytes: self.buffered_bytes.clone(),
            ..options
        };
        self.snapshot
            .scan_ranges(self.desc.id, self.epoch, ranges, options)
            .map(move |batch| filled(batch?, &columns, &missing))
            .boxed()
    }

    /// Scans the stored rows that the transaction has not changed, then the rows that it has
    /// written.
    fn scan_changed(
        &self,
        changes: &Arc<TableWriteSet>,
        ranges: Vec<TableKeyRange>,
        columns: Vec<usize>,
    ) -> Result<BoxStream<'static, Result<RecordBatch>>> {
        let schema = Arc::new(self.schema.project(&columns)?);
        let own = changes.rows_in(&ranges, &columns)?;
        let own = RecordBatch::try_new_with_options(
            schema.clone(),
            own.columns().to_vec(),
            &RecordBatchOptions::new().with_row_count(Some(own.num_rows())),
        )?;
        let changes = changes.clone();
        let stored = self.scan_stored(
            ranges,
            ScanOptions { columns: Some(columns), with_keys: true, ..ScanOptions::default() },
        );
        let untouched = stored.map(move |batch| {
            let batch = batch?;
            let (keys, rows) = batch
                .columns()
                .split_last()
                .ok_or_else(|| Error::internal("a scan gave no keys"))?;
            let keys = keys
                .as_any()
                .downcast_ref::<BinaryArray>()
                .ok_or_else(|| Error::internal("scan returned non-binary keys"))?;
            let kept = changes.untouched(keys);
            let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
            let rows = RecordBatch::try_new_with_options(schema.clone(), rows.to_vec(), &options)?;
            Ok(arrow::compute::filter_record_batch(&rows, &kept)?)
        });
        Ok(Box::pin(untouched.chain(futures::stream::once(async move { Ok(own) }))))
    }

    /// Rows of some table keys: position in `keys` and row, positions ascending. A key of a
    /// multiset gives as many rows as it has.
    pub async fn get(
        &self,
        keys: &BinaryArray,
        columns: &[usize],
    ) -> Result<(Vec<usize>, RecordBatch)> {
        if let Some(changes) = self.changes.as_ref().filter(|changes| !changes.is_all_spilled()) {
            return self.get_changed(changes, keys, columns).await;
        }
        if let Some(log) = &self.log {
            log.record(
                self.relation.id,
                keys.iter()
                    .flatten()
                    .map(|key| (Bound::Included(key.to_vec()), Bound::Included(key.to_vec()))),
            );
        }
        let shape = ScanProjection::new(self, columns)?;
        let (positions, batch) =
            self.snapshot.get(self.desc.id, self.epoch, keys, Some(&shape.stored)).await?;
        if self.weighted {
            return Err(Error::internal("a multiset has no keys to look up"));
        }
        Ok((positions, shape.rows(&filled(batch, &shape.stored, &self.missing)?, None)?))
    }

    async fn get_changed(
        &self,
        changes: &TableWriteSet,
        keys: &BinaryArray,
        columns: &[usize],
    ) -> Result<(Vec<usize>, RecordBatch)> {
        let stored = RelationReader { changes: None, ..self.clone() };
        let (positions, batch) = Box::pin(stored.get(keys, columns)).await?;
        let mut found: BTreeMap<usize, RecordBatch> =
            positions.into_iter().enumerate().map(|(i, at)| (at, batch.slice(i, 1))).collect();
        for (at, key) in keys.iter().enumerate() {
            match key.map(|k| changes.row(k, columns)).transpose()?.flatten() {
                None => {}
                Some(None) => drop(found.remove(&at)),
                Some(Some(row)) => {
                    let options = RecordBatchOptions::new().with_row_count(Some(1));
                    found.insert(
                        at,
                        RecordBatch::try_new_with_options(
                            batch.schema(),
                            row.columns().to_vec(),
                            &options,
                        )?,
                    );
                }
            }
        }
        Ok((
            found.keys().copied().collect(),
            arrow::compute::concat_batches(&batch.schema(), found.values())?,
        ))
    }

    /// Whether the transaction has changed nothing here, and does not record what it reads.
    pub(crate) fn has_only_stored_rows(&self) -> bool {
        self.changes.is_none() && self.log.is_none()
    }

    /// See [`StoreSnapshot::read_window`]. Only for a reader that [has only stored
    /// rows](Self::has_only_stored_rows).
    pub(crate) async fn read_window(
        &self,
        window: &KeyWindow,
        limit: WindowLimit,
        columns: &[usize],
    ) -> Result<Option<WindowPage>> {
        let mut page =
            self.snapshot.read_window(self.desc.id, self.epoch, window, limit, columns).await?;
        page.iter_mut().try_for_each(|page| fill(&mut page.columns, columns, &self.missing))?;
        Ok(page)
    }

    /// See [`StoreSnapshot::read_prefixes`]. Only for a reader that [has only stored
    /// rows](Self::has_only_stored_rows).
    pub(crate) async fn read_prefixes(
        &self,
        prefixes: &[&[u8]],
        max_rows: usize,
        columns: &[usize],
    ) -> Result<Option<PrefixRows>> {
        let mut found = self
            .snapshot
            .read_prefixes(self.desc.id, self.epoch, prefixes, max_rows, columns)
            .await?;
        found.iter_mut().try_for_each(|(_, arrays)| fill(arrays, columns, &self.missing))?;
        Ok(found)
    }

    /// See [`StoreSnapshot::row_versions`].
    pub fn row_versions(&self) -> Result<usize> {
        self.snapshot.row_versions(self.desc.id, self.epoch)
    }

    /// The rows in memory that the transaction has written, with all columns; `None`: it has
    /// changed none.
    pub fn own_rows(&self) -> Result<Option<RecordBatch>> {
        let all: Vec<usize> = (0..self.relation.columns.len()).collect();
        self.changes
            .as_ref()
            .map(|changes| changes.rows_in(&[(Bound::Unbounded, Bound::Unbounded)], &all))
            .transpose()
    }

    /// Whether the transaction has rows of this relation in temporary files.
    pub fn has_spilled_rows(&self) -> bool {
        self.changes.as_ref().is_some_and(|changes| changes.spilled.is_some())
    }

    /// Whether rows have multiplicities (then there is no key to look up).
    pub fn is_weighted(&self) -> bool {
        self.weighted
    }
}

/// Stored rows of the given columns, with the values that they lack.
fn filled(rows: RecordBatch, columns: &[usize], missing: &[MissingValue]) -> Result<RecordBatch> {
    if missing.iter().all(|value| !columns.contains(&value.column)) {
        return Ok(rows);
    }
    let (schema, mut arrays, _) = rows.into_parts();
    fill(&mut arrays, columns, missing)?;
    Ok(RecordBatch::try_new(schema, arrays)?)
}

fn fill(arrays: &mut [ArrayRef], columns: &[usize], missing: &[MissingValue]) -> Result<()> {
    for (array, column) in arrays.iter_mut().zip(columns) {
        if let Some(missing) = missing.iter().find(|value| value.column == *column) {
            *array = take(&missing.value, &UInt32Array::from_value(0, array.len()), None)?;
        }
    }
    Ok(())
}

/// Maps stored columns to output columns.
struct ScanProjection {
    /// Stored columns to read; the weight, if any, is last.
    stored: Vec<usize>,
    /// Number of leading output columns. The others only supply the row count or the weight.
    wanted: usize,
    weighted: bool,
    schema: SchemaRef,
}

impl ScanProjection {
    fn new(reader: &RelationReader, columns: &[usize]) -> Result<Self> {
        let schema = Arc::new(reader.schema.project(columns)?);
        let mut stored = columns.to_vec();
        if reader.weighted {
            stored.push(reader.desc.schema.fields().len() - 1);
        } else if stored.is_empty() && !reader.relation.columns.is_empty() {
            stored.push(narrowest(&reader.schema));
        }
        Ok(ScanProjection { stored, wanted: columns.len(), weighted: reader.weighted, schema })
    }

    /// A stored batch as rows of the relation; `indices`: which stored rows, with repetitions.
    fn rows(&self, batch: &RecordBatch, indices: Option<&UInt32Array>) -> Result<RecordBatch> {
        let rows = indices.map_or(batch.num_rows(), |i| i.len());
        let mut columns: Vec<ArrayRef> = Vec::with_capacity(self.wanted);
        for column in batch.columns().iter().take(self.wanted) {
            columns.push(match indices {
                Some(indices) => take(column, indices, None)?,
                None => column.clone(),
            });
        }
        Ok(RecordBatch::try_new_with_options(
            self.schema.clone(),
            columns,
            &RecordBatchOptions::new().with_row_count(Some(rows)),
        )?)
    }

    fn weights<'a>(&self, batch: &'a RecordBatch) -> Result<Option<&'a Int64Array>> {
        if !self.weighted {
            return Ok(None);
        }
        let column = batch.columns().last().and_then(|c| c.as_any().downcast_ref::<Int64Array>());
        let weights =
            column.ok_or_else(|| Error::corruption("a multiset's rows have no weights"))?;
        if weights.values().iter().all(|w| *w == 1) {
            return Ok(None);
        }
        if weights.values().iter().any(|w| *w < 0) {
            return Err(Error::corruption("a multiset has a negative multiplicity"));
        }
        Ok(Some(weights))
    }
}

fn narrowest(schema: &SchemaRef) -> usize {
    let width = |i: &usize| schema.field(*i).data_type().primitive_width().unwrap_or(usize::MAX);
    (0..schema.fields().len()).min_by_key(width).unwrap_or(0)
}

fn expand_all(
    shape: Arc<ScanProjection>,
    batches: impl futures::Stream<Item = Result<RecordBatch>> + Send + 'static,
) -> BoxStream<'static, Result<RecordBatch>> {
    let expanded = batches.flat_map(move |batch| {
        let shape = shape.clone();
        let parts: Box<dyn Iterator<Item = Result<RecordBatch>> + Send> = match batch {
            Err(e) => Box::new(std::iter::once(Err(e))),
            Ok(batch) => match shape.weights(&batch) {
                Err(e) => Box::new(std::iter::once(Err(e))),
                Ok(None) => Box::new(std::iter::once(shape.rows(&batch, None))),
                Ok(Some(weights)) => {
                    let repeats = RepeatedRowIndices { weights: weights.clone(), row: 0, given: 0 };
                    Box::new(repeats.map(move |indices| shape.rows(&batch, Some(&indices))))
                }
            },
        };
        futures::stream::iter(parts)
    });
    Box::pin(expanded)
}

/// Row numbers, each as often as its weight says, in portions of at most `EXPANDED_ROWS`.
struct RepeatedRowIndices {
    weights: Int64Array,
    row: usize,
    given: i64,
}

impl Iterator for RepeatedRowIndices {
    type Item = UInt32Array;

    fn next(&mut self) -> Option<UInt32Array> {
        let mut indices = Vec::new();
        while self.row < self.weights.len() && indices.len() < EXPANDED_ROWS {
            let missing = (self.weights.value(self.row) - self.given) as usize;
            let now = missing.min(EXPANDED_ROWS - indices.len());
            indices.resize(indices.len() + now, self.row as u32);
            if now == missing {
                self.row += 1;
                self.given = 0;
            } else {
                self.given += now as i64;
            }
        }
        (!indices.is_empty()).then(|| indices.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_repeat_as_often_as_their_weight_says() {
        let weights = vec![2i64, 0, 20_000, 1];
        let repeats = RepeatedRowIndices { weights: weights.clone().into(), row: 0, given: 0 };
        let mut seen = vec![0i64; 4];
        for part in repeats {
            assert!(part.len() <= EXPANDED_ROWS);
            part.values().iter().for_each(|i| seen[*i as usize] += 1);
        }
        assert_eq!(seen, weights);
    }
}
