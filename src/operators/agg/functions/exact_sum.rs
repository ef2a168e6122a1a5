//! `sum` and `avg` of integers and decimals. Sums are exact in 128 and 256 bits: they wrap as a
//! whole, and are checked when the result is given.

use super::IncrementalAggregate;
use crate::agg::records::{AggRows, GroupRecords, GroupRecordsMut, add, read128, write128};
use crate::state::keys::widen;
use arrow::array::{
    Array, ArrayRef, AsArray, Decimal128Array, Decimal256Array, Float64Array, Int32Array,
    Int64Array, UInt64Array,
};
use arrow::datatypes::{DataType, Decimal128Type, Decimal256Type, Int64Type, i256};
use eddyline_types::numeric::DECIMAL_NAN;
use eddyline_types::{Error, Result};
use std::sync::Arc;

/// What a NaN adds to a sum of 128-bit decimals: 2^200, which numbers cannot reach.
const NAN_TERM: i256 = i256::from_parts(0, 1 << 72);

/// The sum in two words, or in four for decimals; then the count.
pub struct ExactSum {
    /// The argument's scale; `None` for integers.
    pub decimal_scale: Option<i8>,
    /// The argument has 128 bits, and so may be NaN.
    pub counts_nan: bool,
    pub is_average: bool,
    pub output: DataType,
}

fn read256(words: &[u64]) -> i256 {
    i256::from_parts(read128(&words[0..2]) as u128, read128(&words[2..4]))
}

fn write256(words: &mut [u64], value: i256) {
    let (low, high) = value.to_parts();
    write128(&mut words[0..2], low as i128);
    write128(&mut words[2..4], high);
}

/// An integer column widened to 64 bits.
fn integers(column: &ArrayRef) -> Result<Vec<u64>> {
    let mut values = Vec::new();
    match column.data_type() {
        DataType::Int64 | DataType::Int32 | DataType::Int16 | DataType::UInt64 => {
            widen(column, &mut values)?
        }
        _ => {
            let wide = arrow::compute::cast(column, &DataType::Int64)?;
            values.extend(wide.as_primitive::<Int64Type>().values().iter().map(|v| *v as u64));
        }
    }
    Ok(values)
}

impl ExactSum {
    /// The sum of a record, if it has values, and their count.
    fn total(&self, words: &[u64]) -> Option<(i256, i64)> {
        let total = match self.decimal_scale {
            None => (i256::from_i128(read128(words)), words[2] as i64),
            Some(_) => (read256(words), words[4] as i64),
        };
        Some(total).filter(|(_, count)| *count > 0)
    }

    fn floats(&self, records: GroupRecords<'_>) -> Result<ArrayRef> {
        let unit = 10f64.powi(i32::from(self.decimal_scale.unwrap_or(0)));
        let result = |(sum, count): (i256, i64)| {
            to_float(sum) / unit / if self.is_average { count as f64 } else { 1.0 }
        };
        let floats: Float64Array =
            records.iter().map(|words| self.total(words).map(result)).collect();
        Ok(arrow::compute::cast(&floats, &self.output)?)
    }
}

impl IncrementalAggregate for ExactSum {
    fn words(&self) -> usize {
        if self.decimal_scale.is_some() { 5 } else { 3 }
    }

    fn update(
        &mut self,
        mut records: GroupRecordsMut<'_>,
        input: &AggRows<'_>,
        arguments: &[ArrayRef],
    ) -> Result<()> {
        let column = &arguments[0];
        if self.decimal_scale.is_none() {
            let (values, is_unsigned) =
                (integers(column)?, *column.data_type() == DataType::UInt64);
            input.each(|row, slot, weight| {
                let words = records.of::<3>(slot);
                let value = if is_unsigned {
                    i128::from(values[row])
                } else {
                    i128::from(values[row] as i64)
                };
                write128(
                    words,
                    read128(words).wrapping_add(value.wrapping_mul(i128::from(weight))),
                );
                add(&mut words[2], weight);
            });
            return Ok(());
        }
        let mut fold = |slot: usize, value: i256, weight: i64| {
            let words = records.of::<5>(slot);
            write256(
                words,
                read256(words)
                    .wrapping_add(value.wrapping_mul(i256::from_i128(i128::from(weight)))),
            );
            add(&mut words[4], weight);
        };
        if let Some(narrow) = column.as_primitive_opt::<Decimal128Type>() {
            let term =
                |value: i128| if value == DECIMAL_NAN { NAN_TERM } else { i256::from_i128(value) };
            input.each(|row, slot, weight| fold(slot, term(narrow.value(row)), weight));
        } else {
            let values = column.as_primitive::<Decimal256Type>().values();
            input.each(|row, slot, weight| fold(slot, values[row], weight));
        }
        Ok(())
    }

    fn state(&self, records: GroupRecords<'_>) -> Result<Vec<ArrayRef>> {
        let sums: ArrayRef = match self.decimal_scale {
            None => Arc::new(
                Decimal128Array::from_iter_values(records.iter().map(read128))
                    .with_data_type(DataType::Decimal128(38, 0)),
            ),
            Some(scale) => Arc::new(
                Decimal256Array::from_iter_values(records.iter().map(read256))
                    .with_data_type(DataType::Decimal256(76, scale)),
            ),
        };
        Ok(vec![sums, records.counts(self.words() - 1)])
    }

    fn merge(
        &mut self,
        mut records: GroupRecordsMut<'_>,
        slots: &[u32],
        columns: &[ArrayRef],
    ) -> Result<usize> {
        if self.decimal_scale.is_none() {
            for (slot, sum) in
                slots.iter().zip(columns[0].as_primitive::<Decimal128Type>().values())
            {
                let words = records.of::<2>(*slot as usize);
                write128(words, read128(words).wrapping_add(*sum));
            }
        } else {
            for (slot, sum) in
                slots.iter().zip(columns[0].as_primitive::<Decimal256Type>().values())
            {
                let words = records.of::<4>(*slot as usize);
                write256(words, read256(words).wrapping_add(*sum));
            }
        }
        records.add_counts(slots, self.words() - 1, &columns[1]);
        Ok(2)
    }

    fn results(&self, records: GroupRecords<'_>, overflows: &mut Vec<usize>) -> Result<ArrayRef> {
        let (output, scale) = match &self.output {
            DataType::Float32 | DataType::Float64 => return self.floats(records),
            output @ (DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale)) => {
                (output, *scale)
            }
            output => (output, 0),
        };
        let (shift, range) =
            (i32::from(scale) - i32::from(self.decimal_scale.unwrap_or(0)), range(output)?);
        let exact = records.iter().enumerate().map(|(position, words)| {
            let (sum, count) = self.total(words)?;
            if self.counts_nan && sum > NAN_TERM >> 1u8 {
                let nan = matches!(output, DataType::Decimal128(..))
                    .then(|| i256::from_i128(DECIMAL_NAN));
                overflows.extend(nan.is_none().then_some(position));
                return nan;
            }
            let value = if shift == 0 && !self.is_average {
                Some(sum)
            } else {
                rescale(sum, shift, if self.is_average { count } else { 1 })
            };
            let value = value.filter(|value| range.contains(value));
            overflows.extend(value.is_none().then_some(position));
            value
        });
        let narrow = |value: Option<i256>| value.map(i256::as_i128);
        Ok(match output {
            DataType::Int64 => Arc::new(
                exact.map(|value| narrow(value).map(|value| value as i64)).collect::<Int64Array>(),
            ),
            DataType::Int32 => Arc::new(
                exact.map(|value| narrow(value).map(|value| value as i32)).collect::<Int32Array>(),
            ),
            DataType::UInt64 => Arc::new(
                exact.map(|value| narrow(value).map(|value| value as u64)).collect::<UInt64Array>(),
            ),
            DataType::Decimal128(..) => Arc::new(
                exact.map(narrow).collect::<Decimal128Array>().with_data_type(output.clone()),
            ),
            _ => Arc::new(exact.collect::<Decimal256Array>().with_data_type(output.clone())),
        })
    }
}

fn to_float(value: i256) -> f64 {
    match value.to_i128() {
        Some(v) => v as f64,
        None => {
            let (low, high) = value.to_parts();
            high as f64 * 2f64.powi(128) + low as f64
        }
    }
}

/// `value * 10^shift / divisor`, towards zero as the batch engine does; `None` beyond 256 bits.
fn rescale(value: i256, shift: i32, divisor: i64) -> Option<i256> {
    let power = i256::from_i128(10).checked_pow(shift.unsigned_abs())?;
    let value = if shift >= 0 { value.checked_mul(power)? } else { value.checked_div(power)? };
    value.checked_div(i256::from_i128(i128::from(divisor)))
}

/// The unscaled values of a type.
fn range(output: &DataType) -> Result<std::ops::RangeInclusive<i256>> {
    let between = |least: i128, most: i128| i256::from_i128(least)..=i256::from_i128(most);
    Ok(match output {
        DataType::Int32 => between(i32::MIN.into(), i32::MAX.into()),
        DataType::Int64 => between(i64::MIN.into(), i64::MAX.into()),
        DataType::UInt64 => between(0, u64::MAX.into()),
        DataType::Decimal128(precision, _) | DataType::Decimal256(precision, _) => {
            let most =
                i256::from_i128(10).wrapping_pow(u32::from(*precision)).wrapping_sub(i256::ONE);
            most.wrapping_neg()..=most
        }
        other => return Err(Error::internal(format!("a sum does not give {other}"))),
    })
}
