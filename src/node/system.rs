//! Runtime state for the system catalog: statistics, domains, barriers and files.
//!
//! Catalog tables are read synchronously but meta responds asynchronously, so a task refreshes a
//! cache every second. A query fetches shard statistics itself.

use super::preflight::utc;
use super::services::PeerPool;
use super::stats::ComputeStats;
use super::store_service::StorePool;
use crate::config::Config;
use eddyline_actors::{OperatorDetail, ShardDetail, SinkDetail, SourceDetail, StreamWorker};
use eddyline_env::{clock, spawn};
use eddyline_protocol::control::StatsByJob;
use eddyline_protocol::guarantee::GuaranteeCheck;
use eddyline_protocol::node::{NodeInfo, NodeRole};
use eddyline_protocol::{BarrierKind, StoreVersion};
use eddyline_raft_meta::epochs;
use eddyline_raft_meta::{BarrierRecord, MetaHandle, MetaStatus};
use eddyline_store::StoreStats;
use eddyline_store::backup::{self, BackupInfo};
use eddyline_system::{
    BarrierRow, DomainRow, NodeRow, OperatorRow, SettingRow, ShardRow, SinkRow, SourceRow,
    SystemState,
};
use eddyline_types::{JobId, NodeId, ObjectId};
use futures::future::BoxFuture;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between cache refreshes.
const REFRESH: Duration = Duration::from_secs(1);
/// How long a query waits for fresh statistics before it uses the cache.
const QUERY_WAIT: Duration = Duration::from_millis(500);
/// A node counts as unreachable after this long without contact with the leader.
pub(super) const UNREACHABLE_AFTER_MS: u64 = 5_000;

#[derive(Default)]
struct StatusCache {
    status: Option<MetaStatus>,
    /// When meta last gave one.
    status_ms: u64,
    barriers: Vec<BarrierRecord>,
    /// Merged over all compute nodes.
    stats: ComputeStats,
    stats_requested_at: Option<clock::Instant>,
}

/// The `SystemState` of a running node.
#[derive(Clone)]
pub struct NodeSystemState {
    meta: MetaHandle,
    /// `None`: this node runs no shards.
    worker: Option<StreamWorker>,
    /// Connections to the cluster's nodes.
    others: Option<Arc<PeerPool>>,
    /// Whether statistics cover the whole cluster. Only frontends poll all nodes.
    is_cluster_wide: bool,
    stores: Arc<StorePool>,
    cache: Arc<Mutex<StatusCache>>,
    settings: Vec<SettingRow>,
    address: String,
    started_ms: u64,
    stop: CancellationToken,
}

impl NodeSystemState {
    /// Starts the refresh task.
    pub(super) fn new(
        config: &Config,
        meta: MetaHandle,
        worker: Option<StreamWorker>,
        stores: Arc<StorePool>,
        others: Option<Arc<PeerPool>>,
        is_frontend: bool,
    ) -> Self {
        let is_cluster_wide = is_frontend && others.is_some();
        let cache = Arc::new(Mutex::new(StatusCache::default()));
        let stop = CancellationToken::new();
        spawn::task(
            "system-state",
            refresh(
                meta.clone(),
                others.clone().filter(|_| is_cluster_wide),
                cache.clone(),
                stop.clone(),
            ),
        );
        let settings = config
            .rows()
            .into_iter()
            .map(|(name, value)| SettingRow { name, value, source: String::new() })
            .collect();
        NodeSystemState {
            meta,
            worker,
            others,
            is_cluster_wide,
            stores,
            cache,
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
    fn stats<T>(
        &self,
        own: impl FnOnce(&StreamWorker) -> T,
        of_all: impl FnOnce(&ComputeStats) -> T,
    ) -> T {
        match &self.worker {
            Some(worker) if !self.is_cluster_wide => own(worker),
            _ => self.with(|cache| of_all(&cache.stats)),
        }
    }

    fn with<T>(&self, read: impl FnOnce(&StatusCache) -> T) -> T {
        read(&self.cache.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

async fn fetch_stats(meta: &MetaHandle, others: Option<&PeerPool>, cache: &Mutex<StatusCache>) {
    let Some(nodes) = others else { return };
    let asked = Some(clock::now());
    let stats = ComputeStats::of_all(meta, nodes).await;
    let mut cache = cache.lock().unwrap_or_else(PoisonError::into_inner);
    if cache.stats_requested_at <= asked {
        cache.stats = stats;
        cache.stats_requested_at = asked;
    }
}

async fn refresh(
    meta: MetaHandle,
    others: Option<Arc<PeerPool>>,
    cache: Arc<Mutex<StatusCache>>,
    stop: CancellationToken,
) {
    let mut resets = meta.catalog().clock_resets.len();
    loop {
        if std::mem::replace(&mut resets, meta.catalog().clock_resets.len()) != resets {
            clock::accept_jump();
        }
        // The guard times a jump from when it first sees it.
        clock::unix_millis();
        fetch_stats(&meta, others.as_deref(), &cache).await;
        let (status, barriers) = (meta.status().await, meta.barriers().await);
        {
            let mut cache = cache.lock().unwrap_or_else(PoisonError::into_inner);
            cache.status_ms = if status.is_ok() { clock::unix_millis() } else { cache.status_ms };
            cache.status = status.ok();
            cache.barriers = barriers.unwrap_or_default();
        }
        if stop.run_until_cancelled(clock::sleep(REFRESH)).await.is_none() {
            return;
        }
    }
}

impl SystemState for NodeSystemState {
    fn refresh(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            clock::timeout(
                QUERY_WAIT,
                fetch_stats(
                    &self.meta,
                    self.others.as_deref().filter(|_| self.is_cluster_wide),
                    &self.cache,
                ),
            )
            .await;
        })
    }

    fn fetch_cluster(&self) -> BoxFuture<'_, Option<Arc<dyn SystemState>>> {
        Box::pin(async {
            let nodes = self.others.as_deref().filter(|_| !self.is_cluster_wide)?;
            let cache = StatusCache {
                stats: ComputeStats::of_all(&self.meta, nodes).await,
                ..StatusCache::default()
            };
            let state = NodeSystemState {
                is_cluster_wide: true,
                cache: Arc::new(Mutex::new(cache)),
                ..self.clone()
            };
            Some(Arc::new(state) as Arc<dyn SystemState>)
        })
    }

    fn job_stats(&self) -> StatsByJob {
        self.stats(StreamWorker::stats, |f| f.jobs.clone())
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
            epoch: s.epoch,
            state_bytes: s.state_bytes,
        };
        self.stats(StreamWorker::shards, |f| f.shards.clone()).into_iter().map(row).collect()
    }

    fn sources(&self) -> Vec<SourceRow> {
        let row = |s: SourceDetail| SourceRow {
            source: s.source,
            job: s.job,
            split: s.split,
            offset: s.offset,
            end: s.end,
            outage: s.outage,
            delay_cause: s.delay_cause,
        };
        self.stats(StreamWorker::sources, |f| f.sources.clone()).into_iter().map(row).collect()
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
        self.stats(StreamWorker::sinks, |f| f.sinks.clone()).into_iter().map(row).collect()
    }

    fn guarantee_checks(&self) -> Vec<(ObjectId, JobId, GuaranteeCheck)> {
        self.stats(StreamWorker::guarantee_checks, |f| f.guarantees.clone())
    }

    fn delays(&self) -> Vec<eddyline_protocol::delay::StageDelay> {
        self.stats(StreamWorker::delays, |f| f.delays.clone())
    }

    fn meta_lost_at(&self) -> Option<u64> {
        let last_ms = self.with(|cache| cache.status_ms).max(self.started_ms);
        (last_ms + UNREACHABLE_AFTER_MS < clock::unix_millis()).then_some(last_ms)
    }

    fn clock_fault(&self) -> Option<String> {
        let wall_ms = clock::system_millis();
        let trusted_ms = clock::unix_millis();
        let reserved = self.meta.state().reserved;
        if wall_ms.abs_diff(trusted_ms) > clock::JUMP_TOLERANCE_MS {
            return Some(format!(
                "the clock has jumped from {} to {}",
                utc(trusted_ms),
                utc(wall_ms)
            ));
        }
        epochs::is_ahead(reserved, wall_ms).then(|| {
            format!(
                "the clock says {}, but the meta log has reached {}",
                utc(wall_ms),
                utc(reserved.millis())
            )
        })
    }

    fn domains(&self) -> Vec<DomainRow> {
        self.with(|cache| {
            let domains = cache.status.iter().flat_map(|s| &s.domains);
            domains
                .map(|d| DomainRow {
                    id: d.id,
                    jobs: d.jobs.clone(),
                    phase: d.phase.clone().into_owned(),
                    epoch: d.epoch,
                    skipped: d.skipped.clone(),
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
            BarrierKind::Spill => "spill",
            BarrierKind::Checkpoint => "checkpoint",
        };
        self.with(|cache| {
            cache
                .barriers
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

    fn version(&self) -> Arc<StoreVersion> {
        self.meta.version()
    }

    fn store_stats(&self) -> BoxFuture<'_, Vec<(NodeId, StoreStats)>> {
        Box::pin(self.stores.stats())
    }

    fn backups(&self) -> BoxFuture<'_, eddyline_types::Result<Vec<BackupInfo>>> {
        Box::pin(backup::list(self.stores.local().objects()))
    }

    fn nodes(&self) -> Vec<NodeRow> {
        let nodes = self.meta.nodes();
        if !nodes.is_empty() {
            let (leader, heard_ms) = self
                .with(|cache| cache.status.as_ref().map(|s| (s.leader, s.heard_ms.clone())))
                .unwrap_or_default();
            let row = |(id, node): (NodeId, NodeInfo)| NodeRow {
                id: id.0.into(),
                roles: node.roles.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
                state: match leader {
                    None => "unknown".into(),
                    _ if heard_ms.get(&id).is_none_or(|ago| *ago > UNREACHABLE_AFTER_MS) => {
                        "away".into()
                    }
                    Some(leader) if leader == u64::from(id.0) => "leader".into(),
                    Some(_) if node.is_drained => "drained".into(),
                    Some(_) if node.has_role(NodeRole::Meta) => "follower".into(),
                    Some(_) => "running".into(),
                },
                address: node.address,
                resource_group: node.resource_group,
                started_ms: node.started_ms,
                version: node.version,
            };
            return nodes.into_iter().map(row).collect();
        }
        let (id, state) = self.with(|cache| match &cache.status {
            Some(status) if status.leader == Some(status.node) => (status.node, "leader"),
            Some(status) => (status.node, "follower"),
            None => (0, "starting"),
        });
        vec![NodeRow {
            resource_group: None,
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
