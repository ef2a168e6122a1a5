//! Commit gates: a transaction's rows and catalog changes become durable and visible in one Raft
//! command.
//!
//! Open: the domain takes no checkpoint and shows no new epoch -> the session writes its rows ->
//! close: the next checkpoint carries the catalog changes.
//! A gate that is not closed in time, or whose changes are refused, rolls the domain back. The rows
//! are written for one generation, so they cannot arrive after such a rollback.
//!
//! If the changes rewire jobs, the domain first takes a last checkpoint and restarts behind the
//! gate with their new plans. They process the differences of their inputs, which the closing
//! checkpoint commits with the swap. A rollback returns to the old plans.
//!
//! A large commit also begins with a last checkpoint. All barriers behind its gate are spill
//! barriers (decision 0039).

use super::ddl::not_running;
use super::domain::BarrierDomain;
use super::domain::{BarrierFlow, DomainLock, LockMode};
use super::recovery::quarantined;
use super::waiters::rolled_back;
use super::{BarrierCoordinator, MetaReply, OpId, ReplyTicket, shutting_down};
use crate::command::ChangeOutcome;
use eddyline_protocol::Catalog;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_types::{DomainId, Error, ErrorKind, JobId, Result, SqlState};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A commit in progress.
pub(super) struct GateOp {
    /// The request that waits for the gate to open, or for the commit.
    pub ticket: Option<ReplyTicket>,
    token: u64,
    pub jobs: BTreeSet<JobId>,
    /// The changes replace job plans.
    restarts: bool,
    /// The changes, if they rewire jobs.
    rewiring: Vec<CatalogChange>,
    /// The catalog with the plans that run behind the gate.
    rewired: Option<Arc<Catalog>>,
    /// The rows come in parts.
    spills: bool,
    /// Rewired jobs that need more spill barriers for their differences.
    unfinished: BTreeSet<JobId>,
    state: GateState,
    deadline_us: u64,
}

enum GateState {
    /// Waiting to lock the domain.
    Waiting,
    /// Waiting for earlier checkpoints.
    Draining(DomainId),
    /// The domain restarts with rewired plans.
    Restarting(DomainId),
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
            GateState::Draining(id)
            | GateState::Restarting(id)
            | GateState::Open(id)
            | GateState::Closed(id, _) => Some(*id),
            GateState::Waiting | GateState::Proposed(_) => None,
        }
    }
}

fn abandoned() -> Error {
    Error::unavailable("a transaction did not finish its commit")
}

impl BarrierCoordinator {
    pub(super) fn open_gate(
        &mut self,
        ticket: ReplyTicket,
        token: u64,
        jobs: BTreeSet<JobId>,
        restarts: bool,
        rewiring: Vec<CatalogChange>,
        spills: bool,
    ) {
        let deadline_us = self.now.mono_us + self.config.ddl_timeout_ms * 1000;
        self.gates.insert(
            self.next_op,
            GateOp {
                ticket: Some(ticket),
                token,
                jobs,
                restarts,
                rewiring,
                rewired: None,
                unfinished: BTreeSet::new(),
                spills,
                state: GateState::Waiting,
                deadline_us,
            },
        );
        self.next_op += 1;
    }

    /// `changes` of `None` aborts the commit.
    pub(super) fn close_gate(
        &mut self,
        ticket: ReplyTicket,
        token: u64,
        changes: Option<Vec<CatalogChange>>,
    ) {
        let found = self.gates.iter_mut().find(|(_, gate)| gate.token == token);
        match (found, changes) {
            (Some((_, gate @ GateOp { state: GateState::Open(_), .. })), Some(changes)) => {
                let Some(id) = gate.state.held() else { return };
                (gate.ticket, gate.state) = (Some(ticket), GateState::Closed(id, changes));
                if let Some(domain) = self.domains.get_mut(&id) {
                    domain.flow = BarrierFlow::LastCheckpoint;
                    domain.requested = true;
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

    /// Renews the deadlines of a gate and of those that wait behind it.
    pub(super) fn extend_gate(&mut self, ticket: ReplyTicket, token: u64) {
        if let Some(id) =
            self.gates.values().find(|gate| gate.token == token).and_then(|gate| gate.state.held())
        {
            let is_member =
                |job: &JobId| self.jobs.get(job).is_some_and(|job| job.domain == Some(id));
            for gate in self.gates.values_mut().filter(|gate| gate.jobs.iter().any(is_member)) {
                gate.deadline_us = self.now.mono_us + self.config.ddl_timeout_ms * 1000;
            }
        }
        self.reply(ticket, Ok(MetaReply::Done));
    }

    /// Whether a domain is in the middle of a large commit.
    pub(super) fn is_spilling(&self, id: DomainId) -> bool {
        self.domains
            .get(&id)
            .filter(|domain| domain.is_gated())
            .and_then(|domain| self.gates.get(&domain.locked()?))
            .is_some_and(|gate| gate.spills)
    }

    /// After a barrier: asks for the next one while differences are unfinished. A job reports their
    /// end as that of a backfill.
    pub(super) fn pace_differences(&mut self, id: DomainId, backfilled: &[JobId]) {
        let Some(domain) = self.domains.get_mut(&id) else { return };
        let Some(gate) = domain
            .locked()
            .and_then(|op| self.gates.get_mut(&op))
            .filter(|gate| !gate.unfinished.is_empty())
        else {
            return;
        };
        gate.unfinished.retain(|job| {
            !backfilled.contains(job)
                && self
                    .jobs
                    .get(job)
                    .is_some_and(|job| job.quarantined.is_none() && job.creating.is_none())
        });
        domain.flow = BarrierFlow::Open;
        domain.eager = true;
        domain.scope.wake(gate.jobs.iter().copied());
        self.progress = true;
    }

    /// Whether new rows would have to wait in memory for a difference.
    pub(super) fn has_unfinished_differences(&self, domain: &BarrierDomain) -> bool {
        domain
            .locked()
            .and_then(|op| self.gates.get(&op))
            .is_some_and(|gate| !gate.unfinished.is_empty())
    }

    pub(super) fn gate_deadline_us(&self) -> Option<u64> {
        let waits = |gate: &&GateOp| {
            matches!(gate.state, GateState::Waiting | GateState::Draining(_) | GateState::Open(_))
        };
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
            GateState::Restarting(id)
                if self.domains.get(&id).is_none_or(|domain| !domain.is_running()) =>
            {
                return Ok(());
            }
            GateState::Restarting(_) if !gate.unfinished.is_empty() => return Ok(()),
            GateState::Restarting(id) => self.admit_rows(op, id),
            _ if gate.deadline_us <= self.now.mono_us => return Err(not_running()),
            GateState::Open(_) => return Ok(()),
            GateState::Waiting => {
                let Some(id) = self.free_domain(gate)? else { return Ok(()) };
                let Some(domain) = self.domains.get_mut(&id) else { return Ok(()) };
                if gate.rewiring.is_empty() && !gate.spills {
                    domain.lock = Some(DomainLock { op, mode: LockMode::Gated });
                } else {
                    domain.lock_for(op, BarrierFlow::LastCheckpoint);
                }
                GateState::Draining(id)
            }
            GateState::Draining(id)
                if self.domains.get(&id).is_none_or(|domain| domain.checkpoint_in_flight()) =>
            {
                return Ok(());
            }
            GateState::Draining(id) if gate.rewiring.is_empty() && !gate.spills => {
                self.admit_rows(op, id)
            }
            GateState::Draining(id) if self.domains.get(&id).is_none_or(|d| !d.has_stopped()) => {
                return Ok(());
            }
            GateState::Draining(id) if gate.rewiring.is_empty() => {
                if let Some(domain) = self.domains.get_mut(&id) {
                    domain.flow = BarrierFlow::Open;
                    domain.set_mode(LockMode::Gated);
                }
                self.admit_rows(op, id)
            }
            GateState::Draining(id) => {
                let rewired = self.with_rewired_plans(&gate.rewiring)?;
                let is_rewired = |job: &JobId| {
                    gate.spills && rewired.jobs.get(job) != self.catalog.jobs.get(job)
                };
                let unfinished = gate.jobs.iter().copied().filter(is_rewired).collect();
                self.gates.entry(op).and_modify(|gate| {
                    (gate.rewired, gate.unfinished) = (Some(rewired), unfinished)
                });
                self.restart_domain(id);
                GateState::Restarting(id)
            }
        };
        self.gates.entry(op).and_modify(|gate| gate.state = state);
        self.progress = true;
        Ok(())
    }

    /// A rewired domain gets no barrier until the transaction writes, so that its rows and the
    /// differences are one epoch.
    pub(super) fn release_for_write(&mut self, job: JobId) {
        for gate in
            self.gates.values().filter(|gate| gate.rewired.is_some() && gate.jobs.contains(&job))
        {
            if let GateState::Open(id) = gate.state
                && let Some(domain) = self.domains.get_mut(&id)
            {
                domain.flow = BarrierFlow::Open;
                domain.scope.wake(gate.jobs.iter().copied());
            }
        }
    }

    fn admit_rows(&mut self, op: OpId, id: DomainId) -> GateState {
        if let Some(gate) = self.gates.get_mut(&op) {
            gate.deadline_us = self.now.mono_us + self.config.ddl_timeout_ms * 1000;
            let generations = gate
                .jobs
                .iter()
                .filter_map(|job| Some((*job, self.jobs.get(job)?.generation)))
                .collect();
            let reply = if self.catalog.is_upgrading() {
                MetaReply::Generations(generations)
            } else {
                MetaReply::GateOpened { generations, lead: self.lead }
            };
            self.answer_gate(op, Ok(reply));
        }
        GateState::Open(id)
    }

    /// The catalog in which only the rewiring among some changes has taken effect.
    fn with_rewired_plans(&self, changes: &[CatalogChange]) -> Result<Arc<Catalog>> {
        let after = crate::preview_catalog(&self.catalog, changes)?;
        let mut catalog = Catalog::clone(&self.catalog);
        for change in changes {
            if let CatalogChange::Rewire { relation, .. } = change
                && let Some((relation, job)) =
                    after.relations.get(&relation.id).zip(after.jobs.get(&relation.id.into()))
            {
                catalog.relations.insert(relation.id, relation.clone());
                catalog.jobs.insert(job.id, job.clone());
            }
        }
        Ok(Arc::new(catalog))
    }

    /// The uncommitted plans that a domain runs behind its gate.
    pub(super) fn rewired_catalog(&self, id: DomainId) -> Option<Arc<Catalog>> {
        self.gates.get(&self.domains.get(&id)?.locked()?)?.rewired.clone()
    }

    /// The changes for which a domain has restarted behind its gate.
    pub(super) fn rewiring_changes(&self, id: DomainId) -> &[CatalogChange] {
        let gate = self.domains.get(&id).and_then(|domain| self.gates.get(&domain.locked()?));
        gate.filter(|gate| gate.rewired.is_some()).map_or(&[], |gate| &gate.rewiring)
    }

    /// Schedules the rebuild of a domain that was reset for rewiring: whole, locked and gated.
    /// Returns `false` for any other domain.
    pub(super) fn keep_rewiring_domain(&mut self, id: DomainId) -> bool {
        let Some(old) = self.rewired_catalog(id).and_then(|_| self.domains.remove(&id)) else {
            return false;
        };
        let BarrierDomain { jobs, lock, dropping, request_tickets, .. } = old;
        self.domains.insert(
            id,
            BarrierDomain {
                lock: lock.map(|lock| DomainLock { mode: LockMode::Gated, ..lock }),
                dropping,
                request_tickets,
                flow: BarrierFlow::Held,
                split: true,
                ..BarrierDomain::new(jobs)
            },
        );
        true
    }

    /// The domain of a gate's jobs, if it can be locked now.
    fn free_domain(&self, gate: &GateOp) -> Result<Option<DomainId>> {
        let mut domains = BTreeSet::new();
        for job in &gate.jobs {
            let state = self.jobs.get(job).ok_or_else(|| {
                Error::user(SqlState::UNDEFINED_TABLE, "a table of the transaction was dropped")
            })?;
            if let Some(reason) = &state.quarantined {
                return Err(quarantined("a table of the transaction is quarantined", reason));
            }
            if self.lagging.contains(*job) {
                return Ok(None);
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
        // The changes may set a parallelism, which a backfill cannot follow.
        let creates = |id: &DomainId| {
            self.jobs.values().any(|job| job.domain == Some(*id) && job.creating.is_some())
        };
        Ok(domains
            .first()
            .copied()
            .filter(|id| self.are_free(&domains) && !(gate.restarts && creates(id))))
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
            Some(GateState::Restarting(id) | GateState::Open(id) | GateState::Closed(id, _)) => {
                self.fail_domain(id, None, abandoned());
                // A domain without shards does not fail.
                self.unlock(id, op);
            }
            Some(GateState::Waiting | GateState::Proposed(_)) | None => {}
        }
    }

    /// The gate's domain has failed.
    pub(super) fn release_gate(&mut self, op: OpId) {
        if let Some(id) = self.gates.get(&op).and_then(|gate| gate.state.held()) {
            let error = rolled_back(
                self.domains
                    .get(&id)
                    .and_then(|domain| domain.last_error.as_ref())
                    .map(|(_, error)| error),
            );
            self.answer_gate(op, Err(error));
            self.gates.remove(&op);
        }
    }

    /// The changes that a domain's next checkpoint carries.
    pub(super) fn take_gated_changes(
        &mut self,
        id: DomainId,
    ) -> Option<(OpId, Vec<CatalogChange>)> {
        let (op, gate) = self
            .gates
            .iter_mut()
            .find(|(_, gate)| matches!(gate.state, GateState::Closed(of, _) if of == id))?;
        let GateState::Closed(_, changes) =
            std::mem::replace(&mut gate.state, GateState::Proposed(id))
        else {
            return None;
        };
        Some((*op, changes))
    }

    /// The checkpoint is committed with the changes, or refused with them.
    pub(super) fn gate_committed(
        &mut self,
        op: OpId,
        outcome: &ChangeOutcome,
        dropped: &BTreeSet<JobId>,
    ) {
        let Some(GateOp {
            ticket: Some(ticket),
            state: GateState::Proposed(id),
            restarts,
            jobs,
            ..
        }) = self.gates.remove(&op)
        else {
            return;
        };
        if let ChangeOutcome::Rejected(rejection) = outcome {
            return self.reply(ticket, Err(rejection.to_error()));
        }
        let is_held = self
            .domains
            .get(&id)
            .is_some_and(|domain| domain.locked() == Some(op) && domain.is_running());
        self.unlock(id, op);
        match jobs.difference(dropped).next().filter(|_| restarts && is_held) {
            Some(job) => self.restart_for(ticket, *job, id),
            None => self.end_dropped(Some(ticket), dropped.clone()),
        }
    }
}
