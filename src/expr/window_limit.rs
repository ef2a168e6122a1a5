//! Limits the results of `array_agg` and `string_agg` as window functions, which grow with the
//! square of a partition's rows.

use crate::memory;
use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use datafusion::common::{DataFusionError, Result, ScalarValue};
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Signature, WindowFunctionDefinition,
};
use eddyline_types::{Error, SqlState};
use std::sync::Arc;

/// Makes the function fail with 53200 when its results for one partition are too large. Its name,
/// which stored plans hold, stays.
pub fn limit_results(function: &mut WindowFunctionDefinition) {
    if let WindowFunctionDefinition::AggregateUDF(aggregate) = function
        && matches!(aggregate.name(), "array_agg" | "string_agg")
    {
        *aggregate = Arc::new(LimitedUdaf(aggregate.clone()).into());
    }
}

/// Adds the result of some rows to a partition's total.
pub(crate) fn count_result(total: &mut usize, value: &ScalarValue, rows: usize) -> Result<()> {
    let bytes = match value {
        ScalarValue::List(list) => memory::value_bytes(list.as_ref(), 0..1),
        other => other.size() - size_of::<ScalarValue>(),
    };
    *total = total.saturating_add(bytes.saturating_mul(rows));
    if *total <= memory::row_allowance() {
        return Ok(());
    }
    // Not `memory::exceeded`, which restarts the query with smaller batches: the partition would be
    // as large.
    let error = Error::user(
        SqlState::OUT_OF_MEMORY,
        "out of memory: the results of a window function are too large",
    );
    Err(DataFusionError::External(Box::new(
        error.with_hint("Use smaller partitions or frames, or raise --memory-limit."),
    )))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct LimitedUdaf(Arc<AggregateUDF>);

impl AggregateUDFImpl for LimitedUdaf {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.0.return_type(types)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(LimitedAccumulator { inner: self.0.accumulator(args)?, new_rows: 0, total: 0 }))
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        self.0.create_sliding_accumulator(args)
    }
}

#[derive(Debug)]
struct LimitedAccumulator {
    inner: Box<dyn Accumulator>,
    /// Rows added since the last result. Each gets a copy of the next one.
    new_rows: usize,
    total: usize,
}

impl Accumulator for LimitedAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.new_rows += values[0].len();
        self.inner.update_batch(values)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let value = self.inner.evaluate()?;
        count_result(&mut self.total, &value, std::mem::take(&mut self.new_rows).max(1))?;
        Ok(value)
    }

    fn size(&self) -> usize {
        self.inner.size()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.inner.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.inner.merge_batch(states)
    }
}
