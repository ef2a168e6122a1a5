//! What an operator of the stream plan says of itself. Each implementation stands beside its
//! operator; relational ones that are only a variant of `StreamOp` are handled where they are
//! used.

use super::fragment::{GraphBuilder, OpenFragment};
use super::plan::StreamPlan;
use super::time::bounds::{ColumnBounds, StateBound};
use eddyline_types::Result;

/// `plan` is the node that has the operator, and `inputs` are the watermarks of its inputs.
pub(crate) trait StreamOpDescription {
    /// Its line in EXPLAIN.
    fn explain(&self, plan: &StreamPlan) -> String;

    /// Adds its inputs and itself to the graph.
    fn open(&self, graph: &mut GraphBuilder, plan: &StreamPlan) -> Result<OpenFragment>;

    /// The watermarks of its first columns. Without a rule it has none, which is always safe.
    fn watermarks(&self, _plan: &StreamPlan, _inputs: &[ColumnBounds]) -> ColumnBounds {
        Vec::new()
    }

    /// The state that watermarks let it clean.
    fn state_bounds(&self, _plan: &StreamPlan, _inputs: &[ColumnBounds]) -> Vec<StateBound> {
        Vec::new()
    }
}
