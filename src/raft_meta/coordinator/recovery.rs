//! RECOVER: quarantined jobs run again where they stopped.
//!
//! A job can resume only if all its upstreams stopped with it. Missed changes are not replayed: the
//! caller must rebuild such a job.

use super::commit::ChangeOrigin;
use super::{BarrierCoordinator, MetaReply, ReplyTicket, shutting_down};
use crate::command::MetaChange;
use crate::placement;
use eddyline_protocol::JobStatus;
use eddyline_types::ErrorCause;
use eddyline_types::{Error, JobId, SqlState};
use std::collections::BTreeSet;

impl BarrierCoordinator {
    pub(super) fn start_recovery(&mut self, ticket: ReplyTicket) {
        if self.stopping.is_some() {
            return self.reply(ticket, Err(shutting_down()));
        }
        let jobs: Vec<JobId> = self.resumable().into_iter().collect();
        if jobs.is_empty() {
            return self.reply(ticket, Ok(MetaReply::Done));
        }
        self.pending.push((
            MetaChange::SetJobStatus { jobs: jobs.clone(), status: JobStatus::Running },
            ChangeOrigin::Recover(ticket, jobs),
        ));
    }

    /// Quarantined jobs that have missed nothing.
    fn resumable(&self) -> BTreeSet<JobId> {
        let mut found: BTreeSet<JobId> = self
            .jobs
            .iter()
            .filter(|(_, j)| j.quarantined.is_some() && j.domain.is_none())
            .map(|(id, _)| *id)
            .filter(|id| !self.catalog.lagging.contains_key(id))
            .collect();
        loop {
            let has_missed = |id: &JobId| {
                let at = |job: &JobId| self.jobs.get(job).map(|j| j.committed);
                self.upstream(*id).iter().any(|read| !found.contains(read) || at(read) > at(id))
            };
            let late: Vec<JobId> = found.iter().copied().filter(has_missed).collect();
            if late.is_empty() {
                return found;
            }
            found.retain(|id| !late.contains(id));
        }
    }

    /// Rebuilds the jobs, as at coordinator start, once the catalog marks them as running.
    pub(super) fn recovered(&mut self, ticket: ReplyTicket, jobs: &[JobId]) {
        // Some may have been dropped or recovered concurrently.
        let mut left = BTreeSet::new();
        for job in jobs {
            if self.jobs.get_mut(job).is_some_and(|state| state.quarantined.take().is_some()) {
                left.insert(*job);
            }
        }
        for part in placement::components(&left, |j| self.upstream(j)) {
            self.new_domain(part);
        }
        self.progress = true;
        self.reply(ticket, Ok(MetaReply::Done));
    }
}

/// The error for a request that needs a quarantined job.
pub(super) fn quarantined(message: &str, reason: &str) -> Error {
    let error = Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message).with_detail(reason);
    error.with_hint("Fix the cause, then run RECOVER.").with_cause(ErrorCause::Quarantined)
}
