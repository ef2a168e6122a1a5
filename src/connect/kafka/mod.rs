//! The source and sink for Kafka and compatible brokers.
//!
//! Each partition is a split. Its offset is source state, committed in the same epoch as its rows, so each message is read exactly
//! once without a consumer group.
//!
//! Reading order: this file (options), [`client`] (librdkafka), `fingerprints` (log identity), [`partitions`] (start offsets),
//! [`rows`] (decoding), [`reader`], [`sink`].

mod client;
mod fingerprints;
mod partitions;
mod reader;
mod rows;
mod sink;

use reader::KafkaReader;
pub(crate) use sink::{KafkaSinkSpec, KafkaWriter, check_sink_connection};

use crate::messages::MessageFormat;
use crate::options::{OptionReader, invalid};
use crate::shared_reader::{BoundedReader, SharedReader};
use crate::{Offsets, ReaderStart};
use eddyline_env::spawn;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, Result};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A reader that shares its work with others of the same source.
pub(crate) fn shared(spec: &ConnectorSpec, start: ReaderStart) -> Result<Box<dyn crate::SourceReader>> {
    if start.is_private {
        return Ok(Box::new(KafkaReader::new(spec, &start, false)?));
    }
    let (source, index, count) = (spec.clone(), start.index, start.count);
    // Offsets of other shards show that the source has already started.
    let has_begun = !start.offsets.is_empty();
    let own = start.offsets.clone().into_iter().filter(|(split, _)| fingerprints::is_own(split, index, count)).collect();
    let open = move |offsets: &Offsets| {
        let start = ReaderStart { offsets: offsets.clone(), ..start.clone() };
        Ok(Box::new(KafkaReader::new(&source, &start, has_begun || !offsets.is_empty())?) as Box<dyn BoundedReader>)
    };
    Ok(Box::new(SharedReader::new(spec, index, count, own, Arc::new(open))?))
}

/// Where partitions are read from when the source is new.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StartupMode {
    Earliest,
    Latest,
    /// The first message of this time (milliseconds since 1970) or later.
    Time(i64),
    /// These offsets; other partitions from their beginning.
    Offsets(BTreeMap<i32, i64>),
}

/// What a message carries besides its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MessageMetadata {
    Key,
    /// The value, as a JSON document.
    Payload,
    Partition,
    Offset,
    Timestamp,
    /// The value of the first header with this name.
    Header(String),
}

/// The connector's settings.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct KafkaSpec {
    pub(crate) topic: String,
    pub(crate) start: StartupMode,
    /// The INCLUDE columns.
    pub(crate) include: Vec<(usize, MessageMetadata)>,
    pub(crate) format: MessageFormat,
    /// The consumer group that offsets are committed to, for monitoring.
    pub(crate) group: Option<String>,
    pub(crate) connection: KafkaConnection,
}

/// Broker connection settings, by librdkafka's names.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct KafkaConnection(BTreeMap<String, String>);

/// Settings that are passed on as they are.
const CLIENT_SETTINGS: [&str; 10] = [
    "security.protocol",
    "sasl.mechanism",
    "sasl.username",
    "sasl.password",
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.key.location",
    "ssl.key.password",
    "ssl.endpoint.identification.algorithm",
    "client.id",
];

impl KafkaConnection {
    fn parse(options: &mut OptionReader<'_>) -> Result<Self> {
        let servers = options.required("properties.bootstrap.server", "addresses such as 'host:9092,other:9092'")?;
        let mut client = BTreeMap::from([("bootstrap.servers".to_owned(), servers.to_owned())]);
        for name in CLIENT_SETTINGS {
            if let Some(value) = options.text(&format!("properties.{name}")) {
                client.insert(name.to_owned(), value.to_owned());
            }
        }
        Ok(KafkaConnection(client))
    }
}

impl KafkaSpec {
    /// Reads and checks the options.
    pub(crate) fn parse(spec: &ConnectorSpec) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        let topic = options.required("topic", "the topic's name")?.to_owned();
        let connection = KafkaConnection::parse(&mut options)?;
        let group = options.text("properties.group.id").map(str::to_owned);
        let start = start(&mut options)?;
        let mut include = Vec::new();
        for (name, column) in spec.options.iter().filter_map(|(n, column)| Some((n.strip_prefix("include.")?, column))) {
            options.text(&format!("include.{name}"));
            let part = match name {
                "key" => MessageMetadata::Key,
                "payload" if spec.format == "plain" && matches!(spec.encode.as_str(), "json" | "") => MessageMetadata::Payload,
                "payload" => return Err(Error::unsupported("INCLUDE PAYLOAD needs FORMAT PLAIN ENCODE JSON")),
                "partition" => MessageMetadata::Partition,
                "offset" => MessageMetadata::Offset,
                "timestamp" => MessageMetadata::Timestamp,
                other => MessageMetadata::Header(other.strip_prefix("header.").unwrap_or(other).to_owned()),
            };
            let place = spec.columns.iter().position(|c| c.name == *column);
            include.push((place.ok_or_else(|| Error::internal(format!("column \"{column}\" of INCLUDE is not there")))?, part));
        }
        options.finish("connector \"kafka\"")?;
        let format = MessageFormat::parse(spec, spec.columns.len() - include.len())?;
        let spec = KafkaSpec { topic, start, include, format, group, connection };
        // librdkafka validates values and their combinations.
        client::settings(&spec.connection, &client::CONSUMER)?;
        Ok(spec)
    }
}

/// `scan.startup.mode` and what belongs to it.
fn start(options: &mut OptionReader<'_>) -> Result<StartupMode> {
    let time = options.parse::<i64>("scan.startup.timestamp.millis", "milliseconds since 1970-01-01")?;
    let offsets = options.text("scan.startup.offsets");
    match (options.text("scan.startup.mode"), time, offsets) {
        (None | Some("earliest"), None, None) => Ok(StartupMode::Earliest),
        (Some("latest"), None, None) => Ok(StartupMode::Latest),
        (None | Some("timestamp"), Some(time), None) => Ok(StartupMode::Time(time)),
        (None | Some("offsets"), None, Some(text)) => {
            let pair = |part: &str| {
                let (partition, offset) = part.split_once(':')?;
                Some((partition.trim().parse().ok()?, offset.trim().parse().ok()?))
            };
            let offsets: Option<BTreeMap<i32, i64>> = text.split(',').map(pair).collect();
            offsets
                .map(StartupMode::Offsets)
                .ok_or_else(|| invalid("scan.startup.offsets", text, "partitions with their offsets, such as '0:1500,1:1498'"))
        }
        (other, ..) => Err(invalid(
            "scan.startup.mode",
            other.unwrap_or_default(),
            "'earliest', 'latest', 'timestamp' with scan.startup.timestamp.millis, or 'offsets' with scan.startup.offsets",
        )),
    }
}

/// Checks that the brokers respond and the topic exists.
pub(crate) async fn check_connection(source: ConnectorSpec) -> Result<()> {
    let spec = KafkaSpec::parse(&source)?;
    // An invalid schema file must fail the statement.
    spec.format.decoder(eddyline_formats::RowBatchBuilder::new(&source.columns, &Default::default()))?;
    let consumer = Arc::new(client::consumer(&spec.connection, None)?);
    let asking = consumer.clone();
    let asked = spawn::blocking(move || partitions::list(&asking, &spec.topic).map(drop));
    tokio::select! {
        answer = asked => answer.map_err(|e| Error::internal(format!("a question to Kafka ended: {e}")))?,
        error = client::wait_for_persistent_error(&consumer, CONNECT_TIMEOUT) => Err(error),
    }
}

/// How long a connection check tolerates client errors.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
