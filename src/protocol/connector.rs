//! What the planner and the operators need to know of connectors. Everything else is in the
//! registry of `eddyline_connect`.

pub mod options;
pub mod scan;
pub mod traits;
mod urls;

use crate::{ColumnDef, ConnectorSpec, Relation};
use arrow::datatypes::DataType;
use eddyline_types::ObjectId;
use traits::{CONNECTOR_TRAITS, ConnectorTraits, SinkTarget, SourceKind, SubscriptionOptions};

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

    fn traits(&self) -> Option<&'static ConnectorTraits> {
        CONNECTOR_TRAITS.iter().find(|traits| traits.name == self.connector)
    }

    /// `None` unless the connector can be a source.
    pub fn source_kind(&self) -> Option<SourceKind> {
        self.traits()?.source
    }

    /// `None` unless the connector can be a sink.
    pub fn sink_target(&self) -> Option<SinkTarget> {
        self.traits()?.sink
    }

    /// Whether a sink writes into a table, here or in another database.
    pub fn writes_table(&self) -> bool {
        matches!(self.sink_target(), Some(SinkTarget::Table | SinkTarget::NativeTable))
    }

    /// Whether a sink takes `type` in place of FORMAT, and upserts by default if it has a
    /// `primary_key`.
    pub fn has_native_format(&self) -> bool {
        matches!(self.sink_target(), Some(SinkTarget::NativeTable | SinkTarget::Documents))
    }

    /// Whether a sink writes documents into a search engine.
    pub fn writes_documents(&self) -> bool {
        self.sink_target() == Some(SinkTarget::Documents)
    }

    /// Set if a source acknowledges its messages, after which the broker cannot deliver them again.
    pub fn subscription_options(&self) -> Option<SubscriptionOptions> {
        let policy = self.options.get("consumer.ack_policy");
        let has_policy = policy.is_some_and(|policy| !policy.eq_ignore_ascii_case("none"));
        match self.source_kind()? {
            SourceKind::Queue { subscription } => Some(subscription),
            SourceKind::Log { subscription, .. } => subscription.filter(|_| has_policy),
            _ => None,
        }
    }

    /// See [`ConnectorSpec::subscription_options`].
    pub fn acknowledges(&self) -> bool {
        self.subscription_options().is_some()
    }

    /// Whether `(*)` can take the columns of a source from its data.
    pub fn infers_columns(&self) -> bool {
        use SourceKind::{Files, Log, Queue, Snapshots};
        matches!(self.source_kind(), Some(Files | Log { .. } | Queue { .. } | Snapshots))
    }

    /// Whether a source has stored messages to catch up with.
    pub fn has_backlog(&self) -> bool {
        use SourceKind::{Files, Log, Snapshots};
        matches!(self.source_kind(), Some(Files | Log { .. } | Snapshots))
    }

    /// Whether the readers of a partition on one node share their fetches.
    pub fn shares_fetches(&self) -> bool {
        matches!(self.source_kind(), Some(SourceKind::Log { shares_fetches: true, .. }))
    }

    /// Whether a source is a table with snapshots, which a query reads directly.
    pub fn has_snapshots(&self) -> bool {
        self.source_kind() == Some(SourceKind::Snapshots)
    }

    /// Whether a source deletes by repeating whole rows with the weight -1, which needs no key.
    pub fn retracts(&self) -> bool {
        self.has_snapshots()
            && !self.has_watermark
            && self.options.get("type").is_none_or(|of| of != "append-only")
    }

    /// Whether rows arrive as requests, so that no shard reads them.
    pub fn is_pushed(&self) -> bool {
        self.source_kind() == Some(SourceKind::Requests)
    }

    /// Whether a sink only counts its rows, and needs no log.
    pub fn discards(&self) -> bool {
        self.sink_target() == Some(SinkTarget::Nothing)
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
        let columns =
            self.columns.iter().enumerate().filter(move |(at, column)| {
                !self.key.contains(at) && is_large(&column.ty.data_type)
            });
        columns.take(crate::row_action::KEPT_COLUMNS)
    }
}
