//! `regr_sxy`, the sum of `(x - avg(x)) * (y - avg(y))`, from which variance, covariance,
//! correlation and regression follow.
//!
//! The sums of x, y and x * y are exact, so the result does not depend on order, and an outlier
//! that is retracted leaves nothing behind.

use super::IncrementalAggregate;
use super::dyadic::{DyadicRational, split};
use crate::agg::records::{AggRows, ByteArena, GroupRecords, GroupRecordsMut, add};
use arrow::array::{ArrayRef, AsArray, BinaryArray, Float64Array};
use arrow::datatypes::Float64Type;
use eddyline_types::Result;
use hashbrown::HashMap;
use num_bigint::BigInt;
use std::sync::Arc;

/// Three words: a reference to the sums, the count of pairs, and the count of pairs with NaN or an
/// infinity.
#[derive(Default)]
pub struct CoMoment {
    sums: ByteArena,
}

/// The sums of x, of y and of x * y.
#[derive(Default)]
struct CoMomentSums([DyadicRational; 3]);

impl CoMomentSums {
    fn add_pair(&mut self, x: f64, y: f64, weight: i64) {
        let ((x, x_power), (y, y_power)) = (split(x), split(y));
        self.0[0].add((i128::from(x) * i128::from(weight)).into(), x_power);
        self.0[1].add((i128::from(y) * i128::from(weight)).into(), y_power);
        self.0[2].add(BigInt::from(i128::from(x) * i128::from(y)) * weight, x_power + y_power);
    }

    /// Adds stored sums; no bytes stand for zeros.
    fn add_stored(&mut self, mut bytes: &[u8]) -> Result<()> {
        self.0
            .iter_mut()
            .take(if bytes.is_empty() { 0 } else { 3 })
            .try_for_each(|sum| sum.add_written(&mut bytes))
    }

    /// `None` if all are zero.
    fn stored(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        self.0.iter().for_each(|sum| sum.write(&mut bytes));
        self.0.iter().any(|sum| !sum.is_zero()).then_some(bytes)
    }

    fn co_moment(self, count: i64) -> f64 {
        let [x, y, mut product] = self.0;
        product.mantissa *= count;
        product.add(-(x.mantissa * y.mantissa), x.exponent + y.exponent);
        product.quotient(count)
    }
}

impl CoMoment {
    fn add_sums(&mut self, word: &mut u64, mut sums: CoMomentSums) -> Result<()> {
        sums.add_stored(self.sums.get(*word).unwrap_or_default())?;
        *word = sums.stored().map_or(Ok(0), |bytes| self.sums.put(&bytes))?;
        Ok(())
    }
}

impl IncrementalAggregate for CoMoment {
    fn words(&self) -> usize {
        3
    }

    fn update(
        &mut self,
        mut records: GroupRecordsMut<'_>,
        input: &AggRows<'_>,
        arguments: &[ArrayRef],
    ) -> Result<()> {
        let [xs, ys] = [0, 1].map(|at| arguments[at].as_primitive::<Float64Type>().values());
        let mut deltas: HashMap<usize, CoMomentSums> = HashMap::new();
        input.each(|row, slot, weight| {
            let words = records.of::<3>(slot);
            add(&mut words[1], weight);
            match xs[row].is_finite() && ys[row].is_finite() {
                true => deltas.entry(slot).or_default().add_pair(xs[row], ys[row], weight),
                false => add(&mut words[2], weight),
            }
        });
        deltas
            .into_iter()
            .try_for_each(|(slot, sums)| self.add_sums(&mut records.of::<1>(slot)[0], sums))
    }

    fn state(&self, records: GroupRecords<'_>) -> Result<Vec<ArrayRef>> {
        let sums = BinaryArray::from_iter_values(
            records.iter().map(|words| self.sums.get(words[0]).unwrap_or_default()),
        );
        Ok(vec![Arc::new(sums), records.counts(1), records.counts(2)])
    }

    fn merge(
        &mut self,
        mut records: GroupRecordsMut<'_>,
        slots: &[u32],
        columns: &[ArrayRef],
    ) -> Result<usize> {
        for (slot, stored) in slots.iter().zip(columns[0].as_binary::<i32>()) {
            let mut sums = CoMomentSums::default();
            sums.add_stored(stored.unwrap_or_default())?;
            self.add_sums(&mut records.of::<1>(*slot as usize)[0], sums)?;
        }
        (1..3).for_each(|word| records.add_counts(slots, word, &columns[word]));
        Ok(3)
    }

    fn results(&self, records: GroupRecords<'_>, overflows: &mut Vec<usize>) -> Result<ArrayRef> {
        let result = |(position, words): (usize, &[u64])| {
            let (count, mut sums) = (words[1] as i64, CoMomentSums::default());
            if count <= 0 || words[2] as i64 > 0 {
                return Ok((count > 0).then_some(f64::NAN));
            }
            sums.add_stored(self.sums.get(words[0]).unwrap_or_default())?;
            let value = Some(sums.co_moment(count)).filter(|value| value.is_finite());
            overflows.extend(value.is_none().then_some(position));
            Ok(value)
        };
        Ok(Arc::new(records.iter().enumerate().map(result).collect::<Result<Float64Array>>()?))
    }

    fn compact(&mut self, records: GroupRecordsMut<'_>, evicted: bool) {
        self.sums.compact(records, evicted);
    }

    fn memory_bytes(&self) -> usize {
        self.sums.memory_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spread(changes: &[(f64, i64)]) -> f64 {
        let mut stored = Vec::new();
        for (value, weight) in changes {
            let mut sums = CoMomentSums::default();
            sums.add_pair(*value, *value, *weight);
            sums.add_stored(&stored).unwrap();
            stored = sums.stored().unwrap_or_default();
        }
        let mut sums = CoMomentSums::default();
        sums.add_stored(&stored).unwrap();
        sums.co_moment(changes.iter().map(|change| change.1).sum())
    }

    #[test]
    fn neither_an_offset_nor_a_retracted_outlier_costs_digits() {
        assert_eq!(
            spread(&[(1e15 + 4.0, 1), (1e15 + 7.0, 1), (1e15 + 13.0, 1), (1e15 + 16.0, 1)]),
            90.0
        );
        assert_eq!(
            spread(&[
                (f64::MAX, 1),
                (0.5, 1),
                (5e-324, 2),
                (-1.5, 1),
                (f64::MAX, -1),
                (5e-324, -2)
            ]),
            2.0
        );
        assert_eq!(spread(&[(0.1, 3), (0.0, 1), (0.0, -1)]), 0.0);
        assert_eq!(spread(&[(1e-150, 1), (-1e-150, 1)]), 2.0 * (1e-150 * 1e-150));
        assert_eq!(spread(&[(1e200, 1), (-1e200, 1)]), f64::INFINITY);
    }
}
