//! Calls of `nextval` and `setval`, and of `currval` and `lastval`, which read what those gave last.
//!
//! A reader means the number of its own row, so a statement with both computes one row at a time.

use crate::walk::WalkTree;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Expr, LogicalPlan};

pub const READERS: &[&str] = &["currval", "lastval"];
pub const WRITERS: &[&str] = &["nextval", "setval"];

/// The arguments of a call of one of some functions.
pub fn arguments<'e>(expr: &'e Expr, functions: &[&str]) -> Option<&'e [Expr]> {
    match expr {
        Expr::ScalarFunction(call) if functions.contains(&call.name()) => Some(&call.args),
        _ => None,
    }
}

/// Whether an expression calls one of some functions.
pub fn calls(expr: &Expr, functions: &[&str]) -> bool {
    expr.has(|part| arguments(part, functions).is_some())
}

/// The same for a plan with its subqueries.
pub fn plan_calls(plan: &LogicalPlan, functions: &[&str]) -> bool {
    let until_found = |expr: &Expr| {
        let is_found = calls(expr, functions);
        Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    };
    let walked = plan.apply_with_subqueries(|node| node.apply_expressions(until_found));
    matches!(walked, Ok(TreeNodeRecursion::Stop))
}
