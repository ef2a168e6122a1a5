//! Exact sums of floats.

use eddyline_types::{Error, Result};
use num_bigint::{BigInt, Sign};

/// `mantissa * 2^exponent`.
#[derive(Clone, Default)]
pub(super) struct DyadicRational {
    pub mantissa: BigInt,
    pub exponent: i32,
}

/// A finite double as an integer and a power of two.
pub(super) fn split(value: f64) -> (i64, i32) {
    let (biased, fraction) =
        ((value.to_bits() >> 52 & 0x7ff) as i32, (value.to_bits() & ((1 << 52) - 1)) as i64);
    let magnitude = if biased == 0 { fraction } else { fraction | 1 << 52 };
    let zeros = magnitude.trailing_zeros().min(52);
    (
        if value < 0.0 { -(magnitude >> zeros) } else { magnitude >> zeros },
        biased.max(1) - 1075 + zeros as i32,
    )
}

impl DyadicRational {
    pub fn add(&mut self, mantissa: BigInt, exponent: i32) {
        if self.mantissa.sign() == Sign::NoSign {
            *self = DyadicRational { mantissa, exponent };
        } else if mantissa.sign() != Sign::NoSign {
            let least = self.exponent.min(exponent);
            self.mantissa <<= self.exponent - least;
            self.mantissa += mantissa << (exponent - least);
            self.exponent = least;
        }
    }

    /// Divides by `divisor` and rounds to the nearest double.
    pub fn quotient(&self, divisor: i64) -> f64 {
        let shift = 126 - self.mantissa.bits() as i64;
        let magnitude = self.mantissa.magnitude();
        let top = if shift >= 0 { magnitude << shift } else { magnitude >> -shift };
        let (top, divisor) = (u128::try_from(top).unwrap_or(0), u128::from(divisor.unsigned_abs()));
        // The lowest bit is a sticky bit for the truncated digits, so ties round correctly.
        let is_cut = top % divisor != 0
            || magnitude.trailing_zeros().is_some_and(|zeros| (zeros as i64) < -shift);
        let power = (i64::from(self.exponent) - shift).clamp(-2000, 2000) as i32;
        let value = ((top / divisor) | u128::from(is_cut)) as f64
            * 2f64.powi(power / 2)
            * 2f64.powi(power - power / 2);
        if self.mantissa.sign() == Sign::Minus { -value } else { value }
    }

    pub fn is_zero(&self) -> bool {
        self.mantissa.sign() == Sign::NoSign
    }

    /// Appends the exponent (i32), a length (u32) and the mantissa in two's complement, all
    /// little-endian.
    pub fn write(&self, bytes: &mut Vec<u8>) {
        let zeros = self.mantissa.trailing_zeros().unwrap_or(0);
        let mantissa = (&self.mantissa >> zeros).to_signed_bytes_le();
        bytes.extend((self.exponent + zeros as i32).to_le_bytes());
        bytes.extend((mantissa.len() as u32).to_le_bytes());
        bytes.extend(mantissa);
    }

    /// Decodes one number from the front of `bytes` and adds it.
    pub fn add_written(&mut self, bytes: &mut &[u8]) -> Result<()> {
        let (exponent, length) =
            (i32::from_le_bytes(take(bytes)?), u32::from_le_bytes(take(bytes)?));
        self.add(
            BigInt::from_signed_bytes_le(
                bytes.split_off(..length as usize).ok_or_else(truncated_state)?,
            ),
            exponent,
        );
        Ok(())
    }
}

/// Takes the first bytes off a stored state.
pub(super) fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N]> {
    bytes.split_off(..N).and_then(|first| first.try_into().ok()).ok_or_else(truncated_state)
}

fn truncated_state() -> Error {
    Error::internal("the state of an exact sum is cut off")
}
