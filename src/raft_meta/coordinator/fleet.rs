//! Compute nodes: liveness, shard placement, and outstanding barriers, builds and resets.
//!
//! Fans out requests for domains and jobs to nodes, and merges the nodes' responses.
//! Invariant: a response counts once, and only from a node and attempt that were addressed.

use super::{BuildTarget, Coordinator, Effect, Event};
use crate::placement;
use eddyline_protocol::control::{Build, BuildJob, ExecutorEvent, Places};
use eddyline_protocol::{Barrier, Mutation, VersionDelta};
use eddyline_types::{DomainId, Epoch, Error, FragmentId, JobId, NodeId, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A barrier that some nodes have not passed, or not uploaded.
struct Round {
    domain: DomainId,
    attempt: u64,
    jobs: Arc<[JobId]>,
    is_checkpoint: bool,
    collecting: BTreeSet<NodeId>,
    uploading: BTreeSet<NodeId>,
    rows: u64,
    /// How many nodes say that a job's backfills are complete.
    backfilled: BTreeMap<JobId, usize>,
    delta: VersionDelta,
    /// Jobs that end with it.
    drops: Vec<JobId>,
}

/// A build or reset that some nodes have not acknowledged.
#[derive(Default)]
struct Order {
    missing: BTreeSet<NodeId>,
    jobs: Vec<JobId>,
    error: Option<Error>,
}

/// The live compute nodes and their outstanding work.
#[derive(Default)]
pub(super) struct Fleet {
    nodes: BTreeSet<NodeId>,
    /// Nodes marked for draining.
    drained: BTreeSet<NodeId>,
    /// Nodes of the previous leader. Waiting briefly for them avoids placing everything on the first to connect.
    expected: BTreeSet<NodeId>,
    expected_until_us: u64,
    places: Places,
    /// The nodes that build a job and get its barriers: see [`placement::hosts`].
    hosts: BTreeMap<JobId, BTreeSet<NodeId>>,
    rounds: BTreeMap<Epoch, Round>,
    builds: BTreeMap<BuildTarget, Order>,
    resets: BTreeMap<BuildTarget, Order>,
}

impl Fleet {
    /// Starts without nodes, and waits for `expected` until the deadline.
    pub fn new(expected: BTreeSet<NodeId>, expected_until_us: u64) -> Self {
        Fleet { expected, expected_until_us, ..Fleet::default() }
    }

    /// When shards may be placed; `None`: not until a node connects.
    pub fn ready_at_us(&self) -> Option<u64> {
        let is_complete = self.expected.is_subset(&self.nodes);
        (!self.nodes.is_empty()).then_some(if is_complete { 0 } else { self.expected_until_us })
    }

    /// Where the first shard of a fragment is.
    pub fn place(&self, fragment: FragmentId) -> Option<NodeId> {
        self.places.get(&fragment)?.first().copied()
    }

    /// Where all shards are.
    pub fn places(&self) -> &Places {
        &self.places
    }

    /// Nodes eligible for new shards; all nodes if all are drained.
    pub fn usable(&self) -> BTreeSet<NodeId> {
        let usable: BTreeSet<NodeId> = self.nodes.difference(&self.drained).copied().collect();
        if usable.is_empty() { self.nodes.clone() } else { usable }
    }

    /// Returns whether the set changed.
    pub fn set_drained(&mut self, drained: BTreeSet<NodeId>) -> bool {
        let changes = self.drained != drained;
        self.drained = drained;
        changes
    }

    /// Whether a node has shards, or will.
    pub fn has_shards(&self, node: NodeId) -> bool {
        self.nodes.contains(&node) && self.hosts.values().any(|hosts| hosts.contains(&node))
    }

    /// Whether other nodes can take over a node's shards.
    pub fn is_replaceable(&self, node: NodeId) -> bool {
        self.drained.contains(&node) && !self.usable().contains(&node)
    }

    fn hosts_of<'a>(&'a self, jobs: &'a [JobId]) -> BTreeSet<NodeId> {
        jobs.iter().filter_map(|job| self.hosts.get(job)).flatten().copied().collect()
    }

    /// Those of the jobs that a node hosts.
    fn here(&self, node: NodeId, jobs: &[JobId]) -> Vec<JobId> {
        jobs.iter().copied().filter(|job| self.hosts.get(job).is_some_and(|hosts| hosts.contains(&node))).collect()
    }

    /// Discards the in-flight barriers of a failed domain.
    pub fn give_up(&mut self, domain: DomainId) {
        self.rounds.retain(|_, round| round.domain != domain);
    }

    /// Records a node's response; returns the request when the last node has responded.
    fn answered(orders: &mut BTreeMap<BuildTarget, Order>, node: NodeId, target: BuildTarget, result: Result<()>) -> Option<Order> {
        let order = orders.get_mut(&target)?;
        if order.missing.remove(&node)
            && let Err(error) = result
        {
            order.error.get_or_insert(error);
        }
        if order.missing.is_empty() { orders.remove(&target) } else { None }
    }
}

impl Coordinator {
    fn forget_places(&mut self, jobs: &[JobId]) {
        for job in jobs {
            self.fleet.hosts.remove(job);
            let Some(state) = self.jobs.get(job) else { continue };
            for fragment in &state.job.graph.fragments {
                self.fleet.places.remove(&fragment.id);
            }
        }
        // Jobs that left the catalog are not known here any more.
        if jobs.iter().any(|job| !self.jobs.contains_key(job)) {
            let live: BTreeSet<_> = self.jobs.values().flat_map(|s| s.job.graph.fragments.iter().map(|f| f.id)).collect();
            self.fleet.places.retain(|fragment, _| live.contains(fragment));
        }
    }

    /// Creates the shards of jobs, all in one attempt. Answered by [`Coordinator::build_done`].
    pub(super) fn order_build(&mut self, target: BuildTarget, domain: DomainId, attempt: u64, jobs: Vec<BuildJob>) {
        let usable = self.fleet.usable();
        let fleet = &mut self.fleet;
        let places = placement::place(&self.catalog, &jobs, &fleet.places, &usable);
        for build in &jobs {
            fleet.hosts.insert(build.job.id, placement::hosts(&build.job, &places));
        }
        let ids: Vec<JobId> = jobs.iter().map(|j| j.job.id).collect();
        let hosts = fleet.hosts_of(&ids);
        for node in &hosts {
            let here = fleet.here(*node, &ids);
            let jobs = jobs.iter().filter(|j| here.contains(&j.job.id)).cloned().collect();
            let build = Build { domain, attempt, jobs, places: places.clone(), version: self.version };
            self.effects.push(Effect::Build { node: *node, target, build });
        }
        fleet.places.extend(places);
        if hosts.is_empty() {
            let error = Error::unavailable("there is no compute node");
            return self.echoes.push(Event::BuildDone { node: NodeId::default(), target, result: Err(error) });
        }
        fleet.builds.insert(target, Order { missing: hosts, jobs: ids, error: None });
    }

    /// Ends the shards of jobs. Answered by [`Coordinator::reset_done`].
    pub(super) fn order_reset(&mut self, target: BuildTarget, jobs: Vec<JobId>) {
        let hosts: BTreeSet<NodeId> = self.fleet.hosts_of(&jobs).intersection(&self.fleet.nodes).copied().collect();
        for node in &hosts {
            self.effects.push(Effect::Reset { node: *node, target, jobs: self.fleet.here(*node, &jobs) });
        }
        if hosts.is_empty() {
            self.echoes.push(Event::ResetDone { node: NodeId::default(), target });
        }
        self.fleet.resets.insert(target, Order { missing: hosts, jobs, error: None });
    }

    /// Sends a barrier into jobs. Answered by [`Coordinator::collected`] and, after a checkpoint, [`Coordinator::uploaded`].
    pub(super) fn order_barrier(&mut self, attempt: u64, jobs: Arc<[JobId]>, barrier: Barrier) {
        let hosts = self.fleet.hosts_of(&jobs);
        for node in &hosts {
            let here = self.fleet.here(*node, &jobs).into();
            self.effects.push(Effect::Inject { node: *node, attempt, jobs: here, barrier: barrier.clone() });
        }
        let drops = match barrier.mutation.as_deref() {
            Some(Mutation::Drop { jobs }) => jobs.clone(),
            _ => Vec::new(),
        };
        let round = Round {
            domain: barrier.domain,
            attempt,
            jobs,
            is_checkpoint: barrier.is_checkpoint(),
            uploading: if barrier.is_checkpoint() { hosts.clone() } else { BTreeSet::new() },
            collecting: hosts,
            rows: 0,
            backfilled: BTreeMap::new(),
            delta: VersionDelta::default(),
            drops,
        };
        self.fleet.rounds.insert(barrier.epoch, round);
    }

    /// Tells the jobs' shards to discard their work and only forward barriers.
    pub(super) fn forsake(&mut self, jobs: &[JobId]) {
        for node in self.fleet.hosts_of(jobs) {
            self.effects.push(Effect::Forsake { node, jobs: self.fleet.here(node, jobs) });
        }
    }

    pub(super) fn node_built(&mut self, node: NodeId, target: BuildTarget, result: Result<()>) {
        if node == NodeId::default() {
            return self.build_done(target, result);
        }
        if let Some(order) = Fleet::answered(&mut self.fleet.builds, node, target, result) {
            self.build_done(target, order.error.map_or(Ok(()), Err));
        }
    }

    pub(super) fn node_reset(&mut self, node: NodeId, target: BuildTarget) {
        if let Some(order) = Fleet::answered(&mut self.fleet.resets, node, target, Ok(())) {
            self.forget_places(&order.jobs);
            self.reset_done(target);
        }
    }

    pub(super) fn node_said(&mut self, node: NodeId, event: ExecutorEvent) {
        match event {
            ExecutorEvent::Collected { attempt, epoch, backfilled, rows, .. } => {
                self.node_collected(node, attempt, epoch, &backfilled, rows)
            }
            ExecutorEvent::Uploaded { attempt, epoch, delta, .. } => self.node_uploaded(node, attempt, epoch, delta),
            ExecutorEvent::Stalled { domain, attempt, error } => self.stalled(domain, attempt, error),
            ExecutorEvent::Failed { domain: _, attempt, job, operator, error } => self.job_failed(attempt, job, &operator, error),
            ExecutorEvent::OperatorFailed { attempt, job, operator, error, .. } => {
                self.operator_failed(attempt, job, error.context(operator))
            }
            ExecutorEvent::Wake { job, after } => self.wake(job, after),
        }
    }

    fn node_collected(&mut self, node: NodeId, attempt: u64, epoch: Epoch, backfilled: &[JobId], rows: u64) {
        let Some(round) = self.fleet.rounds.get_mut(&epoch).filter(|r| r.attempt == attempt) else { return };
        if !round.collecting.remove(&node) {
            return;
        }
        round.rows += rows;
        for job in backfilled {
            *round.backfilled.entry(*job).or_default() += 1;
        }
        if !round.collecting.is_empty() {
            return;
        }
        let (domain, rows, drops, is_over) = (round.domain, round.rows, std::mem::take(&mut round.drops), round.uploading.is_empty());
        let (counts, jobs) = (std::mem::take(&mut round.backfilled), round.jobs.clone());
        let is_complete = |job: &JobId| self.fleet.hosts.get(job).map(BTreeSet::len) == counts.get(job).copied();
        let backfilled: Vec<JobId> = jobs.iter().copied().filter(is_complete).collect();
        if !drops.is_empty() {
            self.forget_places(&drops);
        }
        self.collected(domain, attempt, epoch, &backfilled, rows);
        if is_over {
            self.end_round(epoch);
        }
    }

    fn node_uploaded(&mut self, node: NodeId, attempt: u64, epoch: Epoch, delta: VersionDelta) {
        let Some(round) = self.fleet.rounds.get_mut(&epoch).filter(|r| r.attempt == attempt) else { return };
        if !round.uploading.remove(&node) {
            return;
        }
        round.delta.added.extend(delta.added);
        for begins in delta.history {
            if !round.delta.history.contains(&begins) {
                round.delta.history.push(begins);
            }
        }
        // A node may be done before another has passed the barrier.
        if round.uploading.is_empty() && round.collecting.is_empty() {
            self.end_round(epoch);
        }
    }

    /// Completes a barrier that all nodes have finished.
    fn end_round(&mut self, epoch: Epoch) {
        let Some(round) = self.fleet.rounds.remove(&epoch) else { return };
        if round.is_checkpoint {
            self.uploaded(round.domain, round.attempt, epoch, round.delta);
        }
    }

    /// A compute node has connected; it has no shards.
    pub(super) fn node_up(&mut self, node: NodeId) {
        if self.fleet.nodes.contains(&node) {
            self.node_down(node, &Error::unavailable(format!("compute node {node} restarted")));
        }
        if !self.fleet.nodes.is_empty() {
            self.balance_soon();
        }
        self.fleet.nodes.insert(node);
        self.progress = true;
    }

    /// A compute node and its shards are lost.
    pub(super) fn node_down(&mut self, node: NodeId, error: &Error) {
        if !self.fleet.nodes.remove(&node) {
            return;
        }
        tracing::warn!(%node, %error, "lost a compute node");
        let waits = |orders: &BTreeMap<BuildTarget, Order>| -> Vec<BuildTarget> {
            orders.iter().filter(|(_, order)| order.missing.contains(&node)).map(|(target, _)| *target).collect()
        };
        let (builds, resets) = (waits(&self.fleet.builds), waits(&self.fleet.resets));
        let hit: BTreeSet<DomainId> = (self.fleet.hosts.iter())
            .filter(|(_, hosts)| hosts.contains(&node))
            .filter_map(|(job, _)| self.jobs.get(job)?.domain)
            .collect();
        for target in builds {
            self.node_built(node, target, Err(error.clone()));
        }
        for domain in hit {
            self.fail_domain(domain, None, error.clone());
            // Other nodes can take over at once. Only a commit resets the backoff, so that of an idle domain would grow with each loss.
            self.domains.entry(domain).and_modify(|domain| domain.outages = domain.outages.min(1));
        }
        for target in resets {
            self.node_reset(node, target);
        }
    }
}
