//! Change data capture: one reader per source follows the log and copies tables beside it.
//!
//! The reader gives packets of changes, each for one table's job, and marks where source transactions end. A table is copied in chunks, and each
//! chunk enters the stream at the log position of its snapshot.
//!
//! Reading order: `contract` (what a server provides), `options`, `reader` with `outbox` and `spool`, `table` (one table's state), `snapshot`,
//! `monitor`, `admin` (what DDL does at the source), `verify`.

mod admin;
pub(super) mod contract;
mod monitor;
pub(super) mod options;
mod outbox;
mod reader;
mod snapshot;
pub(super) mod spool;
mod table;
mod verify;

pub use admin::{TableColumns, are_rivals, attach, columns, detach, schema_tables, tear_down, with_generated_names};
pub(crate) use admin::{set_up, validate, validate_table};
pub use verify::{Comparison, Difference, StoredCopy, verify};

use super::login::Dialect;
use super::{mysql, postgres};
use crate::{Offsets, ReaderStart, SourceReader};
use async_trait::async_trait;
use eddyline_protocol::{Catalog, ConnectorSpec};
use eddyline_types::{Error, ObjectId, Result};
use options::SourceOptions;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;

/// What a capture needs of the node that it runs on.
#[derive(Clone)]
pub struct CaptureContext {
    /// The source.
    pub source: ObjectId,
    /// Says which tables are captured.
    pub catalog: watch::Receiver<Arc<Catalog>>,
    /// A larger transaction is applied over several epochs, while readers wait.
    pub transaction_bytes: usize,
    /// Whether the process is near its memory limit. Such a transaction then slows down.
    pub is_memory_short: Arc<dyn Fn() -> bool + Send + Sync>,
    /// For transactions that wait for their commit.
    pub spool_dir: PathBuf,
    /// What it asks the rest of the system for.
    pub host: Arc<dyn CaptureHost>,
}

/// The rest of the system, as a capture sees it.
#[async_trait]
pub trait CaptureHost: Send + Sync {
    /// The source's offsets as of the last durable checkpoint.
    async fn durable_offsets(&self) -> Result<Offsets>;

    /// Has the next checkpoint start at once.
    async fn request_checkpoint(&self) -> Result<()>;

    /// Runs a statement to its end, even if the call is dropped.
    async fn execute(&self, statement: String) -> Result<()>;

    /// Sets or clears the source's entry in [`Catalog::incomplete`].
    async fn set_incomplete(&self, is_incomplete: bool) -> Result<()>;
}

/// Opens the reader of a source. It keeps its rate limit itself, and measures the backlog also while it is paused.
pub(crate) fn open(spec: &ConnectorSpec, start: ReaderStart, rate_limit: Option<u64>) -> Result<Box<dyn SourceReader>> {
    let options = Arc::new(SourceOptions::parse(spec)?);
    let context = start.capture.ok_or_else(|| Error::internal("change data capture is opened without its context"))?;
    match options.dialect {
        Dialect::Postgres => reader::open::<postgres::Source>(options, context, start.offsets, rate_limit),
        Dialect::MySql => reader::open::<mysql::Source>(options, context, start.offsets, rate_limit),
    }
}
