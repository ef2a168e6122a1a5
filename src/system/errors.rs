//! `eddy_catalog.errors`: the error records of the jobs that the reader owns.
//!
//! A record holds values of the job's inputs. They are withheld from an owner who reads one of
//! those only through a view.

use super::SystemTableContext;
use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray, new_null_array};
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::datasource::TableType;
use datafusion::error::Result as DfResult;
use datafusion::execution::TaskContext;
use datafusion::logical_expr::Expr;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream};
use eddyline_protocol::Job;
use eddyline_protocol::error_record::errors_schema;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::visibility::HIDDEN;
use eddyline_serving::failure::into_datafusion;
use eddyline_store::{ScanOptions, StoreSnapshot};
use eddyline_types::{Epoch, JobId, TableId};
use futures::StreamExt;
use std::sync::Arc;

pub(super) fn table(ctx: SystemTableContext) -> Arc<dyn TableProvider> {
    Arc::new(ErrorsTable { ctx })
}

/// The errors tables of all jobs, one after the other, each at its job's visible epoch.
#[derive(Debug)]
struct ErrorsTable {
    ctx: SystemTableContext,
}

#[async_trait]
impl TableProvider for ErrorsTable {
    fn schema(&self) -> SchemaRef {
        errors_schema()
    }

    fn table_type(&self) -> TableType {
        TableType::View
    }

    async fn scan(
        &self,
        _: &dyn Session,
        projection: Option<&[usize]>,
        _: &[Expr],
        limit: Option<usize>,
    ) -> DfResult<Arc<dyn ExecutionPlan>> {
        let before = self.ctx.view.frontiers();
        let snapshot = self.ctx.store.snapshot();
        let catalog = self.ctx.view.catalog();
        let read = |job: &Job| {
            let frontier = before.jobs.get(&JobId(job.id.0)).copied().unwrap_or_default();
            // A commit may have come between the frontiers and the snapshot.
            let epoch = frontier
                .collected
                .max(frontier.committed)
                .max(snapshot.committed(job.graph.errors_table));
            JobErrors {
                table: job.graph.errors_table,
                epoch,
                shows_values: catalog.may_see_inputs(&self.ctx.user, job.id.into()),
            }
        };
        let own = catalog
            .jobs
            .values()
            .filter(|job| catalog.owns(&self.ctx.user, &PrivilegeObject::Relation(job.id.into())));
        // A job that has passed no barrier has no records, and the store may not know its tables
        // yet.
        let tables = own.map(|job| read(job)).filter(|errors| errors.epoch > Epoch::ZERO).collect();
        let part = ErrorsPart { snapshot, tables, limit, schema: errors_schema() };
        Ok(Arc::new(StreamingTableExec::try_new(
            errors_schema(),
            vec![Arc::new(part)],
            projection,
            None,
            false,
            limit,
        )?))
    }
}

#[derive(Clone, Copy)]
struct JobErrors {
    table: TableId,
    epoch: Epoch,
    shows_values: bool,
}

struct ErrorsPart {
    snapshot: StoreSnapshot,
    tables: Vec<JobErrors>,
    limit: Option<usize>,
    schema: SchemaRef,
}

impl std::fmt::Debug for ErrorsPart {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ErrorsPart({} jobs)", self.tables.len())
    }
}

impl PartitionStream for ErrorsPart {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let (snapshot, limit, schema) = (self.snapshot.clone(), self.limit, self.schema.clone());
        let rows = futures::stream::iter(self.tables.clone())
            .flat_map(move |job| {
                snapshot
                    .scan(job.table, job.epoch, ScanOptions { limit, ..Default::default() })
                    .map(move |batch| (job, batch))
            })
            .map(move |(job, batch)| {
                let batch = batch.map_err(into_datafusion)?;
                let columns = if job.shows_values {
                    batch.columns().to_vec()
                } else {
                    without_values(&schema, &batch)
                };
                Ok(RecordBatch::try_new(schema.clone(), columns)?)
            });
        Box::pin(RecordBatchStreamAdapter::new(self.schema.clone(), rows.boxed()))
    }
}

/// The columns of records without what was computed from a row. The id is a hash of the row.
fn without_values(schema: &SchemaRef, records: &RecordBatch) -> Vec<ArrayRef> {
    let count = records.num_rows();
    let column = |(field, values): (&arrow::datatypes::FieldRef, &ArrayRef)| -> ArrayRef {
        match field.name().as_str() {
            "time" | "epoch" | "job" | "operator" | "kind" | "expression" | "sqlstate" => {
                values.clone()
            }
            "id" => Arc::new(Int64Array::from(vec![0; count])),
            "message" => Arc::new(StringArray::from(vec![HIDDEN; count])),
            _ => new_null_array(field.data_type(), count),
        }
    };
    schema.fields().iter().zip(records.columns()).map(column).collect()
}
