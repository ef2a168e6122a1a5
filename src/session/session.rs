//! One client: its variables, its transaction, and the statements that it runs.
//!
//! A protocol calls [`Session::parse`], then for each statement [`Session::prepare`] and
//! [`Session::execute`], or [`Session::run`] for text without parameters. Calls take `&mut self`: a
//! session runs one statement at a time. The rows of an [`StatementOutcome`] do not borrow the
//! session, so a portal may keep them while others run; dropping them ends the query.

use crate::budget::{ClientMemoryAccount, MemoryCharge};
use crate::control::SessionControl;
use crate::deadline::StatementDeadline;
use crate::frontend::{ClientProtocol, DATABASE, Frontend, SessionOptions};
use crate::outcome::{Notice, StatementOutcome};
use crate::panic_guard::contained_future;
use crate::plan_cache::PlanCache;
use crate::prepared::NamedStatement;
use crate::registry::{SessionEntry, SessionInbox, SuspendedStatement};
use crate::run::cursor::QueryCursor;
use crate::run::idempotency::{self, IdempotentInsert, IdempotentRequest};
use crate::run::lookup::KeyLookupRows;
use crate::run::named_statements::WireStatements;
use crate::run::subscribe::FeedCursor;
use crate::sequences::SessionSequenceAllocator;
use crate::session_catalog::SessionCatalog;
use crate::transaction::SessionTransaction;
use crate::variables::{NO_ROLE, SessionVariables};
use crate::write::plan_validity::PlanDependencies;
use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::SchemaRef;
use eddyline_env::{clock, failpoint};
use eddyline_protocol::frontier::Frontier;
use eddyline_protocol::{Catalog, ConnectorSpec, Relation};
use eddyline_serving::system::SettingChanges;
use eddyline_serving::{ClusterView, SessionSequences};
use eddyline_sql::statement::ParsedStatement;
use eddyline_types::client_encoding::ClientEncoding;
use eddyline_types::text_style::{self, TextStyle};
use eddyline_types::{Epoch, Error, ErrorKind, JobId, Result, SqlState};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub use crate::prepared::PreparedStatement;

/// Tools connect to it to create other databases. Unless it was created, it is another name for the
/// default one.
const MAINTENANCE_DATABASE: &str = "postgres";

/// Identifies a session in a cancel request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CancelKey {
    /// Process id of BackendKeyData: the session's number, above 0.
    pub process_id: i32,
    /// Random.
    pub secret: i32,
}

/// A timeout and its error.
#[derive(Clone, Debug)]
pub struct TimeLimit {
    /// The time allowed.
    pub time: Duration,
    /// Sent to the client on expiry.
    pub error: Error,
}

/// The status in ReadyForQuery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStatus {
    /// `I`: outside a transaction block.
    Idle,
    /// `T`: inside one.
    Open,
    /// `E`: inside one that failed: everything but ROLLBACK and COMMIT gets 25P02.
    Failed,
}

/// One statement of a text, parsed but not bound.
#[derive(Clone, Debug)]
pub struct SessionStatement {
    parsed: Arc<ParsedStatement>,
    /// Memory of all statements of the text.
    _held: Option<Arc<MemoryCharge>>,
}

impl SessionStatement {
    /// Its text, without the semicolon.
    pub fn text(&self) -> &str {
        &self.parsed.text
    }

    /// The cursor that FETCH, MOVE or CLOSE names.
    pub fn cursor(&self) -> Option<&str> {
        self.parsed.cursor()
    }

    /// Whether the dimensions of an array in `$number` make no difference, as in `x = ANY($1)`.
    pub fn ignores_dimensions(&self, number: usize) -> bool {
        self.parsed.ignores_dimensions(number)
    }

    pub fn parsed(&self) -> &ParsedStatement {
        &self.parsed
    }

    pub fn of(parsed: ParsedStatement) -> Self {
        SessionStatement { parsed: Arc::new(parsed), _held: None }
    }

    pub(crate) fn held(parsed: ParsedStatement, charge: &Arc<MemoryCharge>) -> Self {
        SessionStatement { _held: Some(charge.clone()), ..SessionStatement::of(parsed) }
    }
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
    pub(crate) named: BTreeMap<String, NamedStatement>,
    pub(crate) plans: PlanCache,
    pub(crate) files: crate::file_functions::FileSchemas,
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
        let variables = frontend.initial_variables(&options)?;
        let of_user =
            frontend.catalog().roles.get(&options.user).and_then(|role| role.max_sessions);
        let entry = frontend.registry().open(options, frontend.limits().max_sessions, of_user)?;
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
        Ok(Session {
            control: Arc::new(SessionControl::new(frontend.clone(), entry.clone())),
            notices: Vec::new(),
            account: frontend.budget().account(&entry.options().user),
            numbers: Session::new_sequences(&frontend, &view),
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
    ) -> Arc<SessionSequences> {
        Arc::new(SessionSequences::new(Arc::new(SessionSequenceAllocator {
            catalog: catalog.clone(),
            sequence_cache: frontend.sequence_cache().clone(),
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
    fn timer(&mut self, kind: &'static str) -> StatementTimer {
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
    pub fn note_wire_statement(&mut self, name: &str, prepared: Option<Arc<PreparedStatement>>) {
        self.wire_statements.set(name, prepared);
    }

    /// The protocol's prepared statements that DEALLOCATE has dropped since the last call.
    pub fn take_deallocated(&mut self) -> Vec<String> {
        self.wire_statements.take_dropped()
    }

    /// Runs a prepared statement. `parameters`: one array of one row for each of
    /// `prepared.parameters`, of that type (a NULL array for NULL).
    /// An error inside a transaction block puts it into the failed state.
    pub fn execute<'a>(
        &'a mut self,
        prepared: &'a PreparedStatement,
        parameters: &'a [ArrayRef],
    ) -> BoxFuture<'a, Result<StatementOutcome>> {
        self.execute_text(prepared.statement.text(), prepared, parameters)
    }

    /// The same for a plan that stands in for another text.
    pub fn execute_text<'a>(
        &'a mut self,
        text: &'a str,
        prepared: &'a PreparedStatement,
        parameters: &'a [ArrayRef],
    ) -> BoxFuture<'a, Result<StatementOutcome>> {
        Box::pin(async move {
            let timer = self.timer(prepared.kind().label());
            let time = self.transaction.statement_time();
            let cancel = self.entry.start_at(text, time);
            let deadline =
                StatementDeadline::start(self.variables.millis("statement_timeout"), &cancel);
            let outcome = match cancel.check() {
                Ok(()) => {
                    let protocol = self.protocol();
                    let work = async {
                        if failpoint::hit_labelled("session.execute", prepared.kind().label()) {
                            return Err(Error::internal("fail point"));
                        }
                        crate::run::run(
                            self,
                            prepared,
                            &crate::time_zone::from_client(parameters, &prepared.parameters)?,
                            &cancel,
                        )
                        .await
                    };
                    contained_future(protocol, time.scope(work)).await
                }
                Err(e) => Err(e),
            };
            if let Err(error) = &outcome {
                self.failed(error);
            }
            let has_rows = outcome.as_ref().is_ok_and(|outcome| outcome.schema.is_some());
            let streaming = has_rows.then(|| self.entry.start_streaming(deadline));
            self.entry.finish(&self.transaction);
            if prepared.kind().is_audited() {
                self.frontend.audit().statement(
                    self.entry.options(),
                    prepared.statement.text(),
                    outcome.as_ref().err(),
                );
            }
            let notices = std::mem::take(&mut self.notices);
            if prepared.kind().changes_settings() {
                self.entry.set_application(&self.variables);
            }
            let outcome =
                self.for_client(outcome?.with_notices(notices)).contained(self.protocol());
            let call = self.frontend.statements().call(
                self.user(),
                self.database(),
                prepared.shape(),
                timer.start,
            );
            Ok(outcome.guarded_by((timer, streaming), call))
        })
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

    /// Begins the implicit transaction of a multi-statement query, or of the messages up to a Sync.
    pub fn begin_text(&mut self) {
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

    /// Commits the implicit transaction, or rolls it back if a statement failed.
    pub fn end_text(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            if !self.transaction.is_implicit() {
                return Ok(());
            }
            let cancel = self.entry.continue_statement();
            let _deadline =
                StatementDeadline::start(self.variables.millis("statement_timeout"), &cancel);
            let protocol = self.protocol();
            let ended =
                contained_future(protocol, crate::write::commit::end_block(self, &cancel)).await;
            self.entry.finish(&self.transaction);
            self.entry.set_application(&self.variables);
            ended.map(|ended| self.notices.extend(ended.notices))
        })
    }

    /// Prepares and runs a statement without parameters: the simple query protocol, statement by
    /// statement.
    pub async fn run(&mut self, statement: &SessionStatement) -> Result<StatementOutcome> {
        let prepared = self.prepare(statement, &[]).await?;
        self.execute(&prepared, &[]).await
    }

    /// Finds rows by their whole keys: see [`crate::run::lookup`].
    pub fn lookup<'a>(
        &'a mut self,
        relation: &'a Relation,
        key: &'a [ArrayRef],
        columns: &'a [usize],
    ) -> BoxFuture<'a, Result<Option<KeyLookupRows>>> {
        Box::pin(async move {
            let cancel =
                self.entry.start(&format!("lookup in {}", relation.name), &self.transaction);
            let _timer = self.timer("lookup");
            let _deadline =
                StatementDeadline::start(self.variables.millis("statement_timeout"), &cancel);
            let result = contained_future(
                self.protocol(),
                crate::run::lookup::lookup(self, relation, key, columns, &cancel),
            )
            .await;
            self.entry.finish(&self.transaction);
            result
        })
    }

    /// Inserts rows into a table as INSERT would (defaults, coercion, constraints, commit): for
    /// REST ingestion. `columns` names the target column of each of the batch's columns. Returns
    /// the number of rows and their epoch.
    pub fn insert<'a>(
        &'a mut self,
        table: &'a str,
        columns: &'a [String],
        rows: RecordBatch,
    ) -> BoxFuture<'a, Result<(u64, Epoch)>> {
        Box::pin(async move {
            let cancel = self.entry.start(&format!("INSERT INTO {table}"), &self.transaction);
            let _timer = self.timer("insert");
            let _deadline =
                StatementDeadline::start(self.variables.millis("statement_timeout"), &cancel);
            let result = contained_future(
                self.protocol(),
                crate::run::copy::insert(self, table, columns, rows, &cancel),
            )
            .await;
            self.entry.finish(&self.transaction);
            result
        })
    }

    /// Like `insert`, but idempotent: a retried request inserts nothing.
    pub fn insert_once<'a>(
        &'a mut self,
        table: &'a Relation,
        columns: &'a [String],
        rows: RecordBatch,
        request: IdempotentRequest<'a>,
    ) -> BoxFuture<'a, Result<IdempotentInsert>> {
        Box::pin(async move {
            let cancel =
                self.entry.start(&format!("INSERT INTO {}", table.name), &self.transaction);
            let _timer = self.timer("insert");
            let _deadline =
                StatementDeadline::start(self.variables.millis("statement_timeout"), &cancel);
            let result = contained_future(
                self.protocol(),
                idempotency::insert(self, table, columns, rows, request, &cancel),
            )
            .await;
            self.entry.finish(&self.transaction);
            result
        })
    }

    /// The epoch at which a relation would be read; equal epochs imply equal rows. `None` if it is
    /// not stored.
    pub async fn epoch_of(&mut self, relation: &Relation) -> Result<Option<Epoch>> {
        let cancel = self.entry.start(&format!("epoch of {}", relation.name), &self.transaction);
        let epoch = contained_future(
            self.protocol(),
            crate::run::lookup::epoch_of(self, relation, &cancel),
        )
        .await;
        self.entry.finish(&self.transaction);
        epoch
    }

    /// Takes rows of a COPY FROM STDIN ([`StatementOutcome::copy_in`]).
    /// An error inside a transaction block fails the block.
    pub fn copy_in<'a>(
        &'a mut self,
        copy: &'a eddyline_sql::statement::CopyIn,
        rows: crate::CopyRows,
    ) -> BoxFuture<'a, Result<(u64, Epoch)>> {
        Box::pin(async move {
            let cancel = self.entry.continue_statement();
            let time = self.transaction.statement_time();
            let _deadline =
                StatementDeadline::start(self.variables.millis("statement_timeout"), &cancel);
            let result = contained_future(
                self.protocol(),
                time.scope(crate::run::copy::copy_in(self, copy, rows, &cancel)),
            )
            .await;
            if result.is_err() {
                self.transaction.fail();
            }
            self.entry.finish(&self.transaction);
            result
        })
    }
}

/// Measures a statement until its last row is sent.
pub(crate) struct StatementTimer {
    start: clock::Instant,
    histogram: metrics::Histogram,
}

impl Drop for StatementTimer {
    fn drop(&mut self) {
        self.histogram.record(self.start.elapsed().as_secs_f64());
    }
}
