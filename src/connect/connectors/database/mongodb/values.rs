//! BSON values as relaxed Extended JSON, and as the text that SQL types read.

use bson::error::Result;
use bson::raw::{RawArray, RawBsonRef, RawDocument};
use bson::spec::BinarySubtype;
use chrono::{DateTime, Datelike, SecondsFormat};
use eddyline_formats::to_base64;
use eddyline_formats::to_hex;
use serde_json::json;
use std::fmt::Display;
use std::io::Write;

/// The server's own limit is 200.
const MAX_DEPTH: usize = 256;

fn put(out: &mut Vec<u8>, value: impl Display) {
    write!(out, "{value}").expect("writing to memory cannot fail");
}

fn put_json(out: &mut Vec<u8>, value: &(impl serde::Serialize + ?Sized)) {
    serde_json::to_writer(out, value).expect("writing to memory cannot fail");
}

/// The members of a document or an array.
pub(super) fn elements(value: RawBsonRef<'_>) -> Option<&RawDocument> {
    value.as_document().or_else(|| RawDocument::from_bytes(value.as_array()?.as_bytes()).ok())
}

fn special(number: f64) -> Option<&'static str> {
    (!number.is_finite()).then(|| {
        if number.is_nan() {
            "NaN"
        } else if number > 0.0 {
            "Infinity"
        } else {
            "-Infinity"
        }
    })
}

fn whole(number: f64) -> Option<i64> {
    (number.fract() == 0.0 && number.abs() < i64::MAX as f64).then_some(number as i64)
}

fn is_whole(decimal: &str) -> bool {
    let (integer, fraction) = decimal.split_once('.').unwrap_or((decimal, ""));
    integer.parse::<i64>().is_ok() && fraction.bytes().all(|digit| digit == b'0')
}

/// What JSON is written for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum JsonUsage {
    Text,
    /// Whole numbers of all types are written alike, since MongoDB takes them for equal.
    Key,
    /// `jsonb` cannot hold U+0000, so a string with one is written as its bytes.
    Column,
}

pub(super) fn write_json(
    out: &mut Vec<u8>,
    value: RawBsonRef<'_>,
    usage: JsonUsage,
    depth: usize,
) -> Result<()> {
    use RawBsonRef as B;
    let is_key = usage == JsonUsage::Key;
    match value {
        _ if depth > MAX_DEPTH => {
            return Err(std::io::Error::other("a document is nested too deeply").into());
        }
        B::Document(_) | B::Array(_) => {
            let is_object = matches!(value, B::Document(_));
            out.push(if is_object { b'{' } else { b'[' });
            for (at, member) in elements(value).into_iter().flatten().enumerate() {
                let (name, value) = member?;
                out.extend((at > 0).then_some(b','));
                if is_object {
                    put_json(out, name.as_str());
                    out.push(b':');
                }
                write_json(out, value, usage, depth + 1)?;
            }
            out.push(if is_object { b'}' } else { b']' });
        }
        B::String(text) if usage == JsonUsage::Column && text.contains('\0') => put(
            out,
            json!({ "$binary": { "base64": to_base64(text.as_bytes()), "subType": "00" } }),
        ),
        B::String(text) => put_json(out, text),
        B::Int32(number) => put_json(out, &number),
        B::Int64(number) => put_json(out, &number),
        B::Double(number) => match (special(number), whole(number).filter(|_| is_key)) {
            (Some(name), _) => put(out, json!({ "$numberDouble": name })),
            (_, Some(whole)) => put_json(out, &whole),
            _ => put_json(out, &number),
        },
        B::Decimal128(number) if is_key && is_whole(&number.to_string()) => put(out, number),
        B::Decimal128(number) => put(out, format_args!(r#"{{"$numberDecimal":"{number}"}}"#)),
        B::Boolean(flag) => put(out, flag),
        B::Null => put(out, "null"),
        B::ObjectId(id) => put(out, format_args!(r#"{{"$oid":"{}"}}"#, to_hex(&id.bytes()))),
        B::DateTime(time) => {
            match DateTime::from_timestamp_millis(time.timestamp_millis())
                .filter(|time| (1970..=9999).contains(&time.year()))
            {
                Some(time) => put(
                    out,
                    format_args!(
                        r#"{{"$date":"{}"}}"#,
                        time.to_rfc3339_opts(SecondsFormat::AutoSi, true)
                    ),
                ),
                None => put(
                    out,
                    json!({ "$date": { "$numberLong": time.timestamp_millis().to_string() } }),
                ),
            }
        }
        B::Binary(data) => put(
            out,
            json!({ "$binary": { "base64": to_base64(data.bytes), "subType": to_hex(&[data.subtype.into()]) } }),
        ),
        B::Timestamp(time) => {
            put(out, json!({ "$timestamp": { "t": time.time, "i": time.increment } }))
        }
        B::RegularExpression(regex) => put(
            out,
            json!({ "$regularExpression": { "pattern": regex.pattern.as_str(), "options": regex.options.as_str() } }),
        ),
        B::JavaScriptCode(code) => put(out, json!({ "$code": code })),
        B::JavaScriptCodeWithScope(code) => {
            put(out, format_args!(r#"{{"$code":{},"$scope":"#, json!(code.code)));
            write_json(out, code.scope.into(), usage, depth + 1)?;
            out.push(b'}');
        }
        B::Symbol(name) => put(out, json!({ "$symbol": name })),
        B::Undefined => put(out, json!({ "$undefined": true })),
        B::MinKey => put(out, json!({ "$minKey": 1 })),
        B::MaxKey => put(out, json!({ "$maxKey": 1 })),
        B::DbPointer(_) => {
            return Err(std::io::Error::other("the type DBPointer is not supported").into());
        }
    }
    Ok(())
}

/// A value without a text of its own is JSON.
pub(super) fn write_text(out: &mut Vec<u8>, value: RawBsonRef<'_>, is_bytea: bool) -> Result<()> {
    use RawBsonRef as B;
    match value {
        B::Binary(data)
            if !is_bytea && data.subtype == BinarySubtype::Uuid && data.bytes.len() == 16 =>
        {
            put(
                out,
                [0..4, 4..6, 6..8, 8..10, 10..16].map(|part| to_hex(&data.bytes[part])).join("-"),
            );
        }
        B::Binary(data) => put(out, format_args!("\\x{}", to_hex(data.bytes))),
        B::String(text) if is_bytea => put(out, format_args!("\\x{}", to_hex(text.as_bytes()))),
        B::String(text) | B::Symbol(text) => out.extend_from_slice(text.as_bytes()),
        B::ObjectId(id) => {
            put(out, format_args!("{}{}", if is_bytea { "\\x" } else { "" }, to_hex(&id.bytes())))
        }
        B::Double(number) if !number.is_finite() => put(out, special(number).unwrap_or_default()),
        B::Decimal128(number) => put(out, number),
        B::Timestamp(time) => write_text(
            out,
            B::DateTime(bson::DateTime::from_millis(i64::from(time.time) * 1000)),
            false,
        )?,
        B::DateTime(time) => match DateTime::from_timestamp_millis(time.timestamp_millis()) {
            Some(time) if (1..=9999).contains(&time.year()) => {
                put(out, time.to_rfc3339_opts(SecondsFormat::AutoSi, true))
            }
            Some(time) => put(
                out,
                format_args!(
                    "{:04}{}+00{}",
                    time.year_ce().1,
                    time.format("-%m-%d %T%.f"),
                    if time.year() < 1 { " BC" } else { "" }
                ),
            ),
            None => write_json(out, value, JsonUsage::Text, 0)?,
        },
        // Shells store whole numbers as doubles, and an integer column takes those.
        B::Double(_) => write_json(out, value, JsonUsage::Key, 0)?,
        _ => write_json(out, value, JsonUsage::Text, 0)?,
    }
    Ok(())
}

/// In the syntax of PostgreSQL's arrays.
pub(super) fn write_array(
    out: &mut Vec<u8>,
    items: &RawArray,
    is_json: bool,
    is_bytea: bool,
    depth: usize,
) -> Result<()> {
    out.push(b'{');
    for (at, item) in items.into_iter().enumerate() {
        out.extend((at > 0).then_some(b','));
        match item? {
            RawBsonRef::Null | RawBsonRef::Undefined => put(out, "NULL"),
            RawBsonRef::Array(inner) if !is_json && depth < MAX_DEPTH => {
                write_array(out, inner, false, is_bytea, depth + 1)?
            }
            item => {
                let mut text = Vec::new();
                if is_json {
                    write_json(&mut text, item, JsonUsage::Column, 0)
                } else {
                    write_text(&mut text, item, is_bytea)
                }?;
                out.push(b'"');
                out.extend(text.into_iter().flat_map(|byte| {
                    matches!(byte, b'"' | b'\\').then_some(b'\\').into_iter().chain([byte])
                }));
                out.push(b'"');
            }
        }
    }
    out.push(b'}');
    Ok(())
}
