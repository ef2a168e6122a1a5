//! Compute nodes: liveness, shard placement, and outstanding barriers, builds and resets.
//!
//! Fans out requests for domains and jobs to nodes, and merges the nodes' responses.
//! Invariant: a response counts once, and only from a node and attempt that were addressed.

use super::domain::InFlightBarrier;
use super::{BarrierCoordinator, BuildTarget, CoordinatorEffect, CoordinatorEvent};
use crate::placement;
use eddyline_protocol::control::{BuildJob, BuildRequest, ExecutorEvent, ShardPlacement};
use eddyline_protocol::node::NodeInfo;
use eddyline_protocol::plan::FragmentHead;
use eddyline_protocol::{Barrier, BarrierKind, Job, VersionDelta};
use eddyline_types::ErrorCause;
use eddyline_types::{DomainId, Epoch, Error, FragmentId, JobId, NodeId, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A barrier that some nodes have not passed, or not uploaded.
struct BarrierRound {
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
struct PendingNodeRequest {
    missing: BTreeSet<NodeId>,
    jobs: Vec<JobId>,
    error: Option<Error>,
}

/// The live compute nodes and their outstanding work.
#[derive(Default)]
pub(super) struct ComputeNodes {
    nodes: BTreeSet<NodeId>,
    /// Nodes marked for draining.
    drained: BTreeSet<NodeId>,
    /// The resource groups of those that have one.
    groups: BTreeMap<NodeId, String>,
    /// Nodes of the previous leader. Waiting briefly for them avoids placing everything on the
    /// first to connect.
    expected: BTreeSet<NodeId>,
    expected_until_us: u64,
    places: ShardPlacement,
    /// Where the DML queues were last placed.
    queue_node: Option<NodeId>,
    /// Shards in `places` by node.
    load: BTreeMap<NodeId, usize>,
    /// The nodes that build a job and get its barriers: see [`placement::hosts`].
    hosts: BTreeMap<JobId, BTreeSet<NodeId>>,
    rounds: BTreeMap<Epoch, BarrierRound>,
    builds: BTreeMap<BuildTarget, PendingNodeRequest>,
    resets: BTreeMap<BuildTarget, PendingNodeRequest>,
}

impl ComputeNodes {
    /// Starts without nodes, and waits for `expected` until the deadline.
    pub fn new(expected: BTreeSet<NodeId>, expected_until_us: u64) -> Self {
        ComputeNodes { expected, expected_until_us, ..ComputeNodes::default() }
    }

    /// When the nodes of the last leader have connected, or are no longer waited for.
    pub fn complete_at_us(&self) -> u64 {
        if self.expected.is_subset(&self.nodes) { 0 } else { self.expected_until_us }
    }

    /// When shards may be placed; `None`: not until a node connects.
    pub fn ready_at_us(&self) -> Option<u64> {
        (!self.nodes.is_empty()).then(|| self.complete_at_us())
    }

    /// Takes over a running job. `places` also has its inputs.
    pub fn adopt(&mut self, job: &Job, places: &ShardPlacement) {
        self.hosts.insert(job.id, placement::hosts(job, places));
        for fragment in &job.graph.fragments {
            self.set_place(fragment.id, places.get(&fragment.id).cloned());
            if matches!(fragment.head, FragmentHead::Dml { .. }) {
                self.queue_node = self.place(fragment.id);
            }
        }
    }

    /// Waits for the reports of some nodes about a barrier.
    pub fn expect_barrier(
        &mut self,
        domain: DomainId,
        attempt: u64,
        barrier: &InFlightBarrier,
        hosts: BTreeSet<NodeId>,
    ) {
        let is_checkpoint = barrier.kind == BarrierKind::Checkpoint;
        let round = BarrierRound {
            domain,
            attempt,
            jobs: barrier.jobs.clone(),
            is_checkpoint,
            uploading: if is_checkpoint { hosts.clone() } else { BTreeSet::new() },
            collecting: hosts,
            rows: 0,
            backfilled: BTreeMap::new(),
            delta: VersionDelta::default(),
            drops: barrier.drops.iter().copied().collect(),
        };
        self.rounds.insert(barrier.epoch, round);
    }

    /// Where the first shard of a fragment is.
    pub fn place(&self, fragment: FragmentId) -> Option<NodeId> {
        self.places.get(&fragment)?.first().copied()
    }

    fn set_place(&mut self, fragment: FragmentId, nodes: Option<Vec<NodeId>>) {
        self.places
            .remove(&fragment)
            .into_iter()
            .flatten()
            .for_each(|node| *self.load.entry(node).or_default() -= 1);
        nodes.iter().flatten().for_each(|node| *self.load.entry(*node).or_default() += 1);
        self.places.extend(nodes.map(|nodes| (fragment, nodes)));
    }

    /// Where all shards are.
    pub fn places(&self) -> &ShardPlacement {
        &self.places
    }

    /// Nodes eligible for new shards; all nodes if all are drained.
    pub fn usable(&self) -> placement::UsableNodes {
        let is_any_left = !self.nodes.is_subset(&self.drained);
        let usable = self.nodes.iter().filter(|node| !is_any_left || !self.drained.contains(node));
        usable.map(|node| (*node, self.groups.get(node).cloned())).collect()
    }

    /// Takes over which nodes are drained, and their groups. Returns whether that has changed.
    pub fn follow(&mut self, nodes: &BTreeMap<NodeId, NodeInfo>) -> bool {
        let drained = nodes.iter().filter(|(_, node)| node.is_drained).map(|(id, _)| *id).collect();
        let groups = nodes
            .iter()
            .filter_map(|(id, node)| Some((*id, node.resource_group.clone()?)))
            .collect();
        let changes = self.drained != drained || self.groups != groups;
        (self.drained, self.groups) = (drained, groups);
        changes
    }

    /// Whether a node has shards, or will.
    pub fn has_shards(&self, node: NodeId) -> bool {
        self.nodes.contains(&node) && self.hosts.values().any(|hosts| hosts.contains(&node))
    }

    /// Whether other nodes can take over a node's shards.
    pub fn is_replaceable(&self, node: NodeId) -> bool {
        self.drained.contains(&node) && !self.usable().contains_key(&node)
    }

    fn hosts_of<'a>(&'a self, jobs: &'a [JobId]) -> BTreeSet<NodeId> {
        jobs.iter().filter_map(|job| self.hosts.get(job)).flatten().copied().collect()
    }

    /// Those of the jobs that a node hosts.
    fn hosted_jobs(&self, node: NodeId, jobs: &[JobId]) -> Vec<JobId> {
        jobs.iter()
            .copied()
            .filter(|job| self.hosts.get(job).is_some_and(|hosts| hosts.contains(&node)))
            .collect()
    }

    /// Discards the in-flight barriers of a failed domain.
    pub fn abandon_barriers(&mut self, domain: DomainId) {
        self.rounds.retain(|_, round| round.domain != domain);
    }

    /// Records a node's response; returns the request when the last node has responded.
    fn answered(
        orders: &mut BTreeMap<BuildTarget, PendingNodeRequest>,
        node: NodeId,
        target: BuildTarget,
        result: Result<()>,
    ) -> Option<PendingNodeRequest> {
        let order = orders.get_mut(&target)?;
        if order.missing.remove(&node)
            && let Err(error) = result
        {
            order.error.get_or_insert(error);
        }
        if order.missing.is_empty() { orders.remove(&target) } else { None }
    }
}

impl BarrierCoordinator {
    fn forget_places(&mut self, jobs: &[JobId]) {
        for job in jobs {
            self.compute_nodes.hosts.remove(job);
            let Some(state) = self.jobs.get(job) else { continue };
            for fragment in &state.job.graph.fragments {
                self.compute_nodes.set_place(fragment.id, None);
            }
        }
        // Jobs that left the catalog are not known here any more.
        if jobs.iter().any(|job| !self.jobs.contains_key(job)) {
            let live: BTreeSet<_> = self
                .jobs
                .values()
                .flat_map(|s| s.job.graph.fragments.iter().map(|f| f.id))
                .collect();
            self.compute_nodes.places.retain(|fragment, _| live.contains(fragment));
            self.compute_nodes.load = placement::load(&self.compute_nodes.places);
        }
    }

    /// Creates the shards of jobs, all in one attempt. Answered by
    /// [`BarrierCoordinator::build_done`].
    pub(super) fn send_build(
        &mut self,
        target: BuildTarget,
        domain: DomainId,
        attempt: u64,
        jobs: Vec<BuildJob>,
    ) {
        let usable = self.compute_nodes.usable();
        let first_row_id = self.first_row_id();
        let compute_nodes = &mut self.compute_nodes;
        let places = placement::place(
            &self.catalog,
            &jobs,
            &compute_nodes.places,
            &compute_nodes.load,
            &usable,
            compute_nodes.queue_node,
        );
        let fragments = jobs.iter().flat_map(|build| &build.job.graph.fragments);
        let mut queues =
            fragments.filter(|fragment| matches!(fragment.head, FragmentHead::Dml { .. }));
        let queue_node = queues.find_map(|queue| places.get(&queue.id)?.first().copied());
        compute_nodes.queue_node = queue_node.or(compute_nodes.queue_node);
        for build in &jobs {
            compute_nodes.hosts.insert(build.job.id, placement::hosts(&build.job, &places));
        }
        let ids: Vec<JobId> = jobs.iter().map(|j| j.job.id).collect();
        let hosts = compute_nodes.hosts_of(&ids);
        for node in &hosts {
            let here: BTreeSet<JobId> =
                compute_nodes.hosted_jobs(*node, &ids).into_iter().collect();
            let jobs = jobs.iter().filter(|j| here.contains(&j.job.id)).cloned().collect();
            let build = BuildRequest {
                domain,
                attempt,
                jobs,
                places: places.clone(),
                version: self.version,
                first_row_id,
            };
            self.effects.push(CoordinatorEffect::Build { node: *node, target, build });
        }
        places
            .into_iter()
            .for_each(|(fragment, nodes)| compute_nodes.set_place(fragment, Some(nodes)));
        if hosts.is_empty() {
            let error = Error::unavailable("there is no compute node");
            return self.deferred_events.push(CoordinatorEvent::BuildDone {
                node: NodeId::default(),
                target,
                result: Err(error),
            });
        }
        compute_nodes
            .builds
            .insert(target, PendingNodeRequest { missing: hosts, jobs: ids, error: None });
    }

    /// Ends the shards of jobs. Answered by [`BarrierCoordinator::reset_done`].
    pub(super) fn send_reset(&mut self, target: BuildTarget, jobs: Vec<JobId>) {
        let hosts: BTreeSet<NodeId> = self
            .compute_nodes
            .hosts_of(&jobs)
            .intersection(&self.compute_nodes.nodes)
            .copied()
            .collect();
        for node in &hosts {
            self.effects.push(CoordinatorEffect::Reset {
                node: *node,
                target,
                jobs: self.compute_nodes.hosted_jobs(*node, &jobs),
            });
        }
        if hosts.is_empty() {
            self.deferred_events
                .push(CoordinatorEvent::ResetDone { node: NodeId::default(), target });
        }
        self.compute_nodes
            .resets
            .insert(target, PendingNodeRequest { missing: hosts, jobs, error: None });
    }

    /// Sends the barrier that its domain is collecting. Answered by
    /// [`BarrierCoordinator::collected`] and, after a checkpoint, [`BarrierCoordinator::uploaded`].
    pub(super) fn send_barrier(&mut self, barrier: Barrier) {
        let Some(domain) = self.domains.get(&barrier.domain) else { return };
        let Some(in_flight) = &domain.collecting else { return };
        let attempt = domain.attempt;
        let nodes = self.compute_nodes.hosts_of(&in_flight.jobs);
        // Only this coordinator knows what must be committed with the rows behind a gate.
        let is_resumable = !domain.is_gated() && self.adoption.all_keep_shards(&nodes);
        for node in &nodes {
            self.effects.push(CoordinatorEffect::Inject {
                node: *node,
                attempt,
                jobs: self.compute_nodes.hosted_jobs(*node, &in_flight.jobs).into(),
                barrier: barrier.clone(),
                hosts: if is_resumable { nodes.len() as u32 } else { 0 },
            });
        }
        self.compute_nodes.expect_barrier(barrier.domain, attempt, in_flight, nodes);
    }

    /// Tells the jobs' shards to discard their work and only forward barriers.
    pub(super) fn cancel_jobs(&mut self, jobs: &[JobId]) {
        for node in self.compute_nodes.hosts_of(jobs) {
            self.effects.push(CoordinatorEffect::CancelJobs {
                node,
                jobs: self.compute_nodes.hosted_jobs(node, jobs),
            });
        }
    }

    pub(super) fn node_built(&mut self, node: NodeId, target: BuildTarget, result: Result<()>) {
        if node == NodeId::default() {
            return self.build_done(target, result);
        }
        if let Some(order) =
            ComputeNodes::answered(&mut self.compute_nodes.builds, node, target, result)
        {
            self.build_done(target, order.error.map_or(Ok(()), Err));
        }
    }

    pub(super) fn node_reset(&mut self, node: NodeId, target: BuildTarget) {
        if let Some(order) =
            ComputeNodes::answered(&mut self.compute_nodes.resets, node, target, Ok(()))
        {
            self.forget_places(&order.jobs);
            self.reset_done(target);
        }
    }

    pub(super) fn node_reported(&mut self, node: NodeId, event: ExecutorEvent) {
        match event {
            ExecutorEvent::Collected { attempt, epoch, backfilled, rows, awake, .. } => {
                self.node_collected(node, attempt, epoch, &backfilled, rows, awake)
            }
            ExecutorEvent::Uploaded { attempt, epoch, delta, .. } => {
                self.node_uploaded(node, attempt, epoch, delta)
            }
            ExecutorEvent::Stalled { domain, attempt, error } => {
                self.stalled(domain, attempt, error)
            }
            ExecutorEvent::Failed { domain: _, attempt, job, operator, error } => {
                self.job_failed(attempt, job, &operator, error)
            }
            ExecutorEvent::OperatorFailed { attempt, job, operator, error, .. } => {
                self.operator_failed(attempt, job, error.context(operator))
            }
            ExecutorEvent::Write { jobs, after, needs_checkpoint } => {
                self.write_queued(&jobs, after, needs_checkpoint)
            }
            ExecutorEvent::Wake { job, .. } => self.wake(job),
            ExecutorEvent::Conditions { attempt, job, epoch, advisory_locks } => {
                self.require_locks(attempt, job, epoch, advisory_locks)
            }
            ExecutorEvent::Rejected { attempt, job, epoch, count } => {
                self.note_rejected(attempt, job, epoch, count)
            }
            ExecutorEvent::StartFailed { attempt, job } => self.start_failed(attempt, job),
            ExecutorEvent::Slow { attempt, job } => self.job_slow(attempt, job),
            ExecutorEvent::RowIds { below } => self.reserve_row_ids(below),
        }
    }

    fn node_collected(
        &mut self,
        node: NodeId,
        attempt: u64,
        epoch: Epoch,
        backfilled: &[JobId],
        rows: u64,
        awake: Vec<JobId>,
    ) {
        let Some(round) =
            self.compute_nodes.rounds.get_mut(&epoch).filter(|r| r.attempt == attempt)
        else {
            return;
        };
        if !round.collecting.remove(&node) {
            return;
        }
        round.rows += rows;
        if let Some(domain) = self.domains.get_mut(&round.domain) {
            domain.scope.wake(awake);
        }
        for job in backfilled {
            *round.backfilled.entry(*job).or_default() += 1;
        }
        if !round.collecting.is_empty() {
            return;
        }
        let (domain, rows, drops, is_over) = (
            round.domain,
            round.rows,
            std::mem::take(&mut round.drops),
            round.uploading.is_empty(),
        );
        let (counts, jobs) = (std::mem::take(&mut round.backfilled), round.jobs.clone());
        let is_complete = |job: &JobId| {
            self.compute_nodes.hosts.get(job).map(BTreeSet::len) == counts.get(job).copied()
        };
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
        let Some(round) =
            self.compute_nodes.rounds.get_mut(&epoch).filter(|r| r.attempt == attempt)
        else {
            return;
        };
        if !round.uploading.remove(&node) {
            return;
        }
        round.delta.added.extend(delta.added);
        round.delta.logged.extend(delta.logged);
        round.delta.history.extend(delta.history);
        round.delta.history.sort_unstable();
        round.delta.history.dedup();
        // A node may be done before another has passed the barrier.
        if round.uploading.is_empty() && round.collecting.is_empty() {
            self.end_round(epoch);
        }
    }

    /// Completes a barrier that all nodes have finished.
    fn end_round(&mut self, epoch: Epoch) {
        let Some(round) = self.compute_nodes.rounds.remove(&epoch) else { return };
        if round.is_checkpoint {
            self.uploaded(round.domain, round.attempt, epoch, round.delta);
        }
    }

    /// A compute node has connected. It has no shards but those that are adopted.
    pub(super) fn node_up(&mut self, node: NodeId) {
        if self.compute_nodes.nodes.contains(&node) {
            self.node_down(node, &Error::unavailable(format!("compute node {node} restarted")));
        }
        if !self.compute_nodes.nodes.is_empty() {
            self.balance_soon();
        }
        self.compute_nodes.nodes.insert(node);
        self.domains.mark_all();
        self.progress = true;
    }

    /// A compute node and its shards are lost.
    pub(super) fn node_down(&mut self, node: NodeId, error: &Error) {
        if !self.compute_nodes.nodes.remove(&node) {
            return;
        }
        tracing::warn!(%node, %error, "lost a compute node");
        // However its stream ended, this is an outage and must not count towards the quarantine of
        // a job.
        let error = Error::unavailable(error.message()).with_cause(ErrorCause::NodeLost);
        self.domains.mark_all();
        let waits = |orders: &BTreeMap<BuildTarget, PendingNodeRequest>| -> Vec<BuildTarget> {
            orders
                .iter()
                .filter(|(_, order)| order.missing.contains(&node))
                .map(|(target, _)| *target)
                .collect()
        };
        let (builds, resets) =
            (waits(&self.compute_nodes.builds), waits(&self.compute_nodes.resets));
        let hosted = self.compute_nodes.hosts.iter().filter(|(_, hosts)| hosts.contains(&node));
        let hosted = Vec::from_iter(hosted.map(|(job, _)| *job));
        let hit = BTreeSet::from_iter(hosted.iter().filter_map(|job| self.jobs.get(job)?.domain));
        self.void_shards_of(node, hosted);
        for target in builds {
            self.node_built(node, target, Err(error.clone()));
        }
        for domain in hit {
            self.fail_domain(domain, None, error.clone());
            // Other nodes can take over at once. Only a commit resets the backoff, so that of an
            // idle domain would grow with each loss.
            self.domains
                .get_mut(&domain)
                .into_iter()
                .for_each(|domain| domain.outages = domain.outages.min(1));
        }
        for target in resets {
            self.node_reset(node, target);
        }
    }
}
