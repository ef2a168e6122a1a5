//! Result values on the wire: text as `types::value_text` prints them, binary as Postgres' send
//! functions write them.
//!
//! A column's type is resolved once per batch; a value is then appended with its length in front.

use arrow::array::*;
use arrow::compute::cast;
use arrow::datatypes::*;
use eddyline_env::watchdog;
use eddyline_types::client_encoding::ClientEncoding;
use eddyline_types::network::{self, InetValue};
use eddyline_types::numeric::NumberType;
use eddyline_types::range;
use eddyline_types::text_search::{self, TextSearchType};
use eddyline_types::text_style::TextStyle;
use eddyline_types::timetz::{TIMETZ, ZonedTime};
use eddyline_types::value_text::TextColumn;
use eddyline_types::vector::{self, VectorColumn};
use eddyline_types::wire_column::{WireColumn, nested_oids};
use eddyline_types::{Error, Result, SqlState, SqlType, sql_types};
use std::borrow::Cow;

/// Days from the Unix epoch to 2000-01-01, where Postgres counts from.
pub(crate) const EPOCH_DAYS: i64 = 10_957;
/// The same in microseconds.
pub(crate) const EPOCH_MICROS: i64 = EPOCH_DAYS * 86_400_000_000;

/// Text or binary format code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WireFormat {
    Text = 0,
    Binary = 1,
}

/// Session settings that affect text values.
#[derive(Clone, Copy, Debug, Default)]
pub struct TextSettings {
    /// `client_encoding`.
    pub encoding: ClientEncoding,
    /// Output styles of intervals, bytea and floats.
    pub style: TextStyle,
}

/// The format of column `index`, as Bind gives them: none = text, one = for all.
pub(crate) fn format_of(formats: &[i16], index: usize) -> WireFormat {
    let code = match formats {
        [] => 0,
        [one] => *one,
        many => many.get(index).copied().unwrap_or(0),
    };
    if code == 1 { WireFormat::Binary } else { WireFormat::Text }
}

/// Brings a column into a type that has a wire form: dictionaries and the like become plain.
pub(crate) fn plain(column: &ArrayRef) -> Result<ArrayRef> {
    match column.data_type() {
        DataType::Dictionary(_, value) => Ok(cast(column, value)?),
        DataType::RunEndEncoded(_, value) => Ok(cast(column, value.data_type())?),
        of if vector::is_vector(of) => Ok(column.clone()),
        DataType::LargeList(f) | DataType::FixedSizeList(f, _) => {
            Ok(cast(column, &DataType::List(f.clone()))?)
        }
        _ => Ok(column.clone()),
    }
}

/// A column of a result, ready to be sent.
pub(crate) struct ColumnEncoder<'a> {
    array: &'a dyn Array,
    text: TextColumn<'a>,
    format: WireFormat,
    text_settings: TextSettings,
    /// Empty, or the [`nested_oids`] of its declared type.
    oids: Cow<'a, [u32]>,
}

impl<'a> ColumnEncoder<'a> {
    /// `array` must have passed [`plain`].
    pub fn new(array: &'a dyn Array, format: WireFormat, text_settings: TextSettings) -> Self {
        ColumnEncoder {
            array,
            text: TextColumn::new(array).styled(text_settings.style),
            format,
            text_settings,
            oids: Cow::default(),
        }
    }

    /// For a column of a result, which may have a declared type.
    pub fn of_field(self, field: &Field) -> Self {
        if self.format == WireFormat::Binary {
            ColumnEncoder { oids: WireColumn::binary_oids(field).into(), ..self }
        } else {
            self
        }
    }

    /// For the elements or a field of a binary value.
    fn nested(array: &'a dyn Array, oids: &'a [u32], text_settings: TextSettings) -> Self {
        ColumnEncoder { oids: oids.into(), ..Self::new(array, WireFormat::Binary, text_settings) }
    }

    fn oid(&self) -> u32 {
        self.oids.first().copied().unwrap_or_else(|| sql_types::oid(self.array.data_type()))
    }

    /// Appends length and value, or -1 for NULL.
    pub fn write(&self, row: usize, out: &mut Vec<u8>) -> Result<()> {
        watchdog::safepoint();
        if self.array.is_null(row) || matches!(self.text, TextColumn::Null) {
            out.extend_from_slice(&(-1i32).to_be_bytes());
            return Ok(());
        }
        let start = out.len();
        out.extend_from_slice(&[0; 4]);
        match self.format {
            WireFormat::Text => self.text.write(row, out),
            WireFormat::Binary => {
                write_binary(self.array, row, &self.oids, self.text_settings, out)?
            }
        }
        if self.format == WireFormat::Text
            || self.array.data_type().is_string()
            || matches!(self.text, TextColumn::Json(_))
        {
            self.text_settings.encoding.encode_from(out, start + 4)?;
        }
        let length = i32::try_from(out.len() - start - 4)
            .map_err(|_| Error::user(SqlState::LIMIT_EXCEEDED, "a value exceeds 2 GiB"))?;
        out[start..start + 4].copy_from_slice(&length.to_be_bytes());
        Ok(())
    }
}

/// The sign words of `numeric` that stand for a whole value.
pub(crate) const SPECIAL_NUMBERS: [(u16, &str); 3] =
    [(0xC000, "NaN"), (0xD000, "Infinity"), (0xF000, "-Infinity")];

/// Appends a number in network byte order.
macro_rules! put {
    ($out:expr, $value:expr) => {
        $out.extend_from_slice(&($value).to_be_bytes())
    };
}

fn value_of<T: ArrowPrimitiveType>(array: &dyn Array, row: usize) -> T::Native {
    array.as_primitive::<T>().value(row)
}

/// The value of a row in Postgres' binary form, without its length.
fn write_binary(
    array: &dyn Array,
    row: usize,
    oids: &[u32],
    text_settings: TextSettings,
    out: &mut Vec<u8>,
) -> Result<()> {
    use DataType as T;
    match array.data_type() {
        T::Boolean => out.push(u8::from(array.as_boolean().value(row))),
        T::Int8 => put!(out, i16::from(value_of::<Int8Type>(array, row))),
        T::UInt8 => put!(out, i16::from(value_of::<UInt8Type>(array, row))),
        T::Int16 => put!(out, value_of::<Int16Type>(array, row)),
        T::UInt16 => put!(out, i32::from(value_of::<UInt16Type>(array, row))),
        T::Int32 => put!(out, value_of::<Int32Type>(array, row)),
        T::UInt32 => put!(out, value_of::<UInt32Type>(array, row)),
        T::Int64 => put!(out, value_of::<Int64Type>(array, row)),
        T::UInt64 => write_numeric(&value_of::<UInt64Type>(array, row).to_string(), out),
        T::Float32 => put!(out, value_of::<Float32Type>(array, row)),
        T::Float64 => put!(out, value_of::<Float64Type>(array, row)),
        of if of.is_sql_numeric() => write_numeric(&TextColumn::new(array).text(row), out),
        T::Utf8 => out.extend_from_slice(array.as_string::<i32>().value(row).as_bytes()),
        T::LargeUtf8 => out.extend_from_slice(array.as_string::<i64>().value(row).as_bytes()),
        T::Utf8View => out.extend_from_slice(array.as_string_view().value(row).as_bytes()),
        T::Binary => out.extend_from_slice(array.as_binary::<i32>().value(row)),
        T::LargeBinary => {
            out.extend((oids != [sql_types::PG_JSON.oid]).then_some(1));
            TextColumn::new(array).write(row, out);
        }
        &TIMETZ => out.extend(ZonedTime::decode(array.as_fixed_size_binary().value(row)).to_wire()),
        of if network::is_network(of) => InetValue::decode(array.as_fixed_size_binary().value(row))
            .write_wire(*of == network::CIDR, out),
        T::FixedSizeBinary(_) => out.extend_from_slice(array.as_fixed_size_binary().value(row)),
        of if of.is_temporal() => write_time(array, row, out)?,
        T::List(_) if eddyline_types::map::parts(array.data_type()).is_none() => {
            write_list(array, row, oids.get(1..).unwrap_or_default(), text_settings, out)?
        }
        of if vector::is_vector(of) => {
            vector::precision(of).write_wire(VectorColumn::new(array).value(row), out)
        }
        of if text_search::is_text_search(of) => TextSearchType::of(of)
            .into_iter()
            .for_each(|kind| kind.write_wire(text_search::encoded(array).value(row), out)),
        of if range::is_range(of) => write_range(array.as_struct(), row, text_settings, out)?,
        T::Struct(_) => write_record(array.as_struct(), row, oids, text_settings, out)?,
        // Types without an SQL form go as text.
        _ => TextColumn::new(array).write(row, out),
    }
    Ok(())
}

fn write_time(array: &dyn Array, row: usize, out: &mut Vec<u8>) -> Result<()> {
    use DataType as T;
    match array.data_type() {
        T::Date32 => match value_of::<Date32Type>(array, row) {
            infinite @ (i32::MIN | i32::MAX) => put!(out, infinite),
            days => put!(out, in_range(i64::from(days) - EPOCH_DAYS)?),
        },
        T::Date64 => put!(
            out,
            in_range(value_of::<Date64Type>(array, row).div_euclid(86_400_000) - EPOCH_DAYS)?
        ),
        T::Time32(TimeUnit::Second) => {
            put!(out, i64::from(value_of::<Time32SecondType>(array, row)) * 1_000_000)
        }
        T::Time32(_) => put!(out, i64::from(value_of::<Time32MillisecondType>(array, row)) * 1_000),
        T::Time64(TimeUnit::Nanosecond) => {
            put!(out, value_of::<Time64NanosecondType>(array, row).div_euclid(1_000))
        }
        T::Time64(_) => put!(out, value_of::<Time64MicrosecondType>(array, row)),
        T::Timestamp(unit, _) => {
            let micros = match unit {
                TimeUnit::Second => {
                    value_of::<TimestampSecondType>(array, row).checked_mul(1_000_000)
                }
                TimeUnit::Millisecond => {
                    value_of::<TimestampMillisecondType>(array, row).checked_mul(1_000)
                }
                TimeUnit::Microsecond => Some(value_of::<TimestampMicrosecondType>(array, row)),
                TimeUnit::Nanosecond => {
                    Some(value_of::<TimestampNanosecondType>(array, row).div_euclid(1_000))
                }
            };
            match micros {
                Some(infinite @ (i64::MIN | i64::MAX)) => put!(out, infinite),
                micros => {
                    let since_2000 = micros.and_then(|m| m.checked_sub(EPOCH_MICROS));
                    put!(out, since_2000.ok_or_else(timestamp_out_of_range)?)
                }
            }
        }
        T::Interval(IntervalUnit::MonthDayNano) => {
            let v = value_of::<IntervalMonthDayNanoType>(array, row);
            put!(out, v.nanoseconds.div_euclid(1_000));
            put!(out, v.days);
            put!(out, v.months);
        }
        T::Duration(unit) => {
            let micros = match unit {
                TimeUnit::Second => {
                    value_of::<DurationSecondType>(array, row).checked_mul(1_000_000)
                }
                TimeUnit::Millisecond => {
                    value_of::<DurationMillisecondType>(array, row).checked_mul(1_000)
                }
                TimeUnit::Microsecond => Some(value_of::<DurationMicrosecondType>(array, row)),
                TimeUnit::Nanosecond => {
                    Some(value_of::<DurationNanosecondType>(array, row).div_euclid(1_000))
                }
            };
            let overflow = || Error::user(SqlState::DATETIME_OVERFLOW, "interval out of range");
            put!(out, micros.ok_or_else(overflow)?);
            put!(out, 0i64);
        }
        _ => TextColumn::new(array).write(row, out),
    }
    Ok(())
}

fn write_range(
    ranges: &StructArray,
    row: usize,
    text_settings: TextSettings,
    out: &mut Vec<u8>,
) -> Result<()> {
    let flags = range::wire_flags(ranges, row);
    out.push(flags);
    for (bounds, _) in range::bounds(ranges)
        .into_iter()
        .zip(range::from_wire_flags(flags).1)
        .filter(|(_, is_sent)| *is_sent)
    {
        let mut bytes = Vec::new();
        write_binary(bounds, row, &[], text_settings, &mut bytes)?;
        put!(out, bytes.len() as i32);
        out.extend(bytes);
    }
    Ok(())
}

fn write_record(
    fields: &StructArray,
    row: usize,
    oids: &[u32],
    text_settings: TextSettings,
    out: &mut Vec<u8>,
) -> Result<()> {
    put!(out, fields.num_columns() as i32);
    let mut rest = oids.get(1..).unwrap_or_default();
    for field in fields.columns() {
        let count = if field.data_type().is_nested() {
            nested_oids(&SqlType::of(field.data_type())).len()
        } else {
            1
        };
        let field = plain(field)?;
        let column = ColumnEncoder::nested(
            field.as_ref(),
            rest.split_off(..count).unwrap_or_default(),
            text_settings,
        );
        put!(out, column.oid());
        column.write(row, out)?;
    }
    Ok(())
}

fn timestamp_out_of_range() -> Error {
    Error::user(SqlState::DATETIME_OVERFLOW, "timestamp out of range")
}

fn in_range(days: i64) -> Result<i32> {
    i32::try_from(days).map_err(|_| Error::user(SqlState::DATETIME_OVERFLOW, "date out of range"))
}

/// Postgres' numeric: groups of four digits around the decimal point. `text`: `-123.4500`.
fn write_numeric(text: &str, out: &mut Vec<u8>) {
    if let Some((sign, _)) = SPECIAL_NUMBERS.iter().find(|(_, name)| *name == text) {
        // PostgreSQL sends a scale of 32 with an infinity.
        return out.extend(
            [0, 0, *sign, if text == "NaN" { 0 } else { 32 }]
                .into_iter()
                .flat_map(u16::to_be_bytes),
        );
    }
    let (negative, digits) = text.strip_prefix('-').map_or((false, text), |d| (true, d));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let whole = whole.trim_start_matches('0');
    // The point falls between groups: pad the whole part on the left and the fraction on the right.
    let padded = format!(
        "{}{whole}{fraction}{}",
        &"000"[..(4 - whole.len() % 4) % 4],
        &"000"[..(4 - fraction.len() % 4) % 4]
    );
    let mut groups: Vec<i16> = padded
        .as_bytes()
        .chunks(4)
        .map(|g| g.iter().fold(0, |n, d| n * 10 + i16::from(d - b'0')))
        .collect();
    let mut weight = (whole.len().div_ceil(4) as i32 - 1) as i16;
    let leading = groups.iter().take_while(|g| **g == 0).count();
    groups.drain(..leading);
    weight -= leading as i16;
    while groups.last() == Some(&0) {
        groups.pop();
    }
    if groups.is_empty() {
        weight = 0;
    }
    let sign: u16 = if negative && !groups.is_empty() { 0x4000 } else { 0 };
    out.extend_from_slice(&(groups.len() as u16).to_be_bytes());
    out.extend_from_slice(&weight.to_be_bytes());
    out.extend_from_slice(&sign.to_be_bytes());
    out.extend_from_slice(&(fraction.len() as u16).to_be_bytes());
    groups.iter().for_each(|g| out.extend_from_slice(&g.to_be_bytes()));
}

/// Dimensions, whether NULLs occur, element type, then the elements. Lists of lists must be
/// rectangular, as in Postgres.
fn write_list(
    array: &dyn Array,
    row: usize,
    oids: &[u32],
    text_settings: TextSettings,
    out: &mut Vec<u8>,
) -> Result<()> {
    let mut level = array.as_list::<i32>().value(row);
    let mut dimensions = vec![level.len()];
    while let DataType::List(_) = level.data_type() {
        let lists = level.as_list::<i32>().clone();
        let length = if lists.is_empty() { 0 } else { lists.value_length(0) as usize };
        if lists.null_count() > 0
            || (0..lists.len()).any(|i| lists.value_length(i) as usize != length)
        {
            return Err(Error::unsupported(
                "multidimensional arrays must have sub-arrays with matching dimensions",
            )
            .with_hint("Ask for the column in text format, or cast it to text."));
        }
        dimensions.push(length);
        // The values of an array may reach beyond its rows.
        let (from, to) =
            (lists.value_offsets()[0] as usize, lists.value_offsets()[lists.len()] as usize);
        level = lists.values().slice(from, to - from);
    }
    let level = plain(&level)?;
    if level.is_empty() {
        dimensions.clear();
    }
    out.extend_from_slice(&(dimensions.len() as i32).to_be_bytes());
    out.extend_from_slice(&i32::from(level.null_count() > 0).to_be_bytes());
    let column = ColumnEncoder::nested(level.as_ref(), oids, text_settings);
    out.extend_from_slice(&column.oid().to_be_bytes());
    for length in dimensions {
        out.extend_from_slice(&(length as i32).to_be_bytes());
        out.extend_from_slice(&1i32.to_be_bytes());
    }
    (0..level.len()).try_for_each(|i| column.write(i, out))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numeric(text: &str) -> Vec<i16> {
        let mut out = Vec::new();
        write_numeric(text, &mut out);
        out.chunks(2).map(|b| i16::from_be_bytes([b[0], b[1]])).collect()
    }

    #[test]
    fn numeric_groups_are_those_of_postgres() {
        assert_eq!(numeric("12345.678"), [3, 1, 0, 3, 1, 2345, 6780]);
        assert_eq!(numeric("-0.0001"), [1, -1, 0x4000, 4, 1]);
        assert_eq!(numeric("0.00"), [0, 0, 0, 2]);
        assert_eq!(numeric("10000"), [1, 1, 0, 0, 1]);
        assert_eq!(numeric("0.00001"), [1, -2, 0, 5, 1000]);
    }

    #[test]
    fn formats_follow_bind() {
        assert_eq!(
            [format_of(&[], 3), format_of(&[1], 3), format_of(&[0, 1], 1)],
            [WireFormat::Text, WireFormat::Binary, WireFormat::Binary]
        );
    }
}
