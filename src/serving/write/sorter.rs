//! An external sort that finds repeated keys.

use arrow::array::{Array, BinaryArray, BinaryBuilder, RecordBatch};
use arrow::compute::{filter_record_batch, is_not_null};
use eddyline_store::{KeyedRows, SpilledRows, Store};
use eddyline_types::{Epoch, Result};
use futures::StreamExt;
use futures::stream::BoxStream;

/// Sorts any number of rows by keys of which none is a prefix of another.
pub struct RowSorter {
    store: Store,
    pub(super) spilled: Option<SpilledRows>,
    pending: Vec<KeyedRows>,
    pending_bytes: usize,
    /// Numbers the rows, so that equal keys stay apart.
    count: u64,
}

/// Consecutive rows in key order.
pub struct SortedRows {
    pub keys: BinaryArray,
    pub rows: RecordBatch,
    /// The first row with the key of its predecessor.
    pub repeated: Option<usize>,
}

impl RowSorter {
    pub fn new(store: &Store) -> Self {
        RowSorter {
            store: store.clone(),
            spilled: None,
            pending: Vec::new(),
            pending_bytes: 0,
            count: 0,
        }
    }

    /// Leaves out the rows whose key is NULL.
    pub async fn add(&mut self, keys: &BinaryArray, rows: &RecordBatch) -> Result<()> {
        let mut numbered = BinaryBuilder::with_capacity(keys.len(), 0);
        let mut buffer = Vec::new();
        for key in keys.iter().flatten() {
            self.count += 1;
            key.clone_into(&mut buffer);
            buffer.extend_from_slice(&self.count.to_be_bytes());
            numbered.append_value(&buffer);
        }
        let rows = filter_record_batch(rows, &is_not_null(keys)?)?;
        self.pending_bytes += super::spilled::working_bytes(&rows) + numbered.values_slice().len();
        self.pending.push(KeyedRows { keys: numbered.finish(), rows, are_tombstones: false });
        if self.pending_bytes > self.store.spill_bytes() { self.flush().await } else { Ok(()) }
    }

    pub(super) async fn flush(&mut self) -> Result<()> {
        let Some(first) = self.pending.first() else { return Ok(()) };
        let spilled = self
            .spilled
            .get_or_insert_with(|| SpilledRows::new(&self.store, None, first.rows.schema()));
        self.pending_bytes = 0;
        spilled.add(std::mem::take(&mut self.pending)).await
    }

    /// All rows so far.
    pub async fn sorted(&mut self) -> Result<BoxStream<'static, Result<SortedRows>>> {
        self.flush().await?;
        let mut last: Option<Vec<u8>> = None;
        let batches =
            futures::stream::iter(self.spilled.as_ref().map(|rows| rows.read_since(Epoch::ZERO)))
                .flatten();
        Ok(Box::pin(batches.map(move |batch| {
            let batch = batch?;
            let keys = BinaryArray::from_iter_values(
                (0..batch.keys.len())
                    .map(|row| batch.keys.value(row))
                    .map(|key| &key[..key.len() - size_of::<u64>()]),
            );
            let repeated = std::iter::once(last.as_deref())
                .chain(&keys)
                .zip(&keys)
                .position(|(before, key)| before == key);
            last = Some(keys.value(keys.len() - 1).to_vec());
            Ok(SortedRows { keys, rows: batch.rows, repeated })
        })))
    }
}
