//! NUMERIC functions. As in PostgreSQL, roots, exponentials and logarithms have 16 significant
//! digits, or the scale of their arguments.

use super::arithmetic::{
    SCALE, checked, divide, divide_rounded, first_group, multiply, overflow, pow10, power, rounded,
    to_double, trimmed, whole_root, wide_quotient,
};
use crate::functions::Overload;
use crate::functions::kernel::{Int8, LegacyNumeric as Numeric, Text, functions};
use arrow::datatypes::i256;
use arrow::error::ArrowError;
use eddyline_types::value_parse::parse_decimal256;
use eddyline_types::{Error, Result, SqlState};

fn numeric_error(error: ArrowError) -> Error {
    match error {
        ArrowError::ArithmeticOverflow(_) => {
            Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "value overflows numeric format")
        }
        other => crate::errors::from_arrow(other),
    }
}

fn one() -> i256 {
    pow10(SCALE)
}

/// e to a power, nearly to the last digit that NUMERIC has.
pub(crate) fn exp(value: i256) -> Result<i256, ArrowError> {
    let estimate = to_double(value);
    if estimate > 87.5 {
        return Err(overflow());
    }
    if estimate < -88.0 {
        return Ok(i256::ZERO);
    }
    // The series is short for small numbers: e^x = (e^(x / 2^n))^(2^n).
    let halvings = 8 + (estimate.abs().max(1.0).log2().ceil() as u32);
    let small = divide_rounded(value, i256::from_i128(1 << halvings));
    let (mut term, mut sum) = (one(), one());
    for n in 1..40 {
        term = divide_rounded(multiply(term, small)?, i256::from_i128(n));
        if term == i256::ZERO {
            break;
        }
        sum = sum.wrapping_add(term);
    }
    (0..halvings).try_fold(sum, |sum, _| multiply(sum, sum))
}

/// The natural logarithm of a positive number, by Newton's method from a floating-point estimate.
pub(crate) fn ln(value: i256) -> Result<i256, ArrowError> {
    let guess = to_double(value).ln();
    let mut result = i256::from_i128((guess * 1e18) as i128).wrapping_mul(pow10(SCALE - 18));
    for _ in 0..3 {
        let power = exp(result)?;
        let step = divide(
            value.wrapping_sub(power).wrapping_mul(i256::from_i128(2)),
            value.wrapping_add(power),
        )?;
        result = result.wrapping_add(step);
        if step.wrapping_abs() < i256::from_i128(100) {
            break;
        }
    }
    Ok(result)
}

/// The decimal weight of a value's logarithm.
fn logarithm_weight(value: i256) -> i32 {
    let difference = value.wrapping_sub(one());
    let tenth = pow10(SCALE - 1);
    if difference.wrapping_abs() <= tenth {
        if difference == i256::ZERO {
            return 0;
        }
        let (difference, scale) = trimmed(difference);
        let (weight, group) = first_group(difference, scale);
        return weight * 4 + f64::from(group).log10() as i32;
    }
    to_double(value).ln().abs().log10() as i32
}

fn digits(wanted: i32, of: &[i256]) -> u32 {
    of.iter().map(|v| trimmed(*v).1).fold(wanted.max(0) as u32, u32::max).min(SCALE)
}

fn positive(value: i256) -> Result<i256> {
    crate::functions::logarithm(to_double(value)).map(|_| value)
}

fn sqrt(value: i256) -> Result<i256> {
    if value < i256::ZERO {
        return Err(Error::user(SqlState("2201F"), "cannot take square root of a negative number"));
    }
    if value == i256::ZERO {
        return Ok(value);
    }
    let (short, scale) = trimmed(value);
    let weight = (first_group(short, scale).0 + 1) * 2 - 1;
    let wanted = digits(16 - weight, &[value]);
    // Two digits of the value for each of the root, as far as there is room.
    let (mut wide, mut scale) = (short, scale);
    if scale % 2 == 1 {
        (wide, scale) = (wide.wrapping_mul(i256::from_i128(10)), scale + 1);
    }
    while scale / 2 < SCALE
        && let Some(wider) = wide.checked_mul(i256::from_i128(100))
    {
        (wide, scale) = (wider, scale + 2);
    }
    Ok(rounded(whole_root(wide).wrapping_mul(pow10(SCALE - (scale / 2).min(SCALE))), wanted))
}

fn natural(value: i256) -> Result<i256> {
    let value = positive(value)?;
    Ok(rounded(ln(value).map_err(numeric_error)?, digits(16 - logarithm_weight(value), &[value])))
}

fn log(base: i256, value: i256) -> Result<i256> {
    let (base, value) = (positive(base)?, positive(value)?);
    let wanted = digits(16 - logarithm_weight(value) + logarithm_weight(base), &[base, value]);
    let (above, below) = (ln(value).map_err(numeric_error)?, ln(base).map_err(numeric_error)?);
    if below == i256::ZERO {
        return Err(Error::user(SqlState::DIVISION_BY_ZERO, "division by zero"));
    }
    // An ordinary quotient has only 16 significant digits, so divide at full precision.
    let quotient = wide_quotient(above, below);
    Ok(rounded(quotient, wanted))
}

fn raised(base: i256, exponent: i256) -> Result<i256> {
    if base == i256::ZERO && exponent < i256::ZERO {
        return Err(Error::user(SqlState("2201F"), "zero raised to a negative power is undefined"));
    }
    if base < i256::ZERO && trimmed(exponent).1 > 0 {
        return Err(Error::user(
            SqlState("2201F"),
            "a negative number raised to a non-integer power yields a complex result",
        ));
    }
    if base == i256::ZERO && exponent > i256::ZERO {
        return Ok(base);
    }
    power(base, exponent).map_err(numeric_error)
}

fn whole_quotient(a: i256, b: i256) -> Result<i256> {
    if b == i256::ZERO {
        return Err(Error::user(SqlState::DIVISION_BY_ZERO, "division by zero"));
    }
    a.wrapping_div(b)
        .checked_mul(one())
        .and_then(|v| checked(v).ok())
        .ok_or_else(|| numeric_error(overflow()))
}

fn gcd(a: i256, b: i256) -> i256 {
    let (mut a, mut b) = (a.wrapping_abs(), b.wrapping_abs());
    while b != i256::ZERO {
        (a, b) = (b, a.wrapping_rem(b));
    }
    a
}

fn factorial(of: i64) -> Result<i256> {
    if of < 0 {
        return Err(Error::user(
            SqlState::NUMERIC_OUT_OF_RANGE,
            "factorial of a negative number is undefined",
        ));
    }
    if of > 33 {
        return Err(numeric_error(overflow()));
    }
    let value =
        (2..=i128::from(of)).fold(i256::ONE, |value, n| value.wrapping_mul(i256::from_i128(n)));
    value
        .checked_mul(one())
        .ok_or_else(|| numeric_error(overflow()))
        .and_then(|v| checked(v).map_err(numeric_error))
}

pub(crate) fn all() -> Vec<Overload> {
    functions! {
        "sign"(a: Numeric) -> Numeric {
            if a == i256::ZERO { a } else if a > i256::ZERO { one() } else { one().wrapping_neg() }
        }
        "sqrt"(a: Numeric) -> Numeric { sqrt(a) }
        "exp"(a: Numeric) -> Numeric {
            let before = (to_double(a) / std::f64::consts::LN_10).clamp(-60.0, 60.0) as i32;
            rounded(exp(a).map_err(numeric_error)?, digits(16 - before, &[a]))
        }
        "ln"(a: Numeric) -> Numeric { natural(a) }
        "log"(a: Numeric) -> Numeric { log(one().wrapping_mul(i256::from_i128(10)), a) }
        "log10"(a: Numeric) -> Numeric { log(one().wrapping_mul(i256::from_i128(10)), a) }
        "log"(base: Numeric, a: Numeric) -> Numeric { log(base, a) }
        "power"(a: Numeric, b: Numeric) -> Numeric { raised(a, b) }
        "pow"(a: Numeric, b: Numeric) -> Numeric { raised(a, b) }
        "div"(a: Numeric, b: Numeric) -> Numeric { whole_quotient(a, b) }
        "gcd"(a: Numeric, b: Numeric) -> Numeric { gcd(a, b) }
        "lcm"(a: Numeric, b: Numeric) -> Numeric {
            if a == i256::ZERO || b == i256::ZERO {
                return Ok(i256::ZERO);
            }
            let parts = a.wrapping_abs().wrapping_div(gcd(a, b));
            parts.checked_mul(b.wrapping_abs()).and_then(|v| checked(v).ok()).ok_or_else(|| numeric_error(overflow()))?
        }
        "factorial"(of: Int8) -> Numeric { factorial(of) }
        "trim_scale"(a: Numeric) -> Numeric { a }
        "to_number"(text: Text, pattern: Text) -> Numeric { parse_decimal256(&crate::functions::to_number(text, pattern)?.to_string(), 76, 38) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn n(text: &str) -> i256 {
        parse_decimal256(text, 76, 38).unwrap()
    }

    fn show(value: i256) -> String {
        let array = arrow::array::Decimal256Array::from(vec![value])
            .with_data_type(eddyline_types::numeric::LEGACY_NUMERIC);
        eddyline_types::value_text::TextColumn::new(&array).text(0)
    }

    #[test]
    fn results_have_the_digits_of_postgres() {
        assert_eq!(show(sqrt(n("2")).unwrap()), "1.414213562373095");
        assert_eq!(show(sqrt(n("1000000")).unwrap()), "1000");
        assert_eq!(show(rounded(exp(n("1")).unwrap(), 16)), "2.7182818284590452");
        assert_eq!(show(rounded(exp(n("-2.5")).unwrap(), 30)), "0.082084998623898795169528674467");
        assert_eq!(show(natural(n("2")).unwrap()), "0.6931471805599453");
        assert_eq!(show(log(n("10"), n("1000")).unwrap()), "3");
        assert_eq!(show(log(n("2"), n("64")).unwrap()), "6");
        assert_eq!(show(raised(n("2"), n("0.5")).unwrap()), "1.414213562373095");
        assert_eq!(show(factorial(20).unwrap()), "2432902008176640000");
        assert_eq!(show(gcd(n("330.3"), n("462"))), "0.3");
        assert!(natural(n("0")).is_err() && sqrt(n("-1")).is_err() && exp(n("90")).is_err());
    }
}
