//! `sum` and `avg` of vectors. The sum of each element is exact, so a retraction leaves nothing
//! behind.

use super::IncrementalAggregate;
use super::dyadic::{DyadicRational, split, take};
use crate::agg::records::{AggRows, ByteArena, GroupRecords, GroupRecordsMut};
use arrow::array::{ArrayRef, AsArray, BinaryArray};
use eddyline_types::Result;
use eddyline_types::vector::{self, VectorColumn};
use std::collections::BTreeMap;
use std::sync::Arc;

/// One word: a reference to the sums.
#[derive(Default)]
pub struct VectorSum {
    is_average: bool,
    sums: ByteArena,
}

/// The count and the sums of the vectors of each length. A group with several lengths has no result
/// until all but one are retracted. Each length is stored as a u32, followed by the count as an i64
/// and the sums.
#[derive(Default)]
struct VectorTotals(BTreeMap<usize, (i64, Vec<DyadicRational>)>);

impl VectorTotals {
    /// Adds to the count of a length, and gives its sums.
    fn counted(&mut self, length: usize, count: i64) -> &mut [DyadicRational] {
        let total =
            self.0.entry(length).or_insert_with(|| (0, vec![DyadicRational::default(); length]));
        total.0 += count;
        &mut total.1
    }

    fn add(&mut self, vector: &[f32], weight: i64) {
        for (sum, value) in self.counted(vector.len(), weight).iter_mut().zip(vector) {
            let (mantissa, exponent) = split(f64::from(*value));
            sum.add((i128::from(mantissa) * i128::from(weight)).into(), exponent);
        }
    }

    fn with_stored(mut self, mut bytes: &[u8]) -> Result<Self> {
        while !bytes.is_empty() {
            let (length, count) =
                (u32::from_le_bytes(take(&mut bytes)?), i64::from_le_bytes(take(&mut bytes)?));
            self.counted(length as usize, count)
                .iter_mut()
                .try_for_each(|sum| sum.add_written(&mut bytes))?;
        }
        Ok(self)
    }

    fn stored(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (count, sums) in self
            .0
            .values()
            .filter(|(count, sums)| *count != 0 || !sums.iter().all(DyadicRational::is_zero))
        {
            bytes.extend((sums.len() as u32).to_le_bytes());
            bytes.extend(count.to_le_bytes());
            sums.iter().for_each(|sum| sum.write(&mut bytes));
        }
        bytes
    }
}

impl VectorSum {
    pub fn new(is_average: bool) -> Self {
        VectorSum { is_average, ..VectorSum::default() }
    }

    fn add_totals(&mut self, word: &mut u64, totals: VectorTotals) -> Result<()> {
        let bytes = totals.with_stored(self.sums.get(*word).unwrap_or_default())?.stored();
        *word = if bytes.is_empty() { 0 } else { self.sums.put(&bytes)? };
        Ok(())
    }
}

impl IncrementalAggregate for VectorSum {
    fn words(&self) -> usize {
        1
    }

    fn update(
        &mut self,
        mut records: GroupRecordsMut<'_>,
        input: &AggRows<'_>,
        arguments: &[ArrayRef],
    ) -> Result<()> {
        let (vectors, mut rows) = (VectorColumn::new(&arguments[0]), Vec::new());
        input.each(|row, slot, weight| rows.push((slot, row, weight)));
        rows.sort_unstable();
        for group in rows.chunk_by(|a, b| a.0 == b.0) {
            let mut totals = VectorTotals::default();
            group.iter().for_each(|(_, row, weight)| totals.add(vectors.value(*row), *weight));
            self.add_totals(&mut records.of::<1>(group[0].0)[0], totals)?;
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
            self.add_totals(
                &mut records.of::<1>(*slot as usize)[0],
                VectorTotals::default().with_stored(stored.unwrap_or_default())?,
            )?;
        }
        Ok(1)
    }

    fn results(&self, records: GroupRecords<'_>, overflows: &mut Vec<usize>) -> Result<ArrayRef> {
        let result = |(position, words): (usize, &[u64])| {
            let VectorTotals(totals) =
                VectorTotals::default().with_stored(self.sums.get(words[0]).unwrap_or_default())?;
            let Some((count, sums)) = totals.values().find(|(count, _)| *count > 0) else {
                return Ok(None);
            };
            let values: Vec<f32> = sums
                .iter()
                .map(|sum| sum.quotient(if self.is_average { *count } else { 1 }) as f32)
                .collect();
            let is_valid = totals.len() == 1 && vector::check(&values).is_ok();
            overflows.extend((!is_valid).then_some(position));
            Ok(is_valid.then_some(values))
        };
        Ok(vector::column(records.iter().enumerate().map(result).collect::<Result<Vec<_>>>()?))
    }

    fn compact(&mut self, records: GroupRecordsMut<'_>, evicted: bool) {
        self.sums.compact(records, evicted);
    }

    fn memory_bytes(&self) -> usize {
        self.sums.memory_bytes()
    }
}
