//! Rows in order within partitions: top-N and window functions.

use super::Expr;
use super::OperatorDescription;
use super::ValueUses;
use super::ids::PlanIdMut;
use crate::LostState;
use eddyline_types::TableId;
use serde::{Deserialize, Serialize};

/// The rows that an operator keeps in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderedRows {
    /// Columns whose equal values make a partition; the input is spread by some of them.
    pub partition: Vec<usize>,
    /// How many of the state's key columns are partition or order: rows that are equal in them are
    /// peers.
    pub peers: usize,
    /// The input may hold equal rows.
    pub repeats: bool,
    /// Rows: the input's columns, then `_weight int64`; keyed by partition, order, then what tells
    /// rows apart.
    pub state: TableId,
}

/// The first rows of every partition. Output: the input's columns, then the rank if there is a
/// field for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopNNode {
    /// The rows and their order.
    pub rows: OrderedRows,
    /// What `limit` counts.
    pub rank: RankFunction,
    /// Rows before the first one.
    pub offset: u64,
    /// The highest rank; `None`: all.
    pub limit: Option<u64>,
    /// Whether the rank is used; if not, it is emitted as 0.
    pub numbered: bool,
    /// The input never retracts, so rows beyond the limit are discarded.
    pub append_only: bool,
}

/// How rows are numbered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RankFunction {
    /// Consecutive numbers.
    RowNumber,
    /// Peers share the number of the first of them.
    Rank,
    /// Peers share a number, and no number is left out.
    DenseRank,
}

/// Window functions over partitions in one order. Output: the input's columns, then one for each
/// function.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowNode {
    /// The rows and their order.
    pub rows: OrderedRows,
    /// The calls, with their frames.
    pub functions: Vec<Expr>,
}

/// Aggregates that are computed from all rows of a group. Output: the partition columns, then one
/// for each call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupAggNode {
    /// The rows; partitions are groups.
    pub rows: OrderedRows,
    /// The calls, with their order, DISTINCT and filter.
    pub calls: Vec<Expr>,
    /// Without group columns: a table of one row, there once the result was given.
    pub global: Option<TableId>,
}

impl OrderedRows {
    pub(super) fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        visit(PlanIdMut::Table(&mut self.state));
    }
}

impl OperatorDescription for GroupAggNode {
    fn name(&self) -> &'static str {
        "GroupAgg"
    }

    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        self.rows.ids_mut(visit);
        self.global.iter_mut().for_each(|t| visit(PlanIdMut::Table(t)));
    }

    fn state_text(&self) -> Option<String> {
        Some(format!("rows table {}", self.rows.state))
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        ValueUses::of(&self.calls)
    }
}

impl OperatorDescription for TopNNode {
    fn name(&self) -> &'static str {
        "TopN"
    }

    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        self.rows.ids_mut(visit);
    }

    fn state_text(&self) -> Option<String> {
        Some(format!(
            "rows table {}{}",
            self.rows.state,
            if self.append_only { "; append only" } else { "" }
        ))
    }

    fn state_bound(&self) -> Option<&'static str> {
        (self.append_only
            && self.rows.partition.is_empty()
            && self.limit.is_some()
            && self.rank == RankFunction::RowNumber)
            .then_some("bounded")
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        ValueUses::of([])
    }
}

impl OperatorDescription for WindowNode {
    fn name(&self) -> &'static str {
        "Window"
    }

    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        self.rows.ids_mut(visit);
    }

    fn state_text(&self) -> Option<String> {
        Some(format!("rows table {}", self.rows.state))
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        ValueUses::of(&self.functions)
    }
}
