//! FORMAT and ENCODE of connectors that read messages.

pub(crate) mod encodings;
pub(crate) mod feed;
pub(crate) mod in_flight;
pub(crate) mod rows;
pub(crate) mod schema_guids;
pub(crate) mod schema_registry;
pub(crate) mod sink_format;

use crate::ColumnDefaults;
use crate::access::{MAX_WHOLE_BYTES, too_large};
use crate::network::aws::glue::GlueVersions;
use crate::options::OptionReader;
use arrow::array::{BooleanArray, RecordBatch};
use eddyline_formats::decoder::{
    ChangeFormat, DecodeFailure, DecoderSettings, KeyFormat, MessageDecoder, MessageEncoding,
    SourceMessage,
};
use eddyline_formats::{RowBatchBuilder, SchemaSource};
use eddyline_protocol::{ConnectorSpec, RowAction};
use eddyline_types::{Error, Result, SqlState};
use encodings::SchemaOrigin;
use futures::future::BoxFuture;
use std::io::Read;
use std::path::Path;

/// Files that one `.proto` file may import, directly or not.
const MAX_IMPORTS: usize = 1000;

/// How messages are read.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MessageFormat {
    pub(crate) settings: DecoderSettings,
    pub(crate) schemas: SchemaOrigin,
    /// A key may be any bytes.
    has_raw_keys: bool,
}

impl MessageFormat {
    /// Reads and checks the clause; `filled`: how many columns the values of messages fill.
    pub(crate) fn parse(spec: &ConnectorSpec, filled: usize) -> Result<Self> {
        let refuse = |what: String, hint: &str| {
            Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, what).with_hint(hint))
        };
        let (format, name) = (ChangeFormat::of(&spec.format)?, spec.encode.to_uppercase());
        let mut options = OptionReader::new(&spec.encode_options);
        let (entry, encoding) =
            encodings::parse(spec, &mut options, "read", |encoding| encoding.read_messages)?;
        let schemas = SchemaOrigin::parse(spec, entry, &mut options)?;
        if encoding == MessageEncoding::Bytes && filled != 1 {
            return refuse(
                format!("ENCODE {name} fills one column, not {filled}"),
                "Give one column of type BYTEA or VARCHAR.",
            );
        }
        let mut settings = DecoderSettings {
            has_registry: schemas.registry.is_some() || schemas.glue.is_some(),
            ..DecoderSettings::new(format, encoding)
        };
        if format != ChangeFormat::Plain {
            let formats = [
                ("auto", KeyFormat::Auto),
                ("text", KeyFormat::Text),
                ("integer", KeyFormat::Integer),
            ];
            settings.key = options.choice("key.format", &formats)?.unwrap_or_default();
        }
        if format == ChangeFormat::Debezium {
            if !matches!(settings.encoding, MessageEncoding::Json(_))
                && schemas.kind != Some("AVRO")
            {
                return refuse(
                    format!("FORMAT DEBEZIUM cannot be read as ENCODE {name}"),
                    "Use ENCODE JSON or AVRO.",
                );
            }
            options
                .text("unavailable.value.placeholder")
                .into_iter()
                .for_each(|text| text.clone_into(&mut settings.placeholder));
        }
        encodings::finish(spec, options)?;
        let is_binary = |at: usize| {
            spec.columns
                .get(at)
                .is_some_and(|of| of.ty.data_type == arrow::datatypes::DataType::Binary)
        };
        let has_raw_keys =
            settings.key != KeyFormat::Auto || matches!(spec.key[..], [only] if is_binary(only));
        Ok(MessageFormat { settings, schemas, has_raw_keys })
    }

    /// A decoder into these columns.
    pub(crate) fn decoder(&self, columns: RowBatchBuilder) -> Result<RegistryDecoder> {
        let mut decoder = MessageDecoder::new(self.settings.clone(), columns);
        if let Some(schema) = self.schemas.read_location()? {
            decoder.set_schema(&schema)?;
        }
        Ok(RegistryDecoder {
            decoder,
            schemas: self.schemas.clone(),
            glue_versions: GlueVersions::default(),
            guids: Default::default(),
            has_raw_keys: self.has_raw_keys,
        })
    }
}

/// A decoder with the registry that its schemas come from.
pub(crate) struct RegistryDecoder {
    decoder: MessageDecoder,
    schemas: SchemaOrigin,
    glue_versions: GlueVersions,
    guids: schema_guids::SchemaGuids,
    has_raw_keys: bool,
}

impl RegistryDecoder {
    /// The rows so far.
    pub(crate) fn columns(&mut self) -> &mut RowBatchBuilder {
        &mut self.decoder.columns
    }

    /// Whether it is one of Confluent's kind.
    pub(crate) fn has_registry(&self) -> bool {
        self.schemas.registry.is_some()
    }

    /// Calls `decode` with a key and a value in Confluent's wire format with IDs, if they are in
    /// Glue's or have GUIDs.
    pub(crate) fn with_wire_format(
        &mut self,
        [key, value]: [Option<&[u8]>; 2],
        decode: impl FnOnce(&mut MessageDecoder, [Option<&[u8]>; 2]) -> Result<bool, DecodeFailure>,
    ) -> Result<bool, DecodeFailure> {
        let mut reframed = [None, None];
        if self.schemas.glue.is_some() {
            let lacks_header = || {
                Error::user(
                    SqlState::INVALID_TEXT,
                    "the message does not begin with the header of Glue's schema registry",
                )
            };
            reframed[0] = key.and_then(|key| self.glue_versions.reframe(key).ok()?);
            reframed[1] = value
                .map(|value| self.glue_versions.reframe(value)?.ok_or_else(lacks_header))
                .transpose()?;
        } else if self.has_registry() {
            reframed = [(key, self.has_raw_keys), (value, false)]
                .map(|(part, may_be_raw)| self.guids.reframe(part?, may_be_raw));
        }
        decode(
            &mut self.decoder,
            [reframed[0].as_deref().or(key), reframed[1].as_deref().or(value)],
        )
    }

    /// The inner error means that the schema does not exist.
    pub(crate) fn request_schema(
        &self,
        id: u32,
    ) -> BoxFuture<'static, Result<Result<SchemaSource>>> {
        let schemas = self.schemas.clone();
        let (version, guid) = (self.glue_versions.id(id), self.guids.guid(id));
        Box::pin(async move {
            match (schemas.registry, schemas.glue.zip(version)) {
                (Some(registry), _) => match guid {
                    Some(guid) => registry.schema_by_guid(&guid, schemas.kind).await,
                    None => registry.schema(id, schemas.kind).await,
                },
                (_, Some((glue, version))) => glue.schema(version).await,
                (None, None) => Ok(Err(Error::user(
                    SqlState::UNDEFINED_OBJECT,
                    format!("no registry has schema {id}"),
                ))),
            }
        })
    }

    pub(crate) fn load_schema(&mut self, id: u32, schema: Result<SchemaSource>) {
        self.decoder.load_schema(id, schema);
    }

    /// Drops a cached miss.
    pub(crate) fn forget(&mut self, id: u32) {
        self.decoder.forget(id);
        self.glue_versions.forget(id);
        self.guids.forget(id);
    }
}

impl SchemaOrigin {
    /// The schema of `schema.location`. Its files were authorized with the connector.
    pub(crate) fn read_location(&self) -> Result<Option<SchemaSource>> {
        self.kind
            .zip(self.location.as_ref())
            .map(|(kind, location)| read_schema(kind, location, &|_| Ok(())))
            .transpose()
    }
}

/// Reads a schema file and its imports. `allow` authorizes each file first.
pub(crate) fn read_schema(
    kind: &str,
    location: &str,
    allow: &dyn Fn(&Path) -> Result<()>,
) -> Result<SchemaSource> {
    let path = Path::new(location.strip_prefix("file://").unwrap_or(location));
    let mut room = MAX_WHOLE_BYTES;
    let mut read = |path: &Path| {
        allow(path)?;
        let mut bytes = Vec::new();
        let done =
            std::fs::File::open(path).and_then(|file| file.take(room + 1).read_to_end(&mut bytes));
        done.map_err(|e| {
            Error::user(
                SqlState::IO_ERROR,
                format!("the schema {} cannot be read: {e}", path.display()),
            )
        })?;
        room = room
            .checked_sub(bytes.len() as u64)
            .ok_or_else(|| too_large(format_args!("the schema {location}")))?;
        Ok::<_, Error>(bytes)
    };
    let mut source = SchemaSource::new(kind, read(path)?);
    // Errors quote the content, so only files with a schema extension are parsed as text.
    let is_named =
        |path: &Path, extension: &str| path.extension().is_some_and(|own| own == extension);
    let is_descriptor =
        kind == "PROTOBUF" && eddyline_formats::protobuf::is_descriptor(&source.bytes);
    if !is_descriptor && !is_named(path, if kind == "AVRO" { "avsc" } else { "proto" }) {
        return Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("{location} is not a schema file"),
        )
        .with_hint(
            "Name an .avsc file, a .proto file, or a descriptor from protoc --include_imports \
             --descriptor_set_out.",
        ));
    }
    let mut wanted = if kind == "PROTOBUF" && !is_descriptor {
        eddyline_formats::protobuf::imports(&source.bytes)?
    } else {
        Vec::new()
    };
    while let Some(name) = wanted.pop() {
        if source.references.len() < MAX_IMPORTS
            && is_named(Path::new(&name), "proto")
            && source.references.iter().all(|(n, _)| *n != name)
        {
            // An import is relative to the root of the schemas, which is this file's folder or one
            // above it.
            let found = path
                .ancestors()
                .skip(1)
                .map(|folder| folder.join(&name))
                .find(|file| file.is_file());
            let text = read(&found.unwrap_or_else(|| path.with_file_name(&name)))?;
            wanted.extend(eddyline_formats::protobuf::imports(&text)?);
            source.references.push((name, text));
        }
    }
    Ok(source)
}

/// The raw message or file record kept in an error record.
pub struct UndecodedRecord {
    /// The source position, as JSON.
    pub position: Option<String>,
    /// The bytes, possibly truncated.
    pub payload: Vec<u8>,
}

impl UndecodedRecord {
    /// Its bytes, if all were kept.
    pub(crate) fn whole(&self) -> Result<&[u8]> {
        if self.payload.len() >= crate::MAX_PAYLOAD_BYTES {
            return Err(Error::user(
                SqlState::LIMIT_EXCEEDED,
                "only the first bytes of the message were kept",
            ));
        }
        Ok(&self.payload)
    }
}

/// Decodes error records with the current columns. Returns the decoded rows, and the position
/// and error of each other record.
pub(crate) async fn replay(
    spec: &ConnectorSpec,
    defaults: &ColumnDefaults,
    records: &[UndecodedRecord],
) -> Result<(RecordBatch, Vec<(usize, Error)>)> {
    let format = MessageFormat::parse(spec, spec.columns.len())?;
    let (mut decoder, mut refused) =
        (format.decoder(RowBatchBuilder::of_source(spec, defaults, &[]))?, Vec::new());
    let mut origins = Vec::new();
    for (at, record) in records.iter().enumerate() {
        loop {
            let decoded = record.whole().map_err(DecodeFailure::from).and_then(|value| {
                decoder.with_wire_format([None, Some(value)], |decoder, [_, value]| {
                    decoder.decode(&SourceMessage { value, ..SourceMessage::default() })
                })
            });
            match decoded {
                Err(DecodeFailure::UnknownSchema(id)) => {
                    let schema = decoder.request_schema(id).await?;
                    decoder.load_schema(id, schema);
                }
                Err(DecodeFailure::Rejected((error, _))) => break refused.push((at, error)),
                Ok(_) => break origins.resize(decoder.columns().rows(), at),
            }
        }
    }
    let (rows, actions) = decoder.columns().finish_changes()?;
    let Some(actions) = actions else { return Ok((rows, refused)) };
    let is_insert: BooleanArray =
        actions.iter().map(|one| Some(*one == RowAction::Put.weight())).collect();
    let partial =
        || Error::unsupported("a delete, or an update without all its values, cannot be replayed");
    let others =
        origins.into_iter().zip(&is_insert).filter(|(_, is_insert)| *is_insert == Some(false));
    refused.extend(others.map(|(at, _)| (at, partial())));
    Ok((arrow::compute::filter_record_batch(&rows, &is_insert)?, refused))
}
