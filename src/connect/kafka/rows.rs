//! Decodes messages into rows and error records, fetching their schemas from a registry.

use super::{KafkaSpec, MessageMetadata};
use crate::in_flight::InFlightRequest;
use crate::{ColumnDefaults, error_at};
use eddyline_env::clock::{self, Instant};
use eddyline_formats::convert::{RowBuilder, TickUnit};
use eddyline_formats::decoder::{self, DecodeFailure, MessageDecoder};
use eddyline_formats::{Datum, MissingColumns, RowBatchBuilder, SchemaSource};
use eddyline_protocol::{ConnectorSpec, ErrorRecord};
use eddyline_types::{Error, Result};
use rdkafka::Message;
use rdkafka::message::Headers;
use std::sync::Arc;
use std::time::Duration;

/// How long to wait for an unknown schema before rejecting its messages: a new one takes time to reach all registry replicas.
const SCHEMA_WAIT: Duration = Duration::from_secs(10);
/// The minimum time between such waits, so that messages with random IDs cannot stall the source.
const SCHEMA_WAIT_COOLDOWN: Duration = Duration::from_secs(60);
const SCHEMA_RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MessageOutcome {
    Done,
    /// The message was consumed and must end its batch.
    Last,
    /// The message needs this schema first.
    NeedsSchema(u32),
}

pub(super) struct MessageRows {
    spec: Arc<KafkaSpec>,
    pub(super) decoder: MessageDecoder,
    pub(super) errors: Vec<ErrorRecord>,
    /// The topic has one partition.
    pub(super) is_ordered: bool,
    schema_request: InFlightRequest<Result<Result<SchemaSource>>>,
    /// When the registry first reported the current schema as unknown.
    unknown_since: Option<Instant>,
    cooldown_until: Option<Instant>,
    /// Schemas that the registry does not have, and when they are asked for again.
    missing: Vec<(u32, Instant)>,
    missing_columns: MissingColumns,
}

pub(super) fn position(topic: &str, partition: i32, offset: i64) -> serde_json::Value {
    serde_json::json!({ "topic": topic, "partition": partition, "offset": offset })
}

impl MessageRows {
    pub(super) fn new(source: &ConnectorSpec, spec: Arc<KafkaSpec>, defaults: &ColumnDefaults) -> Result<Self> {
        let included: Vec<usize> = spec.include.iter().map(|(column, _)| *column).collect();
        let decoder = spec.format.decoder(RowBatchBuilder::of_source(source, defaults, &included))?;
        let (errors, schema_request, missing) = (Vec::new(), InFlightRequest::idle(), Vec::new());
        Ok(MessageRows {
            spec,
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

    pub(super) fn take(&mut self, message: &impl Message) -> MessageOutcome {
        let metadata =
            |row: &mut RowBuilder<'_>| self.spec.include.iter().try_for_each(|(column, part)| row.set(*column, &part_of(message, part)));
        let (key, value) = (message.key(), message.payload());
        match self.decoder.decode(&decoder::SourceMessage { key, value, metadata: Some(&metadata), is_ordered: self.is_ordered }) {
            Ok(true) => MessageOutcome::Last,
            Ok(false) => MessageOutcome::Done,
            Err(DecodeFailure::UnknownSchema(id)) => MessageOutcome::NeedsSchema(id),
            Err(DecodeFailure::Rejected((error, column))) => {
                let at = position(message.topic(), message.partition(), message.offset());
                self.errors.push(error_at(&at, "decode", &error, column, value.or(key)));
                MessageOutcome::Done
            }
        }
    }

    /// The error records of the batch, with the warnings about columns that no field fills.
    pub(super) fn take_errors(&mut self) -> Vec<ErrorRecord> {
        let position = || Some(serde_json::json!({ "topic": self.spec.topic }).to_string());
        self.errors.extend(self.missing_columns.observe(&mut self.decoder.columns, position));
        std::mem::take(&mut self.errors)
    }

    /// Expires cached schema misses.
    pub(super) fn forget_missing(&mut self) {
        for (id, _) in self.missing.extract_if(.., |(_, until)| *until <= clock::now()) {
            self.decoder.forget(id);
        }
    }

    /// Makes one attempt to fetch a schema. The error says why the message must keep waiting. Cancel-safe.
    pub(super) async fn load_schema(&mut self, id: u32, is_repeated: bool) -> Result<()> {
        let schemas = self.spec.format.schemas.clone();
        let registry = schemas.registry.ok_or_else(|| Error::internal("a schema is required, but no registry is configured"))?;
        self.schema_request.start("ask for a schema", || async move {
            clock::sleep(if is_repeated { SCHEMA_RETRY_INTERVAL } else { Duration::ZERO }).await;
            registry.schema(id, schemas.kind).await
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

fn part_of<'a>(message: &'a impl Message, part: &MessageMetadata) -> Datum<'a> {
    let bytes = |bytes: Option<&'a [u8]>| bytes.map_or(Datum::Null, |bytes| Datum::Bytes(bytes.into()));
    match part {
        MessageMetadata::Key => bytes(message.key()),
        MessageMetadata::Payload => match message.payload() {
            // A registry's framing and a byte order mark are not part of the document.
            Some([0, _, _, _, _, document @ ..] | [0xef, 0xbb, 0xbf, document @ ..] | document) => Datum::Text(document.into()),
            None => Datum::Null,
        },
        MessageMetadata::Partition => Datum::Integer(message.partition().into()),
        MessageMetadata::Offset => Datum::Integer(message.offset()),
        MessageMetadata::Timestamp => {
            message.timestamp().to_millis().filter(|t| *t >= 0).map_or(Datum::Null, |t| Datum::Timestamp(t, TickUnit::Millis, true))
        }
        MessageMetadata::Header(name) => bytes(message.headers().and_then(|headers| {
            (0..headers.count()).filter_map(|at| headers.try_get(at)).filter(|header| header.key == name).find_map(|header| header.value)
        })),
    }
}
