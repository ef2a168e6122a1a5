//! Detaching a job whose operator failed, without a rollback of its domain.
//!
//! The job and its readers are quarantined at their last commit. Their rows are excluded from every
//! checkpoint that is not yet proposed, and their shards leave with the next barrier, like those of
//! dropped jobs. The new status is in the log before the first commit without them.

use super::BarrierCoordinator;
use crate::placement;
use eddyline_types::{Error, ErrorKind, JobId};
use std::collections::BTreeSet;

impl BarrierCoordinator {
    pub(super) fn operator_failed(&mut self, attempt: u64, job: JobId, error: Error) {
        let Some(id) = self.jobs.get(&job).and_then(|j| j.domain) else { return };
        let Some(domain) = self
            .domains
            .get(&id)
            .filter(|d| d.attempts.contains(&attempt) && !d.dropping.contains(&job))
        else {
            return;
        };
        let cut =
            &placement::downstream(&domain.jobs, job, |j| self.upstream(j)) - &domain.dropping;
        let is_joining = domain.joining().is_some_and(|joining| cut.contains(&joining));
        let is_tentative = self.rewired_catalog(id).is_some();
        if is_tentative
            || !domain.is_running()
            || error.kind() == ErrorKind::Unavailable
            || is_joining
            || self.is_needed_by_create(&cut)
        {
            return self.fail_domain(id, Some(job), error);
        }
        self.discard_uncommitted(&cut, &error);
        self.quarantine(&cut, &error);
        self.cancel_jobs(&cut.iter().copied().collect::<Vec<_>>());
        if let Some(domain) = self.domains.get_mut(&id) {
            domain.dropping.extend(cut);
            domain.dropping_since_us.get_or_insert(self.now.mono_us);
        }
    }

    /// Sets the frontiers of jobs back to their last commit.
    pub(super) fn discard_uncommitted(&mut self, cut: &BTreeSet<JobId>, error: &Error) {
        for (_, state) in self.jobs.iter_mut().filter(|(job, _)| cut.contains(job)) {
            state.frontier.collected = state.frontier.committed;
            state.end_generation(self.lead);
            state.generation = state.frontier.generation;
            state.rolled_back_by = Some(error.clone());
        }
        self.frontiers_changed = true;
    }

    /// Whether a CREATE is about to attach to one of these jobs, or about to make one of them
    /// visible.
    pub(super) fn is_needed_by_create(&self, cut: &BTreeSet<JobId>) -> bool {
        let mut creating = self.jobs.iter().filter(|(_, state)| state.creating.is_some());
        creating.any(|(job, state)| {
            if cut.contains(job) {
                state.backfilled.is_some()
            } else {
                !state.upstream.is_disjoint(cut)
            }
        })
    }

    /// The shards of a job have ended. Returns `false` if it was dropped and not detached.
    pub(super) fn finish_detach(&mut self, job: JobId) -> bool {
        let exists = self.catalog.jobs.contains_key(&job);
        let Some(state) = self.jobs.get_mut(&job).filter(|state| {
            exists && (state.quarantined.is_some() || self.lagging.is_leaving(job))
        }) else {
            return false;
        };
        state.domain = None;
        if let (Some(op), Some(error)) = (state.creating, state.rolled_back_by.clone()) {
            self.abandon(op, error);
        }
        true
    }
}
