//! Columns of numbers: reading, building and casts.

use super::storage::read_view;
use super::{LEGACY_NUMERIC, NUMERIC, Numeric, NumericBuilder};
use crate::nested::{has_leaf, map_leaves};
use crate::sql_types::sql_name;
use crate::value_parse::{out_of_range, parse_decimal256};
use crate::{Error, Result};
use arrow::array::{
    Array, ArrayRef, ArrowPrimitiveType, AsArray, BinaryViewArray, NullBufferBuilder,
    PrimitiveArray,
};
use arrow::buffer::{NullBuffer, ScalarBuffer};
use arrow::datatypes::*;
use num_bigint::BigInt;
use std::sync::Arc;

/// Reads a column of exact numbers. The value of a NULL is arbitrary.
#[derive(Debug)]
pub enum NumericReader {
    Variable(BinaryViewArray),
    Decimal(ScalarBuffer<i128>, i8),
    Integer(ScalarBuffer<i64>),
    /// Only plans and columns of earlier releases have 256 bits. `true`: read without trailing
    /// zeros.
    Wide(ScalarBuffer<i256>, i8, bool),
}

impl NumericReader {
    pub fn new(values: &dyn Array) -> Result<Self> {
        Ok(match values.data_type() {
            DataType::BinaryView => NumericReader::Variable(values.as_binary_view().clone()),
            DataType::Decimal128(_, scale) => NumericReader::Decimal(
                values.as_primitive::<Decimal128Type>().values().clone(),
                *scale,
            ),
            of @ DataType::Decimal256(_, scale) => NumericReader::Wide(
                values.as_primitive::<Decimal256Type>().values().clone(),
                *scale,
                *of == LEGACY_NUMERIC,
            ),
            DataType::UInt64 => {
                NumericReader::new(&arrow::compute::cast(values, &DataType::Decimal128(20, 0))?)?
            }
            of if of.is_integer() || of.is_null() => NumericReader::Integer(
                arrow::compute::cast(values, &DataType::Int64)?
                    .as_primitive::<Int64Type>()
                    .values()
                    .clone(),
            ),
            other => {
                return Err(Error::internal(format!(
                    "type {} is read as numeric",
                    sql_name(other)
                )));
            }
        })
    }

    /// The coefficient and scale of a row, if the coefficient fits 64 bits.
    #[inline(always)]
    pub fn narrow(&self, row: usize) -> Option<(i64, u32)> {
        match self {
            NumericReader::Variable(values) => read_view(values.views()[row]),
            NumericReader::Decimal(values, scale) => {
                i64::try_from(values[row]).ok().zip(u32::try_from(*scale).ok())
            }
            NumericReader::Integer(values) => Some((values[row], 0)),
            NumericReader::Wide(..) => None,
        }
    }

    /// Adds a row to a sum in place. `false`, and no change, unless it fits 64 bits and has the
    /// sum's scale.
    #[inline(always)]
    pub fn add_narrow(&self, row: usize, sum: &mut Numeric) -> bool {
        match (sum, self.narrow(row)) {
            (Numeric::Small(sum, scale), Some((term, own)))
                if *scale == own && matches!(*sum >> 126, -1 | 0) =>
            {
                *sum = sum.wrapping_add(term.into());
                true
            }
            _ => false,
        }
    }

    #[inline(always)]
    pub fn get(&self, row: usize) -> Numeric {
        match self {
            NumericReader::Variable(values) => Numeric::at(values, row),
            NumericReader::Decimal(values, scale) => Numeric::from_decimal(values[row], *scale),
            NumericReader::Integer(values) => values[row].into(),
            NumericReader::Wide(values, scale, is_trimmed) => {
                from_wide(values[row], *scale, *is_trimmed)
            }
        }
    }
}

fn from_wide(value: i256, scale: i8, is_trimmed: bool) -> Numeric {
    let value = Numeric::new(BigInt::from_signed_bytes_le(&value.to_le_bytes()), scale.into());
    if is_trimmed { value.trimmed() } else { value }
}

impl Numeric {
    /// A value of a column of [`NUMERIC`].
    #[inline(always)]
    pub fn at(values: &BinaryViewArray, row: usize) -> Numeric {
        match read_view(values.views()[row]) {
            Some((coefficient, scale)) => Numeric::Small(coefficient.into(), scale),
            None => Numeric::decode(values.value(row)),
        }
    }
}

/// A column of any number type, by assignment casts.
pub fn collect(
    values: impl IntoIterator<Item = Result<Option<Numeric>>>,
    to: &DataType,
) -> Result<ArrayRef> {
    fn primitive<T: ArrowPrimitiveType>(
        values: impl Iterator<Item = Result<Option<Numeric>>>,
        to: &DataType,
        convert: impl Fn(&Numeric) -> Result<T::Native>,
    ) -> Result<ArrayRef> {
        let mut out = Vec::with_capacity(values.size_hint().0);
        let nulls = each(values, |value| convert(value).map(|value| out.push(value)))?;
        Ok(Arc::new(PrimitiveArray::<T>::new(out.into(), nulls).with_data_type(to.clone())))
    }
    let values = values.into_iter();
    match *to {
        DataType::BinaryView => {
            let mut out = NumericBuilder::with_capacity(values.size_hint().0);
            let nulls = each(values, |value| {
                out.push(value);
                Ok(())
            })?;
            out.finish(nulls)
        }
        DataType::Decimal128(precision, scale) => {
            primitive::<Decimal128Type>(values, to, |value| value.to_decimal(precision, scale))
        }
        _ => {
            let name = sql_name(to);
            match *to {
                DataType::Decimal256(precision, scale) => {
                    primitive::<Decimal256Type>(values, to, |value| {
                        parse_decimal256(&value.to_string(), precision, scale)
                    })
                }
                DataType::Float64 => primitive::<Float64Type>(values, to, |value| {
                    in_range(value, value.to_double(), to)
                }),
                DataType::Float32 => primitive::<Float32Type>(values, to, |value| {
                    in_range(value, value.to_string().parse().unwrap_or(f32::NAN), to)
                }),
                _ => {
                    let integers = primitive::<Int64Type>(values, &DataType::Int64, |value| {
                        value.to_integer(&name)
                    })?;
                    let narrow = arrow::compute::cast(&integers, to)?;
                    let is_whole = narrow.null_count() == integers.null_count();
                    is_whole.then_some(narrow).ok_or_else(|| {
                        Error::user(
                            crate::SqlState::NUMERIC_OUT_OF_RANGE,
                            format!("{name} out of range"),
                        )
                    })
                }
            }
        }
    }
}

/// Passes zero in place of NULL.
#[inline(always)]
fn each(
    values: impl Iterator<Item = Result<Option<Numeric>>>,
    mut take: impl FnMut(&Numeric) -> Result<()>,
) -> Result<Option<NullBuffer>> {
    let mut nulls = NullBufferBuilder::new(0);
    for value in values {
        let value = value?;
        nulls.append(value.is_some());
        take(&value.unwrap_or_default())?;
    }
    Ok(nulls.finish())
}

fn in_range<F: Copy + Into<f64>>(value: &Numeric, float: F, to: &DataType) -> Result<F> {
    let wide: f64 = float.into();
    if wide.is_finite() == value.is_finite() && (wide == 0.0) == value.is_zero() {
        Ok(float)
    } else {
        Err(out_of_range(to, &value.to_string()))
    }
}

/// The assignment cast between two number types, by way of `numeric`.
pub fn cast(values: &dyn Array, to: &DataType) -> Result<ArrayRef> {
    if values.data_type().is_floating() {
        let digits =
            if *values.data_type() == DataType::Float64 { f64::DIGITS } else { f32::DIGITS };
        let doubles = arrow::compute::cast(values, &DataType::Float64)?;
        let number = |value: Option<f64>| {
            value.map(|value| Numeric::from_float(value, digits as usize)).transpose()
        };
        return collect(doubles.as_primitive::<Float64Type>().iter().map(number), to);
    }
    let (reader, nulls) = (NumericReader::new(values)?, values.logical_nulls());
    collect(
        (0..values.len()).map(|row| {
            Ok(nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)).then(|| reader.get(row)))
        }),
        to,
    )
}

/// A column without the long numbers and JSON texts of other rows. Slices and selections keep
/// those, and Arrow IPC would write them all.
pub fn compacted(values: &ArrayRef) -> Result<ArrayRef> {
    if !has_leaf(values.data_type(), &|leaf| matches!(*leaf, NUMERIC | crate::sql_types::JSON)) {
        return Ok(values.clone());
    }
    map_leaves(values, &|leaf| match *leaf.data_type() {
        NUMERIC => Ok(Arc::new(leaf.as_binary_view().gc())),
        crate::sql_types::JSON => Ok(Arc::new(leaf.as_string_view().gc())),
        _ => Ok(leaf.clone()),
    })
}

/// Exact numbers as doubles, in the same order. Unlike a cast, this never fails for their size.
pub fn approximate(values: &dyn Array) -> Result<PrimitiveArray<Float64Type>> {
    let reader = NumericReader::new(values)?;
    Ok(PrimitiveArray::new(
        (0..values.len()).map(|row| reader.get(row).to_double()).collect(),
        values.nulls().cloned(),
    ))
}
