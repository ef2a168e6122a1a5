//! Views with `security_barrier`: a reader's condition is evaluated only on the rows that the view
//! returns, unless it is leakproof.
//!
//! A condition that can fail would otherwise show the values of hidden rows in its error message.

use crate::bound::SECURITY_BARRIER;
use datafusion::common::Column;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator};

/// Whether the plan is a filter over a security barrier.
pub(super) fn is_filtered(plan: &LogicalPlan) -> bool {
    let LogicalPlan::Filter(filter) = plan else { return false };
    matches!(&*filter.input, LogicalPlan::SubqueryAlias(alias) if alias.alias.table() == SECURITY_BARRIER)
        || is_filtered(&filter.input)
}

/// Comparisons of stored columns and constants cannot fail.
pub(super) fn is_leakproof(condition: &Expr, input: &LogicalPlan) -> bool {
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
