//! The operators and rounding, with the scales that PostgreSQL gives their results. Each tries
//! 128-bit integers first.

use super::Numeric::{self, Big, Infinity, NaN, NegativeInfinity, Small};
use super::{
    MAX_INTEGER_DIGITS, MAX_PRECISION, MAX_SCALE, POWERS_OF_TEN, Rounding, SIGNIFICANT_DIGITS,
    overflow, power_of_ten,
};
use crate::{Error, Result, SqlState};
use num_bigint::{BigInt, Sign};

/// The largest argument whose factorial is within the limits.
const MAX_FACTORIAL: i64 = 32_177;

pub(super) fn division_by_zero() -> Error {
    Error::user(SqlState::DIVISION_BY_ZERO, "division by zero")
}

/// A product of 64-bit factors needs no overflow check, which is slow for 128 bits.
#[inline(always)]
fn product(left: i128, right: i128) -> Option<i128> {
    match (i64::try_from(left), i64::try_from(right)) {
        (Ok(left), Ok(right)) => Some(i128::from(left).wrapping_mul(right.into())),
        _ => left.checked_mul(right).filter(|product| *product != i128::MIN),
    }
}

#[inline(always)]
fn shifted(value: i128, digits: i64) -> Option<i128> {
    if digits == 0 { Some(value) } else { product(value, *POWERS_OF_TEN.get(digits as usize)?) }
}

impl Rounding {
    /// What is added to a truncated quotient that left a remainder.
    fn step(self, is_negative: bool, is_half_or_more: bool) -> i8 {
        match (self, is_negative) {
            (Rounding::HalfAwayFromZero, _) if !is_half_or_more => 0,
            (Rounding::HalfAwayFromZero | Rounding::Floor, true) => -1,
            (Rounding::HalfAwayFromZero | Rounding::Ceiling, false) => 1,
            _ => 0,
        }
    }

    fn divide_small(self, dividend: i128, divisor: i128) -> i128 {
        let quotient = dividend / divisor;
        match (dividend - quotient.wrapping_mul(divisor)).unsigned_abs() {
            0 => quotient,
            rest => {
                quotient
                    + i128::from(
                        self.step(
                            (dividend < 0) != (divisor < 0),
                            2 * rest >= divisor.unsigned_abs(),
                        ),
                    )
            }
        }
    }

    pub(super) fn divide(self, dividend: &BigInt, divisor: &BigInt) -> BigInt {
        let quotient = dividend / divisor;
        let twice_rest: BigInt = (dividend - &quotient * divisor) << 1u8;
        if twice_rest.sign() == Sign::NoSign {
            return quotient;
        }
        quotient
            + self.step(
                dividend.sign() != divisor.sign(),
                twice_rest.magnitude() >= divisor.magnitude(),
            )
    }
}

/// The infinity of a sign. That of zero is undefined.
pub(super) fn infinity(sign: i64) -> Numeric {
    match sign {
        ..0 => NegativeInfinity,
        0 => NaN,
        _ => Infinity,
    }
}

/// The scale of an inexact result whose first digit is at about `10^weight`.
pub(super) fn result_scale(weight: i64, operands: &[&Numeric]) -> i64 {
    operands
        .iter()
        .map(|operand| operand.scale())
        .fold(SIGNIFICANT_DIGITS - weight, i64::max)
        .min(MAX_PRECISION)
}

impl Numeric {
    #[inline]
    pub fn negated(&self) -> Numeric {
        match self {
            Small(coefficient, scale) => Small(-coefficient, *scale),
            Big(coefficient, scale) => Big(Box::new(-&**coefficient), *scale),
            NegativeInfinity => Infinity,
            Infinity => NegativeInfinity,
            NaN => NaN,
        }
    }

    pub fn abs(&self) -> Numeric {
        if self.signum() < 0 { self.negated() } else { self.clone() }
    }

    /// Both coefficients at the larger scale, if they fit.
    #[inline(always)]
    fn aligned(&self, other: &Numeric) -> Option<(i128, i128, u32)> {
        let (&Small(left, left_scale), &Small(right, right_scale)) = (self, other) else {
            return None;
        };
        let scale = left_scale.max(right_scale);
        Some((
            shifted(left, (scale - left_scale).into())?,
            shifted(right, (scale - right_scale).into())?,
            scale,
        ))
    }

    /// The sum, which may be beyond the limits.
    #[inline(always)]
    pub fn plus(&self, other: &Numeric) -> Numeric {
        if let Some((left, right, scale)) = self.aligned(other)
            && let Some(sum) = left.checked_add(right).filter(|sum| *sum != i128::MIN)
        {
            return Small(sum, scale);
        }
        self.plus_big(other)
    }

    fn plus_big(&self, other: &Numeric) -> Numeric {
        let scale = self.scale().max(other.scale());
        match (self.is_finite(), other.is_finite()) {
            (true, true) => {
                Numeric::new(self.coefficient_at(scale) + other.coefficient_at(scale), scale)
            }
            (false, false) if self != other => NaN,
            (false, _) => self.clone(),
            (true, false) => other.clone(),
        }
    }

    #[inline(always)]
    pub fn add(&self, other: &Numeric) -> Result<Numeric> {
        match self.plus(other) {
            small @ Small(..) => Ok(small),
            other => other.within_limits(),
        }
    }

    #[inline(always)]
    pub fn subtract(&self, other: &Numeric) -> Result<Numeric> {
        self.add(&other.negated())
    }

    /// The product, which may be beyond the limits.
    #[inline(always)]
    pub fn times(&self, other: &Numeric) -> Numeric {
        if let (Small(left, left_scale), Small(right, right_scale)) = (self, other)
            && let Some(coefficient) = product(*left, *right)
        {
            return Small(coefficient, left_scale + right_scale);
        }
        self.times_big(other)
    }

    fn times_big(&self, other: &Numeric) -> Numeric {
        match (self, other) {
            (NaN, _) | (_, NaN) => NaN,
            _ if self.is_finite() && other.is_finite() => {
                Numeric::new(self.coefficient() * other.coefficient(), self.scale() + other.scale())
            }
            _ => infinity(self.signum() * other.signum()),
        }
    }

    #[inline(always)]
    pub fn multiply(&self, other: &Numeric) -> Result<Numeric> {
        match self.times(other) {
            Small(coefficient, scale) if i64::from(scale) <= MAX_SCALE => {
                Ok(Small(coefficient, scale))
            }
            other => other.round(other.scale(), Rounding::HalfAwayFromZero),
        }
    }

    /// The position of the first nonzero digit in base 10,000, and the value of `count` such digits
    /// from there. PostgreSQL estimates by these.
    pub(super) fn leading_groups(&self, count: i64) -> (i64, i64) {
        if self.is_zero() {
            return (0, 0);
        }
        let position = (self.exponent() - 1).div_euclid(4);
        let dropped = self.scale() + 4 * (position + 1 - count);
        let digits = match self {
            Small(coefficient, _) if dropped < 0 => coefficient * POWERS_OF_TEN[-dropped as usize],
            Small(coefficient, _) => coefficient / POWERS_OF_TEN[dropped as usize],
            _ => i128::try_from(self.coefficient() / power_of_ten(dropped)).unwrap_or_default(),
        };
        (position, digits.abs() as i64)
    }

    pub fn divide(&self, divisor: &Numeric) -> Result<Numeric> {
        if !self.is_finite() || !divisor.is_finite() {
            return self.quotient(divisor, 0, Rounding::TowardZero);
        }
        let (own, other) = (self.leading_groups(1), divisor.leading_groups(1));
        let weight = 4 * (own.0 - other.0 - i64::from(own.1 <= other.1));
        self.quotient(divisor, result_scale(weight, &[self, divisor]), Rounding::HalfAwayFromZero)
    }

    /// The quotient at a scale that is not negative.
    pub fn quotient(&self, divisor: &Numeric, scale: i64, rounding: Rounding) -> Result<Numeric> {
        let shift = scale - self.scale() + divisor.scale();
        let (up, down) = (shift.max(0), (-shift).max(0));
        match (self, divisor) {
            (NaN, _) | (_, NaN) | (Infinity | NegativeInfinity, Infinity | NegativeInfinity) => {
                return Ok(NaN);
            }
            (_, Small(0, _)) => return Err(division_by_zero()),
            (Infinity | NegativeInfinity, _) => {
                return Ok(infinity(self.signum() * divisor.signum()));
            }
            (_, Infinity | NegativeInfinity) => return Ok(Numeric::ZERO),
            (Small(dividend, _), Small(divisor, _)) => {
                if let Some((dividend, divisor)) =
                    shifted(*dividend, up).zip(shifted(*divisor, down))
                {
                    return Ok(Small(rounding.divide_small(dividend, divisor), scale as u32));
                }
            }
            _ => {}
        }
        let quotient = rounding.divide(
            &(self.coefficient() * power_of_ten(up)),
            &(divisor.coefficient() * power_of_ten(down)),
        );
        Numeric::new(quotient, scale).within_limits()
    }

    /// The remainder, with the sign of the dividend.
    pub fn modulo(&self, divisor: &Numeric) -> Result<Numeric> {
        let scale = self.scale().max(divisor.scale());
        Ok(match (self, divisor, self.aligned(divisor)) {
            (NaN, ..) | (_, NaN, _) => NaN,
            (_, Small(0, _), _) => return Err(division_by_zero()),
            (Infinity | NegativeInfinity, ..) => NaN,
            (_, Infinity | NegativeInfinity, _) => self.clone(),
            (.., Some((dividend, divisor, scale))) => Small(dividend % divisor, scale),
            _ => Numeric::new(self.coefficient_at(scale) % divisor.coefficient_at(scale), scale),
        })
    }

    /// A negative scale rounds to the left of the point.
    pub fn round(&self, scale: i64, rounding: Rounding) -> Result<Numeric> {
        self.rescaled(scale.clamp(-MAX_INTEGER_DIGITS - 1, MAX_SCALE), rounding).within_limits()
    }

    #[inline]
    pub(super) fn rescaled(&self, scale: i64, rounding: Rounding) -> Numeric {
        let dropped = self.scale() - scale;
        let small = match *self {
            Small(coefficient, _) if dropped <= 0 => shifted(coefficient, -dropped),
            Small(coefficient, _) => POWERS_OF_TEN.get(dropped as usize).and_then(|unit| {
                shifted(rounding.divide_small(coefficient, *unit), (-scale).max(0))
            }),
            Big(..) => None,
            _ => return self.clone(),
        };
        match small {
            Some(coefficient) => Small(coefficient, scale.max(0) as u32),
            None if dropped <= 0 => Numeric::new(self.coefficient_at(scale), scale),
            None => {
                Numeric::new(rounding.divide(&self.coefficient(), &power_of_ten(dropped)), scale)
            }
        }
    }

    pub fn gcd(&self, other: &Numeric) -> Numeric {
        if !self.is_finite() || !other.is_finite() {
            return NaN;
        }
        let scale = self.scale().max(other.scale());
        let (mut left, mut right) = (self.coefficient_at(scale), other.coefficient_at(scale));
        while right.sign() != Sign::NoSign {
            left %= &right;
            std::mem::swap(&mut left, &mut right);
        }
        Numeric::new(left, scale).abs()
    }

    pub fn lcm(&self, other: &Numeric) -> Result<Numeric> {
        let divisor = self.gcd(other);
        if divisor.is_zero() {
            return Ok(divisor);
        }
        self.quotient(&divisor, 0, Rounding::TowardZero)?
            .times(other)
            .abs()
            .round(divisor.scale(), Rounding::TowardZero)
    }

    pub fn factorial(of: i64) -> Result<Numeric> {
        match of {
            ..0 => Err(Error::user(
                SqlState::NUMERIC_OUT_OF_RANGE,
                "factorial of a negative number is undefined",
            )),
            0..=MAX_FACTORIAL => Ok(Numeric::new((2..=of).product(), 0)),
            _ => Err(overflow()),
        }
    }
}
