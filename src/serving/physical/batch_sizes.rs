//! Smaller batches for the operators that meet wide rows.
//!
//! DataFusion's filters, exchanges, sorts, joins and aggregates build batches of a fixed number of
//! rows, whatever their width, and that number is set before the first row is read. So their inputs
//! are watched. When the rows are too wide, the query starts again with fewer rows per batch for
//! that operator and those above it. A query that has returned rows or has side effects cannot
//! start again: it goes on while its batches fit, and fails with 53200 otherwise.

use super::Plan;
use super::adapter::AdapterExec;
use crate::failure::into_datafusion;
use arrow::array::RecordBatch;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec};
use datafusion::physical_plan::limit::{GlobalLimitExec, LocalLimitExec};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::union::{InterleaveExec, UnionExec};
use datafusion::physical_plan::{
    ExecutionPlan, SendableRecordBatchStream, replace_children_if_necessary,
};
use eddyline_expr::memory;
use eddyline_expr::walk::WalkTree;
use eddyline_types::{Error, SqlState};
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Rows of a batch, unless they are wide.
const DEFAULT_ROWS: usize = 8192;
/// The same for an operator with side effects, which gets no second attempt.
const SIDE_EFFECT_ROWS: usize = 256;

/// The batch sizes of one query, over all its attempts. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct BatchSizes(Arc<Mutex<BatchSizeState>>);

#[derive(Default)]
struct BatchSizeState {
    /// Rows per batch, by the operator's position in the plan.
    rows: BTreeMap<usize, usize>,
    /// Counts from 0. The tasks of an earlier attempt may still be running.
    attempt: usize,
    wants_restart: bool,
    is_final: bool,
    has_side_effects: bool,
}

/// One operator of one attempt.
#[derive(Clone)]
struct BatchSizeMonitor {
    sizes: BatchSizes,
    attempt: usize,
    position: usize,
    rows: usize,
    holds: InputBuffering,
}

/// How much input an operator buffers without a memory reservation.
#[derive(Clone, Copy)]
enum InputBuffering {
    /// One batch of them.
    Batch,
    /// One batch, in which a single row may be repeated.
    Copies,
}

impl BatchSizes {
    /// Decides, before the first row or error is returned, whether the query starts again. If it
    /// does not, it never will.
    pub fn should_restart(&self) -> bool {
        let mut learnt = self.0.lock();
        let restarts = std::mem::take(&mut learnt.wants_restart);
        learnt.attempt += usize::from(restarts);
        learnt.is_final = !restarts;
        restarts
    }

    /// The query starts again with another plan, whose operators have other positions.
    pub fn reset(&self) {
        let mut learnt = self.0.lock();
        *learnt = BatchSizeState { attempt: learnt.attempt + 1, ..BatchSizeState::default() };
    }

    /// Whether an attempt has run operators that must not run again.
    pub fn has_side_effects(&self) -> bool {
        self.0.lock().has_side_effects
    }

    /// Gives the operators of a new attempt their batch sizes, and watches their inputs.
    pub(super) fn apply(&self, plan: Plan) -> Result<Plan> {
        let mut position = 0;
        // For each finished subplan, the smallest batch size in it.
        let mut below: Vec<usize> = Vec::new();
        let watched = plan.map_up(|node| {
            position += 1;
            let inherited =
                below.drain(below.len() - node.children().len()..).min().unwrap_or(DEFAULT_ROWS);
            let (constant_bytes, has_side_effects) = inspect(node.as_ref())?;
            let mut learnt = self.0.lock();
            learnt.is_final |= has_side_effects;
            learnt.has_side_effects |= has_side_effects;
            let Some(holds) = InputBuffering::of(node.as_ref()) else {
                below.push(inherited);
                return Ok(Transformed::no(node));
            };
            let rows = inherited
                .min(learnt.rows.get(&position).copied().unwrap_or(DEFAULT_ROWS))
                .min(rows_that_fit(constant_bytes));
            let rows = if has_side_effects { rows.min(SIDE_EFFECT_ROWS) } else { rows };
            below.push(rows);
            BatchSizeMonitor { sizes: self.clone(), attempt: learnt.attempt, position, rows, holds }
                .around(node)
                .map(Transformed::yes)
        });
        Ok(watched?.data)
    }
}

/// The largest constant that an operator repeats per row, and whether it has side effects.
fn inspect(node: &dyn ExecutionPlan) -> Result<(usize, bool)> {
    let mut constant_bytes = 0;
    let mut has_side_effects = super::adapter::has_side_effects(node);
    node.apply_expressions(&mut |expr| {
        constant_bytes = constant_bytes.max(memory::repeated_constant_bytes(expr.as_ref()));
        has_side_effects |= memory::has_side_effects(expr.as_ref());
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok((constant_bytes, has_side_effects))
}

fn rows_that_fit(row_bytes: usize) -> usize {
    (memory::batch_bytes() / 2 / row_bytes.max(1)).max(1)
}

impl InputBuffering {
    /// `None`: it passes batches on, or splits them itself.
    fn of(node: &dyn ExecutionPlan) -> Option<Self> {
        let passes = node.children().is_empty()
            || node.is::<AdapterExec>()
            || node.is::<ProjectionExec>()
            || node.is::<CooperativeExec>()
            || node.is::<CoalescePartitionsExec>()
            || node.is::<GlobalLimitExec>()
            || node.is::<LocalLimitExec>()
            || node.is::<UnionExec>()
            || node.is::<InterleaveExec>();
        if passes {
            None
        } else if node.is::<HashJoinExec>()
            || node.is::<super::HybridHashJoinExec>()
            || node.is::<NestedLoopJoinExec>()
            || node.is::<CrossJoinExec>()
        {
            Some(InputBuffering::Copies)
        } else {
            Some(InputBuffering::Batch)
        }
    }
}

fn with_batch_rows(context: Arc<TaskContext>, rows: usize) -> Arc<TaskContext> {
    if context.session_config().batch_size() == rows {
        return context;
    }
    let config = context.session_config().clone().with_batch_size(rows);
    Arc::new(TaskContext::default().with_session_config(config).with_runtime(context.runtime_env()))
}

pub(super) fn too_wide() -> DataFusionError {
    let error = Error::user(
        SqlState::OUT_OF_MEMORY,
        "out of memory: the rows of a query are too wide to be held together",
    );
    into_datafusion(error.with_hint("Select fewer or smaller columns, or raise --memory-limit."))
}

impl BatchSizeMonitor {
    fn around(self, node: Plan) -> Result<Plan> {
        let watch = |input: &Plan| {
            let watched = self.clone();
            let execute = move |input: &Plan, partition, context| {
                Ok(watched.input(input.execute(partition, with_batch_rows(context, DEFAULT_ROWS))?))
            };
            AdapterExec::wrapping(input.clone(), Arc::new(execute))
        };
        let inputs = node.children().into_iter().map(watch).collect();
        let mut node = replace_children_if_necessary(node, inputs)?;
        if let Some(filter) = node.downcast_ref::<FilterExec>().filter(|_| self.rows < DEFAULT_ROWS)
        {
            node = Arc::new(filter.with_batch_size(self.rows)?);
        }
        let execute = move |node: &Plan, partition, context| {
            Ok(self.output(node.execute(partition, with_batch_rows(context, self.rows))?))
        };
        Ok(AdapterExec::wrapping(node, Arc::new(execute)))
    }

    /// Requests a restart with at most `rows` rows per batch. Returns whether this attempt must
    /// stop.
    fn shrink(&self, rows: usize) -> bool {
        let mut learnt = self.sizes.0.lock();
        if learnt.attempt != self.attempt {
            return true;
        }
        // Each attempt at least halves a size, so there are few.
        let restarts = !learnt.is_final && rows <= self.rows / 2;
        if restarts {
            learnt.wants_restart = true;
            learnt
                .rows
                .entry(self.position)
                .and_modify(|known| *known = rows.min(*known))
                .or_insert(rows);
        }
        restarts
    }

    /// The operator's output. If its own expressions needed too much memory, fewer rows at a time
    /// may do.
    fn output(&self, batches: SendableRecordBatchStream) -> SendableRecordBatchStream {
        let watched = self.clone();
        let schema = batches.schema();
        let batches = batches.map_err(move |error| match error {
            DataFusionError::External(ref ours)
                if ours.downcast_ref().is_some_and(memory::is_exceeded) =>
            {
                if watched.shrink((watched.rows / 32).max(1)) { too_wide() } else { error }
            }
            other => other,
        });
        Box::pin(RecordBatchStreamAdapter::new(schema, batches))
    }

    /// One of the operator's inputs, in batches of its size.
    fn input(&self, batches: SendableRecordBatchStream) -> SendableRecordBatchStream {
        let watched = self.clone();
        let schema = batches.schema();
        let size = self.rows;
        let slices = batches.map_ok(move |batch| {
            let rows = batch.num_rows();
            let size = if size == DEFAULT_ROWS { rows.max(1) } else { size };
            let slice = move |at: usize| {
                Ok(if size >= rows { batch.clone() } else { batch.slice(at, size.min(rows - at)) })
            };
            futures::stream::iter((0..rows).step_by(size).map(slice))
        });
        let mut seen = InputTotals::default();
        let checked = slices.try_flatten().map(move |batch: Result<RecordBatch>| {
            let batch = batch?;
            watched.check(&batch, &mut seen).map(|()| batch)
        });
        Box::pin(RecordBatchStreamAdapter::new(schema, checked))
    }

    fn check(&self, batch: &RecordBatch, seen: &mut InputTotals) -> Result<()> {
        let rows = batch.num_rows();
        let bytes: usize =
            batch.columns().iter().map(|column| memory::value_bytes(column, 0..rows)).sum();
        if seen.rows >= self.rows {
            (seen.rows, seen.bytes) = (0, 0);
        }
        seen.rows += rows;
        seen.bytes += bytes;
        let row_bytes = seen.bytes / seen.rows;
        let (expected, held) = match self.holds {
            InputBuffering::Batch => (seen.bytes, seen.bytes),
            InputBuffering::Copies => (row_bytes.saturating_mul(self.rows), seen.bytes),
        };
        if (expected > memory::allowance(DEFAULT_ROWS) && self.shrink(rows_that_fit(row_bytes)))
            || held > memory::row_allowance()
        {
            return Err(too_wide());
        }
        Ok(())
    }
}

/// Counters for one input partition.
#[derive(Default)]
struct InputTotals {
    /// Since the operator's last full batch.
    rows: usize,
    bytes: usize,
}
