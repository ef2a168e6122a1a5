//! A guard for the local or remote locks of a statement or transaction.

use crate::write::locks::HeldHere;
use eddyline_protocol::control::{DmlChanges, DmlSink, Keeper, LockTarget, Written};
use eddyline_types::{ObjectId, Result};

/// Releases its locks on drop.
pub enum Held {
    /// Kept by this process.
    Here(HeldHere),
    /// Held on the node that accepts the tables' writes, through one or more handles.
    There(Box<dyn Keeper>, Vec<Box<dyn Keeper>>),
}

impl Held {
    /// Acquires all requested locks without waiting, or none and returns `false`.
    pub async fn try_lock(&mut self, table: ObjectId, target: LockTarget<'_>) -> Result<bool> {
        match self {
            Held::Here(held) => Ok(held.try_lock(table, target)),
            Held::There(keeper, _) => keeper.lock(table, target, false).await,
        }
    }

    /// Waits for the locks. What was read before may have changed meanwhile.
    pub async fn lock(&mut self, table: ObjectId, target: LockTarget<'_>) -> Result<()> {
        match self {
            Held::Here(held) => held.lock(table, target).await.map(drop),
            Held::There(keeper, _) => keeper.lock(table, target, true).await.map(drop),
        }
    }

    /// Takes over the locks of another guard with the same owner.
    pub fn merge(&mut self, other: Held) {
        match (self, other) {
            (Held::Here(held), Held::Here(other)) => held.merge(other),
            (Held::There(_, all), Held::There(keeper, more)) => {
                all.push(keeper);
                all.extend(more);
            }
            // A session's locks are all local or all remote.
            (Held::Here(_), Held::There(..)) | (Held::There(..), Held::Here(_)) => debug_assert!(false, "locks in two places"),
        }
    }

    /// Hands changes to their tables, which keep the locks until the changes are visible.
    pub async fn write(&mut self, changes: Vec<(ObjectId, DmlChanges)>, tables: &dyn DmlSink) -> Result<Written> {
        match self {
            Held::Here(_) => tables.write(changes).await,
            Held::There(keeper, others) => {
                let others = others.iter().filter_map(|keeper| keeper.number()).collect();
                keeper.write(changes, others).await
            }
        }
    }
}
