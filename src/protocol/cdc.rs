//! Change data capture: what the source's reader, the tables' operators and the catalog share.
//!
//! A source has one job with one shard. Its stream has a row for each packet of changes, addressed
//! to one captured table, whose job decodes it.
//! All these jobs are in one domain, and the source lets no barrier pass inside a transaction.

use crate::{Catalog, ColumnDef, ConnectorSpec, Relation};
use arrow::array::{
    ArrayRef, AsArray, BooleanBuilder, Int64Builder, LargeBinaryBuilder, RecordBatch,
};
use arrow::datatypes::{DataType, Int64Type, SchemaRef};
use eddyline_types::{ObjectId, Result};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, LazyLock};

/// The connector of PostgreSQL sources.
pub const POSTGRES_CDC: &str = "postgres-cdc";
/// The connector of MySQL sources.
pub const MYSQL_CDC: &str = "mysql-cdc";
/// The connector of MongoDB sources.
pub const MONGODB_CDC: &str = "mongodb-cdc";
/// The option of a source that is dropped with its last table.
pub const DROP_WITH_TABLES: &str = "drop_with_tables";
/// The connector of `CREATE TABLE .. FROM source`. The source is the only relation that such a
/// table depends on.
pub const CDC_TABLE: &str = "cdc-table";
/// Its option with the name of the table at the source.
pub const SOURCE_TABLE: &str = "table.name";
/// Its option that RESNAPSHOT gives a new value.
pub const SNAPSHOT_REQUEST: &str = "snapshot.request";
/// Its option with the ID of the table that it was rewritten from.
pub const REWRITE_OF: &str = "rewrite.of";
/// Its option that says whether that rewrite converted the rows. Otherwise a snapshot fills the
/// table before the swap.
pub const REWRITE_CONVERTED: &str = "rewrite.converted";
/// Its option with the position from which a NULL is no part of a row's identity, if it has no key.
/// Adding a column thus leaves the identities as they are.
pub const IDENTITY_COLUMNS: &str = "identity.columns";
/// Its option that makes it an append-only table of change events.
pub const EVENTS: &str = "events";
/// Its option with the column of `INCLUDE TIMESTAMP`.
pub const INCLUDE_TIMESTAMP: &str = "include.timestamp";
/// The column that an event's retention counts from.
pub const COMMIT_TIME: &str = "commit_time";
/// Names and types of the columns of a table of change events. The first is its key.
pub const EVENT_COLUMNS: [(&str, &str); 6] = [
    ("event_id", "int8"),
    ("operation", "text"),
    (COMMIT_TIME, "timestamptz"),
    ("transaction_id", "text"),
    ("before", "jsonb"),
    ("after", "jsonb"),
];
/// The digest in a table's marks that records a value which the table could not hold.
pub const REJECTED_VALUE_MARK: [u8; 16] = [0xff; 16];
/// The option of sources, tables and sinks for following schema changes.
pub const AUTO_SCHEMA_CHANGE: &str = "auto.schema.change";
/// The hidden key of a captured table without one: 16 bytes of the row's digest, then which of the
/// equal rows it is.
pub const ROW_KEY: &str = "_row_key";
/// The split whose offset is the position in the log, and whose end is a [`CdcLogStatus`] as JSON.
pub const LOG_SPLIT: &str = "log";

/// The split whose offset is a [`CdcTableStatus`] as JSON.
pub fn table_split(table: ObjectId) -> String {
    format!("table {table}")
}

impl ConnectorSpec {
    /// Whether it fills a table with change events.
    pub fn has_cdc_events(&self) -> bool {
        self.options
            .get(EVENTS)
            .is_some_and(|value| eddyline_types::value_parse::parse_bool(value).unwrap_or(false))
    }

    /// Whether it reads the log of a database.
    pub fn is_cdc(&self) -> bool {
        self.source_kind() == Some(crate::connector::traits::SourceKind::Database)
    }
}

impl Relation {
    /// Whether it is a source that reads the log of a database.
    pub fn is_cdc(&self) -> bool {
        self.spec().is_some_and(ConnectorSpec::is_cdc)
    }

    /// The source that a captured table is filled by.
    pub fn cdc_source(&self) -> Option<ObjectId> {
        self.spec().filter(|spec| spec.connector == CDC_TABLE).and(self.depends_on.first().copied())
    }
}

impl Catalog {
    /// The tables of a source, those being created included.
    pub fn cdc_tables(&self, source: ObjectId) -> impl Iterator<Item = &Arc<Relation>> {
        self.relations.values().filter(move |relation| relation.cdc_source() == Some(source))
    }

    /// The source in [`Catalog::incomplete`] that a relation's rows come from.
    pub fn incomplete_source(&self, relation: ObjectId) -> Option<ObjectId> {
        if self.incomplete.is_empty() {
            return None;
        }
        self.incomplete.intersection(&self.with_inputs(&[relation])).next().copied()
    }
}

/// The columns of a source's stream: an [`CdcEnvelope`] and a packet of
/// `eddyline_formats::changes`. An empty packet asks for the sweep: rows that were not seen in the
/// envelope's generation are deleted. A packet without records says that a snapshot of the whole
/// table begins.
pub fn stream_columns() -> Vec<ColumnDef> {
    let columns = [
        ("table", DataType::Int64),
        ("generation", DataType::Int64),
        ("is_copying", DataType::Boolean),
        ("packet", DataType::LargeBinary),
    ];
    columns
        .map(|(name, data_type)| ColumnDef { nullable: false, ..ColumnDef::new(name, data_type) })
        .into()
}

/// A packet's target table, and how to apply the packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CdcEnvelope {
    /// The captured table.
    pub table: ObjectId,
    /// Its rows are marked as seen in this generation; 0: they are not marked.
    pub generation: u64,
    /// A snapshot is running, so a row that a change completes may be missing.
    pub is_copying: bool,
}

impl CdcEnvelope {
    /// One row of a stream.
    pub fn of_row(stream: &RecordBatch, row: usize) -> (CdcEnvelope, &[u8]) {
        let number = |column: usize| stream.column(column).as_primitive::<Int64Type>().value(row);
        let envelope = CdcEnvelope {
            table: ObjectId(number(0) as u32),
            generation: number(1) as u64,
            is_copying: stream.column(2).as_boolean().value(row),
        };
        (envelope, stream.column(3).as_binary::<i64>().value(row))
    }
}

/// Makes the batches of a stream.
#[derive(Default)]
pub struct CdcStreamBuilder {
    tables: Int64Builder,
    generations: Int64Builder,
    is_copying: BooleanBuilder,
    packets: LargeBinaryBuilder,
}

impl CdcStreamBuilder {
    /// Adds a row.
    pub fn push(&mut self, envelope: CdcEnvelope, packet: &[u8]) {
        self.tables.append_value(envelope.table.0.into());
        self.generations.append_value(envelope.generation as i64);
        self.is_copying.append_value(envelope.is_copying);
        self.packets.append_value(packet);
    }

    /// Takes the rows and resets the builder.
    pub fn finish(&mut self) -> Result<RecordBatch> {
        static SCHEMA: LazyLock<SchemaRef> =
            LazyLock::new(|| crate::catalog::schema_of(&stream_columns()));
        let columns: Vec<ArrayRef> = vec![
            Arc::new(self.tables.finish()),
            Arc::new(self.generations.finish()),
            Arc::new(self.is_copying.finish()),
            Arc::new(self.packets.finish()),
        ];
        Ok(RecordBatch::try_new(SCHEMA.clone(), columns)?)
    }
}

/// The replication lag of a source.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CdcLogStatus {
    /// Size of the log that is not applied yet.
    pub lag_bytes: Option<u64>,
    /// Age of the oldest change that is not applied yet.
    pub lag_seconds: f64,
    /// Log that the server keeps for the source.
    pub retained_bytes: Option<u64>,
    /// When this was measured, milliseconds since 1970.
    pub measured_ms: u64,
    /// The log has a gap.
    pub is_lost: bool,
    /// Why a new upstream table is not captured.
    pub import_error: Option<String>,
}

/// The replication state of a captured table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CdcTablePhase {
    /// It is being copied.
    #[default]
    Snapshot,
    /// It follows the log.
    Streaming,
    /// It has missed changes.
    Stale,
}

/// What the catalog shows of a captured table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CdcTableStatus {
    pub phase: CdcTablePhase,
    /// `schema.table`.
    pub source_table: String,
    /// The last value of [`SNAPSHOT_REQUEST`] that the reader has seen.
    pub request: String,
    /// Rows that the last snapshot has read.
    pub snapshot_rows: u64,
    /// The server's estimate when that began.
    pub estimated_rows: Option<u64>,
    /// Why it is stale, waits, or was copied again.
    pub message: Option<String>,
}
