//! Fast paths for common text formats. `None` means "fall back to the input function", never
//! "invalid".
//!
//! Invariant, checked by a property test: where a shortcut gives a value, the input function of
//! INSERT gives the same one.

use super::MICROS_PER_DAY;
use eddyline_types::time_parse::days_from_civil;

/// 1 to 18 digits.
#[inline]
fn digits(text: &[u8]) -> Option<i64> {
    if text.is_empty() || text.len() > 18 {
        return None;
    }
    let mut value = 0u64;
    for byte in text {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value.wrapping_mul(10).wrapping_add(u64::from(digit));
    }
    Some(value as i64)
}

/// `-12`.
#[inline]
pub(super) fn integer(text: &[u8]) -> Option<i64> {
    match text {
        [b'-', rest @ ..] => digits(rest).map(i64::wrapping_neg),
        _ => digits(text),
    }
}

/// `-12.50`, with no more decimals than the scale.
pub(super) fn decimal(text: &[u8], precision: u8, scale: i8) -> Option<i128> {
    let (sign, text) = if let [b'-', rest @ ..] = text { (-1, rest) } else { (1, text) };
    let (whole, fraction) = match text.iter().position(|byte| *byte == b'.') {
        Some(point) => (&text[..point], &text[point + 1..]),
        None => (text, &b""[..]),
    };
    let scale = u32::try_from(scale).ok().filter(|scale| *scale <= 18)?;
    let padding = scale.checked_sub(u32::try_from(fraction.len()).ok()?)?;
    let fraction = if fraction.is_empty() { 0 } else { digits(fraction)? * 10i64.pow(padding) };
    let value = i128::from(digits(whole)?) * i128::from(10i64.pow(scale)) + i128::from(fraction);
    (value < 10i128.checked_pow(precision.into())?).then_some(sign * value)
}

/// `2024-01-31`.
#[inline]
pub(super) fn date(text: &[u8]) -> Option<i32> {
    let [_, _, _, _, b'-', _, _, b'-', _, _] = text else { return None };
    let year = digits(&text[..4]).filter(|year| *year > 0)?;
    days_from_civil(year, digits(&text[5..7])? as u32, digits(&text[8..])? as u32)
        .map(|days| days as i32)
}

/// `2024-01-31T10:00:00.5+02:00`, with up to six decimals. The offset counts only if the type has a
/// time zone.
#[inline]
pub(super) fn timestamp(text: &[u8], has_zone: bool) -> Option<i64> {
    let (day, [b'T' | b' ', h1, h2, b':', m1, m2, b':', s1, s2, rest @ ..]) =
        text.split_at_checked(10)?
    else {
        return None;
    };
    let (hour, minute, second) = (digits(&[*h1, *h2])?, digits(&[*m1, *m2])?, digits(&[*s1, *s2])?);
    if hour > 23 || minute > 59 || second > 59 {
        return None;
    }
    let (fraction, zone) = match rest {
        [b'.', rest @ ..] => {
            let (decimals, zone) =
                rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
            (digits(decimals)? * [100_000, 10_000, 1000, 100, 10, 1].get(decimals.len() - 1)?, zone)
        }
        _ => (0, rest),
    };
    let (sign, hours, minutes) = match zone {
        [] | [b'Z'] => (b'+', 0, 0),
        [sign @ (b'+' | b'-'), _, _] => (*sign, digits(&zone[1..])?, 0),
        [sign @ (b'+' | b'-'), _, _, b':', _, _] => {
            (*sign, digits(&zone[1..3])?, digits(&zone[4..])?)
        }
        _ => return None,
    };
    if hours > 15 || minutes > 59 {
        return None;
    }
    let east =
        if has_zone { (hours * 60 + minutes) * if sign == b'+' { 60 } else { -60 } } else { 0 };
    Some(
        i64::from(date(day)?) * MICROS_PER_DAY
            + ((hour * 60 + minute) * 60 + second - east) * 1_000_000
            + fraction,
    )
}
