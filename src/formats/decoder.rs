//! Decodes messages into row changes, according to a source's FORMAT and ENCODE.
//!
//! A message has a key and a value. PLAIN: the value is a new row. UPSERT: it is the newest row of
//! its key, and a tombstone deletes that. DEBEZIUM: it is a change event. Key columns that the
//! value lacks come from the message key.

pub use crate::debezium::UNAVAILABLE;
pub use crate::key::KeyFormat;

use crate::avro::{AvroReader, AvroRecord, AvroSchema};
use crate::convert::{Datum, RecordError, RowBatchBuilder, RowBuilder, record_error};
use crate::csv::{CsvDecoder, CsvFormat};
use crate::debezium::{self, ChangeEvent, DebeziumOperation, ToastPlaceholder};
use crate::json::{JsonOptions, JsonProducer, JsonReader, JsonRecord};
use crate::protobuf::{ProtobufReader, ProtobufSchema};
use crate::{SchemaSource, key};
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;

/// The FORMAT clause: how messages represent changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChangeFormat {
    #[default]
    Plain,
    Upsert,
    Debezium,
}

impl ChangeFormat {
    /// By the name after FORMAT.
    pub fn of(name: &str) -> Result<Self> {
        match name {
            "" | "plain" => Ok(ChangeFormat::Plain),
            "upsert" => Ok(ChangeFormat::Upsert),
            "debezium" => Ok(ChangeFormat::Debezium),
            other => Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("FORMAT {} is not known", other.to_uppercase()),
            )
            .with_hint(
                "Use FORMAT PLAIN, UPSERT or DEBEZIUM, and then ENCODE with an encoding such as \
                 JSON.",
            )),
        }
    }
}

/// How the values of messages are written.
#[derive(Clone, Debug, PartialEq)]
pub enum MessageEncoding {
    /// Objects.
    Json(JsonOptions),
    /// One record without a header.
    Csv(CsvFormat),
    /// Bytes or text as they are, into the only column.
    Bytes,
    /// Avro or Protobuf, as the schema says. `message` names the Protobuf type.
    Schema {
        /// The full name.
        message: Option<String>,
    },
}

/// The configuration of a decoder.
#[derive(Clone, Debug, PartialEq)]
pub struct DecoderSettings {
    /// FORMAT.
    pub format: ChangeFormat,
    /// ENCODE.
    pub encoding: MessageEncoding,
    /// Messages start with a schema ID; [`MessageDecoder::load_schema`] supplies the schemas.
    pub has_registry: bool,
    /// How keys are written.
    pub key: KeyFormat,
    /// Debezium's `unavailable.value.placeholder`.
    pub placeholder: String,
}

impl DecoderSettings {
    /// With the defaults.
    pub fn new(format: ChangeFormat, encoding: MessageEncoding) -> Self {
        DecoderSettings {
            format,
            encoding,
            has_registry: false,
            key: KeyFormat::Auto,
            placeholder: UNAVAILABLE.to_owned(),
        }
    }
}

/// One message.
#[derive(Clone, Copy, Default)]
pub struct SourceMessage<'a> {
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// Its value; none in a tombstone.
    pub value: Option<&'a [u8]>,
    /// Fills the columns of INCLUDE.
    pub metadata: Option<&'a dyn Fn(&mut RowBuilder<'_>) -> Result<(), RecordError>>,
    /// The source's messages are totally ordered, so a TRUNCATE can be applied.
    pub is_ordered: bool,
}

/// Why a message was not decoded.
#[derive(Debug)]
pub enum DecodeFailure {
    /// The message is invalid.
    Rejected(RecordError),
    /// This schema must be loaded first.
    UnknownSchema(u32),
}

impl From<RecordError> for DecodeFailure {
    fn from(problem: RecordError) -> Self {
        DecodeFailure::Rejected(problem)
    }
}

impl From<Error> for DecodeFailure {
    fn from(error: Error) -> Self {
        DecodeFailure::Rejected(record_error(error))
    }
}

enum WriterSchema {
    Avro(AvroReader),
    Protobuf(ProtobufReader),
    Json,
}

/// An undecoded row within a message.
enum EncodedRecord<'a> {
    Json(JsonRecord<'a>),
    Avro(AvroRecord<'a>),
    Protobuf(&'a ProtobufReader, usize, &'a [u8]),
    Csv(&'a [u8]),
    Bytes(&'a [u8]),
}

/// Decodes the messages of one source.
pub struct MessageDecoder {
    /// The rows so far.
    pub columns: RowBatchBuilder,
    context: DecoderContext,
    scratch: DecoderScratch,
}

/// State that is immutable while a message is decoded.
struct DecoderContext {
    settings: DecoderSettings,
    placeholder: ToastPlaceholder,
    schemas: BTreeMap<u32, Result<WriterSchema>>,
    /// The schema from `schema.location`.
    only_schema: Option<WriterSchema>,
}

struct DecoderScratch {
    json: JsonReader,
    csv: Option<CsvDecoder>,
}

/// The ID of a message's schema, and the rest of it.
#[inline]
fn unframed(message: &[u8]) -> Option<(u32, &[u8])> {
    let ([0, id @ ..], rest) = message.split_first_chunk::<5>()? else { return None };
    Some((u32::from_be_bytes(*id), rest))
}

impl MessageDecoder {
    /// A decoder into these columns.
    pub fn new(settings: DecoderSettings, columns: RowBatchBuilder) -> Self {
        let csv = if let MessageEncoding::Csv(format) = &settings.encoding {
            Some(CsvDecoder::new(format.clone(), columns.names()))
        } else {
            None
        };
        let json = JsonReader::new(if let MessageEncoding::Json(options) = settings.encoding {
            options
        } else {
            JsonOptions::default()
        });
        let placeholder = ToastPlaceholder(settings.placeholder.as_str().into());
        MessageDecoder {
            columns,
            context: DecoderContext {
                settings,
                placeholder,
                schemas: BTreeMap::new(),
                only_schema: None,
            },
            scratch: DecoderScratch { json, csv },
        }
    }

    /// Caches the schema of an ID, or the error from fetching it.
    pub fn load_schema(&mut self, id: u32, source: Result<SchemaSource>) {
        let schema = source.and_then(|source| self.prepare(&source));
        self.context.schemas.insert(id, schema);
    }

    /// Drops a cached miss, so that the schema is requested again.
    pub fn forget(&mut self, id: u32) {
        self.context.schemas.remove(&id);
    }

    /// Sets a fixed schema for all messages.
    pub fn set_schema(&mut self, source: &SchemaSource) -> Result<()> {
        let schema = self.prepare(source)?;
        if let WriterSchema::Protobuf(reader) = &schema {
            reader.schema().find(self.context.message_name())?;
        }
        self.context.only_schema = Some(schema);
        Ok(())
    }

    fn prepare(&self, source: &SchemaSource) -> Result<WriterSchema> {
        Ok(match source.kind.as_str() {
            "JSON" => WriterSchema::Json,
            "PROTOBUF" => WriterSchema::Protobuf(ProtobufReader::new(
                ProtobufSchema::parse(source)?,
                self.columns.names(),
            )),
            _ => WriterSchema::Avro(AvroReader::new(
                AvroSchema::parse(source)?,
                self.columns.names(),
            )),
        })
    }

    /// Appends the changes of a message: all of them or none. `true`: the last one is a TRUNCATE,
    /// which must end its batch.
    pub fn decode(&mut self, message: &SourceMessage<'_>) -> Result<bool, DecodeFailure> {
        let MessageDecoder { columns, context, scratch } = self;
        let record = match message.value {
            Some(value) => context.value(value, columns.names(), scratch)?,
            None => None,
        };
        match (context.settings.format, record) {
            (ChangeFormat::Plain, None) => {}
            // Compaction may have removed the delete event before it. A key that does not identify
            // a row is no error, since that event did. A topic may be keyed by any column, so only
            // names tell that a key is the table's.
            (ChangeFormat::Debezium, None) => {
                let deleted = columns.append(|row| {
                    row.delete();
                    row.needs_named_key = true;
                    context.fill(None, message, JsonProducer::Debezium, row, scratch)
                });
                if let Err(unknown @ DecodeFailure::UnknownSchema(_)) = deleted {
                    return Err(unknown);
                }
            }
            (ChangeFormat::Debezium, Some(event)) => {
                return context.change(event, message, columns, scratch);
            }
            (ChangeFormat::Plain | ChangeFormat::Upsert, record) => columns.append(|row| {
                if record.is_none() {
                    row.delete();
                }
                context.fill(record.as_ref(), message, JsonProducer::Any, row, scratch)
            })?,
        }
        Ok(false)
    }
}

impl DecoderContext {
    fn message_name(&self) -> Option<&str> {
        if let MessageEncoding::Schema { message } = &self.settings.encoding {
            message.as_deref()
        } else {
            None
        }
    }

    #[inline]
    fn schema(&self, id: u32) -> Result<&WriterSchema, DecodeFailure> {
        Ok(self
            .schemas
            .get(&id)
            .ok_or(DecodeFailure::UnknownSchema(id))?
            .as_ref()
            .map_err(Error::clone)?)
    }

    /// Returns `None` for a tombstone.
    #[inline]
    fn value<'a>(
        &'a self,
        bytes: &'a [u8],
        names: &[Option<String>],
        scratch: &mut DecoderScratch,
    ) -> Result<Option<EncodedRecord<'a>>, DecodeFailure> {
        let names = if self.settings.format == ChangeFormat::Debezium { &[] } else { names };
        let (schema, body) = match (&self.settings.encoding, &self.only_schema) {
            (MessageEncoding::Csv(_), _) => return Ok(Some(EncodedRecord::Csv(bytes))),
            (MessageEncoding::Bytes, _) => return Ok(Some(EncodedRecord::Bytes(bytes))),
            // No JSON text starts with a zero byte.
            (MessageEncoding::Json(_), _) => {
                (&WriterSchema::Json, unframed(bytes).map_or(bytes, |(_, body)| body))
            }
            (MessageEncoding::Schema { .. }, Some(schema @ WriterSchema::Avro(reader))) => {
                (schema, reader.single_object(bytes)?)
            }
            // Nor does a Protobuf message.
            (MessageEncoding::Schema { .. }, Some(schema @ WriterSchema::Protobuf(reader))) => {
                match unframed(bytes) {
                    Some((_, body)) => (schema, body),
                    None => {
                        return Ok(Some(EncodedRecord::Protobuf(
                            reader,
                            reader.default_message(self.message_name())?,
                            bytes,
                        )));
                    }
                }
            }
            (MessageEncoding::Schema { .. }, _) => {
                let missing = "the message does not begin with the ID of a schema (schema \
                               registry wire format)";
                let (id, body) =
                    unframed(bytes).ok_or_else(|| Error::user(SqlState::INVALID_TEXT, missing))?;
                (self.schema(id)?, body)
            }
        };
        Ok(schema.record(body, self.message_name(), names, scratch)?)
    }

    /// Fills a row from the metadata, the record's fields and, for unset key columns, the message
    /// key.
    #[inline]
    fn fill(
        &self,
        record: Option<&EncodedRecord<'_>>,
        message: &SourceMessage<'_>,
        producer: JsonProducer,
        row: &mut RowBuilder<'_>,
        scratch: &mut DecoderScratch,
    ) -> Result<(), DecodeFailure> {
        message.metadata.map_or(Ok(()), |metadata| metadata(row))?;
        record.map_or(Ok(()), |record| record.fill(row, scratch))?;
        if self.settings.format == ChangeFormat::Plain || row.missing_key().next().is_none() {
            return Ok(());
        }
        let missing = || {
            Error::user(SqlState::NOT_NULL_VIOLATION, "the message has no key to identify its row")
        };
        row.want_only_key();
        self.key(message.key.ok_or_else(missing)?, producer, row, scratch)
    }

    fn key(
        &self,
        key: &[u8],
        producer: JsonProducer,
        row: &mut RowBuilder<'_>,
        scratch: &mut DecoderScratch,
    ) -> Result<(), DecodeFailure> {
        let is_integer = key::as_integer(key, row).is_some();
        let framed = unframed(key)
            .filter(|(id, _)| self.settings.key == KeyFormat::Auto && !(is_integer && *id == 0));
        let is_json = matches!(self.settings.encoding, MessageEncoding::Json(_));
        let holds_json =
            |body: &[u8]| crate::json::text(body).is_ok_and(|text| Datum::parse_json(text).is_ok());
        let schema = match framed {
            Some((_, body)) if is_json && !is_integer && holds_json(body) && body.len() > 1 => {
                Ok(&WriterSchema::Json)
            }
            Some((id, _)) if self.settings.has_registry => self.schema(id),
            _ => return Ok(key::fill(key, self.settings.key, &mut scratch.json, producer, row)?),
        };
        let body = &key[5..];
        let filled = schema.and_then(|schema| match schema.record(body, None, &[], scratch)? {
            Some(EncodedRecord::Json(_)) | None => {
                Ok(key::fill(body, KeyFormat::Auto, &mut scratch.json, producer, row)?)
            }
            Some(record) => Ok(record.fill(row, scratch)?),
        });
        match filled {
            // A large integer starts like the ID of a schema.
            Err(DecodeFailure::Rejected(_)) if is_integer => {
                row.clear_key();
                Ok(key::fill(key, KeyFormat::Integer, &mut scratch.json, producer, row)?)
            }
            other => other,
        }
    }

    fn change(
        &self,
        event: EncodedRecord<'_>,
        message: &SourceMessage<'_>,
        columns: &mut RowBatchBuilder,
        scratch: &mut DecoderScratch,
    ) -> Result<bool, DecodeFailure> {
        let (operation, before, after, producer) = match event {
            EncodedRecord::Json(mut record) => {
                let ChangeEvent { operation, before, after } =
                    debezium::json_event(&mut scratch.json, &mut record)?;
                (
                    operation,
                    before.map(EncodedRecord::Json),
                    after.map(EncodedRecord::Json),
                    record.producer,
                )
            }
            EncodedRecord::Avro(record) => {
                let ChangeEvent { operation, before, after } = record.event()?;
                (
                    operation,
                    before.map(EncodedRecord::Avro),
                    after.map(EncodedRecord::Avro),
                    JsonProducer::Debezium,
                )
            }
            EncodedRecord::Protobuf(..) | EncodedRecord::Csv(_) | EncodedRecord::Bytes(_) => {
                return Err(
                    Error::unsupported("FORMAT DEBEZIUM needs messages in JSON or Avro").into()
                );
            }
        };
        match operation {
            DebeziumOperation::Message => {}
            DebeziumOperation::Truncate if !message.is_ordered => {
                let error = Error::unsupported(
                    "TRUNCATE was not applied: it cannot be ordered against the events of other \
                     partitions",
                );
                return Err(error
                    .with_hint("Delete the old rows by hand, or use a topic with one partition.")
                    .into());
            }
            DebeziumOperation::Truncate => columns.append(|row| {
                row.truncate_table();
                Ok::<_, RecordError>(())
            })?,
            DebeziumOperation::Delete => columns.append(|row| {
                row.delete();
                self.fill(before.as_ref(), message, producer, row, scratch)
            })?,
            DebeziumOperation::Create | DebeziumOperation::Update => {
                let after = after.ok_or_else(|| {
                    Error::user(SqlState::INVALID_TEXT, "the change event has no \"after\"")
                })?;
                columns.append(|row| {
                    row.expect_placeholder(self.placeholder.clone());
                    self.fill(Some(&after), message, producer, row, scratch)
                })?;
                if let Some(before) = before.filter(|_| operation == DebeziumOperation::Update) {
                    delete_old_key(&before, columns, scratch);
                }
            }
        }
        Ok(operation == DebeziumOperation::Truncate)
    }
}

/// Debezium sends a change of its own key as a delete and an insert. The table may have another
/// key, which changes in an update.
fn delete_old_key(
    before: &EncodedRecord<'_>,
    columns: &mut RowBatchBuilder,
    scratch: &mut DecoderScratch,
) {
    let deleted = columns.append(|row| {
        row.delete();
        before.fill(row, scratch)
    });
    // Without the whole old key there is nothing to compare.
    if deleted.is_ok() && columns.repeats_key() {
        columns.truncate(columns.rows() - 1);
    }
}

impl WriterSchema {
    #[inline]
    fn record<'a>(
        &'a self,
        body: &'a [u8],
        message: Option<&str>,
        names: &[Option<String>],
        scratch: &mut DecoderScratch,
    ) -> Result<Option<EncodedRecord<'a>>> {
        Ok(match self {
            WriterSchema::Json => scratch.json.open(body, names)?.map(EncodedRecord::Json),
            WriterSchema::Avro(reader) => reader.record(body)?.map(EncodedRecord::Avro),
            WriterSchema::Protobuf(reader) => {
                let (of, body) = reader.indexed_message(body, message)?;
                Some(EncodedRecord::Protobuf(reader, of, body))
            }
        })
    }
}

impl EncodedRecord<'_> {
    #[inline]
    fn fill(
        &self,
        row: &mut RowBuilder<'_>,
        scratch: &mut DecoderScratch,
    ) -> Result<(), RecordError> {
        match (self, &mut scratch.csv) {
            (EncodedRecord::Json(record), _) => record.fill(row),
            (EncodedRecord::Avro(record), _) => record.fill_whole(row),
            (EncodedRecord::Protobuf(reader, of, body), _) => reader.fill(*of, body, row),
            (EncodedRecord::Csv(text), Some(csv)) => csv.fill_message(text, row),
            (EncodedRecord::Bytes(bytes) | EncodedRecord::Csv(bytes), _) => {
                let at = row.names().iter().position(Option::is_some).unwrap_or(0);
                row.set(at, &Datum::Bytes((*bytes).into()))
            }
        }
    }
}

/// A record whose schema has no field for any column would be a row of NULLs.
pub(crate) fn no_column(schema: &str, fields: &[&str]) -> RecordError {
    let error =
        Error::user(SqlState::UNDEFINED_COLUMN, format!("{schema} has none of the columns"))
            .with_detail(format!("Its fields are: {}.", fields[..fields.len().min(20)].join(", ")));
    let is_event = ["before", "after", "op"].iter().all(|name| fields.contains(name));
    record_error(if is_event { error.with_hint("Use FORMAT DEBEZIUM.") } else { error })
}
