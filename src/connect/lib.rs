//! Connectors: sources (datagen, nexmark, files, Kafka) and sinks (Kafka).
//!
//! A connector is opened by [`open`] with the offsets of the last committed epoch and gives batches with the offsets after them:
//! who stores both in one epoch reads each row exactly once.
//!
//! Reading order: this file (the contract), `options` (reading `WITH`),
//! [`access`] (what paths may name), `pace` (rows per second), [`datagen`], [`nexmark`], [`preload`] (chunks in memory, for benchmarks), `file`, [`kafka`].

pub mod access;
mod common;
pub mod datagen;
mod file;
mod http;
pub mod kafka;
mod messages;
pub mod nexmark;
mod options;
mod pace;
mod pending;
pub mod preload;
mod redact;
mod registry;
mod secrets;
mod shared;
mod sink;
mod webhook;

pub use common::fixed_option;
pub use messages::{Undecoded, decode_again};
pub use redact::Redactor;
pub use registry::registered_columns;
pub use secrets::Vault;
pub use sink::{Changes, SinkOpening, SinkWriter, open_sink, reach_sink, validate_sink};
pub use webhook::webhook_rows;

use arrow::array::RecordBatch;
use async_trait::async_trait;
use common::{StrictReader, ThrottledReader, take_limit, take_strict};
use eddyline_protocol::{ConnectorSpec, ErrorRecord};
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// Where a reader is: by split (a file, a partition, a generator's part), an opaque text.
pub type Offsets = BTreeMap<String, String>;

/// Bytes of an undecodable record that an error record keeps.
const MAX_PAYLOAD_BYTES: usize = 8 << 10;

/// What one read gives.
#[derive(Clone, Debug)]
pub struct SourceBatch {
    /// Decoded rows with exactly the spec's columns; may have 0 rows.
    pub rows: RecordBatch,
    /// Rows that could not be decoded.
    pub errors: Vec<ErrorRecord>,
    /// Splits whose offset changed, with the offset after this batch.
    pub offsets: Offsets,
    /// What each row does: 1 puts it, -1 removes the row of its key. `None`: all are new.
    pub weights: Option<Vec<i64>>,
    /// How far splits reach, as far as it is known: where their offsets will be when nothing waits.
    pub ends: Offsets,
}

impl SourceBatch {
    /// New rows.
    pub fn new(rows: RecordBatch, errors: Vec<ErrorRecord>, offsets: Offsets) -> Self {
        SourceBatch { rows, errors, offsets, weights: None, ends: Offsets::new() }
    }
}

/// One shard's reader of a source.
///
/// # Contract
/// `next` waits until there is something (honouring rate limits and polling for new files by itself) and is cancel-safe: a dropped call loses no row.
/// Transient trouble (a store that is away) is retried inside with back-off; an error ends the reader and fails the job's domain.
/// The rows of a batch are those between the previous and the new offsets, always the same ones for the same offsets.
#[async_trait]
pub trait SourceReader: Send {
    /// The next batch of at most about `max_rows` rows; `Ok(None)`: the source is bounded and finished.
    async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>>;
}

/// Checks options and columns of a source when it is created; the errors name option and value, with SQLSTATE 22023.
pub fn validate(spec: &ConnectorSpec) -> Result<()> {
    if spec.columns.is_empty() {
        return Err(Error::user(SqlState::INVALID_TABLE_DEFINITION, "a source needs at least one column"));
    }
    let mut spec = spec.clone();
    take_limit(&mut spec, SOURCE_LIMIT)?;
    take_strict(&mut spec)?;
    let spec = &spec;
    match spec.connector.as_str() {
        "datagen" => datagen::Datagen::parse(spec).map(drop),
        "nexmark" => nexmark::Nexmark::parse(spec).map(drop),
        "file" => file::FileSpec::parse(spec).map(drop),
        "kafka" => kafka::KafkaSpec::parse(spec).map(drop),
        "webhook" => webhook::WebhookSpec::parse(spec).map(drop),
        "preload" => preload::check(spec),
        other => Err(unknown_connector(other, "source", SOURCES)),
    }
}

/// Asks what a source reads from whether it is there, as who creates the source would want to know. Takes a few seconds at most.
pub async fn reach(spec: &ConnectorSpec) -> Result<()> {
    let mut spec = spec.clone();
    take_limit(&mut spec, SOURCE_LIMIT)?;
    take_strict(&mut spec)?;
    let spec = &spec;
    match spec.connector.as_str() {
        "kafka" => kafka::reach(kafka::KafkaSpec::parse(spec)?).await,
        _ => Ok(()),
    }
}

/// Opens the reader of shard `index` of `count`. Splits are shared out by a hash of their name, so every split has one reader.
/// `offsets` are those of this job's last committed epoch (all splits; those of other shards are ignored).
pub async fn open(spec: &ConnectorSpec, index: u32, count: u32, offsets: Offsets) -> Result<Box<dyn SourceReader>> {
    let mut spec = spec.clone();
    let limit = take_limit(&mut spec, SOURCE_LIMIT)?;
    let is_strict = take_strict(&mut spec)?;
    let spec = &spec;
    let reader: Box<dyn SourceReader> = match spec.connector.as_str() {
        "datagen" => Box::new(datagen::DatagenReader::new(datagen::Datagen::parse(spec)?, index, count, &offsets)?),
        "nexmark" => Box::new(nexmark::NexmarkReader::new(nexmark::Nexmark::parse(spec)?, index, count, &offsets)?),
        "file" => Box::new(file::FileReader::new(file::FileSpec::parse(spec)?, spec.columns.clone(), index, count, offsets)?),
        "kafka" => Box::new(kafka::shared(spec, index, count, offsets)?),
        "preload" => Box::new(preload::PreloadReader::new(spec, index, count, &offsets)?),
        other => return Err(unknown_connector(other, "source", SOURCES)),
    };
    let reader = if is_strict { Box::new(StrictReader(reader)) } else { reader };
    Ok(match limit {
        Some(limit) => Box::new(ThrottledReader::new(reader, limit, count)),
        None => reader,
    })
}

/// Rows per second that a source gives at most, over all its shards.
const SOURCE_LIMIT: &str = "source_rate_limit";

const SOURCES: &str = "datagen, file, kafka, nexmark, and webhook for tables";

fn unknown_connector(name: &str, kind: &str, known: &str) -> Error {
    let message = format!("connector \"{name}\" cannot be a {kind}");
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message).with_hint(format!("Known connectors of {kind}s: {known}."))
}

/// Whether a split belongs to shard `index` of `count`. Generators number their splits, which spreads them evenly.
fn is_split_of(split: &str, index: u32, count: u32) -> bool {
    let number = split.parse::<u64>().unwrap_or_else(|_| xxh3_64(split.as_bytes()));
    number % u64::from(count.max(1)) == u64::from(index)
}

/// An error record about a file: `line` is that of the record's first byte, `payload` its bytes.
fn decode_error(kind: &str, error: &Error, column: Option<String>, file: &str, line: Option<u64>, payload: Option<&[u8]>) -> ErrorRecord {
    let position = match line {
        Some(line) => serde_json::json!({ "file": file, "line": line }),
        None => serde_json::json!({ "file": file }),
    };
    error_at(&position, kind, error, column, payload)
}

/// An error record about what is read at a position.
fn error_at(position: &serde_json::Value, kind: &str, error: &Error, column: Option<String>, payload: Option<&[u8]>) -> ErrorRecord {
    ErrorRecord {
        kind: kind.to_owned(),
        expression: column,
        source_position: Some(position.to_string()),
        payload: payload.map(|p| p[..p.len().min(MAX_PAYLOAD_BYTES)].to_vec()),
        row: None,
        sqlstate: error.sqlstate().0.to_owned(),
        message: error.to_string(),
    }
}
