//! Cost-based planning, for queries and views alike. It runs on optimized logical plans, and leaves
//! alone what it has no statistics for.
//!
//! `statistics` describes a relation, `estimate` derives the rows of a plan, `join_order` reorders
//! joins, and `batch` and `distinct_sets` have the rewrites that only suit a query.

mod batch;
mod distinct_sets;
mod estimate;
mod join_order;
mod statistics;

pub use batch::split_all_distinct_counts;
pub use estimate::{CardinalityEstimator, RowEstimate};
pub use statistics::RelationStatistics;

use datafusion::common::{DFSchemaRef, Result};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};
use std::sync::Arc;

/// A plan that handles fewer rows stays as it was written.
pub const MIN_ROWS: f64 = 5000.0;

/// Whether an input of a view's join is so large that it is better read from its table than copied,
/// if the join has that table's key.
pub fn is_dominant(rows: f64, other_rows: f64) -> bool {
    const DOMINANT_ROWS: f64 = 100_000.0;
    const DOMINANT_RATIO: f64 = 3.0;
    rows >= DOMINANT_ROWS.max(other_rows * DOMINANT_RATIO)
}

/// Restores the columns of the plan that this one replaces.
fn with_schema(plan: LogicalPlan, schema: &DFSchemaRef) -> Result<LogicalPlan> {
    let columns = schema.columns().into_iter().map(Expr::Column).collect();
    Projection::try_new_with_schema(columns, Arc::new(plan), schema.clone())
        .map(LogicalPlan::Projection)
}
