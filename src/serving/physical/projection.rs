//! Projections that split a batch whose computed values are large, instead of computing them all at
//! once.

use super::Plan;
use super::adapter::{AdapterExec, FlatMap, OutputBatches};
use super::sequence_order;
use arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::projection::ProjectionExec;
use eddyline_expr::compiled::into_column;
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::memory::{self, BatchSplitter};
use eddyline_expr::walk::WalkTree;
use parking_lot::Mutex;
use std::sync::Arc;

/// Evaluates expressions over one partition's batches. Clones share the estimate of the output
/// size.
#[derive(Clone)]
pub(super) struct SplittingEvaluator {
    exprs: Arc<[Arc<dyn PhysicalExpr>]>,
    /// Number of expressions that must yield arrays. The others may yield scalars.
    columns: usize,
    /// See [`memory::repeated_constant_bytes`].
    constant_bytes: usize,
    /// The most rows of a part.
    max_rows: usize,
    splitter: Arc<Mutex<BatchSplitter>>,
}

impl SplittingEvaluator {
    pub fn new(exprs: Arc<[Arc<dyn PhysicalExpr>]>, columns: usize) -> Self {
        let has_side_effects = exprs.iter().any(|expr| memory::has_side_effects(expr.as_ref()));
        let splitter = if has_side_effects {
            BatchSplitter::without_retry()
        } else {
            BatchSplitter::default()
        };
        let constant_bytes = exprs
            .iter()
            .map(|expr| memory::repeated_constant_bytes(expr.as_ref()))
            .max()
            .unwrap_or(0);
        SplittingEvaluator {
            exprs,
            columns,
            constant_bytes,
            max_rows: usize::MAX,
            splitter: Arc::new(Mutex::new(splitter)),
        }
    }

    /// Takes the first rows off a batch, and returns their number and their values. `None`: the
    /// batch is empty.
    pub fn next_part(
        &self,
        batch: &mut RecordBatch,
    ) -> eddyline_types::Result<Option<(usize, Vec<ColumnarValue>)>> {
        let available = batch.num_rows();
        if available == 0 {
            return Ok(None);
        }
        let evaluated = self.splitter.lock().next(available.min(self.max_rows), |rows| {
            memory::reserve(self.constant_bytes.saturating_mul(rows))?;
            let part = if rows == available { batch.clone() } else { batch.slice(0, rows) };
            let evaluate = |(at, expr): (usize, &Arc<dyn PhysicalExpr>)| {
                let value = expr.evaluate(&part).map_err(from_datafusion)?;
                if at < self.columns {
                    into_column(value, rows).map(ColumnarValue::Array)
                } else {
                    Ok(value)
                }
            };
            self.exprs.iter().enumerate().map(evaluate).collect()
        });
        // After an error nothing is left.
        let rows = evaluated.as_ref().map_or(available, |(rows, _)| *rows);
        *batch = batch.slice(rows, available - rows);
        evaluated.map(Some)
    }
}

/// A batch of `rows` rows, also without columns.
pub(super) fn batch_of(
    schema: &arrow::datatypes::SchemaRef,
    columns: Vec<arrow::array::ArrayRef>,
    rows: usize,
) -> eddyline_types::Result<RecordBatch> {
    Ok(RecordBatch::try_new_with_options(
        schema.clone(),
        columns,
        &RecordBatchOptions::new().with_row_count(Some(rows)),
    )?)
}

/// Replaces the projections that compute something.
pub(super) fn split_all(plan: Plan) -> Result<Plan> {
    let has_reader = sequence_order::has_reader(&plan);
    let replaced = plan.map_up(|node| {
        if has_reader && sequence_order::draws_by_batch(&node) {
            return sequence_order::row_by_row(node).map(Transformed::yes);
        }
        let computes = |projection: &&ProjectionExec| {
            projection.expr().iter().any(|output| output.expr.downcast_ref::<Column>().is_none())
        };
        let Some(projection) = node.downcast_ref::<ProjectionExec>().filter(computes) else {
            return Ok(Transformed::no(node));
        };
        let exprs: Arc<[_]> = projection.expr().iter().map(|output| output.expr.clone()).collect();
        let schema = node.schema();
        // A row must read the numbers that it has drawn before the next one draws any.
        let is_row_by_row =
            has_reader && exprs.iter().any(|expr| memory::has_side_effects(expr.as_ref()));
        let flat_map: FlatMap = Arc::new(move || {
            let mut evaluator = SplittingEvaluator::new(exprs.clone(), exprs.len());
            if is_row_by_row {
                evaluator.max_rows = 1;
            }
            let schema = schema.clone();
            Box::new(move |mut batch| -> OutputBatches {
                let evaluator = evaluator.clone();
                let schema = schema.clone();
                Box::new(move || {
                    let Some((rows, values)) = evaluator.next_part(&mut batch)? else {
                        return Ok(None);
                    };
                    let columns = values
                        .into_iter()
                        .map(|value| into_column(value, rows))
                        .collect::<eddyline_types::Result<_>>()?;
                    batch_of(&schema, columns, rows).map(Some)
                })
            })
        });
        Ok(Transformed::yes(AdapterExec::standing_in(
            node.clone(),
            projection.input().clone(),
            flat_map,
        )))
    });
    Ok(replaced?.data)
}
