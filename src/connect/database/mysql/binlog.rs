//! Decodes binary log events into transactions.
//!
//! Row events carry no column names by default, so they are decoded with the table's definition from the start of its snapshot. Any
//! statement on the table invalidates that definition: its changes are dropped until a new snapshot begins. No other event is skipped
//! unless it is known to change nothing.

use super::client::{MySqlClient, convert, with_timeout};
use super::position::{BinlogCommit, FILE_BITS, GtidPosition, offset};
use super::statements::{BinlogStatement, StatementEffect};
use super::values::{MySqlType, hex, kinds, undecodable};
use crate::database::TableName;
use crate::database::cdc::contract::{LogSender, TableInvalidation, UpstreamTable, gap, not_ready};
use crate::database::cdc::spool::{PacketLayout, PacketSpool};
use crate::database::login::connection_failed;
use eddyline_formats::changes::{header, push_value, record};
use eddyline_types::{Error, Result};
use futures::StreamExt;
use mysql_async::binlog::events::{Event, EventData, QueryEvent, RowsEventData, TableMapEvent};
use mysql_async::binlog::{EventFlags, EventType};
use mysql_async::{BinlogStream, BinlogStreamRequest, Sid};
use mysql_common::io::ParseBuf;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// Sets a heartbeat of half a second (in nanoseconds) under both the old and the new variable name.
const SESSION: &str = "SET @master_heartbeat_period = 500000000, @source_heartbeat_period = 500000000, @source_binlog_checksum = 'ALL'";

/// Requests all transactions outside a GTID set.
pub(super) async fn request(mut client: MySqlClient, server_id: u32, position: &GtidPosition) -> Result<BinlogStream> {
    client.query(SESSION).await?;
    let known = position.parts().map(|part| part.parse::<Sid<'_>>().map_err(undecodable)).collect::<Result<Vec<_>>>()?;
    with_timeout(client.timeout, client.connection.get_binlog_stream(BinlogStreamRequest::new(server_id).with_gtid().with_gtid_set(known)))
        .await
}

/// A replicated table.
struct BinlogTable {
    layout: Arc<PacketLayout>,
    kinds: Vec<MySqlType>,
}

/// Reads one connection's events.
pub(super) struct BinlogDecoder {
    tables: Vec<BinlogTable>,
    sender: LogSender<BinlogCommit>,
    offset: u64,
    /// The GTID of the current transaction.
    gtid: Option<(Arc<str>, u64)>,
    /// The transaction ends with a commit, not with its first statement.
    has_begun: bool,
    /// The transaction's events come from a compressed payload and have no offsets of their own.
    is_compressed: bool,
    rows: PacketSpool,
    invalidated: Vec<(TableName, TableInvalidation)>,
}

impl BinlogDecoder {
    pub fn new(definitions: &[UpstreamTable], sender: LogSender<BinlogCommit>) -> Self {
        let followed = |table: &UpstreamTable| BinlogTable {
            layout: Arc::new(PacketLayout { table: table.name.clone(), header: header(table.columns.iter().map(|column| &column.name)) }),
            kinds: kinds(&table.columns),
        };
        let tables = definitions.iter().map(followed).collect();
        BinlogDecoder {
            tables,
            rows: sender.spool(),
            sender,
            offset: 0,
            gtid: None,
            has_begun: false,
            is_compressed: false,
            invalidated: Vec::new(),
        }
    }

    pub async fn run(mut self, mut events: BinlogStream, timeout: Duration) -> Result<Infallible> {
        loop {
            let event = with_timeout(timeout, async { Ok(events.next().await) }).await?;
            let event =
                event.ok_or_else(|| connection_failed("MySQL has ended the binary log; it is shutting down".into()))?.map_err(convert)?;
            if self.decode(&event, &events)? {
                (self.has_begun, self.is_compressed) = (false, false);
                let (commit, rows) =
                    (BinlogCommit { gtid: self.gtid.take(), offset: self.offset }, std::mem::replace(&mut self.rows, self.sender.spool()));
                self.sender.send(commit, rows, std::mem::take(&mut self.invalidated)).await?;
            }
        }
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
        let kind = match header.event_type() {
            Ok(kind) => kind,
            Err(_) if header.flags().contains(EventFlags::LOG_EVENT_IGNORABLE_F) => return Ok(false),
            Err(_) => return Err(undecodable(format_args!("its type {} is not known", header.event_type_raw()))),
        };
        self.move_to(header.log_pos());
        match kind {
            EventType::HEARTBEAT_EVENT | EventType::FORMAT_DESCRIPTION_EVENT | EventType::PREVIOUS_GTIDS_EVENT | EventType::STOP_EVENT => {
                return Ok(self.gtid.is_none());
            }
            EventType::XID_EVENT => return Ok(true),
            EventType::TRANSACTION_PAYLOAD_EVENT => self.is_compressed = true,
            EventType::XA_PREPARE_LOG_EVENT if event.data().first() == Some(&1) => return Ok(true),
            EventType::XA_PREPARE_LOG_EVENT => {
                let reason = Error::unsupported("a two-phase XA transaction has changed the table, and these are not supported");
                self.invalidate_written(&TableInvalidation::Unsupported(reason));
                return Ok(true);
            }
            EventType::ANONYMOUS_GTID_EVENT => return Err(gap("the binary log has a transaction without a GTID (gtid_mode)")),
            EventType::INCIDENT_EVENT => return Err(gap("the binary log reports an incident")),
            // The library keeps table maps. The others only belong to a statement that follows, or to group replication.
            EventType::TABLE_MAP_EVENT | EventType::ROWS_QUERY_EVENT | EventType::IGNORABLE_EVENT | EventType::VIEW_CHANGE_EVENT => {}
            EventType::INTVAR_EVENT | EventType::RAND_EVENT | EventType::USER_VAR_EVENT | EventType::TRANSACTION_CONTEXT_EVENT => {}
            _ => match event.read_data().map_err(undecodable)? {
                Some(EventData::RotateEvent(rotate)) => {
                    self.offset = offset(&rotate.name(), rotate.position() & ((1 << FILE_BITS) - 1));
                    return Ok(self.gtid.is_none());
                }
                Some(EventData::GtidEvent(_)) if self.gtid.is_some() => return Err(undecodable("a transaction has no end")),
                Some(EventData::GtidEvent(gtid)) => {
                    let (id, tag) = (hex(&gtid.sid()), gtid.tag().map(|tag| format!(":{}", tag.as_str())).unwrap_or_default());
                    let origin = format!("{}-{}-{}-{}-{}{tag}", &id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]);
                    self.gtid = Some((origin.into(), gtid.gno()));
                }
                Some(EventData::QueryEvent(query)) => return self.statement(&query),
                Some(EventData::RowsEvent(rows)) => {
                    self.change(&rows, events.get_tme(rows.table_id()).ok_or_else(|| undecodable("a row event has no table map"))?)?;
                }
                _ => {
                    return Err(not_ready(
                        format!("the binary log has an event of type {kind:?}"),
                        "Set binlog_format = ROW in all sessions.",
                    ));
                }
            },
        }
        Ok(false)
    }

    fn invalidate_written(&mut self, invalidation: &TableInvalidation) {
        let written = self.tables.iter().map(|table| &table.layout.table).filter(|table| self.rows.bytes(|name| name == *table) > 0);
        self.invalidated.extend(written.map(|table| (table.clone(), invalidation.clone())));
    }

    fn statement(&mut self, query: &QueryEvent<'_>) -> Result<bool> {
        let database = query.schema();
        let statement = BinlogStatement::new(&query.query(), &database);
        self.has_begun |= statement.opens();
        match statement.effect() {
            StatementEffect::Begin | StatementEffect::Nothing => {}
            StatementEffect::Commit => return Ok(true),
            StatementEffect::Rollback => self.invalidate_written(&TableInvalidation::Changed("a rollback to a savepoint")),
            StatementEffect::Truncate(name) if self.tables.iter().any(|table| table.layout.table == name) => {
                self.tables.iter().filter(|table| table.layout.table == name).try_for_each(|table| self.rows.truncate(&table.layout))?;
            }
            StatementEffect::Truncate(_) | StatementEffect::Unknown => {
                let reason = if self.has_begun { "a change that was logged as a statement (binlog_format)" } else { "a schema change" };
                let named = self.tables.iter().map(|table| &table.layout.table).filter(|table| statement.names(table));
                self.invalidated.extend(named.map(|table| (table.clone(), TableInvalidation::Changed(reason))));
            }
        }
        Ok(!self.has_begun)
    }

    fn change(&mut self, event: &RowsEventData<'_>, map: &TableMapEvent<'_>) -> Result<()> {
        let is_it = |table: &&BinlogTable| {
            (map.table_name_raw(), map.database_name_raw()) == (table.layout.table.name.as_bytes(), table.layout.table.schema.as_bytes())
        };
        let Some(table) = self.tables.iter().find(is_it) else { return Ok(()) };
        let (before, after) = (event.columns_before_image(), event.columns_after_image());
        let count = table.kinds.len();
        let reason = match event {
            RowsEventData::PartialUpdateRowsEvent(_) => Some("a partial update of JSON (binlog_row_value_options)"),
            _ if map.columns_count() != count as u64 => Some("a schema change"),
            _ if before.iter().chain(&after).any(|image| image.count_ones() < count) => {
                Some("a change without all columns (binlog_row_image)")
            }
            _ => None,
        };
        if let Some(reason) = reason {
            if self.invalidated.iter().all(|(name, _)| *name != table.layout.table) {
                self.invalidated.push((table.layout.table.clone(), TableInvalidation::Changed(reason)));
            }
            return Ok(());
        }
        let stored = |at: usize| Some((map.get_column_type(at).ok()??, map.get_column_metadata(at).unwrap_or_default()));
        let stored: Vec<_> = (0..count).map(stored).collect::<Option<_>>().ok_or_else(|| undecodable("a column has an unknown type"))?;
        let first = if after.is_some() { record::BEFORE } else { record::DELETE };
        let mut rest = ParseBuf(event.rows_data());
        while !rest.is_empty() {
            self.rows.push(&table.layout, |out| {
                for kind in [before.map(|_| first), after.map(|_| record::PUT)].into_iter().flatten() {
                    out.push(kind);
                    let nulls = rest.checked_eat(count.div_ceil(8)).ok_or_else(|| undecodable("a row ends too early"))?;
                    for (at, (column, stored)) in table.kinds.iter().zip(&stored).enumerate() {
                        match nulls[at / 8] >> (at % 8) & 1 {
                            1 => push_value(out, None),
                            _ => column.push_logged(out, *stored, &mut rest)?,
                        }
                    }
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}
