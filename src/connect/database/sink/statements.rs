//! The SQL that a sink sends.
//!
//! Values are string constants, which the target reads as the type of its own column.

use super::options::TargetOptions;
use crate::SinkChanges;
use crate::database::TableName;
use crate::database::cdc::contract::not_ready;
use crate::database::login::DatabaseDialect;
use arrow::array::Array;
use arrow::datatypes::DataType;
use eddyline_protocol::ColumnDef;
use eddyline_protocol::plan::change;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result, SqlState, sql_types};
use std::collections::{BTreeSet, HashSet};

/// A statement ends with the row that makes it this long. MySQL's smallest default for `max_allowed_packet` is 4 MiB.
const STATEMENT_BYTES: usize = 512 << 10;

/// Builds the statements for one target table.
pub(super) struct SinkSqlBuilder {
    pub options: TargetOptions,
    columns: Vec<ColumnDef>,
}

/// The type of a column in a table that we create.
fn column_type(dialect: DatabaseDialect, data_type: &DataType, is_key: bool) -> String {
    let name = sql_types::sql_name(data_type);
    if dialect == DatabaseDialect::Postgres {
        return if name.starts_with("struct") || name.starts_with("map") { "text".into() } else { name };
    }
    let text = match data_type {
        DataType::Boolean | DataType::Int16 | DataType::Int32 | DataType::Int64 | DataType::Float64 | DataType::Date32 => return name,
        DataType::Decimal128(digits, scale @ 0..=30) => return format!("decimal({digits}, {scale})"),
        DataType::Decimal128(..) | DataType::Decimal256(..) => return "decimal(65, 30)".into(),
        DataType::Float32 => return "float".into(),
        DataType::Time64(_) => return "time(6)".into(),
        DataType::Timestamp(..) => return "datetime(6)".into(),
        DataType::LargeBinary if !is_key => return "json".into(),
        DataType::Binary => return if is_key { "varbinary(255)" } else { "longblob" }.into(),
        _ if is_key => "varchar(255)",
        _ => "longtext",
    };
    // In the default collation, keys that differ in case or accents would be one row.
    format!("{text} CHARACTER SET utf8mb4 COLLATE utf8mb4_0900_bin")
}

/// As many `head row, row, .. tail` statements as the rows need.
fn batched(head: &str, rows: Vec<String>, tail: &str) -> Vec<String> {
    let mut statements: Vec<String> = Vec::new();
    for row in rows {
        match statements.last_mut().filter(|open| open.len() < STATEMENT_BYTES) {
            Some(open) => open.extend([",", &row]),
            None => statements.push(format!("{head}{row}")),
        }
    }
    statements.into_iter().map(|statement| statement + tail).collect()
}

impl SinkSqlBuilder {
    pub fn new(options: TargetOptions, columns: Vec<ColumnDef>) -> Self {
        SinkSqlBuilder { options, columns }
    }

    fn is_postgres(&self) -> bool {
        self.options.dialect == DatabaseDialect::Postgres
    }

    fn target(&self) -> String {
        self.options.dialect.table(&self.options.table)
    }

    fn progress(&self) -> String {
        self.options.dialect.table(&self.options.progress)
    }

    fn name(&self, at: usize) -> String {
        self.options.dialect.identifier(&self.columns[at].name)
    }

    fn list(columns: impl IntoIterator<Item = usize>, item: impl Fn(usize) -> String) -> String {
        columns.into_iter().map(item).collect::<Vec<_>>().join(", ")
    }

    fn key(&self, item: impl Fn(usize) -> String) -> String {
        Self::list(self.options.key.iter().copied(), item)
    }

    /// Session timeouts: the server times out before the client, which releases its locks, and aborts a lost writer's transaction.
    pub fn session(&self) -> String {
        let millis = self.options.login.timeout.as_millis().min(i32::MAX as u128);
        match self.options.dialect {
            DatabaseDialect::Postgres => format!(
                "SET statement_timeout = {}; SET idle_in_transaction_session_timeout = {millis}; SET synchronous_commit = on",
                millis * 9 / 10
            ),
            DatabaseDialect::MySql => {
                let seconds = (millis * 9 / 10_000).max(1);
                format!("SET innodb_lock_wait_timeout = {seconds}, lock_wait_timeout = {seconds}, wait_timeout = {}", 10 * seconds)
            }
        }
    }

    pub fn begin(&self) -> &'static str {
        if self.is_postgres() { "BEGIN ISOLATION LEVEL READ COMMITTED; SET CONSTRAINTS ALL DEFERRED" } else { "START TRANSACTION" }
    }

    /// One row if a table exists, with its engine in MySQL.
    pub fn kind_of(&self, table: &TableName) -> String {
        let dialect = self.options.dialect;
        match dialect {
            DatabaseDialect::Postgres => {
                format!("SELECT relkind FROM pg_class WHERE oid = to_regclass({})", dialect.literal(&dialect.table(table)))
            }
            DatabaseDialect::MySql => format!("SELECT engine FROM information_schema.tables WHERE {}", self.is_table(table)),
        }
    }

    fn is_table(&self, table: &TableName) -> String {
        let dialect = self.options.dialect;
        format!("table_schema = {} AND table_name = {}", dialect.literal(&table.schema), dialect.literal(&table.name))
    }

    pub fn create_target(&self) -> String {
        let column = |at: usize| {
            format!("{} {}", self.name(at), column_type(self.options.dialect, &self.columns[at].data_type, self.options.key.contains(&at)))
        };
        let key = if self.options.key.is_empty() { String::new() } else { format!(", PRIMARY KEY ({})", self.key(|at| self.name(at))) };
        format!("CREATE TABLE IF NOT EXISTS {} ({}{key})", self.target(), Self::list(0..self.columns.len(), column))
    }

    /// Statements that fail if the target lacks a column, a privilege or, in PostgreSQL, the key. They change nothing.
    pub fn probes(&self) -> Vec<String> {
        let (head, tail) = self.insert();
        let insert = format!("EXPLAIN {head}({}){tail}", Self::list(0..self.columns.len(), |_| "DEFAULT".into()));
        let delete = (!self.options.key.is_empty()).then(|| format!("EXPLAIN DELETE FROM {} WHERE false", self.target()));
        std::iter::once(insert).chain(delete).collect()
    }

    /// Rows of index and column, for MySQL's unique keys.
    pub fn unique_keys(&self) -> String {
        format!(
            "SELECT index_name, column_name FROM information_schema.statistics WHERE non_unique = 0 AND {}",
            self.is_table(&self.options.table)
        )
    }

    /// MySQL upserts on any unique key, so the sink's key must be the only one that can conflict.
    pub fn check_mysql_table(&self, engine: &str, unique_keys: &[(&str, &str)]) -> Result<()> {
        let table = &self.options.table;
        if engine != "InnoDB" {
            return Err(not_ready(format!("{table} is not an InnoDB table, so it has no transactions"), "Write into an InnoDB table."));
        }
        if self.options.key.is_empty() {
            return Ok(());
        }
        let ours =
            |columns: &mut dyn Iterator<Item = usize>| columns.map(|at| self.columns[at].name.to_lowercase()).collect::<BTreeSet<_>>();
        let (key, written) = (ours(&mut self.options.key.iter().copied()), ours(&mut (0..self.columns.len())));
        let columns = |index: &str| {
            unique_keys.iter().filter(|(name, _)| *name == index).map(|(_, column)| column.to_lowercase()).collect::<BTreeSet<_>>()
        };
        if !unique_keys.iter().any(|(index, _)| columns(index) == key) {
            return Err(not_ready(
                format!("table {table} has no unique key on exactly the columns of primary_key"),
                "Add one, or change primary_key.",
            ));
        }
        match unique_keys.iter().find(|(index, _)| !columns(index).is_superset(&key) && columns(index).is_subset(&written)) {
            Some((index, _)) => Err(not_ready(
                format!("unique key \"{index}\" of table {table} would let an upsert overwrite another row"),
                "Make it a plain index.",
            )),
            None => Ok(()),
        }
    }

    pub fn create_progress(&self) -> String {
        format!("CREATE TABLE IF NOT EXISTS {} (sink varchar(128) PRIMARY KEY, changes bigint NOT NULL)", self.progress())
    }

    pub fn enter_position(&self, sink: &str, first: i64) -> String {
        let if_there = if self.is_postgres() { "ON CONFLICT DO NOTHING" } else { "ON DUPLICATE KEY UPDATE sink = sink" };
        format!("INSERT INTO {} (sink, changes) VALUES ({}, {first}) {if_there}", self.progress(), self.options.dialect.literal(sink))
    }

    pub fn read_position(&self, sink: &str) -> String {
        format!("SELECT changes FROM {} WHERE sink = {} FOR UPDATE", self.progress(), self.options.dialect.literal(sink))
    }

    pub fn write_position(&self, sink: &str, end: i64) -> String {
        format!("UPDATE {} SET changes = {end} WHERE sink = {}", self.progress(), self.options.dialect.literal(sink))
    }

    /// The SQL before and after the rows of an INSERT.
    fn insert(&self) -> (String, String) {
        let all = 0..self.columns.len();
        let values: Vec<usize> = all.clone().filter(|at| !self.options.key.contains(at)).collect();
        let tail = match (self.options.dialect, &self.options.key[..], values.is_empty()) {
            (_, [], _) => String::new(),
            (DatabaseDialect::Postgres, _, true) => format!(" ON CONFLICT ({}) DO NOTHING", self.key(|at| self.name(at))),
            (DatabaseDialect::Postgres, _, false) => {
                format!(
                    " ON CONFLICT ({}) DO UPDATE SET {}",
                    self.key(|at| self.name(at)),
                    Self::list(values, |at| format!("{0} = excluded.{0}", self.name(at)))
                )
            }
            (DatabaseDialect::MySql, ..) => {
                format!(" ON DUPLICATE KEY UPDATE {}", Self::list(all.clone(), |at| format!("{0} = VALUES({0})", self.name(at))))
            }
        };
        let overriding = if self.is_postgres() { " OVERRIDING SYSTEM VALUE" } else { "" };
        (format!("INSERT INTO {} ({}){overriding} VALUES ", self.target(), Self::list(all, |at| self.name(at))), tail)
    }

    /// The SQL before the keys of a DELETE.
    fn delete(&self) -> String {
        // In PostgreSQL a first row of NULLs gives the constants the types of the target's columns.
        let types = if self.is_postgres() {
            format!("VALUES ({}),", self.key(|at| format!("(NULL::{}).{}", self.target(), self.name(at))))
        } else {
            String::new()
        };
        format!("DELETE FROM {} WHERE ({}) IN ({types}", self.target(), self.key(|at| self.name(at)))
    }

    fn constant(&self, data_type: &DataType, text: &str) -> String {
        match (self.options.dialect, data_type) {
            (DatabaseDialect::MySql, DataType::Boolean) => (text == "t").to_string(),
            (DatabaseDialect::MySql, DataType::Binary) => format!("X'{}'", &text[2..]),
            (DatabaseDialect::MySql, DataType::Timestamp(_, Some(_))) => DatabaseDialect::MySql.literal(text.trim_end_matches("+00")),
            // As a string it would be compared as a double.
            (DatabaseDialect::MySql, numeric) if numeric.is_numeric() && !numeric.is_floating() => text.to_owned(),
            (dialect, _) => dialect.literal(text),
        }
    }

    /// The deletes, then the inserts. Only the last change of each key is sent.
    pub fn changes(&self, changes: &SinkChanges) -> Result<Vec<String>> {
        let texts: Vec<TextColumn> = changes.rows.columns().iter().map(|column| TextColumn::new(column.as_ref())).collect();
        let value = |at: usize, row: usize| match changes.rows.column(at) {
            column if column.is_null(row) => "NULL".to_owned(),
            column => self.constant(column.data_type(), &texts[at].text(row)),
        };
        let (mut seen, mut deletes, mut inserts) = (HashSet::new(), Vec::new(), Vec::new());
        for row in (0..changes.kinds.len()).rev().filter(|row| changes.kinds.value(*row) != change::SKIPPED) {
            let key = format!("({})", self.key(|at| value(at, row)));
            if !self.options.key.is_empty() && !seen.insert(key.clone()) {
                continue;
            }
            if let Some(at) = self.options.key.iter().find(|at| changes.rows.column(**at).is_null(row)) {
                return Err(Error::user(
                    SqlState::NOT_NULL_VIOLATION,
                    format!("column \"{}\" of primary_key is NULL", self.columns[*at].name),
                ));
            }
            match changes.kinds.value(row) {
                change::DELETE => deletes.push(key),
                _ => inserts.push(format!("({})", Self::list(0..texts.len(), |at| value(at, row)))),
            }
        }
        inserts.reverse();
        let (head, tail) = self.insert();
        Ok([batched(&self.delete(), deletes, ")"), batched(&head, inserts, &tail)].concat())
    }
}
