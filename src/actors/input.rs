//! Input of shards without input channels: a source's reader or DML statements.
//!
//! A source's reader runs on the shared runtime a few batches ahead of the shard; its offsets are
//! state, written at checkpoints in the epoch of the rows that they stand for.

use crate::backfill_throttle::BacklogThrottle;
use crate::dml::DmlQueue;
use crate::error_log::sorted_write;
use crate::state::WriteAdmission;
use arrow::array::{Array, ArrayRef, RecordBatch, StringArray};
use eddyline_connect::{
    GuaranteeMonitor, Offsets, ReaderStart, SourceBatch, SourceReader, is_note,
};
use eddyline_env::{clock, spawn};
use eddyline_protocol::TableWrite;
use eddyline_protocol::{ConnectorSpec, TableDesc};
use eddyline_types::{Error, JobId, ObjectId, Result, TableId};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// Batches that a reader may be ahead of its shard.
const BATCHES_AHEAD: usize = 2;

/// What is needed to open a reader.
#[derive(Clone, Debug)]
pub struct SourceOpenParams {
    /// The source or table.
    pub relation: ObjectId,
    /// Its shards share a rate limit.
    pub fragment: eddyline_types::FragmentId,
    /// Its connector.
    pub spec: ConnectorSpec,
    /// Position of the shard.
    pub index: u32,
    /// Number of shards.
    pub count: u32,
    /// Offsets of all splits at the epoch that the shard starts from.
    pub offsets: Offsets,
    pub guarantee: GuaranteeMonitor,
}

/// Opens readers; `eddyline_connect::open` unless a test or a benchmark brings its own.
pub type OpenSource = Arc<
    dyn Fn(SourceOpenParams) -> BoxFuture<'static, Result<Box<dyn SourceReader>>> + Send + Sync,
>;

/// Opens readers with the connectors of `eddyline_connect`.
pub fn default_source_opener() -> OpenSource {
    Arc::new(|o: SourceOpenParams| {
        async move { eddyline_connect::open(&o.spec, ReaderStart::new(o.index, o.count, o.offsets)) }.boxed()
    })
}

/// An event from a source reader.
pub enum InputEvent {
    /// From a source's reader, with the time at which it was read, in microseconds since 1970.
    Batch(SourceBatch, u64),
    /// The reader was reopened.
    Restarted,
    /// A bounded source is exhausted.
    Ended,
}

impl InputEvent {
    /// Whether it has rows, or rows must follow it before the next barrier.
    pub fn has_rows(&self) -> bool {
        matches!(self, InputEvent::Batch(batch, _) if batch.rows.num_rows() > 0 || batch.is_open)
    }
}

/// Where a shard's rows come from.
pub enum ShardInput {
    /// Input comes over channels.
    Channels,
    /// Input comes from a reader.
    Source(Box<SourceInput>),
    /// Input comes from statements.
    Dml(Arc<DmlQueue>),
}

impl ShardInput {
    /// Returns available input without waiting. Cancel-safe.
    pub fn poll_now(&mut self, gate: &WriteAdmission) -> Result<Option<InputEvent>> {
        match self {
            ShardInput::Channels | ShardInput::Dml(_) => Ok(None),
            ShardInput::Source(_) => self.wait(gate).now_or_never().transpose(),
        }
    }

    /// Whether the last batch has to be followed by the next one before any barrier.
    pub fn is_open(&self) -> bool {
        matches!(self, ShardInput::Source(source) if source.is_open)
    }

    /// See [`SourceInput::is_held`].
    pub fn is_held(&self) -> bool {
        matches!(self, ShardInput::Source(source) if source.is_held)
    }

    /// Waits for input; never returns if none will come. Cancel-safe.
    pub async fn wait(&mut self, gate: &WriteAdmission) -> Result<InputEvent> {
        match self {
            ShardInput::Channels | ShardInput::Dml(_) => std::future::pending().await,
            ShardInput::Source(source) => source.wait(gate).await,
        }
    }
}

enum SourceReaderState {
    Closed,
    Ahead(mpsc::Receiver<Result<InputEvent>>, spawn::JoinHandle<()>),
    Inline(Box<dyn SourceReader>),
}

impl SourceReaderState {
    /// The next batch; never returns if none will come. Cancel-safe.
    async fn next(&mut self, max_rows: usize) -> Result<InputEvent> {
        match self {
            SourceReaderState::Closed => std::future::pending().await,
            SourceReaderState::Ahead(batches, _) => batches
                .recv()
                .await
                .unwrap_or_else(|| Err(Error::internal("the reader of a source ended"))),
            SourceReaderState::Inline(reader) => match reader.next(max_rows).await? {
                Some(batch) => Ok(InputEvent::Batch(batch, clock::unix_micros())),
                None => {
                    *self = SourceReaderState::Closed;
                    Ok(InputEvent::Ended)
                }
            },
        }
    }
}

impl Drop for SourceReaderState {
    fn drop(&mut self) {
        if let SourceReaderState::Ahead(_, task) = self {
            task.abort();
        }
    }
}

/// One shard's progress in the splits of a source.
pub struct SourceStats {
    job: JobId,
    splits: Mutex<BTreeMap<String, SplitDetail>>,
    /// The job's lag gauge, once the lag is known, and this shard's contribution.
    lag: Mutex<Option<(metrics::Gauge, f64)>>,
    outage: Mutex<Option<String>>,
    /// See [`SourceBatch::delay_cause`].
    pub(crate) delay_cause: Mutex<Option<String>>,
    pub(crate) times: Mutex<crate::delays::ReaderTimes>,
    pub(crate) guarantee: GuaranteeMonitor,
}

/// One split, as the system catalog shows it.
#[derive(Clone, Debug, Default)]
pub struct SplitDetail {
    /// The offset after the last row consumed.
    pub offset: String,
    /// The split's end offset, if known.
    pub end: Option<String>,
}

impl SourceStats {
    fn new(job: JobId, guarantee: GuaranteeMonitor) -> Self {
        SourceStats {
            job,
            splits: Mutex::default(),
            lag: Mutex::default(),
            outage: Mutex::default(),
            delay_cause: Mutex::default(),
            times: Mutex::default(),
            guarantee,
        }
    }

    fn advance(&self, offsets: &Offsets, ends: Offsets) {
        let mut splits = self.splits.lock();
        for (split, offset) in offsets.iter().filter(|(split, _)| !is_note(split)) {
            splits.entry(split.clone()).or_default().offset.clone_from(offset);
        }
        for (split, end) in ends {
            if let Some(known) = splits.get_mut(&split) {
                known.end = Some(end);
            }
        }
        let waiting = splits.values().filter_map(|s| {
            Some(s.end.as_ref()?.parse::<i64>().ok()? - s.offset.parse::<i64>().ok()?)
        });
        if let Some(waiting) =
            waiting.map(|messages| messages.max(0)).reduce(|all, messages| all + messages)
        {
            let mut lag = self.lag.lock();
            let new = || {
                (
                    metrics::gauge!("eddyline_source_lag_messages", "job" => self.job.to_string()),
                    0.0,
                )
            };
            let (gauge, reported) = lag.get_or_insert_with(new);
            gauge.increment(waiting as f64 - *reported);
            *reported = waiting as f64;
        }
    }

    /// Notes the state of the reader after a batch.
    pub(crate) fn note_times(&self, unread_since: Option<u64>, is_blocked: bool) {
        let mut times = self.times.lock();
        times.unread_since = unread_since.or(times.unread_since.filter(|_| is_blocked));
        times.blocked_since =
            is_blocked.then(|| times.blocked_since.unwrap_or_else(clock::unix_millis));
        times.has_worked |= !is_blocked;
    }

    /// The error that currently blocks the reader.
    pub fn outage(&self) -> Option<String> {
        self.outage.lock().clone()
    }

    /// By split.
    pub fn splits(&self) -> BTreeMap<String, SplitDetail> {
        self.splits.lock().clone()
    }
}

impl Drop for SourceStats {
    fn drop(&mut self) {
        if let Some((gauge, reported)) = self.lag.get_mut() {
            gauge.decrement(*reported);
        }
    }
}

/// The reader of a source.
pub struct SourceInput {
    opening: SourceOpenParams,
    open: OpenSource,
    offsets_table: TableId,
    max_rows: usize,
    inline: bool,
    feed: SourceReaderState,
    /// Offsets that changed since the last checkpoint.
    changed: Offsets,
    /// No rows until `Resume`.
    pub paused: bool,
    /// No rows while its table is rewritten.
    pub is_held: bool,
    /// No rows until then.
    resumes_at: Option<clock::Instant>,
    backlog: Option<BacklogThrottle>,
    /// Start of the wait for write admission; `None`: admitted.
    waiting_since: Option<clock::Instant>,
    /// Receives changed connector options.
    options: watch::Receiver<ConnectorSpec>,
    /// The reader has old options.
    stale: bool,
    /// See [`SourceBatch::is_open`].
    pub is_open: bool,
    pub stats: Arc<SourceStats>,
}

impl SourceInput {
    /// The reader is not opened until `start`.
    pub fn new(
        job: JobId,
        opening: SourceOpenParams,
        open: OpenSource,
        offsets_table: TableId,
        max_rows: usize,
        inline: bool,
        options: watch::Receiver<ConnectorSpec>,
    ) -> Self {
        let (feed, changed) = (SourceReaderState::Closed, Offsets::new());
        let stats = Arc::new(SourceStats::new(job, opening.guarantee.clone()));
        SourceInput {
            opening,
            open,
            offsets_table,
            max_rows,
            inline,
            feed,
            changed,
            paused: false,
            is_held: false,
            resumes_at: None,
            backlog: None,
            waiting_since: None,
            options,
            stale: false,
            is_open: false,
            stats,
        }
    }

    /// The table of offsets: `(split utf8, offset utf8)`, a singleton that every shard reads and in
    /// which it writes its own splits.
    pub fn offsets_table(&self) -> TableId {
        self.offsets_table
    }

    /// Whether the source has a watermark.
    pub fn has_watermark(&self) -> bool {
        self.opening.spec.has_watermark
    }

    /// Whether it is a CDC source, whose rows each pack many changes.
    pub fn is_cdc(&self) -> bool {
        self.opening.spec.is_cdc()
    }

    /// Restores stored offsets; call before `start`.
    pub fn restore(&mut self, rows: &RecordBatch) -> Result<()> {
        let (splits, offsets) = (text(rows, 0)?, text(rows, 1)?);
        for row in 0..rows.num_rows() {
            self.opening
                .offsets
                .insert(splits.value(row).to_owned(), offsets.value(row).to_owned());
        }
        Ok(())
    }

    /// Opens the reader; one that is held, when it is released.
    pub async fn start(&mut self) -> Result<()> {
        self.stats.guarantee.disarm();
        if self.is_held {
            self.stale = true;
            return Ok(());
        }
        self.stats.times.lock().blocked_since.get_or_insert_with(clock::unix_millis);
        if eddyline_protocol::ConnectorSpec::has_backlog(&self.opening.spec) || self.is_cdc() {
            // Only the first batch tells how much is unread.
            self.stats.times.lock().unread_since.get_or_insert_with(clock::unix_millis);
        }
        let open = (self.open)(self.opening.clone());
        let max_rows = self.max_rows;
        if self.inline {
            self.feed = SourceReaderState::Inline(open.await?);
            return Ok(());
        }
        let (tx, rx) = mpsc::channel(BATCHES_AHEAD);
        // Ends with the source, an error, or the shard (which aborts it).
        let task = spawn::source(async move {
            let mut reader = match open.await {
                Ok(reader) => reader,
                Err(error) => return drop(tx.send(Err(error)).await),
            };
            loop {
                let message = match reader.next(max_rows).await {
                    Ok(Some(batch)) => Ok(InputEvent::Batch(batch, clock::unix_micros())),
                    Ok(None) => {
                        // The shard may be gone.
                        let _ = tx.send(Ok(InputEvent::Ended)).await;
                        return std::future::pending().await;
                    }
                    Err(error) => Err(error),
                };
                let failed = message.is_err();
                if tx.send(message).await.is_err() || failed {
                    return;
                }
            }
        });
        self.feed = SourceReaderState::Ahead(rx, task);
        Ok(())
    }

    async fn wait(&mut self, gate: &WriteAdmission) -> Result<InputEvent> {
        if self.is_open {
            return self.feed.next(self.max_rows).await;
        }
        if self.paused || self.is_held {
            return std::future::pending().await;
        }
        if let Some(backlog) = &self.backlog {
            backlog.admit().await;
        }
        if let Some(at) = self.resumes_at {
            clock::sleep_until(at).await;
            self.resumes_at = None;
        }
        if let Some(since) = self.waiting_since {
            gate.admit(since).await;
            self.waiting_since = None;
        }
        loop {
            if self.stale {
                self.opening.spec = self.options.borrow_and_update().clone();
                *self.stats.outage.lock() = None;
                self.start().await?;
                self.stale = false;
                return Ok(InputEvent::Restarted);
            }
            tokio::select! {
                biased;
                Ok(()) = self.options.changed() => self.stale = true,
                batch = self.feed.next(self.max_rows) => return batch,
            }
        }
    }

    /// Limits the rows per second until the reader has caught up.
    pub fn throttle_backlog(&mut self, rate: impl Fn() -> Option<f64> + Send + Sync + 'static) {
        self.backlog = eddyline_protocol::ConnectorSpec::has_backlog(&self.opening.spec)
            .then(|| BacklogThrottle::new(rate));
    }

    /// Counts a batch against that limit.
    pub fn charge_backlog(&mut self, rows: usize, is_caught_up: bool) {
        self.backlog.take_if(|_| is_caught_up);
        self.backlog.iter_mut().for_each(|backlog| backlog.charge(rows));
    }

    /// Takes no rows before a time in Unix milliseconds. Returns whether that is in the future.
    pub fn pause_until(&mut self, until_ms: u64) -> bool {
        self.resumes_at = until_ms
            .checked_sub(clock::unix_millis())
            .map(|ms| clock::now() + std::time::Duration::from_millis(ms));
        self.resumes_at.is_some()
    }

    /// Notes where a batch ended; its rows are in the current epoch.
    pub fn advance(&mut self, offsets: Offsets, ends: Offsets, outage: Option<String>) {
        match outage {
            Some(_) => self.stats.guarantee.note_outage(),
            None => self.stats.guarantee.note_working(0),
        }
        *self.stats.outage.lock() = outage;
        self.stats.advance(&offsets, ends);
        self.opening
            .offsets
            .extend(offsets.iter().map(|(split, offset)| (split.clone(), offset.clone())));
        self.changed.extend(offsets);
    }

    /// The offsets of a checkpoint.
    pub fn seal(&mut self, table: &TableDesc) -> Result<Option<TableWrite>> {
        if self.changed.is_empty() {
            return Ok(None);
        }
        let changed = std::mem::take(&mut self.changed);
        let splits = Arc::new(StringArray::from_iter_values(changed.keys())) as ArrayRef;
        let offsets = Arc::new(StringArray::from_iter_values(changed.values())) as ArrayRef;
        sorted_write(
            table,
            RecordBatch::try_new(table.schema.clone(), vec![splits, offsets])?,
            None,
        )
        .map(Some)
    }

    /// A new epoch: the store must admit its first rows.
    pub fn next_epoch(&mut self) {
        // Keep the start of a wait that began in an earlier epoch.
        self.waiting_since.get_or_insert_with(clock::now);
    }
}

fn text(rows: &RecordBatch, column: usize) -> Result<&StringArray> {
    rows.column(column)
        .as_any()
        .downcast_ref()
        .ok_or_else(|| Error::corruption("a table of source offsets has a column that is not text"))
}
