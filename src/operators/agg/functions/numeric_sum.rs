//! `sum` of numbers with a scale per value.

use super::IncrementalAggregate;
use crate::agg::records::{AggRows, ByteArena, GroupRecords, GroupRecordsMut};
use arrow::array::{ArrayRef, AsArray, BinaryArray};
use eddyline_types::Result;
use eddyline_types::numeric::{self, NUMERIC, NumericReader, NumericSum};
use std::sync::Arc;

/// One word: a reference to the stored form of a [`NumericSum`].
#[derive(Default)]
pub struct NumericSumAggregate {
    sums: ByteArena,
    /// What is about to be added to a record.
    change: NumericSum,
    scratch: Vec<u8>,
}

impl NumericSumAggregate {
    fn apply_change(&mut self, word: &mut u64) -> Result<()> {
        self.change.add_stored(self.sums.get(*word).unwrap_or_default())?;
        self.scratch.clear();
        self.change.write(&mut self.scratch);
        self.change.clear();
        *word = if self.scratch.is_empty() { 0 } else { self.sums.put(&self.scratch)? };
        Ok(())
    }
}

impl IncrementalAggregate for NumericSumAggregate {
    fn words(&self) -> usize {
        1
    }

    fn update(
        &mut self,
        mut records: GroupRecordsMut<'_>,
        input: &AggRows<'_>,
        arguments: &[ArrayRef],
    ) -> Result<()> {
        let (numbers, mut rows) =
            (NumericReader::new(&arguments[0])?, Vec::with_capacity(arguments[0].len()));
        input.each(|row, slot, weight| rows.push((slot as u32, row as u32, weight)));
        rows.sort_unstable_by_key(|(slot, ..)| *slot);
        for group in rows.chunk_by(|a, b| a.0 == b.0) {
            group
                .iter()
                .for_each(|(_, row, weight)| self.change.add_row(&numbers, *row as usize, *weight));
            self.apply_change(&mut records.of::<1>(group[0].0 as usize)[0])?;
        }
        Ok(())
    }

    fn state(&self, records: GroupRecords<'_>) -> Result<Vec<ArrayRef>> {
        Ok(vec![Arc::new(BinaryArray::from_iter_values(
            records.iter().map(|words| self.sums.get(words[0]).unwrap_or_default()),
        ))])
    }

    fn merge(
        &mut self,
        mut records: GroupRecordsMut<'_>,
        slots: &[u32],
        columns: &[ArrayRef],
    ) -> Result<usize> {
        for (slot, stored) in slots.iter().zip(columns[0].as_binary::<i32>()) {
            self.change.add_stored(stored.unwrap_or_default())?;
            self.apply_change(&mut records.of::<1>(*slot as usize)[0])?;
        }
        Ok(1)
    }

    fn results(&self, records: GroupRecords<'_>, overflows: &mut Vec<usize>) -> Result<ArrayRef> {
        let mut sum = NumericSum::default();
        let result = |(position, words): (usize, &[u64])| {
            sum.clear();
            sum.add_stored(self.sums.get(words[0]).unwrap_or_default())?;
            Ok(sum.total().inspect_err(|_| overflows.push(position)).unwrap_or_default())
        };
        numeric::collect(records.iter().enumerate().map(result), &NUMERIC)
    }

    fn compact(&mut self, records: GroupRecordsMut<'_>, evicted: bool) {
        self.sums.compact(records, evicted);
    }

    fn memory_bytes(&self) -> usize {
        self.sums.memory_bytes()
    }
}
