//! What the planner and the operators need to know of connectors. Everything else is in the
//! registry of `eddyline_connect`.

pub mod options;
pub mod scan;
mod urls;

use crate::{ColumnDef, ConnectorSpec, Relation};
use arrow::datatypes::DataType;
use eddyline_types::ObjectId;

/// What a row that a source reads does to its table. It travels as the row's weight, which a base
/// table does not multiply.
pub mod action {
    /// Inserts the row, or replaces the one with its key.
    pub const PUT: i64 = 1;
    /// Deletes the row with its key.
    pub const DELETE: i64 = -1;
    /// The same, and the next row is its new version under another key: that one keeps values of
    /// this one.
    pub const MOVE: i64 = -2;
    /// Deletes all rows. It is the last row of its batch, and is sent to every shard.
    pub const TRUNCATE: i64 = i64::MIN;
    /// Columns that [`keeping`] can name.
    pub const KEPT_COLUMNS: usize = 62;

    /// Like [`PUT`], but some columns keep their stored values. Bit `n` is the n-th of
    /// [`crate::ConnectorSpec::keepable_columns`].
    pub fn keeping(columns: u64) -> i64 {
        (columns << 1 | 1) as i64
    }

    /// An action of [`keeping`] that is dropped without an error if there is no row to keep values
    /// of. Others stay as they are.
    pub fn optional(action: i64) -> i64 {
        if kept(action) == 0 { action } else { action & !1 }
    }

    /// Whether an action is one of [`optional`].
    pub fn is_optional(action: i64) -> bool {
        action > 0 && action & 1 == 0
    }

    /// Columns that one action of [`also_keeping`] covers.
    pub const KEPT_GROUP: usize = 48;

    /// A row without values, which names further columns that the [`PUT`] before it keeps. Bit `n`
    /// is the connector's column `group * KEPT_GROUP + n`.
    pub fn also_keeping(group: usize, columns: u64, is_optional: bool) -> i64 {
        MOVE - (((group as u64) << KEPT_GROUP | columns) << 1 | u64::from(is_optional)) as i64
    }

    /// The columns of [`also_keeping`], and whether the row is optional.
    pub fn also_kept(action: i64) -> Option<(impl Iterator<Item = usize>, bool)> {
        let bits = (action < MOVE && action != TRUNCATE).then(|| (MOVE - action) as u64)?;
        let first = (bits >> 1 >> KEPT_GROUP) as usize * KEPT_GROUP;
        Some((
            (0..KEPT_GROUP)
                .filter(move |bit| bits >> 1 >> bit & 1 == 1)
                .map(move |bit| first + bit),
            bits & 1 == 1,
        ))
    }

    /// The inverse of [`keeping`].
    pub fn kept(action: i64) -> u64 {
        action.max(0) as u64 >> 1
    }
}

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
        Some(self.spec.as_ref()?.target_table()?.0)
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
        columns.take(action::KEPT_COLUMNS)
    }
}
