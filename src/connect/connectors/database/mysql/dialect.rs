//! The settings of the server and of a client's session that decide what a logged statement means.

use super::client::MySqlClient;
use crate::connectors::database::{field, first};
use eddyline_types::Result;
use encoding_rs::Encoding;
use mysql_async::binlog::StatusVarKey;
use mysql_async::binlog::events::StatusVars;
use mysql_common::binlog::events::StatusVarVal;
use std::collections::BTreeMap;

/// Bits of `sql_mode`.
const ANSI_QUOTES: u64 = 1 << 2;
const NO_BACKSLASH_ESCAPES: u64 = 1 << 20;

/// What a server's statements have in common.
pub(super) struct ServerDialect {
    /// The character set of each collation ID.
    charsets: BTreeMap<u16, String>,
    logs_cascades: bool,
}

/// How to read one statement.
#[derive(Clone, Copy, Default)]
pub(super) struct StatementDialect {
    pub is_mariadb: bool,
    /// The changes of cascading foreign keys are in the log.
    pub logs_cascades: bool,
    /// Characters outside ASCII may differ from those that the server read.
    pub is_inexact: bool,
    sql_mode: u64,
}

impl StatementDialect {
    /// Whether a backslash escapes between these quotes.
    pub fn escapes(self, quote: char) -> bool {
        let is_string = quote == '\'' || quote == '"' && self.sql_mode & ANSI_QUOTES == 0;
        is_string && self.sql_mode & NO_BACKSLASH_ESCAPES == 0
    }
}

impl ServerDialect {
    pub async fn read(client: &mut MySqlClient) -> Result<Self> {
        let rows = client
            .query("SELECT id, character_set_name FROM information_schema.collations")
            .await?;
        let charset = |row: &Vec<_>| Some((field(row, 0).parse().ok()?, field(row, 1).to_owned()));
        let native = client
            .query("SHOW GLOBAL VARIABLES WHERE variable_name = 'innodb_native_foreign_keys'")
            .await?;
        Ok(ServerDialect {
            charsets: rows.iter().filter_map(charset).collect(),
            logs_cascades: first(&native, 1) == "OFF",
        })
    }

    /// The text of a statement, which is logged in its client's character set.
    pub fn decode(
        &self,
        bytes: &[u8],
        status: &StatusVars<'_>,
        is_mariadb: bool,
    ) -> (String, StatementDialect) {
        let [charset, mode] =
            [StatusVarKey::Charset, StatusVarKey::SqlMode].map(|key| status.get_status_var(key));
        let charset = match charset.as_ref().map(|of| of.get_value()) {
            Some(Ok(StatusVarVal::Charset { charset_client, .. })) => {
                self.charsets.get(&charset_client)
            }
            _ => None,
        };
        let sql_mode = match mode.as_ref().map(|of| of.get_value()) {
            Some(Ok(StatusVarVal::SqlMode(mode))) => mode.0,
            _ => 0,
        };
        // In some of these a character's second byte may be a quote or a backslash.
        let (label, is_exact) = match charset.map_or("utf8mb4", String::as_str) {
            "utf8mb4" | "utf8mb3" | "utf8" | "binary" => ("utf-8", true),
            "latin1" => ("windows-1252", true),
            "cp932" => ("sjis", false),
            "euckr" => ("euc-kr", false),
            other => (other, false),
        };
        let encoding = Encoding::for_label(label.as_bytes()).unwrap_or(encoding_rs::WINDOWS_1252);
        let (text, is_malformed) = encoding.decode_without_bom_handling(bytes);
        let is_inexact = is_malformed || !is_exact && !bytes.is_ascii();
        (
            text.into_owned(),
            StatementDialect {
                is_mariadb,
                logs_cascades: self.logs_cascades,
                is_inexact,
                sql_mode,
            },
        )
    }
}
