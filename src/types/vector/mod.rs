//! `vector`, with pgvector's text form, wire form and errors: a list of finite 32-bit floats, without negative zero.
//!
//! Its Arrow type is the large list, which SQL arrays never use. The length is not part of that type; a column declares it.

mod distance;
mod simd_unsafe;

pub use distance::{DistanceMetric, inner_product, norm, squared_l2};
pub use simd_unsafe::prefetch;

use crate::value_text::{put, write_float};
use crate::{Error, Result, SqlState};
use arrow::array::{Array, ArrayRef, AsArray, Float32Array, LargeListArray, NullBufferBuilder};
use arrow::buffer::OffsetBuffer;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, Float32Type};
use std::sync::Arc;

/// As in pgvector.
pub const MAX_DIMENSIONS: usize = 16_000;

fn element() -> FieldRef {
    Arc::new(Field::new_list_field(DataType::Float32, true))
}

/// The Arrow type.
pub fn data_type() -> DataType {
    DataType::LargeList(element())
}

/// Whether a type is `vector`.
pub fn is_vector(of: &DataType) -> bool {
    matches!(of, DataType::LargeList(element) if *element.data_type() == DataType::Float32)
}

/// The type with `real[]` in place of every vector; `None` if it has no vector.
pub fn as_arrays(of: &DataType) -> Option<DataType> {
    let field = |field: &FieldRef| Some(Arc::new(Field::clone(field).with_data_type(as_arrays(field.data_type())?)));
    match of {
        DataType::LargeList(element) if is_vector(of) => Some(DataType::List(element.clone())),
        DataType::List(element) => field(element).map(DataType::List),
        DataType::Struct(fields) if fields.iter().any(|part| field(part).is_some()) => {
            Some(DataType::Struct(fields.iter().map(|part| field(part).unwrap_or_else(|| part.clone())).collect()))
        }
        _ => None,
    }
}

/// A column of vectors, for reading.
#[derive(Clone, Copy)]
pub struct VectorColumn<'a> {
    lists: &'a LargeListArray,
    values: &'a [f32],
}

impl<'a> VectorColumn<'a> {
    /// The column must have the type `vector`.
    pub fn new(column: &'a dyn Array) -> Self {
        let lists = column.as_list::<i64>();
        VectorColumn { lists, values: lists.values().as_primitive::<Float32Type>().values() }
    }

    /// The value of a row that is not NULL.
    pub fn value(self, row: usize) -> &'a [f32] {
        let ends = self.lists.value_offsets();
        &self.values[ends[row] as usize..ends[row + 1] as usize]
    }

    /// The value of any row.
    pub fn get(self, row: usize) -> Option<&'a [f32]> {
        self.lists.is_valid(row).then(|| self.value(row))
    }

    /// All values.
    pub fn iter(self) -> impl Iterator<Item = Option<&'a [f32]>> {
        (0..self.lists.len()).map(move |row| self.get(row))
    }
}

/// A column of vectors that is being filled.
pub struct VectorBuilder {
    ends: Vec<i64>,
    values: Vec<f32>,
    valid: NullBufferBuilder,
}

impl Default for VectorBuilder {
    fn default() -> Self {
        VectorBuilder { ends: vec![0], values: Vec::new(), valid: NullBufferBuilder::new(0) }
    }
}

impl VectorBuilder {
    /// Appends a value that has passed [`check`], or NULL.
    pub fn push(&mut self, vector: Option<&[f32]>) {
        self.values.extend(vector.unwrap_or_default().iter().map(|value| value + 0.0));
        self.ends.push(self.values.len() as i64);
        self.valid.append(vector.is_some());
    }

    pub fn truncate(&mut self, rows: usize) {
        self.ends.truncate(rows + 1);
        self.values.truncate(self.ends[rows] as usize);
        self.valid.truncate(rows);
    }

    pub fn finish(mut self) -> LargeListArray {
        LargeListArray::new(element(), OffsetBuffer::new(self.ends.into()), Arc::new(Float32Array::from(self.values)), self.valid.finish())
    }
}

/// A column of values that have passed [`check`].
pub fn column(vectors: impl IntoIterator<Item = Option<impl AsRef<[f32]>>>) -> ArrayRef {
    let mut builder = VectorBuilder::default();
    vectors.into_iter().for_each(|vector| builder.push(vector.as_ref().map(AsRef::as_ref)));
    Arc::new(builder.finish())
}

fn wrong(message: impl Into<String>) -> Error {
    Error::user(SqlState::DATA_EXCEPTION, message)
}

/// Rejects empty, oversized and non-finite vectors.
pub fn check(values: &[f32]) -> Result<()> {
    match values.iter().find(|value| !value.is_finite()) {
        _ if values.is_empty() => Err(wrong("vector must have at least 1 dimension")),
        _ if values.len() > MAX_DIMENSIONS => {
            Err(Error::user(SqlState::LIMIT_EXCEEDED, format!("vector cannot have more than {MAX_DIMENSIONS} dimensions")))
        }
        Some(value) if value.is_nan() => Err(wrong("NaN not allowed in vector")),
        Some(_) => Err(wrong("infinite value not allowed in vector")),
        None => Ok(()),
    }
}

/// Refuses a value for a column or a cast with another length.
pub fn check_length(values: &[f32], dimensions: usize) -> Result<()> {
    if values.len() == dimensions { Ok(()) } else { Err(wrong(format!("expected {dimensions} dimensions, not {}", values.len()))) }
}

/// Refuses operands of different lengths.
pub fn check_operands(a: &[f32], b: &[f32]) -> Result<()> {
    if a.len() == b.len() { Ok(()) } else { Err(wrong(format!("different vector dimensions {} and {}", a.len(), b.len()))) }
}

/// The error for an array with a NULL.
pub fn null_element() -> Error {
    Error::user(SqlState::NULL_NOT_ALLOWED, "array must not contain nulls")
}

/// Reads `[1, 2.5, 3e2]`.
pub fn parse(text: &str) -> Result<Vec<f32>> {
    let invalid = || Error::user(SqlState::INVALID_TEXT, format!("invalid input syntax for type vector: \"{text}\""));
    let inner = text.trim_ascii().strip_prefix('[').ok_or_else(|| invalid().with_detail("Vector contents must start with \"[\"."))?;
    let inner = inner.strip_suffix(']').ok_or_else(invalid)?.trim_ascii();
    let number = |digits: &str| match digits.parse::<f32>() {
        Ok(value) if value.is_infinite() && digits.bytes().any(|byte| byte.is_ascii_digit()) => {
            Err(Error::user(SqlState::NUMERIC_OUT_OF_RANGE, format!("\"{digits}\" is out of range for type vector")))
        }
        parsed => parsed.map_err(|_| invalid()),
    };
    let parts = inner.split(',').take(if inner.is_empty() { 0 } else { MAX_DIMENSIONS + 1 });
    let values = parts.map(|digits| number(digits.trim_ascii())).collect::<Result<Vec<_>>>()?;
    check(&values).map(|()| values)
}

/// Appends `[1,2.5,300]`, which is JSON too.
pub fn write_text(values: &[f32], out: &mut Vec<u8>) {
    out.push(b'[');
    for (at, value) in values.iter().enumerate() {
        out.extend((at > 0).then_some(b','));
        match (1e-3..1e5).contains(&value.abs()) {
            true => put(out, format_args!("{value}")),
            false => write_float(f64::from(*value), &format!("{value:e}"), 6, out),
        }
    }
    out.push(b']');
}

/// Appends the binary form of the wire: the length in 16 bits, 16 unused bits, and the elements.
pub fn write_wire(values: &[f32], out: &mut Vec<u8>) {
    out.extend(((values.len() as u32) << 16).to_be_bytes());
    out.extend(values.iter().flat_map(|value| value.to_be_bytes()));
}

/// Reads that form, without [`check`]; `None` if it is malformed.
pub fn from_wire(bytes: &[u8]) -> Option<Vec<f32>> {
    let ([header, elements @ ..], []) = bytes.as_chunks::<4>() else { return None };
    (u32::from_be_bytes(*header) as usize == elements.len() << 16)
        .then(|| elements.iter().map(|bytes| f32::from_be_bytes(*bytes)).collect())
}

/// Arrays of numbers as vectors.
pub fn from_arrays(arrays: &dyn Array) -> Result<ArrayRef> {
    let one = |elements: ArrayRef| {
        if elements.data_type().is_nested() {
            return Err(wrong("array must be 1-D"));
        }
        let reals = cast(&crate::conversion::cast(&elements, &DataType::Float64)?, &DataType::Float32)?;
        let reals = Some(reals.as_primitive::<Float32Type>()).filter(|reals| reals.null_count() == 0).ok_or_else(null_element)?;
        check(reals.values()).map(|()| reals.values().clone())
    };
    Ok(column(arrays.as_list::<i32>().iter().map(|elements| elements.map(one).transpose()).collect::<Result<Vec<_>>>()?))
}
