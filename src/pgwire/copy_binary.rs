//! COPY in Postgres' binary format: a signature, then for each row the count of its fields and each
//! field with its length, as on the wire.

use crate::encode::{ColumnEncoder, TextSettings, WireFormat};
use crate::parameters::{BinaryDecodeError, binary, convert};
use arrow::array::{
    Array, ArrayRef, Float64Array, Int32Array, Int64Array, RecordBatch, RecordBatchOptions,
    StringArray, new_empty_array, new_null_array,
};
use arrow::compute::concat;
use arrow::datatypes::{DataType, Field, Schema};
use eddyline_types::client_encoding::ClientEncoding;
use eddyline_types::{Error, Result, SqlState, sql_types};
use std::sync::Arc;

const SIGNATURE: &[u8; 11] = b"PGCOPY\n\xff\r\n\0";

fn bad_copy_format(message: impl Into<String>) -> Error {
    Error::user(SqlState::BAD_COPY_FORMAT, message)
}

/// The signature, no flags, no extension.
pub(crate) fn write_header(out: &mut Vec<u8>) {
    out.extend_from_slice(SIGNATURE);
    out.extend_from_slice(&[0; 8]);
}

pub(crate) fn write_row(
    columns: &[ColumnEncoder<'_>],
    row: usize,
    out: &mut Vec<u8>,
) -> Result<()> {
    out.extend_from_slice(&(columns.len() as i16).to_be_bytes());
    columns.iter().try_for_each(|c| c.write(row, out))
}

pub(crate) fn write_trailer(out: &mut Vec<u8>) {
    out.extend_from_slice(&(-1i16).to_be_bytes());
}

/// Columns as they are sent.
pub(crate) fn columns(arrays: &[ArrayRef], text_settings: TextSettings) -> Vec<ColumnEncoder<'_>> {
    arrays
        .iter()
        .map(|a| ColumnEncoder::new(a.as_ref(), WireFormat::Binary, text_settings))
        .collect()
}

/// How far binary data has been read.
#[derive(Default)]
pub(crate) struct BinaryPosition {
    has_header: bool,
    rows: usize,
    has_ended: bool,
}

/// Why the next item cannot be read.
enum Interruption {
    Incomplete,
    Invalid(Error),
}

fn invalid(message: &str) -> Interruption {
    Interruption::Invalid(bad_copy_format(message))
}

fn take<'a>(rest: &mut &'a [u8], count: usize) -> Result<&'a [u8], Interruption> {
    rest.split_off(..count).ok_or(Interruption::Incomplete)
}

fn fixed<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], Interruption> {
    take(rest, N)?.try_into().map_err(|_| Interruption::Incomplete)
}

impl BinaryPosition {
    /// Reads the header, a row or the trailer, and returns what follows it.
    fn next<'a>(
        &mut self,
        mut rest: &'a [u8],
        columns: &mut [Vec<Option<&'a [u8]>>],
    ) -> Result<&'a [u8], Interruption> {
        if self.has_ended {
            return Err(invalid("received copy data after EOF marker"));
        }
        if !self.has_header {
            take(&mut rest, SIGNATURE.len())?;
            if u32::from_be_bytes(fixed(&mut rest)?) >> 16 != 0 {
                return Err(invalid("unrecognized critical flags in COPY file header"));
            }
            let extension = usize::try_from(i32::from_be_bytes(fixed(&mut rest)?));
            take(
                &mut rest,
                extension.map_err(|_| invalid("invalid COPY file header (missing length)"))?,
            )?;
            self.has_header = true;
            return Ok(rest);
        }
        let count = i16::from_be_bytes(fixed(&mut rest)?);
        self.has_ended = count == -1;
        if self.has_ended {
            return Ok(rest);
        }
        if count as usize != columns.len() {
            let error =
                bad_copy_format(format!("row field count is {count}, expected {}", columns.len()));
            return Err(Interruption::Invalid(
                error.with_detail(format!("COPY, line {}", self.rows + 1)),
            ));
        }
        for column in columns {
            column.push(match i32::from_be_bytes(fixed(&mut rest)?) {
                -1 => None,
                length => Some(take(
                    &mut rest,
                    usize::try_from(length).map_err(|_| invalid("invalid field size"))?,
                )?),
            });
        }
        self.rows += 1;
        Ok(rest)
    }
}

/// Reads the complete rows at the start of some data. Also returns their length. `sent`: name and
/// type of each column.
pub(crate) fn read(
    sent: &[(String, DataType)],
    encoding: ClientEncoding,
    data: &[u8],
    position: &mut BinaryPosition,
    is_last: bool,
) -> Result<(RecordBatch, usize)> {
    if !position.has_header
        && !data.starts_with(SIGNATURE)
        && (is_last || data.len() >= SIGNATURE.len())
    {
        return Err(bad_copy_format("COPY file signature not recognized"));
    }
    let first_line = position.rows + 1;
    let mut fields = vec![Vec::new(); sent.len()];
    let mut rest = data;
    // The trailer is optional.
    while !rest.is_empty() {
        rest = match position.next(rest, &mut fields) {
            Ok(rest) => rest,
            Err(Interruption::Invalid(error)) => return Err(error),
            Err(Interruption::Incomplete) if is_last => {
                return Err(bad_copy_format("unexpected EOF in COPY data"));
            }
            Err(Interruption::Incomplete) => break,
        };
    }
    let rows = position.rows + 1 - first_line;
    let arrays = sent
        .iter()
        .zip(&fields)
        .map(|((name, of), fields)| column(name, of, &fields[..rows], encoding, first_line));
    let schema = Schema::new(
        sent.iter().map(|(name, of)| Field::new(name, of.clone(), true)).collect::<Vec<_>>(),
    );
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok((
        RecordBatch::try_new_with_options(
            Arc::new(schema),
            arrays.collect::<Result<_>>()?,
            &options,
        )?,
        data.len() - rest.len(),
    ))
}

fn column(
    name: &str,
    of: &DataType,
    fields: &[Option<&[u8]>],
    encoding: ClientEncoding,
    first_line: usize,
) -> Result<ArrayRef> {
    if let Some(array) = simple_column(of, fields, encoding) {
        return Ok(array);
    }
    let oid = sql_types::oid(of);
    let value = |(field, line): (&Option<&[u8]>, usize)| {
        let Some(field) = field else { return Ok(new_null_array(of, 1)) };
        binary(field, oid, encoding).and_then(|array| Ok(convert(array, of)?)).map_err(|error| {
            let error = match error {
                BinaryDecodeError::Format => {
                    Error::user(SqlState::INVALID_BINARY, "incorrect binary data format")
                }
                BinaryDecodeError::Value(error) => error,
            };
            error.with_detail(format!("COPY, line {line}, column {name}"))
        })
    };
    let values = fields.iter().zip(first_line..).map(value).collect::<Result<Vec<_>>>()?;
    if values.is_empty() {
        Ok(new_empty_array(of))
    } else {
        Ok(concat(&values.iter().map(AsRef::as_ref).collect::<Vec<&dyn Array>>())?)
    }
}

/// The fast path for valid values of the most common types.
fn simple_column(
    of: &DataType,
    fields: &[Option<&[u8]>],
    encoding: ClientEncoding,
) -> Option<ArrayRef> {
    fn all<'a, T, A>(
        fields: &[Option<&'a [u8]>],
        read: impl Fn(&'a [u8]) -> Option<T>,
    ) -> Option<ArrayRef>
    where
        A: Array + FromIterator<Option<T>> + 'static,
    {
        let values: Option<Vec<_>> = fields
            .iter()
            .map(|field| field.map_or(Some(None), |field| read(field).map(Some)))
            .collect();
        Some(Arc::new(A::from_iter(values?)))
    }
    match of {
        DataType::Int32 => {
            all::<_, Int32Array>(fields, |field| field.try_into().ok().map(i32::from_be_bytes))
        }
        DataType::Int64 => {
            all::<_, Int64Array>(fields, |field| field.try_into().ok().map(i64::from_be_bytes))
        }
        DataType::Float64 => all::<_, Float64Array>(fields, |field| {
            Some(eddyline_types::value_parse::canonical_float(f64::from_be_bytes(
                field.try_into().ok()?,
            )))
        }),
        DataType::Utf8 => all::<_, StringArray>(fields, |field| encoding.decode(field).ok()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eddyline_types::sql_types::parse_name;
    use eddyline_types::value_parse::parse_column;

    #[test]
    fn what_is_written_is_read_back() {
        let texts = [
            ("int4", vec![Some("1"), None, Some("-7")]),
            ("text", vec![Some("é"), Some(""), None]),
            ("numeric(10,2)", vec![Some("1.50"), Some("-0.01"), Some("0")]),
            ("timestamptz", vec![Some("2024-01-01 10:00+00"), None, Some("1969-01-01 00:00+00")]),
            ("jsonb", vec![Some("{\"a\": [1]}"), Some("null"), None]),
            ("uuid", vec![Some("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"), None, None]),
            ("int4[]", vec![Some("{1,NULL}"), Some("{}"), None]),
        ];
        let sent: Vec<(String, DataType)> =
            texts.iter().map(|(name, _)| ((*name).to_owned(), parse_name(name).unwrap())).collect();
        let arrays: Vec<ArrayRef> = texts
            .iter()
            .zip(&sent)
            .map(|((_, texts), (_, of))| parse_column(of, texts).unwrap())
            .collect();
        let mut out = Vec::new();
        write_header(&mut out);
        (0..3).for_each(|row| {
            write_row(&columns(&arrays, Default::default()), row, &mut out).unwrap()
        });
        write_trailer(&mut out);
        let read = |data| {
            crate::copy_in::read_all(
                &eddyline_session::CopyOptions { binary: true, ..Default::default() },
                &sent,
                data,
            )
        };
        let back = read(&out).unwrap();
        assert_eq!(back.columns(), arrays);
        assert_eq!(read(&out[..out.len() - 2]).unwrap(), back);
        for cut in 0..out.len() {
            // Truncation is an error unless it falls between rows.
            let rows = read(&out[..cut]).map_or(0, |b| b.num_rows());
            assert!(rows < 3 || cut == out.len() - 2, "{cut}");
        }
    }
}
