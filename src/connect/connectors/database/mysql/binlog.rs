//! Decodes binary log events into transactions.
//!
//! Row events carry no column names by default, so they are decoded with the table's definition.
//! The reader applies DDL to that, and opens the log again. No event is skipped unless it is known
//! to change nothing.

use super::charsets::Charset;
use super::client::{MySqlClient, convert, with_timeout};
use super::dialect::ServerDialect;
use super::mariadb::{self, MariaDbEvent, decompress};
use super::position::{BinlogCommit, FILE_BITS, Gtid, GtidPosition, LastCommit, offset};
use super::statements::{BinlogStatement, StatementEffect};
use super::values::{MySqlType, kinds, undecodable, uuid};
use crate::connectors::database::TableName;
use crate::connectors::database::cdc::contract::{
    LogSender, SourceColumn, TableInvalidation, TransactionEffects, UpstreamTable, diverged, gap,
};
use crate::connectors::database::cdc::events::ImageKind;
use crate::connectors::database::cdc::spool::{LoggedColumn, PacketLayout, PacketSpool};
use crate::connectors::database::login::connection_failed;
use eddyline_formats::changes::{push_value, record};
use eddyline_types::{Error, Result, SqlState};
use futures::StreamExt;
use mysql_async::binlog::events::{Event, EventData, RowsEventData, StatusVars};
use mysql_async::binlog::{EventFlags, EventType};
use mysql_async::consts::ColumnType;
use mysql_async::{BinlogStream, BinlogStreamRequest, Sid};
use mysql_common::io::ParseBuf;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Sets a heartbeat of half a second (in nanoseconds) under both the old and the new variable name.
const SESSION: &str = "SET @master_heartbeat_period = 500000000, @source_heartbeat_period = \
                       500000000, @source_binlog_checksum = 'ALL'";

/// Requests all transactions outside a GTID set.
pub(super) async fn request(
    mut client: MySqlClient,
    server_id: u32,
    position: &GtidPosition,
) -> Result<BinlogStream> {
    client.query(SESSION).await?;
    if client.is_mariadb {
        // Capability 4 asks for GTID events. Without it they arrive as dummy events.
        let state = position.parts().collect::<Vec<_>>().join(",");
        client
            .query(&format!("SET @mariadb_slave_capability = 4, @slave_connect_state = '{state}'"))
            .await?;
        return with_timeout(
            client.timeout,
            client.connection.get_binlog_stream(BinlogStreamRequest::new(server_id)),
        )
        .await;
    }
    let known = position
        .parts()
        .map(|part| part.parse::<Sid<'_>>().map_err(undecodable))
        .collect::<Result<Vec<_>>>()?;
    with_timeout(
        client.timeout,
        client.connection.get_binlog_stream(
            BinlogStreamRequest::new(server_id).with_gtid().with_gtid_set(known),
        ),
    )
    .await
}

/// A replicated table.
pub(super) struct BinlogTable {
    layout: Arc<PacketLayout>,
    kinds: Vec<MySqlType>,
    charsets: Vec<Option<Arc<Charset>>>,
    has_hidden_columns: bool,
}

impl BinlogTable {
    pub fn new(table: &UpstreamTable, charsets: &BTreeMap<String, Option<Arc<Charset>>>) -> Self {
        let kinds = kinds(&table.columns);
        let logged = |(column, kind): (&SourceColumn, &MySqlType)| {
            let json = match kind {
                _ if column.sql_type == "bool" => ImageKind::Boolean,
                MySqlType::Number { .. }
                | MySqlType::Float
                | MySqlType::Bits
                | MySqlType::Year
                | MySqlType::Json => ImageKind::Verbatim,
                _ => ImageKind::String,
            };
            LoggedColumn {
                name: column.name.clone(),
                type_id: column.type_id.clone(),
                is_identity: false,
                json,
            }
        };
        let layout = PacketLayout::new(
            table.name.clone(),
            None,
            table.columns.iter().zip(&kinds).map(logged).collect(),
        );
        layout.checked.get_or_init(|| ());
        let charsets = table
            .columns
            .iter()
            .map(|column| charsets.get(column.charset.as_ref()?)?.clone())
            .collect();
        BinlogTable { layout, kinds, charsets, has_hidden_columns: table.has_hidden_columns }
    }

    /// Takes one row image from the log, and appends the columns that the definition has.
    fn push_row<'a>(
        &self,
        out: &mut Vec<u8>,
        stored: &[(ColumnType, &'a [u8])],
        rest: &mut ParseBuf<'a>,
    ) -> Result<()> {
        let nulls = rest
            .checked_eat(stored.len().div_ceil(8))
            .ok_or_else(|| undecodable("a row ends too early"))?;
        for (at, stored) in stored.iter().enumerate() {
            match (self.kinds.get(at), nulls[at / 8] >> (at % 8) & 1) {
                (Some(_), 1) => push_value(out, None),
                (Some(kind), _) => {
                    kind.push_logged(out, *stored, self.charsets[at].as_deref(), rest)?
                }
                (None, 1) => {}
                (None, _) => MySqlType::Text.push_logged(&mut Vec::new(), *stored, None, rest)?,
            }
        }
        Ok(())
    }
}

/// Reads one connection's events.
pub(super) struct BinlogDecoder {
    tables: Vec<BinlogTable>,
    sender: LogSender<BinlogCommit>,
    offset: u64,
    /// The current transaction.
    commit: BinlogCommit,
    /// The transaction ends with a commit, not with its first statement.
    has_begun: bool,
    /// The transaction's events come from a compressed payload and have no offsets of their own.
    is_compressed: bool,
    rows: PacketSpool,
    effects: TransactionEffects,
    /// The replicated tables that each prepared XA transaction has written, by its XID.
    prepared: BTreeMap<String, Vec<TableName>>,
    /// The XID of the current transaction.
    xa: String,
    dialect: ServerDialect,
}

impl BinlogDecoder {
    pub fn new(
        tables: Vec<BinlogTable>,
        dialect: ServerDialect,
        sender: LogSender<BinlogCommit>,
    ) -> Self {
        BinlogDecoder {
            dialect,
            tables,
            rows: sender.spool(),
            sender,
            offset: 0,
            commit: BinlogCommit::default(),
            has_begun: false,
            is_compressed: false,
            effects: TransactionEffects::default(),
            prepared: BTreeMap::new(),
            xa: String::new(),
        }
    }

    /// `repeated` was applied already, and is only compared. With it, the first step has no rows,
    /// and says that the log has begun.
    pub async fn run(
        mut self,
        mut events: BinlogStream,
        timeout: Duration,
        mut repeated: Option<LastCommit>,
    ) -> Result<Infallible> {
        let mut is_starting = repeated.is_some();
        loop {
            let event = with_timeout(timeout, async { Ok(events.next().await) }).await?;
            let event = event
                .ok_or_else(|| {
                    connection_failed("MySQL has ended the binary log; it is shutting down".into())
                })?
                .map_err(convert)?;
            if self.decode(&event, &events)? {
                (self.has_begun, self.is_compressed) = (false, false);
                let commit =
                    BinlogCommit { offset: self.offset, ..std::mem::take(&mut self.commit) };
                let rows = std::mem::replace(&mut self.rows, self.sender.spool());
                let effects = std::mem::take(&mut self.effects);
                if let Some(last) = repeated.take_if(|last| {
                    commit.gtid.as_ref().is_some_and(|gtid| {
                        gtid.origin == last.gtid.origin && gtid.number == last.gtid.number
                    })
                }) {
                    if last.fingerprint.is_some_and(|known| known != commit.fingerprint) {
                        return Err(diverged());
                    }
                    is_starting = false;
                    self.sender
                        .send(commit, self.sender.spool(), TransactionEffects::default())
                        .await?;
                    continue;
                }
                // A replica may have logged transactions in another order.
                if commit.gtid.is_some() && std::mem::take(&mut is_starting) {
                    self.sender
                        .send(
                            BinlogCommit::default(),
                            self.sender.spool(),
                            TransactionEffects::default(),
                        )
                        .await?;
                }
                if !is_starting {
                    self.sender.send(commit, rows, effects).await?;
                }
            }
        }
    }

    fn is_mariadb(&self) -> bool {
        self.commit.gtid.as_ref().is_some_and(|gtid| gtid.server.is_some())
    }

    fn begin(&mut self, gtid: Gtid, micros: u64) -> Result<()> {
        let open = std::mem::replace(
            &mut self.commit,
            BinlogCommit {
                gtid: Some(gtid),
                micros: micros as i64,
                fingerprint: micros,
                offset: 0,
            },
        );
        open.gtid.map_or(Ok(()), |_| Err(undecodable("a transaction has no end")))
    }

    fn decode_mariadb(&mut self, event: &Event, events: &BinlogStream) -> Result<bool> {
        let header = event.header();
        match mariadb::read(event).map_err(undecodable)? {
            Some(MariaDbEvent::Gtid { gtid, begins }) => {
                self.begin(gtid, u64::from(header.timestamp()) * 1_000_000)?;
                // A replica gives this event a time of its own, so the contents identify the
                // transaction.
                self.commit.fingerprint = 0;
                self.has_begun = begins;
            }
            Some(MariaDbEvent::Query(query)) => {
                return self.statement(
                    &decompress(query.query_raw())?,
                    query.status_vars(),
                    &query.schema(),
                );
            }
            Some(MariaDbEvent::Rows(rows)) => {
                self.change(&rows, &decompress(rows.rows_data())?, events)?
            }
            None if !header.flags().contains(EventFlags::LOG_EVENT_IGNORABLE_F) => {
                return Err(gap(format_args!(
                    "the binary log has an event of the unknown type {}",
                    header.event_type_raw()
                )));
            }
            Some(MariaDbEvent::Information) | None => {}
        }
        Ok(self.commit.gtid.is_none())
    }

    /// Events carry only the low 32 bits of their offset.
    fn move_to(&mut self, place: u32) {
        if place != 0 && !self.is_compressed {
            self.offset += u64::from(place.wrapping_sub(self.offset as u32));
        }
    }

    /// Returns whether the event ends a transaction, or stands between two.
    fn decode(&mut self, event: &Event, events: &BinlogStream) -> Result<bool> {
        let header = event.header();
        self.move_to(header.log_pos());
        if self.is_mariadb() && header.event_type_raw() == EventType::TABLE_MAP_EVENT as u8 {
            self.commit.fingerprint =
                self.commit.fingerprint.wrapping_add(header.timestamp().into());
        }
        let Ok(kind) = header.event_type() else { return self.decode_mariadb(event, events) };
        match kind {
            EventType::HEARTBEAT_EVENT
            | EventType::FORMAT_DESCRIPTION_EVENT
            | EventType::PREVIOUS_GTIDS_EVENT
            | EventType::STOP_EVENT => {
                return Ok(self.commit.gtid.is_none());
            }
            EventType::XID_EVENT => return Ok(true),
            EventType::TRANSACTION_PAYLOAD_EVENT => self.is_compressed = true,
            EventType::XA_PREPARE_LOG_EVENT if event.data().first() == Some(&1) => return Ok(true),
            EventType::XA_PREPARE_LOG_EVENT => {
                let reason = Error::unsupported(
                    "a two-phase XA transaction has changed the table, and these are not supported",
                );
                self.invalidate_written(&TableInvalidation::Unsupported(reason));
                self.prepared.insert(
                    std::mem::take(&mut self.xa),
                    self.effects.invalidated.iter().map(|(name, _)| name.clone()).collect(),
                );
                return Ok(true);
            }
            EventType::ANONYMOUS_GTID_EVENT => {
                return Err(gap("the binary log has a transaction without a GTID (gtid_mode)"));
            }
            EventType::INCIDENT_EVENT => return Err(gap("the binary log reports an incident")),
            // The library keeps table maps. The others only belong to a statement that follows, or
            // to group replication.
            EventType::TABLE_MAP_EVENT
            | EventType::ROWS_QUERY_EVENT
            | EventType::IGNORABLE_EVENT
            | EventType::VIEW_CHANGE_EVENT => {}
            EventType::INTVAR_EVENT
            | EventType::RAND_EVENT
            | EventType::USER_VAR_EVENT
            | EventType::TRANSACTION_CONTEXT_EVENT => {}
            EventType::BEGIN_LOAD_QUERY_EVENT
            | EventType::APPEND_BLOCK_EVENT
            | EventType::DELETE_FILE_EVENT => {}
            _ => match event.read_data().map_err(undecodable)? {
                Some(EventData::RotateEvent(rotate)) => {
                    // MariaDB's first one has a checksum, which the library learns of only from the
                    // next event.
                    let unchecked = rotate
                        .name_raw()
                        .split_last_chunk::<4>()
                        .filter(|(_, last)| !last.iter().all(u8::is_ascii_digit));
                    let name = String::from_utf8_lossy(
                        unchecked.map_or(rotate.name_raw(), |(name, _)| name),
                    );
                    self.offset = offset(&name, rotate.position() & ((1 << FILE_BITS) - 1));
                    return Ok(self.commit.gtid.is_none());
                }
                Some(EventData::GtidEvent(gtid)) => {
                    let origin = uuid(gtid.sid())
                        + &gtid.tag().map(|tag| format!(":{}", tag.as_str())).unwrap_or_default();
                    self.begin(
                        Gtid { origin, server: None, number: gtid.gno() },
                        gtid.original_commit_timestamp(),
                    )?;
                }
                Some(EventData::QueryEvent(query)) => {
                    return self.statement(query.query_raw(), query.status_vars(), &query.schema());
                }
                Some(EventData::ExecuteLoadQueryEvent(load)) => {
                    return self.statement(load.query_raw(), load.status_vars(), &load.schema());
                }
                Some(EventData::RowsEvent(rows)) => self.change(&rows, rows.rows_data(), events)?,
                _ => return Err(gap(format_args!("the binary log has an event of type {kind:?}"))),
            },
        }
        Ok(false)
    }

    fn invalidate_written(&mut self, invalidation: &TableInvalidation) {
        let written = self
            .tables
            .iter()
            .map(|table| &table.layout.table)
            .filter(|table| self.rows.bytes(|name| name == *table) > 0);
        self.effects.invalidated.extend(written.map(|table| (table.clone(), invalidation.clone())));
    }

    fn statement(&mut self, bytes: &[u8], status: &StatusVars<'_>, database: &str) -> Result<bool> {
        let (text, dialect) = self.dialect.decode(bytes, status, self.is_mariadb());
        let statement = BinlogStatement::new(&text, database, dialect);
        if dialect.is_mariadb && statement.word(0) == "ALTER" {
            let lossy = String::from_utf8_lossy(bytes);
            self.commit.fingerprint = xxh3_64_with_seed(lossy.as_bytes(), self.commit.fingerprint);
        }
        self.has_begun |= statement.opens();
        match text.strip_prefix("XA ").and_then(|rest| rest.split_once(' ')) {
            Some(("END", xid)) => xid.clone_into(&mut self.xa),
            Some(("ROLLBACK", xid)) => drop(self.prepared.remove(xid)),
            // A snapshot since the first phase has not seen its rows.
            Some(("COMMIT", xid)) => {
                for table in self.prepared.remove(xid).unwrap_or_else(|| {
                    self.tables.iter().map(|table| table.layout.table.clone()).collect()
                }) {
                    self.effects.invalidate(&table, "the commit of a prepared XA transaction");
                }
            }
            _ => {}
        }
        match statement.effect() {
            StatementEffect::Begin | StatementEffect::Nothing => {}
            StatementEffect::Commit => return Ok(true),
            StatementEffect::Rollback => {
                self.invalidate_written(&TableInvalidation::Changed("a rollback to a savepoint"))
            }
            StatementEffect::Truncate(name)
                if self.tables.iter().any(|table| table.layout.table == name) =>
            {
                self.tables
                    .iter()
                    .filter(|table| table.layout.table == name)
                    .try_for_each(|table| self.rows.truncate(&table.layout))?;
            }
            StatementEffect::Truncate(_) | StatementEffect::Unknown => {
                self.effects.statements.push(Box::new(statement))
            }
        }
        Ok(!self.has_begun)
    }

    fn change(
        &mut self,
        event: &RowsEventData<'_>,
        rows: &[u8],
        events: &BinlogStream,
    ) -> Result<()> {
        let map = events
            .get_tme(event.table_id())
            .ok_or_else(|| undecodable("a row event has no table map"))?;
        if self.is_mariadb() {
            self.commit.fingerprint = xxh3_64_with_seed(rows, self.commit.fingerprint);
        }
        let is_it = |table: &&BinlogTable| {
            (map.table_name_raw(), map.database_name_raw())
                == (table.layout.table.name.as_bytes(), table.layout.table.schema.as_bytes())
        };
        let Some(table) = self.tables.iter().find(is_it) else { return Ok(()) };
        let (before, after) = (event.columns_before_image(), event.columns_after_image());
        let count = map.columns_count() as usize;
        let reason = match event {
            RowsEventData::PartialUpdateRowsEvent(_) => {
                Some("a partial update of JSON (binlog_row_value_options)")
            }
            _ if count < table.kinds.len()
                || count > table.kinds.len() && !table.has_hidden_columns =>
            {
                Some("a schema change")
            }
            _ if before.iter().chain(&after).any(|image| image.count_ones() < count) => {
                Some("a change without all columns (binlog_row_image)")
            }
            _ => None,
        };
        if let Some(reason) = reason {
            self.effects.invalidate(&table.layout.table, reason);
            return Ok(());
        }
        let stored = |at: usize| {
            Some((map.get_column_type(at).ok()??, map.get_column_metadata(at).unwrap_or_default()))
        };
        let stored: Option<Vec<_>> = (0..count).map(stored).collect();
        let images: &[u8] = match (before, after) {
            (Some(_), Some(_)) => &[record::BEFORE, record::UPDATE],
            (Some(_), None) => &[record::DELETE],
            (None, _) => &[record::PUT],
        };
        let mut rest = ParseBuf(rows);
        while !rest.is_empty() {
            let pushed = self.rows.push(&table.layout, |out| {
                images.iter().try_for_each(|kind| {
                    out.push(*kind);
                    table.push_row(
                        out,
                        stored
                            .as_ref()
                            .ok_or_else(|| undecodable("a column has an unknown type"))?,
                        &mut rest,
                    )
                })
            });
            if pushed.as_ref().is_err_and(|error| error.sqlstate() == SqlState::PROTOCOL_VIOLATION)
            {
                self.effects.invalidate(&table.layout.table, "a row that could not be decoded");
                break;
            }
            pushed?;
        }
        Ok(())
    }
}
