//! CDC sources and sinks for PostgreSQL and MySQL.
//!
//! Reading order: `login` (how a server is reached), [`cdc`] (what both sources share), `sink` (what both sinks share), then `postgres`
//! and `mysql`.

pub mod cdc;
mod login;
mod mysql;
mod postgres;
pub(crate) mod sink;

use arrow::datatypes::DataType;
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

/// The digits of an exact number before and after the point.
fn digits(of: &DataType) -> Option<(i8, i8)> {
    match of {
        DataType::Int16 => Some((5, 0)),
        DataType::Int32 => Some((10, 0)),
        DataType::Int64 => Some((19, 0)),
        DataType::Decimal128(precision, scale) | DataType::Decimal256(precision, scale) => Some((*precision as i8 - scale, *scale)),
        _ => None,
    }
}

/// Whether one type holds all values of another exactly.
pub fn holds(wide: &DataType, narrow: &DataType) -> bool {
    use DataType as T;
    match (wide, narrow) {
        _ if wide == narrow => true,
        (T::Utf8, _) | (T::Float64, T::Float32 | T::Int16 | T::Int32) | (T::Timestamp(..), T::Date32) => true,
        (T::List(wide), T::List(narrow)) => holds(wide.data_type(), narrow.data_type()),
        _ => {
            digits(wide).zip(digits(narrow)).is_some_and(|(own, other)| own.0 >= other.0 + i8::from(wide.is_integer()) && own.1 >= other.1)
        }
    }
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
