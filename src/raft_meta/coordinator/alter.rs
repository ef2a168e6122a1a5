//! ALTER TABLE restarts the table's domain with the new columns. Rebalancing uses the same steps
//! without a catalog change.
//!
//! Hold barriers except for a final checkpoint -> commit it -> change the catalog (Raft) -> reset
//! and rebuild. Unlike after a failure, nothing is lost and no reader has seen non-durable rows.
//! Statements in the table's queue are told to retry.

use super::LEAD_SHIFT;
use super::commit::ChangeOrigin;
use super::domain::BarrierFlow;
use super::domain::DomainPhase;
use super::domain::JobState;
use super::recovery::quarantined;
use super::{BarrierCoordinator, MetaReply, OpId, ReplyTicket, shutting_down};
use crate::command::{ChangeOutcome, MetaChange};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_types::TableId;
use eddyline_types::{DomainId, Error, JobId, Result, SqlState};
use std::collections::BTreeSet;

/// An ALTER TABLE in progress.
pub(super) struct AlterOp {
    /// `None`: no reply is expected.
    ticket: Option<ReplyTicket>,
    pub job: JobId,
    /// `None` once proposed, and for rebalancing.
    change: Option<Box<CatalogChange>>,
    state: AlterState,
    deadline_us: u64,
}

enum AlterState {
    /// Waiting to lock the domain.
    Waiting,
    /// Waiting for the final checkpoint.
    Draining(DomainId),
    /// The change is proposed to Raft; barriers are held.
    Proposing(DomainId),
    /// The shards start with their new plan.
    Restarting,
}

impl AlterOp {
    pub fn ticket(&self) -> Option<ReplyTicket> {
        self.ticket
    }
}

impl BarrierCoordinator {
    pub(super) fn start_alter(
        &mut self,
        ticket: ReplyTicket,
        job: JobId,
        change: Box<CatalogChange>,
    ) {
        self.enter_alter(Some(ticket), job, Some(change));
    }

    /// Restarts a job's domain with a new placement.
    pub(super) fn start_move(&mut self, job: JobId) {
        self.enter_alter(None, job, None);
        self.progress = true;
    }

    /// Restarts the jobs of tables that were salvaged: their shards may cache rows that are gone.
    pub(super) fn note_salvaged(&mut self, salvaging: &BTreeSet<TableId>) {
        if self.salvaging == *salvaging {
            return;
        }
        let owners = |tables: BTreeSet<TableId>| {
            let owns = |state: &&JobState| state.tables.iter().any(|table| tables.contains(table));
            Vec::from_iter(
                self.jobs.values().filter(owns).map(|state| (state.job.id, state.domain)),
            )
        };
        let begun = owners(salvaging - &self.salvaging);
        let done = owners(&self.salvaging - salvaging);
        self.salvaging.clone_from(salvaging);
        // The next leader would not know that they have to restart.
        let jobs = begun.into_iter().map(|(job, _)| job).collect();
        self.void_shards(jobs, (self.lead + 1) << LEAD_SHIFT);
        for (job, domain) in done.into_iter().filter_map(|(job, domain)| Some((job, domain?))) {
            self.fail_domain(domain, None, Error::unavailable(format!("job {job} was repaired")));
        }
    }

    /// Whether shards are being moved.
    pub(super) fn is_moving(&self) -> bool {
        self.alters.values().any(|a| a.ticket.is_none())
    }

    fn enter_alter(
        &mut self,
        ticket: Option<ReplyTicket>,
        job: JobId,
        change: Option<Box<CatalogChange>>,
    ) {
        let op = self.next_op;
        self.next_op += 1;
        let deadline_us = self.now.mono_us + self.config.ddl_timeout_ms * 1000;
        self.alters
            .insert(op, AlterOp { ticket, job, change, state: AlterState::Waiting, deadline_us });
    }

    pub(super) fn alter_deadline_us(&self) -> Option<u64> {
        let waits = |a: &&AlterOp| matches!(a.state, AlterState::Waiting | AlterState::Draining(_));
        self.alters.values().filter(waits).map(|a| a.deadline_us).min()
    }

    pub(super) fn advance_alters(&mut self) {
        let ops: Vec<OpId> = self.alters.keys().copied().collect();
        for op in ops {
            if let Some(result) = self.advance_alter(op) {
                self.end_alter(op, result);
            }
        }
    }

    fn end_alter(&mut self, op: OpId, result: Result<()>) {
        let Some(alter) = self.alters.remove(&op) else { return };
        if let AlterState::Draining(id) | AlterState::Proposing(id) = alter.state {
            self.unlock(id, op);
        }
        self.progress = true;
        if let Some(ticket) = alter.ticket {
            self.reply(ticket, result.map(|()| MetaReply::Done));
        }
    }

    fn set_alter(&mut self, op: OpId, state: AlterState) {
        if let Some(alter) = self.alters.get_mut(&op) {
            alter.state = state;
            self.progress = true;
        }
    }

    /// Returns the result once the operation has finished.
    fn advance_alter(&mut self, op: OpId) -> Option<Result<()>> {
        let alter = self.alters.get(&op)?;
        let is_late = alter.deadline_us <= self.now.mono_us;
        let Some(job) = self.jobs.get(&alter.job) else {
            return Some(Err(Error::user(
                SqlState::UNDEFINED_TABLE,
                "the table was dropped concurrently",
            )));
        };
        match alter.state {
            AlterState::Waiting | AlterState::Draining(_) if self.stopping.is_some() => {
                Some(Err(shutting_down()))
            }
            AlterState::Waiting | AlterState::Draining(_) if is_late => {
                Some(Err(super::ddl::not_running()))
            }
            AlterState::Waiting => {
                if let Some(reason) = &job.quarantined {
                    return Some(Err(quarantined("the table is quarantined", reason)));
                }
                let id = job.domain?;
                let creates = |d: &super::BarrierDomain| {
                    d.jobs.iter().any(|j| self.jobs.get(j).is_some_and(|s| s.creating.is_some()))
                };
                // A backfill resumes only with the vnodes that its shards had.
                let ends_backfills =
                    matches!(alter.change.as_deref(), Some(CatalogChange::SetParallelism { .. }));
                if !self.are_free(&[id].into())
                    || ends_backfills && self.domains.get(&id).is_none_or(creates)
                {
                    return None;
                }
                let domain = self.domains.get_mut(&id)?;
                domain.lock_for(op, BarrierFlow::LastCheckpoint);
                self.set_alter(op, AlterState::Draining(id));
                None
            }
            AlterState::Draining(id) => {
                if self.domains.get(&id).is_some_and(super::BarrierDomain::has_stopped) {
                    match self.alters.get_mut(&op)?.change.take() {
                        Some(change) => {
                            self.pending
                                .push((MetaChange::Catalog(change), ChangeOrigin::Alter(op)));
                            self.set_alter(op, AlterState::Proposing(id));
                        }
                        None => {
                            self.set_alter(op, AlterState::Restarting);
                            self.unlock(id, op);
                            self.restart_domain(id);
                        }
                    }
                }
                None
            }
            AlterState::Proposing(_) => None,
            AlterState::Restarting => {
                if let Some(reason) = &job.quarantined {
                    return Some(Err(quarantined("the altered table is quarantined", reason)));
                }
                let is_running =
                    job.domain.and_then(|id| self.domains.get(&id)).is_some_and(|d| d.is_running());
                (is_running || self.stopping.is_some()).then_some(Ok(()))
            }
        }
    }

    /// Handles the outcome of the catalog change.
    pub(super) fn altered(&mut self, op: OpId, outcome: ChangeOutcome) {
        let held = match self.alters.get(&op).map(|a| &a.state) {
            Some(AlterState::Proposing(id)) => Some(*id),
            _ => None,
        };
        if let ChangeOutcome::Rejected(rejection) = outcome {
            return self.end_alter(op, Err(rejection.to_error()));
        }
        self.set_alter(op, AlterState::Restarting);
        // A domain that failed meanwhile is built with the new plan anyway.
        if let Some(id) = held.filter(|id| {
            self.domains.get(id).is_some_and(|d| d.locked() == Some(op) && d.is_running())
        }) {
            self.unlock(id, op);
            self.restart_domain(id);
        }
    }

    /// The locked domain failed: an operation that was not yet proposed starts over.
    pub(super) fn release_alter(&mut self, op: OpId) {
        if let Some(AlterState::Draining(_)) = self.alters.get(&op).map(|a| &a.state) {
            self.set_alter(op, AlterState::Waiting);
        }
    }

    /// Restarts a domain whose epochs are all committed, and answers when a job of it runs again.
    pub(super) fn restart_for(&mut self, ticket: ReplyTicket, job: JobId, id: DomainId) {
        let op = self.next_op;
        self.enter_alter(Some(ticket), job, None);
        self.set_alter(op, AlterState::Restarting);
        self.restart_domain(id);
    }

    /// Resets and rebuilds a domain whose epochs are all committed.
    pub(super) fn restart_domain(&mut self, id: DomainId) {
        let Some(domain) = self.domains.get_mut(&id) else { return };
        domain.phase = DomainPhase::Failing;
        domain.since_us = self.now.mono_us;
        domain.requested = false;
        domain.dirty = false;
        domain.stalled = None;
        let tickets = std::mem::take(&mut domain.request_tickets);
        self.part_done(&tickets, None);
        self.reset_domain(id);
    }
}
