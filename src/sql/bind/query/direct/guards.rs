//! Finds the conditions under which an expression needs the value of one of its subqueries.

use super::flat::reads_subquery;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};
use eddyline_expr::walk::WalkTree;

/// In the order of evaluation. Conditions that have subqueries themselves are left out.
pub(super) fn guards_of(mut expr: &Expr, value: &Expr) -> Vec<Expr> {
    let mut guards = Vec::new();
    while let Some(child) = only_child_with(expr, value) {
        let is_child = |part: &Expr| std::ptr::eq(part, child);
        match expr {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) if is_child(right) => {
                guards.push(left.clone().is_not_true())
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) if is_child(right) => {
                guards.push(left.clone().is_not_false())
            }
            Expr::Case(case) if case.expr.is_none() => {
                for (when, then) in
                    case.when_then_expr.iter().take_while(|(when, _)| !is_child(when))
                {
                    if is_child(then) {
                        guards.push(Expr::clone(when));
                        break;
                    }
                    guards.push(when.clone().is_not_true());
                }
            }
            _ => {}
        }
        expr = child;
    }
    guards.retain(|guard| !reads_subquery(guard));
    guards
}

fn only_child_with<'e>(expr: &'e Expr, value: &Expr) -> Option<&'e Expr> {
    let mut found = Vec::new();
    let walked = expr.apply_children(|child| {
        found.extend(child.has(|part| part == value).then_some(child));
        Ok(TreeNodeRecursion::Continue)
    });
    found.pop().filter(|_| walked.is_ok() && found.is_empty())
}
