//! Compares a date with a constant date instead of a timestamp, as in `day < date '2024-01-01' +
//! interval '1 month'`.
//!
//! No row is converted then, and keys and zone maps can use the bound.

use crate::casts::as_cast;
use crate::walk::WalkTree;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, binary_expr, lit,
};

const MICROSECONDS_PER_DAY: i64 = 86_400_000_000;

pub(super) fn without_casts(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Filter(mut filter) = plan else { return Ok(Transformed::no(plan)) };
    let schema = filter.input.schema();
    let rewritten = filter.predicate.map_up(|test| {
        Ok(on_dates(&test, schema).map_or(Transformed::no(test), Transformed::yes))
    })?;
    filter.predicate = rewritten.data;
    Ok(Transformed::new_transformed(LogicalPlan::Filter(filter), rewritten.transformed))
}

fn on_dates(test: &Expr, schema: &DFSchema) -> Option<Expr> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = test else { return None };
    let ScalarValue::TimestampMicrosecond(Some(moment), None) = right.as_literal()? else {
        return None;
    };
    let (date, _) = as_cast(left)
        .filter(|(date, _)| date.get_type(schema).is_ok_and(|of| of == DataType::Date32))?;
    // The infinities are not at midnight.
    let is_exact = moment % MICROSECONDS_PER_DAY == 0
        && matches!(
            op,
            Operator::Eq | Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq
        );
    is_exact.then(|| {
        binary_expr(
            date.clone(),
            *op,
            lit(ScalarValue::Date32(Some((moment / MICROSECONDS_PER_DAY) as i32))),
        )
    })
}
