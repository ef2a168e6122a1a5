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

/// How an operator uses the values of its input, besides comparing and copying them.
#[derive(Default)]
pub struct ValueUses<'a> {
    pub exprs: Vec<&'a Expr>,
    /// The columns that it adds up.
    pub summed: Vec<usize>,
}

impl<'a> ValueUses<'a> {
    pub fn of(exprs: impl IntoIterator<Item = &'a Expr>) -> Option<Self> {
        Some(ValueUses { exprs: exprs.into_iter().collect(), summed: Vec::new() })
    }
}

/// The defaults assume the worst, so that an operator is safe until it declares more.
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
        Some(LostState::Operator(self.name()))
    }

    /// Given if its tables hold plain values under their own keys, so that a cast of each column
    /// gives the state for a wider input.
    fn value_uses(&self) -> Option<ValueUses<'_>> {
        None
    }

    /// Whether each row of its output follows from one row of its input.
    fn is_row_wise(&self) -> bool {
        false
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

struct RowIdNode;

impl OperatorDescription for RowIdNode {
    fn name(&self) -> &'static str {
        "RowId"
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        ValueUses::of([])
    }

    fn is_row_wise(&self) -> bool {
        true
    }
}

/// A filter's predicate.
impl OperatorDescription for Expr {
    fn name(&self) -> &'static str {
        "Filter"
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        ValueUses::of([self])
    }

    fn is_row_wise(&self) -> bool {
        true
    }

    fn takes_retractions(&self) -> bool {
        true
    }
}

/// A projection's columns.
impl OperatorDescription for Vec<Expr> {
    fn name(&self) -> &'static str {
        "Project"
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        ValueUses::of(self)
    }

    fn is_row_wise(&self) -> bool {
        true
    }

    fn takes_retractions(&self) -> bool {
        true
    }
}

macro_rules! described_by_nodes {
    ($($variant:ident),*) => {
        impl OperatorKind {
            pub fn description(&self) -> &dyn OperatorDescription {
                match self {
                    OperatorKind::RowId => &RowIdNode,
                    OperatorKind::Filter { predicate } => predicate,
                    OperatorKind::Project { exprs } => exprs,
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
