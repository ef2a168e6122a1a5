//! The NATS source. Its offset is the stream sequence of the last message, so redeliveries and the
//! server's timers do not matter.
//!
//! Each connection has a new pull consumer, which delivers in order. A work-queue or interest
//! stream is acknowledged after the checkpoint.

use super::client::{NatsClient, NatsMessage, number};
use super::login::NatsLogin;
use super::{covers, is_subject, missing_stream, name_option, overlap, stored_subjects};
use crate::messages::feed::{
    self, FeedBatch, FeedMessage, FeedSender, FeedStartup, MessageFeed, PendingAcks, stored_number,
};
use crate::messages::rows::MessageColumns;
use crate::options::{OptionReader, invalid, refused};
use crate::{ReaderStart, SourceReader};
use async_trait::async_trait;
use eddyline_env::{clock, random, spawn};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::guarantee::Caveat;
use eddyline_types::{Error, Result, SqlState};
use futures::FutureExt;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

const PULL_MESSAGES: usize = 8192;
const PULL_BYTES: usize = 4 << 20;
const PULL_EXPIRY: Duration = Duration::from_millis(500);
const SECOND_NANOS: u64 = 1_000_000_000;
/// How long the server keeps a consumer that nobody pulls from.
const EPHEMERAL_NANOS: u64 = 300 * SECOND_NANOS;
const DURABLE_NANOS: u64 = 30 * 86_400 * SECOND_NANOS;
/// How often a reader with a filter notes how far the stream has nothing for it.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
const ACK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Ends the `PUB` command of an acknowledgement.
const EMPTY_PAYLOAD: &[u8] = b" 0\r\n\r\n";
const TIME_NOTE: &str = "-time";
const TIMED_NOTE: &str = "-timed";
/// Marks a consumer as one of ours.
const DESCRIPTION: &str = "Eddyline";
const SCANNED_NOTE: &str = "-scanned";

pub(crate) struct NatsSourceSpec {
    login: Arc<NatsLogin>,
    stream: String,
    subjects: Vec<String>,
    creates_stream: bool,
    start: FeedStartup,
    acknowledges: bool,
    durable_name: Option<String>,
    columns: MessageColumns,
}

impl NatsSourceSpec {
    pub fn parse(spec: &ConnectorSpec) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        options.required("stream", "the stream's name")?;
        let parsed = NatsSourceSpec {
            login: NatsLogin::parse(&mut options)?.into(),
            stream: name_option(&mut options, "stream")?.unwrap_or_default(),
            subjects: options
                .text("subject")
                .into_iter()
                .flat_map(|list| list.split(','))
                .map(|one| one.trim().to_owned())
                .collect(),
            creates_stream: options.flag("allow_create_stream", false)?,
            start: FeedStartup::parse(&mut options)?,
            acknowledges: options
                .choice("consumer.ack_policy", &[("none", false), ("explicit", true)])?
                .unwrap_or(false),
            durable_name: name_option(&mut options, "consumer.durable_name")?,
            columns: MessageColumns::parse(spec, &mut options, &["key", "partition"])?,
        };
        if let Some(subject) = parsed.subjects.iter().find(|subject| !is_subject(subject, true)) {
            return Err(invalid("subject", subject, "subjects such as 'orders.*,returns.>'"));
        }
        if parsed.acknowledges {
            options.required(
                "consumer.durable_name",
                "a name for the consumer that no other table has",
            )?;
            if parsed.start != FeedStartup::Earliest || parsed.subjects.len() > 1 {
                return Err(refused(
                    "a source that acknowledges messages starts at the earliest one, and has at \
                     most one subject",
                ));
            }
        }
        options.finish("connector \"nats\"").map(|()| parsed)
    }

    /// An interest stream drops its messages with its last consumer, so there two names take turns.
    fn consumer_names(&self) -> Option<[String; 2]> {
        self.durable_name
            .as_ref()
            .filter(|_| self.acknowledges)
            .map(|name| [name.clone(), format!("{name}-next")])
    }

    /// The subject by which the server filters. Before 2.10 it takes only one, which must not
    /// partly overlap the stream's.
    fn server_filter(&self, info: &Value) -> Option<&str> {
        let [subject] = self.subjects.as_slice() else { return None };
        stored_subjects(info)
            .is_none_or(|stored| {
                stored.iter().any(|own| covers(own, subject) || covers(subject, own))
            })
            .then_some(subject)
    }

    /// Sends a malformed request to each subject that reading needs. The server checks the
    /// permission first, and then does nothing.
    async fn check_permissions(&self, client: &mut NatsClient, info: &Value) -> Result<()> {
        let (stream, api) = (&self.stream, &self.login.api_prefix);
        let filter =
            self.server_filter(info).map(|subject| format!(".{subject}")).unwrap_or_default();
        let names = self.consumer_names().map_or_else(|| vec![ephemeral_name()], Vec::from);
        let mut subjects = vec![format!("{api}.STREAM.MSG.GET.{stream}")];
        for name in names.iter().take(names_in_use(info)) {
            subjects.extend([
                format!("{api}.CONSUMER.CREATE.{stream}.{name}{filter}"),
                format!("{api}.CONSUMER.MSG.NEXT.{stream}.{name}"),
            ]);
            if self.acknowledges {
                subjects.extend(
                    ["INFO", "DELETE"]
                        .map(|operation| format!("{api}.CONSUMER.{operation}.{stream}.{name}")),
                );
                subjects.push(format!("$JS.ACK.{stream}.{name}.0.0.0.0.0"));
            }
        }
        for subject in subjects {
            client.publish(&subject, "", b"{");
        }
        // A violation arrives before this reply.
        client.stream_info(stream).await.map(drop)
    }

    fn check_retention(&self, info: &Value) -> Result<()> {
        match info["config"]["retention"].as_str() {
            Some(policy @ ("workqueue" | "interest")) if !self.acknowledges => Err(refused(
                format!(
                    "stream \"{}\" has {policy} retention, which needs acknowledgements",
                    self.stream
                ),
            )
            .with_hint(
                "Create a table with consumer.ack_policy = 'explicit' and consumer.durable_name.",
            )),
            // Without the server's filter, it would take the messages of other workers.
            Some("workqueue")
                if !self.subjects.is_empty() && self.server_filter(info).is_none() =>
            {
                let stored = stored_subjects(info).unwrap_or_default().join(", ");
                Err(invalid(
                    "subject",
                    &self.subjects[0],
                    &format!("a subject within those of the work queue: {stored}"),
                ))
            }
            _ => Ok(()),
        }
    }
}

/// How many of [`NatsSourceSpec::consumer_names`] a stream needs.
fn names_in_use(info: &Value) -> usize {
    if info["config"]["retention"] == "interest" { 2 } else { 1 }
}

fn ephemeral_name() -> String {
    format!("eddyline-{:016x}", random::next_u64())
}

pub(crate) async fn check_connection(source: ConnectorSpec) -> Result<()> {
    let spec = NatsSourceSpec::parse(&source)?;
    spec.columns.check_schema(&source).await?;
    let mut client = NatsClient::connect(&spec.login).await?;
    let info = client.check_stream(&spec.stream, &spec.subjects, spec.creates_stream).await?;
    spec.check_retention(&info)?;
    check_other_consumers(&spec, &mut client, &info).await?;
    spec.check_permissions(&mut client, &info).await
}

async fn check_other_consumers(
    spec: &NatsSourceSpec,
    client: &mut NatsClient,
    info: &Value,
) -> Result<()> {
    let Some(names) = spec.consumer_names() else { return Ok(()) };
    let listed = client
        .api(&format!("CONSUMER.LIST.{}", spec.stream), Value::Null)
        .await?
        .unwrap_or_default();
    for other in listed["consumers"].as_array().into_iter().flatten() {
        let filters = other["config"]["filter_subjects"]
            .as_array()
            .map_or(std::slice::from_ref(&other["config"]["filter_subject"]), Vec::as_slice);
        let competes = filters.iter().any(|filter| {
            overlap(
                filter.as_str().unwrap_or(">"),
                spec.subjects.first().map_or(">", String::as_str),
            )
        });
        let reason = match names.iter().any(|name| other["name"] == **name) {
            true if other["config"]["description"] != DESCRIPTION => {
                "belongs to another application"
            }
            false if competes && info["config"]["retention"] == "workqueue" => {
                "already takes these messages"
            }
            _ => continue,
        };
        return Err(Error::user(
            SqlState::OBJECT_IN_USE,
            format!("consumer {} of stream \"{}\" {reason}", other["name"], spec.stream),
        ));
    }
    Ok(())
}

pub(crate) async fn delete_consumers(source: &ConnectorSpec) -> Result<()> {
    let spec = NatsSourceSpec::parse(source)?;
    let mut client = NatsClient::connect(&spec.login).await?;
    let Some(info) = client.api(&format!("STREAM.INFO.{}", spec.stream), Value::Null).await? else {
        return Ok(());
    };
    for name in spec.consumer_names().into_iter().flatten().take(names_in_use(&info)) {
        client.api(&format!("CONSUMER.DELETE.{}.{name}", spec.stream), Value::Null).await?;
    }
    Ok(())
}

pub(crate) fn open(source: &ConnectorSpec, start: ReaderStart) -> Result<Box<dyn SourceReader>> {
    let spec = NatsSourceSpec::parse(source)?;
    let time = stored_number(&start.offsets, TIME_NOTE)?.unwrap_or(0);
    let scanned = stored_number(&start.offsets, SCANNED_NOTE)?.unwrap_or(0);
    let timed = stored_number(&start.offsets, TIMED_NOTE)?.unwrap_or(0);
    let position = stored_number(&start.offsets, &spec.stream)?.map(|sequence| StreamPosition {
        sequence,
        time,
        timed,
        scanned,
    });
    let acks = spec.acknowledges.then(|| PendingAcks::new(&start)).transpose()?;
    feed::open(source, &spec.columns.clone(), &start, Box::new(NatsFeed { spec, position, acks }))
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct StreamPosition {
    sequence: u64,
    /// No message up to `sequence` is newer. In Unix nanoseconds; 0 if unknown.
    time: u64,
    /// The sequence of the message with exactly that time, or 0.
    timed: u64,
    /// The filter has no further message up to this sequence, so their removal is no gap.
    scanned: u64,
}

fn nanos(time: &Value) -> u64 {
    let parsed = time
        .as_str()
        .and_then(|text| chrono::DateTime::parse_from_rfc3339(text).ok()?.timestamp_nanos_opt());
    parsed.unwrap_or(0).max(0) as u64
}

fn from_time(nanos: u64) -> Value {
    json!({ "deliver_policy": "by_start_time", "opt_start_time": chrono::DateTime::from_timestamp_nanos(nanos as i64).to_rfc3339() })
}

/// The first and last sequence of a stream.
fn bounds(info: &Value) -> [u64; 2] {
    ["first_seq", "last_seq"].map(|name| info["state"][name].as_u64().unwrap_or(0))
}

/// The stream sequence, consumer sequence, time and pending count in a reply subject. Its longer
/// form also has a domain and an account.
fn delivery_of(message: &NatsMessage) -> Option<[u64; 4]> {
    let count = memchr::memchr_iter(b'.', &message.reply).count() + 1;
    let mut numbers =
        message.reply.rsplit(|byte| *byte == b'.').skip(count.saturating_sub(11)).map(number);
    let [pending, time, delivered, sequence] = std::array::from_fn(|_| numbers.next().flatten());
    Some([sequence?, delivered?, time?, pending?])
}

/// The largest request that a consumer takes. The server fills in its own limits.
struct PullLimits {
    messages: usize,
    bytes: usize,
    expiry: Duration,
}

impl PullLimits {
    fn of(config: &Value) -> Self {
        let limit =
            |name: &str| config[name].as_u64().filter(|limit| *limit > 0).unwrap_or(u64::MAX);
        // A consumer that nobody pulls from for its inactive_threshold is deleted.
        let expiry = limit("max_expires").min(limit("inactive_threshold") / 2);
        PullLimits {
            messages: PULL_MESSAGES.min(limit("max_batch") as usize),
            bytes: limit("max_bytes") as usize,
            expiry: PULL_EXPIRY.min(Duration::from_nanos(expiry)),
        }
    }
}

/// The longest `inactive_threshold` that a stream allows, in nanoseconds.
fn inactivity_limit(info: &Value) -> Option<u64> {
    info["config"]["consumer_limits"]["inactive_threshold"].as_u64().filter(|limit| *limit > 0)
}

pub(super) async fn inspect(source: ConnectorSpec) -> Result<Vec<Caveat>> {
    let spec = NatsSourceSpec::parse(&source)?;
    let info = NatsClient::connect(&spec.login).await?.stream_info(&spec.stream).await?;
    let limit = inactivity_limit(&info).filter(|_| info["config"]["retention"] == "interest");
    let expiry = limit.map(Duration::from_nanos).map(|limit| {
        let cause =
            format!("after an outage of {limit:?} the stream drops the consumer, and its messages");
        Caveat::advice(cause, "Raise inactive_threshold in its consumer_limits.")
    });
    Ok(expiry.into_iter().chain(super::storage_caveat(&info)).collect())
}

struct PullConsumer {
    limits: PullLimits,
    client: NatsClient,
    /// The subject of pull requests.
    subject: String,
    delivered: u64,
    pending: u64,
    is_filtered: bool,
    /// The server delivers other subjects too.
    needs_filter: bool,
    /// The stream removes the messages that are acknowledged.
    is_queue: bool,
    /// `<stream>.<consumer>`.
    name: String,
    /// Set for an ephemeral consumer, which is deleted on drop because it counts towards
    /// `max_consumers` until it expires.
    deleting_login: Option<Arc<NatsLogin>>,
    /// The number of acknowledgements sent.
    acked: u64,
    /// The server's acknowledgement floor, if it was below `acked` at the last check.
    lagging_floor: Option<u64>,
}

impl Drop for PullConsumer {
    fn drop(&mut self) {
        let Some(login) = self.deleting_login.take() else { return };
        let operation = format!("CONSUMER.DELETE.{}", self.name);
        spawn::task("deletion of a NATS consumer", async move {
            NatsClient::connect(&login).await?.api(&operation, Value::Null).await
        });
    }
}

impl PullConsumer {
    /// The server does not confirm acknowledgements, and can lose them in a failover. Its floor
    /// then stops advancing.
    async fn has_lost_acks(&mut self) -> Result<bool> {
        let info = self
            .client
            .api(&format!("CONSUMER.INFO.{}", self.name), Value::Null)
            .await?
            .unwrap_or_default();
        let floor = info["ack_floor"]["consumer_seq"]
            .as_u64()
            .filter(|floor| *floor < self.acked && info["num_ack_pending"] != 0);
        Ok(std::mem::replace(&mut self.lagging_floor, floor) == floor && floor.is_some())
    }

    /// Records the unread messages before `first` as lost. Returns the new
    /// [`StreamPosition::scanned`].
    fn note_removed(&self, batch: &mut FeedBatch, at: StreamPosition, first: u64) -> u64 {
        let next = at.sequence.max(at.scanned) + 1;
        // Other consumers of a work queue remove their own messages.
        if first <= next || self.is_filtered && self.is_queue {
            return at.scanned;
        }
        let doubt = if self.is_filtered { "; their subjects are unknown" } else { "" };
        batch.note_gap(format!("messages {next} to {} are no longer kept{doubt}", first - 1));
        first - 1
    }

    /// The messages that are there, or else the next one within half a second.
    async fn pull(&mut self, waits: bool) -> Result<Vec<NatsMessage>> {
        if !self.client.late_deliveries.is_empty() {
            return Ok(std::mem::take(&mut self.client.late_deliveries));
        }
        // The server may drop a waiting request without a status if a message arrives just as it
        // expires.
        if waits
            && let Some(pulled) =
                clock::timeout(PULL_EXPIRY * 3 / 2, self.request_batch(true)).await
        {
            return pulled;
        }
        self.request_batch(false).await
    }

    /// Cancel-safe if it waits, since it then returns with the first message.
    async fn request_batch(&mut self, waits: bool) -> Result<Vec<NatsMessage>> {
        let request = match waits {
            true => json!({ "batch": 1, "expires": self.limits.expiry.as_nanos() as u64 }),
            false => {
                let bytes = self.limits.bytes.min(PULL_BYTES + self.client.max_payload);
                json!({ "batch": self.limits.messages, "no_wait": true, "max_bytes": bytes })
            }
        };
        let own = self.client.publish(&self.subject, "", request.to_string().as_bytes());
        let mut messages = Vec::new();
        while messages.len() < if waits { 1 } else { self.limits.messages } {
            let message = self.client.next().await?;
            if !message.reply.is_empty() {
                messages.push(message);
            } else if message.request_number() == Some(own) {
                let status = message.status();
                if ["404", "408", "409 Message Size", "409 Batch Completed"]
                    .iter()
                    .any(|end| status.starts_with(end))
                {
                    break;
                }
                return Err(self
                    .client
                    .error(format_args!("the consumer does not deliver: status {status}")));
            }
        }
        Ok(messages)
    }
}

struct NatsFeed {
    spec: NatsSourceSpec,
    /// After the last batch that was sent.
    position: Option<StreamPosition>,
    acks: Option<PendingAcks>,
}

impl NatsFeed {
    /// Whether the stream has given our sequences to other messages, or will.
    async fn has_diverged(
        &self,
        client: &mut NatsClient,
        info: &Value,
        at: StreamPosition,
    ) -> Result<bool> {
        let [first, last] = bounds(info);
        if last < at.sequence.max(at.scanned) || at.time == 0 {
            return Ok(last < at.sequence.max(at.scanned));
        }
        if at.sequence == 0 || first > at.sequence {
            // No message is left to compare. A mirror has its origin's sequences and times.
            return Ok(info["config"]["mirror"].is_null() && nanos(&info["created"]) > at.time);
        }
        let found = client
            .api(
                &format!("STREAM.MSG.GET.{}", self.spec.stream),
                json!({ "seq": at.sequence.max(at.timed) }),
            )
            .await?;
        let time = found.map(|found| nanos(&found["message"]["time"]));
        Ok(time.is_some_and(|time| time > at.time || time < at.time && at.timed >= at.sequence)
            || nanos(&info["state"]["first_ts"]) > at.time)
    }

    /// Returns the consumer's description.
    async fn create_consumer(
        &self,
        client: &mut NatsClient,
        info: &Value,
        mut config: Value,
    ) -> Result<Value> {
        let stream = &self.spec.stream;
        let mut name = ephemeral_name();
        let mut previous = None;
        if let Some([first, second]) = self.spec.consumer_names() {
            name = first;
            if info["config"]["retention"] == "interest" {
                let other = previous.insert(second);
                if client
                    .api(&format!("CONSUMER.INFO.{stream}.{name}"), Value::Null)
                    .await?
                    .is_some()
                {
                    std::mem::swap(&mut name, other);
                }
            }
            client.api(&format!("CONSUMER.DELETE.{stream}.{name}"), Value::Null).await?;
            if info["config"]["retention"] != "limits" {
                config = json!({ "deliver_policy": "all" });
            }
            config["durable_name"] = name.clone().into();
            config["ack_wait"] = DURABLE_NANOS.into();
            config["max_ack_pending"] = (-1).into();
        } else {
            config["mem_storage"] = true.into();
            config["num_replicas"] = 1.into();
        }
        config["ack_policy"] = if self.spec.acknowledges { "explicit" } else { "none" }.into();
        let inactivity = if self.spec.acknowledges { DURABLE_NANOS } else { EPHEMERAL_NANOS };
        config["inactive_threshold"] =
            inactivity.min(inactivity_limit(info).unwrap_or(u64::MAX)).into();
        let mut operation = format!("CONSUMER.CREATE.{stream}.{name}");
        if let Some(subject) = self.spec.server_filter(info) {
            config["filter_subject"] = subject.into();
            operation = format!("{operation}.{subject}");
        }
        config["description"] = DESCRIPTION.into();
        config["name"] = name.into();
        let created =
            client.api(&operation, json!({ "stream_name": stream, "config": config })).await?;
        if let Some(previous) = previous {
            client.api(&format!("CONSUMER.DELETE.{stream}.{previous}"), Value::Null).await?;
        }
        created.ok_or_else(|| missing_stream(stream))
    }

    /// Connects, and sends the position at which reading continues.
    async fn subscribe(&mut self, out: &FeedSender) -> Result<PullConsumer> {
        let mut client = NatsClient::connect(&self.spec.login).await?;
        let info = client.stream_info(&self.spec.stream).await?;
        self.spec.check_retention(&info)?;
        let mut batch = FeedBatch::of(&self.spec.stream);
        let (kept, config) = match (self.position, self.spec.start) {
            (Some(at), _) if self.has_diverged(&mut client, &info, at).await? => {
                batch.note_gap(format!(
                    "the stream was recreated, or has lost messages up to sequence {}: newer ones \
                     are read",
                    at.sequence
                ));
                (None, from_time(at.time + 1))
            }
            (Some(at), _) => (
                Some(at),
                json!({ "deliver_policy": "by_start_sequence", "opt_start_seq": at.sequence + 1 }),
            ),
            (None, FeedStartup::Earliest) => (None, json!({ "deliver_policy": "all" })),
            (None, FeedStartup::Latest) => (None, json!({ "deliver_policy": "new" })),
            (None, FeedStartup::Time(millis)) => (None, from_time(millis as u64 * 1_000_000)),
        };
        let created = self.create_consumer(&mut client, &info, config).await?;
        let filter = self.spec.server_filter(&info);
        let name = format!("{}.{}", self.spec.stream, created["name"].as_str().unwrap_or_default());
        let consumer = PullConsumer {
            client,
            subject: format!("{}.CONSUMER.MSG.NEXT.{name}", self.spec.login.api_prefix),
            limits: PullLimits::of(&created["config"]),
            name,
            deleting_login: (!self.spec.acknowledges).then(|| self.spec.login.clone()),
            acked: 0,
            lagging_floor: None,
            delivered: 0,
            pending: created["num_pending"].as_u64().unwrap_or(0),
            is_queue: info["config"]["retention"] != "limits",
            is_filtered: filter.is_some_and(|filter| info["config"]["subjects"] != json!([filter])),
            needs_filter: filter.is_none() && !self.spec.subjects.is_empty(),
        };
        let sequence = created["delivered"]["stream_seq"].as_u64().unwrap_or(0);
        let mut at = kept.unwrap_or(StreamPosition {
            sequence,
            time: nanos(&info["state"]["last_ts"]).max(nanos(&created["created"])),
            timed: 0,
            scanned: bounds(&info)[0].saturating_sub(1),
        });
        let since = if kept.is_some() { at.time } else { nanos(&info["state"]["first_ts"]) };
        at.scanned = consumer.note_removed(&mut batch, at, bounds(&info)[0]);
        batch.before.insert(batch.split.clone(), at.sequence.to_string());
        batch
            .backlog
            .extend((consumer.pending > 0).then(|| (batch.split.clone(), since / 1_000_000)));
        self.acks.iter_mut().for_each(PendingAcks::clear);
        self.send(out, batch, at, &consumer).await.map(|()| consumer)
    }

    async fn send(
        &mut self,
        out: &FeedSender,
        mut batch: FeedBatch,
        at: StreamPosition,
        consumer: &PullConsumer,
    ) -> Result<()> {
        if self.position.replace(at) != Some(at) {
            batch.before.extend(
                [(TIME_NOTE, at.time), (TIMED_NOTE, at.timed)]
                    .map(|(note, value)| (note.to_owned(), value.to_string())),
            );
            batch.after.extend([
                (batch.split.clone(), at.sequence.to_string()),
                (SCANNED_NOTE.to_owned(), at.scanned.to_string()),
            ]);
        }
        batch.ends.insert(batch.split.clone(), (at.sequence + consumer.pending).to_string());
        feed::send(out, batch).await
    }

    async fn take(
        &mut self,
        consumer: &mut PullConsumer,
        messages: Vec<NatsMessage>,
        at: &mut StreamPosition,
    ) -> Result<FeedBatch> {
        let mut batch = FeedBatch::of(&self.spec.stream);
        let mut acks = Vec::new();
        let mut first_kept = None;
        let mut removed = 0;
        batch.messages.reserve(messages.len());
        consumer.pending = 0;
        for message in messages {
            let delivery = delivery_of(&message)
                .filter(|[_, delivered, ..]| *delivered == consumer.delivered + 1);
            let [sequence, delivered, time, pending] =
                delivery.ok_or_else(|| consumer.client.error("a delivery was missed"))?;
            (consumer.delivered, consumer.pending) = (delivered, pending);
            if self.spec.acknowledges {
                acks.extend([b"PUB ", &message.reply[..], EMPTY_PAYLOAD].concat());
            }
            if sequence <= at.sequence {
                continue;
            }
            // The server skips removed messages in silence.
            if sequence > at.sequence + 1 {
                if first_kept.is_none() {
                    first_kept =
                        Some(bounds(&consumer.client.stream_info(&self.spec.stream).await?)[0]);
                }
                at.scanned =
                    consumer.note_removed(&mut batch, *at, sequence.min(first_kept.unwrap_or(0)));
                removed += (sequence - 1).saturating_sub(at.sequence.max(at.scanned));
            }
            (at.sequence, at.timed, at.time) = (sequence, sequence, time);
            if !consumer.needs_filter
                || self
                    .spec
                    .subjects
                    .iter()
                    .any(|own| overlap(own, &String::from_utf8_lossy(&message.subject)))
            {
                batch.messages.push_back(FeedMessage {
                    headers: message.header_pairs(),
                    topic: message.subject,
                    value: Some(message.payload),
                    millis: Some((time / 1_000_000) as i64),
                    sequence,
                    ..FeedMessage::default()
                });
            }
        }
        if removed > 0 && !consumer.is_filtered {
            batch.note_gap(format!(
                "{removed} messages before {} were deleted, or replaced under a limit per subject",
                at.sequence
            ));
        }
        batch
            .backlog
            .extend((consumer.pending > 0).then(|| (batch.split.clone(), at.time / 1_000_000)));
        if let Some(pending) = &mut self.acks {
            pending.hold(&mut batch, acks);
        }
        Ok(batch)
    }
}

#[async_trait]
impl MessageFeed for NatsFeed {
    async fn run(&mut self, out: &FeedSender) -> Result<Infallible> {
        let mut consumer = self.subscribe(out).await?;
        let mut scanned_at = clock::now();
        let mut acks_checked_at = clock::now();
        let mut waits = false;
        loop {
            while let Some(acks) =
                self.acks.as_mut().and_then(|pending| pending.released().now_or_never())
            {
                consumer.client.socket.output.extend_from_slice(&acks);
                consumer.acked += memchr::memmem::find_iter(&acks, EMPTY_PAYLOAD).count() as u64;
            }
            if consumer.acked > 0 && acks_checked_at.elapsed() > ACK_CHECK_INTERVAL {
                if consumer.has_lost_acks().await? {
                    consumer = self.subscribe(out).await?;
                }
                acks_checked_at = clock::now();
            }
            let mut at = self.position.unwrap_or_default();
            let mut stream_bounds = None;
            if scanned_at.elapsed() > SCAN_INTERVAL && waits {
                stream_bounds =
                    Some(bounds(&consumer.client.stream_info(&self.spec.stream).await?));
                scanned_at = clock::now();
            }
            let messages = consumer.pull(waits).await?;
            waits = messages.is_empty();
            let mut batch = self.take(&mut consumer, messages, &mut at).await?;
            if let Some([first, last]) = stream_bounds.filter(|_| waits) {
                at.scanned = if consumer.is_filtered {
                    last
                } else {
                    consumer.note_removed(&mut batch, at, first)
                };
            }
            self.send(out, batch, at, &consumer).await?;
        }
    }
}
