//! Keeps deep expressions shallow for DataFusion.
//!
//! It names, types and hashes each subexpression again at every level, which takes cubic time. So
//! every few levels of a deep expression become the body of a [let binding](crate::let_binding),
//! whose name and type are computed once. The optimizer cannot see into it.

use crate::guard::ROUTINE_PREFIX;
use crate::let_binding::{HiddenCalls, is_input, is_sealed, may_be_hidden, seal};
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};

/// Deeper than any expression that a view or an index can store.
const MAX_VISIBLE_LEVELS: usize = 48;
const BODY_LEVELS: usize = 8;
/// What a sealed part counts for, so that fewer levels pile up on it before the next one.
const SEALED_LEVELS: usize = 32;
/// The binder may look this far into its operands.
const TOP_LEVELS: usize = 4;

/// The expression with its deep parts sealed. The terms of a condition stay apart.
pub fn sealed(expr: Expr) -> Result<Expr> {
    match expr {
        Expr::Alias(_) | Expr::BinaryExpr(BinaryExpr { op: Operator::And, .. }) => {
            Ok(expr.map_children(|part| sealed(part).map(Transformed::yes))?.data)
        }
        _ if is_deeper_than(&expr, MAX_VISIBLE_LEVELS) => Ok(sealed_parts(expr)?.0),
        _ => Ok(expr),
    }
}

/// The same for an expression that is still being bound.
pub fn sealed_below_top(expr: Expr) -> Result<Expr> {
    fn below(expr: Expr, levels: usize) -> Result<Expr> {
        let levels = match (&expr, levels) {
            (Expr::BinaryExpr(BinaryExpr { op: Operator::And, .. }), _) => levels,
            (_, 0) => return Ok(sealed_parts(expr)?.0),
            _ => levels - 1,
        };
        Ok(expr.map_children(|part| below(part, levels).map(Transformed::yes))?.data)
    }
    if is_deeper_than(&expr, MAX_VISIBLE_LEVELS) { below(expr, TOP_LEVELS) } else { Ok(expr) }
}

fn is_deeper_than(expr: &Expr, levels: usize) -> bool {
    let own = if is_sealed(expr) { SEALED_LEVELS } else { 1 };
    let Some(below) = levels.checked_sub(own) else { return true };
    let search = expr.apply_children(|part| {
        let is_found = is_deeper_than(part, below);
        Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    matches!(search, Ok(TreeNodeRecursion::Stop))
}

/// With its visible levels; `None` if it has a part that must stay visible.
fn sealed_parts(expr: Expr) -> Result<(Expr, Option<usize>)> {
    crate::cancellation::point();
    if is_input(&expr) || matches!(expr, Expr::Literal(..) | Expr::Placeholder(_)) {
        return Ok((expr, Some(0)));
    }
    let is_routine =
        matches!(&expr, Expr::ScalarFunction(call) if call.name().starts_with(ROUTINE_PREFIX));
    let mut levels = (!is_routine && may_be_hidden(&expr, HiddenCalls::Pure)).then_some(1);
    let expr = expr.map_children(|part| {
        let (part, below) = sealed_parts(part)?;
        levels = levels.zip(below).map(|(levels, below)| levels.max(below + 1));
        Ok(Transformed::yes(part))
    })?;
    Ok(match levels {
        Some(BODY_LEVELS..) => (seal(expr.data), Some(1)),
        _ => (expr.data, levels),
    })
}
