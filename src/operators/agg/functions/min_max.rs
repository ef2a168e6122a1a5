//! `min` and `max`. Over append-only input the extreme is all the state; otherwise it is read from
//! the group's values.

use super::IncrementalAggregate;
use crate::agg::counts::OrderedCounts;
use crate::agg::records::{AggRows, ByteArena, GroupRecords, GroupRecordsMut, read128, write128};
use crate::agg::value::{OrderedValue, OrderedValues, ValueCodec};
use arrow::array::{Array, ArrayRef};
use arrow::buffer::NullBuffer;
use arrow::datatypes::DataType;
use eddyline_types::Result;

/// A value of at most 128 bits takes two words and a presence flag. Any other takes one word that
/// refers to its bytes.
pub struct MinMaxAggregate {
    is_max: bool,
    codec: ValueCodec,
    bytes: ByteArena,
}

impl MinMaxAggregate {
    pub fn new(of: &DataType, is_max: bool) -> Result<Self> {
        Ok(MinMaxAggregate {
            is_max,
            codec: ValueCodec::new(of.clone())?,
            bytes: ByteArena::default(),
        })
    }

    /// Makes a value the group's result.
    pub fn set(&mut self, words: &mut [u64], value: Option<&OrderedValue>) -> Result<()> {
        match value {
            None => words.fill(0),
            Some(OrderedValue::Fixed(value)) => {
                write128(words, *value);
                words[2] = 1;
            }
            Some(OrderedValue::Bytes(value)) if self.bytes.get(words[0]) == Some(value) => {}
            Some(OrderedValue::Bytes(value)) => words[0] = self.bytes.put(value)?,
        }
        Ok(())
    }
}

impl IncrementalAggregate for MinMaxAggregate {
    fn words(&self) -> usize {
        if self.codec.is_fixed() { 3 } else { 1 }
    }

    fn update(
        &mut self,
        mut records: GroupRecordsMut<'_>,
        input: &AggRows<'_>,
        arguments: &[ArrayRef],
    ) -> Result<()> {
        let (is_max, mut result) = (self.is_max, Ok(()));
        match self.codec.values(&arguments[0])? {
            OrderedValues::Fixed(values) => input.each(|row, slot, _| {
                let words = records.of::<3>(slot);
                let (old, new) = (read128(words), values[row]);
                if words[2] == 0 || (if is_max { new > old } else { new < old }) {
                    write128(words, new);
                    words[2] = 1;
                }
            }),
            OrderedValues::Bytes(values) => input.each(|row, slot, _| {
                let (word, new) = (&mut records.of::<1>(slot)[0], values.row(row).data());
                if self
                    .bytes
                    .get(*word)
                    .is_none_or(|old| if is_max { new > old } else { new < old })
                {
                    match self.bytes.put(new) {
                        Ok(reference) => *word = reference,
                        Err(error) => result = Err(error),
                    }
                }
            }),
        }
        result
    }

    fn state(&self, records: GroupRecords<'_>) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.results(records, &mut Vec::new())?])
    }

    fn merge(
        &mut self,
        records: GroupRecordsMut<'_>,
        slots: &[u32],
        columns: &[ArrayRef],
    ) -> Result<usize> {
        let select = columns[0].nulls().map(NullBuffer::inner);
        self.update(records, &AggRows { slots, select, weights: None }, columns).map(|()| 1)
    }

    fn results(&self, records: GroupRecords<'_>, _overflows: &mut Vec<usize>) -> Result<ArrayRef> {
        if !self.codec.is_fixed() {
            return self.codec.bytes_column(records.iter().map(|words| self.bytes.get(words[0])));
        }
        let nulls: NullBuffer = records.iter().map(|words| words[2] != 0).collect();
        self.codec.fixed_column(
            records.iter().map(read128).collect(),
            Some(nulls).filter(|nulls| nulls.null_count() > 0),
        )
    }

    fn is_zero(&self, _words: &[u64]) -> bool {
        true
    }

    fn settle(&mut self, words: &mut [u64], values: Option<&OrderedCounts>) -> Result<()> {
        values.map_or(Ok(()), |values| self.set(words, values.extreme(self.is_max)))
    }

    fn compact(&mut self, records: GroupRecordsMut<'_>, evicted: bool) {
        if !self.codec.is_fixed() {
            self.bytes.compact(records, evicted);
        }
    }

    fn memory_bytes(&self) -> usize {
        self.bytes.memory_bytes()
    }
}
