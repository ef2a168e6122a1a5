//! Arithmetic over columns of `numeric`.
//!
//! Where each operand has one scale and its coefficients fit 64 bits, `+`, `-` and `*` are loops
//! over integers that cannot overflow.

use super::{Arithmetic, Operand};
use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Decimal128Type};
use eddyline_types::Result;
use eddyline_types::numeric::{
    self, NUMERIC, Numeric, NumericBuilder, NumericReader, POWERS_OF_TEN,
};
use std::sync::Arc;

/// Operands of any exact types give a `Decimal128` that holds every result, or [`NUMERIC`].
pub(super) fn apply(
    op: Arithmetic,
    left: &Operand,
    right: &Operand,
    result: &DataType,
) -> Result<ArrayRef> {
    let rows = if left.is_constant { right.array.len() } else { left.array.len() };
    let nulls = |operand: &Operand| match operand.is_constant {
        true => (operand.array.logical_null_count() > 0).then(|| NullBuffer::new_null(rows)),
        false => operand.array.logical_nulls(),
    };
    let nulls = NullBuffer::union(nulls(left).as_ref(), nulls(right).as_ref());
    if let Some((coefficients, scale)) = at_fixed_scale(op, left, right) {
        if *result != NUMERIC {
            return Ok(Arc::new(
                Decimal128Array::new(coefficients.into(), nulls).with_data_type(result.clone()),
            ));
        }
        let mut out = NumericBuilder::with_capacity(rows);
        coefficients.into_iter().for_each(|coefficient| out.push_small(coefficient, scale));
        return out.finish(nulls);
    }
    let values = match op {
        Arithmetic::Add => {
            by_row([left, right], rows, nulls, |a, b| narrow_sum(a, b, 1), Numeric::add)
        }
        Arithmetic::Subtract => {
            by_row([left, right], rows, nulls, |a, b| narrow_sum(a, b, -1), Numeric::subtract)
        }
        Arithmetic::Multiply => {
            by_row([left, right], rows, nulls, narrow_product, Numeric::multiply)
        }
        Arithmetic::Divide => by_row([left, right], rows, nulls, |_, _| None, Numeric::divide),
        Arithmetic::Modulo => by_row([left, right], rows, nulls, |_, _| None, Numeric::modulo),
        Arithmetic::Power => by_row([left, right], rows, nulls, |_, _| None, Numeric::power),
    }?;
    if *result == NUMERIC { Ok(values) } else { numeric::cast(&values, result) }
}

/// A coefficient and its scale.
type Narrow = (i64, u32);
/// Larger scales take the general path, which knows the limit.
const MAX_NARROW_SCALE: u32 = 1000;

#[inline(always)]
fn narrow_sum(left: Narrow, right: Narrow, sign: i64) -> Option<Narrow> {
    let scale = left.1.max(right.1);
    let aligned = |(value, own): Narrow| {
        value.checked_mul(*POWERS_OF_TEN[..=18].get((scale - own) as usize)? as i64)
    };
    Some((aligned(left)?.checked_add(aligned(right)?.checked_mul(sign)?)?, scale))
}

#[inline(always)]
fn narrow_product(left: Narrow, right: Narrow) -> Option<Narrow> {
    Some((left.0.checked_mul(right.0)?, left.1 + right.1))
        .filter(|(_, scale)| *scale <= MAX_NARROW_SCALE)
}

/// `compute` takes the rows for which `in_64_bits` has no result.
fn by_row(
    operands: [&Operand; 2],
    rows: usize,
    nulls: Option<NullBuffer>,
    in_64_bits: impl Fn(Narrow, Narrow) -> Option<Narrow>,
    compute: impl Fn(&Numeric, &Numeric) -> Result<Numeric>,
) -> Result<ArrayRef> {
    let (left, right) =
        (NumericReader::new(&operands[0].array)?, NumericReader::new(&operands[1].array)?);
    let masks = operands.map(|operand| if operand.is_constant { 0 } else { usize::MAX });
    let mut out = NumericBuilder::with_capacity(rows);
    for row in 0..rows {
        if let Some(a) = left.narrow(row & masks[0])
            && let Some(b) = right.narrow(row & masks[1])
            && let Some((coefficient, scale)) = in_64_bits(a, b)
        {
            out.push_small(coefficient.into(), scale);
            continue;
        }
        let is_null = nulls.as_ref().is_some_and(|nulls| nulls.is_null(row));
        let value = if is_null {
            Numeric::ZERO
        } else {
            compute(&left.get(row & masks[0]), &right.get(row & masks[1]))?
        };
        if let Numeric::Big(..) = value {
            crate::memory::check()?;
        }
        out.push(&value);
    }
    out.finish(nulls)
}

/// The coefficients of the results and their scale.
fn at_fixed_scale(op: Arithmetic, left: &Operand, right: &Operand) -> Option<(Vec<i128>, u32)> {
    let (left, right) = (
        left.array.as_primitive_opt::<Decimal128Type>()?,
        right.array.as_primitive_opt::<Decimal128Type>()?,
    );
    let (left_scale, right_scale) =
        (u32::try_from(left.scale()).ok()?, u32::try_from(right.scale()).ok()?);
    let (left, right) = (left.values(), right.values());
    let product = |a: i64, b: i64| i128::from(a).wrapping_mul(b.into());
    let sign = match op {
        Arithmetic::Multiply => {
            return Some((zip_narrow(left, right, product)?, left_scale + right_scale));
        }
        Arithmetic::Add => 1,
        Arithmetic::Subtract => -1,
        Arithmetic::Divide | Arithmetic::Modulo | Arithmetic::Power => return None,
    };
    let scale = left_scale.max(right_scale);
    let factor = |own: u32| i64::try_from(POWERS_OF_TEN[(scale - own) as usize]).ok();
    let factors = (factor(left_scale)?, sign * factor(right_scale)?);
    Some((
        zip_narrow(left, right, |a, b| product(a, factors.0).wrapping_add(product(b, factors.1)))?,
        scale,
    ))
}

/// `None` if a value exceeds 64 bits, as NaN does. A single value stands for all rows.
fn zip_narrow(
    left: &[i128],
    right: &[i128],
    compute: impl Fn(i64, i64) -> i128,
) -> Option<Vec<i128>> {
    let is_narrow = |values: &[i128]| {
        values
            .iter()
            .fold(0, |excess, value| excess | ((value >> 64) as i64 ^ (*value as i64 >> 63)))
            == 0
    };
    (is_narrow(left) && is_narrow(right)).then(|| match (left, right) {
        (&[a], _) => right.iter().map(|b| compute(a as i64, *b as i64)).collect(),
        (_, &[b]) => left.iter().map(|a| compute(*a as i64, b as i64)).collect(),
        _ => left.iter().zip(right).map(|(a, b)| compute(*a as i64, *b as i64)).collect(),
    })
}
