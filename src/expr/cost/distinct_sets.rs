//! Computes `count(DISTINCT)` by two groupings that can spill, in one pass over the input.
//!
//! The first has each grouping set once as it is, and once with each counted value as a further key.
//! The second counts those values, and takes the other results from the sets without one.

use super::batch::counted;
use crate::walk::WalkPlan;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, Result};
use datafusion::functions_aggregate::expr_fn::{count, first_value};
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{
    Aggregate, Expr, ExprFunctionExt, GroupingSet, LogicalPlan, Projection, cast, lit,
};
use std::sync::Arc;

/// The keys of a set and the number of its repetition share 63 bits.
const MAX_KEYS: usize = 50;
const SET_COLUMN: &str = "__set";

/// Rewrites every aggregate that has such a call.
pub(super) fn stage_all(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    plan.map_all_up(|node| {
        let LogicalPlan::Aggregate(aggregate) = &node else { return Ok(Transformed::no(node)) };
        Ok(staged(aggregate)?.map_or(Transformed::no(node), Transformed::yes))
    })
}

fn column(name: &str) -> Expr {
    Expr::Column(Column::new_unqualified(name))
}

fn key_name(at: usize) -> String {
    format!("__key{at}")
}

/// The column of a call's result, and before that of the value that it counts.
fn call_name(at: usize) -> String {
    format!("__call{at}")
}

fn staged(aggregate: &Aggregate) -> Result<Option<LogicalPlan>> {
    let keys = grouping_set_to_exprlist(&aggregate.group_expr)?;
    let sets = match &aggregate.group_expr[..] {
        [Expr::GroupingSet(GroupingSet::GroupingSets(sets))] => sets.clone(),
        [Expr::GroupingSet(_)] => return Ok(None),
        plain => vec![plain.to_vec()],
    };
    let values = Vec::from_iter(aggregate.aggr_expr.iter().map(counted));
    let value_count = values.iter().flatten().count();
    if value_count == 0 || keys.len() + value_count > MAX_KEYS {
        return Ok(None);
    }
    let first = first_stage(aggregate, &keys, &sets, &values)?;
    // The values are the last keys, so theirs are the lowest bits. A set bit means absence.
    let id = || cast(column(Aggregate::INTERNAL_GROUPING_ID), DataType::Int64);
    let has_no_value = (id() & lit((1i64 << value_count) - 1)).eq(lit((1i64 << value_count) - 1));
    let calls = values.iter().enumerate().map(|(at, value)| {
        let call = match value {
            Some(_) => count(column(&call_name(at))),
            None => first_value(column(&call_name(at)), Vec::new())
                .filter(has_no_value.clone())
                .build()?,
        };
        Ok(call.alias(call_name(at)))
    });
    let set = (id() >> lit(value_count as i64)).alias(SET_COLUMN);
    let groups = (0..keys.len()).map(|at| column(&key_name(at))).chain([set]);
    let second = Aggregate::try_new(first, groups.collect(), calls.collect::<Result<_>>()?)?;
    let first_call = aggregate.schema.fields().len() - values.len();
    let outputs = aggregate.schema.iter().enumerate().map(|(at, (qualifier, field))| {
        let value = match at.checked_sub(first_call) {
            Some(call) => column(&call_name(call)),
            None if at < keys.len() => column(&key_name(at)),
            None => cast(column(SET_COLUMN), field.data_type().clone()),
        };
        value.alias_qualified(qualifier.cloned(), field.name())
    });
    let second = Arc::new(LogicalPlan::Aggregate(second));
    Projection::try_new(outputs.collect(), second).map(|node| Some(LogicalPlan::Projection(node)))
}

fn first_stage(
    Aggregate { input, aggr_expr, .. }: &Aggregate,
    keys: &[&Expr],
    sets: &[Vec<Expr>],
    values: &[Option<Expr>],
) -> Result<Arc<LogicalPlan>> {
    let mut columns = Vec::from_iter(input.schema().columns().into_iter().map(Expr::Column));
    let named = |(at, key): (usize, &&Expr)| Expr::clone(key).unalias().alias(key_name(at));
    columns.extend(keys.iter().enumerate().map(named));
    let position = |key: &Expr| keys.iter().position(|known| *known == key);
    let renamed =
        |set: &Vec<Expr>| set.iter().filter_map(position).map(|at| column(&key_name(at))).collect();
    let plain: Vec<Vec<Expr>> = sets.iter().map(renamed).collect();
    let (mut all, mut calls) = (plain.clone(), Vec::new());
    for (at, (call, value)) in aggr_expr.iter().zip(values).enumerate() {
        let Some(value) = value else {
            calls.push(call.clone().unalias().alias(call_name(at)));
            continue;
        };
        columns.push(value.clone().alias(call_name(at)));
        all.extend(plain.iter().map(|set| [&set[..], &[column(&call_name(at))]].concat()));
    }
    // Without a call, the empty set would have no row for an empty input.
    calls.extend(calls.is_empty().then(|| count(lit(1)).alias("__rows")));
    let rows = Arc::new(LogicalPlan::Projection(Projection::try_new(columns, input.clone())?));
    let sets = vec![Expr::GroupingSet(GroupingSet::GroupingSets(all))];
    Ok(Arc::new(LogicalPlan::Aggregate(Aggregate::try_new(rows, sets, calls)?)))
}
