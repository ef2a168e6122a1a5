//! Mathematical functions on floats and integers (Postgres' chapter 9.3).

use super::Overload;
use super::kernel::{Float4, Float8, Int2, Int4, Int8, functions};
use eddyline_types::{Error, Result, SqlState};
use std::f64::consts::PI;

fn out_of_range(what: &str) -> Error {
    Error::user(SqlState::NUMERIC_OUT_OF_RANGE, format!("{what} out of range"))
}

/// Checks a result for overflow, given the function's argument `from`.
fn finite(value: f64, from: f64) -> Result<f64> {
    if value.is_infinite() && from.is_finite() {
        return Err(Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "value out of range: overflow"));
    }
    Ok(eddyline_types::value_parse::canonical_float(value))
}

/// Its poles count as overflow.
fn gamma(of: f64) -> Result<f64> {
    let value = libm::tgamma(of);
    if value == 0.0 {
        return Err(Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "value out of range: underflow"));
    }
    if value.is_nan() && !of.is_nan() { finite(f64::INFINITY, 0.0) } else { finite(value, of) }
}

fn within(value: f64, is_within: bool) -> Result<()> {
    if is_within || value.is_nan() {
        Ok(())
    } else {
        Err(Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "input is out of range"))
    }
}

/// Rejects an infinite argument.
fn bounded(value: f64) -> Result<f64> {
    within(value, !value.is_infinite()).map(|()| value)
}

/// Rejects zero and negative arguments of a logarithm (2201E).
pub(crate) fn logarithm(value: f64) -> Result<f64> {
    match value {
        0.0 => Err(Error::user(SqlState("2201E"), "cannot take logarithm of zero")),
        v if v < 0.0 => {
            Err(Error::user(SqlState("2201E"), "cannot take logarithm of a negative number"))
        }
        v => Ok(v),
    }
}

fn power(base: f64, exponent: f64) -> Result<f64> {
    if base == 0.0 && exponent < 0.0 {
        return Err(Error::user(SqlState("2201F"), "zero raised to a negative power is undefined"));
    }
    if base < 0.0 && exponent.is_finite() && exponent.fract() != 0.0 {
        return Err(Error::user(
            SqlState("2201F"),
            "a negative number raised to a non-integer power yields a complex result",
        ));
    }
    let value = base.powf(exponent);
    if value == 0.0 && base.is_finite() && exponent.is_finite() && base != 0.0 {
        return Err(Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "value out of range: underflow"));
    }
    finite(value, if exponent.is_infinite() { exponent } else { base })
}

fn exp(value: f64) -> Result<f64> {
    let result = value.exp();
    if result == 0.0 && value.is_finite() {
        return Err(Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "value out of range: underflow"));
    }
    finite(result, value)
}

/// Sine and cosine of degrees, exact where they are known.
fn sine_of_degrees(value: f64) -> f64 {
    if value.is_nan() {
        return value;
    }
    let (value, sign) = (value % 360.0, 1.0);
    let (value, sign) = if value < 0.0 { (-value, -sign) } else { (value, sign) };
    let (value, sign) = if value > 180.0 { (360.0 - value, -sign) } else { (value, sign) };
    let value = if value > 90.0 { 180.0 - value } else { value };
    sign * first_quadrant_sine(value)
}

fn first_quadrant_sine(degrees: f64) -> f64 {
    let radians = |d: f64| d * (PI / 180.0);
    if degrees <= 30.0 {
        radians(degrees).sin() / radians(30.0).sin() / 2.0
    } else {
        first_quadrant_cosine(90.0 - degrees)
    }
}

fn first_quadrant_cosine(degrees: f64) -> f64 {
    let radians = |d: f64| d * (PI / 180.0);
    if degrees <= 60.0 {
        1.0 - (1.0 - radians(degrees).cos()) / (1.0 - radians(60.0).cos()) / 2.0
    } else {
        first_quadrant_sine(90.0 - degrees)
    }
}

fn cosine_of_degrees(value: f64) -> f64 {
    if value.is_nan() {
        return value;
    }
    let value = (value % 360.0).abs();
    let value = if value > 180.0 { 360.0 - value } else { value };
    if value > 90.0 { -first_quadrant_cosine(180.0 - value) } else { first_quadrant_cosine(value) }
}

fn tangent_of_degrees(value: f64) -> f64 {
    let tangent = sine_of_degrees(value) / cosine_of_degrees(value);
    let at_45 = sine_of_degrees(45.0) / cosine_of_degrees(45.0);
    tangent / at_45 + 0.0
}

fn arc_sine_degrees(value: f64) -> f64 {
    let positive = value.abs();
    let degrees = if positive <= 0.5 {
        positive.asin() / 0.5f64.asin() * 30.0
    } else {
        90.0 - positive.acos() / 0.5f64.acos() * 60.0
    };
    degrees.copysign(value) + 0.0
}

fn arc_cosine_degrees(value: f64) -> f64 {
    if value >= 0.0 {
        if value <= 0.5 {
            90.0 - value.asin() / 0.5f64.asin() * 30.0
        } else {
            value.acos() / 0.5f64.acos() * 60.0
        }
    } else {
        90.0 + arc_sine_degrees(-value)
    }
}

fn arc_tangent_degrees(value: f64) -> f64 {
    value.atan() / 1.0f64.atan() * 45.0
}

/// The greatest common divisor. It is unsigned because that of `i64::MIN` may not fit in `i64`.
fn gcd(a: i64, b: i64) -> u64 {
    let (mut a, mut b) = (a.unsigned_abs(), b.unsigned_abs());
    while b != 0 {
        (a, b) = (b, a % b);
    }
    a
}

fn lcm(a: i64, b: i64) -> Option<u64> {
    if a == 0 || b == 0 {
        Some(0)
    } else {
        (a.unsigned_abs() / gcd(a, b)).checked_mul(b.unsigned_abs())
    }
}

fn width_bucket(value: f64, low: f64, high: f64, count: i32) -> Result<i32> {
    let wrong = |what: &str| Error::user(SqlState("2201G"), what);
    if count <= 0 {
        return Err(wrong("count must be greater than zero"));
    }
    if value.is_nan() || low.is_nan() || high.is_nan() {
        return Err(wrong("operand, lower bound, and upper bound cannot be NaN"));
    }
    if low.is_infinite() || high.is_infinite() {
        return Err(wrong("lower and upper bounds must be finite"));
    }
    if low == high {
        return Err(wrong("lower bound cannot equal upper bound"));
    }
    let above = || count.checked_add(1).ok_or_else(|| out_of_range("integer"));
    let place = |from: f64, span: f64| {
        ((value - from).abs() / span.abs() * f64::from(count)).min(f64::from(count - 1)) as i32 + 1
    };
    Ok(match low < high {
        true if value < low => 0,
        true if value >= high => above()?,
        false if value > low => 0,
        false if value <= high => above()?,
        _ => place(low, high - low),
    })
}

/// Above this, the standard library's `asinh` and `acosh` may overflow inside, and both equal
/// `ln(2x)`.
const HUGE: f64 = 1e150;

fn log_of_double(value: f64) -> f64 {
    value.ln() + std::f64::consts::LN_2
}

pub(super) fn all() -> Vec<Overload> {
    functions! {
        "abs"(a: Int2) -> Int2 { a.checked_abs().ok_or_else(|| out_of_range("smallint")) }
        "abs"(a: Int4) -> Int4 { a.checked_abs().ok_or_else(|| out_of_range("integer")) }
        "abs"(a: Int8) -> Int8 { a.checked_abs().ok_or_else(|| out_of_range("bigint")) }
        "abs"(a: Float4) -> Float4 { a.abs() }
        "abs"(a: Float8) -> Float8 { a.abs() }
        "eddy_gamma"(a: Float8) -> Float8 { gamma(a) }
        "eddy_lgamma"(a: Float8) -> Float8 { finite(libm::lgamma(a), a) }
        "cbrt"(a: Float8) -> Float8 { a.cbrt() + 0.0 }
        "sqrt"(a: Float8) -> Float8 {
            if a < 0.0 {
                return Err(Error::user(SqlState("2201F"), "cannot take square root of a negative number"));
            }
            a.sqrt()
        }
        "exp"(a: Float8) -> Float8 { exp(a) }
        "ln"(a: Float8) -> Float8 { logarithm(a)?.ln() }
        "log"(a: Float8) -> Float8 { logarithm(a)?.log10() }
        "log10"(a: Float8) -> Float8 { logarithm(a)?.log10() }
        "power"(a: Float8, b: Float8) -> Float8 { power(a, b) }
        "pow"(a: Float8, b: Float8) -> Float8 { power(a, b) }
        "pi"() -> Float8 { PI }
        "degrees"(a: Float8) -> Float8 { finite(a / (PI / 180.0), a) }
        "radians"(a: Float8) -> Float8 { a * (PI / 180.0) }
        "sign"(a: Float8) -> Float8 {
            if a > 0.0 { 1.0 } else if a < 0.0 { -1.0 } else { 0.0 }
        }
        "sin"(a: Float8) -> Float8 { bounded(a)?.sin() + 0.0 }
        "cos"(a: Float8) -> Float8 { bounded(a)?.cos() }
        "tan"(a: Float8) -> Float8 { bounded(a)?.tan() + 0.0 }
        "cot"(a: Float8) -> Float8 { 1.0 / bounded(a)?.tan() }
        "asin"(a: Float8) -> Float8 {
            within(a, a.abs() <= 1.0)?;
            a.asin() + 0.0
        }
        "acos"(a: Float8) -> Float8 {
            within(a, a.abs() <= 1.0)?;
            a.acos()
        }
        "atan"(a: Float8) -> Float8 { a.atan() + 0.0 }
        "atan2"(a: Float8, b: Float8) -> Float8 { a.atan2(b) + 0.0 }
        "sind"(a: Float8) -> Float8 { sine_of_degrees(bounded(a)?) + 0.0 }
        "cosd"(a: Float8) -> Float8 { cosine_of_degrees(bounded(a)?) + 0.0 }
        "tand"(a: Float8) -> Float8 { tangent_of_degrees(bounded(a)?) }
        "cotd"(a: Float8) -> Float8 {
            let cotangent = 1.0 / tangent_of_degrees(bounded(a)?);
            if cotangent.is_infinite() { cotangent.copysign(cosine_of_degrees(a) * a.signum()) } else { cotangent + 0.0 }
        }
        "asind"(a: Float8) -> Float8 {
            within(a, a.abs() <= 1.0)?;
            arc_sine_degrees(a)
        }
        "acosd"(a: Float8) -> Float8 {
            within(a, a.abs() <= 1.0)?;
            arc_cosine_degrees(a)
        }
        "atand"(a: Float8) -> Float8 { arc_tangent_degrees(a) + 0.0 }
        "atan2d"(a: Float8, b: Float8) -> Float8 { a.atan2(b) / 1.0f64.atan() * 45.0 + 0.0 }
        "sinh"(a: Float8) -> Float8 { a.sinh() + 0.0 }
        "cosh"(a: Float8) -> Float8 { a.cosh() }
        "tanh"(a: Float8) -> Float8 { a.tanh() + 0.0 }
        "asinh"(a: Float8) -> Float8 { if a.abs() > HUGE { log_of_double(a.abs()).copysign(a) } else { a.asinh() + 0.0 } }
        "acosh"(a: Float8) -> Float8 {
            within(a, a >= 1.0)?;
            if a > HUGE { log_of_double(a) } else { a.acosh() }
        }
        "atanh"(a: Float8) -> Float8 {
            within(a, a.abs() <= 1.0)?;
            a.atanh() + 0.0
        }
        "gcd"(a: Int4, b: Int4) -> Int4 { i32::try_from(gcd(a.into(), b.into())).map_err(|_| out_of_range("integer")) }
        "gcd"(a: Int8, b: Int8) -> Int8 { i64::try_from(gcd(a, b)).map_err(|_| out_of_range("bigint")) }
        "lcm"(a: Int4, b: Int4) -> Int4 { lcm(a.into(), b.into()).and_then(|v| i32::try_from(v).ok()).ok_or_else(|| out_of_range("integer")) }
        "lcm"(a: Int8, b: Int8) -> Int8 { lcm(a, b).and_then(|v| i64::try_from(v).ok()).ok_or_else(|| out_of_range("bigint")) }
        "width_bucket"(value: Float8, low: Float8, high: Float8, count: Int4) -> Int4 { width_bucket(value, low, high, count) }
        "random"() -> Float8 { (eddyline_env::random::next_u64() >> 11) as f64 / (1u64 << 53) as f64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_angles_are_exact() {
        assert_eq!(
            [0.0, 30.0, 90.0, 150.0, 180.0, 210.0, 270.0, -30.0].map(sine_of_degrees),
            [0.0, 0.5, 1.0, 0.5, 0.0, -0.5, -1.0, -0.5]
        );
        assert_eq!(
            [0.0, 60.0, 90.0, 120.0, 180.0, 300.0].map(cosine_of_degrees),
            [1.0, 0.5, 0.0, -0.5, -1.0, 0.5]
        );
        assert_eq!([45.0, 135.0, -45.0].map(tangent_of_degrees), [1.0, -1.0, -1.0]);
        assert_eq!([0.5, -1.0, 1.0].map(arc_sine_degrees), [30.0, -90.0, 90.0]);
        assert_eq!([0.5, 0.0, -0.5, -1.0].map(arc_cosine_degrees), [60.0, 90.0, 120.0, 180.0]);
    }

    #[test]
    fn buckets_are_counted_from_one() {
        assert_eq!(width_bucket(5.35, 0.024, 10.06, 5).unwrap(), 3);
        assert_eq!(
            (width_bucket(10.0, 0.0, 10.0, 5).unwrap(), width_bucket(-1.0, 0.0, 10.0, 5).unwrap()),
            (6, 0)
        );
        assert_eq!(width_bucket(3.0, 10.0, 0.0, 5).unwrap(), 4);
    }
}
