//! Sinks: where the changes of a query leave the engine.

use super::TimeBound;
use super::ids::Id;
use crate::catalog::ConnectorSpec;
use crate::codec::{added_in, since};
use arrow::datatypes::{DataType, Field, Schema};
use eddyline_types::{ObjectId, TableId};
use serde::{Deserialize, Serialize};

/// The end of a sink's chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkNode {
    /// The sink.
    pub relation: ObjectId,
    /// Its connector.
    pub spec: ConnectorSpec,
    /// Columns that are the key of what the target is told; may be none.
    pub key: Vec<usize>,
    /// Where changes wait for the target, whatever state it is in; `None`: they are counted and forgotten (`blackhole`).
    pub log: Option<SinkLog>,
}

/// The log between the engine and a target. Changes enter it at checkpoints; what was committed is delivered, what was delivered is dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkLog {
    /// `(_position int64 key, _change int16, the sink's columns)`; positions count from 0 and have no gaps. See [`change`].
    pub changes: TableId,
    /// One row, [`SinkLog::progress_fields`].
    pub progress: TableId,
    /// Columns by which changes are summed: one row for each of their values.
    pub key: Vec<usize>,
    /// What the target wants to know.
    pub mode: SinkMode,
    /// For a sink into a table: the columns that have a watermark.
    #[serde(deserialize_with = "since::<17, _, _>", serialize_with = "added_in::<17, _, _>")]
    pub watermarks: Vec<(usize, TimeBound)>,
}

/// What of a change reaches the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SinkMode {
    /// New rows; there are no others.
    Appends,
    /// New rows and new versions of rows; rows that go are not told.
    Puts,
    /// New versions of rows, and keys that are gone.
    Upserts,
    /// Old and new version of each row.
    Pairs,
}

/// Values of `_change`.
pub mod change {
    /// A new row, or its newest version.
    pub const PUT: i16 = 1;
    /// The row that is gone.
    pub const DELETE: i16 = -1;
    /// The old version of a row, right before the new one.
    pub const BEFORE: i16 = -2;
    /// The new version of a row, right after the old one.
    pub const AFTER: i16 = 2;
    /// A change that the target has rejected. Delivery marks it so; it is never in the log.
    pub const SKIPPED: i16 = 0;
}

impl SinkLog {
    /// Columns of the log before those of the sink.
    pub const OWN_COLUMNS: usize = 2;

    /// Schema of the log of a sink with these columns.
    pub fn change_fields(columns: &Schema) -> Vec<Field> {
        let own = [Field::new("_position", DataType::Int64, false), Field::new("_change", DataType::Int16, false)];
        own.into_iter().chain(columns.fields().iter().map(|f| f.as_ref().clone().with_nullable(true))).collect()
    }

    /// The next position, the first one that is still in the log, and the epoch in which the sink began, which names it to its target.
    pub fn progress_fields() -> Vec<Field> {
        ["next", "first", "born"].map(|name| Field::new(name, DataType::Int64, false)).into()
    }
}

impl SinkNode {
    pub(super) fn ids_mut(&mut self, visit: &mut dyn FnMut(Id<'_>)) {
        visit(Id::Relation(&mut self.relation));
        if let Some(log) = &mut self.log {
            visit(Id::Table(&mut log.changes));
            visit(Id::Table(&mut log.progress));
        }
    }
}
