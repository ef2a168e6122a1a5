//! Single values of primitive types: partition values and bounds.

use super::schema::IcebergType;
use crate::malformed;
use arrow::array::*;
use arrow::compute::cast;
use arrow::datatypes::*;
use eddyline_formats::Datum;
use eddyline_types::Result;
use std::cmp::Ordering;
use std::sync::Arc;

/// A value in a form that widening its column does not change.
#[derive(
    Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub(crate) enum SingleValue {
    /// Also booleans, times, and unscaled decimals.
    Integer(i128),
    /// The bits of an `f64`.
    Float(u64),
    Bytes(Vec<u8>),
}

/// The shortest big-endian two's complement.
pub(crate) fn minimal_bytes(value: i128) -> Vec<u8> {
    let sign_bits = if value < 0 { value.leading_ones() } else { value.leading_zeros() };
    value.to_be_bytes()[(sign_bits as usize - 1) / 8..].to_vec()
}

/// The size of a decimal in Avro.
pub(crate) fn decimal_bytes(precision: u8) -> usize {
    minimal_bytes(10i128.pow(precision.into()) - 1).len()
}

impl SingleValue {
    pub fn float(value: f64) -> Self {
        Self::Float(if value.is_nan() { f64::NAN } else { value }.to_bits())
    }

    /// `None` for NaN.
    pub fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Float(a), Self::Float(b)) => f64::from_bits(*a).partial_cmp(&f64::from_bits(*b)),
            _ => (std::mem::discriminant(self) == std::mem::discriminant(other))
                .then(|| self.cmp(other)),
        }
    }

    /// Reads the specification's binary serialization, which may be of a narrower type.
    pub fn from_bytes(bytes: &[u8], of: &IcebergType) -> Option<Self> {
        use IcebergType as T;
        Some(match (of, bytes.len()) {
            (T::Boolean, 1) => Self::Integer((bytes[0] != 0).into()),
            (T::Int | T::Long | T::Date, 4) => {
                Self::Integer(i32::from_le_bytes(bytes.try_into().ok()?).into())
            }
            (T::Int | T::Long | T::Time | T::Timestamp(..), 8) => {
                Self::Integer(i64::from_le_bytes(bytes.try_into().ok()?).into())
            }
            (T::Float | T::Double, 4) => {
                Self::float(f32::from_le_bytes(bytes.try_into().ok()?).into())
            }
            (T::Double, 8) => Self::float(f64::from_le_bytes(bytes.try_into().ok()?)),
            (T::Decimal(..), 1..=16) => Self::Integer(
                bytes[1..].iter().fold(bytes[0].cast_signed().into(), |value: i128, byte| {
                    value << 8 | i128::from(*byte)
                }),
            ),
            (T::String | T::Binary | T::Fixed(_), _) | (T::Uuid, 16) => Self::Bytes(bytes.to_vec()),
            _ => return None,
        })
    }

    pub fn to_bytes(&self, of: &IcebergType) -> Vec<u8> {
        match (self, of) {
            (Self::Integer(value), IcebergType::Boolean) => vec![*value as u8],
            (Self::Integer(value), IcebergType::Int | IcebergType::Date) => {
                (*value as i32).to_le_bytes().into()
            }
            (Self::Integer(value), IcebergType::Decimal(..)) => minimal_bytes(*value),
            (Self::Integer(value), _) => (*value as i64).to_le_bytes().into(),
            (Self::Float(bits), IcebergType::Float) => {
                (f64::from_bits(*bits) as f32).to_le_bytes().into()
            }
            (Self::Float(bits), _) => bits.to_le_bytes().into(),
            (Self::Bytes(bytes), _) => bytes.clone(),
        }
    }

    /// From a physical Avro value; `None` is NULL.
    pub fn from_avro(datum: &Datum<'_>, of: &IcebergType) -> Option<Self> {
        match datum {
            Datum::Boolean(value) => Some(Self::Integer((*value).into())),
            Datum::Integer(value) => Some(Self::Integer((*value).into())),
            Datum::Real(value) => Some(Self::float((*value).into())),
            Datum::Double(value) => Some(Self::float(*value)),
            Datum::Text(text) if *of == IcebergType::Uuid => {
                eddyline_formats::hexadecimal(&String::from_utf8_lossy(text).replace('-', ""))
                    .map(Self::Bytes)
            }
            Datum::Text(bytes) | Datum::Bytes(bytes) => {
                Self::from_bytes(bytes, of).or_else(|| Some(Self::Bytes(bytes.to_vec())))
            }
            _ => None,
        }
    }

    pub fn to_avro(&self, of: &IcebergType) -> Datum<'_> {
        match (self, of) {
            (Self::Integer(value), IcebergType::Boolean) => Datum::Boolean(*value != 0),
            (Self::Integer(value), IcebergType::Decimal(precision, _)) => Datum::Bytes(
                value.to_be_bytes()
                    [16 - decimal_bytes(*precision).max(minimal_bytes(*value).len())..]
                    .to_vec()
                    .into(),
            ),
            (Self::Integer(value), _) => Datum::Integer(*value as i64),
            (Self::Float(bits), IcebergType::Float) => Datum::Real(f64::from_bits(*bits) as f32),
            (Self::Float(bits), _) => Datum::Double(f64::from_bits(*bits)),
            (Self::Bytes(text), IcebergType::String) => Datum::Text(text.into()),
            (Self::Bytes(bytes), _) => Datum::Bytes(bytes.into()),
        }
    }

    /// The values of an array of a primitive type.
    pub fn of_array(array: &dyn Array) -> Result<Vec<Option<Self>>> {
        let bytes = |value: Option<&[u8]>| value.map(|bytes| Self::Bytes(bytes.to_vec()));
        Ok(match array.data_type() {
            DataType::Decimal128(..) => array
                .as_primitive::<Decimal128Type>()
                .iter()
                .map(|value| value.map(Self::Integer))
                .collect(),
            DataType::Float32 | DataType::Float64 => cast(array, &DataType::Float64)?
                .as_primitive::<Float64Type>()
                .iter()
                .map(|value| value.map(Self::float))
                .collect(),
            DataType::Utf8 | DataType::Binary => {
                cast(array, &DataType::Binary)?.as_binary::<i32>().iter().map(bytes).collect()
            }
            DataType::FixedSizeBinary(_) => {
                array.as_fixed_size_binary().iter().map(bytes).collect()
            }
            _ => cast(array, &DataType::Int64)?
                .as_primitive::<Int64Type>()
                .iter()
                .map(|value| Some(Self::Integer(value?.into())))
                .collect(),
        })
    }

    /// An array of one row.
    pub fn to_array(&self, of: &IcebergType) -> Result<ArrayRef> {
        let to = of.to_arrow()?;
        let array = match (self, of) {
            (Self::Integer(value), IcebergType::Decimal(..)) => {
                Arc::new(Decimal128Array::from(vec![*value]).with_data_type(to))
            }
            (Self::Integer(value), _) => cast(&Int64Array::from(vec![*value as i64]), &to)?,
            (Self::Float(bits), _) => cast(&Float64Array::from(vec![f64::from_bits(*bits)]), &to)?,
            (Self::Bytes(bytes), _) => cast(&BinaryArray::from(vec![bytes.as_slice()]), &to)?,
        };
        if array.is_null(0) {
            Err(malformed(format_args!("a value is not of type {of}")))
        } else {
            Ok(array)
        }
    }
}
