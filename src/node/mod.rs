//! A node: one process with some or all of the roles. A standalone server has all of them and no
//! peers.
//!
//! This file adds the listeners to [`Core`], which assembles the engines. Reading order: `core`;
//! `preflight`, `startup`, `identity`, `ownership` and `progress` (who owns the data directory and
//! the object store); `restore`, `survivor` and `migration`; `compactor`, `backups` and `damage`;
//! `services`, `dml_router`, `locks`, `store_service` and `stats` (calls between nodes);
//! `connectors`, `memory`, `retention` and `system` (background tasks).

mod abandoned_writes;
mod backups;
mod compactor;
mod connector_options;
mod connectors;
mod core;
mod damage;
mod dml_router;
mod identity;
mod locks;
mod memory;
mod memory_pressure;
mod migration;
mod outage;
mod ownership;
mod preflight;
mod progress;
mod restore;
mod retention;
mod services;
mod startup;
mod stats;
mod store_service;
mod survivor;
mod system;

pub use self::core::{Core, Infrastructure};

use crate::config::Config;
use anyhow::{Context, Result, anyhow};
use eddyline_actors::StreamWorker;
use eddyline_env::{clock, spawn};
use eddyline_ledger::{MemoryLedger, MemoryPlan};
use eddyline_objects::ObjectStorage;
use eddyline_protocol::control::StatsByJob;
use eddyline_protocol::node::NodeRole;
use eddyline_rpc::{ClusterTls, RpcTransport};
use eddyline_session::Frontend;
use std::fs::DirBuilder;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

/// The longest wait of a session for a commit.
const COMMIT_WAIT: Duration = Duration::from_secs(300);
/// How long startup waits for jobs to recover before it accepts clients.
const JOBS_READY: Duration = Duration::from_secs(30);
const METRICS_UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// A running node.
pub struct Node {
    config: Config,
    core: Core,
    /// Only frontends have one.
    pgwire: Option<eddyline_pgwire::PgwireServer>,
    http: eddyline_http::RestServer,
}

/// Statistics of recent barriers, for benchmarks.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct BarrierFigures {
    /// Committed checkpoints among the newest barriers.
    pub checkpoints: usize,
    /// Barrier latency from injection to collection, p99.
    pub p99_ms: f64,
}

/// The process's runtime for I/O and everything that is not a shard.
pub fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("eddyline-io")
        // Plans are walked recursively, and their depth grows with the number of joins.
        .thread_stack_size(spawn::DEEP_STACK_BYTES)
        .enable_all()
        .build()?;
    spawn::install(runtime.handle().clone());
    eddyline_env::watchdog::start(runtime.handle().clone())?;
    Ok(runtime)
}

/// Returns at Ctrl-C or SIGTERM.
pub async fn wait_for_signal() {
    let mut terminate =
        match tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate()) {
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

impl Node {
    /// Starts the node and returns once it accepts requests. The error is one line for the user.
    pub async fn start(config: Config) -> Result<Node> {
        eddyline_env::metrics::install();
        eddyline_session::budget::set_process_limit(config.memory_limit_bytes as usize);
        MemoryLedger::global().set_plan(MemoryPlan::new(config.memory_limit_bytes));
        eddyline_udf::set_python_interpreter(&config.python);
        create_data_dir(&config.data_dir)?;
        let core = Box::pin(start_core(&config)).await?;
        let pressure = memory_pressure::watch(core.store.clone(), core.meta.clone());
        spawn::task("memory-pressure", core.stop.clone().run_until_cancelled_owned(pressure));
        let meta = core.meta.clone();
        let stop = core.stop.clone();
        spawn::task("metrics-upkeep", async move {
            while clock::timeout(METRICS_UPKEEP_INTERVAL, stop.cancelled()).await.is_none() {
                let catalog = meta.catalog();
                eddyline_env::metrics::run_upkeep(|job| {
                    catalog.jobs.contains_key(&eddyline_types::JobId(job))
                });
            }
        });
        let pg_listen = core.roles.contains(&NodeRole::Frontend).then_some(config.pg_listen);
        require_authentication(
            &config,
            core.frontend(),
            &pg_listen.into_iter().chain([config.http_listen]).collect::<Vec<_>>(),
        )
        .await?;
        let mut pgwire = None;
        if let Some(address) = pg_listen {
            spawn::task(
                "health-monitor",
                core.stop
                    .clone()
                    .run_until_cancelled_owned(core.frontend().clone().run_health_monitor()),
            );
            let stopped = Box::pin(core.stop.clone().cancelled_owned());
            pgwire = Some(
                eddyline_pgwire::serve(&address.to_string(), core.frontend().clone(), stopped)
                    .await
                    .map_err(plain)?,
            );
        }
        let http = eddyline_http::serve(
            config.http_listen,
            core.frontend().clone(),
            &config.http_hosts,
            &config.http_origins,
        )
        .await
        .map_err(plain)?;
        if !core.meta.wait_ready(JOBS_READY).await {
            tracing::warn!("some jobs are not running yet; see eddy_catalog.jobs");
        }
        Ok(Node { config, core, pgwire, http })
    }

    /// Returns when the process must exit: the meta log cannot be written, or another server has
    /// taken over the object store.
    pub async fn halted(&self) -> eddyline_types::Error {
        self.core.halted().await
    }

    /// The bound Postgres address, or the configured one if the node is not a frontend.
    pub fn pg_address(&self) -> SocketAddr {
        self.pgwire.as_ref().map_or(self.config.pg_listen, eddyline_pgwire::PgwireServer::address)
    }

    /// The bound HTTP address.
    pub fn http_address(&self) -> SocketAddr {
        self.http.address()
    }

    /// What all sessions of the node share.
    pub fn frontend(&self) -> &Frontend {
        self.core.frontend()
    }

    /// Statistics by job.
    pub fn figures(&self) -> StatsByJob {
        self.core.worker.as_ref().map(StreamWorker::stats).unwrap_or_default()
    }

    /// The memory that operator state takes.
    pub fn state_bytes(&self) -> u64 {
        self.core.worker.as_ref().map_or(0, |worker| worker.state_memory().held())
    }

    /// Statistics of recent barriers.
    pub async fn barrier_figures(&self) -> BarrierFigures {
        let barriers = self.core.meta.barriers().await.unwrap_or_default();
        let mut collect_us: Vec<u64> = barriers.iter().map(|b| b.collect_us).collect();
        collect_us.sort_unstable();
        let at = collect_us.len().saturating_sub(1) * 99 / 100;
        BarrierFigures {
            checkpoints: barriers.iter().filter(|b| b.commit_us.is_some()).count(),
            p99_ms: collect_us.get(at).map_or(0.0, |us| *us as f64 / 1000.0),
        }
    }

    /// Prints the startup banner with the node's addresses.
    pub fn greet(&self) {
        crate::build_profile::warn_if_unoptimised();
        let (pg, is_alone) = (self.pg_address(), self.config.cluster.is_none());
        let roles: Vec<String> = self.core.roles.iter().map(ToString::to_string).collect();
        let node = if is_alone {
            String::new()
        } else {
            format!(" node {} ({})", self.core.node, roles.join(", "))
        };
        println!(
            "eddyline {}{node} is ready; data in {}",
            env!("CARGO_PKG_VERSION"),
            self.config.data_dir.display()
        );
        if let Some(millis) = self.core.restored_to_ms {
            println!("  Restored  the commits up to {}", preflight::utc(millis));
        }
        if self.pgwire.is_some() {
            println!("  Postgres  postgres://root@{pg}/dev");
        }
        println!("  HTTP      {}://{}", self.config.http_scheme(), self.http_address());
        if is_alone {
            println!("  psql -h {} -p {} -d dev -U root", pg.ip(), pg.port());
        }
    }

    /// Stops listening, writes a last checkpoint and stops all shards. An error means that the
    /// checkpoint failed; no acknowledged write is lost.
    pub async fn shutdown(self) -> Result<()> {
        self.core.hand_over().await;
        self.core.stop.cancel();
        self.core.frontend().shutdown();
        if let Some(pgwire) = self.pgwire {
            pgwire.join().await;
        }
        self.http.stop().await;
        self.core.shutdown().await
    }
}

/// Nothing is written to the object store before the checks have passed.
async fn start_core(config: &Config) -> Result<Core> {
    let tls = config.cluster.as_ref().and_then(|cluster| cluster.tls.as_ref());
    let tls = tls.map(|files| ClusterTls::load(&files.certificate, &files.key, &files.authority));
    let transport = RpcTransport::tcp(tls.transpose().map_err(plain)?);
    eddyline_objects::raise_open_file_limit();
    let mut objects = ObjectStorage::open_to_read(&config.store_url).map_err(plain)?;
    if !config.read_only {
        preflight::check(config, &objects, &transport).await.map_err(plain)?;
        objects = ObjectStorage::open(&config.store_url).map_err(plain)?;
        outage::probe(&objects).await?;
    }
    if config.restore.is_some() || config.cluster.as_ref().is_some_and(|c| c.force_new_cluster) {
        restore::check_ports(config)?;
    }
    Core::start_checked(config, Infrastructure::new(objects, transport)).await
}

/// An error as one line for the user.
fn plain(error: eddyline_types::Error) -> anyhow::Error {
    match error.hint() {
        Some(hint) => anyhow!("{error}. {hint}"),
        None => anyhow!("{error}"),
    }
}

/// A new data directory is accessible only to its owner.
fn create_data_dir(path: &Path) -> Result<()> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.with_context(|| format!("cannot create the data directory {}", path.display()))
}

/// Sets the initial password of `root`, and rejects non-loopback listeners without authentication,
/// where every client would be a superuser.
async fn require_authentication(
    config: &Config,
    frontend: &Frontend,
    addresses: &[SocketAddr],
) -> Result<()> {
    // A restarted cluster already has its users, and needs no Raft write here.
    if let Some(password) =
        config.root_password.as_ref().filter(|_| !frontend.catalog().requires_authentication())
    {
        frontend
            .set_first_password(password)
            .await
            .map_err(|e| anyhow!("could not set the password of root: {e}"))?;
    }
    let Some(open) = addresses.iter().find(|address| !address.ip().is_loopback()) else {
        return Ok(());
    };
    if !frontend.is_open().await {
        return Ok(());
    }
    if config.allow_anybody {
        tracing::warn!(
            "authentication is disabled: any client that reaches {open} has full access"
        );
        return Ok(());
    }
    Err(anyhow!(
        "{open} can be reached from other machines without authentication: set \
         EDDYLINE_ROOT_PASSWORD, or pass --allow-anybody"
    ))
}
