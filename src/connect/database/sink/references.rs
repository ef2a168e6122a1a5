//! Foreign keys between the targets of two sinks, which commit separately.
//!
//! A new child waits for its parent's upsert, and a deleted parent for the changes of its children. Upserts are committed ahead of
//! deletes that wait, so that the two sinks cannot wait for each other. The position stays: upserts may be repeated.

use super::DatabaseWriter;
use super::changes::RowChange;
use super::spellings::target_row;
use crate::database::{TableName, TextRows, field};
use eddyline_env::clock;
use eddyline_types::{Error, Result, SqlState};
use std::time::Duration;

const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// A transaction waits for about twice this in all. After that a row counts as rejected.
const LAST_PAUSE: Duration = Duration::from_secs(3);

impl DatabaseWriter {
    /// As [`DatabaseWriter::try_rows`], but it first gives another sink time to satisfy a foreign key.
    pub(super) async fn try_rows_in_order(&mut self, rows: &[RowChange]) -> Result<Result<()>> {
        let upserts = &rows[..rows.partition_point(RowChange::is_upsert)];
        loop {
            let Err(error) = self.try_rows(rows).await? else {
                self.has_appended |= self.statements.options.key.is_empty();
                return Ok(Ok(()));
            };
            if error.sqlstate() != SqlState::FOREIGN_KEY_VIOLATION || self.pause * 2 > LAST_PAUSE || !self.involves_sink(&error).await? {
                return Ok(Err(error));
            }
            self.pause = (self.pause * 2).max(FIRST_PAUSE);
            if self.has_appended {
                clock::sleep(self.pause).await;
                continue;
            }
            if upserts.len() < rows.len() {
                // They may be what is waiting.
                drop(self.try_rows(upserts).await?);
            }
            // This also releases InnoDB's lock on the gap of a missing parent.
            self.query("COMMIT").await?;
            clock::sleep(self.pause).await;
            self.begin_at_position().await?;
        }
    }

    /// Deferred keys would fail only at the commit, which cannot wait.
    pub(super) async fn check_shared_keys_immediately(&mut self) -> Result<()> {
        let deferred = Vec::from_iter(self.shared_keys().await?.into_iter().filter_map(|mut key| key.pop()?));
        if !deferred.is_empty() {
            self.query(&format!("SET CONSTRAINTS {} IMMEDIATE", deferred.join(", "))).await?;
        }
        Ok(())
    }

    async fn involves_sink(&mut self, error: &Error) -> Result<bool> {
        Ok(self.shared_keys().await?.iter().any(|key| error.message().contains(field(key, 0))))
    }

    /// The foreign keys between the target and those of other sinks: name, other schema, other table, and qualified name if deferrable.
    async fn shared_keys(&mut self) -> Result<TextRows> {
        let table = self.statements.options.table.clone();
        let sql = match self.statements.is_postgres() {
            true => format!(
                "SELECT conname, nspname, relname, CASE WHEN condeferrable THEN connamespace::regnamespace || '.' || quote_ident(conname) END
                 FROM pg_constraint JOIN pg_class c ON c.oid IN (conrelid, confrelid)
                 JOIN pg_namespace n ON n.oid = relnamespace WHERE contype = 'f' AND {} IN (conrelid, confrelid)",
                self.regclass(&self.statements.target())
            ),
            false => format!(
                "SELECT constraint_name, referenced_table_schema, referenced_table_name FROM information_schema.key_column_usage WHERE {}
                 UNION SELECT constraint_name, table_schema, table_name FROM information_schema.key_column_usage
                 WHERE referenced_table_schema = {} AND referenced_table_name = {}",
                self.statements.is_table(&table),
                self.statements.options.dialect.literal(&table.schema),
                self.statements.options.dialect.literal(&table.name)
            ),
        };
        let mut shared = Vec::new();
        for key in self.query(&sql).await? {
            let other = TableName { schema: field(&key, 1).to_owned(), name: field(&key, 2).to_owned() };
            let mark = format!("SELECT 1 FROM {} WHERE sink = '{}'", self.statements.progress(), target_row(&other));
            if other != table && !self.query(&mark).await?.is_empty() {
                shared.push(key);
            }
        }
        Ok(shared)
    }
}
