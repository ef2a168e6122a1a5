//! Window functions that need their whole partition, such as `count(*) OVER ()`.
//!
//! DataFusion's operator holds all its input. This one holds the open partition, and of a large one
//! only the columns that the functions read. The rows wait in a temporary file.

use super::Plan;
use super::adapter::AdapterExec;
use super::batch_sizes::too_wide;
use arrow::array::{Array, ArrayRef, NullArray, RecordBatch, RecordBatchOptions};
use arrow::compute::{concat, concat_batches};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::utils::evaluate_partition_ranges;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::physical_expr::PhysicalSortExpr;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_plan::metrics::SpillMetrics;
use datafusion::physical_plan::windows::WindowAggExec;
use datafusion::physical_plan::{SendableRecordBatchStream, SpillManager, WindowExpr};
use eddyline_expr::memory;
use eddyline_expr::walk::WalkTree;
use eddyline_types::chunk::slice_bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// A partition spills when its other columns exceed this.
const SPILL_BYTES: usize = 8 << 20;

type BatchStream = BoxStream<'static, Result<RecordBatch>>;

pub(super) fn replace_all(plan: Plan, logical: &LogicalPlan) -> Result<Plan> {
    let replaced = plan.map_up(|node| {
        let Some(window) = node.downcast_ref::<WindowAggExec>() else {
            return Ok(Transformed::no(node));
        };
        let functions = Arc::new(WindowFunctions::of(window, node.schema(), has_filter(logical)?)?);
        let run = move |input, context, spills| run(functions.clone(), input, context, spills);
        let input = window.input().clone();
        Ok(Transformed::yes(AdapterExec::buffering(node, input, Arc::new(run))))
    });
    Ok(replaced?.data)
}

/// A physical window function does not tell which columns its FILTER reads.
fn has_filter(plan: &LogicalPlan) -> Result<bool> {
    let is_filtered = |e: &Expr| matches!(e, Expr::WindowFunction(f) if f.params.filter.is_some());
    let found = plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            Ok(if expr.has(is_filtered) {
                TreeNodeRecursion::Stop
            } else {
                TreeNodeRecursion::Continue
            })
        })
    });
    Ok(found? == TreeNodeRecursion::Stop)
}

struct WindowFunctions {
    calls: Vec<Arc<dyn WindowExpr>>,
    partition_by: Vec<PhysicalSortExpr>,
    /// The input's columns, of which those that no call reads have the null type.
    arguments: SchemaRef,
    output: SchemaRef,
}

impl WindowFunctions {
    fn of(window: &WindowAggExec, output: SchemaRef, reads_all: bool) -> Result<Self> {
        let exprs =
            window.window_expr().iter().map(|call| call.all_expressions()).flat_map(|all| {
                all.args.into_iter().chain(all.partition_by_exprs).chain(all.order_by_exprs)
            });
        let read = BTreeSet::from_iter(exprs.flat_map(|e| collect_columns(&e)).map(|c| c.index()));
        let input = window.input().schema();
        let fields = input.fields().iter().enumerate().map(|(at, field)| {
            let unread = || Arc::new(Field::new(field.name(), DataType::Null, true));
            if reads_all || read.contains(&at) { field.clone() } else { unread() }
        });
        Ok(WindowFunctions {
            calls: window.window_expr().to_vec(),
            partition_by: window.partition_by_sort_keys()?,
            arguments: Arc::new(Schema::new(Vec::from_iter(fields))),
            output,
        })
    }

    fn partitions(&self, rows: &RecordBatch) -> Result<Vec<Range<usize>>> {
        let keys = self.partition_by.iter().map(|key| key.evaluate_to_sort_column(rows));
        evaluate_partition_ranges(rows.num_rows(), &keys.collect::<Result<Vec<_>>>()?)
    }

    fn arguments(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        let columns = rows.columns().iter().zip(self.arguments.fields()).map(|(column, field)| {
            if field.data_type().is_null() {
                Arc::new(NullArray::new(column.len()))
            } else {
                column.clone()
            }
        });
        batch_of(&self.arguments, columns.collect(), rows.num_rows())
    }

    /// A column for each call, over whole partitions.
    fn evaluate(&self, arguments: Vec<RecordBatch>) -> Result<Vec<ArrayRef>> {
        let all = concat_batches(&self.arguments, &arguments)?;
        drop(arguments);
        let partitions = self.partitions(&all)?;
        let column = |call: &Arc<dyn WindowExpr>| {
            let parts =
                partitions.iter().map(|rows| call.evaluate(&all.slice(rows.start, rows.len())));
            let parts = parts.collect::<Result<Vec<_>>>()?;
            Ok(concat(&Vec::from_iter(parts.iter().map(AsRef::as_ref)))?)
        };
        self.calls.iter().map(column).collect()
    }
}

fn batch_of(schema: &SchemaRef, columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(schema.clone(), columns, &options)?)
}

/// One thread's input, and the rows that begin its next group of partitions.
struct WindowInput {
    functions: Arc<WindowFunctions>,
    rows: futures::stream::Fuse<SendableRecordBatchStream>,
    carried: Option<RecordBatch>,
    spills: SpillManager,
    memory: MemoryReservation,
}

fn run(
    functions: Arc<WindowFunctions>,
    rows: SendableRecordBatchStream,
    context: Arc<TaskContext>,
    spills: SpillMetrics,
) -> BatchStream {
    let input = WindowInput {
        functions,
        spills: SpillManager::new(context.runtime_env(), spills, rows.schema()),
        rows: rows.fuse(),
        carried: None,
        memory: MemoryConsumer::new("WindowInput").register(context.memory_pool()),
    };
    let groups = stream::try_unfold(input, |mut input| async move {
        input.next_group().await.map(|group| group.map(|group| (group, input)))
    });
    groups.try_flatten().boxed()
}

impl WindowInput {
    /// The output up to the next boundary between partitions that lies within a batch.
    async fn next_group(&mut self) -> Result<Option<BatchStream>> {
        let (mut arguments, mut held, mut file) = (Vec::new(), Vec::new(), None);
        let (mut argument_bytes, mut bytes) = (0, 0);
        self.memory.free();
        let mut next = self.carried.take();
        while self.carried.is_none() {
            let Some(rows) = next.take() else {
                let Some(rows) = self.rows.try_next().await? else { break };
                next = Some(rows).filter(|rows| rows.num_rows() > 0);
                continue;
            };
            let rows = self.before_last_partition(rows)?;
            let read = self.functions.arguments(&rows)?;
            argument_bytes += slice_bytes(&read);
            if argument_bytes > memory::row_allowance() {
                return Err(too_wide());
            }
            arguments.push(read);
            bytes += slice_bytes(&rows);
            held.push(rows);
            if bytes.saturating_sub(argument_bytes) > SPILL_BYTES {
                let file = match &mut file {
                    Some(file) => file,
                    None => file.insert(self.spills.create_in_progress_file("a window")?),
                };
                held.drain(..).try_for_each(|rows| file.append_batch(&rows).map(drop))?;
            }
            // The allowance bounds this, also when the pool is full.
            self.memory.try_resize(argument_bytes).ok();
        }
        if arguments.is_empty() {
            return Ok(None);
        }
        let results = self.functions.evaluate(arguments)?;
        let spilled = file.map(|mut file| file.finish()).transpose()?.flatten();
        let spilled = spilled.map(|file| self.spills.read_spill_as_stream_unbuffered(file, None));
        let rows = stream::iter(spilled).try_flatten().chain(stream::iter(held).map(Ok));
        let (schema, mut start) = (self.functions.output.clone(), 0);
        let output = rows.map(move |rows| {
            let (rows, from) = (rows?, start);
            start += rows.num_rows();
            let own = results.iter().map(|column| column.slice(from, rows.num_rows()));
            batch_of(&schema, rows.columns().iter().cloned().chain(own).collect(), rows.num_rows())
        });
        Ok(Some(output.boxed()))
    }

    /// Carries the last of several partitions over, since it may continue.
    fn before_last_partition(&mut self, rows: RecordBatch) -> Result<RecordBatch> {
        let partitions = self.functions.partitions(&rows)?;
        let Some(last) = partitions.last().filter(|last| last.start > 0) else { return Ok(rows) };
        self.carried = Some(rows.slice(last.start, last.len()));
        Ok(rows.slice(0, last.start))
    }
}
