//! LIMIT for each outer row: the first rows of each key.

use super::{Decorrelator, filtered, only};
use arrow::datatypes::DataType;
use datafusion::common::{Column, Result as DfResult, ScalarValue};
use datafusion::logical_expr::expr::Sort as SortExpr;
use datafusion::logical_expr::{Expr, Limit, LogicalPlan, Projection, Window, lit, when};
use eddyline_expr::casts;
use std::sync::Arc;

/// A LIMIT over a projection as a projection over a LIMIT: the order that decides is below.
pub fn below_projection(limit: &Limit) -> DfResult<Option<LogicalPlan>> {
    let LogicalPlan::Projection(p) = limit.input.as_ref() else { return Ok(None) };
    let limit = LogicalPlan::Limit(Limit { input: p.input.clone(), ..limit.clone() });
    Ok(Some(LogicalPlan::Projection(Projection::try_new_with_schema(
        p.expr.clone(),
        Arc::new(limit),
        p.schema.clone(),
    )?)))
}

/// OFFSET plus LIMIT. The sum saturates, since a client may write the largest `bigint` for "no
/// limit".
pub(crate) fn last_rank(skip: Expr, fetch: Expr) -> DfResult<Expr> {
    match (skip.as_literal(), fetch.as_literal()) {
        (Some(ScalarValue::Int64(Some(skip))), Some(ScalarValue::Int64(Some(fetch)))) => {
            Ok(lit(skip.saturating_add(*fetch)))
        }
        _ => when(fetch.clone().gt(lit(i64::MAX) - skip.clone()), lit(i64::MAX))
            .otherwise(skip + fetch),
    }
}

/// The rows of each key that a LIMIT lets pass.
pub(super) fn ranked(
    unnest: &mut Decorrelator,
    plan: LogicalPlan,
    keys: Vec<Expr>,
    order: Vec<SortExpr>,
    limit: &Limit,
) -> DfResult<LogicalPlan> {
    let is_null = |e: &Expr| matches!(e, Expr::Literal(v, _) if v.is_null());
    let skip = limit.skip.as_deref().filter(|e| !is_null(e) && **e != lit(0i64));
    let fetch = limit.fetch.as_deref().filter(|e| !is_null(e));
    let shown = plan.schema().columns();
    let name = unnest.name();
    let rank = crate::ranks::rank("row_number", keys, order)?.alias(&name);
    let plan = LogicalPlan::Window(Window::try_new(vec![rank], Arc::new(plan))?);
    let column = Column::new_unqualified(name);
    let of = plan.schema().qualified_field_from_column(&column)?.1.data_type().clone();
    let rank = casts::cast(Expr::Column(column), &of, &DataType::Int64)?;
    let skipped = skip.cloned().unwrap_or_else(|| Expr::Literal(ScalarValue::Int64(Some(0)), None));
    let mut conditions = vec![rank.clone().gt(skipped.clone())];
    if let Some(fetch) = fetch {
        conditions.push(rank.lt_eq(last_rank(skipped, fetch.clone())?));
    }
    only(filtered(plan, conditions)?, &shown)
}
