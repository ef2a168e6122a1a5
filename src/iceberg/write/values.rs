//! Converts SQL values to those of an Iceberg type, and finds the rows that it cannot hold.

use crate::format::schema::{arrow_fields, position_by_name};
use crate::read::projection::{collection, default_values};
use crate::{IcebergType, NestedField};
use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StructArray, UInt32Array, make_array};
use arrow::compute::{max, min, take_record_batch};
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use eddyline_types::conversion::{cast, exported_numbers, texts};
use eddyline_types::{Error, Result, SqlState};
use std::ops::Range;
use std::sync::Arc;

fn check_range(values: &ArrayRef, valid: Range<i64>, others: &str) -> Result<()> {
    let counts = arrow::compute::cast(values, &DataType::Int64)?;
    let counts = counts.as_primitive::<Int64Type>();
    match [min(counts), max(counts)].iter().flatten().all(|count| valid.contains(count)) {
        true => Ok(()),
        false => Err(Error::user(SqlState("22008"), format!("Iceberg has no {others}"))),
    }
}

/// A column of the table, from the sink's or from its default.
pub(super) fn column(
    values: Option<&ArrayRef>,
    field: &NestedField,
    rows: usize,
) -> Result<ArrayRef> {
    let values = part(values, field, rows)?;
    if field.required && values.null_count() > 0 {
        return Err(
            field.blame(Error::user(SqlState("23502"), "the Iceberg table requires a value"))
        );
    }
    Ok(values)
}

fn part(values: Option<&ArrayRef>, field: &NestedField, rows: usize) -> Result<ArrayRef> {
    values
        .map_or_else(
            || default_values(field.write_default.as_ref(), &field.of, rows),
            |values| convert(values, &field.of),
        )
        .map_err(|error| field.blame(error))
}

fn convert(values: &ArrayRef, to: &IcebergType) -> Result<ArrayRef> {
    let target = to.to_arrow()?;
    match (to, values.data_type()) {
        (IcebergType::String, from) if *from != target => Ok(Arc::new(texts(values))),
        (IcebergType::Struct(fields), DataType::Struct(own)) => {
            let source = |at| {
                own.iter()
                    .position(|own| position_by_name(fields, own.name()) == Some(at))
                    .map(|own| values.as_struct().column(own))
            };
            let parts = fields
                .iter()
                .enumerate()
                .map(|(at, field)| part(source(at), field, values.len()))
                .collect::<Result<_>>()?;
            Ok(Arc::new(StructArray::try_new(
                arrow_fields(fields)?,
                parts,
                values.nulls().cloned(),
            )?))
        }
        (
            IcebergType::List(_) | IcebergType::Map(_),
            DataType::List(item) | DataType::LargeList(item),
        ) => {
            let (_, offsets, items, nulls) =
                arrow::compute::cast(values, &DataType::List(item.clone()))?
                    .as_list::<i32>()
                    .clone()
                    .into_parts();
            let items =
                items.slice(offsets[0] as usize, (offsets[values.len()] - offsets[0]) as usize);
            let parts = if matches!(to, IcebergType::Map(_)) {
                items.as_struct().columns()
            } else {
                std::slice::from_ref(&items)
            };
            let parts = parts
                .iter()
                .zip(to.children())
                .map(|(values, field)| column(Some(values), field, items.len()))
                .collect::<Result<_>>()?;
            collection(
                to,
                arrow::buffer::OffsetBuffer::from_lengths(offsets.lengths()),
                parts,
                nulls,
            )
        }
        (IcebergType::Decimal(..), _) => exported_numbers(&cast(values, &target)?),
        (IcebergType::Date, _) => {
            check_range(values, i64::from(i32::MIN) + 1..i32::MAX.into(), "infinite date")
                .map(|()| values.clone())
        }
        (IcebergType::Time, _) => check_range(values, 0..86_400_000_000, "time 24:00")
            .and_then(|()| cast(values, &target)),
        (IcebergType::Timestamp(_, is_utc), DataType::Timestamp(unit, _)) => {
            check_range(values, i64::MIN + 1..i64::MAX, "infinite timestamp")?;
            let in_utc = values
                .to_data()
                .into_builder()
                .data_type(DataType::Timestamp(*unit, is_utc.then(|| "UTC".into())));
            cast(&make_array(in_utc.build()?), &target)
        }
        (IcebergType::Fixed(_), _) => Ok(arrow::compute::cast_with_options(
            values,
            &target,
            &arrow::compute::CastOptions { safe: false, ..Default::default() },
        )?),
        _ => cast(values, &target),
    }
}

/// As [`column()`]. Rounding would merge keys, so it is an error.
pub(super) fn key_column(values: &ArrayRef, field: &NestedField) -> Result<ArrayRef> {
    let stored = column(Some(values), field, values.len())?;
    if matches!(field.of, IcebergType::Decimal(..)) && stored.data_type() != values.data_type() {
        let canonical = eddyline_types::key::canonical;
        if *canonical(&cast(&stored, values.data_type())?)? != *canonical(values)? {
            return Err(field.blame(Error::user(
                SqlState::NUMERIC_OUT_OF_RANGE,
                format!("type {} would round the key", field.of),
            )));
        }
    }
    // SQL has one NaN and one zero.
    let Some(numbers) =
        stored.data_type().is_floating().then(|| cast(&stored, &DataType::Float64)).transpose()?
    else {
        return Ok(stored);
    };
    let canonical = numbers
        .as_primitive::<Float64Type>()
        .unary::<_, Float64Type>(|value| if value.is_nan() { f64::NAN } else { value + 0.0 });
    Ok(arrow::compute::cast(&canonical, stored.data_type())?)
}

/// Converts one or more rows, in ascending order, or else finds by bisection those that fail.
pub(super) fn convert_rows<T>(
    rows: &RecordBatch,
    picks: &[u32],
    convert: &dyn Fn(&RecordBatch) -> Result<T>,
) -> Result<T, Vec<(usize, Error)>> {
    let picked = if picks.len() == rows.num_rows() {
        Ok(rows.clone())
    } else {
        take_record_batch(rows, &UInt32Array::from(picks.to_vec()))
    };
    picked.map_err(Error::from).and_then(|picked| convert(&picked)).map_err(|error| {
        let halves = picks.chunks(picks.len().div_ceil(2)).filter(|half| half.len() < picks.len());
        let failed = Vec::from_iter(
            halves.filter_map(|half| convert_rows(rows, half, convert).err()).flatten(),
        );
        if failed.is_empty() { vec![(picks[0] as usize, error)] } else { failed }
    })
}

/// A sink's rows as a scan of these fields would give them. A required field may be NULL.
pub fn stored_rows(
    rows: &RecordBatch,
    fields: &[NestedField],
    key: &[usize],
) -> Result<RecordBatch> {
    let stored = rows.columns().iter().zip(fields).enumerate().map(|(at, (values, field))| {
        let field = field.relaxed();
        let values = match key.contains(&at) {
            true => key_column(values, &field),
            false => column(Some(values), &field, values.len()),
        };
        Ok((field.name, values?, true))
    });
    Ok(RecordBatch::try_from_iter_with_nullable(stored.collect::<Result<Vec<_>>>()?)?)
}
