//! `percentile_disc`, `percentile_cont` and `mode`: read from the group's values, in time
//! logarithmic in their number.

use super::IncrementalAggregate;
use super::min_max::MinMaxAggregate;
use crate::agg::counts::OrderedCounts;
use crate::agg::records::{AggRows, GroupRecords, GroupRecordsMut};
use crate::agg::value::OrderedValue;
use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use eddyline_protocol::plan::{OrderedSetCall, OrderedSetKind};
use eddyline_types::{Error, Result};

/// Stores its result in the same layout as `min`.
pub struct IncrementalOrderedSet {
    call: OrderedSetCall,
    result: MinMaxAggregate,
}

impl IncrementalOrderedSet {
    pub fn new(of: &DataType, call: OrderedSetCall) -> Result<Self> {
        Ok(IncrementalOrderedSet { call, result: MinMaxAggregate::new(of, false)? })
    }

    fn pick(&self, values: &OrderedCounts) -> Option<OrderedValue> {
        let count = Some(values.total()).filter(|count| *count > 0)?;
        let nth =
            |rank: i64| values.nth(if self.call.descending { count - 1 - rank } else { rank });
        match self.call.kind {
            OrderedSetKind::Mode => values.mode(self.call.descending).cloned(),
            OrderedSetKind::Discrete(fraction) => {
                nth(((f64::from_bits(fraction) * count as f64).ceil() as i64).clamp(1, count) - 1)
                    .cloned()
            }
            OrderedSetKind::Continuous(fraction) => {
                let rank = f64::from_bits(fraction) * (count - 1) as f64;
                let (low, high) =
                    (nth(rank.floor() as i64)?.as_double()?, nth(rank.ceil() as i64)?.as_double()?);
                Some(OrderedValue::of_double(if rank.fract() == 0.0 {
                    low
                } else {
                    low + rank.fract() * (high - low)
                }))
            }
        }
    }
}

fn without_values() -> Error {
    Error::internal("an ordered-set aggregate has no table for its values")
}

impl IncrementalAggregate for IncrementalOrderedSet {
    fn words(&self) -> usize {
        self.result.words()
    }

    fn update(
        &mut self,
        _records: GroupRecordsMut<'_>,
        _input: &AggRows<'_>,
        _arguments: &[ArrayRef],
    ) -> Result<()> {
        Err(without_values())
    }

    fn state(&self, _records: GroupRecords<'_>) -> Result<Vec<ArrayRef>> {
        Err(without_values())
    }

    fn merge(
        &mut self,
        _records: GroupRecordsMut<'_>,
        _slots: &[u32],
        _columns: &[ArrayRef],
    ) -> Result<usize> {
        Err(without_values())
    }

    fn results(&self, records: GroupRecords<'_>, overflows: &mut Vec<usize>) -> Result<ArrayRef> {
        self.result.results(records, overflows)
    }

    fn is_zero(&self, _words: &[u64]) -> bool {
        true
    }

    fn settle(&mut self, words: &mut [u64], values: Option<&OrderedCounts>) -> Result<()> {
        let value = self.pick(values.ok_or_else(without_values)?);
        self.result.set(words, value.as_ref())
    }

    fn compact(&mut self, records: GroupRecordsMut<'_>, evicted: bool) {
        self.result.compact(records, evicted);
    }

    fn memory_bytes(&self) -> usize {
        self.result.memory_bytes()
    }
}
