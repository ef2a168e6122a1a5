//! Message keys without a schema, as the usual serializers write them: JSON, text, big-endian
//! integers and raw bytes.

use crate::convert::{Datum, RecordError, RowBuilder, record_error};
use crate::json::{JsonProducer, JsonReader};
use arrow::datatypes::DataType;
use eddyline_types::sql_types::UUID;
use eddyline_types::{Error, SqlState};

/// How keys are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyFormat {
    /// Detected for each key.
    #[default]
    Auto,
    /// The text of the only key column.
    Text,
    /// A big-endian integer, as Java's `LongSerializer` and `IntegerSerializer` write.
    Integer,
}

/// The only key column without a value.
pub(crate) fn only_column(row: &RowBuilder<'_>) -> Result<usize, RecordError> {
    let mut missing = row.missing_key();
    missing.next().filter(|_| missing.next().is_none() && !row.needs_named_key).ok_or_else(|| {
        record_error(Error::user(
            SqlState::INVALID_TEXT,
            "the message key is a single value, and the primary key has several columns",
        ))
    })
}

fn big_endian(key: &[u8]) -> Option<i64> {
    let short = || key.try_into().ok().map(i16::from_be_bytes).map(i64::from);
    key.try_into()
        .ok()
        .map(i64::from_be_bytes)
        .or_else(|| key.try_into().ok().map(i32::from_be_bytes).map(i64::from))
        .or_else(short)
}

fn is_binary(key: &[u8]) -> bool {
    key.iter().any(|byte| !byte.is_ascii_graphic() && *byte != b' ')
}

/// For an integer column, decodes a binary key that has the size of an integer.
pub(crate) fn as_integer(key: &[u8], row: &RowBuilder<'_>) -> Option<i64> {
    big_endian(key).filter(|_| {
        is_binary(key) && only_column(row).is_ok_and(|at| row.column(at).data_type().is_integer())
    })
}

/// Gives the row its missing key columns.
pub(crate) fn fill(
    key: &[u8],
    format: KeyFormat,
    json: &mut JsonReader,
    producer: JsonProducer,
    row: &mut RowBuilder<'_>,
) -> Result<(), RecordError> {
    let integer = match format {
        KeyFormat::Text => return row.set_text(only_column(row)?, key),
        KeyFormat::Integer => Some(big_endian(key).ok_or_else(|| {
            record_error(Datum::Bytes(key.into()).mismatch("big-endian integer"))
        })?),
        KeyFormat::Auto => as_integer(key, row),
    };
    if let Some(integer) = integer {
        return row.set(only_column(row)?, &Datum::Integer(integer));
    }
    if let Some(fields) =
        str::from_utf8(key).ok().and_then(|text| text.strip_prefix("Struct{")?.strip_suffix('}'))
    {
        return fill_struct(fields, row);
    }
    let is_json = crate::json::text(key)
        .is_ok_and(|text| matches!(Datum::parse_json(text), Ok(Datum::Quoted(_) | Datum::Json(_))));
    if is_json && let Some(mut record) = json.open(key, &[]).map_err(record_error)? {
        record.producer = producer;
        return if record.text.trim_start().starts_with('{') {
            record.fill(row)
        } else {
            record.fill_column(row, only_column(row)?)
        };
    }
    let at = only_column(row)?;
    match row.column(at).data_type() {
        DataType::Binary if !key.starts_with(b"\\x") => row.set(at, &Datum::Bytes(key.into())),
        of if *of == UUID => row.set(at, &Datum::Bytes(key.into())),
        of if of.is_integer() || of.is_temporal() => {
            match str::from_utf8(key).map(Datum::parse_json) {
                Ok(Ok(number @ Datum::Number(_))) => row.set(at, &number),
                _ => row.set_text(at, key),
            }
        }
        _ => row.set_text(at, key),
    }
}

/// `id=1,region=eu`: what Kafka Connect's `StringConverter` makes of a struct. It escapes nothing.
fn fill_struct(fields: &str, row: &mut RowBuilder<'_>) -> Result<(), RecordError> {
    let is_single = only_column(row).is_ok_and(|at| *row.column(at).data_type() == DataType::Utf8)
        && fields.matches('=').count() == 1;
    for field in fields.splitn(if is_single { 1 } else { usize::MAX }, ',') {
        let (name, value) = field
            .split_once('=')
            .ok_or_else(|| record_error(Datum::text(fields).mismatch("Struct{name=value}")))?;
        if let Some((at, _)) = row.find(name, 0).filter(|(at, _)| row.wants(*at)) {
            row.set_text(at, value.as_bytes())?;
        }
    }
    Ok(())
}
