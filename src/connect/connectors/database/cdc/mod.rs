//! Change data capture (CDC): one reader per source streams the replication log and snapshots
//! tables concurrently.
//!
//! The reader emits packets of changes, each for one table's job, and marks upstream transaction
//! boundaries. A table is snapshotted in chunks, and each chunk enters the stream at the log
//! position of its snapshot.
//!
//! Reading order: `contract` (what a server provides), `connection`, `options`, `reader` with
//! `outbox` and `spool`, `table` (one table's state), `snapshot`, `monitor`, `faults`, `holds`; for schema
//! changes `upstream`, `schema`, `migration`, `evolution` and `following`; then `events`, `admin`
//! (what DDL does at the source), `verify` with `canonical`.

mod admin;
mod canonical;
mod connection;
pub(super) mod contract;
pub(super) mod events;
mod evolution;
mod faults;
mod following;
mod holds;
mod migration;
mod monitor;
pub(super) mod options;
mod outbox;
mod reader;
mod renames;
mod schema;
mod snapshot;
pub(super) mod spool;
mod table;
mod upstream;
mod verify;

pub use admin::{
    TableColumns, UpstreamAdmin, detach, import_statement, share_replication_identity, tear_down,
    with_generated_names,
};
pub(crate) use admin::{set_up, validate, validate_table};
pub use migration::{RowConversion, TableMigration};
pub use options::imports;
pub use verify::{RowDifference, StoredCopy, TableComparison, verify};

use crate::common::{self, CommonOptions};
use crate::{ReaderStart, SourceCheckpoints, SourceReader};
use eddyline_protocol::fault::RelationFault;
use eddyline_protocol::hold::HoldReason;
use eddyline_protocol::{Catalog, ConnectorSpec, Relation};
use eddyline_types::{ObjectId, Result};
use futures::future::BoxFuture;
use options::CdcSourceOptions;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;

/// The node's settings and services that a CDC reader uses.
#[derive(Clone)]
pub struct CdcContext {
    /// The source.
    pub source: ObjectId,
    /// Says which tables are captured.
    pub catalog: watch::Receiver<Arc<Catalog>>,
    /// A larger transaction is applied over several epochs, while readers wait.
    pub transaction_bytes: usize,
    /// Whether the process is near its memory limit. Large transactions are then throttled.
    pub is_memory_short: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The directory that uncommitted transactions spill to.
    pub spool_dir: PathBuf,
    /// Checkpoints and DDL.
    pub host: Arc<dyn CdcHost>,
}

/// The engine operations that a CDC reader calls.
pub trait CdcHost: SourceCheckpoints {
    /// Alters a table, unless it has changed. The statement completes even if the future is
    /// dropped.
    fn migrate(&self, table: Arc<Relation>, migration: TableMigration)
    -> BoxFuture<'_, Result<()>>;

    /// Gives a table other options.
    fn configure(
        &self,
        table: Arc<Relation>,
        options: std::collections::BTreeMap<String, String>,
    ) -> BoxFuture<'_, Result<()>>;

    /// Runs a statement to completion with the privileges of the source's owner.
    fn execute_as_owner(&self, statement: String) -> BoxFuture<'_, Result<()>>;

    /// Whether a table has rejected a value since its snapshot began, as of the last durable
    /// checkpoint.
    fn has_rejected_values(&self, table: ObjectId) -> BoxFuture<'_, Result<bool>>;

    /// Whether a table has rows in `eddy_catalog.errors`.
    fn has_error_records(&self, table: ObjectId) -> BoxFuture<'_, Result<bool>>;

    /// Sets or clears entries in [`Catalog::faults`].
    fn set_faults(
        &self,
        faults: Vec<(ObjectId, Option<RelationFault>)>,
    ) -> BoxFuture<'_, Result<()>>;

    /// Changes entries of [`Catalog::holds`].
    fn set_holds(&self, holds: Vec<(ObjectId, Option<HoldReason>)>) -> BoxFuture<'_, Result<()>>;

    /// Sets or clears the source's entry in [`Catalog::incomplete`].
    fn set_incomplete(&self, is_incomplete: bool) -> BoxFuture<'_, Result<()>>;
}

/// Opens a source's reader. It enforces the rate limit itself, and keeps measuring lag while
/// paused.
pub fn open(
    spec: &ConnectorSpec,
    start: ReaderStart,
    context: CdcContext,
) -> Result<Box<dyn SourceReader>> {
    let CommonOptions { own, limit: rate_limit, .. } = common::of_source(spec)?;
    let options = Arc::new(CdcSourceOptions::parse(&own)?);
    reader::open(options, context, start.offsets, rate_limit)
}
