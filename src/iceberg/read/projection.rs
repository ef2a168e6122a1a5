//! Gives a data file's columns the table's schema: by field ID, with promoted types, and with
//! values for the fields that it lacks.

use crate::format::literal::SingleValue;
use crate::format::schema::arrow_fields;
use crate::{IcebergType, NestedField, malformed};
use arrow::array::*;
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::{CastOptions, cast, cast_with_options, concat, take};
use arrow::datatypes::{DataType, Field, Fields};
use eddyline_types::Result;
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use serde_json::Value;
use std::sync::Arc;

pub(super) fn stored_id(field: &Field) -> Option<i32> {
    field.metadata().get(PARQUET_FIELD_ID_META_KEY)?.parse().ok()
}

/// A field's entry in one level of a name mapping.
fn mapped(mapping: &Value, id: i32) -> &Value {
    mapping
        .as_array()
        .and_then(|entries| entries.iter().find(|entry| entry["field-id"] == id))
        .unwrap_or(&Value::Null)
}

/// The stored field that has an ID, by itself or by the table's name mapping.
pub(super) fn position_of(stored: &Fields, id: i32, mapping: &Value) -> Option<usize> {
    let is_mapped = |field: &Field| {
        mapped(mapping, id)["names"]
            .as_array()
            .is_some_and(|names| names.iter().any(|name| name == field.name()))
    };
    stored
        .iter()
        .position(|field| stored_id(field).map_or_else(|| is_mapped(field), |own| own == id))
}

/// A list from its elements, or a map from its keys and values.
pub(crate) fn collection(
    of: &IcebergType,
    offsets: OffsetBuffer<i32>,
    mut parts: Vec<ArrayRef>,
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef> {
    let fields = arrow_fields(of.children())?;
    Ok(match of.to_arrow()? {
        DataType::Map(entries, _) => Arc::new(MapArray::try_new(
            entries,
            offsets,
            StructArray::try_new(fields, parts, None)?,
            nulls,
            false,
        )?),
        _ => Arc::new(ListArray::try_new(fields[0].clone(), offsets, parts.remove(0), nulls)?),
    })
}

fn strict_cast(array: &dyn Array, of: &IcebergType) -> Result<ArrayRef> {
    Ok(cast_with_options(
        array,
        &of.to_arrow()?,
        &CastOptions { safe: false, ..CastOptions::default() },
    )?)
}

fn repeated(value: &dyn Array, rows: usize) -> Result<ArrayRef> {
    Ok(take(value, &UInt32Array::from_value(0, rows), None)?)
}

/// A default in the specification's JSON, for some rows.
pub(crate) fn default_values(
    json: Option<&Value>,
    of: &IcebergType,
    rows: usize,
) -> Result<ArrayRef> {
    let Some(json) = json.filter(|json| !json.is_null()) else {
        return Ok(new_null_array(&of.to_arrow()?, rows));
    };
    let text = json.as_str().map_or_else(|| json.to_string(), str::to_owned);
    let all = |(items, field): (&Value, &NestedField)| -> Result<ArrayRef> {
        let mut items = items.as_array().into_iter().flatten();
        items.try_fold(default_values(None, &field.of, 0)?, |all, item| {
            Ok(concat(&[&all, &default_values(Some(item), &field.of, 1)?])?)
        })
    };
    let value = match of {
        IcebergType::Struct(fields) => {
            let parts = fields.iter().map(|field| {
                default_values(
                    json.get(field.id.to_string()).or(field.initial_default.as_ref()),
                    &field.of,
                    1,
                )
            });
            Arc::new(StructArray::try_new_with_length(
                arrow_fields(fields)?,
                parts.collect::<Result<_>>()?,
                None,
                1,
            )?)
        }
        IcebergType::List(_) | IcebergType::Map(_) => {
            let parts: Vec<_> = [json.get("keys").unwrap_or(json), &json["values"]]
                .into_iter()
                .zip(of.children())
                .map(all)
                .collect::<Result<_>>()?;
            collection(of, OffsetBuffer::from_lengths([parts[0].len()]), parts, None)?
        }
        IcebergType::Uuid | IcebergType::Fixed(_) | IcebergType::Binary => {
            let bytes = eddyline_formats::hexadecimal(&text.replace('-', ""))
                .ok_or_else(|| malformed("a default is not hexadecimal"))?;
            SingleValue::Bytes(bytes).to_array(of)?
        }
        _ => strict_cast(&StringArray::from(vec![text]), of)?,
    };
    repeated(&value, rows)
}

pub(super) struct FileProjection {
    /// The values of identity partitions, by the ID of their source.
    pub constants: Vec<(i32, Option<SingleValue>)>,
}

impl FileProjection {
    pub fn fields(
        &self,
        stored: &StructArray,
        wanted: &[NestedField],
        mapping: &Value,
    ) -> Result<Vec<ArrayRef>> {
        let column = |field: &NestedField| {
            let constant = self.constants.iter().find(|(id, _)| *id == field.id);
            let found = position_of(
                stored.fields(),
                field.id,
                if constant.is_some() { &Value::Null } else { mapping },
            );
            match (found, constant) {
                (Some(at), _) => self.convert(stored.column(at), field, mapping),
                (None, Some((_, Some(value)))) => {
                    repeated(&value.to_array(&field.of)?, stored.len())
                }
                (None, _) => default_values(
                    field.initial_default.as_ref().filter(|_| constant.is_none()),
                    &field.of,
                    stored.len(),
                ),
            }
        };
        wanted.iter().map(|field| column(field).map_err(|error| field.blame(error))).collect()
    }

    fn convert(&self, array: &ArrayRef, field: &NestedField, mapping: &Value) -> Result<ArrayRef> {
        let mapping = &mapped(mapping, field.id)["fields"];
        let nulls = array.nulls().cloned();
        match (&field.of, array.data_type()) {
            (IcebergType::Unknown, _) | (_, DataType::Null) => {
                default_values(None, &field.of, array.len())
            }
            (IcebergType::Struct(fields), DataType::Struct(_)) => {
                let parts = self.fields(array.as_struct(), fields, mapping)?;
                Ok(Arc::new(StructArray::try_new_with_length(
                    arrow_fields(fields)?,
                    parts,
                    nulls,
                    array.len(),
                )?))
            }
            (
                IcebergType::List(item),
                DataType::List(stored)
                | DataType::LargeList(stored)
                | DataType::FixedSizeList(stored, _),
            ) => {
                let (_, offsets, items, _) = cast(array, &DataType::List(stored.clone()))?
                    .as_list::<i32>()
                    .clone()
                    .into_parts();
                collection(
                    &field.of,
                    offsets,
                    vec![self.convert(&items, &item[0], mapping)?],
                    nulls,
                )
            }
            (IcebergType::Map(pair), DataType::Map(..)) => {
                let parts = array
                    .as_map()
                    .entries()
                    .columns()
                    .iter()
                    .zip(pair.iter())
                    .map(|(part, field)| self.convert(part, field, mapping));
                collection(
                    &field.of,
                    array.as_map().offsets().clone(),
                    parts.collect::<Result<_>>()?,
                    nulls,
                )
            }
            (of, stored) if stored.is_nested() || !of.children().is_empty() => {
                Err(malformed(format_args!("a file has {stored} for {of}")))
            }
            (of, _) => strict_cast(array, of).map_err(|error| malformed(error.message())),
        }
    }
}
