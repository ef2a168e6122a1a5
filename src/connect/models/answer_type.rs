//! The result type of a chat call as a strict JSON schema, and the check of an answer against it.
//!
//! Not every server enforces the schema, and the conversion of sources is lenient, so the check
//! comes first.

use arrow::array::ArrayRef;
use eddyline_formats::convert::{Datum, DatumColumn};
use eddyline_protocol::ColumnDef;
use eddyline_types::{Error, Result, SqlState, SqlType};
use serde_json::json;

/// The root of a strict schema must be an object. Any other type is its only field, with this name.
const WRAPPER: &str = "value";

/// The JSON values of a SQL type.
enum AnswerShape {
    Boolean,
    Integer,
    Number,
    /// With the `format` of JSON Schema, if any.
    Text(Option<&'static str>),
    Label(Vec<String>),
    Array(Box<AnswerShape>),
    /// Its fields may be null, so that a model need not invent what the prompt lacks.
    Record(Vec<(String, AnswerShape)>),
    /// See [`WRAPPER`].
    Wrapped(Box<AnswerShape>),
}

fn mismatch(message: String) -> Error {
    Error::user(SqlState::DATA_EXCEPTION, message)
}

/// Written as text, because a model generates the fields in the order of the schema and
/// `serde_json` would sort them.
fn object_schema(fields: &[(&str, String)]) -> String {
    let properties =
        Vec::from_iter(fields.iter().map(|(name, schema)| format!("{}:{schema}", json!(name))))
            .join(",");
    let required = json!(Vec::from_iter(fields.iter().map(|(name, _)| name)));
    format!(
        r#"{{"type":"object","properties":{{{properties}}},"required":{required},"additionalProperties":false}}"#
    )
}

/// The values of an object that has exactly these fields.
fn members<'a>(value: Datum<'a>, names: &[&str]) -> Result<Vec<Datum<'a>>> {
    let kind = value.kind();
    let Datum::Record(mut given) = value.expanded()? else {
        return Err(mismatch(format!("expected an object, not {kind}")));
    };
    let mut take = |name: &&str| match given.iter().position(|(found, _)| found == name) {
        Some(at) => Ok(given.swap_remove(at).1),
        None => Err(mismatch(format!("field \"{name}\" is missing"))),
    };
    let values = names.iter().map(&mut take).collect::<Result<_>>()?;
    if given.is_empty() {
        Ok(values)
    } else {
        Err(mismatch("an object has too many fields".into()))
    }
}

impl AnswerShape {
    /// `of` is the type of the column, or of its elements.
    fn new(column: &ColumnDef, of: &SqlType) -> Result<Self> {
        let unsupported = |name: &dyn std::fmt::Display| {
            Error::unsupported(format!("openai_chat() cannot return {name}")).with_hint(
                "Use text, boolean, a number, date, timestamp, uuid, an enum, or an array or \
                 composite type of these.",
            )
        };
        let declared = column.ty.declared.as_deref();
        if let Some(labels) = declared
            .and_then(|declared| declared.labels.clone())
            .filter(|_| !matches!(of, SqlType::Array(_)))
        {
            return Ok(AnswerShape::Label(labels));
        }
        Ok(match of {
            _ if column.ty.domain.is_some() => return Err(unsupported(&"a domain")),
            SqlType::Boolean => AnswerShape::Boolean,
            SqlType::SmallInt | SqlType::Integer | SqlType::BigInt => AnswerShape::Integer,
            SqlType::Real | SqlType::Double | SqlType::Numeric(_) => AnswerShape::Number,
            SqlType::Text | SqlType::Varchar(None) => AnswerShape::Text(None),
            SqlType::Date => AnswerShape::Text(Some("date")),
            SqlType::Timestamp(None) | SqlType::Timestamptz(None) => {
                AnswerShape::Text(Some("date-time"))
            }
            SqlType::Uuid => AnswerShape::Text(Some("uuid")),
            SqlType::Array(element) => AnswerShape::Array(Box::new(Self::new(column, element)?)),
            SqlType::Composite(_, fields) => {
                let field = |(at, (name, of)): (usize, &(String, SqlType))| {
                    let plain = ColumnDef::new(name, of.storage()?);
                    Ok((
                        name.clone(),
                        Self::new(
                            declared.and_then(|declared| declared.fields.get(at)).unwrap_or(&plain),
                            of,
                        )?,
                    ))
                };
                AnswerShape::Record(fields.iter().enumerate().map(field).collect::<Result<_>>()?)
            }
            other => return Err(unsupported(&format_args!("type {other}"))),
        })
    }

    fn schema(&self) -> String {
        match self {
            AnswerShape::Boolean => json!({ "type": "boolean" }).to_string(),
            AnswerShape::Integer => json!({ "type": "integer" }).to_string(),
            AnswerShape::Number => json!({ "type": "number" }).to_string(),
            AnswerShape::Text(None) => json!({ "type": "string" }).to_string(),
            AnswerShape::Text(Some(format)) => {
                json!({ "type": "string", "format": format }).to_string()
            }
            AnswerShape::Label(labels) => json!({ "type": "string", "enum": labels }).to_string(),
            AnswerShape::Array(element) => {
                format!(r#"{{"type":"array","items":{}}}"#, element.schema())
            }
            AnswerShape::Record(fields) => {
                let nullable = |shape: &AnswerShape| {
                    format!(r#"{{"anyOf":[{},{{"type":"null"}}]}}"#, shape.schema())
                };
                object_schema(&Vec::from_iter(
                    fields.iter().map(|(name, shape)| (name.as_str(), nullable(shape))),
                ))
            }
            AnswerShape::Wrapped(shape) => object_schema(&[(WRAPPER, shape.schema())]),
        }
    }

    /// The value without its wrapper, if it has this shape.
    fn checked<'a>(&'a self, value: Datum<'a>) -> Result<Datum<'a>> {
        let (fits, expected) = match self {
            AnswerShape::Boolean => (matches!(value, Datum::Boolean(_)), "a boolean"),
            AnswerShape::Integer => (value.to_integer().is_some(), "an integer"),
            AnswerShape::Number => (matches!(value, Datum::Number(_)), "a number"),
            // The input functions would also read words such as `today`, and a number as a Unix
            // time.
            AnswerShape::Text(Some("date" | "date-time")) => {
                let is_iso = |text: &str| {
                    text.get(..10).is_some_and(|day| day.parse::<chrono::NaiveDate>().is_ok())
                };
                (matches!(&value, Datum::Quoted(text) if is_iso(text)), "an ISO 8601 date")
            }
            AnswerShape::Text(_) => (matches!(value, Datum::Quoted(_)), "a string"),
            AnswerShape::Label(labels) => (
                matches!(&value, Datum::Quoted(text) if labels.iter().any(|label| label == text)),
                "a label of the enum",
            ),
            AnswerShape::Array(element) => match value.clone().expanded()? {
                Datum::List(items) => {
                    return items
                        .into_iter()
                        .map(|item| element.checked(item))
                        .collect::<Result<_>>()
                        .map(Datum::List);
                }
                _ => (false, "an array"),
            },
            AnswerShape::Record(fields) => {
                let values =
                    members(value, &Vec::from_iter(fields.iter().map(|(name, _)| name.as_str())))?;
                let field = |((name, shape), value): (&'a (String, AnswerShape), Datum<'a>)| {
                    let value = if value == Datum::Null { Ok(value) } else { shape.checked(value) };
                    Ok((
                        name.as_str().into(),
                        value.map_err(|error| {
                            mismatch(format!("field \"{name}\": {}", error.message()))
                        })?,
                    ))
                };
                return fields
                    .iter()
                    .zip(values)
                    .map(field)
                    .collect::<Result<_>>()
                    .map(Datum::Record);
            }
            AnswerShape::Wrapped(shape) => {
                return shape.checked(members(value, &[WRAPPER])?.remove(0));
            }
        };
        if fits { Ok(value) } else { Err(mismatch(format!("expected {expected}"))) }
    }
}

/// What a call returns.
pub(super) struct AnswerType {
    column: ColumnDef,
    /// `None` for text, which is the answer as it is.
    shape: Option<AnswerShape>,
}

impl AnswerType {
    pub fn new(column: &ColumnDef) -> Result<Self> {
        let shape = match AnswerShape::new(column, &column.ty.sql_type())? {
            AnswerShape::Text(None) => None,
            record @ AnswerShape::Record(_) => Some(record),
            other => Some(AnswerShape::Wrapped(Box::new(other))),
        };
        Ok(AnswerType { column: column.clone(), shape })
    }

    /// That member of a request, as JSON.
    pub fn response_format(&self) -> Option<String> {
        let schema = self.shape.as_ref()?.schema();
        Some(format!(
            r#"{{"type":"json_schema","json_schema":{{"name":"result","strict":true,"schema":{schema}}}}}"#
        ))
    }

    /// An answer as a column of one row, which is not NULL.
    pub fn value(&self, content: &str) -> Result<ArrayRef> {
        let mut column = DatumColumn::new(&self.column);
        match &self.shape {
            Some(shape) => column.push(&shape.checked(
                Datum::parse_json(content).map_err(|_| mismatch("expected JSON".into()))?,
            )?)?,
            None => column.push_text(content.as_bytes())?,
        }
        column.finish()
    }
}
