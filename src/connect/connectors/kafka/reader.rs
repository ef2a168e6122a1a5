//! Reads the partitions that belong to one shard.
//!
//! The client prefetches on its own threads, and queued messages are decoded in bulk. Partitions
//! are discovered at startup, every few seconds, and after a client error. Each resumes at its
//! offset, or at the log's current start with an error record for the gap.

use super::client::{Consumer, consumer, metadata_client};
use super::discovery::{DiscoveredPartitions, Discovery, DiscoveryRequest};
use super::ends::PartitionEnds;
use super::fingerprints::{self, LogFingerprint, MessageFingerprint};
use super::message::{KafkaMessage, position};
use super::partitions::{SavedOffset, StartOffset};
use super::tombstones::TombstoneWatch;
use super::topics::{PartitionKey, TopicNumbers, TopicSelection};
use super::{KafkaSpec, StartupMode};
use crate::common::shared_reader::BoundedReader;
use crate::messages::in_flight::InFlightRequest;
use crate::messages::rows::{MessageOutcome, MessageRows};
use crate::{Offsets, ReaderStart, SourceBatch, SourceReader, error_at, is_note, is_split_of};
use async_trait::async_trait;
use eddyline_env::clock::{self, Instant};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::error_record::MAX_RECORDS_PER_EPOCH;
use eddyline_protocol::watermark::ReadProgress;
use eddyline_types::{Error, Result, SqlState};
use futures::{FutureExt, StreamExt};
use rdkafka::Message;
use rdkafka::consumer::{Consumer as _, MessageStream};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, OwnedMessage};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);
/// The retry delay while brokers are unavailable, and the interval between an idle reader's
/// reports.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Maximum message bytes per batch.
const BATCH_BYTES: usize = 8 << 20;

/// Exceeds the client's prefetch queue: after this many messages, its end offsets are newer than
/// any pause.
const TURNOVER_ROWS: usize = 1_000_000;

/// What a message waits for before it is decoded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Schema(u32),
    /// A [discovery](super::discovery) that compares its topic's ID.
    TopicId,
}

/// One shard's Kafka consumer and its offsets.
pub(crate) struct KafkaReader {
    pub(super) spec: Arc<KafkaSpec>,
    index: u32,
    count: u32,
    pub(super) topics: TopicNumbers,
    pub(super) rows: MessageRows,
    pub(super) consumer: Option<Arc<Consumer>>,
    metadata_client: Option<Arc<Consumer>>,
    /// The IDs that topics have had since `consumer` was created.
    topic_ids: BTreeMap<String, u128>,
    /// See [`DiscoveredPartitions::metadata_events`].
    checked_events: u64,
    pub(super) tombstones: TombstoneWatch,
    /// The last fetch was denied.
    was_denied: bool,
    /// The next offset of each partition.
    pub(super) positions: BTreeMap<PartitionKey, SavedOffset>,
    /// The assigned partitions, with their last emitted offsets.
    pub(super) assigned: BTreeMap<PartitionKey, i64>,
    pub(super) changed: Offsets,
    discovery: InFlightRequest<Result<Discovery>>,
    is_discovering: bool,
    pub(super) has_discovered: bool,
    discover_at: Instant,
    /// The source has run before: a partition without an offset is new and is read from its
    /// beginning.
    has_begun: bool,
    /// Exclusive stop offsets.
    bound: BTreeMap<PartitionKey, i64>,
    held: Option<(OwnedMessage, Awaited)>,
    /// Why nothing can be read.
    outage: Option<String>,
    /// See [`DiscoveredPartitions::leaderless`].
    leaderless: Option<String>,
    /// The consumer's, as of the last batch or idle period.
    pub(super) ends: Arc<PartitionEnds>,
    /// The end offsets and outage reported in the last batch.
    pub(super) reported: (Offsets, Option<String>),
    /// For a source with a watermark: the partitions of the buffered rows.
    runs: Option<Vec<(PartitionKey, usize)>>,
    /// Rows since the client's queue was last empty; `None` if it was just drained.
    pub(super) undrained: Option<usize>,
    /// The end offsets when the partitions were assigned.
    pub(super) first_ends: BTreeMap<PartitionKey, i64>,
    /// See [`SourceBatch::share`].
    share: Option<f64>,
    /// As reported in the last batch.
    pub(super) was_caught_up: bool,
    had_unread: bool,
    /// When nothing was unread, in Unix milliseconds. It bounds the lag if producers set old
    /// timestamps.
    pub(super) drained_ms: u64,
    /// Since when something has been unread. It is the lag if timestamps are missing or in the
    /// future.
    pub(super) behind_since_ms: Option<u64>,
}

impl KafkaReader {
    /// Resumes at the saved offsets. Connects on the first read.
    pub(crate) fn new(
        source: &ConnectorSpec,
        start: &ReaderStart,
        has_begun: bool,
    ) -> Result<Self> {
        let spec = Arc::new(KafkaSpec::parse(source)?);
        let (mut positions, mut tombstones) = (BTreeMap::new(), TombstoneWatch::default());
        let mut topics = TopicNumbers::new(&spec.topics);
        for (split, offset) in start.offsets.iter().filter(|(split, _)| !is_note(split)) {
            let bad = || {
                Error::corruption(format!(
                    "the saved offset \"{offset}\" of partition \"{split}\" is no number"
                ))
            };
            let (partition, offset) =
                topics.of_split(split).zip(offset.parse().ok()).ok_or_else(bad)?;
            if topics.split(&partition) != *split {
                return Err(crate::options::refused(
                    "option \"topic\" has changed between one topic and a list, so the saved \
                     offsets do not apply",
                ));
            }
            let fingerprints = LogFingerprint::read(&start.offsets, split);
            tombstones.restore(
                partition,
                split,
                &start.offsets,
                fingerprints.last.map(|last| last.1),
            );
            positions.insert(partition, SavedOffset { offset, fingerprints });
        }
        Ok(KafkaReader {
            rows: MessageRows::new(source, &spec.columns, &start.defaults)?,
            topics,
            spec,
            index: start.index,
            count: start.count,
            consumer: None,
            metadata_client: None,
            topic_ids: BTreeMap::new(),
            checked_events: 0,
            tombstones,
            was_denied: false,
            positions,
            assigned: BTreeMap::new(),
            changed: Offsets::new(),
            discovery: InFlightRequest::idle(),
            is_discovering: false,
            has_discovered: false,
            discover_at: clock::now(),
            has_begun,
            bound: BTreeMap::new(),
            held: None,
            outage: None,
            leaderless: None,
            ends: Arc::default(),
            reported: Default::default(),
            runs: source.has_watermark.then(Vec::new),
            undrained: Some(0),
            first_ends: BTreeMap::new(),
            share: None,
            was_caught_up: false,
            had_unread: false,
            drained_ms: 0,
            behind_since_ms: None,
        })
    }

    fn consumer(&mut self) -> Result<Arc<Consumer>> {
        if let Some(consumer) = &self.consumer {
            return Ok(consumer.clone());
        }
        let made = consumer(&self.spec.connection, self.spec.group.as_deref())?;
        self.consumer = Some(made.clone());
        Ok(made)
    }

    /// Starts discovering unassigned partitions and their start offsets.
    fn discover(&mut self) -> Result<()> {
        let metadata_client = match &self.metadata_client {
            Some(client) => client.clone(),
            None => self.metadata_client.insert(metadata_client(&self.spec.connection)?).clone(),
        };
        let request = DiscoveryRequest {
            spec: self.spec.clone(),
            consumer: self.consumer()?,
            metadata_client,
            shard: (self.index, self.count),
            topics: self.topics.clone(),
            positions: self.positions.clone(),
            assigned: self.assigned.keys().copied().collect(),
            start: if self.has_begun { StartupMode::Earliest } else { self.spec.start.clone() },
            topic_ids: self.topic_ids.clone(),
            described: self.tombstones.retentions.keys().cloned().collect(),
            checks_acls: self.was_denied,
        };
        self.is_discovering = true;
        self.discovery.start("look for partitions", || request.run());
        Ok(())
    }

    fn finish_discovery(&mut self, discovery: Result<Discovery>) -> Result<()> {
        self.is_discovering = false;
        self.outage = discovery.as_ref().err().map(Error::to_string);
        self.discover_at = clock::now() + DISCOVERY_INTERVAL;
        match discovery {
            Ok(Discovery::Partitions(partitions)) => self.assign_partitions(partitions),
            Ok(Discovery::Recreated) => {
                self.reset_assignment()?;
                (self.consumer, self.checked_events, self.ends) = (None, 0, Arc::default());
                self.topic_ids.clear();
                Ok(())
            }
            Err(error) => {
                tracing::warn!(topics = ?self.spec.topics, error = crate::common::redact::for_log(&error), "kafka: trying again");
                // A deleted topic may be recreated with a different log.
                self.reset_assignment()
            }
        }
    }

    /// Stores the ID beside the offsets of partitions that were assigned without one.
    fn adopt_topic_ids(&mut self, ids: BTreeMap<String, u128>) {
        self.topic_ids.extend(ids);
        for (key, emitted) in &mut self.assigned {
            let Some(saved) = self.positions.get_mut(key) else { continue };
            let id = self.topic_ids.get(self.topics.topic(key));
            if let (None, Some(id)) = (saved.fingerprints.topic_id, id) {
                (saved.fingerprints.topic_id, *emitted) = (Some(*id), -1);
            }
        }
    }

    /// Assigns discovered partitions. Their offsets are emitted in a batch, so that a restart does
    /// not choose them again.
    fn assign_partitions(&mut self, partitions: DiscoveredPartitions) -> Result<()> {
        let DiscoveredPartitions {
            all,
            found,
            topic_ids,
            leaderless,
            metadata_events,
            tombstone_retentions,
        } = partitions;
        self.tombstones.retentions.extend(tombstone_retentions);
        (self.leaderless, self.checked_events, self.was_denied) =
            (leaderless, metadata_events, false);
        self.adopt_topic_ids(topic_ids);
        if self.assigned.keys().any(|key| !all.contains_key(self.topics.topic(key))) {
            return self.reset_assignment();
        }
        self.forget_deleted_topics(&all);
        let partitions: usize = all.values().map(Vec::len).sum();
        (self.rows.is_ordered, self.has_discovered) =
            (partitions == 1 && matches!(self.spec.topics, TopicSelection::One(_)), true);
        let failed = |e| Error::internal(format!("could not assign a Kafka partition: {e}"));
        let mut list = TopicPartitionList::new();
        for (topic, StartOffset { partition, offset, end, gap, fingerprints }) in found {
            let key = self.topics.key(|| &topic, partition);
            if !self.bound.is_empty() && !self.bound.contains_key(&key) {
                // The shared reader that takes over at the bound finds it too.
                continue;
            }
            self.first_ends.insert(key, end);
            list.add_partition_offset(&topic, partition, Offset::Offset(offset)).map_err(failed)?;
            if let Some(gap) = gap {
                let error = Error::user(SqlState::IO_ERROR, gap);
                self.rows.errors.push(error_at(
                    &position(&topic, partition, offset),
                    "source",
                    &error,
                    None,
                    None,
                ));
            }
            self.positions.insert(key, SavedOffset { offset, fingerprints });
            self.assigned.insert(key, -1);
        }
        if list.count() > 0 {
            self.consumer()?.incremental_assign(&list).map_err(failed)?;
        }
        self.share = Some(self.assigned.len() as f64 / partitions.max(1) as f64);
        if !std::mem::replace(&mut self.has_begun, true)
            && self.positions.is_empty()
            && self.spec.start != StartupMode::Earliest
        {
            self.changed.extend([fingerprints::started_note(self.index)]);
        }
        self.note_progress();
        Ok(())
    }

    /// A topic of a pattern that is deleted holds nothing back. Its offsets stay, since it may only
    /// be hidden by an ACL.
    fn forget_deleted_topics(&mut self, all: &BTreeMap<String, Vec<i32>>) {
        for (key, _) in
            self.first_ends.extract_if(.., |key, _| !all.contains_key(self.topics.topic(key)))
        {
            let error =
                Error::user(SqlState::IO_ERROR, "the topic was deleted, or may no longer be read");
            let at = position(self.topics.topic(&key), key.1, self.positions[&key].offset);
            self.rows.errors.push(error_at(&at, "source", &error, None, None));
        }
    }

    /// Unassigns all partitions, so that their start offsets are chosen again.
    fn reset_assignment(&mut self) -> Result<()> {
        // Keep the progress so far, wherever reading resumes.
        self.note_progress();
        self.held = None;
        self.tombstones.retentions.clear();
        let mut list = TopicPartitionList::new();
        for partition in std::mem::take(&mut self.assigned).into_keys() {
            list.add_partition(self.topics.topic(&partition), partition.1);
        }
        let failed = |e| Error::internal(format!("could not unassign a Kafka partition: {e}"));
        if list.count() > 0 {
            self.consumer()?.incremental_unassign(&list).map_err(failed)?;
        }
        self.discover_at = clock::now() + RETRY_AFTER;
        Ok(())
    }

    /// Decodes a message and records the partition of its rows.
    fn take(&mut self, message: &impl Message) -> MessageOutcome {
        let before = self.rows.decoder.columns().rows();
        let taken = self.rows.take(&KafkaMessage(message));
        let rows = self.rows.decoder.columns().rows() - before;
        if let Some(runs) = &mut self.runs {
            let key = self.topics.of_message(message);
            match runs.last_mut().filter(|(partition, _)| *partition == key) {
                Some((_, count)) => *count += rows,
                None => runs.push((key, rows)),
            }
        }
        taken
    }

    /// A partition is caught up if it is at its end, and that end is recent: a client whose queue
    /// is full does not fetch.
    fn progress(&mut self) -> ReadProgress {
        let Some(runs) = &mut self.runs else { return ReadProgress::default() };
        let runs =
            runs.drain(..).map(|(partition, rows)| (self.topics.split(&partition), rows)).collect();
        let is_recent = self.undrained.is_none_or(|rows| rows >= TURNOVER_ROWS);
        self.undrained = self.undrained.map(|rows| if is_recent { 0 } else { rows });
        let is_caught_up = |partition: &PartitionKey| {
            let end = self
                .reported
                .0
                .get(&self.topics.split(partition))
                .and_then(|end| end.parse::<i64>().ok());
            is_recent
                && self
                    .positions
                    .get(partition)
                    .zip(end)
                    .is_some_and(|(saved, end)| saved.offset >= end)
        };
        let own = self
            .positions
            .keys()
            .filter(|partition| is_split_of(&self.topics.split(partition), self.index, self.count));
        let own =
            own.filter(|partition| !self.has_discovered || self.first_ends.contains_key(partition));
        let backlog = own
            .filter(|partition| !is_caught_up(partition))
            .map(|partition| self.topics.split(partition))
            .collect();
        ReadProgress { runs, backlog, ended: Vec::new(), read_at: Some(clock::unix_micros()) }
    }

    /// Advances a partition past a consumed message.
    fn pass(&mut self, message: &impl Message) {
        if let Some(saved) = self.positions.get_mut(&self.topics.of_message(message)) {
            let mark = MessageFingerprint::of(message);
            saved.offset = message.offset() + 1;
            saved.fingerprints = LogFingerprint {
                first: saved.fingerprints.first.or(Some(mark)),
                last: Some((mark, message.timestamp().to_millis().unwrap_or(0))),
                ..saved.fingerprints
            };
        }
    }

    /// Decodes the queued messages without awaiting, which keeps the caller cancel-safe.
    fn take_all<'c>(
        &mut self,
        first: KafkaResult<BorrowedMessage<'c>>,
        messages: &mut MessageStream<'c, super::client::KafkaClientContext>,
        max_rows: usize,
    ) -> Result<()> {
        self.rows.forget_missing();
        // Messages arrive in runs per partition. Only the first and last of each run are
        // fingerprinted.
        let (mut next, mut bytes, mut newest, mut failure) =
            (Some(first), 0, None::<BorrowedMessage<'c>>, None);
        let (mut run, consumer) = (None, self.consumer()?);
        while let Some(message) = next {
            let mut is_full = false;
            match message.map(|message| (self.topics.of_message(&message), message)) {
                Ok((key, message))
                    if self.bound.get(&key).is_some_and(|end| message.offset() >= *end) => {}
                Ok((_, message)) if self.may_have_other_id(&consumer) => {
                    self.held = Some((message.detach(), Awaited::TopicId));
                    break;
                }
                Ok((key, message)) => {
                    if self.spec.has_deletes {
                        let last = newest.as_ref().filter(|_| run == Some(key));
                        self.check_hole_before(key, last.map(|of| of.offset() + 1), &message);
                    }
                    let taken = self.take(&message);
                    if let MessageOutcome::NeedsSchema(id) = taken {
                        self.held = Some((message.detach(), Awaited::Schema(id)));
                        break;
                    }
                    (self.outage, is_full, bytes) = (
                        None,
                        taken == MessageOutcome::Last,
                        bytes + message.payload_len() + message.key_len(),
                    );
                    if run.replace(key) != Some(key) {
                        newest.iter().chain([&message]).for_each(|message| self.pass(message));
                    }
                    newest = Some(message);
                }
                // The client reconnects automatically and keeps its position.
                Err(error) if is_transient(&error) => self.note_outage(&error),
                Err(error) => (failure, is_full) = (Some(error), true),
            }
            is_full |= self.rows.decoder.columns().rows() >= max_rows
                || bytes >= BATCH_BYTES
                || self.rows.errors.len() >= MAX_RECORDS_PER_EPOCH;
            next = if is_full { None } else { messages.next().now_or_never().flatten() };
            self.undrained = (is_full || next.is_some()).then(|| self.undrained.unwrap_or(0) + 1);
        }
        newest.iter().for_each(|message| self.pass(message));
        self.note_progress();
        let Some(error) = failure else { return Ok(()) };
        tracing::warn!(topics = ?self.spec.topics, error = crate::common::redact::for_log(&error), "kafka: reading starts over");
        self.outage =
            Some(consumer.context().unavailable("Kafka cannot be read", &error).to_string());
        self.was_denied |=
            error.rdkafka_error_code() == Some(RDKafkaErrorCode::TopicAuthorizationFailed);
        self.reset_assignment()
    }

    /// `expected` overrides the partition's position, which only the ends of a run advance.
    fn check_hole_before(
        &mut self,
        key: PartitionKey,
        expected: Option<i64>,
        message: &impl Message,
    ) {
        if let Some(expected) = expected.or_else(|| Some(self.positions.get(&key)?.offset)) {
            self.check_hole(key, expected, message.offset());
        }
    }

    /// Whether the consumer may have moved on to a recreated topic.
    fn may_have_other_id(&self, consumer: &Consumer) -> bool {
        !self.topic_ids.is_empty() && consumer.context().metadata_events() != self.checked_events
    }

    /// Why some partition cannot be read.
    pub(super) fn stall(&self) -> Option<String> {
        self.outage.clone().or_else(|| self.leaderless.clone()).or_else(|| self.ends.unreachable())
    }

    fn note_outage(&mut self, error: &KafkaError) {
        if error.rdkafka_error_code() == Some(RDKafkaErrorCode::AllBrokersDown)
            && self.outage.is_none()
        {
            self.outage = self.consumer.as_ref().map(|consumer| {
                consumer.context().unavailable("Kafka cannot be reached", error).to_string()
            });
            // A successful discovery ends the outage.
            self.discover_at = clock::now();
        }
    }

    /// Fetches the schema of the held message, then decodes it.
    async fn load_schema(&mut self, id: u32) {
        if let Err(error) = self.rows.load_schema(id, self.outage.is_some()).await {
            tracing::warn!(topics = ?self.spec.topics, error = crate::common::redact::for_log(&error), "kafka: could not fetch a schema; retrying");
            self.outage = Some(error.to_string());
            return;
        }
        self.outage = None;
        self.take_held();
    }

    fn take_held(&mut self) {
        let Some((message, _)) = self.held.take() else { return };
        let key = self.topics.of_message(&message);
        self.check_hole_before(key, None, &message);
        match self.take(&message) {
            MessageOutcome::NeedsSchema(id) => self.held = Some((message, Awaited::Schema(id))),
            MessageOutcome::Done | MessageOutcome::Last => self.pass(&message),
        }
        self.note_progress();
    }

    /// Advances past transaction markers, which the client skips silently. All delivered messages
    /// must have been consumed.
    fn skip_transaction_markers(&mut self, consumer: &Consumer) {
        for found in consumer.position().iter().flat_map(TopicPartitionList::elements) {
            let partition = self.topics.key(|| found.topic(), found.partition());
            let end = self.end(&partition).filter(|_| self.assigned.contains_key(&partition));
            if let (Offset::Offset(offset), Some(saved), Some(end)) =
                (found.offset(), self.positions.get_mut(&partition), end)
            {
                let end = end.stable.min(self.bound.get(&partition).copied().unwrap_or(i64::MAX));
                // Only up to the end offset: a position from before a reassignment may be stale.
                if offset == end || self.bound.get(&partition) == Some(&end) && offset > end {
                    let expected = saved.offset;
                    saved.offset = expected.max(end);
                    // The last offset is a marker.
                    self.check_hole(partition, expected, end - 1);
                }
            }
        }
        self.note_progress();
    }

    fn note_progress(&mut self) {
        for (partition, saved) in &self.positions {
            if let Some(given) =
                self.assigned.get_mut(partition).filter(|given| **given != saved.offset)
            {
                *given = saved.offset;
                self.changed.insert(self.topics.split(partition), saved.offset.to_string());
                saved.fingerprints.write(&self.topics.split(partition), &mut self.changed);
            }
        }
    }

    fn emit(&mut self) -> Result<Option<SourceBatch>> {
        self.was_caught_up = self.is_caught_up();
        let (errors, offsets) = (self.rows.take_errors(), std::mem::take(&mut self.changed));
        let (rows, weights) = self.rows.decoder.columns().finish_changes()?;
        metrics::counter!("eddyline_kafka_fetched_rows_total")
            .increment((rows.num_rows() + errors.len()) as u64);
        self.refresh_ends();
        self.reported = (self.high_watermarks(), self.stall());
        let (progress, ends) = (self.progress(), self.reported.0.clone());
        let unread_since_ms = self.unread_since();
        let delay_cause = self.blocking_transaction().map(|(_, partition, offset)| {
            let topic = self.topics.topic(&partition);
            format!(
                "an open transaction holds partition {} of topic \"{topic}\" at offset {offset}",
                partition.1
            )
        });
        self.had_unread = unread_since_ms.is_some();
        Ok(Some(SourceBatch {
            weights,
            unread_since_ms,
            ends,
            progress,
            outage: self.reported.1.clone(),
            delay_cause,
            is_caught_up: self.was_caught_up,
            share: self.share,
            ..SourceBatch::new(rows, errors, offsets)
        }))
    }
}

/// Whether an error concerns the connection or the consumer group, rather than the data.
fn is_transient(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{
        AllBrokersDown, BrokerTransportFailure, NetworkException, OperationTimedOut,
        RequestTimedOut, Resolve,
    };
    let passing = [
        AllBrokersDown,
        BrokerTransportFailure,
        NetworkException,
        OperationTimedOut,
        RequestTimedOut,
        Resolve,
    ];
    error.rdkafka_error_code().is_some_and(|code| {
        passing.contains(&code) || code == RDKafkaErrorCode::GroupAuthorizationFailed
    })
}

impl BoundedReader for KafkaReader {
    fn stop_at(&mut self, bound: &Offsets) {
        self.bound = bound
            .iter()
            .filter_map(|(split, end)| Some((self.topics.of_split(split)?, end.parse().ok()?)))
            .collect();
    }
}

#[async_trait]
impl SourceReader for KafkaReader {
    async fn next(&mut self, max_rows: usize) -> Result<Option<SourceBatch>> {
        loop {
            if !self.changed.is_empty()
                || !self.rows.errors.is_empty()
                || self.stall() != self.reported.1
                || self.is_caught_up() != self.was_caught_up
            {
                return self.emit();
            }
            let consumer = self.consumer()?;
            match self.held.as_ref().map(|(_, awaited)| *awaited) {
                Some(Awaited::Schema(id)) => self.load_schema(id).await,
                Some(Awaited::TopicId) if !self.may_have_other_id(&consumer) => self.take_held(),
                Some(Awaited::TopicId) => {
                    if !self.is_discovering {
                        self.discover()?;
                    }
                    let discovery = self.discovery.wait().await?;
                    self.finish_discovery(discovery)?;
                }
                None if self.poll(&consumer, max_rows).await? => return self.emit(),
                None => {}
            }
        }
    }
}

impl KafkaReader {
    /// Waits for messages or a discovery. Returns whether an idle reader has something to report.
    async fn poll(&mut self, consumer: &Consumer, max_rows: usize) -> Result<bool> {
        if !self.is_discovering && clock::now() >= self.discover_at {
            self.discover()?;
        }
        // Reuse the stream, since creating one takes locks. It is polled even without
        // partitions, to receive errors.
        let mut messages = consumer.stream();
        tokio::select! {
            biased;
            found = self.discovery.wait(), if self.is_discovering => self.finish_discovery(found?)?,
            Some(first) = messages.next() => self.take_all(first, &mut messages, max_rows)?,
            () = clock::sleep(RETRY_AFTER) => return Ok(self.note_idle(consumer)),
        }
        Ok(false)
    }

    fn note_idle(&mut self, consumer: &Consumer) -> bool {
        self.refresh_ends();
        self.skip_transaction_markers(consumer);
        self.undrained = None;
        // The backlog is unknown before the first discovery.
        if self.runs.is_some() && !self.has_discovered && self.outage.is_none() {
            return false;
        }
        let has_unread = self.unread_since().is_some();
        // Repeat a stall or a delay for views that have joined a shared reader since.
        has_unread
            || self.had_unread
            || self.high_watermarks() != self.reported.0
            || self.stall().is_some()
            || self.runs.is_some()
    }
}
