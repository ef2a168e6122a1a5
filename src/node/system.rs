//! Runtime state for the system catalog: statistics, domains, barriers and files.
//!
//! Catalog tables are read synchronously but meta responds asynchronously, so a task refreshes a cache every second. A query fetches shard statistics itself.

use super::figures::Figures;
use super::services::Nodes;
use crate::config::Config;
use eddyline_actors::{OperatorDetail, ShardDetail, SinkDetail, SourceDetail, Worker};
use eddyline_env::{clock, spawn};
use eddyline_protocol::control::JobFigures;
use eddyline_protocol::node::{NodeInfo, Role};
use eddyline_protocol::{BarrierKind, Version};
use eddyline_raft_meta::{BarrierRecord, Meta, MetaStatus};
use eddyline_serving::system::{BarrierRow, DomainRow, NodeRow, OperatorRow, SettingRow, ShardRow, SinkRow, SourceRow, SystemState};
use eddyline_store::Store;
use eddyline_store::compactions::Compaction;
use eddyline_types::NodeId;
use futures::future::BoxFuture;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between cache refreshes.
const REFRESH: Duration = Duration::from_secs(1);
/// How long a query waits for fresh statistics before it uses the cache.
const QUERY_WAIT: Duration = Duration::from_millis(500);
/// A node counts as unreachable after this long without contact with the leader.
const AWAY_MS: u64 = 5_000;

#[derive(Default)]
struct Copy {
    status: Option<MetaStatus>,
    barriers: Vec<BarrierRecord>,
    /// Merged over all compute nodes.
    figures: Figures,
    figures_asked: Option<clock::Instant>,
}

/// The `SystemState` of a running node.
pub struct NodeSystem {
    meta: Meta,
    /// `None`: this node runs no shards.
    worker: Option<Worker>,
    /// Connections to the cluster's nodes.
    others: Option<Arc<Nodes>>,
    store: Store,
    copy: Arc<Mutex<Copy>>,
    settings: Vec<SettingRow>,
    address: String,
    started_ms: u64,
    stop: CancellationToken,
}

impl NodeSystem {
    /// Starts the refresh task. With `others`, statistics cover the whole cluster.
    pub fn new(config: &Config, meta: Meta, worker: Option<Worker>, store: Store, others: Option<Arc<Nodes>>) -> Self {
        let copy = Arc::new(Mutex::new(Copy::default()));
        let stop = CancellationToken::new();
        spawn::task("system-state", refresh(meta.clone(), others.clone(), copy.clone(), stop.clone()));
        let settings = config.rows().into_iter().map(|(name, value)| SettingRow { name, value, source: String::new() }).collect();
        NodeSystem {
            meta,
            worker,
            others,
            store,
            copy,
            settings,
            address: config.pg_listen.to_string(),
            started_ms: clock::unix_millis(),
            stop,
        }
    }

    /// Ends the task.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Reads statistics from the local worker or from the cluster-wide cache.
    fn figures<T>(&self, own: impl FnOnce(&Worker) -> T, of_all: impl FnOnce(&Figures) -> T) -> T {
        match &self.worker {
            Some(worker) if self.others.is_none() => own(worker),
            _ => self.with(|copy| of_all(&copy.figures)),
        }
    }

    fn with<T>(&self, read: impl FnOnce(&Copy) -> T) -> T {
        read(&self.copy.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

async fn fetch_figures(meta: &Meta, others: Option<&Nodes>, copy: &Mutex<Copy>) {
    let Some(nodes) = others else { return };
    let asked = Some(clock::now());
    let figures = Figures::of_all(meta, nodes).await;
    let mut copy = copy.lock().unwrap_or_else(PoisonError::into_inner);
    if copy.figures_asked <= asked {
        copy.figures = figures;
        copy.figures_asked = asked;
    }
}

async fn refresh(meta: Meta, others: Option<Arc<Nodes>>, copy: Arc<Mutex<Copy>>, stop: CancellationToken) {
    loop {
        fetch_figures(&meta, others.as_deref(), &copy).await;
        let (status, barriers) = (meta.status().await, meta.barriers().await);
        {
            let mut copy = copy.lock().unwrap_or_else(PoisonError::into_inner);
            copy.status = status.ok();
            copy.barriers = barriers.unwrap_or_default();
        }
        if stop.run_until_cancelled(clock::sleep(REFRESH)).await.is_none() {
            return;
        }
    }
}

impl SystemState for NodeSystem {
    fn refresh(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            clock::timeout(QUERY_WAIT, fetch_figures(&self.meta, self.others.as_deref(), &self.copy)).await;
        })
    }

    fn job_figures(&self) -> JobFigures {
        self.figures(Worker::figures, |f| f.jobs.clone())
    }

    fn shards(&self) -> Vec<ShardRow> {
        let part = |p: &OperatorDetail| OperatorRow {
            name: p.name.clone(),
            rows_in: p.rows_in,
            rows_out: p.rows_out,
            busy_us: p.busy_micros,
            state_rows: p.state_rows,
            state_bytes: p.state_bytes,
            watermarks: p.watermarks.clone(),
        };
        let row = |s: ShardDetail| ShardRow {
            parts: s.parts.iter().map(part).collect(),
            job: s.job,
            shard: s.shard,
            node: s.node,
            operators: s.operators,
            rows_in: s.rows_in,
            rows_out: s.rows_out,
            busy_us: s.busy_micros,
            blocked_us: s.blocked_micros,
            queued: s.queued,
            state_bytes: s.state_bytes,
        };
        self.figures(Worker::shards, |f| f.shards.clone()).into_iter().map(row).collect()
    }

    fn sources(&self) -> Vec<SourceRow> {
        let row =
            |s: SourceDetail| SourceRow { source: s.source, job: s.job, split: s.split, offset: s.offset, end: s.end, outage: s.outage };
        self.figures(Worker::sources, |f| f.sources.clone()).into_iter().map(row).collect()
    }

    fn sinks(&self) -> Vec<SinkRow> {
        let row = |s: SinkDetail| SinkRow {
            job: s.job,
            delivered: s.delivered,
            backlog: s.backlog,
            caught_up_ms: s.caught_up_ms,
            error: s.error,
            is_stopped: s.is_stopped,
        };
        self.figures(Worker::sinks, |f| f.sinks.clone()).into_iter().map(row).collect()
    }

    fn domains(&self) -> Vec<DomainRow> {
        self.with(|copy| {
            let domains = copy.status.iter().flat_map(|s| &s.domains);
            domains
                .map(|d| DomainRow {
                    id: d.id,
                    jobs: d.jobs.clone(),
                    phase: d.phase.clone().into_owned(),
                    epoch: d.epoch,
                    failures: d.failures,
                    last_error: d.last_error.clone(),
                })
                .collect()
        })
    }

    fn barriers(&self) -> Vec<BarrierRow> {
        let kind = |k: BarrierKind| match k {
            BarrierKind::Initial => "initial",
            BarrierKind::Plain => "plain",
            BarrierKind::Checkpoint => "checkpoint",
        };
        self.with(|copy| {
            copy.barriers
                .iter()
                .map(|b| BarrierRow {
                    domain: b.domain,
                    epoch: b.epoch,
                    kind: kind(b.kind).into(),
                    injected_ms: b.injected_ms,
                    rows: b.rows,
                    collect_us: Some(b.collect_us),
                    upload_us: b.upload_us,
                    commit_us: b.commit_us,
                })
                .collect()
        })
    }

    fn version(&self) -> Arc<Version> {
        self.meta.version()
    }

    fn compactions(&self) -> Vec<Compaction> {
        self.store.compactions()
    }

    fn nodes(&self) -> Vec<NodeRow> {
        let nodes = self.meta.nodes();
        if !nodes.is_empty() {
            let (leader, heard_ms) = self.with(|copy| copy.status.as_ref().map(|s| (s.leader, s.heard_ms.clone()))).unwrap_or_default();
            let row = |(id, node): (NodeId, NodeInfo)| NodeRow {
                id: id.0.into(),
                roles: node.roles.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
                state: match leader {
                    None => "unknown".into(),
                    _ if heard_ms.get(&id).is_none_or(|ago| *ago > AWAY_MS) => "away".into(),
                    Some(leader) if leader == u64::from(id.0) => "leader".into(),
                    Some(_) if node.is_drained => "drained".into(),
                    Some(_) if node.does(Role::Meta) => "follower".into(),
                    Some(_) => "running".into(),
                },
                address: node.address,
                started_ms: node.started_ms,
                version: node.version,
            };
            return nodes.into_iter().map(row).collect();
        }
        let (id, state) = self.with(|copy| match &copy.status {
            Some(status) if status.leader == Some(status.node) => (status.node, "leader"),
            Some(status) => (status.node, "follower"),
            None => (0, "starting"),
        });
        vec![NodeRow {
            id,
            address: self.address.clone(),
            roles: "meta,compute,compactor,frontend".into(),
            state: state.into(),
            started_ms: self.started_ms,
            version: env!("CARGO_PKG_VERSION").into(),
        }]
    }

    fn settings(&self) -> Vec<SettingRow> {
        self.settings.clone()
    }
}
