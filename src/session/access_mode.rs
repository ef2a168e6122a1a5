//! READ ONLY and READ WRITE. A transaction block keeps its own mode; outside one, `default_transaction_read_only` decides.

use crate::session::Session;
use eddyline_types::{Error, ObjectId, Result, SqlState};

/// The variable that shows and sets the mode of the current transaction.
pub(crate) const VARIABLE: &str = "transaction_read_only";

impl Session {
    pub(crate) fn is_read_only(&self) -> bool {
        self.transaction.read_only().unwrap_or_else(|| self.variables.is_on("default_transaction_read_only"))
    }

    /// Refuses a command in a read-only transaction.
    pub(crate) fn check_writable(&self, command: &str) -> Result<()> {
        if self.is_read_only() {
            return Err(Error::user(SqlState::READ_ONLY_TRANSACTION, format!("cannot execute {command} in a read-only transaction")));
        }
        Ok(())
    }

    /// The same for DML. As in PostgreSQL, temporary tables are always writable.
    pub(crate) fn check_table_writable(&self, table: ObjectId, command: &str) -> Result<()> {
        let is_temporary = || self.frontend.catalog().relations.get(&table).is_some_and(|r| r.is_temporary());
        self.check_writable(command).or_else(|error| if is_temporary() { Ok(()) } else { Err(error) })
    }

    /// Sets the mode of the open block.
    pub(crate) fn set_access_mode(&mut self, read_only: bool) -> Result<()> {
        if !read_only && self.is_read_only() && !self.transaction.is_unused() {
            return Err(Error::user(SqlState::ACTIVE_TRANSACTION, "transaction read-write mode must be set before any query"));
        }
        self.transaction.set_read_only(read_only);
        Ok(())
    }

    /// Passes the mode on to SHOW, `current_setting` and the sequence functions. Called before each statement.
    pub(crate) fn publish_access_mode(&mut self) -> Result<()> {
        let read_only = self.is_read_only();
        self.numbers.set_read_only(read_only);
        if self.variables.is_on(VARIABLE) == read_only { Ok(()) } else { self.variables.set(VARIABLE, &read_only.to_string()) }
    }
}
