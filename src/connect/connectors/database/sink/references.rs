//! Foreign keys between the targets of two sinks, which commit separately.
//!
//! A new child waits for its parent's upsert, and a deleted parent for the changes of its children.
//! Upserts are committed ahead of deletes that wait, so that the two sinks cannot wait for each
//! other. The position stays: upserts may be repeated.

use super::DatabaseWriter;
use super::changes::RowChange;
use super::spellings::target_row;
use crate::connectors::database::{TableName, field};
use eddyline_env::clock;
use eddyline_types::{Result, SqlState};
use std::time::Duration;

const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// Upserts wait for about twice this in all. Deletes wait twice as long again, because their
/// children may be waiting too.
const LAST_PAUSE: Duration = Duration::from_secs(3);

/// A foreign key between the target and that of another sink.
struct SharedForeignKey {
    name: String,
    other: TableName,
    is_other_child: bool,
    /// Its qualified name, if it is deferrable.
    deferrable: Option<String>,
    /// If our deletes cascade: the condition that a row of the target has children.
    has_children: Option<String>,
}

impl DatabaseWriter {
    /// As [`DatabaseWriter::try_rows`], but it first gives another sink time to satisfy a foreign
    /// key.
    pub(super) async fn try_rows_in_order(&mut self, rows: &[RowChange]) -> Result<Result<()>> {
        let mut last_pause =
            if rows.iter().all(RowChange::is_upsert) { LAST_PAUSE } else { LAST_PAUSE * 2 };
        loop {
            let may_wait = self.pause * 2 <= last_pause;
            if !may_wait || !self.would_cascade(rows).await? {
                let Err(error) = self.try_rows(rows).await? else {
                    self.has_appended |= self.statements.options.key.is_empty();
                    return Ok(Ok(()));
                };
                let is_named = |key: &SharedForeignKey| error.message().contains(&key.name);
                if !may_wait
                    || error.sqlstate() != SqlState::FOREIGN_KEY_VIOLATION
                    || !self.shared_keys().await?.iter().any(is_named)
                {
                    return Ok(Err(error));
                }
            }
            self.pause = (self.pause * 2).max(FIRST_PAUSE);
            if self.has_appended {
                clock::sleep(self.pause).await;
                continue;
            }
            if !self.statements.options.key.is_empty() {
                last_pause =
                    if self.upsert_ahead(rows).await? { LAST_PAUSE * 2 } else { LAST_PAUSE };
            }
            // This also releases InnoDB's lock on the gap of a missing parent.
            self.query("COMMIT").await?;
            clock::sleep(self.pause).await;
            self.begin_at_position().await?;
        }
    }

    /// Returns whether all upserts are written. Where two targets reference each other, each needs
    /// some rows of the other first.
    async fn upsert_ahead(&mut self, rows: &[RowChange]) -> Result<bool> {
        let (kept, _) = self.statements.split_removals(rows);
        if self.try_rows(&kept).await?.is_ok() {
            return Ok(true);
        }
        let keys = self.shared_keys().await?;
        if keys.iter().any(|key| {
            keys.iter()
                .any(|back| back.other == key.other && back.is_other_child != key.is_other_child)
        }) {
            for row in kept.chunks(1).filter(|row| row[0].is_upsert()) {
                drop(self.try_rows(row).await?);
            }
        }
        Ok(false)
    }

    /// Whether a delete would remove rows of another sink. That may be about to move them, and
    /// would not restore their own children.
    async fn would_cascade(&mut self, rows: &[RowChange]) -> Result<bool> {
        if rows.iter().all(RowChange::is_upsert) {
            return Ok(false);
        }
        for has_children in self.shared_keys().await?.into_iter().filter_map(|key| key.has_children)
        {
            let (_, removed) = self.statements.split_removals(rows);
            for rows in self.statements.statements_of(&removed) {
                let sql = format!(
                    "SELECT 1 FROM {} WHERE {} AND {has_children} LIMIT 1",
                    self.statements.target(),
                    self.statements.has_keys(rows)
                );
                if !self.query(&sql).await?.is_empty() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Deferred keys would fail only at the commit, which cannot wait.
    pub(super) async fn check_shared_keys_immediately(&mut self) -> Result<()> {
        let deferred =
            Vec::from_iter(self.shared_keys().await?.into_iter().filter_map(|key| key.deferrable));
        if !deferred.is_empty() {
            self.query(&format!("SET CONSTRAINTS {} IMMEDIATE", deferred.join(", "))).await?;
        }
        Ok(())
    }

    /// For each column of a foreign key from or to the target: its name, the other schema and
    /// table, whether that is the child, its qualified name if it is deferrable, whether it
    /// cascades, and the child's and the parent's column.
    fn foreign_keys_query(&self) -> String {
        let options = &self.statements.options;
        if self.statements.is_postgres() {
            return format!(
                "SELECT conname, nspname, relname, (c.oid = conrelid)::int,
                        CASE WHEN condeferrable THEN connamespace::regnamespace || '.' || quote_ident(conname) END,
                        (confdeltype = 'c' AND has_table_privilege(conrelid, 'SELECT'))::int, a.attname, b.attname
                 FROM pg_constraint, pg_class c, pg_namespace n, unnest(conkey, confkey) k(child, parent), pg_attribute a, pg_attribute b
                 WHERE contype = 'f' AND {0} IN (conrelid, confrelid) AND c.oid = CASE conrelid WHEN {0} THEN confrelid ELSE conrelid END
                   AND (n.oid, a.attrelid, a.attnum, b.attrelid, b.attnum) = (relnamespace, conrelid, child, confrelid, parent) ORDER BY 1, 2, 3, 4",
                self.regclass(&self.statements.target())
            );
        }
        let [schema, name] =
            [&options.table.schema, &options.table.name].map(|part| options.dialect.literal(part));
        format!(
            "SELECT constraint_name, table_schema, if(table_name = {name}, referenced_table_name, table_name), table_name <> {name}, NULL,
                    constraint_name IN (SELECT constraint_name FROM information_schema.referential_constraints
                                        WHERE constraint_schema = {schema} AND delete_rule = 'CASCADE'), column_name, referenced_column_name
             FROM information_schema.key_column_usage
             WHERE table_schema = {schema} AND referenced_table_schema = {schema} AND {name} IN (table_name, referenced_table_name) ORDER BY 1"
        )
    }

    async fn shared_keys(&mut self) -> Result<Vec<SharedForeignKey>> {
        let dialect = self.statements.options.dialect;
        let mut shared = Vec::new();
        for columns in
            self.query(&self.foreign_keys_query()).await?.chunk_by(|a, b| a[..4] == b[..4])
        {
            let key = &columns[0];
            let other =
                TableName { schema: field(key, 1).to_owned(), name: field(key, 2).to_owned() };
            let mark = format!(
                "SELECT 1 FROM {} WHERE sink = '{}'",
                self.statements.progress(),
                target_row(&other)
            );
            if other == self.statements.options.table || self.query(&mark).await?.is_empty() {
                continue;
            }
            let side = |at: usize| {
                columns
                    .iter()
                    .map(|row| dialect.identifier(field(row, at)))
                    .collect::<Vec<_>>()
                    .join(", ")
            };
            let is_other_child = field(key, 3) == "1";
            let has_children = (is_other_child && field(key, 5) == "1").then(|| {
                format!("({}) IN (SELECT {} FROM {})", side(7), side(6), dialect.table(&other))
            });
            shared.push(SharedForeignKey {
                name: field(key, 0).to_owned(),
                other,
                is_other_child,
                deferrable: key[4].clone(),
                has_children,
            });
        }
        Ok(shared)
    }
}
