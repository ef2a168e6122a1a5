//! Lookups of so many keys that most blocks between them have one. A scan of the wanted columns is
//! cheaper then, and keeps the blocks out of the cache.

use crate::block::{BlockEpochs, SortedBlock};
use crate::scan::ScanOptions;
use crate::snapshot::StoreSnapshot;
use crate::vnode_bounds::vnode_of;
use arrow::array::{Array, AsArray, BinaryArray, RecordBatch, UInt32Array};
use eddyline_types::key::prefix_range;
use eddyline_types::{Epoch, Result, TableId, VNODE_COUNT};
use futures::StreamExt;
use futures::stream::BoxStream;
use std::collections::BTreeSet;
use std::ops::Bound;

const MIN_PREFIXES: usize = 512;
/// A lookup costs as much as scanning this many rows.
const ROWS_PER_LOOKUP: usize = 500;

impl StoreSnapshot {
    /// Some columns of the rows of [`StoreSnapshot::get_prefixes`]. `None`: the prefixes are too
    /// sparse for a scan.
    pub fn scan_dense(
        &self,
        table: TableId,
        epoch: Epoch,
        prefixes: &BinaryArray,
        columns: &[usize],
    ) -> Result<Option<BoxStream<'static, Result<RecordBatch>>>> {
        if prefixes.len() < MIN_PREFIXES {
            return Ok(None);
        }
        let (first, last) = (prefixes.value(0), prefixes.value(prefixes.len() - 1));
        let vnodes = usize::from(vnode_of(last) - vnode_of(first)) + 1;
        if self.row_versions(table, epoch)? / VNODE_COUNT * vnodes
            > prefixes.len() * ROWS_PER_LOOKUP
        {
            return Ok(None);
        }
        let stored = Vec::from_iter(BTreeSet::from_iter(columns.iter().copied()));
        let places = Vec::from_iter(
            columns.iter().map(|column| stored.partition_point(|other| other < column)),
        );
        let range = (Bound::Included(first.to_vec()), prefix_range(last.to_vec()).1);
        let batches = self.scan(
            table,
            epoch,
            ScanOptions { range, columns: Some(stored), with_keys: true, ..ScanOptions::default() },
        );
        let (prefixes, mut next) = (prefixes.clone(), 0);
        let found = batches.map(move |batch| {
            let batch = batch?;
            let keys = batch.column(batch.num_columns() - 1).as_binary().clone();
            let block = SortedBlock {
                keys,
                epochs: BlockEpochs::Same(epoch),
                tombstones: None,
                rows: batch.project(&places)?,
            };
            let (mut rows, mut row) = (Vec::new(), 0);
            while next < prefixes.len() && row < block.len() {
                row = block.gallop(row, prefixes.value(next));
                while row < block.len() && block.key(row).starts_with(prefixes.value(next)) {
                    rows.push(row as u32);
                    row += 1;
                }
                // The last prefix may go on in the next batch.
                next += usize::from(row < block.len());
            }
            Ok(arrow::compute::take_record_batch(&block.rows, &UInt32Array::from(rows))?)
        });
        Ok(Some(found.boxed()))
    }
}
