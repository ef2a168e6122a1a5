//! What all sessions of a node share: the engines' handles, the limits, and who is connected.

use crate::audit::Audit;
use crate::budget::Budget;
use crate::control::Relay;
use crate::coordinator::Coordinator;
use crate::draft::Projections;
use crate::login::Logins;
use crate::numbers::Blocks;
use crate::registry::Registry;
use crate::run::once::Sweeps;
use crate::session::{CancelKey, Session};
use crate::tls::ServerTls;
use crate::variables::Variables;
use eddyline_connect::Vault;
use eddyline_connect::access::Access;
use eddyline_protocol::control::{DmlSink, JobFigures};
use eddyline_protocol::{Catalog, Frontiers};
use eddyline_serving::system::capture;
use eddyline_serving::system::watermarks::{WatermarkRow, watermark_rows};
use eddyline_serving::system::{AuditRow, SessionRow, SystemState};
use eddyline_serving::{CancelReason, ClusterView, Held, Serving, ServingConfig};
use eddyline_store::Store;
use eddyline_types::{JobId, NodeId, ObjectId, Result};
use std::sync::Arc;
use std::time::Duration;

/// The database that always exists, and that REST serves.
pub const DATABASE: &str = eddyline_protocol::database::DEFAULT_DATABASE;

/// How a client is connected: a label of metrics and of `eddy_catalog.sessions`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Protocol {
    Postgres,
    Http,
}

impl Protocol {
    /// As in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Postgres => "pg",
            Protocol::Http => "http",
        }
    }
}

/// Bounds of what clients may use.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Sessions at a time; one more gets SQLSTATE 53300.
    pub max_sessions: usize,
    /// Memory of all running queries together, in bytes; a query that needs more gets 53200.
    pub query_memory_bytes: usize,
    /// Memory that clients may make the server hold beside their queries, all together, in bytes (see [`crate::budget`]).
    pub client_memory_bytes: usize,
    /// Parallelism of one query.
    pub query_threads: usize,
    /// How long a statement waits for its commit before it gives up with 57014 (the change may still be committed).
    pub commit_timeout: Duration,
    /// Values of session variables for who says nothing else.
    pub session_defaults: Vec<(String, String)>,
    /// What sources may read of the machine.
    pub access: Access,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            max_sessions: 1000,
            query_memory_bytes: 512 << 20,
            client_memory_bytes: 512 << 20,
            query_threads: 2,
            commit_timeout: Duration::from_secs(60),
            session_defaults: Vec::new(),
            access: Access::default(),
        }
    }
}

/// What a frontend is made of; put together by `Node`.
pub struct FrontendParts {
    /// The node of a cluster; 0: there is no other.
    pub node: NodeId,
    /// Bounds.
    pub limits: Limits,
    /// Meta: a [`crate::MetaCoordinator`] around `eddyline_raft_meta::Meta`.
    pub coordinator: Arc<dyn Coordinator>,
    /// Where rows are read.
    pub store: Store,
    /// Where INSERT, UPDATE and DELETE go.
    pub dml: Arc<dyn DmlSink>,
    /// What `eddy_catalog` shows of the node; its `sessions` are taken from the frontend itself.
    pub system: Arc<dyn SystemState>,
    /// Seals secrets, and opens them for connectors.
    pub vault: Arc<Vault>,
    /// Who the server is to clients; `None`: they talk in the clear.
    pub tls: Option<Arc<ServerTls>>,
}

/// What a client says when it connects.
#[derive(Clone, Debug)]
pub struct SessionOptions {
    /// How it is connected.
    pub protocol: Protocol,
    /// User name, who has proved it if passwords are asked for; `root` is the default.
    pub user: String,
    /// Database; one that does not exist gets 3D000.
    pub database: String,
    /// Peer address, for `eddy_catalog.sessions`.
    pub peer: String,
    /// Variables of the start-up message or of the request's `settings`, by lower-case name.
    pub settings: Vec<(String, String)>,
}

/// One connected client, as `eddy_catalog.sessions` shows it.
#[derive(Clone, Debug)]
pub struct SessionInfo {
    /// Number of the session: the process id of the cancel key.
    pub id: i32,
    /// `pg` or `http`.
    pub protocol: &'static str,
    /// User name.
    pub user: String,
    /// Database.
    pub database: String,
    /// Peer address.
    pub peer: String,
    /// Milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// `idle`, `active`, `idle in transaction`, `idle in transaction (aborted)`.
    pub state: &'static str,
    /// The statement that runs, or the last one.
    pub statement: String,
}

/// Shared by all sessions. Cheap to clone.
#[derive(Clone)]
pub struct Frontend {
    inner: Arc<Inner>,
}

struct Inner {
    node: NodeId,
    limits: Limits,
    coordinator: Arc<dyn Coordinator>,
    serving: Serving,
    system: Arc<dyn SystemState>,
    dml: Arc<dyn DmlSink>,
    registry: Arc<Registry>,
    vault: Arc<Vault>,
    blocks: Arc<Blocks>,
    logins: Logins,
    audit: Arc<Audit>,
    budget: Budget,
    tls: Option<Arc<ServerTls>>,
    sweeps: Sweeps,
    projections: Arc<Projections>,
    relay: Relay,
}

impl Frontend {
    /// Puts a frontend together. An error of the user: a default for sessions that cannot be.
    pub fn new(parts: FrontendParts) -> Result<Self> {
        Variables::new("", &parts.limits.session_defaults, &[])?;
        let config = ServingConfig {
            memory_bytes: parts.limits.query_memory_bytes,
            threads: parts.limits.query_threads,
            ..ServingConfig::default()
        };
        let registry = Arc::new(Registry::default());
        let view = Arc::new(View(parts.coordinator.clone()));
        let audit = Arc::new(Audit::default());
        let system = Arc::new(WithSessions { system: parts.system, registry: registry.clone(), audit: audit.clone() });
        let serving = Serving::new(parts.store, view, system.clone(), config)?;
        let (limits, coordinator, dml, vault) = (parts.limits, parts.coordinator, parts.dml, parts.vault);
        let blocks = Arc::new(Blocks::new(coordinator.clone()));
        let budget = Budget::new(limits.client_memory_bytes);
        let inner = Inner {
            budget,
            audit,
            node: parts.node,
            system,
            limits,
            coordinator,
            serving,
            dml,
            registry,
            vault,
            blocks,
            logins: Logins::new()?,
            tls: parts.tls,
            sweeps: Sweeps::default(),
            projections: Arc::default(),
            relay: Relay::default(),
        };
        Ok(Frontend { inner: Arc::new(inner) })
    }

    /// What clients talk over; `None`: nothing is encrypted.
    pub fn tls(&self) -> Option<Arc<ServerTls>> {
        self.inner.tls.clone()
    }

    /// What clients may make the server hold.
    pub fn budget(&self) -> &Budget {
        &self.inner.budget
    }

    pub(crate) fn node(&self) -> NodeId {
        self.inner.node
    }

    /// Opens a session. Errors: unknown database (3D000), too many sessions (53300), an invalid setting (22023).
    pub fn open(&self, options: SessionOptions) -> Result<Session> {
        Session::open(self.clone(), options)
    }

    /// Cancels what the session with this key is running: it ends with SQLSTATE 57014. `false`: there is no such session (a wrong
    /// secret says the same). As in Postgres, nothing is told to the one who asks.
    pub fn cancel(&self, key: CancelKey) -> bool {
        self.inner.registry.cancel(key)
    }

    /// Ends all sessions' statements at shutdown: they get 57P01, and so does who connects later.
    pub fn shutdown(&self) {
        self.inner.registry.shutdown();
        self.inner.serving.feeds().close(&CancelReason::Shutdown.error());
    }

    /// Who is connected.
    pub fn sessions(&self) -> Vec<SessionInfo> {
        self.inner.registry.list()
    }

    /// What is committed now, in all databases, and what is staged.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.inner.coordinator.catalog()
    }

    /// What exists in the default database.
    pub fn default_catalog(&self) -> Arc<Catalog> {
        self.inner.projections.of(self.catalog(), DATABASE)
    }

    pub(crate) fn projections(&self) -> &Arc<Projections> {
        &self.inner.projections
    }

    pub(crate) fn relay(&self) -> &Relay {
        &self.inner.relay
    }

    /// An owner of locks that has none yet.
    pub(crate) fn no_locks(&self, session: i32) -> Held {
        match self.inner.dml.keeper(session) {
            Some(keeper) => Held::There(keeper, Vec::new()),
            None => Held::Here(self.inner.serving.locks().none(session.into())),
        }
    }

    /// How far all jobs are.
    pub fn frontiers(&self) -> Arc<Frontiers> {
        self.inner.coordinator.frontiers()
    }

    /// The bounds.
    pub fn limits(&self) -> &Limits {
        &self.inner.limits
    }

    /// The serving engine.
    pub fn serving(&self) -> &Serving {
        &self.inner.serving
    }

    /// The watermarks of all running jobs.
    pub fn watermarks(&self) -> Vec<WatermarkRow> {
        watermark_rows(&self.default_catalog(), &self.inner.system.shards())
    }

    /// How a source of change data capture is.
    pub(crate) fn capture_row(&self, source: &eddyline_protocol::Relation) -> capture::CaptureRow {
        capture::capture_row(&self.catalog(), &self.inner.system.sources(), source)
    }

    /// How a captured table is.
    pub(crate) fn table_status(&self, table: &eddyline_protocol::Relation) -> eddyline_protocol::capture::TableStatus {
        capture::table_status(&self.catalog(), &self.inner.system.sources(), table)
    }

    /// Rows that a job has given, as far as this node knows.
    pub(crate) fn rows_out(&self, job: JobId) -> u64 {
        self.inner.system.job_figures().get(&job).map_or(0, |figures| figures.rows_out)
    }

    /// Why a job does not run, or why what it does does not become durable; `None`: all is well, as far as is known.
    pub(crate) fn trouble(&self, job: JobId, user: &str) -> Option<String> {
        let domain = self.inner.system.domains().into_iter().find(|d| d.jobs.contains(&job))?;
        domain.last_error_for(&self.catalog(), user).filter(|_| domain.phase != "running").map(str::to_owned)
    }

    /// Whether a user may see why the jobs of some relations failed. Any job in one of their domains may be the cause.
    pub(crate) fn may_see_failures(&self, user: &str, relations: &[ObjectId]) -> bool {
        let catalog = self.catalog();
        let own: Vec<JobId> = relations
            .iter()
            .filter(|id| catalog.relations.get(id).is_some_and(|r| r.spec.is_some() || r.has_job()))
            .map(|id| (*id).into())
            .collect();
        let domains = self.inner.system.domains().into_iter().filter(|domain| domain.jobs.iter().any(|job| own.contains(job)));
        domains.flat_map(|domain| domain.jobs).chain(own.iter().copied()).all(|job| catalog.may_see_failure(user, job.into()))
    }

    pub(crate) fn coordinator(&self) -> &Arc<dyn Coordinator> {
        &self.inner.coordinator
    }

    /// Where numbers of sequences come from.
    pub(crate) fn blocks(&self) -> &Arc<Blocks> {
        &self.inner.blocks
    }

    pub(crate) fn audit(&self) -> &Audit {
        &self.inner.audit
    }

    pub(crate) fn logins(&self) -> &Logins {
        &self.inner.logins
    }

    pub(crate) fn dml(&self) -> &Arc<dyn DmlSink> {
        &self.inner.dml
    }

    pub(crate) fn sweeps(&self) -> &Sweeps {
        &self.inner.sweeps
    }

    pub(crate) fn vault(&self) -> &Vault {
        &self.inner.vault
    }

    pub(crate) fn registry(&self) -> &Arc<Registry> {
        &self.inner.registry
    }
}

/// The coordinator as the serving engine sees it.
struct View(Arc<dyn Coordinator>);

impl ClusterView for View {
    fn catalog(&self) -> Arc<Catalog> {
        self.0.catalog()
    }

    fn frontiers(&self) -> Arc<Frontiers> {
        self.0.frontiers()
    }
}

/// The node's state with this frontend's sessions.
struct WithSessions {
    system: Arc<dyn SystemState>,
    registry: Arc<Registry>,
    audit: Arc<Audit>,
}

impl SystemState for WithSessions {
    fn refresh(&self) -> futures::future::BoxFuture<'_, ()> {
        self.system.refresh()
    }

    fn job_figures(&self) -> JobFigures {
        self.system.job_figures()
    }

    fn shards(&self) -> Vec<eddyline_serving::system::ShardRow> {
        self.system.shards()
    }

    fn sources(&self) -> Vec<eddyline_serving::system::SourceRow> {
        self.system.sources()
    }

    fn sinks(&self) -> Vec<eddyline_serving::system::SinkRow> {
        self.system.sinks()
    }

    fn domains(&self) -> Vec<eddyline_serving::system::DomainRow> {
        self.system.domains()
    }

    fn barriers(&self) -> Vec<eddyline_serving::system::BarrierRow> {
        self.system.barriers()
    }

    fn version(&self) -> Arc<eddyline_protocol::Version> {
        self.system.version()
    }

    fn compactions(&self) -> Vec<eddyline_store::compactions::Compaction> {
        self.system.compactions()
    }

    fn nodes(&self) -> Vec<eddyline_serving::system::NodeRow> {
        self.system.nodes()
    }

    fn settings(&self) -> Vec<eddyline_serving::system::SettingRow> {
        self.system.settings()
    }

    fn audit(&self) -> Vec<AuditRow> {
        self.audit.list()
    }

    fn sessions(&self) -> Vec<SessionRow> {
        let row = |s: SessionInfo| SessionRow {
            id: s.id,
            protocol: s.protocol.to_owned(),
            user: s.user,
            database: s.database,
            peer: s.peer,
            started_ms: s.started_ms,
            state: s.state.to_owned(),
            statement: s.statement,
        };
        self.registry.list().into_iter().map(row).collect()
    }
}
