//! FORMAT and ENCODE of sinks that write messages.
//!
//! A subject's newest schema is used if it can hold the sink's columns. Otherwise one is derived
//! from them and registered.

use crate::messages::encodings::{self, SchemaOrigin};
use crate::options::OptionReader;
use arrow::datatypes::Fields;
use eddyline_formats::SchemaSource;
use eddyline_formats::avro::{AvroSchema, envelope_schema, record_schema};
use eddyline_formats::decoder::ChangeFormat;
use eddyline_formats::message::{MessageEncoder, RowEncoder, schema_prefix};
use eddyline_formats::protobuf::{ProtobufSchema, message_schema};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::catalog::schema_of;
use eddyline_types::{Error, Result, SqlState};

/// How messages are written.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SinkFormat {
    pub(crate) format: ChangeFormat,
    pub(crate) schemas: SchemaOrigin,
    /// The Protobuf type of values.
    message: Option<String>,
    auto_register: bool,
    fields: Fields,
}

/// The key or the value of messages.
struct MessagePart<'a> {
    subject: String,
    /// The name of a derived schema.
    name: &'a str,
    fields: &'a Fields,
    message: Option<&'a str>,
    is_event: bool,
}

impl SinkFormat {
    /// Reads and checks the clause. Without ENCODE it is JSON.
    pub(crate) fn parse(spec: &ConnectorSpec) -> Result<Self> {
        let spec = &ConnectorSpec {
            encode: if spec.encode.is_empty() { "json".to_owned() } else { spec.encode.clone() },
            ..spec.clone()
        };
        let format = ChangeFormat::of(&spec.format)?;
        let mut options = OptionReader::new(&spec.encode_options);
        options.text("force_append_only");
        let (entry, message) =
            encodings::parse(spec, &mut options, "write", |encoding| encoding.write_messages)?;
        let (schemas, auto_register) = match entry.schema_kind {
            Some(_) => (
                SchemaOrigin::parse(spec, entry, &mut options)?,
                options.flag("auto.register.schemas", true)?,
            ),
            None => (SchemaOrigin::default(), false),
        };
        encodings::finish(spec, options)?;
        if format == ChangeFormat::Debezium && schemas.kind == Some("PROTOBUF") {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "FORMAT DEBEZIUM cannot be written as ENCODE PROTOBUF",
            )
            .with_hint("Use ENCODE JSON or AVRO."));
        }
        Ok(SinkFormat {
            format,
            schemas,
            message,
            auto_register,
            fields: schema_of(&spec.columns).fields().clone(),
        })
    }

    /// For a broker whose messages have no key.
    pub(crate) fn parse_keyless(spec: &ConnectorSpec) -> Result<Self> {
        let message = format!(
            "connector \"{}\" cannot write FORMAT UPSERT: its messages have no key",
            spec.connector
        );
        let refusal = crate::options::refused(message)
            .with_hint("Use FORMAT PLAIN for new rows, or DEBEZIUM for changes.");
        Some(Self::parse(spec)?)
            .filter(|parsed| parsed.format != ChangeFormat::Upsert)
            .ok_or(refusal)
    }

    /// The encoder for a topic. Registers the schemas that are missing.
    pub(crate) async fn encoder(
        &self,
        topic: &str,
        key_columns: &[usize],
        sink: &str,
    ) -> Result<MessageEncoder> {
        let key_fields: Fields = key_columns.iter().map(|at| self.fields[*at].clone()).collect();
        let (message, is_event) = (self.message.as_deref(), self.format == ChangeFormat::Debezium);
        let value = self
            .part(MessagePart {
                subject: format!("{topic}-value"),
                name: "Value",
                fields: &self.fields,
                message,
                is_event,
            })
            .await?;
        // Without a registry a key has no schema.
        let key = match key_columns.is_empty() || self.schemas.registry.is_none() {
            true => RowEncoder::Json,
            false => {
                self.part(MessagePart {
                    subject: format!("{topic}-key"),
                    name: "Key",
                    fields: &key_fields,
                    message: None,
                    is_event: false,
                })
                .await?
            }
        };
        Ok(MessageEncoder {
            format: self.format,
            value,
            key,
            key_columns: key_columns.to_vec(),
            sink: sink.to_owned(),
        })
    }

    /// The encoder of keys for one schema of the registry. Fails if that cannot hold them.
    pub(crate) fn key_encoder(
        &self,
        key_columns: &[usize],
        schema: &SchemaSource,
        id: u32,
    ) -> Result<RowEncoder> {
        let fields: &Fields = &key_columns.iter().map(|at| self.fields[*at].clone()).collect();
        let subject = String::new();
        MessagePart { subject, name: "Key", fields, message: None, is_event: false }
            .encoder(schema, Some(id))
    }

    async fn part(&self, part: MessagePart<'_>) -> Result<RowEncoder> {
        if let Some(glue) = &self.schemas.glue {
            let (header, schema) = glue.latest().await?;
            return part.avro_encoder(&schema, header);
        }
        let (Some(kind), Some(registry)) = (self.schemas.kind, &self.schemas.registry) else {
            return self
                .schemas
                .read_location()?
                .map_or(Ok(RowEncoder::Json), |schema| part.encoder(&schema, None));
        };
        let latest = registry
            .latest(&part.subject, Some(kind))
            .await?
            .map(|(id, schema)| part.encoder(&schema, Some(id)));
        match latest {
            Some(Ok(encoder)) => return Ok(encoder),
            Some(Err(error)) if !self.auto_register => return Err(error),
            None if !self.auto_register => {
                return Err(Error::user(
                    SqlState::UNDEFINED_OBJECT,
                    format!("the schema registry has no subject \"{}\"", part.subject),
                ));
            }
            Some(Err(_)) | None => {}
        }
        let text = match kind {
            "AVRO" if part.is_event => envelope_schema(part.fields)?.to_string(),
            "AVRO" => record_schema(part.name, part.fields)?.to_string(),
            _ => message_schema(part.message.unwrap_or(part.name), part.fields)?,
        };
        let schema = SchemaSource::new(kind, text.as_str());
        part.encoder(&schema, None)?;
        part.encoder(&schema, Some(registry.register(&part.subject, kind, &text).await?))
    }
}

impl MessagePart<'_> {
    fn columns(&self) -> Vec<&str> {
        self.fields.iter().map(|field| field.name().as_str()).collect()
    }

    fn avro_encoder(&self, source: &SchemaSource, prefix: Vec<u8>) -> Result<RowEncoder> {
        let schema = AvroSchema::parse(source)?;
        schema
            .check_fields(&self.columns(), self.is_event)
            .map(|()| RowEncoder::Avro(schema, prefix))
    }

    fn encoder(&self, source: &SchemaSource, id: Option<u32>) -> Result<RowEncoder> {
        let mut prefix = id.map(schema_prefix).unwrap_or_default();
        if source.kind != "PROTOBUF" {
            return self.avro_encoder(source, prefix);
        }
        let schema = ProtobufSchema::parse(source)?;
        let message = schema.find(self.message)?;
        schema.check_fields(message, &self.columns())?;
        if id.is_some() {
            prefix.extend(schema.indexes(message)?);
        }
        Ok(RowEncoder::Protobuf(schema, message, prefix))
    }
}

/// Calls `add` with the row and the value of each change's message, and returns the rows that it or
/// the encoder rejects. The value of a tombstone is empty. A change event needs none.
pub(crate) fn encode_values(
    encoder: &MessageEncoder,
    changes: &crate::SinkChanges,
    add: &mut dyn FnMut(usize, &[u8]) -> Result<()>,
) -> Result<Vec<(usize, Error)>> {
    let mut rejected = Vec::new();
    let unfit = encoder.each(
        &changes.kinds,
        &changes.rows,
        eddyline_env::clock::unix_millis(),
        |message| {
            if message.value.is_some() || encoder.format == ChangeFormat::Upsert {
                rejected.extend(
                    add(message.row, message.value.unwrap_or_default())
                        .err()
                        .map(|error| (message.row, error)),
                );
            }
            Ok(())
        },
    )?;
    rejected.extend(unfit);
    Ok(rejected)
}

/// Each row of key columns as a JSON object.
pub(crate) fn json_keys(keys: &arrow::array::RecordBatch) -> Result<Vec<String>> {
    let trimmed = eddyline_formats::message::with_trimmed_numbers(keys)?;
    let rows = eddyline_formats::json_rows::JsonRows::new(&trimmed);
    let text = |row: usize| {
        let mut json = Vec::new();
        rows.write_object(row, &mut json);
        String::from_utf8_lossy(&json).into_owned()
    };
    Ok((0..keys.num_rows()).map(text).collect())
}

/// Rejects a message above a limit.
pub(crate) fn check_size(bytes: usize, limit: usize) -> Result<()> {
    let error = || {
        Error::user(
            SqlState::LIMIT_EXCEEDED,
            format!("the message has {bytes} bytes, but the limit is {limit}"),
        )
    };
    if bytes > limit { Err(error()) } else { Ok(()) }
}
