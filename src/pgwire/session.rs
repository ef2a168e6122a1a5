//! The interface to the session crate, as traits so that connections can be tested without an
//! engine.

use crate::encode::TextSettings;
use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, SchemaRef};
use eddyline_login::scram::ScramExchange;
use eddyline_login::throttle::LoginPermit;
use eddyline_login::tls::ServerTls;
use eddyline_session::{
    CancelKey, ClientMemoryAccount, ClientMemoryBudget, ClientProtocol, ClientStatement, CopyIn,
    Frontend, RowStream, Session, SessionInbox, SessionOptions, SessionStatement, StatementOutcome,
    SuspendedStatement, TimeLimit, TransactionStatus,
};
use eddyline_types::sql_types::UnmodifiedType;
use eddyline_types::{Error, Result, SqlState};
use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;

/// Opens sessions: [`Frontend`], or a fake.
pub trait SessionFactory: Clone + Send + Sync + 'static {
    type Client: WireSession;
    /// Precedes a login.
    fn synchronize_catalog(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
    /// Starts a SCRAM exchange; `None`: no authentication is required.
    fn challenge(&self, _options: &mut SessionOptions) -> Result<Option<ScramExchange>> {
        Ok(None)
    }
    /// Waits for the login throttle. Hold the permit until the login is accepted or rejected.
    fn login_permit(&self, peer: IpAddr) -> impl Future<Output = Option<LoginPermit>> + Send {
        let _ = peer;
        std::future::ready(None)
    }
    /// The error for a failed login.
    fn refuse_login(&self, user: &str, peer: IpAddr) -> impl Future<Output = Error> + Send {
        let _ = peer;
        std::future::ready(Error::internal(format!("no password was requested from user {user}")))
    }
    /// The TLS configuration, if any.
    fn tls(&self) -> Option<Arc<ServerTls>> {
        None
    }
    fn open(&self, options: SessionOptions) -> Result<Self::Client>;
    /// Cancels a session's running statement.
    fn cancel(&self, key: CancelKey);
    /// Cancels the statements of all sessions.
    fn shutdown(&self);
    /// Maximum number of concurrent sessions.
    fn max_sessions(&self) -> usize;
}

/// A session: [`Session`], which documents the methods, or a fake.
pub trait WireSession: Send + 'static {
    /// A parsed statement.
    type Statement: Clone + Send + Sync + 'static;
    /// A bound statement.
    type Prepared: StatementSignature;

    /// For BackendKeyData.
    fn cancel_key(&self) -> CancelKey;
    /// For ReadyForQuery.
    fn transaction_status(&self) -> TransactionStatus;
    /// The memory account charged for the client's messages.
    fn account(&self) -> ClientMemoryAccount {
        ClientMemoryBudget::new(usize::MAX / 4).account("test")
    }
    /// The idle timeout.
    fn idle_timeout(&self) -> Option<TimeLimit> {
        None
    }
    /// A statement failed after it had begun to run: a transaction block fails with it.
    fn statement_failed(&mut self);
    /// Applies the `set_config` calls of the statement whose rows were sent.
    fn apply_setting_changes(&mut self) -> Result<()> {
        Ok(())
    }
    /// For ParameterStatus: what has changed.
    fn reported_variables(&mut self) -> Vec<(&'static str, String)>;
    /// The type as which the client's text is parsed: it carries the session's time zone.
    fn client_type(&self, data_type: &DataType) -> DataType {
        data_type.clone()
    }
    /// Splits a text into statements.
    fn parse(&self, sql: &str) -> Result<Vec<Self::Statement>>;
    /// Begins the implicit transaction of a multi-statement query or pipeline.
    fn begin_text(&mut self);
    /// Ends the implicit transaction, or releases what a failed block holds.
    fn end_text(&mut self) -> impl Future<Output = Result<()>> + Send;
    /// Binds a statement.
    fn prepare(
        &mut self,
        statement: &Self::Statement,
        hints: &[Option<UnmodifiedType>],
    ) -> impl Future<Output = Result<Arc<Self::Prepared>>> + Send;
    fn execute(
        &mut self,
        prepared: &Self::Prepared,
        parameters: &[ArrayRef],
    ) -> impl Future<Output = Result<StatementOutcome>> + Send;
    /// Runs a statement of a simple query, whose columns the client has not been told.
    fn execute_simple(
        &mut self,
        prepared: &Self::Prepared,
    ) -> impl Future<Output = Result<StatementOutcome>> + Send {
        self.execute(prepared, &[])
    }
    /// Runs a simple query by a cached plan, if there is one.
    fn execute_cached(
        &mut self,
        _sql: &str,
    ) -> impl Future<Output = Option<Result<StatementOutcome>>> + Send {
        async { None }
    }
    /// The cached result of parsing and binding a text.
    fn cached_statement(
        &mut self,
        _sql: &str,
        _hints: &[Option<UnmodifiedType>],
    ) -> Option<Arc<Self::Prepared>> {
        None
    }
    /// The same for a statement that gets a name.
    fn shared_named_statement(
        &self,
        _sql: &str,
        _hints: &[Option<UnmodifiedType>],
    ) -> Option<Arc<Self::Prepared>> {
        None
    }
    /// The form in which a statement that was just prepared is kept under a name.
    fn named_statement(&self, prepared: Arc<Self::Prepared>) -> Result<Arc<Self::Prepared>> {
        Ok(prepared)
    }
    /// Suspends the statement whose rows were being sent.
    fn suspend(&self) -> SuspendedStatement {
        SuspendedStatement::default()
    }
    /// Resumes it before more of its rows are sent.
    fn resume(&self, _statement: SuspendedStatement) {}
    /// Columns of a cursor that DECLARE opened.
    fn cursor_schema(&self, name: &str) -> Option<SchemaRef>;
    /// The cursor that a statement names.
    fn cursor_of(_: &Self::Statement) -> Option<&str> {
        None
    }
    /// Makes a cursor of the rest of a portal's rows.
    fn adopt_cursor(&mut self, _name: &str, _schema: &SchemaRef, _rows: RowStream) {}
    /// Closes a cursor, if there is one.
    fn close_cursor(&mut self, _name: &str) {}
    /// Notifications and termination requests for the session.
    fn inbox(&self) -> Arc<SessionInbox> {
        Arc::default()
    }
    /// The session's text encoding and output styles.
    fn presentation(&self) -> TextSettings {
        TextSettings::default()
    }
    /// Makes a protocol-level prepared statement known to EXECUTE and DEALLOCATE.
    fn note_wire_statement(&mut self, name: &str, prepared: Option<Arc<Self::Prepared>>);
    /// Names of the protocol-level statements that DEALLOCATE has dropped.
    fn take_deallocated(&mut self) -> Vec<String>;
    /// Names and types of the columns that a COPY FROM STDIN is sent.
    fn copy_columns(&self, copy: &CopyIn) -> Result<Vec<(String, DataType)>>;
    /// Writes the rows of a COPY FROM STDIN; gives their number.
    fn copy_in(
        &mut self,
        copy: &CopyIn,
        rows: eddyline_session::CopyRows,
    ) -> impl Future<Output = Result<u64>> + Send;
}

/// Parameter and result types of a prepared statement.
pub trait StatementSignature: Send + Sync + 'static {
    /// Types of the parameters.
    fn parameters(&self) -> &[DataType];
    /// Columns of the result, if any.
    fn result(&self) -> Option<&SchemaRef>;
    /// Whether the dimensions of an array in `$number` make no difference.
    fn ignores_dimensions(&self, _number: usize) -> bool {
        false
    }
}

impl SessionFactory for Frontend {
    type Client = Session;

    fn open(&self, options: SessionOptions) -> Result<Session> {
        Frontend::open(self, options)
    }

    fn tls(&self) -> Option<Arc<ServerTls>> {
        Frontend::tls(self)
    }

    async fn synchronize_catalog(&self) {
        Frontend::synchronize_catalog(self).await
    }

    fn challenge(&self, options: &mut SessionOptions) -> Result<Option<ScramExchange>> {
        Frontend::challenge(self, options)
    }

    async fn login_permit(&self, peer: IpAddr) -> Option<LoginPermit> {
        Some(Frontend::login_permit(self, peer).await)
    }

    async fn refuse_login(&self, user: &str, peer: IpAddr) -> Error {
        Frontend::refuse_login(self, user, peer, ClientProtocol::Postgres).await
    }

    fn cancel(&self, key: CancelKey) {
        Frontend::cancel(self, key);
    }

    fn shutdown(&self) {
        Frontend::shutdown(self);
    }

    fn max_sessions(&self) -> usize {
        self.limits().sessions(true)
    }
}

impl WireSession for Session {
    type Statement = SessionStatement;
    type Prepared = ClientStatement;

    fn cancel_key(&self) -> CancelKey {
        Session::cancel_key(self)
    }

    fn account(&self) -> ClientMemoryAccount {
        Session::account(self).clone()
    }

    fn transaction_status(&self) -> TransactionStatus {
        Session::transaction_status(self)
    }

    fn idle_timeout(&self) -> Option<TimeLimit> {
        Session::idle_timeout(self)
    }

    fn statement_failed(&mut self) {
        Session::statement_failed(self);
    }

    fn apply_setting_changes(&mut self) -> Result<()> {
        Session::apply_setting_changes(self)
    }

    fn reported_variables(&mut self) -> Vec<(&'static str, String)> {
        Session::reported_variables(self)
    }

    fn client_type(&self, data_type: &DataType) -> DataType {
        Session::client_type(self, data_type)
    }

    fn parse(&self, sql: &str) -> Result<Vec<SessionStatement>> {
        Session::parse(self, sql)
    }

    fn begin_text(&mut self) {
        Session::begin_text(self);
    }

    async fn end_text(&mut self) -> Result<()> {
        Session::end_text(self).await
    }

    async fn prepare(
        &mut self,
        statement: &SessionStatement,
        hints: &[Option<UnmodifiedType>],
    ) -> Result<Arc<ClientStatement>> {
        Ok(Arc::new(ClientStatement::Unnamed(Session::prepare(self, statement, hints).await?)))
    }

    async fn execute(
        &mut self,
        prepared: &ClientStatement,
        parameters: &[ArrayRef],
    ) -> Result<StatementOutcome> {
        self.execute_described(prepared, parameters).await
    }

    async fn execute_simple(&mut self, prepared: &ClientStatement) -> Result<StatementOutcome> {
        match prepared {
            ClientStatement::Unnamed(own) => {
                self.execute_text(own.statement.text(), own, &[]).await
            }
            ClientStatement::Named(_) => self.execute_described(prepared, &[]).await,
        }
    }

    async fn execute_cached(&mut self, sql: &str) -> Option<Result<StatementOutcome>> {
        let (prepared, parameters) = self.cached_query(sql)?;
        Some(self.execute_text(sql.trim().trim_end_matches(';'), &prepared, &parameters).await)
    }

    fn cached_statement(
        &mut self,
        sql: &str,
        hints: &[Option<UnmodifiedType>],
    ) -> Option<Arc<ClientStatement>> {
        Session::cached_statement(self, sql, hints).map(ClientStatement::Unnamed).map(Arc::new)
    }

    fn shared_named_statement(
        &self,
        sql: &str,
        hints: &[Option<UnmodifiedType>],
    ) -> Option<Arc<ClientStatement>> {
        Session::shared_named_statement(self, sql, hints).map(Arc::new)
    }

    fn named_statement(&self, prepared: Arc<ClientStatement>) -> Result<Arc<ClientStatement>> {
        match Arc::try_unwrap(prepared) {
            Ok(ClientStatement::Unnamed(own)) => Session::named_statement(self, own).map(Arc::new),
            Ok(named) => Ok(Arc::new(named)),
            Err(held_elsewhere) => Ok(held_elsewhere),
        }
    }

    fn suspend(&self) -> SuspendedStatement {
        Session::suspend(self)
    }

    fn resume(&self, statement: SuspendedStatement) {
        Session::resume(self, statement);
    }

    fn cursor_schema(&self, name: &str) -> Option<SchemaRef> {
        Session::cursor_schema(self, name)
    }

    fn cursor_of(statement: &SessionStatement) -> Option<&str> {
        statement.cursor()
    }

    fn adopt_cursor(&mut self, name: &str, schema: &SchemaRef, rows: RowStream) {
        Session::adopt_cursor(self, name, schema, rows);
    }

    fn close_cursor(&mut self, name: &str) {
        Session::close_cursor(self, name);
    }

    fn inbox(&self) -> Arc<SessionInbox> {
        Session::inbox(self)
    }

    fn presentation(&self) -> TextSettings {
        let (encoding, style) = self.text_settings();
        TextSettings { encoding, style }
    }

    fn note_wire_statement(&mut self, name: &str, prepared: Option<Arc<ClientStatement>>) {
        Session::note_wire_statement(self, name, prepared);
    }

    fn take_deallocated(&mut self) -> Vec<String> {
        Session::take_deallocated(self)
    }

    fn copy_columns(&self, copy: &CopyIn) -> Result<Vec<(String, DataType)>> {
        let catalog = self.catalog();
        let dropped =
            || Error::user(SqlState::UNDEFINED_TABLE, "the table was dropped concurrently");
        let relation = catalog.relations.get(&copy.relation).ok_or_else(dropped)?;
        copy.columns
            .iter()
            .map(|c| {
                relation
                    .columns
                    .get(*c)
                    .map(|c| (c.name.clone(), c.ty.data_type.clone()))
                    .ok_or_else(dropped)
            })
            .collect()
    }

    async fn copy_in(&mut self, copy: &CopyIn, rows: eddyline_session::CopyRows) -> Result<u64> {
        Ok(Session::copy_in(self, copy, rows).await?.0)
    }
}

impl StatementSignature for ClientStatement {
    fn parameters(&self) -> &[DataType] {
        ClientStatement::parameters(self)
    }

    fn result(&self) -> Option<&SchemaRef> {
        ClientStatement::result(self)
    }

    fn ignores_dimensions(&self, number: usize) -> bool {
        ClientStatement::ignores_dimensions(self, number)
    }
}
