//! The barrier coordinator: schedules barriers, commits and replies for all domains.
//!
//! A pure core: `step(event, now)` changes the state and returns effects; no I/O, no clock, no await. The driver performs
//! effects and turns their results into events again.
//!
//! Invariants:
//! - a domain has at most one barrier that is not collected, and its epochs increase;
//! - checkpoints of a domain are committed in order, each once; one Raft command is in flight at a time and packs all that waits;
//! - the committed frontier never goes back; the collected one only together with a higher generation;
//! - a statement is answered after its effect is durable, or with an error.
//!
//! Reading order: `messages` (events, effects), this file (dispatch), `compute_nodes`, `domain` (state of one domain), `barriers`
//! (inject, collect, upload), `failure` (reset, rebuild, quarantine), `detach` (quarantine without a rollback), `recovery` (RECOVER),
//! `ddl` (CREATE, DROP), `merge_split`, `alter` (ALTER TABLE), `rebalance`, `colocation` (multi-table transactions), `gate`
//! (transactions with DDL), `commit` (the Raft command), `compactor` (its lease), `waiters`.

mod alter;
mod barriers;
mod commit;
mod compactor;
mod ddl;
mod detach;
mod domain;
mod failure;
mod fleet;
mod gate;
mod join;
mod merge_split;
mod messages;
mod moves;
mod recovery;
#[cfg(test)]
mod tests;
mod waiters;

use crate::command::Change;
use crate::epochs::EpochAllocator;
use crate::placement;
use crate::state::MetaState;
use crate::status::{BarrierRecord, DomainStatus};
use alter::AlterOp;
use commit::Batch;
use ddl::{CreateOp, DropOp};
use domain::{Domain, JobState};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::{Catalog, Frontiers, Head, JobStatus};
use eddyline_types::{DomainId, Epoch, Error, ErrorKind, JobId, NodeId, Result, SqlState};
use fleet::Fleet;
use gate::GateOp;
use join::{Bond, JoinOp};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use waiters::{Parts, Waiter};

pub use messages::{BuildTarget, CoordinatorConfig, Effect, Event, Now, Observation, OpId, Reply, Ticket};

/// Barriers remembered for `eddy_catalog.barriers`.
const HISTORY: usize = 1000;
/// How long a new leader waits for compute nodes that were there before.
const NODES_WAIT_US: u64 = 1_500_000;
/// Build, generation and lease numbers carry the coordinator's number above this bit, so they are unique across coordinators.
const LEAD_SHIFT: u32 = 32;

/// The leader's in-memory state of all domains, jobs and pending requests.
pub struct Coordinator {
    config: CoordinatorConfig,
    term: u64,
    /// Which coordinator this is; see [`Change::Lead`].
    lead: u64,
    now: Now,
    epochs: EpochAllocator,
    catalog: Arc<Catalog>,
    /// The newest version of the store.
    version: u64,
    fleet: Fleet,
    domains: BTreeMap<DomainId, Domain>,
    jobs: BTreeMap<JobId, JobState>,
    next_domain: u32,
    next_attempt: u64,
    next_op: OpId,
    creates: BTreeMap<OpId, CreateOp>,
    drops: BTreeMap<OpId, DropOp>,
    joins: BTreeMap<OpId, JoinOp>,
    alters: BTreeMap<OpId, AlterOp>,
    gates: BTreeMap<OpId, GateOp>,
    /// When to check next for rebalancing.
    balance_at_us: Option<u64>,
    vacating: Vec<moves::Vacating>,
    bonds: Vec<Bond>,
    compactor: Option<compactor::Lease>,
    /// Changes for the next Raft command.
    pending: Vec<(Change, commit::Origin)>,
    in_flight: Option<Batch>,
    linger_until_us: Option<u64>,
    reserving: bool,
    waiting: BTreeMap<JobId, Vec<Waiter>>,
    parts: BTreeMap<Ticket, Parts>,
    paused: bool,
    stopping: Option<Stopping>,
    halted: Option<Error>,
    frontiers_changed: bool,
    /// This pass of `advance` made progress, so another is needed.
    progress: bool,
    history: VecDeque<BarrierRecord>,
    effects: Vec<Effect>,
    /// Events that the coordinator has queued for itself.
    echoes: Vec<Event>,
}

/// Progress of a shutdown.
enum Stopping {
    /// The final checkpoints are in flight.
    Draining(Ticket),
    /// Shards are stopping.
    Resetting(Ticket),
    Stopped,
}

impl Coordinator {
    /// The coordinator of a leader that has applied its whole log. Jobs that were being created are dropped with the first
    /// command; quarantined ones stay so; the rest is built by the first `step`.
    pub fn new(config: CoordinatorConfig, term: u64, state: &MetaState, now: Now) -> Self {
        let mut this = Coordinator {
            paused: config.paused,
            config,
            term,
            lead: state.leads,
            now,
            epochs: EpochAllocator::new(state.reserved),
            catalog: state.catalog.clone(),
            version: state.version.id,
            fleet: Fleet::new(state.compute_nodes(), now.mono_us + NODES_WAIT_US),
            domains: BTreeMap::new(),
            jobs: BTreeMap::new(),
            next_domain: 1,
            next_attempt: (state.leads << LEAD_SHIFT) + 1,
            next_op: 1,
            creates: BTreeMap::new(),
            drops: BTreeMap::new(),
            joins: BTreeMap::new(),
            alters: BTreeMap::new(),
            gates: BTreeMap::new(),
            balance_at_us: None,
            vacating: Vec::new(),
            bonds: Vec::new(),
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
            echoes: Vec::new(),
        };
        this.recover(state);
        this
    }

    fn recover(&mut self, state: &MetaState) {
        self.note_drained(state);
        let mut running = BTreeSet::new();
        let mut abandoned = Vec::new();
        for job in state.catalog.jobs.values() {
            if job.status == JobStatus::Creating {
                abandoned.push(job.id.into());
                continue;
            }
            let committed = job.graph.tables.iter().filter_map(|t| state.version.committed.get(&t.id)).max().copied();
            let committed = committed.unwrap_or(Epoch::ZERO);
            let mut entry = JobState::new(job.clone(), placement::upstream_jobs(&state.catalog, job), committed, self.lead << LEAD_SHIFT);
            entry.ends = state.generations.get(&job.id).cloned().unwrap_or_default();
            if let JobStatus::Quarantined { reason } = &job.status {
                entry.quarantined = Some(reason.clone());
            } else {
                running.insert(job.id);
            }
            self.jobs.insert(job.id, entry);
        }
        if !abandoned.is_empty() {
            self.pending.push((Change::DropRelations { ids: abandoned }, commit::Origin::Nobody));
        }
        self.reserve_epochs_now();
        for jobs in placement::components(&running, |j| self.upstream(j)) {
            self.new_domain(jobs);
        }
    }

    /// Handles an event and returns the effects to perform.
    pub fn step(&mut self, event: Event, now: Now) -> Vec<Effect> {
        self.now = now;
        self.dispatch(event);
        while self.halted.is_none() {
            self.advance();
            if self.echoes.is_empty() {
                break;
            }
        }
        if self.frontiers_changed {
            self.frontiers_changed = false;
            self.effects.push(Effect::Publish(Arc::new(self.frontiers())));
        }
        std::mem::take(&mut self.effects)
    }

    fn dispatch(&mut self, event: Event) {
        if let Some(error) = &self.halted {
            let error = error.clone();
            if let Some(ticket) = event.ticket() {
                self.reply(ticket, Err(error));
            }
            return;
        }
        match event {
            Event::Tick => {}
            Event::NodeUp { node } => self.node_up(node),
            Event::NodeDown { node, error } => self.node_down(node, &error),
            Event::Executor { node, event } => self.node_said(node, event),
            Event::BuildDone { node, target, result } => self.node_built(node, target, result),
            Event::ResetDone { node, target } => self.node_reset(node, target),
            Event::Proposed { result, state } => self.proposed(result, &state),
            Event::Create { ticket, token, new } => self.start_create(ticket, token, new),
            Event::CancelCreate { token } => self.cancel_create(token),
            Event::Drop { ticket, ids } => self.start_drop(ticket, ids),
            Event::Join { ticket, jobs } => self.start_join(ticket, jobs),
            Event::OpenGate { ticket, token, jobs, restarts } => self.open_gate(ticket, token, jobs, restarts),
            Event::CloseGate { ticket, token, changes } => self.close_gate(ticket, token, changes),
            Event::Catalog { ticket, change } => match change.as_ref() {
                CatalogChange::SetParallelism { relation, .. } => self.start_alter(ticket, (*relation).into(), change),
                CatalogChange::AlterTable { relation, graph: Some(_), .. } => self.start_alter(ticket, relation.id.into(), change),
                _ => self.pending.push((Change::Catalog(change), commit::Origin::Catalog(ticket))),
            },
            Event::Compact { ticket, lease, delta } => self.compact(ticket, lease, delta),
            Event::LeaseCompactor { ticket, node, lease } => self.lease_compactor(ticket, node, lease),
            Event::AdvanceFence { ticket, compactions_below } => self.advance_fence(ticket, compactions_below),
            Event::Confirm { ticket } => {
                let upto = self.epochs.last();
                self.pending.push((Change::ReserveEpochs { upto }, commit::Origin::Confirm(ticket)));
            }
            Event::Register { ticket, node, info } => {
                self.pending.push((Change::Register { node, info }, commit::Origin::Register(ticket)));
            }
            Event::Remove { ticket, node } => self.pending.push((Change::Remove { node }, commit::Origin::Catalog(ticket))),
            Event::Vacate { ticket, node } => self.start_vacating(ticket, node),
            Event::Hasten { job } => self.hasten(job),
            Event::RequestCheckpoint { job } => self.request_checkpoint(job),
            Event::WaitCommitted { ticket, job, generation, epoch } => self.wait_committed(ticket, job, generation, epoch),
            Event::Flush { ticket } => self.flush(ticket),
            Event::Recover { ticket } => self.start_recovery(ticket),
            Event::Pause { ticket, paused } => {
                self.paused = paused;
                self.reply(ticket, Ok(Reply::Done));
            }
            Event::Shutdown { ticket } => self.start_shutdown(ticket),
        }
    }

    /// Advances all operations to a fixed point: one may unblock another without any further event.
    fn advance(&mut self) {
        loop {
            self.progress = false;
            for event in std::mem::take(&mut self.echoes) {
                self.dispatch(event);
                self.progress = true;
            }
            self.advance_ddl();
            self.advance_joins();
            self.advance_alters();
            self.advance_gates();
            self.advance_moves();
            let awake = |(id, d): (&DomainId, &Domain)| (!self.is_asleep(*id, d)).then_some(*id);
            let ids: Vec<DomainId> = self.domains.iter().filter_map(awake).collect();
            for id in ids {
                self.advance_domain(id);
            }
            if !self.progress {
                break;
            }
        }
        self.advance_shutdown();
        self.flush_commands();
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
        let domains = self.domains.iter().filter(|(id, d)| !self.is_asleep(**id, d)).filter_map(|(id, _)| self.domain_deadline(*id));
        let ddl = self.creates.values().filter_map(|op| op.deadline_us());
        domains
            .chain(ddl)
            .chain(self.join_deadline_us())
            .chain(self.alter_deadline_us())
            .chain(self.gate_deadline_us())
            .chain(self.moves_deadline_us())
            .chain(self.linger_until_us)
            .min()
    }

    fn start_shutdown(&mut self, ticket: Ticket) {
        for domain in self.domains.values_mut().filter(|d| d.is_running()) {
            domain.requested |= domain.dirty || domain.active();
            // Pending creates are abandoned, so their holds must not block the final checkpoint.
            domain.hold = false;
        }
        self.stopping = Some(Stopping::Draining(ticket));
        let creates: Vec<OpId> = self.creates.keys().copied().collect();
        for op in creates {
            self.answer_create(op, Err(shutting_down()));
        }
    }

    fn advance_shutdown(&mut self) {
        let Some(Stopping::Draining(ticket)) = self.stopping else { return };
        let busy = self.domains.values().any(|d| d.is_running() && (d.requested || !d.drained()));
        if busy || self.in_flight.is_some() || self.domains.values().any(|d| d.builds > 0) {
            return;
        }
        let jobs: Vec<JobId> = self.jobs.keys().copied().collect();
        self.stopping = Some(Stopping::Resetting(ticket));
        self.order_reset(BuildTarget::Shutdown, jobs);
    }

    fn reply(&mut self, ticket: Ticket, result: Result<Reply>) {
        self.effects.push(Effect::Reply { ticket, result });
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
        self.domains.insert(id, Domain::new(jobs));
        id
    }

    fn frontiers(&self) -> Frontiers {
        Frontiers { jobs: self.jobs.iter().map(|(id, j)| (*id, j.frontier)).collect() }
    }

    /// How long each job's rows have waited to become visible; omits jobs without pending rows.
    pub fn behind(&self, now_ms: u64) -> impl Iterator<Item = (JobId, f64)> {
        self.jobs.iter().filter(|(_, j)| j.creating.is_none()).filter_map(move |(id, job)| {
            let domain = job.domain.and_then(|d| self.domains.get(&d));
            let newest = domain.filter(|d| d.is_running() && d.stalled.is_none()).map(|d| d.last_epoch);
            let behind = job.frontier.behind_ms(newest, now_ms);
            (behind > 0).then_some((*id, behind as f64 / 1e3))
        })
    }

    /// Whether every job that should run is running.
    pub fn is_ready(&self) -> bool {
        self.halted.is_none() && self.domains.values().all(Domain::is_running)
    }

    /// The error that halted the coordinator, if any.
    pub fn halted(&self) -> Option<&Error> {
        self.halted.as_ref()
    }

    /// Whether the last shards have ended.
    pub fn is_stopped(&self) -> bool {
        matches!(self.stopping, Some(Stopping::Stopped))
    }

    /// The node that holds a running table's DML queue.
    pub fn queue_of(&self, job: JobId) -> Option<NodeId> {
        let graph = &self.jobs.get(&job)?.job.graph;
        let queue = graph.fragments.iter().find(|f| matches!(f.head, Head::Dml { .. }))?;
        self.fleet.place(queue.id)
    }

    /// The status of all domains.
    pub fn domains(&self) -> Vec<DomainStatus> {
        self.domains.iter().map(|(id, d)| d.status(*id)).collect()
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
