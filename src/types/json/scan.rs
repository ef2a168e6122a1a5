//! Reading JSON (RFC 8259, strictly) as slices of its text: nothing is built.

use crate::{Error, Result, SqlState};
use std::borrow::Cow;

/// Nesting that is followed before a text is refused.
pub const MAX_DEPTH: u32 = 128;

/// A value that borrows from the input text.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RawJson<'a> {
    /// `null`.
    Null,
    /// `true` or `false`.
    Boolean(bool),
    /// As it is written.
    Number(&'a str),
    /// Between the quotes; `true` if it has escapes.
    Text(&'a str, bool),
    /// With its brackets.
    Array(&'a str),
    /// With its braces.
    Object(&'a str),
}

/// The error for invalid JSON, with `what` as its detail.
pub fn syntax(what: impl Into<String>) -> Error {
    Error::user(SqlState::INVALID_TEXT, "invalid input syntax for type json").with_detail(what)
}

/// Checks the syntax of a `json` value. Unlike `jsonb`, it may have any escape in a string, and any
/// number.
pub fn validate(text: &str) -> Result<()> {
    let mut scanner = JsonScanner::new(text);
    scanner.value(0).and_then(|_| scanner.end())
}

/// A cursor over JSON text.
#[derive(Debug)]
pub struct JsonScanner<'a> {
    text: &'a str,
    bytes: &'a [u8],
    /// The current byte offset.
    pub at: usize,
}

impl<'a> JsonScanner<'a> {
    pub fn new(text: &'a str) -> Self {
        JsonScanner { text, bytes: text.as_bytes(), at: 0 }
    }

    /// Calls `take` with the key, value and raw text of each field of the next object. `wrap`
    /// converts syntax errors to the caller's type.
    pub fn each_field<E>(
        &mut self,
        wrap: impl Fn(Error) -> E,
        mut take: impl FnMut(Cow<'a, str>, RawJson<'a>, &'a str) -> Result<(), E>,
    ) -> Result<(), E> {
        self.peek();
        self.at += 1;
        if self.peek() == Some(b'}') {
            self.at += 1;
            return Ok(());
        }
        loop {
            let key = self.key().map_err(&wrap)?;
            self.peek();
            let start = self.at;
            let value = self.value(0).map_err(&wrap)?;
            take(key, value, &self.text[start..self.at])?;
            match self.peek() {
                Some(b',') => self.at += 1,
                Some(b'}') => {
                    self.at += 1;
                    return Ok(());
                }
                _ => return Err(wrap(self.unexpected("\",\" or \"}\""))),
            }
        }
    }

    /// Skips blanks and looks at the next byte.
    #[inline]
    pub fn peek(&mut self) -> Option<u8> {
        loop {
            match self.bytes.get(self.at) {
                Some(b' ' | b'\t' | b'\r' | b'\n') => self.at += 1,
                next => return next.copied(),
            }
        }
    }

    /// Nothing but blanks may follow.
    pub fn end(&mut self) -> Result<()> {
        match self.peek() {
            None => Ok(()),
            Some(_) => Err(self.unexpected("the end of the line")),
        }
    }

    /// The error for input other than `wanted`.
    pub fn unexpected(&self, wanted: &str) -> Error {
        match self.text[self.at.min(self.text.len())..].chars().next() {
            None => syntax(format!("the line ends where {wanted} is expected")),
            Some(c) => syntax(format!("expected {wanted}, found {c:?} at byte {}", self.at + 1)),
        }
    }

    /// A key and the colon behind it.
    #[inline(always)]
    pub fn key(&mut self) -> Result<Cow<'a, str>> {
        if self.peek() != Some(b'"') {
            return Err(self.unexpected("a key in quotes"));
        }
        let (raw, escaped) = self.string()?;
        let key = if escaped {
            Cow::Owned(unescape(raw).ok_or_else(|| syntax("invalid escape in a key"))?)
        } else {
            Cow::Borrowed(raw)
        };
        if self.peek() != Some(b':') {
            return Err(self.unexpected("\":\""));
        }
        self.at += 1;
        Ok(key)
    }

    /// A string whose opening quote is next: what is between the quotes, and whether it has
    /// escapes.
    #[inline(always)]
    pub fn string(&mut self) -> Result<(&'a str, bool)> {
        let start = self.at + 1;
        let (mut i, mut escaped) = (start, false);
        loop {
            i = plain_run(self.bytes, i);
            match self.bytes.get(i) {
                Some(b'"') => {
                    self.at = i + 1;
                    return Ok((&self.text[start..i], escaped));
                }
                Some(b'\\') => {
                    escaped = true;
                    i += 2;
                }
                Some(_) => {
                    self.at = i;
                    return Err(self.unexpected("no control character in a string"));
                }
                None => return Err(syntax("the line ends inside a string")),
            }
        }
    }

    /// The value that is next, whole.
    #[inline(always)]
    pub fn value(&mut self, depth: u32) -> Result<RawJson<'a>> {
        if depth > MAX_DEPTH {
            return Err(syntax(format!("nested deeper than {MAX_DEPTH} levels")));
        }
        let next = self.peek();
        let start = self.at;
        match next {
            Some(b'"') => self.string().and_then(|(raw, escaped)| {
                // Escapes must be well-formed even in skipped values. Whether they are valid in
                // text is checked when they are read.
                if escaped && !are_escapes_well_formed(raw.as_bytes()) {
                    Err(syntax("invalid escape in a string"))
                } else {
                    Ok(RawJson::Text(raw, escaped))
                }
            }),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b't') => self.word("true", RawJson::Boolean(true)),
            Some(b'f') => self.word("false", RawJson::Boolean(false)),
            Some(b'n') => self.word("null", RawJson::Null),
            Some(b'[') => {
                self.list(b']', depth, false)?;
                Ok(RawJson::Array(&self.text[start..self.at]))
            }
            Some(b'{') => {
                self.list(b'}', depth, true)?;
                Ok(RawJson::Object(&self.text[start..self.at]))
            }
            _ => Err(self.unexpected("a value")),
        }
    }

    /// Skips an array or object whose opening bracket is next.
    fn list(&mut self, close: u8, depth: u32, keyed: bool) -> Result<()> {
        self.at += 1;
        if self.peek() == Some(close) {
            self.at += 1;
            return Ok(());
        }
        loop {
            if keyed {
                self.key()?;
            }
            self.value(depth + 1)?;
            match self.peek() {
                Some(b',') => self.at += 1,
                Some(b) if b == close => {
                    self.at += 1;
                    return Ok(());
                }
                _ => {
                    return Err(self.unexpected(if keyed {
                        "\",\" or \"}\""
                    } else {
                        "\",\" or \"]\""
                    }));
                }
            }
        }
    }

    /// `true`, `false` or `null`.
    pub fn word(&mut self, word: &str, value: RawJson<'a>) -> Result<RawJson<'a>> {
        if !self.text[self.at..].starts_with(word) {
            return Err(self.unexpected("a value"));
        }
        self.at += word.len();
        Ok(value)
    }

    /// A number, which is next.
    #[inline]
    pub fn number(&mut self) -> Result<RawJson<'a>> {
        let (bytes, start) = (self.bytes, self.at);
        let mut i = start + usize::from(bytes[start] == b'-');
        let digits = |from: usize| bytes[from..].iter().take_while(|b| b.is_ascii_digit()).count();
        let whole = digits(i);
        let leading_zero = whole > 1 && bytes[i] == b'0';
        i += whole;
        let mut good = whole > 0 && !leading_zero;
        if bytes.get(i) == Some(&b'.') {
            let n = digits(i + 1);
            good &= n > 0;
            i += 1 + n;
        }
        if matches!(bytes.get(i), Some(b'e' | b'E')) {
            i += 1;
            i += usize::from(matches!(bytes.get(i), Some(b'+' | b'-')));
            let n = digits(i.min(bytes.len()));
            good &= n > 0;
            i += n;
        }
        if !good {
            return Err(self.unexpected("a number"));
        }
        self.at = i;
        Ok(RawJson::Number(&self.text[start..i]))
    }
}

/// The next quote, backslash or control character from `at` on, or the end. Eight bytes at a time.
#[inline]
fn plain_run(bytes: &[u8], mut at: usize) -> usize {
    const ONES: u64 = 0x0101_0101_0101_0101;
    const HIGH: u64 = 0x8080_8080_8080_8080;
    while let Some(eight) = bytes.get(at..).and_then(|rest| rest.first_chunk::<8>()) {
        let eight = u64::from_le_bytes(*eight);
        // A byte below n borrows into its highest bit; what comes after the first such byte may be
        // wrong, and is not asked for.
        let below = |word: u64, n: u64| word.wrapping_sub(ONES * n) & !word & HIGH;
        let found =
            below(eight ^ (ONES * 0x22), 1) | below(eight ^ (ONES * 0x5c), 1) | below(eight, 0x20);
        if found != 0 {
            return at + (found.trailing_zeros() / 8) as usize;
        }
        at += 8;
    }
    let rest = &bytes[at.min(bytes.len())..];
    at + rest.iter().position(|b| matches!(b, b'"' | b'\\' | 0..=0x1f)).unwrap_or(rest.len())
}

fn are_escapes_well_formed(mut rest: &[u8]) -> bool {
    while let Some(at) = rest.iter().position(|byte| *byte == b'\\') {
        rest = match &rest[at + 1..] {
            [b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', rest @ ..] => rest,
            [b'u', a, b, c, d, rest @ ..]
                if [a, b, c, d].iter().all(|digit| digit.is_ascii_hexdigit()) =>
            {
                rest
            }
            _ => return false,
        };
    }
    true
}

/// Escapes to characters; `None` if one is malformed (a lone surrogate too) or stands for NUL,
/// which no text may hold.
pub fn unescape(raw: &str) -> Option<String> {
    let mut out = String::with_capacity(raw.len());
    let mut rest = raw;
    while let Some(at) = rest.find('\\') {
        out.push_str(&rest[..at]);
        let mut chars = rest[at + 1..].chars();
        match chars.next()? {
            c @ ('"' | '\\' | '/') => out.push(c),
            'b' => out.push('\u{8}'),
            'f' => out.push('\u{c}'),
            'n' => out.push('\n'),
            'r' => out.push('\r'),
            't' => out.push('\t'),
            'u' => {
                let hex = |s: &str| {
                    s.get(1..5)
                        .filter(|h| h.bytes().all(|b| b.is_ascii_hexdigit()))
                        .and_then(|h| u32::from_str_radix(h, 16).ok())
                };
                let first = hex(&rest[at + 1..])?;
                chars = rest[at + 6..].chars();
                let code = match first {
                    0xd800..=0xdbff => {
                        let second = chars
                            .as_str()
                            .strip_prefix('\\')
                            .filter(|s| s.starts_with('u'))
                            .and_then(hex)?;
                        if !(0xdc00..=0xdfff).contains(&second) {
                            return None;
                        }
                        chars = chars.as_str()[6..].chars();
                        0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00)
                    }
                    code => code,
                };
                out.push(char::from_u32(code).filter(|c| *c != '\0')?);
            }
            _ => return None,
        }
        rest = chars.as_str();
    }
    out.push_str(rest);
    Some(out)
}
