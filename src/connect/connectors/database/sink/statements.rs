//! The SQL that a sink sends.
//!
//! Values are string constants, which the target reads as the type of its own column.

use super::options::TargetOptions;
use super::target::TargetRules;
use crate::connectors::database::TableName;
use crate::connectors::database::cdc::contract::not_ready;
use crate::connectors::database::login::DatabaseDialect;
use arrow::datatypes::DataType;
use eddyline_protocol::ColumnDef;
use eddyline_types::numeric::NumberType;
use eddyline_types::{Result, sql_types};
use std::collections::BTreeSet;

/// InnoDB's limit on the length of a key.
const MYSQL_KEY_BYTES: usize = 3072;

/// Builds the statements for one target table.
pub(super) struct SinkSqlBuilder {
    pub options: TargetOptions,
    pub columns: Vec<ColumnDef>,
    pub is_mariadb: bool,
    pub rules: TargetRules,
}

impl SinkSqlBuilder {
    /// The type of a column that we create.
    pub fn column_type(&self, at: usize) -> String {
        let data_type = &self.columns[at].ty.data_type;
        let is_key = self.options.key.contains(&at);
        let texts = self
            .options
            .key
            .iter()
            .map(|at| &self.columns[*at].ty.data_type)
            .filter(|of| !of.is_number())
            .count()
            .max(1);
        let key_chars = (MYSQL_KEY_BYTES
            .saturating_sub(self.options.key.len().saturating_sub(texts) * 30)
            / 4
            / texts)
            .min(255);
        let name = sql_types::sql_name(data_type);
        if self.is_postgres() {
            if is_key && *data_type == sql_types::JSON {
                return "jsonb".into();
            }
            return if name.starts_with("struct") || name.starts_with("map") {
                "text".into()
            } else {
                name
            };
        }
        let text = match data_type {
            DataType::Boolean
            | DataType::Int16
            | DataType::Int32
            | DataType::Int64
            | DataType::Float64
            | DataType::Date32 => return name,
            DataType::Decimal128(digits, scale @ 0..=30) => {
                return format!("decimal({digits}, {scale})");
            }
            DataType::Decimal128(..) | DataType::Decimal256(..) | &sql_types::NUMERIC => {
                return "decimal(65, 30)".into();
            }
            DataType::Float32 => return "float".into(),
            DataType::Time64(_) => return "time(6)".into(),
            DataType::Timestamp(..) => return "datetime(6)".into(),
            &sql_types::JSON | &sql_types::JSONB if !is_key => return "json".into(),
            DataType::Binary => return if is_key { "varbinary(255)" } else { "longblob" }.into(),
            _ if is_key => &format!("varchar({key_chars})"),
            _ => "longtext",
        };
        // In the default collation, keys that differ in case or accents would be one row.
        format!(
            "{text} CHARACTER SET utf8mb4 COLLATE {}",
            if self.is_mariadb { "utf8mb4_nopad_bin" } else { "utf8mb4_0900_bin" }
        )
    }

    pub fn is_postgres(&self) -> bool {
        self.options.dialect == DatabaseDialect::Postgres
    }

    pub fn target(&self) -> String {
        self.options.dialect.table(&self.options.table)
    }

    pub fn progress(&self) -> String {
        self.options.dialect.table(&self.options.progress)
    }

    pub fn name(&self, at: usize) -> String {
        self.options.dialect.identifier(&self.columns[at].name)
    }

    pub fn list(
        columns: impl IntoIterator<Item = usize>,
        item: impl Fn(usize) -> String,
    ) -> String {
        columns.into_iter().map(item).collect::<Vec<_>>().join(", ")
    }

    pub fn key(&self, item: impl Fn(usize) -> String) -> String {
        Self::list(self.options.key.iter().copied(), item)
    }

    /// Timeouts: the server times out before the client, which releases its locks, and aborts a
    /// lost writer's transaction.
    pub fn settings(&self) -> String {
        let millis = self.options.login.timeout.as_millis().min(i32::MAX as u128);
        match self.options.dialect {
            DatabaseDialect::Postgres => format!(
                "SET LOCAL statement_timeout = {}; SET LOCAL idle_in_transaction_session_timeout \
                 = {millis}; SET LOCAL synchronous_commit = on; SET LOCAL IntervalStyle = postgres",
                millis * 9 / 10
            ),
            DatabaseDialect::MySql => {
                let seconds = (millis * 9 / 10_000).max(1);
                format!(
                    "SET innodb_lock_wait_timeout = {seconds}, lock_wait_timeout = {seconds}, \
                     wait_timeout = {}",
                    10 * seconds
                )
            }
        }
    }

    pub fn begin(&self) -> String {
        if self.is_postgres() {
            format!(
                "BEGIN ISOLATION LEVEL READ COMMITTED; SET CONSTRAINTS ALL DEFERRED; {}",
                self.settings()
            )
        } else {
            "START TRANSACTION".into()
        }
    }

    /// One row if a table exists, with its engine in MySQL.
    pub fn kind_of(&self, table: &TableName) -> String {
        let dialect = self.options.dialect;
        match dialect {
            DatabaseDialect::Postgres => {
                format!(
                    "SELECT relkind FROM pg_class WHERE oid = to_regclass({})",
                    dialect.literal(&dialect.table(table))
                )
            }
            DatabaseDialect::MySql => format!(
                "SELECT engine FROM information_schema.tables WHERE {}",
                self.is_table(table)
            ),
        }
    }

    pub fn is_table(&self, table: &TableName) -> String {
        let dialect = self.options.dialect;
        format!(
            "table_schema = {} AND table_name = {}",
            dialect.literal(&table.schema),
            dialect.literal(&table.name)
        )
    }

    pub fn create_target(&self) -> String {
        let column = |at: usize| format!("{} {}", self.name(at), self.column_type(at));
        let key = if self.options.key.is_empty() {
            String::new()
        } else {
            format!(", PRIMARY KEY ({})", self.key(|at| self.name(at)))
        };
        format!(
            "CREATE TABLE IF NOT EXISTS {} ({}{key})",
            self.target(),
            Self::list(0..self.columns.len(), column)
        )
    }

    /// Statements that fail if the target lacks a column, a privilege or, in PostgreSQL, the key.
    /// They change nothing.
    pub fn probes(&self) -> Vec<String> {
        let (head, tail) = self.insert();
        let insert = format!(
            "EXPLAIN {head}({}){tail}",
            Self::list(0..self.columns.len(), |_| "DEFAULT".into())
        );
        let delete = (!self.options.key.is_empty())
            .then(|| format!("EXPLAIN DELETE FROM {} WHERE false", self.target()));
        std::iter::once(insert).chain(delete).collect()
    }

    /// Rows of index and column, for MySQL's unique keys.
    pub fn unique_keys(&self) -> String {
        format!(
            "SELECT index_name, column_name FROM information_schema.statistics WHERE non_unique = \
             0 AND {}",
            self.is_table(&self.options.table)
        )
    }

    /// MySQL upserts on any unique key, so the sink's key must be the only one that can conflict.
    pub fn check_mysql_table(&self, engine: &str, unique_keys: &[(&str, &str)]) -> Result<()> {
        let table = &self.options.table;
        if engine != "InnoDB" {
            return Err(not_ready(
                format!("{table} is not an InnoDB table, so it has no transactions"),
                "Write into an InnoDB table.",
            ));
        }
        if self.options.key.is_empty() {
            return Ok(());
        }
        let ours = |columns: &mut dyn Iterator<Item = usize>| {
            columns.map(|at| self.columns[at].name.to_lowercase()).collect::<BTreeSet<_>>()
        };
        let (key, written) =
            (ours(&mut self.options.key.iter().copied()), ours(&mut (0..self.columns.len())));
        let columns = |index: &str| {
            unique_keys
                .iter()
                .filter(|(name, _)| *name == index)
                .map(|(_, column)| column.to_lowercase())
                .collect::<BTreeSet<_>>()
        };
        if !unique_keys.iter().any(|(index, _)| columns(index) == key) {
            return Err(not_ready(
                format!("table {table} has no unique key on exactly the columns of primary_key"),
                "Add one, or change primary_key.",
            ));
        }
        match unique_keys.iter().find(|(index, _)| {
            !columns(index).is_superset(&key) && columns(index).is_subset(&written)
        }) {
            Some((index, _)) => Err(not_ready(
                format!(
                    "unique key \"{index}\" of table {table} would let an upsert overwrite \
                     another row"
                ),
                "Make it a plain index.",
            )),
            None => Ok(()),
        }
    }

    pub fn create_progress(&self) -> String {
        format!(
            "CREATE TABLE IF NOT EXISTS {} (sink varchar(128) PRIMARY KEY, changes bigint NOT \
             NULL)",
            self.progress()
        )
    }

    pub fn enter_position(&self, sink: &str, first: i64) -> String {
        let if_there = if self.is_postgres() {
            "ON CONFLICT DO NOTHING"
        } else {
            "ON DUPLICATE KEY UPDATE sink = sink"
        };
        format!(
            "INSERT INTO {} (sink, changes) VALUES ({}, {first}) {if_there}",
            self.progress(),
            self.options.dialect.literal(sink)
        )
    }

    pub fn read_position(&self, sink: &str) -> String {
        format!(
            "SELECT changes FROM {} WHERE sink = {} FOR UPDATE",
            self.progress(),
            self.options.dialect.literal(sink)
        )
    }

    pub fn write_position(&self, sink: &str, end: i64) -> String {
        format!(
            "UPDATE {} SET changes = {end} WHERE sink = {}",
            self.progress(),
            self.options.dialect.literal(sink)
        )
    }

    /// The SQL before and after the rows of an INSERT.
    pub fn insert(&self) -> (String, String) {
        let all = 0..self.columns.len();
        let values: Vec<usize> = all.clone().filter(|at| !self.options.key.contains(at)).collect();
        let tail = match (self.options.dialect, &self.options.key[..], values.is_empty()) {
            (_, [], _) => String::new(),
            (DatabaseDialect::Postgres, _, true) => {
                format!(" ON CONFLICT ({}) DO NOTHING", self.key(|at| self.name(at)))
            }
            (DatabaseDialect::Postgres, _, false) => {
                format!(
                    " ON CONFLICT ({}) DO UPDATE SET {}",
                    self.key(|at| self.name(at)),
                    Self::list(values, |at| format!("{0} = excluded.{0}", self.name(at)))
                )
            }
            (DatabaseDialect::MySql, [key, ..], true) => {
                format!(" ON DUPLICATE KEY UPDATE {0} = {0}", self.name(*key))
            }
            (DatabaseDialect::MySql, ..) => {
                format!(
                    " ON DUPLICATE KEY UPDATE {}",
                    Self::list(values, |at| format!("{0} = VALUES({0})", self.name(at)))
                )
            }
        };
        let overriding = if self.is_postgres() { " OVERRIDING SYSTEM VALUE" } else { "" };
        (
            format!(
                "INSERT INTO {} ({}){overriding} VALUES ",
                self.target(),
                Self::list(all, |at| self.name(at))
            ),
            tail,
        )
    }

    pub fn constant(&self, data_type: &DataType, text: &str) -> String {
        match (self.options.dialect, data_type) {
            (DatabaseDialect::MySql, DataType::Boolean) => (text == "t").to_string(),
            (DatabaseDialect::MySql, DataType::Binary) => format!("X'{}'", &text[2..]),
            (DatabaseDialect::MySql, DataType::Timestamp(_, Some(_))) => {
                DatabaseDialect::MySql.literal(text.trim_end_matches("+00"))
            }
            // As a string it would be compared as a double.
            (DatabaseDialect::MySql, numeric)
                if numeric.is_exact_number() && text.ends_with(|c: char| c.is_ascii_digit()) =>
            {
                text.to_owned()
            }
            (dialect, _) => dialect.literal(text),
        }
    }
}
