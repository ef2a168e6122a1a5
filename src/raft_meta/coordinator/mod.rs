//! The barrier coordinator: schedules barriers, commits and replies for all domains.
//!
//! A pure core: `step(event, now)` changes the state and returns effects; no I/O, no clock, no
//! await. The driver performs effects and turns their results into events again.
//!
//! Invariants:
//! - a domain has at most one barrier that is not collected, and its epochs increase;
//! - checkpoints of a domain are committed in order, each once; one Raft command is in flight at a
//!   time and packs all that waits;
//! - the committed frontier never goes back; the collected one only together with a higher
//!   generation;
//! - a statement is answered after its effect is durable, or with an error.
//!
//! Reading order: `messages` (events, effects), this file (dispatch), `compute_nodes`, `domain`
//! (state of one domain), `barriers` (inject, collect, upload), `scope` (the jobs of a barrier),
//! `schedule` (the domains that an event visits), `failure` (reset, rebuild, quarantine), `detach`
//! (quarantine without a rollback), `lag` (slow views), `recovery` (RECOVER), `ddl` (CREATE, DROP),
//! `merge_split`, `alter` (ALTER TABLE), `rebalance`, `colocation` (multi-table transactions),
//! `gate` (transactions with DDL), `group_commit`, `commit` (the Raft command), `compactor` (its
//! lease), `conditions` (what a checkpoint relies on), `adoption` (the shards of the last leader),
//! `waiters`.

mod adoption;
mod alter;
mod barriers;
mod colocation;
mod commit;
mod compactor;
mod compute_nodes;
mod conditions;
mod ddl;
mod detach;
mod domain;
mod failure;
mod gate;
mod group_commit;
mod holds;
mod lag;
mod merge_split;
mod messages;
mod rebalance;
mod recovery;
mod schedule;
mod scope;
#[cfg(test)]
mod tests;
mod tracked_map;
mod waiters;

use crate::command::MetaChange;
use crate::epochs::EpochAllocator;
use crate::placement;
use crate::request::MetaRequest;
use crate::state::MetaState;
use crate::status::{BarrierRecord, DomainStatus};
use alter::AlterOp;
use colocation::{ColocateOp, ColocationLease};
use commit::ProposalBatch;
use compute_nodes::ComputeNodes;
use ddl::{CreateOp, DropOp};
use domain::BarrierFlow;
use domain::{BarrierDomain, JobState};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::{Catalog, FragmentHead, Frontiers, JobStatus};
use eddyline_types::TableId;
use eddyline_types::{DomainId, Epoch, Error, ErrorKind, JobId, NodeId, Result, SqlState};
use gate::GateOp;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use tracked_map::TrackedMap;
use waiters::{CommitWaiter, FlushWaiter};

pub use messages::{
    BuildTarget, ClockReading, CoordinatorConfig, CoordinatorEffect, CoordinatorEvent, MetaReply,
    MetricSample, OpId, ReplyTicket,
};

/// Barriers remembered for `eddy_catalog.barriers`.
const BARRIER_HISTORY_LEN: usize = 1000;
/// How long a new leader waits for compute nodes that were there before.
const NODES_WAIT_US: u64 = 1_500_000;
/// Build, generation and lease numbers carry the coordinator's number above this bit, so they are
/// unique across coordinators.
const LEAD_SHIFT: u32 = 32;

/// The leader's in-memory state of all domains, jobs and pending requests.
pub struct BarrierCoordinator {
    config: CoordinatorConfig,
    term: u64,
    /// Which coordinator this is; see [`MetaChange::Lead`].
    lead: u64,
    now: ClockReading,
    epochs: EpochAllocator,
    /// As in the state, with the reservations that are not committed yet.
    next_row_id: u64,
    catalog: Arc<Catalog>,
    /// The newest version of the store.
    version: u64,
    /// The tables that it is salvaging.
    salvaging: BTreeSet<TableId>,
    compute_nodes: ComputeNodes,
    adoption: adoption::ShardAdoption,
    domains: TrackedMap<DomainId, BarrierDomain>,
    schedule: schedule::DomainSchedule,
    jobs: TrackedMap<JobId, JobState>,
    links: scope::JobLinks,
    /// As last published.
    frontiers: Frontiers,
    next_domain: u32,
    next_attempt: u64,
    next_op: OpId,
    creates: BTreeMap<OpId, CreateOp>,
    drops: BTreeMap<OpId, DropOp>,
    colocations: BTreeMap<OpId, ColocateOp>,
    alters: BTreeMap<OpId, AlterOp>,
    gates: BTreeMap<OpId, GateOp>,
    lagging: lag::LaggingJobs,
    /// When to check next for rebalancing.
    balance_at_us: Option<u64>,
    drain_waiters: Vec<rebalance::NodeDrainWaiter>,
    colocation_leases: Vec<ColocationLease>,
    compactor: Option<compactor::CompactorLeaseState>,
    /// Changes for the next Raft command.
    pending: Vec<(MetaChange, commit::ChangeOrigin)>,
    in_flight: Option<ProposalBatch>,
    linger_until_us: Option<u64>,
    reserving: bool,
    waiting: BTreeMap<JobId, Vec<CommitWaiter>>,
    parts: BTreeMap<ReplyTicket, FlushWaiter>,
    paused: bool,
    stopping: Option<ShutdownPhase>,
    halted: Option<Error>,
    frontiers_changed: bool,
    /// This pass of `advance` made progress, so another is needed.
    progress: bool,
    history: VecDeque<BarrierRecord>,
    effects: Vec<CoordinatorEffect>,
    /// Events that the coordinator has queued for itself.
    deferred_events: Vec<CoordinatorEvent>,
}

/// Progress of a shutdown.
enum ShutdownPhase {
    /// The final checkpoints are in flight.
    Draining(ReplyTicket),
    /// Shards are stopping.
    Resetting(ReplyTicket),
    Stopped,
}

impl BarrierCoordinator {
    /// The coordinator of a leader that has applied its whole log. Jobs of interrupted statements
    /// are dropped with the first command; quarantined ones stay so; the rest is adopted or built.
    pub fn new(config: CoordinatorConfig, term: u64, state: &MetaState, now: ClockReading) -> Self {
        let mut this = BarrierCoordinator {
            paused: config.paused,
            config,
            term,
            lead: state.leads,
            now,
            epochs: EpochAllocator::new(state.reserved),
            next_row_id: state.next_row_id,
            catalog: state.catalog.clone(),
            version: state.version.id,
            salvaging: BTreeSet::new(),
            compute_nodes: ComputeNodes::new(state.compute_nodes(), now.mono_us + NODES_WAIT_US),
            adoption: adoption::ShardAdoption::new(state),
            domains: TrackedMap::new(),
            schedule: schedule::DomainSchedule::default(),
            jobs: TrackedMap::new(),
            links: scope::JobLinks::default(),
            frontiers: Frontiers::default(),
            next_domain: 1,
            next_attempt: (state.leads << LEAD_SHIFT) + 1,
            next_op: 1,
            creates: BTreeMap::new(),
            drops: BTreeMap::new(),
            colocations: BTreeMap::new(),
            alters: BTreeMap::new(),
            gates: BTreeMap::new(),
            lagging: lag::LaggingJobs::default(),
            balance_at_us: None,
            drain_waiters: Vec::new(),
            colocation_leases: Vec::new(),
            compactor: None,
            pending: Vec::new(),
            in_flight: None,
            linger_until_us: None,
            reserving: false,
            waiting: BTreeMap::new(),
            parts: BTreeMap::new(),
            stopping: None,
            halted: None,
            frontiers_changed: true,
            progress: false,
            history: VecDeque::new(),
            effects: Vec::new(),
            deferred_events: Vec::new(),
        };
        this.recover(state);
        this
    }

    fn recover(&mut self, state: &MetaState) {
        self.note_drained(state);
        let mut running = BTreeSet::new();
        let mut abandoned = Vec::new();
        for job in state.catalog.jobs.values() {
            let upstream = placement::upstream_jobs(&state.catalog, job);
            let is_running = |id: &JobId| {
                state.catalog.jobs.get(id).is_some_and(|job| job.status == JobStatus::Running)
                    && !state.catalog.lagging.contains_key(id)
            };
            if job.status == JobStatus::Creating
                && !(job.options.is_background && upstream.iter().all(is_running))
            {
                self.record_failure(job.id, &ddl::not_running());
                abandoned.push(job.id.into());
                continue;
            }
            let committed = job
                .graph
                .tables
                .iter()
                .filter_map(|t| state.version.committed.get(&t.id))
                .max()
                .copied();
            let committed = committed.unwrap_or(Epoch::ZERO);
            let mut entry =
                JobState::new(job.clone(), upstream, committed, self.lead << LEAD_SHIFT);
            entry.creating =
                (job.status == JobStatus::Creating).then(|| self.resume_create(job.id));
            entry.ends = state.generations.get(&job.id).cloned().unwrap_or_default();
            if let JobStatus::Quarantined { reason } = &job.status {
                entry.quarantined = Some(reason.clone());
            } else if state.catalog.lagging.contains_key(&job.id) {
                self.lagging.resume(job.id);
            } else {
                running.insert(job.id);
            }
            self.add_job(entry);
        }
        if !abandoned.is_empty() {
            self.pending.push((
                MetaChange::DropRelations { ids: abandoned },
                commit::ChangeOrigin::Internal,
            ));
        }
        self.note_salvaged(&state.version.salvaging);
        self.reserve_epochs_now();
        for jobs in placement::components(&running, |j| self.upstream(j)) {
            self.new_domain(jobs);
        }
    }

    /// Handles an event and returns the effects to perform.
    pub fn step(&mut self, event: CoordinatorEvent, now: ClockReading) -> Vec<CoordinatorEffect> {
        self.now = now;
        self.mark_due_domains();
        self.dispatch(event);
        while self.halted.is_none() {
            self.advance();
            if self.deferred_events.is_empty() {
                break;
            }
        }
        if self.frontiers_changed {
            self.frontiers_changed = false;
            self.publish_frontiers();
        }
        std::mem::take(&mut self.effects)
    }

    fn dispatch(&mut self, event: CoordinatorEvent) {
        if let Some(error) = &self.halted {
            let error = error.clone();
            if let CoordinatorEvent::Request { ticket, request } = event
                && request.is_answered()
            {
                self.reply(ticket, Err(error));
            }
            return;
        }
        match event {
            CoordinatorEvent::Tick => {}
            CoordinatorEvent::Offer { node, offer } => self.shards_offered(node, offer),
            CoordinatorEvent::NodeUp { node } => self.node_up(node),
            CoordinatorEvent::NodeDown { node, error } => self.node_down(node, &error),
            CoordinatorEvent::Executor { node, event } => self.node_reported(node, event),
            CoordinatorEvent::BuildDone { node, target, result } => {
                self.node_built(node, target, result)
            }
            CoordinatorEvent::ResetDone { node, target } => self.node_reset(node, target),
            CoordinatorEvent::Proposed { result, state } => self.proposed(result, &state),
            CoordinatorEvent::Request { ticket, request } => {
                if let Some(request) = self.adoption.admit(ticket, request) {
                    self.handle_request(ticket, request);
                }
            }
        }
    }

    fn handle_request(&mut self, ticket: ReplyTicket, request: MetaRequest) {
        match request {
            MetaRequest::Create { token, new } => self.start_create(ticket, token, new),
            MetaRequest::CancelCreate { token } => self.cancel_create(token),
            MetaRequest::Drop { ids } => self.start_drop(ticket, ids),
            MetaRequest::Colocate { jobs } => self.start_colocation(ticket, jobs),
            MetaRequest::OpenGate { token, jobs, restarts, rewiring, spills } => {
                self.open_gate(ticket, token, jobs, restarts, rewiring, spills)
            }
            MetaRequest::ExtendGate { token } => self.extend_gate(ticket, token),
            MetaRequest::CloseGate { token, changes } => self.close_gate(ticket, token, changes),
            MetaRequest::Catalog { change } => match change.as_ref() {
                CatalogChange::SetParallelism { relation, .. } => {
                    self.start_alter(ticket, (*relation).into(), change)
                }
                CatalogChange::AlterTable { relation, graph: Some(_), .. } => {
                    self.start_alter(ticket, relation.id.into(), change)
                }
                _ => self
                    .pending
                    .push((MetaChange::Catalog(change), commit::ChangeOrigin::Catalog(ticket))),
            },
            MetaRequest::Compact { lease, delta } => self.compact(ticket, lease, delta),
            MetaRequest::Vacuum => self.request_vacuum(ticket),
            MetaRequest::LeaseCompactor { node, lease } => {
                self.lease_compactor(ticket, node, lease)
            }
            MetaRequest::AdvanceFence { compactions_below } => {
                self.advance_fence(ticket, compactions_below)
            }
            MetaRequest::Confirm => {
                let upto = self.epochs.last();
                self.pending.push((
                    MetaChange::ReserveEpochs { upto },
                    commit::ChangeOrigin::Confirm(ticket),
                ));
            }
            MetaRequest::Register { node, info } => {
                self.pending.push((
                    MetaChange::Register { node, info },
                    commit::ChangeOrigin::Register(ticket),
                ));
            }
            MetaRequest::Remove { node } => self
                .pending
                .push((MetaChange::Remove { node }, commit::ChangeOrigin::Catalog(ticket))),
            MetaRequest::WaitDrained { node } => self.add_drain_waiter(ticket, node),
            MetaRequest::RequestBarrier { job } => self.request_barrier(job),
            MetaRequest::RequestCheckpoint { job } => self.request_checkpoint(job),
            MetaRequest::WaitCommitted { job, generation, epoch } => {
                self.wait_committed(ticket, job, generation, epoch)
            }
            MetaRequest::Flush => self.flush(ticket),
            MetaRequest::ResetClock => self.reset_clock(ticket),
            MetaRequest::Recover => self.start_recovery(ticket),
            MetaRequest::Pause { paused } => {
                self.paused = paused;
                self.domains.mark_all();
                self.reply(ticket, Ok(MetaReply::Done));
            }
            MetaRequest::Shutdown => self.start_shutdown(ticket),
            MetaRequest::DmlNodeOf { .. }
            | MetaRequest::Status { .. }
            | MetaRequest::Barriers
            | MetaRequest::Promote { .. } => {
                self.reply(
                    ticket,
                    Err(Error::internal("the coordinator does not handle this request")),
                );
            }
        }
    }

    /// Advances all operations to a fixed point: one may unblock another without any further event.
    fn advance(&mut self) {
        loop {
            self.progress = false;
            for event in std::mem::take(&mut self.deferred_events) {
                self.dispatch(event);
                self.progress = true;
            }
            self.advance_adoption();
            self.advance_ddl();
            self.advance_colocations();
            self.advance_alters();
            self.advance_gates();
            self.advance_moves();
            self.advance_lagging();
            let ids: Vec<DomainId> = self.domains.marked().map(|(id, _)| *id).collect();
            for id in ids {
                self.advance_domain(id);
            }
            if !self.progress {
                break;
            }
        }
        self.update_schedule();
        self.advance_shutdown();
        self.flush_commands();
        self.update_schedule();
    }

    fn advance_domain(&mut self, id: DomainId) {
        self.check_timeouts(id);
        self.rebuild_if_due(id);
        self.split_if_drained(id);
        self.inject_if_due(id);
    }

    /// When `step(Tick)` is next needed, on the monotonic clock; `None`: not before another event.
    pub fn next_deadline_us(&self) -> Option<u64> {
        if self.halted.is_some() {
            return None;
        }
        let domains = self.schedule.next_deadline_us().into_iter();
        let ddl = self.creates.values().filter_map(|op| op.deadline_us());
        domains
            .chain(ddl)
            .chain(self.colocation_deadline_us())
            .chain(self.alter_deadline_us())
            .chain(self.gate_deadline_us())
            .chain(self.moves_deadline_us())
            .chain(self.lagging.deadline_us(self.now.mono_us))
            .chain(self.linger_until_us)
            .chain((!self.adoption.is_decided()).then(|| self.compute_nodes.complete_at_us()))
            .min()
    }

    fn start_shutdown(&mut self, ticket: ReplyTicket) {
        for domain in self.domains.values_mut().filter(|d| d.is_running() && !d.is_apart) {
            domain.requested |= domain.dirty || domain.active();
            // Pending creates are abandoned, so their holds must not block the final checkpoint.
            if domain.flow == BarrierFlow::Held {
                domain.flow = BarrierFlow::Open;
            }
        }
        self.stopping = Some(ShutdownPhase::Draining(ticket));
        let creates: Vec<OpId> = self.creates.keys().copied().collect();
        for op in creates {
            self.answer_create(op, Err(shutting_down()));
        }
    }

    fn advance_shutdown(&mut self) {
        let Some(ShutdownPhase::Draining(ticket)) = self.stopping else { return };
        let busy = self
            .domains
            .values()
            .any(|d| d.is_running() && !d.is_apart && (d.requested || !d.drained()));
        if busy || self.in_flight.is_some() || self.domains.values().any(|d| d.builds > 0) {
            return;
        }
        let jobs: Vec<JobId> = self.jobs.keys().copied().collect();
        self.stopping = Some(ShutdownPhase::Resetting(ticket));
        self.send_reset(BuildTarget::Shutdown, jobs);
    }

    fn reply(&mut self, ticket: ReplyTicket, result: Result<MetaReply>) {
        self.effects.push(CoordinatorEffect::Reply { ticket, result });
    }

    fn upstream(&self, job: JobId) -> BTreeSet<JobId> {
        self.jobs.get(&job).map(|j| j.upstream.clone()).unwrap_or_default()
    }

    fn new_domain(&mut self, jobs: BTreeSet<JobId>) -> DomainId {
        let id = DomainId(self.next_domain);
        self.next_domain += 1;
        for job in &jobs {
            if let Some(state) = self.jobs.get_mut(job) {
                state.domain = Some(id);
            }
        }
        self.domains.insert(id, BarrierDomain::new(jobs));
        id
    }

    fn publish_frontiers(&mut self) {
        for job in self.jobs.take_marked() {
            let frontiers = &mut self.frontiers.jobs;
            let _old = if let Some(state) = self.jobs.get(&job) {
                frontiers.insert(job, state.frontier)
            } else {
                frontiers.remove(&job)
            };
        }
        self.effects.push(CoordinatorEffect::Publish(Arc::new(self.frontiers.clone())));
    }

    /// How long each job's rows have waited to become visible; omits jobs without pending rows.
    pub fn lag_seconds(&self, now_ms: u64) -> impl Iterator<Item = (JobId, f64)> {
        self.jobs.iter().filter(|(_, j)| j.creating.is_none()).filter_map(move |(id, job)| {
            let domain = job.domain.and_then(|d| self.domains.get(&d));
            let newest =
                domain.filter(|d| d.is_running() && d.stalled.is_none()).map(|_| job.last_barrier);
            let behind = match self.catalog.lag_of(*id) {
                Some(lag) => now_ms.saturating_sub(lag.as_of_ms),
                None => job.frontier.behind_ms(newest, now_ms),
            };
            (behind > 0).then_some((*id, behind as f64 / 1e3))
        })
    }

    /// Whether every job that should run is running.
    pub fn is_ready(&self) -> bool {
        self.halted.is_none()
            && self.schedule.not_running.is_empty()
            && self.domains.marked().all(|(_, domain)| domain.is_running() || domain.is_apart)
    }

    /// The error that halted the coordinator, if any.
    pub fn halted(&self) -> Option<&Error> {
        self.halted.as_ref()
    }

    /// Whether the last shards have ended.
    pub fn is_stopped(&self) -> bool {
        matches!(self.stopping, Some(ShutdownPhase::Stopped))
    }

    /// The node that holds a running table's DML queue.
    pub fn dml_node_of(&self, job: JobId) -> Option<NodeId> {
        let graph = &self.jobs.get(&job)?.job.graph;
        let queue = graph.fragments.iter().find(|f| matches!(f.head, FragmentHead::Dml { .. }))?;
        self.compute_nodes.place(queue.id)
    }

    /// The status of all domains.
    pub fn domains(&self) -> Vec<DomainStatus> {
        let skipped = |domain: &BarrierDomain| {
            let epochs =
                domain.jobs.iter().filter_map(|job| Some((*job, self.jobs.get(job)?.last_barrier)));
            epochs.filter(|(_, epoch)| *epoch < domain.last_epoch).collect()
        };
        self.domains.iter().map(|(id, domain)| domain.status(*id, skipped(domain))).collect()
    }

    /// The newest barriers, oldest first.
    pub fn history(&self) -> Vec<BarrierRecord> {
        self.history.iter().cloned().collect()
    }
}

/// The error for requests during shutdown.
fn shutting_down() -> Error {
    Error::new(ErrorKind::Unavailable, SqlState::ADMIN_SHUTDOWN, "the server is shutting down")
}
