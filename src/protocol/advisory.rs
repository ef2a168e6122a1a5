//! The advisory locks of a cluster. They are in the meta log, so they outlive the node that queues
//! their waiters, and a commit can require them.

use crate::catalog::CatalogChange;
use eddyline_types::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// By a random ID for each acquisition.
pub type AdvisoryLocks = Arc<BTreeMap<u64, AdvisoryLock>>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvisoryLock {
    pub name: Vec<u8>,
    pub is_exclusive: bool,
    pub node: NodeId,
    /// The session on that node.
    pub owner: i32,
}

impl AdvisoryLock {
    pub fn conflicts_with(&self, other: &AdvisoryLock) -> bool {
        let is_own = (self.node, self.owner) == (other.node, other.owner);
        self.name == other.name && !is_own && (self.is_exclusive || other.is_exclusive)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdvisoryChange {
    /// Refused while a conflicting lock is held.
    Lock(u64, AdvisoryLock),
    Unlock(Vec<u64>),
    /// Refuses its commit unless all are held.
    Require(Vec<u64>),
}

impl From<AdvisoryChange> for CatalogChange {
    fn from(change: AdvisoryChange) -> Self {
        CatalogChange::Advisory(change)
    }
}
