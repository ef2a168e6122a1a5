//! Access mode and isolation level. A transaction block keeps its own; outside one, the
//! `default_transaction_*` settings decide.

use crate::session::Session;
use eddyline_sql::statement::{IsolationLevel, TransactionModes};
use eddyline_types::{Error, ObjectId, Result, SqlState};

/// The variables that show and set the modes of the current transaction.
pub(crate) const READ_ONLY: &str = "transaction_read_only";
pub(crate) const ISOLATION: &str = "transaction_isolation";

impl Session {
    pub(crate) fn is_read_only(&self) -> bool {
        self.frontend.limits().is_read_only
            || self
                .transaction
                .read_only()
                .unwrap_or_else(|| self.variables.is_on("default_transaction_read_only"))
    }

    /// Refuses a command in a read-only transaction.
    pub fn check_writable(&self, command: &str) -> Result<()> {
        if self.is_read_only() {
            return Err(Error::user(
                SqlState::READ_ONLY_TRANSACTION,
                format!("cannot execute {command} in a read-only transaction"),
            ));
        }
        Ok(())
    }

    /// The same for DML. As in PostgreSQL, temporary tables are always writable.
    pub fn check_table_writable(&self, table: ObjectId, command: &str) -> Result<()> {
        let is_temporary =
            || self.view.stored().relations.get(&table).is_some_and(|r| r.is_temporary());
        self.check_writable(command)
            .or_else(|error| if is_temporary() { Ok(()) } else { Err(error) })
    }

    /// The level that a variable names.
    pub(crate) fn isolation_in(&self, variable: &str) -> IsolationLevel {
        let name = self.variables.get(variable);
        IsolationLevel::ALL.into_iter().find(|level| Some(level.name()) == name).unwrap_or_default()
    }

    pub(crate) fn isolation(&self) -> IsolationLevel {
        if self.transaction.is_open() {
            self.transaction.isolation
        } else {
            self.isolation_in("default_transaction_isolation")
        }
    }

    /// Sets the modes of the open block.
    pub(crate) fn set_modes(&mut self, modes: TransactionModes) -> Result<()> {
        let too_late = |what: &str| {
            Err(Error::user(SqlState::ACTIVE_TRANSACTION, format!("{what} before any query")))
        };
        if modes.read_only == Some(false) && self.is_read_only() && !self.transaction.is_unused() {
            return too_late("transaction read-write mode must be set");
        }
        if modes.isolation.is_some_and(|level| level != self.isolation())
            && !self.transaction.is_unused()
        {
            return too_late("SET TRANSACTION ISOLATION LEVEL must be called");
        }
        modes.read_only.into_iter().for_each(|read_only| self.transaction.set_read_only(read_only));
        self.transaction.isolation = modes.isolation.unwrap_or(self.transaction.isolation);
        Ok(())
    }

    /// Passes the modes on to SHOW and to functions. Called before each statement.
    pub(crate) fn publish_modes(&mut self) -> Result<()> {
        let (read_only, isolation) = (self.is_read_only(), self.isolation().name());
        self.numbers.set_read_only(read_only);
        self.control
            .begin_statement(self.transaction.is_open(), self.variables.millis("lock_timeout"));
        if self.variables.get(ISOLATION) != Some(isolation) {
            self.variables.set(ISOLATION, isolation)?;
        }
        if self.variables.is_on(READ_ONLY) == read_only {
            Ok(())
        } else {
            self.variables.set(READ_ONLY, &read_only.to_string())
        }
    }
}
