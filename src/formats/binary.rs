//! Binary data as text, and decimals as big-endian bytes, as Avro and Kafka Connect write them.

use eddyline_types::numeric::{Numeric, Rounding};

const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// Decodes Base64, with padding.
pub fn base64(text: &str) -> Option<Vec<u8>> {
    const INVALID: u8 = 0xff;
    const VALUES: [u8; 256] = {
        let mut values = [INVALID; 256];
        let mut at = 0;
        while at < DIGITS.len() {
            values[DIGITS[at] as usize] = at as u8;
            at += 1;
        }
        (values[b'-' as usize], values[b'_' as usize]) = (62, 63);
        values
    };
    let decode = |group: &[u8; 4]| {
        let values = group.map(|digit| VALUES[usize::from(digit)]);
        (!values.contains(&INVALID)).then(|| {
            values.iter().fold(0, |bits, value| bits << 6 | u32::from(*value)).to_be_bytes()
        })
    };
    let (groups, rest) = text.trim_end_matches('=').as_bytes().as_chunks::<4>();
    let mut out = Vec::with_capacity(groups.len() * 3 + rest.len() * 3 / 4);
    for group in groups {
        out.extend_from_slice(&decode(group)?[1..]);
    }
    let last = decode(&std::array::from_fn(|at| rest.get(at).copied().unwrap_or(DIGITS[0])))?;
    out.extend_from_slice(&last[1..1 + rest.len() * 3 / 4]);
    Some(out)
}

/// Decodes pairs of hexadecimal digits.
pub fn hexadecimal(text: &str) -> Option<Vec<u8>> {
    let digits: Option<Vec<u8>> = text.chars().map(|c| c.to_digit(16).map(|d| d as u8)).collect();
    digits
        .filter(|d| d.len().is_multiple_of(2))
        .map(|d| d.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect())
}

/// Encodes pairs of hexadecimal digits, in lower case.
pub fn to_hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    text.extend(
        bytes
            .iter()
            .flat_map(|byte| [byte >> 4, byte & 15])
            .map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])),
    );
    text
}

/// Encodes URL-safe Base64, without padding.
pub fn to_base64_url(bytes: &[u8]) -> String {
    to_base64(bytes).trim_end_matches('=').replace('+', "-").replace('/', "_")
}

/// Encodes Base64, with padding.
pub fn to_base64(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len().div_ceil(3) * 4);
    for group in bytes.chunks(3) {
        let bits = group
            .iter()
            .enumerate()
            .fold(0u32, |bits, (i, b)| bits | u32::from(*b) << (16 - 8 * i));
        for i in 0..4 {
            let is_there = i <= group.len();
            text.push(if is_there {
                DIGITS[(bits >> (18 - 6 * i) & 63) as usize] as char
            } else {
                '='
            });
        }
    }
    text
}

/// The unscaled value in minimal two's complement; `None` if the text is not a number or exceeds
/// the precision.
pub(crate) fn unscaled(digits: &str, precision: u16, scale: i16) -> Option<Vec<u8>> {
    let unit = Numeric::Small(1, scale.min(0).unsigned_abs().into());
    Numeric::parse(digits)
        .ok()?
        .fit(precision, scale)
        .ok()?
        .times(&unit)
        .round(scale.max(0).into(), Rounding::TowardZero)
        .ok()?
        .unscaled()
}

/// Formats a two's complement number with a scale; `None` if it is too long.
pub(crate) fn text(bytes: &[u8], scale: i32) -> Option<String> {
    Some(Numeric::from_unscaled(bytes, scale.into()).ok()?.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_java_writes_them() {
        assert_eq!(base64("MDk=").unwrap(), [0x30, 0x39]);
        assert_eq!(base64("AYs").unwrap(), [1, 0x8b]);
        assert_eq!(base64("a b"), None);
        for text in ["", "a", "ab", "abc", "abcd"] {
            assert_eq!(base64(&to_base64(text.as_bytes())).unwrap(), text.as_bytes());
        }
        assert_eq!(to_base64(b"ab?"), "YWI/");
        assert_eq!(to_base64(b"ab"), "YWI=");
        assert_eq!(text(&[0x30, 0x39], 2).unwrap(), "123.45");
        assert_eq!(text(&[0xff], 3).unwrap(), "-0.001");
        assert_eq!(text(&[0x80, 0], 0).unwrap(), "-32768");
        assert_eq!(text(&[5], -2).unwrap(), "500");
        assert_eq!(text(&[], 1).unwrap(), "0.0");
        assert_eq!(text(&vec![1; 200_000], 0), None);
        assert_eq!(text(&i128::MAX.to_be_bytes(), 0).unwrap(), i128::MAX.to_string());
        assert_eq!(text(&i128::MIN.to_be_bytes(), 0).unwrap(), i128::MIN.to_string());
    }
}
