//! Runs WITH RECURSIVE. Unlike DataFusion's operator, this lets a term scan its work table several
//! times, and UNION uses SQL equality.

use super::Plan;
use super::adapter::AdapterExec;
use crate::failure::into_datafusion;
use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::SchemaRef;
use datafusion::catalog::streaming::StreamingTable;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::datasource::cte_worktable::CteWorkTable;
use datafusion::datasource::{provider_as_source, source_as_provider};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::logical_expr::{LogicalPlan, TableScan};
use datafusion::physical_plan::aggregates::group_values::{GroupValues, new_group_values};
use datafusion::physical_plan::aggregates::order::GroupClustering;
use datafusion::physical_plan::execution_plan::reset_plan_states;
use datafusion::physical_plan::recursive_query::RecursiveQueryExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::PartitionStream;
use datafusion::physical_plan::{SendableRecordBatchStream, execute_stream};
use eddyline_expr::walk::{WalkPlan, WalkTree};
use eddyline_types::key::canonical;
use futures::TryStreamExt;
use parking_lot::Mutex;
use std::sync::Arc;

/// The rows of the previous round. It is part of the task context, because copies of one query may
/// run side by side.
struct WorkTable {
    name: String,
    rows: Mutex<Vec<RecordBatch>>,
    /// That of an enclosing recursion.
    outer: Option<Arc<WorkTable>>,
}

#[derive(Debug)]
struct WorkTableScan {
    name: String,
    schema: SchemaRef,
}

impl PartitionStream for WorkTableScan {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let mut tables =
            std::iter::successors(context.session_config().get_extension::<WorkTable>(), |table| {
                table.outer.clone()
            });
        let batches = match tables.find(|table| table.name == self.name) {
            Some(table) => table.rows.lock().iter().cloned().map(Ok).collect(),
            None => vec![Err(internal_datafusion_err!(
                "a work table is read outside its recursive term"
            ))],
        };
        Box::pin(RecordBatchStreamAdapter::new(self.schema.clone(), futures::stream::iter(batches)))
    }
}

/// Replaces the scans of work tables in an optimized plan.
pub(crate) fn with_shared_work_tables(plan: LogicalPlan) -> Result<LogicalPlan> {
    let replaced = plan.map_all_up(|node| {
        let LogicalPlan::TableScan(scan) = &node else { return Ok(Transformed::no(node)) };
        let name = source_as_provider(&scan.source)
            .ok()
            .and_then(|of| Some(of.downcast_ref::<CteWorkTable>()?.name().to_owned()));
        let Some(name) = name else { return Ok(Transformed::no(node)) };
        let table = StreamingTable::try_new(
            scan.source.schema(),
            vec![Arc::new(WorkTableScan { name, schema: scan.source.schema() })],
        )?;
        Ok(Transformed::yes(LogicalPlan::TableScan(TableScan {
            source: provider_as_source(Arc::new(table)),
            ..scan.clone()
        })))
    });
    Ok(replaced?.data)
}

struct Recursion {
    term: Plan,
    context: Arc<TaskContext>,
    table: Arc<WorkTable>,
    round: SendableRecordBatchStream,
    /// The rows of this round so far.
    found: Vec<RecordBatch>,
    /// Of the previous round and of this one.
    bytes: [usize; 2],
    /// `None` for UNION ALL.
    seen: Option<Box<dyn GroupValues>>,
    memory: MemoryReservation,
}

impl Recursion {
    async fn next(mut self) -> Result<Option<(RecordBatch, Self)>> {
        loop {
            let Some(batch) = self.round.try_next().await? else {
                if self.found.is_empty() {
                    return Ok(None);
                }
                *self.table.rows.lock() = std::mem::take(&mut self.found);
                self.bytes = [self.bytes[1], 0];
                self.round =
                    execute_stream(reset_plan_states(self.term.clone())?, self.context.clone())?;
                continue;
            };
            let batch = self.unseen(batch)?;
            if batch.num_rows() > 0 {
                self.bytes[1] += batch.get_array_memory_size();
                self.memory.try_resize(
                    self.bytes[0]
                        + self.bytes[1]
                        + self.seen.as_ref().map_or(0, |seen| seen.size()),
                )?;
                self.found.push(batch.clone());
                return Ok(Some((batch, self)));
            }
        }
    }

    fn unseen(&mut self, batch: RecordBatch) -> Result<RecordBatch> {
        let Some(seen) = &mut self.seen else { return Ok(batch) };
        let keys = batch
            .columns()
            .iter()
            .map(|column| canonical(column).map_err(into_datafusion))
            .collect::<Result<Vec<_>>>()?;
        let known = seen.len();
        let mut groups = Vec::new();
        seen.intern(&keys, &mut groups)?;
        let mut is_new = vec![true; seen.len() - known];
        let firsts = groups.iter().map(|group| {
            Some(group.checked_sub(known).is_some_and(|at| std::mem::take(&mut is_new[at])))
        });
        Ok(filter_record_batch(&batch, &BooleanArray::from_iter(firsts))?)
    }
}

fn execute(
    plan: &Plan,
    _partition: usize,
    outer: Arc<TaskContext>,
) -> Result<SendableRecordBatchStream> {
    let query = plan
        .downcast_ref::<RecursiveQueryExec>()
        .ok_or_else(|| internal_datafusion_err!("a recursive query was expected"))?;
    let table = Arc::new(WorkTable {
        name: query.name().to_owned(),
        rows: Mutex::default(),
        outer: outer.session_config().get_extension(),
    });
    let config = outer.session_config().clone().with_extension(table.clone());
    let recursion = Recursion {
        term: query.recursive_term().clone(),
        context: Arc::new(
            TaskContext::default().with_session_config(config).with_runtime(outer.runtime_env()),
        ),
        table,
        found: Vec::new(),
        bytes: [0; 2],
        seen: query
            .is_distinct()
            .then(|| new_group_values(plan.schema(), &GroupClustering::None))
            .transpose()?,
        memory: MemoryConsumer::new("RecursiveQuery").register(outer.memory_pool()),
        round: execute_stream(query.static_term().clone(), outer)?,
    };
    Ok(Box::pin(RecordBatchStreamAdapter::new(
        plan.schema(),
        futures::stream::try_unfold(recursion, Recursion::next),
    )))
}

/// Runs the recursive queries of a finished plan.
pub(super) fn take_over(plan: Plan) -> Result<Plan> {
    let replaced = plan.map_up(|node| {
        Ok(match node.downcast_ref::<RecursiveQueryExec>() {
            Some(_) => Transformed::yes(AdapterExec::wrapping(node, Arc::new(execute))),
            None => Transformed::no(node),
        })
    });
    Ok(replaced?.data)
}
