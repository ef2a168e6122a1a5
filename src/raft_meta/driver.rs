//! The shell around the coordinator: one task that turns effects into calls and their results into
//! events.
//!
//! Decides nothing. Order that others rely on: a version is installed in the store before the
//! frontiers that need it are published, and frontiers are published before a statement is
//! answered.

use crate::command::MetaCommand;
use crate::coordinator::{
    BarrierCoordinator, BuildTarget, ClockReading, CoordinatorEffect, CoordinatorEvent, MetaReply,
    MetricSample, ReplyTicket,
};
use crate::raft::RaftNode;
use crate::request::{MetaRequest, MetaResponse};
use crate::shard_offer::ShardOffer;
use crate::status::MetaStatus;
use eddyline_env::{clock, spawn};
use eddyline_protocol::control::{BuildRequest, ExecutorEvent, ShardExecutor};
use eddyline_protocol::{Frontiers, StoreVersion, TableDesc};
use eddyline_types::{Error, JobId, NodeId, Result};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// Longest wait for a build; the executor loads state in it.
const BUILD_TIMEOUT: Duration = Duration::from_secs(120);
/// The node id of a standalone server.
pub(crate) const OWN_NODE: NodeId = NodeId(1);
/// Shortest sleep, so that a deadline in the past cannot make the task spin.
const SHORTEST_SLEEP_US: u64 = 200;

/// The part of the store that meta drives.
pub trait VersionSink: Send + Sync + 'static {
    /// Makes a table known; comes before writes to it and reads of it.
    fn register(&self, table: &TableDesc);
    /// Makes a committed version readable; versions come in increasing ids.
    fn install(&self, version: Arc<StoreVersion>);
}

impl VersionSink for eddyline_store::Store {
    fn register(&self, table: &TableDesc) {
        eddyline_store::Store::register(self, table);
    }

    fn install(&self, version: Arc<StoreVersion>) {
        eddyline_env::failpoint::hit("meta.install_version");
        eddyline_store::Store::install(self, version);
    }
}

/// For a node that holds no tables.
pub(crate) struct NoStore;

impl VersionSink for NoStore {
    fn register(&self, _: &TableDesc) {}

    fn install(&self, _: Arc<StoreVersion>) {}
}

/// How often the lag of stuck jobs is measured.
const LAG_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A request with its response channel.
pub(crate) struct QueuedMetaRequest {
    pub ask: MetaRequest,
    pub answer: oneshot::Sender<Result<MetaResponse>>,
}

/// Events of remote compute nodes.
pub(crate) enum NodeEvent {
    /// A node connected. Without an offer it has no shards, and keeps none for the next leader.
    Up {
        node: NodeId,
        executor: Arc<dyn ShardExecutor>,
        offer: Option<ShardOffer>,
    },
    Down {
        node: NodeId,
        /// Its executor. The node may have connected again since.
        connection: std::sync::Weak<dyn ShardExecutor>,
        error: Error,
    },
    Reported {
        node: NodeId,
        event: ExecutorEvent,
    },
}

/// Runs the coordinator and performs its effects.
pub(crate) struct CoordinatorDriver {
    pub coordinator: BarrierCoordinator,
    pub term: u64,
    pub raft: Arc<RaftNode>,
    /// Compute nodes.
    pub executors: BTreeMap<NodeId, Arc<dyn ShardExecutor>>,
    pub store: Arc<dyn VersionSink>,
    /// Events of the local compute node.
    pub events: mpsc::UnboundedReceiver<ExecutorEvent>,
    /// Events of remote compute nodes.
    pub nodes: mpsc::UnboundedReceiver<NodeEvent>,
    pub requests: mpsc::Receiver<QueuedMetaRequest>,
    pub frontiers: watch::Sender<Arc<Frontiers>>,
    pub ready: watch::Sender<bool>,
    pub halted: watch::Sender<Option<Error>>,
    pub answers: BTreeMap<ReplyTicket, oneshot::Sender<Result<MetaResponse>>>,
    pub next_ticket: ReplyTicket,
    /// Each node's last status request, which serves as its heartbeat.
    pub heard: BTreeMap<NodeId, Instant>,
    /// Builds, resets and Raft writes in flight; the coordinator bounds their number.
    pub work: FuturesUnordered<BoxFuture<'static, CoordinatorEvent>>,
}

pub(crate) fn now() -> ClockReading {
    ClockReading { mono_us: clock::monotonic_nanos() / 1000, unix_ms: clock::unix_millis() }
}

impl CoordinatorDriver {
    /// Runs until the coordinator has stopped, every handle is gone, or another node leads.
    pub fn run(self, deposed: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(self.event_loop(deposed))
    }

    async fn event_loop(mut self, mut deposed: BoxFuture<'static, ()>) {
        // Export the counters at zero, so that alerts see their first increase.
        metrics::counter!("eddyline_domain_rollbacks_total").increment(0);
        metrics::counter!("eddyline_domain_quarantines_total").increment(0);
        self.record_raft_stats();
        for node in self.executors.keys().copied().collect::<Vec<_>>() {
            self.step(CoordinatorEvent::NodeUp { node });
        }
        // Both timers outlive an event: setting one may take a system call.
        let mut lag_check = Box::pin(clock::sleep(LAG_CHECK_INTERVAL));
        let (mut tick, mut tick_us) = (Box::pin(clock::sleep(Duration::ZERO)), None);
        while !self.coordinator.is_stopped() {
            if let Some(due_us) = self
                .coordinator
                .next_deadline_us()
                .filter(|due_us| tick_us.is_none_or(|set_us| *due_us < set_us))
            {
                tick.set(clock::sleep(Duration::from_micros(
                    due_us.saturating_sub(now().mono_us).max(SHORTEST_SLEEP_US),
                )));
                tick_us = Some(due_us);
            }
            tokio::select! {
                Some(event) = self.work.next(), if !self.work.is_empty() => self.step(event),
                Some(event) = self.events.recv() => self.step(CoordinatorEvent::Executor { node: OWN_NODE, event }),
                Some(event) = self.nodes.recv() => self.node(event),
                () = &mut deposed => {
                    for effect in self.coordinator.depose() {
                        self.perform(effect);
                    }
                    break;
                }
                request = self.requests.recv() => match request {
                    Some(request) => self.request(request),
                    None => break,
                },
                () = &mut lag_check => {
                    lag_check.set(clock::sleep(LAG_CHECK_INTERVAL));
                    self.record_raft_stats();
                    // Statements whose client gave up are forgotten; their effects stand.
                    self.answers.retain(|_, answer| !answer.is_closed());
                    // A stuck job publishes no frontier, so its freshness is recorded here.
                    for (job, seconds) in self.coordinator.lag_seconds(clock::unix_millis()).filter(|(_, seconds)| *seconds >= LAG_CHECK_INTERVAL.as_secs_f64()) {
                        metrics::gauge!("eddyline_freshness_seconds", "job" => job.to_string()).set(seconds);
                    }
                }
                () = &mut tick, if tick_us.is_some() => {
                    tick_us = None;
                    self.step(CoordinatorEvent::Tick);
                }
            }
        }
        self.ready.send_replace(false);
        tracing::debug!("the coordinator has stopped");
    }

    fn record_raft_stats(&self) {
        let stats = self.raft.stats();
        metrics::gauge!("eddyline_raft_term").set(stats.term as f64);
        metrics::gauge!("eddyline_raft_log_index").set(stats.last_log.unwrap_or(0) as f64);
        metrics::gauge!("eddyline_raft_applied_index").set(stats.last_applied.unwrap_or(0) as f64);
    }

    fn node(&mut self, event: NodeEvent) {
        match event {
            NodeEvent::Up { node, executor, offer } => {
                // Discard the effects meant for the node's previous connection.
                self.executors.remove(&node);
                self.step(CoordinatorEvent::NodeDown {
                    node,
                    error: Error::unavailable(format!("compute node {node} restarted")),
                });
                self.executors.insert(node, executor);
                if let Some(offer) = offer {
                    self.step(CoordinatorEvent::Offer { node, offer });
                }
                self.step(CoordinatorEvent::NodeUp { node });
            }
            NodeEvent::Down { node, connection, error } => {
                let current = self.executors.get(&node).map(Arc::downgrade);
                if !current.is_some_and(|current| current.ptr_eq(&connection)) {
                    return;
                }
                self.executors.remove(&node);
                self.step(CoordinatorEvent::NodeDown {
                    node,
                    error: error.context(format!("compute node {node} is unavailable")),
                });
            }
            NodeEvent::Reported { node, event } => {
                self.step(CoordinatorEvent::Executor { node, event })
            }
        }
    }

    fn request(&mut self, QueuedMetaRequest { ask, answer }: QueuedMetaRequest) {
        let status = match ask {
            MetaRequest::Status { node } => {
                self.heard.insert(node, clock::now());
                MetaResponse::Status(Box::new(self.status()))
            }
            MetaRequest::Barriers => MetaResponse::Barriers(self.coordinator.history()),
            MetaRequest::DmlNodeOf { job } => {
                MetaResponse::Queue(self.coordinator.dml_node_of(job))
            }
            ask => {
                if matches!(ask, MetaRequest::ResetClock) {
                    clock::accept_jump();
                }
                self.next_ticket += 1;
                if ask.is_answered() {
                    self.answers.insert(self.next_ticket, answer);
                } else {
                    let _ = answer.send(Ok(MetaResponse::Plain(MetaReply::Done)));
                }
                return self.step(ask.with_ticket(self.next_ticket));
            }
        };
        // The caller may have been cancelled.
        let _ = answer.send(Ok(status));
    }

    fn status(&self) -> MetaStatus {
        let stats = self.raft.stats();
        MetaStatus {
            node: self.raft.node(),
            term: stats.term,
            leader: stats.leader,
            last_log: stats.last_log,
            last_applied: stats.last_applied,
            domains: self.coordinator.domains(),
            ready: self.coordinator.is_ready(),
            halted: self.coordinator.halted().map(Error::to_string),
            heard_ms: self
                .heard
                .iter()
                .map(|(node, at)| (*node, at.elapsed().as_millis() as u64))
                .collect(),
        }
    }

    fn step(&mut self, event: CoordinatorEvent) {
        let effects = self.coordinator.step(event, now());
        // Reply last, so that callers see the matching frontiers and readiness.
        let (answers, rest): (Vec<CoordinatorEffect>, Vec<CoordinatorEffect>) =
            effects.into_iter().partition(|e| matches!(e, CoordinatorEffect::Reply { .. }));
        rest.into_iter().for_each(|effect| self.perform(effect));
        let ready = self.coordinator.is_ready();
        self.ready.send_if_modified(|old| std::mem::replace(old, ready) != ready);
        answers.into_iter().for_each(|effect| self.perform(effect));
        if let Some(error) = self.coordinator.halted().filter(|_| self.halted.borrow().is_none()) {
            self.halted.send_replace(Some(error.clone()));
        }
    }

    fn perform(&mut self, effect: CoordinatorEffect) {
        match effect {
            CoordinatorEffect::Build { node, target, build } => self.build(node, target, build),
            CoordinatorEffect::Inject { node, attempt, jobs, barrier, hosts } => {
                if let Some(executor) = self.executors.get(&node) {
                    executor.inject_resumable(attempt, jobs, barrier, hosts);
                }
            }
            CoordinatorEffect::Adopt { node, lead, jobs } => {
                if let Some(executor) = self.executors.get(&node) {
                    executor.adopt(lead, jobs);
                }
            }
            CoordinatorEffect::CancelJobs { node, jobs } => {
                if let Some(executor) = self.executors.get(&node) {
                    executor.cancel_jobs(&jobs);
                }
            }
            CoordinatorEffect::Reset { node, target, jobs } => self.reset(node, target, jobs),
            CoordinatorEffect::Propose { changes } => self.propose(changes),
            CoordinatorEffect::Publish(frontiers) => {
                record_freshness(&self.frontiers.borrow(), &frontiers);
                self.frontiers.send_replace(frontiers);
            }
            CoordinatorEffect::Reply { ticket, result } => {
                if let Some(answer) = self.answers.remove(&ticket) {
                    let _ = answer.send(result.map(MetaResponse::Plain));
                }
            }
            CoordinatorEffect::Observe(observation) => observe(observation),
        }
    }

    fn build(&mut self, node: NodeId, target: BuildTarget, build: BuildRequest) {
        for table in build.jobs.iter().flat_map(|j| j.job.tables()) {
            self.store.register(&table);
        }
        // The coordinator learns of a lost node first, and then sends it nothing.
        let Some(executor) = self.executors.get(&node).cloned() else { return };
        let task = spawn::task("build", async move {
            clock::timeout(BUILD_TIMEOUT, executor.build(build))
                .await
                .unwrap_or_else(|| Err(Error::unavailable("the shards were not built in time")))
        });
        self.work.push(Box::pin(async move {
            let result = task
                .await
                .unwrap_or_else(|e| Err(Error::internal(format!("building shards failed: {e}"))));
            CoordinatorEvent::BuildDone { node, target, result }
        }));
    }

    fn reset(&mut self, node: NodeId, target: BuildTarget, jobs: Vec<JobId>) {
        let Some(executor) = self.executors.get(&node).cloned() else { return };
        let task = spawn::task("reset", crate::shard_tasks::reset(executor, jobs));
        self.work.push(Box::pin(async move {
            if let Err(e) = task.await {
                tracing::error!(error = %e, "ending shards failed");
            }
            CoordinatorEvent::ResetDone { node, target }
        }));
    }

    fn propose(&mut self, changes: Vec<crate::command::MetaChange>) {
        let command = MetaCommand { term: self.term, changes };
        let (raft, store) = (self.raft.clone(), self.store.clone());
        let task = spawn::task("propose", async move {
            let started = clock::monotonic_nanos();
            let result = raft.write(&command).await;
            let state = raft.state().borrow().clone();
            if result.is_ok() {
                // One command at a time is in flight, so versions come in order.
                store.install(state.version.clone());
            }
            metrics::histogram!("eddyline_raft_commit_seconds")
                .record((clock::monotonic_nanos() - started) as f64 / 1e9);
            (result, state)
        });
        let raft = self.raft.clone();
        self.work.push(Box::pin(async move {
            match task.await {
                Ok((result, state)) => CoordinatorEvent::Proposed { result, state },
                Err(e) => CoordinatorEvent::Proposed {
                    result: Err(Error::internal(format!("writing the meta log failed: {e}"))),
                    state: raft.state().borrow().clone(),
                },
            }
        }));
    }
}

fn observe(observation: MetricSample) {
    match observation {
        MetricSample::Checkpoint { micros } => {
            metrics::histogram!("eddyline_checkpoint_duration_seconds").record(micros as f64 / 1e6)
        }
        MetricSample::Rollback => metrics::counter!("eddyline_domain_rollbacks_total").increment(1),
        MetricSample::Quarantine => {
            metrics::counter!("eddyline_domain_quarantines_total").increment(1)
        }
    }
}

/// How old the newest visible epoch of a job is when it becomes visible.
fn record_freshness(old: &Frontiers, new: &Frontiers) {
    let now_ms = clock::unix_millis();
    for (job, frontier) in
        new.jobs.changes_since(&old.jobs).filter_map(|(job, frontier)| Some((job, frontier?)))
    {
        if old.jobs.get(&job).is_none_or(|f| f.collected != frontier.collected)
            && frontier.collected.0 > 0
        {
            let seconds = now_ms.saturating_sub(frontier.collected.millis()) as f64 / 1e3;
            metrics::gauge!("eddyline_freshness_seconds", "job" => job.to_string()).set(seconds);
        }
    }
}
