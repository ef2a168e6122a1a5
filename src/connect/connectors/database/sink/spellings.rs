//! Keeps apart text keys that the target converts to one value, such as `'7'` and `'07'` in an
//! integer column.
//!
//! A row of the target belongs to the canonical spelling of its key, unless the progress table has
//! another one for it.

use super::DatabaseWriter;
use super::changes::{RowChange, merged_key};
use super::statements::SinkSqlBuilder;
use crate::connectors::database::{TableName, field};
use arrow::datatypes::DataType;
use eddyline_types::numeric::NumberType;
use eddyline_types::sql_types::{LEGACY_NUMERIC, NUMERIC};
use eddyline_types::value_parse::parse_column;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Result, SqlState};
use std::collections::{HashMap, HashSet};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// Rows of the progress table per statement.
const STATEMENT_ROWS: usize = 4096;

/// What the progress table knows of the spellings of a target's keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SpellingCheck {
    /// No key is converted, or the user may not delete from the progress table.
    Off,
    /// The target had rows before the check began. The first spelling that is not canonical takes
    /// such a row.
    Partial,
    Complete,
}

/// Hashes of a key.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct KeySpelling {
    canonical: u128,
    /// `None` if it is the canonical one.
    written: Option<i64>,
}

/// The row of the progress table that marks a table as a sink's target. It has 1 for
/// [`SpellingCheck::Complete`].
pub(super) fn target_row(table: &TableName) -> String {
    format!("table {:016x}", xxh3_64(table.to_string().as_bytes()))
}

impl SinkSqlBuilder {
    pub fn spelling(&self, texts: &[TextColumn], row: usize) -> KeySpelling {
        if self.rules.converted_keys.is_empty() {
            return KeySpelling::default();
        }
        let spell = |at: &usize| {
            let text = texts[*at].text(row);
            let canonical = self.rules.converted_keys.get(at).and_then(|to| match to {
                DataType::Utf8 => Some(text.trim_end_matches(' ').to_owned()),
                _ => Some(
                    TextColumn::new(
                        parse_column(
                            if to.is_integer() || *to == NUMERIC { &LEGACY_NUMERIC } else { to },
                            &[Some(&text)],
                        )
                        .ok()?
                        .as_ref(),
                    )
                    .text(0),
                ),
            });
            (canonical.unwrap_or_else(|| text.clone()) + "\0", text + "\0")
        };
        let (canonical, written): (String, String) = self.options.key.iter().map(spell).unzip();
        KeySpelling {
            canonical: xxh3_128(canonical.as_bytes()),
            written: (written != canonical).then(|| xxh3_64(written.as_bytes()).cast_signed()),
        }
    }

    pub fn has_invalid_number(&self, texts: &[TextColumn], row: usize) -> bool {
        let is_number = |text: String| text.trim().parse::<f64>().is_ok_and(f64::is_finite);
        self.rules
            .converted_keys
            .iter()
            .any(|(at, to)| to.is_number() && !is_number(texts[*at].text(row)))
    }

    /// The changes after which the target has the row, and the other deletes. A key that only
    /// changes its spelling keeps its row.
    pub fn split_removals(&self, rows: &[RowChange]) -> (Vec<RowChange>, Vec<RowChange>) {
        let upserted =
            rows.iter().filter(|row| row.is_upsert() && !self.rules.converted_keys.is_empty());
        let upserted: HashSet<u128> = upserted.map(|row| row.spelling.canonical).collect();
        rows.iter()
            .cloned()
            .partition(|row| row.is_upsert() || upserted.contains(&row.spelling.canonical))
    }

    /// The clauses that select all spellings of the target.
    fn all_spellings(&self) -> String {
        format!(
            "FROM {} WHERE sink BETWEEN '{1} 0' AND '{1} g'",
            self.progress(),
            target_row(&self.options.table)
        )
    }

    fn spelling_row(&self, canonical: u128) -> String {
        format!("'{} {canonical:032x}'", target_row(&self.options.table))
    }

    fn spellings_of(&self, keys: impl Iterator<Item = u128>) -> String {
        format!(
            "FROM {} WHERE sink IN ({})",
            self.progress(),
            keys.map(|key| self.spelling_row(key)).collect::<Vec<_>>().join(",")
        )
    }
}

impl DatabaseWriter {
    /// Runs outside a transaction. An empty target starts without spellings.
    pub(super) async fn prepare_spellings(&mut self) -> Result<SpellingCheck> {
        let row = target_row(&self.statements.options.table);
        self.query(&self.statements.enter_position(&row, 0)).await?;
        if self.statements.rules.converted_keys.is_empty() {
            return Ok(SpellingCheck::Off);
        }
        let is_empty = format!("AND NOT EXISTS (SELECT 1 FROM {})", self.statements.target());
        match self.query(&format!("DELETE {} {is_empty}", self.statements.all_spellings())).await {
            Err(error) if error.sqlstate() == SqlState::INSUFFICIENT_PRIVILEGE => {
                return Ok(SpellingCheck::Off);
            }
            deleted => deleted?,
        };
        self.query(&format!("{} {is_empty}", self.statements.write_position(&row, 1))).await?;
        Ok(if self.stored(&row).await? == 1 {
            SpellingCheck::Complete
        } else {
            SpellingCheck::Partial
        })
    }

    /// Records the spellings of the upserts, and fails if a row has another one. Returns the
    /// deletes that remove a row.
    pub(super) async fn record_spellings(
        &mut self,
        upserts: &[RowChange],
        deletes: &[RowChange],
    ) -> Result<Vec<RowChange>> {
        let is_complete = self.spellings == SpellingCheck::Complete;
        let stored = self.stored_spellings([upserts, deletes]).await?;
        let is_own = |row: &&RowChange| match stored.get(&row.spelling.canonical) {
            Some(owner) => row.spelling.written == Some(*owner),
            None => row.spelling.written.is_none() || !is_complete,
        };
        let mut deletes = Vec::from_iter(deletes.iter().filter(is_own).cloned());
        let mut changed: HashMap<u128, Option<KeySpelling>> =
            deletes.iter().map(|row| (row.spelling.canonical, None)).collect();
        let mut new = Vec::new();
        for row in upserts {
            match changed.insert(row.spelling.canonical, Some(row.spelling)) {
                Some(Some(_)) => return Err(merged_key(&self.statements)),
                None if !is_own(&row) => new.push(row.clone()),
                _ => {}
            }
        }
        for rows in new.chunks(STATEMENT_ROWS) {
            if self.count_keys(rows).await? > 0 {
                return Err(merged_key(&self.statements));
            }
        }
        deletes.retain(|row| changed[&row.spelling.canonical].is_none());
        let changed = changed.into_iter().map(|(key, now)| (key, now.and_then(|now| now.written)));
        for changed in Vec::from_iter(changed.filter(|(key, now)| stored.get(key) != now.as_ref()))
            .chunks(STATEMENT_ROWS)
        {
            let outdated = Vec::from_iter(
                changed.iter().map(|(key, _)| *key).filter(|key| stored.contains_key(key)),
            );
            if !outdated.is_empty() {
                self.query(&format!(
                    "DELETE {}",
                    self.statements.spellings_of(outdated.into_iter())
                ))
                .await?;
            }
            let values = Vec::from_iter(changed.iter().filter_map(|(key, now)| {
                Some(format!("({}, {})", self.statements.spelling_row(*key), (*now)?))
            }));
            if !values.is_empty() {
                self.query(&format!(
                    "INSERT INTO {} (sink, changes) VALUES {}",
                    self.statements.progress(),
                    values.join(",")
                ))
                .await?;
            }
        }
        Ok(deletes)
    }

    async fn stored_spellings(&mut self, rows: [&[RowChange]; 2]) -> Result<HashMap<u128, i64>> {
        let mut stored = HashMap::new();
        if self
            .query(&format!("SELECT 1 {} LIMIT 1", self.statements.all_spellings()))
            .await?
            .is_empty()
        {
            return Ok(stored);
        }
        for rows in rows.into_iter().flat_map(|rows| rows.chunks(STATEMENT_ROWS)) {
            let keys = self.statements.spellings_of(rows.iter().map(|row| row.spelling.canonical));
            let found = self.query(&format!("SELECT right(sink, 32), changes {keys}")).await?;
            stored.extend(found.iter().filter_map(|row| {
                u128::from_str_radix(field(row, 0), 16).ok().zip(field(row, 1).parse::<i64>().ok())
            }));
        }
        Ok(stored)
    }
}
