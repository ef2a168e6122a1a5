//! History retention: keeps superseded row versions readable, for time travel and change feeds.
//!
//! Uploads write one version of a row per commit, with that commit's epoch, so history exists until
//! compaction removes it. For tables that retain history, compaction keeps versions newer than the
//! horizon, and the store version records the oldest readable epoch.

use crate::snapshot::StoreSnapshot;
use crate::store::Store;
use eddyline_types::{Epoch, TableId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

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
