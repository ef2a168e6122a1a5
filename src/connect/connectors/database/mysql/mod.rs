//! MySQL and MariaDB as sources of changes.
//!
//! Reading order: `client`, `position`, `binlog` with `mariadb`, `statements`, `alter`, `values`
//! and `charsets` (the log), this file (snapshots), `catalog`.

mod alter;
mod binlog;
mod catalog;
mod charsets;
mod client;
mod dialect;
mod mariadb;
mod position;
mod statements;
mod values;

pub(super) use client::MySqlClient;
pub(super) use values::sql_type;

use super::cdc::contract::{
    CdcDatabase, CdcPacket, LogPosition, LogStart, OpenLog, ReplicationLag, ReplicationLog,
    SnapshotRows, UpstreamCatalog, UpstreamTable, gap,
};
use super::cdc::options::CdcSourceOptions;
use super::cdc::spool::PACKET_BYTES;
use super::login::DatabaseDialect::MySql;
use super::{TextRows, field, first};
use async_trait::async_trait;
use charsets::Charset;
use client::{bytes, with_timeout};
use dialect::ServerDialect;
use eddyline_formats::changes::{header, record};
use eddyline_types::{Error, Result};
use futures::FutureExt;
use mysql_async::prelude::Queryable;
use position::{GtidBounds, GtidPosition, offset};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::mpsc;
use values::MySqlType;

/// Lock waits are short because they stall the log. An index of prefixes cannot give the order of a
/// snapshot, and a sort compares only `max_sort_length` bytes of each value.
const SESSION: &str =
    "SET lock_wait_timeout = 2, max_sort_length = 65536, sort_buffer_size = 16777216";

/// A connection to the server that is captured.
pub(crate) struct MySqlSource {
    options: Arc<CdcSourceOptions>,
    client: MySqlClient,
    is_in_snapshot: bool,
    charsets: BTreeMap<String, Option<Arc<Charset>>>,
}

impl MySqlSource {
    /// One row of file, position, included and ignored databases.
    async fn log_status(&mut self) -> Result<TextRows> {
        let is_new =
            !self.client.is_mariadb && self.client.connection.server_version() >= (8, 2, 0);
        self.client
            .query(if is_new { "SHOW BINARY LOG STATUS" } else { "SHOW MASTER STATUS" })
            .await
    }

    async fn executed(&mut self) -> Result<GtidPosition> {
        let sql = if self.client.is_mariadb {
            "SELECT @@GLOBAL.gtid_binlog_pos"
        } else {
            "SELECT @@GLOBAL.gtid_executed"
        };
        first(&self.client.query(sql).await?, 0).parse()
    }

    /// MariaDB's position at an offset in a file.
    async fn position_at(&mut self, file: &str, offset: u64) -> Result<GtidPosition> {
        let rows = self
            .client
            .query(&format!("SELECT binlog_gtid_pos({}, {offset})", MySql.literal(file)))
            .await?;
        rows.concat()
            .pop()
            .flatten()
            .ok_or_else(|| Error::unavailable(format!("binary log {file} was purged meanwhile")))?
            .parse()
    }

    async fn purged(&mut self) -> Result<GtidPosition> {
        if !self.client.is_mariadb {
            return first(&self.client.query("SELECT @@GLOBAL.gtid_purged").await?, 0).parse();
        }
        let files = self.client.query("SHOW BINARY LOGS").await?;
        let mut purged = self.position_at(first(&files, 0), 4).await?;
        purged.retain_domains(&self.executed().await?);
        Ok(purged)
    }

    /// The file and the offset of MariaDB's snapshot.
    async fn snapshot_place(&mut self) -> Result<(String, u64)> {
        let rows = self.client.query("SHOW STATUS LIKE 'binlog_snapshot_%'").await?;
        let value = |name: &str| {
            rows.iter().find(|row| field(row, 0).ends_with(name)).map_or("", |row| field(row, 1))
        };
        Ok((value("file").to_owned(), value("position").parse().unwrap_or(0)))
    }

    /// The position from which the log repeats our last transaction, if the server still has that.
    async fn before_last(&mut self, position: &mut GtidPosition) -> Result<Option<GtidPosition>> {
        let sql = if self.client.is_mariadb {
            "SELECT @@gtid_domain_id FROM dual WHERE @@gtid_binlog_state NOT LIKE '%,%'"
        } else {
            "SELECT @@server_uuid"
        };
        position.assume_last(first(&self.client.query(sql).await?, 0));
        let purged = self.purged().await?;
        Ok(position.without_last().filter(|before| before.includes(&purged)))
    }

    /// Fails unless the server retains all changes after a position and has executed all before it.
    async fn check_continues(&mut self, ours: &GtidPosition) -> Result<()> {
        if !ours.includes(&self.purged().await?) {
            return Err(gap(
                "the server has purged binary logs that were not read (binlog_expire_logs_seconds)",
            ));
        }
        // A transaction is in the log a moment before it counts as executed.
        for _ in 0..10 {
            if self.executed().await?.includes(ours) {
                return Ok(());
            }
            eddyline_env::clock::sleep(std::time::Duration::from_millis(100)).await;
        }
        if !self.client.is_mariadb
            && !first(&self.client.query("SELECT @@GLOBAL.gtid_owned").await?, 0).is_empty()
        {
            return Err(Error::unavailable(
                "the server has not committed all transactions that were read",
            ));
        }
        Err(gap("the server lacks transactions that were read; it was restored, or has failed \
                 over to a replica that was behind"))
    }
}

/// The snapshot query. The key's values follow the columns, in a form that compares in index order.
fn select(
    table: &UpstreamTable,
    kinds: &[MySqlType],
    key: &[usize],
    rows: &SnapshotRows<'_>,
) -> Result<String> {
    let name = |at: usize| MySql.identifier(&table.columns[at].name);
    let mut selected: Vec<String> =
        kinds.iter().enumerate().map(|(at, kind)| kind.selected(&name(at))).collect();
    let condition = match rows {
        SnapshotRows::All => String::new(),
        SnapshotRows::After(after, limit) => {
            let constant = |at: &usize| match &kinds[*at] {
                MySqlType::Enum(_) | MySqlType::Set(_) => format!("{} + 0", name(*at)),
                kind => kind.selected(&name(*at)),
            };
            selected.extend(key.iter().map(constant));
            // A row comparison would not use the index for its range.
            let greater = |rest: String, (at, value): (&usize, &String)| {
                format!("{0} > {value} OR {0} = {value} AND ({rest})", name(*at))
            };
            let condition = if after.is_empty() {
                "true".into()
            } else {
                key.iter().zip(*after).rev().fold("false".into(), greater)
            };
            format!(
                "WHERE {condition} ORDER BY {} LIMIT {limit}",
                key.iter().map(|at| format!("t.{}", name(*at))).collect::<Vec<_>>().join(", ")
            )
        }
        SnapshotRows::Keys(_) => {
            return Err(Error::internal("MySQL logs whole rows, so none is read again"));
        }
    };
    Ok(format!("SELECT {} FROM {} t {condition}", selected.join(", "), MySql.table(&table.name)))
}

/// A key's value as a SQL constant.
fn constant(kind: &MySqlType, value: &[u8]) -> String {
    match kind {
        MySqlType::Bytes { .. } => format!("X'{}'", values::hex(value)),
        MySqlType::Text
        | MySqlType::Uuid
        | MySqlType::Inet { .. }
        | MySqlType::Date
        | MySqlType::Timestamp
        | MySqlType::Time
        | MySqlType::Json => MySql.literal(&String::from_utf8_lossy(value)),
        MySqlType::Number { .. }
        | MySqlType::Float
        | MySqlType::Bits
        | MySqlType::Year
        | MySqlType::Enum(_)
        | MySqlType::Set(_) => String::from_utf8_lossy(value).into_owned(),
    }
}

#[async_trait]
impl CdcDatabase for MySqlSource {
    type Position = GtidPosition;
    type SnapshotPosition = GtidBounds;

    const NEEDS_DEFINITIONS: bool = true;

    async fn connect(options: &Arc<CdcSourceOptions>) -> Result<Self> {
        let mut client = MySqlClient::connect(&options.login).await?;
        client.query("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ").await?;
        client.query(SESSION).await?;
        Ok(MySqlSource {
            options: options.clone(),
            client,
            is_in_snapshot: false,
            charsets: BTreeMap::new(),
        })
    }

    async fn open_log(
        &mut self,
        start: LogStart<GtidPosition>,
        tables: Vec<UpstreamTable>,
        spool_dir: PathBuf,
    ) -> Result<OpenLog<GtidPosition>> {
        for name in tables
            .iter()
            .flat_map(|table| &table.columns)
            .filter_map(|column| column.charset.as_ref())
        {
            if !self.charsets.contains_key(name) {
                self.charsets.insert(
                    name.clone(),
                    Charset::load(&mut self.client, name).await?.map(Arc::new),
                );
            }
        }
        let is_own = !matches!(start, LogStart::WithSnapshot);
        let (mut position, uncertain_until) = match start {
            LogStart::At(ours) => {
                let mut current = ours.clone();
                current.retain_domains(&self.executed().await?);
                // If the last commit's domain is gone, that may also be a restore.
                let ours = if current.without_last().is_some() { current } else { ours };
                self.check_continues(&ours).await.map(|()| (ours, 0))?
            }
            LogStart::Anywhere | LogStart::NewSlot => (self.executed().await?, 0),
            LogStart::WithSnapshot => match self.begin().await? {
                GtidBounds { before: Some(before), end } => (before, end),
                GtidBounds { before: None, .. } => {
                    let (file, place) = self.snapshot_place().await?;
                    (self.position_at(&file, place).await?, 0)
                }
            },
        };
        // The saved offset belongs to another connection, possibly to another server.
        position.offset = 0;
        let earlier = if is_own { self.before_last(&mut position).await? } else { None };
        let repeated = earlier.as_ref().and(position.last.clone());
        let server_id = if is_own {
            self.options.server_id
        } else {
            eddyline_env::random::next_u64() as u32 | 1 << 31
        };
        let events = binlog::request(
            MySqlClient::connect(&self.options.login).await?,
            server_id,
            earlier.as_ref().unwrap_or(&position),
        )
        .await?;
        let tables =
            tables.iter().map(|table| binlog::BinlogTable::new(table, &self.charsets)).collect();
        let timeout = self.options.login.timeout;
        let dialect = ServerDialect::read(&mut self.client).await?;
        let mut log = ReplicationLog::start(spool_dir, |sender, _| {
            binlog::BinlogDecoder::new(tables, dialect, sender).run(events, timeout, repeated)
        });
        if earlier.is_some() {
            position.advance(&log.next().await?.step);
        }
        Ok(OpenLog { log, position, uncertain_until })
    }

    async fn begin(&mut self) -> Result<GtidBounds> {
        let before = self.executed().await?;
        self.client.query("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY").await?;
        self.is_in_snapshot = true;
        if self.client.is_mariadb {
            return self
                .snapshot_place()
                .await
                .map(|(file, place)| GtidBounds { before: None, end: offset(&file, place) });
        }
        Ok(GtidBounds { before: Some(before), end: self.described_offset().await? })
    }

    async fn read(
        &mut self,
        table: &UpstreamTable,
        rows: SnapshotRows<'_>,
        out: mpsc::Sender<CdcPacket>,
    ) -> Result<Vec<String>> {
        let (kinds, timeout) = (values::kinds(&table.columns), self.client.timeout);
        let key: Vec<usize> = table
            .key
            .iter()
            .filter_map(|name| table.columns.iter().position(|column| column.name == *name))
            .collect();
        let header = header(table.columns.iter().map(|column| &column.name));
        let (mut packet, mut last_row) = (CdcPacket { bytes: header.clone(), rows: 0 }, None);
        let mut result = with_timeout(
            timeout,
            self.client.connection.query_iter(select(table, &kinds, &key, &rows)?),
        )
        .await?;
        loop {
            let mut next = std::pin::pin!(result.next());
            // Most rows are in the buffer already, and need no timer.
            let row = match next.as_mut().now_or_never() {
                Some(row) => row.map_err(client::convert)?,
                None => with_timeout(timeout, next).await?,
            };
            if let Some(row) = &row {
                packet.bytes.push(record::PUT);
                kinds
                    .iter()
                    .enumerate()
                    .for_each(|(at, kind)| kind.push_selected(&mut packet.bytes, bytes(row, at)));
                packet.rows += 1;
            }
            if packet.bytes.len() >= PACKET_BYTES || row.is_none() && packet.rows > 0 {
                let full =
                    std::mem::replace(&mut packet, CdcPacket { bytes: header.clone(), rows: 0 });
                out.send(full).await.map_err(|_| Error::cancelled("the snapshot was cancelled"))?;
            }
            match row {
                Some(row) => last_row = Some(row),
                None => break,
            }
        }
        let value = |(place, at): (usize, &usize)| {
            Some(constant(&kinds[*at], bytes(last_row.as_ref()?, kinds.len() + place)?))
        };
        Ok(key.iter().enumerate().filter_map(value).collect())
    }

    async fn end(&mut self) -> Result<()> {
        self.is_in_snapshot = false;
        self.client.query("ROLLBACK").await.map(drop)
    }

    async fn backlog(&mut self, position: Option<&GtidPosition>) -> Result<ReplicationLag> {
        let files = self.client.query("SHOW BINARY LOGS").await?;
        let spans = files.iter().map(|file| {
            (offset(field(file, 0), 0), offset(field(file, 0), field(file, 1).parse().unwrap_or(0)))
        });
        let after =
            |from: u64| spans.clone().map(|(start, end)| end.saturating_sub(start.max(from))).sum();
        let end = spans.clone().map(|(_, end)| end).max().unwrap_or(0);
        // MySQL keeps nothing for a replica.
        Ok(ReplicationLag {
            end,
            bytes: position.map(GtidPosition::offset).filter(|offset| *offset > 0).map(after),
            retained_bytes: None,
        })
    }
}
