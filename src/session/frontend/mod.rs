//! State shared by all sessions of a node: engine handles, limits and the session registry.

pub(crate) mod caches;
pub(crate) mod prepared_plans;

use crate::audit::AuditLog;
use crate::budget::ClientMemoryBudget;
use crate::client::{CancelKey, DATABASE, SessionInfo, SessionOptions};
use crate::ddl_executor::DdlExecutor;
use crate::frontend::caches::NotificationRelay;
use crate::frontend::prepared_plans::PreparedPlanCache;
use crate::meta_client::MetaClient;
use crate::registry::{AdvisoryRecords, SessionRegistry};
use crate::sequences::SequenceCache;
use crate::session_catalog::DatabaseCatalogs;
use crate::variables::SessionVariables;
use caches::{
    AsynchronousCommits, FreshnessTargets, HealthCache, IdempotencySweeps, LoginState, SharedPlans,
};
use eddyline_connect::SecretVault;
use eddyline_connect::access::AccessPolicy;
use eddyline_login::tls::ServerTls;
use eddyline_protocol::control::{DmlSink, StatsByJob};
use eddyline_protocol::guarantee::{GuaranteeCheck, RequestedGuarantee};
use eddyline_protocol::{Catalog, Frontiers};
use eddyline_serving::{CancelReason, ClusterView, LockGuard, ServingConfig, ServingEngine};
use eddyline_store::Store;
use eddyline_system::SystemSchemas;
use eddyline_system::health::HealthMonitor;
use eddyline_system::watermarks::{WatermarkRow, watermark_rows};
use eddyline_system::{AuditRow, SessionRow, StatementStatistics, SystemState};
use eddyline_types::{JobId, NodeId, ObjectId, Result};
use std::sync::Arc;
use std::time::Duration;

/// Resource limits and defaults for sessions.
#[derive(Clone, Debug)]
pub struct FrontendLimits {
    /// Maximum concurrent sessions. Further ones fail with 53300.
    pub max_sessions: usize,
    /// Superusers and the server itself may open this many more.
    pub reserved_sessions: usize,
    /// Memory of all running queries together, in bytes; a query that needs more gets 53200.
    pub query_memory_bytes: usize,
    /// Total client memory outside queries, in bytes (see [`crate::budget`]).
    pub client_memory_bytes: usize,
    /// Parallelism of one query.
    pub query_threads: usize,
    /// How long a statement waits for its commit before it gives up with 57014 (the change may
    /// still be committed).
    pub commit_timeout: Duration,
    /// Server-wide defaults of session variables.
    pub session_defaults: Vec<(String, String)>,
    /// The local resources that connectors may access.
    pub access: AccessPolicy,
    /// Every transaction is read-only.
    pub is_read_only: bool,
    /// Superseded rows are kept for time travel.
    pub keeps_past: bool,
}

impl Default for FrontendLimits {
    fn default() -> Self {
        FrontendLimits {
            max_sessions: 1000,
            reserved_sessions: 16,
            query_memory_bytes: 512 << 20,
            client_memory_bytes: 512 << 20,
            query_threads: 2,
            commit_timeout: Duration::from_secs(60),
            session_defaults: Vec::new(),
            access: AccessPolicy::default(),
            is_read_only: false,
            keeps_past: false,
        }
    }
}

impl FrontendLimits {
    /// How many sessions may be open, with a new one of a superuser or of another role.
    pub fn sessions(&self, is_superuser: bool) -> usize {
        self.max_sessions + if is_superuser { self.reserved_sessions } else { 0 }
    }
}

/// The dependencies of a frontend, assembled by `Node`.
pub struct FrontendParts {
    /// The graphs of this node's vector index writers.
    pub shared_segments: eddyline_serving::SharedSegments,
    /// The node ID; 0 on a single node.
    pub node: NodeId,
    /// Resource limits.
    pub limits: FrontendLimits,
    /// Meta: a [`crate::RaftMetaClient`] around `eddyline_raft_meta::MetaHandle`.
    pub coordinator: Arc<dyn MetaClient>,
    /// Runs DDL.
    pub ddl: &'static dyn DdlExecutor,
    /// The state store.
    pub store: Store,
    /// Where INSERT, UPDATE and DELETE go.
    pub dml: Arc<dyn DmlSink>,
    /// What `eddy_catalog` shows of the node; its `sessions` are taken from the frontend itself.
    pub system: Arc<dyn SystemState>,
    /// Encrypts and decrypts secrets.
    pub vault: Arc<SecretVault>,
    /// The server certificate; `None` disables TLS.
    pub tls: Option<Arc<ServerTls>>,
}

/// Shared by all sessions. Cheap to clone.
#[derive(Clone)]
pub struct Frontend {
    inner: Arc<FrontendInner>,
}

struct FrontendInner {
    ddl: &'static dyn DdlExecutor,
    node: NodeId,
    limits: FrontendLimits,
    coordinator: Arc<dyn MetaClient>,
    serving: ServingEngine,
    schemas: SystemSchemas,
    system: Arc<FrontendSystemState>,
    dml: Arc<dyn DmlSink>,
    registry: Arc<SessionRegistry>,
    vault: Arc<SecretVault>,
    sequence_cache: Arc<SequenceCache>,
    logins: LoginState,
    audit: Arc<AuditLog>,
    health: HealthCache,
    budget: ClientMemoryBudget,
    tls: Option<Arc<ServerTls>>,
    sweeps: IdempotencySweeps,
    /// Relations that the server itself is altering.
    altering: parking_lot::Mutex<std::collections::BTreeSet<ObjectId>>,
    asynchronous_commits: AsynchronousCommits,
    projections: Arc<DatabaseCatalogs>,
    relay: NotificationRelay,
    advisory_records: AdvisoryRecords,
    shared_plans: SharedPlans,
    prepared_plans: Arc<PreparedPlanCache>,
    /// By user. Each REST request opens a session, and building its variables would take longer
    /// than a lookup.
    default_variables: parking_lot::Mutex<std::collections::BTreeMap<String, SessionVariables>>,
}

impl Frontend {
    /// Creates a frontend. Fails if a session default is invalid.
    pub fn new(parts: FrontendParts) -> Result<Self> {
        SessionVariables::new("", true, &parts.limits.session_defaults, &[])?;
        let config = ServingConfig {
            memory_bytes: parts.limits.query_memory_bytes,
            threads: parts.limits.query_threads,
            shared_segments: parts.shared_segments,
            ..ServingConfig::default()
        };
        let registry = Arc::new(SessionRegistry::default());
        let view = Arc::new(MetaClusterView(parts.coordinator.clone()));
        let audit = Arc::new(AuditLog::default());
        let system = Arc::new(FrontendSystemState {
            system: parts.system,
            registry: registry.clone(),
            audit: audit.clone(),
            targets: FreshnessTargets::default(),
            monitor: HealthMonitor::default(),
            statements: StatementStatistics::default(),
        });
        let schemas = SystemSchemas::new(parts.store.clone(), view.clone(), system.clone());
        let serving = ServingEngine::new(parts.store, view, config)?;
        let (limits, coordinator, dml, vault) =
            (parts.limits, parts.coordinator, parts.dml, parts.vault);
        let sequence_cache = Arc::new(SequenceCache::new(coordinator.clone()));
        let budget = ClientMemoryBudget::new(limits.client_memory_bytes);
        let inner = FrontendInner {
            ddl: parts.ddl,
            budget,
            audit,
            health: HealthCache::default(),
            node: parts.node,
            system,
            limits,
            coordinator,
            serving,
            schemas,
            dml,
            registry,
            vault,
            sequence_cache,
            logins: LoginState::new()?,
            tls: parts.tls,
            altering: Default::default(),
            sweeps: IdempotencySweeps::default(),
            asynchronous_commits: AsynchronousCommits::default(),
            projections: Arc::default(),
            relay: NotificationRelay::default(),
            advisory_records: AdvisoryRecords::default(),
            shared_plans: SharedPlans::default(),
            prepared_plans: PreparedPlanCache::new(),
            default_variables: Default::default(),
        };
        Ok(Frontend { inner: Arc::new(inner) })
    }

    pub(crate) fn initial_variables(&self, options: &SessionOptions) -> Result<SessionVariables> {
        const MAX_USERS: usize = 64;
        let is_superuser = self.catalog().is_superuser(&options.user);
        let defaults = &self.limits().session_defaults;
        let build =
            || SessionVariables::new(&options.user, is_superuser, defaults, &options.settings);
        if !options.settings.is_empty() {
            return build();
        }
        let mut by_user = self.inner.default_variables.lock();
        if by_user
            .get(&options.user)
            .is_none_or(|known| known.is_on("is_superuser") != is_superuser)
        {
            if by_user.len() == MAX_USERS {
                by_user.pop_first();
            }
            by_user.insert(options.user.clone(), build()?);
        }
        Ok(by_user[&options.user].clone())
    }

    pub(crate) fn ddl(&self) -> &'static dyn DdlExecutor {
        self.inner.ddl
    }

    pub(crate) fn shared_plans(&self) -> &SharedPlans {
        &self.inner.shared_plans
    }

    pub(crate) fn prepared_plans(&self) -> &Arc<PreparedPlanCache> {
        &self.inner.prepared_plans
    }

    /// The TLS configuration for clients, if enabled.
    pub fn tls(&self) -> Option<Arc<ServerTls>> {
        self.inner.tls.clone()
    }

    /// The client memory budget.
    pub fn budget(&self) -> &ClientMemoryBudget {
        &self.inner.budget
    }

    pub fn node(&self) -> NodeId {
        self.inner.node
    }

    /// Cancels a session's running statement with 57014. Returns `false` for an unknown session or
    /// a wrong secret. As in PostgreSQL, the requesting client gets no response.
    pub fn cancel(&self, key: CancelKey) -> bool {
        self.inner.registry.cancel(key)
    }

    /// Fails running statements and new connections with 57P01.
    pub fn shutdown(&self) {
        self.inner.registry.shutdown();
        self.inner.serving.feeds().close(&CancelReason::Shutdown.error());
    }

    /// The open sessions.
    pub fn sessions(&self) -> Vec<SessionInfo> {
        self.inner.registry.list()
    }

    /// The committed catalog of all databases, including staged relations.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.inner.coordinator.catalog()
    }

    /// The catalog of the default database.
    pub fn default_catalog(&self) -> Arc<Catalog> {
        self.catalog_of(DATABASE)
    }

    /// The catalog of one database.
    pub fn catalog_of(&self, database: &str) -> Arc<Catalog> {
        self.inner.projections.of(self.catalog(), database)
    }

    pub(crate) fn projections(&self) -> &Arc<DatabaseCatalogs> {
        &self.inner.projections
    }

    pub(crate) fn relay(&self) -> &NotificationRelay {
        &self.inner.relay
    }

    pub(crate) fn advisory_records(&self) -> &AdvisoryRecords {
        &self.inner.advisory_records
    }

    /// An empty lock guard for a session.
    pub(crate) fn no_locks(&self, session: i32) -> LockGuard {
        match self.inner.dml.remote_locks(session) {
            Some(keeper) => LockGuard::Remote(keeper, Vec::new()),
            None => LockGuard::Local(self.inner.serving.locks().none(session.into())),
        }
    }

    /// The frontiers of all jobs.
    pub fn frontiers(&self) -> Arc<Frontiers> {
        self.inner.coordinator.frontiers()
    }

    /// The resource limits.
    pub fn limits(&self) -> &FrontendLimits {
        &self.inner.limits
    }

    /// The serving engine.
    pub fn serving(&self) -> &ServingEngine {
        &self.inner.serving
    }

    pub fn system_schemas(&self) -> &SystemSchemas {
        &self.inner.schemas
    }

    /// The watermarks of all running jobs.
    pub fn watermarks(&self) -> Vec<WatermarkRow> {
        watermark_rows(&self.default_catalog(), &self.inner.system.shards())
    }

    /// The state of jobs, sources and sinks, fetched from their nodes.
    pub(crate) async fn refreshed_system(&self) -> &dyn SystemState {
        self.inner.system.refresh().await;
        &*self.inner.system
    }

    /// The statistics of all nodes, also on a compute node, where automatic schema changes run.
    pub async fn cluster_stats(&self) -> Arc<dyn SystemState> {
        self.inner.system.fetch_cluster().await.unwrap_or_else(|| self.inner.system.clone())
    }

    /// [`Frontend::cluster_stats`], bypassing a frontend's cache.
    pub async fn refreshed_cluster_stats(&self) -> Arc<dyn SystemState> {
        self.inner.system.refresh().await;
        self.cluster_stats().await
    }

    /// A job's output row count, as last reported to this node.
    pub fn rows_out(&self, job: JobId) -> u64 {
        self.inner.system.job_stats().get(&job).map_or(0, |figures| figures.rows_out)
    }

    /// The known reason, if any, why a job is not running or not committing.
    pub(crate) fn last_error(&self, job: JobId, user: &str) -> Option<String> {
        let domain = self.inner.system.domains().into_iter().find(|d| d.jobs.contains(&job))?;
        domain
            .last_error_for(&self.catalog(), user)
            .filter(|_| domain.phase != "running")
            .map(str::to_owned)
    }

    /// Whether a user may see why the jobs of some relations failed. Any job in one of their
    /// domains may be the cause.
    pub(crate) fn may_see_failures(&self, user: &str, relations: &[ObjectId]) -> bool {
        let catalog = self.catalog();
        let own: Vec<JobId> = relations
            .iter()
            .filter(|id| {
                catalog.relations.get(id).is_some_and(|r| r.spec().is_some() || r.has_job())
            })
            .map(|id| (*id).into())
            .collect();
        let domains = self
            .inner
            .system
            .domains()
            .into_iter()
            .filter(|domain| domain.jobs.iter().any(|job| own.contains(job)));
        domains
            .flat_map(|domain| domain.jobs)
            .chain(own.iter().copied())
            .all(|job| catalog.may_see_failure(user, job.into()))
    }

    pub fn coordinator(&self) -> &Arc<dyn MetaClient> {
        &self.inner.coordinator
    }

    pub fn sequence_cache(&self) -> &Arc<SequenceCache> {
        &self.inner.sequence_cache
    }

    pub(crate) fn health_cache(&self) -> &HealthCache {
        &self.inner.health
    }

    pub(crate) fn monitor(&self) -> &HealthMonitor {
        &self.inner.system.monitor
    }

    pub(crate) fn statements(&self) -> &StatementStatistics {
        &self.inner.system.statements
    }

    /// The delivery of all sinks.
    pub fn sinks(&self) -> Vec<eddyline_system::SinkRow> {
        self.inner.system.sinks()
    }

    pub fn audit(&self) -> &AuditLog {
        &self.inner.audit
    }

    pub(crate) fn logins(&self) -> &LoginState {
        &self.inner.logins
    }

    pub fn dml(&self) -> &Arc<dyn DmlSink> {
        &self.inner.dml
    }

    pub fn altering(&self) -> &parking_lot::Mutex<std::collections::BTreeSet<ObjectId>> {
        &self.inner.altering
    }

    pub(crate) fn sweeps(&self) -> &IdempotencySweeps {
        &self.inner.sweeps
    }

    pub(crate) fn asynchronous_commits(&self) -> &AsynchronousCommits {
        &self.inner.asynchronous_commits
    }

    pub fn vault(&self) -> &SecretVault {
        &self.inner.vault
    }

    pub fn registry(&self) -> &Arc<SessionRegistry> {
        &self.inner.registry
    }
}

/// The coordinator as the serving engine sees it.
struct MetaClusterView(Arc<dyn MetaClient>);

impl ClusterView for MetaClusterView {
    fn catalog(&self) -> Arc<Catalog> {
        self.0.catalog()
    }

    fn frontiers(&self) -> Arc<Frontiers> {
        self.0.frontiers()
    }
}

/// The node's state with this frontend's sessions.
struct FrontendSystemState {
    targets: FreshnessTargets,
    monitor: HealthMonitor,
    statements: StatementStatistics,
    system: Arc<dyn SystemState>,
    registry: Arc<SessionRegistry>,
    audit: Arc<AuditLog>,
}

impl SystemState for FrontendSystemState {
    fn refresh(&self) -> futures::future::BoxFuture<'_, ()> {
        self.system.refresh()
    }

    fn fetch_cluster(&self) -> futures::future::BoxFuture<'_, Option<Arc<dyn SystemState>>> {
        self.system.fetch_cluster()
    }

    fn job_stats(&self) -> StatsByJob {
        self.system.job_stats()
    }

    fn shards(&self) -> Vec<eddyline_system::ShardRow> {
        self.system.shards()
    }

    fn sources(&self) -> Vec<eddyline_system::SourceRow> {
        self.system.sources()
    }

    fn sinks(&self) -> Vec<eddyline_system::SinkRow> {
        self.system.sinks()
    }

    fn guarantee_checks(
        &self,
    ) -> Vec<(eddyline_types::ObjectId, eddyline_types::JobId, GuaranteeCheck)> {
        self.system.guarantee_checks()
    }

    fn requested_guarantee(&self, of: &eddyline_protocol::Relation) -> Option<RequestedGuarantee> {
        let is_sink = of.kind() == eddyline_protocol::RelationKind::Sink;
        eddyline_connect::requested_guarantee(of.spec()?, is_sink)
    }

    fn domains(&self) -> Vec<eddyline_system::DomainRow> {
        self.system.domains()
    }

    fn barriers(&self) -> Vec<eddyline_system::BarrierRow> {
        self.system.barriers()
    }

    fn version(&self) -> Arc<eddyline_protocol::StoreVersion> {
        self.system.version()
    }

    fn store_stats(
        &self,
    ) -> futures::future::BoxFuture<'_, Vec<(NodeId, eddyline_store::StoreStats)>> {
        self.system.store_stats()
    }

    fn backups(
        &self,
    ) -> futures::future::BoxFuture<'_, Result<Vec<eddyline_store::backup::BackupInfo>>> {
        self.system.backups()
    }

    fn nodes(&self) -> Vec<eddyline_system::NodeRow> {
        self.system.nodes()
    }

    fn settings(&self) -> Vec<eddyline_system::SettingRow> {
        self.system.settings()
    }

    fn delays(&self) -> Vec<eddyline_protocol::delay::StageDelay> {
        self.system.delays()
    }

    fn clock_fault(&self) -> Option<String> {
        self.system.clock_fault()
    }

    fn meta_lost_at(&self) -> Option<u64> {
        self.system.meta_lost_at()
    }

    fn freshness_target(
        &self,
        relation: &Arc<eddyline_protocol::Relation>,
    ) -> Option<std::time::Duration> {
        self.targets.of(relation)
    }

    fn monitor(&self) -> Option<&HealthMonitor> {
        Some(&self.monitor)
    }

    fn statements(&self) -> Option<&StatementStatistics> {
        Some(&self.statements)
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
            times: s.times,
            application: s.application,
            state: s.state.to_owned(),
            statement: s.statement,
        };
        self.registry.list().into_iter().map(row).collect()
    }
}
