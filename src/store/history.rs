//! History retention: keeps superseded row versions readable, for time travel and change feeds.
//!
//! Uploads write one version of a row per commit, with that commit's epoch, so history exists until
//! compaction removes it. For tables that retain history, compaction keeps versions newer than the
//! horizon, and the store version records the oldest readable epoch.

use crate::compaction::picker::CompactionTask;
use crate::snapshot::StoreSnapshot;
use crate::store::Store;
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
    tables: Mutex<BTreeSet<TableId>>,
    horizon: AtomicU64,
    followed: Mutex<FeedHorizons>,
    /// The first retained key of each table; rows below it have expired.
    first_keys: Mutex<Arc<BTreeMap<TableId, Vec<u8>>>>,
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

impl Store {
    /// Retains a table's history from its next commit on.
    pub fn keep_history(&self, table: TableId) {
        self.inner.history.tables.lock().insert(table);
    }

    /// Retains history, from the next commit on, for the tables that `of` returns. History up to
    /// the returned epochs may be discarded.
    pub fn keep_changes(&self, of: impl Fn() -> BTreeMap<TableId, Epoch> + Send + Sync + 'static) {
        *self.inner.history.followed.lock() = Arc::new(of);
    }

    /// Lets compaction drop these tables' rows below the given keys. They stay readable until then.
    pub fn forget_rows_below(&self, keys: BTreeMap<TableId, Vec<u8>>) {
        *self.inner.history.first_keys.lock() = Arc::new(keys);
    }

    /// Lets compaction drop versions superseded at or before this epoch. By default it drops all
    /// superseded versions.
    pub fn forget_before(&self, epoch: Epoch) {
        self.inner.history.horizon.store(epoch.0, Ordering::Relaxed);
    }
}

impl StoreSnapshot {
    /// The oldest readable epoch of a table; `None` if it retains no history.
    pub fn first_epoch(&self, table: TableId) -> Option<Epoch> {
        self.version().history.get(&table).copied()
    }

    /// A snapshot that shows what the table had at its last commit at or before `epoch`, and the
    /// epoch to read it at; `None`: that is not kept.
    pub fn at(mut self, table: TableId, epoch: Epoch) -> Option<(StoreSnapshot, Epoch)> {
        let committed = self.committed(table);
        if epoch >= committed {
            return Some((self, committed));
        }
        self.is_past = true;
        self.first_epoch(table).filter(|first| *first <= epoch).map(|_| (self, epoch))
    }
}
