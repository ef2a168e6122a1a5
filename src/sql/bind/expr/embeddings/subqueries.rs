//! `(SELECT openai_embedding(options, text) FROM ...)` becomes `openai_embedding(options, (SELECT
//! text FROM ...))` in a view's select list, and likewise `openai_chat()`.
//!
//! A subquery becomes a join, whose input has all rows. Above the join, the call sees only the rows
//! that the subquery returns.

use super::as_call;
use super::conditions::plan_has_call;
use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan};
use eddyline_expr::casts::as_cast;
use eddyline_expr::walk::{WalkPlan, WalkTree};
use std::sync::Arc;

/// The text of an expression that is a call, or a cast of one. Such an expression is NULL if its
/// text is.
fn text_of(expr: &mut Expr) -> Option<&mut Expr> {
    let (is_call, is_cast) = (as_call(expr).is_some(), as_cast(expr).is_some());
    match expr {
        Expr::Alias(alias) => text_of(&mut alias.expr),
        Expr::ScalarFunction(function) => match is_call {
            true => function.args.last_mut(),
            false if is_cast || function.name() == "eddy_vector_of" => {
                text_of(function.args.first_mut()?)
            }
            false => None,
        },
        _ => None,
    }
}

/// If a column of a plan is a call: the plan with the text in that column, and the call.
fn take_call(plan: &LogicalPlan, at: usize) -> Result<Option<(LogicalPlan, Expr)>> {
    let [input] = plan.inputs()[..] else { return Ok(None) };
    let mut exprs = plan.expressions();
    let (below, expected_uses) = match plan {
        LogicalPlan::Limit(_) | LogicalPlan::Sort(_) => (at, 0),
        LogicalPlan::Projection(_) => {
            let mut value = exprs[at].clone().unalias();
            if let Some(text) = text_of(&mut value) {
                exprs[at] = text.clone().alias(plan.schema().field(at).name());
                return Ok(Some((plan.with_new_exprs(exprs, vec![input.clone()])?, value)));
            }
            let Some(column) = value.try_as_col() else { return Ok(None) };
            (input.schema().index_of_column(column)?, 1)
        }
        _ => return Ok(None),
    };
    let name = input.schema().field(below).name();
    if exprs
        .iter()
        .filter(|expr| expr.column_refs().iter().any(|column| column.name == *name))
        .count()
        != expected_uses
    {
        return Ok(None);
    }
    take_call(input, below)?
        .map(|(input, call)| Ok((plan.with_new_exprs(exprs, vec![input])?, call)))
        .transpose()
}

/// Moves the calls that scalar subqueries return into the select lists around them.
pub(crate) fn lift_calls(plan: LogicalPlan) -> Result<LogicalPlan> {
    if !plan_has_call(&plan) {
        return Ok(plan);
    }
    let lift = |part: Expr| {
        let Expr::ScalarSubquery(scalar) = &part else { return Ok(Transformed::no(part)) };
        let Some((texts, mut call)) = take_call(&scalar.subquery, 0)? else {
            return Ok(Transformed::no(part));
        };
        text_of(&mut call).into_iter().for_each(|text| {
            *text = Expr::ScalarSubquery(scalar.with_plan(Arc::new(texts.clone())))
        });
        Ok(Transformed::yes(call))
    };
    let in_list = |node: LogicalPlan| match node {
        LogicalPlan::Projection(_) => node.map_own(|expr| expr.map_up(lift)),
        other => Ok(Transformed::no(other)),
    };
    Ok(plan.map_all_up(in_list)?.data)
}
