//! Reads the partitions that belong to one shard.
//!
//! The client fetches ahead on threads of its own; what has arrived is decoded in one go. Partitions are looked up when reading starts, every few seconds, and when the
//! client reports trouble: then each goes on at its offset, or where the topic begins now, with an error record that says what is missing.

use super::client::{Consumer, consumer};
use super::partitions::{Place, list, places};
use super::{KafkaSpec, Part, Start};
use crate::pending::Pending;
use crate::shared::Bounded;
use crate::{Offsets, SourceBatch, SourceReader, error_at, is_split_of};
use async_trait::async_trait;
use eddyline_env::clock::{self, Instant};
use eddyline_env::spawn;
use eddyline_formats::Columns;
use eddyline_formats::decoder::{Decoder, Op, Problem};
use eddyline_protocol::report::MAX_RECORDS_PER_EPOCH;
use eddyline_protocol::{ConnectorSpec, ErrorRecord};
use eddyline_types::{Error, Result, SqlState};
use futures::{FutureExt, StreamExt};
use rdkafka::Message;
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Headers, OwnedMessage};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Time between two looks for new partitions.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Time until the next try when brokers or a registry are away.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Bytes of messages after which a batch ends though rows are wanted.
const BATCH_BYTES: usize = 8 << 20;

/// See the module's documentation.
pub(crate) struct KafkaReader {
    spec: Arc<KafkaSpec>,
    index: u32,
    count: u32,
    rows: Rows,
    consumer: Option<Arc<Consumer>>,
    /// The next offset of each partition.
    positions: BTreeMap<i32, i64>,
    /// That of the partition whose messages come at the moment.
    newest: Option<(i32, i64)>,
    /// Partitions that the client reads.
    assigned: BTreeMap<i32, i64>,
    changed: Offsets,
    looking: Pending<Result<Vec<Place>>>,
    is_looking: bool,
    look_at: Instant,
    /// The source has been read before: a partition without an offset is new, and wanted from its beginning.
    resumed: bool,
    /// Nothing from here on is taken.
    bound: BTreeMap<i32, i64>,
    /// A message that waits for its schema.
    held: Option<(OwnedMessage, u32)>,
    asking: Pending<Result<Result<Vec<u8>>>>,
}

/// Messages that became rows.
struct Rows {
    decoder: Decoder,
    include: Vec<Part>,
    columns: Columns,
    /// Of each row; only if some are deletes.
    weights: Option<Vec<i64>>,
    errors: Vec<ErrorRecord>,
}

impl KafkaReader {
    /// A reader that goes on at the saved offsets. It connects when it is read.
    pub(crate) fn new(source: &ConnectorSpec, index: u32, count: u32, offsets: &Offsets) -> Result<Self> {
        let spec = KafkaSpec::parse(source)?;
        let mut positions = BTreeMap::new();
        for (split, offset) in offsets.iter().filter(|(split, _)| is_split_of(split, index, count)) {
            let bad = |_| Error::corruption(format!("the saved offset \"{offset}\" of partition \"{split}\" is no number"));
            positions.insert(split.parse::<i32>().map_err(bad)?, offset.parse::<i64>().map_err(bad)?);
        }
        let rows = Rows {
            decoder: spec.format.decoder(source, source.columns.len() - spec.include.len())?,
            include: spec.include.clone(),
            columns: Columns::new(&source.columns)?,
            weights: None,
            errors: Vec::new(),
        };
        Ok(KafkaReader {
            spec: Arc::new(spec),
            index,
            count,
            rows,
            consumer: None,
            positions,
            newest: None,
            assigned: BTreeMap::new(),
            changed: Offsets::new(),
            looking: Pending::idle(),
            is_looking: false,
            look_at: clock::now(),
            resumed: !offsets.is_empty(),
            bound: BTreeMap::new(),
            held: None,
            asking: Pending::idle(),
        })
    }

    fn consumer(&mut self) -> Result<Arc<Consumer>> {
        if let Some(consumer) = &self.consumer {
            return Ok(consumer.clone());
        }
        let made = Arc::new(consumer(&self.spec.connection, self.spec.group.as_deref())?);
        self.consumer = Some(made.clone());
        Ok(made)
    }

    /// Asks for partitions and where they are read from: those that are not assigned.
    fn look(&mut self) -> Result<()> {
        let (consumer, spec, index, count) = (self.consumer()?, self.spec.clone(), self.index, self.count);
        let (positions, assigned) = (self.positions.clone(), self.assigned.clone());
        let start = if self.resumed { Start::Earliest } else { spec.start.clone() };
        let ask = move || {
            if spec.group.is_some() {
                report(&consumer, &spec.topic, &positions);
            }
            let own = |p: &i32| is_split_of(&p.to_string(), index, count) && !assigned.contains_key(p);
            let wanted: Vec<_> = list(&consumer, &spec.topic)?.into_iter().filter(own).map(|p| (p, positions.get(&p).copied())).collect();
            places(&consumer, &spec.topic, &wanted, &start)
        };
        self.is_looking = true;
        self.looking.start("look for partitions", || async move {
            spawn::blocking(ask).await.unwrap_or_else(|e| Err(Error::internal(format!("a question to Kafka ended: {e}"))))
        });
        Ok(())
    }

    /// Reads from places that were found. Their offsets are worth a batch: a restart must not choose them anew.
    fn take_up(&mut self, found: Result<Vec<Place>>) -> Result<()> {
        self.is_looking = false;
        self.look_at = clock::now() + LOOK_EVERY;
        let found = match found {
            Ok(found) => found,
            Err(e) => {
                tracing::warn!(topic = self.spec.topic, error = crate::redact::for_log(&e), "kafka: trying again");
                self.look_at = clock::now() + RETRY_AFTER;
                return Ok(());
            }
        };
        let failed = |e| Error::internal(format!("the Kafka client refuses a partition: {e}"));
        let mut list = TopicPartitionList::new();
        for Place { partition, offset, gap } in found {
            list.add_partition_offset(&self.spec.topic, partition, Offset::Offset(offset)).map_err(failed)?;
            if let Some(gap) = gap {
                let error = Error::user(SqlState::IO_ERROR, gap);
                self.rows.errors.push(error_at(&position(&self.spec.topic, partition, offset), "source", &error, None, None));
            }
            self.positions.insert(partition, offset);
            self.assigned.insert(partition, offset);
            self.changed.insert(partition.to_string(), offset.to_string());
        }
        if list.count() > 0 {
            self.consumer()?.incremental_assign(&list).map_err(failed)?;
        }
        self.resumed = true;
        Ok(())
    }

    /// The client cannot read on somewhere: all partitions are placed anew.
    fn start_over(&mut self) -> Result<()> {
        let mut list = TopicPartitionList::new();
        for partition in std::mem::take(&mut self.assigned).into_keys() {
            list.add_partition(&self.spec.topic, partition);
        }
        let failed = |e| Error::internal(format!("the Kafka client keeps a partition: {e}"));
        self.consumer()?.incremental_unassign(&list).map_err(failed)?;
        self.look_at = clock::now() + RETRY_AFTER;
        Ok(())
    }

    /// Decodes one message; returns its bytes. One whose schema is not known is held back.
    fn take<M: Message>(&mut self, message: &M, detach: impl FnOnce(&M) -> OwnedMessage) -> usize {
        if self.bound.get(&message.partition()).is_some_and(|end| message.offset() >= *end) {
            return 0;
        }
        if let Some(id) = self.rows.decoder.missing_schema(message.key(), message.payload()) {
            self.held = Some((detach(message), id));
            return 0;
        }
        self.rows.take(message);
        // Messages of a partition come together.
        let (partition, next) = (message.partition(), message.offset() + 1);
        match &mut self.newest {
            Some((same, offset)) if *same == partition => *offset = next,
            other => {
                if let Some((before, offset)) = other.replace((partition, next)) {
                    self.positions.insert(before, offset);
                }
            }
        }
        message.payload().map_or(0, <[u8]>::len) + message.key().map_or(0, <[u8]>::len)
    }

    /// Notes what the registry says of the schema that a message waits for, and decodes the message.
    fn learn(&mut self, answer: Result<Result<Vec<u8>>>) {
        let Some((message, id)) = self.held.take() else { return };
        match answer {
            Ok(schema) => {
                self.rows.decoder.learn(Some(id), schema.as_deref().map_err(Clone::clone));
                self.take(&message, OwnedMessage::clone);
            }
            Err(error) => {
                tracing::warn!(topic = self.spec.topic, error = crate::redact::for_log(&error), "kafka: a schema is asked for again");
                self.held = Some((message, id));
            }
        }
    }

    fn ask(&mut self) -> Result<()> {
        let Some((_, id)) = &self.held else { return Ok(()) };
        let (id, is_protobuf) = (*id, self.spec.format.is_protobuf());
        let registry = self.spec.format.registry.clone().ok_or_else(|| Error::internal("a schema is wanted and there is no registry"))?;
        self.asking.start("ask for a schema", || async move {
            let answer = registry.schema(id, is_protobuf).await;
            if answer.is_err() {
                clock::sleep(RETRY_AFTER).await;
            }
            answer
        });
        Ok(())
    }

    fn note_progress(&mut self) {
        if let Some((partition, offset)) = self.newest.take() {
            self.positions.insert(partition, offset);
        }
        for (partition, offset) in &self.positions {
            if self.assigned.get(partition).is_some_and(|before| before != offset) {
                self.assigned.insert(*partition, *offset);
                self.changed.insert(partition.to_string(), offset.to_string());
            }
        }
    }

    fn emit(&mut self) -> Result<Option<SourceBatch>> {
        let rows = &mut self.rows;
        let (errors, offsets) = (std::mem::take(&mut rows.errors), std::mem::take(&mut self.changed));
        let ends = self.consumer.as_ref().map(|c| c.context().ends()).unwrap_or_default();
        Ok(Some(SourceBatch { weights: rows.weights.take(), ends, ..SourceBatch::new(rows.columns.finish()?, errors, offsets) }))
    }
}

/// Whether an error is about a connection, not about what is read.
fn is_passing(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{AllBrokersDown, BrokerTransportFailure, NetworkException, OperationTimedOut, RequestTimedOut, Resolve};
    let passing = [AllBrokersDown, BrokerTransportFailure, NetworkException, OperationTimedOut, RequestTimedOut, Resolve];
    error.rdkafka_error_code().is_some_and(|code| passing.contains(&code))
}

impl Bounded for KafkaReader {
    fn stop_at(&mut self, bound: &Offsets) {
        self.bound = bound.iter().filter_map(|(split, end)| Some((split.parse().ok()?, end.parse().ok()?))).collect();
    }
}

/// Tells the brokers how far the source is, for tools that look at consumer groups. Nothing here reads it.
fn report(consumer: &Consumer, topic: &str, positions: &BTreeMap<i32, i64>) {
    let mut list = TopicPartitionList::new();
    for (partition, offset) in positions {
        if let Err(error) = list.add_partition_offset(topic, *partition, Offset::Offset(*offset)) {
            tracing::debug!(%error, "kafka: an offset is not reported");
        }
    }
    if list.count() > 0
        && let Err(error) = consumer.commit(&list, CommitMode::Async)
    {
        tracing::debug!(%error, "kafka: offsets are not reported");
    }
}

fn position(topic: &str, partition: i32, offset: i64) -> serde_json::Value {
    serde_json::json!({ "topic": topic, "partition": partition, "offset": offset })
}

impl Rows {
    fn take(&mut self, message: &impl Message) {
        let rows = self.columns.rows();
        match self.decode(message) {
            Ok(Op::Nothing) => {}
            Ok(op) => {
                self.columns.end_row();
                if op == Op::Delete || self.weights.is_some() {
                    self.weights.get_or_insert_with(|| vec![1; rows]).push(if op == Op::Delete { -1 } else { 1 });
                }
            }
            Err((error, column)) => {
                self.columns.abandon_row();
                let at = position(message.topic(), message.partition(), message.offset());
                self.errors.push(error_at(&at, "decode", &error, column, message.payload().or(message.key())));
            }
        }
    }

    fn decode(&mut self, message: &impl Message) -> Result<Op, Problem> {
        let values = self.columns.columns_mut().len() - self.include.len();
        let (values, besides) = self.columns.columns_mut().split_at_mut(values);
        let op = self.decoder.decode(message.key(), message.payload(), values)?;
        if op == Op::Nothing {
            return Ok(op);
        }
        for (part, column) in self.include.iter().zip(besides) {
            let time = message.timestamp().to_millis().filter(|t| *t >= 0);
            let header = |name: &str| {
                let headers = message.headers()?;
                (0..headers.count()).filter_map(|i| headers.try_get(i)).filter(|h| h.key == name).find_map(|h| h.value)
            };
            let appended = match part {
                Part::Key => message.key().map(|key| column.append_bytes(key)),
                Part::Partition => Some(column.append_integer(message.partition().into())),
                Part::Offset => Some(column.append_integer(message.offset())),
                Part::Timestamp => time.map(|time| column.append_time(time, eddyline_formats::columns::Ticks::Millis)),
                Part::Header(name) => header(name).map(|value| column.append_bytes(value)),
            };
            appended.unwrap_or_else(|| column.append_null()).map_err(|e| (e, Some(column.name.clone())))?;
        }
        Ok(op)
    }
}

#[async_trait]
impl SourceReader for KafkaReader {
    async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        loop {
            if !self.changed.is_empty() || !self.rows.errors.is_empty() || self.held.is_some() && self.rows.columns.rows() > 0 {
                return self.emit();
            }
            if self.held.is_some() {
                self.ask()?;
                let answer = self.asking.wait().await?;
                self.learn(answer);
                self.note_progress();
                continue;
            }
            if !self.is_looking && clock::now() >= self.look_at {
                self.look()?;
            }
            let consumer = self.consumer()?;
            // One stream for many messages: each costs a lock or two to begin with.
            let mut messages = consumer.stream();
            let first = tokio::select! {
                biased;
                found = self.looking.wait(), if self.is_looking => {
                    self.take_up(found?)?;
                    continue;
                }
                message = messages.next(), if !self.assigned.is_empty() => message,
                () = clock::sleep_until(self.look_at), if !self.is_looking => continue,
            };
            // From here on nothing waits: a dropped call has taken no message.
            let (mut next, mut bytes) = (first, 0);
            while let Some(message) = next {
                match message {
                    Ok(message) => bytes += self.take(&message, |m| m.detach()),
                    // The client connects again by itself, and has kept its place.
                    Err(error) if is_passing(&error) => {}
                    Err(error) => {
                        tracing::warn!(topic = self.spec.topic, error = crate::redact::for_log(&error), "kafka: reading starts over");
                        // What was taken counts, wherever reading goes on.
                        self.note_progress();
                        self.start_over()?;
                        break;
                    }
                }
                let is_full =
                    self.rows.columns.rows() >= max_rows || bytes >= BATCH_BYTES || self.rows.errors.len() >= MAX_RECORDS_PER_EPOCH;
                next = if is_full || self.held.is_some() { None } else { messages.next().now_or_never().flatten() };
            }
            self.note_progress();
            if self.rows.columns.rows() > 0 {
                return self.emit();
            }
        }
    }
}
