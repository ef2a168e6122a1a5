//! The rows that one step of a statement gives to later ones, in memory or in temporary files.

use crate::failure::{from_datafusion, into_datafusion};
use crate::query::conform;
use crate::write::spilled::working_bytes;
use arrow::array::{BinaryArray, RecordBatch};
use arrow::datatypes::SchemaRef;
use datafusion::catalog::TableProvider;
use datafusion::catalog::streaming::StreamingTable;
use datafusion::common::tree_node::Transformed;
use datafusion::datasource::{MemTable, provider_as_source};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::{LogicalPlan, TableScan};
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::PartitionStream;
use eddyline_expr::bound::{BoundQuery, StepSource};
use eddyline_expr::walk::WalkPlan;
use eddyline_store::{KeyedRows, SpilledRows, Store};
use eddyline_types::{Epoch, Result};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;

/// Rows in the order in which they were added. They can be read any number of times.
#[derive(Clone, Debug, Default)]
pub struct StepResult {
    /// By their numbers.
    spilled: Option<SpilledRows>,
    spilled_rows: u64,
    /// The rows after those.
    batches: Vec<RecordBatch>,
    memory_bytes: usize,
}

impl StepResult {
    pub fn push(&mut self, batch: RecordBatch) {
        // Rows without columns take no memory.
        self.memory_bytes += if batch.num_columns() == 0 { 0 } else { working_bytes(&batch) };
        self.batches.push(batch);
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub fn has_spilled(&self) -> bool {
        self.spilled.is_some()
    }

    /// Moves the rows in memory to a temporary file.
    pub async fn spill(&mut self, store: &Store) -> Result<()> {
        let Some(first) = self.batches.first().filter(|_| self.memory_bytes > 0) else {
            return Ok(());
        };
        let spilled =
            self.spilled.get_or_insert_with(|| SpilledRows::new(store, None, first.schema()));
        let mut numbered = Vec::new();
        for rows in std::mem::take(&mut self.batches) {
            let numbers = self.spilled_rows..self.spilled_rows + rows.num_rows() as u64;
            self.spilled_rows = numbers.end;
            let keys = BinaryArray::from_iter_values(numbers.map(u64::to_be_bytes));
            numbered.push(KeyedRows { keys, rows, are_tombstones: false });
        }
        self.memory_bytes = 0;
        spilled.add(numbered).await
    }

    pub fn rows(&self) -> BoxStream<'static, Result<RecordBatch>> {
        let spilled = self.spilled.as_ref().map(|rows| rows.read_since(Epoch::ZERO));
        let spilled = futures::stream::iter(spilled).flatten().map_ok(|batch| batch.rows);
        spilled.chain(futures::stream::iter(self.batches.clone()).map(Ok)).boxed()
    }

    fn table(&self, schema: &SchemaRef) -> datafusion::common::Result<Arc<dyn TableProvider>> {
        if self.has_spilled() {
            let partition = StepPartition { result: self.clone(), schema: schema.clone() };
            let table = StreamingTable::try_new(schema.clone(), vec![Arc::new(partition)])?;
            return Ok(Arc::new(table));
        }
        let batches = self.batches.iter().map(|batch| conform(batch.clone(), schema));
        let batches = batches.collect::<Result<_>>().map_err(into_datafusion)?;
        Ok(Arc::new(MemTable::try_new(schema.clone(), vec![batches])?))
    }
}

#[derive(Debug)]
struct StepPartition {
    result: StepResult,
    schema: SchemaRef,
}

impl PartitionStream for StepPartition {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let schema = self.schema.clone();
        let rows = self.result.rows().map(move |batch| conform(batch?, &schema));
        Box::pin(RecordBatchStreamAdapter::new(self.schema.clone(), rows.map_err(into_datafusion)))
    }
}

/// The query with the results of its statement's earlier steps in place of their scans.
pub fn with_results(query: &BoundQuery, results: &[StepResult]) -> Result<BoundQuery> {
    let plan = query.plan.clone().map_all_up(|node| {
        let LogicalPlan::TableScan(scan) = &node else { return Ok(Transformed::no(node)) };
        let Some(StepSource { step, schema }) = scan.source.downcast_ref() else {
            return Ok(Transformed::no(node));
        };
        let source = provider_as_source(results[*step].table(schema)?);
        Ok(Transformed::yes(LogicalPlan::TableScan(TableScan { source, ..scan.clone() })))
    });
    Ok(BoundQuery { plan: plan.map_err(from_datafusion)?.data, output: query.output.clone() })
}
