//! The conditions under which SQL evaluates a call of `openai_embedding()`.
//!
//! A call is computed ahead of the expression that contains it. Its text is therefore made NULL, which is never sent, wherever a CASE,
//! COALESCE, AND or OR would have skipped the call.

use super::as_call;
use crate::bind::plans::visit_plan;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{BinaryExpr, Case, Expr, LogicalPlan, Operator, lit};
use eddyline_expr::walk::WalkTree;
use eddyline_types::Error;

/// Gives the replacement for a call, or for a scalar subquery with calls. It is evaluated only if the conditions are true, in their order.
type CallReplacer<'a> = dyn FnMut(Expr, &[Expr]) -> Result<Expr> + 'a;

fn is_or_selects_call(part: &Expr) -> bool {
    as_call(part).is_some() || matches!(part, Expr::ScalarSubquery(scalar) if plan_has_call(&scalar.subquery))
}

/// Whether an expression or one of its scalar subqueries has a call.
pub(super) fn has_call(expr: &Expr) -> bool {
    expr.has(is_or_selects_call)
}

/// The same for a plan.
pub(super) fn plan_has_call(plan: &LogicalPlan) -> bool {
    let mut is_found = false;
    visit_plan(plan, &mut |part| is_found = is_found || is_or_selects_call(part));
    is_found
}

/// Replaces the calls in an expression that is itself evaluated under some conditions. Conditions have their own calls replaced.
pub(crate) fn replace_calls(expr: Expr, conditions: &[Expr], replace: &mut CallReplacer<'_>) -> Result<Expr> {
    if !has_call(&expr) {
        return Ok(expr);
    }
    if let Some([_, text]) = as_call(&expr) {
        if has_call(text) {
            return Err(DataFusionError::External(Box::new(Error::unsupported("openai_embedding() of an embedding is not supported"))));
        }
        return replace(expr, conditions);
    }
    let with = |condition: Expr| [conditions, &[condition]].concat();
    match expr {
        Expr::ScalarSubquery(_) => replace(expr, conditions),
        Expr::Case(case) => replace_in_case(case, conditions, replace).map(Expr::Case),
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) => {
            let undecided = |other: &Expr| if op == Operator::And { other.clone().is_not_false() } else { other.clone().is_not_true() };
            // The planner may have changed the order of the operands.
            let for_left = if has_call(&right) { conditions.to_vec() } else { with(undecided(&right)) };
            let left = replace_calls(*left, &for_left, replace)?;
            let right = replace_calls(*right, &with(undecided(&left)), replace)?;
            Ok(Expr::BinaryExpr(BinaryExpr::new(Box::new(left), op, Box::new(right))))
        }
        Expr::ScalarFunction(mut call) if call.name() == "coalesce" => {
            let mut conditions = conditions.to_vec();
            for argument in &mut call.args {
                *argument = replace_calls(std::mem::take(argument), &conditions, replace)?;
                conditions.push(argument.clone().is_null());
            }
            Ok(Expr::ScalarFunction(call))
        }
        other => Ok(other.map_children(|child| replace_calls(child, conditions, replace).map(Transformed::yes))?.data),
    }
}

fn replace_in_case(mut case: Case, conditions: &[Expr], replace: &mut CallReplacer<'_>) -> Result<Case> {
    let mut part = |part: &mut Expr, conditions: &[Expr]| replace_calls(std::mem::take(part), conditions, replace).map(|new| *part = new);
    let mut conditions = conditions.to_vec();
    case.expr.iter_mut().try_for_each(|operand| part(operand, &conditions))?;
    for (when, then) in &mut case.when_then_expr {
        part(when, &conditions)?;
        let is_taken = match &case.expr {
            Some(operand) => Expr::Case(Case::new(Some(operand.clone()), vec![(when.clone(), Box::new(lit(true)))], None)),
            None => Expr::clone(when),
        };
        part(then, &[&conditions, std::slice::from_ref(&is_taken)].concat())?;
        conditions.push(is_taken.is_not_true());
    }
    case.else_expr.iter_mut().try_for_each(|otherwise| part(otherwise, &conditions))?;
    Ok(case)
}

/// The calls of a query or select list, each with the conditions of every place that uses it.
#[derive(Default)]
pub(crate) struct EmbeddingCalls(Vec<(Expr, Vec<Vec<Expr>>)>);

impl EmbeddingCalls {
    /// The number of a call. Equal calls share one, unless the conditions read the result of a call, which has to be computed first.
    pub fn add(&mut self, call: Expr, conditions: Vec<Expr>, reads_results: bool) -> usize {
        let is_covered = |uses: &[Vec<Expr>]| uses.iter().any(|known| conditions.starts_with(known));
        if let Some(at) = self.0.iter().position(|(known, uses)| *known == call && is_covered(uses)) {
            return at;
        }
        let at = self.0.iter().position(|(known, _)| *known == call && !reads_results).unwrap_or(self.0.len());
        self.0.extend((at == self.0.len()).then_some((call, Vec::new())));
        self.0[at].1.push(conditions);
        at
    }

    /// The options of each call, and its text, which is NULL where no place evaluates the call.
    pub fn texts(&self) -> impl Iterator<Item = (&Expr, Expr)> {
        self.0.iter().filter_map(|(call, uses)| {
            let [options, text] = as_call(call)?;
            let branch = |conditions: &Vec<Expr>| {
                let nested = |inner: Expr, outer: Expr| Expr::Case(Case::new(None, vec![(Box::new(outer), Box::new(inner))], None));
                Some((Box::new(conditions.iter().rev().cloned().reduce(nested)?), Box::new(text.clone())))
            };
            let branches: Option<Vec<_>> = uses.iter().map(branch).collect();
            Some((options, branches.map_or_else(|| text.clone(), |branches| Expr::Case(Case::new(None, branches, None)))))
        })
    }
}
