//! Apache Iceberg tables, as its specification defines them: formats 1 to 3 are read, 2 and 3 are
//! written.
//!
//! Reading order: `format` (metadata files, without I/O), `catalog` and `io` (where they are),
//! `table` (the handle), `read` (scans and changes), `write` (the committer and maintenance).
//! `key_index` finds rows by key for both.

mod catalog;
mod format;
mod io;
mod key_index;
mod read;
mod table;
mod write;

pub use catalog::{CatalogLocation, RestSettings, TableSettings};
pub use format::metadata::{TableLineage, TableMetadata, TableSnapshot};
pub use format::schema::{IcebergType, NestedField};
pub use read::changes::{ChangePlanner, SnapshotChanges};
pub use read::inspect::MetadataTable;
pub use read::ledger::ChangedSlots;
pub use read::scan::{FileSelection, ScannedRows, TableScanner};
pub use table::IcebergTable;
pub use write::committer::{SinkProgress, TableCommitter};
pub use write::definition::{FieldBinding, TableDeclaration};
pub use write::maintenance::MaintenancePolicy;
pub use write::values::stored_rows;

use eddyline_types::{Error, SqlState};

/// Requests for small files that one operation has in flight.
const CONCURRENT_REQUESTS: usize = 16;

/// Runs that many requests at a time, and keeps their order.
async fn concurrently<T>(
    requests: Vec<futures::future::BoxFuture<'_, Result<T, Error>>>,
) -> Result<Vec<T>, Error> {
    use futures::{StreamExt, TryStreamExt};
    futures::stream::iter(requests).buffered(CONCURRENT_REQUESTS).try_collect().await
}

fn malformed(what: impl std::fmt::Display) -> Error {
    Error::user(SqlState::DATA_EXCEPTION, format!("the Iceberg table is malformed: {what}"))
}

fn invalid(message: impl Into<String>) -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
}

/// A random UUID of version 4.
fn new_uuid() -> String {
    let [high, low] = [(); 2].map(|()| format!("{:016x}", eddyline_env::random::next_u64()));
    format!("{}-{}-4{}-a{}-{}", &high[..8], &high[8..12], &high[13..], &low[1..4], &low[4..])
}

fn percent_encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>().replace('+', "%20")
}
