//! Iceberg's types: their JSON, and their Arrow and SQL equivalents.

use arrow::datatypes::{DataType, Field, FieldRef, Fields, Metadata, TimeUnit};
use eddyline_formats::convert::from_arrow::EXTENSION;
use eddyline_types::{Error, Result};
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;

/// The type of a field.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Value", into = "Value")]
pub enum IcebergType {
    Boolean,
    Int,
    Long,
    Float,
    Double,
    /// Precision and scale.
    Decimal(u8, i8),
    Date,
    Time,
    /// `true`: in UTC.
    Timestamp(TimeUnit, bool),
    String,
    Uuid,
    Fixed(i32),
    Binary,
    /// Always NULL.
    Unknown,
    /// Such as `variant`. Only reading its column fails.
    Unsupported(String),
    Struct(Vec<NestedField>),
    List(Box<[NestedField; 1]>),
    Map(Box<[NestedField; 2]>),
}

/// A column, or a part of a nested type.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct NestedField {
    pub id: i32,
    pub name: String,
    pub required: bool,
    #[serde(rename = "type")]
    pub of: IcebergType,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub doc: Option<String>,
    /// Its value in files that lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub initial_default: Option<Value>,
    /// What a writer without a value stores.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_default: Option<Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(crate) struct IcebergSchema {
    pub schema_id: i32,
    pub identifier_field_ids: Option<Vec<i32>>,
    pub fields: Vec<NestedField>,
}

impl IcebergSchema {
    pub fn to_json(&self) -> Value {
        let key = self.identifier_field_ids.as_deref().unwrap_or_default();
        json!({"type": "struct", "schema-id": self.schema_id, "identifier-field-ids": key, "fields": self.fields})
    }
}

/// With their names in Iceberg and in SQL.
static PRIMITIVES: [(IcebergType, &str, &str); 15] = [
    (IcebergType::Boolean, "boolean", "boolean"),
    (IcebergType::Int, "int", "integer"),
    (IcebergType::Long, "long", "bigint"),
    (IcebergType::Float, "float", "real"),
    (IcebergType::Double, "double", "double precision"),
    (IcebergType::Date, "date", "date"),
    (IcebergType::Time, "time", "time"),
    (IcebergType::Timestamp(TimeUnit::Microsecond, false), "timestamp", "timestamp"),
    (IcebergType::Timestamp(TimeUnit::Microsecond, true), "timestamptz", "timestamptz"),
    (IcebergType::Timestamp(TimeUnit::Nanosecond, false), "timestamp_ns", "timestamp"),
    (IcebergType::Timestamp(TimeUnit::Nanosecond, true), "timestamptz_ns", "timestamptz"),
    (IcebergType::String, "string", "text"),
    (IcebergType::Uuid, "uuid", "uuid"),
    (IcebergType::Binary, "binary", "bytea"),
    (IcebergType::Unknown, "unknown", "text"),
];

const MAX_FIXED_BYTES: i32 = 1 << 16;

fn primitive(name: &str) -> Option<IcebergType> {
    if let Some(arguments) = name.strip_prefix("decimal(") {
        let (precision, scale) = arguments.strip_suffix(')')?.split_once(',')?;
        let precision = precision.trim().parse().ok().filter(|digits| (1..=38).contains(digits))?;
        return Some(IcebergType::Decimal(
            precision,
            scale.trim().parse().ok().filter(|scale| (0..=precision as i8).contains(scale))?,
        ));
    }
    if let Some(length) = name.strip_prefix("fixed[") {
        return length
            .strip_suffix(']')?
            .trim()
            .parse()
            .ok()
            .filter(|bytes| (1..=MAX_FIXED_BYTES).contains(bytes))
            .map(IcebergType::Fixed);
    }
    PRIMITIVES.iter().find(|(_, known, _)| *known == name).map(|(of, ..)| of.clone())
}

impl TryFrom<Value> for IcebergType {
    type Error = serde_json::Error;

    fn try_from(json: Value) -> serde_json::Result<Self> {
        let part = |name: &str| -> serde_json::Result<NestedField> {
            let field = NestedField::optional(
                i32::deserialize(&json[format!("{name}-id")])?,
                name,
                json[name].clone().try_into()?,
            );
            Ok(NestedField {
                required: name == "key" || json[format!("{name}-required")] == true,
                ..field
            })
        };
        Ok(match json["type"].as_str() {
            Some("struct") => Self::Struct(Vec::deserialize(&json["fields"])?),
            Some("list") => Self::List(Box::new([part("element")?])),
            Some("map") => Self::Map(Box::new([part("key")?, part("value")?])),
            _ => String::deserialize(&json)
                .map(|name| primitive(&name.to_lowercase()).unwrap_or(Self::Unsupported(name)))?,
        })
    }
}

impl From<IcebergType> for Value {
    fn from(of: IcebergType) -> Value {
        match (&of, of.children()) {
            (IcebergType::Struct(_), fields) => json!({"type": "struct", "fields": fields}),
            (_, [item]) => {
                json!({"type": "list", "element-id": item.id, "element": item.of, "element-required": item.required})
            }
            (_, [key, value]) => {
                json!({"type": "map", "key-id": key.id, "key": key.of, "value-id": value.id, "value": value.of, "value-required": value.required})
            }
            _ => of.to_string().into(),
        }
    }
}

impl std::fmt::Display for IcebergType {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Decimal(precision, scale) => write!(f, "decimal({precision}, {scale})"),
            Self::Fixed(bytes) => write!(f, "fixed[{bytes}]"),
            Self::Unsupported(name) => f.write_str(name),
            Self::Struct(_) => f.write_str("struct"),
            Self::List(_) => f.write_str("list"),
            Self::Map(_) => f.write_str("map"),
            _ => f.write_str(
                PRIMITIVES.iter().find(|(of, ..)| of == self).map_or("", |(_, name, _)| name),
            ),
        }
    }
}

impl IcebergType {
    /// The fields of a struct, the element of a list, or the key and value of a map.
    pub fn children(&self) -> &[NestedField] {
        match self {
            Self::Struct(fields) => fields,
            Self::List(item) => &item[..],
            Self::Map(pair) => &pair[..],
            _ => &[],
        }
    }

    pub(crate) fn children_mut(&mut self) -> &mut [NestedField] {
        match self {
            Self::Struct(fields) => fields,
            Self::List(item) => &mut item[..],
            Self::Map(pair) => &mut pair[..],
            _ => &mut [],
        }
    }

    /// Whether the specification lets a column change from this type to the other.
    pub(crate) fn widens_to(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Decimal(precision, scale), Self::Decimal(wider, same)) => {
                precision < wider && scale == same
            }
            pair => matches!(pair, (Self::Int, Self::Long) | (Self::Float, Self::Double)),
        }
    }

    /// The SQL type that it is read as; `None` if it cannot be read.
    pub fn sql_name(&self) -> Option<String> {
        let parts: Vec<String> =
            self.children().iter().map(|field| field.of.sql_name()).collect::<Option<_>>()?;
        Some(match self {
            Self::Decimal(precision, scale) => format!("numeric({precision},{scale})"),
            Self::Fixed(_) => "bytea".into(),
            Self::Struct(fields) if !fields.is_empty() => {
                let fields = fields
                    .iter()
                    .zip(parts)
                    .map(|(field, of)| format!("{} {of}", eddyline_formats::quoted(&field.name)));
                format!("STRUCT<{} >", Vec::from_iter(fields).join(", "))
            }
            Self::List(item) if !matches!(item[0].of, Self::List(_)) => format!("{}[]", parts[0]),
            Self::Map(pair) if matches!(pair[0].of, Self::String | Self::Int | Self::Long) => {
                format!("MAP({})", parts.join(", "))
            }
            Self::Struct(_) | Self::List(_) | Self::Map(_) => "jsonb".into(),
            _ => PRIMITIVES.iter().find(|(of, ..)| of == self)?.2.into(),
        })
    }

    pub(crate) fn to_arrow(&self) -> Result<DataType> {
        Ok(match self {
            Self::Boolean => DataType::Boolean,
            Self::Int => DataType::Int32,
            Self::Long => DataType::Int64,
            Self::Float => DataType::Float32,
            Self::Double => DataType::Float64,
            Self::Decimal(precision, scale) => DataType::Decimal128(*precision, *scale),
            Self::Date => DataType::Date32,
            Self::Time => DataType::Time64(TimeUnit::Microsecond),
            Self::Timestamp(unit, is_utc) => {
                DataType::Timestamp(*unit, is_utc.then(|| "UTC".into()))
            }
            Self::String => DataType::Utf8,
            Self::Uuid => DataType::FixedSizeBinary(16),
            Self::Fixed(bytes) => DataType::FixedSizeBinary(*bytes),
            Self::Binary => DataType::Binary,
            Self::Unknown => DataType::Null,
            Self::Unsupported(name) => {
                return Err(Error::unsupported(format!(
                    "the Iceberg type {name} is not supported"
                )));
            }
            Self::Struct(fields) => DataType::Struct(arrow_fields(fields)?),
            Self::List(item) => DataType::List(item[0].to_arrow()?),
            Self::Map(pair) => DataType::Map(
                Arc::new(Field::new_struct("key_value", arrow_fields(&pair[..])?, false)),
                false,
            ),
        })
    }
}

impl NestedField {
    pub(crate) fn optional(id: i32, name: &str, of: IcebergType) -> Self {
        NestedField {
            id,
            name: name.to_owned(),
            required: false,
            of,
            doc: None,
            initial_default: None,
            write_default: None,
        }
    }

    /// The field with NULL allowed everywhere but in map keys, as readers take it.
    pub(crate) fn relaxed(&self) -> Self {
        let mut field = NestedField { required: false, ..self.clone() };
        field.of.children_mut().iter_mut().for_each(|part| *part = part.relaxed());
        if let IcebergType::Map(pair) = &mut field.of {
            pair[0].required = true;
        }
        field
    }

    pub(crate) fn to_arrow(&self) -> Result<FieldRef> {
        let of = self.of.to_arrow().map_err(|error| self.blame(error))?;
        let uuid =
            (self.of == IcebergType::Uuid).then(|| (EXTENSION.to_owned(), "arrow.uuid".to_owned()));
        let metadata =
            uuid.into_iter().chain([(PARQUET_FIELD_ID_META_KEY.to_owned(), self.id.to_string())]);
        Ok(Arc::new(
            Field::new(&self.name, of, !self.required)
                .with_metadata(metadata.collect::<Metadata>()),
        ))
    }

    pub(crate) fn blame(&self, error: Error) -> Error {
        error.context(format_args!("column \"{}\"", self.name))
    }
}

pub(crate) fn arrow_fields(fields: &[NestedField]) -> Result<Fields> {
    fields.iter().map(NestedField::to_arrow).collect()
}

/// Finds a field at any depth.
pub(crate) fn field_by_id(fields: &[NestedField], id: i32) -> Option<&NestedField> {
    fields.iter().find_map(|field| {
        if field.id == id { Some(field) } else { field_by_id(field.of.children(), id) }
    })
}

/// The column that contains a field, with nothing else in the structs around it.
pub(crate) fn path_to(fields: &[NestedField], id: i32) -> Option<NestedField> {
    fields.iter().find_map(|field| match &field.of {
        _ if field.id == id => Some(field.clone()),
        IcebergType::Struct(parts) => Some(NestedField {
            of: IcebergType::Struct(vec![path_to(parts, id)?]),
            ..field.clone()
        }),
        _ => None,
    })
}

/// The position of the field with a name: exactly, else in another case.
pub(crate) fn position_by_name(fields: &[NestedField], name: &str) -> Option<usize> {
    let folded =
        || fields.iter().position(|field| field.name.to_lowercase() == name.to_lowercase());
    fields.iter().position(|field| field.name == name).or_else(folded)
}

/// The columns of a position delete file.
pub(crate) fn position_delete_fields() -> [NestedField; 2] {
    [(i32::MAX - 101, "file_path", IcebergType::String), (i32::MAX - 102, "pos", IcebergType::Long)]
        .map(|(id, name, of)| NestedField { required: true, ..NestedField::optional(id, name, of) })
}

/// The row lineage of format 3, which a rewritten file stores.
pub(crate) fn lineage_fields() -> [NestedField; 2] {
    [(ROW_ID, "_row_id"), (LAST_UPDATED, "_last_updated_sequence_number")]
        .map(|(id, name)| NestedField::optional(id, name, IcebergType::Long))
}

pub(crate) const ROW_ID: i32 = i32::MAX - 107;
pub(crate) const LAST_UPDATED: i32 = i32::MAX - 108;
