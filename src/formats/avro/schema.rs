//! Avro schemas.
//!
//! The parser is our own because libraries drop the attributes that identify Debezium's time and
//! decimal types.

use crate::SchemaSource;
use crate::logical::LogicalAnnotation;
use eddyline_types::{Error, Result, SqlState};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum nesting of a schema or value.
pub(super) const MAX_DEPTH: usize = 100;

/// A schema.
#[derive(Clone, Debug)]
pub struct AvroSchema {
    pub(super) records: Vec<RecordType>,
    pub(super) root: AvroType,
}

#[derive(Clone, Debug, Default)]
pub(super) struct RecordType {
    pub(super) name: String,
    pub(super) fields: Vec<AvroField>,
}

#[derive(Clone, Debug)]
pub(super) struct AvroField {
    pub(super) name: String,
    pub(super) aliases: Vec<String>,
    pub(super) of: AvroType,
    /// As JSON.
    pub(super) default: Option<String>,
}

/// A physical type and its logical type.
#[derive(Clone, Debug)]
pub(super) struct AvroType {
    pub(super) kind: AvroKind,
    pub(super) logical: LogicalAnnotation,
}

#[derive(Clone, Debug)]
pub(super) enum AvroKind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    Text,
    Fixed(Arc<str>, usize),
    Enum(Arc<str>, Arc<[String]>),
    Array(Box<AvroType>),
    Map(Box<AvroType>),
    Union(Vec<AvroType>),
    /// An index into the schema's records, which allows recursive types.
    Record(usize),
}

const PRIMITIVES: [(&str, AvroKind); 8] = [
    ("null", AvroKind::Null),
    ("boolean", AvroKind::Boolean),
    ("int", AvroKind::Int),
    ("long", AvroKind::Long),
    ("float", AvroKind::Float),
    ("double", AvroKind::Double),
    ("bytes", AvroKind::Bytes),
    ("string", AvroKind::Text),
];

fn wrong(what: impl std::fmt::Display) -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, format!("the Avro schema is malformed: {what}"))
}

impl AvroType {
    /// The types that a value can have.
    pub(super) fn branches(&self) -> &[AvroType] {
        if let AvroKind::Union(branches) = &self.kind {
            branches
        } else {
            std::slice::from_ref(self)
        }
    }

    /// The only non-null branch.
    pub(super) fn only_branch(&self) -> Option<&AvroType> {
        let mut others =
            self.branches().iter().filter(|branch| !matches!(branch.kind, AvroKind::Null));
        others.next().filter(|_| others.next().is_none())
    }

    /// The branches that are records.
    pub(super) fn records(&self) -> impl Iterator<Item = usize> {
        self.branches().iter().filter_map(|branch| {
            if let AvroKind::Record(at) = branch.kind { Some(at) } else { None }
        })
    }
}

impl AvroSchema {
    /// Reads the JSON of a schema and of those that it refers to.
    pub fn parse(source: &SchemaSource) -> Result<Self> {
        let mut parser = AvroSchemaParser::default();
        for (_, text) in &source.references {
            parser.text(text)?;
        }
        let root = parser.text(&source.bytes)?;
        Ok(AvroSchema { records: parser.records, root })
    }

    /// The CRC-64-AVRO of its parsing canonical form, by which single-object messages name it.
    pub(super) fn fingerprint(&self) -> u64 {
        const EMPTY: u64 = 0xc15d_213a_a4d7_a795;
        let shift = |crc: u64, _| (crc >> 1) ^ (EMPTY & (crc & 1).wrapping_neg());
        self.canonical(&self.root, &mut Vec::new())
            .bytes()
            .fold(EMPTY, |crc, byte| (0..8).fold(crc ^ u64::from(byte), shift))
    }

    fn canonical(&self, of: &AvroType, seen: &mut Vec<String>) -> String {
        let name: &str = match &of.kind {
            AvroKind::Array(item) => {
                return format!(r#"{{"type":"array","items":{}}}"#, self.canonical(item, seen));
            }
            AvroKind::Map(value) => {
                return format!(r#"{{"type":"map","values":{}}}"#, self.canonical(value, seen));
            }
            AvroKind::Union(all) => {
                return format!(
                    "[{}]",
                    all.iter().map(|one| self.canonical(one, seen)).collect::<Vec<_>>().join(",")
                );
            }
            AvroKind::Fixed(name, _) | AvroKind::Enum(name, _) => name,
            AvroKind::Record(at) => &self.records[*at].name,
            primitive => {
                let is_it = |(_, kind): &&(&str, AvroKind)| {
                    std::mem::discriminant(kind) == std::mem::discriminant(primitive)
                };
                return format!(
                    "\"{}\"",
                    PRIMITIVES.iter().find(is_it).map_or("", |(name, _)| name)
                );
            }
        };
        if seen.iter().any(|known| known == name) {
            return format!("\"{name}\"");
        }
        seen.push(name.to_owned());
        let rest = match &of.kind {
            AvroKind::Fixed(_, size) => format!(r#""fixed","size":{size}"#),
            AvroKind::Enum(_, symbols) => {
                format!(r#""enum","symbols":{}"#, Value::from(symbols.to_vec()))
            }
            _ => {
                let fields = of.records().flat_map(|at| &self.records[at].fields);
                let fields: Vec<String> = fields
                    .map(|f| {
                        format!(r#"{{"name":"{}","type":{}}}"#, f.name, self.canonical(&f.of, seen))
                    })
                    .collect();
                format!(r#""record","fields":[{}]"#, fields.join(","))
            }
        };
        format!(r#"{{"name":"{name}","type":{rest}}}"#)
    }
}

#[derive(Default)]
struct AvroSchemaParser {
    records: Vec<RecordType>,
    named: BTreeMap<String, AvroType>,
}

impl AvroSchemaParser {
    fn text(&mut self, text: &[u8]) -> Result<AvroType> {
        // A primitive type may stand alone.
        let alone = || {
            text.iter()
                .all(u8::is_ascii_alphanumeric)
                .then(|| Value::from(String::from_utf8_lossy(text)))
        };
        // The JSON parser limits the nesting.
        self.read(
            &serde_json::from_slice(text).or_else(|error| alone().ok_or_else(|| wrong(error)))?,
            "",
        )
    }

    fn read(&mut self, value: &Value, space: &str) -> Result<AvroType> {
        match value {
            Value::String(name) => self.by_name(name, space),
            Value::Array(parts) => {
                let parts: Vec<AvroType> =
                    parts.iter().map(|part| self.read(part, space)).collect::<Result<_>>()?;
                if parts.iter().any(|part| matches!(part.kind, AvroKind::Union(_))) {
                    return Err(wrong("a union holds a union"));
                }
                Ok(AvroType { kind: AvroKind::Union(parts), logical: LogicalAnnotation::Plain })
            }
            Value::Object(attributes) => {
                match attributes.get("type").ok_or_else(|| wrong("a type is missing"))? {
                    Value::String(kind) => self.complex(kind, attributes, space),
                    other => self.read(other, space),
                }
            }
            other => Err(wrong(format!("{other} is no type"))),
        }
    }

    fn complex(
        &mut self,
        kind: &str,
        attributes: &Map<String, Value>,
        space: &str,
    ) -> Result<AvroType> {
        let text = |name: &str| attributes.get(name).and_then(Value::as_str);
        let own_space = text("name")
            .and_then(|name| Some(name.rsplit_once('.')?.0))
            .or_else(|| text("namespace"))
            .unwrap_or(space);
        let name = || {
            text("name")
                .map(|name| full_name(name, own_space))
                .ok_or_else(|| wrong(format!("a type {kind} has no name")))
        };
        let part = |name: &str| {
            attributes
                .get(name)
                .ok_or_else(|| wrong(format!("\"{name}\" of a type {kind} is missing")))
        };
        let typed = |kind: AvroKind| AvroType { kind, logical: logical(attributes) };
        let named = match kind {
            "array" => {
                return Ok(typed(AvroKind::Array(Box::new(self.read(part("items")?, space)?))));
            }
            "map" => return Ok(typed(AvroKind::Map(Box::new(self.read(part("values")?, space)?)))),
            "enum" => typed(AvroKind::Enum(name()?.into(), strings(part("symbols")?).into())),
            "fixed" => {
                let size = part("size")?
                    .as_u64()
                    .and_then(|size| usize::try_from(size).ok())
                    .ok_or_else(|| wrong("a size is not a number"))?;
                typed(AvroKind::Fixed(name()?.into(), size))
            }
            "record" | "error" => {
                self.records.push(RecordType { name: name()?, fields: Vec::new() });
                typed(AvroKind::Record(self.records.len() - 1))
            }
            other => {
                let known = self.by_name(other, space)?;
                return Ok(if logical(attributes) == LogicalAnnotation::Plain {
                    known
                } else {
                    typed(known.kind)
                });
            }
        };
        self.named.insert(name()?, named.clone());
        if let AvroKind::Record(at) = named.kind {
            let fields =
                part("fields")?.as_array().ok_or_else(|| wrong("the fields are not an array"))?;
            self.records[at].fields =
                fields.iter().map(|field| self.field(field, own_space)).collect::<Result<_>>()?;
        }
        Ok(named)
    }

    fn field(&mut self, field: &Value, space: &str) -> Result<AvroField> {
        let name = field["name"].as_str().ok_or_else(|| wrong("a field has no name"))?;
        let of = self.read(
            field.get("type").ok_or_else(|| wrong(format!("field \"{name}\" has no type")))?,
            space,
        )?;
        Ok(AvroField {
            name: name.to_owned(),
            aliases: strings(&field["aliases"]),
            of,
            default: field.get("default").map(Value::to_string),
        })
    }

    fn by_name(&self, name: &str, space: &str) -> Result<AvroType> {
        if let Some((_, kind)) = PRIMITIVES.iter().find(|(known, _)| *known == name) {
            return Ok(AvroType { kind: kind.clone(), logical: LogicalAnnotation::Plain });
        }
        let known = self.named.get(&full_name(name, space)).or_else(|| self.named.get(name));
        known.cloned().ok_or_else(|| wrong(format!("type \"{name}\" is not defined")))
    }
}

fn strings(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn full_name(name: &str, space: &str) -> String {
    if name.contains('.') || space.is_empty() { name.to_owned() } else { format!("{space}.{name}") }
}

/// The logical type from a Kafka Connect name or Avro's `logicalType`.
fn logical(attributes: &Map<String, Value>) -> LogicalAnnotation {
    let text = |name: &str| attributes.get(name).and_then(Value::as_str).unwrap_or_default();
    let number = |name: &str, parameter: &str| {
        let connect = || attributes.get("connect.parameters")?[parameter].as_str()?.parse().ok();
        attributes
            .get(name)
            .and_then(Value::as_i64)
            .or_else(connect)
            .and_then(|number| i32::try_from(number).ok())
            .unwrap_or(0)
    };
    let decimal = LogicalAnnotation::Decimal {
        precision: number("precision", "connect.decimal.precision").unsigned_abs(),
        scale: number("scale", "scale"),
    };
    match LogicalAnnotation::of_connect(text("connect.name"), decimal) {
        LogicalAnnotation::Plain if matches!(text("connect.type"), "int8" | "int16") => {
            LogicalAnnotation::SmallInt
        }
        LogicalAnnotation::Plain => LogicalAnnotation::of_avro(text("logicalType"), decimal),
        known => known,
    }
}
