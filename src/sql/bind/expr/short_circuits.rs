//! The conditions under which CASE, COALESCE, AND and OR evaluate a part of an expression, for
//! calls that are computed ahead of it.

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::{BinaryExpr, Case, Expr, Operator, lit};
use eddyline_expr::walk::WalkTree;

/// Gives the replacement for a call. It is evaluated only if the conditions are true, in their
/// order.
pub(crate) type CallReplacer<'a> = dyn FnMut(Expr, &[Expr]) -> Result<Expr> + 'a;

/// True if all conditions are. None is evaluated unless those before it are true.
pub fn all_in_order(conditions: &[Expr]) -> Option<Expr> {
    let nested = |inner: Expr, outer: Expr| {
        Expr::Case(Case::new(None, vec![(Box::new(outer), Box::new(inner))], None))
    };
    conditions.iter().rev().cloned().reduce(nested)
}

/// Replaces the outermost parts of an expression that are targets.
pub struct ConditionalRewrite<'a, 'r> {
    pub is_target: &'a dyn Fn(&Expr) -> bool,
    pub replace: &'a mut CallReplacer<'r>,
}

impl ConditionalRewrite<'_, '_> {
    /// The expression is itself evaluated under some conditions. New conditions have their own
    /// targets replaced.
    pub fn apply(&mut self, expr: Expr, conditions: &[Expr]) -> Result<Expr> {
        if !expr.has(self.is_target) {
            return Ok(expr);
        }
        if (self.is_target)(&expr) {
            return (self.replace)(expr, conditions);
        }
        let with = |condition: Expr| [conditions, &[condition]].concat();
        match expr {
            Expr::Case(case) => self.in_case(case, conditions).map(Expr::Case),
            Expr::BinaryExpr(BinaryExpr {
                left,
                op: op @ (Operator::And | Operator::Or),
                right,
            }) => {
                let undecided = |other: &Expr| {
                    if op == Operator::And {
                        other.clone().is_not_false()
                    } else {
                        other.clone().is_not_true()
                    }
                };
                // The planner may have changed the order of the operands.
                let for_left = if right.has(self.is_target) {
                    conditions.to_vec()
                } else {
                    with(undecided(&right))
                };
                let left = self.apply(*left, &for_left)?;
                let right = self.apply(*right, &with(undecided(&left)))?;
                Ok(Expr::BinaryExpr(BinaryExpr::new(Box::new(left), op, Box::new(right))))
            }
            Expr::ScalarFunction(mut call) if call.name() == "coalesce" => {
                let mut conditions = conditions.to_vec();
                for argument in &mut call.args {
                    *argument = self.apply(std::mem::take(argument), &conditions)?;
                    conditions.push(argument.clone().is_null());
                }
                Ok(Expr::ScalarFunction(call))
            }
            other => Ok(other
                .map_children(|child| self.apply(child, conditions).map(Transformed::yes))?
                .data),
        }
    }

    fn in_case(&mut self, mut case: Case, conditions: &[Expr]) -> Result<Case> {
        let mut part = |part: &mut Expr, conditions: &[Expr]| {
            self.apply(std::mem::take(part), conditions).map(|new| *part = new)
        };
        let mut conditions = conditions.to_vec();
        case.expr.iter_mut().try_for_each(|operand| part(operand, &conditions))?;
        for (when, then) in &mut case.when_then_expr {
            part(when, &conditions)?;
            let is_taken = match &case.expr {
                Some(operand) => Expr::Case(Case::new(
                    Some(operand.clone()),
                    vec![(when.clone(), Box::new(lit(true)))],
                    None,
                )),
                None => Expr::clone(when),
            };
            part(then, &[&conditions, std::slice::from_ref(&is_taken)].concat())?;
            conditions.push(is_taken.is_not_true());
        }
        case.else_expr.iter_mut().try_for_each(|otherwise| part(otherwise, &conditions))?;
        Ok(case)
    }
}
