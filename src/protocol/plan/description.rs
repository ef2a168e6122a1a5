//! What a chain operator says of itself. Each implementation stands beside its node, so a new
//! operator needs one line here.

use super::OperatorKind;
use super::ids::PlanIdMut;
use crate::LostState;
use crate::catalog::ConnectorSpec;
use eddyline_types::TableId;

/// A function that another process computes, for an operator that waits for its results.
#[derive(Clone, Copy, Debug)]
pub struct ExternalCalls<'a> {
    /// The options of that process.
    pub endpoint: &'a ConnectorSpec,
    /// The changes that wait for a result.
    pub waiting: TableId,
}

/// The defaults are those of an operator without state.
pub trait OperatorDescription {
    /// In plans, metrics and error records.
    fn name(&self) -> &'static str;

    /// Visits the IDs of its own job.
    fn ids_mut(&mut self, _visit: &mut dyn FnMut(PlanIdMut<'_>)) {}

    /// Its state for EXPLAIN. `None` lists its tables.
    fn state_text(&self) -> Option<String> {
        None
    }

    /// What keeps its state from growing for ever, for EXPLAIN.
    fn state_bound(&self) -> Option<&'static str> {
        None
    }

    /// The state that a rebuild cannot compute again.
    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }

    /// Whether it works unchanged when an append-only input begins to retract rows.
    fn takes_retractions(&self) -> bool {
        false
    }

    fn external_calls(&self) -> Option<ExternalCalls<'_>> {
        None
    }

    /// The table of the changes that wait for a function's results.
    fn waiting_table(&self) -> Option<TableId> {
        self.external_calls().map(|calls| calls.waiting)
    }
}

/// An operator without a node, by its name and whether it takes retractions.
struct PlainOperator(&'static str, bool);

impl OperatorDescription for PlainOperator {
    fn name(&self) -> &'static str {
        self.0
    }

    fn takes_retractions(&self) -> bool {
        self.1
    }
}

macro_rules! described_by_nodes {
    ($($variant:ident),*) => {
        impl OperatorKind {
            pub fn description(&self) -> &dyn OperatorDescription {
                match self {
                    OperatorKind::RowId => &PlainOperator("RowId", false),
                    OperatorKind::Filter { .. } => &PlainOperator("Filter", true),
                    OperatorKind::Project { .. } => &PlainOperator("Project", true),
                    OperatorKind::Expand(node) => node,
                    OperatorKind::Unnest(node) => node,
                    OperatorKind::Materialize(node) => node,
                    OperatorKind::DeriveWatermarks(node) => node,
                    $(OperatorKind::$variant(node) => node.as_ref(),)*
                }
            }

            pub(super) fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
                match self {
                    OperatorKind::RowId | OperatorKind::Filter { .. } | OperatorKind::Project { .. } => {}
                    OperatorKind::Expand(_) | OperatorKind::Unnest(_) => {}
                    OperatorKind::Materialize(node) => node.ids_mut(visit),
                    OperatorKind::DeriveWatermarks(node) => node.ids_mut(visit),
                    $(OperatorKind::$variant(node) => node.ids_mut(visit),)*
                }
            }
        }
    };
}

described_by_nodes!(
    HashAgg,
    GroupAgg,
    Top,
    Window,
    Sink,
    Watermark,
    LateRows,
    DynamicFilter,
    AsOfJoin,
    PartialAgg,
    VectorIndex,
    Embed,
    FunctionCall,
    History
);
