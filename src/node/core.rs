//! The one assembly of the engines, for a standalone server and for every role of a cluster.
//!
//! Start: meta (it knows the committed version), the store over that version, the worker,
//! compaction, sessions. It has no listeners, and reaches the object store and other nodes through
//! what it is given, so a simulation runs many on one thread.

use super::backups::{ContinuousBackup, open_copy};
use super::compactor::LeaseHolder;
use super::connector_options::{AppliedOptions, OptionsWaiter};
use super::connectors::{FrontendGuard, alter_sink, open_endpoint, open_sink, open_source};
use super::dml_router::DmlRouter;
use super::locks::LockService;
use super::outage::wait_for_store;
use super::ownership::StoreOwnership;
use super::ownership::name_store;
use super::progress::ProgressRecorder;
use super::startup::{ClusterConnections, NodeContext};
use super::store_service::StorePool;
use super::system::NodeSystemState;
use super::{COMMIT_WAIT, memory, plain, retention};
use super::{damage, preflight};
use crate::config::Config;
use anyhow::{Context, Result};
use eddyline_actors::{CompactionConfig, SharedSegments, StreamWorker, WorkerConfig};
use eddyline_env::clock;
use eddyline_env::spawn;
use eddyline_ledger::MemoryPlan;
use eddyline_login::tls::ServerTls;
use eddyline_objects::ObjectStorage;
use eddyline_protocol::StoreVersion;
use eddyline_protocol::control::{DmlChanges, DmlSink, WriteReceipt};
use eddyline_protocol::node::NodeRole;
use eddyline_raft_meta::MetaHandle;
use eddyline_raft_meta::cluster::follower::LeaderFollower;
use eddyline_rpc::RpcTransport;
use eddyline_session::{Frontend, FrontendLimits, FrontendParts, RaftMetaClient};
use eddyline_store::backup::BackupCopy;
use eddyline_store::{Store, StoreConfig};
use eddyline_types::{Error, NodeId, ObjectId, SqlState};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// How long the last checkpoint of a shutdown may take.
const LAST_CHECKPOINT: Duration = Duration::from_secs(30);
/// How long a shutdown waits for compactions to cancel.
const CLOSE_WAIT: Duration = Duration::from_secs(10);
/// How long the last backup of a shutdown may take.
const LAST_BACKUP: Duration = Duration::from_secs(5);
/// How long a shutdown tries to record the length of its log.
const LAST_PROGRESS: Duration = Duration::from_secs(2);
/// How long a shutdown waits for other nodes to take over this node's shards.
const DRAIN_WAIT: Duration = Duration::from_secs(10);

/// What a node runs on. A simulation replaces all of it.
pub struct Infrastructure {
    /// The object store.
    pub objects: ObjectStorage,
    /// The network between nodes.
    pub transport: RpcTransport,
    /// Interval between garbage collections.
    pub garbage_interval: Duration,
    /// In a cluster: see [`StoreConfig::reader_grace`].
    pub reader_grace: Duration,
}

impl Infrastructure {
    /// With the intervals of a real server.
    pub fn new(objects: ObjectStorage, transport: RpcTransport) -> Self {
        let garbage_interval = CompactionConfig::default().garbage_interval;
        Infrastructure {
            objects,
            transport,
            garbage_interval,
            reader_grace: Duration::from_secs(600),
        }
    }
}

/// The running engines of a node, without client listeners.
pub struct Core {
    pub(super) node: NodeId,
    pub(super) roles: Vec<NodeRole>,
    pub(super) meta: MetaHandle,
    ownership: Arc<StoreOwnership>,
    pub(super) store: Store,
    pub(super) worker: Option<StreamWorker>,
    frontend: Frontend,
    system: Arc<NodeSystemState>,
    compaction: Option<(CancellationToken, ContinuousBackup)>,
    /// Ends the tasks of this node.
    pub(super) stop: CancellationToken,
    peers: Option<ClusterConnections>,
    /// Only a node with a meta log has one.
    progress: Option<Arc<ProgressRecorder>>,
    /// The time of the backup that this start has restored.
    pub(super) restored_to_ms: Option<u64>,
}

/// State shared by the startup steps.
struct CoreBuilder<'a> {
    backup_copy: Option<Arc<tokio::sync::Mutex<BackupCopy>>>,
    config: &'a Config,
    base: NodeContext,
    store: Store,
    stores: Arc<StorePool>,
    shared_segments: SharedSegments,
    applied_options: AppliedOptions,
    stop: CancellationToken,
}

impl<'a> CoreBuilder<'a> {
    async fn open(config: &'a Config, infrastructure: &Infrastructure) -> Result<Self> {
        let base = NodeContext::open(config, infrastructure).await?;
        let objects = with_disk_cache(infrastructure.objects.clone(), config).await?;
        let peers = base.peers.as_ref();
        // A standalone server knows all its readers.
        let reader_grace = peers.map_or(Duration::ZERO, |_| infrastructure.reader_grace);
        let settings = StoreConfig { reader_grace, ..store_config(config) };
        let store = Store::open(objects, settings, base.meta.version()).await.map_err(plain)?;
        let nodes = peers.map(|peers| peers.nodes.clone());
        let stores = StorePool::new(base.node, store.clone(), base.meta.clone(), nodes);
        let applied_options =
            peers.map(|peers| peers.services.applied_options.clone()).unwrap_or_default();
        let mut backup_copy = None;
        if base.roles.contains(&NodeRole::Compactor) {
            backup_copy = open_copy(config, &store, &base.meta).await.map_err(plain)?;
        }
        Ok(CoreBuilder {
            backup_copy: backup_copy.map(|copy| Arc::new(copy.into())),
            shared_segments: SharedSegments::default(),
            applied_options,
            config,
            base,
            store,
            stores,
            stop: CancellationToken::new(),
        })
    }

    /// A member of a cluster records its start, and has the log name the store.
    async fn record_progress(&self) -> Result<Option<Arc<ProgressRecorder>>> {
        let NodeContext { node, meta, ownership, peers, .. } = &self.base;
        if !self.has(NodeRole::Meta) {
            return Ok(None);
        }
        let recorder = ProgressRecorder::new(self.config, self.store.objects(), meta, *node);
        let recorder = Arc::new(recorder.map_err(plain)?);
        if peers.is_some() {
            wait_for_store(|| recorder.record()).await.map_err(plain)?;
            self.background(
                "store-name",
                Box::pin(name_store(meta.clone(), self.config.store_name())),
            );
        }
        let ownership = ownership.clone();
        let running = recorder.clone();
        self.background(
            "progress",
            Box::pin(async move {
                ownership.wait_held().await;
                running.run().await;
            }),
        );
        Ok(Some(recorder))
    }

    fn has(&self, role: NodeRole) -> bool {
        self.base.roles.contains(&role)
    }

    fn background(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        spawn::task(name, self.stop.clone().run_until_cancelled_owned(task));
    }

    fn follow_meta(&self) {
        let (meta, store) = (self.base.meta.clone(), self.store.clone());
        retention::keep_changes(&store, &meta);
        if store.objects().is_remote() {
            self.background("cache", Box::pin(store.clone().maintain_cache()));
        }
        self.background("store-monitor", Box::pin(store.clone().monitor()));
        if self.config.read_only {
            return self.background(
                "apply-versions",
                Box::pin(async move { meta.apply_versions(store).await }),
            );
        }
        // Every node exports it, so that an alert notices when none takes backups.
        metrics::gauge!("eddyline_backup_interval_seconds")
            .set(self.config.backup_interval.as_secs_f64());
        let ownership = Arc::downgrade(&self.base.ownership);
        store.guard_backups(Box::new(move || {
            let ownership =
                ownership.upgrade().ok_or_else(|| Error::cancelled("the node is stopping"));
            Box::pin(async move { ownership?.verify().await })
        }));
        self.background("damage", Box::pin(damage::report(store.clone(), meta.clone())));
        self.background("ownership", Box::pin(self.base.ownership.clone().watch()));
        if !self.base.ownership.is_held() {
            // The data directory may yet turn out to be an old copy, so its log alone must
            // acknowledge nothing.
            store.suspend_logging(true);
            let (store, ownership) = (store.clone(), self.base.ownership.clone());
            self.background(
                "ownership-claim",
                Box::pin(async move {
                    ownership.wait_held().await;
                    store.suspend_logging(false);
                }),
            );
        }
        // A coordinator in this process installs versions itself.
        if let Some(peers) = &self.base.peers {
            peers.services.set_store(store.clone());
            self.background("read-lease", Box::pin(meta.clone().keep_read_lease()));
            self.background(
                "apply-versions",
                Box::pin(async move { meta.apply_versions(store).await }),
            );
        }
    }

    async fn start_worker(
        &self,
        frontend: watch::Receiver<Option<Frontend>>,
    ) -> Result<StreamWorker> {
        let (config, store, NodeContext { node, meta, vault, peers, .. }) =
            (self.config, &self.store, &self.base);
        let plan = MemoryPlan::new(config.memory_limit_bytes);
        let mut settings = WorkerConfig {
            backfill_rows: config.backfill_rows,
            backfill_bytes: plan.backfill_bytes(false) as u64,
            keeps_past: !config.time_travel_retention.is_zero(),
            state_bytes: plan.state_bytes().1 as u64,
            shared_segments: self.shared_segments.clone(),
            catalog: meta.watch_catalog(),
            open_source: open_source(vault, meta, config, frontend.clone()),
            open_sink: open_sink(vault, meta, config, frontend.clone()),
            alter_sink: alter_sink(meta, frontend),
            open_endpoint: open_endpoint(vault, meta),
            ..WorkerConfig::default()
        };
        match peers {
            Some(peers) => (settings.node, settings.directory) = (*node, peers.nodes.clone()),
            None => settings.arbiters = settings.arbiters.min(config.parallelism as usize),
        }
        // The worker never waits for meta; what is in flight is bounded by the barriers in flight.
        let (events, for_meta) = mpsc::unbounded_channel();
        if !self.has(NodeRole::Compute) {
            return StreamWorker::start(
                WorkerConfig { arbiters: 1, ..settings },
                store.clone(),
                events,
            )
            .map_err(plain);
        }
        let worker = StreamWorker::start(settings, store.clone(), events).map_err(plain)?;
        match peers {
            Some(peers) => {
                peers.services.set_worker(
                    worker.clone(),
                    LockService::new(*node, worker.clone(), meta.clone(), store.clone()),
                );
                let executor = Arc::new(worker.clone());
                let follower = LeaderFollower::new(
                    peers.leader.clone(),
                    meta.clone(),
                    *node,
                    executor,
                    for_meta,
                );
                self.background("control-stream", Box::pin(follower.run()));
            }
            None => meta
                .start(Arc::new(worker.clone()), for_meta, store.clone())
                .await
                .map_err(plain)?,
        }
        self.background(
            "connector-options",
            Box::pin(self.applied_options.clone().propagate(worker.clone(), meta.clone())),
        );
        self.background(
            "memory",
            Box::pin(memory::watch(worker.clone(), config.memory_limit_bytes)),
        );
        Ok(worker)
    }

    fn start_compaction(
        &self,
        worker: &StreamWorker,
        garbage_interval: Duration,
    ) -> (CancellationToken, ContinuousBackup) {
        let NodeContext { node, meta, ownership, .. } = &self.base;
        let lease =
            Arc::new(LeaseHolder::new(meta.clone(), *node, ownership.clone(), self.stores.clone()));
        self.background("compactor-lease", Box::pin(lease.clone().keep()));
        let interval = self.config.backup_interval;
        let retention = self.config.backup_retention;
        let backups = ContinuousBackup {
            copy: self.backup_copy.clone(),
            store: self.store.clone(),
            meta: meta.clone(),
            lease: lease.clone(),
            interval,
            retention,
        };
        self.background("backups", Box::pin(backups.clone().run()));
        self.background("backup-copies", Box::pin(backups.clone().copy()));
        self.background(
            "damage-checks",
            Box::pin(damage::recheck(self.store.clone(), meta.clone(), lease.clone())),
        );
        self.background(
            "error-retention",
            Box::pin(retention::limit_errors(
                self.store.clone(),
                meta.clone(),
                self.config.error_retention,
            )),
        );
        let retention = Some(self.config.time_travel_retention).filter(|r| !r.is_zero());
        let settings =
            CompactionConfig { retention, garbage_interval, ..CompactionConfig::default() };
        (worker.start_compaction(settings, lease), backups)
    }

    fn start_sessions(
        &self,
        worker: Option<&StreamWorker>,
    ) -> Result<(Frontend, Arc<NodeSystemState>)> {
        let (config, store, NodeContext { node, meta, vault, peers, .. }) =
            (self.config, &self.store, &self.base);
        let others = peers.as_ref().map(|peers| peers.nodes.clone());
        let connectors = OptionsWaiter {
            meta: meta.clone(),
            local: self.applied_options.clone(),
            peers: others.clone(),
        };
        let system = Arc::new(NodeSystemState::new(
            config,
            meta.clone(),
            worker.cloned(),
            self.stores.clone(),
            others,
            self.has(NodeRole::Frontend),
        ));
        let dml: Arc<dyn DmlSink> = match peers {
            Some(peers) => {
                Arc::new(DmlRouter::new(*node, meta.clone(), store.clone(), peers.nodes.clone()))
            }
            None if config.read_only => Arc::new(ReadOnlyTables),
            None => Arc::new(worker.context("a standalone server has a worker")?.clone()),
        };
        let plan = MemoryPlan::new(config.memory_limit_bytes);
        let limits = FrontendLimits {
            query_memory_bytes: plan.query_bytes(),
            client_memory_bytes: plan.client_bytes(),
            session_defaults: config.session_defaults.clone(),
            access: config.access.clone(),
            is_read_only: config.read_only,
            keeps_past: !config.time_travel_retention.is_zero(),
            ..FrontendLimits::default()
        };
        let parts = FrontendParts {
            ddl: &eddyline_ddl::Ddl,
            shared_segments: self.shared_segments.clone(),
            node: *node,
            limits,
            coordinator: Arc::new(RaftMetaClient::new(
                meta.clone(),
                COMMIT_WAIT,
                Arc::new(connectors),
            )),
            store: store.clone(),
            dml,
            system: system.clone(),
            vault: vault.clone(),
            tls: config.tls.clone().map(ServerTls::load).transpose().map_err(plain)?,
        };
        Ok((Frontend::new(parts).map_err(plain)?, system))
    }
}

/// Sessions refuse writes to a backup before they get here.
struct ReadOnlyTables;

impl DmlSink for ReadOnlyTables {
    fn write(
        &self,
        _: Vec<(ObjectId, DmlChanges)>,
    ) -> BoxFuture<'_, eddyline_types::Result<WriteReceipt>> {
        Box::pin(async move {
            Err(Error::user(
                SqlState::READ_ONLY_TRANSACTION,
                "this server has opened a backup read-only",
            ))
        })
    }
}

/// Only a cache that was asked for can fail the start.
async fn with_disk_cache(objects: ObjectStorage, config: &Config) -> Result<ObjectStorage> {
    let folder = config.data_dir.join("cache");
    if config.disk_cache_bytes > 0 {
        return objects
            .with_disk_cache(&folder, Some(config.disk_cache_bytes))
            .await
            .map_err(plain);
    }
    if !config.is_disk_cache_automatic || !objects.is_remote() {
        return Ok(objects);
    }
    let cached = objects.clone().with_disk_cache(&folder, None).await;
    Ok(cached
        .inspect_err(|error| tracing::warn!(%error, "running without a disk cache"))
        .unwrap_or(objects))
}

/// The store's shares of memory and cores.
fn store_config(config: &Config) -> StoreConfig {
    let defaults = StoreConfig::default();
    let plan = MemoryPlan::new(config.memory_limit_bytes);
    let has_shards =
        config.cluster.as_ref().is_none_or(|cluster| cluster.roles.contains(&NodeRole::Compute));
    // A subcompaction holds up to four output files: one being built, one queued and two being
    // uploaded.
    let output_bytes = plan.compaction_bytes(has_shards);
    let cores = if has_shards { config.parallelism / 2 } else { config.parallelism };
    let compaction_slots = (cores as usize)
        .min(output_bytes / defaults.file_size_bytes)
        .max(defaults.compaction_slots);
    StoreConfig {
        file_size_bytes: defaults.file_size_bytes.min(output_bytes / compaction_slots),
        compaction_slots,
        block_cache_bytes: plan.block_cache_bytes().1,
        shared_buffer_bytes: plan.shared_buffer_bytes(),
        prefetch_bytes: plan.prefetch_bytes(),
        spill_bytes: defaults.spill_bytes.min(plan.transaction_bytes()),
        spill_folder: config.data_dir.to_path_buf(),
        flush_interval: config.flush_interval,
        memtable_bytes: defaults.memtable_bytes.min(plan.memtable_bytes() as u64),
        ..defaults
    }
}

impl Core {
    /// Starts the node's roles and returns once it has joined. The error is one line for the user.
    pub async fn start(config: &Config, infrastructure: Infrastructure) -> Result<Core> {
        let Infrastructure { objects, transport, .. } = &infrastructure;
        preflight::check(config, objects, transport).await.map_err(plain)?;
        Self::start_checked(config, infrastructure).await
    }

    pub(super) async fn start_checked(
        config: &Config,
        infrastructure: Infrastructure,
    ) -> Result<Core> {
        let started_ms = clock::unix_millis();
        let assembly = CoreBuilder::open(config, &infrastructure).boxed().await?;
        assembly.follow_meta();
        let progress = assembly.record_progress().await?;
        let compacts = assembly.has(NodeRole::Compactor);
        let (lent, for_sinks) = watch::channel(None);
        let worker = if compacts || assembly.has(NodeRole::Compute) {
            Some(assembly.start_worker(for_sinks).await?)
        } else {
            None
        };
        let compactor = worker.as_ref().filter(|_| compacts);
        let compaction = compactor
            .map(|worker| assembly.start_compaction(worker, infrastructure.garbage_interval));
        let (frontend, system) = assembly.start_sessions(worker.as_ref())?;
        assembly.background(
            "lend-frontend",
            Box::pin(FrontendGuard::new(lent, frontend.clone()).keep()),
        );
        if assembly.base.peers.is_some() {
            assembly
                .background("advisory-locks", Box::pin(frontend.clone().watch_advisory_locks()));
        }
        if !config.read_only {
            eddyline_ddl::resume(&frontend);
        }
        if assembly.has(NodeRole::Frontend) && !config.read_only {
            eddyline_ddl::finish_upgrade(&frontend).await.map_err(plain)?;
        }
        let CoreBuilder { base, store, stop, .. } = assembly;
        let NodeContext { node, roles, meta, ownership, peers, .. } = base;
        let fork = meta.catalog().forks.last().cloned();
        let restored_to_ms =
            fork.filter(|fork| fork.restored_ms >= started_ms).map(|fork| fork.backup_ms);
        Ok(Core {
            node,
            roles,
            meta,
            ownership,
            store,
            worker,
            frontend,
            system,
            compaction,
            stop,
            peers,
            progress,
            restored_to_ms,
        })
    }

    /// Returns when the process must exit: its meta log cannot be written, or another server has
    /// taken over the object store.
    pub async fn halted(&self) -> Error {
        tokio::select! {
            error = self.meta.wait_halted() => error,
            error = self.ownership.wait_lost() => error,
        }
    }

    /// The newest committed version that this node knows.
    pub fn version(&self) -> Arc<StoreVersion> {
        self.meta.version()
    }

    /// What the node's sessions share.
    pub fn frontend(&self) -> &Frontend {
        &self.frontend
    }

    /// Moves shards and Raft leadership to other nodes. The first step of a shutdown.
    pub(super) async fn hand_over(&self) {
        let Some(peers) = &self.peers else { return };
        peers.services.quiesce().await;
        if self.roles.contains(&NodeRole::Compute)
            && let Err(error) = self.meta.drain(self.node, DRAIN_WAIT).await
        {
            tracing::warn!(%error, "could not drain this node; its shards will recover on other nodes");
        }
        if self.roles.contains(&NodeRole::Meta)
            && let Err(error) = self.meta.step_down().await
        {
            tracing::warn!(%error, "could not transfer leadership; the other meta nodes will hold an election");
        }
    }

    /// Stops the engines. A standalone server writes a last checkpoint and a backup first.
    pub(super) async fn shutdown(self) -> Result<()> {
        if let Some((compaction, backups)) = &self.compaction {
            compaction.cancel();
            if self.peers.is_none()
                && !matches!(clock::timeout(LAST_BACKUP, backups.finish()).await, Some(Ok(())))
            {
                tracing::warn!(
                    "could not take a last backup; the newest commits are only in the data directory"
                );
            }
        }
        self.system.stop();
        let ended = self.meta.shutdown(LAST_CHECKPOINT).await;
        if let Some(worker) = &self.worker {
            worker.shutdown().await;
        }
        if !self.store.close(CLOSE_WAIT).await {
            tracing::warn!("compaction did not stop in time; its output will be garbage-collected");
        }
        if let Some(progress) = self.progress.as_ref().filter(|_| self.ownership.is_held()) {
            clock::timeout(LAST_PROGRESS, progress.finish()).await;
        }
        ended.map_err(|error| plain(error.context("the last checkpoint failed")))
    }
}
