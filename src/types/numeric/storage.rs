//! The stored bytes of a number, as docs/FORMAT.md defines them. They sort by value, then by scale.
//!
//! A number of up to 18 significant digits takes 12 bytes, which Arrow keeps inside the view. Such
//! a column is one array of 128-bit integers.

use super::{MAX_SCALE, Numeric, POWERS_OF_TEN, Rounding};
use crate::{Error, Result, SqlState};
use arrow::array::{Array, ArrayRef, BinaryViewArray, ByteView, make_view};
use arrow::buffer::{Buffer, NullBuffer};
use num_bigint::BigInt;
use std::sync::Arc;

const LIMB_DIGITS: usize = 18;
const LIMB_BASE: u64 = 10u64.pow(LIMB_DIGITS as u32);
/// A limb's digits, and below them a bit that says whether another limb follows.
const LIMB_BITS: u32 = 61;
/// The class and the first limb.
const HEAD_BYTES: usize = 10;
const HEAD_MASK: u128 = (1 << (8 * HEAD_BYTES)) - 1;
const SCALE_BYTES: usize = 2;
const INLINE_BYTES: usize = HEAD_BYTES + SCALE_BYTES;

/// The classes of values that are not negative. That of a positive number is its exponent plus the
/// bias.
const ZERO: i64 = 1 << 18;
const EXPONENT_BIAS: i64 = ZERO + MAX_SCALE;
const INFINITY: i64 = NAN - 1;
const NAN: i64 = 2 * ZERO - 1;

#[inline(always)]
fn head(class: i64, limb: u64, has_more: bool, is_negative: bool) -> u128 {
    let bits = (class as u128) << LIMB_BITS | u128::from(limb << 1 | u64::from(has_more));
    if is_negative { bits ^ HEAD_MASK } else { bits }
}

/// The inverse of [`head`], without `has_more`.
#[inline(always)]
fn split_head(head: u128) -> (i64, u64, bool) {
    let is_negative = ((head >> LIMB_BITS) as i64) < ZERO;
    let bits = if is_negative { head ^ HEAD_MASK } else { head };
    ((bits >> LIMB_BITS) as i64, (bits as u64 & ((1 << LIMB_BITS) - 1)) >> 1, is_negative)
}

#[inline(always)]
fn inline_view(head: u128, scale: u32) -> u128 {
    (head << 16 | u128::from(scale)).swap_bytes() | INLINE_BYTES as u128
}

/// Appends the bytes of a number with these significant digits, 18 in each limb.
fn write_limbs(value: &Numeric, class: i64, limbs: &[u64], out: &mut Vec<u8>) {
    let last = limbs.iter().rposition(|limb| *limb != 0).unwrap_or(0);
    let is_negative = value.signum() < 0;
    out.extend_from_slice(
        &head(class, limbs[0], last > 0, is_negative).to_be_bytes()[16 - HEAD_BYTES..],
    );
    for at in 1..=last {
        out.extend((head(0, limbs[at], at < last, is_negative) as u64).to_be_bytes());
    }
    out.extend((value.scale() as u16).to_be_bytes());
}

impl Numeric {
    /// Appends the stored bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let exponent = self.exponent();
        let digits = (exponent + self.scale()) as usize;
        match self {
            Numeric::Small(0, _) => write_limbs(self, ZERO, &[0], out),
            Numeric::NaN => write_limbs(self, NAN, &[0], out),
            Numeric::Infinity | Numeric::NegativeInfinity => write_limbs(self, INFINITY, &[0], out),
            Numeric::Small(coefficient, _) if digits <= 2 * LIMB_DIGITS => {
                let padded =
                    coefficient.unsigned_abs() * POWERS_OF_TEN[2 * LIMB_DIGITS - digits] as u128;
                let limbs = [padded / u128::from(LIMB_BASE), padded % u128::from(LIMB_BASE)];
                write_limbs(self, EXPONENT_BIAS + exponent, &limbs.map(|limb| limb as u64), out);
            }
            _ => {
                let mut padded = self.coefficient().magnitude().to_radix_be(10);
                padded.resize(digits.next_multiple_of(LIMB_DIGITS), 0);
                let limbs = padded
                    .chunks(LIMB_DIGITS)
                    .map(|limb| limb.iter().fold(0, |value, digit| value * 10 + u64::from(*digit)));
                write_limbs(self, EXPONENT_BIAS + exponent, &Vec::from_iter(limbs), out);
            }
        }
    }

    /// Reads stored bytes. The scale is raised to what the digits need. The empty bytes below a
    /// NULL are zero.
    pub fn decode(bytes: &[u8]) -> Numeric {
        let Some((body, scale)) =
            bytes.split_last_chunk::<SCALE_BYTES>().filter(|_| bytes.len() >= INLINE_BYTES)
        else {
            return Numeric::ZERO;
        };
        let scale = u16::from_be_bytes(*scale);
        let (class, first, is_negative) = split_head(
            body[..HEAD_BYTES].iter().fold(0, |head, byte| head << 8 | u128::from(*byte)),
        );
        let mask = if is_negative { u64::MAX } else { 0 };
        let rest = body[HEAD_BYTES..]
            .as_chunks()
            .0
            .iter()
            .map(|limb| (u64::from_be_bytes(*limb) ^ mask) >> 1);
        let padded_scale = ((1 + rest.len()) * LIMB_DIGITS) as i64 - (class - EXPONENT_BIAS);
        let padded = match class {
            ZERO => Numeric::ZERO,
            INFINITY => Numeric::Infinity,
            NAN => Numeric::NaN,
            _ if rest.len() <= 1 && padded_scale >= 0 => Numeric::Small(
                rest.fold(i128::from(first), |value, limb| {
                    value * i128::from(LIMB_BASE) + i128::from(limb)
                }),
                padded_scale as u32,
            ),
            _ => Numeric::new(
                rest.fold(BigInt::from(first), |value, limb| value * LIMB_BASE + limb),
                padded_scale,
            ),
        };
        let magnitude = if scale == 0 {
            padded.trimmed()
        } else {
            padded.rescaled(scale.into(), Rounding::TowardZero)
        };
        if is_negative { magnitude.negated() } else { magnitude }
    }
}

/// For 10^n: the inverse of 5^n modulo 2^64, and the largest quotient. Multiplying by the inverse
/// and rotating by n bits divides a multiple of 10^n, and takes any other number above that
/// quotient.
const EXACT_DIVISORS: [(u64, u64); LIMB_DIGITS] = {
    const INVERSE_OF_FIVE: u64 = 0xcccc_cccc_cccc_cccd;
    let mut all = [(1, u64::MAX); LIMB_DIGITS];
    let mut n = 1;
    while n < LIMB_DIGITS {
        all[n] = (INVERSE_OF_FIVE.wrapping_mul(all[n - 1].0), all[n - 1].1 / 10);
        n += 1;
    }
    all
};

/// The coefficient and scale in a view, if the coefficient has at most 18 digits.
#[inline(always)]
pub(super) fn read_view(view: u128) -> Option<(i64, u32)> {
    if view as u32 != INLINE_BYTES as u32 {
        return None;
    }
    let bits = view.swap_bytes();
    let (scale, (class, limb, is_negative)) = (bits as u16, split_head(bits >> 16 & HEAD_MASK));
    let padding =
        (LIMB_DIGITS as i64 + EXPONENT_BIAS).wrapping_sub(class).wrapping_sub(scale.into());
    let padding = std::hint::select_unpredictable(class == ZERO, 0, padding);
    let (inverse, largest) = *EXACT_DIVISORS.get(padding as usize)?;
    let quotient = limb.wrapping_mul(inverse).rotate_right(padding as u32);
    let magnitude = quotient as i64;
    (quotient <= largest)
        .then_some((if is_negative { magnitude.wrapping_neg() } else { magnitude }, scale.into()))
}

/// Builds a column of [`super::NUMERIC`].
#[derive(Debug, Default)]
pub struct NumericBuilder {
    views: Vec<u128>,
    long_values: Vec<u8>,
}

impl NumericBuilder {
    pub fn with_capacity(rows: usize) -> Self {
        NumericBuilder { views: Vec::with_capacity(rows), long_values: Vec::new() }
    }

    #[inline(always)]
    pub fn push(&mut self, value: &Numeric) {
        match *value {
            Numeric::Small(coefficient, scale) => self.push_small(coefficient, scale),
            _ => self.push_bytes(|out| value.encode(out)),
        }
    }

    /// Appends a [`Numeric::Small`].
    #[inline(always)]
    pub fn push_small(&mut self, coefficient: i128, scale: u32) {
        if coefficient.unsigned_abs() >= u128::from(LIMB_BASE) {
            return self.push_bytes(|out| Numeric::Small(coefficient, scale).encode(out));
        }
        let magnitude = coefficient.unsigned_abs() as u64;
        // 1233 / 4096 is just below the decimal logarithm of 2.
        let fewest = ((u64::BITS - magnitude.leading_zeros()) as usize * 1233) >> 12;
        let digits = fewest + usize::from(magnitude >= POWERS_OF_TEN[fewest] as u64);
        let limb = magnitude.wrapping_mul(POWERS_OF_TEN[LIMB_DIGITS - digits] as u64);
        let class = std::hint::select_unpredictable(
            magnitude == 0,
            ZERO,
            EXPONENT_BIAS + digits as i64 - i64::from(scale),
        );
        self.views.push(inline_view(head(class, limb, false, coefficient < 0), scale));
    }

    #[inline(never)]
    fn push_bytes(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.long_values.len();
        write(&mut self.long_values);
        self.views.push(make_view(&self.long_values[start..], 0, start as u32));
        if self.long_values.len() - start <= INLINE_BYTES {
            self.long_values.truncate(start);
        }
    }

    pub fn get(&self, row: usize) -> Numeric {
        match ByteView::from(self.views[row]) {
            view if view.length as usize > INLINE_BYTES => {
                Numeric::decode(&self.long_values[view.offset as usize..][..view.length as usize])
            }
            _ => Numeric::decode(&self.views[row].to_le_bytes()[16 - INLINE_BYTES..]),
        }
    }

    pub fn truncate(&mut self, rows: usize) {
        self.views.truncate(rows);
    }

    pub fn finish(self, nulls: Option<NullBuffer>) -> Result<ArrayRef> {
        if i32::try_from(self.long_values.len()).is_err() {
            return Err(Error::user(
                SqlState::LIMIT_EXCEEDED,
                "the numbers of one batch are larger than 2 GiB",
            ));
        }
        let buffers = Vec::from_iter(
            (!self.long_values.is_empty()).then(|| Buffer::from_vec(self.long_values)),
        );
        Ok(Arc::new(BinaryViewArray::try_new(self.views.into(), buffers, nulls)?))
    }
}

/// The numbers with a stored scale of 0, so that equal ones have equal bytes.
pub fn canonical(values: &BinaryViewArray) -> Result<ArrayRef> {
    let mut out = NumericBuilder::with_capacity(values.len());
    for (row, view) in values.views().iter().enumerate() {
        match *view as u32 as usize {
            ..=INLINE_BYTES => out.views.push(view & (u128::MAX >> (8 * SCALE_BYTES))),
            length => out.push_bytes(|bytes| {
                bytes.extend(
                    values.value(row)[..length - SCALE_BYTES].iter().chain(&[0; SCALE_BYTES]),
                )
            }),
        }
    }
    out.finish(values.nulls().cloned())
}
