//! The operator that calls a function in another language.

use super::{OperatorDescription, PlanIdMut};
use crate::LostState;
use crate::function::Routine;
use arrow::datatypes::{DataType, Field};
use eddyline_types::TableId;
use serde::{Deserialize, Serialize};

/// Appends a function's result to each row. With an incremental aggregate it emits the key and the
/// value of each group instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionCallNode {
    pub routine: Routine,
    /// Input columns.
    pub arguments: Vec<usize>,
    /// The function is called only where this column is true.
    pub condition: Option<usize>,
    /// The input columns that lead the keys of both tables, distribution columns first. Changes of
    /// one key are emitted in order.
    pub key: Vec<usize>,
    /// `None` if no row is ever retracted.
    pub results: Option<StoredResultsNode>,
    /// The changes that wait for a function that is stalled: the input's columns, then
    /// [`FunctionCallNode::backlog_fields`].
    pub backlog: TableId,
}

/// The results that a retraction takes back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredResultsNode {
    /// The node's key columns, then [`StoredResultsNode::fields`].
    pub table: TableId,
    /// The input columns whose digest identifies a result.
    pub identity: Vec<usize>,
    /// An immutable function is called again for a retraction, unless it had failed.
    pub has_only_failures: bool,
}

impl StoredResultsNode {
    /// The first one ends the key.
    pub fn fields(routine: &Routine) -> [Field; 3] {
        let (digest, rows) = (
            Field::new("_digest", DataType::FixedSizeBinary(16), false),
            Field::new("_rows", DataType::Int64, false),
        );
        [digest, rows, Field::new("_result", routine.result_type(), true)]
    }
}

impl FunctionCallNode {
    /// The key is the node's key, or `_slot` if rows may be on any shard; then `_epoch` and
    /// `_number`.
    pub fn backlog_fields() -> [Field; 4] {
        ["_slot", "_epoch", "_number", "_weight"]
            .map(|name| Field::new(name, DataType::Int64, false))
    }
}

impl OperatorDescription for FunctionCallNode {
    fn name(&self) -> &'static str {
        "FunctionCall"
    }

    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        let results = self.results.iter_mut().map(|results| &mut results.table);
        results.chain([&mut self.backlog]).for_each(|table| visit(PlanIdMut::Table(table)));
    }

    fn takes_retractions(&self) -> bool {
        self.results.is_some() && !self.routine.is_incremental
    }

    fn waiting_table(&self) -> Option<TableId> {
        Some(self.backlog)
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }
}
