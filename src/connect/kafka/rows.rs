//! Decodes messages into rows and error records, fetching their schemas from a registry.

use super::{KafkaSpec, Part};
use crate::pending::Pending;
use crate::{Defaults, error_at};
use eddyline_env::clock::{self, Instant};
use eddyline_formats::convert::{Row, Ticks};
use eddyline_formats::decoder::{self, DecodeFailure, Decoder};
use eddyline_formats::{Columns, Datum, MissingColumns, SchemaSource};
use eddyline_protocol::{ConnectorSpec, ErrorRecord};
use eddyline_types::{Error, Result};
use rdkafka::Message;
use rdkafka::message::Headers;
use std::sync::Arc;
use std::time::Duration;

/// How long to wait for an unknown schema before rejecting its messages: a new one takes time to reach all registry replicas.
const SCHEMA_PATIENCE: Duration = Duration::from_secs(10);
/// The minimum time between such waits, so that messages with random IDs cannot stall the source.
const IMPATIENCE: Duration = Duration::from_secs(60);
const ASK_EVERY: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Taken {
    Done,
    /// The message was consumed and must end its batch.
    Last,
    /// The message needs this schema first.
    NeedsSchema(u32),
}

pub(super) struct MessageRows {
    spec: Arc<KafkaSpec>,
    pub(super) decoder: Decoder,
    pub(super) errors: Vec<ErrorRecord>,
    /// The topic has one partition.
    pub(super) is_ordered: bool,
    asking: Pending<Result<Result<SchemaSource>>>,
    /// When the registry first reported the current schema as unknown.
    unknown_since: Option<Instant>,
    impatient_until: Option<Instant>,
    /// Schemas that the registry does not have, and when they are asked for again.
    missing: Vec<(u32, Instant)>,
    missing_columns: MissingColumns,
}

pub(super) fn position(topic: &str, partition: i32, offset: i64) -> serde_json::Value {
    serde_json::json!({ "topic": topic, "partition": partition, "offset": offset })
}

impl MessageRows {
    pub(super) fn new(source: &ConnectorSpec, spec: Arc<KafkaSpec>, defaults: &Defaults) -> Result<Self> {
        let included: Vec<usize> = spec.include.iter().map(|(column, _)| *column).collect();
        let decoder = spec.format.decoder(Columns::of_source(source, defaults, &included))?;
        let (errors, asking, missing) = (Vec::new(), Pending::idle(), Vec::new());
        Ok(MessageRows {
            spec,
            decoder,
            errors,
            is_ordered: false,
            asking,
            unknown_since: None,
            impatient_until: None,
            missing,
            missing_columns: MissingColumns::default(),
        })
    }

    pub(super) fn take(&mut self, message: &impl Message) -> Taken {
        let metadata =
            |row: &mut Row<'_>| self.spec.include.iter().try_for_each(|(column, part)| row.set(*column, &part_of(message, part)));
        let (key, value) = (message.key(), message.payload());
        match self.decoder.decode(&decoder::Message { key, value, metadata: Some(&metadata), is_ordered: self.is_ordered }) {
            Ok(true) => Taken::Last,
            Ok(false) => Taken::Done,
            Err(DecodeFailure::UnknownSchema(id)) => Taken::NeedsSchema(id),
            Err(DecodeFailure::Rejected((error, column))) => {
                let at = position(message.topic(), message.partition(), message.offset());
                self.errors.push(error_at(&at, "decode", &error, column, value.or(key)));
                Taken::Done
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
    pub(super) async fn learn(&mut self, id: u32, is_repeated: bool) -> Result<()> {
        let schemas = self.spec.format.schemas.clone();
        let registry = schemas.registry.ok_or_else(|| Error::internal("a schema is required, but no registry is configured"))?;
        self.asking.start("ask for a schema", || async move {
            clock::sleep(if is_repeated { ASK_EVERY } else { Duration::ZERO }).await;
            registry.schema(id, schemas.kind).await
        });
        let schema = self.asking.wait().await??;
        if let Err(error) = &schema {
            let now = clock::now();
            if self.impatient_until.is_none_or(|until| until <= now) {
                if now < *self.unknown_since.get_or_insert(now) + SCHEMA_PATIENCE {
                    return Err(error.clone());
                }
                self.impatient_until = Some(now + IMPATIENCE);
            }
            self.missing.push((id, now + ASK_EVERY));
        }
        self.unknown_since = None;
        self.decoder.learn(id, schema);
        Ok(())
    }
}

fn part_of<'a>(message: &'a impl Message, part: &Part) -> Datum<'a> {
    let bytes = |bytes: Option<&'a [u8]>| bytes.map_or(Datum::Null, |bytes| Datum::Bytes(bytes.into()));
    match part {
        Part::Key => bytes(message.key()),
        Part::Partition => Datum::Integer(message.partition().into()),
        Part::Offset => Datum::Integer(message.offset()),
        Part::Timestamp => {
            message.timestamp().to_millis().filter(|t| *t >= 0).map_or(Datum::Null, |t| Datum::Timestamp(t, Ticks::Millis, true))
        }
        Part::Header(name) => bytes(message.headers().and_then(|headers| {
            (0..headers.count()).filter_map(|at| headers.try_get(at)).filter(|header| header.key == name).find_map(|header| header.value)
        })),
    }
}
