//! Commit gates: a transaction's rows and catalog changes become durable and visible in one Raft command.
//!
//! Open: the domain takes no checkpoint and shows no new epoch -> the session writes its rows -> close: the next checkpoint carries the catalog changes.
//! A gate that is not closed in time, or whose changes are refused, rolls the domain back. The rows are written for one generation, so they
//! cannot arrive after such a rollback.

use super::ddl::not_running;
use super::recovery::quarantined;
use super::waiters::rolled_back;
use super::{BarrierCoordinator, MetaReply, OpId, ReplyTicket, shutting_down};
use crate::command::ChangeOutcome;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_types::{DomainId, Error, ErrorKind, JobId, Result, SqlState};
use std::collections::BTreeSet;

/// A commit in progress.
pub(super) struct GateOp {
    /// The request that waits for the gate to open, or for the commit.
    pub ticket: Option<ReplyTicket>,
    token: u64,
    jobs: BTreeSet<JobId>,
    /// The changes replace job plans.
    restarts: bool,
    state: GateState,
    deadline_us: u64,
}

enum GateState {
    /// Waiting to lock the domain.
    Waiting,
    /// Waiting for earlier checkpoints.
    Draining(DomainId),
    /// The session writes.
    Open(DomainId),
    /// Waiting for the checkpoint.
    Closed(DomainId, Vec<CatalogChange>),
    /// In the Raft command in flight.
    Proposed(DomainId),
}

impl GateState {
    /// The domain, while the commit can still be aborted.
    fn held(&self) -> Option<DomainId> {
        match self {
            GateState::Draining(id) | GateState::Open(id) | GateState::Closed(id, _) => Some(*id),
            GateState::Waiting | GateState::Proposed(_) => None,
        }
    }
}

fn abandoned() -> Error {
    Error::unavailable("a transaction with catalog changes did not finish its commit")
}

impl BarrierCoordinator {
    pub(super) fn open_gate(&mut self, ticket: ReplyTicket, token: u64, jobs: BTreeSet<JobId>, restarts: bool) {
        let deadline_us = self.now.mono_us + self.config.ddl_timeout_ms * 1000;
        self.gates.insert(self.next_op, GateOp { ticket: Some(ticket), token, jobs, restarts, state: GateState::Waiting, deadline_us });
        self.next_op += 1;
    }

    /// `changes` of `None` aborts the commit.
    pub(super) fn close_gate(&mut self, ticket: ReplyTicket, token: u64, changes: Option<Vec<CatalogChange>>) {
        let found = self.gates.iter_mut().find(|(_, gate)| gate.token == token);
        match (found, changes) {
            (Some((_, gate @ GateOp { state: GateState::Open(_), .. })), Some(changes)) => {
                let Some(id) = gate.state.held() else { return };
                (gate.ticket, gate.state) = (Some(ticket), GateState::Closed(id, changes));
                if let Some(domain) = self.domains.get_mut(&id) {
                    (domain.hold, domain.last_checkpoint, domain.requested) = (true, true, true);
                    domain.scope.wake(gate.jobs.iter().copied());
                }
            }
            (_, Some(_)) => self.reply(ticket, Err(rolled_back(None))),
            (found, None) => {
                if let Some(op) = found.map(|(op, _)| *op) {
                    self.abort_gate(op, abandoned());
                }
                self.reply(ticket, Ok(MetaReply::Done));
            }
        }
    }

    pub(super) fn gate_deadline_us(&self) -> Option<u64> {
        let waits = |gate: &&GateOp| !matches!(gate.state, GateState::Closed(..) | GateState::Proposed(_));
        self.gates.values().filter(waits).map(|gate| gate.deadline_us).min()
    }

    pub(super) fn advance_gates(&mut self) {
        for op in self.gates.keys().copied().collect::<Vec<_>>() {
            if let Err(error) = self.advance_gate(op) {
                self.abort_gate(op, error);
            }
        }
    }

    fn advance_gate(&mut self, op: OpId) -> Result<()> {
        let Some(gate) = self.gates.get(&op) else { return Ok(()) };
        let state = match gate.state {
            GateState::Proposed(_) => return Ok(()),
            _ if self.stopping.is_some() => return Err(shutting_down()),
            GateState::Closed(..) => return Ok(()),
            _ if gate.deadline_us <= self.now.mono_us => return Err(not_running()),
            GateState::Open(_) => return Ok(()),
            GateState::Waiting => {
                let Some(id) = self.free_domain(gate)? else { return Ok(()) };
                let Some(domain) = self.domains.get_mut(&id) else { return Ok(()) };
                (domain.locked, domain.is_gated) = (Some(op), true);
                GateState::Draining(id)
            }
            GateState::Draining(id) if self.domains.get(&id).is_none_or(|domain| domain.checkpoint_in_flight()) => return Ok(()),
            GateState::Draining(id) => {
                let generations = gate.jobs.iter().filter_map(|job| Some((*job, self.jobs.get(job)?.generation))).collect();
                self.answer_gate(op, Ok(MetaReply::Generations(generations)));
                GateState::Open(id)
            }
        };
        self.gates.entry(op).and_modify(|gate| gate.state = state);
        self.progress = true;
        Ok(())
    }

    /// The domain of a gate's jobs, if it can be locked now.
    fn free_domain(&self, gate: &GateOp) -> Result<Option<DomainId>> {
        let mut domains = BTreeSet::new();
        for job in &gate.jobs {
            let state =
                self.jobs.get(job).ok_or_else(|| Error::user(SqlState::UNDEFINED_TABLE, "a table of the transaction was dropped"))?;
            if let Some(reason) = &state.quarantined {
                return Err(quarantined("a table of the transaction is quarantined", reason));
            }
            domains.extend(state.domain);
        }
        if domains.len() > 1 {
            return Err(Error::new(
                ErrorKind::Conflict,
                SqlState::SERIALIZATION_FAILURE,
                "could not serialize access: the transaction's tables are no longer in one domain",
            ));
        }
        // A restart would end a backfill.
        let creates = |id: &DomainId| self.jobs.values().any(|job| job.domain == Some(*id) && job.creating.is_some());
        Ok(domains.first().copied().filter(|id| self.are_free(&domains) && !(gate.restarts && creates(id))))
    }

    fn answer_gate(&mut self, op: OpId, result: Result<MetaReply>) {
        if let Some(ticket) = self.gates.get_mut(&op).and_then(|gate| gate.ticket.take()) {
            self.reply(ticket, result);
        }
    }

    fn abort_gate(&mut self, op: OpId, error: Error) {
        if self.gates.get(&op).is_none_or(|gate| matches!(gate.state, GateState::Proposed(_))) {
            return;
        }
        self.answer_gate(op, Err(error));
        self.progress = true;
        match self.gates.remove(&op).map(|gate| gate.state) {
            Some(GateState::Draining(id)) => self.unlock(id, op),
            Some(GateState::Open(id) | GateState::Closed(id, _)) => self.fail_domain(id, None, abandoned()),
            Some(GateState::Waiting | GateState::Proposed(_)) | None => {}
        }
    }

    /// The gate's domain has failed.
    pub(super) fn release_gate(&mut self, op: OpId) {
        if self.gates.get(&op).is_some_and(|gate| gate.state.held().is_some()) {
            self.answer_gate(op, Err(rolled_back(None)));
            self.gates.remove(&op);
        }
    }

    /// The changes that a domain's next checkpoint carries.
    pub(super) fn take_gated_changes(&mut self, id: DomainId) -> Option<(OpId, Vec<CatalogChange>)> {
        let (op, gate) = self.gates.iter_mut().find(|(_, gate)| matches!(gate.state, GateState::Closed(of, _) if of == id))?;
        let GateState::Closed(_, changes) = std::mem::replace(&mut gate.state, GateState::Proposed(id)) else { return None };
        Some((*op, changes))
    }

    /// The checkpoint is committed with the changes, or refused with them.
    pub(super) fn gate_committed(&mut self, op: OpId, outcome: &ChangeOutcome, dropped: &BTreeSet<JobId>) {
        let Some(GateOp { ticket: Some(ticket), state: GateState::Proposed(id), restarts, jobs, .. }) = self.gates.remove(&op) else {
            return;
        };
        if let ChangeOutcome::Rejected(rejection) = outcome {
            return self.reply(ticket, Err(rejection.to_error()));
        }
        let is_held = self.domains.get(&id).is_some_and(|domain| domain.locked == Some(op) && domain.is_running());
        self.unlock(id, op);
        match jobs.difference(dropped).next().filter(|_| restarts && is_held) {
            Some(job) => self.restart_for(ticket, *job, id),
            None => self.end_dropped(Some(ticket), dropped.clone()),
        }
    }
}
