//! A table whose rows come from a stream that is opened for each scan.

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::catalog::streaming::StreamingTable;
use datafusion::datasource::provider_as_source;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::TableSource;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::PartitionStream;
use eddyline_expr::errors::from_datafusion;
use eddyline_serving::failure::into_datafusion;
use eddyline_types::Result;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use std::sync::Arc;

type OpenRows = Box<dyn Fn() -> BoxStream<'static, Result<RecordBatch>> + Send + Sync>;

struct OpenedPartition {
    schema: SchemaRef,
    open: OpenRows,
}

impl std::fmt::Debug for OpenedPartition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("stream")
    }
}

impl PartitionStream for OpenedPartition {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        Box::pin(RecordBatchStreamAdapter::new(
            self.schema.clone(),
            (self.open)().map_err(into_datafusion),
        ))
    }
}

/// A table for the binder.
pub fn stream_table(schema: SchemaRef, open: OpenRows) -> Result<Arc<dyn TableSource>> {
    stream_provider(schema, open).map(provider_as_source)
}

pub(super) fn stream_provider(
    schema: SchemaRef,
    open: OpenRows,
) -> Result<Arc<dyn datafusion::catalog::TableProvider>> {
    let table =
        StreamingTable::try_new(schema.clone(), vec![Arc::new(OpenedPartition { schema, open })])
            .map_err(from_datafusion)?;
    Ok(Arc::new(table))
}
