//! Cost-based rewrites for batch execution.

use super::{CardinalityEstimator, MIN_ROWS, with_schema};
use crate::walk::{WalkPlan, WalkTree};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, JoinConstraint, JoinType, NullEquality, Result};
use datafusion::functions_aggregate::expr_fn::count;
use datafusion::logical_expr::{Aggregate, Expr, Join, LogicalPlan, Projection, when};
use std::sync::Arc;

/// With more values, the sets of `count(DISTINCT)` might not fit in memory.
const MAX_DISTINCT_VALUES: f64 = 100_000.0;

/// What `count(DISTINCT)` counts: NULL for a row that fails its FILTER.
fn counted(call: &Expr) -> Option<Expr> {
    let Expr::AggregateFunction(call) = call.clone().unalias_nested().data else { return None };
    let ("count", true, [value]) = (call.func.name(), call.params.distinct, &call.params.args[..]) else { return None };
    call.params.filter.clone().map_or(Some(value.clone()), |filter| when(*filter, value.clone()).end().ok())
}

/// Whether a second run of a node may give other rows.
fn is_unrepeatable(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::Limit(_) | LogicalPlan::Sort(_) | LogicalPlan::Window(_) | LogicalPlan::Aggregate(_))
        || node.expressions().iter().any(Expr::is_volatile)
}

impl CardinalityEstimator<'_> {
    /// Gives each join its smaller input on the left, which is the one that it holds in memory.
    pub fn choose_build_sides(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        let swapped = plan.map_all_up(|node| {
            let LogicalPlan::Join(join) = &node else { return Ok(Transformed::no(node)) };
            let sizes =
                self.estimate(&join.left).filter(|left| left.rows >= MIN_ROWS).and_then(|left| Some((left, self.estimate(&join.right)?)));
            if join.null_aware || join.join_type == JoinType::LeftMark || sizes.is_none_or(|(left, right)| left.rows <= right.rows) {
                return Ok(Transformed::no(node));
            }
            let Join { left, right, on, filter, join_type, null_equality, schema, .. } = join.clone();
            let on = on.into_iter().map(|(a, b)| (b, a)).collect();
            let swapped = Join::try_new(right, left, on, filter, join_type.swap(), JoinConstraint::On, null_equality, false)?;
            with_schema(LogicalPlan::Join(swapped), &schema).map(Transformed::yes)
        });
        Ok(swapped?.data)
    }

    /// Computes each large `count(DISTINCT)` by a grouping of its own, which can spill, and joins the results.
    pub fn split_distinct_counts(&self, plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        plan.map_all_up(|node| {
            let LogicalPlan::Aggregate(aggregate) = &node else { return Ok(Transformed::no(node)) };
            let Aggregate { input, group_expr, aggr_expr, .. } = aggregate;
            let is_large = |value: &Expr| {
                self.estimate(input).is_some_and(|rows| rows.groups(group_expr.iter().chain([value]), input.schema()) > MAX_DISTINCT_VALUES)
            };
            let values = Vec::from_iter(aggr_expr.iter().map(|call| counted(call).filter(is_large)));
            let is_plain = |key: &Expr| !key.is_volatile() && !matches!(key, Expr::GroupingSet(_));
            let is_joinable = aggregate
                .schema
                .fields()
                .iter()
                .take(group_expr.len())
                .all(|key| !key.data_type().is_nested() && !key.data_type().is_floating());
            if values.iter().all(Option::is_none) || !group_expr.iter().all(is_plain) || !is_joinable || input.has(is_unrepeatable) {
                return Ok(Transformed::no(node));
            }
            split(aggregate, values).map(Transformed::yes)
        })
    }
}

/// `values` has, for each call that moves, what it counts.
fn split(Aggregate { input, group_expr, aggr_expr, schema, .. }: &Aggregate, values: Vec<Option<Expr>>) -> Result<LogicalPlan> {
    let grouped = |input, keys, calls| Aggregate::try_new(input, keys, calls).map(|node| Arc::new(LogicalPlan::Aggregate(node)));
    let column = |name: &String| Expr::Column(Column::new_unqualified(name));
    let mut outputs = Vec::from_iter(schema.columns().into_iter().map(Expr::Column));
    let others = aggr_expr.iter().zip(&values).filter(|(_, value)| value.is_none()).map(|(call, _)| call.clone());
    // An aggregate needs a key or a call.
    let others = others.chain([count(datafusion::logical_expr::lit(1)).alias("__rows")]);
    let mut joined = grouped(input.clone(), group_expr.clone(), others.collect())?;
    for (value, at) in values.into_iter().zip(group_expr.len()..) {
        let Some(value) = value else { continue };
        let names = Vec::from_iter((0..=group_expr.len()).map(|key| format!("__distinct{at}_{key}")));
        let named = group_expr.iter().cloned().chain([value]).zip(&names).map(|(key, name)| key.unalias().alias(name));
        let rows = Arc::new(LogicalPlan::Projection(Projection::try_new(named.collect(), input.clone())?));
        let mut keys = Vec::from_iter(names.iter().map(column));
        let distinct = grouped(rows, keys.clone(), Vec::new())?;
        let result = format!("__count{at}");
        let call = keys.pop().map(|value| count(value).alias(&result));
        let counts = grouped(distinct, keys.clone(), call.into_iter().collect())?;
        let on = outputs.iter().cloned().zip(keys).collect();
        let join = Join::try_new(joined, counts, on, None, JoinType::Inner, JoinConstraint::On, NullEquality::NullEqualsNull, false)?;
        joined = Arc::new(LogicalPlan::Join(join));
        let (qualifier, field) = schema.qualified_field(at);
        outputs[at] = column(&result).alias_qualified(qualifier.cloned(), field.name());
    }
    Projection::try_new(outputs, joined).map(LogicalPlan::Projection)
}
