//! The message types of a schema, from `.proto` text (compiled by `protox`) or from descriptors.

use super::well_known::{self, WellKnownType};
use crate::SchemaSource;
use eddyline_types::{Error, Result, SqlState};
use prost::Message;
use protox::file::{File, FileResolver, GoogleFileResolver};
use protox::prost_reflect::prost_types::field_descriptor_proto::Label;
pub(super) use protox::prost_reflect::prost_types::field_descriptor_proto::Type as WireType;
use protox::prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FileDescriptorProto, FileDescriptorSet,
};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// Nesting of messages, in a schema and in data.
pub(super) const MAX_DEPTH: usize = 100;
/// The name under which the schema itself is compiled.
const ROOT_FILE: &str = "eddyline-root.proto";

/// All types of a schema.
#[derive(Debug, Default)]
pub struct ProtobufSchema {
    pub(super) messages: Vec<MessageType>,
    /// Labels by number.
    pub(super) enums: Vec<BTreeMap<i32, String>>,
    /// The top-level messages of the schema's own file, which Confluent's message indexes count.
    pub(super) roots: Vec<usize>,
}

#[derive(Debug)]
pub(super) struct MessageType {
    /// The fully qualified name.
    pub(super) name: String,
    pub(super) fields: Vec<ProtoField>,
    pub(super) nested: Vec<usize>,
    pub(super) is_map_entry: bool,
    pub(super) well_known: Option<WellKnownType>,
}

#[derive(Debug)]
pub(super) struct ProtoField {
    pub(super) number: u32,
    pub(super) name: String,
    pub(super) json_name: String,
    pub(super) kind: WireType,
    /// The position of its message or enum type, if that is known.
    pub(super) of: Option<usize>,
    pub(super) is_repeated: bool,
    pub(super) is_required: bool,
    /// A missing value is the type's zero, not NULL.
    pub(super) has_zero: bool,
    pub(super) oneof: Option<i32>,
    type_name: String,
}

fn wrong(why: impl std::fmt::Display) -> Error {
    Error::user(
        SqlState::INVALID_PARAMETER_VALUE,
        format!("the Protobuf schema is malformed: {why}"),
    )
}

/// The files of a descriptor set, of one descriptor, or of the Base64 of one, as Confluent's
/// clients register it.
fn descriptors(bytes: &[u8]) -> Option<Vec<FileDescriptorProto>> {
    let has_types =
        |file: &FileDescriptorProto| !file.message_type.is_empty() || !file.enum_type.is_empty();
    let single = |bytes: &[u8]| {
        FileDescriptorProto::decode(bytes).ok().filter(has_types).map(|file| vec![file])
    };
    let set = FileDescriptorSet::decode(bytes)
        .ok()
        .map(|set| set.file)
        .filter(|files| files.iter().any(has_types));
    set.or_else(|| single(bytes)).or_else(|| single(&crate::base64(str::from_utf8(bytes).ok()?)?))
}

/// Whether a schema is a descriptor, not text.
pub fn is_descriptor(bytes: &[u8]) -> bool {
    descriptors(bytes).is_some()
}

/// The compiler recurses, so the nesting is checked first.
fn parse_text(name: &str, text: &[u8]) -> Result<File, protox::Error> {
    let step = |depth: &mut usize, byte: &u8| {
        *depth = (*depth + usize::from(*byte == b'{')).saturating_sub(usize::from(*byte == b'}'));
        Some(*depth)
    };
    if text.iter().scan(0, step).any(|depth| depth > MAX_DEPTH) {
        return Err(protox::Error::new(format!("it is nested deeper than {MAX_DEPTH} levels")));
    }
    File::from_source(
        name,
        crate::json::text(text)
            .map_err(|_| protox::Error::new("it is neither a file descriptor nor text"))?,
    )
}

/// The files that `.proto` text imports, besides those that are built in.
pub fn imports(text: &[u8]) -> Result<Vec<String>> {
    let file = parse_text(ROOT_FILE, text).map_err(|error| wrong(format_args!("{error:?}")))?;
    Ok(file
        .file_descriptor_proto()
        .dependency
        .iter()
        .filter(|name| ProtoFiles::default().open_file(name).is_err())
        .cloned()
        .collect())
}

/// The files of a schema, and those that are built in.
#[derive(Clone, Default)]
struct ProtoFiles(BTreeMap<String, Vec<u8>>);

impl FileResolver for ProtoFiles {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        let built_in = well_known::FILES.iter().find(|(known, _)| *known == name);
        match (self.0.get(name), built_in) {
            (Some(bytes), _) => match descriptors(bytes).and_then(|mut files| files.pop()) {
                Some(file) => Ok(File::from_file_descriptor_proto(FileDescriptorProto {
                    name: Some(name.to_owned()),
                    ..file
                })),
                None => parse_text(name, bytes),
            },
            (None, Some((_, text))) => File::from_source(name, text),
            (None, None) => GoogleFileResolver::new().open_file(name),
        }
    }
}

impl ProtoFiles {
    /// The descriptors of a file; its own is the last.
    fn compile(&self, name: &str) -> Result<Vec<FileDescriptorProto>> {
        if let Some(files) = self.0.get(name).and_then(|bytes| descriptors(bytes)) {
            return Ok(files);
        }
        let mut compiler = protox::Compiler::with_file_resolver(self.clone());
        Ok(compiler
            .open_file(name)
            .map_err(|error| wrong(format_args!("{error:?}")))?
            .file_descriptor_set()
            .file)
    }
}

/// Registries leave the well-known types out of a schema's references.
static BUILT_IN: LazyLock<Vec<FileDescriptorProto>> = LazyLock::new(|| {
    let google = ["timestamp", "duration", "wrappers", "struct", "any", "empty", "field_mask"]
        .map(|name| format!("google/protobuf/{name}.proto"));
    let names = google.iter().map(String::as_str).chain(
        well_known::FILES.iter().map(|(name, _)| *name).filter(|name| name.contains("/type/")),
    );
    names.flat_map(|name| ProtoFiles::default().compile(name).unwrap_or_default()).collect()
});

impl ProtobufSchema {
    /// Reads `.proto` text, a `FileDescriptorSet` or a `FileDescriptorProto`.
    pub fn parse(source: &SchemaSource) -> Result<Self> {
        let files = ProtoFiles(
            source
                .references
                .iter()
                .cloned()
                .chain([(ROOT_FILE.to_owned(), source.bytes.clone())])
                .collect(),
        );
        let mut all = BUILT_IN.clone();
        for name in source.references.iter().map(|(name, _)| name.as_str()).chain([ROOT_FILE]) {
            all.extend(files.compile(name)?);
        }
        let (mut schema, mut names) = (ProtobufSchema::default(), BTreeMap::new());
        for file in &all {
            let prefix = if file.package().is_empty() {
                String::new()
            } else {
                format!(".{}", file.package())
            };
            schema.roots = schema.add(
                &prefix,
                &file.message_type,
                &file.enum_type,
                file.syntax() == "proto3",
                &mut names,
            );
        }
        for field in schema.messages.iter_mut().flat_map(|message| &mut message.fields) {
            field.of = names.get(&(field.kind == WireType::Enum, field.type_name.clone())).copied();
        }
        if schema.roots.is_empty() { Err(wrong("it has no message")) } else { Ok(schema) }
    }

    /// Returns the indexes of the messages. `names` maps full names to enums (`true`) and messages.
    fn add(
        &mut self,
        prefix: &str,
        messages: &[DescriptorProto],
        enums: &[EnumDescriptorProto],
        is_proto3: bool,
        names: &mut BTreeMap<(bool, String), usize>,
    ) -> Vec<usize> {
        for one in enums {
            names.insert((true, format!("{prefix}.{}", one.name())), self.enums.len());
            // The first alias wins.
            self.enums.push(
                one.value
                    .iter()
                    .rev()
                    .map(|value| (value.number(), value.name().to_owned()))
                    .collect(),
            );
        }
        let mut positions = Vec::new();
        for message in messages {
            let name = format!("{prefix}.{}", message.name());
            let nested =
                self.add(&name, &message.nested_type, &message.enum_type, is_proto3, names);
            let is_map_entry = message.options.as_ref().is_some_and(|options| options.map_entry());
            let fields = message.field.iter().map(|field| {
                let (kind, is_repeated) = (field.r#type(), field.label() == Label::Repeated);
                let is_scalar =
                    !is_repeated && !matches!(kind, WireType::Message | WireType::Group);
                ProtoField {
                    number: field.number().unsigned_abs(),
                    name: field.name().to_owned(),
                    json_name: field.json_name().to_owned(),
                    kind,
                    of: None,
                    is_repeated,
                    is_required: field.label() == Label::Required,
                    has_zero: is_scalar
                        && (is_map_entry || is_proto3 && field.oneof_index.is_none()),
                    oneof: field.oneof_index.filter(|_| !field.proto3_optional()),
                    type_name: field.type_name().to_owned(),
                }
            });
            let (own, well_known) = (name[1..].to_owned(), WellKnownType::of(&name[1..]));
            names.insert((false, name), self.messages.len());
            positions.push(self.messages.len());
            self.messages.push(MessageType {
                name: own,
                fields: fields.collect(),
                nested,
                is_map_entry,
                well_known,
            });
        }
        positions
    }

    /// The position of a message type; without a name, of the first one in the schema's own file.
    pub fn find(&self, name: Option<&str>) -> Result<usize> {
        let Some(name) = name.map(|name| name.trim_start_matches('.')) else {
            return Ok(self.roots[0]);
        };
        self.messages.iter().rposition(|message| message.name == name).ok_or_else(|| {
            let known: Vec<&str> =
                self.roots.iter().map(|at| self.messages[*at].name.as_str()).take(20).collect();
            Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("the Protobuf schema has no message \"{name}\""),
            )
            .with_hint(format!("It has {}.", known.join(", ")))
        })
    }

    /// Names and SQL types of the columns that hold a message.
    pub fn columns(&self, message: usize) -> Vec<(String, String)> {
        self.fields(message, 0)
    }

    fn fields(&self, message: usize, depth: usize) -> Vec<(String, String)> {
        let column = |field: &ProtoField| {
            let element = self
                .sql_type(field, depth)
                .map(|of| if field.is_repeated { of + "[]" } else { of });
            (field.name.clone(), element.unwrap_or_else(|| "JSONB".to_owned()))
        };
        self.messages[message].fields.iter().map(column).collect()
    }

    /// `None`: only JSONB holds its values.
    fn sql_type(&self, field: &ProtoField, depth: usize) -> Option<String> {
        use WireType as T;
        let name = match field.kind {
            T::Double => "DOUBLE PRECISION",
            T::Float => "REAL",
            T::Int32 | T::Sint32 | T::Sfixed32 => "INTEGER",
            T::Int64 | T::Sint64 | T::Sfixed64 | T::Uint32 | T::Fixed32 => "BIGINT",
            T::Uint64 | T::Fixed64 => "NUMERIC(20, 0)",
            T::Bool => "BOOLEAN",
            T::String | T::Enum => "VARCHAR",
            T::Bytes => "BYTEA",
            T::Message | T::Group => {
                let message = &self.messages[field.of?];
                match message.well_known {
                    Some(WellKnownType::Wrapper) => {
                        return self.sql_type(
                            message.fields.first().filter(|_| depth < MAX_DEPTH)?,
                            depth + 1,
                        );
                    }
                    Some(other) => other.sql_type(),
                    // The depth limit also terminates recursive messages.
                    None if message.is_map_entry || message.fields.is_empty() || depth >= 3 => {
                        return None;
                    }
                    None => {
                        let fields = self
                            .fields(field.of?, depth + 1)
                            .into_iter()
                            .map(|(name, of)| format!("{} {of}", crate::quoted(&name)));
                        return Some(format!("STRUCT<{} >", fields.collect::<Vec<_>>().join(", ")));
                    }
                }
            }
        };
        Some(name.to_owned())
    }
}

impl MessageType {
    /// The position of a field. Numbers mostly count from 1.
    #[inline]
    pub(super) fn field(&self, number: u32) -> Option<usize> {
        let guess = number as usize - 1;
        if self.fields.get(guess).is_some_and(|field| field.number == number) {
            return Some(guess);
        }
        self.fields.iter().position(|field| field.number == number)
    }
}
