//! The reader of a broker whose client is a task: the task fetches messages and reconnects, and the
//! reader decodes them.
//!
//! The first shard reads the whole source, because these brokers order messages across what would
//! be its splits.

use crate::messages::in_flight::InFlightRequest;
use crate::messages::rows::{
    BrokerMessage, MessageColumns, MessageMetadata, MessageOutcome, MessageRows, bytes_datum,
    time_datum,
};
use crate::options::{OptionReader, invalid};
use crate::{
    Offsets, ReaderStart, SourceBatch, SourceCheckpoints, SourceReader, error_at, with_hint,
};
use async_trait::async_trait;
use bytes::Bytes;
use eddyline_env::backoff::Backoff;
use eddyline_env::{clock, spawn};
use eddyline_formats::Datum;
use eddyline_protocol::error_record::MAX_RECORDS_PER_EPOCH;
use eddyline_protocol::watermark::ReadProgress;
use eddyline_protocol::{ConnectorSpec, ErrorRecord};
use eddyline_types::{Error, Result, SqlState};
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

const BACKOFF: Backoff = Backoff::from_millis(100, 3000);
const IDLE_REPORT: Duration = Duration::from_secs(1);
/// The time between checkpoints while a broker waits for acknowledgements.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(50);

/// Where a new source begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FeedStartup {
    Earliest,
    Latest,
    /// In Unix milliseconds.
    Time(i64),
}

impl FeedStartup {
    pub fn parse(options: &mut OptionReader<'_>) -> Result<Self> {
        let time = options
            .parse::<i64>("scan.startup.timestamp.millis", "milliseconds since 1970-01-01")?;
        match (options.text("scan.startup.mode"), time) {
            (None | Some("earliest"), None) => Ok(FeedStartup::Earliest),
            (Some("latest"), None) => Ok(FeedStartup::Latest),
            (None | Some("timestamp"), Some(time))
                if (0..=clock::unix_millis() as i64).contains(&time) =>
            {
                Ok(FeedStartup::Time(time))
            }
            (None | Some("timestamp"), Some(time)) => Err(invalid(
                "scan.startup.timestamp.millis",
                &time.to_string(),
                "a time in the past",
            )),
            (mode, _) => Err(invalid(
                "scan.startup.mode",
                mode.unwrap_or_default(),
                "'earliest', 'latest', or 'timestamp' with scan.startup.timestamp.millis",
            )),
        }
    }
}

#[derive(Default)]
pub(crate) struct FeedMessage {
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub topic: Bytes,
    pub headers: Vec<(String, String)>,
    pub millis: Option<i64>,
    /// Its split's offset after it, unless that is `token`.
    pub sequence: u64,
    pub token: Option<String>,
}

/// Messages of one split.
#[derive(Default)]
pub(crate) struct FeedBatch {
    pub split: String,
    pub messages: VecDeque<FeedMessage>,
    /// Offsets and notes that hold before the first message, and after the last.
    pub before: Offsets,
    pub after: Offsets,
    pub ends: Offsets,
    pub errors: Vec<ErrorRecord>,
    /// The splits of the source that have more messages, with the time of the oldest in Unix
    /// milliseconds.
    pub backlog: BTreeMap<String, u64>,
    /// Splits that have no more messages. Their successors must be in the backlog.
    pub ended: Vec<String>,
}

impl FeedBatch {
    pub fn of(split: &str) -> Self {
        FeedBatch { split: split.to_owned(), ..FeedBatch::default() }
    }

    pub fn note_warning(&mut self, message: impl Into<String>) {
        self.note_gap(message);
        self.errors.last_mut().into_iter().for_each(|record| record.is_warning = true);
    }

    /// Records that messages are lost.
    pub fn note_gap(&mut self, message: impl Into<String>) {
        self.errors.push(error_at(
            &json!({ "split": self.split }),
            "source",
            &Error::user(SqlState::IO_ERROR, message),
            None,
            None,
        ));
    }
}

/// A message with its split.
struct SplitMessage<'a>(&'a str, &'a FeedMessage);

impl BrokerMessage for SplitMessage<'_> {
    fn key_and_value(&self) -> [Option<&[u8]>; 2] {
        [self.1.key.as_deref(), self.1.value.as_deref()]
    }

    fn metadata(&self, part: &MessageMetadata) -> Datum<'_> {
        let SplitMessage(split, message) = self;
        match part {
            MessageMetadata::Key => bytes_datum(message.key.as_deref()),
            MessageMetadata::Topic => Datum::Text(message.topic.as_ref().into()),
            MessageMetadata::Partition => split
                .rsplit('-')
                .next()
                .and_then(|number| number.parse().ok())
                .map_or(Datum::Null, Datum::Integer),
            MessageMetadata::Offset => Datum::Integer(message.sequence as i64),
            MessageMetadata::Timestamp => time_datum(message.millis),
            MessageMetadata::Header(name) => bytes_datum(
                message
                    .headers
                    .iter()
                    .find(|(own, _)| own == name)
                    .map(|(_, value)| value.as_bytes()),
            ),
        }
    }

    fn position(&self) -> serde_json::Value {
        match &self.1.token {
            Some(token) => json!({ "split": self.0, "offset": token }),
            None => {
                json!({ "topic": String::from_utf8_lossy(&self.1.topic), "offset": self.1.sequence })
            }
        }
    }
}

/// Takes batches, or the reason of an outage.
pub(crate) type FeedSender = mpsc::Sender<Result<FeedBatch>>;

pub(crate) async fn send(out: &FeedSender, batch: FeedBatch) -> Result<()> {
    out.send(Ok(batch)).await.map_err(|_| Error::cancelled("the source's shard has ended"))
}

/// A broker's client.
///
/// # Contract
/// `run` connects, and sends a batch about every second, also an empty one. After an error it is
/// called again, and continues after the last batch that it has sent.
#[async_trait]
pub(crate) trait MessageFeed: Send + 'static {
    async fn run(&mut self, out: &FeedSender) -> Result<Infallible>;
}

async fn keep_running(mut feed: Box<dyn MessageFeed>, out: FeedSender) {
    let mut backoff = BACKOFF;
    loop {
        let began = clock::now();
        let Err(error) = feed.run(&out).await;
        let wait = backoff.after_run(began.elapsed());
        if out.send(Err(error)).await.is_err() {
            return;
        }
        clock::sleep(wait).await;
    }
}

async fn report_idle(out: FeedSender) {
    while out.send(Ok(FeedBatch::default())).await.is_ok() {
        clock::sleep(IDLE_REPORT).await;
    }
}

pub(crate) fn open(
    spec: &ConnectorSpec,
    columns: &MessageColumns,
    start: &ReaderStart,
    feed: Box<dyn MessageFeed>,
) -> Result<Box<dyn SourceReader>> {
    let rows = MessageRows::new(spec, columns, &start.defaults)?;
    let (out, batches) = mpsc::channel(1);
    let is_active = start.index == 0;
    let task = if is_active {
        spawn::source(keep_running(feed, out))
    } else {
        spawn::source(report_idle(out))
    };
    Ok(Box::new(FeedReader {
        rows,
        batches,
        current: FeedBatch::default(),
        awaited_schema: None,
        outage: None,
        is_active,
        has_watermark: spec.has_watermark,
        started_ms: clock::unix_millis(),
        is_caught_up: false,
        is_quiet: false,
        _task: AbortOnDropHandle::new(task),
    }))
}

struct FeedReader {
    rows: MessageRows,
    batches: mpsc::Receiver<Result<FeedBatch>>,
    current: FeedBatch,
    /// The next message needs this schema.
    awaited_schema: Option<u32>,
    outage: Option<String>,
    is_active: bool,
    has_watermark: bool,
    started_ms: u64,
    is_caught_up: bool,
    /// The last batch reported neither an outage nor a backlog.
    is_quiet: bool,
    _task: AbortOnDropHandle<()>,
}

impl FeedReader {
    /// Decodes messages of the current batch, and returns the offsets after them.
    fn decode(&mut self, max_rows: usize) -> Offsets {
        let batch = &mut self.current;
        let mut offsets = std::mem::take(&mut batch.before);
        self.rows.errors.append(&mut batch.errors);
        self.rows.forget_missing();
        let mut last = None;
        while let Some(message) = batch.messages.front() {
            let outcome = self.rows.take(&SplitMessage(&batch.split, message));
            if let MessageOutcome::NeedsSchema(id) = outcome {
                self.awaited_schema = Some(id);
                break;
            }
            last = batch.messages.pop_front();
            if outcome == MessageOutcome::Last
                || self.rows.decoder.columns().rows() >= max_rows
                || self.rows.errors.len() >= MAX_RECORDS_PER_EPOCH
            {
                break;
            }
        }
        offsets.extend(last.map(|last| {
            (batch.split.clone(), last.token.unwrap_or_else(|| last.sequence.to_string()))
        }));
        if batch.messages.is_empty() {
            offsets.append(&mut batch.after);
        }
        offsets
    }

    fn emit(&mut self, offsets: Offsets) -> Result<SourceBatch> {
        let errors = self.rows.take_errors();
        let (rows, weights) = self.rows.decoder.columns().finish_changes()?;
        let FeedBatch { split, messages, backlog, ends, ended, .. } = &self.current;
        let rest = messages.front().map(|next| {
            (split, next.millis.map_or(self.started_ms, |millis| millis.max(0) as u64))
        });
        let unread = || backlog.iter().map(|(split, since)| (split, *since)).chain(rest);
        let oldest = unread().map(|(_, since)| since).min();
        self.is_caught_up |=
            self.outage.is_none() && oldest.is_none_or(|since| since > self.started_ms);
        self.is_quiet = self.outage.is_none() && oldest.is_none();
        let runs = Vec::from_iter((rows.num_rows() > 0).then(|| (split.clone(), rows.num_rows())));
        Ok(SourceBatch {
            weights,
            ends: ends.clone(),
            outage: self.outage.clone(),
            unread_since_ms: oldest.map(|since| since.min(clock::unix_millis())),
            progress: ReadProgress {
                runs,
                backlog: unread().map(|(split, _)| split.clone()).collect(),
                ended: ended.clone(),
                read_at: None,
            },
            is_caught_up: self.is_caught_up,
            share: Some(u8::from(self.is_active).into()),
            ..SourceBatch::new(rows, errors, offsets)
        })
    }

    /// Makes the next message decodable, or takes the next batch. Cancel-safe.
    async fn prepare(&mut self) -> Result<Result<()>> {
        if let Some(id) = self.awaited_schema {
            return Ok(self
                .rows
                .load_schema(id, self.outage.is_some())
                .await
                .map(|()| self.awaited_schema = None));
        }
        if !self.current.messages.is_empty() {
            return Ok(Ok(()));
        }
        let next = self
            .batches
            .recv()
            .await
            .ok_or_else(|| Error::internal("the client of a source ended"))?;
        Ok(next.map(|batch| self.current = batch))
    }
}

#[async_trait]
impl SourceReader for FeedReader {
    async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        loop {
            let outage = self.prepare().await?.err().map(|error| with_hint(&error));
            if let Some(reason) = outage.as_ref().filter(|_| self.outage.is_none()) {
                tracing::warn!(
                    error = crate::common::redact::for_log(reason),
                    "a source is interrupted"
                );
            }
            self.outage = outage;
            let offsets =
                if self.outage.is_none() { self.decode(max_rows) } else { Offsets::new() };
            let was_quiet = self.is_quiet;
            let batch = self.emit(offsets)?;
            if self.has_watermark
                || !(was_quiet
                    && self.is_quiet
                    && batch.offsets.is_empty()
                    && batch.errors.is_empty())
            {
                return Ok(Some(batch));
            }
        }
    }
}

/// A stored offset or note that is a number.
pub(crate) fn stored_number(offsets: &Offsets, name: &str) -> Result<Option<u64>> {
    offsets
        .get(name)
        .map(|text| {
            text.parse()
                .map_err(|_| Error::corruption(format!("the saved offset \"{text}\" is no number")))
        })
        .transpose()
}

/// The note that counts the batches with messages to acknowledge. Unlike an offset, it never goes
/// back.
const BATCH_NOTE: &str = "-batches";

/// Holds acknowledgements back until their messages are durable.
pub(crate) struct PendingAcks {
    /// The bytes for the broker, by batch.
    waiting: VecDeque<(u64, Vec<u8>)>,
    sent: watch::Sender<u64>,
    durable: watch::Receiver<u64>,
    _task: InFlightRequest<()>,
}

impl PendingAcks {
    pub fn new(start: &ReaderStart) -> Result<Self> {
        let needs_table = || {
            Error::unsupported(
                "a source that acknowledges messages can only fill a table with declared columns",
            )
        };
        let checkpoints = start.checkpoints.clone().ok_or_else(needs_table)?;
        let count = stored_number(&start.offsets, BATCH_NOTE)?.unwrap_or(0);
        let (sent, wanted) = watch::channel(count);
        let (reached, durable) = watch::channel(count);
        let mut task = InFlightRequest::idle();
        task.start("wait for checkpoints", || follow_checkpoints(checkpoints, wanted, reached));
        Ok(PendingAcks { waiting: VecDeque::new(), sent, durable, _task: task })
    }

    /// `acks` is released when the batch is durable.
    pub fn hold(&mut self, batch: &mut FeedBatch, acks: Vec<u8>) {
        if !acks.is_empty() {
            self.sent.send_modify(|count| *count += 1);
            batch.after.insert(BATCH_NOTE.to_owned(), self.sent.borrow().to_string());
            self.waiting.push_back((*self.sent.borrow(), acks));
        }
    }

    /// Forgets those of a lost connection.
    pub fn clear(&mut self) {
        self.waiting.clear();
    }

    /// Waits for the next acknowledgements that may be sent. Cancel-safe.
    pub async fn released(&mut self) -> Vec<u8> {
        let next = self.waiting.front().map_or(u64::MAX, |(batch, _)| *batch);
        if self.durable.wait_for(|durable| *durable >= next).await.is_err() {
            std::future::pending::<()>().await;
        }
        self.waiting.pop_front().unwrap_or_default().1
    }
}

/// A broker stops at a limit of unacknowledged messages, so the next regular checkpoint would be
/// too late.
async fn follow_checkpoints(
    checkpoints: Arc<dyn SourceCheckpoints>,
    mut wanted: watch::Receiver<u64>,
    reached: watch::Sender<u64>,
) {
    let mut wait = CHECKPOINT_INTERVAL;
    while wanted.wait_for(|wanted| *wanted > *reached.borrow()).await.is_ok() {
        // Both requests fail only while the job recovers, and are repeated.
        checkpoints.request_checkpoint().await.ok();
        clock::sleep(wait).await;
        let durable = checkpoints
            .durable_offsets()
            .await
            .and_then(|offsets| stored_number(&offsets, BATCH_NOTE))
            .ok()
            .flatten();
        let has_advanced = durable.is_some_and(|durable| reached.send_replace(durable) < durable);
        wait = if has_advanced { CHECKPOINT_INTERVAL } else { (wait + wait / 4).min(IDLE_REPORT) };
    }
}
