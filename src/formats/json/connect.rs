//! The schemas that Kafka Connect's JSON converter puts beside each payload.

use crate::binary::base64;
use crate::convert::Datum;
use crate::logical::LogicalAnnotation;
use eddyline_types::{Error, Result, SqlState};
use serde_json::Value;
use std::sync::Arc;

/// A type of such a schema.
#[derive(Debug, Default)]
pub(crate) struct ConnectType {
    /// Whether it looks like a schema at all.
    pub(crate) is_declared: bool,
    shape: ConnectShape,
    logical: LogicalAnnotation,
}

#[derive(Debug, Default)]
enum ConnectShape {
    /// Plain JSON.
    #[default]
    Scalar,
    /// Base64.
    Bytes,
    /// The type of an array's elements or a map's values.
    Members(Box<ConnectType>),
    /// A map with non-string keys, encoded as an array of pairs.
    Pairs(Box<[ConnectType; 2]>),
    Struct(Vec<(String, Arc<ConnectType>)>),
}

impl ConnectType {
    /// Unrecognized types are read as plain JSON.
    pub(crate) fn of(schema: &Value) -> Self {
        let scale = &schema["parameters"]["scale"];
        let scale = scale
            .as_str()
            .and_then(|text| text.parse().ok())
            .or_else(|| i32::try_from(scale.as_i64()?).ok())
            .unwrap_or(0);
        let logical = LogicalAnnotation::of_connect(
            schema["name"].as_str().unwrap_or_default(),
            LogicalAnnotation::Decimal { precision: 0, scale },
        );
        let field = |field: &Value| {
            (
                field["field"].as_str().unwrap_or_default().to_owned(),
                Arc::new(ConnectType::of(field)),
            )
        };
        let shape = match (schema["type"].as_str(), schema["fields"].as_array()) {
            (_, Some(fields)) => ConnectShape::Struct(fields.iter().map(field).collect()),
            (Some("array"), _) => {
                ConnectShape::Members(Box::new(ConnectType::of(&schema["items"])))
            }
            (Some("map"), _) if schema["keys"]["type"] == "string" => {
                ConnectShape::Members(Box::new(ConnectType::of(&schema["values"])))
            }
            (Some("map"), _) => ConnectShape::Pairs(Box::new(
                ["keys", "values"].map(|part| ConnectType::of(&schema[part])),
            )),
            (kind, _)
                if kind == Some("bytes")
                    || matches!(logical, LogicalAnnotation::Decimal { .. }) =>
            {
                ConnectShape::Bytes
            }
            _ => ConnectShape::Scalar,
        };
        let is_declared = schema["type"].is_string()
            || schema["fields"].is_array()
            || schema.as_object().is_some_and(|all| all.is_empty());
        ConnectType { is_declared, shape, logical }
    }

    /// The type of a struct's field, which is probably at `hint`.
    pub(crate) fn field(&self, name: &str, hint: usize) -> Option<&Arc<ConnectType>> {
        let ConnectShape::Struct(fields) = &self.shape else { return None };
        fields
            .get(hint)
            .into_iter()
            .chain(fields)
            .find(|(known, _)| known == name)
            .map(|(_, of)| of)
    }

    /// Whether it has fields.
    pub(crate) fn is_struct(&self) -> bool {
        matches!(self.shape, ConnectShape::Struct(_))
    }

    /// Interprets a JSON value as this type.
    pub(crate) fn apply<'a>(&self, datum: Datum<'a>) -> Result<Datum<'a>> {
        let datum = if matches!(self.shape, ConnectShape::Scalar | ConnectShape::Bytes) {
            datum
        } else {
            datum.expanded()?
        };
        let physical = match (&self.shape, datum) {
            (ConnectShape::Bytes, Datum::Quoted(text)) => {
                Datum::Bytes(base64(&text).ok_or_else(|| not_base64(&text))?.into())
            }
            (ConnectShape::Members(of), Datum::List(items)) => {
                Datum::List(items.into_iter().map(|item| of.apply(item)).collect::<Result<_>>()?)
            }
            (ConnectShape::Members(of), Datum::Record(fields)) => Datum::Record(
                fields
                    .into_iter()
                    .map(|(name, value)| Ok((name, of.apply(value)?)))
                    .collect::<Result<_>>()?,
            ),
            (ConnectShape::Pairs(parts), Datum::List(pairs)) => {
                let pair = |pair: Datum<'a>| match pair.expanded()? {
                    Datum::List(pair) => Ok(Datum::List(
                        pair.into_iter()
                            .zip(parts.iter())
                            .map(|(part, of)| of.apply(part))
                            .collect::<Result<_>>()?,
                    )),
                    other => Ok(other),
                };
                Datum::List(pairs.into_iter().map(pair).collect::<Result<_>>()?)
            }
            (ConnectShape::Struct(_), Datum::Record(mut fields)) => {
                for (at, (name, value)) in fields.iter_mut().enumerate() {
                    if let Some(of) = self.field(name, at) {
                        *value = of.apply(std::mem::replace(value, Datum::Null))?;
                    }
                }
                Datum::Record(fields)
            }
            (_, datum) => datum,
        };
        self.logical.apply(physical)
    }
}

pub(super) fn not_base64(text: &str) -> Error {
    Error::user(
        SqlState::INVALID_TEXT,
        format!("invalid Base64: \"{}\"", crate::convert::shown(text.as_bytes())),
    )
}
