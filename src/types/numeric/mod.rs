//! `numeric`: exact decimal numbers with a scale per value, NaN and the infinities.
//!
//! Three Arrow types hold them. `numeric(p, s)` of up to 38 digits is `Decimal128`, with
//! [`DECIMAL_NAN`]. Any other is [`NUMERIC`], in the bytes of `storage`. Columns and plans of
//! earlier releases have [`LEGACY_NUMERIC`]. [`NumericReader`] reads all of them, and integers.

mod arithmetic;
mod column;
mod storage;
mod sum;
#[cfg(test)]
mod tests;
mod text;
mod transcendental;

pub use column::{NumericReader, approximate, cast, collect, compacted};
pub use storage::{NumericBuilder, canonical};
pub use sum::NumericSum;

use crate::{Error, Result, SqlState};
use arrow::datatypes::DataType;
use num_bigint::{BigInt, Sign};
use std::cmp::Ordering;

/// The Arrow type of numbers with a scale per value. Nothing else is kept in it.
pub const NUMERIC: DataType = DataType::BinaryView;
/// `numeric` up to release cabf067: 38 digits on each side of the point, read without trailing
/// zeros.
pub const LEGACY_NUMERIC: DataType = DataType::Decimal256(76, 38);
/// NaN in a `Decimal128`. It sorts above all numbers and equals itself, as in PostgreSQL.
pub const DECIMAL_NAN: i128 = i128::MAX;

/// PostgreSQL's limit of digits before the point.
pub const MAX_INTEGER_DIGITS: i64 = 131_072;
/// PostgreSQL's limit of digits after the point.
pub const MAX_SCALE: i64 = 16_383;
/// The largest declared precision, and the largest scale of an inexact result.
pub const MAX_PRECISION: i64 = 1000;
/// An inexact result has at least this many significant digits.
const SIGNIFICANT_DIGITS: i64 = 16;

/// All powers of ten that fit 128 bits.
pub static POWERS_OF_TEN: [i128; 39] = {
    let mut powers = [1; 39];
    let mut at = 1;
    while at < powers.len() {
        powers[at] = powers[at - 1] * 10;
        at += 1;
    }
    powers
};

/// Arrow's `is_numeric` and `is_decimal`, with [`NUMERIC`].
pub trait NumberType {
    /// An integer, a float or a `numeric`.
    fn is_number(&self) -> bool;
    /// A `numeric` in any storage.
    fn is_sql_numeric(&self) -> bool;
    /// An integer or a `numeric`.
    fn is_exact_number(&self) -> bool;
}

impl NumberType for DataType {
    fn is_number(&self) -> bool {
        self.is_numeric() || *self == NUMERIC
    }

    fn is_sql_numeric(&self) -> bool {
        self.is_decimal() || *self == NUMERIC
    }

    fn is_exact_number(&self) -> bool {
        self.is_integer() || self.is_sql_numeric()
    }
}

/// A number is its coefficient divided by ten to the power of its scale. `==` tells `1.0` from
/// `1.00`; [`Numeric::compare`] does not.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Numeric {
    /// The coefficient is not `i128::MIN`.
    Small(i128, u32),
    /// Only if the coefficient does not fit `Small`.
    Big(Box<BigInt>, u32),
    NegativeInfinity,
    Infinity,
    NaN,
}

/// Where the digits beyond a scale take a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Rounding {
    HalfAwayFromZero,
    TowardZero,
    Ceiling,
    Floor,
}

/// The error for a value beyond the limits of the type.
pub fn overflow() -> Error {
    Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "value overflows numeric format")
}

/// The error for a value beyond a declared precision.
pub fn field_overflow(precision: u16, scale: i16, is_infinite: bool) -> Error {
    let rule = match i32::from(precision) - i32::from(scale) {
        _ if is_infinite => "cannot hold an infinite value".to_owned(),
        0 => "must round to an absolute value less than 1".to_owned(),
        digits => format!("must round to an absolute value less than 10^{digits}"),
    };
    Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "numeric field overflow")
        .with_detail(format!("A field with precision {precision}, scale {scale} {rule}."))
}

fn power_of_ten(exponent: i64) -> BigInt {
    POWERS_OF_TEN
        .get(exponent as usize)
        .map_or_else(|| BigInt::from(10).pow(exponent as u32), |power| BigInt::from(*power))
}

fn digit_count(value: &BigInt) -> i64 {
    let fewest = (value.bits() as f64 * std::f64::consts::LOG10_2) as i64;
    fewest + i64::from(value.magnitude() >= power_of_ten(fewest).magnitude())
}

impl From<i64> for Numeric {
    fn from(value: i64) -> Self {
        Numeric::Small(value.into(), 0)
    }
}

impl Default for Numeric {
    fn default() -> Self {
        Numeric::ZERO
    }
}

impl Numeric {
    pub const ZERO: Numeric = Numeric::Small(0, 0);
    pub const ONE: Numeric = Numeric::Small(1, 0);

    /// A negative scale appends zeros. The limits are not checked.
    fn new(coefficient: BigInt, scale: i64) -> Numeric {
        let coefficient = if scale < 0 { coefficient * power_of_ten(-scale) } else { coefficient };
        match i128::try_from(&coefficient) {
            Ok(small) if small != i128::MIN => Numeric::Small(small, scale.max(0) as u32),
            _ => Numeric::Big(Box::new(coefficient), scale.max(0) as u32),
        }
    }

    /// Checks the result of [`Numeric::plus`].
    pub fn within_limits(self) -> Result<Numeric> {
        let is_long = matches!(&self, Numeric::Big(coefficient, _) if coefficient.bits() as i64 > 3 * MAX_INTEGER_DIGITS);
        if is_long && self.exponent() > MAX_INTEGER_DIGITS { Err(overflow()) } else { Ok(self) }
    }

    /// A value of a `Decimal128`. Plans of earlier releases can negate NaN.
    #[inline]
    pub fn from_decimal(value: i128, scale: i8) -> Numeric {
        match scale {
            _ if value.unsigned_abs() >= DECIMAL_NAN as u128 => Numeric::NaN,
            0.. => Numeric::Small(value, scale as u32),
            _ => Numeric::new(value.into(), scale.into()),
        }
    }

    /// From a big-endian two's complement coefficient.
    pub fn from_unscaled(bytes: &[u8], scale: i64) -> Result<Numeric> {
        if !(-MAX_INTEGER_DIGITS..=MAX_SCALE).contains(&scale)
            || bytes.len() as i64 > MAX_INTEGER_DIGITS
        {
            return Err(overflow());
        }
        Numeric::new(BigInt::from_signed_bytes_be(bytes), scale).within_limits()
    }

    /// The coefficient in minimal big-endian two's complement; `None` unless it is finite.
    pub fn unscaled(&self) -> Option<Vec<u8>> {
        self.is_finite().then(|| self.coefficient().to_signed_bytes_be())
    }

    pub fn is_finite(&self) -> bool {
        matches!(self, Numeric::Small(..) | Numeric::Big(..))
    }

    pub fn is_nan(&self) -> bool {
        matches!(self, Numeric::NaN)
    }

    pub fn is_zero(&self) -> bool {
        matches!(self, Numeric::Small(0, _))
    }

    /// -1, 0 or 1. That of NaN is 1.
    pub fn signum(&self) -> i64 {
        match self {
            Numeric::Small(coefficient, _) => coefficient.signum() as i64,
            Numeric::Big(coefficient, _) if coefficient.sign() == Sign::Minus => -1,
            Numeric::NegativeInfinity => -1,
            Numeric::Big(..) | Numeric::Infinity | Numeric::NaN => 1,
        }
    }

    /// Digits after the point; 0 unless it is finite.
    #[inline]
    pub fn scale(&self) -> i64 {
        if let Numeric::Small(_, scale) | Numeric::Big(_, scale) = self {
            i64::from(*scale)
        } else {
            0
        }
    }

    fn coefficient(&self) -> BigInt {
        match self {
            Numeric::Small(coefficient, _) => (*coefficient).into(),
            Numeric::Big(coefficient, _) => BigInt::clone(coefficient),
            _ => BigInt::ZERO,
        }
    }

    /// The coefficient at a scale that is not below its own.
    fn coefficient_at(&self, scale: i64) -> BigInt {
        self.coefficient() * power_of_ten(scale - self.scale())
    }

    /// The smallest power of ten above the magnitude, if that is not zero: 3 for 123.4, -1 for
    /// 0.05.
    pub fn exponent(&self) -> i64 {
        match self {
            Numeric::Small(coefficient, _) if *coefficient != 0 => {
                i64::from(coefficient.unsigned_abs().ilog10()) + 1 - self.scale()
            }
            Numeric::Big(coefficient, _) => digit_count(coefficient) - self.scale(),
            _ => 0,
        }
    }

    /// Without trailing zeros after the point.
    pub fn trimmed(&self) -> Numeric {
        match self {
            Numeric::Small(0, _) => Numeric::ZERO,
            &Numeric::Small(mut coefficient, mut scale) => {
                while scale > 0 && coefficient % 10 == 0 {
                    (coefficient, scale) = (coefficient / 10, scale - 1);
                }
                Numeric::Small(coefficient, scale)
            }
            Numeric::Big(coefficient, _) => {
                let zeros = coefficient
                    .magnitude()
                    .to_radix_le(10)
                    .iter()
                    .take_while(|digit| **digit == 0)
                    .count() as i64;
                self.rescaled((self.scale() - zeros).max(0), Rounding::TowardZero)
            }
            special => special.clone(),
        }
    }

    /// The SQL order, in which NaN is the greatest value.
    pub fn compare(&self, other: &Numeric) -> Ordering {
        let rank = |value: &Numeric| {
            if value.is_finite() { 0 } else { value.signum() + i64::from(value.is_nan()) }
        };
        if self.is_finite() && other.is_finite() {
            self.plus(&other.negated()).signum().cmp(&0)
        } else {
            rank(self).cmp(&rank(other))
        }
    }

    /// The value in a `numeric(precision, scale)`.
    pub fn fit(&self, precision: u16, scale: i16) -> Result<Numeric> {
        let rounded = self.rescaled(scale.into(), Rounding::HalfAwayFromZero);
        let fits =
            rounded.is_finite() && rounded.exponent() <= i64::from(precision) - i64::from(scale);
        if fits || rounded.is_zero() || rounded.is_nan() {
            Ok(rounded)
        } else {
            Err(field_overflow(precision, scale, !self.is_finite()))
        }
    }

    /// The value in a `Decimal128`.
    #[inline]
    pub fn to_decimal(&self, precision: u8, scale: i8) -> Result<i128> {
        match self.rescaled(scale.into(), Rounding::HalfAwayFromZero) {
            Numeric::Small(coefficient, _)
                if scale >= 0 && coefficient.abs() < POWERS_OF_TEN[usize::from(precision)] =>
            {
                Ok(coefficient)
            }
            Numeric::NaN => Ok(DECIMAL_NAN),
            other => Err(field_overflow(precision.into(), scale.into(), !other.is_finite())),
        }
    }

    /// The nearest integer. `name` is that of its SQL type.
    pub fn to_integer<T: TryFrom<i128>>(&self, name: &str) -> Result<T> {
        let out_of_range =
            || Error::user(SqlState::NUMERIC_OUT_OF_RANGE, format!("{name} out of range"));
        match self.rescaled(0, Rounding::HalfAwayFromZero) {
            Numeric::Small(value, _) => T::try_from(value).map_err(|_| out_of_range()),
            Numeric::Big(..) => Err(out_of_range()),
            Numeric::NaN => Err(Error::unsupported(format!("cannot convert NaN to {name}"))),
            _ => Err(Error::unsupported(format!("cannot convert infinity to {name}"))),
        }
    }

    /// The nearest double, which is infinite or zero beyond its range.
    pub fn to_double(&self) -> f64 {
        match *self {
            // Both operands are exact, so the quotient is correctly rounded.
            Numeric::Small(coefficient, scale @ ..=18)
                if coefficient.unsigned_abs() < 1 << f64::MANTISSA_DIGITS =>
            {
                coefficient as i64 as f64 / POWERS_OF_TEN[scale as usize] as i64 as f64
            }
            _ => self.to_string().parse().unwrap_or(f64::NAN),
        }
    }
}
