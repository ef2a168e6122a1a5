//! Client character sets. Inside the server, all text is UTF-8.

use crate::{Error, Result, SqlState};
use encoding_rs::Encoding;
use std::borrow::Cow;

/// A value of `client_encoding`, or of COPY's ENCODING.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientEncoding {
    name: &'static str,
    mapping: CharsetMapping,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CharsetMapping {
    Utf8,
    /// Each byte is its code point. `encoding_rs` takes the name for Windows-1252.
    Latin1,
    Table(&'static Encoding),
}

/// PostgreSQL's name, another spelling, and the mapping.
const ENCODINGS: [(&str, &str, CharsetMapping); 17] = [
    ("UTF8", "UNICODE", CharsetMapping::Utf8),
    ("SQL_ASCII", "SQL_ASCII", CharsetMapping::Utf8),
    ("LATIN1", "ISO88591", CharsetMapping::Latin1),
    ("LATIN2", "ISO88592", CharsetMapping::Table(encoding_rs::ISO_8859_2)),
    ("LATIN9", "ISO885915", CharsetMapping::Table(encoding_rs::ISO_8859_15)),
    ("ISO_8859_5", "ISO88595", CharsetMapping::Table(encoding_rs::ISO_8859_5)),
    ("ISO_8859_7", "ISO88597", CharsetMapping::Table(encoding_rs::ISO_8859_7)),
    ("KOI8R", "KOI8", CharsetMapping::Table(encoding_rs::KOI8_R)),
    ("WIN866", "WINDOWS866", CharsetMapping::Table(encoding_rs::IBM866)),
    ("WIN1250", "WINDOWS1250", CharsetMapping::Table(encoding_rs::WINDOWS_1250)),
    ("WIN1251", "WINDOWS1251", CharsetMapping::Table(encoding_rs::WINDOWS_1251)),
    ("WIN1252", "WINDOWS1252", CharsetMapping::Table(encoding_rs::WINDOWS_1252)),
    ("WIN1253", "WINDOWS1253", CharsetMapping::Table(encoding_rs::WINDOWS_1253)),
    ("WIN1254", "WINDOWS1254", CharsetMapping::Table(encoding_rs::WINDOWS_1254)),
    ("WIN1255", "WINDOWS1255", CharsetMapping::Table(encoding_rs::WINDOWS_1255)),
    ("WIN1256", "WINDOWS1256", CharsetMapping::Table(encoding_rs::WINDOWS_1256)),
    ("WIN1257", "WINDOWS1257", CharsetMapping::Table(encoding_rs::WINDOWS_1257)),
];

impl Default for ClientEncoding {
    fn default() -> Self {
        ClientEncoding { name: "UTF8", mapping: CharsetMapping::Utf8 }
    }
}

impl ClientEncoding {
    /// Names are compared by their letters and digits: drivers write `'utf-8'`, with the quotes.
    pub fn named(wanted: &str) -> Result<Self> {
        let letters = |name: &'static str| name.bytes().filter(u8::is_ascii_alphanumeric);
        let given = || {
            wanted.bytes().filter(u8::is_ascii_alphanumeric).map(|byte| byte.to_ascii_uppercase())
        };
        let found = ENCODINGS
            .iter()
            .find(|(name, other, _)| given().eq(letters(name)) || given().eq(letters(other)));
        found.map(|&(name, _, mapping)| ClientEncoding { name, mapping }).ok_or_else(|| {
            Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("encoding \"{wanted}\" is not supported"),
            )
            .with_hint(format!(
                "Available values: {}.",
                ENCODINGS.map(|(name, ..)| name).join(", ")
            ))
        })
    }

    /// As PostgreSQL spells it.
    pub fn name(self) -> &'static str {
        self.name
    }

    /// Whether text passes unchanged.
    pub fn is_utf8(self) -> bool {
        self.mapping == CharsetMapping::Utf8
    }

    /// Decodes a client's bytes. NUL is rejected.
    pub fn decode(self, bytes: &[u8]) -> Result<Cow<'_, str>> {
        let invalid = |byte: u8| {
            Error::user(
                SqlState("22021"),
                format!("invalid byte sequence for encoding \"{}\": 0x{byte:02x}", self.name),
            )
        };
        if bytes.contains(&0) {
            return Err(invalid(0));
        }
        match self.mapping {
            CharsetMapping::Utf8 => std::str::from_utf8(bytes)
                .map(Cow::Borrowed)
                .map_err(|e| invalid(bytes[e.valid_up_to()])),
            CharsetMapping::Latin1 => Ok(encoding_rs::mem::decode_latin1(bytes)),
            CharsetMapping::Table(table) => {
                table.decode_without_bom_handling_and_without_replacement(bytes).ok_or_else(|| {
                    let is_unmapped = |byte: &&u8| {
                        table
                            .decode_without_bom_handling_and_without_replacement(&[**byte])
                            .is_none()
                    };
                    invalid(bytes.iter().find(is_unmapped).copied().unwrap_or_default())
                })
            }
        }
    }

    fn byte_of(self, character: char) -> Option<u8> {
        match self.mapping {
            CharsetMapping::Table(table) if !character.is_ascii() => {
                let mut buffer = [0; 4];
                let (bytes, _, is_lossy) = table.encode(character.encode_utf8(&mut buffer));
                bytes.first().copied().filter(|_| !is_lossy)
            }
            _ => u8::try_from(character).ok(),
        }
    }

    /// Converts the UTF-8 from `start` on, in place. After an error it is there with `?` for each
    /// character that the client lacks.
    pub fn encode_from(self, out: &mut Vec<u8>, start: usize) -> Result<()> {
        if self.is_utf8() || out[start..].is_ascii() {
            return Ok(());
        }
        let (text, mut lacking) = (out.split_off(start), None);
        for character in String::from_utf8_lossy(&text).chars() {
            let byte = self.byte_of(character);
            lacking = lacking.or(byte.is_none().then_some(character));
            out.push(byte.unwrap_or(b'?'));
        }
        lacking.map_or(Ok(()), |character| {
            Err(Error::user(
                SqlState("22P05"),
                format!(
                    "character U+{:04X} has no equivalent in encoding \"{}\"",
                    u32::from(character),
                    self.name
                ),
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_converted_both_ways_or_refused() {
        for (name, text, bytes) in [
            ("iso-8859-1", "aé\u{80}", &b"a\xe9\x80"[..]),
            ("win1252", "é€", b"\xe9\x80"),
            ("'utf-8'", "é", b"\xc3\xa9"),
        ] {
            let encoding = ClientEncoding::named(name).unwrap();
            let mut out = text.as_bytes().to_vec();
            encoding.encode_from(&mut out, 0).unwrap();
            assert_eq!((&out[..], &*encoding.decode(bytes).unwrap()), (bytes, text));
        }
        let mut out = "a€".as_bytes().to_vec();
        assert_eq!(
            ClientEncoding::named("latin1")
                .unwrap()
                .encode_from(&mut out, 0)
                .unwrap_err()
                .sqlstate()
                .0,
            "22P05"
        );
        assert_eq!(out, b"a?");
        assert!(
            ClientEncoding::default().decode(b"a\0").is_err()
                && ClientEncoding::named("EBCDIC").is_err()
        );
    }
}
