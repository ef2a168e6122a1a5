//! Views with `security_barrier`: a reader's condition is evaluated only on the rows that the view
//! returns, unless it is leakproof.
//!
//! A condition that can fail would otherwise show the values of hidden rows in its error message.

use crate::bound::SECURITY_BARRIER;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, Result};
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{BinaryExpr, Expr, Filter, LogicalPlan, Operator};
use std::sync::Arc;

/// Whether the plan is a filter over a security barrier.
pub(super) fn is_filtered(plan: &LogicalPlan) -> bool {
    let LogicalPlan::Filter(filter) = plan else { return false };
    matches!(&*filter.input, LogicalPlan::SubqueryAlias(alias) if alias.alias.table() == SECURITY_BARRIER)
        || is_filtered(&filter.input)
}

/// Gives the leakproof conditions of such filters to `push`, and keeps the others above the
/// barrier.
pub(super) fn push_leakproof(
    plan: LogicalPlan,
    push: impl FnOnce(LogicalPlan) -> Result<Transformed<LogicalPlan>>,
) -> Result<Transformed<LogicalPlan>> {
    let mut conditions = Vec::new();
    let mut barrier = &plan;
    while let LogicalPlan::Filter(filter) = barrier {
        conditions.splice(..0, split_conjunction_owned(filter.predicate.clone()));
        barrier = &filter.input;
    }
    let (leakproof, kept): (Vec<Expr>, Vec<Expr>) =
        conditions.into_iter().partition(|condition| is_leakproof(condition, barrier));
    let Some(leakproof) = conjunction(leakproof) else { return Ok(Transformed::no(plan)) };
    let pushed =
        push(LogicalPlan::Filter(Filter::try_new(leakproof, Arc::new(barrier.clone()))?))?.data;
    Ok(Transformed::yes(match conjunction(kept) {
        Some(kept) => LogicalPlan::Filter(Filter::try_new(kept, Arc::new(pushed))?),
        None => pushed,
    }))
}

/// Comparisons of stored columns and constants cannot fail.
fn is_leakproof(condition: &Expr, input: &LogicalPlan) -> bool {
    let check = |part: &Expr| is_leakproof(crate::ordering::without_canonical(part), input);
    match condition {
        Expr::Literal(..) | Expr::Placeholder(_) => true,
        Expr::Column(column) => is_stored(column, input),
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            use Operator::{
                And, Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq, Or,
            };
            matches!(
                op,
                Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom | And | Or
            ) && check(left)
                && check(right)
        }
        Expr::Not(part) | Expr::IsNull(part) | Expr::IsNotNull(part) => check(part),
        Expr::InList(list) => check(&list.expr) && list.list.iter().all(check),
        _ => false,
    }
}

/// Whether a column is stored rather than computed. A pushed condition would evaluate a computed
/// one on hidden rows.
fn is_stored(column: &Column, plan: &LogicalPlan) -> bool {
    let Some(at) = plan.schema().maybe_index_of_column(column) else { return false };
    match plan {
        LogicalPlan::TableScan(_) => true,
        LogicalPlan::SubqueryAlias(alias) => {
            is_stored(&Column::from(alias.input.schema().qualified_field(at)), &alias.input)
        }
        LogicalPlan::Projection(projection) => {
            matches!(projection.expr[at].clone().unalias_nested().data, Expr::Column(read) if is_stored(&read, &projection.input))
        }
        LogicalPlan::Filter(_) | LogicalPlan::Sort(_) | LogicalPlan::Join(_) => {
            plan.inputs().into_iter().any(|input| is_stored(column, input))
        }
        _ => false,
    }
}
