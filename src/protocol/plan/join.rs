//! Joins.

use super::ids::PlanIdMut;
use super::{Expr, OperatorKind};
use arrow::datatypes::SchemaRef;
use eddyline_types::{EdgeId, TableId};
use serde::{Deserialize, Serialize};

/// Hash join. Output: `output` picks from the left columns followed by the right columns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinNode {
    /// Which unmatched rows are padded with NULLs.
    pub kind: JoinKind,
    pub left: JoinSide,
    pub right: JoinSide,
    /// NULL = NULL when true (IS NOT DISTINCT FROM), else NULL keys match nothing.
    pub null_equal: bool,
    /// A further condition over left columns followed by right columns.
    pub residual: Option<Expr>,
    /// Columns of the output, as positions in left columns followed by right columns; the position
    /// after them is the mark.
    pub output: Vec<usize>,
}

/// One input of a join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinSide {
    /// Where its chunks come from.
    pub edge: EdgeId,
    /// Their schema.
    pub schema: SchemaRef,
    /// Join key columns; the edge is hashed by them.
    pub keys: Vec<usize>,
    /// Columns that, with the join key, are unique per row; empty = none known, the whole row and
    /// its weight are the key.
    pub stream_key: Vec<usize>,
    /// Never retracts.
    pub append_only: bool,
    /// Rows of this side: its columns, then `_weight int64`; keyed by join key, then stream key (or
    /// all columns).
    pub state: TableId,
}

/// One half of a join that reads stored tables instead of keeping its inputs: it looks up the rows
/// of port 0 in a table at each barrier.
///
/// With A the streamed input and B the other, one half gives dA x B as it is after the epoch, the
/// other dB x A as it was before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexJoinNode {
    /// The rows to look up, and the stream of the table: A's changes, or B's barriers.
    pub edges: [EdgeId; 2],
    /// The left and the right input.
    pub sides: [IndexJoinSide; 2],
    /// Which of them is in the table.
    pub stored: usize,
    pub table: IndexJoinTable,
    /// The table's columns that are that side's `schema`.
    pub columns: Vec<usize>,
    /// LEFT JOIN. The left side is A, and the right side has one row for each key at most.
    pub is_outer: bool,
    /// As in [`JoinNode`].
    pub residual: Option<Expr>,
    /// As in [`JoinNode`].
    pub output: Vec<usize>,
}

/// One input of an index join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexJoinSide {
    /// Schema of its rows before `steps`.
    pub schema: SchemaRef,
    /// The filters and projections that they go through, each with the schema of its output.
    pub steps: Vec<(OperatorKind, SchemaRef)>,
    /// The join key after those, in the order of the table's key.
    pub keys: Vec<usize>,
}

/// Where one half of an index join looks rows up. Tables of other jobs have their final numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexJoinTable {
    /// B: another job's table.
    Current(TableId),
    /// A: another job's table, as far as it was backfilled. `progress` has rows
    /// `(vnode int32 key, position binary)`: the greatest table key streamed.
    Backfilled { table: TableId, progress: TableId },
    /// A: no table has it in the order of the join key, so this operator writes one.
    Private(TableId),
}

impl IndexJoinNode {
    /// The table that it shares with another job.
    pub fn shared_table(&self) -> Option<TableId> {
        match self.table {
            IndexJoinTable::Current(table) | IndexJoinTable::Backfilled { table, .. } => {
                Some(table)
            }
            IndexJoinTable::Private(_) => None,
        }
    }

    pub(super) fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        self.edges.iter_mut().for_each(|edge| visit(PlanIdMut::Edge(edge)));
        if let IndexJoinTable::Backfilled { progress: table, .. } | IndexJoinTable::Private(table) =
            &mut self.table
        {
            visit(PlanIdMut::Table(table));
        }
    }
}

/// Join types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinKind {
    Inner,
    Left,
    Right,
    Full,
    /// Left rows that match a right row.
    LeftSemi,
    /// Left rows that match none.
    LeftAnti,
    /// Left rows, and whether they match: the mark.
    LeftMark,
}

impl JoinKind {
    /// Whether the output has columns of the right side.
    pub fn pairs(self) -> bool {
        !matches!(self, JoinKind::LeftSemi | JoinKind::LeftAnti | JoinKind::LeftMark)
    }
}

impl JoinNode {
    pub(super) fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        for side in [&mut self.left, &mut self.right] {
            visit(PlanIdMut::Edge(&mut side.edge));
            visit(PlanIdMut::Table(&mut side.state));
        }
    }
}
