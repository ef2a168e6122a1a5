//! The epochs of recent writes by row, so that a snapshot transaction also conflicts with a write
//! that left the same values.
//!
//! The store cannot tell: merges change the epochs of rows. For a write that is no longer recorded,
//! the caller compares values.

use super::rows::touched;
use arrow::array::BinaryArray;
use eddyline_protocol::Catalog;
use eddyline_protocol::control::{DmlChanges, WriteReceipt, key_hash};
use eddyline_types::{Epoch, JobId, ObjectId};
use std::collections::HashMap;

/// At least this many of the last written rows are recorded, and at most twice as many.
const RECORDED_ROWS: usize = 50_000;

/// The hashes of some table keys.
pub fn key_hashes(keys: &BinaryArray) -> Vec<u64> {
    keys.iter().flatten().map(key_hash).collect()
}

/// The rows of one commit. Tables with too many rows to lock one by one are left out.
pub struct WrittenRows(Vec<(ObjectId, BinaryArray)>);

impl WrittenRows {
    pub fn of(catalog: &Catalog, changes: &[(ObjectId, DmlChanges)]) -> Self {
        let keys = |(id, changes): &(ObjectId, DmlChanges)| {
            let table = catalog.relations.get(id)?;
            let desc = catalog.jobs.get(&JobId::from(*id))?.graph.table(table.table?)?;
            Some((*id, touched(table, desc, changes).ok()??))
        };
        WrittenRows(changes.iter().filter_map(keys).collect())
    }
}

/// The generation and epoch of each row's last write, in two halves: the older one is dropped when
/// the newer one is full.
#[derive(Default)]
pub(super) struct RecentWrites([HashMap<(ObjectId, u64), (u64, Epoch)>; 2]);

impl RecentWrites {
    pub fn record(&mut self, rows: WrittenRows, receipt: &WriteReceipt) {
        for (table, keys) in rows.0 {
            let Some((_, generation)) = receipt.jobs.iter().find(|(job, _)| *job == table.into())
            else {
                continue;
            };
            if self.0[0].len() >= RECORDED_ROWS {
                self.0.swap(0, 1);
                self.0[0].clear();
            }
            self.0[0].extend(
                keys.iter()
                    .flatten()
                    .map(|key| ((table, key_hash(key)), (*generation, receipt.epoch))),
            );
        }
    }

    /// A write of another generation does not count: it may have been rolled back.
    pub fn is_written_since(
        &self,
        table: ObjectId,
        rows: &[u64],
        (generation, epoch): (u64, Epoch),
    ) -> bool {
        let mut last =
            rows.iter().filter_map(|row| self.0.iter().find_map(|half| half.get(&(table, *row))));
        last.any(|(of, at)| *of == generation && *at > epoch)
    }
}
