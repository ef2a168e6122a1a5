//! Converts MySQL values to PostgreSQL text format, consistently for snapshots and the binary log.

use crate::database::cdc::contract::SourceColumn;
use eddyline_formats::changes::push_value;
use eddyline_types::{Error, Result, SqlState};
use encoding_rs::Encoding;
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
    /// `None`: UTF-8.
    Text(Option<&'static Encoding>),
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
        while let Some(c) = chars.next().filter(|c| *c != '\'' || chars.next_if_eq(&'\'').is_some()) {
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

fn encoding(charset: &str) -> Option<Option<&'static Encoding>> {
    let label = match charset {
        "utf8mb4" | "utf8mb3" | "utf8" | "ascii" => return Some(None),
        "utf16" | "ucs2" => "utf-16be",
        "utf16le" => "utf-16le",
        "cp932" => "shift_jis",
        "ujis" | "eucjpms" => "euc-jp",
        "euckr" => "euc-kr",
        "koi8r" => "koi8-r",
        "koi8u" => "koi8-u",
        "latin7" => "iso-8859-13",
        "tis620" => "tis-620",
        other => other,
    };
    Encoding::for_label(label.as_bytes()).map(Some)
}

/// How a column of a type such as `int unsigned` is read, and our type for it. `None`: its character set is not known.
pub(super) fn classify(source_type: &str, charset: Option<&str>) -> Option<(MySqlType, String)> {
    let (name, rest) = source_type.split_at(source_type.find(['(', ' ']).unwrap_or(source_type.len()));
    let numbers: Vec<usize> = rest.split(['(', ',', ')']).filter_map(|number| number.parse().ok()).collect();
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
        ("decimal", [digits @ ..=38, scale]) => return Some((MySqlType::Number { is_unsigned }, format!("numeric({digits}, {scale})"))),
        ("decimal", [digits, scale]) => (MySqlType::Number { is_unsigned }, if digits - scale <= 38 { "numeric" } else { "text" }),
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
        ("binary", [length]) => (MySqlType::Bytes { length: *length }, "bytea"),
        _ => match charset {
            Some(charset) => (MySqlType::Text(encoding(charset)?), "text"),
            None => (MySqlType::Bytes { length: 0 }, "bytea"),
        },
    };
    Some((kind, sql_type.to_owned()))
}

/// The kinds of columns that [`classify`] has accepted.
pub(super) fn kinds(columns: &[SourceColumn]) -> Vec<MySqlType> {
    columns
        .iter()
        .map(|column| classify(&column.source_type, column.charset.as_deref()).map_or(MySqlType::Text(None), |(kind, _)| kind))
        .collect()
}

pub(super) fn undecodable(reason: impl std::fmt::Display) -> Error {
    Error::user(SqlState::PROTOCOL_VIOLATION, format!("an event of the binary log cannot be decoded: {reason}"))
}

/// Bytes as hexadecimal digits.
pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]).map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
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

    /// Appends a value that a snapshot has selected. A date with a zero month or day is NULL.
    pub fn push_selected(&self, out: &mut Vec<u8>, text: Option<&[u8]>) {
        match (self, text) {
            (MySqlType::Date | MySqlType::Timestamp, Some(text))
                if text.starts_with(b"0000") || [text.get(5..7), text.get(8..10)].contains(&Some(b"00")) =>
            {
                push_value(out, None)
            }
            (MySqlType::Timestamp, Some(text)) => push_value(out, Some(&[text, b"+00"].concat())),
            (MySqlType::Bytes { length }, Some(bytes)) => {
                push_value(out, Some(format!("\\x{}{}", hex(bytes), "00".repeat(length.saturating_sub(bytes.len()))).as_bytes()));
            }
            _ => push_value(out, text),
        }
    }

    /// Takes a value from a row of the log, and appends it.
    pub fn push_logged<'a>(&self, out: &mut Vec<u8>, (stored, metadata): (ColumnType, &'a [u8]), row: &mut ParseBuf<'a>) -> Result<()> {
        if stored == ColumnType::MYSQL_TYPE_TIME2 {
            push_value(out, Some(time(metadata.first().copied().unwrap_or(0), row)?.as_bytes()));
            return Ok(());
        }
        let is_unsigned = matches!(self, MySqlType::Number { is_unsigned: true });
        let value = match row.parse::<BinlogValue<'_>>((stored, metadata, is_unsigned, false)).map_err(undecodable)? {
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
            (MySqlType::Text(Some(encoding)), Value::Bytes(bytes)) => encoding.decode_without_bom_handling(&bytes).0.into_owned(),
            (MySqlType::Bits, Value::Bytes(bytes)) => bytes.iter().fold(0_u64, |bits, byte| bits << 8 | u64::from(*byte)).to_string(),
            (MySqlType::Year, Value::Bytes(year)) if year == b"1900" => "0".into(),
            (MySqlType::Enum(labels), Value::Int(number)) => labels.get((number as usize).wrapping_sub(1)).cloned().unwrap_or_default(),
            (MySqlType::Set(labels), Value::Bytes(bits)) => {
                let members = labels.iter().enumerate().filter(|(at, _)| bits.get(at / 8).is_some_and(|byte| byte >> (at % 8) & 1 == 1));
                members.map(|(_, label)| label.as_str()).collect::<Vec<_>>().join(",")
            }
            (MySqlType::Timestamp, Value::Bytes(text)) => {
                let text = String::from_utf8_lossy(&text);
                let (seconds, micros) = text.split_once('.').unwrap_or((&text, "0"));
                let time = chrono::DateTime::from_timestamp(seconds.parse().ok().filter(|seconds| *seconds != 0)?, 0)?;
                format!("{}.{micros}", time.format("%Y-%m-%d %H:%M:%S"))
            }
            (_, Value::Bytes(bytes)) => return Some(bytes),
            // The library does not extend the sign of three bytes.
            (MySqlType::Number { is_unsigned: false }, Value::Int(number)) if stored == ColumnType::MYSQL_TYPE_INT24 => {
                (number << 40 >> 40).to_string()
            }
            (_, Value::Int(number)) => number.to_string(),
            (_, Value::UInt(number)) => number.to_string(),
            (_, Value::Float(number)) => format!("{:e}", f64::from(number)),
            (_, Value::Double(number)) => format!("{number:e}"),
            (_, Value::Date(year, month, day, ..)) if stored == ColumnType::MYSQL_TYPE_NEWDATE => format!("{year:04}-{month:02}-{day:02}"),
            (_, Value::Date(year, month, day, hour, minute, second, micros)) => {
                format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}.{micros:06}")
            }
            (_, Value::NULL | Value::Time(..)) => return None,
        };
        Some(text.into_bytes())
    }
}

/// A TIME value: one signed big-endian number with the fraction in its last bytes. The library misreads negative ones with one or two digits.
fn time(digits: u8, row: &mut ParseBuf<'_>) -> Result<String> {
    let fraction_bytes = u32::from(digits.min(6).div_ceil(2));
    let bytes = row.checked_eat(3 + fraction_bytes as usize).ok_or_else(|| undecodable("a TIME value ends too early"))?;
    let signed = bytes.iter().fold(0_i64, |all, byte| all << 8 | i64::from(*byte)) - (0x80_0000 << (8 * fraction_bytes));
    let (clock, fraction) = (signed.abs() >> (8 * fraction_bytes), signed.abs() & ((1 << (8 * fraction_bytes)) - 1));
    let (sign, micros) = (if signed < 0 { "-" } else { "" }, fraction * 100_i64.pow(3 - fraction_bytes));
    Ok(format!("{sign}{:02}:{:02}:{:02}.{micros:06}", clock >> 12 & 1023, clock >> 6 & 63, clock & 63))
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
        JsonDom::Scalar(JsonScalar::Number(JsonNumber::Double(number))) if number.abs() >= 1e15 => format!("{number:e}"),
        JsonDom::Scalar(JsonScalar::Number(JsonNumber::Double(number))) => format!("{number:?}"),
        JsonDom::Scalar(JsonScalar::Number(JsonNumber::Int(number))) => number.to_string(),
        JsonDom::Scalar(JsonScalar::Number(JsonNumber::Uint(number))) => number.to_string(),
    };
    out.push_str(&scalar);
}
