//! Builds calls of ranking window functions for plan rewrites.

use datafusion::common::Result;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::expr::{Sort, WindowFunction};
use datafusion::logical_expr::{Expr, ExprFunctionExt, WindowFunctionDefinition};
use eddyline_expr::registry;

/// `function() OVER (PARTITION BY partition ORDER BY order)`.
pub(crate) fn rank(function: &str, partition: Vec<Expr>, order: Vec<Sort>) -> Result<Expr> {
    let found = registry::window(function)
        .ok_or_else(|| DataFusionError::Internal(format!("{function} is not registered")))?;
    let call =
        Expr::from(WindowFunction::new(WindowFunctionDefinition::WindowUDF(found), Vec::new()))
            .partition_by(partition);
    // The builder treats even an empty list as an ORDER BY.
    if order.is_empty() { call.build() } else { call.order_by(order).build() }
}
