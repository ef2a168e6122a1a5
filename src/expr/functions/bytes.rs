//! Functions of bytes (Postgres' chapter 9.5), and digests of text.

use super::Overload;
use super::kernel::{Bytea, Int4, Int8, Text, Uuid, functions};
use super::text::{negative_length, part};
use base64::engine::general_purpose::STANDARD;
use base64::{DecodeError, Engine};
use eddyline_types::value_parse::parse_bytes;
use eddyline_types::{Error, Result, SqlState};
use md5::Md5;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

fn invalid(message: impl Into<String>) -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
}

/// Base64 in lines of 76 characters, as in MIME.
fn base64(bytes: &[u8]) -> String {
    let lines: Vec<String> = bytes.chunks(57).map(|line| STANDARD.encode(line)).collect();
    lines.join("\n")
}

fn from_base64(text: &str) -> Result<Vec<u8>> {
    let letters: String = text.chars().filter(|c| !matches!(c, ' ' | '\t' | '\n' | '\r')).collect();
    STANDARD.decode(letters).map_err(|e| match e {
        DecodeError::InvalidByte(_, byte) if byte != b'=' => invalid(format!(
            "invalid symbol \"{}\" found while decoding base64 sequence",
            byte as char
        )),
        _ => invalid("invalid base64 end sequence")
            .with_hint("Input data is missing padding, is truncated, or is otherwise corrupted."),
    })
}

fn from_hex(text: &str) -> Result<Vec<u8>> {
    let letters: Vec<char> =
        text.chars().filter(|c| !matches!(c, ' ' | '\t' | '\n' | '\r')).collect();
    let digit = |c: char| {
        c.to_digit(16)
            .map(|d| d as u8)
            .ok_or_else(|| invalid(format!("invalid hexadecimal digit: \"{c}\"")))
    };
    let digits = letters.into_iter().map(digit).collect::<Result<Vec<_>>>()?;
    if digits.len() % 2 == 1 {
        return Err(invalid("invalid hexadecimal data: odd number of digits"));
    }
    Ok(digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect())
}

fn escape(bytes: &[u8]) -> String {
    let letter = |b: &u8| match b {
        b'\\' => "\\\\".to_owned(),
        0 | 0x80.. => format!("\\{b:03o}"),
        b => (*b as char).to_string(),
    };
    bytes.iter().map(letter).collect()
}

fn encode(bytes: &[u8], format: &str) -> Result<String> {
    match format.to_ascii_lowercase().as_str() {
        "hex" => Ok(hex(bytes)),
        "base64" => Ok(base64(bytes)),
        "escape" => Ok(escape(bytes)),
        _ => Err(invalid(format!("unrecognized encoding: \"{format}\""))),
    }
}

fn decode(text: &str, format: &str) -> Result<Vec<u8>> {
    match format.to_ascii_lowercase().as_str() {
        "hex" => from_hex(text),
        "base64" => from_base64(text),
        // A leading `\x` does not select hex format here.
        "escape" if text.starts_with("\\x") => {
            Err(Error::user(SqlState::INVALID_TEXT, "invalid input syntax for type bytea"))
        }
        "escape" => parse_bytes(text),
        _ => Err(invalid(format!("unrecognized encoding: \"{format}\""))),
    }
}

fn utf8_only(name: &str) -> Result<()> {
    let known = ["utf8", "utf-8", "unicode"].iter().any(|n| n.eq_ignore_ascii_case(name));
    let is_other = ["latin", "win", "iso", "koi8", "euc", "sjis", "big5", "gb", "sql_ascii"]
        .iter()
        .any(|n| name.to_lowercase().starts_with(n));
    match (known, is_other) {
        (true, _) => Ok(()),
        (false, true) => Err(Error::unsupported(format!("encoding \"{name}\" is not supported"))
            .with_hint("Texts are UTF8.")),
        (false, false) => Err(invalid(format!("invalid encoding name \"{name}\""))),
    }
}

fn to_text<'a>(bytes: &'a [u8], encoding: &str) -> Result<&'a str> {
    utf8_only(encoding)?;
    let wrong = |at: usize| {
        Error::user(
            SqlState("22021"),
            format!("invalid byte sequence for encoding \"UTF8\": 0x{:02x}", bytes[at]),
        )
    };
    let text = std::str::from_utf8(bytes).map_err(|e| wrong(e.valid_up_to()))?;
    match text.find('\0') {
        Some(at) => Err(wrong(at)),
        None => Ok(text),
    }
}

fn index(at: i64, count: usize) -> Result<usize> {
    let range = || {
        Error::user(
            SqlState("2202E"),
            format!("index {at} out of valid range, 0..{}", count as i64 - 1),
        )
    };
    usize::try_from(at).ok().filter(|at| *at < count).ok_or_else(range)
}

fn slice(bytes: &[u8], from: i32, count: Option<i32>) -> Result<&[u8]> {
    let (start, end) = part(from, count)?;
    let start = start.min(bytes.len());
    Ok(&bytes[start..end.clamp(start, bytes.len())])
}

fn overlay(bytes: &[u8], new: &[u8], from: i32, count: i32) -> Result<Vec<u8>> {
    if from <= 0 {
        return Err(negative_length());
    }
    let after = from
        .checked_add(count)
        .ok_or_else(|| Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "integer out of range"))?;
    Ok([slice(bytes, 1, Some(from - 1))?, new, slice(bytes, after, None)?].concat())
}

fn trimmed<'a>(bytes: &'a [u8], set: &[u8], start: bool, end: bool) -> &'a [u8] {
    let stays = |byte: &u8| crate::interrupt::check().is_err() || !set.contains(byte);
    let from = if start { bytes.iter().position(stays).unwrap_or(bytes.len()) } else { 0 };
    let to = if end { bytes.iter().rposition(stays).map_or(0, |at| at + 1) } else { bytes.len() };
    &bytes[from..to.max(from)]
}

fn position(bytes: &[u8], part: &[u8]) -> i32 {
    if part.is_empty() {
        1
    } else {
        bytes.windows(part.len()).position(|w| w == part).map_or(0, |at| at as i32 + 1)
    }
}

pub(super) fn all() -> Vec<Overload> {
    functions! {
        "length"(bytes: Bytea) -> Int4 { bytes.len() as i32 }
        "length"(bytes: Bytea, encoding: Text) -> Int4 { to_text(bytes, encoding)?.chars().count() as i32 }
        "octet_length"(bytes: Bytea) -> Int4 { bytes.len() as i32 }
        "bit_length"(bytes: Bytea) -> Int4 { bytes.len() as i32 * 8 }
        "bit_count"(bytes: Bytea) -> Int8 { bytes.iter().map(|b| i64::from(b.count_ones())).sum::<i64>() }
        "||"(left: Bytea, right: Bytea) -> Bytea { [left, right].concat() }
        "substring"(bytes: Bytea, from: Int4) -> Bytea { slice(bytes, from, None) }
        "substring"(bytes: Bytea, from: Int4, count: Int4) -> Bytea { slice(bytes, from, Some(count)) }
        "substr"(bytes: Bytea, from: Int4) -> Bytea { slice(bytes, from, None) }
        "substr"(bytes: Bytea, from: Int4, count: Int4) -> Bytea { slice(bytes, from, Some(count)) }
        "overlay"(bytes: Bytea, new: Bytea, from: Int4) -> Bytea { overlay(bytes, new, from, new.len() as i32) }
        "overlay"(bytes: Bytea, new: Bytea, from: Int4, count: Int4) -> Bytea { overlay(bytes, new, from, count) }
        "position"(bytes: Bytea, part: Bytea) -> Int4 { position(bytes, part) }
        "btrim"(bytes: Bytea, set: Bytea) -> Bytea { trimmed(bytes, set, true, true) }
        "ltrim"(bytes: Bytea, set: Bytea) -> Bytea { trimmed(bytes, set, true, false) }
        "rtrim"(bytes: Bytea, set: Bytea) -> Bytea { trimmed(bytes, set, false, true) }
        "get_byte"(bytes: Bytea, at: Int4) -> Int4 { i32::from(bytes[index(at.into(), bytes.len())?]) }
        "set_byte"(bytes: Bytea, at: Int4, value: Int4) -> Bytea {
            let at = index(at.into(), bytes.len())?;
            let mut new = bytes.to_vec();
            new[at] = value as u8;
            new
        }
        "get_bit"(bytes: Bytea, at: Int8) -> Int4 {
            let at = index(at, bytes.len() * 8)?;
            i32::from(bytes[at / 8] >> (at % 8) & 1)
        }
        "set_bit"(bytes: Bytea, at: Int8, value: Int4) -> Bytea {
            let at = index(at, bytes.len() * 8)?;
            if !matches!(value, 0 | 1) {
                return Err(invalid("new bit must be 0 or 1"));
            }
            let mut new = bytes.to_vec();
            new[at / 8] = new[at / 8] & !(1 << (at % 8)) | (value as u8) << (at % 8);
            new
        }
        "encode"(bytes: Bytea, format: Text) -> Text { encode(bytes, format) }
        "decode"(text: Text, format: Text) -> Bytea { decode(text, format) }
        "convert_from"(bytes: Bytea, encoding: Text) -> Text { to_text(bytes, encoding) }
        "convert_to"(text: Text, encoding: Text) -> Bytea {
            utf8_only(encoding)?;
            text.as_bytes()
        }
        "gen_random_uuid"() -> Uuid { super::extensions::random_uuid() }
        "md5"(text: Text) -> Text { hex(&Md5::digest(text)) }
        "md5"(bytes: Bytea) -> Text { hex(&Md5::digest(bytes)) }
        "eddy_crc32"(bytes: Bytea) -> Int8 { i64::from(crc32fast::hash(bytes)) }
        "sha224"(bytes: Bytea) -> Bytea { Sha224::digest(bytes).to_vec() }
        "sha256"(bytes: Bytea) -> Bytea { Sha256::digest(bytes).to_vec() }
        "sha384"(bytes: Bytea) -> Bytea { Sha384::digest(bytes).to_vec() }
        "sha512"(bytes: Bytea) -> Bytea { Sha512::digest(bytes).to_vec() }
    }
}

/// Signatures of DataFusion's hash functions that PostgreSQL lacks. Only plans stored by the first
/// release call them.
pub(super) fn stored_only() -> Vec<Overload> {
    functions! {
        "sha224"(text: Text) -> Bytea { Sha224::digest(text).to_vec() }
        "sha256"(text: Text) -> Bytea { Sha256::digest(text).to_vec() }
        "sha384"(text: Text) -> Bytea { Sha384::digest(text).to_vec() }
        "sha512"(text: Text) -> Bytea { Sha512::digest(text).to_vec() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_go_there_and_back() {
        for count in 0..200 {
            let bytes: Vec<u8> = (0..count).map(|i| (i * 37) as u8).collect();
            for format in ["hex", "base64", "escape"] {
                assert_eq!(
                    decode(&encode(&bytes, format).unwrap(), format).unwrap(),
                    bytes,
                    "{format}"
                );
            }
        }
        assert_eq!(base64(b"ab"), "YWI=");
        for wrong in ["YWI", "Y===", "YW=I", "ä"] {
            assert!(from_base64(wrong).is_err(), "{wrong}");
        }
    }
}
