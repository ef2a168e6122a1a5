//! The source and sink for Kafka and compatible brokers.
//!
//! Each partition is a split. Its offset is source state, committed in the same epoch as its rows,
//! so each message is read exactly once without a consumer group.
//!
//! Reading order: this file and `connection` (options), [`client`] (librdkafka), `tokens` (OAuth
//! and IAM), `metadata`, `topics`, `fingerprints` (log identity), [`partitions`] (start offsets),
//! `discovery`, `ends` and `lag`, `tombstones`, [`reader`], [`sink`], `sink_check`, `settings` (guarantees),
//! `key_schema`, `target` (VERIFY SINK), and `scan` for these two.

mod client;
mod connection;
mod describe_unsafe;
mod discovery;
mod ends;
mod fingerprints;
mod key_schema;
mod lag;
mod message;
mod metadata;
mod partitions;
mod reader;
mod scan;
mod send_window;
mod settings;
mod sink;
mod sink_check;
mod target;
mod token_unsafe;
mod tokens;
mod tombstones;
mod topics;

pub use settings::topic_that_expires_keys;

use super::entry::{Connector, EMPTY_CONNECTOR, SOURCE, SinkConnector, SourceConnector};
use crate::guarantee::Inspection;
use connection::KafkaConnection;
use metadata::AclOperation;
use reader::KafkaReader;
use sink::{KafkaSinkSpec, KafkaWriter};
use topics::TopicSelection;

use crate::common::shared_reader::{BoundedReader, SharedReader};
use crate::messages::rows::MessageColumns;
use crate::options::{OptionReader, invalid};
use crate::{Offsets, ReaderStart};
use eddyline_protocol::ConnectorSpec;
use eddyline_types::Result;
use rdkafka::consumer::Consumer as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A reader that shares its work with others of the same source.
pub(crate) fn shared(
    spec: &ConnectorSpec,
    start: ReaderStart,
) -> Result<Box<dyn crate::SourceReader>> {
    if start.is_private {
        return Ok(Box::new(KafkaReader::new(spec, &start, false)?));
    }
    let (source, index, count) = (spec.clone(), start.index, start.count);
    // Offsets of other shards show that the source has already started.
    let has_begun = !start.offsets.is_empty();
    let own = start
        .offsets
        .clone()
        .into_iter()
        .filter(|(split, _)| fingerprints::is_own(split, index, count))
        .collect();
    let open = move |offsets: &Offsets| {
        let start = ReaderStart { offsets: offsets.clone(), ..start.clone() };
        Ok(Box::new(KafkaReader::new(&source, &start, has_begun || !offsets.is_empty())?)
            as Box<dyn BoundedReader>)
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

/// The connector's settings.
#[derive(Clone, Debug)]
pub(crate) struct KafkaSpec {
    topics: TopicSelection,
    start: StartupMode,
    columns: MessageColumns,
    /// The consumer group that offsets are committed to, for monitoring.
    group: Option<String>,
    /// Messages can delete rows.
    has_deletes: bool,
    connection: KafkaConnection,
}

impl KafkaSpec {
    /// Reads and checks the options.
    pub(crate) fn parse(spec: &ConnectorSpec) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        let topics = TopicSelection::parse(&mut options)?;
        let connection = KafkaConnection::parse(&mut options, false)?;
        let group = options.text("properties.group.id").map(str::to_owned);
        let start = start(&mut options)?;
        if matches!(start, StartupMode::Offsets(_)) && !matches!(topics, TopicSelection::One(_)) {
            return Err(crate::options::refused(
                "option \"scan.startup.offsets\" needs a source with one topic",
            ));
        }
        let columns = MessageColumns::parse(spec, &mut options, &["subject"])?;
        options.finish("connector \"kafka\"")?;
        let has_deletes = matches!(spec.format.as_str(), "upsert" | "debezium");
        let spec = KafkaSpec { topics, start, columns, group, has_deletes, connection };
        // librdkafka validates values and their combinations.
        client::settings(&spec.connection, &client::CONSUMER)?;
        Ok(spec)
    }
}

/// `scan.startup.mode` and what belongs to it.
fn start(options: &mut OptionReader<'_>) -> Result<StartupMode> {
    let time =
        options.parse::<i64>("scan.startup.timestamp.millis", "milliseconds since 1970-01-01")?;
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
            offsets.map(StartupMode::Offsets).ok_or_else(|| {
                invalid(
                    "scan.startup.offsets",
                    text,
                    "partitions with their offsets, such as '0:1500,1:1498'",
                )
            })
        }
        (other, ..) => Err(invalid(
            "scan.startup.mode",
            other.unwrap_or_default(),
            "'earliest', 'latest', 'timestamp' with scan.startup.timestamp.millis, or 'offsets' \
             with scan.startup.offsets",
        )),
    }
}

/// Checks that the brokers respond, have the named topics and allow reading them.
pub(crate) async fn count_topics(source: ConnectorSpec) -> Result<usize> {
    let spec = KafkaSpec::parse(&source)?;
    spec.columns.check_schema(&source).await?;
    spec.connection.check_token().await?;
    let client = client::metadata_client(&spec.connection)?;
    let asking = client.clone();
    let grace_period = spec.connection.timeout(CONNECT_TIMEOUT);
    let asked = sink::blocking(move || {
        let timeout = spec.connection.timeout(partitions::TIMEOUT);
        let metadata = spec.topics.metadata(asking.client(), timeout)?;
        metadata.check_acls(asking.client(), &[AclOperation::Read], timeout)?;
        Ok(metadata.partitions.len())
    });
    tokio::select! {
        answer = asked => answer,
        error = client::wait_for_persistent_error(&client, grace_period) => Err(error),
    }
}

/// How long a connection check tolerates client errors.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) const CONNECTOR: Connector = Connector {
    source: Some(SourceConnector {
        validate: |spec| KafkaSpec::parse(spec).map(drop),
        check_connection: Some(|spec, _| {
            Box::pin(async move { count_topics(spec).await.map(drop) })
        }),
        open: Some(shared),
        ..SOURCE
    }),
    sink: Some(SinkConnector {
        validate: |spec| KafkaSinkSpec::parse(spec).map(drop),
        check_connection: Some(|spec, _| Box::pin(sink_check::check_sink_connection(spec))),
        open: Some(|opening| {
            Box::pin(async move { Ok(Box::new(KafkaWriter::open(opening).await?) as _) })
        }),
    }),
    alterable: &["properties.", "aws."],
    ignored: |options, is_sink| options.kafka(is_sink),
    delivery: settings::delivery,
    inspect_source: Some(Inspection {
        run: |peer| Box::pin(settings::inspect_source(peer)),
        repeats: false,
    }),
    inspect_sink: Some(Inspection {
        run: |peer| Box::pin(settings::inspect_sink(peer)),
        repeats: false,
    }),
    set_up_options: &["topic.create"],
    open_target: Some(|params| {
        Box::pin(async { Ok(Box::new(target::KafkaTarget::open(params).await?) as _) })
    }),
    ..EMPTY_CONNECTOR
};
