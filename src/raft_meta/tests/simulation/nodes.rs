//! Simulated compute nodes: they build, pass barriers, upload, fail, crash, and deliver stale
//! messages after a partition.

use super::graphs::upload;
use super::{MetaSimulation, ScheduledEvent};
use eddyline_protocol::control::{BuildRequest, ExecutorEvent};
use eddyline_protocol::{Barrier, BarrierKind, BarrierMutation, Dispatch, EdgeFrom};
use eddyline_raft_meta::coordinator::{BuildTarget, CoordinatorEvent};
use eddyline_types::{DomainId, Epoch, Error, JobId, NodeId};
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct SimComputeNode {
    /// The leader knows it.
    is_up: bool,
    /// It answers nothing any more; the leader has not noticed.
    is_dead: bool,
    pub shards: BTreeMap<JobId, SimShard>,
    last_upload_us: BTreeMap<DomainId, u64>,
}

/// All shards of a job on one node.
pub(super) struct SimShard {
    started: bool,
    dead: bool,
    /// Barriers until its backfill is complete.
    backfill: u32,
}

impl ScheduledEvent {
    /// The node that does it, and the jobs whose shards are in it.
    fn origin(&self) -> Option<(NodeId, &[JobId])> {
        match self {
            ScheduledEvent::Collect { node, jobs, .. }
            | ScheduledEvent::Upload { node, jobs, .. }
            | ScheduledEvent::Fail { node, jobs, .. } => Some((*node, jobs)),
            ScheduledEvent::Built { node, .. } | ScheduledEvent::Reset { node, .. } => {
                Some((*node, &[]))
            }
            ScheduledEvent::Late { .. }
            | ScheduledEvent::Up { .. }
            | ScheduledEvent::Down { .. }
            | ScheduledEvent::Apply { .. }
            | ScheduledEvent::Proposed { .. } => None,
        }
    }
}

impl MetaSimulation {
    pub(super) fn running_jobs(&self) -> BTreeSet<JobId> {
        self.nodes.values().flat_map(|n| n.shards.keys().copied()).collect()
    }

    fn node(&mut self, node: NodeId) -> &mut SimComputeNode {
        self.nodes.get_mut(&node).unwrap_or_else(|| panic!("node {node} does not exist"))
    }

    pub(super) fn build(&mut self, node: NodeId, target: BuildTarget, build: BuildRequest) {
        assert!(self.node(node).is_up, "node {node} is asked to build, and is gone");
        assert_eq!(build.attempt >> 32, self.state.leads, "builds have their coordinator's number");
        for job in &build.jobs {
            let id = job.job.id;
            assert!(
                !self.node(node).shards.contains_key(&id),
                "job {id} is built while it has shards on node {node}"
            );
            let hosts = job.job.graph.fragments.iter().flat_map(|f| &build.places[&f.id]);
            assert!(
                hosts.into_iter().any(|host| *host == node),
                "job {id} has no shard on node {node}"
            );
            // A fragment that reads another's table must be colocated with it.
            for edge in job.job.graph.edges.iter().filter(|e| e.dispatch == Dispatch::NoShuffle) {
                let EdgeFrom::Fragment(from) = edge.from else {
                    panic!("an edge still names a relation")
                };
                assert_eq!(
                    build.places[&from], build.places[&edge.to],
                    "job {id} is apart from what it reads"
                );
            }
            assert!(
                build.version >= self.committed_in.get(&id).copied().unwrap_or(0),
                "job {id} is built before its files are known"
            );
            if self.state.catalog.jobs.contains_key(&id) {
                assert_eq!(
                    job.state_epoch,
                    self.durable(id),
                    "job {id} starts from its durable epoch"
                );
            }
            let read = eddyline_raft_meta::placement::upstream_jobs(&self.state.catalog, &job.job);
            // A backfill that has committed nothing starts over.
            let is_new = job.state_epoch == Epoch::ZERO
                && job.job.status == eddyline_protocol::JobStatus::Creating;
            for other in build.jobs.iter().filter(|other| read.contains(&other.job.id) && !is_new) {
                assert!(
                    job.state_epoch >= other.state_epoch,
                    "job {id} starts before job {}, which it reads",
                    other.job.id
                );
            }
            let injected = self.injected.entry(id).or_default();
            let gone = injected.split_off(&Epoch(job.state_epoch.0 + 1));
            assert!(
                gone.values().all(|g| *g < job.generation),
                "job {id} lost epochs of a generation that goes on"
            );
            self.lost.entry(id).or_default().extend(gone);
            self.generations.insert(id, job.generation);
            self.broken.remove(&id);
        }
        let fails = self.chance(3);
        self.later(100, 20_000, ScheduledEvent::Built { node, target, build, fails });
    }

    pub(super) fn inject(
        &mut self,
        node: NodeId,
        attempt: u64,
        jobs: Arc<[JobId]>,
        barrier: Barrier,
    ) {
        self.count("barriers");
        let (domain, epoch) = (barrier.domain, barrier.epoch);
        assert!(barrier.prev < epoch && barrier.term == self.term);
        assert!(epoch >= self.last_epoch, "epoch {epoch} after {}", self.last_epoch);
        let is_first = epoch > self.last_epoch;
        self.last_epoch = epoch;
        if is_first {
            let before = self.uncollected.insert(domain, (epoch, BTreeSet::new()));
            assert!(before.is_none(), "domain {domain} has two barriers that are not collected");
        }
        self.uncollected.get_mut(&domain).expect("its barrier is on its way").1.insert(node);
        if barrier.is_checkpoint() {
            self.not_uploaded.entry(epoch).or_default().insert(node);
        }
        let attaches = matches!(barrier.mutation.as_deref(), Some(BarrierMutation::Attach { .. }));
        let started = self.nodes[&node]
            .shards
            .iter()
            .filter(|(job, shard)| shard.started && !jobs.contains(job));
        for skipped in started.filter_map(|(job, _)| self.state.catalog.jobs.get(job)) {
            let read = eddyline_raft_meta::placement::upstream_jobs(&self.state.catalog, skipped);
            assert!(
                !jobs.iter().any(|job| read.contains(job)),
                "a barrier skips job {}, but not what it reads",
                skipped.id
            );
        }
        let mut dead = self.node(node).is_dead;
        for job in jobs.iter() {
            let generation = self.generations[job];
            self.injected.entry(*job).or_default().insert(epoch, generation);
            let shard = self.node(node).shards.get_mut(job);
            let shard = shard.unwrap_or_else(|| {
                panic!("barrier for job {job} that has no shards on node {node}")
            });
            match barrier.kind {
                BarrierKind::Initial => assert!(!shard.started, "second Initial for job {job}"),
                BarrierKind::Plain | BarrierKind::Spill | BarrierKind::Checkpoint => {
                    assert!(shard.started || attaches, "first barrier of job {job}")
                }
            }
            shard.started = true;
            dead |= shard.dead;
        }
        if dead {
            return;
        }
        if self.chance(3) {
            let job = *jobs.choose(&mut self.rng).unwrap();
            self.later(10, 5_000, ScheduledEvent::Fail { node, attempt, job, jobs });
            return;
        }
        if self.rng.random_range(0..400) == 0 && self.chaos {
            return; // Stuck: the coordinator has to find out by its deadline.
        }
        let rows = if self.rng.random_bool(0.3) { self.rng.random_range(1..100) } else { 0 };
        let slow = if self.rng.random_range(0..20) == 0 { 300_000 } else { 5_000 };
        self.later(50, slow, ScheduledEvent::Collect { node, attempt, jobs, barrier, rows });
    }

    /// Discards the pending messages of these shards.
    fn cancel(&mut self, node: NodeId, jobs: &[JobId]) {
        let is_hit = |due: &ScheduledEvent| {
            due.origin()
                .is_some_and(|(n, senders)| n == node && senders.iter().any(|j| jobs.contains(j)))
        };
        self.queue.retain(|_, due| !is_hit(due));
    }

    pub(super) fn happen_on_node(&mut self, due: ScheduledEvent) {
        match due {
            ScheduledEvent::Collect { node, attempt, jobs, barrier, rows } => {
                self.collect(node, attempt, jobs, &barrier, rows)
            }
            ScheduledEvent::Upload { node, attempt, domain, epoch, .. } => {
                if let Some(missing) = self.not_uploaded.get_mut(&epoch) {
                    missing.remove(&node);
                    if missing.is_empty() {
                        self.not_uploaded.remove(&epoch);
                    }
                }
                let event =
                    ExecutorEvent::Uploaded { domain, attempt, epoch, delta: upload(epoch) };
                self.step(CoordinatorEvent::Executor { node, event });
            }
            ScheduledEvent::Fail { node, attempt, job, jobs } => {
                self.count("failures");
                self.cancel(node, &jobs);
                if let Some(shard) = self.node(node).shards.get_mut(&job) {
                    shard.dead = true;
                }
                let error = Error::internal("shard failed");
                let event = ExecutorEvent::Failed {
                    domain: DomainId(0),
                    attempt,
                    job,
                    operator: "Sim".into(),
                    error,
                };
                self.step(CoordinatorEvent::Executor { node, event });
            }
            ScheduledEvent::Built { node, target, build, fails } => {
                if !fails {
                    for job in &build.jobs {
                        let backfill = if job.state_epoch == Epoch::ZERO {
                            self.rng.random_range(0..6)
                        } else {
                            0
                        };
                        let shard = SimShard { started: false, dead: false, backfill };
                        assert!(self.node(node).shards.insert(job.job.id, shard).is_none());
                    }
                }
                let result = if fails { Err(Error::unavailable("no room")) } else { Ok(()) };
                self.step(CoordinatorEvent::BuildDone { node, target, result });
            }
            ScheduledEvent::Reset { node, target, jobs } => {
                self.cancel(node, &jobs);
                for job in &jobs {
                    self.node(node).shards.remove(job);
                }
                if let BuildTarget::Domain(id, _) = target {
                    self.uncollected.remove(&id);
                }
                self.step(CoordinatorEvent::ResetDone { node, target });
            }
            ScheduledEvent::Late { node, event } => {
                self.count("late messages");
                self.step(CoordinatorEvent::Executor { node, event });
            }
            ScheduledEvent::Up { node } => {
                *self.node(node) = SimComputeNode { is_up: true, ..SimComputeNode::default() };
                self.step(CoordinatorEvent::NodeUp { node });
            }
            ScheduledEvent::Down { node } => {
                self.queue.retain(|_, due| due.origin().is_none_or(|(of, _)| of != node));
                *self.node(node) = SimComputeNode::default();
                for (_, missing) in self.uncollected.values_mut() {
                    missing.remove(&node);
                }
                self.uncollected.retain(|_, (_, missing)| !missing.is_empty());
                self.step(CoordinatorEvent::NodeDown {
                    node,
                    error: Error::unavailable("the node is silent"),
                });
                self.later(100, 3_000_000, ScheduledEvent::Up { node });
            }
            ScheduledEvent::Apply { .. } | ScheduledEvent::Proposed { .. } => {
                unreachable!("no node does that")
            }
        }
    }

    fn collect(
        &mut self,
        node: NodeId,
        attempt: u64,
        jobs: Arc<[JobId]>,
        barrier: &Barrier,
        rows: u64,
    ) {
        let (domain, epoch) = (barrier.domain, barrier.epoch);
        if let Some((of, missing)) = self.uncollected.get_mut(&domain)
            && *of == epoch
        {
            missing.remove(&node);
            if missing.is_empty() {
                self.uncollected.remove(&domain);
            }
        }
        if self.chance(3)
            && let Some(job) =
                jobs.choose(&mut self.rng).and_then(|job| self.state.catalog.jobs.get(job))
            && job.graph.backfills().next().is_some()
        {
            let (job, error) = (job.id, Error::internal("operator failed"));
            self.count("operator failures");
            self.broken.entry(job).or_insert(epoch);
            self.step(CoordinatorEvent::Executor {
                node,
                event: ExecutorEvent::OperatorFailed {
                    domain,
                    attempt,
                    job,
                    operator: "Sim".into(),
                    error,
                },
            });
        }
        let awake = jobs.iter().copied().filter(|_| self.chance(20)).collect();
        let mut backfilled = Vec::new();
        for job in jobs.iter() {
            if barrier.drops(*job) {
                self.node(node).shards.remove(job);
                continue;
            }
            let shard = self
                .node(node)
                .shards
                .get_mut(job)
                .unwrap_or_else(|| panic!("job {job} has no shards"));
            shard.backfill = shard.backfill.saturating_sub(1);
            if shard.backfill == 0 {
                backfilled.push(*job);
            }
        }
        if barrier.is_checkpoint() {
            let now_us = self.now_us;
            let earliest =
                self.node(node).last_upload_us.get(&domain).copied().unwrap_or(0).max(now_us)
                    - now_us
                    + 1;
            let at = self.later(
                earliest,
                earliest + 40_000,
                ScheduledEvent::Upload { node, attempt, jobs, domain, epoch },
            );
            self.node(node).last_upload_us.insert(domain, at);
        }
        let event = ExecutorEvent::Collected { domain, attempt, epoch, backfilled, rows, awake };
        self.step(CoordinatorEvent::Executor { node, event });
    }

    /// Crashes or partitions a node. After a partition its messages arrive late.
    pub(super) fn lose_node(&mut self) {
        let up: Vec<NodeId> =
            self.nodes.iter().filter(|(_, n)| n.is_up && !n.is_dead).map(|(id, _)| *id).collect();
        let Some(node) = up.choose(&mut self.rng).copied() else { return };
        self.count("lost nodes");
        self.node(node).is_dead = true;
        let said: Vec<(u64, u64)> = self
            .queue
            .iter()
            .filter(|(_, due)| due.origin().is_some_and(|(n, _)| n == node))
            .map(|(key, _)| *key)
            .collect();
        let is_cut_off = self.rng.random_bool(0.5);
        let noticed_us = self.later(100, 2_000_000, ScheduledEvent::Down { node }) - self.now_us;
        for key in said {
            let event = match self.queue.remove(&key) {
                Some(ScheduledEvent::Collect { attempt, jobs, barrier, rows, .. }) => {
                    let (domain, epoch) = (barrier.domain, barrier.epoch);
                    ExecutorEvent::Collected {
                        domain,
                        attempt,
                        epoch,
                        backfilled: jobs.to_vec(),
                        rows,
                        awake: Vec::new(),
                    }
                }
                Some(ScheduledEvent::Upload { attempt, domain, epoch, .. }) => {
                    ExecutorEvent::Uploaded { domain, attempt, epoch, delta: upload(epoch) }
                }
                Some(ScheduledEvent::Fail { attempt, job, .. }) => {
                    let (domain, error) = (DomainId(0), Error::internal("shard failed"));
                    ExecutorEvent::Failed { domain, attempt, job, operator: "Sim".into(), error }
                }
                _ => continue,
            };
            if is_cut_off {
                self.later(
                    noticed_us + 1,
                    noticed_us + 5_000_000,
                    ScheduledEvent::Late { node, event },
                );
            }
        }
    }
}
