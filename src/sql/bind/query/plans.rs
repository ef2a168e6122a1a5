//! Constructors of plan nodes. Unlike DataFusion's builder they resolve no names and add no casts.

use crate::bind::output;
use crate::ranks::rank;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{
    Column, DFSchema, JoinConstraint, JoinType, NullEquality, ScalarValue, UnnestOptions,
};
use datafusion::logical_expr::{
    Aggregate, EmptyRelation, Expr, Expr as Logical, Filter, Join, LogicalPlan, Projection, Sort,
    SortExpr, Subquery, Union, Unnest, Window, ident, lit,
};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::sealing::sealed;
use eddyline_expr::sequence_calls::{self, WRITERS};
use eddyline_expr::walk::WalkTree;
use eddyline_types::Result;
use std::sync::Arc;

pub fn one_row() -> LogicalPlan {
    LogicalPlan::EmptyRelation(EmptyRelation {
        produce_one_row: true,
        schema: Arc::new(DFSchema::empty()),
    })
}

pub(crate) fn is_ungrouped_aggregate(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Projection(projection) => is_ungrouped_aggregate(&projection.input),
        LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.is_empty(),
        _ => false,
    }
}

pub(crate) fn has_at_most_one_row(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::EmptyRelation(_) => true,
        LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.is_empty(),
        LogicalPlan::Limit(limit) if limit.fetch.as_deref() == Some(&lit(1i64)) => true,
        LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::Sort(_) => {
            has_at_most_one_row(plan.inputs()[0])
        }
        _ => false,
    }
}

pub fn columns(plan: &LogicalPlan) -> Vec<Expr> {
    plan.schema().columns().into_iter().map(Expr::Column).collect()
}

/// What EXPLAIN calls the column of a sort or group key.
pub(crate) fn label(key: &Expr) -> &str {
    key.try_as_col().map_or("key", |column| output::shown(&column.name))
}

pub(crate) fn project(plan: LogicalPlan, exprs: Vec<Expr>) -> Result<LogicalPlan> {
    if exprs.len() == plan.schema().fields().len() && exprs == columns(&plan) {
        return Ok(plan);
    }
    // Without an alias, an expression gives the column its name.
    let seal = |expr| if matches!(expr, Expr::Alias(_)) { sealed(expr) } else { Ok(expr) };
    let exprs = exprs.into_iter().map(seal).collect::<Result<_, _>>().map_err(from_datafusion)?;
    Projection::try_new(exprs, Arc::new(plan)).map(LogicalPlan::Projection).map_err(from_datafusion)
}

/// Appends columns.
pub(crate) fn extend(plan: LogicalPlan, exprs: Vec<Expr>) -> Result<LogicalPlan> {
    let all = [columns(&plan), exprs].concat();
    project(plan, all)
}

pub(crate) fn filter(plan: LogicalPlan, predicate: Option<Expr>) -> Result<LogicalPlan> {
    let Some(predicate) = predicate else { return Ok(plan) };
    let predicate = sealed(predicate).map_err(from_datafusion)?;
    Filter::try_new(predicate, Arc::new(plan)).map(LogicalPlan::Filter).map_err(from_datafusion)
}

pub(crate) fn sort(plan: LogicalPlan, keys: Vec<SortExpr>) -> LogicalPlan {
    if keys.is_empty() {
        plan
    } else {
        LogicalPlan::Sort(Sort { expr: keys, input: Arc::new(plan), fetch: None })
    }
}

pub(crate) fn aggregate(
    plan: LogicalPlan,
    keys: Vec<Expr>,
    calls: Vec<Expr>,
) -> Result<LogicalPlan> {
    Aggregate::try_new(Arc::new(plan), keys, calls)
        .map(LogicalPlan::Aggregate)
        .map_err(from_datafusion)
}

pub(crate) fn window(plan: LogicalPlan, calls: Vec<Expr>) -> Result<LogicalPlan> {
    // A window computes its arguments for many rows at once, so numbers are drawn below it.
    let mut drawn = Vec::new();
    let mut lift = |mut part: Expr| {
        let Expr::WindowFunction(call) = &mut part else { return Ok(Transformed::no(part)) };
        for argument in
            call.params.args.iter_mut().filter(|arg| sequence_calls::calls(arg, WRITERS))
        {
            let name = output::unique("drawn", plan.schema().fields().len() + drawn.len());
            drawn.push(std::mem::replace(argument, ident(&name)).alias(name));
        }
        Ok(Transformed::yes(part))
    };
    let lifted = calls.into_iter().map(|call| call.map_up(&mut lift).map(|call| call.data));
    let calls = lifted.collect::<Result<_, _>>().map_err(from_datafusion)?;
    let input = extend(plan, drawn)?;
    Window::try_new(calls, Arc::new(input)).map(LogicalPlan::Window).map_err(from_datafusion)
}

/// Appends `function() OVER (PARTITION BY partition ORDER BY order)`.
pub(crate) fn ranked(
    plan: LogicalPlan,
    function: &str,
    partition: Vec<Expr>,
    order: Vec<SortExpr>,
    column: &Column,
) -> Result<LogicalPlan> {
    window(
        plan,
        vec![rank(function, partition, order).map_err(from_datafusion)?.alias(&column.name)],
    )
}

/// The first row of each partition. `number` is an unused column name.
pub fn first_rows(
    plan: LogicalPlan,
    partition: Vec<Expr>,
    mut order: Vec<SortExpr>,
    number: Column,
) -> Result<LogicalPlan> {
    let kept = columns(&plan);
    order.retain(|key| !partition.contains(&key.expr));
    let numbered = ranked(plan, "row_number", partition, order, &number)?;
    project(filter(numbered, Some(Expr::Column(number).eq(lit(1u64))))?, kept)
}

/// Joins on a condition and on pairs of keys, for which NULL equals NULL.
pub(crate) fn join(
    left: LogicalPlan,
    right: LogicalPlan,
    kind: JoinType,
    keys: Vec<(Expr, Expr)>,
    on: Option<Expr>,
) -> Result<LogicalPlan> {
    let nulls = if keys.is_empty() {
        NullEquality::NullEqualsNothing
    } else {
        NullEquality::NullEqualsNull
    };
    let join = Join::try_new(
        Arc::new(left),
        Arc::new(right),
        keys,
        on,
        kind,
        JoinConstraint::On,
        nulls,
        false,
    );
    join.map(LogicalPlan::Join).map_err(from_datafusion)
}

/// UNION ALL of plans with the same columns.
pub(crate) fn union(mut inputs: Vec<LogicalPlan>) -> Result<LogicalPlan> {
    if inputs.len() == 1 {
        return Ok(inputs.remove(0));
    }
    let flat = inputs.into_iter().flat_map(|input| {
        if let LogicalPlan::Union(union) = input { union.inputs } else { vec![Arc::new(input)] }
    });
    Union::try_new_with_loose_types(flat.collect()).map(LogicalPlan::Union).map_err(from_datafusion)
}

/// Replaces array columns by their elements, in lockstep.
pub(crate) fn unnest(plan: LogicalPlan, arrays: Vec<Column>) -> Result<LogicalPlan> {
    let options = UnnestOptions::new().with_preserve_nulls(false);
    Unnest::try_new(Arc::new(plan), arrays, options)
        .map(LogicalPlan::Unnest)
        .map_err(from_datafusion)
}

pub(crate) fn subquery_of(expr: &Expr) -> Option<&Subquery> {
    match expr {
        Expr::ScalarSubquery(subquery) => Some(subquery),
        Expr::Exists(exists) => Some(&exists.subquery),
        Expr::InSubquery(test) => Some(&test.subquery),
        Expr::SetComparison(test) => Some(&test.subquery),
        _ => None,
    }
}

pub(crate) fn has_subquery(expr: &Expr) -> bool {
    expr.has(|part| subquery_of(part).is_some())
}

/// Visits every part of an expression, and the outer references of its subqueries.
pub(crate) fn visit(expr: &Expr, visitor: &mut dyn FnMut(&Expr)) {
    expr.has(|part| {
        visitor(part);
        subquery_of(part)
            .into_iter()
            .flat_map(|subquery| &subquery.outer_ref_columns)
            .for_each(&mut *visitor);
        false
    });
}

/// [`visit`] for all expressions of a plan.
pub(crate) fn visit_plan(plan: &LogicalPlan, visitor: &mut dyn FnMut(&Expr)) {
    plan.has(|node| {
        let visited = node.apply_expressions(|expr| {
            visit(expr, visitor);
            Ok(TreeNodeRecursion::Continue)
        });
        visited.is_err()
    });
}

/// Replaces parts of an expression, children first.
pub(crate) fn replace(expr: Expr, replacement: &dyn Fn(&Expr) -> Option<Expr>) -> Result<Expr> {
    let replaced =
        expr.map_up(|part| Ok(replacement(&part).map_or(Transformed::no(part), Transformed::yes)));
    Ok(replaced.map_err(from_datafusion)?.data)
}

/// Whether an expression is `now()`.
pub fn is_now(expr: &Logical) -> bool {
    matches!(expr, Logical::ScalarFunction(call) if call.func.name() == "now")
}

/// A literal as the integer that it adds to a time: not months, whose length varies.
pub fn fixed_length(value: &ScalarValue) -> Option<i64> {
    match value {
        ScalarValue::IntervalMonthDayNano(Some(span)) if span.months == 0 => {
            i64::from(span.days).checked_mul(86_400_000_000)?.checked_add(span.nanoseconds / 1000)
        }
        _ if value.data_type().is_integer() => {
            value.cast_to(&DataType::Int64).ok()?.try_into().ok()
        }
        _ => None,
    }
}

/// The position of the column that an expression is.
pub fn plain_column(expr: &Logical, schema: &DFSchema) -> Option<usize> {
    match expr {
        Logical::Column(c) => schema.index_of_column(c).ok(),
        Logical::Alias(a) => plain_column(&a.expr, schema),
        _ => None,
    }
}
