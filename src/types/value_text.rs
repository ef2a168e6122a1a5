//! The text form of values as Postgres prints it: the wire's text format, casts to text, CSV, chunk
//! tables.
//!
//! [`TextColumn`] resolves a column's type once; each value is then appended without allocating.
//! [`crate::value_parse`] reads the text back.

use crate::network::{CIDR_BYTES, INET_BYTES, InetValue};
use crate::numeric::{DECIMAL_NAN, LEGACY_NUMERIC, NumericReader};
use crate::range;
use crate::text_search::{self, TextSearchType};
use crate::time_zone::{Zone, offset_text};
use crate::timetz::{TIMETZ_BYTES, ZonedTime};
use crate::vector::{self, VectorColumn};
use arrow::array::*;
use arrow::datatypes::*;
use std::io::Write;

/// A column that can print its values.
pub enum TextColumn<'a> {
    /// All values are NULL.
    Null,
    /// `t` or `f`.
    Bool(&'a BooleanArray),
    /// Integers up to 64 bits.
    Int(IntColumn<'a>),
    /// Shortest digits that read back as the same value.
    Float32(&'a Float32Array),
    /// As `Float32`.
    Float64(&'a Float64Array),
    /// Digits and scale.
    Decimal(DecimalColumn<'a>, i8),
    /// With a scale per value.
    Numeric(NumericReader),
    /// Strings as they are.
    Utf8(&'a StringArray),
    /// `json`, as it was written.
    LargeUtf8(&'a LargeStringArray),
    /// Strings as they are.
    JsonText(&'a StringViewArray),
    /// `\x` and hexadecimal digits.
    Bytes(BytesColumn<'a>),
    /// `{"a": 1}`.
    Json(&'a LargeBinaryArray),
    /// `a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11`.
    Uuid(&'a FixedSizeBinaryArray),
    /// `2013-01-31`: days since the Unix epoch.
    Date(IntColumn<'a>, i64),
    /// `12:30:00.5`: nanoseconds of a unit.
    Time(IntColumn<'a>, i64),
    /// `2013-01-31 12:30:00.5`, with `+00` when there is a zone.
    Timestamp(IntColumn<'a>, TimeUnit, Option<Zone>),
    /// `1 mon 2 days 03:00:00`.
    Interval(&'a IntervalMonthDayNanoArray),
    /// Printed as an interval of hours: nanoseconds of a unit.
    Duration(IntColumn<'a>, i64),
    /// `{1,2,NULL}`.
    List(&'a ListArray, Box<TextColumn<'a>>),
    /// `{a:1,b:2}`: the keys and the values.
    Map(&'a ListArray, Vec<TextColumn<'a>>),
    /// `[1,2.5]`.
    Vector(VectorColumn<'a>),
    /// `10.0.0.0/8`.
    Network(&'a FixedSizeBinaryArray),
    /// `12:30:00+02`.
    TimeTz(&'a FixedSizeBinaryArray),
    /// `[1,5)`: the lower and the upper bounds.
    Range(&'a StructArray, Vec<TextColumn<'a>>),
    /// `'cat':2` or `'cat' & 'dog'`.
    TextSearch(&'a BinaryArray, TextSearchType),
    /// `(1,a,)`.
    Struct(&'a StructArray, Vec<TextColumn<'a>>),
    /// In another style than the default one.
    Styled(Box<TextColumn<'a>>, crate::text_style::TextStyle),
    /// Types that SQL has no text for: Arrow's.
    Other(&'a dyn Array),
}

/// The values of an integer-like column.
pub enum IntColumn<'a> {
    I8(&'a [i8]),
    I16(&'a [i16]),
    I32(&'a [i32]),
    I64(&'a [i64]),
    U8(&'a [u8]),
    U16(&'a [u16]),
    U32(&'a [u32]),
    U64(&'a [u64]),
}

impl IntColumn<'_> {
    fn get(&self, row: usize) -> i128 {
        match self {
            IntColumn::I8(v) => v[row].into(),
            IntColumn::I16(v) => v[row].into(),
            IntColumn::I32(v) => v[row].into(),
            IntColumn::I64(v) => v[row].into(),
            IntColumn::U8(v) => v[row].into(),
            IntColumn::U16(v) => v[row].into(),
            IntColumn::U32(v) => v[row].into(),
            IntColumn::U64(v) => v[row].into(),
        }
    }

    fn get_i64(&self, row: usize) -> i64 {
        match self {
            IntColumn::I32(v) => v[row].into(),
            IntColumn::I64(v) => v[row],
            other => other.get(row) as i64,
        }
    }
}

/// The values of a decimal column.
pub enum DecimalColumn<'a> {
    D32(&'a [i32]),
    D64(&'a [i64]),
    D128(&'a [i128]),
    D256(&'a [i256]),
}

/// The values of a column of byte strings.
pub enum BytesColumn<'a> {
    Binary(&'a BinaryArray),
    Fixed(&'a FixedSizeBinaryArray),
}

impl BytesColumn<'_> {
    /// The bytes of a row.
    pub fn get(&self, row: usize) -> &[u8] {
        match self {
            BytesColumn::Binary(a) => a.value(row),
            BytesColumn::Fixed(a) => a.value(row),
        }
    }
}

const SECOND: i64 = 1_000_000_000;
const DAY_SECONDS: i64 = 86_400;

fn unit_nanos(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Second => SECOND,
        TimeUnit::Millisecond => 1_000_000,
        TimeUnit::Microsecond => 1_000,
        TimeUnit::Nanosecond => 1,
    }
}

impl<'a> TextColumn<'a> {
    /// Resolves a column's type.
    pub fn new(column: &'a dyn Array) -> Self {
        use DataType as T;
        match column.data_type() {
            T::Null => TextColumn::Null,
            T::Boolean => TextColumn::Bool(column.as_boolean()),
            T::Int8 => TextColumn::Int(IntColumn::I8(values_of::<Int8Type>(column))),
            T::Int16 => TextColumn::Int(IntColumn::I16(values_of::<Int16Type>(column))),
            T::Int32 => TextColumn::Int(IntColumn::I32(values_of::<Int32Type>(column))),
            T::Int64 => TextColumn::Int(IntColumn::I64(values_of::<Int64Type>(column))),
            T::UInt8 => TextColumn::Int(IntColumn::U8(values_of::<UInt8Type>(column))),
            T::UInt16 => TextColumn::Int(IntColumn::U16(values_of::<UInt16Type>(column))),
            T::UInt32 => TextColumn::Int(IntColumn::U32(values_of::<UInt32Type>(column))),
            T::UInt64 => TextColumn::Int(IntColumn::U64(values_of::<UInt64Type>(column))),
            T::Float32 => TextColumn::Float32(column.as_primitive()),
            T::Float64 => TextColumn::Float64(column.as_primitive()),
            T::Decimal32(_, s) => {
                TextColumn::Decimal(DecimalColumn::D32(values_of::<Decimal32Type>(column)), *s)
            }
            T::Decimal64(_, s) => {
                TextColumn::Decimal(DecimalColumn::D64(values_of::<Decimal64Type>(column)), *s)
            }
            T::Decimal128(_, s) => {
                TextColumn::Decimal(DecimalColumn::D128(values_of::<Decimal128Type>(column)), *s)
            }
            T::Decimal256(_, s) if *column.data_type() == LEGACY_NUMERIC => {
                let values = column.as_primitive::<Decimal256Type>().values().clone();
                TextColumn::Numeric(NumericReader::Wide(values, *s, true))
            }
            T::Decimal256(_, s) => {
                TextColumn::Decimal(DecimalColumn::D256(values_of::<Decimal256Type>(column)), *s)
            }
            T::Utf8 => TextColumn::Utf8(column.as_string()),
            T::LargeUtf8 => TextColumn::LargeUtf8(column.as_string()),
            T::Utf8View => TextColumn::JsonText(column.as_string_view()),
            T::Binary => TextColumn::Bytes(BytesColumn::Binary(column.as_binary())),
            T::LargeBinary => TextColumn::Json(column.as_binary()),
            T::BinaryView => {
                TextColumn::Numeric(NumericReader::Variable(column.as_binary_view().clone()))
            }
            T::FixedSizeBinary(TIMETZ_BYTES) => TextColumn::TimeTz(column.as_fixed_size_binary()),
            T::FixedSizeBinary(INET_BYTES | CIDR_BYTES) => {
                TextColumn::Network(column.as_fixed_size_binary())
            }
            T::FixedSizeBinary(16) => TextColumn::Uuid(column.as_fixed_size_binary()),
            T::FixedSizeBinary(_) => {
                TextColumn::Bytes(BytesColumn::Fixed(column.as_fixed_size_binary()))
            }
            of if of.is_temporal() => TextColumn::temporal(column),
            _ => TextColumn::nested(column),
        }
    }

    fn temporal(column: &'a dyn Array) -> Self {
        use DataType as T;
        macro_rules! by_unit {
            ($unit:expr, $s:ty, $ms:ty, $us:ty, $ns:ty) => {
                match $unit {
                    TimeUnit::Second => IntColumn::I64(values_of::<$s>(column)),
                    TimeUnit::Millisecond => IntColumn::I64(values_of::<$ms>(column)),
                    TimeUnit::Microsecond => IntColumn::I64(values_of::<$us>(column)),
                    TimeUnit::Nanosecond => IntColumn::I64(values_of::<$ns>(column)),
                }
            };
        }
        match column.data_type() {
            T::Date32 => TextColumn::Date(IntColumn::I32(values_of::<Date32Type>(column)), 1),
            T::Date64 => TextColumn::Date(
                IntColumn::I64(values_of::<Date64Type>(column)),
                DAY_SECONDS * 1000,
            ),
            T::Time32(TimeUnit::Second) => {
                TextColumn::Time(IntColumn::I32(values_of::<Time32SecondType>(column)), SECOND)
            }
            T::Time32(_) => TextColumn::Time(
                IntColumn::I32(values_of::<Time32MillisecondType>(column)),
                unit_nanos(TimeUnit::Millisecond),
            ),
            T::Time64(TimeUnit::Nanosecond) => {
                TextColumn::Time(IntColumn::I64(values_of::<Time64NanosecondType>(column)), 1)
            }
            T::Time64(_) => TextColumn::Time(
                IntColumn::I64(values_of::<Time64MicrosecondType>(column)),
                unit_nanos(TimeUnit::Microsecond),
            ),
            T::Timestamp(unit, zone) => {
                let values = by_unit!(
                    unit,
                    TimestampSecondType,
                    TimestampMillisecondType,
                    TimestampMicrosecondType,
                    TimestampNanosecondType
                );
                TextColumn::Timestamp(
                    values,
                    *unit,
                    zone.as_deref().map(|name| Zone::named(name).unwrap_or(Zone::UTC)),
                )
            }
            T::Duration(unit) => TextColumn::Duration(
                by_unit!(
                    unit,
                    DurationSecondType,
                    DurationMillisecondType,
                    DurationMicrosecondType,
                    DurationNanosecondType
                ),
                unit_nanos(*unit),
            ),
            T::Interval(IntervalUnit::MonthDayNano) => TextColumn::Interval(column.as_primitive()),
            _ => TextColumn::Other(column),
        }
    }

    fn nested(column: &'a dyn Array) -> Self {
        use DataType as T;
        match column.data_type() {
            of if vector::is_vector(of) => TextColumn::Vector(VectorColumn::new(column)),
            list if crate::map::parts(list).is_some() => {
                let maps = column.as_list::<i32>();
                TextColumn::Map(
                    maps,
                    maps.values()
                        .as_struct()
                        .columns()
                        .iter()
                        .map(|part| TextColumn::new(part.as_ref()))
                        .collect(),
                )
            }
            T::List(_) => {
                let list = column.as_list::<i32>();
                TextColumn::List(list, Box::new(TextColumn::new(list.values().as_ref())))
            }
            of if range::is_range(of) => TextColumn::Range(
                column.as_struct(),
                range::bounds(column.as_struct())
                    .map(|bounds| TextColumn::new(bounds.as_ref()))
                    .into(),
            ),
            T::Struct(_) => {
                if let Some(kind) = TextSearchType::of(column.data_type()) {
                    return TextColumn::TextSearch(text_search::encoded(column), kind);
                }
                let array = column.as_struct();
                TextColumn::Struct(
                    array,
                    array.columns().iter().map(|c| TextColumn::new(c.as_ref())).collect(),
                )
            }
            _ => TextColumn::Other(column),
        }
    }

    /// Appends the text of a value that is not NULL.
    pub fn write(&self, row: usize, out: &mut Vec<u8>) {
        match self {
            TextColumn::Null => {}
            TextColumn::Bool(a) => out.push(if a.value(row) { b't' } else { b'f' }),
            TextColumn::Int(a) => put(out, format_args!("{}", a.get(row))),
            TextColumn::Float32(a) => {
                write_float(f64::from(a.value(row)), &format!("{:e}", a.value(row)), 6, out)
            }
            TextColumn::Float64(a) => {
                write_float(a.value(row), &format!("{:e}", a.value(row)), 15, out)
            }
            TextColumn::Decimal(a, scale) => write_decimal(a, row, *scale, out),
            TextColumn::Numeric(a) => a.get(row).write(out),
            TextColumn::TimeTz(a) => ZonedTime::decode(a.value(row)).write(out),
            TextColumn::Range(a, bounds) => range::write(a, bounds, row, out),
            TextColumn::TextSearch(a, kind) => kind.write(a.value(row), out),
            TextColumn::Utf8(a) => out.extend_from_slice(a.value(row).as_bytes()),
            TextColumn::LargeUtf8(a) => out.extend_from_slice(a.value(row).as_bytes()),
            TextColumn::JsonText(a) => out.extend_from_slice(a.value(row).as_bytes()),
            TextColumn::Bytes(a) => {
                out.extend_from_slice(b"\\x");
                write_hex(a.get(row), out);
            }
            TextColumn::Json(a) => crate::json::print::write(crate::json::Json(a.value(row)), out),
            TextColumn::Uuid(a) => {
                for (i, part) in [0..4, 4..6, 6..8, 8..10, 10..16].into_iter().enumerate() {
                    if i > 0 {
                        out.push(b'-');
                    }
                    write_hex(&a.value(row)[part], out);
                }
            }
            TextColumn::Date(a, per_day) => write_date(a.get_i64(row).div_euclid(*per_day), out),
            TextColumn::Time(a, nanos) => {
                write_clock(i128::from(a.get_i64(row)) * i128::from(*nanos), out)
            }
            TextColumn::Timestamp(a, unit, zone) => {
                write_timestamp(a.get_i64(row), *unit, *zone, out)
            }
            TextColumn::Interval(a) => {
                let v = a.value(row);
                write_interval(v.months, v.days, v.nanoseconds.into(), out);
            }
            TextColumn::Duration(a, nanos) => {
                write_interval(0, 0, i128::from(a.get_i64(row)) * i128::from(*nanos), out)
            }
            TextColumn::List(a, element) => write_list(a, element, row, out),
            TextColumn::Vector(a) => vector::write_text(a.value(row), out),
            TextColumn::Map(a, parts) => write_map(a, parts, row, out),
            TextColumn::Network(a) => out.extend(
                InetValue::decode(a.value(row)).text(a.value_length() == CIDR_BYTES).bytes(),
            ),
            TextColumn::Struct(a, fields) => write_struct(a, fields, row, out),
            TextColumn::Styled(column, style) => style.write(column, row, out),
            TextColumn::Other(a) => match arrow::util::display::array_value_to_string(*a, row) {
                Ok(text) => out.extend_from_slice(text.as_bytes()),
                Err(e) => put(out, format_args!("<{e}>")),
            },
        }
    }

    /// The text of a value that is not NULL.
    pub fn text(&self, row: usize) -> String {
        let mut out = Vec::new();
        self.write(row, &mut out);
        String::from_utf8_lossy(&out).into_owned()
    }
}

const HEX: &[u8; 16] = b"0123456789abcdef";

fn write_hex(bytes: &[u8], out: &mut Vec<u8>) {
    for byte in bytes {
        out.extend_from_slice(&[HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]]);
    }
}

pub(crate) fn put(out: &mut Vec<u8>, arguments: std::fmt::Arguments<'_>) {
    out.write_fmt(arguments).expect("writing to a vector cannot fail");
}

/// `scientific` holds the shortest digits (`1.25e-7`); exponents from -4 up to `plain_digits` are
/// written in full, as Postgres does.
pub(crate) fn write_float(value: f64, scientific: &str, plain_digits: i32, out: &mut Vec<u8>) {
    if !value.is_finite() {
        let text: &[u8] = if value.is_nan() {
            b"NaN"
        } else if value > 0.0 {
            b"Infinity"
        } else {
            b"-Infinity"
        };
        return out.extend_from_slice(text);
    }
    let (mantissa, exponent) = scientific.split_once('e').expect("Rust writes an exponent");
    let exponent: i32 = exponent.parse().expect("Rust writes a number");
    let (sign, mantissa) = mantissa.strip_prefix('-').map_or(("", mantissa), |m| ("-", m));
    out.extend_from_slice(sign.as_bytes());
    if !(-4..plain_digits).contains(&exponent) {
        let sign = if exponent < 0 { '-' } else { '+' };
        return put(out, format_args!("{mantissa}e{sign}{:02}", exponent.abs()));
    }
    let digits = mantissa.replace('.', "");
    if exponent < 0 {
        put(
            out,
            format_args!(
                "0.{:0>width$}",
                digits,
                width = digits.len() + exponent.unsigned_abs() as usize - 1
            ),
        );
    } else {
        let whole = exponent as usize + 1;
        if digits.len() <= whole {
            put(out, format_args!("{digits:0<whole$}"));
        } else {
            put(out, format_args!("{}.{}", &digits[..whole], &digits[whole..]));
        }
    }
}

fn write_decimal(column: &DecimalColumn<'_>, row: usize, scale: i8, out: &mut Vec<u8>) {
    let value = match column {
        DecimalColumn::D32(v) => v[row].into(),
        DecimalColumn::D64(v) => v[row].into(),
        DecimalColumn::D128(v) if v[row].unsigned_abs() >= DECIMAL_NAN as u128 => {
            return out.extend_from_slice(b"NaN");
        }
        DecimalColumn::D128(v) => v[row],
        DecimalColumn::D256(v) => match v[row].to_i128() {
            Some(small) => small,
            None => {
                let text = v[row].to_string();
                let (sign, digits) =
                    text.strip_prefix('-').map_or(("", text.as_str()), |d| ("-", d));
                out.extend_from_slice(sign.as_bytes());
                return write_scaled(digits, scale, out);
            }
        },
    };
    if value < 0 {
        out.push(b'-');
    }
    let mut buffer = [0u8; 40];
    let mut at = buffer.len();
    let mut rest = value.unsigned_abs();
    loop {
        at -= 1;
        buffer[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    write_scaled(std::str::from_utf8(&buffer[at..]).expect("digits are ASCII"), scale, out);
}

fn write_scaled(digits: &str, scale: i8, out: &mut Vec<u8>) {
    if scale <= 0 {
        out.extend_from_slice(digits.as_bytes());
        if digits != "0" {
            out.extend(std::iter::repeat_n(b'0', usize::from(scale.unsigned_abs())));
        }
        return;
    }
    let scale = scale as usize;
    match digits.len().checked_sub(scale) {
        Some(whole @ 1..) => put(out, format_args!("{}.{}", &digits[..whole], &digits[whole..])),
        _ => put(out, format_args!("0.{digits:0>scale$}")),
    }
}

/// Year, month and day of a day number (Hinnant's `civil_from_days`), for any number of 64 bits
/// that a timestamp can hold.
pub fn civil_from_days(days: i64) -> (i64, u32, u32) {
    let days = days + 719_468;
    let era = days.div_euclid(146_097);
    let of_era = days.rem_euclid(146_097);
    let year_of_era = (of_era - of_era / 1460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month = (5 * of_year + 2) / 153;
    let day = of_year - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    (year_of_era + era * 400 + i64::from(month <= 2), month as u32, day as u32)
}

/// Writes the date without an era; `true`: the year is before Christ.
fn write_civil(days: i64, out: &mut Vec<u8>) -> bool {
    let (year, month, day) = civil_from_days(days);
    let shown = if year > 0 { year } else { 1 - year };
    put(out, format_args!("{shown:04}-{month:02}-{day:02}"));
    year <= 0
}

fn write_date(days: i64, out: &mut Vec<u8>) {
    if let Some(word) = infinite(days, i32::MIN.into(), i32::MAX.into()) {
        return out.extend_from_slice(word);
    }
    if write_civil(days, out) {
        out.extend_from_slice(b" BC");
    }
}

/// The extreme integers stand for `-infinity` and `infinity`.
fn infinite(value: i64, first: i64, last: i64) -> Option<&'static [u8]> {
    match value {
        v if v == last => Some(b"infinity"),
        v if v == first => Some(b"-infinity"),
        _ => None,
    }
}

/// `HH:MM:SS` and the fraction without trailing zeros; more than 24 hours are allowed.
pub(crate) fn write_clock(nanos: i128, out: &mut Vec<u8>) {
    let second = i128::from(SECOND);
    let (seconds, fraction) = (nanos.div_euclid(second), nanos.rem_euclid(second));
    put(out, format_args!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60));
    if fraction != 0 {
        let digits = format!("{fraction:09}");
        put(out, format_args!(".{}", digits.trim_end_matches('0')));
    }
}

fn write_timestamp(value: i64, unit: TimeUnit, zone: Option<Zone>, out: &mut Vec<u8>) {
    if let Some(word) = infinite(value, i64::MIN, i64::MAX) {
        return out.extend_from_slice(word);
    }
    let per_second = SECOND / unit_nanos(unit);
    let seconds = value.div_euclid(per_second);
    let offset = zone.map(|zone| zone.offset_at(seconds.saturating_mul(1_000_000)));
    let seconds = seconds.saturating_add(offset.unwrap_or(0).into());
    let fraction = value.rem_euclid(per_second) * unit_nanos(unit);
    let before_christ = write_civil(seconds.div_euclid(DAY_SECONDS), out);
    out.push(b' ');
    write_clock(
        i128::from(seconds.rem_euclid(DAY_SECONDS)) * i128::from(SECOND) + i128::from(fraction),
        out,
    );
    match offset {
        None => {}
        Some(0) => out.extend_from_slice(b"+00"),
        Some(offset) => out.extend_from_slice(offset_text(offset).as_bytes()),
    }
    if before_christ {
        out.extend_from_slice(b" BC");
    }
}

/// Postgres' own style: `1 year -2 mons +3 days -04:05:06`.
fn write_interval(months: i32, days: i32, nanos: i128, out: &mut Vec<u8>) {
    let start = out.len();
    let mut negative = false;
    for (value, name) in [(months / 12, "year"), (months % 12, "mon"), (days, "day")] {
        if value != 0 {
            let blank = if out.len() > start { " " } else { "" };
            let sign = if negative && value > 0 { "+" } else { "" };
            let plural = if value == 1 { "" } else { "s" };
            put(out, format_args!("{blank}{sign}{value} {name}{plural}"));
            negative = value < 0;
        }
    }
    if nanos != 0 || out.len() == start {
        if out.len() > start {
            out.push(b' ');
        }
        match (nanos < 0, negative) {
            (true, _) => out.push(b'-'),
            (false, true) => out.push(b'+'),
            (false, false) => {}
        }
        write_clock(nanos.abs(), out);
    }
}

fn write_list(list: &ListArray, element: &TextColumn<'_>, row: usize, out: &mut Vec<u8>) {
    let offsets = list.value_offsets();
    out.push(b'{');
    for (i, at) in (offsets[row] as usize..offsets[row + 1] as usize).enumerate() {
        if i > 0 {
            out.push(b',');
        }
        write_element(list.values(), element, at, b',', out);
    }
    out.push(b'}');
}

fn write_map(maps: &ListArray, parts: &[TextColumn<'_>], row: usize, out: &mut Vec<u8>) {
    let (offsets, pairs) = (maps.value_offsets(), maps.values().as_struct());
    out.push(b'{');
    for at in offsets[row]..offsets[row + 1] {
        out.extend((at > offsets[row]).then_some(b','));
        write_element(pairs.column(0), &parts[0], at as usize, b':', out);
        out.push(b':');
        write_element(pairs.column(1), &parts[1], at as usize, b',', out);
    }
    out.push(b'}');
}

/// An element of an array or map, in quotes if it could be misread. `delimiter` follows it.
fn write_element(
    values: &ArrayRef,
    element: &TextColumn<'_>,
    at: usize,
    delimiter: u8,
    out: &mut Vec<u8>,
) {
    if values.is_null(at) {
        return out.extend_from_slice(b"NULL");
    }
    let start = out.len();
    element.write(at, out);
    let special = |b: &u8| {
        matches!(b, b'{' | b'}' | b',' | b'"' | b'\\' | 0x0b)
            || b.is_ascii_whitespace()
            || *b == delimiter
    };
    let text = &out[start..];
    if !matches!(element, TextColumn::List(..))
        && (text.is_empty() || text.eq_ignore_ascii_case(b"null") || text.iter().any(special))
    {
        quote(out, start, b'\\');
    }
}

fn write_struct(array: &StructArray, fields: &[TextColumn<'_>], row: usize, out: &mut Vec<u8>) {
    out.push(b'(');
    for (i, field) in fields.iter().enumerate() {
        if i > 0 {
            out.push(b',');
        }
        if array.column(i).is_null(row) || matches!(field, TextColumn::Null) {
            continue;
        }
        let start = out.len();
        field.write(row, out);
        let special = |b: &u8| {
            matches!(b, b'(' | b')' | b',' | b'"' | b'\\' | 0x0b) || b.is_ascii_whitespace()
        };
        if out.len() == start || out[start..].iter().any(special) {
            quote(out, start, b'"');
        }
    }
    out.push(b')');
}

/// Puts the text from `start` into double quotes; `escape` goes before quotes (a backslash is
/// always doubled).
pub(crate) fn quote(out: &mut Vec<u8>, start: usize, escape: u8) {
    let text = out.split_off(start);
    out.push(b'"');
    for byte in text {
        match byte {
            b'"' => out.push(escape),
            b'\\' => out.push(b'\\'),
            _ => {}
        }
        out.push(byte);
    }
    out.push(b'"');
}

#[cfg(test)]
mod tests;

fn values_of<T: ArrowPrimitiveType>(column: &dyn Array) -> &[T::Native] {
    column.as_primitive::<T>().values()
}
