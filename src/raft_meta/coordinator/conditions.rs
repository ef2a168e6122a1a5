//! What the rows of a checkpoint rely on: the reservation of their IDs, and the advisory locks of
//! their writers.

use super::BarrierCoordinator;
use super::commit::ChangeOrigin;
use crate::command::MetaChange;
use eddyline_types::{Epoch, JobId};

/// While their clock was behind, earlier releases gave out IDs beyond those of their epochs.
const EARLIER_ROW_IDS: u64 = 1 << 40;

impl BarrierCoordinator {
    /// See [`eddyline_protocol::control::BuildRequest::first_row_id`].
    pub(super) fn first_row_id(&self) -> u64 {
        match self.next_row_id {
            _ if self.catalog.is_upgrading() => 0,
            0 => self.epochs.last().row_id() + EARLIER_ROW_IDS,
            next => next,
        }
    }

    /// The reservation enters the log before any checkpoint that is uploaded later.
    pub(super) fn reserve_row_ids(&mut self, below: u64) {
        if below > self.next_row_id {
            self.next_row_id = below;
            self.pending.push((MetaChange::ReserveRowIds { below }, ChangeOrigin::Internal));
        }
    }

    pub(super) fn require_locks(
        &mut self,
        attempt: u64,
        job: JobId,
        epoch: Epoch,
        locks: Vec<u64>,
    ) {
        let is_live = self
            .domain_of(job)
            .is_some_and(|domain| domain.is_running() && domain.attempt == attempt);
        if let Some(state) = self.jobs.get_mut(&job).filter(|_| is_live) {
            state.required_locks.extend(locks.into_iter().map(|lock| (epoch, lock)));
        }
    }
}
