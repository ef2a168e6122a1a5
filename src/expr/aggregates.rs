//! Aggregate functions over the rows of one group at a time: for those that have no cheaper
//! incremental form.

use crate::encode::{decode, positional_schema};
use crate::errors::from_datafusion;
use crate::windows::narrowed;
use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::compute::{SortColumn, filter_record_batch, lexsort_to_indices, take_record_batch};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use datafusion::logical_expr::ColumnarValue;
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::aggregate::{LoweredAggregate, LoweredAggregateBuilder};
use eddyline_types::Result;
use std::sync::Arc;

/// A call of an aggregate function, ready to run.
#[derive(Clone, Debug)]
pub struct CompiledAggregate {
    lowered: LoweredAggregate,
    /// The accumulator's inputs: the arguments, then the ORDER BY expressions.
    inputs: Vec<Arc<dyn PhysicalExpr>>,
    data_type: DataType,
    columns: Vec<usize>,
    schema: SchemaRef,
}

impl CompiledAggregate {
    /// Compiles an encoded call over input columns `input`.
    pub fn compile(bytes: &[u8], input: &Schema) -> Result<Self> {
        let (expr, mut columns) = narrowed(decode(bytes)?, input)?;
        if columns.is_empty() && !input.fields().is_empty() {
            // Arrow's kernels lose count of rows without columns.
            columns.push(0);
        }
        let logical = positional_schema(&input.project(&columns)?)?;
        let schema = logical.inner().clone();
        let (props, context) = (ExecutionProps::new(), PhysicalPlanningContext::default());
        let lowered = LoweredAggregateBuilder::new(&expr, &logical, &schema, &props, &context)
            .build()
            .map_err(from_datafusion)?;
        let mut inputs = lowered.aggregate.expressions();
        inputs.extend(lowered.aggregate.order_bys().iter().map(|s| s.expr.clone()));
        let data_type = lowered.aggregate.field().data_type().clone();
        Ok(CompiledAggregate { lowered, inputs, data_type, columns, schema })
    }

    /// The input columns that it reads, in the order that `evaluate` expects.
    pub fn columns(&self) -> &[usize] {
        &self.columns
    }

    /// Type of the value.
    pub fn data_type(&self) -> &DataType {
        &self.data_type
    }

    /// The value of a group: an array of one row.
    pub fn evaluate(&self, columns: Vec<ArrayRef>, rows: usize) -> Result<ArrayRef> {
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        let batch = RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)?;
        let value = self.value(batch).map_err(from_datafusion)?;
        Ok(if value.data_type() == &self.data_type {
            value
        } else {
            arrow::compute::cast(&value, &self.data_type)?
        })
    }

    fn value(&self, mut batch: RecordBatch) -> datafusion::common::Result<ArrayRef> {
        let all = |expr: &Arc<dyn PhysicalExpr>, batch: &RecordBatch| match expr.evaluate(batch)? {
            ColumnarValue::Array(array) => Ok(array),
            ColumnarValue::Scalar(value) => value.to_array_of_size(batch.num_rows()),
        };
        if let Some(filter) = &self.lowered.filter {
            let mask = all(filter, &batch)?;
            batch = filter_record_batch(&batch, mask.as_boolean())?;
        }
        if !self.lowered.order_bys.is_empty() && batch.num_rows() > 1 {
            let by = self.lowered.order_bys.iter().map(|s| {
                Ok::<_, datafusion::error::DataFusionError>(SortColumn {
                    values: all(&s.expr, &batch)?,
                    options: Some(s.options),
                })
            });
            let order: UInt32Array = lexsort_to_indices(&by.collect::<Result<Vec<_>, _>>()?, None)?;
            batch = take_record_batch(&batch, &order)?;
        }
        let mut accumulator = self.lowered.aggregate.create_accumulator()?;
        if batch.num_rows() > 0 {
            let values =
                self.inputs.iter().map(|e| all(e, &batch)).collect::<Result<Vec<_>, _>>()?;
            accumulator.update_batch(&values)?;
        }
        accumulator.evaluate()?.to_array()
    }
}

/// Checks that the call compiles, so that invalid constants fail the statement.
pub fn check(bytes: &[u8], input: &Schema) -> Result<()> {
    let call = CompiledAggregate::compile(bytes, input)?;
    call.lowered.aggregate.create_accumulator().map_err(from_datafusion).map(|_| ())
}
