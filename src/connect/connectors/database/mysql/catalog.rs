//! Reads MySQL's settings and table definitions, and checks that the binary log records every
//! change.

use super::position::file_start;
use super::{MySqlClient, MySqlSource, binlog, client, statements, values};
use crate::connectors::database::cdc::contract::{
    CdcAdmin, SourceColumn, UpstreamCatalog, UpstreamTable, not_ready,
};
use crate::connectors::database::login::DatabaseDialect::MySql;
use crate::connectors::database::{TableName, field, first};
use async_trait::async_trait;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use futures::StreamExt;
use std::ops::Range;

/// The position of a binary log's first event.
const FIRST_EVENT: u64 = 4;
/// Events that one `SHOW BINLOG EVENTS` lists.
const EVENT_PAGE: usize = 2000;

/// Server variables, and the values that they must have.
const SETTINGS: [(&str, &str); 5] = [
    ("log_bin", "ON"),
    ("binlog_format", "ROW"),
    ("binlog_row_image", "FULL"),
    ("gtid_mode", "ON"),
    ("binlog_row_value_options", ""),
];

/// The condition for a table in `information_schema`.
fn of_table(table: &TableName) -> String {
    format!(
        "table_schema = {} AND table_name = {}",
        MySql.literal(&table.schema),
        MySql.literal(&table.name)
    )
}

impl MySqlSource {
    /// The primary key; else the first unique key of whole columns without NULL, as InnoDB chooses.
    async fn key(&mut self, table: &TableName) -> Result<Vec<String>> {
        let sql = format!(
            "SELECT index_name, column_name, nullable = 'YES' OR column_name IS NULL FROM information_schema.statistics
             WHERE {} AND non_unique = 0 ORDER BY index_name <> 'PRIMARY', index_name, seq_in_index",
            of_table(table)
        );
        let rows = self.client.query(&sql).await?;
        let index = rows
            .chunk_by(|a, b| a[0] == b[0])
            .find(|columns| columns.iter().all(|column| field(column, 2) == "0"));
        Ok(index.unwrap_or_default().iter().map(|column| field(column, 1).to_owned()).collect())
    }

    /// The inner error says that the server is a replica that does not log what it replicates.
    async fn check_replica(&mut self) -> Result<Result<()>> {
        let is_new =
            !self.client.is_mariadb && self.client.connection.server_version() >= (8, 0, 26);
        let (setting, replication) = match is_new {
            true => ("log_replica_updates", "SHOW REPLICA STATUS"),
            false if self.client.is_mariadb => (
                "log_slave_updates",
                "SHOW GLOBAL STATUS WHERE variable_name = 'Slaves_running' AND value > 0",
            ),
            false => ("log_slave_updates", "SHOW SLAVE STATUS"),
        };
        if first(&self.client.query(&format!("SELECT @@{setting}")).await?, 0) == "1"
            || self.client.query(replication).await?.is_empty()
        {
            return Ok(Ok(()));
        }
        Ok(Err(not_ready(
            "the server is a replica, and its binary log leaves out replicated changes",
            format!("Set {setting} = ON, or capture from its source."),
        )))
    }

    /// The catalog prints `?` for a character of a label outside utf8mb3. A temporary value of the
    /// column's type has the real one.
    async fn labels(&mut self, table: &TableName, column: &SourceColumn) -> Result<Vec<String>> {
        let [table, name] = [MySql.table(table), MySql.identifier(&column.name)];
        let mut labels = column.labels.clone();
        for (at, label) in labels.iter_mut().enumerate().filter(|(_, label)| label.contains('?')) {
            let value = if column.type_id == "set" { 1_u64 << at } else { at as u64 + 1 };
            let sql = match self.client.is_mariadb {
                true => format!(
                    "BEGIN NOT ATOMIC DECLARE label TYPE OF {table}.{name} DEFAULT {value}; \
                     SELECT label; END"
                ),
                false => format!(
                    "WITH RECURSIVE typed(n, label) AS (SELECT 0, t.{name} FROM (SELECT 1) one LEFT JOIN {table} t ON false
                     UNION ALL SELECT 1, {value} FROM typed WHERE n = 0) SELECT label FROM typed WHERE n = 1"
                ),
            };
            first(&self.client.query(&sql).await?, 0).clone_into(label);
        }
        Ok(labels)
    }

    /// The catalog omits the columns on which the user has no privilege. They get placeholders,
    /// because the log has them.
    async fn columns(&mut self, table: &TableName) -> Result<Vec<SourceColumn>> {
        let sql = format!(
            "SELECT column_name, column_type, character_set_name, ordinal_position, is_nullable, privileges
             FROM information_schema.columns WHERE {} ORDER BY ordinal_position",
            of_table(table)
        );
        let mut columns = Vec::new();
        for row in self.client.query(&sql).await? {
            let number = field(&row, 3).parse().unwrap_or(0);
            let hidden = |number: u32| SourceColumn {
                number,
                is_private: true,
                ..values::column(&format!("hidden {number} "), "blob", None)
            };
            columns.extend((columns.len() as u32 + 1..number).map(hidden));
            let column = values::column(field(&row, 0), field(&row, 1), row[2].clone());
            let is_private = !field(&row, 5).contains("select");
            let labels = if is_private { Vec::new() } else { self.labels(table, &column).await? };
            columns.push(SourceColumn {
                number,
                is_private,
                labels,
                is_required: field(&row, 4) == "NO",
                ..column
            });
        }
        Ok(columns)
    }

    async fn definition(&mut self, table: &TableName) -> Result<Result<UpstreamTable>> {
        // The metadata lock waits for DDL that is in the log already.
        let is_partly_granted =
            match self.client.query(&format!("SELECT * FROM {} LIMIT 0", MySql.table(table))).await
            {
                Err(error) if error.sqlstate().0.starts_with("42") => true,
                locked => locked.map(|_| false)?,
            };
        // MariaDB stores the hash of a long unique key in a hidden column.
        let sql = format!(
            "SELECT table_schema, table_name, engine, table_rows, substring_index(table_collation, '_', 1), table_type,
                    EXISTS (SELECT 1 FROM information_schema.statistics WHERE {0} AND index_type = 'HASH')
             FROM information_schema.tables WHERE {0}",
            of_table(table)
        );
        let found = self.client.query(&sql).await?;
        // The log spells names as they are stored.
        if (first(&found, 0), first(&found, 1)) != (&table.schema, &table.name) {
            let message = format!(
                "table {} does not exist at the source, or the user has no privilege on it",
                MySql.table(table)
            );
            return Ok(Err(Error::user(SqlState::UNDEFINED_TABLE, message)));
        }
        if first(&found, 2) != "InnoDB" {
            return Ok(Err(not_ready(
                format!("{table} is not an InnoDB table, so it has no snapshots"),
                "Capture an InnoDB table.",
            )));
        }
        let columns = self.columns(table).await?;
        if first(&found, 5) == "SYSTEM VERSIONED"
            || columns.iter().any(|column| column.source_type.ends_with("*/"))
        {
            return Ok(Err(Error::unsupported(format!(
                "table {table} has system versioning, a compressed column or a time type of \
                 MariaDB 5.3"
            ))));
        }
        Ok(Ok(UpstreamTable {
            name: table.clone(),
            last_number: columns.len() as u32,
            charset: Some(first(&found, 4).to_owned()),
            has_hidden_columns: is_partly_granted || first(&found, 6) == "1",
            columns,
            key: self.key(table).await?,
            estimated_rows: first(&found, 3).parse().ok(),
            ..UpstreamTable::default()
        }))
    }
}

#[async_trait]
impl UpstreamCatalog for MySqlSource {
    async fn describe(
        &mut self,
        table: &TableName,
        _is_attached: bool,
        _inherits: bool,
    ) -> Result<Result<UpstreamTable>> {
        if self.is_in_snapshot {
            return self.definition(table).await;
        }
        self.client.query("START TRANSACTION READ ONLY").await?;
        let found = self.definition(table).await;
        self.client.query("ROLLBACK").await?;
        Ok(self.check_replica().await?.and(found?))
    }

    async fn described_offset(&mut self) -> Result<u64> {
        let status = self.log_status().await?;
        Ok(super::offset(first(&status, 0), first(&status, 1).parse().unwrap_or(0)))
    }

    async fn has_ddl(&mut self, table: &TableName, offsets: Range<u64>) -> Result<bool> {
        let files = self.client.query("SHOW BINARY LOGS").await?;
        let mut has_start = false;
        for file in files.iter().map(|file| field(file, 0)) {
            let base = super::offset(file, 0);
            let is_first = base == file_start(offsets.start);
            has_start |= is_first;
            if !has_start || base >= offsets.end {
                continue;
            }
            let mut at = if is_first { offsets.start - base } else { FIRST_EVENT };
            while base + at < offsets.end {
                let name = file.replace('\'', "''");
                let sql = format!("SHOW BINLOG EVENTS IN '{name}' FROM {at} LIMIT {EVENT_PAGE}");
                let events = match self.client.query(&sql).await {
                    Err(error) if error.kind() == ErrorKind::User => return Ok(true),
                    events => events?,
                };
                let mut queries = events.iter().filter(|row| field(row, 2).starts_with("Query"));
                if queries.any(|row| statements::may_alter(field(row, 5), table)) {
                    return Ok(true);
                }
                let Some(last) = events.get(EVENT_PAGE - 1) else { break };
                // The events of a compressed transaction share its position.
                match field(last, 1).parse() {
                    Ok(next) if next > at => at = next,
                    _ => return Ok(true),
                }
            }
        }
        Ok(!has_start)
    }

    async fn tables(&mut self, schema: &str) -> Result<Vec<String>> {
        let rows = self
            .client
            .query(&format!(
                "SHOW FULL TABLES FROM {} WHERE table_type = 'BASE TABLE'",
                MySql.identifier(schema)
            ))
            .await?;
        Ok(rows.iter().map(|row| field(row, 0).to_owned()).collect())
    }

    async fn indirect_writers(&mut self) -> Result<Vec<TableName>> {
        let sql = "SELECT event_object_schema, event_object_table FROM information_schema.triggers
                   UNION SELECT table_schema, table_name FROM information_schema.tables WHERE table_type = 'VIEW'
                   UNION SELECT routine_schema, routine_name FROM information_schema.routines WHERE routine_type = 'FUNCTION'";
        Ok(self
            .client
            .query(sql)
            .await?
            .iter()
            .map(|row| TableName { schema: field(row, 0).into(), name: field(row, 1).into() })
            .collect())
    }
}

#[async_trait]
impl CdcAdmin for MySqlSource {
    async fn set_up(&mut self) -> Result<()> {
        if self.client.connection.server_version()
            < if self.client.is_mariadb { (10, 5, 0) } else { (8, 0, 17) }
        {
            return Err(Error::unsupported(
                "change data capture needs MySQL 8.0.17, MariaDB 10.5 or later",
            ));
        }
        for (name, wanted) in SETTINGS {
            let rows = self
                .client
                .query(&format!("SHOW GLOBAL VARIABLES WHERE variable_name = '{name}'"))
                .await?;
            if first(&rows, 1) != wanted && !rows.is_empty() {
                let also =
                    if name == "gtid_mode" { " and enforce_gtid_consistency = 'ON'" } else { "" };
                let message = format!(
                    "the server's {name} is \"{}\", and change data capture needs \"{wanted}\"",
                    first(&rows, 1)
                );
                return Err(not_ready(
                    message,
                    format!("Set {name} = '{wanted}'{also} in the server's configuration."),
                ));
            }
        }
        let reading = async {
            self.log_status().await?;
            self.check_replica().await??;
            let (client, position) =
                (MySqlClient::connect(&self.options.login).await?, self.executed().await?);
            let timeout = client.timeout;
            let mut events = binlog::request(
                client,
                eddyline_env::random::next_u64() as u32 | 1 << 31,
                &position,
            )
            .await?;
            client::with_timeout(timeout, async { events.next().await.transpose() }).await.map(drop)
        };
        reading.await.map_err(|error| match error.sqlstate() {
            SqlState::INSUFFICIENT_PRIVILEGE | SqlState("28000") => {
                error.with_hint("Grant the user REPLICATION SLAVE and REPLICATION CLIENT on *.*.")
            }
            _ => error,
        })
    }

    async fn attach(&mut self, table: &UpstreamTable) -> Result<Vec<String>> {
        let columns = MySql.identifiers(table.columns.iter().map(|column| &column.name));
        self.client
            .query(&format!("SELECT {columns} FROM {} LIMIT 0", MySql.table(&table.name)))
            .await?;
        let (status, schema) = (self.log_status().await?, table.name.schema.as_str());
        let lists = |at: usize| first(&status, at).split(',').any(|name| name == schema);
        if !first(&status, 2).is_empty() && !lists(2) || lists(3) {
            return Err(not_ready(
                format!("the binary log leaves out database \"{schema}\""),
                "Change binlog_do_db or binlog_ignore_db.",
            ));
        }
        let sql = format!(
            "SELECT constraint_name FROM information_schema.referential_constraints WHERE constraint_schema = {} AND table_name = {}
             AND (delete_rule IN ('CASCADE', 'SET NULL') OR update_rule IN ('CASCADE', 'SET NULL'))",
            MySql.literal(schema),
            MySql.literal(&table.name.name)
        );
        let warning = |row: &Vec<Option<String>>| {
            format!(
                "foreign key \"{}\" of table {} cascades, and in MariaDB and before MySQL 9.6 the \
                 binary log omits cascaded changes; VERIFY TABLE finds them",
                field(row, 0),
                table.name
            )
        };
        Ok(self.client.query(&sql).await?.iter().map(warning).collect())
    }
}
