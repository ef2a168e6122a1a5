//! Where a plan calls `currval` or `lastval`, a row must read the numbers that it has drawn before
//! the next one draws any.

use super::Plan;
use super::adapter::AdapterExec;
use arrow::array::RecordBatch;
use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::replace_children_if_necessary;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use eddyline_expr::sequence_calls::{READERS, WRITERS};
use futures::{TryStreamExt, stream};
use std::sync::Arc;

fn calls(expr: &dyn PhysicalExpr, functions: &[&str]) -> bool {
    let call = expr.downcast_ref::<ScalarFunctionExpr>();
    call.is_some_and(|call| functions.contains(&call.name()))
        || expr.children().into_iter().any(|child| calls(child.as_ref(), functions))
}

fn node_calls(node: &Plan, functions: &[&str]) -> bool {
    let walked = node.apply_expressions(&mut |expr| {
        let is_found = calls(expr.as_ref(), functions);
        Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    matches!(walked, Ok(TreeNodeRecursion::Stop))
}

pub(super) fn has_reader(plan: &Plan) -> bool {
    node_calls(plan, READERS) || plan.children().into_iter().any(has_reader)
}

/// Whether a node draws numbers for each batch of its input. Projections split their own.
pub(super) fn draws_by_batch(node: &Plan) -> bool {
    node.downcast_ref::<ProjectionExec>().is_none() && node_calls(node, WRITERS)
}

/// Gives a node one row at a time.
pub(super) fn row_by_row(node: Plan) -> Result<Plan> {
    let single_rows = |input: &Plan| {
        let execute = |input: &Plan, partition, context| {
            let rows = |batch: RecordBatch| {
                stream::iter((0..batch.num_rows()).map(move |row| Ok(batch.slice(row, 1))))
            };
            let batches = input.execute(partition, context)?.map_ok(rows).try_flatten();
            Ok(Box::pin(RecordBatchStreamAdapter::new(input.schema(), batches)) as _)
        };
        AdapterExec::wrapping(input.clone(), Arc::new(execute))
    };
    let inputs = node.children().into_iter().map(single_rows).collect();
    let node = replace_children_if_necessary(node, inputs)?;
    match node.downcast_ref::<FilterExec>() {
        Some(filter) => Ok(Arc::new(filter.with_batch_size(1)?)),
        None => Ok(node),
    }
}
