//! Batches changes into the single Raft command in flight, and handles their outcomes.

use super::{BarrierCoordinator, CoordinatorEffect, MetaReply, MetricSample, OpId, ReplyTicket};
use crate::command::{ChangeOutcome, EpochCommit, MetaChange, RejectionCode};
use crate::request::{INTERRUPTED, interrupted};
use crate::state::MetaState;
use eddyline_protocol::BarrierKind;
use eddyline_protocol::advisory::AdvisoryChange;
use eddyline_protocol::store_change::StoreChange;
use eddyline_types::SqlState;
use eddyline_types::{DomainId, Epoch, Error, JobId, Result, TableId};
use std::collections::BTreeSet;

/// A command with this many bytes of rows takes no more checkpoints: it must reach a follower
/// within a heartbeat.
const FULL_COMMAND_BYTES: usize = 512 << 10;

/// The operation that receives a change's outcome.
#[derive(Clone, Debug)]
pub(super) enum ChangeOrigin {
    /// The outcome is ignored.
    Internal,
    /// CREATE enters the catalog.
    Create(OpId),
    /// CREATE of a job without backfill is complete.
    Activate(OpId),
    /// A failed CREATE leaves the catalog.
    Abandon(OpId),
    /// DROP.
    Drop(OpId),
    /// A change of the catalog.
    Catalog(ReplyTicket),
    /// ALTER TABLE.
    Alter(OpId),
    /// RECOVER of these jobs.
    Recover(ReplyTicket, Vec<JobId>),
    /// These jobs fall behind.
    FallBehind(Vec<JobId>),
    /// A compaction.
    Compact(ReplyTicket),
    /// A node registration.
    Register(ReplyTicket),
    /// A request that waits for all earlier changes.
    Confirm(ReplyTicket),
    /// Shards may no longer be adopted.
    Void,
    /// An epoch reservation.
    Reserve(Epoch),
    /// A checkpoint, with the creates that it completes and the gate whose changes it carries.
    Commit { domain: DomainId, epoch: Epoch, ready: Vec<OpId>, gate: Option<OpId> },
}

/// The command in flight.
#[derive(Debug)]
pub(super) struct ProposalBatch {
    origins: Vec<ChangeOrigin>,
}

impl BarrierCoordinator {
    /// Asks for epochs at once, because none are left.
    pub(super) fn reserve_epochs_now(&mut self) {
        if self.reserving {
            return;
        }
        if let Some(upto) = self.epochs.wanted(self.now.unix_ms) {
            self.reserving = true;
            self.pending.push((MetaChange::ReserveEpochs { upto }, ChangeOrigin::Reserve(upto)));
        }
    }

    pub(super) fn reset_clock(&mut self, ticket: ReplyTicket) {
        let Some(epoch) = self.epochs.reset(self.now.unix_ms) else {
            let error = Error::user(
                SqlState::LIMIT_EXCEEDED,
                "the clock cannot be set back more than 15 times",
            );
            return self.reply(ticket, Err(error));
        };
        let change = MetaChange::Catalog(Box::new(StoreChange::ResetClock(epoch).into()));
        self.pending.push((change, ChangeOrigin::Confirm(ticket)));
    }

    /// Proposes pending changes, unless a command is in flight or more checkpoints of the same tick
    /// are expected.
    pub(super) fn flush_commands(&mut self) {
        if self.in_flight.is_some() || self.must_linger() {
            return;
        }
        self.linger_until_us = None;
        let (mut changes, mut origins): (Vec<MetaChange>, Vec<ChangeOrigin>) =
            std::mem::take(&mut self.pending).into_iter().unzip();
        // Oldest first, so that no domain starves when commands are full.
        let mut waiting: Vec<_> = self
            .committing()
            .filter_map(|(id, domain)| Some((domain.checkpoints.front()?.epoch, id)))
            .collect();
        waiting.sort_unstable();
        let mut logged_bytes = 0;
        for (_, id) in waiting {
            let taken = changes.len();
            self.take_checkpoints(id, &mut changes, &mut origins);
            logged_bytes += changes[taken..].iter().map(MetaChange::logged_bytes).sum::<usize>();
            if logged_bytes >= FULL_COMMAND_BYTES {
                break;
            }
        }
        if changes.is_empty() {
            return;
        }
        if let Some(upto) = self.epochs.wanted(self.now.unix_ms).filter(|_| !self.reserving) {
            self.reserving = true;
            changes.push(MetaChange::ReserveEpochs { upto });
            origins.push(ChangeOrigin::Reserve(upto));
        }
        self.in_flight = Some(ProposalBatch { origins });
        self.effects.push(CoordinatorEffect::Propose { changes });
    }

    fn committing(&self) -> impl Iterator<Item = (DomainId, &super::BarrierDomain)> {
        self.schedule.committing.iter().filter_map(|id| Some((*id, self.domains.get(id)?)))
    }

    fn must_linger(&mut self) -> bool {
        let uploaded =
            self.committing().flat_map(|(_, d)| d.checkpoints.iter()).filter(|c| c.delta.is_some());
        let (count, urgent) =
            uploaded.fold((0, !self.pending.is_empty()), |(n, u), c| (n + 1, u || c.urgent));
        if urgent || count == 0 {
            return false;
        }
        let others = self.committing().any(|(_, d)| {
            let collecting =
                d.collecting.as_ref().is_some_and(|c| c.kind == BarrierKind::Checkpoint);
            d.is_running()
                && (collecting || d.checkpoints.iter().any(|c| c.delta.is_none() && !c.proposed))
        });
        if !others {
            return false;
        }
        let until = *self
            .linger_until_us
            .get_or_insert(self.now.mono_us + self.config.commit_linger_ms * 1000);
        self.now.mono_us < until
    }

    fn take_checkpoints(
        &mut self,
        id: DomainId,
        changes: &mut Vec<MetaChange>,
        origins: &mut Vec<ChangeOrigin>,
    ) {
        let is_uploaded = |d: &super::BarrierDomain| {
            d.is_gated() && d.is_running() && d.checkpoints.iter().any(|c| c.delta.is_some())
        };
        let mut gated = if self.domains.get(&id).is_some_and(is_uploaded) {
            self.take_gated_changes(id)
        } else {
            None
        };
        let Some(domain) = self.domains.get_mut(&id).filter(|d| d.is_running()) else { return };
        for checkpoint in domain.checkpoints.iter_mut().filter(|c| !c.proposed) {
            let Some(mut delta) = checkpoint.delta.take() else { break };
            checkpoint.proposed = true;
            let detached = |job: &JobId| {
                self.jobs
                    .get(job)
                    .filter(|state| state.quarantined.is_some() || self.lagging.is_leaving(*job))
            };
            checkpoint
                .jobs
                .iter()
                .filter_map(detached)
                .for_each(|state| delta.exclude(&state.tables));
            checkpoint.jobs =
                checkpoint.jobs.iter().copied().filter(|job| detached(job).is_none()).collect();
            let mut ready = Vec::new();
            let mut commit = EpochCommit {
                domain: id,
                epoch: checkpoint.epoch,
                delta,
                ready: Vec::new(),
                generations: Vec::new(),
                changes: Vec::new(),
            };
            let (mut locks, mut rejected) = (Vec::new(), Vec::new());
            // All tables of its jobs move to this epoch, those without changes too.
            for job in checkpoint.jobs.iter() {
                let Some(state) = self.jobs.get_mut(job) else { continue };
                state.proposed = Some((state.generation, checkpoint.epoch));
                commit.generations.push((*job, state.generation));
                let is_included = |(epoch, _): &mut (Epoch, u64)| *epoch <= checkpoint.epoch;
                locks
                    .extend(state.required_locks.extract_if(.., is_included).map(|(_, lock)| lock));
                rejected.extend(state.take_rejected(checkpoint.epoch));
                // Replicas of the last release know only the tables of the plan.
                let is_known = |table: &&TableId| {
                    !self.catalog.is_upgrading() || state.job.graph.table(**table).is_some()
                };
                let tables = state.tables.iter().filter(is_known);
                commit.delta.committed.extend(tables.map(|table| (*table, checkpoint.epoch)));
                if let (Some(op), Some(at)) = (state.creating, state.backfilled)
                    && at <= checkpoint.epoch
                {
                    ready.push(op);
                    commit.ready.push(*job);
                }
            }
            let (gate, carried) = gated.take().unzip();
            commit.changes = carried.unwrap_or_default();
            commit
                .changes
                .extend((!locks.is_empty()).then(|| AdvisoryChange::Require(locks).into()));
            let may_be_refused = !commit.changes.is_empty();
            commit.changes.splice(..0, rejected);
            let advance =
                |job: &JobId| self.lagging.advance(*job, &checkpoint.jobs, checkpoint.epoch);
            commit.changes.extend(checkpoint.jobs.iter().filter_map(advance));
            changes.push(MetaChange::CommitEpoch(Box::new(commit)));
            origins.push(ChangeOrigin::Commit { domain: id, epoch: checkpoint.epoch, ready, gate });
            if may_be_refused {
                // The next checkpoint must not be committed without it.
                break;
            }
        }
    }

    pub(super) fn proposed(&mut self, result: Result<Vec<ChangeOutcome>>, state: &MetaState) {
        let Some(batch) = self.in_flight.take() else { return };
        let outcomes = match result {
            Ok(outcomes) if outcomes.len() == batch.origins.len() => outcomes,
            Ok(_) => {
                return self.halt(
                    Error::internal("meta command has a wrong number of outcomes"),
                    batch.origins,
                );
            }
            Err(error) => return self.halt(error, batch.origins),
        };
        let is_deposed = |o: &ChangeOutcome| matches!(o, ChangeOutcome::Rejected(rejection) if rejection.code == RejectionCode::Deposed);
        if outcomes.iter().any(is_deposed) {
            return self.halt(interrupted(), batch.origins);
        }
        let mut dropped = BTreeSet::new();
        for (id, job) in state.catalog.jobs.changes_since(&self.catalog.jobs) {
            match job {
                Some(job) => {
                    self.jobs.get_mut(&id).into_iter().for_each(|known| known.job = job.clone())
                }
                None => drop(dropped.insert(id)),
            }
        }
        let (old, new) = (&self.catalog, &state.catalog);
        let has_members =
            !old.resource_groups.members.is_empty() || !new.resource_groups.members.is_empty();
        // Any DDL may change the owner of a job.
        if has_members && old.version != new.version {
            self.balance_soon();
        }
        (self.catalog, self.version) = (state.catalog.clone(), state.version.id);
        self.note_drained(state);
        self.note_salvaged(&state.version.salvaging);
        for (origin, outcome) in batch.origins.into_iter().zip(outcomes) {
            self.note_outcome(origin, outcome, &dropped);
        }
        dropped.retain(|job| !self.is_being_dropped(*job));
        self.end_dropped(None, dropped);
        self.settle_all();
    }

    fn note_outcome(
        &mut self,
        origin: ChangeOrigin,
        outcome: ChangeOutcome,
        dropped: &BTreeSet<JobId>,
    ) {
        match origin {
            ChangeOrigin::Internal => {}
            ChangeOrigin::Void => self.void_recorded(),
            ChangeOrigin::FallBehind(jobs) => self.lag_recorded(&jobs),
            ChangeOrigin::Create(op) => self.created(op, outcome),
            ChangeOrigin::Activate(op) => self.finish_create(op),
            ChangeOrigin::Abandon(op) => self.abandoned(op),
            ChangeOrigin::Drop(op) => self.dropped(op, outcome),
            ChangeOrigin::Catalog(ticket) => self.catalog_changed(ticket, outcome, dropped),
            ChangeOrigin::Alter(op) => self.altered(op, outcome),
            ChangeOrigin::Recover(ticket, jobs) => self.recovered(ticket, &jobs),
            ChangeOrigin::Compact(ticket) => {
                self.reply(ticket, Ok(MetaReply::Compacted(outcome == ChangeOutcome::Done)))
            }
            ChangeOrigin::Confirm(ticket) => self.reply(ticket, Ok(MetaReply::Done)),
            ChangeOrigin::Register(ticket) => {
                let result = match outcome {
                    ChangeOutcome::Registered(node) => Ok(MetaReply::Registered(node)),
                    ChangeOutcome::Rejected(rejection) => Err(rejection.to_error()),
                    ChangeOutcome::Done | ChangeOutcome::Created(_) => {
                        Err(Error::internal("node registration returned no ID"))
                    }
                };
                self.reply(ticket, result);
            }
            ChangeOrigin::Reserve(upto) => {
                self.reserving = false;
                self.epochs.reserved(upto);
                std::mem::take(&mut self.schedule.without_epoch)
                    .into_iter()
                    .for_each(|id| self.domains.mark(id));
            }
            ChangeOrigin::Commit { domain, epoch, ready, gate } => {
                self.committed(domain, epoch, &ready, &outcome, gate.is_some());
                gate.into_iter().for_each(|op| self.gate_committed(op, &outcome, dropped));
            }
        }
    }

    fn catalog_changed(
        &mut self,
        ticket: ReplyTicket,
        outcome: ChangeOutcome,
        dropped: &BTreeSet<JobId>,
    ) {
        match outcome {
            ChangeOutcome::Rejected(rejection) => self.reply(ticket, Err(rejection.to_error())),
            ChangeOutcome::Done | ChangeOutcome::Created(_) | ChangeOutcome::Registered(_) => {
                self.end_dropped(Some(ticket), dropped.clone())
            }
        }
    }

    fn committed(
        &mut self,
        id: DomainId,
        epoch: Epoch,
        ready: &[OpId],
        outcome: &ChangeOutcome,
        is_gated: bool,
    ) {
        // The domain is gone when all its jobs were dropped meanwhile.
        let Some(domain) = self.domains.get_mut(&id) else { return };
        let Some(checkpoint) = domain.checkpoints.pop_front_if(|c| c.proposed && c.epoch == epoch)
        else {
            return;
        };
        if let ChangeOutcome::Rejected(rejection) = outcome {
            for job in checkpoint.jobs.iter() {
                self.jobs
                    .get_mut(job)
                    .and_then(|state| state.proposed.take_if(|(_, newest)| *newest <= epoch));
                self.settle_waiters(*job);
            }
            self.part_done(&checkpoint.tickets, Some(&rejection.to_error()));
            // A rejected transaction must not count towards quarantine.
            let error = if is_gated || rejection.code == RejectionCode::Changed {
                Error::unavailable(&rejection.message)
            } else {
                rejection.to_error()
            };
            return self.fail_domain(id, None, error);
        }
        if domain.is_running() {
            (domain.failures, domain.outages) = (0, 0);
            domain.last_error = None;
        }
        for job in checkpoint.jobs.iter() {
            if let Some(state) = self.jobs.get_mut(job) {
                state.commit(epoch);
            }
        }
        self.frontiers_changed = true;
        let micros = self.now.mono_us.saturating_sub(checkpoint.injected_us);
        domain.group.committed(self.now.mono_us, micros);
        self.effects.push(CoordinatorEffect::Observe(MetricSample::Checkpoint { micros }));
        if let Some(record) =
            self.history.iter_mut().rev().find(|r| r.domain == id && r.epoch == epoch)
        {
            record.commit_us = Some(micros);
        }
        self.lagging.committed(&checkpoint.jobs);
        self.part_done(&checkpoint.tickets, None);
        let jobs: Vec<JobId> = checkpoint.jobs.to_vec();
        for job in jobs {
            self.settle_waiters(job);
        }
        for op in ready {
            self.finish_create(*op);
        }
    }

    /// Fails pending requests after a loss of leadership, so that callers retry at the new leader.
    pub fn depose(&mut self) -> Vec<CoordinatorEffect> {
        if self.halted.is_none() {
            let origins = self.in_flight.take().map(|batch| batch.origins).unwrap_or_default();
            self.halt(interrupted(), origins);
        }
        std::mem::take(&mut self.effects)
    }

    /// Stops the coordinator because this node cannot write to Raft. All pending requests get the
    /// error.
    fn halt(&mut self, error: Error, origins: Vec<ChangeOrigin>) {
        if error.sqlstate() != INTERRUPTED {
            tracing::error!(%error, "meta stops: its log cannot be written");
        }
        let mut tickets: Vec<ReplyTicket> =
            self.waiting.values().flatten().map(|w| w.ticket).collect();
        tickets.extend(self.parts.keys());
        tickets.extend(self.creates.values_mut().filter_map(|c| c.ticket.take()));
        tickets.extend(self.drops.values().filter_map(|d| d.ticket));
        tickets.extend(std::mem::take(&mut self.alters).into_values().filter_map(|a| a.ticket()));
        tickets.extend(std::mem::take(&mut self.colocations).into_values().map(|j| j.ticket()));
        tickets
            .extend(std::mem::take(&mut self.gates).into_values().filter_map(|gate| gate.ticket));
        tickets.extend(self.take_drain_waiters());
        let waiting = std::mem::take(&mut self.pending).into_iter().map(|(_, origin)| origin);
        for origin in origins.into_iter().chain(waiting) {
            if let ChangeOrigin::Compact(ticket)
            | ChangeOrigin::Catalog(ticket)
            | ChangeOrigin::Register(ticket)
            | ChangeOrigin::Confirm(ticket)
            | ChangeOrigin::Recover(ticket, _) = origin
            {
                tickets.push(ticket);
            }
        }
        for ticket in tickets {
            self.reply(ticket, Err(error.clone()));
        }
        self.halted = Some(error);
    }
}
