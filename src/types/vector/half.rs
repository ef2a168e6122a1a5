//! `halfvec`: a vector whose elements are rounded to 16-bit floats.
//!
//! They are stored widened to 32 bits, so keys, distances and indexes treat both types alike. The
//! name of the Arrow element tells them apart.

use super::{VectorColumn, VectorType};
use crate::value_text::write_float;
use crate::{Error, Result, SqlState};
use arrow::array::{Array, ArrayRef};
use arrow::datatypes::{ArrowPrimitiveType, DataType, Float16Type};

type Half = <Float16Type as ArrowPrimitiveType>::Native;

/// The name of the Arrow element. It is stored.
pub(super) const ELEMENT: &str = "half";

/// Whether a type is `halfvec`.
pub fn is_halfvec(of: &DataType) -> bool {
    VectorType::of(of) == Some(VectorType::Half)
}

/// That of a vector type.
pub fn precision(of: &DataType) -> VectorType {
    VectorType::of(of).unwrap_or(VectorType::Single)
}

impl VectorType {
    /// The nearest value that an element can have; infinite if it is out of range.
    pub fn round(self, value: f32) -> f32 {
        match self {
            VectorType::Single => value,
            VectorType::Half => Half::from_f32(value).to_f32(),
        }
    }

    /// The error for an element, as it was written.
    pub(super) fn out_of_range(self, digits: &str) -> Error {
        Error::user(
            SqlState::NUMERIC_OUT_OF_RANGE,
            format!("\"{digits}\" is out of range for type {}", self.name()),
        )
    }

    /// Rounds the elements, and applies [`VectorType::check`].
    pub fn fit(self, values: &[f32]) -> Result<Vec<f32>> {
        self.check(values)?;
        let fit = |value: &f32| match self.round(*value) {
            rounded if rounded.is_finite() => Ok(rounded),
            _ => {
                let mut digits = Vec::new();
                write_float(f64::from(*value), &format!("{value:e}"), 6, &mut digits);
                Err(self.out_of_range(&String::from_utf8_lossy(&digits)))
            }
        };
        values.iter().map(fit).collect()
    }

    /// Vectors of either type as this one.
    pub fn cast_vectors(self, vectors: &dyn Array) -> Result<ArrayRef> {
        let fitted = VectorColumn::new(vectors)
            .iter()
            .map(|vector| vector.map(|vector| self.fit(vector)).transpose());
        Ok(self.column(fitted.collect::<Result<Vec<_>>>()?))
    }

    /// Appends the binary form of the wire: the length in 16 bits, 16 unused bits, and the
    /// elements.
    pub fn write_wire(self, values: &[f32], out: &mut Vec<u8>) {
        out.extend(((values.len() as u32) << 16).to_be_bytes());
        match self {
            VectorType::Single => out.extend(values.iter().flat_map(|value| value.to_be_bytes())),
            VectorType::Half => {
                out.extend(values.iter().flat_map(|value| Half::from_f32(*value).to_be_bytes()))
            }
        }
    }

    /// Reads that form, without [`VectorType::check`]; `None` if it is malformed.
    pub fn read_wire(self, bytes: &[u8]) -> Option<Vec<f32>> {
        let (header, elements) = bytes.split_first_chunk::<4>()?;
        let values: Vec<f32> = match (self, elements.as_chunks::<4>(), elements.as_chunks::<2>()) {
            (VectorType::Single, (singles, []), _) => {
                singles.iter().map(|bytes| f32::from_be_bytes(*bytes)).collect()
            }
            (VectorType::Half, _, (halves, [])) => {
                halves.iter().map(|bytes| Half::from_be_bytes(*bytes).to_f32()).collect()
            }
            _ => return None,
        };
        (u32::from_be_bytes(*header) as usize == values.len() << 16).then_some(values)
    }
}
