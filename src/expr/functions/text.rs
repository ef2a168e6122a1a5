//! Functions of text (Postgres' chapter 9.4). Positions and lengths count characters.

use super::Overload;
use super::kernel::{Bool, Int4, Int8, Text, TextList, functions};
use crate::{interrupt, memory};
use arrow::array::{Array, ArrayRef, AsArray};
pub use eddyline_types::identifier::quote_ident;
use eddyline_types::{Error, Result, SqlState};
use regex::Regex;
use std::borrow::Cow;
use std::sync::LazyLock;
use unicode_normalization::UnicodeNormalization;

/// The maximum size of a value, as in PostgreSQL.
const MAX_BYTES: usize = 1 << 30;

pub(super) fn too_long() -> Error {
    Error::user(SqlState::LIMIT_EXCEEDED, "requested length too large")
}

/// Reserves memory to build a string and copy it into its column.
pub(super) fn reserve_text(bytes: usize) -> Result<()> {
    if bytes > MAX_BYTES { Err(too_long()) } else { memory::reserve(2 * bytes) }
}

pub(super) fn negative_length() -> Error {
    Error::user(SqlState("22011"), "negative substring length not allowed")
}

/// Byte position of a character, or the end.
fn byte_at(text: &str, characters: usize) -> usize {
    if text.is_ascii() {
        return characters.min(text.len());
    }
    text.char_indices().nth(characters).map_or(text.len(), |(at, _)| at)
}

fn length(text: &str) -> usize {
    if text.is_ascii() { text.len() } else { text.chars().count() }
}

/// The first `count` characters. A negative count drops that many from the end.
fn left(text: &str, count: i32) -> &str {
    let count = if count < 0 {
        length(text).saturating_sub(count.unsigned_abs() as usize)
    } else {
        count as usize
    };
    &text[..byte_at(text, count)]
}

fn right(text: &str, count: i32) -> &str {
    let all = length(text);
    let skip =
        if count < 0 { count.unsigned_abs() as usize } else { all.saturating_sub(count as usize) };
    &text[byte_at(text, skip)..]
}

/// The 0-based bounds of a substring. `from` is 1-based and may precede the text.
pub(super) fn part(from: i32, count: Option<i32>) -> Result<(usize, usize)> {
    let start = i64::from(from) - 1;
    let end = match count {
        Some(count) if count < 0 => return Err(negative_length()),
        Some(count) => start + i64::from(count),
        None => i64::MAX,
    };
    Ok((start.max(0) as usize, end.max(0) as usize))
}

fn substring(text: &str, from: i32, count: Option<i32>) -> Result<&str> {
    let (start, end) = part(from, count)?;
    let rest = &text[byte_at(text, start)..];
    Ok(&rest[..byte_at(rest, end.saturating_sub(start))])
}

fn overlay(text: &str, new: &str, from: i32, count: i32) -> Result<String> {
    if from <= 0 {
        return Err(negative_length());
    }
    let after = from
        .checked_add(count)
        .ok_or_else(|| Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "integer out of range"))?;
    Ok(format!("{}{new}{}", substring(text, 1, Some(from - 1))?, substring(text, after, None)?))
}

/// Repeats `fill` to `count` characters.
fn filling(fill: &str, count: usize) -> Result<String> {
    if count.saturating_mul(4) > MAX_BYTES {
        return Err(too_long());
    }
    let characters = length(fill);
    reserve_text(count.div_ceil(characters) * fill.len())?;
    let mut filling = fill.repeat(count / characters);
    filling.push_str(&fill[..byte_at(fill, count % characters)]);
    Ok(filling)
}

fn pad(text: &str, wanted: i32, fill: &str, on_the_left: bool) -> Result<String> {
    let (wanted, has) = (wanted.max(0) as usize, length(text));
    if has >= wanted || fill.is_empty() {
        return Ok(text[..byte_at(text, wanted)].to_owned());
    }
    let filling = filling(fill, wanted - has)?;
    Ok(if on_the_left { filling + text } else { format!("{text}{filling}") })
}

fn repeat(text: &str, count: i32) -> Result<String> {
    let count = count.max(0) as usize;
    reserve_text(text.len().saturating_mul(count)).map(|()| text.repeat(count))
}

fn replace<'a>(text: &'a str, from: &str, to: &str) -> Result<Cow<'a, str>> {
    /// Results that cannot be larger are not measured first.
    const SMALL: usize = 1 << 16;
    if from.is_empty() {
        return Ok(Cow::Borrowed(text));
    }
    if to.len() > from.len() && text.len().saturating_mul(to.len()) > SMALL {
        reserve_text(
            text.len() + text.matches(from).count().saturating_mul(to.len() - from.len()),
        )?;
    }
    Ok(Cow::Owned(text.replace(from, to)))
}

fn split_part<'a>(text: &'a str, at: &str, number: i32) -> Result<&'a str> {
    if number == 0 {
        return Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            "field position must not be zero",
        ));
    }
    if at.is_empty() {
        return Ok(if number.unsigned_abs() == 1 { text } else { "" });
    }
    let index = number.unsigned_abs() as usize - 1;
    Ok(if number > 0 { text.split(at).nth(index) } else { text.rsplit(at).nth(index) }
        .unwrap_or(""))
}

/// The case mapping of a character if it is a single character, else the character itself.
fn one(mut letters: impl Iterator<Item = char>, letter: char) -> char {
    match (letters.next(), letters.next()) {
        (Some(one), None) => one,
        _ => letter,
    }
}

fn upper(text: &str) -> String {
    if text.is_ascii() {
        text.to_ascii_uppercase()
    } else {
        text.chars().map(|c| one(c.to_uppercase(), c)).collect()
    }
}

fn lower(text: &str) -> String {
    if text.is_ascii() {
        text.to_ascii_lowercase()
    } else {
        text.chars().map(|c| one(c.to_lowercase(), c)).collect()
    }
}

fn initcap(text: &str) -> String {
    let mut in_word = false;
    let cased = text.chars().map(|c| {
        let cased = if in_word { one(c.to_lowercase(), c) } else { one(c.to_uppercase(), c) };
        in_word = c.is_alphanumeric();
        cased
    });
    cased.collect()
}

fn translate(text: &str, from: &str, to: &str) -> String {
    text.chars()
        .take_while(|_| interrupt::check().is_ok())
        .filter_map(|c| match from.chars().position(|f| f == c) {
            Some(at) => to.chars().nth(at),
            None => Some(c),
        })
        .collect()
}

fn chr(code: i32) -> Result<String> {
    match u32::try_from(code) {
        Ok(0) => Err(Error::user(SqlState::LIMIT_EXCEEDED, "null character not permitted")),
        Ok(code) => char::from_u32(code).map(String::from).ok_or_else(|| {
            Error::user(
                SqlState::LIMIT_EXCEEDED,
                format!("requested character too large for encoding: {code}"),
            )
        }),
        Err(_) => {
            Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, "character number must be positive"))
        }
    }
}

/// Quotes a string as an SQL literal.
pub fn quote_literal(text: &str) -> String {
    let quoted = text.replace('\'', "''");
    if text.contains('\\') {
        format!("E'{}'", quoted.replace('\\', "\\\\"))
    } else {
        format!("'{quoted}'")
    }
}

fn string_to_array(text: &str, at: Option<&str>, null: Option<&str>) -> Vec<Option<String>> {
    let value = |part: &str| (Some(part) != null).then(|| part.to_owned());
    match at {
        _ if text.is_empty() => Vec::new(),
        None => text.chars().map(|c| value(c.encode_utf8(&mut [0; 4]))).collect(),
        Some("") => vec![value(text)],
        Some(at) => text.split(at).map(value).collect(),
    }
}

fn is_in(characters: &str) -> impl Fn(char) -> bool + '_ {
    move |c| interrupt::check().is_ok() && characters.contains(c)
}

fn escaped(text: &str) -> Result<String> {
    let wrong = || Error::user(SqlState::SYNTAX_ERROR, "invalid Unicode escape");
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('\\') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('\\') {
            out.push('\\');
            rest = after;
            continue;
        }
        let (skip, digits) = match rest.chars().next() {
            Some('+') => (1, 6),
            Some('u') => (1, 4),
            Some('U') => (1, 8),
            _ => (0, 4),
        };
        let code = rest
            .get(skip..skip + digits)
            .filter(|d| d.bytes().all(|b| b.is_ascii_hexdigit()))
            .ok_or_else(wrong)?;
        let code = u32::from_str_radix(code, 16).map_err(|_| wrong())?;
        out.push(char::from_u32(code).filter(|c| *c != '\0').ok_or_else(wrong)?);
        rest = &rest[skip + digits..];
    }
    out.push_str(rest);
    Ok(out)
}

fn normalized(text: &str, form: &str) -> Result<String> {
    Ok(match form.to_uppercase().as_str() {
        "NFC" => text.nfc().collect(),
        "NFD" => text.nfd().collect(),
        "NFKC" => text.nfkc().collect(),
        "NFKD" => text.nfkd().collect(),
        _ => {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("invalid normalization form: {form}"),
            ));
        }
    })
}

/// The parts of a qualified name. Unless `strict`, anything may follow it.
fn identifiers(text: &str, strict: bool) -> Result<Vec<Option<String>>> {
    static PART: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r#"^\s*(?:"((?:[^"]|"")+)"|([A-Za-z_[^\x00-\x7f]][\w$[^\x00-\x7f]]*))\s*"#)
            .expect("a valid pattern")
    });
    let wrong = || {
        Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("string is not a valid identifier: \"{text}\""),
        )
    };
    let (mut parts, mut rest) = (Vec::new(), text);
    loop {
        let found = PART.captures(rest).ok_or_else(wrong)?;
        parts.push(Some(found.get(1).map_or_else(
            || found[2].to_ascii_lowercase(),
            |quoted| quoted.as_str().replace("\"\"", "\""),
        )));
        rest = &rest[found[0].len()..];
        match rest.strip_prefix('.') {
            Some(next) => rest = next,
            None if strict && !rest.is_empty() => return Err(wrong()),
            None => return Ok(parts),
        }
    }
}

pub(super) fn all() -> Vec<Overload> {
    let mut all = functions! {
        "length"(text: Text) -> Int4 { length(text) as i32 }
        "normalize"(text: Text) -> Text { normalized(text, "NFC") }
        "normalize"(text: Text, form: Text) -> Text { normalized(text, form) }
        "is_normalized"(text: Text, form: Text) -> Bool { normalized(text, form)? == text }
        "parse_ident"(text: Text) -> TextList { identifiers(text, true) }
        "parse_ident"(text: Text, strict: Bool) -> TextList { identifiers(text, strict) }
        "char_length"(text: Text) -> Int4 { length(text) as i32 }
        "character_length"(text: Text) -> Int4 { length(text) as i32 }
        "octet_length"(text: Text) -> Int4 { text.len() as i32 }
        "bit_length"(text: Text) -> Int4 { text.len() as i32 * 8 }
        "upper"(text: Text) -> Text { upper(text) }
        "lower"(text: Text) -> Text { lower(text) }
        "initcap"(text: Text) -> Text { initcap(text) }
        "reverse"(text: Text) -> Text { text.chars().rev().collect::<String>() }
        "left"(text: Text, count: Int4) -> Text { left(text, count) }
        "right"(text: Text, count: Int4) -> Text { right(text, count) }
        "lpad"(text: Text, length: Int4) -> Text { pad(text, length, " ", true) }
        "lpad"(text: Text, length: Int4, fill: Text) -> Text { pad(text, length, fill, true) }
        "rpad"(text: Text, length: Int4) -> Text { pad(text, length, " ", false) }
        "rpad"(text: Text, length: Int4, fill: Text) -> Text { pad(text, length, fill, false) }
        "btrim"(text: Text) -> Text { text.trim_matches(' ') }
        "btrim"(text: Text, characters: Text) -> Text { text.trim_matches(is_in(characters)) }
        "trim"(text: Text) -> Text { text.trim_matches(' ') }
        "trim"(text: Text, characters: Text) -> Text { text.trim_matches(is_in(characters)) }
        "ltrim"(text: Text) -> Text { text.trim_start_matches(' ') }
        "ltrim"(text: Text, characters: Text) -> Text { text.trim_start_matches(is_in(characters)) }
        "rtrim"(text: Text) -> Text { text.trim_end_matches(' ') }
        "rtrim"(text: Text, characters: Text) -> Text { text.trim_end_matches(is_in(characters)) }
        "repeat"(text: Text, count: Int4) -> Text { repeat(text, count) }
        "replace"(text: Text, from: Text, to: Text) -> Text {
            replace(text, from, to)
        }
        "translate"(text: Text, from: Text, to: Text) -> Text { translate(text, from, to) }
        "split_part"(text: Text, at: Text, number: Int4) -> Text { split_part(text, at, number) }
        "strpos"(text: Text, part: Text) -> Int4 { text.find(part).map_or(0, |at| length(&text[..at]) as i32 + 1) }
        "position"(text: Text, part: Text) -> Int4 { text.find(part).map_or(0, |at| length(&text[..at]) as i32 + 1) }
        "substring"(text: Text, from: Int4) -> Text { substring(text, from, None) }
        "substring"(text: Text, from: Int4, count: Int4) -> Text { substring(text, from, Some(count)) }
        "substr"(text: Text, from: Int4) -> Text { substring(text, from, None) }
        "substr"(text: Text, from: Int4, count: Int4) -> Text { substring(text, from, Some(count)) }
        "overlay"(text: Text, new: Text, from: Int4) -> Text { overlay(text, new, from, length(new) as i32) }
        "overlay"(text: Text, new: Text, from: Int4, count: Int4) -> Text { overlay(text, new, from, count) }
        "starts_with"(text: Text, start: Text) -> Bool { text.starts_with(start) }
        "^@"(text: Text, start: Text) -> Bool { text.starts_with(start) }
        "ascii"(text: Text) -> Int4 { text.chars().next().map_or(0, |c| c as i32) }
        "chr"(code: Int4) -> Text { chr(code) }
        "to_hex"(value: Int4) -> Text { format!("{value:x}") }
        "to_hex"(value: Int8) -> Text { format!("{value:x}") }
        "quote_ident"(name: Text) -> Text { quote_ident(name) }
        "quote_literal"(text: Text) -> Text { quote_literal(text) }
        "unistr"(text: Text) -> Text { escaped(text) }
        "||"(left: Text, right: Text) -> Text { [left, right].concat() }
    };
    // These functions are not strict.
    use super::types::ArgType;
    let list = |args, kernel| Overload {
        name: "string_to_array",
        args,
        variadic: false,
        returns: super::ResultType::Type(ArgType::List(&ArgType::Text)),
        kernel,
    };
    all.push(list(&[ArgType::Text, ArgType::Text], to_arrays));
    all.push(list(&[ArgType::Text, ArgType::Text, ArgType::Text], to_arrays));
    all
}

fn to_arrays(call: &super::kernel::KernelCall<'_>) -> Result<ArrayRef> {
    use super::kernel::{Emit, KernelType};
    let column = |i: usize| call.args.get(i).map(|a| a.as_string::<i32>());
    let text = |i: usize, row: usize| {
        column(i)
            .map(|c| (c, call.at(i, row)))
            .filter(|(c, at)| c.is_valid(*at))
            .map(|(c, at)| c.value(at))
    };
    let mut out = TextList::builder(call.rows);
    for row in 0..call.rows {
        memory::check()?;
        let parts = text(0, row).map(|t| string_to_array(t, text(1, row), text(2, row)));
        Emit::<TextList>::emit(parts, &mut out)?;
    }
    Ok(TextList::finish(out))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_count_characters() {
        assert_eq!(
            (
                left("日本語", 2),
                left("hello", -2),
                left("a", -5),
                right("日本語", 1),
                right("hello", -2)
            ),
            ("日本", "hel", "", "語", "llo")
        );
        assert_eq!(substring("abc", 0, Some(2)).unwrap(), "a");
        assert_eq!(substring("日本語", 2, None).unwrap(), "本語");
        assert_eq!(substring("abc", -5, Some(3)).unwrap(), "");
        assert_eq!(substring("abc", i32::MIN, Some(i32::MAX)).unwrap(), "");
        assert_eq!(substring("abc", 2, Some(i32::MAX)).unwrap(), "bc");
        assert_eq!(overlay("abcdef", "XX", 2, 2).unwrap(), "aXXdef");
        assert_eq!(
            (split_part("a,b,c", ",", -1).unwrap(), split_part("a", "", 2).unwrap()),
            ("c", "")
        );
        assert_eq!(
            (pad("5", 3, "0", true).unwrap(), pad("abc", 2, "x", false).unwrap()),
            ("005".into(), "ab".into())
        );
        assert!(repeat("abc", i32::MAX).is_err() && pad("", i32::MAX, "x", true).is_err());
    }

    #[test]
    fn words_are_quoted_where_they_must_be() {
        assert_eq!(
            [quote_ident("abc_1"), quote_ident("A b"), quote_ident("select"), quote_ident("1a")]
                .map(|s| s.into_owned()),
            ["abc_1", "\"A b\"", "\"select\"", "\"1a\""]
        );
        assert_eq!(
            (quote_literal("it's"), quote_literal("a\\b")),
            ("'it''s'".into(), "E'a\\\\b'".into())
        );
    }
}
