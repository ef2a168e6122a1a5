//! Reads MySQL's settings and table definitions, and checks that the binary log records every change.

use super::{MySqlClient, MySqlSource, binlog, client, values};
use crate::database::cdc::contract::{CdcAdmin, SourceColumn, UpstreamCatalog, UpstreamTable, not_ready};
use crate::database::login::DatabaseDialect::MySql;
use crate::database::{TableName, field, first};
use async_trait::async_trait;
use eddyline_types::{Error, Result, SqlState};
use futures::StreamExt;

/// Server variables, and the values that they must have.
const SETTINGS: [(&str, &str); 5] =
    [("log_bin", "ON"), ("binlog_format", "ROW"), ("binlog_row_image", "FULL"), ("gtid_mode", "ON"), ("binlog_row_value_options", "")];

/// The condition for a table in `information_schema`.
fn of_table(table: &TableName) -> String {
    format!("table_schema = {} AND table_name = {}", MySql.literal(&table.schema), MySql.literal(&table.name))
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
        let index = rows.chunk_by(|a, b| a[0] == b[0]).find(|columns| columns.iter().all(|column| field(column, 2) == "0"));
        Ok(index.unwrap_or_default().iter().map(|column| field(column, 1).to_owned()).collect())
    }
}

#[async_trait]
impl UpstreamCatalog for MySqlSource {
    async fn describe(&mut self, table: &TableName, _is_attached: bool) -> Result<Result<UpstreamTable>> {
        let sql = format!("SELECT table_schema, table_name, engine, table_rows FROM information_schema.tables WHERE {}", of_table(table));
        let found = self.client.query(&sql).await?;
        // The log spells names as they are stored.
        if (first(&found, 0), first(&found, 1)) != (&table.schema, &table.name) {
            let message = format!("table {} does not exist at the source, or the user has no privilege on it", MySql.table(table));
            return Ok(Err(Error::user(SqlState::UNDEFINED_TABLE, message)));
        }
        if first(&found, 2) != "InnoDB" {
            return Ok(Err(not_ready(format!("{table} is not an InnoDB table, so it has no snapshots"), "Capture an InnoDB table.")));
        }
        let sql = format!(
            "SELECT column_name, column_type, character_set_name FROM information_schema.columns WHERE {} ORDER BY ordinal_position",
            of_table(table)
        );
        let mut columns = Vec::new();
        for row in self.client.query(&sql).await? {
            let (name, source_type, charset) = (field(&row, 0).to_owned(), field(&row, 1).to_owned(), row[2].clone());
            let Some((_, sql_type)) = values::classify(&source_type, charset.as_deref()) else {
                return Ok(Err(Error::unsupported(format!("character set {} of column \"{name}\" is not supported", field(&row, 2)))));
            };
            columns.push(SourceColumn { name, source_type, charset, sql_type });
        }
        Ok(Ok(UpstreamTable {
            name: table.clone(),
            layout: format!("{:x}", xxhash_rust::xxh3::xxh3_64(serde_json::json!(columns).to_string().as_bytes())),
            columns,
            key: self.key(table).await?,
            estimated_rows: first(&found, 3).parse().ok(),
            ..UpstreamTable::default()
        }))
    }
}

#[async_trait]
impl CdcAdmin for MySqlSource {
    async fn set_up(&mut self) -> Result<()> {
        if self.client.connection.server_version() < (8, 0, 17) {
            return Err(Error::unsupported("change data capture needs MySQL 8.0.17 or later"));
        }
        for (name, wanted) in SETTINGS {
            let rows = self.client.query(&format!("SHOW GLOBAL VARIABLES WHERE variable_name = '{name}'")).await?;
            if first(&rows, 1) != wanted && !rows.is_empty() {
                let also = if name == "gtid_mode" { " and enforce_gtid_consistency = 'ON'" } else { "" };
                let message = format!("the server's {name} is \"{}\", and change data capture needs \"{wanted}\"", first(&rows, 1));
                return Err(not_ready(message, format!("Set {name} = '{wanted}'{also} in the server's configuration.")));
            }
        }
        let reading = async {
            self.log_status().await?;
            let (client, position) = (MySqlClient::connect(&self.options.login).await?, self.executed().await?);
            let timeout = client.timeout;
            let mut events = binlog::request(client, eddyline_env::random::next_u64() as u32 | 1 << 31, &position).await?;
            client::with_timeout(timeout, async { events.next().await.transpose() }).await.map(drop)
        };
        reading.await.map_err(|error| match error.sqlstate() {
            SqlState::INSUFFICIENT_PRIVILEGE | SqlState("28000") => {
                error.with_hint("Grant the user REPLICATION SLAVE and REPLICATION CLIENT on *.*.")
            }
            _ => error,
        })
    }

    async fn tables(&mut self, schema: &str) -> Result<Vec<String>> {
        let rows =
            self.client.query(&format!("SHOW FULL TABLES FROM {} WHERE table_type = 'BASE TABLE'", MySql.identifier(schema))).await?;
        Ok(rows.iter().map(|row| field(row, 0).to_owned()).collect())
    }

    async fn attach(&mut self, table: &UpstreamTable) -> Result<Vec<String>> {
        // With privileges on some columns only, the catalog would show fewer than the log has.
        self.client.query(&format!("SELECT * FROM {} LIMIT 0", MySql.table(&table.name))).await?;
        let (status, schema) = (self.log_status().await?, table.name.schema.as_str());
        let lists = |at: usize| first(&status, at).split(',').any(|name| name == schema);
        if !first(&status, 2).is_empty() && !lists(2) || lists(3) {
            return Err(not_ready(format!("the binary log leaves out database \"{schema}\""), "Change binlog_do_db or binlog_ignore_db."));
        }
        let sql = format!(
            "SELECT constraint_name FROM information_schema.referential_constraints WHERE constraint_schema = {} AND table_name = {}
             AND (delete_rule IN ('CASCADE', 'SET NULL') OR update_rule IN ('CASCADE', 'SET NULL'))",
            MySql.literal(schema),
            MySql.literal(&table.name.name)
        );
        let warning = |row: &Vec<Option<String>>| {
            format!(
                "foreign key \"{}\" of table {} cascades, and before MySQL 9.6 the binary log omits cascaded changes; VERIFY TABLE finds them",
                field(row, 0),
                table.name
            )
        };
        Ok(self.client.query(&sql).await?.iter().map(warning).collect())
    }
}
