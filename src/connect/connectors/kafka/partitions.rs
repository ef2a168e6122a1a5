//! The start offsets of partitions. These calls block.

use super::client::{Consumer, KafkaClientContext, consumer_settings, create};
use super::fingerprints::{LogFingerprint, MessageFingerprint};
use super::{KafkaSpec, StartupMode};
use eddyline_types::{Error, Result};
use rdkafka::Message;
use rdkafka::consumer::BaseConsumer;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::KafkaError;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long brokers may take to answer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(8);

/// A fetch can be slow under a quota or from tiered storage. This is librdkafka's
/// `socket.timeout.ms`, which bounds the reader's own fetches: with less, a topic that can be read
/// could never be resumed.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Where a partition is read from.
#[derive(Clone, Debug)]
pub(crate) struct StartOffset {
    /// The partition's end offset at this moment.
    pub(crate) end: i64,
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    /// Why the offset differs from the saved one.
    pub(crate) gap: Option<String>,
    /// The fingerprints that are still valid.
    pub(super) fingerprints: LogFingerprint,
}

/// A partition that was read before.
#[derive(Clone, Copy, Debug)]
pub(super) struct SavedOffset {
    pub(super) offset: i64,
    pub(super) fingerprints: LogFingerprint,
}

/// The brokers' current state of a previously read partition.
#[derive(Clone, Copy, Debug)]
struct PartitionProbe {
    low: i64,
    high: i64,
    /// Whether the fingerprinted messages are unchanged; `None` if unknown.
    first: Option<bool>,
    last: Option<bool>,
    /// The same for the topic's ID.
    id: Option<bool>,
}

#[derive(Debug, PartialEq, Eq)]
enum LogContinuity {
    Intact,
    /// Retention has removed messages that were not read.
    Expired,
    /// The end of the log was lost, as after an unclean leader election.
    Truncated,
    /// The topic was recreated.
    Replaced,
}

fn verdict(saved: i64, probe: PartitionProbe) -> LogContinuity {
    let PartitionProbe { low, high, first, last, id } = probe;
    // A mirror in another cluster has another ID, and the same messages at the same offsets.
    if id == Some(false) && (last != Some(true) || first == Some(false)) {
        return LogContinuity::Replaced;
    }
    match (saved > high || last == Some(false), first) {
        (false, _) if saved < low => LogContinuity::Expired,
        (false, _) => LogContinuity::Intact,
        (true, Some(true)) => LogContinuity::Truncated,
        // A new log starts at 0.
        (true, None) if low > 0 || id == Some(true) => LogContinuity::Truncated,
        (true, _) => LogContinuity::Replaced,
    }
}

/// Chooses start offsets. A partition resumes at its saved offset if its log is unchanged.
pub(super) fn start_offsets(
    consumer: &Consumer,
    spec: &KafkaSpec,
    (topic, topic_id): (&str, Option<u128>),
    wanted: &[(i32, Option<SavedOffset>)],
    start: &StartupMode,
) -> Result<Vec<StartOffset>> {
    let timeout = spec.connection.timeout(TIMEOUT);
    let failed = |e| offsets_unavailable(consumer, &e);
    let ends = wanted.iter().map(|(partition, _)| {
        Ok((*partition, consumer.fetch_watermarks(topic, *partition, timeout).map_err(failed)?))
    });
    let ends: BTreeMap<i32, (i64, i64)> = ends.collect::<Result<_>>()?;
    let saved = || wanted.iter().filter_map(|(partition, saved)| Some((*partition, (*saved)?)));
    let last = compare(
        spec,
        topic,
        &ends,
        saved().filter_map(|(partition, at)| Some((partition, at.offset, at.fingerprints.last?.0))),
    )?;
    let has_same_id = |at: &SavedOffset| Some(at.fingerprints.topic_id? == topic_id?);
    let is_suspect = |(partition, at): &(i32, SavedOffset)| {
        at.offset > ends[partition].1
            || [last.get(partition).copied(), has_same_id(at)].contains(&Some(false))
    };
    let first = compare(
        spec,
        topic,
        &ends,
        saved()
            .filter(is_suspect)
            .filter_map(|(partition, at)| Some((partition, at.offset, at.fingerprints.first?))),
    )?;
    let mut start_offsets = Vec::new();
    for (partition, saved) in wanted.iter().copied() {
        let (low, high) = ends[&partition];
        let probe = PartitionProbe {
            low,
            high,
            first: first.get(&partition).copied(),
            last: last.get(&partition).copied(),
            id: saved.as_ref().and_then(has_same_id),
        };
        let log = PartitionLog { consumer, topic, partition, probe, timeout };
        start_offsets.push(match saved {
            Some(saved) => log.resume(saved)?,
            None => log.begin(start)?,
        });
    }
    let unmarked = start_offsets.iter_mut().zip(wanted).filter(|(_, (_, saved))| saved.is_none());
    mark_skipped(spec, topic, &ends, unmarked.map(|(start, _)| start).collect());
    for start in &mut start_offsets {
        start.fingerprints.topic_id = topic_id.or(start.fingerprints.topic_id);
    }
    Ok(start_offsets)
}

/// Until a message is read, the one before the start identifies the log. A failure to fetch it is
/// no reason to start later.
fn mark_skipped(
    spec: &KafkaSpec,
    topic: &str,
    ends: &BTreeMap<i32, (i64, i64)>,
    starts: Vec<&mut StartOffset>,
) {
    let before = starts.iter().map(|start| (start.partition, start.offset - 1));
    let skipped = fetch(spec, topic, ends, before, spec.connection.timeout(TIMEOUT));
    let skipped = skipped.unwrap_or_default();
    for start in starts {
        if let Some(last) = skipped.get(&start.partition) {
            (start.fingerprints.first, start.fingerprints.last) = (Some(last.0), Some(*last));
        }
    }
}

/// A partition as the broker has it now.
struct PartitionLog<'a> {
    consumer: &'a Consumer,
    topic: &'a str,
    partition: i32,
    probe: PartitionProbe,
    timeout: Duration,
}

impl PartitionLog<'_> {
    fn place(&self, offset: i64, gap: Option<String>) -> StartOffset {
        StartOffset {
            partition: self.partition,
            offset,
            end: self.probe.high,
            gap,
            fingerprints: LogFingerprint::default(),
        }
    }

    /// The first offset at or after a time, or else the end.
    fn offset_at(&self, millis: i64) -> Result<i64> {
        let PartitionLog { consumer, topic, partition, timeout, .. } = *self;
        let failed = |e| offsets_unavailable(consumer, &e);
        let mut asked = TopicPartitionList::new();
        asked.add_partition_offset(topic, partition, Offset::Offset(millis)).map_err(failed)?;
        let found = consumer
            .offsets_for_times(asked, timeout)
            .map_err(failed)?
            .find_partition(topic, partition)
            .map(|p| p.offset());
        Ok(if let Some(Offset::Offset(offset)) = found { offset } else { self.probe.high })
    }

    fn resume(&self, SavedOffset { offset, fingerprints }: SavedOffset) -> Result<StartOffset> {
        let PartitionProbe { low, high, .. } = self.probe;
        Ok(match verdict(offset, self.probe) {
            LogContinuity::Intact => StartOffset { fingerprints, ..self.place(offset, None) },
            LogContinuity::Expired => self
                .place(low, Some(format!("messages {offset} to {} are no longer kept", low - 1))),
            LogContinuity::Replaced => self.place(
                low,
                Some(format!(
                    "the topic was recreated after offset {offset} was reached: it is \
                             read from the start"
                )),
            ),
            LogContinuity::Truncated => {
                // Messages newer than the last consumed one were written after the
                // truncation.
                let next = fingerprints
                    .last
                    .map_or(Ok(high), |(_, millis)| self.offset_at(millis.max(0) + 1))?
                    .min(offset)
                    .min(high);
                let gap = format!(
                    "the partition lost messages before offset {offset} that were already \
                             read: it is read from {next}"
                );
                StartOffset {
                    fingerprints: LogFingerprint { last: None, ..fingerprints },
                    ..self.place(next, Some(gap))
                }
            }
        })
    }

    fn begin(&self, start: &StartupMode) -> Result<StartOffset> {
        let PartitionProbe { low, high, .. } = self.probe;
        Ok(match start {
            StartupMode::Earliest => self.place(low, None),
            StartupMode::Latest => self.place(high, None),
            StartupMode::Offsets(given) => match given.get(&self.partition) {
                Some(offset) if (low..=high).contains(offset) => self.place(*offset, None),
                Some(offset) => self.place(
                    low,
                    Some(format!(
                        "offset {offset} is out of range: the partition has {low} to {high}"
                    )),
                ),
                None => self.place(low, None),
            },
            StartupMode::Time(time) => self.place(self.offset_at(*time)?, None),
        })
    }
}

fn offsets_unavailable(consumer: &Consumer, error: &KafkaError) -> Error {
    consumer.context().unavailable("could not fetch offsets from Kafka", error)
}

/// Whether the fingerprinted messages are unchanged, by partition. Omits messages removed by
/// retention or compaction.
fn compare(
    spec: &KafkaSpec,
    topic: &str,
    ends: &BTreeMap<i32, (i64, i64)>,
    fingerprints: impl Iterator<Item = (i32, i64, MessageFingerprint)>,
) -> Result<BTreeMap<i32, bool>> {
    let known = BTreeMap::from_iter(
        fingerprints.map(|(partition, position, mark)| (partition, (mark.offset(position), mark))),
    );
    let found = fetch(
        spec,
        topic,
        ends,
        known.iter().map(|(partition, (offset, _))| (*partition, *offset)),
        FETCH_TIMEOUT,
    )?;
    Ok(found
        .into_iter()
        .map(|(partition, (mark, _))| (partition, mark == known[&partition].1))
        .collect())
}

/// The fingerprint and time of the message at each partition's offset, if there is one.
fn fetch(
    spec: &KafkaSpec,
    topic: &str,
    ends: &BTreeMap<i32, (i64, i64)>,
    offsets: impl Iterator<Item = (i32, i64)>,
    timeout: Duration,
) -> Result<BTreeMap<i32, (MessageFingerprint, i64)>> {
    let mut open = BTreeMap::from_iter(
        offsets.filter(|(partition, at)| (ends[partition].0..ends[partition].1).contains(at)),
    );
    let mut found = BTreeMap::new();
    if open.is_empty() {
        return Ok(found);
    }
    let mut config = consumer_settings(&spec.connection, None)?;
    config
        .set("enable.partition.eof", "true")
        .set("fetch.wait.max.ms", "10")
        .set("queued.min.messages", "1")
        .set("fetch.queue.backoff.ms", "10");
    let probe = create::<BaseConsumer<KafkaClientContext>>(
        &spec.connection,
        config.set("max.partition.fetch.bytes", "65536"),
    )?;
    let failed =
        |e| probe.context().unavailable("could not fetch a previously read message from Kafka", &e);
    let mut list = TopicPartitionList::new();
    for (partition, offset) in &open {
        list.add_partition_offset(topic, *partition, Offset::Offset(*offset)).map_err(failed)?;
    }
    probe.assign(&list).map_err(failed)?;
    while !open.is_empty() {
        let (partition, seen) =
            match probe.poll(timeout).ok_or(KafkaError::NoMessageReceived).map_err(failed)? {
                Ok(message) => (
                    message.partition(),
                    Some((
                        message.offset(),
                        (
                            MessageFingerprint::of(&message),
                            message.timestamp().to_millis().unwrap_or(0),
                        ),
                    )),
                ),
                Err(KafkaError::PartitionEOF(partition)) => (partition, None),
                // Reading needs no access to the consumer group.
                Err(error)
                    if error.rdkafka_error_code()
                        == Some(rdkafka::types::RDKafkaErrorCode::GroupAuthorizationFailed) =>
                {
                    continue;
                }
                Err(error) => return Err(failed(error)),
            };
        if let Some(offset) = open.remove(&partition) {
            found.extend(seen.filter(|(at, _)| *at == offset).map(|(_, seen)| (partition, seen)));
            let mut done = TopicPartitionList::new();
            done.add_partition(topic, partition);
            probe.pause(&done).map_err(failed)?;
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::super::client::settings;
    use super::*;
    use eddyline_protocol::ConnectorSpec;
    use rdkafka::message::{OwnedMessage, Timestamp};
    use rdkafka::mocking::MockCluster;
    use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
    use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};

    #[test]
    fn a_fingerprint_is_checked_on_a_broker_with_slow_fetches() {
        let cluster = MockCluster::new(1).expect("a mock broker");
        cluster.create_topic("t", 1, 1).expect("a topic");
        let options = [
            ("topic".into(), "t".into()),
            ("properties.bootstrap.server".into(), cluster.bootstrap_servers()),
        ];
        let source = ConnectorSpec {
            options: options.into(),
            format: "plain".into(),
            encode: "json".into(),
            ..Default::default()
        };
        let spec = KafkaSpec::parse(&source).expect("valid options");
        let producer: BaseProducer =
            settings(&spec.connection, &[]).expect("valid settings").create().expect("a producer");
        producer
            .send(BaseRecord::<(), _>::to("t").payload("{}").timestamp(1))
            .expect("room in the queue");
        producer.flush(TIMEOUT).expect("the message is delivered");
        let message = OwnedMessage::new(
            Some("{}".into()),
            None,
            "t".into(),
            Timestamp::CreateTime(1),
            0,
            0,
            None,
        );

        // The client backs off for 500 ms after each error.
        cluster.request_errors(
            RDKafkaApiKey::Fetch,
            &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_REPLICA_NOT_AVAILABLE; 20],
        );
        let start = eddyline_env::clock::now();
        let found = compare(
            &spec,
            "t",
            &[(0, (0, 1))].into(),
            [(0, 1, MessageFingerprint::of(&message))].into_iter(),
        );
        assert_eq!(found.expect("the fetch succeeds"), [(0, true)].into());
        assert!(start.elapsed() > TIMEOUT, "the fetch was not delayed");
    }

    #[test]
    fn marks_tell_a_lost_tail_from_another_log() {
        for (low, high, first, last, wanted) in [
            (0, 40, None, Some(true), LogContinuity::Intact),
            (0, 40, None, None, LogContinuity::Intact),
            (30, 40, None, None, LogContinuity::Expired),
            (0, 40, Some(false), Some(false), LogContinuity::Replaced),
            (0, 10, Some(false), None, LogContinuity::Replaced),
            (0, 10, None, None, LogContinuity::Replaced),
            (0, 10, Some(true), None, LogContinuity::Truncated),
            (0, 40, Some(true), Some(false), LogContinuity::Truncated),
            (5, 10, None, None, LogContinuity::Truncated),
        ] {
            assert_eq!(
                verdict(20, PartitionProbe { low, high, first, last, id: None }),
                wanted,
                "{low} {high} {first:?} {last:?}"
            );
        }
    }

    #[test]
    fn another_id_is_another_log_unless_the_messages_are_the_same() {
        for (high, first, last, id, wanted) in [
            (40, None, None, false, LogContinuity::Replaced),
            (40, Some(false), Some(true), false, LogContinuity::Replaced),
            (10, Some(true), None, false, LogContinuity::Replaced),
            (40, Some(true), Some(true), false, LogContinuity::Intact),
            (40, None, None, true, LogContinuity::Intact),
            (10, None, None, true, LogContinuity::Truncated),
        ] {
            let probe = PartitionProbe { low: 0, high, first, last, id: Some(id) };
            assert_eq!(verdict(20, probe), wanted, "{probe:?}");
        }
    }
}
