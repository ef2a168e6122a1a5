//! The order of JSON values: objects after arrays after booleans after numbers after strings after
//! null, longer ones after shorter ones.

use super::{Json, JsonKind};
use std::cmp::Ordering;

/// The order of an object's keys: by length, then by bytes.
pub fn keys(a: &str, b: &str) -> Ordering {
    a.len().cmp(&b.len()).then_with(|| a.as_bytes().cmp(b.as_bytes()))
}

/// Sign, digits before the first one that counts, and the digits without zeros at either end.
fn parts(number: &str) -> (bool, i32, impl Iterator<Item = u8> + Clone + '_) {
    let (negative, unsigned) =
        number.strip_prefix('-').map_or((false, number), |rest| (true, rest));
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let zeros = whole.bytes().chain(fraction.bytes()).take_while(|d| *d == b'0').count();
    let end = whole.len() + fraction.len()
        - whole.bytes().chain(fraction.bytes()).rev().take_while(|d| *d == b'0').count();
    let digits = whole.bytes().chain(fraction.bytes()).take(end.max(zeros)).skip(zeros);
    (negative, whole.len() as i32 - zeros as i32, digits)
}

/// Compares numbers that are written out.
pub fn numbers(a: &str, b: &str) -> Ordering {
    let (mut left, mut right) = (Vec::new(), Vec::new());
    number_key(a, &mut left);
    number_key(b, &mut right);
    left.cmp(&right)
}

fn number_key(number: &str, out: &mut Vec<u8>) {
    let (negative, exponent, mut digits) = parts(number);
    let Some(first) = digits.next() else { return out.push(1) };
    out.push(if negative { 0 } else { 2 });
    let start = out.len();
    out.extend_from_slice(&(exponent as u32 ^ 0x8000_0000).to_be_bytes());
    out.push(first);
    out.extend(digits);
    out.push(0);
    if negative {
        out[start..].iter_mut().for_each(|b| *b = !*b);
    }
}

/// Bytes that sort as Postgres sorts the values; equal values have equal bytes.
pub fn sort_key(json: Json<'_>) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.0.len() + 4);
    // At the top an array without elements comes before all else.
    if json.kind() == JsonKind::Array && json.is_empty() {
        return out;
    }
    write(json, &mut out);
    out
}

fn write(json: Json<'_>, out: &mut Vec<u8>) {
    let kind = json.kind();
    out.push(kind as u8 + 1);
    match kind {
        JsonKind::Null | JsonKind::False | JsonKind::True => {}
        // No text holds a zero byte.
        JsonKind::String => {
            out.extend_from_slice(json.text().as_bytes());
            out.push(0);
        }
        JsonKind::Number => number_key(json.text(), out),
        JsonKind::Array => {
            out.extend_from_slice(&(json.len() as u32).to_be_bytes());
            json.elements().for_each(|e| write(e, out));
        }
        JsonKind::Object => {
            out.extend_from_slice(&(json.len() as u32).to_be_bytes());
            for (key, value) in json.fields() {
                out.extend_from_slice(key.as_bytes());
                out.push(0);
                write(value, out);
            }
        }
    }
}
