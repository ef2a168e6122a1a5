//! Statements that wait for commits: DML for its epoch, FLUSH for a checkpoint of every domain.

use super::domain::{EpochOutcome, JobState};
use super::recovery::quarantined;
use super::{BarrierCoordinator, LEAD_SHIFT, MetaReply, ReplyTicket};
use crate::request::interrupted;
use eddyline_types::ErrorCause;
use eddyline_types::{Epoch, Error, ErrorKind, JobId, Result, SqlState};

/// A statement that waits for its epoch.
pub(super) struct CommitWaiter {
    pub ticket: ReplyTicket,
    generation: u64,
    epoch: Epoch,
}

/// A statement that waits for several domains.
pub(super) struct FlushWaiter {
    /// Domains that have not answered.
    pub missing: usize,
    /// The first error.
    pub error: Option<Error>,
}

impl BarrierCoordinator {
    pub(super) fn wait_committed(
        &mut self,
        ticket: ReplyTicket,
        job: JobId,
        generation: u64,
        epoch: Epoch,
    ) {
        let answer = match self.jobs.get(&job) {
            // A later leader started that generation, so this one is deposed and cannot know its
            // commits.
            _ if generation >> LEAD_SHIFT > self.lead => Some(Err(interrupted())),
            None => Some(Err(dropped())),
            Some(state) => answer(state, generation, epoch),
        };
        if let Some(answer) = answer {
            return self.reply(ticket, answer);
        }
        self.waiting.entry(job).or_default().push(CommitWaiter { ticket, generation, epoch });
        if self.domain_of(job).is_some_and(|domain| !domain.is_checkpointing(job, epoch)) {
            self.request_checkpoint(job);
        }
    }

    /// Replies to waiters whose epoch is now durable or rolled back.
    pub(super) fn settle_waiters(&mut self, job: JobId) {
        let Some(waiting) = self.waiting.remove(&job) else { return };
        let mut left = Vec::new();
        for waiter in waiting {
            let answer = match self.jobs.get(&job) {
                None => Some(Err(dropped())),
                Some(state) => answer(state, waiter.generation, waiter.epoch),
            };
            match answer {
                Some(answer) => self.reply(waiter.ticket, answer),
                None => left.push(waiter),
            }
        }
        if !left.is_empty() {
            self.waiting.insert(job, left);
        }
    }

    pub(super) fn flush(&mut self, ticket: ReplyTicket) {
        let mut missing = 0;
        for domain in self.domains.values_mut().filter(|d| d.is_running() && !d.is_apart) {
            domain.requested = true;
            domain.request_tickets.push(ticket);
            missing += 1;
        }
        if missing == 0 {
            return self.reply(ticket, Ok(MetaReply::Done));
        }
        self.parts.insert(ticket, FlushWaiter { missing, error: None });
    }

    /// One domain has answered for these statements.
    pub(super) fn part_done(&mut self, tickets: &[ReplyTicket], error: Option<&Error>) {
        for ticket in tickets {
            let Some(parts) = self.parts.get_mut(ticket) else { continue };
            parts.missing -= 1;
            if parts.error.is_none() {
                parts.error = error.cloned();
            }
            if parts.missing == 0 {
                let error = self.parts.remove(ticket).and_then(|p| p.error);
                self.reply(*ticket, error.map_or(Ok(MetaReply::Done), Err));
            }
        }
    }
}

fn dropped() -> Error {
    Error::user(SqlState::UNDEFINED_TABLE, "the relation was dropped")
}

/// The reply for a job's epoch; `None`: keep waiting.
fn answer(state: &JobState, generation: u64, epoch: Epoch) -> Option<Result<MetaReply>> {
    match state.epoch_outcome(generation, epoch) {
        EpochOutcome::Proposed => None,
        EpochOutcome::Durable => Some(Ok(MetaReply::Done)),
        EpochOutcome::RolledBack => Some(Err(rolled_back(state.rolled_back_by.as_ref()))),
        EpochOutcome::Unknown => {
            let error = Error::new(
                ErrorKind::Unavailable,
                SqlState("08007"),
                "commit status of the change is no longer known",
            );
            Some(Err(error.with_hint("Check whether it took effect before retrying.")))
        }
        EpochOutcome::Pending => state
            .quarantined
            .as_deref()
            .map(|reason| Err(quarantined("the relation's job is quarantined", reason))),
    }
}

/// The error for rolled-back work. A `reason` of `None` means a leader change. Retryable unless a
/// job was at fault.
pub(super) fn rolled_back(reason: Option<&Error>) -> Error {
    let cause = reason.filter(|e| e.kind() != ErrorKind::Unavailable);
    let kind = if cause.is_some() { ErrorKind::Conflict } else { ErrorKind::Unavailable };
    let why = match reason {
        _ if cause.is_some() => "its jobs failed",
        Some(reason) if !reason.is_caused_by(ErrorCause::NodeLost) => "of an outage",
        Some(_) | None => "a node was lost",
    };
    let error = Error::new(
        kind,
        SqlState::SERIALIZATION_FAILURE,
        format!("the change was rolled back because {why}"),
    );
    let error = error.with_hint("Run the statement again.");
    match reason {
        Some(reason) => error.with_detail(reason.to_string()),
        None => error,
    }
}
