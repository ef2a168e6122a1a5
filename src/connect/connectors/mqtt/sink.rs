//! The MQTT sink: at least once, in order.

use super::{MqttClient, MqttLogin, is_string, probe_name};
use crate::messages::sink_format::{SinkFormat, check_size, encode_values};
use crate::options::{OptionReader, invalid, refused};
use crate::sink::{
    SinkBatching, SinkChanges, SinkWriteOutcome, SinkWriter, SinkWriterParams, planner_options,
    rejection,
};
use arrow::array::Array;
use async_trait::async_trait;
use eddyline_env::clock;
use eddyline_formats::message::MessageEncoder;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result};
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{Packet, PingReq, PubAckReason, Publish};

/// A row's index in its batch is its packet ID, less one.
const BATCH_ROWS: usize = 4000;

pub(crate) struct MqttSinkSpec {
    login: MqttLogin,
    topic: Option<String>,
    /// The column with the topic. Where it is NULL, `topic` applies.
    topic_column: Option<usize>,
    retains: bool,
    format: SinkFormat,
}

/// Topics that start with a dollar sign are the broker's own, so only an option may name one.
/// Mosquitto takes 200 levels.
fn is_topic(topic: &str) -> bool {
    is_string(topic) && !topic.contains(['+', '#']) && topic.matches('/').count() < 200
}

impl MqttSinkSpec {
    pub fn parse(spec: &ConnectorSpec) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        planner_options(&mut options);
        // An empty message on a row's own topic can stand for its deletion.
        let is_keyed = options
            .text("topic.field")
            .is_some_and(|column| Some(column) == options.text("primary_key"));
        let parsed = MqttSinkSpec {
            login: MqttLogin::parse(&mut options)?,
            topic: options.text("topic").map(str::to_owned),
            topic_column: options.column("topic.field", spec)?,
            retains: options.flag("retain", false)?,
            format: if is_keyed {
                SinkFormat::parse(spec)?
            } else {
                SinkFormat::parse_keyless(spec)?
            },
        };
        if parsed.topic_column.is_none() || parsed.format.schemas.registry.is_some() {
            options.required("topic", "the topic to publish to")?;
        }
        if let Some(topic) = parsed.topic.as_ref().filter(|topic| !is_topic(topic)) {
            return Err(invalid("topic", topic, "one topic without wildcards"));
        }
        options.finish("connector \"mqtt\"").map(|()| parsed)
    }

    /// Also lowers our limits to the broker's.
    async fn connect(&mut self, name: &str) -> Result<MqttClient> {
        let (client, accepted) = self.login.connect(name, 0).await?;
        if let Some(limits) = accepted.properties {
            if self.retains && limits.retain_available == Some(0) {
                return Err(refused("the broker does not support retain = 'true'"));
            }
            self.login.inflight =
                self.login.inflight.min(limits.receive_max.unwrap_or(u16::MAX)).max(1);
            self.login.max_packet_bytes = self
                .login
                .max_packet_bytes
                .min(limits.max_packet_size.unwrap_or(u32::MAX) as usize);
        }
        Ok(client)
    }

    async fn encoder(&self, name: &str) -> Result<MessageEncoder> {
        self.format.encoder(self.topic.as_deref().unwrap_or_default(), &[], name).await
    }
}

pub(crate) async fn check_connection(sink: ConnectorSpec) -> Result<Vec<String>> {
    let mut spec = MqttSinkSpec::parse(&sink)?;
    spec.connect(&probe_name()).await?;
    spec.encoder("").await.map(|_| Vec::new())
}

pub(crate) struct MqttWriter {
    spec: MqttSinkSpec,
    encoder: MessageEncoder,
    client: MqttClient,
    used_at: clock::Instant,
}

impl MqttWriter {
    pub async fn open(sink: SinkWriterParams) -> Result<Self> {
        let mut spec = MqttSinkSpec::parse(&sink.spec)?;
        Ok(MqttWriter {
            encoder: spec.encoder(&sink.name).await?,
            client: spec.connect(&sink.name).await?,
            spec,
            used_at: clock::now(),
        })
    }

    fn packets(&self, changes: &SinkChanges) -> Result<(Vec<Packet>, Vec<(usize, Error)>)> {
        let topics = self
            .spec
            .topic_column
            .map(|at| changes.rows.column(at))
            .map(|column| (column, TextColumn::new(column)));
        let mut packets = Vec::new();
        let rejected = encode_values(&self.encoder, changes, &mut |row, value| {
            let topic = match topics.as_ref().filter(|(column, _)| column.is_valid(row)) {
                Some((_, texts)) => {
                    Some(texts.text(row)).filter(|topic| is_topic(topic) && !topic.starts_with('$'))
                }
                None => self.spec.topic.clone(),
            };
            let topic = topic.ok_or_else(|| {
                rejection(
                    "the topic is NULL, empty or too long, starts with $, or has a wildcard or \
                     control character",
                )
            })?;
            let message = Publish {
                pkid: row as u16 + 1,
                retain: self.spec.retains,
                ..Publish::new(topic, self.spec.login.qos, value.to_vec(), None)
            };
            check_size(message.size(), self.spec.login.max_packet_bytes)
                .map(|()| packets.push(Packet::Publish(message)))
        })?;
        Ok((packets, rejected))
    }
}

#[async_trait]
impl SinkWriter for MqttWriter {
    async fn position(&mut self, _first: i64) -> Result<Option<i64>> {
        Ok(None)
    }

    fn batching(&self) -> SinkBatching {
        SinkBatching { rows: BATCH_ROWS, ..SinkBatching::default() }
    }

    async fn write(&mut self, changes: SinkChanges) -> Result<SinkWriteOutcome> {
        // An idle writer sends no PINGREQ.
        if std::mem::replace(&mut self.used_at, clock::now()).elapsed() > self.client.keep_alive {
            self.client = self.spec.connect(&self.encoder.sink).await?;
        }
        let (packets, mut rejected) = self.packets(&changes)?;
        if !rejected.is_empty() {
            return Ok(SinkWriteOutcome::rejecting(rejected));
        }
        if self.spec.login.qos == QoS::AtMostOnce {
            packets
                .iter()
                .chain([&Packet::PingReq(PingReq)])
                .try_for_each(|packet| self.client.queue(packet))?;
            return self.client.next().await.map(|_| SinkWriteOutcome::All);
        }
        let mut unsent = packets.iter();
        unsent
            .by_ref()
            .take(self.spec.login.inflight.into())
            .try_for_each(|packet| self.client.queue(packet))?;
        for _ in 0..packets.len() {
            let Packet::PubAck(answer) = self.client.next().await? else {
                return Err(self.client.error("a message is not acknowledged"));
            };
            let reason = || format!("the broker refuses the message: {:?}", answer.reason);
            let row =
                usize::from(answer.pkid).checked_sub(1).filter(|row| *row < changes.kinds.len());
            match (answer.reason, row) {
                (PubAckReason::Success | PubAckReason::NoMatchingSubscribers, _) => {}
                (
                    PubAckReason::TopicNameInvalid | PubAckReason::PayloadFormatInvalid,
                    Some(row),
                ) => rejected.push((row, rejection(reason()))),
                (PubAckReason::NotAuthorized, Some(row)) if self.spec.topic_column.is_some() => {
                    rejected.push((row, rejection(reason())))
                }
                _ => return Err(self.client.error(reason())),
            }
            unsent.next().into_iter().try_for_each(|packet| self.client.queue(packet))?;
        }
        Ok(SinkWriteOutcome::rejecting(rejected))
    }
}
