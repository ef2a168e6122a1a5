//! Server settings. Precedence: flag, `EDDYLINE_*` variable, file, default.
//!
//! An unknown key in the file, an invalid value or an unreadable file is a one-line error. Other
//! modules see only parsed and validated values.

mod environment;
mod machine;
mod raw;
mod units;

pub use environment::unknown_variables;

use clap::Args;
use eddyline_connect::access::AccessPolicy;
use eddyline_login::tls::ClientTls;
use eddyline_protocol::node::NodeRole;
use figment::providers::{Format, Serialized};
use figment::{Figment, Profile};
use raw::{RawSettings, defaults};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Their values appear in no output and no error.
const SECRET_SETTINGS: [&str; 2] = ["root_password", "secret_key"];

/// Flags of every subcommand that starts a server.
#[derive(Args, Clone, Debug, Default, Serialize)]
pub struct Flags {
    /// Directory for the meta log and, by default, the object store [default: ./eddyline-data]
    #[arg(long, value_name = "DIR")]
    #[serde(skip_serializing_if = "Option::is_none")]
    data_dir: Option<String>,
    /// Object store for state: a path, memory://, s3://bucket/prefix?region=...,
    /// azblob://container/prefix?account_name=... or gcs://bucket/prefix [default: `store` in the
    /// data directory]
    #[arg(long, value_name = "URL")]
    #[serde(skip_serializing_if = "Option::is_none")]
    store_url: Option<String>,
    /// Listen address for the Postgres wire protocol [default: 127.0.0.1:4566]
    #[arg(long, value_name = "ADDRESS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pg_listen: Option<String>,
    /// Listen address for HTTP: REST, console, metrics and health checks [default: 127.0.0.1:4567]
    #[arg(long, value_name = "ADDRESS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    http_listen: Option<String>,
    /// Allowed Host header names, comma-separated; IP addresses and names without a dot are always
    /// allowed
    #[arg(long, value_name = "NAMES")]
    #[serde(skip_serializing_if = "Option::is_none")]
    http_hosts: Option<String>,
    /// Allowed CORS origins (scheme and host), comma-separated
    #[arg(long, value_name = "ORIGINS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    http_origins: Option<String>,
    /// Directories that file sources may read, comma-separated [default: all except system and
    /// hidden ones]
    #[arg(long, value_name = "DIRS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    file_roots: Option<String>,
    /// Object store endpoints that connectors of non-superusers may use besides those of Amazon,
    /// Azure and Google, comma-separated
    #[arg(long, value_name = "URLS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    store_endpoints: Option<String>,
    /// Let connectors of superusers reach object stores with the machine's own credentials
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    cloud_identity: bool,
    /// The interpreter of Python functions; its environment must have pyarrow
    #[arg(long, value_name = "PROGRAM")]
    #[serde(skip_serializing_if = "Option::is_none")]
    python: Option<String>,
    /// Default session variables, separated by semicolons, e.g.
    /// "statement_timeout=1min;lock_timeout=10s"
    #[arg(long, value_name = "SETTINGS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    session_defaults: Option<String>,
    /// Shards per parallel fragment [default: the number of cores]
    #[arg(long, value_name = "N")]
    #[serde(skip_serializing_if = "Option::is_none")]
    parallelism: Option<String>,
    /// Memory for state, buffers and caches, e.g. 8GiB [default: half of the machine's or
    /// container's memory]
    #[arg(long, value_name = "SIZE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    memory_limit: Option<String>,
    /// Size of the local cache for a remote object store, e.g. 50GiB; 0 disables it [default: auto,
    /// half of the free space]
    #[arg(long, value_name = "SIZE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    disk_cache: Option<String>,
    /// Interval at which streaming results become visible [default: 100ms]
    #[arg(long, value_name = "TIME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    barrier_interval: Option<String>,
    /// Interval at which streaming state becomes durable [default: 1s]
    #[arg(long, value_name = "TIME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    checkpoint_interval: Option<String>,
    /// How long rows of small commits stay in the meta log before they are flushed to the object
    /// store [default: 5s]
    #[arg(long, value_name = "TIME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    flush_interval: Option<String>,
    /// Interval between automatic backups to the object store; 0s takes none [default: auto, 10s if
    /// --store-url is set]
    #[arg(long, value_name = "TIME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    backup_interval: Option<String>,
    /// How far back automatic backups can restore; 0s keeps only the newest [default: auto, 1h for
    /// a remote store and 0s for a directory]
    #[arg(long, value_name = "TIME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    backup_retention: Option<String>,
    /// A second object store that gets a copy of the backups with their files [default: none]
    #[arg(long, value_name = "URL")]
    #[serde(skip_serializing_if = "Option::is_none")]
    backup_url: Option<String>,
    /// History kept for FOR SYSTEM_TIME AS OF, e.g. 1h; 0s disables time travel [default: 0s]
    #[arg(long, value_name = "TIME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    time_travel_retention: Option<String>,
    /// Minimum retention of records in eddy_catalog.errors [default: 30d]
    #[arg(long, value_name = "TIME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    error_retention: Option<String>,
    /// Rows per backfill batch; smaller batches delay running views less [default: 16384]
    #[arg(long, value_name = "N")]
    #[serde(skip_serializing_if = "Option::is_none")]
    backfill_rows: Option<String>,
    /// Cluster roles of this process, comma-separated: meta, compute, compactor, frontend [default:
    /// standalone]
    #[arg(long, value_name = "ROLES")]
    #[serde(skip_serializing_if = "Option::is_none")]
    roles: Option<String>,
    /// Addresses of the meta nodes, comma-separated; the first one bootstraps the cluster
    #[arg(long, value_name = "ADDRESSES")]
    #[serde(skip_serializing_if = "Option::is_none")]
    meta: Option<String>,
    /// Listen address for traffic between nodes [default: 127.0.0.1:4568]
    #[arg(long, value_name = "ADDRESS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    listen: Option<String>,
    /// Address at which other nodes reach this one [default: the listen address]
    #[arg(long, value_name = "ADDRESS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    advertise: Option<String>,
    /// The resource group whose jobs this compute node runs [default: none]
    #[arg(long, value_name = "NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    resource_group: Option<String>,
    /// Silence after which another node counts as lost [default: auto, 5s]
    #[arg(long, value_name = "TIME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    node_timeout: Option<String>,
    /// How soon a meta leader that has stopped is replaced; also the longest wait for a Raft
    /// append [default: 750ms]
    #[arg(long, value_name = "TIME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    election_timeout: Option<String>,
    /// A node does not start if its clock is further behind its meta log, or further from the
    /// clocks of the meta nodes; 0s turns the check off [default: 5min]
    #[arg(long, value_name = "TIME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_clock_skew: Option<String>,
    /// Certificate (PEM) for mutual TLS between nodes; set it on all nodes or none
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_cert: Option<String>,
    /// Private key (PEM) of the node certificate
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_key: Option<String>,
    /// CA certificate (PEM) that signed the node certificates
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_ca: Option<String>,
    /// Server certificate chain (PEM); switches HTTP to HTTPS and enables TLS for Postgres clients
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    tls_cert: Option<String>,
    /// Private key (PEM) of the server certificate
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    tls_key: Option<String>,
    /// CA certificate (PEM); requires TLS and a client certificate signed by it
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    tls_client_ca: Option<String>,
    /// Initial password of root, used only if it has none; @FILE reads the first line of a file
    #[arg(long, value_name = "PASSWORD")]
    #[serde(skip_serializing_if = "Option::is_none")]
    root_password: Option<String>,
    /// Key that encrypts secrets, as 64 hexadecimal digits or @FILE [default: generated, in the
    /// data directory]
    #[arg(long, value_name = "KEY")]
    #[serde(skip_serializing_if = "Option::is_none")]
    secret_key: Option<String>,
    /// Allow listening on non-loopback addresses without authentication
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    allow_anybody: bool,
    /// Restore a backup (a name, "latest" or a time such as 2026-03-01T12:00:00Z) into an empty
    /// data directory; stop the old database first
    #[arg(long, value_name = "BACKUP")]
    #[serde(skip_serializing_if = "Option::is_none")]
    restore: Option<String>,
    /// With --restore into an empty store: the --backup-url that has the backup
    #[arg(long, value_name = "URL")]
    #[serde(skip_serializing_if = "Option::is_none")]
    restore_url: Option<String>,
    /// Found a new cluster from this meta node's log, after the majority was lost for good
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    force_new_cluster: bool,
    /// With --restore: serve the backup read-only, beside the running database
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    read_only: bool,
    /// Start with all sources paused
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    paused: bool,
    /// Log level (error, warn, info, debug, trace) or a filter such as eddyline_store=debug
    /// [default: info]
    #[arg(long, value_name = "FILTER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    log: Option<String>,
    /// Settings file (TOML) with the same names, in snake case
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    config: Option<PathBuf>,
}

/// Validated settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Meta log, lock, and the store unless `store_url` is elsewhere.
    pub data_dir: PathBuf,
    /// Object store of the state.
    pub store_url: String,
    /// Listen address for the Postgres wire protocol.
    pub pg_listen: SocketAddr,
    /// Listen address for HTTP.
    pub http_listen: SocketAddr,
    /// Allowed Host header names.
    pub http_hosts: Vec<String>,
    /// Allowed CORS origins.
    pub http_origins: Vec<String>,
    /// Files, endpoints and credentials that sources may use.
    pub access: AccessPolicy,
    /// TLS for clients; `None` disables it.
    pub tls: Option<ClientTls>,
    /// Initial password of root, used only if it has none.
    pub root_password: Option<String>,
    /// The key that encrypts secrets; `None`: a generated one.
    pub secret_key: Option<Vec<u8>>,
    /// Allows non-loopback listeners without authentication.
    pub allow_anybody: bool,
    /// The interpreter of Python functions.
    pub python: String,
    /// Default values of session variables, by name.
    pub session_defaults: Vec<(String, String)>,
    /// Shards of a parallel fragment.
    pub parallelism: u32,
    /// Bytes for state, buffers and caches.
    pub memory_limit_bytes: u64,
    /// Size of the local cache for a remote store; 0 disables it.
    pub disk_cache_bytes: u64,
    /// With `disk_cache_bytes` 0: a remote store gets a cache that is sized from the free space.
    pub is_disk_cache_automatic: bool,
    /// Interval between plain barriers while rows flow.
    pub barrier_interval: Duration,
    /// Interval between checkpoints while rows flow.
    pub checkpoint_interval: Duration,
    /// How long rows stay in the replicated memtable; zero disables it.
    pub flush_interval: Duration,
    /// Interval between automatic backups; zero disables them.
    pub backup_interval: Duration,
    /// How far back automatic backups can restore.
    pub backup_retention: Duration,
    /// The object store that gets a copy of the backups.
    pub backup_url: Option<String>,
    /// Such a copy, from which `restore` fills an empty store.
    pub restore_url: Option<String>,
    /// How wrong the clock may be at the start; zero: it is not checked.
    pub max_clock_skew: Duration,
    /// How long superseded rows of tables and views are kept; zero: they are not.
    pub time_travel_retention: Duration,
    /// Minimum retention of error records.
    pub error_retention: Duration,
    /// Rows that a backfill reads at a time.
    pub backfill_rows: usize,
    /// `None` for a standalone server.
    pub cluster: Option<ClusterConfig>,
    /// The backup to restore into a new database.
    pub restore: Option<String>,
    /// Serves the backup in `restore` without changing the object store.
    pub read_only: bool,
    /// Starts with all sources paused.
    pub paused: bool,
    /// Log filter.
    pub log: String,
}

/// Settings of a cluster node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    pub roles: Vec<NodeRole>,
    /// Addresses of meta nodes; the first one bootstraps the cluster.
    pub meta: Vec<String>,
    /// Listen address for other nodes.
    pub listen: SocketAddr,
    /// Address at which other nodes reach this one.
    pub advertise: String,
    /// The resource group whose jobs this node runs.
    pub resource_group: Option<String>,
    /// Silence after which another node counts as lost.
    pub node_timeout: Duration,
    /// Silence after which a meta leader whose port is closed is replaced.
    pub election_timeout: Duration,
    /// Founds a new cluster from this node's log.
    pub force_new_cluster: bool,
    /// Mutual TLS; with `None`, peers are not authenticated.
    pub tls: Option<TlsFiles>,
}

/// PEM files for mutual TLS between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The node's certificate.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The CA certificate.
    pub authority: PathBuf,
}

impl Config {
    /// `https` if TLS is enabled, else `http`.
    pub fn http_scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    /// The object store without its options, for the meta log and for messages.
    pub fn store_name(&self) -> String {
        let url = self.store_url.split('?').next().unwrap_or_default().trim_end_matches('/');
        let path = std::path::absolute(url).ok().filter(|_| !url.contains(":/"));
        path.map_or_else(|| url.to_owned(), |path| path.display().to_string())
    }

    /// Name and value of every setting, as `eddy_catalog.settings` shows them.
    pub fn rows(&self) -> Vec<(String, String)> {
        let client_tls = |file: fn(&ClientTls) -> Option<&PathBuf>| {
            self.tls
                .as_ref()
                .and_then(file)
                .map(|file| file.display().to_string())
                .unwrap_or_default()
        };
        [
            ("data_dir", self.data_dir.display().to_string()),
            ("store_url", without_secrets(&self.store_url)),
            ("pg_listen", self.pg_listen.to_string()),
            ("http_listen", self.http_listen.to_string()),
            ("http_hosts", self.http_hosts.join(",")),
            ("http_origins", self.http_origins.join(",")),
            (
                "file_roots",
                self.access
                    .file_roots
                    .iter()
                    .map(|root| root.display().to_string())
                    .collect::<Vec<_>>()
                    .join(","),
            ),
            ("store_endpoints", self.access.store_endpoints.join(",")),
            ("cloud_identity", self.access.cloud_identity.to_string()),
            ("python", self.python.clone()),
            (
                "session_defaults",
                self.session_defaults
                    .iter()
                    .map(|(name, value)| format!("{name}={value}"))
                    .collect::<Vec<_>>()
                    .join(";"),
            ),
            ("parallelism", self.parallelism.to_string()),
            ("memory_limit", self.memory_limit_bytes.to_string()),
            (
                "disk_cache",
                if self.is_disk_cache_automatic {
                    raw::AUTO.into()
                } else {
                    self.disk_cache_bytes.to_string()
                },
            ),
            ("barrier_interval", millis(self.barrier_interval)),
            ("checkpoint_interval", millis(self.checkpoint_interval)),
            ("flush_interval", millis(self.flush_interval)),
            ("backup_interval", millis(self.backup_interval)),
            ("backup_retention", millis(self.backup_retention)),
            ("backup_url", self.backup_url.as_deref().map(without_secrets).unwrap_or_default()),
            ("max_clock_skew", millis(self.max_clock_skew)),
            ("time_travel_retention", millis(self.time_travel_retention)),
            ("error_retention", millis(self.error_retention)),
            ("backfill_rows", self.backfill_rows.to_string()),
            ("tls_cert", client_tls(|t| Some(&t.certificate))),
            ("tls_key", client_tls(|t| Some(&t.key))),
            ("tls_client_ca", client_tls(|t| t.authority.as_ref())),
            (
                "root_password",
                if self.root_password.is_some() { HIDDEN.into() } else { String::new() },
            ),
            ("secret_key", if self.secret_key.is_some() { HIDDEN.into() } else { String::new() }),
            ("allow_anybody", self.allow_anybody.to_string()),
            ("restore", self.restore.clone().unwrap_or_default()),
            ("read_only", self.read_only.to_string()),
            ("paused", self.paused.to_string()),
            ("log", self.log.clone()),
        ]
        .into_iter()
        .chain(self.cluster_rows())
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
    }

    /// All are empty for a standalone server.
    fn cluster_rows(&self) -> [(&'static str, String); 11] {
        let text = |of: &dyn Fn(&ClusterConfig) -> String| {
            self.cluster.as_ref().map(of).unwrap_or_default()
        };
        let tls_file = |file: fn(&TlsFiles) -> &PathBuf| {
            text(&|c| c.tls.as_ref().map(|tls| file(tls).display().to_string()).unwrap_or_default())
        };
        [
            ("roles", text(&|c| Vec::from_iter(c.roles.iter().map(NodeRole::to_string)).join(","))),
            ("meta", text(&|c| c.meta.join(","))),
            ("listen", text(&|c| c.listen.to_string())),
            ("advertise", text(&|c| c.advertise.clone())),
            ("resource_group", text(&|c| c.resource_group.clone().unwrap_or_default())),
            ("node_timeout", text(&|c| millis(c.node_timeout))),
            ("election_timeout", text(&|c| millis(c.election_timeout))),
            ("force_new_cluster", text(&|c| c.force_new_cluster.to_string())),
            ("cluster_cert", tls_file(|t| &t.certificate)),
            ("cluster_key", tls_file(|t| &t.key)),
            ("cluster_ca", tls_file(|t| &t.authority)),
        ]
    }
}

fn millis(time: Duration) -> String {
    format!("{}ms", time.as_millis())
}

/// Shown instead of a password.
const HIDDEN: &str = "***";

/// Options of a URL may be credentials: only their names are shown.
fn without_secrets(url: &str) -> String {
    match url.split_once('?') {
        Some((base, options)) => {
            let names: Vec<String> = options
                .split('&')
                .filter_map(|o| o.split('=').next())
                .map(|n| format!("{n}=..."))
                .collect();
            format!("{base}?{}", names.join("&"))
        }
        None => url.to_owned(),
    }
}

/// A one-line message about an invalid setting.
#[derive(Debug, PartialEq, Eq)]
pub struct ConfigError(pub String);

impl std::fmt::Display for ConfigError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for ConfigError {}

impl Flags {
    /// Overrides the data directory, for `demo` and the benchmarks.
    pub fn with_data_dir(mut self, dir: &std::path::Path) -> Self {
        self.data_dir = Some(dir.display().to_string());
        self
    }

    /// Sets the data directory unless a flag did.
    pub fn with_data_dir_unless_given(mut self, dir: &std::path::Path) -> Self {
        self.data_dir.get_or_insert_with(|| dir.display().to_string());
        self
    }

    /// Creates a directory that is deleted on drop, inside `--data-dir` if given, else in the
    /// system's temporary directory.
    pub fn scratch(&self, prefix: &str) -> std::io::Result<tempfile::TempDir> {
        let mut new = tempfile::Builder::new();
        match &self.data_dir {
            None => new.prefix(prefix).tempdir(),
            Some(parent) => {
                std::fs::create_dir_all(parent)?;
                new.prefix(prefix).tempdir_in(parent)
            }
        }
    }

    /// Ports chosen by the operating system where the user named none.
    pub fn with_free_ports(mut self) -> Self {
        self.pg_listen.get_or_insert("127.0.0.1:0".into());
        self.http_listen.get_or_insert("127.0.0.1:0".into());
        self
    }

    /// Sets the cluster role unless `--roles` did.
    pub fn with_role(mut self, role: NodeRole) -> Self {
        self.roles.get_or_insert(role.to_string());
        self
    }

    /// Replaces the log filter where the user named none.
    pub fn with_log(mut self, filter: &str) -> Self {
        self.log.get_or_insert(filter.into());
        self
    }

    fn figment(&self) -> Result<Figment, ConfigError> {
        let mut figment = Figment::from(Serialized::defaults(defaults()));
        if let Some(file) =
            self.config.clone().or_else(|| std::env::var_os("EDDYLINE_CONFIG").map(PathBuf::from))
        {
            if !file.is_file() {
                return Err(ConfigError(format!(
                    "cannot read the settings file {}",
                    file.display()
                )));
            }
            figment = figment.merge(Toml::file(file).search(false).required(true));
        }
        Ok(figment
            .merge(environment::EnvironmentProvider)
            .merge(Serialized::from(self, Profile::Default)))
    }

    /// Merges and validates the settings.
    pub fn resolve(&self) -> Result<Config, ConfigError> {
        let settings: RawSettings =
            self.figment()?.extract().map_err(|e| ConfigError(one_line(&e)))?;
        settings.resolve()
    }

    /// The effective settings as lines of `key = value  # source`.
    pub fn explain(&self) -> Result<Vec<String>, ConfigError> {
        let figment = self.figment()?;
        let settings: RawSettings = figment.extract().map_err(|e| ConfigError(one_line(&e)))?;
        let values = toml::Table::try_from(&settings).map_err(|e| ConfigError(e.to_string()))?;
        settings.resolve()?;
        let source = |key: &str| {
            let Some(metadata) = figment.find_metadata(key) else { return "default".to_owned() };
            match metadata.name.as_ref() {
                name if name.contains("RawSettings") => "default".to_owned(),
                name if name.contains("Flags") => "flag".to_owned(),
                name if name.contains("environment") => {
                    format!("variable EDDYLINE_{}", key.to_uppercase())
                }
                name => metadata.source.as_ref().map_or(name.to_owned(), |s| format!("file {s}")),
            }
        };
        let shown = |key: &str, value: &toml::Value| match (key, value.as_str()) {
            (_, Some(text))
                if SECRET_SETTINGS.contains(&key) && !text.is_empty() && !text.starts_with('@') =>
            {
                format!("\"{HIDDEN}\"")
            }
            ("store_url" | "backup_url" | "restore_url", Some(url)) => {
                format!("{:?}", without_secrets(url))
            }
            _ => value.to_string(),
        };
        Ok(values
            .iter()
            .map(|(key, value)| format!("{key} = {}  # {}", shown(key, value), source(key)))
            .collect())
    }
}

/// figment's own TOML provider would bring a second version of the parser.
struct Toml;

impl Format for Toml {
    type Error = toml::de::Error;

    const NAME: &'static str = "TOML";

    /// The parser's own message quotes the line, which may hold a secret.
    fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, Self::Error> {
        toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
            serde::de::Error::custom(format!(
                "line {}, column {column}: {}",
                before.matches('\n').count() + 1,
                error.message()
            ))
        })
    }
}

fn one_line(error: &figment::Error) -> String {
    let first = error.clone().into_iter().next().map(|mut first| {
        // figment shows a TOML date as a map.
        if let (Some(key), figment::error::Kind::InvalidType(found, wanted)) =
            (first.path.last(), &first.kind)
            && (SECRET_SETTINGS.contains(&key.as_str())
                || (*found == figment::error::Actual::Map && wanted == "a string"))
        {
            first.kind = figment::error::Kind::Message("expected a quoted string".into());
        }
        first
    });
    let text = first.as_ref().map_or_else(|| error.to_string(), ToString::to_string);
    let text = text.replace('\n', " ");
    // A misspelt variable or key: say which, not which struct.
    let text = text
        .replace(", expected one of", "; the settings are")
        .replace("unknown field: found", "unknown setting");
    text.replace("for key \"default.", "for key \"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_win_and_the_source_is_told() {
        let flags = Flags {
            pg_listen: Some("127.0.0.1:1".into()),
            parallelism: Some("3".into()),
            ..Flags::default()
        };
        let config = flags.resolve().expect("valid");
        assert_eq!(config.pg_listen.port(), 1);
        assert_eq!(config.parallelism, 3);
        assert_eq!(config.http_listen.port(), 4567);
        let lines = flags.explain().expect("valid");
        assert!(
            lines.iter().any(|l| l.starts_with("pg_listen") && l.ends_with("# flag")),
            "{lines:?}"
        );
        assert!(
            lines.iter().any(|l| l.starts_with("http_listen") && l.ends_with("# default")),
            "{lines:?}"
        );
    }

    #[test]
    fn the_sample_file_has_every_setting_with_its_default() {
        let text = include_str!("../../config/eddyline.toml");
        let mut wanted = toml::Table::try_from(defaults()).expect("a table");
        for by_machine in ["parallelism", "memory_limit"] {
            assert!(
                wanted.remove(by_machine).is_some() && text.contains(&format!("# {by_machine} = "))
            );
        }
        assert_eq!(text.parse::<toml::Table>().expect("TOML"), wanted);
    }

    #[test]
    fn wrong_values_are_one_line() {
        for flags in [
            Flags { pg_listen: Some("nowhere".into()), ..Flags::default() },
            Flags { parallelism: Some("many".into()), ..Flags::default() },
            Flags { parallelism: Some("0".into()), ..Flags::default() },
            Flags { config: Some("/does/not/exist.toml".into()), ..Flags::default() },
        ] {
            let error = flags.resolve().expect_err("must be refused");
            assert_eq!(error.0.lines().count(), 1, "{error}");
        }
    }

    #[test]
    fn an_unknown_key_of_a_file_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("e.toml");
        std::fs::write(&file, "barier_interval = \"1s\"\n").expect("written");
        let error = Flags { config: Some(file), ..Flags::default() }
            .resolve()
            .expect_err("must be refused");
        assert!(error.0.contains("barier_interval"), "{error}");
    }
}
