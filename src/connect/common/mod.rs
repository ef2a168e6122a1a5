//! Options that all connectors have: `source_rate_limit` and `sink_rate_limit` (rows per second; 0
//! is a pause), `paused`, `on_error`, `validate`.

pub(crate) mod redact;
pub(crate) mod shared_reader;

use crate::options::{OptionReader, invalid};
use crate::source::rate_limit::{RowRateLimiter, SharedPace};
use crate::{SinkBatching, SinkChanges, SinkWriteOutcome, SinkWriter, SourceBatch, SourceReader};
use async_trait::async_trait;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::delay::FRESHNESS;
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;
use std::sync::Arc;

const SOURCE_LIMIT: &str = "source_rate_limit";
const SINK_LIMIT: &str = "sink_rate_limit";
const VALIDATE: &str = "validate";
const COMMON: [&str; 6] = [FRESHNESS, SOURCE_LIMIT, SINK_LIMIT, "paused", "on_error", VALIDATE];

/// How to handle a record that a source cannot decode, or a row that a sink's target rejects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnError {
    /// Skip it and record it in `eddy_catalog.errors`.
    Record,
    /// Stop at it.
    Stop,
    /// Retry it indefinitely. Sinks only.
    Retry,
}

impl OnError {
    /// Parses a sink's `on_error`.
    pub fn of_sink(spec: &ConnectorSpec) -> Result<Self> {
        of_sink(spec).map(|common| common.on_error)
    }
}

/// The common options, and the spec without them.
pub(crate) struct CommonOptions {
    /// Rows per second; 0 if it is paused.
    pub(crate) limit: Option<u64>,
    pub(crate) on_error: OnError,
    /// The peer is checked.
    pub(crate) validates: bool,
    pub(crate) own: ConnectorSpec,
}

pub(crate) fn of_source(spec: &ConnectorSpec) -> Result<CommonOptions> {
    let mut own = spec.clone();
    let on_error = match own.options.remove("on_error").as_deref() {
        None | Some("record") => OnError::Record,
        Some("stop") => OnError::Stop,
        Some(other) => {
            return Err(invalid(
                "on_error",
                other,
                "'record', or 'stop' to stop the source at a bad record",
            ));
        }
    };
    let validates = take_validate(&mut own)?;
    Ok(CommonOptions { limit: take_limit(&mut own, SOURCE_LIMIT)?, on_error, validates, own })
}

pub(crate) fn of_sink(spec: &ConnectorSpec) -> Result<CommonOptions> {
    let mut own = spec.clone();
    let on_error = match own.options.remove("on_error").as_deref() {
        None | Some("retry") => OnError::Retry,
        Some("record") => OnError::Record,
        Some("stop") => OnError::Stop,
        Some(other) => {
            return Err(invalid(
                "on_error",
                other,
                "'retry', 'stop', or 'record' to skip a rejected row and keep it as an error",
            ));
        }
    };
    if let Some(text) = own.options.remove(FRESHNESS).filter(|_| freshness_target(spec).is_none()) {
        return Err(invalid(FRESHNESS, &text, "a positive duration, such as '5 seconds'"));
    }
    let validates = take_validate(&mut own)?;
    Ok(CommonOptions { limit: take_limit(&mut own, SINK_LIMIT)?, on_error, validates, own })
}

fn take_validate(spec: &mut ConnectorSpec) -> Result<bool> {
    let validates = OptionReader::new(&spec.options).flag(VALIDATE, true)?;
    spec.options.remove(VALIDATE);
    Ok(validates)
}

/// Whether a connector has `validate = 'false'`.
pub fn skips_validation(spec: &ConnectorSpec) -> bool {
    OptionReader::new(&spec.options).flag(VALIDATE, true).is_ok_and(|validates| !validates)
}

/// A sink's `freshness`.
pub fn freshness_target(spec: &ConnectorSpec) -> Option<std::time::Duration> {
    crate::options::duration(spec.options.get(FRESHNESS)?).filter(|target| target.as_millis() > 0)
}

fn take_limit(spec: &mut ConnectorSpec, name: &str) -> Result<Option<u64>> {
    let is_paused = match spec.options.remove("paused").as_deref() {
        None | Some("false") => false,
        Some("true") => true,
        Some(other) => return Err(invalid("paused", other, "true or false")),
    };
    let value = spec.options.remove(name).filter(|value| !value.eq_ignore_ascii_case("default"));
    let limit = value
        .map(|value| {
            value
                .trim()
                .parse()
                .map_err(|_| invalid(name, &value, "rows per second, or 0 for a pause"))
        })
        .transpose()?;
    Ok(if is_paused { Some(0) } else { limit })
}

/// The options that differ, besides the common ones.
pub(crate) fn changed<'a>(
    old: &'a BTreeMap<String, String>,
    new: &'a BTreeMap<String, String>,
) -> impl Iterator<Item = &'a str> {
    old.keys()
        .chain(new.keys())
        .map(String::as_str)
        .filter(|name| !COMMON.contains(name) && old.get(*name) != new.get(*name))
}

/// Whether changing the options requires a new connection check.
pub fn needs_connection_check(
    old: &BTreeMap<String, String>,
    new: &BTreeMap<String, String>,
) -> bool {
    changed(old, new).next().is_some() || old.get(VALIDATE) != new.get(VALIDATE)
}

/// A reader that fails at the first undecodable record.
pub(crate) struct StrictReader(pub(crate) Box<dyn SourceReader>);

#[async_trait]
impl SourceReader for StrictReader {
    async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        let batch = self.0.next(max_rows).await?;
        match batch.as_ref().and_then(|b| b.errors.iter().find(|record| !record.is_warning)) {
            None => Ok(batch),
            Some(error) => Err(Error::user(
                SqlState::INVALID_TEXT,
                format!("a record cannot be read: {}", error.message),
            )
            .with_detail(error.source_position.clone().unwrap_or_default())),
        }
    }
}

/// A reader that never returns rows.
pub(crate) struct PausedReader;

#[async_trait]
impl SourceReader for PausedReader {
    async fn next(&mut self, _max_rows: usize) -> Result<Option<SourceBatch>> {
        std::future::pending().await
    }
}

/// A rate-limited reader.
pub(crate) struct ThrottledReader {
    reader: Box<dyn SourceReader>,
    pace: Arc<SharedPace>,
    limit: u64,
    /// What this reader adds to the pace, in rows per second.
    rate: f64,
}

impl ThrottledReader {
    /// One of `count` readers that share a limit. Those with the same pace use what the others
    /// leave.
    pub(crate) fn new(
        reader: Box<dyn SourceReader>,
        limit: u64,
        count: u32,
        pace: Arc<SharedPace>,
    ) -> Self {
        let mut this = ThrottledReader { reader, pace, limit, rate: 0.0 };
        this.set_share(1.0 / f64::from(count.max(1)));
        this
    }

    fn set_share(&mut self, share: f64) {
        let rate = self.limit as f64 * share;
        self.pace.add_rate(rate - std::mem::replace(&mut self.rate, rate));
    }
}

impl Drop for ThrottledReader {
    fn drop(&mut self) {
        self.set_share(0.0);
    }
}

#[async_trait]
impl SourceReader for ThrottledReader {
    async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        // A reader without splits only looks for new ones.
        let due = if self.rate > 0.0 { self.pace.due(max_rows).await } else { 1 };
        let batch = self.reader.next(due).await?;
        if let Some(batch) = &batch {
            self.pace.give(batch.rows.num_rows());
            batch.share.into_iter().for_each(|share| self.set_share(share));
        }
        Ok(batch)
    }
}

/// Wraps a writer with its sink's rate limit, if any.
pub fn throttled(spec: &ConnectorSpec, writer: Box<dyn SinkWriter>) -> Result<Box<dyn SinkWriter>> {
    Ok(match of_sink(spec)?.limit {
        Some(limit) => Box::new(ThrottledWriter {
            writer,
            limit,
            pace: RowRateLimiter::new(Some(limit as f64)),
        }),
        None => writer,
    })
}

/// A rate-limited writer.
struct ThrottledWriter {
    writer: Box<dyn SinkWriter>,
    /// Rows per second; 0 means paused.
    limit: u64,
    pace: RowRateLimiter,
}

#[async_trait]
impl SinkWriter for ThrottledWriter {
    async fn position(&mut self, first: i64) -> Result<Option<i64>> {
        self.writer.position(first).await
    }

    fn batching(&self) -> SinkBatching {
        let own = self.writer.batching();
        // The rows allowed during the linger time, or during 100 ms if that is longer.
        let due = (self.limit as f64 * own.linger.as_secs_f64().max(0.1)) as usize;
        SinkBatching { rows: own.rows.min(due.max(1)), ..own }
    }

    async fn write(&mut self, changes: SinkChanges) -> Result<SinkWriteOutcome> {
        if self.limit == 0 {
            return std::future::pending().await;
        }
        let mut left = changes.kinds.len();
        while left > 0 {
            let due = self.pace.due(left).await;
            self.pace.give(due);
            left -= due;
        }
        self.writer.write(changes).await
    }

    fn set_event_times(&mut self, times: &[(usize, i64)]) {
        self.writer.set_event_times(times);
    }

    async fn commit(&mut self, end: i64, epoch: eddyline_types::Epoch) -> Result<()> {
        if self.limit == 0 && self.batching().commits_snapshots {
            Ok(())
        } else {
            self.writer.commit(end, epoch).await
        }
    }

    async fn maintain(&mut self) -> Result<()> {
        if self.limit == 0 { Ok(()) } else { self.writer.maintain().await }
    }

    async fn rollback(&mut self) {
        self.writer.rollback().await;
    }
}
