//! The interface between the CDC reader and an upstream database.

use super::options::CdcSourceOptions;
use super::spool::PacketSpool;
pub(crate) use super::upstream::{PartitionRange, SourceColumn, StoragePart, UpstreamTable};
use crate::connectors::database::{OwnedTask, TableName};
use async_trait::async_trait;
use eddyline_types::{Error, ErrorCause, Result, SqlState};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

/// The log no longer has the changes after our position.
pub(crate) const GAP: SqlState = SqlState("58P01");
/// Memory for transactions that were read and not yet applied.
const QUEUE_BYTES: usize = 16 << 20;
/// Queue overhead per transaction, excluding its rows.
const TRANSACTION_BYTES: usize = 1024;

/// The error for a gap in the log.
pub(crate) fn gap(reason: impl Display) -> Error {
    Error::user(GAP, format!("changes are lost: {reason}")).with_hint(
        "ALTER SOURCE ... RESNAPSHOT copies all its tables again, and ALTER TABLE ... RESNAPSHOT \
         one of them.").with_cause(ErrorCause::NeedsResnapshot)
}

/// The error for a log that has other commits before our position than those that were read.
pub(crate) fn diverged() -> Error {
    gap("the server's history differs from what was read; it was restored, or has failed over to \
         a replica that was behind")
}

/// The error for a server or table that is not set up for capture.
pub(crate) fn not_ready(message: impl Into<String>, remedy: impl Into<String>) -> Error {
    Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message).with_hint(remedy)
}

/// Key values by column, as text.
pub(crate) type UpstreamKey = BTreeMap<String, String>;

/// Which rows a snapshot reads.
pub(crate) enum SnapshotRows<'a> {
    /// In any order.
    All,
    /// Up to this many rows in upstream key order, after the key given as SQL literals. An empty
    /// key starts at the beginning.
    After(&'a [String], usize),
    /// The rows with these keys.
    Keys(&'a [UpstreamKey]),
}

/// Rows in the format of [`eddyline_formats::changes`].
#[derive(Clone)]
pub(crate) struct CdcPacket {
    pub bytes: Vec<u8>,
    pub rows: usize,
}

/// Whether a transaction is visible in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotVisibility {
    Visible,
    Invisible,
    Unknown,
}

/// A position in a replication log, persisted as its text.
pub(crate) trait LogPosition:
    Clone + Display + FromStr<Err = Error> + Send + Sync + 'static
{
    /// A commit, or progress without one.
    type LogStep: Clone + Display + Send + Sync + 'static;

    fn advance(&mut self, step: &Self::LogStep);

    /// Whether this position is at or after `other`.
    fn includes(&self, other: &Self) -> bool;

    /// The offset in the current server's log, comparable to [`ReplicationLag::end`].
    fn offset(&self) -> u64;

    /// Identifies the last commit before this position. A restored server reuses positions, but
    /// cannot repeat that commit.
    fn last_commit(&self) -> String;

    /// The inverse of [`LogPosition::last_commit`].
    fn with_last_commit(self, text: &str) -> Self;

    /// A commit's time in Unix microseconds, and its transaction ID.
    fn commit_of(step: &Self::LogStep) -> (i64, String);
}

/// The position of a snapshot relative to the log.
pub(crate) trait SnapshotPosition<P: LogPosition>: Send + Sync {
    /// No transaction visible in the snapshot comes after this [`LogPosition::offset`].
    fn end(&self) -> u64;

    fn sees(&self, step: &P::LogStep) -> SnapshotVisibility;

    /// `false` if the snapshot may miss a transaction before `position`.
    fn covers(&self, position: &P) -> bool;
}

/// A log event that affects a table but cannot be applied as row changes.
#[derive(Clone, Debug)]
pub(crate) enum TableInvalidation {
    /// Row changes are missing, for this reason.
    Changed(&'static str),
    /// DDL may have changed rows. `is_understood`: the new definition follows from the statement.
    Altered { is_understood: bool },
    /// The table can no longer be replicated.
    Unsupported(Error),
}

/// A statement in the log.
pub(crate) trait LoggedStatement: Send + Sync {
    /// Whether it may name a table, view or function.
    fn names(&self, table: &TableName) -> bool;

    /// Whether it is DML, which may also change tables that it does not name.
    fn is_dml(&self) -> bool;

    /// The name that a table has afterwards, if that is another.
    fn renames(&self, table: &TableName) -> Option<TableName>;

    /// Applies it to the definition of a table that it names. `None`: it changes no row.
    fn apply(&self, table: &mut UpstreamTable) -> Option<TableInvalidation>;
}

/// What a transaction has besides rows.
#[derive(Default)]
pub(crate) struct TransactionEffects {
    pub invalidated: Vec<(TableName, TableInvalidation)>,
    pub statements: Vec<Box<dyn LoggedStatement>>,
}

impl TransactionEffects {
    pub fn is_empty(&self) -> bool {
        self.invalidated.is_empty() && self.statements.is_empty()
    }

    pub fn invalidate(&mut self, table: &TableName, reason: &'static str) {
        if self.invalidated.iter().all(|(name, _)| name != table) {
            self.invalidated.push((table.clone(), TableInvalidation::Changed(reason)));
        }
    }
}

/// One committed transaction, or only progress.
pub(crate) struct CdcTransaction<S> {
    pub step: S,
    pub rows: PacketSpool,
    pub effects: TransactionEffects,
    _permit: OwnedSemaphorePermit,
}

/// The writing end of a [`ReplicationLog`].
pub(crate) struct LogSender<S> {
    transactions: mpsc::UnboundedSender<Result<CdcTransaction<S>>>,
    permits: Arc<Semaphore>,
    spool_dir: Arc<PathBuf>,
}

impl<S> LogSender<S> {
    /// An empty spool for a transaction's rows.
    pub fn spool(&self) -> PacketSpool {
        PacketSpool::new(self.spool_dir.clone())
    }

    /// Waits while the queue is full.
    pub async fn send(
        &self,
        step: S,
        rows: PacketSpool,
        effects: TransactionEffects,
    ) -> Result<()> {
        let bytes = (rows.bytes(|_| true) + TRANSACTION_BYTES).min(QUEUE_BYTES / 2);
        let closed = || Error::cancelled("the log is closed");
        let permits =
            self.permits.clone().acquire_many_owned(bytes as u32).await.map_err(|_| closed())?;
        self.transactions
            .send(Ok(CdcTransaction { step, rows, effects, _permit: permits }))
            .map_err(|_| closed())
    }
}

impl<S> CdcTransaction<S> {
    pub fn map_step<T>(self, map: impl FnOnce(S) -> T) -> CdcTransaction<T> {
        let CdcTransaction { step, rows, effects, _permit } = self;
        CdcTransaction { step: map(step), rows, effects, _permit }
    }

    /// Releases its queue permits, so that the caller can hold it while reading further
    /// transactions.
    pub fn leave_queue(&mut self) {
        drop(self._permit.split(self._permit.num_permits()));
    }

    /// Whether it has rows of a table.
    pub fn touches(&self, table: &TableName) -> bool {
        self.rows.bytes(|name| name == table) > 0
    }
}

/// Whole transactions in commit order. Dropping it closes its connection.
pub(crate) struct ReplicationLog<P: LogPosition> {
    transactions: mpsc::UnboundedReceiver<Result<CdcTransaction<P::LogStep>>>,
    /// The position up to which the server may discard its log.
    pub acknowledged: watch::Sender<Option<P>>,
    _task: OwnedTask,
}

impl<P: LogPosition> ReplicationLog<P> {
    /// Runs `read` until it fails or the log is dropped.
    pub fn start<F>(
        spool_dir: PathBuf,
        read: impl FnOnce(LogSender<P::LogStep>, watch::Receiver<Option<P>>) -> F,
    ) -> Self
    where
        F: Future<Output = Result<std::convert::Infallible>> + Send + 'static,
    {
        let ((sender, transactions), (acknowledged, durable)) =
            (mpsc::unbounded_channel(), watch::channel(None));
        let permits = Arc::new(Semaphore::new(QUEUE_BYTES));
        let reading = read(
            LogSender { transactions: sender.clone(), permits, spool_dir: Arc::new(spool_dir) },
            durable,
        );
        let task = eddyline_env::spawn::source(async move {
            let Err(error) = reading.await;
            // The receiver is gone if the log was dropped.
            let _ = sender.send(Err(error));
        });
        ReplicationLog { transactions, acknowledged, _task: OwnedTask(task) }
    }

    /// Cancel-safe.
    pub async fn next(&mut self) -> Result<CdcTransaction<P::LogStep>> {
        self.transactions
            .recv()
            .await
            .unwrap_or_else(|| Err(Error::internal("the replication log reader exited")))
    }

    /// Whether `next` has to wait.
    pub fn is_empty(&self) -> bool {
        self.transactions.is_empty()
    }
}

/// Where a log is opened.
pub(crate) enum LogStart<P> {
    At(P),
    /// At its current start; an existing slot is reused.
    Anywhere,
    /// At its end; an existing slot is replaced.
    NewSlot,
    /// At a snapshot that the connection then reads, independently of the source's own reader.
    WithSnapshot,
}

/// An opened log and its start position.
pub(crate) struct OpenLog<P: LogPosition> {
    pub log: ReplicationLog<P>,
    pub position: P,
    /// For [`LogStart::WithSnapshot`]: transactions before this offset may be visible in the
    /// snapshot; later ones are not.
    pub uncertain_until: u64,
}

/// How far the server is ahead.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplicationLag {
    /// The offset of the log's end.
    pub end: u64,
    /// Bytes from our position to `end`.
    pub bytes: Option<u64>,
    /// Bytes of log that the server retains for this source.
    pub retained_bytes: Option<u64>,
}

/// A connection that reads an upstream database's log and snapshots.
///
/// # Contract
/// After an error the connection is dropped. Errors with [`GAP`] say that the log cannot be
/// continued.
#[async_trait]
pub(crate) trait CdcDatabase: UpstreamCatalog + Sized + 'static {
    type Position: LogPosition;
    type SnapshotPosition: SnapshotPosition<Self::Position>;

    /// The log does not name columns, so it is opened again when a definition changes.
    const NEEDS_DEFINITIONS: bool;

    async fn connect(options: &Arc<CdcSourceOptions>) -> Result<Self>;

    async fn open_log(
        &mut self,
        start: LogStart<Self::Position>,
        tables: Vec<UpstreamTable>,
        spool_dir: PathBuf,
    ) -> Result<OpenLog<Self::Position>>;

    /// Ends the connection's snapshot, if it has one, and takes a new one.
    async fn begin(&mut self) -> Result<Self::SnapshotPosition>;

    /// Sends rows of the snapshot. For [`SnapshotRows::After`], returns the key of the last one as
    /// SQL constants.
    async fn read(
        &mut self,
        table: &UpstreamTable,
        rows: SnapshotRows<'_>,
        out: mpsc::Sender<CdcPacket>,
    ) -> Result<Vec<String>>;

    /// Ends the snapshot.
    async fn end(&mut self) -> Result<()>;

    async fn backlog(&mut self, position: Option<&Self::Position>) -> Result<ReplicationLag>;
}

/// Queries of the upstream catalog.
#[async_trait]
pub(crate) trait UpstreamCatalog: Send {
    /// The inner error says why the table cannot be replicated. If `is_attached`, it must already
    /// be published. `inherits`: the rows of inheritance children belong to it.
    async fn describe(
        &mut self,
        table: &TableName,
        is_attached: bool,
        inherits: bool,
    ) -> Result<Result<UpstreamTable>>;

    /// The [`LogPosition::offset`] from which on the definitions that were just read may be used.
    async fn described_offset(&mut self) -> Result<u64> {
        Ok(0)
    }

    /// Whether the log may have DDL on a table within these offsets.
    async fn has_ddl(
        &mut self,
        _table: &TableName,
        _offsets: std::ops::Range<u64>,
    ) -> Result<bool> {
        Ok(true)
    }

    /// The names of a schema's tables.
    async fn tables(&mut self, schema: &str) -> Result<Vec<String>>;

    /// The current name of a table, if the server knows tables by more than their names.
    async fn name_of(&mut self, _table: &UpstreamTable) -> Result<Option<TableName>> {
        Ok(None)
    }

    /// Tables with triggers, updatable views and functions.
    async fn indirect_writers(&mut self) -> Result<Vec<TableName>> {
        Ok(Vec::new())
    }

    /// Open transactions that may have written to the table before it was published.
    async fn writers(&mut self, _table: &UpstreamTable) -> Result<Vec<String>> {
        Ok(Vec::new())
    }
}

/// The upstream operations of DDL statements.
#[async_trait]
pub(crate) trait CdcAdmin: UpstreamCatalog + Sync {
    /// Checks settings and privileges, and creates what the source needs.
    async fn set_up(&mut self) -> Result<()>;

    /// Ensures that a table is readable and published. Returns warnings.
    async fn attach(&mut self, table: &UpstreamTable) -> Result<Vec<String>>;
}
