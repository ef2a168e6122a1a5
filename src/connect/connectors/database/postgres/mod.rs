//! PostgreSQL as a source of changes.
//!
//! Reading order: `client` and `tls`, `position`, `replication` and `pgoutput` (the log), this file
//! (snapshots), `catalog`, `publication`.

mod catalog;
mod client;
mod pgoutput;
mod position;
mod publication;
mod replication;

pub(super) use client::PostgresClient;

use super::cdc::contract::{
    CdcDatabase, CdcPacket, LogStart, OpenLog, ReplicationLag, SnapshotRows, UpstreamTable,
};
use super::cdc::options::CdcSourceOptions;
use super::cdc::spool::PACKET_BYTES;
use super::first;
use super::login::DatabaseDialect::Postgres;
use async_trait::async_trait;
use eddyline_formats::changes::{header, record};
use eddyline_types::{Error, Result};
use position::{Lsn, WalPosition, XidSnapshot};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::mpsc;

const BEGIN: &str = "ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY";
/// Row security must fail a snapshot, not filter it. Lock waits are short because they stall the
/// log.
const SESSION: &str = "SET row_security = off; SET lock_timeout = '2s'; SET \
                       idle_in_transaction_session_timeout = 0; SET synchronous_commit = local; \
                       SET jit = off; SELECT pg_is_in_recovery()";

/// The end of the WAL, and the position up to which it can be streamed. A standby may be promoted
/// while we are connected.
const WAL_END: &str = "CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE \
                       pg_current_wal_insert_lsn() END";
const WAL_FLUSHED: &str = "CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE \
                           pg_current_wal_flush_lsn() END";

fn identifier(name: &str) -> String {
    Postgres.identifier(name)
}

fn literal(text: &str) -> String {
    Postgres.literal(text)
}

/// A table in SQL, with the tables that inherit from it only if they are captured.
fn only(table: &UpstreamTable) -> String {
    format!(
        "{}{}",
        if table.is_partitioned || !table.children.is_empty() { "" } else { "ONLY " },
        Postgres.table(&table.name)
    )
}

/// A connection to the database that is captured.
pub(crate) struct PostgresSource {
    options: Arc<CdcSourceOptions>,
    client: PostgresClient,
    is_standby: bool,
    is_in_snapshot: bool,
    /// Flushes the WAL while `client` is in a snapshot.
    second: Option<PostgresClient>,
}

impl PostgresSource {
    async fn session(options: &CdcSourceOptions) -> Result<(PostgresClient, bool)> {
        let mut client = PostgresClient::connect(&options.login, false).await?;
        let is_standby = first(&client.query(SESSION).await?, 0) == "t";
        Ok((client, is_standby))
    }

    /// The statement that starts a snapshot. ROLLBACK outside a transaction would write a warning
    /// into the server's log.
    fn begin_statement(&mut self) -> &'static str {
        if std::mem::replace(&mut self.is_in_snapshot, true) {
            BEGIN
        } else {
            BEGIN.trim_start_matches("ROLLBACK;")
        }
    }

    /// The condition for the selected partitions and ranges, in a form that lets the server skip the
    /// others.
    async fn partition_filter(&mut self, table: &UpstreamTable) -> Result<String> {
        let mut conditions = Vec::new();
        if !table.selected_parts.is_empty() {
            let oids = table.selected_parts.join(", ");
            let sql = format!(
                "SELECT string_agg(coalesce(pg_get_partition_constraintdef(part), 'true'), ' OR ') \
                 FROM unnest(ARRAY[{oids}]::oid[]) part"
            );
            conditions.push(format!(
                "({}) AND tableoid = ANY (ARRAY[{oids}]::oid[])",
                first(&self.client.query(&sql).await?, 0)
            ));
        }
        for range in &table.selected_ranges {
            let column = table
                .column(range.column)
                .ok_or_else(|| Error::internal("a partition's column is not in the key"))?;
            let name = Postgres.identifier(&column.name);
            let compare = |operator: &str, bound: &Option<String>| match bound {
                Some(bound) => format!("{name} {operator} {}", literal(bound)),
                None => "true".to_owned(),
            };
            let (from, to) = (compare(">=", &range.from), compare("<", &range.to));
            conditions.push(format!("{from} AND {to}"));
        }
        Ok(if conditions.is_empty() {
            "true".into()
        } else {
            format!("({})", conditions.join(" OR "))
        })
    }
}

/// The query for some rows of a table.
fn select(table: &UpstreamTable, rows: &SnapshotRows<'_>, filter: &str) -> String {
    let key = Postgres.identifiers(&table.key);
    let condition = match rows {
        SnapshotRows::All => String::new(),
        SnapshotRows::After([], limit) => format!("ORDER BY {key} LIMIT {limit}"),
        SnapshotRows::After(after, limit) => {
            format!("AND ({key}) > ({}) ORDER BY {key} LIMIT {limit}", after.join(", "))
        }
        SnapshotRows::Keys(keys) => {
            let values = |values: &super::cdc::contract::UpstreamKey| {
                let values: Vec<String> = table
                    .key
                    .iter()
                    .map(|name| values.get(name).map_or("NULL".into(), |value| literal(value)))
                    .collect();
                format!("({})", values.join(", "))
            };
            format!("AND ({key}) IN ({})", keys.iter().map(values).collect::<Vec<_>>().join(", "))
        }
    };
    format!(
        "SELECT {} FROM {} WHERE {filter} {condition}",
        Postgres.identifiers(table.columns.iter().map(|column| &column.name)),
        only(table)
    )
}

#[async_trait]
impl CdcDatabase for PostgresSource {
    type Position = WalPosition;
    type SnapshotPosition = XidSnapshot;

    const NEEDS_DEFINITIONS: bool = false;

    async fn connect(options: &Arc<CdcSourceOptions>) -> Result<Self> {
        let (client, is_standby) = Self::session(options).await?;
        Ok(PostgresSource {
            options: options.clone(),
            client,
            is_standby,
            is_in_snapshot: false,
            second: None,
        })
    }

    async fn open_log(
        &mut self,
        start: LogStart<WalPosition>,
        _tables: Vec<UpstreamTable>,
        spool_dir: PathBuf,
    ) -> Result<OpenLog<WalPosition>> {
        self.start_replication(start, spool_dir).await
    }

    async fn begin(&mut self) -> Result<XidSnapshot> {
        let sql = format!(
            "{}; SELECT pg_current_snapshot(), {WAL_END}, {WAL_FLUSHED}",
            self.begin_statement()
        );
        let rows = self.client.query(&sql).await?;
        let end: Lsn = first(&rows, 1).parse()?;
        if first(&rows, 2).parse::<Lsn>()? < end {
            // Only flushed WAL is sent, and on a quiet server nothing else may flush it for a long
            // time.
            let second = match &mut self.second {
                Some(connected) => connected,
                none => none.insert(Self::session(&self.options).await?.0),
            };
            second.query("SELECT pg_logical_emit_message(true, 'eddyline', '')").await?;
        }
        XidSnapshot::new(first(&rows, 0), end)
    }

    async fn read(
        &mut self,
        table: &UpstreamTable,
        rows: SnapshotRows<'_>,
        out: mpsc::Sender<CdcPacket>,
    ) -> Result<Vec<String>> {
        let header = header(table.columns.iter().map(|column| &column.name));
        let empty = || {
            let mut bytes = Vec::with_capacity(PACKET_BYTES + (4 << 10));
            bytes.extend_from_slice(&header);
            CdcPacket { bytes, rows: 0 }
        };
        let (mut packet, mut last_row) = (empty(), Vec::new());
        let mut filter = match rows {
            SnapshotRows::Keys(_) => "true".to_owned(),
            _ => self.partition_filter(table).await?,
        };
        if let Some(oid) = &table.filter {
            let text = self
                .client
                .query(&format!(
                    "SELECT pg_get_expr(prqual, prrelid) FROM pg_publication_rel WHERE oid = {oid}"
                ))
                .await?;
            filter += &format!(
                " AND ({})",
                text.concat()
                    .pop()
                    .flatten()
                    .ok_or_else(|| Error::unavailable("the publication was changed"))?
            );
        }
        self.client.start(&select(table, &rows, &filter)).await?;
        loop {
            let has_row = self.client.next_row(|values| {
                packet.bytes.push(record::PUT);
                packet.bytes.extend_from_slice(values);
                packet.rows += 1;
                last_row.clear();
                last_row.extend_from_slice(values);
            });
            let has_row = has_row.await?;
            if packet.bytes.len() >= PACKET_BYTES || !has_row && packet.rows > 0 {
                out.send(std::mem::replace(&mut packet, empty()))
                    .await
                    .map_err(|_| Error::cancelled("the snapshot was cancelled"))?;
            }
            if !has_row {
                let last_row = client::texts(&last_row)?;
                let value = |name: &String| {
                    last_row
                        .get(table.columns.iter().position(|column| column.name == *name)?)?
                        .as_deref()
                        .map(literal)
                };
                return Ok(table.key.iter().filter_map(value).collect());
            }
        }
    }

    async fn end(&mut self) -> Result<()> {
        self.is_in_snapshot = false;
        self.client.query("ROLLBACK").await.map(drop)
    }

    async fn backlog(&mut self, position: Option<&WalPosition>) -> Result<ReplicationLag> {
        let slot = literal(&self.options.slot);
        let rows = self
            .client
            .query(&format!(
                "SELECT {WAL_FLUSHED}, (SELECT restart_lsn FROM pg_replication_slots WHERE \
                 slot_name = {slot})"
            ))
            .await?;
        let end: Lsn = first(&rows, 0).parse()?;
        let behind = |lsn: Lsn| end.0.saturating_sub(lsn.0);
        Ok(ReplicationLag {
            end: end.0,
            bytes: position.map(|position| behind(position.lsn)),
            retained_bytes: first(&rows, 1).parse().ok().map(behind),
        })
    }
}
