//! Text to values, with Postgres' syntax and errors: parameters in text format, chunk tables,
//! casts.
//!
//! The inverse of [`crate::value_text`], and wider: what Postgres reads and people write is read
//! too (`yes`, `1e3`, `2013-1-31 5pm` is not).

use crate::map;
use crate::network::{self, InetValue};
use crate::numeric::{self, Numeric};
use crate::range;
use crate::text_search::TextSearchType;
use crate::time_parse::{parse_date, parse_interval, parse_time, parse_timestamp, parse_timetz};
use crate::timetz::{self, TIMETZ};
use crate::{Error, Result, SqlState, sql_types, vector};
use arrow::array::*;
use arrow::compute::{CastOptions, cast, cast_with_options, concat};
use arrow::datatypes::*;
use std::sync::Arc;

/// A column of the type from one text per row (`None`: NULL).
pub fn parse_column(data_type: &DataType, texts: &[Option<&str>]) -> Result<ArrayRef> {
    use DataType as T;
    macro_rules! primitive {
        ($t:ty, $parse:expr) => {{
            let values = parse_each(texts, $parse)?;
            Arc::new(PrimitiveArray::<$t>::from_iter(values).with_data_type(data_type.clone()))
                as ArrayRef
        }};
    }
    Ok(match data_type {
        T::Null => Arc::new(NullArray::new(texts.len())),
        T::Utf8 => Arc::new(StringArray::from_iter(texts.iter().copied())),
        T::Utf8View => {
            texts.iter().flatten().try_for_each(|text| crate::json::scan::validate(text))?;
            Arc::new(StringViewArray::from_iter(texts.iter().copied()))
        }
        T::LargeUtf8 => Arc::new(LargeStringArray::from_iter(texts.iter().copied())),
        T::Boolean => Arc::new(BooleanArray::from(parse_each(texts, parse_bool)?)),
        T::Int8 => primitive!(Int8Type, |t| parse_int(data_type, t)),
        T::Int16 => primitive!(Int16Type, |t| parse_int(data_type, t)),
        T::Int32 => primitive!(Int32Type, |t| parse_int(data_type, t)),
        T::Int64 => primitive!(Int64Type, |t| parse_int(data_type, t)),
        T::UInt8 => primitive!(UInt8Type, |t| parse_int(data_type, t)),
        T::UInt16 => primitive!(UInt16Type, |t| parse_int(data_type, t)),
        T::UInt32 => primitive!(UInt32Type, |t| parse_int(data_type, t)),
        T::UInt64 => primitive!(UInt64Type, |t| parse_int(data_type, t)),
        T::Float32 => primitive!(Float32Type, |t| parse_real(data_type, t)),
        T::Float64 => primitive!(Float64Type, |t| parse_float(data_type, t)),
        T::Date32 => primitive!(Date32Type, |t| parse_date(data_type, t)),
        T::Time64(TimeUnit::Microsecond) => {
            primitive!(Time64MicrosecondType, |t| parse_time(data_type, t))
        }
        T::Timestamp(TimeUnit::Microsecond, zone) => {
            let zone = zone.as_deref().map(crate::time_zone::Zone::named).transpose()?;
            primitive!(TimestampMicrosecondType, |t| parse_timestamp(data_type, t, zone))
        }
        T::Interval(IntervalUnit::MonthDayNano) => {
            primitive!(IntervalMonthDayNanoType, |t| parse_interval(data_type, t))
        }
        T::Decimal128(p, s) => primitive!(Decimal128Type, |t| parse_decimal_or_nan(t, *p, *s)),
        T::BinaryView => {
            numeric::collect(texts.iter().map(|t| t.map(Numeric::parse).transpose()), data_type)?
        }
        &TIMETZ => timetz::column(parse_each(texts, |t| parse_timetz(t, 0))?)?,
        T::Decimal256(p, s) => primitive!(Decimal256Type, |t| parse_decimal(t, *p, *s)),
        T::LargeBinary => {
            Arc::new(LargeBinaryArray::from_iter(parse_each(texts, crate::json::parse)?))
        }
        _ if network::is_network(data_type) => {
            network::column(parse_each(texts, |t| InetValue::parse(t, data_type))?, data_type)
        }
        T::FixedSizeBinary(16) => parse_uuids(texts)?,
        T::Binary => Arc::new(BinaryArray::from_iter(parse_each(texts, parse_bytes)?)),
        _ => parse_through_other_types(data_type, texts)?,
    })
}

/// Nested types, and those that are cast from another type.
fn parse_through_other_types(data_type: &DataType, texts: &[Option<&str>]) -> Result<ArrayRef> {
    use DataType as T;
    Ok(match data_type {
        T::Time32(_) | T::Time64(_) => {
            cast(&parse_column(&T::Time64(TimeUnit::Microsecond), texts)?, data_type)?
        }
        T::Timestamp(_, zone) => cast(
            &parse_column(&T::Timestamp(TimeUnit::Microsecond, zone.clone()), texts)?,
            data_type,
        )?,
        T::List(field) if map::parts(data_type).is_some() => {
            let maps = parse_each(texts, |t| parse_pairs(data_type, t))?;
            map::sorted(gather_lists(field, maps)?.as_list(), false)?
        }
        T::List(field) => gather_lists(field, parse_each(texts, |t| parse_list(field, t))?)?,
        _ if vector::is_vector(data_type) => {
            let of = vector::precision(data_type);
            of.column(parse_each(texts, |text| of.parse(text))?)
        }
        T::Struct(fields) => match (range::element(data_type), TextSearchType::of(data_type)) {
            (Some(element), _) => range::parse(element, texts)?,
            (_, Some(kind)) => kind.column(
                texts
                    .iter()
                    .map(|t| t.map(|t| kind.parse(t)).transpose())
                    .collect::<Result<_>>()?,
            ),
            (None, None) => parse_structs(fields, texts)?,
        },
        _ => {
            let options = CastOptions { safe: false, ..CastOptions::default() };
            cast_with_options(&StringArray::from_iter(texts.iter().copied()), data_type, &options)?
        }
    })
}

fn parse_each<T>(
    texts: &[Option<&str>],
    parse: impl Fn(&str) -> Result<T>,
) -> Result<Vec<Option<T>>> {
    texts.iter().map(|text| text.map(&parse).transpose()).collect()
}

fn parse_uuids(texts: &[Option<&str>]) -> Result<ArrayRef> {
    let mut values = FixedSizeBinaryBuilder::with_capacity(texts.len(), 16);
    for text in texts {
        match text {
            Some(text) => values.append_value(parse_uuid(text)?)?,
            None => values.append_null(),
        }
    }
    Ok(Arc::new(values.finish()))
}

fn parse_real(data_type: &DataType, text: &str) -> Result<f32> {
    let wide = parse_float(data_type, text)?;
    let narrow = wide as f32;
    if narrow.is_infinite() && wide.is_finite() {
        return Err(out_of_range(data_type, text));
    }
    Ok(narrow)
}

pub(crate) fn invalid(data_type: &DataType, text: &str) -> Error {
    let name = name_for_errors(data_type);
    let state = match data_type {
        DataType::Date32
        | DataType::Date64
        | DataType::Time32(_)
        | DataType::Time64(_)
        | DataType::Timestamp(..) => SqlState::INVALID_DATETIME,
        DataType::Interval(_) | &TIMETZ => SqlState::INVALID_DATETIME,
        _ => SqlState::INVALID_TEXT,
    };
    Error::user(state, format!("invalid input syntax for type {name}: \"{text}\""))
}

/// The error 22003 for an input text.
pub fn out_of_range(data_type: &DataType, text: &str) -> Error {
    let name = name_for_errors(data_type);
    Error::user(
        SqlState::NUMERIC_OUT_OF_RANGE,
        format!("value \"{text}\" is out of range for type {name}"),
    )
}

/// Postgres leaves out the precision, and `without time zone`.
fn name_for_errors(data_type: &DataType) -> String {
    let name = sql_types::sql_name(data_type);
    let name = name.split('(').next().unwrap_or(&name);
    name.trim_end_matches(" without time zone").to_owned()
}

/// The words of PostgreSQL, and their unique prefixes.
pub fn parse_bool(text: &str) -> Result<bool> {
    let word = text.trim().to_ascii_lowercase();
    match word.as_str() {
        "1" | "on" => return Ok(true),
        "0" | "of" | "off" => return Ok(false),
        _ => {}
    }
    for (whole, value) in [("true", true), ("yes", true), ("false", false), ("no", false)] {
        if !word.is_empty() && whole.starts_with(&word) {
            return Ok(value);
        }
    }
    Err(invalid(&DataType::Boolean, text))
}

/// A whole number that fits `T`. `data_type` is named in errors.
pub fn parse_int<T: TryFrom<i128>>(data_type: &DataType, text: &str) -> Result<T> {
    let digits = text.trim();
    match digits.parse::<i128>() {
        Ok(value) => T::try_from(value).map_err(|_| out_of_range(data_type, text)),
        Err(e) => match e.kind() {
            std::num::IntErrorKind::PosOverflow | std::num::IntErrorKind::NegOverflow => {
                Err(out_of_range(data_type, text))
            }
            _ => Err(invalid(data_type, text)),
        },
    }
}

/// A floating-point number; finite text that overflows is an error.
pub fn parse_float(data_type: &DataType, text: &str) -> Result<f64> {
    let digits = text.trim();
    let value: f64 = digits.parse().map_err(|_| invalid(data_type, text))?;
    if value.is_infinite() && digits.bytes().any(|b| b.is_ascii_digit()) {
        return Err(out_of_range(data_type, text));
    }
    Ok(canonical_float(value))
}

/// There is one NaN and no negative zero: two equal numbers would be two values to most operators.
#[inline]
pub fn canonical_float(value: f64) -> f64 {
    if value.is_nan() { f64::NAN } else { value + 0.0 }
}

/// The same for `real`.
#[inline]
pub fn canonical_real(value: f32) -> f32 {
    if value.is_nan() { f32::NAN } else { value + 0.0 }
}

/// An integer that decimals are kept in.
trait Mantissa: Copy + PartialEq + PartialOrd + std::ops::Neg<Output = Self> {
    /// `self * 10 + digit`, `None` beyond the range.
    fn push(self, digit: u8) -> Option<Self>;
    const ZERO: Self;
}

impl Mantissa for i128 {
    const ZERO: Self = 0;

    fn push(self, digit: u8) -> Option<Self> {
        self.checked_mul(10)?.checked_add(digit.into())
    }
}

impl Mantissa for i256 {
    const ZERO: Self = i256::ZERO;

    fn push(self, digit: u8) -> Option<Self> {
        self.checked_mul(i256::from_i128(10))?.checked_add(i256::from_i128(digit.into()))
    }
}

/// A value of a `Decimal128` column.
pub fn parse_decimal_or_nan(text: &str, precision: u8, scale: i8) -> Result<i128> {
    parse_decimal(text, precision, scale)
        .or_else(|_| Numeric::parse(text)?.to_decimal(precision, scale))
}

/// A NUMERIC of up to 38 digits, times `10^scale`.
pub fn parse_decimal128(text: &str, precision: u8, scale: i8) -> Result<i128> {
    parse_decimal(text, precision, scale)
}

/// A NUMERIC of up to 76 digits, times `10^scale`.
pub fn parse_decimal256(text: &str, precision: u8, scale: i8) -> Result<i256> {
    parse_decimal(text, precision, scale)
}

/// Rounds half away from zero to the scale, as Postgres does.
fn parse_decimal<T: Mantissa>(text: &str, precision: u8, scale: i8) -> Result<T> {
    let wrong = || match is_not_finite(text) {
        true => Error::user(
            SqlState::NUMERIC_OUT_OF_RANGE,
            format!("a fixed-point number cannot be {}", text.trim()),
        )
        .with_hint(
            "If the column is from an earlier release, convert it with ALTER COLUMN ... TYPE \
             numeric.",
        ),
        false => invalid(&sql_types::NUMERIC, text),
    };
    let overflow = || numeric::field_overflow(precision.into(), scale.into(), false);
    let trimmed = text.trim();
    let (negative, unsigned) = match trimmed.as_bytes().first() {
        Some(b'-') => (true, &trimmed[1..]),
        Some(b'+') => (false, &trimmed[1..]),
        _ => (false, trimmed),
    };
    let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
        Some((m, e)) => (m, e.parse::<i32>().map_err(|_| wrong())?),
        None => (unsigned, 0),
    };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if whole.len() + fraction.len() == 0
        || !whole.bytes().chain(fraction.bytes()).all(|b| b.is_ascii_digit())
    {
        return Err(wrong());
    }
    // The value is `digits * 10^-(fraction - exponent)`; it is wanted times 10^scale.
    let shift = i64::from(exponent) - fraction.len() as i64 + i64::from(scale);
    if shift >= 0 && (whole.len() + fraction.len()) as i64 + shift <= precision.into() {
        // Nothing is rounded, and nothing overflows.
        let mut digits = whole
            .bytes()
            .chain(fraction.bytes())
            .map(|digit| digit - b'0')
            .chain(std::iter::repeat_n(0, shift as usize));
        return digits
            .try_fold(T::ZERO, T::push)
            .map(|value| if negative { -value } else { value })
            .ok_or_else(overflow);
    }
    let digits: Vec<u8> =
        whole.bytes().chain(fraction.bytes()).map(|b| b - b'0').skip_while(|d| *d == 0).collect();
    let keep = digits.len() as i64 + shift.min(0);
    let mut kept: Vec<u8> = digits[..keep.clamp(0, digits.len() as i64) as usize].to_vec();
    if !kept.is_empty() {
        // What is longer than any decimal is refused before its zeros are written out.
        if kept.len() as i64 + shift.max(0) > 80 {
            return Err(overflow());
        }
        kept.resize(kept.len() + shift.max(0) as usize, 0);
    }
    if shift < 0 && keep >= 0 && digits.get(keep as usize).is_some_and(|d| *d >= 5) {
        match kept.iter().rposition(|d| *d < 9) {
            Some(at) => {
                kept[at] += 1;
                kept[at + 1..].fill(0);
            }
            None => {
                kept.fill(0);
                kept.insert(0, 1);
            }
        }
    }
    if kept.len() > precision.into() {
        return Err(overflow());
    }
    let value =
        kept.iter().try_fold(T::ZERO, |value, digit| value.push(*digit)).ok_or_else(overflow)?;
    Ok(if negative { -value } else { value })
}

/// 32 hexadecimal digits, hyphens after any group of four, braces around them or not.
pub fn parse_uuid(text: &str) -> Result<[u8; 16]> {
    let digits = text.strip_prefix('{').map_or(Some(text), |t| t.strip_suffix('}'));
    let read = |digits: &str| {
        let (mut bytes, mut count) = ([0u8; 16], 0);
        for (i, byte) in digits.bytes().enumerate() {
            if byte == b'-' && count % 4 == 0 && count > 0 && digits.as_bytes()[i - 1] != b'-' {
                continue;
            }
            *bytes.get_mut(count / 2)? |=
                ((byte as char).to_digit(16)? as u8) << (4 * (1 - count % 2));
            count += 1;
        }
        (count == 32 && !digits.ends_with('-')).then_some(bytes)
    };
    digits.and_then(read).ok_or_else(|| invalid(&sql_types::UUID, text))
}

/// The bytes of `\x00ff` or of the older escape format.
pub fn parse_bytes(text: &str) -> Result<Vec<u8>> {
    let wrong = || invalid(&DataType::Binary, text);
    if let Some(digits) = text.strip_prefix("\\x") {
        let digits: Vec<u8> = digits.bytes().filter(|b| !b.is_ascii_whitespace()).collect();
        if digits.len() % 2 == 1 {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "invalid hexadecimal data: odd number of digits",
            ));
        }
        let digit = |b: u8| (b as char).to_digit(16).map(|d| d as u8);
        return digits
            .chunks(2)
            .map(|pair| Some((digit(pair[0])? << 4) | digit(pair[1])?))
            .collect::<Option<_>>()
            .ok_or_else(wrong);
    }
    // The older escape format: `\\` and three octal digits.
    let mut bytes = text.bytes();
    let mut out = Vec::new();
    while let Some(byte) = bytes.next() {
        if byte != b'\\' {
            out.push(byte);
            continue;
        }
        match bytes.next() {
            Some(b'\\') => out.push(b'\\'),
            Some(a @ b'0'..=b'3') => match (bytes.next(), bytes.next()) {
                (Some(b @ b'0'..=b'7'), Some(c @ b'0'..=b'7')) => {
                    out.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'))
                }
                _ => return Err(wrong()),
            },
            _ => return Err(wrong()),
        }
    }
    Ok(out)
}

fn gather_lists(field: &FieldRef, lists: Vec<Option<ArrayRef>>) -> Result<ArrayRef> {
    let lengths = lists.iter().map(|l| l.as_ref().map_or(0, |l| l.len()));
    let offsets = arrow::buffer::OffsetBuffer::from_lengths(lengths);
    let valid: Vec<bool> = lists.iter().map(Option::is_some).collect();
    let parts: Vec<&dyn Array> = lists.iter().flatten().map(|l| l.as_ref()).collect();
    let values =
        if parts.is_empty() { new_empty_array(field.data_type()) } else { concat(&parts)? };
    Ok(Arc::new(ListArray::try_new(field.clone(), offsets, values, Some(valid.into()))?))
}

/// Whether an array literal starts with bounds, as in `[0:1]={1,2}`.
pub fn has_bounds(text: &str) -> bool {
    text.starts_with('[') && text.contains("]={")
}

/// Whether a text spells NaN or an infinity.
pub fn is_not_finite(text: &str) -> bool {
    matches!(
        text.trim().trim_start_matches(['+', '-']).to_lowercase().as_str(),
        "nan" | "inf" | "infinity"
    )
}

/// `{1,NULL,"a b",{2}}`: the elements as an array.
fn parse_list(field: &FieldRef, text: &str) -> Result<ArrayRef> {
    let wrong =
        || Error::user(SqlState::INVALID_TEXT, format!("malformed array literal: \"{text}\""));
    if has_bounds(text) {
        return Err(wrong().with_hint("Explicit array bounds are not supported."));
    }
    let inner =
        text.trim().strip_prefix('{').and_then(|t| t.strip_suffix('}')).ok_or_else(wrong)?;
    let elements = split_elements(inner, '{', '}', true).ok_or_else(wrong)?;
    let texts: Vec<Option<&str>> = elements.iter().map(|e| e.as_deref()).collect();
    parse_column(field.data_type(), &texts)
}

/// `{a:1,"b c":NULL}`.
fn parse_pairs(data_type: &DataType, text: &str) -> Result<ArrayRef> {
    let items = map::alternating(text.trim())
        .and_then(|all| split_elements(all.strip_prefix('{')?.strip_suffix('}')?, '{', '}', true));
    let (items, [key, value]) = items
        .filter(|items| items.len() % 2 == 0)
        .zip(map::parts(data_type))
        .ok_or_else(|| invalid(data_type, text))?;
    let part = |of: &DataType, at: usize| {
        parse_column(of, &items.chunks(2).map(|pair| pair[at].as_deref()).collect::<Vec<_>>())
    };
    Ok(Arc::new(StructArray::try_new(
        map::fields(key.clone(), value.clone()),
        vec![part(key, 0)?, part(value, 1)?],
        None,
    )?))
}

fn parse_structs(fields: &Fields, texts: &[Option<&str>]) -> Result<ArrayRef> {
    let mut rows: Vec<Vec<Option<String>>> = Vec::with_capacity(texts.len());
    for text in texts {
        let Some(text) = text else {
            rows.push(vec![None; fields.len()]);
            continue;
        };
        let inner = text.trim().strip_prefix('(').and_then(|t| t.strip_suffix(')'));
        let row = inner
            .and_then(|t| split_elements(t, '(', ')', false))
            .filter(|r| r.len() == fields.len());
        rows.push(row.ok_or_else(|| {
            Error::user(SqlState::INVALID_TEXT, format!("malformed record literal: \"{text}\""))
        })?);
    }
    let columns = (0..fields.len())
        .map(|i| {
            parse_column(
                fields[i].data_type(),
                &rows.iter().map(|r| r[i].as_deref()).collect::<Vec<_>>(),
            )
        })
        .collect::<Result<Vec<_>>>()?;
    let valid: Vec<bool> = texts.iter().map(Option::is_some).collect();
    Ok(Arc::new(StructArray::try_new(fields.clone(), columns, Some(valid.into()))?))
}

/// What may stand around elements; other white space belongs to the text.
fn is_blank(c: char) -> bool {
    c.is_ascii_whitespace() || c == '\x0b'
}

/// Splits at commas outside quotes and brackets. In a list (`null_word`) NULL is the word and
/// nothing at all is no element; in a record an empty place is NULL.
fn split_elements(
    text: &str,
    open: char,
    close: char,
    null_word: bool,
) -> Option<Vec<Option<String>>> {
    if null_word && text.trim_matches(is_blank).is_empty() {
        return Some(Vec::new());
    }
    let (mut elements, mut current, mut quoted, mut in_quotes, mut depth) =
        (Vec::new(), String::new(), false, false, 0usize);
    let mut chars = text.chars().peekable();
    let finish = |current: &mut String, quoted: &mut bool| {
        let value = std::mem::take(current);
        if std::mem::take(quoted) {
            return Some(Some(value));
        }
        let value = if null_word { value.trim_matches(is_blank).to_owned() } else { value };
        match (null_word, value.is_empty()) {
            (true, true) => None,
            (true, false) if value.eq_ignore_ascii_case("null") => Some(None),
            (false, true) => Some(None),
            _ => Some(Some(value)),
        }
    };
    while let Some(c) = chars.next() {
        match c {
            // Quotes inside a nested list stay, they are read with it.
            '"' if depth > 0 => {
                in_quotes = !in_quotes;
                current.push(c);
            }
            '\\' => {
                if depth > 0 {
                    current.push(c);
                }
                current.push(chars.next()?);
            }
            '"' if in_quotes && !null_word && chars.peek() == Some(&'"') => {
                current.push(chars.next()?)
            }
            '"' => {
                if !in_quotes && current.trim_matches(is_blank).is_empty() {
                    current.clear();
                }
                in_quotes = !in_quotes;
                quoted = true;
            }
            _ if in_quotes => current.push(c),
            ',' if depth == 0 => elements.push(finish(&mut current, &mut quoted)?),
            c => {
                if c == open {
                    depth += 1;
                } else if c == close {
                    depth = depth.checked_sub(1)?;
                }
                if !(quoted && depth == 0 && is_blank(c)) {
                    current.push(c);
                }
            }
        }
    }
    if in_quotes || depth > 0 {
        return None;
    }
    elements.push(finish(&mut current, &mut quoted)?);
    Some(elements)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql_types::parse_name;
    use crate::value_text::TextColumn;

    fn show(type_name: &str, text: &str) -> String {
        let data_type = parse_name(type_name).unwrap();
        match parse_column(&data_type, &[Some(text)]) {
            Ok(column) => {
                assert_eq!(column.data_type(), &data_type);
                TextColumn::new(column.as_ref()).text(0)
            }
            Err(e) => format!("{} {}", e.sqlstate().0, e.message()),
        }
    }

    #[test]
    fn values_read_as_postgres_reads_them() {
        for (type_name, text, expected) in [
            ("int4", " 42 ", "42"),
            ("int4", "+7", "7"),
            ("bool", "yes", "t"),
            ("bool", "FAL", "f"),
            ("float8", "1e3", "1000"),
            ("float8", "-Infinity", "-Infinity"),
            ("float8", "nan", "NaN"),
            ("numeric(10,2)", "1.005", "1.01"),
            ("numeric(10,2)", "-1.005", "-1.01"),
            ("numeric(10,2)", "12e-1", "1.20"),
            ("numeric(10,2)", "1e3", "1000.00"),
            ("numeric(10,2)", "0.00499", "0.00"),
            ("numeric(10,0)", ".5", "1"),
            ("date", "2013-1-31", "2013-01-31"),
            ("date", "20130131", "2013-01-31"),
            ("date", "0044-03-15 BC", "0044-03-15 BC"),
            ("time", "12:34:56.0000006", "12:34:56.000001"),
            ("timestamp", "2013-01-31T12:00", "2013-01-31 12:00:00"),
            ("timestamp", "2013-01-31", "2013-01-31 00:00:00"),
            ("timestamp", "2013-01-31 12:00:00+05", "2013-01-31 12:00:00"),
            ("timestamptz", "2013-01-31 12:00:00+05:30", "2013-01-31 06:30:00+00"),
            ("timestamptz", "2013-01-31 12:00:00 UTC", "2013-01-31 12:00:00+00"),
            ("timestamp(3)", "2013-01-31 12:00:00.123", "2013-01-31 12:00:00.123"),
            ("interval", "1 year -2 mons +3 days -04:05:06.5", "10 mons 3 days -04:05:06.5"),
            ("interval", "1.5 days", "1 day 12:00:00"),
            ("interval", "90", "00:01:30"),
            ("interval", "2h 30m", "02:30:00"),
            ("interval", "1 week ago", "-7 days"),
            ("interval", "P1Y2M3DT4H5M6S", "1 year 2 mons 3 days 04:05:06"),
            ("bytea", "\\x00Ff", "\\x00ff"),
            ("bytea", "a\\000b\\\\", "\\x6100625c"),
            (
                "uuid",
                "A0EEBC99-9c0b-4ef8-bb6d-6bb9bd380a11",
                "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",
            ),
            ("uuid", "{a0eebc999c0b4ef8bb6d6bb9bd380a11}", "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"),
            ("jsonb", "{\"b\":[1, 2.50],\"a\":null}", "{\"a\": null, \"b\": [1, 2.50]}"),
            ("jsonb[]", r#"{"{\"a\": 1}",NULL}"#, r#"{"{\"a\": 1}",NULL}"#),
            ("int4[]", "{1, NULL ,3}", "{1,NULL,3}"),
            ("int4[]", "{}", "{}"),
            ("int4[][]", "{{1,2},{},{3}}", "{{1,2},{},{3}}"),
            ("text[]", r#"{a,"b c","q\"x",NULL,"NULL",""}"#, r#"{a,"b c","q\"x",NULL,"NULL",""}"#),
            ("struct<a:int4,b:text>", r#"(1,"x ""y""")"#, r#"(1,"x ""y""")"#),
            ("struct<a:int4,b:text>", "(,)", "(,)"),
        ] {
            assert_eq!(show(type_name, text), expected, "{type_name} {text}");
        }
    }

    #[test]
    fn wrong_texts_get_the_errors_of_postgres() {
        for (type_name, text, expected) in [
            ("int4", "x", r#"22P02 invalid input syntax for type integer: "x""#),
            ("int4", "", r#"22P02 invalid input syntax for type integer: """#),
            ("int2", "40000", r#"22003 value "40000" is out of range for type smallint"#),
            ("float4", "1e40", r#"22003 value "1e40" is out of range for type real"#),
            ("bool", "maybe", r#"22P02 invalid input syntax for type boolean: "maybe""#),
            ("numeric(3,1)", "100", "22003 numeric field overflow"),
            ("numeric(3,1)", "1.2.3", r#"22P02 invalid input syntax for type numeric: "1.2.3""#),
            ("numeric(3,1)", "1e999999999", "22003 value overflows numeric format"),
            ("date", "today-ish", r#"22007 invalid input syntax for type date: "today-ish""#),
            ("date", "2013-02-30", r#"22008 date/time field value out of range: "2013-02-30""#),
            (
                "timestamp",
                "2013-01-31 25:00",
                r#"22008 date/time field value out of range: "2013-01-31 25:00""#,
            ),
            (
                "timestamp",
                "2013-01-31 1é",
                r#"22007 invalid input syntax for type timestamp: "2013-01-31 1é""#,
            ),
            (
                "interval",
                "1 fortnight",
                r#"22007 invalid input syntax for type interval: "1 fortnight""#,
            ),
            (
                "interval",
                "999999999999 years",
                r#"22015 interval field value out of range: "999999999999 years""#,
            ),
            ("bytea", "\\x0", "22023 invalid hexadecimal data: odd number of digits"),
            (
                "uuid",
                "a0eebc99-9c0b",
                r#"22P02 invalid input syntax for type uuid: "a0eebc99-9c0b""#,
            ),
            ("jsonb", "{a}", "22P02 invalid input syntax for type json"),
            ("int4[]", "{1,", r#"22P02 malformed array literal: "{1,""#),
            ("int4[]", "{1,,2}", r#"22P02 malformed array literal: "{1,,2}""#),
        ] {
            assert_eq!(show(type_name, text), expected, "{type_name} {text}");
        }
    }
}
