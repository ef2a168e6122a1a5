//! Writes a batch of changes, in an order that the target's foreign keys accept, and without
//! merging keys.

use super::spellings::{KeySpelling, SpellingCheck};
use super::statements::SinkSqlBuilder;
use super::{DatabaseWriter, rejects_row};
use crate::SinkChanges;
use crate::connectors::database::first;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::DataType;
use eddyline_protocol::plan::change;
use eddyline_types::conversion;
use eddyline_types::numeric::NUMERIC;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;
use std::collections::{HashMap, HashSet};

/// A statement ends with the row that makes it this long. MySQL's smallest default for
/// `max_allowed_packet` is 4 MiB.
const STATEMENT_BYTES: usize = 512 << 10;
/// The same where PostgreSQL checks rows against each other at the end of a statement.
const LONG_STATEMENT_BYTES: usize = 16 << 20;

/// The last change of a key in a batch.
#[derive(Clone)]
pub(super) struct RowChange {
    /// Its position in the batch.
    index: usize,
    /// Tuples of SQL constants. `values` is `None` for a delete.
    key: String,
    values: Option<String>,
    has_null_key: bool,
    /// For each self-referencing foreign key, the referencing and the referenced values.
    references: Vec<[String; 2]>,
    pub spelling: KeySpelling,
}

impl RowChange {
    fn bytes(&self) -> usize {
        self.values.as_ref().unwrap_or(&self.key).len()
    }

    pub fn is_upsert(&self) -> bool {
        self.values.is_some()
    }
}

pub(super) fn merged_key(sql: &SinkSqlBuilder) -> Error {
    let columns = sql.key(|at| sql.name(at));
    let message = format!(
        "its key would be rounded, or merged with another; give {columns} a binary collation or a \
         wider type at the target"
    );
    Error::user(SqlState::UNIQUE_VIOLATION, message)
}

impl SinkSqlBuilder {
    /// The upserts, each after those that it references, and then the deletes.
    pub fn row_changes(&self, changes: &SinkChanges) -> Vec<RowChange> {
        let texts: Vec<TextColumn> =
            changes.rows.columns().iter().map(|column| TextColumn::new(column.as_ref())).collect();
        let all = Vec::from_iter(0..texts.len());
        let mut seen = HashSet::new();
        let mut rows = Vec::new();
        for index in (0..changes.kinds.len())
            .rev()
            .filter(|row| changes.kinds.value(*row) != change::SKIPPED)
        {
            let value = |at: usize| match changes.rows.column(at) {
                column if column.is_null(index) => "NULL".to_owned(),
                _ if self.rules.float_keys.contains(&at) => {
                    format!(
                        "'{:e}'",
                        f64::from(texts[at].text(index).trim().parse().unwrap_or(f32::NAN))
                    )
                }
                _ if self.rules.converted_keys.get(&at) == Some(&DataType::Utf8) => {
                    self.options.dialect.literal(texts[at].text(index).trim_end_matches(' '))
                }
                // MySQL would compare a string with the text of a TIME.
                _ if !self.is_postgres()
                    && matches!(
                        self.rules.converted_keys.get(&at),
                        Some(DataType::Interval(_))
                    ) =>
                {
                    format!(
                        "CAST({} AS TIME(6))",
                        self.options.dialect.literal(&texts[at].text(index))
                    )
                }
                column => self.constant(column.data_type(), &texts[at].text(index)),
            };
            let tuple =
                |columns: &Vec<usize>| format!("({})", Self::list(columns.iter().copied(), value));
            let key_value = |at: usize| match changes.rows.column(at) {
                // 1.0 and 1.00 are one key.
                column
                    if *column.data_type() == NUMERIC
                        && column.is_valid(index)
                        && self.rules.converted_keys.get(&at) != Some(&DataType::Utf8) =>
                {
                    let text = texts[at].text(index);
                    if text.contains('.') && text.ends_with('0') {
                        self.constant(&NUMERIC, text.trim_end_matches('0').trim_end_matches('.'))
                    } else {
                        value(at)
                    }
                }
                _ => value(at),
            };
            let (key, identity) =
                (tuple(&self.options.key), Self::list(self.options.key.iter().copied(), key_value));
            let spelling = self.spelling(&texts, index);
            // MariaDB would compare it as 0.
            let is_void = || {
                changes.kinds.value(index) == change::DELETE
                    && !self.is_postgres()
                    && self.has_invalid_number(&texts, index)
            };
            if self.options.key.is_empty() || seen.insert((identity, spelling)) && !is_void() {
                let values = (changes.kinds.value(index) != change::DELETE).then(|| tuple(&all));
                let references = self
                    .rules
                    .self_references
                    .iter()
                    .map(|sides| sides.each_ref().map(tuple))
                    .collect();
                let has_null_key = self.null_key_column(changes, index).is_some();
                rows.push(RowChange { index, key, values, has_null_key, references, spelling });
            }
        }
        let (upserts, deletes): (Vec<_>, Vec<_>) =
            rows.into_iter().rev().partition(RowChange::is_upsert);
        parents_first(upserts).chain(deletes).collect()
    }

    fn null_key_column(&self, changes: &SinkChanges, row: usize) -> Option<&usize> {
        self.options.key.iter().find(|at| changes.rows.column(**at).is_null(row))
    }

    /// The rows that no statement can have.
    pub fn oversized(&self, rows: &[RowChange]) -> Vec<(usize, Error)> {
        let Some(limit) = self.rules.max_statement_bytes else { return Vec::new() };
        let (head, tail) = self.insert();
        let check = |row: &RowChange| {
            let bytes = head.len() + row.bytes() + tail.len();
            let message = || {
                format!(
                    "the row takes {bytes} bytes, and the target's max_allowed_packet is {limit}"
                )
            };
            (bytes + 1 >= limit)
                .then(|| (row.index, Error::user(SqlState::LIMIT_EXCEEDED, message())))
        };
        let mut rejected = Vec::from_iter(rows.iter().filter_map(check));
        rejected.sort_by_key(|(index, _)| *index);
        rejected
    }

    /// The rows with a NULL in their key, unless the target takes those.
    pub fn null_keys(&self, changes: &SinkChanges) -> Vec<(usize, Error)> {
        let check = |row: usize| {
            let at = self.null_key_column(changes, row).filter(|_| !self.rules.has_null_keys)?;
            Some((
                row,
                Error::user(
                    SqlState::NOT_NULL_VIOLATION,
                    format!("column \"{}\" of primary_key is NULL", self.columns[*at].name),
                ),
            ))
        };
        (0..changes.kinds.len())
            .filter(|row| changes.kinds.value(*row) != change::SKIPPED)
            .filter_map(check)
            .collect()
    }

    /// The rows with a value that an outgrown column would round.
    pub fn rounded_values(&self, changes: &SinkChanges) -> Result<Vec<(usize, Error)>> {
        let cast = |values: &ArrayRef, to: &DataType| {
            conversion::cast_or_null(values, to, conversion::cast)
        };
        let plain = |text: &str| match text.contains('.') {
            true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
            false => text.to_owned(),
        };
        let mut rejected = BTreeMap::new();
        for (at, theirs) in &self.rules.outgrown {
            let ours = changes.rows.column(*at);
            let stored = cast(&cast(ours, theirs)?, ours.data_type())?;
            let (ours, stored) = (cast(ours, &DataType::Utf8)?, cast(&stored, &DataType::Utf8)?);
            let pairs = ours.as_string::<i32>().iter().zip(stored.as_string::<i32>());
            for (row, (ours, stored)) in pairs.enumerate() {
                if ![change::SKIPPED, change::DELETE].contains(&changes.kinds.value(row))
                    && ours.zip(stored).is_some_and(|(ours, stored)| plain(ours) != plain(stored))
                {
                    let message = format!(
                        "the target would round a value of column \"{}\"",
                        self.columns[*at].name
                    );
                    let hint = format!(
                        "Change the column to {} there, or set auto.schema.change.",
                        self.column_type(*at)
                    );
                    rejected.insert(
                        row,
                        Error::user(SqlState::DATA_EXCEPTION, message).with_hint(hint),
                    );
                }
            }
        }
        Ok(rejected.into_iter().collect())
    }

    /// Splits rows into those of one statement each.
    pub fn statements_of<'a>(&self, rows: &'a [RowChange]) -> Vec<&'a [RowChange]> {
        let limit = if self.is_postgres() && !self.rules.self_references.is_empty() {
            LONG_STATEMENT_BYTES
        } else {
            STATEMENT_BYTES
        };
        let limit = self.rules.max_statement_bytes.map_or(limit, |packet| limit.min(packet / 2));
        let mut bytes = rows.first().map_or(0, RowChange::bytes);
        let fits = |_: &RowChange, next: &RowChange| {
            let fits = bytes + next.bytes() < limit;
            bytes = if fits { bytes } else { 0 } + next.bytes() + 1;
            fits
        };
        rows.chunk_by(fits).collect()
    }

    /// The condition for the target's rows that have exactly these keys.
    pub fn has_keys(&self, rows: &[RowChange]) -> String {
        let keys = rows.iter().map(|row| row.key.as_str()).collect::<Vec<_>>().join(",");
        let condition = |is_exact: bool| {
            let columns = |of: &str| {
                self.key(|at| match self.rules.inexact_keys.get(&at).filter(|_| is_exact) {
                    Some([before, after]) => format!("{before}{of}.{}{after}", self.name(at)),
                    None => format!("{of}.{}", self.name(at)),
                })
            };
            // In PostgreSQL a first row of NULLs gives the constants their types.
            let types = if self.is_postgres() {
                format!("VALUES ({}),", columns(&format!("(NULL::{})", self.target())))
            } else {
                String::new()
            };
            let own = columns(&self.target());
            let nulls = rows
                .iter()
                .filter(|row| row.has_null_key)
                .map(|row| format!(" OR ({own}) IS NOT DISTINCT FROM {}", row.key));
            format!("(({own}) IN ({types}{keys}){})", String::from_iter(nulls))
        };
        if self.rules.inexact_keys.is_empty() {
            condition(false)
        } else {
            format!("{} AND {}", condition(false), condition(true))
        }
    }

    /// Deletes those of the rows that no row references. In PostgreSQL it returns their number.
    fn delete_leaves(&self, rows: &[RowChange]) -> String {
        let target = self.target();
        let mut joins = String::new();
        let mut condition = self.has_keys(rows);
        for (number, [from, to]) in self.rules.self_references.iter().enumerate() {
            let side = |table: &str, columns: &[usize]| {
                Self::list(columns.iter().copied(), |at| format!("{table}.{}", self.name(at)))
            };
            let child = format!("eddyline_child_{number}");
            let on = format!("({}) = ({})", side(&child, from), side(&target, to));
            joins += &format!(" LEFT JOIN {target} {child} ON {on}");
            condition += &match self.is_postgres() {
                true => format!(" AND NOT EXISTS (SELECT FROM {target} {child} WHERE {on})"),
                false => format!(" AND {} IS NULL", side(&child, &from[..1])),
            };
        }
        match self.is_postgres() {
            true => format!(
                "WITH gone AS (DELETE FROM {target} WHERE {condition} RETURNING 1) SELECT \
                 count(*) FROM gone"
            ),
            false => format!("DELETE {target} FROM {target}{joins} WHERE {condition}"),
        }
    }
}

/// A topological sort that otherwise keeps the order. Cycles are cut anywhere.
fn parents_first(rows: Vec<RowChange>) -> impl Iterator<Item = RowChange> {
    let mut referenced = HashMap::new();
    for (at, row) in rows.iter().enumerate() {
        referenced
            .extend(row.references.iter().enumerate().map(|(number, [_, to])| ((number, to), at)));
    }
    let mut is_new = vec![true; rows.len()];
    let mut order = Vec::new();
    let mut path = Vec::new();
    for start in 0..rows.len() {
        path.extend(std::mem::take(&mut is_new[start]).then_some(start));
        while let Some(last) = path.last() {
            let mut parents = rows[*last]
                .references
                .iter()
                .enumerate()
                .filter_map(|(number, [from, _])| referenced.get(&(number, from)));
            match parents.find(|parent| std::mem::take(&mut is_new[**parent])) {
                Some(parent) => path.push(*parent),
                None => order.extend(path.pop()),
            }
        }
    }
    let mut rows = Vec::from_iter(rows.into_iter().map(Some));
    order.into_iter().filter_map(move |at| rows[at].take())
}

impl DatabaseWriter {
    /// Writes rows of [`SinkSqlBuilder::row_changes`], or none of them. The inner error says that
    /// the target rejects one.
    pub(super) async fn try_rows(&mut self, rows: &[RowChange]) -> Result<Result<()>> {
        self.query("SAVEPOINT batch").await?;
        let written = self.write_rows(rows).await;
        match &written {
            Err(error) if rejects_row(error) => {
                drop(self.query("ROLLBACK TO SAVEPOINT batch").await?)
            }
            other => other.clone()?,
        }
        self.query("RELEASE SAVEPOINT batch").await.map(|_| written)
    }

    /// Writes rows one by one. If some are rejected in any order, it writes none and returns those.
    pub(super) async fn try_each_row(
        &mut self,
        mut rows: Vec<RowChange>,
    ) -> Result<Vec<(usize, Error)>> {
        self.query("SAVEPOINT each_row").await?;
        loop {
            let count = rows.len();
            let mut rejected = Vec::new();
            for row in std::mem::take(&mut rows) {
                if let Err(error) = self.try_rows(std::slice::from_ref(&row)).await? {
                    rejected.push((row.index, error));
                    rows.push(row);
                }
            }
            // A delete that has run before an upsert may have cascaded to the upsert's descendants.
            if rows.is_empty() || rows.len() == count || rows[0].values.is_some() {
                if rows.first().is_some_and(RowChange::is_upsert) {
                    rejected.truncate(rows.partition_point(RowChange::is_upsert));
                }
                self.query(if rows.is_empty() {
                    "RELEASE SAVEPOINT each_row"
                } else {
                    "ROLLBACK TO SAVEPOINT each_row"
                })
                .await?;
                rejected.sort_by_key(|(index, _)| *index);
                return Ok(rejected);
            }
        }
    }

    /// Deletes go first, because they free unique values. A referenced row waits until the upserts
    /// have moved its children.
    async fn write_rows(&mut self, rows: &[RowChange]) -> Result<()> {
        let (upserts, deletes) = rows.split_at(rows.partition_point(RowChange::is_upsert));
        let is_checked = self.spellings != SpellingCheck::Off
            && !self.statements.rules.converted_keys.is_empty();
        let deletes =
            if is_checked { &self.record_spellings(upserts, deletes).await? } else { deletes };
        if self.statements.rules.self_references.is_empty() {
            self.delete(deletes).await?;
            return self.upsert(upserts).await;
        }
        self.delete_unreferenced(deletes).await?;
        self.upsert(upserts).await?;
        self.delete_unreferenced(deletes).await?;
        self.delete(deletes).await
    }

    async fn delete(&mut self, rows: &[RowChange]) -> Result<()> {
        for rows in self.statements.statements_of(rows) {
            self.query(&format!(
                "DELETE FROM {} WHERE {}",
                self.statements.target(),
                self.statements.has_keys(rows)
            ))
            .await?;
        }
        Ok(())
    }

    async fn delete_unreferenced(&mut self, rows: &[RowChange]) -> Result<()> {
        let mut has_deleted = true;
        while std::mem::take(&mut has_deleted) {
            for rows in self.statements.statements_of(rows) {
                let returned = self.query(&self.statements.delete_leaves(rows)).await?;
                let count = if self.statements.is_postgres() {
                    returned
                } else {
                    self.query("SELECT row_count()").await?
                };
                has_deleted |= first(&count, 0).parse().is_ok_and(|count: i64| count > 0);
            }
        }
        Ok(())
    }

    /// An upsert never changes a stored key. So if the target merges or rounds one of ours, no row
    /// has exactly that key afterwards.
    async fn upsert(&mut self, rows: &[RowChange]) -> Result<()> {
        let (head, tail) = self.statements.insert();
        for rows in self.statements.statements_of(rows) {
            let values: Vec<&str> = rows.iter().filter_map(|row| row.values.as_deref()).collect();
            self.query(&format!("{head}{}{tail}", values.join(","))).await?;
            if !self.statements.rules.inexact_keys.is_empty()
                && self.count_keys(rows).await? != rows.len()
            {
                return Err(merged_key(&self.statements));
            }
        }
        Ok(())
    }

    /// The number of the target's rows that have exactly these keys.
    pub(super) async fn count_keys(&mut self, rows: &[RowChange]) -> Result<usize> {
        let found = self
            .query(&format!(
                "SELECT count(*) FROM {} WHERE {}",
                self.statements.target(),
                self.statements.has_keys(rows)
            ))
            .await?;
        Ok(first(&found, 0).parse().unwrap_or(0))
    }
}
