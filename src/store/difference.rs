//! The multiset difference between the rows of two tables, in bounded memory.
//!
//! One pass merges both tables by key and sums weights by a fingerprint of the row, so rows that
//! keep their place cancel at once. A second pass reads the rows whose sums are not zero. If too
//! many differ, both passes are repeated for ranges of fingerprints.
//! The order of the output depends only on the rows, not on how they are stored.

use crate::{ScanOptions, StoreSnapshot};
use arrow::array::{
    ArrayRef, AsArray, BinaryArray, RecordBatch, RecordBatchOptions, new_null_array,
};
use arrow::datatypes::{Int64Type, SchemaRef};
use arrow::row::{RowConverter, SortField};
use eddyline_protocol::replacement::TableProjection;
use eddyline_types::conversion;
use eddyline_types::key::KeyRange;
use eddyline_types::sql_types::is_extended;
use eddyline_types::{Chunk, Epoch, Error, Result};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;
use xxhash_rust::xxh3::xxh3_128;

/// Fingerprints in memory; about 35 MB. The positions of change feeds depend on it.
const MAX_FINGERPRINTS: usize = 900_000;

/// A table at one epoch.
#[derive(Clone)]
pub struct DifferenceSide {
    pub snapshot: StoreSnapshot,
    pub epoch: Epoch,
    pub projection: TableProjection,
}

/// The rows of a new table minus those of an old one.
#[derive(Clone)]
pub struct TableDifference {
    /// The old and the new table.
    sides: [DifferenceSide; 2],
    /// Columns are cast to it.
    schema: SchemaRef,
    pub range: KeyRange,
    pub max_fingerprints: usize,
}

struct FingerprintedRows {
    rows: RecordBatch,
    keys: BinaryArray,
    fingerprints: Vec<u128>,
    /// Negative in the old table.
    weights: Vec<i64>,
}

struct RowCursor {
    batches: BoxStream<'static, Result<FingerprintedRows>>,
    batch: Option<FingerprintedRows>,
    at: usize,
}

impl RowCursor {
    async fn next_batch(&mut self) -> Result<()> {
        self.batch = self.batches.try_next().await?;
        self.at = 0;
        Ok(())
    }

    /// The key, fingerprint and weight of the current row.
    fn row(&self) -> Option<(&[u8], u128, i64)> {
        self.batch.as_ref().map(|batch| {
            (batch.keys.value(self.at), batch.fingerprints[self.at], batch.weights[self.at])
        })
    }
}

impl TableDifference {
    pub fn new(sides: [DifferenceSide; 2], schema: SchemaRef) -> Self {
        TableDifference {
            sides,
            schema,
            range: (Bound::Unbounded, Bound::Unbounded),
            max_fingerprints: MAX_FINGERPRINTS,
        }
    }

    /// Compares two tables at their last commits. The columns are the new table's, and nullable.
    pub fn of_committed(snapshot: &StoreSnapshot, sides: &[TableProjection; 2]) -> Result<Self> {
        let stored = snapshot.check(sides[1].table, Epoch::MAX)?;
        let fields: Vec<_> = sides[1]
            .columns
            .iter()
            .flatten()
            .map(|column| stored.field(*column).clone().with_nullable(true))
            .collect();
        let side = |projection: TableProjection| DifferenceSide {
            snapshot: snapshot.clone(),
            epoch: snapshot.committed(projection.table),
            projection,
        };
        Ok(Self::new(sides.clone().map(side), arrow::datatypes::Schema::new(fields).into()))
    }

    /// Retractions and insertions, in chunks that are not empty.
    pub fn changes(self) -> BoxStream<'static, Result<Chunk>> {
        self.changes_of(&[0, 1])
    }

    /// The same with all retractions first, at twice the cost.
    pub fn retractions_first(self) -> BoxStream<'static, Result<Chunk>> {
        self.clone().changes_of(&[0]).chain(self.changes_of(&[1])).boxed()
    }

    fn changes_of(self, sides: &'static [usize]) -> BoxStream<'static, Result<Chunk>> {
        let passes = stream::try_unfold((self, Some(0)), move |(this, first)| async move {
            let Some(first) = first else { return Ok::<_, Error>(None) };
            let (mut sums, last) = this.sum_weights(first).await?;
            let has_changes = |side: &&usize| sums.values().any(|sum| (*sum > 0) == (**side == 1));
            let scans: Vec<_> =
                sides.iter().filter(has_changes).map(|side| this.scan(*side)).collect();
            let chunks =
                stream::iter(scans).flatten().map(move |batch| take_changes(batch?, &mut sums));
            Ok(Some((chunks, (this, last.checked_add(1)))))
        });
        passes.try_flatten().try_filter(|chunk| std::future::ready(!chunk.is_empty())).boxed()
    }

    /// The sums that are not zero, for the fingerprints from `first` up to the returned one.
    async fn sum_weights(&self, first: u128) -> Result<(HashMap<u128, i64>, u128)> {
        let mut cursors =
            [0, 1].map(|side| RowCursor { batches: self.scan(side), batch: None, at: 0 });
        for cursor in &mut cursors {
            cursor.next_batch().await?;
        }
        let mut sums: HashMap<u128, i64> = HashMap::new();
        let mut last = u128::MAX;
        loop {
            let (advanced, change) = match (cursors[0].row(), cursors[1].row()) {
                (None, None) => return Ok((sums, last)),
                (Some(old), Some(new)) if old.1 == new.1 && old.2 == -new.2 => (0..2, None),
                (Some(old), new) if new.is_none_or(|new| old.0 <= new.0) => (0..1, Some(old)),
                (_, new) => (1..2, new),
            };
            if let Some((_, fingerprint, weight)) =
                change.filter(|change| (first..=last).contains(&change.1))
            {
                if *sums.entry(fingerprint).and_modify(|sum| *sum += weight).or_insert(weight) == 0
                {
                    sums.remove(&fingerprint);
                }
                while sums.len() > self.max_fingerprints {
                    last = first.midpoint(last);
                    sums.retain(|fingerprint, _| *fingerprint <= last);
                }
            }
            for cursor in &mut cursors[advanced] {
                cursor.at += 1;
                if cursor.batch.as_ref().is_some_and(|batch| batch.weights.len() == cursor.at) {
                    cursor.next_batch().await?;
                    tokio::task::coop::consume_budget().await;
                }
            }
        }
    }

    fn scan(&self, side: usize) -> BoxStream<'static, Result<FingerprintedRows>> {
        let DifferenceSide { snapshot, epoch, projection } = self.sides[side].clone();
        let read = Vec::from_iter(BTreeSet::from_iter(
            projection.columns.iter().flatten().copied().chain(projection.weight),
        ));
        let options = ScanOptions {
            range: self.range.clone(),
            columns: Some(read.clone()),
            with_keys: true,
            ..ScanOptions::default()
        };
        let batches = snapshot
            .scan(projection.table, epoch, options)
            .try_filter(|batch| std::future::ready(batch.num_rows() > 0));
        let schema = self.schema.clone();
        let sign = if side == 0 { -1 } else { 1 };
        let fingerprinted = move |batch: Result<RecordBatch>| {
            let batch = batch?;
            let count = batch.num_rows();
            let stored =
                |column: usize| batch.column(read.partition_point(|other| *other < column));
            let columns =
                projection.columns.iter().zip(schema.fields()).map(
                    |(column, field)| match column {
                        Some(column)
                            if [stored(*column).data_type(), field.data_type()]
                                .into_iter()
                                .any(|of| is_extended(of) || of.is_decimal()) =>
                        {
                            conversion::cast_or_null(
                                stored(*column),
                                field.data_type(),
                                conversion::cast,
                            )
                        }
                        Some(column) => {
                            Ok(arrow::compute::cast(stored(*column), field.data_type())?)
                        }
                        None => Ok(new_null_array(field.data_type(), count)),
                    },
                );
            let columns = columns.collect::<Result<Vec<_>, _>>()?;
            let weights =
                projection.weight.map(|column| stored(column).as_primitive::<Int64Type>());
            Ok(FingerprintedRows {
                fingerprints: fingerprints(&columns, count)?,
                rows: RecordBatch::try_new_with_options(
                    schema.clone(),
                    columns,
                    &RecordBatchOptions::new().with_row_count(Some(count)),
                )?,
                keys: batch.column(read.len()).as_binary().clone(),
                weights: (0..count)
                    .map(|row| sign * weights.map_or(1, |weights| weights.value(row)))
                    .collect(),
            })
        };
        batches.map(fingerprinted).boxed()
    }
}

fn fingerprints(columns: &[ArrayRef], count: usize) -> Result<Vec<u128>> {
    if columns.is_empty() {
        return Ok(vec![0; count]);
    }
    let converter = RowConverter::new(
        columns.iter().map(|column| SortField::new(column.data_type().clone())).collect(),
    )?;
    Ok(converter.convert_columns(columns)?.iter().map(|row| xxh3_128(row.as_ref())).collect())
}

/// The rows of a batch that the sums still call for.
fn take_changes(mut batch: FingerprintedRows, sums: &mut HashMap<u128, i64>) -> Result<Chunk> {
    for (fingerprint, weight) in batch.fingerprints.iter().zip(&mut batch.weights) {
        *weight = sums.get_mut(fingerprint).map_or(0, |sum| {
            let taken = (*sum).clamp((*weight).min(0), (*weight).max(0));
            *sum -= taken;
            taken
        });
    }
    let is_changed = arrow::array::BooleanArray::from_iter(
        batch.weights.iter().map(|weight| Some(*weight != 0)),
    );
    batch.weights.retain(|weight| *weight != 0);
    Chunk::compacted(arrow::compute::filter_record_batch(&batch.rows, &is_changed)?, batch.weights)
}
