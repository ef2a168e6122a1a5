//! `format_type` for PostgreSQL's built-in types.

use super::builtin;
use arrow::array::AsArray;
use arrow::datatypes::UInt32Type;
use eddyline_types::sql_types::{IntervalFields, SqlType};

/// The modifiers of character types and of `numeric` include the size of a varlena header.
const HEADER_BYTES: i64 = 4;

pub(super) fn format_type(oid: i64, modifier: Option<i64>) -> String {
    builtin_name(oid, modifier).unwrap_or_else(|| if oid == 0 { "-" } else { "???" }.to_owned())
}

fn builtin_name(oid: i64, modifier: Option<i64>) -> Option<String> {
    let types = builtin::rows("pg_type")?;
    let row = types["oid"]
        .as_primitive::<UInt32Type>()
        .values()
        .iter()
        .position(|own| i64::from(*own) == oid)?;
    let name = types["typname"].as_string::<i32>().value(row);
    match types["typelem"].as_primitive::<UInt32Type>().value(row) {
        element if element != 0 && name.starts_with('_') => {
            Some(builtin_name(element.into(), modifier)? + "[]")
        }
        _ => Some(sql_name(name, modifier)),
    }
}

fn sql_name(name: &str, modifier: Option<i64>) -> String {
    let declared = |offset: i64| {
        modifier.filter(|modifier| *modifier >= offset).map(|modifier| modifier - offset)
    };
    let size = |offset: i64| declared(offset).map(|size| format!("({size})")).unwrap_or_default();
    match name {
        "bool" => "boolean".into(),
        "char" | "any" => format!("\"{name}\""),
        "int2" => "smallint".into(),
        "int4" => "integer".into(),
        "int8" => "bigint".into(),
        "float4" => "real".into(),
        "float8" => "double precision".into(),
        // `character` and `bit` without a length would mean a length of 1.
        "bpchar" if modifier == Some(-1) => name.into(),
        "bit" if modifier == Some(-1) => "\"bit\"".into(),
        "bpchar" => format!("character{}", size(HEADER_BYTES)),
        "varchar" => format!("character varying{}", size(HEADER_BYTES)),
        "interval" => declared(0).map_or(name.into(), |bits| {
            let digits = u8::try_from(bits & 0xffff).ok();
            match IntervalFields((bits >> 16) as u16) {
                all if all.name().is_empty() => SqlType::Interval(digits),
                fields => SqlType::QualifiedInterval(fields, digits),
            }
            .to_string()
        }),
        "bit" => format!("bit{}", size(0)),
        "varbit" => format!("bit varying{}", size(0)),
        "time" | "timestamp" => format!("{name}{} without time zone", size(0)),
        "timetz" | "timestamptz" => {
            format!("{}{} with time zone", name.trim_end_matches("tz"), size(0))
        }
        // The scale is a signed number of 11 bits.
        "numeric" => declared(HEADER_BYTES)
            .map_or(name.into(), |bits| format!("numeric({},{})", bits >> 16, bits << 53 >> 53)),
        _ => name.into(),
    }
}
