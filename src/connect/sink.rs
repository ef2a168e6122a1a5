//! The contract of sink writers.
//!
//! The engine logs changes and passes them to a [`SinkWriter`] after they commit, in order, and
//! again after any failure. A writer only has to deliver them durably and report the position that
//! it has reached.

use arrow::array::{Int16Array, RecordBatch};
use async_trait::async_trait;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::plan::{SinkMode, change};
use eddyline_types::{Error, ObjectId, Result};
use std::time::Duration;

/// What is needed to open a writer.
#[derive(Clone, Debug)]
pub struct SinkWriterParams {
    /// The sink.
    pub relation: ObjectId,
    /// The sink's name at its target, unique across clusters.
    pub name: String,
    /// See [`eddyline_protocol::Catalog::timelines_of`].
    pub timelines: Vec<(i64, eddyline_types::Epoch)>,
    /// The epoch in which the sink began.
    pub created: eddyline_types::Epoch,
    /// The end of the log when the writer is opened. No earlier writer has sent a change beyond it.
    pub log_end: i64,
    /// Connector, format and columns.
    pub spec: ConnectorSpec,
    /// The key columns.
    pub key: Vec<usize>,
    /// Which kinds of changes are emitted.
    pub mode: SinkMode,
    /// The files that it may use.
    pub access: crate::access::AccessPolicy,
    pub resources: crate::ConnectorResources,
    pub guarantee: crate::GuaranteeMonitor,
}

impl SinkWriterParams {
    /// The restore that the change at a position follows.
    fn timeline(&self, position: i64) -> Option<eddyline_types::Epoch> {
        self.timelines.iter().rfind(|(start, _)| *start <= position).map(|(_, epoch)| *epoch)
    }

    /// The name that makes a position an ID for deduplication. A restore reuses positions for other
    /// changes.
    pub(crate) fn name_at(&self, position: i64) -> String {
        self.timeline(position)
            .map_or_else(|| self.name.clone(), |epoch| format!("{}.{:x}", self.name, epoch.0))
    }

    /// A version that rises with the position, after a restore, and from a sink to its successor:
    /// Unix nanoseconds, plus `step` for each change.
    pub(crate) fn version_at(&self, position: i64, step: u64) -> u64 {
        self.timeline(position).unwrap_or(self.created).version_millis() * 1_000_000
            + position as u64 * step
    }
}

/// Changes in the order of the log.
#[derive(Clone, Debug)]
pub struct SinkChanges {
    /// What happened to each row, one of [`eddyline_protocol::plan::change`]. A new version follows
    /// its old one.
    pub kinds: Int16Array,
    /// The rows.
    pub rows: RecordBatch,
    /// The position after the last one.
    pub end: i64,
}

impl SinkChanges {
    /// The position of the first change.
    pub(crate) fn start(&self) -> i64 {
        self.end - self.kinds.len() as i64
    }

    /// The rows to apply to a keyed target, each with whether it is deleted.
    pub(crate) fn upserts(&self) -> impl Iterator<Item = (usize, bool)> {
        let applied = self
            .kinds
            .values()
            .iter()
            .enumerate()
            .filter(|(_, kind)| !matches!(**kind, change::SKIPPED | change::BEFORE));
        applied.map(|(row, kind)| (row, *kind == change::DELETE))
    }

    /// A row as a JSON object.
    pub fn row_json(&self, row: usize) -> String {
        let mut json = Vec::new();
        eddyline_formats::json_rows::JsonRows::new(&self.rows.slice(row, 1))
            .write_object(0, &mut json);
        String::from_utf8_lossy(&json).into_owned()
    }

    /// A slice of about `rows` changes. The old and new version of an update stay together.
    pub fn part(&self, from: usize, rows: usize) -> SinkChanges {
        let mut to = from.saturating_add(rows.max(1)).min(self.kinds.len());
        if self.kinds.value(to - 1) == change::BEFORE && to < self.kinds.len() {
            to += 1;
        }
        let end = self.end - (self.kinds.len() - to) as i64;
        SinkChanges {
            kinds: self.kinds.slice(from, to - from),
            rows: self.rows.slice(from, to - from),
            end,
        }
    }
}

/// A writer's batching requirements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SinkBatching {
    /// The maximum batch size.
    pub rows: usize,
    /// How long a partial batch waits for more changes.
    pub linger: Duration,
    /// The next batch must end exactly here, whatever its size: it repeats a batch that may be
    /// partly written.
    pub exact_end: Option<i64>,
    /// Writes take effect only at [`SinkWriter::commit`], which is called at checkpoint boundaries.
    pub is_transactional: bool,
    /// A transaction is one batch, because the writer reorders its changes.
    pub is_whole: bool,
    /// Each commit is a snapshot of the query: none comes before the backfill ends, or sooner than
    /// `linger` after the last one.
    pub commits_snapshots: bool,
    /// A transaction gains nothing from large batches, and has no pairs of versions. It takes the
    /// log as it is scanned, which saves a copy.
    pub takes_small_batches: bool,
}

impl Default for SinkBatching {
    fn default() -> Self {
        SinkBatching {
            rows: 100_000,
            linger: Duration::ZERO,
            exact_end: None,
            is_transactional: false,
            is_whole: false,
            commits_snapshots: false,
            takes_small_batches: false,
        }
    }
}

/// The result of a write. Unless it is `All` or `Prefix`, the target has applied no change or
/// tolerates duplicates.
#[derive(Debug)]
pub enum SinkWriteOutcome {
    /// All changes were accepted, with their end position if the target stores one.
    All,
    /// The same for only this many changes, at least one. The rest was not sent.
    Prefix(usize),
    /// These rows were rejected permanently, by ascending index in the batch.
    RejectedRows(Vec<(usize, Error)>),
    /// At least one unidentified row was rejected permanently.
    RejectedBatch(Error),
    /// Retry after at least this long.
    RetryAfter(Duration, Error),
    /// Delivery must stop until the user intervenes.
    Stopped(Error),
}

impl SinkWriteOutcome {
    /// `All`, unless there are rejected rows. They may be in any order.
    pub(crate) fn rejecting(mut rows: Vec<(usize, Error)>) -> Self {
        rows.sort_by_key(|(row, _)| *row);
        rows.dedup_by_key(|(row, _)| *row);
        if rows.is_empty() { SinkWriteOutcome::All } else { SinkWriteOutcome::RejectedRows(rows) }
    }
}

/// The error of a row that its target cannot hold.
pub(crate) fn rejection(message: impl Into<String>) -> Error {
    Error::user(eddyline_types::SqlState::DATA_EXCEPTION, message)
}

/// Whether a sink whose target has rows, and no messages, applies updates and deletes.
pub(crate) fn is_upsert(spec: &ConnectorSpec) -> Result<bool> {
    let is_native = matches!(spec.encode.as_str(), "" | "json")
        && spec.encode_options.keys().all(|name| name == "force_append_only");
    match spec.format.as_str() {
        format @ ("" | "plain" | "upsert") if is_native => Ok(format == "upsert"),
        _ => Err(crate::options::refused(format!(
            "connector \"{}\" writes the target's own format",
            spec.connector
        ))
        .with_hint("Use type = 'append-only' or 'upsert', without FORMAT and ENCODE.")),
    }
}

/// Delivers one sink's changes to its target.
#[async_trait]
pub trait SinkWriter: Send {
    /// The position after the last durably delivered change; `None` if the target stores none and
    /// may receive duplicates. Changes before `first` are known to be delivered and cannot be
    /// resent.
    async fn position(&mut self, first: i64) -> Result<Option<i64>>;

    /// The requirements for the next batch.
    fn batching(&self) -> SinkBatching {
        SinkBatching::default()
    }

    /// Writes all changes but those that are [`change::SKIPPED`]. After an error the outcome is
    /// unknown: the writer is dropped, and another one is asked for its position.
    async fn write(&mut self, changes: SinkChanges) -> Result<SinkWriteOutcome>;

    /// For a sink into a table: the watermarks of some columns as of the next commit, which may
    /// have no changes.
    fn set_event_times(&mut self, _times: &[(usize, i64)]) {}

    /// For a transactional writer: commits all that was written, which ends at this position and
    /// epoch. After an error the outcome is unknown.
    async fn commit(&mut self, _end: i64, _epoch: eddyline_types::Epoch) -> Result<()> {
        Ok(())
    }

    /// For a writer that commits snapshots: called after each commit, and about once a second
    /// between commits.
    async fn maintain(&mut self) -> Result<()> {
        Ok(())
    }

    /// For a transactional writer: discards uncommitted writes and releases their locks.
    async fn rollback(&mut self) {}
}

/// Marks the options that the planner reads as known.
pub(crate) fn planner_options(options: &mut crate::options::OptionReader<'_>) {
    for name in ["primary_key", "force_append_only", "type"] {
        options.text(name);
    }
}
