//! How long old row versions are kept.

use crate::scheduler::picker::CompactionTask;
use eddyline_protocol::StoreVersion;
use eddyline_types::{Epoch, TableId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Returns the tables that have change feeds, each with its own horizon.
type FeedHorizons = Arc<dyn Fn() -> BTreeMap<TableId, Epoch> + Send + Sync>;

/// Which row versions compaction must keep.
pub(crate) struct HistoryRetention {
    pub(crate) tables: Mutex<BTreeSet<TableId>>,
    pub(crate) horizon: AtomicU64,
    pub(crate) followed: Mutex<FeedHorizons>,
    /// The first retained key of each table; rows below it have expired.
    pub(crate) first_keys: Mutex<Arc<BTreeMap<TableId, Vec<u8>>>>,
}

impl Default for HistoryRetention {
    fn default() -> Self {
        HistoryRetention {
            tables: Mutex::default(),
            horizon: AtomicU64::new(Epoch::MAX.0),
            followed: Mutex::new(Arc::new(BTreeMap::new)),
            first_keys: Mutex::default(),
        }
    }
}

impl HistoryRetention {
    pub(crate) fn followed(&self) -> BTreeMap<TableId, Epoch> {
        let followed = self.followed.lock().clone();
        followed()
    }

    /// The tables whose history starts with this commit.
    pub(crate) fn begins(
        &self,
        committed: &[(TableId, Epoch)],
        version: &StoreVersion,
    ) -> Vec<(TableId, Epoch)> {
        let followed = self.followed();
        let kept = self.tables.lock();
        let is_kept = |table| kept.contains(table) || followed.contains_key(table);
        committed
            .iter()
            .filter(|(table, _)| is_kept(table) && !version.history.contains_key(table))
            .copied()
            .collect()
    }

    pub(crate) fn first_keys(&self) -> Arc<BTreeMap<TableId, Vec<u8>>> {
        self.first_keys.lock().clone()
    }

    /// For each table that retains history, the epoch up to which it may be discarded.
    pub(crate) fn horizons(&self, version: &StoreVersion) -> BTreeMap<TableId, Epoch> {
        let followed = self.followed();
        let of_all = Epoch(self.horizon.load(Ordering::Relaxed));
        version
            .history
            .keys()
            .map(|table| {
                (*table, followed.get(table).map_or(of_all, |followed| of_all.min(*followed)))
            })
            .collect()
    }

    pub(crate) fn forget_table(&self, table: TableId) {
        self.tables.lock().remove(&table);
    }

    /// The epoch up to which a compaction may discard the history of each table.
    pub(crate) fn left(
        &self,
        task: &CompactionTask,
        version: &StoreVersion,
    ) -> BTreeMap<TableId, Epoch> {
        let horizons = self.horizons(version);
        let mut left = BTreeMap::new();
        for file in task.merged.iter().flatten() {
            for (part, horizon) in
                file.tables.iter().filter_map(|part| Some((part, *horizons.get(&part.table)?)))
            {
                // The file's newest epoch may be another table's: a reader at this table's newest
                // commit has missed nothing.
                let newest = version
                    .committed
                    .get(&part.table)
                    .map_or(file.epochs.1, |committed| file.epochs.1.min(*committed));
                let first: &mut Epoch = left.entry(part.table).or_default();
                *first = newest.min(horizon).max(*first);
            }
        }
        left
    }
}
