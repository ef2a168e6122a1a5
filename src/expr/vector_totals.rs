//! `sum` and `avg` of vectors, for queries. Elements are added as doubles.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use datafusion::common::Result;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{Accumulator, AggregateUDF, Volatility, create_udaf};
use datafusion::scalar::ScalarValue;
use eddyline_types::vector::{self, VectorColumn};
use eddyline_types::{Error, SqlState};
use std::sync::Arc;

/// The name of `sum(vector)` in plans.
pub const SUM: &str = "eddy_vector_sum";
/// The name of `avg(vector)` in plans.
pub const AVG: &str = "eddy_vector_avg";

pub(crate) fn all() -> [Arc<AggregateUDF>; 2] {
    [SUM, AVG].map(|name| {
        let state = Arc::new(vec![DataType::new_list(DataType::Float64, true), DataType::Int64]);
        let (input, output) = (vec![vector::data_type()], Arc::new(vector::data_type()));
        let total = move || {
            Box::new(VectorTotal { is_average: name == AVG, sums: Vec::new(), count: 0 })
                as Box<dyn Accumulator>
        };
        Arc::new(create_udaf(
            name,
            input,
            output,
            Volatility::Immutable,
            Arc::new(move |_| Ok(total())),
            state,
        ))
    })
}

#[derive(Debug)]
struct VectorTotal {
    is_average: bool,
    sums: Vec<f64>,
    count: i64,
}

fn failure(sqlstate: SqlState, message: String) -> DataFusionError {
    DataFusionError::External(Box::new(Error::user(sqlstate, message)))
}

impl VectorTotal {
    fn add(&mut self, values: impl ExactSizeIterator<Item = f64>, count: i64) -> Result<()> {
        let (own, given) = (self.sums.len(), values.len());
        if self.count == 0 {
            self.sums = vec![0.0; given];
        } else if own != given {
            let message = match self.is_average {
                true => format!("expected {own} dimensions, not {given}"),
                false => format!("different vector dimensions {own} and {given}"),
            };
            return Err(failure(SqlState::DATA_EXCEPTION, message));
        }
        self.sums.iter_mut().zip(values).for_each(|(sum, value)| *sum += value);
        self.count += count;
        Ok(())
    }
}

impl Accumulator for VectorTotal {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        VectorColumn::new(&values[0])
            .iter()
            .flatten()
            .try_for_each(|vector| self.add(vector.iter().map(|value| f64::from(*value)), 1))
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        let (sums, counts) = (states[0].as_list::<i32>(), states[1].as_primitive::<Int64Type>());
        (0..sums.len()).filter(|row| counts.value(*row) > 0).try_for_each(|row| {
            self.add(
                sums.value(row).as_primitive::<Float64Type>().values().iter().copied(),
                counts.value(row),
            )
        })
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let sums: Vec<ScalarValue> = self.sums.iter().map(|sum| (*sum).into()).collect();
        Ok(vec![
            ScalarValue::List(ScalarValue::new_list_nullable(&sums, &DataType::Float64)),
            self.count.into(),
        ])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let divisor = if self.is_average { self.count as f64 } else { 1.0 };
        let values: Vec<f32> = self.sums.iter().map(|sum| (sum / divisor) as f32).collect();
        if values.iter().any(|value| value.is_infinite()) {
            return Err(failure(
                SqlState::NUMERIC_OUT_OF_RANGE,
                "value out of range: overflow".into(),
            ));
        }
        ScalarValue::try_from_array(&vector::column([(self.count > 0).then_some(values)]), 0)
    }

    fn size(&self) -> usize {
        size_of::<Self>() + size_of_val(self.sums.as_slice())
    }
}
