//! Converts MySQL values to PostgreSQL text format, consistently for snapshots and the binary log.

use super::charsets::Charset;
use crate::connectors::database::cdc::contract::SourceColumn;
use eddyline_formats::changes::push_value;
use eddyline_types::{Error, Result, SqlState};
use mysql_async::Value;
use mysql_async::binlog::jsonb::{JsonContainer, JsonDom, JsonNumber, JsonScalar};
use mysql_async::binlog::value::BinlogValue;
use mysql_async::consts::ColumnType;
use mysql_common::io::ParseBuf;
use std::borrow::Cow;
use std::fmt::Write;

/// How a column's values are read.
#[derive(Clone, Debug)]
pub(super) enum MySqlType {
    Number {
        is_unsigned: bool,
    },
    Float,
    Bits,
    Year,
    Text,
    /// MariaDB's UUID, INET4 and INET6. The log has their bytes, without trailing zeros.
    Uuid,
    Inet {
        length: usize,
    },
    /// The log strips trailing zeros from `BINARY(n)`.
    Bytes {
        length: usize,
    },
    Enum(Vec<String>),
    Set(Vec<String>),
    /// DATE and DATETIME.
    Date,
    Timestamp,
    Time,
    Json,
}

/// The labels in `enum('a','it''s')`.
fn labels(list: &str) -> Vec<String> {
    let (mut labels, mut chars) = (Vec::new(), list.chars().peekable());
    while chars.find(|c| *c == '\'').is_some() {
        let mut label = String::new();
        while let Some(c) = chars.next().filter(|c| *c != '\'' || chars.next_if_eq(&'\'').is_some())
        {
            label.push(match if c == '\\' { chars.next() } else { None } {
                Some('n') => '\n',
                Some('r') => '\r',
                escaped => escaped.unwrap_or(c),
            });
        }
        labels.push(label);
    }
    labels
}

/// How a column of a type such as `int unsigned` is read, and our type for it.
fn classify(source_type: &str, charset: Option<&str>) -> (MySqlType, String) {
    let (name, rest) =
        source_type.split_at(source_type.find(['(', ' ']).unwrap_or(source_type.len()));
    let numbers: Vec<usize> =
        rest.split(['(', ',', ')']).filter_map(|number| number.parse().ok()).collect();
    let is_unsigned = rest.contains(" unsigned");
    let (kind, sql_type) = match (name, &numbers[..]) {
        ("tinyint" | "smallint" | "mediumint" | "int" | "bigint", _) => {
            let sql_type = match (name, is_unsigned) {
                ("tinyint", _) | ("smallint", false) => "int2",
                ("smallint" | "mediumint", _) | ("int", false) => "int4",
                ("int", _) | (_, false) => "int8",
                _ => "numeric(20, 0)",
            };
            (MySqlType::Number { is_unsigned }, sql_type)
        }
        ("decimal", [digits, scale]) => {
            return (MySqlType::Number { is_unsigned }, format!("numeric({digits}, {scale})"));
        }
        ("float", _) => (MySqlType::Float, "float4"),
        ("double", _) => (MySqlType::Float, "float8"),
        ("bit", [1]) => (MySqlType::Bits, "bool"),
        ("bit", [64]) => (MySqlType::Bits, "numeric(20, 0)"),
        ("bit", _) => (MySqlType::Bits, "int8"),
        ("year", _) => (MySqlType::Year, "int2"),
        ("date", _) => (MySqlType::Date, "date"),
        ("datetime", _) => (MySqlType::Date, "timestamp"),
        ("timestamp", _) => (MySqlType::Timestamp, "timestamptz"),
        // It spans 838 hours in both directions.
        ("time", _) => (MySqlType::Time, "interval"),
        ("json", _) => (MySqlType::Json, "jsonb"),
        ("enum", _) => (MySqlType::Enum(labels(rest)), "text"),
        ("set", _) => (MySqlType::Set(labels(rest)), "text"),
        ("uuid", _) => (MySqlType::Uuid, "uuid"),
        ("inet4", _) => (MySqlType::Inet { length: 4 }, "inet"),
        ("inet6", _) => (MySqlType::Inet { length: 16 }, "inet"),
        ("binary", [length]) => (MySqlType::Bytes { length: *length }, "bytea"),
        _ => match charset {
            Some(_) => (MySqlType::Text, "text"),
            None => (MySqlType::Bytes { length: 0 }, "bytea"),
        },
    };
    (kind, sql_type.to_owned())
}

/// Our type for a type such as `int unsigned`.
pub(crate) fn sql_type(source_type: &str, charset: Option<&str>) -> String {
    classify(source_type, charset).1
}

/// A column of a type as `information_schema` prints it.
pub(super) fn column(name: &str, source_type: &str, charset: Option<String>) -> SourceColumn {
    let (kind, sql_type) = classify(source_type, charset.as_deref());
    let base = source_type.split(['(', ' ']).next().unwrap_or_default();
    // Display widths and the lengths of strings say nothing about the values.
    let (type_id, labels) = match kind {
        MySqlType::Enum(labels) | MySqlType::Set(labels) => (base.to_owned(), labels),
        MySqlType::Number { is_unsigned } if base != "decimal" => {
            (format!("{base}{}", if is_unsigned { " unsigned" } else { "" }), Vec::new())
        }
        MySqlType::Text | MySqlType::Year | MySqlType::Bytes { length: 0 } => {
            (base.to_owned(), Vec::new())
        }
        _ => (source_type.to_owned(), Vec::new()),
    };
    SourceColumn {
        name: name.to_owned(),
        source_type: source_type.to_owned(),
        type_id,
        charset,
        sql_type,
        labels,
        ..SourceColumn::default()
    }
}

pub(super) fn kinds(columns: &[SourceColumn]) -> Vec<MySqlType> {
    let kind =
        |column: &SourceColumn| match classify(&column.source_type, column.charset.as_deref()).0 {
            MySqlType::Enum(_) if !column.labels.is_empty() => {
                MySqlType::Enum(column.labels.clone())
            }
            MySqlType::Set(_) if !column.labels.is_empty() => MySqlType::Set(column.labels.clone()),
            kind => kind,
        };
    columns.iter().map(kind).collect()
}

pub(super) fn undecodable(reason: impl std::fmt::Display) -> Error {
    Error::user(
        SqlState::PROTOCOL_VIOLATION,
        format!("an event of the binary log cannot be decoded: {reason}"),
    )
}

/// Bytes as hexadecimal digits.
pub(super) fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)]))
        .collect()
}

pub(super) fn uuid(bytes: [u8; 16]) -> String {
    [0..4, 4..6, 6..8, 8..10, 10..16].map(|part| hex(&bytes[part])).join("-")
}

fn padded<const N: usize>(bytes: &[u8]) -> [u8; N] {
    std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0))
}

impl MySqlType {
    /// The select expression for a snapshot. A plain FLOAT would be printed with only six digits.
    pub fn selected(&self, column: &str) -> String {
        match self {
            MySqlType::Float => format!("CAST({column} AS DOUBLE)"),
            MySqlType::Bits | MySqlType::Year | MySqlType::Number { .. } => format!("{column} + 0"),
            _ => column.to_owned(),
        }
    }

    /// Appends a value that a snapshot has selected.
    pub fn push_selected(&self, out: &mut Vec<u8>, text: Option<&[u8]>) {
        match (self, text) {
            (MySqlType::Timestamp, Some(text)) => push_value(out, Some(&[text, b"+00"].concat())),
            (MySqlType::Bytes { length }, Some(bytes)) => {
                push_value(
                    out,
                    Some(
                        format!(
                            "\\x{}{}",
                            hex(bytes),
                            "00".repeat(length.saturating_sub(bytes.len()))
                        )
                        .as_bytes(),
                    ),
                );
            }
            _ => push_value(out, text),
        }
    }

    /// Takes a value from a row of the log, and appends it.
    pub fn push_logged<'a>(
        &self,
        out: &mut Vec<u8>,
        (stored, metadata): (ColumnType, &'a [u8]),
        charset: Option<&Charset>,
        row: &mut ParseBuf<'a>,
    ) -> Result<()> {
        if stored == ColumnType::MYSQL_TYPE_TIME2 {
            push_value(out, Some(time(metadata.first().copied().unwrap_or(0), row)?.as_bytes()));
            return Ok(());
        }
        let is_unsigned = matches!(self, MySqlType::Number { is_unsigned: true });
        let value = match row
            .parse::<BinlogValue<'_>>((stored, metadata, is_unsigned, false))
            .map_err(undecodable)?
        {
            BinlogValue::Value(Value::Bytes(bytes)) if matches!(self, MySqlType::Text) => {
                match charset {
                    Some(charset) => Value::Bytes(charset.decode(&bytes).into_bytes()),
                    None => Value::Bytes(bytes),
                }
            }
            BinlogValue::Value(value) => value,
            BinlogValue::Jsonb(document) => {
                let mut text = String::new();
                write_json(&document.parse().map_err(undecodable)?, &mut text);
                Value::Bytes(text.into_bytes())
            }
            BinlogValue::JsonDiff(_) => return Err(undecodable("a partial JSON value")),
        };
        let text = self.logged_text(stored, value);
        self.push_selected(out, text.as_deref());
        Ok(())
    }

    /// A value of the log as a snapshot would have selected it.
    fn logged_text(&self, stored: ColumnType, value: Value) -> Option<Vec<u8>> {
        let text = match (self, value) {
            (MySqlType::Uuid, Value::Bytes(bytes)) => uuid(padded(&bytes)),
            (MySqlType::Inet { length: 4 }, Value::Bytes(bytes)) => {
                std::net::Ipv4Addr::from(padded::<4>(&bytes)).to_string()
            }
            (MySqlType::Inet { .. }, Value::Bytes(bytes)) => {
                std::net::Ipv6Addr::from(padded::<16>(&bytes)).to_string()
            }
            (MySqlType::Timestamp, Value::Bytes(text)) if text.starts_with(b"0") => {
                "0000-00-00 00:00:00".into()
            }
            (MySqlType::Bits, Value::Bytes(bytes)) => {
                bytes.iter().fold(0_u64, |bits, byte| bits << 8 | u64::from(*byte)).to_string()
            }
            (MySqlType::Year, Value::Bytes(year)) if year == b"1900" => "0".into(),
            (MySqlType::Enum(labels), Value::Int(number)) => {
                labels.get((number as usize).wrapping_sub(1)).cloned().unwrap_or_default()
            }
            (MySqlType::Set(labels), Value::Bytes(bits)) => {
                let members = labels.iter().enumerate().filter(|(at, _)| {
                    bits.get(at / 8).is_some_and(|byte| byte >> (at % 8) & 1 == 1)
                });
                members.map(|(_, label)| label.as_str()).collect::<Vec<_>>().join(",")
            }
            (MySqlType::Timestamp, Value::Bytes(text)) => {
                let text = String::from_utf8_lossy(&text);
                let (seconds, micros) = text.split_once('.').unwrap_or((&text, "0"));
                let time = chrono::DateTime::from_timestamp(seconds.parse().ok()?, 0)?;
                format!("{}.{micros}", time.format("%Y-%m-%d %H:%M:%S"))
            }
            (_, Value::Bytes(bytes)) => return Some(bytes),
            // The library does not extend the sign of three bytes.
            (MySqlType::Number { is_unsigned: false }, Value::Int(number))
                if stored == ColumnType::MYSQL_TYPE_INT24 =>
            {
                (number << 40 >> 40).to_string()
            }
            (_, Value::Int(number)) => number.to_string(),
            (_, Value::UInt(number)) => number.to_string(),
            (_, Value::Float(number)) => format!("{:e}", f64::from(number)),
            (_, Value::Double(number)) => format!("{number:e}"),
            (_, Value::Date(year, month, day, ..)) if stored == ColumnType::MYSQL_TYPE_NEWDATE => {
                format!("{year:04}-{month:02}-{day:02}")
            }
            (_, Value::Date(year, month, day, hour, minute, second, micros)) => {
                format!(
                    "{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}.{micros:06}"
                )
            }
            (_, Value::NULL | Value::Time(..)) => return None,
        };
        Some(text.into_bytes())
    }
}

/// A TIME value: one signed big-endian number with the fraction in its last bytes. The library
/// misreads negative ones with one or two digits.
fn time(digits: u8, row: &mut ParseBuf<'_>) -> Result<String> {
    let fraction_bytes = u32::from(digits.min(6).div_ceil(2));
    let bytes = row
        .checked_eat(3 + fraction_bytes as usize)
        .ok_or_else(|| undecodable("a TIME value ends too early"))?;
    let signed = bytes.iter().fold(0_i64, |all, byte| all << 8 | i64::from(*byte))
        - (0x80_0000 << (8 * fraction_bytes));
    let (clock, fraction) =
        (signed.abs() >> (8 * fraction_bytes), signed.abs() & ((1 << (8 * fraction_bytes)) - 1));
    let (sign, micros) =
        (if signed < 0 { "-" } else { "" }, fraction * 100_i64.pow(3 - fraction_bytes));
    Ok(format!(
        "{sign}{:02}:{:02}:{:02}.{micros:06}",
        clock >> 12 & 1023,
        clock >> 6 & 63,
        clock & 63
    ))
}

/// A document as MySQL prints it. MySQL nests at most 100 deep.
fn write_json(document: &JsonDom, out: &mut String) {
    let string = |text: Cow<'_, str>| serde_json::Value::from(text).to_string();
    let scalar = match document {
        JsonDom::Container(JsonContainer::Array(items)) => {
            out.push('[');
            for (at, item) in items.iter().enumerate() {
                out.push_str(if at > 0 { "," } else { "" });
                write_json(item, out);
            }
            "]".into()
        }
        JsonDom::Container(JsonContainer::Object(members)) => {
            out.push('{');
            for (at, (name, value)) in members.iter().enumerate() {
                // Writing to a String cannot fail.
                let _ = write!(out, "{}{}:", if at > 0 { "," } else { "" }, string(name.into()));
                write_json(value, out);
            }
            "}".into()
        }
        JsonDom::Scalar(JsonScalar::Null) => "null".into(),
        JsonDom::Scalar(JsonScalar::Boolean(value)) => value.to_string(),
        JsonDom::Scalar(JsonScalar::String(text)) => string(text.into()),
        JsonDom::Scalar(JsonScalar::DateTime(time)) => string(format!("{time:.6}").into()),
        JsonDom::Scalar(JsonScalar::Opaque(opaque)) => string(opaque.to_string().into()),
        JsonDom::Scalar(JsonScalar::Number(JsonNumber::Decimal(number))) => number.to_string(),
        JsonDom::Scalar(JsonScalar::Number(JsonNumber::Double(number))) if number.abs() >= 1e15 => {
            format!("{number:e}")
        }
        JsonDom::Scalar(JsonScalar::Number(JsonNumber::Double(number))) => format!("{number:?}"),
        JsonDom::Scalar(JsonScalar::Number(JsonNumber::Int(number))) => number.to_string(),
        JsonDom::Scalar(JsonScalar::Number(JsonNumber::Uint(number))) => number.to_string(),
    };
    out.push_str(&scalar);
}
