//! Rewrites uses of `now()` into the one that a dynamic filter maintains: a row's value compared
//! with a function of the clock.

use super::filter::has_now;
use super::monotone::{rises_with_now, rising_core};
use arrow::array::AsArray;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Expr, ExprSchemable, Filter, LogicalPlan, Operator, Projection, Union,
    Volatility, binary_expr, ident, lit,
};
use eddyline_expr::intervals;
use eddyline_expr::operators::Arithmetic;
use eddyline_expr::walk::WalkTree;
use eddyline_sql::bind::column_values::evaluate_once;
use std::sync::Arc;

const DAY_MICROS: i64 = 86_400_000_000;
/// The column that says which branch of the union a row comes from.
const BRANCH: &str = "_filter_branch";

/// The least integer at which a test holds that turns from false to true once.
fn threshold(holds: impl Fn(i64) -> Option<bool>) -> Option<i64> {
    // Widening from zero avoids values for which the expression overflows.
    let (mut low, mut high) = (-1i64, 1i64);
    while holds(low)? {
        low = low.checked_mul(2)?;
    }
    while !holds(high)? {
        high = high.checked_mul(2)?;
    }
    while low + 1 < high {
        let middle = low.midpoint(high);
        *(if holds(middle)? { &mut high } else { &mut low }) = middle;
    }
    Some(high)
}

/// What is left of an expression without the functions that rise with an age. An age has no months,
/// and less than 24 hours beside its days.
fn age_in<'e>(expr: &'e Expr, schema: &DFSchema) -> &'e Expr {
    match rising_core(expr, schema) {
        whole @ Expr::ScalarFunction(call)
            if matches!(call.name(), "date_part" | "eddy_extract") =>
        {
            let field = call.args[0]
                .as_literal()
                .and_then(|field| field.try_as_str()?)
                .unwrap_or_default()
                .to_lowercase();
            if matches!(field.as_str(), "epoch" | "day" | "days") { &call.args[1] } else { whole }
        }
        other => intervals::spanned(other).unwrap_or(other),
    }
}

/// Solves `f(now() - time) op constant` for `time`, where `f` rises. The age is a whole number of
/// days, microseconds or other units, so a search finds the exact one at which the comparison
/// changes.
pub(super) fn solved_for_time(condition: &Expr, schema: &DFSchema) -> Option<Expr> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = condition else { return None };
    let (function, op, constant) =
        if has_now(left) { (&**left, *op, &**right) } else { (&**right, op.swap()?, &**left) };
    let age @ Expr::ScalarFunction(call) = age_in(function, schema) else { return None };
    let (Some(Arithmetic::Subtract), [later, earlier], Some(_)) =
        (Arithmetic::of(&call.func), &call.args[..], constant.as_literal())
    else {
        return None;
    };
    let is_past = has_now(later);
    let (clock, time) = if is_past { (later, earlier) } else { (earlier, later) };
    let ty = age.get_type(schema).ok().filter(|_| rises_with_now(clock) && !has_now(time))?;
    let value = |units: i64| match &ty {
        DataType::Interval(_) => Some(lit(ScalarValue::new_interval_mdn(
            0,
            (units / DAY_MICROS) as i32,
            units % DAY_MICROS * 1000,
        ))),
        whole => {
            ScalarValue::from(units).cast_to(whole).ok().filter(|_| whole.is_integer()).map(lit)
        }
    };
    // The condition that `f(age) rising constant` holds, or that it does not.
    let bound = |rising: Operator, is_reached: bool| {
        let least = threshold(|units| {
            let given = value(units)?;
            let at = function.clone().map_up(|part| {
                Ok(if part == *age {
                    Transformed::yes(given.clone())
                } else {
                    Transformed::no(part)
                })
            });
            Some(
                evaluate_once(
                    &binary_expr(at.ok()?.data, rising, constant.clone()),
                    Volatility::Immutable,
                )?
                .as_boolean()
                .true_count()
                    > 0,
            )
        })?;
        let op = if is_reached { Operator::GtEq } else { Operator::Lt };
        let (op, shift) =
            if is_past { (op.swap()?, Arithmetic::Subtract) } else { (op, Arithmetic::Add) };
        Some(binary_expr(time.clone(), op, shift.call(clock.clone(), value(least)?)))
    };
    match op {
        Operator::Gt | Operator::GtEq => bound(op, true),
        Operator::Lt | Operator::LtEq => bound(op.negate()?, false),
        Operator::Eq => Some(bound(Operator::GtEq, true)?.and(bound(Operator::Gt, false)?)),
        _ => None,
    }
}

/// An aggregate whose FILTER clauses have `now()`, over a union: the whole input, and for each such
/// clause the rows that pass it.
pub(crate) fn without_timed_filters(aggregate: &Aggregate) -> Result<Option<Aggregate>> {
    let mut conditions = vec![lit(true)];
    let mut calls = Vec::from_iter(aggregate.aggr_expr.iter().cloned().map(Expr::unalias));
    for call in &mut calls {
        let Expr::AggregateFunction(call) = call else { continue };
        let timed = call
            .params
            .filter
            .take_if(|filter| has_now(filter))
            .map_or(lit(true), |filter| *filter);
        let branch =
            conditions.iter().position(|known| *known == timed).unwrap_or(conditions.len());
        conditions.extend((branch == conditions.len()).then_some(timed));
        let is_own = ident(BRANCH).eq(lit(branch as i32));
        call.params.filter = Some(Box::new(
            call.params.filter.take().into_iter().fold(is_own, |is_own, plain| is_own.and(*plain)),
        ));
    }
    if conditions.len() == 1 {
        return Ok(None);
    }
    let branch = |(condition, number): (Expr, i32)| {
        let columns = aggregate
            .input
            .schema()
            .columns()
            .into_iter()
            .map(Expr::Column)
            .chain([lit(number).alias(BRANCH)]);
        let rows = LogicalPlan::Filter(Filter::try_new(condition, aggregate.input.clone())?);
        Ok(Arc::new(LogicalPlan::Projection(Projection::try_new(
            columns.collect(),
            Arc::new(rows),
        )?)))
    };
    let inputs = conditions.into_iter().zip(0..).map(branch).collect::<Result<Vec<_>>>()?;
    let union = LogicalPlan::Union(Union { schema: inputs[0].schema().clone(), inputs });
    Aggregate::try_new_with_schema(
        Arc::new(union),
        aggregate.group_expr.clone(),
        calls,
        aggregate.schema.clone(),
    )
    .map(Some)
}
