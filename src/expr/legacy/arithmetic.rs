//! Arithmetic of NUMERIC without precision: values with 38 digits before and 38 after the point, in
//! 256 bits.
//!
//! Results are exact where 38 digits after the point suffice, else rounded half away from zero. A
//! quotient has as many digits as Postgres gives it: at least 16 significant ones. What does not
//! fit before the point is an error.

use crate::operators::Arithmetic;
use arrow::datatypes::i256;
use arrow::error::ArrowError;
use std::cmp::Ordering;

/// Digits after the point.
pub const SCALE: u32 = 38;

pub(crate) fn overflow() -> ArrowError {
    ArrowError::ArithmeticOverflow("numeric".into())
}

pub(crate) fn pow10(n: u32) -> i256 {
    i256::from_i128(10).wrapping_pow(n)
}

/// The value if it has at most 76 digits.
pub fn checked(value: i256) -> Result<i256, ArrowError> {
    if value.wrapping_abs() < pow10(76) && value != i256::MIN { Ok(value) } else { Err(overflow()) }
}

/// Strips trailing zeros. Returns the value and its remaining scale.
pub(crate) fn trimmed(mut value: i256) -> (i256, u32) {
    if value == i256::ZERO {
        return (value, 0);
    }
    let mut scale = SCALE;
    for step in [32, 16, 8, 4, 2, 1] {
        while scale >= step && value.wrapping_rem(pow10(step)) == i256::ZERO {
            value = value.wrapping_div(pow10(step));
            scale -= step;
        }
    }
    (value, scale)
}

/// `value / divisor`, rounded half away from zero.
pub(crate) fn divide_rounded(value: i256, divisor: i256) -> i256 {
    let (quotient, rest) = (value.wrapping_div(divisor), value.wrapping_rem(divisor));
    let (rest, half) = (rest.wrapping_abs(), divisor.wrapping_abs());
    // Doubling the remainder could overflow for a very large divisor.
    if rest < half.wrapping_sub(rest) {
        return quotient;
    }
    let negative = (value < i256::ZERO) != (divisor < i256::ZERO);
    if negative { quotient.wrapping_sub(i256::ONE) } else { quotient.wrapping_add(i256::ONE) }
}

/// A value with `scale` digits after the point (any number) as NUMERIC.
fn from_scaled(value: i256, scale: u32) -> Result<i256, ArrowError> {
    match scale.cmp(&SCALE) {
        Ordering::Equal => checked(value),
        Ordering::Greater if scale - SCALE > 76 => Ok(i256::ZERO),
        Ordering::Greater => checked(divide_rounded(value, pow10(scale - SCALE))),
        Ordering::Less => {
            value.checked_mul(pow10(SCALE - scale)).ok_or_else(overflow).and_then(checked)
        }
    }
}

/// Converts an integer.
pub fn whole(value: i64) -> Result<i256, ArrowError> {
    i256::from_i128(i128::from(value))
        .checked_mul(pow10(SCALE))
        .ok_or_else(overflow)
        .and_then(checked)
}

/// `a - b`.
pub fn subtract(a: i256, b: i256) -> Result<i256, ArrowError> {
    a.checked_sub(b).ok_or_else(overflow).and_then(checked)
}

/// `a * b`.
pub fn multiply(a: i256, b: i256) -> Result<i256, ArrowError> {
    let ((mut a, mut sa), (mut b, mut sb)) = (trimmed(a), trimmed(b));
    loop {
        if let Some(product) = a.checked_mul(b) {
            return from_scaled(product, sa + sb);
        }
        // The product exceeds 256 bits: first drop digits beyond the result's scale.
        if sa + sb <= SCALE {
            return Err(overflow());
        }
        let longer = if a.wrapping_abs() > b.wrapping_abs() && sa > 0 || sb == 0 {
            (&mut a, &mut sa)
        } else {
            (&mut b, &mut sb)
        };
        *longer.0 = divide_rounded(*longer.0, pow10(1));
        *longer.1 -= 1;
    }
}

/// The weight and value of the first base-10000 digit, from which PostgreSQL derives a quotient's
/// scale.
pub(crate) fn first_group(value: i256, scale: u32) -> (i32, i32) {
    let digits = value.wrapping_abs().to_string();
    let before = digits.len() as i32 - scale as i32;
    // Groups are aligned at the point.
    let weight = (before - 1).div_euclid(4);
    let length = (before - weight * 4) as usize;
    let mut group: i32 = digits[..length.min(digits.len())].parse().unwrap_or(0);
    for _ in digits.len()..length {
        group *= 10;
    }
    (weight, group)
}

/// Digits after the point that Postgres gives a quotient (`select_div_scale`).
fn quotient_scale(a: (i256, u32), b: (i256, u32)) -> u32 {
    if a.0 == i256::ZERO {
        return a.1.max(b.1).max(16);
    }
    let ((aw, ag), (bw, bg)) = (first_group(a.0, a.1), first_group(b.0, b.1));
    let weight = aw - bw - i32::from(ag <= bg);
    let scale = (16 - weight * 4).max(0) as u32;
    scale.max(a.1).max(b.1).min(SCALE)
}

/// `a / b`.
pub fn divide(a: i256, b: i256) -> Result<i256, ArrowError> {
    if b == i256::ZERO {
        return Err(ArrowError::DivideByZero);
    }
    let (a, b) = (trimmed(a), trimmed(b));
    let scale = quotient_scale(a, b);
    // a.0 / b.0 * 10^shift has `scale` digits after the point.
    let shift = scale as i32 - a.1 as i32 + b.1 as i32;
    let quotient = if shift < 0 {
        divide_rounded(a.0, b.0.checked_mul(pow10(shift.unsigned_abs())).ok_or_else(overflow)?)
    } else {
        match a.0.checked_mul(pow10(shift as u32)).filter(|_| shift <= 76) {
            Some(scaled) => divide_rounded(scaled, b.0),
            None => long_division(a.0, b.0, shift as u32)?,
        }
    };
    from_scaled(quotient, scale)
}

/// The integer square root of a positive value.
pub(crate) fn whole_root(value: i256) -> i256 {
    let two = i256::from_i128(2);
    // Start above the root, where Newton's method decreases monotonically.
    let bits = 256 - value.leading_zeros();
    let mut root = i256::ONE << (bits / 2 + 1) as u8;
    loop {
        let next = root.wrapping_add(value.wrapping_div(root)).wrapping_div(two);
        if next >= root {
            return root;
        }
        root = next;
    }
}

/// The square root of the positive quotient `a / b`, with as many digits as the quotient.
pub fn root(a: i256, b: i256) -> Result<i256, ArrowError> {
    let digits = quotient_scale(trimmed(a), trimmed(b));
    let quotient = divide(a, b)?;
    if quotient <= i256::ZERO {
        return Ok(i256::ZERO);
    }
    // Scale up as far as possible: each digit of the root needs two of the value.
    let mut more = 0;
    let mut value = quotient;
    while more < SCALE
        && let Some(longer) = value.checked_mul(pow10(2))
    {
        (value, more) = (longer, more + 2);
    }
    let scale = (SCALE + more) / 2;
    let root = whole_root(value);
    from_scaled(
        if scale > digits { divide_rounded(root, pow10(scale - digits)) } else { root },
        scale.min(digits),
    )
}

/// [`divide`] for integers such as sums and counts. Avoids 256-bit arithmetic unless the divisor is
/// very large.
pub fn divide_whole(a: i128, b: i128) -> Result<i256, ArrowError> {
    if b == 0 {
        return Err(ArrowError::DivideByZero);
    }
    let (dividend, divisor) = (a.unsigned_abs(), b.unsigned_abs());
    // Digits per step, chosen so that the scaled remainder cannot overflow.
    const STEP: u32 = 18;
    if dividend == 0 || divisor > 100_000_000_000_000_000_000 {
        let wide = |v: i128| i256::from_i128(v).checked_mul(pow10(SCALE)).ok_or_else(overflow);
        return divide(wide(a)?, wide(b)?);
    }
    let (whole, mut rest) = (dividend / divisor, dividend % divisor);
    let mut fraction = 0;
    if rest > 0 {
        let first_group = |v: u128| (v.ilog10() / 4, v / 10u128.pow(v.ilog10() / 4 * 4));
        let ((aw, ag), (bw, bg)) = (first_group(dividend), first_group(divisor));
        let weight = aw as i32 - bw as i32 - i32::from(ag <= bg);
        let scale = ((16 - weight * 4).max(0) as u32).min(SCALE);
        let mut left = scale;
        while left > 0 {
            let step = 10u128.pow(left.min(STEP));
            rest *= step;
            fraction = fraction * step + rest / divisor;
            rest %= divisor;
            left -= left.min(STEP);
        }
        fraction += u128::from(rest >= divisor - rest);
        fraction *= 10u128.pow(SCALE - scale);
    }
    let whole = i256::from_parts(whole, 0).checked_mul(pow10(SCALE)).ok_or_else(overflow)?;
    let quotient = checked(whole.wrapping_add(i256::from_parts(fraction, 0)))?;
    Ok(if (a < 0) == (b < 0) { quotient } else { quotient.wrapping_neg() })
}

/// `a * 10^shift / b`, digit by digit.
fn long_division(a: i256, b: i256, shift: u32) -> Result<i256, ArrowError> {
    let negative = (a < i256::ZERO) != (b < i256::ZERO);
    let (a, b) = (a.wrapping_abs(), b.wrapping_abs());
    let (mut quotient, mut rest) = (a.wrapping_div(b), a.wrapping_rem(b));
    let ten = i256::from_i128(10);
    for _ in 0..shift {
        rest = rest.checked_mul(ten).ok_or_else(overflow)?;
        quotient = quotient
            .checked_mul(ten)
            .and_then(|q| q.checked_add(rest.wrapping_div(b)))
            .ok_or_else(overflow)?;
        rest = rest.wrapping_rem(b);
    }
    if rest >= b.wrapping_sub(rest) {
        quotient = quotient.wrapping_add(i256::ONE);
    }
    Ok(if negative { quotient.wrapping_neg() } else { quotient })
}

/// `a % b`, with the sign of `a`.
pub fn modulo(a: i256, b: i256) -> Result<i256, ArrowError> {
    if b == i256::ZERO { Err(ArrowError::DivideByZero) } else { Ok(a.wrapping_rem(b)) }
}

/// `a ^ b`: whole exponents exactly by squaring, others by way of doubles.
pub fn power(a: i256, b: i256) -> Result<i256, ArrowError> {
    let one = pow10(SCALE);
    let (exponent, scale) = trimmed(b);
    if scale == 0
        && let Some(exponent) = exponent.to_i128().and_then(|e| i32::try_from(e).ok())
    {
        let (mut result, mut base, mut left) = (one, a, exponent.unsigned_abs());
        while left > 0 {
            if left & 1 == 1 {
                result = multiply(result, base)?;
            }
            left >>= 1;
            if left > 0 {
                base = multiply(base, base)?;
            }
        }
        let result = if exponent < 0 { wide_quotient(one, result) } else { result };
        return Ok(rounded(result, trimmed(a).1.max(16)));
    }
    // The result's magnitude determines its scale.
    let before = to_double(a).ln() * to_double(b) / std::f64::consts::LN_10;
    if before >= 38.0 {
        return Err(overflow());
    }
    let result = super::functions::exp(multiply(super::functions::ln(a)?, b)?)?;
    Ok(rounded(result, power_digits(before, a).max(trimmed(b).1)))
}

/// Digits after the point of a power, from its decimal logarithm and the base.
fn power_digits(logarithm: f64, base: i256) -> u32 {
    let wanted = (16 - logarithm.clamp(-40.0, 40.0) as i32).max(0) as u32;
    wanted.max(trimmed(base).1).min(SCALE)
}

/// `a / b` at full precision.
pub(crate) fn wide_quotient(a: i256, b: i256) -> i256 {
    if b == i256::ZERO {
        return i256::ZERO;
    }
    let (mut result, mut rest) = (a.wrapping_div(b), a.wrapping_rem(b));
    let ten = i256::from_i128(10);
    for _ in 0..SCALE {
        rest = rest.wrapping_mul(ten);
        result = result.wrapping_mul(ten).wrapping_add(rest.wrapping_div(b));
        rest = rest.wrapping_rem(b);
    }
    result
}

/// Rounds to `digits` fractional digits.
pub(crate) fn rounded(value: i256, digits: u32) -> i256 {
    let unit = pow10(SCALE - digits.min(SCALE));
    divide_rounded(value, unit).wrapping_mul(unit)
}

/// The nearest double.
pub fn to_double(value: i256) -> f64 {
    let (value, scale) = trimmed(value);
    format!("{value}e-{scale}").parse().unwrap_or(f64::NAN)
}

pub fn apply(op: Arithmetic, a: i256, b: i256) -> Result<i256, ArrowError> {
    match op {
        Arithmetic::Add => a.checked_add(b).ok_or_else(overflow).and_then(checked),
        Arithmetic::Subtract => a.checked_sub(b).ok_or_else(overflow).and_then(checked),
        Arithmetic::Multiply => multiply(a, b),
        Arithmetic::Divide => divide(a, b),
        Arithmetic::Modulo => modulo(a, b),
        Arithmetic::Power => power(a, b),
    }
}

/// The variance of `count` values with `freedom` degrees of freedom, or its root.
pub fn variance(
    count: i64,
    freedom: i64,
    sum: i256,
    squares: i256,
    is_root: bool,
) -> Result<i256, ArrowError> {
    let spread = subtract(multiply(whole(count)?, squares)?, multiply(sum, sum)?)?;
    let divisor = multiply(whole(count)?, whole(freedom)?)?;
    match is_root {
        _ if spread <= i256::ZERO => Ok(i256::ZERO),
        true => root(spread, divisor),
        false => divide(spread, divisor),
    }
}

#[cfg(test)]
fn parse(text: &str) -> Option<i256> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let value = i256::from_string(&format!("{whole}{fraction}"))?;
    from_scaled(value, fraction.len() as u32).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn n(text: &str) -> i256 {
        parse(text).unwrap()
    }

    fn show(value: i256) -> String {
        let (value, scale) = trimmed(value);
        let digits =
            format!("{:0>width$}", value.wrapping_abs().to_string(), width = scale as usize + 1);
        let (whole, fraction) = digits.split_at(digits.len() - scale as usize);
        let sign = if value < i256::ZERO { "-" } else { "" };
        if fraction.is_empty() {
            format!("{sign}{whole}")
        } else {
            format!("{sign}{whole}.{fraction}")
        }
    }

    #[test]
    fn whole_numbers_are_divided_alike() {
        let mut state = 7u64;
        let mut next = |bits: u32| {
            state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            let value = i128::from(state as i64) * i128::from((state >> 33) as i32);
            value >> (127 - bits)
        };
        for bits in 1..100 {
            for other in 1..90 {
                let (a, b) = (next(bits), next(other));
                if b == 0 {
                    continue;
                }
                let wide = |v: i128| i256::from_i128(v).wrapping_mul(pow10(SCALE));
                assert_eq!(
                    divide_whole(a, b).unwrap(),
                    divide(wide(a), wide(b)).unwrap(),
                    "{a} / {b}"
                );
            }
        }
    }

    #[test]
    fn quotients_have_the_digits_of_postgres() {
        for (a, b, expected) in [
            ("1", "3.0", "0.33333333333333333333"),
            ("10", "3", "3.3333333333333333"),
            ("100", "7", "14.2857142857142857"),
            ("2", "3000", "0.00066666666666666667"),
            ("-1", "3", "-0.33333333333333333333"),
            ("12345678901234567890", "7", "1763668414462081127"),
            ("1", "4", "0.25"),
            ("0", "7", "0"),
            (
                "99999999999999999999999999999999999999",
                "3",
                "33333333333333333333333333333333333333",
            ),
            ("0.00000000000000000001", "3", "0.00000000000000000000333333333333333333"),
        ] {
            assert_eq!(show(divide(n(a), n(b)).unwrap()), expected, "{a} / {b}");
        }
        assert!(matches!(divide(n("1"), n("0")), Err(ArrowError::DivideByZero)));
    }

    #[test]
    fn roots_have_the_digits_of_their_squares() {
        for (a, b, expected) in [
            ("6", "18", "0.57735026918962576451"),
            ("4", "1", "2"),
            ("31.5", "5", "2.5099800796022266"),
            ("3400000000", "3", "33665.01646121"),
            ("0", "3", "0"),
        ] {
            assert_eq!(show(root(n(a), n(b)).unwrap()), expected, "sqrt({a} / {b})");
        }
    }

    #[test]
    fn products_are_exact_as_long_as_they_can_be() {
        for (a, b, expected) in [
            ("1.5", "-2.25", "-3.375"),
            ("12345678901234567890.5", "2", "24691357802469135781"),
            (
                "0.00000000000000000001",
                "0.000000000000000001",
                "0.00000000000000000000000000000000000001",
            ),
            (
                "0.33333333333333333333333333333333333333",
                "0.33333333333333333333333333333333333333",
                "0.11111111111111111111111111111111111111",
            ),
        ] {
            assert_eq!(show(multiply(n(a), n(b)).unwrap()), expected, "{a} * {b}");
        }
        assert!(
            multiply(n("1e0".trim_end_matches("e0")), n("99999999999999999999999999999999999999"))
                .is_ok()
        );
        assert!(multiply(n("10"), n("99999999999999999999999999999999999999")).is_err());
        assert_eq!(show(power(n("1.1"), n("3")).unwrap()), "1.331");
        assert_eq!(show(power(n("2"), n("-2")).unwrap()), "0.25");
        assert_eq!(show(modulo(n("-7.5"), n("2")).unwrap()), "-1.5");
        assert_eq!(to_double(n("0.1")), 0.1);
    }
}
