//! Cost-based rewrites for batch execution.

use super::{CardinalityEstimator, MIN_ROWS, with_schema};
use crate::walk::{WalkPlan, WalkTree};
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, JoinConstraint, JoinType, NullEquality, Result};
use datafusion::functions_aggregate::expr_fn::{count, max, min};
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Expr, Join, LogicalPlan, Operator, Projection, binary_expr, when,
};
use std::sync::Arc;

/// With more values, the sets of `count(DISTINCT)` might not fit in memory.
const MAX_DISTINCT_VALUES: f64 = 100_000.0;
/// With more rows per key, grouping them costs less than pairing them.
const MAX_REPETITIONS: f64 = 32.0;

/// What `count(DISTINCT)` counts: NULL for a row that fails its FILTER.
pub(super) fn counted(call: &Expr) -> Option<Expr> {
    let Expr::AggregateFunction(call) = call.clone().unalias_nested().data else { return None };
    let ("count", true, [value]) = (call.func.name(), call.params.distinct, &call.params.args[..])
    else {
        return None;
    };
    call.params
        .filter
        .clone()
        .map_or(Some(value.clone()), |filter| when(*filter, value.clone()).end().ok())
}

/// Some row of a group meets an inequality if its least or its greatest value does. Returns those
/// calls, and the condition on them.
fn by_extremes(test: &Expr, join: &Join) -> Option<(Vec<Expr>, Option<Expr>)> {
    use Operator::{Gt, GtEq, Lt, LtEq, NotEq};
    let Expr::BinaryExpr(BinaryExpr { left, op: op @ (NotEq | Lt | LtEq | Gt | GtEq), right }) =
        test
    else {
        return None;
    };
    let field =
        |side: &Expr| join.right.schema().qualified_field_from_column(side.try_as_col()?).ok();
    let (own, op, outer) =
        if field(left).is_some() { (left, *op, right) } else { (right, op.swap()?, left) };
    let of = field(own)?.1.data_type();
    let is_ordered = of.is_integer()
        || matches!(of, DataType::Utf8 | DataType::Date32 | DataType::Timestamp(..));
    (is_ordered
        && !outer.is_volatile()
        && outer.column_refs().iter().all(|column| join.left.schema().has_column(column)))
    .then_some(())?;
    let names = ["__least", "__greatest"];
    let [least, greatest] = names.map(|name| {
        binary_expr(Expr::Column(Column::new_unqualified(name)), op, Expr::clone(outer))
    });
    Some((
        vec![min(Expr::clone(own)).alias(names[0]), max(Expr::clone(own)).alias(names[1])],
        Some(least.or(greatest)),
    ))
}

/// Whether a second run of a node may give other rows.
fn is_unrepeatable(node: &LogicalPlan) -> bool {
    matches!(
        node,
        LogicalPlan::Limit(_)
            | LogicalPlan::Sort(_)
            | LogicalPlan::Window(_)
            | LogicalPlan::Aggregate(_)
            | LogicalPlan::RecursiveQuery(_)
    ) || node.expressions().iter().any(Expr::is_volatile)
}

impl CardinalityEstimator<'_> {
    /// Gives each join its smaller input on the left, which is the one that it holds in memory.
    pub fn choose_build_sides(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        let swapped = plan.map_all_up(|node| {
            let LogicalPlan::Join(join) = &node else { return Ok(Transformed::no(node)) };
            let sizes = self
                .estimate(&join.left)
                .filter(|left| left.rows >= MIN_ROWS)
                .and_then(|left| Some((left, self.estimate(&join.right)?)));
            if join.null_aware
                || join.join_type == JoinType::LeftMark
                || sizes.is_none_or(|(left, right)| left.rows <= right.rows)
            {
                return Ok(Transformed::no(node));
            }
            let Join { left, right, on, filter, join_type, null_equality, schema, .. } =
                join.clone();
            let on = on.into_iter().map(|(a, b)| (b, a)).collect();
            let swapped = Join::try_new(
                right,
                left,
                on,
                filter,
                join_type.swap(),
                JoinConstraint::On,
                null_equality,
                false,
            )?;
            with_schema(LogicalPlan::Join(swapped), &schema).map(Transformed::yes)
        });
        Ok(swapped?.data)
    }

    /// Groups the subquery of a semi, anti or mark join whose keys repeat on both sides, since the
    /// join visits every pair.
    pub fn reduce_subqueries(&self, plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        plan.map_all_up(|node| match &node {
            LogicalPlan::Join(join) => {
                Ok(self.reduced(join).map_or(Transformed::no(node), Transformed::yes))
            }
            _ => Ok(Transformed::no(node)),
        })
    }

    fn reduced(&self, join: &Join) -> Option<LogicalPlan> {
        matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark)
            .then_some(())?;
        let repeats = |side: &LogicalPlan, keys: Vec<&Expr>| {
            self.estimate(side)
                .filter(|rows| rows.repetitions(&keys, side.schema()) > MAX_REPETITIONS)
        };
        repeats(&join.left, join.on.iter().map(|key| &key.0).collect())?;
        repeats(&join.right, join.on.iter().map(|key| &key.1).collect())?;
        let schema = join.right.schema();
        let is_key =
            |column: &Column| join.on.iter().any(|(_, key)| key.column_refs().contains(column));
        let keys = Vec::from_iter(schema.columns().into_iter().filter(is_key).map(Expr::Column));
        let (calls, filter) = join
            .filter
            .as_ref()
            .map_or(Some((Vec::new(), None)), |test| by_extremes(test, join))?;
        // Grouping takes -0 for 0, and an expression over the key might not.
        let is_exact = schema
            .fields()
            .iter()
            .all(|field| !field.data_type().is_floating() && !field.data_type().is_nested());
        let right = Aggregate::try_new(join.right.clone(), keys, calls)
            .ok()
            .filter(|_| is_exact && !join.on.is_empty())?;
        Some(LogicalPlan::Join(Join {
            right: Arc::new(LogicalPlan::Aggregate(right)),
            filter,
            ..join.clone()
        }))
    }

    /// Computes each large `count(DISTINCT)` by a grouping of its own, which can spill, and joins
    /// the results.
    pub fn split_distinct_counts(&self, plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        split_counts(plan, &|Aggregate { input, group_expr, .. }, value| {
            self.estimate(input).is_some_and(|rows| {
                rows.groups(group_expr.iter().chain([value]), input.schema()) > MAX_DISTINCT_VALUES
            })
        })
    }
}

/// The same for each one, once the query has run out of memory. Few values may be large.
pub fn split_all_distinct_counts(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    split_counts(plan, &|_, _| true)?.transform_data(super::distinct_sets::stage_all)
}

fn split_counts(
    plan: LogicalPlan,
    is_large: &dyn Fn(&Aggregate, &Expr) -> bool,
) -> Result<Transformed<LogicalPlan>> {
    plan.map_all_up(|node| {
        let LogicalPlan::Aggregate(aggregate) = &node else { return Ok(Transformed::no(node)) };
        let Aggregate { input, group_expr, aggr_expr, .. } = aggregate;
        let large_value = |call| counted(call).filter(|value| is_large(aggregate, value));
        let values = Vec::from_iter(aggr_expr.iter().map(large_value));
        let is_plain = |key: &Expr| !key.is_volatile() && !matches!(key, Expr::GroupingSet(_));
        let mut keys = aggregate.schema.fields().iter().take(group_expr.len());
        let is_joinable =
            keys.all(|key| !key.data_type().is_nested() && !key.data_type().is_floating());
        if values.iter().all(Option::is_none)
            || !group_expr.iter().all(is_plain)
            || !is_joinable
            || input.has(is_unrepeatable)
        {
            return Ok(Transformed::no(node));
        }
        split(aggregate, values).map(Transformed::yes)
    })
}

/// `values` has, for each call that moves, what it counts.
fn split(
    Aggregate { input, group_expr, aggr_expr, schema, .. }: &Aggregate,
    values: Vec<Option<Expr>>,
) -> Result<LogicalPlan> {
    let grouped = |input, keys, calls| {
        Aggregate::try_new(input, keys, calls).map(|node| Arc::new(LogicalPlan::Aggregate(node)))
    };
    let column = |name: &String| Expr::Column(Column::new_unqualified(name));
    let mut outputs = Vec::from_iter(schema.columns().into_iter().map(Expr::Column));
    let others = aggr_expr
        .iter()
        .zip(&values)
        .filter(|(_, value)| value.is_none())
        .map(|(call, _)| call.clone());
    // An aggregate needs a key or a call.
    let others = others.chain([count(datafusion::logical_expr::lit(1)).alias("__rows")]);
    let mut joined = grouped(input.clone(), group_expr.clone(), others.collect())?;
    for (value, at) in values.into_iter().zip(group_expr.len()..) {
        let Some(value) = value else { continue };
        let names =
            Vec::from_iter((0..=group_expr.len()).map(|key| format!("__distinct{at}_{key}")));
        let named = group_expr
            .iter()
            .cloned()
            .chain([value])
            .zip(&names)
            .map(|(key, name)| key.unalias().alias(name));
        let rows =
            Arc::new(LogicalPlan::Projection(Projection::try_new(named.collect(), input.clone())?));
        let mut keys = Vec::from_iter(names.iter().map(column));
        let distinct = grouped(rows, keys.clone(), Vec::new())?;
        let result = format!("__count{at}");
        let call = keys.pop().map(|value| count(value).alias(&result));
        let counts = grouped(distinct, keys.clone(), call.into_iter().collect())?;
        let on = outputs.iter().cloned().zip(keys).collect();
        let join = Join::try_new(
            joined,
            counts,
            on,
            None,
            JoinType::Inner,
            JoinConstraint::On,
            NullEquality::NullEqualsNull,
            false,
        )?;
        joined = Arc::new(LogicalPlan::Join(join));
        let (qualifier, field) = schema.qualified_field(at);
        outputs[at] = column(&result).alias_qualified(qualifier.cloned(), field.name());
    }
    Projection::try_new(outputs, joined).map(LogicalPlan::Projection)
}
