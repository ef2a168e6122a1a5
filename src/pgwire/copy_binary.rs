//! COPY in Postgres' binary format: a signature, then for each row the count of its fields and each field with its length, as on the wire.

use crate::encode::{ColumnEncoder, TextSettings, WireFormat};
use crate::parameters::{BinaryDecodeError, binary, convert};
use arrow::array::{Array, ArrayRef, RecordBatch, RecordBatchOptions, new_empty_array, new_null_array};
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

pub(crate) fn write_row(columns: &[ColumnEncoder<'_>], row: usize, out: &mut Vec<u8>) -> Result<()> {
    out.extend_from_slice(&(columns.len() as i16).to_be_bytes());
    columns.iter().try_for_each(|c| c.write(row, out))
}

pub(crate) fn write_trailer(out: &mut Vec<u8>) {
    out.extend_from_slice(&(-1i16).to_be_bytes());
}

/// Columns as they are sent.
pub(crate) fn columns(arrays: &[ArrayRef], text_settings: TextSettings) -> Vec<ColumnEncoder<'_>> {
    arrays.iter().map(|a| ColumnEncoder::new(a.as_ref(), WireFormat::Binary, text_settings)).collect()
}

fn take<'a>(rest: &mut &'a [u8], count: usize) -> Result<&'a [u8]> {
    let (head, tail) = rest.split_at_checked(count).ok_or_else(|| bad_copy_format("unexpected EOF in COPY data"))?;
    *rest = tail;
    Ok(head)
}

fn word(rest: &mut &[u8]) -> Result<i32> {
    Ok(i32::from_be_bytes(take(rest, 4)?.try_into().map_err(|_| bad_copy_format("unexpected EOF in COPY data"))?))
}

/// Reads all rows of a COPY. `sent`: name and type of each column.
pub(crate) fn read(sent: &[(String, DataType)], encoding: ClientEncoding, data: &[u8]) -> Result<RecordBatch> {
    let mut rest = data.strip_prefix(SIGNATURE).ok_or_else(|| bad_copy_format("COPY file signature not recognized"))?;
    let flags = word(&mut rest)?;
    if flags as u32 >> 16 != 0 {
        return Err(bad_copy_format("unrecognized critical flags in COPY file header"));
    }
    let extension = usize::try_from(word(&mut rest)?).map_err(|_| bad_copy_format("invalid COPY file header (missing length)"))?;
    take(&mut rest, extension)?;
    let mut values: Vec<Vec<ArrayRef>> = vec![Vec::new(); sent.len()];
    let mut rows = 0;
    // The trailer is optional.
    while !rest.is_empty() {
        let count = i16::from_be_bytes(take(&mut rest, 2)?.try_into().map_err(|_| bad_copy_format("unexpected EOF in COPY data"))?);
        if count == -1 {
            break;
        }
        rows += 1;
        if count as usize != sent.len() {
            return Err(
                bad_copy_format(format!("row field count is {count}, expected {}", sent.len())).with_detail(format!("COPY, line {rows}"))
            );
        }
        for ((name, of), column) in sent.iter().zip(&mut values) {
            let length = word(&mut rest)?;
            if length == -1 {
                column.push(new_null_array(of, 1));
                continue;
            }
            let field = take(&mut rest, usize::try_from(length).map_err(|_| bad_copy_format("invalid field size"))?)?;
            let read = binary(field, sql_types::oid(of), encoding).and_then(|array| Ok(convert(array, of)?));
            let place = || format!("COPY, line {rows}, column {name}");
            column.push(read.map_err(|e| match e {
                BinaryDecodeError::Format => Error::user(SqlState::INVALID_BINARY, "incorrect binary data format").with_detail(place()),
                BinaryDecodeError::Value(e) => e.with_detail(place()),
            })?);
        }
    }
    if !rest.is_empty() {
        return Err(bad_copy_format("received copy data after EOF marker"));
    }
    let arrays = sent.iter().zip(&values).map(|((_, of), column)| {
        let parts: Vec<&dyn Array> = column.iter().map(AsRef::as_ref).collect();
        if parts.is_empty() { Ok(new_empty_array(of)) } else { Ok(concat(&parts)?) }
    });
    let schema = Schema::new(sent.iter().map(|(name, of)| Field::new(name, of.clone(), true)).collect::<Vec<_>>());
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(Arc::new(schema), arrays.collect::<Result<_>>()?, &options)?)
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
        let sent: Vec<(String, DataType)> = texts.iter().map(|(name, _)| ((*name).to_owned(), parse_name(name).unwrap())).collect();
        let arrays: Vec<ArrayRef> = texts.iter().zip(&sent).map(|((_, texts), (_, of))| parse_column(of, texts).unwrap()).collect();
        let mut out = Vec::new();
        write_header(&mut out);
        (0..3).for_each(|row| write_row(&columns(&arrays, Default::default()), row, &mut out).unwrap());
        write_trailer(&mut out);
        let back = read(&sent, Default::default(), &out).unwrap();
        assert_eq!(back.columns(), arrays);
        assert_eq!(read(&sent, Default::default(), &out[..out.len() - 2]).unwrap(), back);
        for cut in 0..out.len() {
            // Truncation is an error unless it falls between rows.
            let rows = read(&sent, Default::default(), &out[..cut]).map_or(0, |b| b.num_rows());
            assert!(rows < 3 || cut == out.len() - 2, "{cut}");
        }
    }
}
