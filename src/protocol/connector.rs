//! What the planner and the operators need to know of connectors. Everything else is in the
//! registry of `eddyline_connect`.

pub mod options;
pub mod scan;
mod urls;

use crate::{ColumnDef, ConnectorSpec, Relation};
use arrow::datatypes::DataType;
use eddyline_types::ObjectId;

/// The connector of Apache Iceberg tables.
pub const ICEBERG: &str = "iceberg";
/// The connector of `CREATE SINK .. INTO`.
pub const TABLE_SINK: &str = "table";
/// Its options: the ID of the table, and the positions of the columns that the sink's columns go
/// to, with commas between them.
pub const TABLE_OPTIONS: [&str; 2] = ["table.id", "table.columns"];

impl Relation {
    /// The table that a sink writes into. It is among those that the sink depends on.
    pub fn target_table(&self) -> Option<ObjectId> {
        Some(self.spec()?.target_table()?.0)
    }
}

impl ConnectorSpec {
    /// The table that a sink writes into, and its columns in the order of the sink's.
    pub fn target_table(&self) -> Option<(ObjectId, Vec<usize>)> {
        let [id, columns] = TABLE_OPTIONS
            .map(|name| self.options.get(name).filter(|_| self.connector == TABLE_SINK));
        Some((
            ObjectId(id?.parse().ok()?),
            columns?.split(',').map(|at| at.parse().ok()).collect::<Option<_>>()?,
        ))
    }

    /// Whether a sink writes into a table, here or in another database.
    pub fn writes_table(&self) -> bool {
        ["postgres", "mysql", "jdbc", "clickhouse", ICEBERG, TABLE_SINK]
            .contains(&self.connector.as_str())
    }

    /// Whether a sink takes `type` in place of FORMAT, and upserts by default if it has a
    /// `primary_key`.
    pub fn has_native_format(&self) -> bool {
        [ICEBERG, "clickhouse"].contains(&self.connector.as_str()) || self.writes_documents()
    }

    /// Whether a sink writes documents into a search engine.
    pub fn writes_documents(&self) -> bool {
        ["opensearch", "elasticsearch"].contains(&self.connector.as_str())
    }

    /// Whether a source acknowledges its messages, after which the broker cannot deliver them
    /// again.
    pub fn acknowledges(&self) -> bool {
        let has_policy = self
            .options
            .get("consumer.ack_policy")
            .is_some_and(|policy| !policy.eq_ignore_ascii_case("none"));
        self.connector == "mqtt" || self.connector == "nats" && has_policy
    }

    /// Whether a source is a table with snapshots, which a query reads directly.
    pub fn has_snapshots(&self) -> bool {
        self.connector == ICEBERG
    }

    /// Whether a source deletes by repeating whole rows with the weight -1, which needs no key.
    pub fn retracts(&self) -> bool {
        self.has_snapshots()
            && !self.has_watermark
            && self.options.get("type").is_none_or(|of| of != "append-only")
    }

    /// Whether rows arrive as requests, so that no shard reads them.
    pub fn is_pushed(&self) -> bool {
        self.connector == "webhook"
    }

    /// Whether a sink only counts its rows, and needs no log.
    pub fn discards(&self) -> bool {
        self.connector == "blackhole"
    }

    /// Columns that a change event may leave out as unchanged, with their positions: those whose
    /// values can be large.
    pub fn keepable_columns(&self) -> impl Iterator<Item = (usize, &ColumnDef)> {
        let is_large = |of: &DataType| {
            of.is_nested()
                || matches!(
                    of,
                    DataType::Utf8 | DataType::Utf8View | DataType::Binary | DataType::LargeBinary
                )
        };
        let columns = self
            .columns
            .iter()
            .enumerate()
            .filter(move |(at, column)| !self.key.contains(at) && is_large(&column.data_type));
        columns.take(crate::row_action::KEPT_COLUMNS)
    }
}
