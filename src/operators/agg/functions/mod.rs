//! Incrementally maintained aggregate functions. Each file has one function's state, update, result
//! and reference model for tests.
//!
//! Most are sums over weights, so order within an epoch does not matter and states add up. The
//! others read their result from the group's values in order.

mod boolean;
mod count;
mod dyadic;
mod exact_sum;
mod float_sum;
mod min_max;
mod moments;
mod numeric_sum;
mod ordered_set;
mod vector_sum;

use super::counts::OrderedCounts;
use super::records::{AggRows, GroupRecords, GroupRecordsMut};
use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use eddyline_protocol::plan::{AggCall, AggFunction};
use eddyline_types::Result;

/// One call's accumulator: some words of each group's record.
pub trait IncrementalAggregate: Send {
    /// The size of the accumulator in 64-bit words.
    fn words(&self) -> usize;

    /// Folds rows into their groups. Selected rows have no NULL arguments.
    fn update(
        &mut self,
        records: GroupRecordsMut<'_>,
        input: &AggRows<'_>,
        arguments: &[ArrayRef],
    ) -> Result<()>;

    /// The state of records, as the columns of [`AggCall::state_fields`].
    fn state(&self, records: GroupRecords<'_>) -> Result<Vec<ArrayRef>>;

    /// Merges state columns into records and returns the number of columns consumed.
    fn merge(
        &mut self,
        records: GroupRecordsMut<'_>,
        slots: &[u32],
        columns: &[ArrayRef],
    ) -> Result<usize>;

    /// The result of each record. One that is out of range is NULL, and its position is pushed to
    /// `overflows`.
    fn results(&self, records: GroupRecords<'_>, overflows: &mut Vec<usize>) -> Result<ArrayRef>;

    /// Whether the state is empty, so that a group without rows can be removed.
    fn is_zero(&self, words: &[u64]) -> bool {
        words.iter().all(|word| *word == 0)
    }

    /// Completes a record before it is read. `values` are the group's, if the call keeps them in
    /// order.
    fn settle(&mut self, _words: &mut [u64], _values: Option<&OrderedCounts>) -> Result<()> {
        Ok(())
    }

    /// Frees memory that no record refers to. Only between epochs.
    fn compact(&mut self, _records: GroupRecordsMut<'_>, _evicted: bool) {}

    /// Bytes of memory held besides the records.
    fn memory_bytes(&self) -> usize {
        0
    }
}

/// The accumulator of a call; `None` if the function does not take the type.
pub fn of_call(
    call: &AggCall,
    argument: Option<&DataType>,
) -> Result<Option<Box<dyn IncrementalAggregate>>> {
    use AggFunction::{Avg, BoolAnd, BoolOr, CoMoment, Count, Max, Min, OrderedSet, Sum};
    let (is_average, output) = (call.function == Avg, call.output.clone());
    let counts_nan = matches!(argument, Some(DataType::Decimal128(..)));
    Ok(Some(match (call.function, argument) {
        (Count, _) => Box::new(count::CountAggregate {
            is_row_count: argument.is_none() && call.filter.is_none(),
        }),
        (Sum | Avg, Some(of)) if of.is_integer() => {
            Box::new(exact_sum::ExactSum { decimal_scale: None, counts_nan, is_average, output })
        }
        (Sum | Avg, Some(DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale))) => {
            Box::new(exact_sum::ExactSum {
                decimal_scale: Some(*scale),
                counts_nan,
                is_average,
                output,
            })
        }
        (Sum, Some(&eddyline_types::sql_types::NUMERIC)) => {
            Box::new(numeric_sum::NumericSumAggregate::default())
        }
        (Sum | Avg, Some(DataType::Float32 | DataType::Float64)) => {
            Box::new(float_sum::FloatSum { is_average, output })
        }
        (Sum | Avg, Some(DataType::LargeList(_))) => {
            Box::new(vector_sum::VectorSum::new(is_average))
        }
        (BoolAnd | BoolOr, Some(DataType::Boolean)) => {
            Box::new(boolean::BooleanAggregate { is_or: call.function == BoolOr })
        }
        (Min | Max, Some(of)) => Box::new(min_max::MinMaxAggregate::new(of, call.function == Max)?),
        (OrderedSet(set), Some(of)) => Box::new(ordered_set::IncrementalOrderedSet::new(of, set)?),
        (CoMoment(_), Some(DataType::Float64)) => Box::new(moments::CoMoment::default()),
        (_, _) => return Ok(None),
    }))
}
