//! Keeps `=` and IS NOT DISTINCT FROM apart. A join has one rule for NULL keys, and DataFusion
//! applies it to any key that it moves there.

use crate::walk::WalkPlan;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{JoinType, NullEquality, Result};
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{LogicalPlan, Projection};
use std::sync::Arc;

/// Surrounds each null-safe inner join with projections, so that it is not merged with the joins
/// and filters next to it.
pub(super) fn fenced(plan: LogicalPlan) -> Result<LogicalPlan> {
    let fence = |node: LogicalPlan| {
        let schema = node.schema().clone();
        Ok(Transformed::yes(LogicalPlan::Projection(Projection::new_from_schema(
            Arc::new(node),
            schema,
        ))))
    };
    let fenced = plan.map_all_up(|node| match &node {
        LogicalPlan::Join(join)
            if join.join_type == JoinType::Inner
                && join.null_equality == NullEquality::NullEqualsNull =>
        {
            fence(
                node.map_children(|input| {
                    if matches!(input, LogicalPlan::Join(_)) {
                        fence(input)
                    } else {
                        Ok(Transformed::no(input))
                    }
                })?
                .data,
            )
        }
        _ => Ok(Transformed::no(node)),
    });
    Ok(fenced?.data)
}

/// Makes the keys of a null-safe join after the first `known` ones reject NULL.
pub(super) fn with_strict_keys(mut plan: LogicalPlan, known: usize) -> LogicalPlan {
    if let LogicalPlan::Join(join) = &mut plan {
        join.filter = conjunction(
            join.filter
                .take()
                .into_iter()
                .chain(join.on[known..].iter().map(|(_, key)| key.clone().is_not_null())),
        );
    }
    plan
}
