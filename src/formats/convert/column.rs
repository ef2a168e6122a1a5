//! One column being filled: the rules by which a [`Datum`] becomes a value of its type.
//!
//! Invariant: a call that fails appends nothing.

use super::datum::{date, out_of_range as time_out_of_range, utf8};
use super::values::{ValueBuffer, of_micros};
use super::{Datum, MICROS_PER_DAY, RecordError, TickUnit, document, fast};
use arrow::array::{ArrayRef, NullBufferBuilder};
use arrow::datatypes::{DataType, IntervalMonthDayNano};
use eddyline_protocol::declared_type::DeclaredType;
use eddyline_protocol::{ColumnDef, TextLength};
use eddyline_types::network::InetValue;
use eddyline_types::numeric::{NumberType, Numeric};
use eddyline_types::time_parse::{
    POSTGRES_EPOCH, parse_date, parse_interval, parse_time, parse_timestamp, parse_timetz,
    round_micros,
};
use eddyline_types::time_zone::Zone;
use eddyline_types::value_parse::{self as input, out_of_range};
use eddyline_types::{Error, Result, SqlState, json, sql_types, vector};
use std::sync::Arc;

/// A number below this in a DATE column counts days: as seconds it would end in February 1970.
const DAYS_BELOW: u64 = 3_000_000;
/// Bytes of an input function's message that are kept: it quotes the whole value.
const MESSAGE_BYTES: usize = 240;

/// Converts values to a column's type and buffers them.
pub struct DatumColumn {
    pub(super) name: String,
    pub(super) data_type: DataType,
    pub(super) values: ValueBuffer,
    /// See [`super::inferred`].
    pub(super) is_inferred: bool,
    /// Inference has chosen a type without a zone for times in UTC.
    pub(super) is_utc: bool,
    /// NULL is refused.
    is_required: bool,
    /// The Arrow field's nullability. It stays true after SET NOT NULL.
    nullable: bool,
    length: Option<TextLength>,
    declared: Option<Arc<DeclaredType>>,
    valid: NullBufferBuilder,
    count: usize,
}

impl DatumColumn {
    /// An empty column.
    pub fn new(definition: &ColumnDef) -> Self {
        DatumColumn {
            name: definition.name.clone(),
            data_type: definition.ty.data_type.clone(),
            values: ValueBuffer::new(definition),
            is_inferred: false,
            is_utc: false,
            is_required: definition.is_required(),
            nullable: definition.nullable,
            length: definition.ty.length,
            declared: definition.ty.declared.clone(),
            valid: NullBufferBuilder::new(0),
            count: 0,
        }
    }

    /// The number of values.
    #[inline]
    pub fn len(&self) -> usize {
        self.count
    }

    /// Its type.
    pub fn data_type(&self) -> &DataType {
        &self.data_type
    }

    /// The declared fractional digits of a time or timestamp, if fewer than 6.
    pub fn precision(&self) -> Option<u8> {
        self.declared.as_ref().and_then(|declared| declared.precision)
    }

    /// The declared precision and scale of a `numeric`.
    pub fn numeric_modifier(&self) -> Option<(u16, i16)> {
        match self.values {
            ValueBuffer::Decimal(_, precision, scale) => Some((precision.into(), scale.into())),
            ValueBuffer::Numeric(_, modifier) => modifier,
            _ => None,
        }
    }

    /// The elements of an array.
    pub fn items(&self) -> Option<&DatumColumn> {
        if let ValueBuffer::List(_, items) = &self.values { Some(items) } else { None }
    }

    /// Prefixes a value's error with the column name.
    #[cold]
    pub fn problem(&self, error: Error) -> RecordError {
        let message = error.message();
        let kept = &message[..message.floor_char_boundary(MESSAGE_BYTES)];
        let end = if kept.len() < message.len() { "...\"" } else { "" };
        let named = match error.sqlstate() == SqlState::NOT_NULL_VIOLATION {
            true => message.to_owned(),
            false => format!("column \"{}\": {}{end}", self.name, kept.replace('\0', "\\0")),
        };
        (error.with_message(named), Some(self.name.clone()))
    }

    /// Appends a value.
    pub fn push(&mut self, datum: &Datum<'_>) -> Result<()> {
        if self.is_inferred {
            self.check_datum(datum)?;
        }
        match (datum, &self.values) {
            (Datum::Null, _) => self.push_null(),
            (Datum::Text(text) | Datum::Document(text), _) => self.push_text(text),
            (Datum::Bytes(bytes), _) => self.push_bytes(bytes),
            (_, ValueBuffer::Json(_) | ValueBuffer::JsonText(_)) => {
                self.push_text(document::text(datum)?.as_bytes())
            }
            (Datum::Integer(value), _) => self.push_integer(*value),
            (Datum::Quoted(text), _) => self.push_str(text),
            (Datum::Number(text), _) => self.push_number(text),
            (Datum::Json(_) | Datum::List(_) | Datum::Record(_), _) => self.push_nested(datum),
            (Datum::Symbol(_, number), _) if self.data_type.is_integer() => {
                self.push_integer(*number)
            }
            (Datum::Symbol(label, _), _) => self.push_text(label.as_bytes()),
            (_, ValueBuffer::Text(_) | ValueBuffer::Other(_) | ValueBuffer::TimeTz(_)) => {
                self.push_str(&datum.to_text()?)
            }
            (Datum::Boolean(value), _) => self.push_boolean(*value),
            (
                Datum::Real(value),
                ValueBuffer::Decimal(..) | ValueBuffer::Numeric(..) | ValueBuffer::WideDecimal(..),
            ) => self.push_str(&value.to_string()),
            (Datum::Real(value), _) => self.push_double(f64::from(*value)),
            (Datum::Double(value), _) => self.push_double(*value),
            (Datum::Decimal(digits), _) if self.data_type.is_integer() => {
                self.push_str(&input::parse_decimal128(digits, 38, 0)?.to_string())
            }
            (Datum::Decimal(digits), _) => self.push_number(digits),
            (Datum::Uuid(bytes), ValueBuffer::Uuid(_) | ValueBuffer::Binary(_)) => {
                self.push_bytes(bytes)
            }
            (Datum::Uuid(_), _) => Err(self.mismatch(datum)),
            (
                Datum::Date(_)
                | Datum::Time(..)
                | Datum::Timestamp(..)
                | Datum::Duration(..)
                | Datum::Interval(_),
                _,
            ) => self.push_temporal(datum),
        }
    }

    /// Appends NULL, if the column allows it.
    pub fn push_null(&mut self) -> Result<()> {
        if self.is_required {
            let message =
                format!("null value in column \"{}\" violates not-null constraint", self.name);
            return Err(Error::user(SqlState::NOT_NULL_VIOLATION, message));
        }
        self.push_blank();
        Ok(())
    }

    /// Appends a filler value that is never read, such as a non-key column of a delete.
    pub fn push_blank(&mut self) {
        self.values.push_nothing();
        self.valid.append(!self.nullable);
        self.count += 1;
    }

    #[inline]
    pub(super) fn pushed(&mut self) -> Result<()> {
        self.valid.append_non_null();
        self.count += 1;
        Ok(())
    }

    /// Appends text as INSERT reads a string constant.
    #[inline]
    pub fn push_text(&mut self, text: &[u8]) -> Result<()> {
        match &mut self.values {
            ValueBuffer::Text(values)
                if self.length.is_none() && self.declared.is_none() && is_plain_ascii(text) =>
            {
                values.push(text)?
            }
            ValueBuffer::Binary(values) if !text.contains(&b'\\') => values.push(text)?,
            _ => return self.push_common(text).unwrap_or_else(|| self.push_parsed(utf8(text)?)),
        }
        self.pushed()
    }

    /// Appends text that is known to contain no NUL byte.
    #[inline]
    pub(crate) fn push_str(&mut self, text: &str) -> Result<()> {
        match &mut self.values {
            ValueBuffer::Text(values) if self.length.is_none() && self.declared.is_none() => {
                values.push(text.as_bytes())?
            }
            _ => {
                return self.push_common(text.as_bytes()).unwrap_or_else(|| self.push_parsed(text));
            }
        }
        self.pushed()
    }

    /// `None`: the text needs the input function.
    #[inline]
    fn push_common(&mut self, text: &[u8]) -> Option<Result<()>> {
        if self.is_inferred
            && let Err(error) = self.check_text(text)
        {
            return Some(Err(error));
        }
        match &mut self.values {
            ValueBuffer::Int16(_) | ValueBuffer::Int32(_) | ValueBuffer::Int64(_) => {
                return Some(self.push_integer(fast::integer(text)?));
            }
            ValueBuffer::Timestamp(_, _, has_zone) => {
                let micros = fast::timestamp(text, *has_zone)?;
                return Some(self.push_micros(micros));
            }
            ValueBuffer::Decimal(values, precision, scale) => {
                values.push(fast::decimal(text, *precision, *scale)?)
            }
            ValueBuffer::Date(values) => values.push(fast::date(text)?),
            _ => return None,
        }
        Some(self.pushed())
    }

    fn push_parsed(&mut self, text: &str) -> Result<()> {
        self.call_input_function(text).or_else(|error| match self.grouped_number(text, None) {
            Some(plain) if plain != text => self.call_input_function(&plain),
            _ => Err(self.with_locale_hint(error, text)),
        })
    }

    fn call_input_function(&mut self, text: &str) -> Result<()> {
        let of = &self.data_type;
        match &mut self.values {
            ValueBuffer::Boolean(values) => values.append(input::parse_bool(text)?),
            ValueBuffer::Int16(values) => values.push(input::parse_int(of, text)?),
            ValueBuffer::Int32(values) => values.push(input::parse_int(of, text)?),
            ValueBuffer::Int64(values) => values.push(input::parse_int(of, text)?),
            ValueBuffer::Float32(_) | ValueBuffer::Float64(_) => {
                return self.push_double(input::parse_float(of, text)?);
            }
            ValueBuffer::Decimal(values, precision, scale) => {
                values.push(input::parse_decimal_or_nan(text, *precision, *scale)?)
            }
            ValueBuffer::Numeric(values, None) => values.push(&Numeric::parse(text)?),
            ValueBuffer::Numeric(values, Some((precision, scale))) => {
                values.push(&Numeric::parse(text)?.fit(*precision, *scale)?)
            }
            ValueBuffer::WideDecimal(values, precision, scale) => {
                values.push(input::parse_decimal256(text, *precision, *scale)?)
            }
            ValueBuffer::Text(values) => {
                let is_unknown = |of: &&Arc<DeclaredType>| {
                    of.labels
                        .as_ref()
                        .is_some_and(|labels| labels.iter().all(|label| label != text))
                };
                if let Some(of) = self.declared.as_ref().filter(is_unknown) {
                    return Err(Error::user(
                        SqlState::INVALID_TEXT,
                        format!("invalid input value for enum {}: \"{text}\"", of.name),
                    ));
                }
                values.push(self.length.map_or(Ok(text), |length| length.fit(text))?.as_bytes())?;
            }
            ValueBuffer::Binary(values) => values.push(&input::parse_bytes(text)?)?,
            ValueBuffer::Json(values) => values.push(&json::parse(text)?)?,
            ValueBuffer::JsonText(values) => {
                json::scan::validate(text).and_then(|()| values.push(text.as_bytes()))?
            }
            ValueBuffer::TimeTz(values) => {
                let mut time = parse_timetz(text, 0)?;
                time.micros = round_micros(
                    time.micros,
                    self.declared.as_ref().and_then(|of| of.precision).unwrap_or(6).into(),
                    0,
                );
                values.push(time.encode());
            }
            ValueBuffer::Uuid(values) => values.push(input::parse_uuid(text)?),
            ValueBuffer::Network(values) => values.push(Some(InetValue::parse(text, of)?)),
            ValueBuffer::Date(values) => values.push(parse_date(of, text)?),
            ValueBuffer::Time(_) => return self.push_micros(parse_time(of, text)?),
            ValueBuffer::Timestamp(_, _, has_zone) => {
                let zone = has_zone.then_some(Zone::UTC);
                return self.push_micros(parse_timestamp(of, text, zone)?);
            }
            ValueBuffer::Interval(values) => values.push(parse_interval(of, text)?),
            ValueBuffer::List(..) | ValueBuffer::Struct(_) => return self.push_nested_text(text),
            ValueBuffer::Vector(_) => {
                return self.push_vector(&vector::precision(&self.data_type).parse(text)?);
            }
            ValueBuffer::Other(values) => {
                input::parse_column(of, &[Some(text)])?;
                values.push(Some(text.to_owned()));
            }
        }
        self.pushed()
    }

    /// Appends a value that is rounded for the type and has passed its check.
    pub(super) fn push_vector(&mut self, elements: &[f32]) -> Result<()> {
        self.declared
            .iter()
            .filter_map(|declared| declared.dimensions)
            .try_for_each(|length| vector::check_length(elements, length.into()))?;
        let ValueBuffer::Vector(values) = &mut self.values else {
            return Err(Error::internal("a vector for a column of another type"));
        };
        values.push(Some(elements));
        self.pushed()
    }

    /// Bytes stay as they are in a BYTEA column, and are text in others.
    fn push_bytes(&mut self, bytes: &[u8]) -> Result<()> {
        match (&mut self.values, <[u8; 16]>::try_from(bytes)) {
            (ValueBuffer::Binary(values), _) => values.push(bytes)?,
            (ValueBuffer::Uuid(values), Ok(uuid)) => values.push(uuid),
            _ => return self.push_text(bytes),
        }
        self.pushed()
    }

    fn push_boolean(&mut self, value: bool) -> Result<()> {
        let ValueBuffer::Boolean(values) = &mut self.values else {
            return Err(self.mismatch(&Datum::Boolean(value)));
        };
        values.append(value);
        self.pushed()
    }

    /// Appends a whole number. In a date or time column it is Unix time.
    #[inline(always)]
    pub fn push_integer(&mut self, value: i64) -> Result<()> {
        let too_large = |_| out_of_range(&self.data_type, &value.to_string());
        match &mut self.values {
            ValueBuffer::Int64(values) => values.push(value),
            ValueBuffer::Int32(values) => values.push(i32::try_from(value).map_err(too_large)?),
            ValueBuffer::Int16(values) => values.push(i16::try_from(value).map_err(too_large)?),
            ValueBuffer::Timestamp(..) => {
                return self.push_micros(TickUnit::of_size(value).timestamp(value)?);
            }
            _ => return self.push_other_integer(value),
        }
        self.pushed()
    }

    /// The same as [`Self::push`] of an integer, without its dispatch.
    #[inline(always)]
    pub(crate) fn push_typed_integer(&mut self, value: i64) -> Result<()> {
        match self.is_inferred && !self.data_type.is_integer() {
            true => self.push(&Datum::Integer(value)),
            false => self.push_integer(value),
        }
    }

    fn push_other_integer(&mut self, value: i64) -> Result<()> {
        match &self.values {
            ValueBuffer::Float32(_) | ValueBuffer::Float64(_) => self.push_double(value as f64),
            ValueBuffer::Date(_) if value.unsigned_abs() < DAYS_BELOW => {
                self.push_temporal(&Datum::Date(value))
            }
            // 20240229, as INSERT reads it.
            ValueBuffer::Date(_)
                if (10_000_101..=99_991_231).contains(&value)
                    && parse_date(&self.data_type, &value.to_string()).is_ok() =>
            {
                self.push_parsed(&value.to_string())
            }
            ValueBuffer::Date(_) => {
                self.push_temporal(&Datum::Timestamp(value, TickUnit::of_size(value), true))
            }
            ValueBuffer::Time(_) => self.push_temporal(&Datum::Time(value, TickUnit::Seconds)),
            ValueBuffer::Binary(_) => Err(self.mismatch(&Datum::Integer(value))),
            _ => self.push_str(&value.to_string()),
        }
    }

    /// Appends a JSON number. JSON has no integer type, so `6.0` and `1e2` are whole numbers.
    #[inline]
    pub(crate) fn push_number(&mut self, text: &str) -> Result<()> {
        match &self.values {
            ValueBuffer::Date(_) | ValueBuffer::Time(_) | ValueBuffer::Timestamp(..)
                if self.is_inferred =>
            {
                Err(self.cut(text, "text"))
            }
            ValueBuffer::Int16(_)
            | ValueBuffer::Int32(_)
            | ValueBuffer::Int64(_)
            | ValueBuffer::Date(_)
            | ValueBuffer::Time(_)
            | ValueBuffer::Timestamp(..) => {
                match fast::integer(text.as_bytes()).or_else(|| whole(text)) {
                    Some(value) => self.push_integer(value),
                    None if self.data_type.is_integer() => self.push_parsed(text),
                    None => self.push_fractional_time(text),
                }
            }
            ValueBuffer::Binary(_) => Err(self.mismatch(&Datum::Number(text))),
            // `1e5` is no code here.
            _ if self.is_inferred && self.data_type.is_number() => self.push_parsed(text),
            _ => self.push_str(text),
        }
    }

    /// Unix time with a fraction, such as `1709212455.5`.
    fn push_fractional_time(&mut self, text: &str) -> Result<()> {
        let too_large = || out_of_range(&self.data_type, text);
        let scaled = |digits: i8| {
            input::parse_decimal128(text, 38, digits)
                .ok()
                .and_then(|value| i64::try_from(value).ok())
        };
        let digits = match TickUnit::of_size(scaled(0).ok_or_else(too_large)?) {
            TickUnit::Seconds => 6,
            TickUnit::Millis => 3,
            TickUnit::Micros => 0,
            TickUnit::Nanos => -3,
        };
        let micros = scaled(digits).ok_or_else(too_large)?;
        let is_time = matches!(self.values, ValueBuffer::Time(_));
        self.push_temporal(&if is_time {
            Datum::Time(micros, TickUnit::Micros)
        } else {
            Datum::Timestamp(micros, TickUnit::Micros, true)
        })
    }

    fn push_double(&mut self, value: f64) -> Result<()> {
        // SQL has one NaN and no negative zero.
        let value = if value.is_nan() { f64::NAN } else { value + 0.0 };
        match &mut self.values {
            ValueBuffer::Float64(values) => values.push(value),
            ValueBuffer::Float32(values) if (value as f32).is_finite() == value.is_finite() => {
                values.push(value as f32 + 0.0)
            }
            ValueBuffer::Float32(_) => {
                return Err(out_of_range(&self.data_type, &format!("{value:e}")));
            }
            // Rounded as an assignment cast does.
            ValueBuffer::Int16(_) | ValueBuffer::Int32(_) | ValueBuffer::Int64(_) => {
                return self.push_str(&format!("{:.0}", value.round_ties_even() + 0.0));
            }
            _ => return self.push_number(&value.to_string()),
        }
        self.pushed()
    }

    /// Appends a value of a TIME or TIMESTAMP column.
    #[inline]
    fn push_micros(&mut self, micros: i64) -> Result<()> {
        let digits = self.precision();
        let rounded = |origin: i64| {
            digits.map_or(micros, |digits| round_micros(micros, digits.into(), origin))
        };
        match &mut self.values {
            ValueBuffer::Timestamp(values, unit, _) => values.push(
                of_micros(rounded(POSTGRES_EPOCH), *unit)
                    .ok_or_else(|| time_out_of_range(micros))?,
            ),
            ValueBuffer::Time(values) => values.push(rounded(0)),
            _ => return Err(Error::internal("a time for a column of another type")),
        }
        self.pushed()
    }

    /// Appends a date, time or interval. A number column takes the count as it is.
    pub(crate) fn push_temporal(&mut self, datum: &Datum<'_>) -> Result<()> {
        match (datum, &mut self.values) {
            (Datum::Timestamp(value, ticks, _), ValueBuffer::Timestamp(..)) => {
                return self.push_micros(ticks.timestamp(*value)?);
            }
            (Datum::Timestamp(value, ticks, _), ValueBuffer::Date(values)) => {
                values.push(match ticks.timestamp(*value)? {
                    i64::MAX => i32::MAX,
                    i64::MIN => i32::MIN,
                    micros => date(micros.div_euclid(MICROS_PER_DAY))?,
                })
            }
            (Datum::Timestamp(value, ticks, _), ValueBuffer::Time(_)) => {
                return self.push_micros(ticks.micros(*value)?.rem_euclid(MICROS_PER_DAY));
            }
            (Datum::Date(days), ValueBuffer::Date(values)) => values.push(date(*days)?),
            (Datum::Date(days), ValueBuffer::Timestamp(..)) => {
                return self.push_micros(match date(*days)? {
                    i32::MAX => i64::MAX,
                    i32::MIN => i64::MIN,
                    _ => {
                        days.checked_mul(MICROS_PER_DAY).ok_or_else(|| time_out_of_range(*days))?
                    }
                });
            }
            (
                Datum::Time(value, ticks) | Datum::Duration(value, ticks, _),
                ValueBuffer::Time(_),
            ) => {
                return self.push_micros(ticks.time(*value)?);
            }
            (Datum::Time(value, ticks), ValueBuffer::Interval(values)) => {
                values.push(ticks.interval(*value, false)?)
            }
            (Datum::Duration(value, ticks, with_days), ValueBuffer::Interval(values)) => {
                values.push(ticks.interval(*value, *with_days)?)
            }
            (Datum::Interval(value), ValueBuffer::Interval(values)) => {
                let nanoseconds = TickUnit::Nanos.micros(value.nanoseconds)?.saturating_mul(1000);
                values.push(IntervalMonthDayNano { nanoseconds, ..*value });
            }
            (
                Datum::Date(count)
                | Datum::Time(count, _)
                | Datum::Timestamp(count, ..)
                | Datum::Duration(count, ..),
                _,
            ) if self.data_type.is_number() => {
                return self.push_integer(*count);
            }
            _ => return Err(self.mismatch(datum)),
        }
        self.pushed()
    }

    pub(super) fn mismatch(&self, datum: &Datum<'_>) -> Error {
        datum.mismatch(&sql_types::sql_name(&self.data_type))
    }

    /// Keeps the first `rows` values.
    pub(super) fn truncate(&mut self, rows: usize) {
        self.count = self.count.min(rows);
        self.values.truncate(self.count);
        self.valid.truncate(self.count);
    }

    /// The values as an array; the column is empty again.
    pub fn finish(&mut self) -> Result<ArrayRef> {
        self.count = 0;
        self.values.finish(&self.data_type, self.valid.finish())
    }
}

/// Whether all bytes are ASCII and none is zero.
#[inline]
fn is_plain_ascii(text: &[u8]) -> bool {
    text.iter().fold(0, |seen, byte| seen | byte | byte.wrapping_sub(1)) < 0x80
}

/// The value of a number such as `6.0` or `1e2`, if it is whole.
pub(super) fn whole(text: &str) -> Option<i64> {
    let (mantissa, exponent) = text
        .split_once(['e', 'E'])
        .map_or(Some((text, 0)), |(m, e)| Some((m, e.parse::<i32>().ok()?)))?;
    let (integer, fraction) = mantissa
        .trim_start_matches('-')
        .split_once('.')
        .unwrap_or((mantissa.trim_start_matches('-'), ""));
    let point = (integer.len() as i64 + i64::from(exponent)).max(0) as usize;
    let is_whole = integer.bytes().chain(fraction.bytes()).skip(point).all(|digit| digit == b'0');
    input::parse_decimal128(text, 19, 0)
        .ok()
        .filter(|_| is_whole)
        .and_then(|value| i64::try_from(value).ok())
}
