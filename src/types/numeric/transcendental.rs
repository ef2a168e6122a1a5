//! Roots, logarithms and powers at the scales of PostgreSQL 15. Series are summed in binary fixed
//! point with guard bits.

use super::Numeric::{self, Infinity, NaN, NegativeInfinity, Small};
use super::Rounding::{HalfAwayFromZero, TowardZero};
use super::arithmetic::{division_by_zero, infinity, result_scale};
use super::{
    MAX_INTEGER_DIGITS, MAX_PRECISION, SIGNIFICANT_DIGITS, digit_count, overflow, power_of_ten,
};
use crate::{Error, Result, SqlState};
use num_bigint::{BigInt, Sign};
use std::f64::consts::{LN_10, LOG10_E};

/// Digits that are computed beyond those of a result.
const GUARD_DIGITS: i64 = 24;
/// From this argument on, PostgreSQL's `exp` overflows.
const MAX_EXP_ARGUMENT: f64 = 6000.0;

/// Integers that stand for multiples of `2^-bits`.
#[derive(Clone, Copy)]
struct FixedPoint {
    bits: u64,
    /// How often an argument is reduced before its series is summed. Each reduction costs one bit.
    reductions: u64,
}

impl FixedPoint {
    fn for_digits(digits: i64) -> Self {
        let bits = (digits.max(0) + GUARD_DIGITS) as u64 * 10 / 3;
        let reductions = bits.isqrt() / 16;
        FixedPoint { bits: bits + 8 * reductions, reductions }
    }

    fn one(self) -> BigInt {
        BigInt::from(1) << self.bits
    }

    /// Rounds toward zero, so that the terms of a series vanish.
    fn multiply(self, left: &BigInt, right: &BigInt) -> BigInt {
        let (sign, magnitude) = (left * right).into_parts();
        BigInt::from_biguint(sign, magnitude >> self.bits)
    }

    fn rounded(self, value: &BigInt, scale: i64) -> Numeric {
        Numeric::new(HalfAwayFromZero.divide(&(value * power_of_ten(scale)), &self.one()), scale)
    }

    /// `ln(x) = 2 atanh((x - 1) / (x + 1))`, for x between 1/2 and 2.
    fn ln_near_one(self, value: BigInt) -> BigInt {
        let root = (0..self.reductions).fold(value, |value, _| (value << self.bits).sqrt());
        let mut power = ((&root - self.one()) << self.bits) / (root + self.one());
        let square = self.multiply(&power, &power);
        let (mut sum, mut divisor) = (BigInt::ZERO, 1u32);
        while power.sign() != Sign::NoSign {
            sum += &power / divisor;
            (power, divisor) = (self.multiply(&power, &square), divisor + 2);
        }
        sum << (self.reductions + 1)
    }

    fn ln(self, value: &Numeric) -> BigInt {
        let (above, below) = (value.coefficient(), power_of_ten(value.scale()));
        let doublings = above.bits() as i64 - below.bits() as i64;
        let rest = self.ln_near_one(
            (above << (self.bits as i64 + (-doublings).max(0))) / (below << doublings.max(0)),
        );
        if doublings == 0 { rest } else { rest + self.ln_near_one(self.one() * 2) * doublings }
    }

    /// `e^x = (e^(x / 2^n))^(2^n)`.
    fn exp(self, value: &BigInt) -> BigInt {
        let halvings = value.bits().saturating_sub(self.bits) + 4 + 8 * self.reductions;
        let small = value >> halvings;
        let (mut sum, mut term, mut index) = (BigInt::ZERO, self.one(), 1u32);
        while term.sign() != Sign::NoSign {
            sum += &term;
            (term, index) = (self.multiply(&term, &small) / index, index + 1);
        }
        (0..halvings).fold(sum, |power, _| self.multiply(&power, &power))
    }
}

fn invalid_power(message: &str) -> Error {
    Error::user(SqlState("2201F"), message)
}

/// The decimal weight of `e^x`. The factor has 15 digits, as in PostgreSQL.
fn exp_weight(argument: f64) -> i64 {
    (argument.max(-MAX_EXP_ARGUMENT) * ((LOG10_E * 1e15).round() / 1e15)) as i64
}

impl Numeric {
    pub fn sqrt(&self) -> Result<Numeric> {
        match self {
            _ if self.signum() < 0 => {
                Err(invalid_power("cannot take square root of a negative number"))
            }
            NaN | Infinity => Ok(self.clone()),
            _ => Ok(self.root_at(result_scale(2 * self.leading_groups(1).0 + 1, &[self]))),
        }
    }

    /// The square root of a finite number that is not negative.
    pub fn root_at(&self, scale: i64) -> Numeric {
        Numeric::new(self.rescaled(2 * (scale + 1), TowardZero).coefficient().sqrt(), scale + 1)
            .rescaled(scale, HalfAwayFromZero)
    }

    pub fn exp(&self) -> Result<Numeric> {
        let estimate = self.to_double();
        let weight = exp_weight(estimate);
        let scale = result_scale(weight, &[self]);
        match self {
            NaN | Infinity => Ok(self.clone()),
            NegativeInfinity => Ok(Numeric::ZERO),
            _ if estimate >= MAX_EXP_ARGUMENT => Err(overflow()),
            _ if estimate <= -MAX_EXP_ARGUMENT => Ok(Small(0, scale as u32)),
            _ => {
                // Near zero, results lie close to ties. PostgreSQL decides those on 8 further
                // digits.
                let digits = if estimate.abs() <= 0.01 { scale + 8 } else { scale };
                let point = FixedPoint::for_digits(digits + weight.max(0));
                let value =
                    point.exp(&((self.coefficient() << point.bits) / power_of_ten(self.scale())));
                Ok(point.rounded(&value, digits).rescaled(scale, HalfAwayFromZero))
            }
        }
    }

    fn check_logarithm(&self) -> Result<()> {
        match self.signum() {
            0 => Err(Error::user(SqlState("2201E"), "cannot take logarithm of zero")),
            -1 => Err(Error::user(SqlState("2201E"), "cannot take logarithm of a negative number")),
            _ => Ok(()),
        }
    }

    /// The logarithm of the magnitude, from some leading digits in base 10,000.
    fn estimated_ln(&self, groups: i64) -> f64 {
        let (position, digits) = self.leading_groups(groups);
        (digits as f64).ln() + (4 * (position + 1 - groups)) as f64 * LN_10
    }

    /// The decimal weight of the logarithm of a positive number.
    fn ln_weight(&self) -> i64 {
        match self.plus(&Numeric::from(-1)).abs() {
            Small(0, _) => 0,
            near if near.compare(&Small(1, 1)).is_le() => near.exponent() - 1,
            _ => self.estimated_ln(2).abs().log10() as i64,
        }
    }

    fn ln_at(&self, scale: i64) -> Numeric {
        let point = FixedPoint::for_digits(scale);
        point.rounded(&point.ln(self), scale)
    }

    pub fn ln(&self) -> Result<Numeric> {
        self.check_logarithm()?;
        Ok(if self.is_finite() {
            self.ln_at(result_scale(self.ln_weight(), &[self]))
        } else {
            self.clone()
        })
    }

    pub fn log(&self, base: &Numeric) -> Result<Numeric> {
        if self.is_nan() || base.is_nan() {
            return Ok(NaN);
        }
        base.check_logarithm().and(self.check_logarithm())?;
        match (base, self) {
            (Infinity, Infinity) => Ok(NaN),
            (Infinity, _) => Ok(Numeric::ZERO),
            (_, Infinity) => Ok(Infinity),
            _ if base.compare(&Numeric::ONE).is_eq() => Err(division_by_zero()),
            _ => {
                let scale = result_scale(self.ln_weight() - base.ln_weight(), &[self, base]);
                let point = FixedPoint::for_digits(scale - 2 * base.ln_weight().min(0));
                Ok(Numeric::new(
                    HalfAwayFromZero
                        .divide(&(point.ln(self) * power_of_ten(scale)), &point.ln(base)),
                    scale,
                ))
            }
        }
    }

    pub fn power(&self, exponent: &Numeric) -> Result<Numeric> {
        if self.is_nan() || exponent.is_nan() {
            return Ok(if exponent.is_zero() || self.compare(&Numeric::ONE).is_eq() {
                Numeric::ONE
            } else {
                NaN
            });
        }
        let trimmed = exponent.trimmed();
        if self.is_zero() && exponent.signum() < 0 {
            return Err(invalid_power("zero raised to a negative power is undefined"));
        }
        if self.signum() < 0 && trimmed.scale() > 0 {
            return Err(invalid_power(
                "a negative number raised to a non-integer power yields a complex result",
            ));
        }
        let base = self.abs();
        let magnitude = match trimmed {
            _ if !base.is_finite() || !exponent.is_finite() => {
                match base.compare(&Numeric::ONE) as i64 * exponent.signum() {
                    0 => Numeric::ONE,
                    ..0 => Numeric::ZERO,
                    sign => infinity(sign),
                }
            }
            Small(count, 0) if i32::try_from(count).is_ok() => base.integer_power(count as i64)?,
            _ if base.is_zero() => Small(0, SIGNIFICANT_DIGITS as u32),
            _ => base.real_power(exponent)?,
        };
        Ok(if self.signum() < 0 && trimmed.coefficient().bit(0) {
            magnitude.negated()
        } else {
            magnitude
        })
    }

    /// Squares and multiplies, and keeps only the digits that can reach the result.
    fn integer_power(&self, exponent: i64) -> Result<Numeric> {
        let scale = result_scale(0, &[self]);
        if exponent == 0 || self.is_zero() {
            return Ok(Numeric::from(i64::from(exponent == 0)).rescaled(scale, TowardZero));
        }
        let weight = (self.estimated_ln(4) * LOG10_E * exponent as f64) as i64;
        if weight > MAX_INTEGER_DIGITS {
            return Err(overflow());
        }
        if weight + 2 < -scale {
            return Ok(Small(0, scale as u32));
        }
        let kept = scale + weight + 2 * GUARD_DIGITS;
        let multiply = |left: &(BigInt, i64), right: &(BigInt, i64)| {
            let product = &left.0 * &right.0;
            let dropped = (digit_count(&product) - kept).max(0);
            (product / power_of_ten(dropped), left.1 + right.1 - dropped)
        };
        let base = (self.coefficient(), self.scale());
        let (coefficient, own_scale) =
            (0..exponent.abs().ilog2()).rev().fold(base.clone(), |power, bit| {
                let square = multiply(&power, &power);
                if exponent.abs() >> bit & 1 == 1 { multiply(&square, &base) } else { square }
            });
        let power = Numeric::new(coefficient, own_scale);
        if exponent < 0 {
            Numeric::ONE.quotient(&power, scale, HalfAwayFromZero)
        } else {
            power.round(scale, HalfAwayFromZero)
        }
    }

    fn real_power(&self, exponent: &Numeric) -> Result<Numeric> {
        if self.compare(&Numeric::ONE).is_eq() {
            return Ok(self.rescaled(result_scale(0, &[self, exponent]), TowardZero));
        }
        // The scale follows from an estimate of eight digits, which decides it where the result is
        // a power of ten.
        let rough_scale = (8 - self.ln_weight()).max(0);
        let estimate = self
            .ln_at(rough_scale)
            .times(exponent)
            .rescaled(rough_scale, HalfAwayFromZero)
            .to_double();
        if estimate.abs() >= MAX_EXP_ARGUMENT {
            return if estimate > 0.0 {
                Err(overflow())
            } else {
                Ok(Small(0, MAX_PRECISION as u32))
            };
        }
        let weight = exp_weight(estimate);
        let scale = result_scale(weight, &[self, exponent]);
        let point = FixedPoint::for_digits(scale + weight.max(0) + exponent.exponent().max(0));
        Ok(point.rounded(
            &point.exp(&(point.ln(self) * exponent.coefficient() / power_of_ten(exponent.scale()))),
            scale,
        ))
    }
}
