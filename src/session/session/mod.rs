//! One client: its variables, its transaction, and the statements that it runs.
//!
//! A protocol calls [`Session::parse`], then for each statement [`Session::prepare`] and
//! [`Session::execute`], or [`Session::run`] for text without parameters. Calls take `&mut self`: a
//! session runs one statement at a time. The rows of a `StatementOutcome` do not borrow the
//! session, so a portal may keep them while others run; dropping them ends the query.

pub(crate) mod caches;
pub(crate) mod client_statement;

use crate::budget::{ClientMemoryAccount, MemoryCharge};
use crate::client::{CancelKey, ClientProtocol, DATABASE, SessionOptions};
use crate::commit_conditions::CommitConditions;
use crate::control::SessionControl;
use crate::feeds::cursor::FeedCursor;
use crate::frontend::Frontend;
use crate::outcome::Notice;
use crate::plan_validity::PlanDependencies;
use crate::query_cursor::QueryCursor;
use crate::registry::{SessionEntry, SessionInbox, SessionLimits, SuspendedStatement};
use crate::sequences::SessionSequenceAllocator;
use crate::session::client_statement::ClientStatement;
use crate::session_catalog::SessionCatalog;
use crate::statement::{NamedStatement, SessionStatement};
use crate::transaction::{SessionTransaction, TransactionStatus};
use crate::variable_specs::NO_ROLE;
use crate::variables::SessionVariables;
use arrow::datatypes::SchemaRef;
use caches::{PlanCache, WireStatements};
use eddyline_env::clock;
use eddyline_protocol::frontier::Frontier;
use eddyline_protocol::{Catalog, ConnectorSpec};
use eddyline_serving::{ClusterView, SessionSequences};
use eddyline_system::SettingChanges;
use eddyline_types::client_encoding::ClientEncoding;
use eddyline_types::text_style::{self, TextStyle};
use eddyline_types::{Error, ErrorKind, JobId, Result, SqlState};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Tools connect to it to create other databases. Unless it was created, it is another name for the
/// default one.
const MAINTENANCE_DATABASE: &str = "postgres";

/// A timeout and its error.
#[derive(Clone, Debug)]
pub struct TimeLimit {
    /// The time allowed.
    pub time: Duration,
    /// Sent to the client on expiry.
    pub error: Error,
}

/// The state of one client connection or HTTP request.
pub struct Session {
    pub frontend: Frontend,
    pub entry: Arc<SessionEntry>,
    pub account: ClientMemoryAccount,
    pub variables: SessionVariables,
    /// The schema of its temporary tables, if it has any.
    pub(crate) temporary: String,
    /// The running statement's `set_config` calls, applied when it succeeds.
    pub(crate) setting_changes: SettingChanges,
    /// The state of `currval` and `lastval`.
    pub numbers: Arc<SessionSequences>,
    pub transaction: SessionTransaction,
    /// The catalog, including uncommitted DDL.
    pub view: Arc<SessionCatalog>,
    /// Advisory locks and notifications.
    pub(crate) control: Arc<SessionControl>,
    /// Notices from implicit commits, sent with the next result.
    pub notices: Vec<Notice>,
    /// PREPARE name AS ...
    pub(crate) named: BTreeMap<String, (NamedStatement, MemoryCharge)>,
    pub(crate) plans: PlanCache,
    pub(crate) files: crate::session::caches::FileSchemas,
    pub(crate) cursors: BTreeMap<String, QueryCursor>,
    /// Cursors over changes.
    pub(crate) feeds: BTreeMap<String, FeedCursor>,
    pub(crate) wire_statements: WireStatements,
    /// Those of the running statement.
    pub dependencies: Option<PlanDependencies>,
    /// The COPY FROM STDIN that waits for its rows, with the catalog that it was bound in.
    pub(crate) pending_copy: Option<(SessionStatement, Arc<Catalog>)>,
    /// The frontiers already read, to detect a rollback past them.
    pub(crate) seen: BTreeMap<JobId, Frontier>,
    /// The catalog that accepted its login, while that is not known to have been current.
    pub(crate) unconfirmed_login: Option<Arc<eddyline_protocol::Catalog>>,
    /// What the open transaction, or the running statement, has relied on.
    pub(crate) conditions: Arc<CommitConditions>,
    /// Latency histograms by statement kind, cached because a lookup by labels costs as much as a
    /// point read.
    times: Vec<(&'static str, metrics::Histogram)>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.control.reset();
        if let Some(transaction) = self.transaction.staging {
            self.frontend.ddl().abandon(&self.frontend, transaction);
        }
        self.frontend.drop_temporary(Some(&self.stored_temporary()));
        self.frontend.registry().close(self.entry.key().process_id);
    }
}

impl Session {
    /// Fails if the role of its login was dropped, and the name has privileges again.
    pub(crate) fn check_role(&self) -> Result<()> {
        self.entry.check_role(&self.frontend.catalog())
    }

    pub(crate) fn open(frontend: Frontend, options: SessionOptions) -> Result<Self> {
        let mut options = options;
        if !frontend.catalog().has_database(&options.database) {
            if options.database != MAINTENANCE_DATABASE {
                return Err(Error::user(
                    SqlState::INVALID_CATALOG_NAME,
                    format!("database \"{}\" does not exist", options.database),
                )
                .with_hint(format!("The default database is \"{DATABASE}\".")));
            }
            DATABASE.clone_into(&mut options.database);
        }
        frontend.check_login(&options.user, &options.database)?;
        let catalog = frontend.catalog();
        options.proof.complete(&catalog, &options.user);
        options.proof.check_role(&catalog, &options.user)?;
        let is_superuser = catalog.is_superuser(&options.user);
        let group = catalog.resource_groups.of(&options.user, &options.database).map(|name| {
            let limits = catalog.resource_groups.limits_of(name);
            let share = eddyline_ledger::MemoryLedger::global().group(name);
            share.set_limits(limits.cpu_percent, limits.memory_percent);
            (name.to_owned(), limits.max_connections.filter(|_| !is_superuser))
        });
        let limits = SessionLimits {
            group,
            total: frontend.limits().sessions(is_superuser),
            of_user: catalog.roles.get(&options.user).and_then(|role| role.max_sessions),
        };
        Session::admitted(frontend, options, limits)
    }

    /// A session of a role that need not be able to log in.
    pub(crate) fn admitted(
        frontend: Frontend,
        options: SessionOptions,
        limits: SessionLimits,
    ) -> Result<Self> {
        let variables = frontend.initial_variables(&options)?;
        let entry = frontend.registry().open(options, limits)?;
        entry.set_application(&variables);
        // Each HTTP request is a session, so only its failed logins are audited.
        if entry.options().protocol == ClientProtocol::Postgres {
            frontend.audit().login(
                &entry.options().user,
                &entry.options().peer,
                ClientProtocol::Postgres.name(),
                None,
            );
        }
        let database = entry.options().database.clone();
        let view = Arc::new(SessionCatalog::new(
            frontend.coordinator().clone(),
            frontend.projections().clone(),
            database,
        ));
        let conditions: Arc<CommitConditions> = Arc::default();
        Ok(Session {
            control: Arc::new(SessionControl::new(
                frontend.clone(),
                entry.clone(),
                conditions.clone(),
            )),
            notices: Vec::new(),
            account: frontend.budget().account_of(entry.memory().clone()),
            numbers: Session::new_sequences(&frontend, &view, &conditions),
            conditions,
            unconfirmed_login: (!frontend.coordinator().is_current()).then(|| frontend.catalog()),
            view,
            temporary: crate::temporary::schema_name(frontend.node()),
            frontend,
            entry,
            variables,
            setting_changes: SettingChanges::default(),
            transaction: SessionTransaction::default(),
            named: BTreeMap::new(),
            plans: PlanCache::default(),
            files: Default::default(),
            cursors: BTreeMap::new(),
            feeds: BTreeMap::new(),
            wire_statements: WireStatements::default(),
            dependencies: None,
            pending_copy: None,
            seen: BTreeMap::new(),
            times: Vec::new(),
        })
    }

    pub(crate) fn new_sequences(
        frontend: &Frontend,
        catalog: &Arc<SessionCatalog>,
        conditions: &Arc<CommitConditions>,
    ) -> Arc<SessionSequences> {
        Arc::new(SessionSequences::new(Arc::new(SessionSequenceAllocator {
            catalog: catalog.clone(),
            sequence_cache: frontend.sequence_cache().clone(),
            conditions: conditions.clone(),
        })))
    }

    /// The database that it is connected to.
    pub fn database(&self) -> &str {
        &self.entry.options().database
    }

    /// The catalog of the session's database, including uncommitted DDL.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.view.catalog()
    }

    pub(crate) fn stored_temporary(&self) -> String {
        eddyline_protocol::database::stored_schema(self.database(), &self.temporary)
    }

    /// A connector's options with the values of the secrets that they name.
    pub fn with_secrets(&self, spec: &ConnectorSpec) -> Result<ConnectorSpec> {
        self.frontend.vault().reveal(spec, &self.view.stored().secrets)
    }

    /// Incoming notifications and termination requests.
    pub fn inbox(&self) -> Arc<SessionInbox> {
        self.entry.inbox().clone()
    }

    /// For BackendKeyData.
    pub fn cancel_key(&self) -> CancelKey {
        self.entry.key()
    }

    /// The client's memory account.
    pub fn account(&self) -> &ClientMemoryAccount {
        &self.account
    }

    /// For ReadyForQuery.
    pub fn transaction_status(&self) -> TransactionStatus {
        self.transaction.status()
    }

    /// A result that was being read failed: a transaction block is aborted.
    pub fn statement_failed(&self) {
        self.setting_changes.lock().clear();
        self.transaction.fail();
        self.entry.set_status(self.transaction.status());
    }

    /// The idle timeout that applies now, if any. An idle client can hold locks and pin old row
    /// versions.
    pub fn idle_timeout(&self) -> Option<TimeLimit> {
        let (variable, sqlstate, what) = match self.transaction_status() {
            TransactionStatus::Idle => ("idle_session_timeout", "57P05", "idle-session"),
            TransactionStatus::Open | TransactionStatus::Failed => {
                ("idle_in_transaction_session_timeout", "25P03", "idle-in-transaction")
            }
        };
        self.limit(variable, || {
            Error::new(
                ErrorKind::Cancelled,
                SqlState(sqlstate),
                format!("terminating connection due to {what} timeout"),
            )
        })
    }

    fn limit(&self, variable: &str, error: impl FnOnce() -> Error) -> Option<TimeLimit> {
        let millis = self.variables.millis(variable);
        (millis > 0).then(|| TimeLimit { time: Duration::from_millis(millis), error: error() })
    }

    /// `current_user`: the login user, or the role from SET ROLE.
    pub fn user(&self) -> &str {
        self.variables.get("role").filter(|role| *role != NO_ROLE).unwrap_or(self.login())
    }

    /// `session_user`: the login user.
    pub(crate) fn login(&self) -> &str {
        &self.entry.options().user
    }

    pub(crate) fn protocol(&self) -> &'static str {
        self.entry.options().protocol.name()
    }

    /// Measures a statement of a kind.
    pub(crate) fn timer(&mut self, kind: &'static str) -> StatementTimer {
        let known = self.times.iter().position(|(name, _)| *name == kind);
        let at = known.unwrap_or_else(|| {
            let histogram = metrics::histogram!("eddyline_sql_seconds", "protocol" => self.protocol(), "kind" => kind);
            self.times.push((kind, histogram));
            self.times.len() - 1
        });
        StatementTimer { start: clock::now(), histogram: self.times[at].1.clone() }
    }

    /// Records a failure by SQLSTATE class, which has low cardinality and separates user errors
    /// from server errors.
    pub(crate) fn failed(&self, error: &Error) {
        self.transaction.fail();
        let class = error.sqlstate().0.get(..2).unwrap_or_default();
        metrics::counter!("eddyline_sql_errors_total", "protocol" => self.protocol(), "class" => class.to_owned()).increment(1);
    }

    /// The state shared by all sessions.
    pub fn frontend(&self) -> &Frontend {
        &self.frontend
    }

    /// A variable's value as SHOW gives it; `None`: there is no such variable. Names are not
    /// case-sensitive.
    pub fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).map(str::to_owned)
    }

    /// The client's encoding, and how it wants values printed.
    pub fn text_settings(&self) -> (ClientEncoding, TextStyle) {
        let value = |name| self.variables.get(name).unwrap_or_default();
        (
            ClientEncoding::named(value("client_encoding")).unwrap_or_default(),
            TextStyle::parse(text_style::SETTINGS.map(value)),
        )
    }

    /// Name and value of the variables that Postgres reports with ParameterStatus
    /// (`server_version`, `client_encoding`, `TimeZone`, ...) and that have changed since the last
    /// call; the first call gives all of them.
    pub fn reported_variables(&mut self) -> Vec<(&'static str, String)> {
        self.variables.take_reported()
    }

    /// Columns of a cursor that DECLARE opened: to the protocol it is a portal too.
    pub fn cursor_schema(&self, name: &str) -> Option<SchemaRef> {
        self.cursors
            .get(name)
            .map(QueryCursor::schema)
            .or_else(|| self.feeds.get(name).map(FeedCursor::schema))
            .cloned()
    }

    /// Registers or removes a protocol-level prepared statement, for EXECUTE and DEALLOCATE.
    pub fn note_wire_statement(&mut self, name: &str, prepared: Option<Arc<ClientStatement>>) {
        self.wire_statements.set(name, prepared);
    }

    /// The protocol's prepared statements that DEALLOCATE has dropped since the last call.
    pub fn take_deallocated(&mut self) -> Vec<String> {
        self.wire_statements.take_dropped()
    }

    /// Suspends the statement whose rows were being read. The session is idle, and neither a cancel
    /// request nor the timeout affects it.
    pub fn suspend(&self) -> SuspendedStatement {
        self.entry.suspend()
    }

    /// Makes a suspended statement the running one again, with a full `statement_timeout`.
    pub fn resume(&self, statement: SuspendedStatement) {
        self.entry.resume(statement, self.variables.millis("statement_timeout"));
    }

    /// Outside a transaction, earlier statements are no condition.
    pub(crate) fn forget_conditions(&self) {
        if !self.transaction.is_open() {
            *self.conditions.0.lock() = Default::default();
        }
    }

    /// Begins the implicit transaction of a multi-statement query, or of the messages up to a Sync.
    pub fn begin_text(&mut self) {
        self.forget_conditions();
        self.begin_autocommit();
    }

    /// Begins an implicit transaction unless one is open, and says whether it did.
    pub fn begin_autocommit(&mut self) -> bool {
        let is_new = !self.transaction.is_open();
        if is_new {
            self.transaction.begin_implicit(self.is_read_only(), self.isolation());
            self.variables.begin();
        }
        is_new
    }
}

/// Measures a statement until its last row is sent.
pub(crate) struct StatementTimer {
    pub(crate) start: clock::Instant,
    histogram: metrics::Histogram,
}

impl Drop for StatementTimer {
    fn drop(&mut self) {
        self.histogram.record(self.start.elapsed().as_secs_f64());
    }
}

impl Frontend {
    /// Opens a session. Errors: unknown database (3D000), too many sessions (53300), an invalid
    /// setting (22023).
    pub fn open(&self, options: SessionOptions) -> Result<Session> {
        Session::open(self.clone(), options)
    }
}
