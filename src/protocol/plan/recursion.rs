//! WITH RECURSIVE.

use super::ids::PlanIdMut;
use super::{JoinNode, OperatorKind};
use arrow::datatypes::SchemaRef;
use eddyline_types::{EdgeId, TableId};
use serde::{Deserialize, Serialize};

/// The fixpoint of a recursive term, starting from the rows of a non-recursive first term.
///
/// The recursive term reads the result once, so it is a line of steps: what enters the first are
/// rows of the result and their round (`_round int64`, behind them), what leaves the last is the
/// same. Port 0 is the first term, port n the other input of the nth join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecursionNode {
    /// Rows of the first term.
    pub first: EdgeId,
    /// UNION: each row is there once. Otherwise UNION ALL.
    pub distinct: bool,
    /// The recursive term.
    pub steps: Vec<RecursionStep>,
    /// The result's columns, with UNION ALL the row's round, then numbers that the operator keeps;
    /// keyed by all but those.
    pub state: TableId,
}

/// One operator of a recursive term.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecursionStep {
    pub kind: RecursionStepKind,
    /// Schema of what it emits.
    pub schema: SchemaRef,
}

/// The operators of a recursive term.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecursionStepKind {
    /// A linear one.
    Linear(OperatorKind),
    /// A join with a relation that does not depend on the result.
    Join {
        /// The side that the recursion is on has the edge of the first term.
        join: Box<JoinNode>,
        /// The port of that side.
        port: usize,
    },
}

impl RecursionNode {
    /// Input edges, by port.
    pub fn edges(&self) -> Vec<EdgeId> {
        let other = |step: &RecursionStep| match &step.kind {
            RecursionStepKind::Linear(_) => None,
            RecursionStepKind::Join { join, port } => {
                Some(if *port == 0 { join.right.edge } else { join.left.edge })
            }
        };
        std::iter::once(self.first).chain(self.steps.iter().filter_map(other)).collect()
    }

    pub(super) fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        visit(PlanIdMut::Edge(&mut self.first));
        visit(PlanIdMut::Table(&mut self.state));
        for step in &mut self.steps {
            match &mut step.kind {
                RecursionStepKind::Linear(kind) => kind.ids_mut(visit),
                RecursionStepKind::Join { join, .. } => join.ids_mut(visit),
            }
        }
    }
}
