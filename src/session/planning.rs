//! Parses and binds a session's statements, within its memory budget and until it is cancelled.

use crate::budget;
use crate::deadline::StatementDeadline;
use crate::panic_guard::contained;
use crate::prepared::BindEnvironment;
use crate::read_consistency::Access;
use crate::session::Session;
use crate::statement::{PreparedStatement, SessionStatement};
use eddyline_env::spawn;
use eddyline_expr::cancellation;
use eddyline_ledger::MemoryKind;
use eddyline_serving::{CancelReason, CancelToken};
use eddyline_types::sql_types::UnmodifiedType;
use eddyline_types::{Result, SqlState};
use std::sync::Arc;

/// Longer SQL text is planned without blocking other sessions.
const LONG_TEXT: usize = 250;

/// Longer SQL text is planned with limited concurrency.
const LARGE_TEXT: usize = 16 << 10;

impl Session {
    /// Splits a text into statements. A syntax error (42601, with the position in `sql`) refuses
    /// the whole text. Empty statements between semicolons are left out; a text without any
    /// statement gives none. An error inside a transaction block fails the block.
    pub fn parse(&self, sql: &str) -> Result<Vec<SessionStatement>> {
        // A running statement may parse texts of its own.
        let is_nested = self.entry.is_running();
        let parsed = if is_nested || sql.len() <= LONG_TEXT {
            self.parse_quietly(sql)
        } else {
            let cancel = self.entry.start_unbound(sql, &self.transaction);
            let _deadline =
                StatementDeadline::start(self.variables.millis("statement_timeout"), &cancel);
            let parsed = self.parse_quietly(sql);
            self.entry.finish(&self.transaction);
            parsed
        };
        parsed.inspect_err(|error| {
            self.failed(error);
            if !is_nested {
                self.entry.start_unbound(sql, &self.transaction);
                self.entry.finish(&self.transaction);
            }
        })
    }

    /// The same without any effect on the session.
    pub(crate) fn parse_quietly(&self, sql: &str) -> Result<Vec<SessionStatement>> {
        let mut room = self.account.charge(MemoryKind::Parser);
        let work = || {
            eddyline_sql::parse_within(sql, |bytes| {
                if sql.len() > LONG_TEXT { room.resize(bytes) } else { Ok(()) }
            })
        };
        let parse = || budget::measured(|| self.interruptible(work));
        let (parsed, bytes) = if sql.len() > LONG_TEXT {
            spawn::heavy(sql.len() > LARGE_TEXT, parse)
        } else {
            parse()
        };
        let held = room.resize(bytes.max(sql.len())).map(|()| Arc::new(room));
        let (parsed, held) = (parsed?, held?);
        Ok(parsed.into_iter().map(|parsed| SessionStatement::held(parsed, &held)).collect())
    }

    /// Runs a phase that never awaits, until the running statement is cancelled.
    pub(crate) fn interruptible<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        // An idle session still has the token of its last statement.
        let cancel =
            if self.entry.is_running() { self.entry.cancel() } else { CancelToken::default() };
        contained(self.protocol(), || cancellation::scope(&cancel.as_check(), work)?)
    }

    /// One attempt of [`Session::prepare`], without any effect on the session.
    pub(crate) fn bind(
        &self,
        statement: &SessionStatement,
        hints: &[Option<UnmodifiedType>],
    ) -> Result<PreparedStatement> {
        let is_long = statement.text().len() > LONG_TEXT;
        let bind = || {
            let mut room = self.account.charge(MemoryKind::Plan);
            room.resize(if is_long { eddyline_sql::weight(statement.parsed()) } else { 0 })?;
            let (prepared, bytes) = budget::measured(|| {
                self.interruptible(|| BindEnvironment::of(self).prepare(statement, hints))
            });
            room.resize(bytes)?;
            prepared.map(|prepared| prepared.held(room))
        };
        if is_long { spawn::heavy(statement.text().len() > LARGE_TEXT, bind) } else { bind() }
    }

    /// Binds a statement: types of its parameters and of its result. `hints`: types that the client
    /// declared for `$1`, `$2`, ... (`None`: not told).
    /// An error inside a transaction block fails the block.
    pub async fn prepare(
        &mut self,
        statement: &SessionStatement,
        hints: &[Option<UnmodifiedType>],
    ) -> Result<Arc<PreparedStatement>> {
        let cancel = self.entry.start_unbound(statement.text(), &self.transaction);
        let _deadline =
            StatementDeadline::start(self.variables.millis("statement_timeout"), &cancel);
        let prepared =
            self.plan(statement, hints, &cancel).await.inspect(|_| self.entry.set_bound());
        self.entry.finish(&self.transaction);
        prepared
    }

    /// [`Session::prepare`] as part of the running statement.
    pub(crate) async fn plan(
        &mut self,
        statement: &SessionStatement,
        hints: &[Option<UnmodifiedType>],
        cancel: &CancelToken,
    ) -> Result<Arc<PreparedStatement>> {
        self.refresh_catalog().await;
        self.files.fresh = Some(0);
        let mut prepared = self.bind(statement, hints);
        // Another frontend may have made it a moment ago.
        if prepared.as_ref().is_err_and(|e| {
            e.sqlstate() == SqlState::UNDEFINED_TABLE || e.sqlstate() == SqlState::UNDEFINED_COLUMN
        }) && self.frontend.coordinator().catch_up().await
        {
            prepared = self.bind(statement, hints);
        }
        if prepared.is_err() && !self.frontend.coordinator().is_current() {
            // An error is no more reliable than the catalog.
            let synchronized = self.synchronize(Access::Read, cancel).await;
            prepared = synchronized.and_then(|()| self.bind(statement, hints));
        }
        while let Some(files) = self.files.take_missed() {
            let sampled = async {
                self.check_role()?;
                self.sample_files(files).await
            };
            prepared = cancel.race(sampled).await.and_then(|()| self.bind(statement, hints));
        }
        self.files.fresh = None;
        if let Some(first) = prepared.as_ref().ok().filter(|first| !first.unsampled.is_empty()) {
            Box::pin(self.sample(&first.unsampled)).await;
            prepared = self.bind(statement, hints);
        }
        if !prepared.as_ref().is_ok_and(PreparedStatement::ends_failure) {
            self.transaction.check_alive()?;
            // Execution has its own token and timeout. A plan that is ready is kept, even if
            // sampling has outlasted the timeout.
            if cancel.reason() == Some(CancelReason::User) {
                prepared = Err(CancelReason::User.error());
            }
        }
        if let Err(e) = &prepared {
            self.failed(e);
            if e.sqlstate() == SqlState::INSUFFICIENT_PRIVILEGE {
                self.frontend.audit().statement(self.entry.options(), statement.text(), Some(e));
            }
        }
        prepared.map(Arc::new)
    }
}
