//! Memcomparable keys: bytes whose order is the SQL order of the key columns. docs/FORMAT.md gives
//! them byte by byte.
//!
//! This is the only hand-made encoding of row data. It is on disk: a change needs a new format
//! version. Encoding is column by column into one contiguous buffer (sizes first, then typed
//! loops), so it allocates nothing per row. Two properties that readers rely on: the bytes of the
//! first k columns are a prefix of the whole key, and no key of k columns is a proper prefix of
//! another key of the same k columns, so an equality on a key prefix is one byte range.

mod canonical;
mod decode;
mod encode;
mod ordered_bytes;
mod sort;
mod table;
#[cfg(test)]
mod tests;

use crate::{Error, Result, SqlState, vector};
use arrow::array::{ArrayRef, BinaryArray};
use arrow::datatypes::{DataType, IntervalUnit};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::ops::Bound;

pub use canonical::{canonical, has_variants, hashes_by_value};
pub(crate) use encode::{BYTES_END, ESCAPE, VALUE, hash_bytes};
pub use sort::{KeyOrder, key_order, sorted, take_keys};
pub use table::TableKeyCodec;

/// A range of keys: lower and upper bound.
pub type KeyRange = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// Type and order of one key column.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyField {
    /// Arrow type of the column.
    pub data_type: DataType,
    /// Larger values first.
    pub descending: bool,
    /// NULLs before all values; independent of `descending`.
    pub nulls_first: bool,
    /// Values are encoded in their [`canonical()`] form, so that equal ones are one key.
    pub is_canonical: bool,
}

impl KeyField {
    /// Ascending, NULLS LAST: Postgres' default, and the order of every key that the user did not
    /// order.
    pub fn ascending(data_type: DataType) -> Self {
        KeyField { data_type, descending: false, nulls_first: false, is_canonical: false }
    }

    /// Ascending, with SQL equality.
    pub fn canonical(data_type: DataType) -> Self {
        KeyField { is_canonical: has_variants(&data_type), ..KeyField::ascending(data_type) }
    }

    fn order(&self) -> encode::KeyColumnOrder {
        encode::KeyColumnOrder::new(self.descending, self.nulls_first)
    }
}

/// Encodes and decodes key columns. Encoding with a codec of the first k fields gives a byte prefix
/// of the whole key.
#[derive(Clone, Debug)]
pub struct KeyCodec {
    fields: Vec<KeyField>,
}

impl KeyCodec {
    /// A codec for the given fields; refuses types that have no key form (maps, unions,
    /// dictionaries, ...) by name.
    pub fn new(fields: Vec<KeyField>) -> Result<Self> {
        for field in &fields {
            if !is_supported(&field.data_type) {
                return Err(unsupported(&field.data_type));
            }
        }
        Ok(KeyCodec { fields })
    }

    /// The fields, in key order.
    pub fn fields(&self) -> &[KeyField] {
        &self.fields
    }

    /// One key per row. `columns` are the first `columns.len()` key columns (a prefix is allowed),
    /// all of length `rows`. String and binary columns may come in any of Arrow's layouts.
    pub fn encode(&self, columns: &[ArrayRef], rows: usize) -> Result<BinaryArray> {
        self.check(columns, rows)?;
        encode::encode(&self.stored(columns)?, &self.orders(), rows)
    }

    /// The key columns back from keys, with the declared types. Malformed bytes are an error of
    /// kind `Corruption`, never a panic. Values come back in canonical form: -0 as 0, every NaN as
    /// one.
    pub fn decode(&self, keys: &BinaryArray) -> Result<Vec<ArrayRef>> {
        self.decode_after(keys, 0)
    }

    fn decode_after(&self, keys: &BinaryArray, skipped: usize) -> Result<Vec<ArrayRef>> {
        if self.fields.iter().all(|field| vector::as_arrays(&field.data_type).is_none()) {
            return decode::decode(&self.fields, keys, skipped);
        }
        let stored: Vec<KeyField> = self
            .fields
            .iter()
            .map(|field| KeyField { data_type: stored_type(&field.data_type), ..*field })
            .collect();
        let columns = decode::decode(&stored, keys, skipped)?;
        columns
            .iter()
            .zip(&self.fields)
            .map(|(column, field)| Ok(arrow::compute::cast(column, &field.data_type)?))
            .collect()
    }

    /// The columns as they are encoded.
    #[inline]
    fn stored<'c>(&self, columns: &'c [ArrayRef]) -> Result<Cow<'c, [ArrayRef]>> {
        let mut stored = without_vectors(columns)?;
        for at in (0..columns.len()).filter(|at| self.fields[*at].is_canonical) {
            stored.to_mut()[at] = canonical(&stored[at])?;
        }
        Ok(stored)
    }

    fn orders(&self) -> Vec<encode::KeyColumnOrder> {
        self.fields.iter().map(KeyField::order).collect()
    }

    fn check(&self, columns: &[ArrayRef], rows: usize) -> Result<()> {
        if columns.len() > self.fields.len() {
            return Err(Error::internal(format!(
                "{} columns for a key of {}",
                columns.len(),
                self.fields.len()
            )));
        }
        for (field, column) in self.fields.iter().zip(columns) {
            if column.len() != rows {
                return Err(Error::internal(format!(
                    "a key column has {} rows of {rows}",
                    column.len()
                )));
            }
            if !is_compatible(&field.data_type, column.data_type()) {
                return Err(Error::internal(format!(
                    "key column of type {} got {}",
                    field.data_type,
                    column.data_type()
                )));
            }
        }
        Ok(())
    }
}

fn unsupported(of: &DataType) -> Error {
    Error::user(
        SqlState::FEATURE_NOT_SUPPORTED,
        format!("a column of type {} cannot be part of a key", crate::sql_types::sql_name(of)),
    )
}

/// A vector has the key bytes of a `real[]`.
fn stored_type(of: &DataType) -> DataType {
    vector::as_arrays(of).unwrap_or_else(|| of.clone())
}

/// The columns in their [`stored_type`].
#[inline]
pub(crate) fn without_vectors(columns: &[ArrayRef]) -> Result<Cow<'_, [ArrayRef]>> {
    if columns.iter().all(|column| !column.data_type().is_nested()) {
        return Ok(Cow::Borrowed(columns));
    }
    columns
        .iter()
        .map(|column| Ok(arrow::compute::cast(column, &stored_type(column.data_type()))?))
        .collect()
}

/// The smallest byte string that is larger than every string that starts with `prefix`; `None` if
/// there is none.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|b| *b != 0xFF)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// All keys that start with `prefix`.
pub fn prefix_range(prefix: Vec<u8>) -> KeyRange {
    let end = prefix_end(&prefix).map_or(Bound::Unbounded, Bound::Excluded);
    (Bound::Included(prefix), end)
}

/// Whether a type has a key form.
pub fn is_supported(data_type: &DataType) -> bool {
    use DataType as T;
    match data_type {
        T::Null | T::Boolean => true,
        T::Int8 | T::Int16 | T::Int32 | T::Int64 | T::UInt8 | T::UInt16 | T::UInt32 | T::UInt64 => {
            true
        }
        T::Float32 | T::Float64 => true,
        T::Decimal32(..) | T::Decimal64(..) | T::Decimal128(..) | T::Decimal256(..) => true,
        T::Date32 | T::Date64 | T::Time32(_) | T::Time64(_) | T::Timestamp(..) | T::Duration(_) => {
            true
        }
        T::Interval(IntervalUnit::MonthDayNano) => true,
        T::Utf8
        | T::LargeUtf8
        | T::Utf8View
        | T::Binary
        | T::LargeBinary
        | T::BinaryView
        | T::FixedSizeBinary(_) => true,
        T::List(element) => is_supported(element.data_type()),
        T::Struct(fields) => {
            !fields.is_empty() && fields.iter().all(|f| is_supported(f.data_type()))
        }
        other => vector::is_vector(other),
    }
}

/// Whether values of `actual` have the key bytes of `declared`.
fn is_compatible(declared: &DataType, actual: &DataType) -> bool {
    use DataType as T;
    match (declared, actual) {
        (T::Timestamp(a, _), T::Timestamp(b, _)) => a == b,
        (T::Utf8 | T::LargeUtf8 | T::Utf8View, T::Utf8 | T::LargeUtf8 | T::Utf8View) => true,
        (
            T::Binary | T::LargeBinary | T::BinaryView,
            T::Binary | T::LargeBinary | T::BinaryView,
        ) => true,
        (T::List(a), T::List(b)) => is_compatible(a.data_type(), b.data_type()),
        (T::Struct(a), T::Struct(b)) => {
            a.len() == b.len()
                && a.iter().zip(b).all(|(a, b)| is_compatible(a.data_type(), b.data_type()))
        }
        // The scale is part of the meaning of a decimal's integer, the precision is not.
        (T::Decimal32(_, a), T::Decimal32(_, b))
        | (T::Decimal64(_, a), T::Decimal64(_, b))
        | (T::Decimal128(_, a), T::Decimal128(_, b))
        | (T::Decimal256(_, a), T::Decimal256(_, b)) => a == b,
        _ => declared == actual,
    }
}

/// The byte positions in which values of one width differ. There is at least one value, and it is
/// not empty.
pub fn varying_bytes(values: &[u8], width: usize) -> Vec<usize> {
    if let (words @ [first, ..], 8) = (values.as_chunks::<8>().0, width) {
        let differences = words
            .iter()
            .fold(0, |all, word| all | u64::from_le_bytes(*word) ^ u64::from_le_bytes(*first));
        return (0..width).filter(|at| differences.to_le_bytes()[*at] != 0).collect();
    }
    // Whole tiles compile to vector instructions, whatever the width is.
    let tile = values[..width].repeat(128usize.div_ceil(width).min(values.len() / width));
    let mut differences = vec![0u8; tile.len()];
    for part in values.chunks(tile.len()) {
        differences
            .iter_mut()
            .zip(part)
            .zip(&tile)
            .for_each(|((difference, a), b)| *difference |= a ^ b);
    }
    (0..width)
        .filter(|at| differences[*at..].iter().step_by(width).any(|difference| *difference != 0))
        .collect()
}
