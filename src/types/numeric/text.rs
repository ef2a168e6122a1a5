//! The text form of numbers.

use super::{MAX_INTEGER_DIGITS, MAX_SCALE, NUMERIC, Numeric, POWERS_OF_TEN, overflow};
use crate::Result;
use crate::value_parse::invalid;
use crate::value_text::put;
use num_bigint::{BigInt, Sign};
use std::fmt;
use std::num::IntErrorKind;

impl Numeric {
    /// Reads PostgreSQL's input syntax. The limits are checked before any digit is converted.
    pub fn parse(text: &str) -> Result<Numeric> {
        let signed = text.trim();
        let unsigned = signed.strip_prefix(['-', '+']).unwrap_or(signed);
        let magnitude = match unsigned {
            _ if signed.eq_ignore_ascii_case("nan") => Numeric::NaN,
            word if word.eq_ignore_ascii_case("inf") || word.eq_ignore_ascii_case("infinity") => {
                Numeric::Infinity
            }
            digits => {
                Numeric::parse_magnitude(digits).unwrap_or_else(|| Err(invalid(&NUMERIC, text)))?
            }
        };
        Ok(if signed.starts_with('-') { magnitude.negated() } else { magnitude })
    }

    /// `None` for a syntax error.
    fn parse_magnitude(text: &str) -> Option<Result<Numeric>> {
        let (mantissa, exponent) = match text
            .bytes()
            .position(|byte| matches!(byte, b'e' | b'E'))
            .map(|at| (at, text[at + 1..].parse::<i32>()))
        {
            None => (text, 0),
            Some((at, Ok(exponent))) => (&text[..at], i64::from(exponent)),
            Some((_, Err(error))) => {
                return matches!(
                    error.kind(),
                    IntErrorKind::PosOverflow | IntErrorKind::NegOverflow
                )
                .then(|| Err(overflow()));
            }
        };
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = || {
            whole
                .bytes()
                .chain(fraction.bytes())
                .map(|digit| digit.wrapping_sub(b'0'))
                .skip_while(|digit| *digit == 0)
        };
        if whole.len() + fraction.len() == 0 || digits().any(|digit| digit > 9) {
            return None;
        }
        let (count, scale) = (digits().count(), fraction.len() as i64 - exponent);
        Some(match count {
            _ if scale > MAX_SCALE => Err(overflow()),
            0 => Ok(Numeric::Small(0, scale.max(0) as u32)),
            _ if count as i64 - scale > MAX_INTEGER_DIGITS => Err(overflow()),
            _ if count < POWERS_OF_TEN.len() && scale >= 0 => Ok(Numeric::Small(
                digits()
                    .fold(0i128, |value, digit| value.wrapping_mul(10).wrapping_add(digit.into())),
                scale as u32,
            )),
            _ => Ok(Numeric::new(
                BigInt::from_radix_be(Sign::Plus, &Vec::from_iter(digits()), 10)?,
                scale,
            )),
        })
    }

    /// A float by its first significant digits, without trailing zeros.
    pub fn from_float(value: f64, digits: usize) -> Result<Numeric> {
        Ok(Numeric::parse(&format!("{value:.*e}", digits - 1))?.trimmed())
    }

    /// Appends the text.
    pub fn write(&self, out: &mut Vec<u8>) {
        let scale = self.scale() as usize;
        let width = scale + 1;
        out.extend((self.signum() < 0).then_some(b'-'));
        match self {
            Numeric::Small(coefficient, _) => {
                put(out, format_args!("{:0width$}", coefficient.unsigned_abs()))
            }
            Numeric::Big(coefficient, _) => {
                put(out, format_args!("{:0width$}", coefficient.magnitude()))
            }
            Numeric::NegativeInfinity | Numeric::Infinity => out.extend_from_slice(b"Infinity"),
            Numeric::NaN => out.extend_from_slice(b"NaN"),
        }
        if scale > 0 {
            out.insert(out.len() - scale, b'.');
        }
    }
}

impl fmt::Display for Numeric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = Vec::new();
        self.write(&mut text);
        f.write_str(&String::from_utf8_lossy(&text))
    }
}
