//! CDC sources and sinks for PostgreSQL and MySQL, and the source for MongoDB.
//!
//! Reading order: `login` (how a server is reached), [`cdc`] (what all sources share), `sink` (what
//! both sinks share), then `postgres`, `mysql` and `mongodb`.

pub mod cdc;
mod login;
mod mongodb;
mod mysql;
mod postgres;
pub(crate) mod sink;

use eddyline_env::spawn::JoinHandle;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The result of a query, as text.
type TextRows = Vec<Vec<Option<String>>>;

/// A field of a row; NULL is empty.
fn field(row: &[Option<String>], at: usize) -> &str {
    row.get(at).and_then(Option::as_deref).unwrap_or_default()
}

/// A field of the first row.
fn first(rows: &TextRows, at: usize) -> &str {
    rows.first().map_or("", |row| field(row, at))
}

/// A table in the external database. MySQL's databases count as schemas.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TableName {
    schema: String,
    name: String,
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.schema, self.name)
    }
}

/// A task that is aborted on drop.
struct OwnedTask<T = ()>(JoinHandle<T>);

impl<T> Drop for OwnedTask<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
