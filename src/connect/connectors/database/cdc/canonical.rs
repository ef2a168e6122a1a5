//! The text by which VERIFY compares a value that the source has printed with one that we have
//! printed.
//!
//! It removes differences of notation only. It does not convert to our column's type, which would
//! hide what that type has lost.

use super::contract::SourceColumn;
use crate::connectors::database::mongodb::documents;
use arrow::datatypes::DataType;
use eddyline_formats::convert::DatumColumn;
use eddyline_protocol::ColumnDef;
use eddyline_types::numeric::NumberType;
use eddyline_types::sql_types;
use eddyline_types::value_text::TextColumn;
use serde_json::Value;
use std::borrow::Cow;

/// How the values of one column are normalized.
pub(super) enum Notation {
    Verbatim,
    /// Trailing blanks do not count.
    Padded,
    Boolean,
    /// A number, or an array of numbers.
    Number {
        is_real: bool,
    },
    Json,
    /// `is_mixed`: the two types differ in their time zone or their time of day.
    Temporal {
        is_mixed: bool,
    },
    /// The source's type gives the text no meaning, so that of our column does.
    Parsed(DataType),
}

fn without_fraction_zeros(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

fn number(text: &str, is_real: bool) -> String {
    match text.parse::<f64>() {
        Ok(value) if is_real => (value as f32 + 0.0).to_string(),
        Ok(value) if text.contains(['e', 'E']) || text == "-0" => (value + 0.0).to_string(),
        _ => without_fraction_zeros(text).to_owned(),
    }
}

fn json(value: &Value) -> String {
    match value {
        Value::Number(digits) => number(&digits.to_string(), false),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(json).collect::<Vec<_>>().join(","))
        }
        Value::Object(members) => {
            let mut members = Vec::from_iter(
                members.iter().map(|(name, value)| format!("{name:?}:{}", json(value))),
            );
            members.sort();
            format!("{{{}}}", members.join(","))
        }
        other => other.to_string(),
    }
}

fn parsed(text: &str, data_type: &DataType) -> Option<String> {
    let mut column = DatumColumn::new(&ColumnDef::new("", data_type.clone()));
    column.push_text(text.as_bytes()).ok()?;
    Some(TextColumn::new(column.finish().ok()?.as_ref()).text(0))
}

impl Notation {
    pub fn of(ours: &ColumnDef, theirs: &SourceColumn) -> Self {
        let element = |of: &DataType| {
            if let DataType::List(item) = of { item.data_type().clone() } else { of.clone() }
        };
        let upstream = sql_types::parse_name(&theirs.sql_type)
            .map_or(DataType::Utf8, |of| sql_types::legacy_storage(&of));
        let is_mixed = upstream != ours.ty.data_type;
        match (&ours.ty.data_type, element(&upstream)) {
            _ if theirs.sql_type.starts_with("vector") => Notation::Number { is_real: true },
            (DataType::Boolean, DataType::Boolean | DataType::Int16 | DataType::Int32) => {
                Notation::Boolean
            }
            (_, number) if number.is_number() => {
                Notation::Number { is_real: number == DataType::Float32 }
            }
            (DataType::Utf8, DataType::Utf8)
                if ours.ty.length.is_some_and(|length| length.blanks_ignored) =>
            {
                Notation::Padded
            }
            (DataType::Utf8, DataType::Utf8) => Notation::Verbatim,
            (DataType::List(_), _) if ours.ty.length.is_some() => Notation::Padded,
            (DataType::Decimal128(..), _) if theirs.type_id == documents::NUMBER => {
                Notation::Number { is_real: false }
            }
            (own, DataType::Utf8) if is_mixed => Notation::Parsed(own.clone()),
            _ if theirs.source_type.starts_with("jsonb") => Notation::Verbatim,
            (own @ DataType::List(_), DataType::LargeBinary) => Notation::Parsed(own.clone()),
            (_, DataType::LargeBinary) => Notation::Json,
            _ if upstream.is_temporal() => Notation::Temporal { is_mixed },
            _ => Notation::Verbatim,
        }
    }

    pub fn normalize<'a>(&self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        let Ok(text) = str::from_utf8(bytes) else { return bytes.into() };
        let changed = match self {
            Notation::Verbatim => None,
            Notation::Number { is_real: false } if bytes.iter().all(u8::is_ascii_digit) => None,
            Notation::Padded if text.starts_with('{') => {
                Some(text.split('"').map(|part| part.trim_end_matches(' ')).collect())
            }
            Notation::Padded => Some(text.trim_end_matches(' ').to_owned()),
            Notation::Boolean => [("1", "t"), ("0", "f")]
                .iter()
                .find(|(digit, _)| *digit == text)
                .map(|(_, letter)| (*letter).to_owned()),
            Notation::Number { is_real } => Some(
                text.split(['{', '[', ',', ']', '}'])
                    .map(|item| number(item, *is_real))
                    .collect::<Vec<_>>()
                    .join(","),
            ),
            Notation::Json => serde_json::from_str(text)
                .ok()
                .map(|value| json(&value))
                .or_else(|| parsed(text, &DataType::LargeBinary)),
            Notation::Temporal { is_mixed } => {
                let (local, zone) =
                    text.strip_suffix("+00").map_or((text, ""), |local| (local, "+00"));
                let local = without_fraction_zeros(local);
                Some(if *is_mixed {
                    local.trim_end_matches(" 00:00:00").to_owned()
                } else {
                    format!("{local}{zone}")
                })
            }
            Notation::Parsed(data_type) => parsed(text, data_type),
        };
        changed.map_or(bytes.into(), |text| text.into_bytes().into())
    }
}
