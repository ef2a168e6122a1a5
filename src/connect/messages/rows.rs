//! Decodes messages into rows and error records, fetching their schemas from a registry.

use crate::messages::in_flight::InFlightRequest;
use crate::messages::schema_guids::with_header;
use crate::messages::{MessageFormat, RegistryDecoder};
use crate::options::OptionReader;
use crate::{ColumnDefaults, error_at};
use eddyline_env::clock::{self, Instant};
use eddyline_formats::convert::{RowBuilder, TickUnit};
use eddyline_formats::decoder::{DecodeFailure, SourceMessage};
use eddyline_formats::{Datum, MissingColumns, RowBatchBuilder, SchemaSource};
use eddyline_protocol::{ConnectorSpec, ErrorRecord};
use eddyline_types::{Error, Result};
use std::time::Duration;

/// How long to wait for an unknown schema before rejecting its messages: a new one takes time to
/// reach all registry replicas.
const SCHEMA_WAIT: Duration = Duration::from_secs(10);
/// The minimum time between such waits, so that messages with random IDs cannot stall the source.
const SCHEMA_WAIT_COOLDOWN: Duration = Duration::from_secs(60);
const SCHEMA_RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageOutcome {
    Done,
    /// The message was consumed and must end its batch.
    Last,
    /// The message needs this schema first.
    NeedsSchema(u32),
}

/// What a message carries besides its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MessageMetadata {
    Key,
    Topic,
    Partition,
    Offset,
    Timestamp,
    /// The value of the first header with this name.
    Header(String),
}

/// A message of any broker.
pub(crate) trait BrokerMessage {
    fn key_and_value(&self) -> [Option<&[u8]>; 2];

    fn metadata(&self, part: &MessageMetadata) -> Datum<'_>;

    /// The headers that name the schemas of the key and the value.
    fn schema_headers(&self) -> [Option<&[u8]>; 2] {
        [None, None]
    }

    /// For an error record.
    fn position(&self) -> serde_json::Value;
}

/// How messages fill a source's columns: INCLUDE, FORMAT and ENCODE.
#[derive(Clone, Debug)]
pub(crate) struct MessageColumns {
    include: Vec<(usize, MessageMetadata)>,
    /// The column that takes the value as a JSON document.
    payload: Option<usize>,
    pub(crate) format: MessageFormat,
}

impl MessageColumns {
    /// `lacks`: the words after INCLUDE for what this connector's messages do not have.
    pub(crate) fn parse(
        spec: &ConnectorSpec,
        options: &mut OptionReader<'_>,
        lacks: &[&str],
    ) -> Result<Self> {
        let mut include = Vec::new();
        let mut payload = None;
        for (name, column) in spec
            .options
            .iter()
            .filter_map(|(n, column)| Some((n.strip_prefix("include.")?, column)))
        {
            options.text(&format!("include.{name}"));
            if let Some(word) = lacks.iter().find(|word| name.starts_with(**word)) {
                return Err(Error::unsupported(format!(
                    "INCLUDE {} is not supported by connector \"{}\"",
                    word.to_uppercase(),
                    spec.connector
                )));
            }
            let place = spec.columns.iter().position(|c| c.name == *column);
            let place = place.ok_or_else(|| {
                Error::internal(format!("column \"{column}\" of INCLUDE is not there"))
            })?;
            let part = match name {
                "payload"
                    if spec.format == "plain" && matches!(spec.encode.as_str(), "json" | "") =>
                {
                    payload = Some(place);
                    continue;
                }
                "payload" => {
                    return Err(Error::unsupported(
                        "INCLUDE PAYLOAD needs FORMAT PLAIN ENCODE JSON",
                    ));
                }
                "key" => MessageMetadata::Key,
                "topic" | "subject" => MessageMetadata::Topic,
                "partition" => MessageMetadata::Partition,
                "offset" => MessageMetadata::Offset,
                "timestamp" => MessageMetadata::Timestamp,
                other => MessageMetadata::Header(
                    other.strip_prefix("header.").unwrap_or(other).to_owned(),
                ),
            };
            include.push((place, part));
        }
        let format = MessageFormat::parse(
            spec,
            spec.columns.len().saturating_sub(include.len() + payload.iter().len()),
        )?;
        Ok(MessageColumns { include, payload, format })
    }

    /// Fails for an invalid schema file, or a schema that Glue does not give.
    pub(crate) async fn check_schema(&self, spec: &ConnectorSpec) -> Result<()> {
        self.format.decoder(RowBatchBuilder::new(&spec.columns, &Default::default()))?;
        if let Some(glue) = &self.format.schemas.glue {
            glue.latest().await.map(drop)
        } else {
            Ok(())
        }
    }
}

pub(crate) struct MessageRows {
    columns: MessageColumns,
    /// The position of a warning about the whole source.
    origin: String,
    pub(crate) decoder: RegistryDecoder,
    pub(crate) errors: Vec<ErrorRecord>,
    /// All messages are in one order.
    pub(crate) is_ordered: bool,
    schema_request: InFlightRequest<Result<Result<SchemaSource>>>,
    /// When the registry first reported the current schema as unknown.
    unknown_since: Option<Instant>,
    cooldown_until: Option<Instant>,
    /// Schemas that the registry does not have, and when they are asked for again.
    missing: Vec<(u32, Instant)>,
    missing_columns: MissingColumns,
}

impl MessageRows {
    pub(crate) fn new(
        source: &ConnectorSpec,
        columns: &MessageColumns,
        defaults: &ColumnDefaults,
    ) -> Result<Self> {
        let included: Vec<usize> =
            columns.include.iter().map(|(column, _)| *column).chain(columns.payload).collect();
        let decoder =
            columns.format.decoder(RowBatchBuilder::of_source(source, defaults, &included))?;
        let (errors, schema_request, missing) = (Vec::new(), InFlightRequest::idle(), Vec::new());
        let names = source
            .options
            .iter()
            .filter(|(name, _)| ["topic", "topic.pattern", "stream"].contains(&name.as_str()));
        Ok(MessageRows {
            columns: columns.clone(),
            origin: serde_json::Value::from_iter(
                names.map(|(name, value)| (name.as_str(), value.as_str())),
            )
            .to_string(),
            decoder,
            errors,
            is_ordered: false,
            schema_request,
            unknown_since: None,
            cooldown_until: None,
            missing,
            missing_columns: MissingColumns::default(),
        })
    }

    pub(crate) fn take(&mut self, message: &impl BrokerMessage) -> MessageOutcome {
        let [key, value] = message.key_and_value();
        let has_registry = self.decoder.has_registry();
        let headers = if has_registry { message.schema_headers() } else { [None, None] };
        // An error record then has all that a replay needs.
        let [key, value] = [with_header(headers[0], key), with_header(headers[1], value)];
        let [key, value] = [key.as_deref(), value.as_deref()];
        let decoded = self.decoder.with_wire_format([key, value], |decoder, [key, value]| {
            let metadata = |row: &mut RowBuilder<'_>| {
                self.columns
                    .payload
                    .iter()
                    .try_for_each(|column| row.set(*column, &document(value)))?;
                self.columns
                    .include
                    .iter()
                    .try_for_each(|(column, part)| row.set(*column, &message.metadata(part)))
            };
            decoder.decode(&SourceMessage {
                key,
                value,
                metadata: Some(&metadata),
                is_ordered: self.is_ordered,
            })
        });
        match decoded {
            Ok(true) => MessageOutcome::Last,
            Ok(false) => MessageOutcome::Done,
            Err(DecodeFailure::UnknownSchema(id)) => MessageOutcome::NeedsSchema(id),
            Err(DecodeFailure::Rejected((error, column))) => {
                self.errors.push(error_at(
                    &message.position(),
                    "decode",
                    &error,
                    column,
                    value.or(key),
                ));
                MessageOutcome::Done
            }
        }
    }

    /// The error records of the batch, with the warnings about columns that no field fills.
    pub(crate) fn take_errors(&mut self) -> Vec<ErrorRecord> {
        let position = || Some(self.origin.clone());
        self.errors.extend(self.missing_columns.observe(self.decoder.columns(), position));
        std::mem::take(&mut self.errors)
    }

    /// Expires cached schema misses.
    pub(crate) fn forget_missing(&mut self) {
        for (id, _) in self.missing.extract_if(.., |(_, until)| *until <= clock::now()) {
            self.decoder.forget(id);
        }
    }

    /// Makes one attempt to fetch a schema. The error says why the message must keep waiting.
    /// Cancel-safe.
    pub(crate) async fn load_schema(&mut self, id: u32, is_repeated: bool) -> Result<()> {
        let request = self.decoder.request_schema(id);
        self.schema_request.start("ask for a schema", || async move {
            clock::sleep(if is_repeated { SCHEMA_RETRY_INTERVAL } else { Duration::ZERO }).await;
            request.await
        });
        let schema = self.schema_request.wait().await??;
        if let Err(error) = &schema {
            let now = clock::now();
            if self.cooldown_until.is_none_or(|until| until <= now) {
                if now < *self.unknown_since.get_or_insert(now) + SCHEMA_WAIT {
                    return Err(error.clone());
                }
                self.cooldown_until = Some(now + SCHEMA_WAIT_COOLDOWN);
            }
            self.missing.push((id, now + SCHEMA_RETRY_INTERVAL));
        }
        self.unknown_since = None;
        self.decoder.load_schema(id, schema);
        Ok(())
    }
}

fn document(value: Option<&[u8]>) -> Datum<'_> {
    match value {
        // A registry's framing and a byte order mark are not part of the document.
        Some([0, _, _, _, _, document @ ..] | [0xef, 0xbb, 0xbf, document @ ..] | document) => {
            Datum::Text(document.into())
        }
        None => Datum::Null,
    }
}

pub(crate) fn bytes_datum(bytes: Option<&[u8]>) -> Datum<'_> {
    bytes.map_or(Datum::Null, |bytes| Datum::Bytes(bytes.into()))
}

pub(crate) fn time_datum(millis: Option<i64>) -> Datum<'static> {
    millis
        .filter(|time| *time >= 0)
        .map_or(Datum::Null, |time| Datum::Timestamp(time, TickUnit::Millis, true))
}
