//! Blocks: a sorted piece of one table in memory, whether buffered, decoded from a file, or on its
//! way into one.
//!
//! Invariant: rows are in (key ascending, epoch descending) order; within a file all versions of a
//! key are in one block.

use arrow::array::AsArray;
use arrow::array::{Array, ArrayRef, BinaryArray, BooleanArray, RecordBatch, RecordBatchOptions};
use arrow::buffer::{BooleanBuffer, ScalarBuffer};
use arrow::datatypes::DataType;
use arrow::datatypes::{Field, Schema, SchemaRef};
use eddyline_protocol::TableWrite;
pub(crate) use eddyline_types::chunk::column_bytes as data_bytes;
use eddyline_types::{Epoch, Error, Result};
use std::ops::Bound;
use std::sync::Arc;

/// The epochs of a block's rows.
#[derive(Clone, Debug)]
pub(crate) enum BlockEpochs {
    /// All rows are of one epoch, so no key occurs twice.
    Same(Epoch),
    /// One epoch per row.
    Each(ScalarBuffer<u64>),
}

/// Sorted rows of one table.
#[derive(Clone, Debug)]
pub(crate) struct SortedBlock {
    /// Table keys. No nulls.
    pub keys: BinaryArray,
    pub epochs: BlockEpochs,
    /// Set where the row is deleted.
    pub tombstones: Option<BooleanBuffer>,
    /// The row columns (perhaps only some of the table's).
    pub rows: RecordBatch,
}

impl SortedBlock {
    pub(crate) fn of_write(write: TableWrite, epoch: Epoch) -> Result<Self> {
        let TableWrite { keys, rows, tombstones, .. } = write;
        check_write(&keys, &rows, tombstones.as_ref())?;
        let tombstones = tombstones.map(|t| t.values().clone()).filter(|t| t.count_set_bits() > 0);
        Ok(SortedBlock { keys, epochs: BlockEpochs::Same(epoch), tombstones, rows })
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(crate) fn key(&self, row: usize) -> &[u8] {
        self.keys.value(row)
    }

    pub(crate) fn epoch(&self, row: usize) -> Epoch {
        match &self.epochs {
            BlockEpochs::Same(epoch) => *epoch,
            BlockEpochs::Each(epochs) => Epoch(epochs[row]),
        }
    }

    pub(crate) fn is_tombstone(&self, row: usize) -> bool {
        self.tombstones.as_ref().is_some_and(|t| t.value(row))
    }

    /// Smallest and largest epoch; the block is not empty.
    pub(crate) fn epoch_range(&self) -> (Epoch, Epoch) {
        match &self.epochs {
            BlockEpochs::Same(epoch) => (*epoch, *epoch),
            BlockEpochs::Each(epochs) => {
                let low = epochs.iter().copied().min().unwrap_or_default();
                let high = epochs.iter().copied().max().unwrap_or_default();
                (Epoch(low), Epoch(high))
            }
        }
    }

    /// A part, without copying rows.
    pub(crate) fn slice(&self, start: usize, len: usize) -> SortedBlock {
        SortedBlock {
            keys: self.keys.slice(start, len),
            epochs: match &self.epochs {
                BlockEpochs::Same(epoch) => BlockEpochs::Same(*epoch),
                BlockEpochs::Each(epochs) => BlockEpochs::Each(epochs.slice(start, len)),
            },
            tombstones: self
                .tombstones
                .as_ref()
                .map(|t| t.slice(start, len))
                .filter(|t| t.count_set_bits() > 0),
            rows: self.rows.slice(start, len),
        }
    }

    /// The average bytes of a row's values whose length varies.
    pub(crate) fn variable_row_bytes(&self) -> usize {
        let span = |offsets: &[i32]| (offsets[offsets.len() - 1] - offsets[0]) as usize;
        let bytes = self.rows.columns().iter().map(|column| match column.data_type() {
            DataType::Utf8 => span(column.as_string::<i32>().value_offsets()),
            DataType::Binary => span(column.as_binary::<i32>().value_offsets()),
            of if of.is_primitive() => 0,
            _ => data_bytes(column),
        });
        bytes.sum::<usize>() / self.len().max(1)
    }

    /// Bytes of memory that the block holds, near enough for budgets.
    pub(crate) fn memory_bytes(&self) -> usize {
        let epochs = match &self.epochs {
            BlockEpochs::Same(_) => 0,
            BlockEpochs::Each(epochs) => epochs.len() * 8,
        };
        let tombstones = self.tombstones.as_ref().map_or(0, |t| t.len() / 8);
        data_bytes(&self.keys)
            + self.rows.columns().iter().map(|c| data_bytes(c.as_ref())).sum::<usize>()
            + epochs
            + tombstones
            + 256
    }

    /// The first row at or after `from` whose key is `>= key` (`> key` if `after`).
    pub(crate) fn seek(&self, from: usize, key: &[u8], after: bool) -> usize {
        self.bisect(from..self.len(), key, after)
    }

    /// A row shortly before the first one whose key is `>= key`, or that row. Seven probes at a
    /// time share the latency of their cache misses.
    pub(crate) fn near(&self, key: &[u8]) -> usize {
        let (mut low, mut step, wanted) = (0, self.len() / 8, key_prefix(key));
        while step > 0 {
            low += step
                * (1..8)
                    .map(|probe| {
                        usize::from(
                            prefix(&self.keys, (low + probe * step).min(self.len() - 1)) < wanted,
                        )
                    })
                    .sum::<usize>();
            (low, step) = (low.min(self.len() - 1), step / 8);
        }
        low
    }

    /// [`SortedBlock::seek`] for a key that is probably close to `from`.
    pub(crate) fn gallop(&self, mut from: usize, key: &[u8]) -> usize {
        let (mut step, wanted) = (2, key_prefix(key));
        while from + step < self.len()
            && prefix(&self.keys, from + step)
                .cmp(&wanted)
                .then_with(|| self.key(from + step).cmp(key))
                .is_lt()
        {
            (from, step) = (from + step, step * 4);
        }
        self.bisect(from..self.len().min(from + step), key, false)
    }

    fn bisect(&self, rows: std::ops::Range<usize>, key: &[u8], after: bool) -> usize {
        let (mut low, mut high, wanted) = (rows.start, rows.end, key_prefix(key));
        while low < high {
            let middle = low + (high - low) / 2;
            let order =
                prefix(&self.keys, middle).cmp(&wanted).then_with(|| self.key(middle).cmp(key));
            if order.is_lt() || (after && order.is_eq()) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// The rows whose keys are inside the bounds.
    pub(crate) fn range(
        &self,
        low: &Bound<Vec<u8>>,
        high: &Bound<Vec<u8>>,
    ) -> std::ops::Range<usize> {
        let start = match low {
            Bound::Unbounded => 0,
            Bound::Included(key) => self.seek(0, key, false),
            Bound::Excluded(key) => self.seek(0, key, true),
        };
        let end = match high {
            Bound::Unbounded => self.len(),
            Bound::Included(key) => self.seek(start, key, true),
            Bound::Excluded(key) => self.seek(start, key, false),
        };
        start..end
    }
}

/// The first 16 bytes of a key as a number that orders as they do; shorter keys are filled with
/// zeros.
pub(crate) fn key_prefix(key: &[u8]) -> u128 {
    let (mut bytes, len) = ([0; 16], key.len().min(16));
    bytes[..len].copy_from_slice(&key[..len]);
    u128::from_be_bytes(bytes)
}

/// [`key_prefix`] of a row, in one load.
#[inline]
pub(crate) fn prefix(keys: &BinaryArray, row: usize) -> u128 {
    let offsets = keys.value_offsets();
    let (start, len) = (offsets[row] as usize, (offsets[row + 1] - offsets[row]) as usize);
    match (keys.value_data()[start..].first_chunk(), len) {
        (Some(bytes), 16..) => u128::from_be_bytes(*bytes),
        (Some(bytes), 1..) => u128::from_be_bytes(*bytes) & (u128::MAX << (128 - 8 * len)),
        _ => key_prefix(keys.value(row)),
    }
}

/// Validates a write: equal lengths, no null keys, strictly ascending keys.
pub(crate) fn check_write(
    keys: &BinaryArray,
    rows: &RecordBatch,
    tombstones: Option<&BooleanArray>,
) -> Result<()> {
    if keys.len() != rows.num_rows() || tombstones.is_some_and(|t| t.len() != keys.len()) {
        return Err(Error::internal("keys, rows and tombstones of a write have different lengths"));
    }
    if keys.null_count() > 0 || tombstones.is_some_and(|t| t.null_count() > 0) {
        return Err(Error::internal("a write has a null key or tombstone"));
    }
    let offsets = keys.value_offsets();
    let values = keys.value_data();
    let key = |row: usize| &values[offsets[row] as usize..offsets[row + 1] as usize];
    if (1..keys.len()).any(|row| key(row - 1) >= key(row)) {
        return Err(Error::internal("keys of a write are not strictly ascending"));
    }
    Ok(())
}

/// A batch of rows from several blocks, under the schema of one. A column may have become nullable
/// after that block was written.
pub(crate) fn mixed_batch(
    schema: SchemaRef,
    columns: Vec<ArrayRef>,
    rows: usize,
) -> Result<RecordBatch> {
    let fields = || schema.fields().iter().zip(&columns);
    if fields().all(|(field, column)| field.is_nullable() || column.null_count() == 0) {
        return batch(schema, columns, rows);
    }
    let loosened = fields().map(|(field, column)| {
        Field::clone(field).with_nullable(field.is_nullable() || column.null_count() > 0)
    });
    let schema = Schema::new_with_metadata(Vec::from_iter(loosened), schema.metadata().clone());
    batch(Arc::new(schema), columns, rows)
}

/// A batch with the given row count even if it has no columns.
pub(crate) fn batch(schema: SchemaRef, columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(schema, columns, &options)
        .map_err(|e| Error::internal(format!("rows do not fit their schema: {e}")))
}
