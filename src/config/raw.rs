//! Settings as the user wrote them: their defaults, and their validation into a `Config`.

use super::units::{address, duration, number, size, time};
use super::{ClusterConfig, Config, ConfigError, TlsFiles, machine};
use eddyline_connect::access::AccessPolicy;
use eddyline_login::tls::ClientTls;
use eddyline_protocol::node::NodeRole;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

/// The value of a setting that follows from the others.
pub(super) const AUTO: &str = "auto";

/// Merged settings before validation.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawSettings {
    data_dir: String,
    store_url: String,
    pg_listen: String,
    http_listen: String,
    http_hosts: String,
    http_origins: String,
    file_roots: String,
    store_endpoints: String,
    cloud_identity: bool,
    python: String,
    session_defaults: String,
    parallelism: Number,
    memory_limit: Number,
    disk_cache: Number,
    barrier_interval: String,
    checkpoint_interval: String,
    flush_interval: String,
    backup_interval: String,
    backup_retention: String,
    backup_url: String,
    max_clock_skew: String,
    time_travel_retention: String,
    error_retention: String,
    backfill_rows: Number,
    roles: String,
    meta: String,
    listen: String,
    advertise: String,
    resource_group: String,
    node_timeout: String,
    election_timeout: String,
    cluster_cert: String,
    cluster_key: String,
    cluster_ca: String,
    tls_cert: String,
    tls_key: String,
    tls_client_ca: String,
    root_password: String,
    secret_key: String,
    allow_anybody: bool,
    restore: String,
    restore_url: String,
    force_new_cluster: bool,
    read_only: bool,
    paused: bool,
    log: String,
}

/// A number, or a text that holds one: files may write either.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged, expecting = "expected a whole number that is not negative")]
enum Number {
    Plain(u64),
    Text(String),
}

impl Number {
    fn text(&self) -> String {
        match self {
            Number::Plain(n) => n.to_string(),
            Number::Text(text) => text.clone(),
        }
    }
}

/// Reads a literal password, or the first line of `@FILE`.
fn password(name: &str, text: &str) -> Result<Option<String>, ConfigError> {
    let found = match text.strip_prefix('@') {
        None => text.to_owned(),
        Some(file) => {
            let read = std::fs::read_to_string(file)
                .map_err(|e| ConfigError(format!("{name} cannot be read from {file}: {e}")))?;
            let line = read.lines().next().unwrap_or_default().to_owned();
            if line.is_empty() {
                return Err(ConfigError(format!("{name}: the first line of {file} is empty")));
            }
            line
        }
    };
    Ok(Some(found).filter(|password| !password.is_empty()))
}

fn secret_key(text: &str) -> Result<Vec<u8>, ConfigError> {
    let digits = text
        .trim_start_matches('\u{feff}')
        .trim()
        .chars()
        .map(|digit| digit.to_digit(16))
        .collect::<Option<Vec<u32>>>();
    let wrong = || {
        ConfigError(
            "secret_key must be 64 hexadecimal digits, as `openssl rand -hex 32` prints them"
                .into(),
        )
    };
    Ok(digits
        .filter(|digits| digits.len() == 64)
        .ok_or_else(wrong)?
        .chunks(2)
        .map(|pair| (pair[0] * 16 + pair[1]) as u8)
        .collect())
}

fn or_auto<'a>(value: &'a str, automatic: &'a str) -> &'a str {
    if value == AUTO { automatic } else { value }
}

pub(super) fn defaults() -> RawSettings {
    let cores = std::thread::available_parallelism().map_or(1, |n| n.get() as u64);
    RawSettings {
        data_dir: "./eddyline-data".into(),
        store_url: String::new(),
        pg_listen: "127.0.0.1:4566".into(),
        http_listen: "127.0.0.1:4567".into(),
        http_hosts: String::new(),
        http_origins: String::new(),
        file_roots: String::new(),
        store_endpoints: String::new(),
        cloud_identity: false,
        python: "python3".into(),
        session_defaults: String::new(),
        parallelism: Number::Plain(cores),
        memory_limit: Number::Plain(machine::memory_bytes("/".as_ref()) / 2),
        disk_cache: Number::Text(AUTO.into()),
        barrier_interval: "100ms".into(),
        checkpoint_interval: "1s".into(),
        flush_interval: "5s".into(),
        backup_interval: AUTO.into(),
        backup_retention: AUTO.into(),
        backup_url: String::new(),
        max_clock_skew: "5min".into(),
        time_travel_retention: "0s".into(),
        error_retention: "30d".into(),
        backfill_rows: Number::Plain(16_384),
        roles: String::new(),
        meta: String::new(),
        listen: "127.0.0.1:4568".into(),
        advertise: String::new(),
        resource_group: String::new(),
        node_timeout: AUTO.into(),
        election_timeout: "750ms".into(),
        cluster_cert: String::new(),
        cluster_key: String::new(),
        cluster_ca: String::new(),
        tls_cert: String::new(),
        tls_key: String::new(),
        tls_client_ca: String::new(),
        root_password: String::new(),
        secret_key: String::new(),
        allow_anybody: false,
        restore: String::new(),
        restore_url: String::new(),
        force_new_cluster: false,
        read_only: false,
        paused: false,
        log: "info".into(),
    }
}

fn list(text: &str) -> Vec<String> {
    text.split(',').map(|t| t.trim().to_owned()).filter(|t| !t.is_empty()).collect()
}

/// Parses `name=value;name=value`. The session layer validates the names.
fn session_defaults(text: &str) -> Result<Vec<(String, String)>, ConfigError> {
    let settings = text.split(';').map(str::trim).filter(|s| !s.is_empty());
    let pair = |setting: &str| match setting.split_once('=') {
        Some((name, value)) => Ok((name.trim().to_owned(), value.trim().to_owned())),
        None => Err(ConfigError(format!(
            "session_defaults must have the form statement_timeout=1min;lock_timeout=10s, not \
             {setting}"
        ))),
    };
    settings.map(pair).collect()
}

impl RawSettings {
    pub(super) fn resolve(&self) -> Result<Config, ConfigError> {
        let (parallelism, memory_limit_bytes, backfill_rows) = self.sizes()?;
        let cluster = self.cluster()?;
        self.check_combinations(cluster.as_ref())?;
        let data_dir = PathBuf::from(&self.data_dir);
        let store_url = match self.store_url.as_str() {
            "" => data_dir.join("store").display().to_string(),
            url => url.to_owned(),
        };
        let (backup_interval, backup_retention) = self.backup_times(&store_url)?;
        Ok(Config {
            store_url,
            data_dir,
            pg_listen: address("pg_listen", &self.pg_listen)?,
            http_listen: address("http_listen", &self.http_listen)?,
            http_hosts: list(&self.http_hosts),
            http_origins: list(&self.http_origins),
            access: AccessPolicy {
                file_roots: list(&self.file_roots).into_iter().map(PathBuf::from).collect(),
                store_endpoints: list(&self.store_endpoints),
                cloud_identity: self.cloud_identity,
                is_for_superuser: false,
            },
            tls: self.client_tls()?,
            root_password: password("root_password", &self.root_password)?,
            secret_key: password("secret_key", &self.secret_key)?
                .as_deref()
                .map(secret_key)
                .transpose()?,
            allow_anybody: self.allow_anybody,
            python: self.python.clone(),
            session_defaults: session_defaults(&self.session_defaults)?,
            parallelism: parallelism as u32,
            memory_limit_bytes,
            disk_cache_bytes: size("disk_cache", or_auto(&self.disk_cache.text(), "0"))?,
            is_disk_cache_automatic: self.disk_cache.text() == AUTO,
            barrier_interval: time("barrier_interval", &self.barrier_interval)?,
            checkpoint_interval: time("checkpoint_interval", &self.checkpoint_interval)?,
            flush_interval: duration("flush_interval", &self.flush_interval)?,
            backup_interval,
            backup_retention,
            backup_url: (!self.backup_url.is_empty()).then(|| self.backup_url.clone()),
            restore_url: (!self.restore_url.is_empty()).then(|| self.restore_url.clone()),
            max_clock_skew: duration("max_clock_skew", &self.max_clock_skew)?,
            time_travel_retention: duration("time_travel_retention", &self.time_travel_retention)?,
            error_retention: duration("error_retention", &self.error_retention)?,
            backfill_rows: backfill_rows as usize,
            cluster,
            restore: (!self.restore.is_empty()).then(|| self.restore.clone()),
            read_only: self.read_only,
            paused: self.paused,
            log: self.log.clone(),
        })
    }

    /// The parallelism, the memory limit and the rows of a backfill batch.
    fn sizes(&self) -> Result<(u64, u64, u64), ConfigError> {
        let parallelism = number("parallelism", &self.parallelism.text())?;
        if !(1..=256).contains(&parallelism) {
            return Err(ConfigError(format!(
                "parallelism must be between 1 and 256, not {parallelism}"
            )));
        }
        let memory_limit_bytes = size("memory_limit", &self.memory_limit.text())?;
        if memory_limit_bytes < 64 << 20 {
            return Err(ConfigError("memory_limit must be at least 64MiB".into()));
        }
        let backfill_rows = number("backfill_rows", &self.backfill_rows.text())?;
        if !(1..=1 << 20).contains(&backfill_rows) {
            return Err(ConfigError(format!(
                "backfill_rows must be between 1 and {}, not {backfill_rows}",
                1 << 20
            )));
        }
        Ok((parallelism, memory_limit_bytes, backfill_rows))
    }

    fn check_combinations(&self, cluster: Option<&ClusterConfig>) -> Result<(), ConfigError> {
        let is_meta = cluster.is_some_and(|cluster| cluster.roles.contains(&NodeRole::Meta));
        let restores = !self.restore.is_empty();
        let message = if cluster.is_some() && self.store_url.is_empty() {
            "a cluster node needs store_url: the object store that all nodes share"
        } else if self.read_only && (!restores || cluster.is_some()) {
            "read_only needs restore, and a standalone server; that can also open the backup of a cluster"
        } else if self.force_new_cluster && (restores || !is_meta) {
            "force_new_cluster is for a node with the meta role, and without restore"
        } else if !self.restore_url.is_empty() && (!restores || self.read_only) {
            "restore_url needs restore; to open a copy read-only, give it as store_url"
        } else if !self.restore_url.is_empty() && self.restore_url == self.backup_url {
            "a database that is restored into another store needs a backup_url of its own"
        } else if !self.backup_url.is_empty() && self.backup_url == self.store_url {
            "backup_url must be another object store than store_url"
        } else {
            return Ok(());
        };
        Err(ConfigError(message.into()))
    }

    /// The interval and the retention. A backup that is lost with the data directory is of no use.
    /// In a directory, retained files could fill the disk.
    fn backup_times(&self, store_url: &str) -> Result<(Duration, Duration), ConfigError> {
        let is_local = self.store_url.is_empty() || store_url.starts_with("memory:");
        let interval = if is_local && self.backup_url.is_empty() { "0s" } else { "10s" };
        let retention =
            if eddyline_objects::CloudService::of(store_url).is_some() { "1h" } else { "0s" };
        Ok((
            duration("backup_interval", or_auto(&self.backup_interval, interval))?,
            duration("backup_retention", or_auto(&self.backup_retention, retention))?,
        ))
    }

    fn cluster(&self) -> Result<Option<ClusterConfig>, ConfigError> {
        self.timeouts()?;
        let roles = list(&self.roles);
        let meta = list(&self.meta);
        if roles.is_empty() && meta.is_empty() {
            return Ok(None);
        }
        if roles.is_empty() {
            return Err(ConfigError("roles must be set when meta is set".into()));
        }
        if meta.is_empty() {
            return Err(ConfigError(
                "a cluster node needs meta: the addresses of the meta nodes, e.g. \
                 a:4568,b:4568,c:4568"
                    .into(),
            ));
        }
        let roles =
            roles.iter().map(|r| r.parse().map_err(ConfigError)).collect::<Result<_, _>>()?;
        let advertise =
            if self.advertise.is_empty() { self.listen.clone() } else { self.advertise.clone() };
        let (node_timeout, election_timeout) = self.timeouts()?;
        Ok(Some(ClusterConfig {
            roles,
            meta,
            resource_group: Some(self.resource_group.clone()).filter(|name| {
                !name.is_empty() && name != eddyline_protocol::resource_group::DEFAULT_GROUP
            }),
            node_timeout,
            election_timeout,
            force_new_cluster: self.force_new_cluster,
            listen: address("listen", &self.listen)?,
            advertise,
            tls: self.tls_files()?,
        }))
    }

    /// The node timeout and the election timeout.
    fn timeouts(&self) -> Result<(Duration, Duration), ConfigError> {
        // Unoptimised code can keep a busy node from sending for seconds.
        let automatic = if cfg!(debug_assertions) { "10s" } else { "5s" };
        let node = time("node_timeout", or_auto(&self.node_timeout, automatic))?;
        let election = time("election_timeout", &self.election_timeout)?;
        if !(Duration::from_secs(1)..=Duration::from_secs(3600)).contains(&node) {
            return Err(ConfigError("node_timeout must be between 1s and 1h".into()));
        }
        if !(Duration::from_millis(300)..=node).contains(&election) {
            return Err(ConfigError(
                "election_timeout must be between 300ms and node_timeout".into(),
            ));
        }
        Ok((node, election))
    }

    fn client_tls(&self) -> Result<Option<ClientTls>, ConfigError> {
        let file = |text: &String| (!text.is_empty()).then(|| PathBuf::from(text));
        match (file(&self.tls_cert), file(&self.tls_key), file(&self.tls_client_ca)) {
            (None, None, None) => Ok(None),
            (Some(certificate), Some(key), authority) => {
                Ok(Some(ClientTls { certificate, key, authority }))
            }
            _ => Err(ConfigError("TLS with clients needs both tls_cert and tls_key".into())),
        }
    }

    fn tls_files(&self) -> Result<Option<TlsFiles>, ConfigError> {
        let files = [&self.cluster_cert, &self.cluster_key, &self.cluster_ca];
        if files.iter().all(|f| f.is_empty()) {
            return Ok(None);
        }
        if files.iter().any(|f| f.is_empty()) {
            return Err(ConfigError(
                "TLS between nodes needs all of cluster_cert, cluster_key and cluster_ca".into(),
            ));
        }
        let [certificate, key, authority] = files.map(PathBuf::from);
        Ok(Some(TlsFiles { certificate, key, authority }))
    }
}
