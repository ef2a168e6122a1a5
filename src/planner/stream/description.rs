//! What an operator of the stream plan says of itself. Each implementation stands beside its
//! operator; relational ones that are only a variant of [`StreamOp`] are handled where they are
//! used.

use super::plan::{StreamOp, StreamPlan};
use super::time::bounds::{ColumnBounds, StateBound};

/// `plan` is the node that has the operator, and `inputs` are the watermarks of its inputs.
pub(crate) trait StreamOpDescription {
    /// Its line in EXPLAIN.
    fn explain(&self, plan: &StreamPlan) -> String;

    /// The watermarks of its first columns. Without a rule it has none, which is always safe.
    fn watermarks(&self, _plan: &StreamPlan, _inputs: &[ColumnBounds]) -> ColumnBounds {
        Vec::new()
    }

    /// The state that watermarks let it clean.
    fn state_bounds(&self, _plan: &StreamPlan, _inputs: &[ColumnBounds]) -> Vec<StateBound> {
        Vec::new()
    }
}

impl StreamOp {
    pub(crate) fn description(&self) -> Option<&dyn StreamOpDescription> {
        Some(match self {
            StreamOp::Top(op) => op,
            StreamOp::AsOf(op) => op,
            StreamOp::Join(op) => op.as_ref(),
            StreamOp::IndexJoin(op) => op.as_ref(),
            StreamOp::TemporalJoin(op) => op.as_ref(),
            StreamOp::Watermarks(op) => op.as_ref(),
            StreamOp::DynamicFilter(op) => op.as_ref(),
            StreamOp::Model(op) => op.as_ref(),
            StreamOp::FunctionCall(op) => op.as_ref(),
            _ => return None,
        })
    }
}
