//! Makes joins cancellable: a single poll may compare billions of pairs.
//!
//! A join's output passes through an operator that yields periodically, and its condition checks
//! for cancellation. The conditions of joins and filters are also evaluated in parts where their
//! intermediate values are large.

use crate::cancel::CancelToken;
use crate::failure::{from_datafusion, into_datafusion};
use crate::physical::{HybridHashJoinExec, yielding};
use arrow::array::RecordBatch;
use arrow::datatypes::{FieldRef, Schema};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{JoinType, Result};
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::lit;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::joins::utils::JoinFilter;
use datafusion::physical_plan::joins::{
    CrossJoinExec, HashJoinExec, NestedLoopJoinExec, NestedLoopJoinExecBuilder, SortMergeJoinExec,
};
use eddyline_expr::compiled::into_column;
use eddyline_expr::memory;
use eddyline_expr::walk::WalkTree;
use std::fmt::{Display, Formatter};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// Adds yield points and cancellation checks to a plan.
pub fn interruptible(
    plan: Arc<dyn ExecutionPlan>,
    cancel: &CancelToken,
) -> Result<Arc<dyn ExecutionPlan>> {
    let watched = |filter: &JoinFilter| {
        let expr = CancellableExpr::new(filter.expression().clone(), cancel);
        JoinFilter::new(Arc::new(expr), filter.column_indices().to_vec(), filter.schema().clone())
    };
    let done = plan.map_up(|node| {
        if let Some(filter) = node.downcast_ref::<FilterExec>() {
            let predicate = Arc::new(CancellableExpr::new(filter.predicate().clone(), cancel));
            return Ok(Transformed::yes(Arc::new(
                FilterExecBuilder::from(filter).with_predicate(predicate).build()?,
            ) as Arc<dyn ExecutionPlan>));
        }
        let node = if let Some(join) = node.downcast_ref::<NestedLoopJoinExec>()
            && let Some(filter) = join.filter()
        {
            Arc::new(
                NestedLoopJoinExecBuilder::from(join).with_filter(Some(watched(filter))).build()?,
            ) as Arc<dyn ExecutionPlan>
        } else if let Some(join) = node.downcast_ref::<HashJoinExec>()
            && let Some(filter) = join.filter()
        {
            Arc::new(join.builder().with_filter(Some(watched(filter))).build()?)
        } else if let Some(HybridHashJoinExec { join, .. }) = node.downcast_ref() {
            // Semi, anti and mark joins emit no pairs, so only a condition lets them stop.
            let is_silent = join.join_type != JoinType::Inner && !join.join_type.is_outer();
            let always = is_silent
                .then(|| JoinFilter::new(lit(true), Vec::new(), Arc::new(Schema::empty())));
            HybridHashJoinExec::plan(
                join.builder()
                    .with_filter(join.filter().or(always.as_ref()).map(watched))
                    .build()?,
            )
        } else if node.is::<CrossJoinExec>()
            || node.is::<NestedLoopJoinExec>()
            || node.is::<HashJoinExec>()
            || node.is::<SortMergeJoinExec>()
        {
            node
        } else {
            return Ok(Transformed::no(node));
        };
        Ok(Transformed::yes(yielding(node)))
    });
    Ok(done?.data)
}

/// An expression that fails once the statement is cancelled.
#[derive(Debug)]
struct CancellableExpr {
    inner: Arc<dyn PhysicalExpr>,
    cancel: CancelToken,
    has_side_effects: bool,
}

impl CancellableExpr {
    fn new(inner: Arc<dyn PhysicalExpr>, cancel: &CancelToken) -> Self {
        CancellableExpr {
            has_side_effects: memory::has_side_effects(inner.as_ref()),
            inner,
            cancel: cancel.clone(),
        }
    }
}

impl PartialEq for CancellableExpr {
    fn eq(&self, other: &Self) -> bool {
        self.inner.eq(&other.inner)
    }
}

impl Eq for CancellableExpr {}

impl Hash for CancellableExpr {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.inner.hash(state);
    }
}

impl Display for CancellableExpr {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        self.inner.fmt(f)
    }
}

impl PhysicalExpr for CancellableExpr {
    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let evaluate = |part: &RecordBatch| {
            self.cancel.check()?;
            into_column(self.inner.evaluate(part).map_err(from_datafusion)?, part.num_rows())
        };
        memory::evaluate_in_parts(batch, self.has_side_effects, evaluate)
            .map(ColumnarValue::Array)
            .map_err(into_datafusion)
    }

    fn return_field(&self, schema: &Schema) -> Result<FieldRef> {
        self.inner.return_field(schema)
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        vec![&self.inner]
    }

    fn with_new_children(
        self: Arc<Self>,
        mut children: Vec<Arc<dyn PhysicalExpr>>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        let inner = children.pop().unwrap_or_else(|| self.inner.clone());
        Ok(Arc::new(CancellableExpr::new(inner, &self.cancel)))
    }

    fn fmt_sql(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        self.inner.fmt_sql(f)
    }
}
