//! Keeps calls with side effects, such as `pg_advisory_lock`, whose results a query does not use.
//!
//! The optimizer prunes unused columns. The binder therefore puts a fence on each FROM item with
//! such a call: a filter that reads all columns and passes every row. Fences hinder other rewrites,
//! so they stay only if pruning would lose a call.

use crate::bind::plans;
use crate::unnest::unnest;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{
    ColumnarValue, Expr, Limit, LogicalPlan, ScalarUDF, Signature, SimpleScalarUDF, Volatility,
};
use datafusion::optimizer::OptimizerContext;
use eddyline_expr::rules::prune_columns;
use eddyline_expr::walk::{WalkPlan, WalkTree};
use std::sync::Arc;

const FENCE: &str = "eddy_evaluate";

/// Built-in functions with side effects, besides those of advisory locks.
const FUNCTIONS: [&str; 8] = [
    "nextval",
    "setval",
    "set_config",
    "pg_notify",
    "pg_sleep",
    "pg_cancel_backend",
    "pg_terminate_backend",
    "pg_stat_statements_reset",
];

pub(crate) fn function_has_side_effects(name: &str) -> bool {
    FUNCTIONS.contains(&name)
        || name.starts_with("pg_advisory_")
        || name.starts_with("pg_try_advisory_")
}

fn is_call(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if function_has_side_effects(call.name()))
}

pub(crate) fn has_side_effects(expr: &Expr) -> bool {
    expr.has(is_call)
}

/// A sum over the nodes of a plan and of its subqueries.
fn sum(plan: &LogicalPlan, of_node: fn(&LogicalPlan) -> usize) -> Result<usize> {
    let mut total = 0;
    plan.apply_with_subqueries(|node| {
        total += of_node(node);
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(total)
}

/// The number of calls with side effects in a plan's select lists.
pub(crate) fn count_calls(plan: &LogicalPlan) -> Result<usize> {
    sum(plan, |node| {
        let mut calls = 0;
        if let LogicalPlan::Projection(list) = node {
            list.expr.iter().for_each(|expr| {
                plans::visit(expr, &mut |part| calls += usize::from(is_call(part)))
            });
        }
        calls
    })
}

/// The condition of a FROM item's fence, if it needs one.
pub(crate) fn fence(plan: &LogicalPlan) -> Result<Option<Expr>> {
    if plan.schema().fields().is_empty() || count_calls(plan)? == 0 {
        return Ok(None);
    }
    let pass =
        Arc::new(|_: &[ColumnarValue]| Ok(ColumnarValue::Scalar(ScalarValue::Boolean(Some(true)))));
    let function = SimpleScalarUDF::new_with_signature(
        FENCE,
        Signature::variadic_any(Volatility::Volatile),
        DataType::Boolean,
        pass,
    );
    Ok(Some(ScalarUDF::from(function).call(plans::columns(plan))))
}

fn is_fence(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Filter(filter) if matches!(&filter.predicate, Expr::ScalarFunction(call) if call.name() == FENCE))
}

/// A copy of a plan without its fences; `None` if it has none.
pub(crate) fn without_fences(plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    if sum(plan, |node| usize::from(is_fence(node)))? == 0 {
        return Ok(None);
    }
    let remove = |node: LogicalPlan| {
        Ok(if is_fence(&node) {
            Transformed::yes(node.inputs()[0].clone())
        } else {
            Transformed::no(node)
        })
    };
    Ok(Some(plan.clone().map_all_up(remove)?.data))
}

/// Removes the fences of a batch plan, unless it needs them.
pub(crate) fn resolve_fences(plan: LogicalPlan) -> Result<LogicalPlan> {
    let Some(unfenced) = without_fences(&plan)? else { return Ok(plan) };
    let pruned =
        prune_columns(Transformed::yes(unnest(unfenced.clone(), true)?), &OptimizerContext::new())?;
    if count_calls(&pruned)? >= count_calls(&unfenced)? {
        Ok(unfenced)
    } else {
        Ok(plan.map_all_up(push_limit)?.data)
    }
}

/// Moves a LIMIT below fences, which the optimizer takes for real filters.
fn push_limit(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Limit(limit) if reads_fence(&limit.input) => LogicalPlan::clone(&limit.input)
            .map_children(|input| {
                let below = LogicalPlan::Limit(Limit { input: Arc::new(input), ..limit.clone() });
                Ok(Transformed::yes(push_limit(below)?.data))
            }),
        other => Ok(Transformed::no(other)),
    }
}

fn reads_fence(mut plan: &LogicalPlan) -> bool {
    while let LogicalPlan::Projection(list) = plan {
        plan = &list.input;
    }
    is_fence(plan)
}
