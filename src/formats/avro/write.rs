//! Avro output: derives a schema from columns, and encodes rows with any compatible schema.

use super::AvroSchema;
use super::schema::{AvroKind, AvroType, MAX_DEPTH};
use crate::convert::{Datum, TickUnit, match_name};
use crate::logical::LogicalAnnotation;
use crate::message::check_field_name;
use arrow::datatypes::{DataType, Fields};
use eddyline_types::sql_types::UUID;
use eddyline_types::sql_types::{LEGACY_NUMERIC, NUMERIC, is_composite};
use eddyline_types::{Error, Result, SqlState, map};
use serde_json::{Value, json};

/// The schema of a record with these fields.
pub fn record_schema(name: &str, fields: &Fields) -> Result<Value> {
    let field = |field: &arrow::datatypes::FieldRef| {
        let of = avro_type(
            &format!("{name}_{}", check_field_name(field.name(), "Avro")?),
            field.data_type(),
        )?;
        Ok(match field.is_nullable() {
            true => json!({ "name": field.name(), "type": ["null", of], "default": null }),
            false => json!({ "name": field.name(), "type": of }),
        })
    };
    Ok(
        json!({ "type": "record", "name": name, "namespace": "eddyline", "fields": fields.iter().map(field).collect::<Result<Vec<_>>>()? }),
    )
}

/// The schema of a change event around rows with these fields.
pub fn envelope_schema(fields: &Fields) -> Result<Value> {
    let source = [("connector", "string"), ("name", "string"), ("ts_ms", "long")]
        .map(|(name, of)| json!({ "name": name, "type": of }));
    Ok(json!({ "type": "record", "name": "Envelope", "namespace": "eddyline", "fields": [
        { "name": "before", "type": ["null", record_schema("Value", fields)?], "default": null },
        { "name": "after", "type": ["null", "Value"], "default": null },
        { "name": "op", "type": "string" },
        { "name": "source", "type": { "type": "record", "name": "Source", "fields": source } },
        { "name": "ts_ms", "type": "long" },
    ] }))
}

fn avro_type(name: &str, of: &DataType) -> Result<Value> {
    let logical =
        |physical: &str, logical: &str| json!({ "type": physical, "logicalType": logical });
    if let Some([_, value]) = map::parts(of) {
        return Ok(json!({ "type": "map", "values": ["null", avro_type(name, value)?] }));
    }
    Ok(match of {
        DataType::Boolean => json!("boolean"),
        DataType::Int16 | DataType::Int32 => json!("int"),
        DataType::Int64 | DataType::UInt32 => json!("long"),
        DataType::Float32 => json!("float"),
        DataType::Float64 => json!("double"),
        DataType::Decimal128(precision, scale @ 0..)
        | DataType::Decimal256(precision, scale @ 0..) => {
            json!({ "type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale })
        }
        &NUMERIC => avro_type(name, &LEGACY_NUMERIC)?,
        DataType::Binary => json!("bytes"),
        uuid if *uuid == UUID => logical("string", "uuid"),
        DataType::Date32 => logical("int", "date"),
        DataType::Time64(_) => logical("long", "time-micros"),
        DataType::Timestamp(_, Some(_)) => logical("long", "timestamp-micros"),
        DataType::Timestamp(_, None) => logical("long", "local-timestamp-micros"),
        DataType::List(item) => {
            json!({ "type": "array", "items": ["null", avro_type(name, item.data_type())?] })
        }
        DataType::LargeList(_) => json!({ "type": "array", "items": "float" }),
        DataType::Struct(fields) if is_composite(of) => record_schema(name, fields)?,
        // Avro's `duration` has no sign and no microseconds.
        _ => json!("string"),
    })
}

pub(super) fn put_integer(value: i64, out: &mut Vec<u8>) {
    prost::encoding::encode_varint((value << 1 ^ value >> 63) as u64, out);
}

pub(super) fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    put_integer(bytes.len() as i64, out);
    out.extend_from_slice(bytes);
}

/// Converts a count to another unit, dropping excess precision.
fn rescaled(count: i64, from: TickUnit, to: TickUnit) -> Option<i64> {
    if matches!(count, i64::MIN | i64::MAX) {
        return Some(count);
    }
    i64::try_from((i128::from(count) * i128::from(from.nanos())).div_euclid(to.nanos().into())).ok()
}

impl AvroSchema {
    /// Checks that records of the schema, or the rows of its change events, have a field for each
    /// of these columns and need no others.
    pub fn check_fields(&self, columns: &[&str], is_event: bool) -> Result<()> {
        let fields = |of: &AvroType| {
            of.records().take(1).flat_map(|at| &self.records[at].fields).collect::<Vec<_>>()
        };
        let root = fields(&self.root);
        let row = if is_event {
            root.iter()
                .filter(|field| field.name == "after")
                .flat_map(|after| fields(&after.of))
                .collect()
        } else {
            root
        };
        if self.root.records().next().is_none() && columns.len() == 1 {
            return Ok(());
        }
        let names: Vec<&str> = row.iter().map(|field| field.name.as_str()).collect();
        let is_optional = |of: &AvroType| {
            of.branches().iter().any(|branch| matches!(branch.kind, AvroKind::Null))
        };
        let unfilled = row.iter().find(|field| {
            field.default.is_none()
                && !is_optional(&field.of)
                && match_name(columns, &field.name).is_none()
        });
        let problem =
            match (columns.iter().find(|column| match_name(&names, column).is_none()), unfilled) {
                (Some(column), _) => {
                    format!("the Avro schema has no field for column \"{column}\"")
                }
                (None, Some(field)) => format!(
                    "field \"{}\" of the Avro schema has no default, and the sink has no such \
                     column",
                    field.name
                ),
                (None, None) => return Ok(()),
            };
        Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, problem))
    }

    /// Appends a record. A non-record schema encodes the only field.
    pub fn write(&self, record: &Datum<'_>, out: &mut Vec<u8>) -> Result<()> {
        match record {
            Datum::Record(fields) if fields.len() == 1 && self.root.records().next().is_none() => {
                self.value(&self.root, &fields[0].1, 0, out)
            }
            other => self.value(&self.root, other, 0, out),
        }
    }

    fn value(
        &self,
        of: &AvroType,
        datum: &Datum<'_>,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        match (&of.kind, datum) {
            _ if depth > MAX_DEPTH => {
                return Err(Error::user(
                    SqlState::LIMIT_EXCEEDED,
                    "the value is nested too deeply",
                ));
            }
            (AvroKind::Union(branches), _) => return self.branch(branches, datum, depth, out),
            (AvroKind::Null, Datum::Null) => {}
            (AvroKind::Array(_) | AvroKind::Map(_) | AvroKind::Record(_), Datum::Json(_)) => {
                self.value(of, &datum.clone().expanded()?, depth, out)?
            }
            (AvroKind::Array(_) | AvroKind::Map(_) | AvroKind::Record(_), Datum::Document(_)) => {
                self.value(of, &Datum::parse_json(&datum.to_text()?)?, depth, out)?;
            }
            (AvroKind::Array(item), Datum::List(items)) => {
                put_integer(items.len() as i64, out);
                items.iter().try_for_each(|one| self.value(item, one, depth + 1, out))?;
                out.extend((!items.is_empty()).then_some(0));
            }
            (AvroKind::Map(of), Datum::Record(entries)) => {
                put_integer(entries.len() as i64, out);
                for (key, value) in entries {
                    put_bytes(key.as_bytes(), out);
                    self.value(of, value, depth + 1, out)?;
                }
                out.extend((!entries.is_empty()).then_some(0));
            }
            (AvroKind::Record(at), Datum::Record(given)) => {
                for (position, field) in self.records[*at].fields.iter().enumerate() {
                    let exact = given
                        .get(position)
                        .into_iter()
                        .chain(given)
                        .find(|(name, _)| *name == field.name);
                    let written = match exact.or_else(|| {
                        given.iter().find(|(name, _)| name.eq_ignore_ascii_case(&field.name))
                    }) {
                        Some((_, value)) => self.value(&field.of, value, depth + 1, out),
                        None => self.value(
                            &field.of,
                            &Datum::parse_json(field.default.as_deref().unwrap_or("null"))?,
                            depth + 1,
                            out,
                        ),
                    };
                    written
                        .map_err(|error| error.context(format_args!("field \"{}\"", field.name)))?;
                }
            }
            _ => scalar(of, datum, out).ok_or_else(|| datum.mismatch(&self.type_name(of)))?,
        }
        Ok(())
    }

    /// The first branch that can hold the value. Text can hold anything, so it comes last.
    fn branch(
        &self,
        branches: &[AvroType],
        datum: &Datum<'_>,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let (start, mut failure) = (out.len(), None);
        let is_last = |of: &AvroType| {
            matches!(of.kind, AvroKind::Text) && !matches!(datum, Datum::Text(_) | Datum::Quoted(_))
        };
        let ordered = [false, true].into_iter().flat_map(|last| {
            branches.iter().enumerate().filter(move |(_, of)| is_last(of) == last)
        });
        for (at, of) in
            ordered.filter(|(_, of)| matches!(of.kind, AvroKind::Null) == (*datum == Datum::Null))
        {
            put_integer(at as i64, out);
            let Err(error) = self.value(of, datum, depth + 1, out) else { return Ok(()) };
            out.truncate(start);
            failure.get_or_insert(error);
        }
        Err(failure.unwrap_or_else(|| datum.mismatch("Avro union")))
    }

    fn type_name(&self, of: &AvroType) -> String {
        match (&of.kind, of.logical) {
            (AvroKind::Record(at), _) => self.records[*at].name.clone(),
            (AvroKind::Enum(name, _) | AvroKind::Fixed(name, _), _) => name.to_string(),
            (_, LogicalAnnotation::Decimal { precision, scale }) => {
                format!("decimal({precision}, {scale})")
            }
            (AvroKind::Text, _) => "string".to_owned(),
            (kind, _) => format!("{kind:?}").split('(').next().unwrap_or_default().to_lowercase(),
        }
    }
}

/// `None`: the type cannot hold the value.
fn scalar(of: &AvroType, datum: &Datum<'_>, out: &mut Vec<u8>) -> Option<()> {
    match (&of.kind, of.logical, datum) {
        (_, _, Datum::Null) => return None,
        (AvroKind::Boolean, _, Datum::Boolean(value)) => out.push(u8::from(*value)),
        (AvroKind::Int | AvroKind::Long, logical, _) => {
            let value = match (logical, datum) {
                (LogicalAnnotation::Date, Datum::Date(days)) => *days,
                (LogicalAnnotation::Time(to), Datum::Time(count, from))
                | (LogicalAnnotation::Timestamp(to, _), Datum::Timestamp(count, from, _)) => {
                    rescaled(*count, *from, to)?
                }
                _ => datum.to_integer()?,
            };
            put_integer(
                Some(value).filter(|value| {
                    matches!(of.kind, AvroKind::Long) || i32::try_from(*value).is_ok()
                })?,
                out,
            );
        }
        (AvroKind::Float, ..) => out.extend_from_slice(&datum.to_real()?.to_le_bytes()),
        (AvroKind::Double, ..) => out.extend_from_slice(&datum.to_double()?.to_le_bytes()),
        (
            AvroKind::Bytes | AvroKind::Fixed(..),
            LogicalAnnotation::Decimal { precision, scale },
            _,
        ) => {
            let precision =
                u16::try_from(precision).ok().filter(|digits| *digits > 0).unwrap_or(u16::MAX);
            let unscaled =
                crate::binary::unscaled(&datum.to_text().ok()?, precision, scale.try_into().ok()?)?;
            match of.kind {
                AvroKind::Fixed(_, size) => {
                    out.extend(std::iter::repeat_n(
                        if unscaled[0] < 0x80 { 0 } else { 0xff },
                        size.checked_sub(unscaled.len())?,
                    ));
                    out.extend(unscaled);
                }
                _ => put_bytes(&unscaled, out),
            }
        }
        (AvroKind::Bytes, _, Datum::Bytes(bytes) | Datum::Text(bytes)) => put_bytes(bytes, out),
        (AvroKind::Fixed(_, size), _, Datum::Bytes(bytes)) if bytes.len() == *size => {
            out.extend_from_slice(bytes)
        }
        (AvroKind::Fixed(_, 16), _, Datum::Uuid(bytes)) => out.extend_from_slice(bytes),
        (AvroKind::Text, ..) => put_bytes(datum.to_text().ok()?.as_bytes(), out),
        (AvroKind::Enum(_, symbols), ..) => {
            let label = datum.to_text().ok()?;
            put_integer(symbols.iter().position(|symbol| *symbol == label)? as i64, out);
        }
        _ => return None,
    }
    Some(())
}
