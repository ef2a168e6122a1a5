//! A node: meta, store, worker, sessions and the two ways in, in one process.
//!
//! Start: meta first (it knows the committed version), then the store over that version, then the worker, then meta's loops, then the listeners.
//! Stop: the listeners first, then meta's last checkpoint, then the shards.

use crate::config::Config;
use crate::ownership::Claim;
use crate::system::NodeSystem;
use anyhow::{Context, Result, anyhow};
use eddyline_actors::{CompactionConfig, OpenSink, OpenSource, SourceOpening, Worker, WorkerConfig};
use eddyline_connect::{Redactor, SinkOpening, Vault};
use eddyline_env::{clock, spawn};
use eddyline_objects::Objects;
use eddyline_protocol::control::JobFigures;
use eddyline_raft_meta::{CoordinatorConfig, Meta, MetaConfig};
use eddyline_session::tls::ServerTls;
use eddyline_session::{Frontend, FrontendParts, Limits, MetaCoordinator};
use eddyline_store::{Store, StoreConfig};
use eddyline_types::{NodeId, SqlState};
use std::fs::DirBuilder;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// How long the last checkpoint of a shutdown may take.
const LAST_CHECKPOINT: Duration = Duration::from_secs(30);
/// How long a compaction may take to notice that the node ends.
const CLOSE_WAIT: Duration = Duration::from_secs(10);
/// How long the object store may take to show at start that it works.
const STORE_PROBE: Duration = Duration::from_secs(10);
/// The longest wait of a session for a commit.
pub(crate) const COMMIT_WAIT: Duration = Duration::from_secs(300);
/// How long a start waits for its jobs before it serves without them.
const JOBS_READY: Duration = Duration::from_secs(30);

/// A running node.
pub struct Node {
    config: Config,
    meta: Meta,
    worker: Worker,
    store: Store,
    frontend: Frontend,
    system: Arc<NodeSystem>,
    compaction: CancellationToken,
    claim: Arc<Claim>,
    stop: CancellationToken,
    pgwire: eddyline_pgwire::Server,
    http: eddyline_http::Server,
}

/// Figures of a domain's barriers since the start, for benchmarks.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct BarrierFigures {
    /// Committed checkpoints among the newest barriers.
    pub checkpoints: usize,
    /// 99th percentile of injected to collected, milliseconds.
    pub p99_ms: f64,
}

/// The process's runtime for I/O and everything that is not a shard.
pub fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("eddyline-io")
        // A plan is as deep as its joins are many. Pages that are not touched cost nothing.
        .thread_stack_size(256 << 20)
        .enable_all()
        .build()?;
    spawn::install(runtime.handle().clone());
    Ok(runtime)
}

/// Returns at Ctrl-C or SIGTERM.
pub async fn wait_for_signal() {
    let mut terminate = match tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate()) {
        Ok(signal) => signal,
        Err(error) => {
            tracing::error!(%error, "cannot listen for SIGTERM");
            return;
        }
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
}

/// Opens readers with the secrets that their options name.
pub(crate) fn open_source(vault: &Arc<Vault>, meta: &Meta) -> OpenSource {
    let (vault, meta) = (vault.clone(), meta.clone());
    Arc::new(move |opening: SourceOpening| {
        let spec = vault.reveal(&opening.spec, &meta.catalog().secrets);
        Box::pin(async move {
            let spec = spec?;
            Redactor::new(&opening.spec, &spec).reader(eddyline_connect::open(&spec, opening.index, opening.count, opening.offsets).await)
        })
    })
}

/// Opens writers with the secrets that their options name.
pub(crate) fn open_sink(vault: &Arc<Vault>, meta: &Meta) -> OpenSink {
    let (vault, meta) = (vault.clone(), meta.clone());
    Arc::new(move |opening: SinkOpening| {
        let spec = vault.reveal(&opening.spec, &meta.catalog().secrets);
        Box::pin(async move {
            let spec = spec?;
            Redactor::new(&opening.spec, &spec).writer(eddyline_connect::open_sink(SinkOpening { spec, ..opening }).await)
        })
    })
}

/// Running connectors hear of ALTER .. SET.
pub(crate) async fn tell_options(worker: Worker, meta: Meta) {
    let mut catalog = meta.watch_catalog();
    while catalog.changed().await.is_ok() {
        let now = catalog.borrow_and_update().clone();
        worker.configure(&now);
    }
}

impl Node {
    /// Starts everything; returns when the node answers. The error is one line for the user.
    pub async fn start(config: Config) -> Result<Node> {
        eddyline_env::metrics::install();
        create_data_dir(&config.data_dir)?;
        let mut objects = Objects::open(&config.store_url).map_err(|e| anyhow!("{e}"))?;
        probe(&objects).await?;
        if config.disk_cache_bytes > 0 {
            let opened = objects.with_disk_cache(&config.data_dir.join("cache"), config.disk_cache_bytes).await;
            objects = opened.map_err(|e| anyhow!("{e}"))?;
        }
        let meta = Meta::open(&config.data_dir, meta_config(&config)).await.map_err(|e| anyhow!("{e}"))?;
        let claim =
            Claim::new(&objects, &meta, config.restore.as_deref()).await.map_err(|e| anyhow!("{e}. {}", e.hint().unwrap_or_default()))?;
        let store = Store::open(objects, store_config(&config), meta.version()).await.map_err(|e| anyhow!("{e}"))?;
        // The worker never waits for meta; what is in flight is bounded by the barriers in flight.
        let (events, for_meta) = mpsc::unbounded_channel();
        let arbiters = config.parallelism.min(cores()) as usize;
        let vault = Arc::new(Vault::open(&config.data_dir.join("secret.key")).map_err(|e| anyhow!("{e}"))?);
        let worker_config = WorkerConfig {
            arbiters,
            backfill_rows: config.backfill_rows,
            keeps_past: !config.time_travel_retention.is_zero(),
            // Besides the store's share and that of queries.
            state_bytes: crate::memory::state_share(config.memory_limit_bytes),
            open_source: open_source(&vault, &meta),
            open_sink: open_sink(&vault, &meta),
            ..WorkerConfig::default()
        };
        let worker = Worker::start(worker_config, store.clone(), events).map_err(|e| anyhow!("{e}"))?;
        store.keep_changes(meta.catalog().kept_changes(clock::unix_millis()));
        let compaction = start_compaction(&config, &worker, &meta, claim.clone());
        meta.start(Arc::new(worker.clone()), for_meta, store.clone()).await.map_err(|e| anyhow!("{e}"))?;
        let system = Arc::new(NodeSystem::new(&config, meta.clone(), Some(worker.clone()), store.clone(), None));
        let limits = Limits {
            query_memory_bytes: (config.memory_limit_bytes / 4) as usize,
            client_memory_bytes: (config.memory_limit_bytes / 4) as usize,
            session_defaults: config.session_defaults.clone(),
            access: config.access.clone(),
            ..Limits::default()
        };
        let frontend = Frontend::new(FrontendParts {
            node: NodeId::default(),
            limits,
            coordinator: Arc::new(MetaCoordinator::new(meta.clone(), COMMIT_WAIT)),
            store: store.clone(),
            dml: Arc::new(worker.clone()),
            system: system.clone(),
            vault,
            tls: config.tls.clone().map(ServerTls::load).transpose().map_err(|e| anyhow!("{e}"))?,
        })
        .map_err(|e| anyhow!("{e}"))?;
        frontend.drop_temporary(None);
        let stop = CancellationToken::new();
        spawn::task("connector-options", stop.clone().run_until_cancelled_owned(tell_options(worker.clone(), meta.clone())));
        let memory = crate::memory::watch(worker.clone(), store.clone(), config.memory_limit_bytes);
        spawn::task("memory", stop.clone().run_until_cancelled_owned(memory));
        let errors = crate::retention::limit_errors(store.clone(), meta.clone(), config.error_retention);
        spawn::task("error-retention", stop.clone().run_until_cancelled_owned(errors));
        let followed = crate::retention::keep_changes(store.clone(), meta.clone());
        spawn::task("followed-changes", stop.clone().run_until_cancelled_owned(followed));
        guard(&config, &frontend, &[config.pg_listen, config.http_listen]).await?;
        let pgwire = eddyline_pgwire::serve(&config.pg_listen.to_string(), frontend.clone(), stop.clone().cancelled_owned())
            .await
            .map_err(|e| anyhow!("{e}"))?;
        let http = eddyline_http::serve(config.http_listen, frontend.clone(), &config.http_hosts, &config.http_origins)
            .await
            .map_err(|e| anyhow!("{e}"))?;
        if !meta.wait_ready(JOBS_READY).await {
            tracing::warn!("some jobs do not run yet; see eddy_catalog.jobs");
        }
        Ok(Node { config, meta, worker, store, frontend, system, compaction, claim, stop, pgwire, http })
    }

    /// Returns when nothing can be decided any more (meta's log cannot be written), or may be (the store is another's): the process should end.
    pub async fn halted(&self) -> eddyline_types::Error {
        tokio::select! {
            error = self.meta.wait_halted() => error,
            error = self.claim.wait_refused() => error,
        }
    }

    /// Address of the Postgres wire.
    pub fn pg_address(&self) -> SocketAddr {
        self.pgwire.address()
    }

    /// Address of HTTP.
    pub fn http_address(&self) -> SocketAddr {
        self.http.address()
    }

    /// What all sessions of the node share.
    pub fn frontend(&self) -> &Frontend {
        &self.frontend
    }

    /// Figures by job.
    pub fn figures(&self) -> JobFigures {
        self.worker.figures()
    }

    /// Figures of the newest barriers.
    pub async fn barrier_figures(&self) -> BarrierFigures {
        let barriers = self.meta.barriers().await.unwrap_or_default();
        let mut collect_us: Vec<u64> = barriers.iter().map(|b| b.collect_us).collect();
        collect_us.sort_unstable();
        let at = collect_us.len().saturating_sub(1) * 99 / 100;
        BarrierFigures {
            checkpoints: barriers.iter().filter(|b| b.commit_us.is_some()).count(),
            p99_ms: collect_us.get(at).map_or(0.0, |us| *us as f64 / 1000.0),
        }
    }

    /// Tells where the node is, with a line to paste.
    pub fn greet(&self) {
        let pg = self.pg_address();
        println!("eddyline {} is ready; data in {}", env!("CARGO_PKG_VERSION"), self.config.data_dir.display());
        println!("  Postgres  postgres://root@{pg}/dev");
        println!("  HTTP      {}://{}", self.config.http_scheme(), self.http_address());
        println!("  psql -h {} -p {} -d dev -U root", pg.ip(), pg.port());
    }

    /// Stops listening, makes everything durable and ends all shards. An error: the last checkpoint did not come about (nothing
    /// acknowledged is lost).
    pub async fn shutdown(self) -> Result<()> {
        self.stop.cancel();
        self.frontend.shutdown();
        self.pgwire.join().await;
        self.http.stop().await;
        self.compaction.cancel();
        self.system.stop();
        let last = self.meta.shutdown(LAST_CHECKPOINT).await;
        self.worker.shutdown().await;
        if !self.store.close(CLOSE_WAIT).await {
            tracing::warn!("a compaction did not end in time; its files are garbage that a later start deletes");
        }
        last.map_err(|e| anyhow!("the last checkpoint failed: {e}"))
    }
}

pub(crate) fn cores() -> u32 {
    std::thread::available_parallelism().map_or(1, |n| n.get() as u32)
}

pub(crate) fn meta_config(config: &Config) -> MetaConfig {
    let coordinator = CoordinatorConfig {
        barrier_interval_ms: config.barrier_interval.as_millis() as u64,
        checkpoint_interval_ms: config.checkpoint_interval.as_millis() as u64,
        paused: config.paused,
        ..CoordinatorConfig::default()
    };
    let epochs_tell_time = !config.time_travel_retention.is_zero();
    MetaConfig { coordinator, parallelism: config.parallelism, epochs_tell_time, ..MetaConfig::default() }
}

/// What is in it is for its owner only: a new one can be read by nobody else.
pub(crate) fn create_data_dir(path: &Path) -> Result<()> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.with_context(|| format!("cannot create the data directory {}", path.display()))
}

/// Gives `root` its first password, and refuses to serve other machines while nobody needs one: whoever reaches the server would be its owner.
pub(crate) async fn guard(config: &Config, frontend: &Frontend, addresses: &[SocketAddr]) -> Result<()> {
    // A cluster that comes back needs no decision for that: it knows its users.
    if let Some(password) = config.root_password.as_ref().filter(|_| !frontend.catalog().asks_for_passwords()) {
        frontend.set_first_password(password).await.map_err(|e| anyhow!("root got no password: {e}"))?;
    }
    let Some(open) = addresses.iter().find(|address| !address.ip().is_loopback()) else { return Ok(()) };
    if !frontend.is_open().await {
        return Ok(());
    }
    if config.allow_anybody {
        tracing::warn!("whoever reaches {open} may read and change everything: nobody needs a password");
        return Ok(());
    }
    Err(anyhow!(
        "{open} can be reached from other machines, and nobody needs a password: give root one with EDDYLINE_ROOT_PASSWORD=..., or say --allow-anybody"
    ))
}

/// Refuses a store that says no. One that does not answer may come back: the node starts, and its jobs wait for it.
pub(crate) async fn probe(objects: &Objects) -> Result<()> {
    match clock::timeout(STORE_PROBE, objects.probe()).await {
        Some(Ok(())) => Ok(()),
        Some(Err(error)) if ![SqlState::IO_ERROR, SqlState::DISK_FULL, SqlState::CANNOT_CONNECT_NOW].contains(&error.sqlstate()) => {
            Err(anyhow!("the object store cannot be used: {error}"))
        }
        Some(Err(error)) => {
            tracing::warn!(%error, "the object store takes nothing at the moment; jobs wait for it");
            Ok(())
        }
        None => {
            tracing::warn!("the object store does not answer within {STORE_PROBE:?}; jobs wait for it");
            Ok(())
        }
    }
}

/// Shares of the memory limit: an eighth each for the block cache and the shared buffer.
fn store_config(config: &Config) -> StoreConfig {
    let part = (config.memory_limit_bytes / 8) as usize;
    // No other node writes here, and this one knows what it has not committed: dead files need not grow old.
    StoreConfig { block_cache_bytes: part, shared_buffer_bytes: part, garbage_age_ms: 20_000, ..StoreConfig::default() }
}

fn start_compaction(config: &Config, worker: &Worker, meta: &Meta, claim: Arc<Claim>) -> CancellationToken {
    let meta = meta.clone();
    let commit = Arc::new(move |turn, delta| -> futures::future::BoxFuture<'static, _> {
        let meta = meta.clone();
        Box::pin(async move { meta.commit_compaction(turn, delta).await })
    });
    worker.start_compaction(compaction_config(config), commit, claim)
}

pub(crate) fn compaction_config(config: &Config) -> CompactionConfig {
    let retention = Some(config.time_travel_retention).filter(|r| !r.is_zero());
    CompactionConfig { retention, ..CompactionConfig::default() }
}

/// Milliseconds since the Unix epoch.
pub(crate) fn started_ms() -> u64 {
    clock::unix_millis()
}
