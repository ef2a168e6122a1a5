//! Fixed-width values as bytes that compare as the values do.

use super::encode::DAY_NANOS;
use arrow::datatypes::{IntervalMonthDayNano, i256};

pub(super) fn i32_bytes(v: i32) -> [u8; 4] {
    ((v ^ i32::MIN) as u32).to_be_bytes()
}

pub(super) fn i64_bytes(v: i64) -> [u8; 8] {
    ((v ^ i64::MIN) as u64).to_be_bytes()
}

pub(super) fn i128_bytes(v: i128) -> [u8; 16] {
    ((v ^ i128::MIN) as u128).to_be_bytes()
}

pub(super) fn i256_bytes(v: i256) -> [u8; 32] {
    let mut bytes = v.to_be_bytes();
    bytes[0] ^= 0x80;
    bytes
}

/// Postgres' order: -0 equals 0, all NaN are equal and above infinity.
pub(super) fn f64_bytes(v: f64) -> [u8; 8] {
    let bits = if v.is_nan() { f64::NAN.to_bits() & !(1 << 63) } else { (v + 0.0).to_bits() };
    (if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }).to_be_bytes()
}

pub(super) fn f32_bytes(v: f32) -> [u8; 4] {
    let bits = if v.is_nan() { f32::NAN.to_bits() & !(1 << 31) } else { (v + 0.0).to_bits() };
    (if bits >> 31 == 1 { !bits } else { bits | 1 << 31 }).to_be_bytes()
}

/// Length of an interval in nanoseconds with months of 30 days and days of 24 hours: what Postgres
/// compares.
pub(super) fn interval_span(v: IntervalMonthDayNano) -> i128 {
    (i128::from(v.months) * 30 + i128::from(v.days)) * DAY_NANOS + i128::from(v.nanoseconds)
}

/// The span decides the order; months and days follow so that the value can be read back.
pub(super) fn interval_bytes(v: IntervalMonthDayNano) -> [u8; 24] {
    let mut bytes = [0; 24];
    bytes[..16].copy_from_slice(&i128_bytes(interval_span(v)));
    bytes[16..20].copy_from_slice(&i32_bytes(v.months));
    bytes[20..].copy_from_slice(&i32_bytes(v.days));
    bytes
}

/// A decimal of any width and scale without trailing zeros: equal numbers give equal bytes. Only
/// hashed, its order means nothing.
pub(super) fn canonical_decimal(v: i256, scale: i8) -> [u8; 33] {
    let (mut v, mut scale) = (v, scale);
    if let Some(mut small) = v.to_i128() {
        while small != 0 && small % 10 == 0 {
            small /= 10;
            scale = scale.saturating_sub(1);
        }
        v = i256::from_i128(small);
    } else {
        let ten = i256::from_i128(10);
        while v.wrapping_rem(ten) == i256::ZERO {
            v = v.wrapping_div(ten);
            scale = scale.saturating_sub(1);
        }
    }
    let mut bytes = [0; 33];
    bytes[..32].copy_from_slice(&i256_bytes(v));
    bytes[32] = if v == i256::ZERO { 0 } else { scale as u8 };
    bytes
}
