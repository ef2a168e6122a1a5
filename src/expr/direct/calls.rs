//! Aggregate and window calls over one batch. They use the query engine's accumulators, so both
//! give the same values.

use crate::range_keys::PartitionCall;
use arrow::array::{
    Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions, UInt32Array, new_empty_array,
};
use arrow::compute::{
    SortColumn, concat, lexsort_to_indices, take, take_arrays, take_record_batch,
};
use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::common::utils::evaluate_partition_ranges;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{EmitTo, Expr};
use datafusion::physical_expr::aggregate::{
    AggregateFunctionExpr, LoweredAggregate, LoweredAggregateBuilder,
};
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr};
use datafusion::physical_plan::aggregates::group_values::new_group_values;
use datafusion::physical_plan::aggregates::order::GroupClustering;
use std::sync::Arc;

fn batch(schema: &SchemaRef, columns: &[ArrayRef], rows: usize) -> Result<RecordBatch> {
    Ok(RecordBatch::try_new_with_options(
        schema.clone(),
        columns.to_vec(),
        &RecordBatchOptions::new().with_row_count(Some(rows)),
    )?)
}

fn column(expr: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Result<ArrayRef> {
    expr.evaluate(rows)?.into_array(rows.num_rows())
}

/// The positions of rows in sort order. Ties keep their order.
fn sorted(keys: &[PhysicalSortExpr], rows: &RecordBatch) -> Result<UInt32Array> {
    let positions = UInt32Array::from_iter_values(0..rows.num_rows() as u32);
    if keys.is_empty() {
        return Ok(positions);
    }
    let keys = keys
        .iter()
        .map(|key| key.evaluate_to_sort_column(rows))
        .chain([Ok(SortColumn { values: Arc::new(positions), options: None })]);
    Ok(lexsort_to_indices(&keys.collect::<Result<Vec<_>>>()?, None)?)
}

/// Numbers the distinct keys from 0. Returns each row's number, and the first row of each group.
pub fn group_numbers(keys: &[ArrayRef]) -> Result<(Vec<usize>, Vec<u32>)> {
    let fields: Vec<Field> =
        keys.iter().map(|key| Field::new("", key.data_type().clone(), true)).collect();
    let mut groups = new_group_values(Arc::new(Schema::new(fields)), &GroupClustering::None)?;
    let mut numbers = Vec::with_capacity(keys[0].len());
    groups.intern(keys, &mut numbers)?;
    let mut firsts = vec![0; groups.len()];
    numbers.iter().enumerate().rev().for_each(|(row, group)| firsts[*group] = row as u32);
    Ok((numbers, firsts))
}

/// An aggregate call.
#[derive(Debug)]
pub struct DirectAggregate {
    function: Arc<AggregateFunctionExpr>,
    arguments: Vec<Arc<dyn PhysicalExpr>>,
    filter: Option<Arc<dyn PhysicalExpr>>,
    order: Vec<PhysicalSortExpr>,
    input: SchemaRef,
}

impl DirectAggregate {
    pub fn new(call: &Expr, input: &DFSchema) -> Result<Self> {
        let LoweredAggregate { aggregate, filter, order_bys } = LoweredAggregateBuilder::new(
            call,
            input,
            input.as_arrow(),
            &ExecutionProps::new(),
            &PhysicalPlanningContext::default(),
        )
        .build()?;
        let arguments = aggregate
            .expressions()
            .into_iter()
            .chain(aggregate.order_bys().iter().map(|key| key.expr.clone()))
            .collect();
        Ok(DirectAggregate {
            function: aggregate,
            arguments,
            filter,
            order: order_bys,
            input: input.inner().clone(),
        })
    }

    /// One value for each of `count` groups. `groups` has each row's number.
    pub fn evaluate(
        &self,
        columns: &[ArrayRef],
        groups: &[usize],
        count: usize,
    ) -> Result<ArrayRef> {
        if count == 0 {
            return Ok(new_empty_array(self.function.field().data_type()));
        }
        let rows = batch(&self.input, columns, groups.len())?;
        let arguments = self
            .arguments
            .iter()
            .map(|argument| column(argument, &rows))
            .collect::<Result<Vec<_>>>()?;
        let filter = self.filter.as_ref().map(|filter| column(filter, &rows)).transpose()?;
        let filter = filter.as_ref().map(AsArray::as_boolean);
        if count > 1 && self.order.is_empty() && self.function.groups_accumulator_supported() {
            let mut accumulator = self.function.create_groups_accumulator()?;
            accumulator.update_batch(&arguments, groups, filter, count)?;
            return accumulator.evaluate(EmitTo::All);
        }
        if count == 1 && self.order.is_empty() && filter.is_none() {
            return self.of_group(&arguments)?.to_array();
        }
        let mut members = vec![Vec::new(); count];
        for row in sorted(&self.order, &rows)?.values().iter().map(|row| *row as usize) {
            if filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row)) {
                members[groups[row]].push(row as u32);
            }
        }
        let values = members
            .into_iter()
            .map(|rows| self.of_group(&take_arrays(&arguments, &UInt32Array::from(rows), None)?));
        ScalarValue::iter_to_array(values.collect::<Result<Vec<_>>>()?)
    }

    fn of_group(&self, arguments: &[ArrayRef]) -> Result<ScalarValue> {
        let mut accumulator = self.function.create_accumulator()?;
        if arguments.iter().all(|values| !values.is_empty()) {
            accumulator.update_batch(arguments)?;
        }
        accumulator.evaluate()
    }
}

/// A window function call.
#[derive(Debug)]
pub struct DirectWindow {
    call: PartitionCall,
    /// The partition keys, then those of ORDER BY.
    order: Vec<PhysicalSortExpr>,
    input: SchemaRef,
    /// Whether each value can be as large as its frame.
    pub collects: bool,
}

impl DirectWindow {
    pub fn new(call: &Expr, input: &DFSchema) -> Result<Self> {
        let call = PartitionCall::new(call, input)?;
        let function = &call.written;
        let order = function
            .partition_by()
            .iter()
            .cloned()
            .map(PhysicalSortExpr::new_default)
            .chain(function.order_by().iter().cloned());
        let result = function.field()?.data_type().clone();
        let collects = !result.is_primitive() && result != eddyline_types::sql_types::NUMERIC;
        Ok(DirectWindow { order: order.collect(), input: input.inner().clone(), call, collects })
    }

    /// One value for each row, and the positions of the rows in the window's order.
    pub fn evaluate(&self, columns: &[ArrayRef], count: usize) -> Result<(ArrayRef, UInt32Array)> {
        let rows = batch(&self.input, columns, count)?;
        let order = sorted(&self.order, &rows)?;
        if count == 0 {
            return Ok((new_empty_array(self.call.written.field()?.data_type()), order));
        }
        let rows = if self.order.is_empty() || columns.is_empty() {
            rows
        } else {
            take_record_batch(&rows, &order)?
        };
        let keys = self.order[..self.call.written.partition_by().len()]
            .iter()
            .map(|key| key.evaluate_to_sort_column(&rows));
        let partitions = evaluate_partition_ranges(count, &keys.collect::<Result<Vec<_>>>()?)?;
        let values = partitions
            .iter()
            .map(|range| self.call.evaluate(&rows.slice(range.start, range.len())))
            .collect::<Result<Vec<_>>>()?;
        let mut places = vec![0; count];
        order.values().iter().zip(0u32..).for_each(|(row, place)| places[*row as usize] = place);
        Ok((
            take(
                &concat(&values.iter().map(AsRef::as_ref).collect::<Vec<_>>())?,
                &UInt32Array::from(places),
                None,
            )?,
            order,
        ))
    }
}
