//! Three nodes with real sockets between them: jobs whose shards are spread give what they give on
//! one node, and a node that goes away fails them.
#![allow(clippy::disallowed_methods, reason = "the test starts tasks on its own runtime")]

use super::arbiters::{all_jobs, insert};
use super::graphs::{AGG_ROWS, JOIN_ROWS, SOURCE_ROWS, TABLE, TABLE_ROWS};
use super::harness::{
    self, CommittedVersion, DOMAIN, agg_view, barrier, join_view, read, read_offsets, source_view,
};
use crate::exchange::{EXCHANGE, PeerDirectory};
use crate::worker::StreamWorker;
use bytes::Bytes;
use eddyline_env::{clock, spawn};
use eddyline_protocol::control::{BuildJob, DmlSink, ExecutorEvent, ShardExecutor, ShardPlacement};
use eddyline_protocol::{BarrierKind, Job, VersionDelta};
use eddyline_rpc::{Hello, RpcHandler, RpcPeer, RpcServer, RpcStream};
use eddyline_store::{Store, StoreConfig};
use eddyline_types::{Epoch, Error, ErrorKind, JobId, NodeId, Result};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::mpsc;

const DEADLINE: Duration = Duration::from_secs(20);

/// The addresses of all nodes.
#[derive(Clone, Default)]
struct StaticDirectory(Arc<Mutex<BTreeMap<NodeId, String>>>);

struct NoopHandler;

impl RpcHandler for NoopHandler {
    fn call(&self, _: u32, _: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move { Err(Error::internal("nothing is served")) })
    }
}

impl PeerDirectory for StaticDirectory {
    fn peer(&self, node: NodeId) -> Option<RpcPeer> {
        self.0
            .lock()
            .get(&node)
            .map(|address| RpcPeer::new(address, Hello::new("test", 0), Arc::new(NoopHandler)))
    }
}

#[derive(Default)]
struct ExchangeHandler(OnceLock<StreamWorker>);

impl RpcHandler for ExchangeHandler {
    fn call(&self, _: u32, _: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move { Err(Error::internal("only streams")) })
    }

    fn stream<'a>(
        &'a self,
        method: u32,
        _: Bytes,
        stream: &'a mut RpcStream,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            assert_eq!(method, EXCHANGE);
            self.0
                .get()
                .expect("the worker is there before others know of it")
                .serve_exchange(stream)
                .await
        })
    }
}

struct WorkerNode {
    id: NodeId,
    worker: StreamWorker,
    store: Store,
    server: Option<RpcServer>,
}

/// A minimal meta leader without failure handling.
struct WorkerCluster {
    nodes: Vec<WorkerNode>,
    events: mpsc::UnboundedReceiver<(NodeId, ExecutorEvent)>,
    jobs: Vec<Arc<Job>>,
    places: ShardPlacement,
    committed: Vec<CommittedVersion>,
    last: Epoch,
    attempt: u64,
}

impl WorkerCluster {
    async fn start(count: u32, jobs: Vec<Arc<Job>>) -> WorkerCluster {
        let objects = eddyline_objects::ObjectStorage::open("memory://").unwrap();
        let addresses = StaticDirectory::default();
        let (all, events) = mpsc::unbounded_channel();
        let mut nodes = Vec::new();
        for id in (1..=count).map(NodeId) {
            let config = StoreConfig {
                shared_buffer_bytes: 64 << 20,
                block_cache_bytes: 8 << 20,
                ..StoreConfig::default()
            };
            let store = Store::open(objects.clone(), config, Arc::default()).await.unwrap();
            let (tx, mut own) = mpsc::unbounded_channel();
            let mut config = harness::config(harness::repeating(400, 7));
            (config.node, config.directory) = (id, Arc::new(addresses.clone()));
            let worker = StreamWorker::start(config, store.clone(), tx).unwrap();
            let served = Arc::new(ExchangeHandler::default());
            served.0.set(worker.clone()).ok().unwrap();
            let server = RpcServer::start("127.0.0.1:0", Hello::new("test", id.0.into()), served)
                .await
                .unwrap();
            addresses.0.lock().insert(id, server.address().to_string());
            let all = all.clone();
            spawn::task("events", async move {
                while let Some(event) = own.recv().await {
                    let _ = all.send((id, event));
                }
            });
            nodes.push(WorkerNode { id, worker, store, server: Some(server) });
        }
        let committed = nodes.iter().map(|_| CommittedVersion::default()).collect();
        let mut cluster = WorkerCluster {
            nodes,
            events,
            jobs,
            places: ShardPlacement::new(),
            committed,
            last: Epoch(0),
            attempt: 0,
        };
        cluster.build().await;
        cluster
    }

    /// The jobs that have shards on a node.
    fn here(&self, node: NodeId) -> Vec<Arc<Job>> {
        let is_here = |job: &&Arc<Job>| {
            job.graph.fragments.iter().any(|f| self.places[&f.id].contains(&node))
        };
        self.jobs.iter().filter(is_here).cloned().collect()
    }

    async fn build(&mut self) {
        self.attempt += 1;
        self.places.clear();
        let nodes: Vec<NodeId> = self.nodes.iter().map(|n| n.id).collect();
        let state_epoch = self.committed[0].epoch;
        let jobs = self
            .jobs
            .iter()
            .map(|job| BuildJob {
                job: job.clone(),
                state_epoch,
                generation: 0,
                differences: Vec::new(),
                inherited: Default::default(),
            })
            .collect();
        let build = harness::build(self.attempt, jobs, &mut self.places, &nodes);
        let builds = self.nodes.iter().map(|node| {
            let (mut build, here) = (build.clone(), self.here(node.id));
            build.jobs.retain(|b| here.iter().any(|j| j.id == b.job.id));
            node.worker.build(build)
        });
        futures::future::try_join_all(builds).await.unwrap();
        self.barrier(BarrierKind::Initial).await;
    }

    fn inject(&mut self, kind: BarrierKind) {
        let epoch = Epoch(self.last.0 + 1);
        for node in &self.nodes {
            let jobs: Vec<JobId> = self.here(node.id).iter().map(|j| j.id).collect();
            node.worker.inject(self.attempt, jobs.into(), barrier(self.last, epoch, kind, None));
        }
        self.last = epoch;
    }

    /// A barrier that all nodes have passed, and uploaded if it is a checkpoint.
    async fn barrier(&mut self, kind: BarrierKind) {
        self.inject(kind);
        let all: BTreeSet<NodeId> = self.nodes.iter().map(|n| n.id).collect();
        let (mut collecting, mut uploading) =
            (all.clone(), if kind == BarrierKind::Checkpoint { all } else { BTreeSet::new() });
        let mut delta = VersionDelta::default();
        while !collecting.is_empty() || !uploading.is_empty() {
            let event = clock::timeout(DEADLINE, self.events.recv()).await;
            let event = event.unwrap_or_else(|| {
                for node in &self.nodes {
                    for shard in node.worker.shards() {
                        println!(
                            "{} {} {} at {}, {} queued, in {} out {}, blocked {}",
                            node.id,
                            shard.shard,
                            shard.operators,
                            shard.epoch,
                            shard.queued,
                            shard.rows_in,
                            shard.rows_out,
                            shard.blocked_micros
                        );
                    }
                }
                panic!(
                    "{kind:?} {}: {collecting:?} have not passed, {uploading:?} not uploaded",
                    self.last
                )
            });
            match event.expect("nodes live") {
                (node, ExecutorEvent::Collected { epoch, .. }) => {
                    assert!(epoch == self.last && collecting.remove(&node))
                }
                (node, ExecutorEvent::Uploaded { delta: part, .. }) => {
                    assert!(uploading.remove(&node));
                    delta.added.extend(part.added);
                    delta.committed.extend(
                        part.committed
                            .into_iter()
                            .filter(|c| !delta.committed.contains(c))
                            .collect::<Vec<_>>(),
                    );
                }
                (
                    node,
                    ExecutorEvent::Failed { operator, error, .. }
                    | ExecutorEvent::OperatorFailed { operator, error, .. },
                ) => {
                    panic!("node {node}, {operator}: {error}")
                }
                (
                    _,
                    ExecutorEvent::Wake { .. }
                    | ExecutorEvent::Write { .. }
                    | ExecutorEvent::Conditions { .. }
                    | ExecutorEvent::RowIds { .. }
                    | ExecutorEvent::StartFailed { .. }
                    | ExecutorEvent::Slow { .. }
                    | ExecutorEvent::Rejected { .. }
                    | ExecutorEvent::Stalled { .. },
                ) => {}
            }
        }
        if kind == BarrierKind::Checkpoint {
            for (node, committed) in self.nodes.iter().zip(&mut self.committed) {
                committed.commit(&node.store, self.last, &delta);
            }
        }
    }

    async fn reset(&mut self) {
        for node in &self.nodes {
            node.worker.reset(self.jobs.iter().map(|j| j.id).collect()).await;
        }
        while self.events.try_recv().is_ok() {}
    }
}

#[test]
fn spread_jobs_give_what_they_give_on_one_node() {
    super::runtime().block_on(async {
        let mut cluster = WorkerCluster::start(3, all_jobs(5)).await;
        let used: BTreeSet<NodeId> = cluster.places.values().flatten().copied().collect();
        assert_eq!(used.len(), 3, "{:?}", cluster.places);
        let entry = cluster.places[&eddyline_types::FragmentId(1)][0];
        let writer = cluster.nodes.iter().find(|n| n.id == entry).unwrap().worker.clone();
        for round in 0..12 {
            let rows: Vec<(i64, i64)> = (0..17).map(|k| (k, k % 3 + round)).collect();
            let writer = writer.clone();
            let write = spawn::task("statement", async move {
                writer.write(vec![(TABLE.into(), insert(&rows))]).await
            });
            while !matches!(
                clock::timeout(DEADLINE, cluster.events.recv()).await,
                Some(Some((
                    _,
                    ExecutorEvent::Write { .. }
                        | ExecutorEvent::Conditions { .. }
                        | ExecutorEvent::RowIds { .. }
                        | ExecutorEvent::StartFailed { .. }
                        | ExecutorEvent::Slow { .. }
                        | ExecutorEvent::Rejected { .. }
                )))
            ) {}
            if round % 3 == 1 {
                cluster.barrier(BarrierKind::Plain).await;
            }
            cluster.barrier(BarrierKind::Checkpoint).await;
            write.await.unwrap().unwrap();
            for node in &cluster.nodes {
                // What is committed can be read everywhere.
                let table = read(&node.store, TABLE_ROWS, cluster.last).await;
                assert_eq!(
                    table,
                    (0..17).map(|k| (k, vec![k % 3 + round])).collect(),
                    "node {}",
                    node.id
                );
                assert_eq!(read(&node.store, AGG_ROWS, cluster.last).await, agg_view(&table));
                let source = read(&node.store, SOURCE_ROWS, cluster.last).await;
                assert_eq!(source, source_view(&read_offsets(&node.store, cluster.last).await));
                assert_eq!(
                    read(&node.store, JOIN_ROWS, cluster.last).await,
                    join_view(&table, &source)
                );
            }
            if round % 4 == 3 {
                cluster.reset().await;
                cluster.build().await;
            }
        }
        // An unreachable node fails its senders, so that no shard waits for a lost barrier.
        cluster.nodes[1].server = None;
        cluster.inject(BarrierKind::Plain);
        let mut failed = BTreeSet::new();
        while failed.is_empty() {
            if let (node, ExecutorEvent::Failed { operator, error, domain, .. }) =
                clock::timeout(DEADLINE, cluster.events.recv())
                    .await
                    .expect("a failure in time")
                    .expect("nodes live")
            {
                assert_eq!(
                    (operator.as_str(), error.kind(), domain),
                    ("Exchange", ErrorKind::Unavailable, DOMAIN),
                    "{error}"
                );
                failed.insert(node);
            }
        }
        for node in cluster.nodes {
            node.worker.shutdown().await;
        }
    });
}
