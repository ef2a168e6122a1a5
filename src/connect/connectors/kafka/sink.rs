//! The exactly-once Kafka sink.
//!
//! Changes and the sink's position are committed in one transaction. The position is stored as the
//! offset of a consumer group private to the sink. A new writer aborts its predecessor's open
//! transaction, fences it, and reads the position.

use super::client::{KafkaClientContext, consumer_settings, create, settings};
use super::send_window::{MESSAGE_OVERHEAD_BYTES, SendWindow};
use super::{CONNECT_TIMEOUT, KafkaConnection};
use crate::messages::sink_format::SinkFormat;
use crate::options::OptionReader;
use crate::sink::{SinkChanges, SinkWriteOutcome, SinkWriter, SinkWriterParams, planner_options};
use async_trait::async_trait;
use eddyline_env::{clock, spawn};
use eddyline_formats::message::{EncodedMessage, MessageEncoder};
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use parking_lot::Mutex;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _, PurgeConfig};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The timeout of broker requests and message delivery.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The producer's queue size, which also bounds a message.
const QUEUE_BYTES: usize = 100 << 20;
const QUEUE_SETTING: &str = "queue.buffering.max.kbytes";
/// librdkafka's `batch.size`.
const DEFAULT_BATCH_BYTES: usize = 1_000_000;
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(1);
const EVENT_POLL: Duration = Duration::from_millis(100);
const QUEUE_POLL: Duration = Duration::from_millis(5);

/// What the headers of a record and of its batch add to a message, at most.
const RECORD_OVERHEAD: usize = 97;

/// The settings of a sink.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct KafkaSinkSpec {
    pub(super) topic: String,
    pub(super) format: SinkFormat,
    /// Overrides the topic's message size limit.
    max_message_bytes: Option<usize>,
    pub(super) exactly_once: bool,
    /// The partition count and replication factor, if the topic is to be created.
    pub(super) create: Option<(i32, i32)>,
    pub(super) connection: KafkaConnection,
}

/// Settings of a producer.
const PRODUCER: [(&str, &str); 5] = [
    ("enable.idempotence", "true"),
    // The Java clients' partitioner, so that topics are co-partitioned with theirs.
    ("partitioner", "murmur2_random"),
    ("linger.ms", "5"),
    ("compression.type", "lz4"),
    (QUEUE_SETTING, "131072"),
];

impl KafkaSinkSpec {
    /// Reads and checks the options.
    pub(crate) fn parse(spec: &ConnectorSpec) -> Result<Self> {
        let format = SinkFormat::parse(spec)?;
        let mut options = OptionReader::new(&spec.options);
        planner_options(&mut options);
        let max_message_bytes =
            options.parse("properties.message.max.bytes", "a number of bytes")?;
        let topic = options.required("topic", "the topic's name")?.to_owned();
        let connection = KafkaConnection::parse(&mut options, true)?;
        let exactly_once = options.flag("exactly_once", true)?;
        let create = options.flag("topic.create", false)?;
        let partitions = options.number("topic.partitions", 1, 1)?;
        let copies = options.parse::<i32>("topic.replication.factor", "a number of replicas")?;
        options.finish("connector \"kafka\"")?;
        // -1 selects the broker default.
        let create =
            create.then_some((i32::try_from(partitions).unwrap_or(i32::MAX), copies.unwrap_or(-1)));
        let spec =
            KafkaSinkSpec { topic, format, max_message_bytes, exactly_once, create, connection };
        settings(&spec.connection, &PRODUCER)?;
        Ok(spec)
    }

    pub(super) fn timeout(&self) -> Duration {
        self.connection.timeout(TIMEOUT)
    }

    fn delivery_timeout(&self) -> Duration {
        self.timeout().max(self.connection.duration("delivery.timeout.ms").unwrap_or_default())
    }

    fn send_window(&self) -> SendWindow {
        let given = ["delivery.timeout.ms", "transaction.timeout.ms"]
            .into_iter()
            .filter_map(|name| self.connection.duration(name));
        // 0 means no timeout.
        let shortest = given
            .filter(|timeout| !timeout.is_zero())
            .fold(self.delivery_timeout().min(TIMEOUT), Duration::min);
        SendWindow::new(shortest, self.connection.duration("linger.ms").unwrap_or_default())
    }

    /// Without a known limit the brokers decide what is too large.
    pub(super) fn producer(
        &self,
        name: &str,
        limit: Option<usize>,
        topic_limit: Option<usize>,
    ) -> Result<Arc<BaseProducer<KafkaClientContext>>> {
        let mut config = settings(&self.connection, &PRODUCER)?;
        config.set(
            "message.max.bytes",
            limit.unwrap_or(QUEUE_BYTES).clamp(1000, QUEUE_BYTES).to_string(),
        );
        // Brokers apply the topic's limit to a whole batch of messages.
        if let Some(bytes) = topic_limit
            .filter(|bytes| *bytes < DEFAULT_BATCH_BYTES && config.get("batch.size").is_none())
        {
            config.set("batch.size", bytes.max(1).to_string());
        }
        if self.exactly_once {
            config.set("transactional.id", format!("{}{name}", self.connection.transaction_prefix));
            // A client that has bootstrapped again can hang when it sends offsets. It is replaced
            // after a lost connection anyway.
            config.set("metadata.recovery.strategy", "none");
        }
        create(&self.connection, &config)
    }
}

pub(super) fn init_transactions(
    spec: &KafkaSinkSpec,
    name: &str,
    producer: &BaseProducer<KafkaClientContext>,
    timeout: Duration,
) -> Result<()> {
    producer.init_transactions(timeout).map_err(|error| {
        // The client reports a failed login only while it is polled.
        producer.poll(EVENT_POLL);
        spec.denial(name, &error).unwrap_or_else(|| {
            producer.context().unavailable("could not initialize Kafka transactions", &error)
        })
    })
}

/// Runs the producer's blocking calls off the async runtime.
pub(crate) struct KafkaWriter(Arc<BlockingKafkaWriter>);

impl Drop for KafkaWriter {
    fn drop(&mut self) {
        self.0.is_abandoned.store(true, Ordering::Relaxed);
    }
}

/// The lock that all writers of a sink in this process share.
fn send_lock(sink: &str) -> Arc<Mutex<()>> {
    static LOCKS: Mutex<BTreeMap<String, Weak<Mutex<()>>>> = Mutex::new(BTreeMap::new());
    let mut locks = LOCKS.lock();
    locks.retain(|_, lock| lock.strong_count() > 0);
    let lock = locks.get(sink).and_then(Weak::upgrade).unwrap_or_default();
    locks.insert(sink.to_owned(), Arc::downgrade(&lock));
    lock
}

/// A message whose key and value are ranges of its batch's buffer.
struct BufferedMessage {
    row: usize,
    parts: [Option<Range<usize>>; 2],
}

struct BlockingKafkaWriter {
    opening: SinkWriterParams,
    spec: KafkaSinkSpec,
    encoder: MessageEncoder,
    /// Bytes of the largest message.
    limit: usize,
    is_compacted: bool,
    queue_kib: Option<usize>,
    window: Mutex<SendWindow>,
    /// The outcome of the last write, if the messages that it still had in flight at its timeout
    /// are acknowledged.
    unacknowledged: Mutex<Option<SinkWriteOutcome>>,
    /// Set when the writer is dropped. A blocking write outlives it, and must stop by itself.
    is_abandoned: AtomicBool,
    /// Without transactions, a writer waits here for its predecessor's requests.
    send_lock: Arc<Mutex<()>>,
    producer: Arc<BaseProducer<KafkaClientContext>>,
    /// Only reads the group's offset; `None` if positions are not stored.
    group: Option<Arc<BaseConsumer<KafkaClientContext>>>,
}

impl KafkaWriter {
    /// Connects and fences earlier writers of the sink.
    pub(crate) async fn open(opening: SinkWriterParams) -> Result<Self> {
        let spec = KafkaSinkSpec::parse(&opening.spec)?;
        spec.connection.check_token().await?;
        let encoder = spec.encoder(&opening.key, &opening.name).await?;
        let topic = spec.topic_settings().await;
        let topic_limit = topic.get("max.message.bytes");
        let limit = spec.max_message_bytes.or(topic_limit);
        blocking(move || {
            // The name is the transactional ID, and the consumer group whose offset is our
            // position.
            let producer = spec.producer(&opening.name, limit, topic_limit)?;
            let mut group = None;
            if spec.exactly_once {
                init_transactions(&spec, &opening.name, &producer, spec.timeout())?;
                let name = format!("{}{}", spec.connection.group_prefix, opening.name);
                group = Some(create(
                    &spec.connection,
                    &consumer_settings(&spec.connection, Some(&name))?,
                )?);
            }
            Ok(KafkaWriter(Arc::new(BlockingKafkaWriter {
                queue_kib: spec
                    .connection
                    .settings
                    .get(QUEUE_SETTING)
                    .and_then(|kib| kib.parse().ok()),
                is_compacted: topic.is_compacted(),
                window: spec.send_window().into(),
                unacknowledged: Mutex::default(),
                is_abandoned: AtomicBool::new(false),
                send_lock: send_lock(&opening.name),
                opening,
                spec,
                encoder,
                limit: limit.unwrap_or(QUEUE_BYTES).min(QUEUE_BYTES),
                producer,
                group,
            })))
        })
        .await
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    spawn::blocking(work)
        .await
        .map_err(|e| Error::internal(format!("a call to Kafka ended: {e}")))?
}

impl BlockingKafkaWriter {
    fn failed(&self, what: &str) -> impl Fn(KafkaError) -> Error {
        move |error| {
            let denial = self.spec.denial(&self.opening.name, &error);
            denial.unwrap_or_else(|| self.producer.context().unavailable(what, &error))
        }
    }

    /// The client reports a missing topic or ACL as a timeout or a purged queue, so the brokers are
    /// asked for the cause.
    fn explain(&self, error: Error) -> Error {
        if error.kind() != ErrorKind::Unavailable || self.check_abandoned().is_err() {
            return error;
        }
        let cause = self.spec.check_topic(self.producer.client(), DIAGNOSIS_TIMEOUT).err();
        cause.filter(|cause| cause.kind() != ErrorKind::Unavailable).unwrap_or(error)
    }

    fn position(&self, first: i64) -> Result<Option<i64>> {
        let Some(group) = &self.group else { return Ok(None) };
        let mut asked = TopicPartitionList::new();
        asked.add_partition(&self.spec.topic, 0);
        let failed = self.failed("could not read the sink's position from Kafka");
        let answer = group.committed_offsets(asked, self.spec.timeout()).map_err(&failed)?;
        let found = answer.find_partition(&self.spec.topic, 0);
        // An error does not mean that there is no position.
        let found = found.map(|of| of.error().map(|()| of.offset())).transpose().map_err(failed)?;
        Ok(match found {
            Some(Offset::Offset(position)) => Some(position),
            _ => Some(first),
        })
    }

    /// After an outage a broker may have lost the producer's state and treat new messages as
    /// duplicates. A new producer is safe from that, so transactions run only over connections that
    /// never failed.
    fn check_connection(&self) -> Result<()> {
        self.producer.poll(Duration::ZERO);
        match self.producer.context() {
            reasons if reasons.count() == 0 => Ok(()),
            reasons => Err(Error::new(
                ErrorKind::Unavailable,
                SqlState("08006"),
                "the connection to Kafka was lost",
            )
            .with_detail(reasons.last().unwrap_or_default())),
        }
    }

    fn check_abandoned(&self) -> Result<(), KafkaError> {
        if self.is_abandoned.load(Ordering::Relaxed) { Err(KafkaError::Canceled) } else { Ok(()) }
    }

    fn write(&self, changes: &SinkChanges) -> Result<SinkWriteOutcome> {
        let Some(group) = &self.group else {
            let _turn = self.send_lock.lock();
            return self.send(changes);
        };
        self.check_connection()?;
        self.producer
            .begin_transaction()
            .map_err(self.failed("could not begin a Kafka transaction"))?;
        let failed = self.failed("could not commit a Kafka transaction");
        let done = self.send(changes).and_then(|written| {
            let end = match written {
                SinkWriteOutcome::All => changes.end,
                SinkWriteOutcome::Prefix(count) => changes.start() + count as i64,
                _ => {
                    return self
                        .producer
                        .abort_transaction(self.spec.timeout())
                        .map(|()| written)
                        .map_err(&failed);
                }
            };
            let mut position = TopicPartitionList::new();
            position
                .add_partition_offset(&self.spec.topic, 0, Offset::Offset(end))
                .map_err(&failed)?;
            let group = group
                .group_metadata()
                .ok_or_else(|| Error::internal("a consumer without a group"))?;
            self.check_connection()?;
            self.producer
                .send_offsets_to_transaction(&position, &group, self.spec.timeout())
                .map_err(&failed)?;
            self.check_connection()?;
            self.check_abandoned().map_err(&failed)?;
            self.producer.commit_transaction(self.spec.timeout()).map(|()| written).map_err(&failed)
        });
        if done.is_err() {
            // If the abort fails, the next writer aborts the transaction when it starts.
            let _ = self.producer.abort_transaction(CONNECT_TIMEOUT);
        }
        done
    }

    /// Returns once every sent message has a delivery report. Sends nothing if a message is known
    /// to be rejected.
    fn send(&self, changes: &SinkChanges) -> Result<SinkWriteOutcome> {
        let (mut messages, mut bytes, mut too_large) = (Vec::new(), Vec::new(), Vec::new());
        let mut rejected = self.encoder.each(
            &changes.kinds,
            &changes.rows,
            clock::unix_millis(),
            |EncodedMessage { row, key, value }| {
                let start = bytes.len();
                let parts = [key, value].map(|part| {
                    let start = bytes.len();
                    part.map(|part| bytes.extend_from_slice(part)).map(|()| start..bytes.len())
                });
                messages.push(BufferedMessage { row, parts });
                let size = bytes.len() - start;
                let exceeded = if size + RECORD_OVERHEAD > self.limit {
                    Some(format!("the topic's limit is {}", self.limit))
                } else {
                    // The queue counts only values.
                    let too_small = self
                        .queue_kib
                        .filter(|kib| value.is_some_and(|value| value.len() > kib * 1024));
                    too_small.map(|kib| format!("properties.{QUEUE_SETTING} is {kib}"))
                };
                if let Some(limit) =
                    exceeded.filter(|_| too_large.last().is_none_or(|(last, _)| *last != row))
                {
                    let message = format!("the message has {size} bytes, but {limit}");
                    too_large.push((row, Error::user(SqlState::LIMIT_EXCEEDED, message)));
                }
                Ok(())
            },
        )?;
        rejected.append(&mut too_large);
        if !rejected.is_empty() {
            rejected.sort_by_key(|(row, _)| *row);
            return Ok(SinkWriteOutcome::RejectedRows(rejected));
        }
        let (failed, errors_before) =
            (self.failed("could not send messages to Kafka"), self.producer.context().count());
        let error = match self.produce(&messages, &bytes) {
            Ok(outcome) => return Ok(outcome),
            // The brokers are only slow. Without transactions, nothing would keep this producer's
            // requests from following its successor's.
            Err(error @ KafkaError::Flush(_))
                if !self.spec.exactly_once && self.producer.context().count() == errors_before =>
            {
                self.window.lock().reset();
                return Ok(SinkWriteOutcome::RetryAfter(Duration::ZERO, failed(error)));
            }
            Err(error) => error,
        };
        use RDKafkaErrorCode::{InvalidRecord, MessageBatchTooLarge, MessageSizeTooLarge};
        match error.rdkafka_error_code() {
            // No row is at fault, so none may be skipped.
            Some(InvalidRecord) if self.is_compacted && self.opening.key.is_empty() => {
                Err(self.spec.needs_key())
            }
            Some(code @ (InvalidRecord | MessageBatchTooLarge | MessageSizeTooLarge)) => {
                Ok(SinkWriteOutcome::RejectedBatch(Error::user(
                    SqlState::DATA_EXCEPTION,
                    format!("Kafka rejects the message: {code}"),
                )))
            }
            _ => Err(failed(error)),
        }
    }

    /// Sends whole rows, one window at a time, until the time budget is spent.
    fn produce(
        &self,
        messages: &[BufferedMessage],
        bytes: &[u8],
    ) -> Result<SinkWriteOutcome, KafkaError> {
        if self.producer.in_flight_count() > 0 {
            self.flush()?;
        }
        if let Some(outcome) = self.unacknowledged.lock().take() {
            return self.producer.context().undelivered().map_or(Ok(outcome), Err);
        }
        let mut window = self.window.lock();
        let (mut window_start, mut sent) = (clock::now(), 0);
        let deadline = window_start + window.budget;
        let mut rows = messages.chunk_by(|a, b| a.row == b.row).peekable();
        while let Some(row) = rows.next() {
            let queued = row.iter().try_for_each(|message| {
                self.enqueue(message, bytes).map(|size| sent += size + MESSAGE_OVERHEAD_BYTES)
            });
            let has_more = rows.peek().is_some();
            if queued.is_ok() && has_more && sent < window.bytes && clock::now() < deadline {
                continue;
            }
            let outcome = || {
                if has_more {
                    SinkWriteOutcome::Prefix(row[0].row + 1)
                } else {
                    SinkWriteOutcome::All
                }
            };
            self.flush()
                .inspect_err(|_| *self.unacknowledged.lock() = queued.is_ok().then(outcome))?;
            // After the first message that fails, the producer refuses the others for that reason.
            self.producer.context().undelivered().map_or(queued, Err)?;
            window.adapt(std::mem::take(&mut sent), clock::now().duration_since(window_start));
            window_start = clock::now();
            if has_more && window_start >= deadline {
                return Ok(outcome());
            }
        }
        Ok(SinkWriteOutcome::All)
    }

    /// Waits for the delivery reports of all queued messages.
    fn flush(&self) -> Result<(), KafkaError> {
        let deadline = clock::now() + self.spec.delivery_timeout();
        while let Err(error) = self.producer.flush(EVENT_POLL) {
            if clock::now() > deadline {
                return Err(error);
            }
            // A failed transaction sends no more, so what is still queued would get no report.
            if self.spec.exactly_once && self.producer.context().has_undelivered()
                || self.check_abandoned().is_err()
            {
                self.producer.purge(PurgeConfig::default().queue());
            }
        }
        Ok(())
    }

    /// Waits for room in the producer's queue. Returns the message's size.
    fn enqueue(&self, message: &BufferedMessage, bytes: &[u8]) -> Result<usize, KafkaError> {
        self.check_abandoned()?;
        let [key, payload] = message.parts.clone().map(|part| part.map(|range| &bytes[range]));
        let mut record =
            BaseRecord::<[u8], [u8]> { key, payload, ..BaseRecord::to(&self.spec.topic) };
        let mut deadline = None;
        while let Err((error, back)) = self.producer.send(record) {
            let is_late = clock::now()
                > *deadline.get_or_insert_with(|| clock::now() + self.spec.delivery_timeout());
            if is_late || error.rdkafka_error_code() != Some(RDKafkaErrorCode::QueueFull) {
                return Err(error);
            }
            self.producer.poll(QUEUE_POLL);
            self.check_abandoned()?;
            record = back;
        }
        Ok(key.into_iter().chain(payload).map(<[u8]>::len).sum())
    }
}

#[async_trait]
impl SinkWriter for KafkaWriter {
    async fn position(&mut self, first: i64) -> Result<Option<i64>> {
        let writer = self.0.clone();
        blocking(move || writer.position(first).map_err(|e| writer.explain(e))).await
    }

    async fn write(&mut self, changes: SinkChanges) -> Result<SinkWriteOutcome> {
        let (writer, start) = (self.0.clone(), changes.start());
        let outcome =
            blocking(move || writer.write(&changes).map_err(|e| writer.explain(e))).await?;
        if self.0.spec.exactly_once && matches!(outcome, SinkWriteOutcome::RejectedBatch(_)) {
            // The rejected messages leave a gap in the producer's sequence numbers, which would
            // fail its next transaction.
            *self = Self::open(self.0.opening.clone()).await?;
            if self.position(start).await? > Some(start) {
                return Err(Error::unavailable("another writer has advanced the sink's position"));
            }
        }
        Ok(outcome)
    }
}
