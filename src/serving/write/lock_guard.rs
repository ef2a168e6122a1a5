//! A guard for the local or remote locks of a statement or transaction.

use crate::write::locks::LocalLockGuard;
use eddyline_protocol::control::{DmlChanges, DmlSink, LockTarget, RemoteLocks, WriteReceipt};
use eddyline_types::{Epoch, ObjectId, Result};

/// Releases its locks on drop.
pub enum LockGuard {
    /// Kept by this process.
    Local(LocalLockGuard),
    /// Held on the node that accepts the tables' writes, through one or more handles.
    Remote(Box<dyn RemoteLocks>, Vec<Box<dyn RemoteLocks>>),
}

impl LockGuard {
    /// Acquires all requested locks without waiting, or none and returns `false`.
    pub async fn try_lock(&mut self, table: ObjectId, target: LockTarget<'_>) -> Result<bool> {
        match self {
            LockGuard::Local(held) => Ok(held.try_lock(table, target)),
            LockGuard::Remote(keeper, _) => keeper.lock(table, target, false).await,
        }
    }

    /// Waits for the locks. What was read before may have changed meanwhile.
    pub async fn lock(&mut self, table: ObjectId, target: LockTarget<'_>) -> Result<()> {
        match self {
            LockGuard::Local(held) => held.lock(table, target).await.map(drop),
            LockGuard::Remote(keeper, _) => keeper.lock(table, target, true).await.map(drop),
        }
    }

    /// See [`RemoteLocks::is_written_since`].
    pub async fn is_written_since(
        &mut self,
        table: ObjectId,
        rows: Vec<u64>,
        since: (u64, Epoch),
    ) -> Result<bool> {
        match self {
            LockGuard::Local(held) => Ok(held.locks.is_written_since(table, &rows, since)),
            LockGuard::Remote(remote, _) => remote.is_written_since(table, rows, since).await,
        }
    }

    /// Takes over the locks of another guard with the same owner.
    pub fn merge(&mut self, other: LockGuard) {
        match (self, other) {
            (LockGuard::Local(held), LockGuard::Local(other)) => held.merge(other),
            (LockGuard::Remote(_, all), LockGuard::Remote(keeper, more)) => {
                all.push(keeper);
                all.extend(more);
            }
            // A session's locks are all local or all remote.
            (LockGuard::Local(_), LockGuard::Remote(..))
            | (LockGuard::Remote(..), LockGuard::Local(_)) => {
                debug_assert!(false, "locks in two places")
            }
        }
    }

    /// Once a write is visible: keeps only the locks that block DDL. A remote node releases the
    /// others by itself.
    pub fn without_row_locks(self) -> LockGuard {
        match self {
            LockGuard::Local(held) => LockGuard::Local(held.writer_locks()),
            remote @ LockGuard::Remote(..) => remote,
        }
    }

    /// Hands changes to their tables, which keep the locks until the changes are visible.
    pub async fn write(
        &mut self,
        changes: Vec<(ObjectId, DmlChanges)>,
        tables: &dyn DmlSink,
    ) -> Result<WriteReceipt> {
        match self {
            LockGuard::Local(_) => tables.write(changes).await,
            LockGuard::Remote(keeper, others) => {
                let others = others.iter().filter_map(|keeper| keeper.number()).collect();
                keeper.write(changes, others).await
            }
        }
    }
}
