//! Initial defaults: what a column holds in the rows that were stored before it was added.
//!
//! The value is part of the stored schema, so a compactor finds it in the table's newer files
//! without a catalog.

use crate::{ColumnDef, chunk_bytes};
use arrow::array::{ArrayRef, RecordBatch, UInt32Array, new_null_array};
use arrow::datatypes::{Field, Metadata, Schema, SchemaRef};
use eddyline_types::{Chunk, Error, Result};
use std::cell::RefCell;
use std::sync::Arc;

const METADATA_KEY: &str = "initial_default";
const CACHED_VALUES: usize = 32;

thread_local! {
    /// Decoding a value costs more than a key lookup.
    static DECODED: RefCell<Vec<(String, ArrayRef)>> = const { RefCell::new(Vec::new()) };
}

/// An array of one as an Arrow IPC stream in hexadecimal.
pub fn encode(value: ArrayRef) -> Result<String> {
    let mut bytes = Vec::new();
    chunk_bytes::encode(
        &Chunk::append_only(RecordBatch::try_from_iter([("", value)])?),
        &mut bytes,
    )?;
    Ok(bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect())
}

fn decode(text: &str) -> Result<ArrayRef> {
    DECODED.with_borrow_mut(|known| {
        if let Some((_, value)) = known.iter().find(|(encoded, _)| encoded == text) {
            return Ok(value.clone());
        }
        let bytes: Option<Vec<u8>> = (0..text.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok())
            .collect();
        let value = chunk_bytes::decode(
            bytes.ok_or_else(|| Error::corruption("the initial default of a column is damaged"))?,
        )?
        .column(0)
        .clone();
        known.truncate(CACHED_VALUES);
        known.insert(0, (text.to_owned(), value.clone()));
        Ok(value)
    })
}

/// The schema under which a table's columns are stored.
pub fn stored_schema(columns: &[ColumnDef]) -> SchemaRef {
    let field = |column: &ColumnDef| {
        let metadata: Metadata = column
            .initial_default
            .iter()
            .map(|value| (METADATA_KEY.to_owned(), value.clone()))
            .collect();
        Field::new(&column.name, column.ty.data_type.clone(), column.nullable)
            .with_metadata(metadata)
    };
    Arc::new(Schema::new(columns.iter().map(field).collect::<Vec<_>>()))
}

/// The column of rows that lack a field of a [`stored_schema`].
pub fn column(field: &Field, rows: usize) -> Result<ArrayRef> {
    match field.metadata().get(METADATA_KEY) {
        Some(text) => {
            Ok(arrow::compute::take(&decode(text)?, &UInt32Array::from_value(0, rows), None)?)
        }
        None => Ok(new_null_array(field.data_type(), rows)),
    }
}
