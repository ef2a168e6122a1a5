//! Converts the text in the binary log to UTF-8 as the server would.
//!
//! The tables for legacy character sets come from the server, because they differ from those of
//! other libraries in single characters.

use super::MySqlClient;
use crate::connectors::database::field;
use crate::connectors::database::login::DatabaseDialect::MySql;
use eddyline_types::Result;
use encoding_rs::Encoding;
use std::collections::HashMap;

/// A character set other than UTF-8.
pub(super) enum Charset {
    Standard(&'static Encoding),
    Utf32,
    /// Characters by their bytes, as a big-endian number.
    Table(HashMap<u32, char>),
}

impl Charset {
    /// `None` for UTF-8.
    pub async fn load(client: &mut MySqlClient, name: &str) -> Result<Option<Charset>> {
        let standard = |encoding| Ok(Some(Charset::Standard(encoding)));
        let codes = match name {
            "utf8mb4" | "utf8mb3" | "utf8" | "ascii" => return Ok(None),
            "utf16" | "ucs2" => return standard(encoding_rs::UTF_16BE),
            "utf16le" => return standard(encoding_rs::UTF_16LE),
            "utf32" => return Ok(Some(Charset::Utf32)),
            "ujis" | "eucjpms" => {
                "UNION ALL SELECT n FROM pairs UNION ALL SELECT n + 9371648 FROM pairs"
            }
            "sjis" | "cp932" | "big5" | "gbk" | "gb2312" | "gb18030" | "euckr" => {
                "UNION ALL SELECT n FROM pairs"
            }
            _ => "",
        };
        let digits =
            (0..16).map(|digit| format!("SELECT {digit}")).collect::<Vec<_>>().join(" UNION ALL ");
        let sql = format!(
            "WITH digits(n) AS ({digits}), bytes(n) AS (SELECT a.n * 16 + b.n FROM digits a, digits b),
                  pairs(n) AS (SELECT a.n * 256 + b.n FROM bytes a, bytes b WHERE a.n >= 128), codes(n) AS (SELECT n FROM bytes {codes})
             SELECT n, CONVERT(CHAR(n USING {}) USING utf8mb4) FROM codes",
            MySql.identifier(name)
        );
        // Bytes that are not one character give NULL or several.
        let rows = client.query(&sql).await?;
        Ok(Some(Charset::Table(
            rows.iter()
                .filter_map(|row| field(row, 0).parse().ok().zip(field(row, 1).parse().ok()))
                .collect(),
        )))
    }

    pub fn decode(&self, mut bytes: &[u8]) -> String {
        let code = |bytes: &[u8]| bytes.iter().fold(0, |code, byte| code << 8 | u32::from(*byte));
        let table = match self {
            Charset::Standard(encoding) => {
                return encoding.decode_without_bom_handling(bytes).0.into_owned();
            }
            Charset::Utf32 => {
                return bytes
                    .chunks(4)
                    .map(|bytes| char::from_u32(code(bytes)).unwrap_or('?'))
                    .collect();
            }
            Charset::Table(table) => table,
        };
        let mut text = String::with_capacity(bytes.len());
        while !bytes.is_empty() {
            let known =
                (1..=3).find_map(|length| Some((length, *table.get(&code(bytes.get(..length)?))?)));
            // Only gb18030 has characters of four bytes.
            let long = || {
                Some((
                    4,
                    encoding_rs::GB18030
                        .decode_without_bom_handling_and_without_replacement(bytes.get(..4)?)?
                        .parse()
                        .ok()?,
                ))
            };
            let (length, character) = known.or_else(long).unwrap_or((1, '?'));
            text.push(character);
            bytes = &bytes[length..];
        }
        text
    }
}
