//! `extract`, `date_part`, `date_trunc` and `timezone` (for `AT TIME ZONE`), over the full range of
//! each type.

use crate::assignment::assign;
use crate::pg_types::{self, TIMESTAMP, timestamptz};
use arrow::array::{
    Array, ArrayRef, AsArray, Decimal128Array, Float64Array, IntervalMonthDayNanoArray,
    TimestampMicrosecondArray,
};
use arrow::datatypes::{
    DataType, Field, FieldRef, IntervalMonthDayNano, IntervalMonthDayNanoType,
    TimestampMicrosecondType,
};
use datafusion::common::Result;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};
use datafusion::scalar::ScalarValue;
use eddyline_types::numeric::{self, NUMERIC, Numeric, Rounding};
use eddyline_types::time_parse::{days_from_civil, unit};
use eddyline_types::time_zone::Zone;
use eddyline_types::timetz::{TIMETZ, ZonedTime};
use eddyline_types::value_text::civil_from_days;
use eddyline_types::{Error, SqlState};
use std::sync::Arc;

const SECOND: i64 = 1_000_000;
const DAY: i64 = 86_400 * SECOND;

/// All functions of this module.
pub fn all() -> Vec<Arc<ScalarUDF>> {
    let function = |name, kind| {
        Arc::new(ScalarUDF::from(DateFunction {
            name,
            kind,
            signature: Signature::any(2, Volatility::Immutable),
        }))
    };
    vec![
        function("eddy_extract", DateFunctionKind::Extract),
        function("eddy_numeric_extract", DateFunctionKind::ExtractNumeric),
        function("date_part", DateFunctionKind::Part),
        function("date_trunc", DateFunctionKind::Trunc),
        function("timezone", DateFunctionKind::Zone),
    ]
}

/// `extract(field FROM value)`.
pub fn extract() -> Arc<ScalarUDF> {
    all().swap_remove(0)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum DateFunctionKind {
    Extract,
    /// With a scale per value.
    ExtractNumeric,
    Part,
    Trunc,
    Zone,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct DateFunction {
    name: &'static str,
    kind: DateFunctionKind,
    signature: Signature,
}

fn external(error: Error) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// The canonical lower-case name of a unit. Zone names are only lowercased, since none is spelled
/// like a unit.
pub(crate) fn lower_unit(name: &str) -> String {
    unit(&name.to_lowercase()).to_owned()
}

fn text(value: &ScalarValue) -> Option<String> {
    value.try_as_str().flatten().map(lower_unit)
}

impl DateFunction {
    fn unknown(&self, types: &[DataType]) -> DataFusionError {
        let types: Vec<String> = types.iter().map(pg_types::name).collect();
        let name = self.name.trim_start_matches("eddy_").trim_start_matches("numeric_");
        external(Error::user(
            SqlState::UNDEFINED_FUNCTION,
            format!("function {name}({}) does not exist", types.join(", ")),
        ))
    }

    fn result(&self, types: &[DataType], first: Option<&ScalarValue>) -> Result<DataType> {
        let Some(of) = types.get(1) else { return Err(self.unknown(types)) };
        let is_time = matches!(
            of,
            DataType::Date32
                | DataType::Timestamp(..)
                | DataType::Interval(_)
                | DataType::Time64(_)
                | DataType::Null
                | &TIMETZ
        );
        match self.kind {
            DateFunctionKind::Zone => match of {
                DataType::Timestamp(_, Some(_)) | DataType::Date32 => Ok(TIMESTAMP),
                DataType::Timestamp(_, None) | DataType::Null => Ok(timestamptz()),
                _ => Err(self.unknown(types)),
            },
            DateFunctionKind::Trunc => match of {
                DataType::Date32 | DataType::Null => Ok(timestamptz()),
                DataType::Timestamp(_, None) => Ok(TIMESTAMP),
                DataType::Timestamp(_, Some(_)) => Ok(timestamptz()),
                DataType::Interval(_) => Ok(of.clone()),
                _ => Err(self.unknown(types)),
            },
            DateFunctionKind::ExtractNumeric if is_time => Ok(NUMERIC),
            DateFunctionKind::Part if is_time => Ok(DataType::Float64),
            DateFunctionKind::Extract if is_time => {
                let field = first.and_then(text).unwrap_or_default();
                Ok(DataType::Decimal128(38, extracted_scale(&field, of)))
            }
            DateFunctionKind::Part
            | DateFunctionKind::Extract
            | DateFunctionKind::ExtractNumeric => Err(self.unknown(types)),
        }
    }
}

/// The scale of the result of `extract`.
fn extracted_scale(field: &str, of: &DataType) -> i8 {
    match field {
        "second" => 6,
        "epoch" | "julian" if *of != DataType::Date32 => 6,
        "millisecond" => 3,
        _ => 0,
    }
}

impl ScalarUDFImpl for DateFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.result(types, None)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let types: Vec<DataType> = args.arg_fields.iter().map(|f| f.data_type().clone()).collect();
        let first = args.scalar_arguments.first().copied().flatten();
        Ok(Arc::new(Field::new(self.name, self.result(&types, first)?, true)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [names, values] = args.args.as_slice() else { return Err(self.unknown(&[])) };
        let constant =
            matches!((names, values), (ColumnarValue::Scalar(_), ColumnarValue::Scalar(_)));
        let rows = if constant { 1 } else { args.number_rows };
        let of = values.data_type();
        let values = values.to_array(rows)?;
        let names = match names {
            ColumnarValue::Scalar(name) => vec![text(name)],
            ColumnarValue::Array(names) => {
                let names = assign(names, &DataType::Utf8).map_err(external)?;
                names.as_string::<i32>().iter().map(|n| n.map(lower_unit)).collect()
            }
        };
        let name =
            |row: usize| if names.len() == 1 { names[0].as_deref() } else { names[row].as_deref() };
        let array =
            self.compute(&of, &values, &name, args.return_field.data_type()).map_err(external)?;
        if constant {
            Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&array, 0)?))
        } else {
            Ok(ColumnarValue::Array(array))
        }
    }
}

impl DateFunction {
    fn compute<'n>(
        &self,
        of: &DataType,
        values: &ArrayRef,
        name: &dyn Fn(usize) -> Option<&'n str>,
        to: &DataType,
    ) -> Result<ArrayRef, Error> {
        let rows = values.len();
        let numbers = |millionths: &dyn Fn(usize) -> Result<Option<i128>, Error>| match self.kind {
            DateFunctionKind::ExtractNumeric => {
                let value = |row: usize| {
                    millionths(row)?
                        .zip(name(row))
                        .map(|(value, field)| extracted(value, extracted_scale(field, of)))
                        .transpose()
                };
                numeric::collect((0..rows).map(value), to)
            }
            _ => self.numbers(rows, to, millionths),
        };
        if let Some(times) = values.as_fixed_size_binary_opt() {
            return numbers(&|row| {
                name(row)
                    .filter(|_| times.is_valid(row))
                    .map(|field| zoned_time_part(field, ZonedTime::decode(times.value(row))))
                    .transpose()
            });
        }
        let is_interval = matches!(of, DataType::Interval(_) | DataType::Time64(_));
        if is_interval {
            let values =
                assign(values, &DataType::Interval(arrow::datatypes::IntervalUnit::MonthDayNano))?;
            let values = values.as_primitive::<IntervalMonthDayNanoType>();
            let each = |row: usize| {
                name(row).filter(|_| values.is_valid(row)).map(|n| (n, values.value(row)))
            };
            if self.kind == DateFunctionKind::Trunc {
                let cut =
                    (0..rows).map(|row| each(row).map(|(n, v)| trunc_interval(n, v)).transpose());
                return Ok(Arc::new(cut.collect::<Result<IntervalMonthDayNanoArray, Error>>()?));
            }
            return numbers(&|row| each(row).map(|(n, v)| interval_part(n, v)).transpose());
        }
        let values = assign(values, &TIMESTAMP)?;
        let values = values.as_primitive::<TimestampMicrosecondType>();
        let each =
            |row: usize| name(row).filter(|_| values.is_valid(row)).map(|n| (n, values.value(row)));
        match self.kind {
            DateFunctionKind::Part
            | DateFunctionKind::Extract
            | DateFunctionKind::ExtractNumeric => {
                let zone = if let DataType::Timestamp(_, Some(name)) = of {
                    Zone::named(name)?
                } else {
                    Zone::UTC
                };
                if *to == NUMERIC
                    && *of != DataType::Date32
                    && (0..rows).all(|row| name(row) == Some("julian"))
                {
                    return numeric::collect(
                        values.iter().map(|instant| {
                            instant.map(|instant| julian_day(zone, instant)).transpose()
                        }),
                        to,
                    );
                }
                numbers(&|row| {
                    each(row).map_or(Ok(None), |(field, instant)| part_in(zone, field, instant))
                })
            }
            DateFunctionKind::Trunc => {
                let cut = (0..rows).map(|row| each(row).map(|(n, v)| trunc(n, v)).transpose());
                Ok(Arc::new(
                    cut.collect::<Result<TimestampMicrosecondArray, Error>>()?
                        .with_data_type(to.clone()),
                ))
            }
            DateFunctionKind::Zone => {
                let to_local = matches!(of, DataType::Timestamp(_, Some(_)) | DataType::Date32);
                let moved = (0..rows).map(|row| {
                    each(row).map(|(zone, v)| change_zone(zone, v, to_local)).transpose()
                });
                Ok(Arc::new(
                    moved
                        .collect::<Result<TimestampMicrosecondArray, Error>>()?
                        .with_data_type(to.clone()),
                ))
            }
        }
    }

    /// Millionths as doubles or decimals.
    fn numbers(
        &self,
        rows: usize,
        to: &DataType,
        millionths: impl Fn(usize) -> Result<Option<i128>, Error>,
    ) -> Result<ArrayRef, Error> {
        let all = (0..rows).map(millionths).collect::<Result<Vec<_>, _>>()?;
        Ok(match to {
            DataType::Decimal128(_, scale) => {
                if all.iter().any(|value| matches!(*value, Some(i128::MIN | i128::MAX))) {
                    let error = Error::user(
                        SqlState::NUMERIC_OUT_OF_RANGE,
                        "extract() of an infinite column value is not supported",
                    );
                    return Err(error.with_hint("Use date_part(), which returns double precision."));
                }
                let unit = 10i128.pow(6 - *scale as u32);
                Arc::new(
                    Decimal128Array::from_iter(all.into_iter().map(|v| v.map(|v| v / unit)))
                        .with_data_type(to.clone()),
                )
            }
            _ => Arc::new(Float64Array::from_iter(all.into_iter().map(|v| v.map(from_millionths)))),
        })
    }
}

/// Millionths at a scale.
fn extracted(value: i128, scale: i8) -> Result<Numeric, Error> {
    match value {
        i128::MIN => Ok(Numeric::NegativeInfinity),
        i128::MAX => Ok(Numeric::Infinity),
        _ => Numeric::Small(value, 6).round(scale.into(), Rounding::TowardZero),
    }
}

fn julian_day(zone: Zone, instant: i64) -> Result<Numeric, Error> {
    let day = extracted(part_in(zone, "julian", instant)?.unwrap_or_default(), 0)?;
    if day.is_finite() {
        day.add(&Numeric::from(zone.to_local(instant).rem_euclid(DAY)).divide(&DAY.into())?)
    } else {
        Ok(day)
    }
}

/// In millionths.
fn zoned_time_part(field: &str, time: ZonedTime) -> Result<i128, Error> {
    match field {
        "hour" | "minute" | "second" | "millisecond" | "microsecond" => {
            interval_part(field, IntervalMonthDayNano::new(0, 0, time.micros * 1000))
        }
        "epoch" | "timezone" | "timezone_hour" | "timezone_minute" => {
            Ok(part_in(Zone::Fixed(time.offset), field, time.utc())?.unwrap_or_default())
        }
        _ => Err(Error::unsupported(format!(
            "unit \"{field}\" not supported for type time with time zone"
        ))),
    }
}

fn unknown_field(field: &str) -> Error {
    Error::user(
        SqlState::INVALID_PARAMETER_VALUE,
        format!("unit \"{field}\" not recognized for type timestamp"),
    )
}

fn first_day(year: i64) -> i64 {
    days_from_civil(year, 1, 1).unwrap_or(0)
}

/// 1 is Monday.
fn iso_weekday(days: i64) -> i64 {
    (days + 3).rem_euclid(7) + 1
}

/// The year that an ISO week belongs to, and its first Monday.
fn iso_year(days: i64) -> (i64, i64) {
    // A week belongs to the year of its Thursday.
    let year = civil_from_days(days + 4 - iso_weekday(days)).0;
    let fourth = first_day(year) + 3;
    (year, fourth + 1 - iso_weekday(fourth))
}

/// There is no year 0: 1 BC is -1.
fn shown_year(year: i64) -> i64 {
    if year > 0 { year } else { year - 1 }
}

fn from_millionths(value: i128) -> f64 {
    if matches!(value, i128::MIN | i128::MAX) {
        f64::INFINITY.copysign(value as f64)
    } else {
        value as f64 / 1e6
    }
}

/// A field of an instant in a zone, in millionths. Of an infinity, monotonic fields are infinite
/// and cyclic ones NULL.
fn part_in(zone: Zone, field: &str, instant: i64) -> Result<Option<i128>, Error> {
    if matches!(instant, i64::MIN | i64::MAX) {
        let is_monotonic = matches!(
            field,
            "epoch" | "julian" | "year" | "isoyear" | "decade" | "century" | "millennium"
        );
        return Ok(is_monotonic.then_some(if instant < 0 { i128::MIN } else { i128::MAX }));
    }
    let offset = || i128::from(zone.offset_at(instant));
    Ok(Some(match field {
        "epoch" => instant.into(),
        "timezone" => offset() * 1_000_000,
        "timezone_hour" => offset() / 3600 * 1_000_000,
        "timezone_minute" => offset() / 60 % 60 * 1_000_000,
        _ => part(field, zone.to_local(instant))?,
    }))
}

/// A field of a timestamp, in millionths.
fn part(field: &str, micros: i64) -> Result<i128, Error> {
    let (days, time) = (micros.div_euclid(DAY), micros.rem_euclid(DAY));
    let (year, month, day) = civil_from_days(days);
    let group =
        |size: i64| if year > 0 { (year + size - 1) / size } else { -((size - year) / size) };
    let whole = match field {
        "microsecond" => time % (60 * SECOND),
        "millisecond" => return Ok(i128::from(time % (60 * SECOND)) * 1000),
        "second" => return Ok(i128::from(time % (60 * SECOND))),
        "epoch" => return Ok(i128::from(micros)),
        "minute" => time / SECOND / 60 % 60,
        "hour" => time / SECOND / 3600,
        "day" => i64::from(day),
        "month" => i64::from(month),
        "quarter" => i64::from(month - 1) / 3 + 1,
        "year" => shown_year(year),
        "decade" => year.div_euclid(10),
        "century" => group(100),
        "millennium" => group(1000),
        "dow" => iso_weekday(days) % 7,
        "isodow" => iso_weekday(days),
        "doy" => days - first_day(year) + 1,
        "week" => (days - iso_year(days).1) / 7 + 1,
        "isoyear" => shown_year(iso_year(days).0),
        "julian" => {
            return Ok(i128::from(days + 2_440_588) * 1_000_000
                + i128::from(time) * 1_000_000 / i128::from(DAY));
        }
        other => return Err(unknown_field(other)),
    };
    Ok(i128::from(whole) * 1_000_000)
}

fn interval_part(field: &str, value: IntervalMonthDayNano) -> Result<i128, Error> {
    let (months, micros) = (i64::from(value.months), value.nanoseconds / 1000);
    let whole = match field {
        "microsecond" => micros % (60 * SECOND),
        "millisecond" => return Ok(i128::from(micros % (60 * SECOND)) * 1000),
        "second" => return Ok(i128::from(micros % (60 * SECOND))),
        "minute" => micros / SECOND / 60 % 60,
        "hour" => micros / SECOND / 3600,
        "day" => i64::from(value.days),
        "month" => months % 12,
        "quarter" => months % 12 / 3 + 1,
        "year" => months / 12,
        "decade" => months / 120,
        "century" => months / 1200,
        "millennium" => months / 12_000,
        // A year counts as 365.25 days, and each remaining month as 30.
        "epoch" => {
            let days = i128::from(months / 12) * 1461 * 6
                + i128::from(months % 12) * 720
                + i128::from(value.days) * 24;
            return Ok(days * 3600 * 1_000_000 + i128::from(micros));
        }
        other => return Err(unknown_field(other)),
    };
    Ok(i128::from(whole) * 1_000_000)
}

/// Truncates a timestamp to a unit.
pub(crate) fn trunc(field: &str, micros: i64) -> Result<i64, Error> {
    if matches!(micros, i64::MIN | i64::MAX) {
        return Ok(micros);
    }
    let unit = match field {
        "microsecond" => return Ok(micros),
        "millisecond" => 1000,
        "second" => SECOND,
        "minute" => 60 * SECOND,
        "hour" => 3600 * SECOND,
        _ => 0,
    };
    if unit > 0 {
        return Ok(micros.div_euclid(unit) * unit);
    }
    let days = micros.div_euclid(DAY);
    let (year, month, _) = civil_from_days(days);
    // Centuries begin with the year 1, decades with the year 0.
    let from_one = |size: i64| (year - 1).div_euclid(size) * size + 1;
    let day = |year: i64, month: u32| days_from_civil(year, month, 1).unwrap_or(0);
    let first = match field {
        "day" => days,
        "week" => days + 1 - iso_weekday(days),
        "month" => day(year, month),
        "quarter" => day(year, (month - 1) / 3 * 3 + 1),
        "year" => day(year, 1),
        "decade" => day(year.div_euclid(10) * 10, 1),
        "century" => day(from_one(100), 1),
        "millennium" => day(from_one(1000), 1),
        other => return Err(unknown_field(other)),
    };
    first
        .checked_mul(DAY)
        .ok_or_else(|| Error::user(SqlState::DATETIME_OVERFLOW, "timestamp out of range"))
}

fn trunc_interval(field: &str, value: IntervalMonthDayNano) -> Result<IntervalMonthDayNano, Error> {
    let months = |size: i32| Ok(IntervalMonthDayNano::new(value.months / size * size, 0, 0));
    let nanos = |size: i64| {
        Ok(IntervalMonthDayNano::new(value.months, value.days, value.nanoseconds / size * size))
    };
    match field {
        "microsecond" => nanos(1000),
        "millisecond" => nanos(1_000_000),
        "second" => nanos(1_000_000_000),
        "minute" => nanos(60_000_000_000),
        "hour" => nanos(3_600_000_000_000),
        "day" => Ok(IntervalMonthDayNano::new(value.months, value.days, 0)),
        "month" => months(1),
        "quarter" => months(3),
        "year" => months(12),
        "decade" => months(120),
        "century" => months(1200),
        "millennium" => months(12_000),
        other => Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("unit \"{other}\" not recognized for type interval"),
        )),
    }
}

pub(crate) fn change_zone(zone: &str, micros: i64, to_local: bool) -> Result<i64, Error> {
    let zone = Zone::named(zone)?;
    Ok(if to_local { zone.to_local(micros) } else { zone.to_instant(micros) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> i64 {
        let value =
            crate::casts::constant(&ScalarValue::Utf8(Some(text.into())), &TIMESTAMP).unwrap();
        match value {
            ScalarValue::TimestampMicrosecond(Some(micros), _) => micros,
            other => panic!("{other}"),
        }
    }

    #[test]
    fn parts_are_those_of_postgres() {
        for (field, time, expected) in [
            ("second", "2024-01-01 10:00:56.789", 56_789_000i128),
            ("epoch", "2024-01-01 00:00:00.5", 1_704_067_200_500_000),
            ("dow", "2024-01-07", 0),
            ("isodow", "2024-01-07", 7_000_000),
            ("week", "2021-01-03", 53_000_000),
            ("isoyear", "2021-01-03", 2_020_000_000),
            ("doy", "2024-12-31", 366_000_000),
            ("century", "2000-12-31", 20_000_000),
            ("quarter", "2024-05-01", 2_000_000),
            ("year", "0044-03-15 BC", -44_000_000),
        ] {
            assert_eq!(part(field, at(time)).unwrap(), expected, "{field} of {time}");
        }
    }

    #[test]
    fn times_are_cut_in_every_century() {
        for (field, time, expected) in [
            ("year", "2300-05-05", "2300-01-01"),
            ("month", "0022-02-02 10:00", "0022-02-01"),
            ("week", "2024-01-03 10:00", "2024-01-01"),
            ("century", "2000-05-05", "1901-01-01"),
            ("decade", "2019-05-05", "2010-01-01"),
            ("hour", "1969-12-31 23:59:59", "1969-12-31 23:00"),
            ("quarter", "2024-12-31", "2024-10-01"),
        ] {
            assert_eq!(trunc(field, at(time)).unwrap(), at(expected), "{field} of {time}");
        }
    }

    #[test]
    fn zones_have_summers() {
        let moved = |zone, time, to_local| change_zone(zone, at(time), to_local).unwrap();
        assert_eq!(moved("europe/berlin", "2024-07-01 12:00", true), at("2024-07-01 14:00"));
        assert_eq!(moved("europe/berlin", "2024-07-01 12:00", false), at("2024-07-01 10:00"));
        assert_eq!(moved("europe/berlin", "2024-10-27 02:30", false), at("2024-10-27 01:30"));
        assert_eq!(moved("europe/berlin", "2024-03-31 02:30", false), at("2024-03-31 01:30"));
        assert_eq!(moved("+2", "2024-07-01 12:00", true), at("2024-07-01 10:00"));
        assert!(change_zone("nowhere", 0, true).is_err());
    }
}
