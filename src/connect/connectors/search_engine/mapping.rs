//! Mappings. Without one, the first value would fix a field's type.

use crate::options::refused;
use crate::sink::rejection;
use eddyline_formats::Datum;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Result, SqlType};
use serde_json::{Map, Value, json};

/// A column of this name may be the key, and is no field of the document.
pub(super) const ID: &str = "_id";
const METADATA_FIELDS: [&str; 9] = [
    ID,
    "_index",
    "_source",
    "_routing",
    "_version",
    "_seq_no",
    "_field_names",
    "_ignored",
    "_doc_count",
];

fn of_type(of: &SqlType) -> Value {
    let name = match of {
        SqlType::Array(element) => return of_type(element),
        SqlType::Composite(_, fields) => {
            return json!({ "properties": Value::from_iter(fields.iter().map(|(name, of)| (name, of_type(of)))) });
        }
        // Their members have no fixed names or types, so they are stored and not indexed.
        SqlType::Json | SqlType::Jsonb | SqlType::Map(_) => {
            return json!({ "type": "object", "enabled": false });
        }
        SqlType::Text | SqlType::Varchar(_) => {
            return json!({ "type": "text", "fields": { "keyword": { "type": "keyword", "ignore_above": 256 } } });
        }
        SqlType::Bytea | SqlType::TsVector => return json!({ "type": "text", "index": false }),
        SqlType::Boolean => "boolean",
        SqlType::SmallInt | SqlType::Integer | SqlType::BigInt | SqlType::Oid => "long",
        SqlType::Real | SqlType::Vector(_) | SqlType::HalfVector(_) => "float",
        SqlType::Double | SqlType::Numeric(_) => "double",
        SqlType::Date | SqlType::Timestamp(_) | SqlType::Timestamptz(_) => "date",
        _ => "keyword",
    };
    json!({ "type": name })
}

/// The mapping of each column.
pub(super) fn properties(spec: &ConnectorSpec) -> Result<Value> {
    let has_id = spec.options.get("primary_key").is_some_and(|key| key.trim() == ID);
    let columns = spec.columns.iter().filter(|column| !has_id || column.name != ID);
    match columns.clone().find(|column| METADATA_FIELDS.contains(&column.name.as_str())) {
        Some(column) => {
            Err(refused(format!("\"{}\" cannot be a field of a document", column.name))
                .with_hint("Rename the column with AS. A column _id may be the whole primary_key."))
        }
        None => Ok(columns.map(|column| (&column.name, of_type(&column.ty.sql_type()))).collect()),
    }
}

/// The mapping of a field of an object, or null. Dots in its name stand for nested objects.
pub(super) fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    name.split('.').fold(object, |object, part| &object["properties"][part])
}

/// The properties that an object's mapping lacks, unless its author has turned new fields off.
pub(super) fn missing(wanted: &Value, object: &Value) -> Result<Option<Value>> {
    let mut lacking = Map::new();
    for (name, own) in wanted.as_object().into_iter().flatten() {
        match field(object, name) {
            Value::Null if object["dynamic"] == "strict" => {
                return Err(refused(format!(
                    "the index has a strict mapping without field \"{name}\""
                )));
            }
            Value::Null if object["dynamic"] == "false" || object["enabled"] == false => {}
            Value::Null => drop(lacking.insert(name.clone(), own.clone())),
            known => {
                let kind = known["type"].as_str().unwrap_or("object");
                let inner = missing(&own["properties"], known)?
                    .filter(|_| matches!(kind, "object" | "nested"));
                lacking.extend(
                    inner.map(|inner| (name.clone(), json!({ "type": kind, "properties": inner }))),
                );
            }
        }
    }
    Ok((!lacking.is_empty()).then(|| lacking.into()))
}

fn has_fraction(number: &str) -> bool {
    match number
        .split_once('.')
        .filter(|(_, fraction)| fraction.bytes().all(|digit| digit.is_ascii_digit()))
    {
        Some((_, fraction)) => fraction.bytes().any(|digit| digit != b'0'),
        None => number.parse::<f64>().is_ok_and(|number| number.fract() != 0.0),
    }
}

/// Whether a field would index another value. A floating-point field may round any number but one
/// of an integer type.
fn is_coerced(value: &Datum<'_>, mapping: &Value) -> Result<bool> {
    let exceeds = |bits: u32| match value {
        Datum::Integer(number) if *number != 0 => {
            number.unsigned_abs() >> number.trailing_zeros() >> bits != 0
        }
        _ => false,
    };
    Ok(match mapping["type"].as_str().unwrap_or_default() {
        "long" | "integer" | "short" | "byte" | "unsigned_long" | "integer_range"
        | "long_range" => {
            !matches!(value, Datum::Integer(_)) && has_fraction(value.to_text()?.trim())
        }
        "half_float" => exceeds(11),
        "float" => exceeds(f32::MANTISSA_DIGITS),
        "double" => exceeds(f64::MANTISSA_DIGITS),
        "scaled_float" => value.to_text()?.trim().parse::<f64>().is_ok_and(|number| {
            let scaled = number * mapping["scaling_factor"].as_f64().unwrap_or(1.0);
            (scaled.round() as i64 as f64 - scaled).abs() > scaled.abs() * 4.0 * f64::EPSILON
        }),
        "boolean" => value.to_text()?.is_empty(),
        _ => false,
    })
}

/// Rejects a value that a field or one of its subfields would coerce. The server rejects other
/// misfits itself.
pub(super) fn check(name: &str, value: Datum<'_>, mapping: &Value) -> Result<()> {
    let is_range = mapping["type"].as_str().is_some_and(|kind| kind.ends_with("_range"));
    match value {
        _ if mapping.is_null() || mapping["enabled"] == false => Ok(()),
        Datum::Null => Ok(()),
        Datum::Document(_) => check(name, Datum::parse_json(&value.to_text()?)?, mapping),
        Datum::Json(_) => check(name, value.expanded()?, mapping),
        Datum::List(items) => items.into_iter().try_for_each(|item| check(name, item, mapping)),
        Datum::Record(bounds) if is_range => {
            bounds.into_iter().try_for_each(|(_, bound)| check(name, bound, mapping))
        }
        Datum::Record(members) => members
            .into_iter()
            .try_for_each(|(name, value)| check(&name, value, field(mapping, &name))),
        scalar => {
            for indexed in
                mapping["fields"].as_object().into_iter().flat_map(Map::values).chain([mapping])
            {
                if is_coerced(&scalar, indexed)? {
                    return Err(rejection(format!(
                        "field \"{name}\" has type {}, which cannot index the value exactly",
                        indexed["type"]
                    )));
                }
            }
            Ok(())
        }
    }
}
