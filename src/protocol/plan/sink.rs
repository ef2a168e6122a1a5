//! Sinks: where the changes of a query leave the engine.

use super::OperatorDescription;
use super::TimeBound;
use super::ValueUses;
use super::ids::PlanIdMut;
use crate::LostState;
use crate::catalog::ConnectorSpec;
use crate::codec::since;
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
    /// Key columns of the delivered changes; may be empty.
    pub key: Vec<usize>,
    /// Buffers changes while the target is slow or unavailable; with `None` they are only counted
    /// (`blackhole`).
    pub log: Option<SinkLog>,
}

/// The log between the engine and a target. Changes enter it at checkpoints; what was committed is
/// delivered, what was delivered is dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkLog {
    /// `(_position int64 key, _change int16, the sink's columns)`; positions count from 0 and have
    /// no gaps. See [`change`].
    pub changes: TableId,
    /// One row, [`SinkLog::progress_fields`].
    pub progress: TableId,
    /// Columns by which changes are consolidated.
    pub key: Vec<usize>,
    pub mode: SinkMode,
    /// For a sink into a table: the columns that have a watermark.
    #[serde(deserialize_with = "since::<17, _, _>")]
    pub watermarks: Vec<(usize, TimeBound)>,
}

/// Which changes are delivered to the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SinkMode {
    /// Inserts; the input is append-only.
    Appends,
    /// Updates are sent as inserts; deletes are dropped.
    Puts,
    /// Upserts and deletes by key.
    Upserts,
    /// Old and new version of each row.
    Pairs,
}

/// Values of `_change`.
pub mod change {
    /// A new row, or its newest version.
    pub const PUT: i16 = 1;
    /// A deleted row.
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
        let own = [
            Field::new("_position", DataType::Int64, false),
            Field::new("_change", DataType::Int16, false),
        ];
        own.into_iter()
            .chain(columns.fields().iter().map(|f| f.as_ref().clone().with_nullable(true)))
            .collect()
    }

    /// The next position, the first one that is still in the log, and the epoch in which the sink
    /// began, which names it to its target.
    pub fn progress_fields() -> Vec<Field> {
        ["next", "first", "born"].map(|name| Field::new(name, DataType::Int64, false)).into()
    }
}

impl OperatorDescription for SinkNode {
    fn name(&self) -> &'static str {
        "Sink"
    }

    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        visit(PlanIdMut::Relation(&mut self.relation));
        if let Some(log) = &mut self.log {
            visit(PlanIdMut::Table(&mut log.changes));
            visit(PlanIdMut::Table(&mut log.progress));
        }
    }

    fn state_text(&self) -> Option<String> {
        self.log.as_ref().map(|log| format!("log {}; {:?}", log.changes, log.mode))
    }

    fn state_bound(&self) -> Option<&'static str> {
        Some("bounded by delivery")
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        self.log.as_ref().map(|_| LostState::SinkPosition)
    }

    fn takes_retractions(&self) -> bool {
        self.log.as_ref().is_none_or(|log| log.mode != SinkMode::Appends)
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        ValueUses::of([])
    }

    fn is_row_wise(&self) -> bool {
        true
    }
}

impl crate::FragmentGraph {
    /// The operator of a sink's job.
    pub fn sink(&self) -> Option<&SinkNode> {
        self.fragments.iter().find_map(|fragment| match &fragment.chain.last()?.kind {
            crate::OperatorKind::Sink(sink) => Some(&**sink),
            _ => None,
        })
    }
}

impl crate::Catalog {
    /// The columns of a sink that hold text in the layout of `json`: see `label_text_views`.
    pub fn text_views(&self, node: &SinkNode) -> Vec<usize> {
        let is_text = |at: usize| {
            let column = self.relations.get(&node.relation).and_then(|sink| sink.columns.get(at));
            column.is_some_and(|column| column.ty.sql_type() == eddyline_types::SqlType::Text)
        };
        let columns = &node.spec.columns;
        (0..columns.len())
            .filter(|at| columns[*at].ty.data_type == DataType::Utf8View && is_text(*at))
            .collect()
    }
}
