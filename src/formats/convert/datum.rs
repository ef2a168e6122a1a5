//! External values with their logical types: the output of decoders and the input of encoders.

use super::match_name;
use arrow::array::{
    ArrayRef, BinaryArray, Date32Array, FixedSizeBinaryArray, Float32Array, Float64Array,
    IntervalMonthDayNanoArray, Time64MicrosecondArray, TimestampMicrosecondArray,
};
use arrow::datatypes::IntervalMonthDayNano;
use eddyline_types::ErrorCause;
use eddyline_types::json::scan::{JsonScanner, RawJson, unescape};
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result, SqlState};
use std::borrow::Cow;
use std::sync::Arc;

/// Microseconds of a day.
pub const MICROS_PER_DAY: i64 = 86_400_000_000;
/// 4714-11-24 BC, PostgreSQL's first day, since the Unix epoch.
const FIRST_DAY: i64 = -2_440_588;
/// 5874897-12-31, its last date.
const LAST_DAY: i64 = 2_145_042_905;

/// One value.
#[derive(Clone, Debug, PartialEq)]
pub enum Datum<'a> {
    /// NULL.
    Null,
    /// True or false.
    Boolean(bool),
    /// A whole number.
    Integer(i64),
    /// 32 bits.
    Real(f32),
    /// 64 bits.
    Double(f64),
    /// A JSON number as it is written.
    Number(&'a str),
    /// An exact number, as digits.
    Decimal(String),
    /// Text, not yet checked to be UTF-8. A JSONB column parses it.
    Text(Cow<'a, [u8]>),
    /// A JSON string: text, and a string in a JSONB column.
    Quoted(Cow<'a, str>),
    /// Text that is declared to hold JSON. Inside a document it is nested, not quoted.
    Document(Cow<'a, [u8]>),
    /// A valid JSON array or object as it is written.
    Json(&'a str),
    /// Binary data.
    Bytes(Cow<'a, [u8]>),
    /// A UUID.
    Uuid([u8; 16]),
    /// A label of an enum, and its number.
    Symbol(&'a str, i64),
    /// Days since 1970-01-01. The extremes of `i32` are the infinities.
    Date(i64),
    /// Since midnight.
    Time(i64, TickUnit),
    /// Since 1970-01-01; `true`: in UTC, not in local time. The extremes of `i64` are the
    /// infinities.
    Timestamp(i64, TickUnit, bool),
    /// Elapsed time. If `true`, each 24 hours convert back to a day of the original interval.
    Duration(i64, TickUnit, bool),
    /// Months, days and time.
    Interval(IntervalMonthDayNano),
    /// An array.
    List(Vec<Datum<'a>>),
    /// A record or a map.
    Record(Vec<(Cow<'a, str>, Datum<'a>)>),
}

/// The unit of a numeric time value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TickUnit {
    Seconds,
    Millis,
    Micros,
    Nanos,
}

impl TickUnit {
    /// Numbers of up to 11 digits are seconds, of up to 14 milliseconds, of up to 17 microseconds:
    /// right for all times after March 1973.
    pub fn of_size(value: i64) -> TickUnit {
        match value.unsigned_abs() {
            0..100_000_000_000 => TickUnit::Seconds,
            100_000_000_000..100_000_000_000_000 => TickUnit::Millis,
            100_000_000_000_000..100_000_000_000_000_000 => TickUnit::Micros,
            _ => TickUnit::Nanos,
        }
    }

    /// Nanoseconds per tick.
    pub fn nanos(self) -> i64 {
        match self {
            TickUnit::Seconds => 1_000_000_000,
            TickUnit::Millis => 1_000_000,
            TickUnit::Micros => 1000,
            TickUnit::Nanos => 1,
        }
    }

    /// In microseconds, rounded half to even as the input functions do.
    #[inline]
    pub fn micros(self, value: i64) -> Result<i64> {
        match self {
            TickUnit::Micros => Ok(value),
            TickUnit::Nanos => {
                let (whole, rest) = (value.div_euclid(1000), value.rem_euclid(1000));
                Ok(whole + i64::from(rest > 500 || rest == 500 && whole % 2 != 0))
            }
            TickUnit::Seconds | TickUnit::Millis => {
                value.checked_mul(self.nanos() / 1000).ok_or_else(|| out_of_range(value))
            }
        }
    }

    /// A timestamp in microseconds, within PostgreSQL's range.
    #[inline]
    pub fn timestamp(self, value: i64) -> Result<i64> {
        if matches!(value, i64::MIN | i64::MAX) {
            return Ok(value);
        }
        let micros = self.micros(value)?;
        if micros < FIRST_DAY * MICROS_PER_DAY { Err(out_of_range(value)) } else { Ok(micros) }
    }

    /// A time of day in microseconds.
    pub fn time(self, value: i64) -> Result<i64> {
        Some(self.micros(value)?)
            .filter(|micros| (0..=MICROS_PER_DAY).contains(micros))
            .ok_or_else(|| out_of_range(value))
    }

    /// Elapsed time as an interval. It has days if they are wanted, or if its hours would overflow.
    pub fn interval(self, value: i64, with_days: bool) -> Result<IntervalMonthDayNano> {
        let micros = self.micros(value)?;
        Ok(match micros.checked_mul(1000).filter(|_| !with_days) {
            Some(nanos) => IntervalMonthDayNano::new(0, 0, nanos),
            // The day count of any 64-bit microsecond value fits in 32 bits.
            None => IntervalMonthDayNano::new(
                0,
                (micros / MICROS_PER_DAY) as i32,
                micros % MICROS_PER_DAY * 1000,
            ),
        })
    }
}

/// Days within PostgreSQL's range.
pub(crate) fn date(days: i64) -> Result<i32> {
    let is_valid =
        |day: &i32| (FIRST_DAY..=LAST_DAY).contains(&days) || matches!(*day, i32::MIN | i32::MAX);
    i32::try_from(days).ok().filter(is_valid).ok_or_else(|| out_of_range(days))
}

pub(crate) fn out_of_range(value: i64) -> Error {
    Error::user(
        SqlState::DATETIME_OVERFLOW,
        format!("date/time field value out of range: \"{value}\""),
    )
}

/// Validates bytes as UTF-8 without NUL.
#[inline]
pub(crate) fn utf8(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes)
        .ok()
        .filter(|_| memchr::memchr(0, bytes).is_none())
        .ok_or_else(|| not_text(bytes))
}

#[cold]
fn not_text(bytes: &[u8]) -> Error {
    let at = std::str::from_utf8(bytes)
        .map_or_else(|e| e.valid_up_to(), |text| text.find('\0').unwrap_or(0));
    let message = format!(
        "invalid byte sequence for encoding \"UTF8\": 0x{:02x} in \"{}\"",
        bytes[at],
        super::shown(bytes)
    );
    let error = Error::user(SqlState("22021"), message);
    if bytes[at] == 0 { error } else { error.with_cause(ErrorCause::InvalidEncoding) }
}

impl<'a> Datum<'a> {
    /// Text.
    pub fn text(text: &'a str) -> Self {
        Datum::Text(Cow::Borrowed(text.as_bytes()))
    }

    /// A value that a JSON scanner has checked.
    #[inline]
    pub fn of_json(value: RawJson<'a>) -> Result<Self> {
        Ok(match value {
            RawJson::Null => Datum::Null,
            RawJson::Boolean(value) => Datum::Boolean(value),
            RawJson::Number(raw) => Datum::Number(raw),
            RawJson::Text(raw, false) => Datum::Quoted(Cow::Borrowed(raw)),
            RawJson::Text(raw, true) => {
                let error = || {
                    Error::user(
                        SqlState("22P05"),
                        "text cannot hold \\u0000 or half of a surrogate pair",
                    )
                };
                Datum::Quoted(Cow::Owned(unescape(raw).ok_or_else(error)?))
            }
            RawJson::Array(raw) | RawJson::Object(raw) => Datum::Json(raw),
        })
    }

    /// A whole JSON text.
    pub fn parse_json(text: &'a str) -> Result<Self> {
        let mut scanner = JsonScanner::new(text);
        let value = scanner.value(0)?;
        scanner.end()?;
        Datum::of_json(value)
    }

    /// [`Datum::Json`] as a list or record of its members; other values as they are.
    pub fn expanded(self) -> Result<Self> {
        let Datum::Json(raw) = self else { return Ok(self) };
        let mut scanner = JsonScanner::new(raw);
        if raw.starts_with('{') {
            let mut fields = Vec::new();
            scanner.each_field(
                |e| e,
                |key, value, _| Datum::of_json(value).map(|value| fields.push((key, value))),
            )?;
            return Ok(Datum::Record(fields));
        }
        let mut items = Vec::new();
        crate::json::each_item(&mut scanner, |value, _| {
            Datum::of_json(value).map(|value| items.push(value))
        })?;
        Ok(Datum::List(items))
    }

    /// The value at a dotted path; `None` if the field does not exist. Any path into NULL is NULL.
    pub fn at(&self, path: &str) -> Result<Option<Datum<'a>>> {
        let fields = match self {
            _ if path.is_empty() => return Ok(Some(self.clone())),
            Datum::Null => return Ok(Some(Datum::Null)),
            Datum::Json(_) => return self.clone().expanded()?.at(path),
            Datum::Record(fields) => fields,
            _ => return Ok(None),
        };
        // The last duplicate wins.
        let names: Vec<&str> = fields.iter().rev().map(|(name, _)| name.as_ref()).collect();
        match super::fields::locate(path, |name| match_name(&names, name)) {
            Some((at, rest)) => fields[fields.len() - 1 - at].1.at(rest),
            None => Ok(None),
        }
    }

    /// A description of the value's type, for error messages.
    pub fn kind(&self) -> &'static str {
        match self {
            Datum::Null => "NULL",
            Datum::Boolean(_) => "a boolean",
            Datum::Integer(_)
            | Datum::Real(_)
            | Datum::Double(_)
            | Datum::Number(_)
            | Datum::Decimal(_) => "a number",
            Datum::Text(_) | Datum::Quoted(_) | Datum::Document(_) | Datum::Symbol(..) => {
                "a string"
            }
            Datum::Bytes(_) => "a byte string",
            Datum::Uuid(_) => "a UUID",
            Datum::Date(_) => "a date",
            Datum::Time(..) => "a time of day",
            Datum::Timestamp(..) => "a timestamp",
            Datum::Duration(..) | Datum::Interval(_) => "an interval",
            Datum::List(_) => "an array",
            Datum::Json(raw) if raw.starts_with('[') => "an array",
            Datum::Json(_) | Datum::Record(_) => "an object",
        }
    }

    /// As PostgreSQL prints it. Nested values are JSON.
    pub fn to_text(&self) -> Result<Cow<'_, str>> {
        let array: ArrayRef = match self {
            Datum::Null => return Ok("NULL".into()),
            Datum::Boolean(value) => return Ok(if *value { "true" } else { "false" }.into()),
            Datum::Integer(value) => return Ok(value.to_string().into()),
            Datum::Number(text) | Datum::Json(text) | Datum::Symbol(text, _) => {
                return Ok(Cow::Borrowed(text));
            }
            Datum::Decimal(text) => return Ok(text.into()),
            Datum::Quoted(text) => return Ok(Cow::Borrowed(text)),
            Datum::Text(bytes) | Datum::Document(bytes) => return utf8(bytes).map(Cow::Borrowed),
            Datum::List(_) | Datum::Record(_) => {
                return super::document::text(self).map(Cow::Owned);
            }
            Datum::Real(value) => Arc::new(Float32Array::from(vec![*value])),
            Datum::Double(value) => Arc::new(Float64Array::from(vec![*value])),
            Datum::Bytes(bytes) => Arc::new(BinaryArray::from(vec![bytes.as_ref()])),
            Datum::Uuid(bytes) => {
                Arc::new(FixedSizeBinaryArray::try_from_iter([bytes].into_iter())?)
            }
            Datum::Date(days) => Arc::new(Date32Array::from(vec![date(*days)?])),
            Datum::Time(value, ticks) => {
                Arc::new(Time64MicrosecondArray::from(vec![ticks.time(*value)?]))
            }
            Datum::Timestamp(value, ticks, is_utc) => Arc::new(
                TimestampMicrosecondArray::from(vec![ticks.timestamp(*value)?])
                    .with_timezone_opt(is_utc.then_some("UTC")),
            ),
            Datum::Duration(value, ticks, days) => {
                Arc::new(IntervalMonthDayNanoArray::from(vec![ticks.interval(*value, *days)?]))
            }
            Datum::Interval(value) => Arc::new(IntervalMonthDayNanoArray::from(vec![*value])),
        };
        Ok(TextColumn::new(array.as_ref()).text(0).into())
    }

    /// Its value, if it is a whole number of 64 bits.
    pub fn to_integer(&self) -> Option<i64> {
        match self {
            Datum::Integer(value) => Some(*value),
            Datum::Number(_) | Datum::Decimal(_) => super::column::whole(&self.to_text().ok()?),
            _ => None,
        }
    }

    /// The nearest double, if it is a number.
    pub fn to_double(&self) -> Option<f64> {
        match self {
            Datum::Integer(value) => Some(*value as f64),
            Datum::Real(value) => Some(f64::from(*value)),
            Datum::Double(value) => Some(*value),
            Datum::Number(_) | Datum::Decimal(_) => self.to_text().ok()?.parse().ok(),
            _ => None,
        }
    }

    /// The nearest float, if it is a number that does not overflow.
    pub fn to_real(&self) -> Option<f32> {
        self.to_double()
            .filter(|value| (*value as f32).is_finite() == value.is_finite())
            .map(|value| value as f32)
    }

    /// The error for a value that cannot be converted to a type.
    #[cold]
    pub fn mismatch(&self, type_name: &str) -> Error {
        let text = self.to_text().unwrap_or_default();
        let message = format!(
            "{} is not a valid value of type {type_name}: \"{}\"",
            self.kind(),
            super::shown(text.as_bytes())
        );
        Error::user(SqlState::INVALID_TEXT, message)
    }
}
