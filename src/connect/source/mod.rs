//! The contract of a source. [`crate::open`] starts one at the offsets of the last committed epoch,
//! and each batch carries the offsets after its rows. Committing both in one epoch gives
//! exactly-once ingestion.

pub(crate) mod deferred_open;
pub(crate) mod rate_limit;

use crate::access;
use arrow::array::RecordBatch;
use async_trait::async_trait;
use eddyline_formats::ColumnDefaults;
use eddyline_protocol::ErrorRecord;
use eddyline_protocol::watermark::ReadProgress;
use eddyline_types::{Error, Result};
use futures::future::BoxFuture;
use rate_limit::SharedPace;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// A reader's position: an opaque string per split (a file, a partition, or a part of a generator).
pub type Offsets = BTreeMap<String, String>;

/// Whether an entry of [`Offsets`] is a note: private reader state rather than a split's position.
pub fn is_note(split: &str) -> bool {
    split.starts_with('-')
}

/// What a node lends to its connectors.
#[derive(Clone, Debug, Default)]
pub struct ConnectorResources {
    pub writers: eddyline_formats::writer_pool::WriterPool,
    /// For temporary files.
    pub spill_folder: std::path::PathBuf,
    /// Up to this size, a source's commit is applied in one epoch.
    pub epoch_bytes: usize,
}

/// The checkpoints of a source that has a job of its own.
pub trait SourceCheckpoints: Send + Sync {
    /// The source's offsets as of the last durable checkpoint.
    fn durable_offsets(&self) -> BoxFuture<'_, Result<Offsets>>;

    /// Starts the next checkpoint immediately.
    fn request_checkpoint(&self) -> BoxFuture<'_, Result<()>>;
}

/// The parameters for opening one shard's reader.
#[derive(Clone, Default)]
pub struct ReaderStart {
    /// The shard index. Splits are assigned by name, so every split has one reader.
    pub index: u32,
    /// Number of shards.
    pub count: u32,
    /// The offsets of all splits in the job's last committed epoch.
    pub offsets: Offsets,
    /// For columns that a record has no field for.
    pub defaults: ColumnDefaults,

    /// For a reader that acknowledges messages.
    pub checkpoints: Option<std::sync::Arc<dyn SourceCheckpoints>>,
    /// The source's name at its broker. It survives restarts and renames.
    pub name: String,
    /// The files that it may read.
    pub access: access::AccessPolicy,
    /// Shared with the fragment's other readers on this node.
    pub pace: std::sync::Arc<SharedPace>,
    /// It does not share its fetches with other readers.
    pub is_private: bool,
    pub resources: ConnectorResources,
    pub guarantee: crate::GuaranteeMonitor,
}

impl ReaderStart {
    /// Without defaults, and with access to all files: for tests and benchmarks.
    pub fn new(index: u32, count: u32, offsets: Offsets) -> Self {
        let access = access::AccessPolicy {
            file_roots: vec!["/".into()],
            ..access::AccessPolicy::default()
        };
        ReaderStart { index, count, offsets, access, ..ReaderStart::default() }
    }
}

/// Bytes of an undecodable record that an error record keeps.
pub(crate) const MAX_PAYLOAD_BYTES: usize = 8 << 10;

/// The result of one read.
#[derive(Clone, Debug)]
pub struct SourceBatch {
    /// Decoded rows with exactly the spec's columns; may have 0 rows.
    pub rows: RecordBatch,
    /// Rows that could not be decoded.
    pub errors: Vec<ErrorRecord>,
    /// Splits whose offset changed, with the offset after this batch.
    pub offsets: Offsets,
    /// Each row's `RowAction`. `None` means that all are inserts.
    pub weights: Option<Vec<i64>>,
    /// The known end offsets of the splits.
    pub ends: Offsets,
    /// Why the reader is stalled. A batch is emitted whenever this changes.
    pub outage: Option<String>,
    /// When the oldest data that is still unread arrived, in Unix milliseconds. A batch is emitted
    /// when none is left.
    pub unread_since_ms: Option<u64>,
    /// What keeps that data from being read, if it is not the reader's pace.
    pub delay_cause: Option<String>,
    /// Per-split progress, for a source with a watermark.
    pub progress: ReadProgress,
    /// The next batch belongs to the same epoch, and is available without waiting for an external
    /// system.
    pub is_open: bool,
    /// The next rows are in no order with these, so the watermark waits.
    pub holds_watermark: bool,
    /// All that existed when the reader started has been read. Kafka and file readers emit a batch
    /// when this becomes true.
    pub is_caught_up: bool,
    /// The fraction of the source's splits that this reader has, if it knows.
    pub share: Option<f64>,
}

impl SourceBatch {
    /// A batch of inserts.
    pub fn new(rows: RecordBatch, errors: Vec<ErrorRecord>, offsets: Offsets) -> Self {
        SourceBatch {
            rows,
            errors,
            offsets,
            weights: None,
            ends: Offsets::new(),
            outage: None,
            unread_since_ms: None,
            delay_cause: None,
            progress: ReadProgress::default(),
            is_open: false,
            holds_watermark: false,
            is_caught_up: false,
            share: None,
        }
    }

    /// Marks the splits that have more rows ready.
    pub(crate) fn with_backlog(mut self, splits: impl Iterator<Item = impl ToString>) -> Self {
        self.progress.backlog = splits.map(|split| split.to_string()).collect();
        self
    }

    /// The progress, with a run for every split whose offset changed. If the reader reported no
    /// runs, all rows belong to the first split.
    pub fn complete_progress(&mut self) -> &ReadProgress {
        let mut rows = if self.progress.runs.is_empty() { self.rows.num_rows() } else { 0 };
        let splits = self.offsets.keys().filter(|split| !is_note(split));
        self.progress.runs.extend(splits.map(|split| (split.clone(), std::mem::take(&mut rows))));
        &self.progress
    }
}

/// One shard's reader of a source.
///
/// # Contract
/// `next` waits for data, honouring rate limits and polling for new files. It is cancel-safe: a
/// dropped call loses no row. Transient failures are retried internally with backoff; an error ends
/// the reader and fails the job's domain. A batch holds the rows between the previous and the new
/// offsets, deterministically. If the source has a watermark, a caught-up reader periodically emits
/// an empty batch: only that lets its splits become idle.
#[async_trait]
pub trait SourceReader: Send {
    /// The next batch of at most about `max_rows` rows; `Ok(None)`: the source is bounded and
    /// finished.
    async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>>;
}

/// An error's message and hint as one string.
pub fn with_hint(error: &Error) -> String {
    error.hint().map_or_else(|| error.to_string(), |hint| format!("{error}. {hint}"))
}

/// Whether a split belongs to shard `index` of `count`. Generators number their splits, which
/// spreads them evenly.
pub(crate) fn is_split_of(split: &str, index: u32, count: u32) -> bool {
    let number = split.parse::<u64>().unwrap_or_else(|_| xxh3_64(split.as_bytes()));
    number % u64::from(count.max(1)) == u64::from(index)
}

/// An error record about a file: `line` is that of the record's first byte, `payload` its bytes.
pub(crate) fn decode_error(
    kind: &str,
    error: &Error,
    column: Option<String>,
    file: &str,
    line: Option<u64>,
    payload: Option<&[u8]>,
) -> ErrorRecord {
    let position = match line {
        Some(line) => serde_json::json!({ "file": file, "line": line }),
        None => serde_json::json!({ "file": file }),
    };
    error_at(&position, kind, error, column, payload)
}

/// An error record for a source position.
pub(crate) fn error_at(
    position: &serde_json::Value,
    kind: &str,
    error: &Error,
    column: Option<String>,
    payload: Option<&[u8]>,
) -> ErrorRecord {
    ErrorRecord {
        kind: kind.to_owned(),
        is_warning: false,
        expression: column,
        source_position: Some(position.to_string()),
        payload: payload.map(|p| p[..p.len().min(MAX_PAYLOAD_BYTES)].to_vec()),
        row: None,
        sqlstate: error.sqlstate().0.to_owned(),
        message: with_hint(error),
    }
}
