//! Bound parameters: from text or binary to Arrow arrays of one row.
//!
//! A value is read as the type that the client was told or has declared, then cast to the type that
//! the statement wants.

use crate::encode::{EPOCH_DAYS, EPOCH_MICROS, WireFormat, format_of};
use crate::message::{BindMessage, violation};
use arrow::array::*;
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::*;
use eddyline_types::client_encoding::ClientEncoding;
use eddyline_types::network::{self, InetValue};
use eddyline_types::numeric::{MAX_SCALE, Numeric, Rounding, collect};
use eddyline_types::range;
use eddyline_types::sql_types::{self, *};
use eddyline_types::text_search::TextSearchType;
use eddyline_types::timetz::{self, ZonedTime};
use eddyline_types::value_parse::parse_column;
use eddyline_types::vector::{VectorType, is_vector};
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

/// The type of each parameter on the wire: what the client has declared (0: not), else what the
/// statement wants.
pub(crate) fn wire_oids(declared: &[u32], wanted: &[DataType]) -> Vec<u32> {
    let known = |oid: &u32| *oid != 0 && *oid != PG_UNKNOWN.oid;
    wanted
        .iter()
        .enumerate()
        .map(|(i, t)| declared.get(i).copied().filter(known).unwrap_or_else(|| sql_types::oid(t)))
        .collect()
}

/// One array of one row for each parameter.
pub(crate) fn decode(
    bind: &BindMessage,
    oids: &[u32],
    wanted: &[DataType],
    encoding: ClientEncoding,
) -> Result<Vec<ArrayRef>> {
    let count = bind.parameters.len();
    if count != wanted.len() {
        return Err(violation(format!(
            "bind message supplies {count} parameters, but prepared statement \"{}\" requires {}",
            bind.statement,
            wanted.len()
        )));
    }
    if bind.parameter_formats.len() > 1 && bind.parameter_formats.len() != count {
        return Err(violation(format!(
            "bind message has {} parameter formats but {count} parameters",
            bind.parameter_formats.len()
        )));
    }
    let mut values = Vec::with_capacity(count);
    for (i, (value, (oid, wanted))) in
        bind.parameters.iter().zip(oids.iter().zip(wanted)).enumerate()
    {
        let Some(value) = value else {
            values.push(new_null_array(wanted, 1));
            continue;
        };
        values.push(match format_of(&bind.parameter_formats, i) {
            WireFormat::Text => text(&encoding.decode(value)?, *oid, wanted)?,
            WireFormat::Binary => {
                let array = binary(value, *oid, encoding).map_err(|e| match e {
                    BinaryDecodeError::Format => Error::user(
                        SqlState::INVALID_BINARY,
                        format!("incorrect binary data format in bind parameter {}", i + 1),
                    ),
                    BinaryDecodeError::Value(e) => e,
                })?;
                convert(array, wanted)?
            }
        });
    }
    Ok(values)
}

fn text(text: &str, oid: u32, wanted: &DataType) -> Result<ArrayRef> {
    if oid == sql_types::oid(wanted) {
        return parse_column(wanted, &[Some(text)]);
    }
    // The declared type decides what is valid; where it is a text, the wanted type reads it
    // directly.
    match sql_types::from_oid(oid) {
        Some(declared) if declared != DataType::Utf8 && !same_family(&declared, wanted) => {
            convert(parse_column(&declared, &[Some(text)])?, wanted)
        }
        _ => parse_column(wanted, &[Some(text)]),
    }
}

/// A numeric without a scale must not round what the wanted scale could keep.
fn same_family(a: &DataType, b: &DataType) -> bool {
    SqlType::of(a).pg_type() == SqlType::of(b).pg_type()
}

pub(crate) fn convert(array: ArrayRef, wanted: &DataType) -> Result<ArrayRef> {
    if array.data_type() == wanted {
        return Ok(array);
    }
    if let Some(texts) =
        array.as_string_opt::<i32>().filter(|_| wanted.is_nested() || network::is_network(wanted))
    {
        return parse_column(wanted, &texts.iter().collect::<Vec<_>>());
    }
    match VectorType::of(wanted) {
        Some(of) if matches!(array.data_type(), DataType::List(_)) => {
            return of.cast_arrays(&array);
        }
        Some(of) if is_vector(array.data_type()) => return of.cast_vectors(&array),
        _ => {}
    }
    if is_extended(array.data_type()) || is_extended(wanted) {
        return eddyline_types::conversion::cast(&array, wanted);
    }
    let options = CastOptions { safe: false, ..CastOptions::default() };
    cast_with_options(&array, wanted, &options).map_err(|e| {
        Error::user(
            SqlState::CANNOT_COERCE,
            format!("cannot convert a parameter to type {}", sql_types::sql_name(wanted)),
        )
        .with_detail(e.to_string())
    })
}

/// Why a binary value could not be decoded.
pub(crate) enum BinaryDecodeError {
    Format,
    Value(Error),
}

impl From<Error> for BinaryDecodeError {
    fn from(e: Error) -> Self {
        BinaryDecodeError::Value(e)
    }
}

impl From<arrow::error::ArrowError> for BinaryDecodeError {
    fn from(e: arrow::error::ArrowError) -> Self {
        BinaryDecodeError::Value(e.into())
    }
}

fn fixed<const N: usize>(value: &[u8]) -> Result<[u8; N], BinaryDecodeError> {
    value.try_into().map_err(|_| BinaryDecodeError::Format)
}

fn string(value: &[u8], encoding: ClientEncoding) -> Result<ArrayRef, BinaryDecodeError> {
    Ok(Arc::new(StringArray::from(vec![&*encoding.decode(value)?])))
}

/// An array of one value.
macro_rules! array {
    ($array:ident, $value:expr) => {
        Arc::new($array::from(vec![$value])) as ArrayRef
    };
}

/// A value as Postgres' receive functions read it.
pub(crate) fn binary(
    value: &[u8],
    oid: u32,
    encoding: ClientEncoding,
) -> Result<ArrayRef, BinaryDecodeError> {
    let Some(known) = PG_TYPES.iter().find(|t| t.oid == oid) else {
        return match PG_TYPES.iter().find(|t| t.array_oid == oid && oid != 0) {
            Some(element) => list(value, element.oid, encoding),
            // The binary form of extension types is usually their text.
            None => string(value, encoding),
        };
    };
    Ok(match *known {
        PG_BOOL => array!(BooleanArray, fixed::<1>(value)? != [0]),
        PG_INT2 => array!(Int16Array, i16::from_be_bytes(fixed(value)?)),
        PG_INT4 => array!(Int32Array, i32::from_be_bytes(fixed(value)?)),
        PG_INT8 => array!(Int64Array, i64::from_be_bytes(fixed(value)?)),
        PG_OID => array!(UInt32Array, u32::from_be_bytes(fixed(value)?)),
        PG_FLOAT4 => array!(
            Float32Array,
            eddyline_types::value_parse::canonical_real(f32::from_be_bytes(fixed(value)?))
        ),
        PG_FLOAT8 => array!(
            Float64Array,
            eddyline_types::value_parse::canonical_float(f64::from_be_bytes(fixed(value)?))
        ),
        PG_BYTEA => Arc::new(BinaryArray::from(vec![value])),
        PG_DATE => date(value)?,
        PG_TIME => match i64::from_be_bytes(fixed(value)?) {
            micros @ 0..=86_400_000_000 => array!(Time64MicrosecondArray, micros),
            _ => return Err(Error::user(SqlState::DATETIME_OVERFLOW, "time out of range").into()),
        },
        PG_TIMESTAMP => Arc::new(timestamp(value)?),
        PG_TIMESTAMPTZ => Arc::new(timestamp(value)?.with_timezone("UTC")),
        PG_INTERVAL => interval(value)?,
        PG_NUMERIC => numeric(value)?,
        PG_TIMETZ => {
            timetz::column([Some(ZonedTime::from_wire(value).ok_or(BinaryDecodeError::Format)?)])?
        }
        PG_INT4RANGE | PG_INT8RANGE | PG_NUMRANGE | PG_DATERANGE | PG_TSRANGE | PG_TSTZRANGE => {
            let of = sql_types::from_oid(oid);
            let element = of.as_ref().and_then(range::element);
            range_of(value, element.ok_or(BinaryDecodeError::Format)?, encoding)?
        }
        PG_TSVECTOR => text_search_value(value, TextSearchType::Vector)?,
        PG_TSQUERY => text_search_value(value, TextSearchType::Query)?,
        PG_INET => address(value, &network::INET)?,
        PG_CIDR => address(value, &network::CIDR)?,
        PG_UUID => {
            let bytes: [u8; 16] = fixed(value)?;
            Arc::new(FixedSizeBinaryArray::try_from_iter(std::iter::once(bytes))?)
        }
        PG_JSON => json_value(value, &JSON, encoding)?,
        PG_JSONB => json_value(value, &JSONB, encoding)?,
        PG_VECTOR => vector_value(value, VectorType::Single)?,
        PG_HALFVEC => vector_value(value, VectorType::Half)?,
        PG_RECORD => {
            return Err(Error::unsupported(
                "input of anonymous composite types is not implemented",
            )
            .into());
        }
        _ => string(value, encoding)?,
    })
}

fn date(value: &[u8]) -> Result<ArrayRef, BinaryDecodeError> {
    let days = match i32::from_be_bytes(fixed(value)?) {
        infinite @ (i32::MIN | i32::MAX) => i64::from(infinite),
        days => i64::from(days) + EPOCH_DAYS,
    };
    let overflow = |_| Error::user(SqlState::DATETIME_OVERFLOW, "date out of range");
    Ok(array!(Date32Array, i32::try_from(days).map_err(overflow)?))
}

fn timestamp(value: &[u8]) -> Result<TimestampMicrosecondArray, BinaryDecodeError> {
    let timestamp_overflow = || Error::user(SqlState::DATETIME_OVERFLOW, "timestamp out of range");
    let micros = match i64::from_be_bytes(fixed(value)?) {
        infinite @ (i64::MIN | i64::MAX) => infinite,
        micros => micros.checked_add(EPOCH_MICROS).ok_or_else(timestamp_overflow)?,
    };
    Ok(TimestampMicrosecondArray::from(vec![micros]))
}

fn interval(value: &[u8]) -> Result<ArrayRef, BinaryDecodeError> {
    let bytes: [u8; 16] = fixed(value)?;
    let micros = i64::from_be_bytes(fixed(&bytes[..8])?);
    let days = i32::from_be_bytes(fixed(&bytes[8..12])?);
    let months = i32::from_be_bytes(fixed(&bytes[12..])?);
    let nanos = micros
        .checked_mul(1_000)
        .ok_or_else(|| Error::user(SqlState::DATETIME_OVERFLOW, "interval out of range"))?;
    Ok(array!(IntervalMonthDayNanoArray, IntervalMonthDayNano::new(months, days, nanos)))
}

fn text_search_value(value: &[u8], kind: TextSearchType) -> Result<ArrayRef, BinaryDecodeError> {
    let encoded = kind.read_wire(value).ok_or(BinaryDecodeError::Format)?;
    Ok(kind.column([Some(encoded)].into_iter().collect()))
}

fn address(value: &[u8], of: &DataType) -> Result<ArrayRef, BinaryDecodeError> {
    let text = InetValue::from_wire(value).ok_or(BinaryDecodeError::Format)?.text(true);
    Ok(parse_column(of, &[Some(&text)])?)
}

fn json_value(
    value: &[u8],
    of: &DataType,
    encoding: ClientEncoding,
) -> Result<ArrayRef, BinaryDecodeError> {
    // Only `jsonb` has this version byte. COPY knows a column by its storage, which the two
    // share in older tables.
    let text = value.strip_prefix(&[1]).unwrap_or(value);
    Ok(parse_column(of, &[Some(&encoding.decode(text)?)])?)
}

fn vector_value(value: &[u8], of: VectorType) -> Result<ArrayRef, BinaryDecodeError> {
    let elements = of.read_wire(value).ok_or(BinaryDecodeError::Format)?;
    of.check(&elements)?;
    Ok(of.column([Some(elements)]))
}

fn numeric(value: &[u8]) -> Result<ArrayRef, BinaryDecodeError> {
    let words: Vec<u16> = value
        .chunks(2)
        .map(|w| Ok(u16::from_be_bytes(fixed(w)?)))
        .collect::<Result<_, BinaryDecodeError>>()?;
    let [count, weight, sign, scale, groups @ ..] = &words[..] else {
        return Err(BinaryDecodeError::Format);
    };
    if groups.len() != usize::from(*count) || groups.iter().any(|g| *g > 9999) {
        return Err(BinaryDecodeError::Format);
    }
    if let Some((_, name)) = crate::encode::SPECIAL_NUMBERS.iter().find(|(word, _)| word == sign) {
        return Ok(parse_column(&NUMERIC, &[Some(name)])?);
    }
    if !matches!(sign, 0 | 0x4000) || i64::from(*scale) > MAX_SCALE {
        return Err(BinaryDecodeError::Format);
    }
    let weight = i32::from(*weight as i16);
    // Digits as text, then the one parser for decimals.
    let mut text = String::from(if *sign == 0x4000 { "-" } else { "" });
    if groups.is_empty() {
        text.push('0');
    }
    groups.iter().for_each(|g| text.push_str(&format!("{g:04}")));
    // The last group may reach one digit beyond the largest scale.
    let zeros = if text.len() > 2 && text.ends_with('0') { text.pop().map_or(0, |_| 1) } else { 0 };
    text.push_str(&format!("e{}", (weight - i32::from(*count) + 1) * 4 + zeros));
    Ok(collect(
        [Numeric::parse(&text)?.round((*scale).into(), Rounding::TowardZero).map(Some)],
        &NUMERIC,
    )?)
}

fn range_of(
    value: &[u8],
    element: &DataType,
    encoding: ClientEncoding,
) -> Result<ArrayRef, BinaryDecodeError> {
    let (flags, mut rest) = value.split_first().ok_or(BinaryDecodeError::Format)?;
    let (shape, are_sent) = range::from_wire_flags(*flags);
    let [lower, upper] = are_sent.map(|is_sent| {
        if !is_sent {
            return Ok(new_null_array(element, 1));
        }
        let length =
            u32::from_be_bytes(fixed(rest.split_off(..4).ok_or(BinaryDecodeError::Format)?)?);
        binary(
            rest.split_off(..length as usize).ok_or(BinaryDecodeError::Format)?,
            sql_types::oid(element),
            encoding,
        )
    });
    if rest.is_empty() {
        Ok(range::column([lower?, upper?], vec![Some(shape)])?)
    } else {
        Err(BinaryDecodeError::Format)
    }
}

/// An array of one or no dimension; more dimensions nest.
fn list(
    value: &[u8],
    element: u32,
    encoding: ClientEncoding,
) -> Result<ArrayRef, BinaryDecodeError> {
    let mut rest = value;
    let mut word = || -> Result<i32, BinaryDecodeError> {
        let (head, tail) = rest.split_first_chunk::<4>().ok_or(BinaryDecodeError::Format)?;
        rest = tail;
        Ok(i32::from_be_bytes(*head))
    };
    let (dimensions, _nulls, sent) = (word()?, word()?, word()? as u32);
    let storage =
        |oid: u32| sql_types::from_oid(oid).or((oid >= FIRST_OID).then_some(DataType::Utf8));
    if !(0..=6).contains(&dimensions) || storage(sent) != storage(element) {
        return Err(BinaryDecodeError::Format);
    }
    let mut lengths = Vec::new();
    for _ in 0..dimensions {
        lengths.push(usize::try_from(word()?).map_err(|_| BinaryDecodeError::Format)?);
        word()?;
    }
    let total = lengths
        .iter()
        .try_fold(usize::from(dimensions > 0), |n, l| n.checked_mul(*l))
        .ok_or(BinaryDecodeError::Format)?;
    // Each element takes at least four bytes, so a false count is rejected before allocating.
    if total > rest.len() / 4 {
        return Err(BinaryDecodeError::Format);
    }
    let data_type = sql_types::from_oid(element).unwrap_or(DataType::Utf8);
    let mut elements = Vec::with_capacity(total);
    for _ in 0..total {
        let (head, tail) = rest.split_first_chunk::<4>().ok_or(BinaryDecodeError::Format)?;
        let length = i32::from_be_bytes(*head);
        if length == -1 {
            rest = tail;
            elements.push(new_null_array(&data_type, 1));
            continue;
        }
        let (bytes, after) = tail
            .split_at_checked(usize::try_from(length).map_err(|_| BinaryDecodeError::Format)?)
            .ok_or(BinaryDecodeError::Format)?;
        rest = after;
        elements.push(convert(binary(bytes, element, encoding)?, &data_type)?);
    }
    if !rest.is_empty() {
        return Err(BinaryDecodeError::Format);
    }
    let parts: Vec<&dyn Array> = elements.iter().map(|e| e.as_ref()).collect();
    let mut values = if parts.is_empty() {
        new_empty_array(&data_type)
    } else {
        arrow::compute::concat(&parts)?
    };
    for length in lengths.iter().skip(1).rev() {
        let rows = if *length == 0 { 0 } else { values.len() / length };
        values = nest(values, std::iter::repeat_n(*length, rows))?;
    }
    let count = values.len();
    Ok(nest(values, std::iter::once(count))?)
}

fn nest(values: ArrayRef, lengths: impl Iterator<Item = usize>) -> Result<ArrayRef> {
    let field = Arc::new(Field::new_list_field(values.data_type().clone(), true));
    let offsets = arrow::buffer::OffsetBuffer::from_lengths(lengths);
    Ok(Arc::new(ListArray::try_new(field, offsets, values, None)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode::ColumnEncoder;
    use bytes::Bytes;
    use eddyline_types::value_text::TextColumn;

    /// What is sent in binary comes back as the same value.
    #[test]
    fn binary_values_round_trip() {
        for (type_name, text) in [
            ("bool", "t"),
            ("int2", "-3"),
            ("int4", "70000"),
            ("int8", "-9223372036854775808"),
            ("float4", "1.5"),
            ("float8", "-1e+300"),
            ("numeric(38,6)", "-12345678901234567890.000100"),
            ("numeric(10,2)", "0.00"),
            ("text", "grüße"),
            ("bytea", "\\x00ff"),
            ("date", "1999-12-31"),
            ("time", "23:59:59.999999"),
            ("timestamp", "1969-12-31 23:59:59.5"),
            ("timestamptz", "2024-02-29 00:00:00+00"),
            ("interval", "1 year 2 mons -3 days +04:05:06.000007"),
            ("vector", "[1,-2.5,1e-05]"),
            ("halfvec", "[1,-2.5,0.099975586]"),
            ("int4[]", "{1,NULL,3}"),
            ("text[]", "{a,\"b c\"}"),
            ("int8[]", "{}"),
            ("int4[][]", "{{1,2},{3,4}}"),
        ] {
            let data_type = parse_name(type_name).unwrap();
            let array = parse_column(&data_type, &[Some(text)]).unwrap();
            let mut bytes = Vec::new();
            ColumnEncoder::new(array.as_ref(), WireFormat::Binary, Default::default())
                .write(0, &mut bytes)
                .unwrap();
            let oid = sql_types::oid(&data_type);
            let bind = BindMessage {
                parameter_formats: vec![1],
                parameters: vec![Some(Bytes::from(bytes[4..].to_vec()))],
                ..BindMessage::default()
            };
            let back = decode(&bind, &[oid], std::slice::from_ref(&data_type), Default::default())
                .unwrap_or_else(|e| panic!("{type_name} {text}: {e:?}"));
            assert_eq!(TextColumn::new(back[0].as_ref()).text(0), text, "{type_name}");
            // Truncated input must fail without a panic.
            for cut in 0..bytes.len() - 4 {
                let bind = BindMessage {
                    parameter_formats: vec![1],
                    parameters: vec![Some(Bytes::from(bytes[4..4 + cut].to_vec()))],
                    ..BindMessage::default()
                };
                let result =
                    decode(&bind, &[oid], std::slice::from_ref(&data_type), Default::default());
                assert!(
                    result.is_err() || matches!(type_name, "text" | "bytea" | "numeric(38,6)"),
                    "{type_name} cut at {cut}"
                );
            }
        }
    }

    #[test]
    fn declared_types_are_cast_to_the_wanted_ones() {
        let bind = |format, value: &'static [u8]| BindMessage {
            parameter_formats: vec![format],
            parameters: vec![Some(Bytes::from_static(value))],
            ..BindMessage::default()
        };
        let oids = wire_oids(&[23], &[DataType::Int64]);
        assert_eq!(oids, [23]);
        let value =
            decode(&bind(1, &[0, 0, 0, 7]), &oids, &[DataType::Int64], Default::default()).unwrap();
        assert_eq!(value[0].as_primitive::<Int64Type>().value(0), 7);
        let error =
            decode(&bind(0, b"x"), &oids, &[DataType::Int64], Default::default()).unwrap_err();
        assert_eq!(error.message(), "invalid input syntax for type integer: \"x\"");
        let value = decode(
            &bind(0, b"2.345"),
            &[PG_NUMERIC.oid],
            &[DataType::Decimal128(10, 3)],
            Default::default(),
        )
        .unwrap();
        assert_eq!(TextColumn::new(value[0].as_ref()).text(0), "2.345");
        assert_eq!(
            decode(&bind(1, b"12"), &[20], &[DataType::Int64], Default::default())
                .unwrap_err()
                .sqlstate(),
            SqlState::INVALID_BINARY
        );
        assert_eq!(
            decode(&bind(0, b"1"), &[], &[], Default::default()).unwrap_err().sqlstate(),
            SqlState::PROTOCOL_VIOLATION
        );
    }
}
