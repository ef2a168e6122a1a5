//! Text and parts to the binary form.

use super::scan::{JsonScanner, MAX_DEPTH, syntax, unescape};
use super::{Json, JsonKind, order};
use crate::{Error, Result, SqlState};
use std::borrow::Cow;

/// Digits that a number may have before and after its point: those of Postgres.
const MAX_DIGITS: i64 = 131_072;

/// The binary form of a text.
pub fn parse(text: &str) -> Result<Vec<u8>> {
    let mut scanner = JsonScanner::new(text);
    let mut out = Vec::with_capacity(text.len() + 16);
    value(&mut scanner, 0, &mut out)?;
    scanner.end()?;
    Ok(out)
}

fn value(scanner: &mut JsonScanner<'_>, depth: u32, out: &mut Vec<u8>) -> Result<()> {
    if depth > MAX_DEPTH {
        return Err(syntax(format!("nested deeper than {MAX_DEPTH} levels")));
    }
    match scanner.peek() {
        Some(b'[') => {
            scanner.at += 1;
            let mut array = ArrayBuilder::default();
            if scanner.peek() == Some(b']') {
                scanner.at += 1;
            } else {
                loop {
                    value(scanner, depth + 1, array.entry())?;
                    array.end_entry();
                    match scanner.peek() {
                        Some(b',') => scanner.at += 1,
                        Some(b']') => break scanner.at += 1,
                        _ => return Err(scanner.unexpected("\",\" or \"]\"")),
                    }
                }
            }
            array.write(out)
        }
        Some(b'{') => {
            scanner.at += 1;
            let mut object = ObjectBuilder::default();
            if scanner.peek() == Some(b'}') {
                scanner.at += 1;
            } else {
                loop {
                    let key = scanner.key()?;
                    value(scanner, depth + 1, object.value(key))?;
                    match scanner.peek() {
                        Some(b',') => scanner.at += 1,
                        Some(b'}') => break scanner.at += 1,
                        _ => return Err(scanner.unexpected("\",\" or \"}\"")),
                    }
                }
            }
            object.write(out)
        }
        _ => scalar(scanner, out),
    }
}

fn scalar(scanner: &mut JsonScanner<'_>, out: &mut Vec<u8>) -> Result<()> {
    use super::scan::RawJson;
    match scanner.value(0)? {
        RawJson::Null => out.push(JsonKind::Null as u8),
        RawJson::Boolean(value) => boolean(value, out),
        RawJson::Number(raw) => number(raw, out)?,
        RawJson::Text(raw, false) => string(raw, out),
        RawJson::Text(raw, true) => {
            string(&unescape(raw).ok_or_else(|| syntax("invalid escape in a string"))?, out)
        }
        // The caller handles arrays and objects.
        RawJson::Array(_) | RawJson::Object(_) => return Err(scanner.unexpected("a value")),
    }
    Ok(())
}

/// Appends a boolean.
pub fn boolean(value: bool, out: &mut Vec<u8>) {
    out.push(if value { JsonKind::True } else { JsonKind::False } as u8);
}

/// Appends a string.
pub fn string(value: &str, out: &mut Vec<u8>) {
    out.push(JsonKind::String as u8);
    out.extend_from_slice(value.as_bytes());
}

/// Appends a number from its text, written out as Postgres' NUMERIC prints it.
pub fn number(raw: &str, out: &mut Vec<u8>) -> Result<()> {
    out.push(JsonKind::Number as u8);
    if !raw.contains(['e', 'E']) && raw != "-0" && !raw.starts_with("-0.") {
        out.extend_from_slice(raw.as_bytes());
        return Ok(());
    }
    let out_of_range =
        || Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "value overflows numeric format");
    let (negative, unsigned) = raw.strip_prefix('-').map_or((false, raw), |rest| (true, rest));
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let exponent: i64 = exponent.parse().map_err(|_| out_of_range())?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{whole}{fraction}");
    // Where the point is among the digits, and how many are shown behind it.
    let point = exponent.saturating_add(whole.len() as i64);
    let behind = (fraction.len() as i64).saturating_sub(exponent).max(0);
    let is_zero = digits.bytes().all(|d| d == b'0');
    if behind > MAX_DIGITS || (point > MAX_DIGITS && !is_zero) {
        return Err(out_of_range());
    }
    if negative && !is_zero {
        out.push(b'-');
    }
    let point = if is_zero { 1 } else { point };
    let start = out.len();
    let digit = |at: i64| {
        usize::try_from(at).ok().and_then(|at| digits.as_bytes().get(at)).copied().unwrap_or(b'0')
    };
    out.extend((0..point).map(digit).skip_while(|d| *d == b'0'));
    if out.len() == start {
        out.push(b'0');
    }
    if behind > 0 {
        out.push(b'.');
        out.extend((point..point + behind).map(digit));
    }
    Ok(())
}

fn ends(
    count: usize,
    lengths: impl Iterator<Item = usize>,
    kind: JsonKind,
    out: &mut Vec<u8>,
) -> Result<()> {
    let word = |n: usize| {
        u32::try_from(n)
            .map(u32::to_le_bytes)
            .map_err(|_| Error::user(SqlState::LIMIT_EXCEEDED, "a JSON value exceeds 4 GiB"))
    };
    out.push(kind as u8);
    out.extend_from_slice(&word(count)?);
    let mut end = 0;
    for length in lengths {
        end += length;
        out.extend_from_slice(&word(end)?);
    }
    Ok(())
}

/// Builds a JSONB array.
#[derive(Debug, Default)]
pub struct ArrayBuilder {
    ends: Vec<usize>,
    bytes: Vec<u8>,
}

impl ArrayBuilder {
    /// Where the next element is to be written; [`ArrayBuilder::end_entry`] ends it.
    pub fn entry(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Ends an element.
    pub fn end_entry(&mut self) {
        self.ends.push(self.bytes.len());
    }

    /// Appends an element.
    pub fn push(&mut self, value: Json<'_>) {
        self.bytes.extend_from_slice(value.0);
        self.end_entry();
    }

    /// Appends the array.
    pub fn write(self, out: &mut Vec<u8>) -> Result<()> {
        let starts = std::iter::once(0).chain(self.ends.iter().copied());
        ends(
            self.ends.len(),
            self.ends.iter().zip(starts).map(|(end, start)| end - start),
            JsonKind::Array,
            out,
        )?;
        out.extend_from_slice(&self.bytes);
        Ok(())
    }

    pub fn finish(self) -> Result<Vec<u8>> {
        let mut out = Vec::with_capacity(self.bytes.len() + self.ends.len() * 4 + 5);
        self.write(&mut out)?;
        Ok(out)
    }
}

/// Builds a JSONB object. For duplicate keys the last value wins.
#[derive(Debug, Default)]
pub struct ObjectBuilder<'a> {
    fields: Vec<(Cow<'a, str>, Vec<u8>)>,
}

impl<'a> ObjectBuilder<'a> {
    /// Where the value of a key is to be written.
    pub fn value(&mut self, key: impl Into<Cow<'a, str>>) -> &mut Vec<u8> {
        self.fields.push((key.into(), Vec::new()));
        &mut self.fields.last_mut().expect("a field was pushed").1
    }

    /// Appends a field.
    pub fn push(&mut self, key: impl Into<Cow<'a, str>>, value: Json<'_>) {
        self.fields.push((key.into(), value.0.to_vec()));
    }

    /// Appends the object.
    pub fn write(mut self, out: &mut Vec<u8>) -> Result<()> {
        self.fields.sort_by(|(a, _), (b, _)| order::keys(a, b));
        let last = |i: usize| self.fields.get(i + 1).is_none_or(|next| next.0 != self.fields[i].0);
        let kept: Vec<usize> = (0..self.fields.len()).filter(|i| last(*i)).collect();
        let keys = kept.iter().map(|i| self.fields[*i].0.len());
        let values = kept.iter().map(|i| self.fields[*i].1.len());
        ends(kept.len(), keys.chain(values), JsonKind::Object, out)?;
        kept.iter().for_each(|i| out.extend_from_slice(self.fields[*i].0.as_bytes()));
        kept.iter().for_each(|i| out.extend_from_slice(&self.fields[*i].1));
        Ok(())
    }

    pub fn finish(self) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        self.write(&mut out)?;
        Ok(out)
    }
}
