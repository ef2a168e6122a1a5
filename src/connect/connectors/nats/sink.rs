//! The NATS sink. Each message has its position as `Nats-Msg-Id`, so the stream drops a repeat
//! within its duplicate window.

use super::client::NatsClient;
use super::login::NatsLogin;
use super::{is_subject, name_option};
use crate::messages::sink_format::{SinkFormat, check_size, encode_values, json_keys};
use crate::options::{OptionReader, invalid};
use crate::sink::{
    SinkBatching, SinkChanges, SinkWriteOutcome, SinkWriter, SinkWriterParams, planner_options,
    rejection,
};
use async_trait::async_trait;
use eddyline_env::clock;
use eddyline_formats::message::MessageEncoder;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::guarantee::{Caveat, Delivery};
use eddyline_protocol::plan::SinkMode;
use eddyline_types::{Error, Result, SqlState};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Below the number of messages that a stream queues.
const BATCH_ROWS: usize = 2000;
/// An idle writer answers no PING, so the server may have closed its connection after this long.
const MAX_IDLE: Duration = Duration::from_secs(60);
/// A retry after a timeout comes later than this.
const MIN_DUPLICATE_WINDOW: Duration = Duration::from_secs(10);
const MESSAGE_TOO_LARGE: u64 = 10054;

pub(crate) struct NatsSinkSpec {
    login: NatsLogin,
    subject: String,
    stream: Option<String>,
    creates_stream: bool,
    format: SinkFormat,
}

impl NatsSinkSpec {
    pub fn parse(spec: &ConnectorSpec) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        planner_options(&mut options);
        let parsed = NatsSinkSpec {
            login: NatsLogin::parse(&mut options)?,
            subject: options.required("subject", "the subject to publish to")?.to_owned(),
            stream: name_option(&mut options, "stream")?,
            creates_stream: options.flag("allow_create_stream", false)?,
            format: SinkFormat::parse_keyless(spec)?,
        };
        if !is_subject(&parsed.subject, false) || parsed.subject.starts_with("$JS.") {
            return Err(invalid(
                "subject",
                &parsed.subject,
                "one subject of a stream, without wildcards",
            ));
        }
        if parsed.creates_stream {
            options.required("stream", "the name of the stream to create")?;
        }
        options.finish("connector \"nats\"").map(|()| parsed)
    }

    /// A client whose `max_payload` is also within the stream's limit, and the stream's name.
    async fn connect(&self, creates: bool) -> Result<(NatsClient, String)> {
        let mut client = NatsClient::connect(&self.login).await?;
        let mut stream = self.stream.clone();
        if stream.is_none() {
            let found = client
                .api("STREAM.NAMES", json!({ "subject": self.subject }))
                .await?
                .unwrap_or_default();
            stream = found["streams"][0].as_str().map(str::to_owned);
        }
        let stream = stream.ok_or_else(|| {
            Error::user(
                SqlState::UNDEFINED_OBJECT,
                format!("no stream stores subject \"{}\"", self.subject),
            )
        })?;
        let info =
            client.check_stream(&stream, std::slice::from_ref(&self.subject), creates).await?;
        let limit =
            info["config"]["max_msg_size"].as_u64().filter(|limit| *limit > 0).unwrap_or(u64::MAX);
        client.max_payload = client.max_payload.min(limit as usize);
        Ok((client, stream))
    }
}

pub(crate) async fn check_connection(sink: ConnectorSpec) -> Result<Vec<String>> {
    let spec = NatsSinkSpec::parse(&sink)?;
    let (_, stream) = spec.connect(spec.creates_stream).await?;
    spec.format.encoder(&stream, &[], "").await.map(|_| Vec::new())
}

pub(super) async fn inspect(sink: ConnectorSpec) -> Result<Vec<Caveat>> {
    let (mut client, stream) = NatsSinkSpec::parse(&sink)?.connect(false).await?;
    let info = client.stream_info(&stream).await?;
    let window = Duration::from_nanos(info["config"]["duplicate_window"].as_u64().unwrap_or(0));
    let cause = format!("stream \"{stream}\" drops a repeated message only within {window:?}");
    let remedy = "Raise its duplicate_window above the longest outage.";
    let window = match window < MIN_DUPLICATE_WINDOW {
        true => Caveat::weakens(Delivery::AtLeastOnce, cause, remedy),
        false => Caveat::advice(cause, remedy),
    };
    let interest = (info["config"]["retention"] == "interest").then(|| {
        let cause = format!("stream \"{stream}\" drops a message that has no consumer");
        Caveat::advice(cause, "Create its consumers first, or give it limits retention.")
    });
    Ok([window].into_iter().chain(interest).chain(super::storage_caveat(&info)).collect())
}

pub(crate) struct NatsWriter {
    spec: NatsSinkSpec,
    sink: SinkWriterParams,
    encoder: MessageEncoder,
    client: NatsClient,
    used_at: clock::Instant,
}

impl NatsWriter {
    pub async fn open(sink: SinkWriterParams) -> Result<Self> {
        let spec = NatsSinkSpec::parse(&sink.spec)?;
        let (client, stream) = spec.connect(false).await?;
        Ok(NatsWriter {
            encoder: spec.format.encoder(&stream, &[], &sink.name).await?,
            spec,
            sink,
            client,
            used_at: clock::now(),
        })
    }

    /// The key of each row, if their order matters.
    fn keys(&self, changes: &SinkChanges) -> Result<Vec<String>> {
        let rows = match self.sink.key.as_slice() {
            [] if self.sink.mode == SinkMode::Appends => return Ok(Vec::new()),
            [] => changes.rows.clone(),
            key => changes.rows.project(key)?,
        };
        json_keys(&rows)
    }

    /// Takes the rows by their requests, and returns the rejected ones.
    async fn wait_until_stored(
        &mut self,
        mut unanswered: BTreeMap<u64, usize>,
    ) -> Result<Vec<(usize, Error)>> {
        let mut rejected = Vec::new();
        while !unanswered.is_empty() {
            let reply = self.client.next().await?;
            let found: Value = serde_json::from_slice(&reply.payload).unwrap_or_default();
            let mut answered = || unanswered.remove(&reply.request_number()?);
            match found["error"]["description"].as_str() {
                Some(reason) if found["error"]["err_code"] == MESSAGE_TOO_LARGE => {
                    rejected.extend(answered().map(|row| (row, rejection(reason))))
                }
                Some(reason) => return Err(self.client.error(reason)),
                None if !reply.status().is_empty() => {
                    return Err(self.client.error(format_args!(
                        "no stream takes subject \"{}\": status {}",
                        self.spec.subject,
                        reply.status()
                    )));
                }
                None if found["stream"].is_string() && found["seq"].is_u64() => drop(answered()),
                // Another subscriber has replied.
                None => {}
            }
        }
        Ok(rejected)
    }
}

#[async_trait]
impl SinkWriter for NatsWriter {
    async fn position(&mut self, _first: i64) -> Result<Option<i64>> {
        Ok(None)
    }

    fn batching(&self) -> SinkBatching {
        SinkBatching { rows: BATCH_ROWS, ..SinkBatching::default() }
    }

    async fn write(&mut self, changes: SinkChanges) -> Result<SinkWriteOutcome> {
        if std::mem::replace(&mut self.used_at, clock::now()).elapsed() > MAX_IDLE {
            self.client = self.spec.connect(false).await?.0;
        }
        let mut messages = Vec::new();
        let mut rejected = encode_values(&self.encoder, &changes, &mut |row, value| {
            let position = changes.start() + row as i64;
            let headers = format!(
                "NATS/1.0\r\nNats-Msg-Id: {}-{position}\r\n\r\n",
                self.sink.name_at(position)
            );
            check_size(headers.len() + value.len(), self.client.max_payload)
                .map(|()| messages.push((row, headers, value.to_vec())))
        })?;
        let mut unsent = messages.iter().peekable();
        let keys = self.keys(&changes)?;
        // The stream may refuse a message and store the next, so a key has one change in flight.
        while rejected.is_empty() && unsent.peek().is_some() {
            let mut in_flight = BTreeSet::new();
            let mut unanswered = BTreeMap::new();
            while let Some((row, headers, value)) =
                unsent.next_if(|(row, ..)| keys.get(*row).is_none_or(|key| in_flight.insert(key)))
            {
                unanswered.insert(self.client.publish(&self.spec.subject, headers, value), *row);
            }
            rejected = self.wait_until_stored(unanswered).await?;
        }
        Ok(SinkWriteOutcome::rejecting(rejected))
    }
}
