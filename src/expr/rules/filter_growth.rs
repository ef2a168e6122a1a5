//! Pushing a filter below a computed column copies the column's expression for each reference. A
//! stack of subqueries or views could double the filter at each level.

use crate::let_binding::expanded_size;
use crate::walk::WalkTree;
use datafusion::logical_expr::{Expr, LogicalPlan};
use std::collections::BTreeSet;

/// Operators and calls that pushing may repeat in one condition.
const MAX_REPEATED: usize = 256;

/// Whether the plan is a filter that [would grow](is_small) too much.
pub(super) fn would_grow(plan: &LogicalPlan) -> bool {
    let mut conditions = Vec::new();
    let mut input = plan;
    while let LogicalPlan::Filter(filter) = input {
        conditions.push(&filter.predicate);
        input = &filter.input;
    }
    !conditions.into_iter().all(|condition| is_small(condition, input))
}

/// Whether a condition repeats few operators when it is pushed below `input`.
pub(super) fn is_small(condition: &Expr, input: &LogicalPlan) -> bool {
    let computed = match input {
        LogicalPlan::Projection(projection) => &projection.expr,
        LogicalPlan::Aggregate(aggregate) => &aggregate.group_expr,
        _ => return true,
    };
    let (mut seen, mut repeated) = (BTreeSet::new(), 0);
    !condition.has(|part| {
        let position = part.try_as_col().and_then(|c| input.schema().maybe_index_of_column(c));
        if let Some(mut expr) =
            position.filter(|at| !seen.insert(*at)).and_then(|at| computed.get(at))
        {
            while let Expr::Alias(alias) = expr {
                expr = &alias.expr;
            }
            repeated += expanded_size(expr, MAX_REPEATED + 1);
        }
        repeated > MAX_REPEATED
    })
}
