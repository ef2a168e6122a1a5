//! PostgreSQL's assignment casts, for values stored in a column or bound to a parameter. Numbers
//! are rounded and text is parsed. A value that does not fit is an error, never NULL.

use crate::errors::from_arrow;
use crate::operators;
use crate::pg_types::NUMERIC;
use arrow::array::{
    Array, ArrayRef, AsArray, Date32Array, Float32Array, Float64Array, IntervalMonthDayNanoArray,
    StringArray, Time64MicrosecondArray, TimestampMicrosecondArray,
};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, FieldRef, Float64Type, IntervalMonthDayNano,
    IntervalMonthDayNanoType, Time64MicrosecondType, TimeUnit, TimestampMicrosecondType,
};
use eddyline_types::conversion::{cast_or_null, through_text};
use eddyline_types::json::{Json, JsonKind};
use eddyline_types::map;
use eddyline_types::network::{self, InetValue};
use eddyline_types::numeric::{self, DECIMAL_NAN, NumberType};
use eddyline_types::sql_types::{JSON, JSONB, TIMETZ, is_composite, is_json, is_text};
use eddyline_types::timetz::{self, ZonedTime};
use eddyline_types::value_parse::parse_column;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result, SqlState, vector};
use std::sync::Arc;

const DAY_MICROS: i64 = 86_400_000_000;

fn has_numbers(array: &DataType) -> bool {
    matches!(array, DataType::List(element) if element.data_type().is_number() || has_numbers(element.data_type()))
}

/// Whether PostgreSQL has an assignment cast: among numbers, among date/time types, from any type
/// to text, or from a `literal`.
pub fn is_assignable(from: &DataType, to: &DataType, literal: bool) -> bool {
    let time = |t: &DataType| matches!(t, DataType::Date32 | DataType::Timestamp(..));
    let list = |t: &DataType| {
        matches!(t, DataType::List(_) | DataType::FixedSizeList(..) | DataType::LargeList(_))
    };
    if [from, to].into_iter().all(list) && vector::is_vector(from) != vector::is_vector(to) {
        return if vector::is_vector(to) {
            has_numbers(from)
        } else {
            vector::as_arrays(from).as_ref() == Some(to)
        };
    }
    from == to
        || *from == DataType::Null
        || (from.is_number() && to.is_number())
        || (time(from) && time(to))
        || (is_text(to) && !matches!(from, DataType::Binary))
        || (literal && is_text(from))
        || (list(from) && list(to))
        || (network::is_network(from) && network::is_network(to))
        || matches!(
            (from, to),
            (DataType::Timestamp(..) | DataType::Interval(_), DataType::Time64(_))
        )
        || matches!((from, to), (DataType::Time64(_), DataType::Interval(_)))
        || (is_composite(from) && is_composite(to))
        || (is_json(from) && is_json(to))
        || matches!(
            (from, to),
            (DataType::Time64(_) | DataType::Timestamp(_, Some(_)), &TIMETZ)
                | (&TIMETZ, DataType::Time64(_))
        )
        || matches!(
            (from, to),
            (DataType::Time64(_), DataType::Time64(_))
                | (DataType::Interval(_), DataType::Interval(_))
        )
}

/// Casts an array. Fails at the first value that does not fit.
pub fn assign(array: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    let from = array.data_type();
    if from == to {
        return Ok(array.clone());
    }
    if is_text(from) {
        let texts = strict(array, &DataType::Utf8)?;
        return parse_column(to, &texts.as_string::<i32>().iter().collect::<Vec<_>>());
    }
    if is_text(to) {
        let texts = TextColumn::new(array.as_ref());
        let spelt = (0..array.len()).map(|row| array.is_valid(row).then(|| spelling(&texts, row)));
        return strict(&(Arc::new(StringArray::from_iter(spelt)) as ArrayRef), to);
    }
    match (from, to) {
        (&JSON | &JSONB, &JSON | &JSONB) => through_text(array, to),
        (&JSON, _) => from_json(&through_text(array, &JSONB)?, to),
        (&JSONB, _) => from_json(array, to),
        _ if from.is_number() && to.is_number() => assign_number(array, to),
        (DataType::Time64(_) | DataType::Timestamp(..), &TIMETZ) => {
            let times = assign(array, &DataType::Time64(TimeUnit::Microsecond))?;
            timetz::column(
                times
                    .as_primitive::<Time64MicrosecondType>()
                    .iter()
                    .map(|micros| Some(ZonedTime { micros: micros?, offset: 0 })),
            )
        }
        (&TIMETZ, DataType::Time64(_)) => Ok(Arc::new(
            array
                .as_fixed_size_binary()
                .iter()
                .map(|bytes| Some(ZonedTime::decode(bytes?).micros))
                .collect::<Time64MicrosecondArray>(),
        )),
        (DataType::List(_), _) if vector::is_vector(to) => vector::precision(to).cast_arrays(array),
        _ if vector::is_vector(from) && vector::is_halfvec(to) => {
            vector::VectorType::Half.cast_vectors(array)
        }
        (DataType::List(_), DataType::List(element)) => assign_list(array, element, to),
        _ if network::is_network(from) && network::is_network(to) => Ok(network::column(
            array.as_fixed_size_binary().iter().map(|value| value.map(InetValue::decode)).collect(),
            to,
        )),
        (DataType::Struct(given), DataType::Struct(fields)) if given.len() == fields.len() => {
            let columns = array
                .as_struct()
                .columns()
                .iter()
                .zip(fields)
                .map(|(column, field)| assign(column, field.data_type()));
            Ok(Arc::new(arrow::array::StructArray::try_new(
                fields.clone(),
                columns.collect::<Result<_>>()?,
                array.nulls().cloned(),
            )?))
        }
        _ => assign_time(array, to),
    }
}

fn assign_number(array: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    let from = array.data_type();
    match (from, to) {
        // Halves to even, as `rint` does.
        _ if from.is_floating() && to.is_integer() => {
            let rounded: Float64Array = strict(array, &DataType::Float64)?
                .as_primitive::<Float64Type>()
                .unary(f64::round_ties_even);
            strict(&(Arc::new(rounded) as ArrayRef), to)
        }
        // Correctly rounded for the precisions that the binder leaves to it.
        (DataType::Decimal128(_, scale), _) if to.is_floating() => {
            let unit = 10f64.powi((*scale).into());
            let double =
                |value: i128| if value == DECIMAL_NAN { f64::NAN } else { value as f64 / unit };
            strict(
                &(Arc::new(array.as_primitive::<Decimal128Type>().unary::<_, Float64Type>(double))
                    as ArrayRef),
                to,
            )
        }
        // As stored plans of earlier releases round.
        (DataType::Decimal256(..), DataType::Float32) => {
            assign(&assign(array, &DataType::Float64)?, to)
        }
        (DataType::Decimal256(_, ..38), DataType::Float64) => strict(array, to),
        _ if from.is_integer() && to.is_decimal() => strict(array, to),
        _ if from.is_sql_numeric() || to.is_sql_numeric() => numeric::cast(array, to),
        (DataType::Float64, DataType::Float32) => {
            let narrow = |wide: f64| match wide as f32 {
                narrow if narrow.is_infinite() && wide.is_finite() => {
                    Err(Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "value out of range: overflow"))
                }
                narrow if narrow == 0.0 && wide != 0.0 => Err(Error::user(
                    SqlState::NUMERIC_OUT_OF_RANGE,
                    "value out of range: underflow",
                )),
                narrow => Ok(narrow),
            };
            let narrow: Float32Array = array.as_primitive::<Float64Type>().try_unary(narrow)?;
            Ok(Arc::new(narrow))
        }
        _ => strict(array, to),
    }
}

fn assign_list(array: &ArrayRef, element: &FieldRef, to: &DataType) -> Result<ArrayRef> {
    // A slice shares its elements with other rows, whose values must not fail the cast.
    let own = arrow::compute::take(
        array,
        &arrow::array::UInt32Array::from_iter_values(0..array.len() as u32),
        None,
    )?;
    let (_, offsets, values, nulls) = own.as_list::<i32>().clone().into_parts();
    let lists = arrow::array::ListArray::try_new(
        element.clone(),
        offsets,
        assign(&values, element.data_type())?,
        nulls,
    )?;
    if map::parts(to).is_some() { map::sorted(&lists, false) } else { Ok(Arc::new(lists)) }
}

/// Casts between dates, times and intervals. Any other pair of types is left to Arrow.
fn assign_time(array: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    match (array.data_type(), to) {
        // Only the time zone label changes. Arrow's cast fails on infinities.
        (
            DataType::Timestamp(TimeUnit::Microsecond, _),
            DataType::Timestamp(TimeUnit::Microsecond, zone),
        ) => Ok(Arc::new(
            array
                .as_primitive::<TimestampMicrosecondType>()
                .clone()
                .with_timezone_opt(zone.clone()),
        )),
        (DataType::Date32, DataType::Timestamp(TimeUnit::Microsecond, zone)) => {
            let moment = |day: i32| match day {
                i32::MAX => Ok(i64::MAX),
                i32::MIN => Ok(i64::MIN),
                day => i64::from(day).checked_mul(DAY_MICROS).ok_or_else(|| {
                    Error::user(SqlState::DATETIME_OVERFLOW, "date out of range for timestamp")
                }),
            };
            let moments: TimestampMicrosecondArray =
                array.as_primitive::<Date32Type>().try_unary(moment)?;
            Ok(Arc::new(moments.with_timezone_opt(zone.clone())))
        }
        (DataType::Timestamp(TimeUnit::Microsecond, _), DataType::Date32) => {
            let day = |moment: i64| match moment {
                i64::MAX => i32::MAX,
                i64::MIN => i32::MIN,
                // The day count of any 64-bit timestamp fits in 32 bits.
                moment => moment.div_euclid(DAY_MICROS) as i32,
            };
            let days: Date32Array = array.as_primitive::<TimestampMicrosecondType>().unary(day);
            Ok(Arc::new(days))
        }
        (
            DataType::Timestamp(TimeUnit::Microsecond, _),
            DataType::Time64(TimeUnit::Microsecond),
        ) => {
            let time = |moment: i64| {
                (!matches!(moment, i64::MIN | i64::MAX)).then(|| moment.rem_euclid(DAY_MICROS))
            };
            Ok(Arc::new(
                array
                    .as_primitive::<TimestampMicrosecondType>()
                    .unary_opt::<_, Time64MicrosecondType>(time),
            ))
        }
        (DataType::Time64(_), DataType::Interval(_)) => {
            let times = strict(array, &DataType::Time64(TimeUnit::Microsecond))?;
            let intervals: IntervalMonthDayNanoArray = times
                .as_primitive::<Time64MicrosecondType>()
                .unary(|t| IntervalMonthDayNano::new(0, 0, t * 1000));
            Ok(Arc::new(intervals))
        }
        (DataType::Interval(_), DataType::Time64(_)) => {
            let times: Time64MicrosecondArray = array
                .as_primitive::<IntervalMonthDayNanoType>()
                .unary(|i| operators::time::move_time(0, i, true));
            strict(&(Arc::new(times) as ArrayRef), to)
        }
        _ => strict(array, to),
    }
}

/// Casts JSON to a number or boolean. JSON null is an error, as in PostgreSQL.
fn from_json(array: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    let values = array.as_binary::<i64>();
    let wanted = if *to == DataType::Boolean { JsonKind::True } else { JsonKind::Number };
    let texts = (0..values.len()).map(|row| {
        let json = Json(values.value(row));
        match json.kind() {
            _ if values.is_null(row) => Ok(None),
            JsonKind::True | JsonKind::False if wanted == JsonKind::True => {
                Ok(Some(if json.kind() == JsonKind::True { "t" } else { "f" }))
            }
            JsonKind::Number if wanted == JsonKind::Number => Ok(Some(json.text())),
            other => {
                let kind = if other == JsonKind::Number { "numeric" } else { other.name() };
                let message =
                    format!("cannot cast jsonb {kind} to type {}", crate::functions::type_name(to));
                Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, message))
            }
        }
    });
    let texts = texts.collect::<Result<Vec<_>>>()?;
    if wanted == JsonKind::True {
        parse_column(to, &texts)
    } else {
        assign(&parse_column(&NUMERIC, &texts)?, to)
    }
}

/// [`assign`], with NULL for a value that does not fit.
pub fn assign_or_null(array: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    cast_or_null(array, to, assign)
}

/// The result of a cast to text. Unlike the wire format, it spells out booleans and always includes
/// an address's prefix length.
fn spelling(texts: &TextColumn<'_>, row: usize) -> String {
    match texts {
        TextColumn::Bool(values) => values.value(row).to_string(),
        TextColumn::Network(values) => InetValue::decode(values.value(row)).text(true),
        _ => texts.text(row),
    }
}

pub(crate) fn strict(array: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    cast_with_options(array, to, &CastOptions { safe: false, ..CastOptions::default() })
        .map_err(from_arrow)
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{BooleanArray, Decimal128Array, Int64Array};

    fn one(array: impl Array + 'static, to: &DataType) -> String {
        match assign(&(Arc::new(array) as ArrayRef), to) {
            Ok(array) => TextColumn::new(array.as_ref()).text(0),
            Err(e) => e.sqlstate().0.to_owned(),
        }
    }

    #[test]
    fn what_does_not_fit_is_an_error() {
        let decimal =
            |v, p, s| Decimal128Array::from(vec![v]).with_precision_and_scale(p, s).unwrap();
        assert_eq!(one(StringArray::from(vec!["1x"]), &DataType::Int32), "22P02");
        assert_eq!(one(StringArray::from(vec![" 7 "]), &DataType::Int32), "7");
        assert_eq!(one(Int64Array::from(vec![3_000_000_000]), &DataType::Int32), "22003");
        assert_eq!(one(decimal(16, 2, 1), &DataType::Int32), "2");
        assert_eq!(one(decimal(-25, 2, 1), &DataType::Int64), "-3");
        assert_eq!(one(Float64Array::from(vec![2.5]), &DataType::Int16), "2");
        assert_eq!(one(Float64Array::from(vec![f64::NAN]), &DataType::Int16), "22003");
        assert_eq!(one(Int64Array::from(vec![123]), &DataType::Decimal128(3, 1)), "22003");
        assert_eq!(one(BooleanArray::from(vec![true]), &DataType::Utf8), "true");
        assert!(
            assign(&(Arc::new(Int64Array::from(vec![None])) as ArrayRef), &DataType::Int32)
                .unwrap()
                .is_null(0)
        );
    }

    #[test]
    fn types_that_postgres_keeps_apart_stay_apart() {
        assert!(!is_assignable(&DataType::Boolean, &DataType::Int32, true));
        assert!(!is_assignable(&DataType::Utf8, &DataType::Int32, false));
        assert!(is_assignable(&DataType::Utf8, &DataType::Int32, true));
        assert!(is_assignable(&DataType::Int64, &DataType::Utf8, false));
    }
}
