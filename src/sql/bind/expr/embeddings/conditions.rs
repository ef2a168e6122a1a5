//! The conditions under which SQL evaluates a model call.
//!
//! A call is computed ahead of the expression that contains it. Its text is therefore made NULL,
//! which is never sent, wherever a CASE, COALESCE, AND or OR would have skipped the call.

use super::as_call;
use crate::bind::expr::short_circuits::{CallReplacer, ConditionalRewrite, all_in_order};
use crate::bind::plans::visit_plan;
use datafusion::error::Result;
use datafusion::logical_expr::{Case, Expr, LogicalPlan};
use eddyline_expr::walk::WalkTree;

fn is_or_selects_call(part: &Expr) -> bool {
    as_call(part).is_some()
        || matches!(part, Expr::ScalarSubquery(scalar) if plan_has_call(&scalar.subquery))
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

/// Replaces the calls in an expression that is itself evaluated under some conditions. Conditions
/// and texts have their own calls replaced.
pub fn replace_calls(
    expr: Expr,
    conditions: &[Expr],
    replace: &mut CallReplacer<'_>,
) -> Result<Expr> {
    let mut inner_first = |mut part: Expr, conditions: &[Expr]| {
        if let Expr::ScalarFunction(call) = &mut part
            && let Some(text) = call.args.last_mut()
        {
            *text = replace_calls(std::mem::take(text), conditions, replace)?;
        }
        replace(part, conditions)
    };
    ConditionalRewrite { is_target: &is_or_selects_call, replace: &mut inner_first }
        .apply(expr, conditions)
}

/// The calls of a query or select list, each with the conditions of every place that uses it.
#[derive(Default)]
pub struct ModelCalls(Vec<(Expr, Vec<Vec<Expr>>)>);

impl ModelCalls {
    /// The number of a call. Equal calls share one, unless the conditions read the result of a
    /// call, which has to be computed first.
    pub fn add(&mut self, call: Expr, conditions: Vec<Expr>, reads_results: bool) -> usize {
        let is_covered =
            |uses: &[Vec<Expr>]| uses.iter().any(|known| conditions.starts_with(known));
        if let Some(at) = self.0.iter().position(|(known, uses)| *known == call && is_covered(uses))
        {
            return at;
        }
        let at = self
            .0
            .iter()
            .position(|(known, _)| *known == call && !reads_results)
            .unwrap_or(self.0.len());
        self.0.extend((at == self.0.len()).then_some((call, Vec::new())));
        self.0[at].1.push(conditions);
        at
    }

    /// Each call, and its text, which is NULL where no place evaluates the call.
    pub fn texts(&self) -> impl Iterator<Item = (&Expr, Expr)> {
        self.0.iter().filter_map(|(call, uses)| {
            let [_, text] = as_call(call)?;
            let branch = |conditions: &Vec<Expr>| {
                Some((Box::new(all_in_order(conditions)?), Box::new(text.clone())))
            };
            let branches: Option<Vec<_>> = uses.iter().map(branch).collect();
            Some((
                call,
                branches.map_or_else(
                    || text.clone(),
                    |branches| Expr::Case(Case::new(None, branches, None)),
                ),
            ))
        })
    }
}
