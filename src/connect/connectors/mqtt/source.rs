//! The MQTT source. The broker keeps its session, and gets each acknowledgement after the
//! checkpoint. The offset counts messages.

use super::{MqttClient, MqttLogin, is_string, probe_name};
use crate::messages::feed::{
    self, FeedBatch, FeedMessage, FeedSender, MessageFeed, PendingAcks, stored_number,
};
use crate::messages::rows::MessageColumns;
use crate::messages::sink_format::check_size;
use crate::options::{OptionReader, invalid};
use crate::{ReaderStart, SourceReader, error_at};
use async_trait::async_trait;
use eddyline_env::clock;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, Result};
use rumqttc::v5::mqttbytes::v5::{
    Filter, Packet, PingReq, Publish, RetainForwardRule, SubAck, Subscribe, SubscribeReasonCode,
};
use rumqttc::v5::mqttbytes::{QoS, valid_filter};
use std::convert::Infallible;
use std::time::Duration;

const SPLIT: &str = "session";
/// Reading pauses when so much waits for the shard.
const BATCH_BYTES: usize = 1 << 20;
const SMALL_READ_BYTES: usize = BATCH_BYTES / 32;
const TICK: Duration = Duration::from_millis(500);
/// Brokers write each message by itself. Waiting this long after a small read makes the next one
/// larger.
const LINGER: Duration = Duration::from_millis(3);

pub(crate) struct MqttSourceSpec {
    login: MqttLogin,
    filters: Vec<String>,
    /// 0 for a clean start.
    expiry_seconds: u32,
    columns: MessageColumns,
}

impl MqttSourceSpec {
    pub fn parse(spec: &ConnectorSpec) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        let wanted = "topic filters such as 'sensors/+/temperature,alarms/#'";
        let expiry = options
            .duration("session_expiry", Duration::from_secs(7 * 86_400))?
            .as_secs()
            .clamp(1, u32::MAX.into());
        let parsed = MqttSourceSpec {
            login: MqttLogin::parse(&mut options)?,
            filters: options
                .required("topic", wanted)?
                .split(',')
                .map(|filter| filter.trim().to_owned())
                .collect(),
            expiry_seconds: if options.flag("clean_start", false)? { 0 } else { expiry as u32 },
            columns: MessageColumns::parse(spec, &mut options, &["key", "partition", "subject"])?,
        };
        if let Some(filter) =
            parsed.filters.iter().find(|filter| !is_string(filter) || !valid_filter(filter))
        {
            return Err(invalid("topic", filter, wanted));
        }
        options.finish("connector \"mqtt\"").map(|()| parsed)
    }

    fn subscription(&self, retained: &RetainForwardRule) -> Packet {
        let filters = self.filters.iter().map(|path| Filter {
            retain_forward_rule: retained.clone(),
            ..Filter::new(path, self.login.qos)
        });
        Packet::Subscribe(Subscribe { pkid: 1, ..Subscribe::new_many(filters, None) })
    }

    /// Whether one of the source's own filters matches a topic.
    fn selects(&self, topic: &[u8]) -> bool {
        self.filters.iter().any(|filter| {
            // The first levels of a shared subscription are not part of its filter.
            let own = match filter.split_once('/') {
                Some(("$share", rest)) => rest.split_once('/').map_or(rest, |(_, own)| own),
                Some(("$queue" | "$exclusive", rest)) => rest,
                _ => filter,
            };
            let mut levels = topic.split(|byte| *byte == b'/');
            for wanted in own.split('/') {
                match levels.next() {
                    _ if wanted == "#" => return true,
                    Some(level) if wanted == "+" || level == wanted.as_bytes() => {}
                    _ => return false,
                }
            }
            levels.next().is_none()
        })
    }

    fn check_granted(&self, client: &MqttClient, answer: &SubAck) -> Result<()> {
        match self
            .filters
            .iter()
            .zip(&answer.return_codes)
            .find(|(_, code)| **code != SubscribeReasonCode::Success(self.login.qos))
        {
            Some((filter, code)) => Err(client.error(format_args!(
                "the subscription to \"{filter}\" is not granted as requested: {code:?}"
            ))),
            None => Ok(()),
        }
    }
}

pub(crate) async fn check_connection(source: ConnectorSpec) -> Result<()> {
    let spec = MqttSourceSpec::parse(&source)?;
    spec.columns.check_schema(&source).await?;
    // A broker may allow only the given client ID, whose session must survive the check.
    let is_own = spec.login.client_id.is_some();
    let (mut client, _) =
        spec.login.connect(&probe_name(), if is_own { spec.expiry_seconds } else { 0 }).await?;
    // A member of a shared subscription would take messages from the others.
    if is_own || spec.filters.iter().any(|filter| filter.starts_with("$share/")) {
        return Ok(());
    }
    client.queue(&spec.subscription(&RetainForwardRule::Never))?;
    loop {
        if let Packet::SubAck(answer) = client.next().await? {
            return spec.check_granted(&client, &answer);
        }
    }
}

pub(crate) async fn end_session(source: &ConnectorSpec, name: &str) -> Result<()> {
    MqttSourceSpec::parse(source)?.login.connect(name, 0).await.map(drop)
}

pub(crate) fn open(source: &ConnectorSpec, start: ReaderStart) -> Result<Box<dyn SourceReader>> {
    let spec = MqttSourceSpec::parse(source)?;
    let columns = spec.columns.clone();
    let feed = MqttFeed {
        spec,
        name: start.name.clone(),
        count: stored_number(&start.offsets, SPLIT)?,
        pending: PendingAcks::new(&start)?,
        batch: FeedBatch::of(SPLIT),
        bytes: 0,
        acks: Vec::new(),
        has_warned: false,
    };
    feed::open(source, &columns, &start, Box::new(feed))
}

struct MqttFeed {
    spec: MqttSourceSpec,
    name: String,
    /// Messages so far; `None` before the first subscription.
    count: Option<u64>,
    pending: PendingAcks,
    /// What waits for the shard, with its size and its acknowledgements.
    batch: FeedBatch,
    bytes: usize,
    acks: Vec<u8>,
    /// Of a message that no filter matches.
    has_warned: bool,
}

impl MqttFeed {
    /// A message that is flagged as a duplicate may never have arrived, and is kept.
    fn take(
        &mut self,
        Publish { qos, pkid, topic, payload, properties, .. }: Publish,
        millis: i64,
    ) {
        let sequence = *self.count.insert(self.count.unwrap_or(0) + 1);
        if qos != QoS::AtMostOnce {
            // PUBACK in its short form.
            self.acks.extend([0x40, 2, (pkid >> 8) as u8, pkid as u8]);
        }
        self.bytes += topic.len() + payload.len() + 16;
        // A session keeps the subscriptions of earlier clients, which cannot be listed.
        if !self.spec.selects(&topic) {
            if !std::mem::replace(&mut self.has_warned, true) {
                self.batch.note_warning(format!(
                    "messages of other topics, such as \"{}\", are left out: the session of this client_id has an older subscription",
                    String::from_utf8_lossy(&topic)
                ));
            }
            return;
        }
        if let Err(error) = check_size(payload.len(), self.spec.login.max_packet_bytes) {
            let position =
                serde_json::json!({ "topic": String::from_utf8_lossy(&topic), "offset": sequence });
            return self.batch.errors.push(error_at(
                &position,
                "decode",
                &error.with_hint("Raise max_packet_size."),
                None,
                Some(&payload),
            ));
        }
        let headers = properties.map(|properties| properties.user_properties).unwrap_or_default();
        // An empty message clears a retained one.
        let value = Some(payload).filter(|payload| !payload.is_empty());
        self.batch.messages.push_back(FeedMessage {
            key: Some(topic.clone()),
            topic,
            value,
            headers,
            millis: Some(millis),
            sequence,
            token: None,
        });
    }

    fn finish_batch(&mut self) -> FeedBatch {
        let mut batch = std::mem::replace(&mut self.batch, FeedBatch::of(SPLIT));
        if std::mem::take(&mut self.bytes) > 0 {
            batch.after.insert(SPLIT.to_owned(), self.count.unwrap_or(0).to_string());
        }
        self.pending.hold(&mut batch, std::mem::take(&mut self.acks));
        batch
    }

    fn take_packets(&mut self, client: &mut MqttClient) -> Result<()> {
        let millis = clock::unix_millis() as i64;
        while let Some(packet) = client.buffered()? {
            match packet {
                Packet::Publish(message) => self.take(message, millis),
                Packet::SubAck(answer) => {
                    self.spec.check_granted(client, &answer)?;
                    self.count.get_or_insert(0);
                    self.bytes += answer.size();
                }
                _ => {}
            }
        }
        Ok(())
    }
}

#[async_trait]
impl MessageFeed for MqttFeed {
    async fn run(&mut self, out: &FeedSender) -> Result<Infallible> {
        let (mut client, accepted) =
            self.spec.login.connect(&self.name, self.spec.expiry_seconds).await?;
        // Packet IDs may belong to other messages by now.
        self.pending.clear();
        self.acks.clear();
        if self.count.is_some() && !accepted.session_present && self.batch.errors.is_empty() {
            self.batch.note_gap(
                "the broker has no session of this source: messages that were published while it \
                 was disconnected are lost",
            );
        }
        client.queue(&self.spec.subscription(&RetainForwardRule::OnNewSubscribe))?;
        let [mut heard_at, mut pinged_at, mut sent_at] = [clock::now(); 3];
        loop {
            let waiting = self.bytes;
            self.take_packets(&mut client)?;
            let is_shard_busy = out.capacity() == 0;
            if is_shard_busy && (1..SMALL_READ_BYTES).contains(&(self.bytes - waiting)) {
                clock::sleep(LINGER).await;
            }
            let reads = self.bytes < BATCH_BYTES;
            if !reads {
                heard_at = clock::now();
            } else if heard_at.elapsed() > client.timeout + TICK {
                return Err(client.error("timeout while waiting for a reply"));
            }
            if pinged_at.elapsed() > client.keep_alive.min(client.timeout) / 3 {
                pinged_at = clock::now();
                client.queue(&Packet::PingReq(PingReq))?;
            }
            tokio::select! {
                biased;
                acks = self.pending.released() => client.socket.output.extend_from_slice(&acks),
                permit = out.reserve(), if self.bytes > 0 || sent_at.elapsed() > TICK => {
                    let is_small = self.bytes < SMALL_READ_BYTES;
                    permit.map_err(|_| Error::cancelled("the source's shard has ended"))?.send(Ok(self.finish_batch()));
                    sent_at = clock::now();
                    if is_small {
                        clock::sleep(LINGER).await;
                    }
                }
                read = client.socket.exchange(reads) => {
                    read.map_err(|error| client.error(error))?;
                    heard_at = clock::now();
                }
                () = clock::sleep(TICK) => {}
            }
        }
    }
}
