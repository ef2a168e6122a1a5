//! A relation as a DataFusion table: projection, key ranges and limit are pushed into the scan; partitions are ranges of vnodes.

use crate::failure::into_datafusion;
use crate::key_range;
use crate::reader::{RelationReader, TableKeyRange};
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::datasource::TableType;
use datafusion::error::Result as DfResult;
use datafusion::execution::TaskContext;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream};
use eddyline_types::{VNODE_COUNT, VNode, vnode};
use futures::StreamExt;
use std::sync::Arc;

/// The DataFusion table provider for a stored relation.
#[derive(Debug)]
pub struct RelationTable {
    reader: RelationReader,
    /// The same rows in other orders.
    indexes: Vec<RelationReader>,
}

impl RelationTable {
    /// A table over a reader, and those of its indexes.
    pub fn new(reader: RelationReader, indexes: Vec<RelationReader>) -> Self {
        RelationTable { reader, indexes }
    }

    /// Chooses the table or index whose key best matches the filters.
    fn nearest(&self, filters: &[Expr], columns: &[usize]) -> &RelationReader {
        // An index is rebuilt when the transaction that alters its table commits.
        let has_columns = |index: &&RelationReader| {
            let (own, all) = (index.schema().fields(), self.reader.schema().fields());
            index.desc().key_columns().iter().chain(columns).all(|column| own.get(*column) == all.get(*column))
        };
        let (mut best, mut most) = (&self.reader, key_range::fixed(self.reader.desc(), filters));
        for index in self.indexes.iter().filter(has_columns) {
            let fixed = key_range::fixed(index.desc(), filters);
            if fixed > most && fixed >= index.desc().distribution {
                (best, most) = (index, fixed);
            }
        }
        best
    }
}

#[async_trait]
impl TableProvider for RelationTable {
    fn schema(&self) -> SchemaRef {
        self.reader.schema().clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    /// Filters narrow the key ranges and are still evaluated above the scan.
    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> DfResult<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> DfResult<Arc<dyn ExecutionPlan>> {
        let columns = projection.cloned().unwrap_or_else(|| (0..self.reader.schema().fields().len()).collect());
        let schema = Arc::new(self.reader.schema().project(&columns)?);
        let reader = self.nearest(filters, &columns);
        let mut partitions: Vec<Arc<dyn PartitionStream>> = Vec::new();
        for vnodes in shares(reader.desc().distribution, state.config().target_partitions()) {
            let ranges = key_range::ranges(reader.desc(), filters, vnodes).map_err(into_datafusion)?;
            if !ranges.is_empty() {
                partitions.push(Arc::new(ScanPartition {
                    reader: reader.clone(),
                    ranges,
                    columns: columns.clone(),
                    schema: schema.clone(),
                    limit,
                }));
            }
        }
        if partitions.is_empty() {
            return Ok(Arc::new(datafusion::physical_plan::empty::EmptyExec::new(schema)));
        }
        // Each key column is taken to have equally many values.
        let open_share = 1.0 - key_range::fixed(reader.desc(), filters) as f64 / reader.desc().key.len().max(1) as f64;
        let rows = (reader.row_versions().map_err(into_datafusion)? as f64).powf(open_share) as usize;
        Ok(crate::physical::estimated(Arc::new(StreamingTableExec::try_new(schema, partitions, None, None, false, limit)?), rows))
    }
}

/// The vnodes of each partition: all of a singleton are in one.
fn shares(distribution: usize, partitions: usize) -> Vec<std::ops::Range<VNode>> {
    if distribution == 0 {
        return vec![0..1];
    }
    let count = partitions.clamp(1, VNODE_COUNT) as u32;
    (0..count).map(|i| vnode::range_of_shard(i, count)).collect()
}

/// One partition of a scan.
#[derive(Debug)]
struct ScanPartition {
    reader: RelationReader,
    ranges: Vec<TableKeyRange>,
    columns: Vec<usize>,
    schema: SchemaRef,
    limit: Option<usize>,
}

impl PartitionStream for ScanPartition {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let rows = match self.reader.scan(self.ranges.clone(), self.columns.clone(), self.limit) {
            Ok(rows) => rows.map(|batch| batch.map_err(into_datafusion)).boxed(),
            Err(e) => futures::stream::once(async { Err(into_datafusion(e)) }).boxed(),
        };
        Box::pin(RecordBatchStreamAdapter::new(self.schema.clone(), rows))
    }
}
