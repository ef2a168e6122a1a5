//! The chain operators, and what each says of itself. Each description stands beside its node.

use super::ids::PlanIdMut;
use super::{
    AggNode, AsOfNode, DerivedWatermark, DynamicFilterNode, EmbedNode, ExpandNode, Expr,
    FunctionCallNode, GroupAggNode, HistoryNode, LateRowsNode, MaterializeNode, PartialAggNode,
    SinkNode, TopNNode, UnnestNode, VectorIndexNode, WatermarkNode, WindowNode,
};
use crate::LostState;
use crate::catalog::ConnectorSpec;
use eddyline_types::TableId;
use serde::{Deserialize, Serialize};

/// The operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperatorKind {
    /// Appends a unique `Int64` column to append-only input: the key of rows that have none.
    RowId,
    /// Keeps rows where the boolean expression is true.
    Filter { predicate: Expr },
    /// Computes columns.
    Project { exprs: Vec<Expr> },
    /// Each row once for every list of expressions.
    Expand(ExpandNode),
    /// Each row once for every element of its lists.
    Unnest(UnnestNode),
    /// Groups and aggregates.
    HashAgg(Box<AggNode>),
    /// Groups and aggregates from all rows of a group.
    GroupAgg(Box<GroupAggNode>),
    /// The first rows of every partition.
    Top(Box<TopNNode>),
    /// Window functions.
    Window(Box<WindowNode>),
    /// Writes the table of a relation and passes its changes on.
    Materialize(MaterializeNode),
    /// Ends in a sink.
    Sink(Box<SinkNode>),
    /// Computes the watermark of a reader or of statements.
    Watermark(Box<WatermarkNode>),
    /// Sets late rows aside.
    LateRows(Box<LateRowsNode>),
    /// Passes rows on under other watermarks.
    DeriveWatermarks(Vec<DerivedWatermark>),
    /// A comparison with the clock or a watermark.
    DynamicFilter(Box<DynamicFilterNode>),
    /// ASOF JOIN.
    AsOfJoin(Box<AsOfNode>),
    /// Sums up rows by group before an exchange.
    PartialAgg(Box<PartialAggNode>),
    /// Maintains an HNSW index.
    VectorIndex(Box<VectorIndexNode>),
    /// `openai_embedding()`.
    Embed(Box<EmbedNode>),
    /// `history()`.
    History(Box<HistoryNode>),
    /// A function in another language.
    FunctionCall(Box<FunctionCallNode>),
}

impl OperatorKind {
    /// The operator's name in plans, metrics and error records.
    pub fn name(&self) -> &'static str {
        self.description().name()
    }
}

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
