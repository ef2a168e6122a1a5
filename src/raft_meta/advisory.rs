//! Advisory locks in the replicated state.

use crate::command::{ChangeOutcome, ChangeRejection};
use crate::state::MetaState;
use crate::transactions::concurrent;
use eddyline_protocol::advisory::{AdvisoryChange, AdvisoryLock};
use std::sync::Arc;

impl MetaState {
    pub(crate) fn change_advisory_locks(
        &mut self,
        change: &AdvisoryChange,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        match change {
            AdvisoryChange::Lock(id, lock) => {
                if self.advisory_locks.values().any(|held| held.conflicts_with(lock)) {
                    return Err(concurrent("another session holds the advisory lock".into()));
                }
                Arc::make_mut(&mut self.advisory_locks).insert(*id, lock.clone());
            }
            AdvisoryChange::Unlock(ids) => self.unlock_where(|id, _| ids.contains(&id)),
            AdvisoryChange::Require(ids) => {
                if !ids.iter().all(|id| self.advisory_locks.contains_key(id)) {
                    return Err(concurrent("a session has lost its advisory lock".into()));
                }
            }
        }
        Ok(ChangeOutcome::Done)
    }

    pub(crate) fn unlock_where(&mut self, is_meant: impl Fn(u64, &AdvisoryLock) -> bool) {
        Arc::make_mut(&mut self.advisory_locks).retain(|id, lock| !is_meant(*id, lock));
    }
}
