//! Cost-based planning, for queries and views alike. It runs on optimized logical plans, and leaves alone what it has no statistics for.
//!
//! `statistics` describes a relation, `estimate` derives the rows of a plan, `join_order` reorders joins, and `batch` has the rewrites
//! that only suit a query.

mod batch;
mod estimate;
mod join_order;
mod statistics;

pub use estimate::{CardinalityEstimator, RowEstimate};
pub use statistics::RelationStatistics;

use datafusion::common::{DFSchemaRef, Result};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};
use std::sync::Arc;

/// A plan that handles fewer rows stays as it was written.
pub const MIN_ROWS: f64 = 5000.0;

/// Restores the columns of the plan that this one replaces.
fn with_schema(plan: LogicalPlan, schema: &DFSchemaRef) -> Result<LogicalPlan> {
    let columns = schema.columns().into_iter().map(Expr::Column).collect();
    Projection::try_new_with_schema(columns, Arc::new(plan), schema.clone()).map(LogicalPlan::Projection)
}
