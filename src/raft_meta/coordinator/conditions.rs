//! What is committed with the rows of a checkpoint: the reservation of their IDs, the advisory locks
//! of their writers, and the count of rejected input.

use super::BarrierCoordinator;
use super::commit::ChangeOrigin;
use super::domain::JobState;
use crate::command::MetaChange;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::rejections::RejectionChange;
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
        if let Some(state) = self.live_job(attempt, job) {
            state.required_locks.extend(locks.into_iter().map(|lock| (epoch, lock)));
        }
    }

    pub(super) fn note_rejected(&mut self, attempt: u64, job: JobId, epoch: Epoch, count: u64) {
        self.live_job(attempt, job)
            .into_iter()
            .for_each(|state| state.rejected.push((epoch, count)));
    }

    fn live_job(&mut self, attempt: u64, job: JobId) -> Option<&mut JobState> {
        let is_live = self
            .domain_of(job)
            .is_some_and(|domain| domain.is_running() && domain.attempt == attempt);
        self.jobs.get_mut(&job).filter(|_| is_live)
    }
}

impl JobState {
    /// The changes that count what a checkpoint has rejected: one for its first epoch and one for
    /// its last.
    pub(super) fn take_rejected(&mut self, checkpoint: Epoch) -> Vec<CatalogChange> {
        let all = Vec::from_iter(self.rejected.extract_if(.., |(epoch, _)| *epoch <= checkpoint));
        let add = |epoch, count| {
            CatalogChange::Rejections(RejectionChange::Add {
                job: self.job.id.into(),
                epoch,
                count,
            })
        };
        let first = all.iter().map(|(epoch, _)| *epoch).min();
        let count = all.iter().map(|(_, count)| count).sum();
        first.into_iter().flat_map(|first| [add(first, count), add(checkpoint, 0)]).collect()
    }
}
