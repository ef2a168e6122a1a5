//! `vector` and `halfvec`, with pgvector's text form, wire form and errors: lists of finite floats,
//! without negative zero.
//!
//! Their Arrow type is the large list, which SQL arrays never use. The length is not part of that
//! type; a column declares it.

mod distance;
mod half;
mod simd_unsafe;

pub use distance::{DistanceMetric, inner_product, norm, squared_l2};
pub use half::{is_halfvec, precision};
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

/// The precision of a vector's elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VectorType {
    /// `vector`.
    Single,
    /// `halfvec`.
    Half,
}

/// The Arrow type of `vector`.
pub fn data_type() -> DataType {
    VectorType::Single.data_type()
}

/// Whether a type is `vector` or `halfvec`.
pub fn is_vector(of: &DataType) -> bool {
    matches!(of, DataType::LargeList(element) if *element.data_type() == DataType::Float32)
}

/// The type with `real[]` in place of every vector; `None` if it has no vector.
pub fn as_arrays(of: &DataType) -> Option<DataType> {
    let field = |field: &FieldRef| {
        Some(Arc::new(Field::clone(field).with_data_type(as_arrays(field.data_type())?)))
    };
    match of {
        DataType::LargeList(_) if is_vector(of) => {
            Some(DataType::List(VectorType::Single.element()))
        }
        DataType::List(element) => field(element).map(DataType::List),
        DataType::Struct(fields) if fields.iter().any(|part| field(part).is_some()) => {
            Some(DataType::Struct(
                fields.iter().map(|part| field(part).unwrap_or_else(|| part.clone())).collect(),
            ))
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
    /// The column must have the type `vector` or `halfvec`.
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

    /// A column of type `vector`.
    pub fn finish(self) -> LargeListArray {
        self.finish_as(VectorType::Single)
    }

    /// The elements must be rounded for the type.
    pub fn finish_as(mut self, of: VectorType) -> LargeListArray {
        let values = Arc::new(Float32Array::from(self.values));
        LargeListArray::new(
            of.element(),
            OffsetBuffer::new(self.ends.into()),
            values,
            self.valid.finish(),
        )
    }
}

/// [`VectorType::column`] for `vector`.
pub fn column(vectors: impl IntoIterator<Item = Option<impl AsRef<[f32]>>>) -> ArrayRef {
    VectorType::Single.column(vectors)
}

fn wrong(message: impl Into<String>) -> Error {
    Error::user(SqlState::DATA_EXCEPTION, message)
}

/// [`VectorType::check`] for `vector`.
pub fn check(values: &[f32]) -> Result<()> {
    VectorType::Single.check(values)
}

/// Refuses a value for a column or a cast with another length.
pub fn check_length(values: &[f32], dimensions: usize) -> Result<()> {
    if values.len() == dimensions {
        Ok(())
    } else {
        Err(wrong(format!("expected {dimensions} dimensions, not {}", values.len())))
    }
}

/// The error for an array with a NULL.
pub fn null_element() -> Error {
    Error::user(SqlState::NULL_NOT_ALLOWED, "array must not contain nulls")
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

impl VectorType {
    pub const ALL: [VectorType; 2] = [VectorType::Single, VectorType::Half];

    /// `None` for other types.
    pub fn of(data_type: &DataType) -> Option<Self> {
        let DataType::LargeList(element) = data_type else { return None };
        is_vector(data_type).then(|| {
            if element.name() == half::ELEMENT { VectorType::Half } else { VectorType::Single }
        })
    }

    /// Its name in SQL.
    pub fn name(self) -> &'static str {
        match self {
            VectorType::Single => "vector",
            VectorType::Half => "halfvec",
        }
    }

    /// pgvector's operator class for a distance.
    pub fn operator_class(self, distance: DistanceMetric) -> String {
        distance.names()[2].replacen("vector", self.name(), 1)
    }

    fn element(self) -> FieldRef {
        let name =
            if self == VectorType::Half { half::ELEMENT } else { Field::LIST_FIELD_DEFAULT_NAME };
        Arc::new(Field::new(name, DataType::Float32, true))
    }

    /// The Arrow type.
    pub fn data_type(self) -> DataType {
        DataType::LargeList(self.element())
    }

    /// A column of values that are rounded and have passed [`VectorType::check`].
    pub fn column(self, vectors: impl IntoIterator<Item = Option<impl AsRef<[f32]>>>) -> ArrayRef {
        let mut builder = VectorBuilder::default();
        vectors.into_iter().for_each(|vector| builder.push(vector.as_ref().map(AsRef::as_ref)));
        Arc::new(builder.finish_as(self))
    }

    /// Rejects empty, oversized and non-finite vectors.
    pub fn check(self, values: &[f32]) -> Result<()> {
        let name = self.name();
        match values.iter().find(|value| !value.is_finite()) {
            _ if values.is_empty() => Err(wrong(format!("{name} must have at least 1 dimension"))),
            _ if values.len() > MAX_DIMENSIONS => Err(Error::user(
                SqlState::LIMIT_EXCEEDED,
                format!("{name} cannot have more than {MAX_DIMENSIONS} dimensions"),
            )),
            Some(value) if value.is_nan() => Err(wrong(format!("NaN not allowed in {name}"))),
            Some(_) => Err(wrong(format!("infinite value not allowed in {name}"))),
            None => Ok(()),
        }
    }

    /// Refuses operands of different lengths.
    pub fn check_operands(self, a: &[f32], b: &[f32]) -> Result<()> {
        if a.len() == b.len() {
            Ok(())
        } else {
            Err(wrong(format!("different {} dimensions {} and {}", self.name(), a.len(), b.len())))
        }
    }

    /// Reads `[1, 2.5, 3e2]`.
    pub fn parse(self, text: &str) -> Result<Vec<f32>> {
        let invalid = || {
            Error::user(
                SqlState::INVALID_TEXT,
                format!("invalid input syntax for type {}: \"{text}\"", self.name()),
            )
        };
        let inner = text
            .trim_ascii()
            .strip_prefix('[')
            .ok_or_else(|| invalid().with_detail("Vector contents must start with \"[\"."))?;
        let inner = inner.strip_suffix(']').ok_or_else(invalid)?.trim_ascii();
        let number = |digits: &str| match digits.parse().map(|value| self.round(value)) {
            Ok(value)
                if value.is_infinite() && digits.bytes().any(|byte| byte.is_ascii_digit()) =>
            {
                Err(self.out_of_range(digits))
            }
            parsed => parsed.map_err(|_| invalid()),
        };
        let parts = inner.split(',').take(if inner.is_empty() { 0 } else { MAX_DIMENSIONS + 1 });
        let values = parts.map(|digits| number(digits.trim_ascii())).collect::<Result<Vec<_>>>()?;
        self.check(&values).map(|()| values)
    }

    /// Arrays of numbers as vectors.
    pub fn cast_arrays(self, arrays: &dyn Array) -> Result<ArrayRef> {
        let one = |elements: ArrayRef| {
            if elements.data_type().is_nested() {
                return Err(wrong("array must be 1-D"));
            }
            let reals =
                cast(&crate::conversion::cast(&elements, &DataType::Float64)?, &DataType::Float32)?;
            let reals = Some(reals.as_primitive::<Float32Type>())
                .filter(|reals| reals.null_count() == 0)
                .ok_or_else(null_element)?;
            self.fit(reals.values())
        };
        Ok(self.column(
            arrays
                .as_list::<i32>()
                .iter()
                .map(|elements| elements.map(one).transpose())
                .collect::<Result<Vec<_>>>()?,
        ))
    }
}
