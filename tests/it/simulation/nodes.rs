//! The nodes of a simulated cluster: what each is, and how it starts.

use super::clients;
use super::history::SimulationHistory;
use super::io_faults::IoFaults;
use super::network::SimulatedTcp;
use eddyline::config::{ClusterConfig, Config};
use eddyline::{Core, Infrastructure};
use eddyline_env::spawn;
use eddyline_objects::ObjectStorage;
use eddyline_protocol::node::NodeRole;
use eddyline_rpc::RpcTransport;
use futures::FutureExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Name and role of each.
pub const NODES: [(&str, NodeRole); 8] = [
    ("meta1", NodeRole::Meta),
    ("meta2", NodeRole::Meta),
    ("meta3", NodeRole::Meta),
    ("compute1", NodeRole::Compute),
    ("compute2", NodeRole::Compute),
    ("compactor1", NodeRole::Compactor),
    ("frontend1", NodeRole::Frontend),
    ("frontend2", NodeRole::Frontend),
];
const PORT: u16 = 4568;

pub fn config(dir: &Path) -> Config {
    let nowhere = ([127, 0, 0, 1], 0).into();
    Config {
        data_dir: dir.to_owned(),
        store_url: "memory://".into(),
        pg_listen: nowhere,
        http_listen: nowhere,
        http_hosts: Vec::new(),
        http_origins: Vec::new(),
        access: Default::default(),
        tls: None,
        root_password: None,
        allow_anybody: false,
        python: "python3".into(),
        session_defaults: Vec::new(),
        parallelism: 3,
        memory_limit_bytes: 512 << 20,
        disk_cache_bytes: 0,
        barrier_interval: Duration::from_millis(100),
        checkpoint_interval: Duration::from_secs(1),
        flush_interval: Duration::from_secs(1),
        backup_interval: Duration::ZERO,
        backup_retention: Duration::ZERO,
        backup_url: None,
        restore_url: None,
        max_clock_skew: Duration::ZERO,
        is_disk_cache_automatic: false,
        read_only: false,
        secret_key: None,
        time_travel_retention: Duration::ZERO,
        error_retention: Duration::from_secs(3600),
        backfill_rows: 64,
        cluster: None,
        restore: None,
        paused: false,
        log: String::new(),
    }
}

/// A node from its start until it is killed. Its disk is `dir`.
pub async fn run(
    name: &'static str,
    role: NodeRole,
    dir: PathBuf,
    objects: ObjectStorage,
    history: Arc<SimulationHistory>,
    faults: Arc<IoFaults>,
) -> turmoil::Result {
    std::fs::create_dir_all(&dir)?;
    let cluster = ClusterConfig {
        roles: vec![role],
        meta: (1..=3).map(|i| format!("meta{i}:{PORT}")).collect(),
        listen: ([0, 0, 0, 0], PORT).into(),
        advertise: format!("{name}:{PORT}"),
        resource_group: None,
        node_timeout: Duration::from_secs(2),
        election_timeout: Duration::from_millis(600),
        force_new_cluster: false,
        tls: None,
    };
    let config = Config { cluster: Some(cluster), ..config(&dir) };
    if old_copy(&dir).exists() {
        let config = Config { data_dir: old_copy(&dir), ..config.clone() };
        let objects = objects.clone();
        let start = async move { start(&config, objects).await.map(drop) };
        let start = start.map(|started| started.expect_err("an old copy was accepted").to_string());
        history
            .note(name, &format!("as a copy: {}", faults.run_process(name, start.boxed()).await));
    }
    loop {
        let exit = faults
            .run_process(
                name,
                serve(name, role, config.clone(), objects.clone(), history.clone()).boxed(),
            )
            .await;
        history.note(name, &format!("exits: {exit}"));
    }
}

/// A node that is restarted first tries this copy of its directory, if there is one.
fn old_copy(dir: &Path) -> PathBuf {
    dir.with_extension("copy")
}

/// Copies the directory of a running member. Returns false if the file system keeps no times of
/// creation, without which a copy of the last seconds is not recognised.
pub fn copy_directory(dir: &Path) -> bool {
    let copy = old_copy(dir);
    let in_use = dir.join("meta/in-use").metadata().and_then(|file| file.created());
    if in_use.is_err() || copy.exists() {
        return false;
    }
    std::fs::create_dir_all(copy.join("meta")).expect("a folder");
    for file in ["node.toml", "meta/raft.redb", "meta/raft.wal", "meta/in-use"] {
        std::fs::copy(dir.join(file), copy.join(file)).expect("a copy");
    }
    true
}

async fn start(config: &Config, objects: ObjectStorage) -> anyhow::Result<Core> {
    let infrastructure = Infrastructure {
        objects,
        transport: RpcTransport::over(Arc::new(SimulatedTcp)),
        garbage_interval: Duration::from_secs(2),
        reader_grace: Duration::from_secs(8),
    };
    Core::start(config, infrastructure).await
}

/// One process; returns why it exits.
async fn serve(
    name: &'static str,
    role: NodeRole,
    config: Config,
    objects: ObjectStorage,
    history: Arc<SimulationHistory>,
) -> String {
    let core = match start(&config, objects).await {
        Ok(core) => core,
        Err(error) => return format!("{error:#}"),
    };
    history.note(name, "runs");
    if role == NodeRole::Frontend {
        // In a task, whose sessions end within the node's runtime.
        let (frontend, history) = (core.frontend().clone(), history.clone());
        spawn::task("clients", async move { clients::run(name, &frontend, &history).await })
            .await
            .expect("the clients find nothing wrong");
    }
    core.halted().await.to_string()
}
