//! `sum` and `avg` of floats. Sums are compensated (Neumaier 1974), count NaN and infinities apart
//! and carry multiples of 2^1023, so a retraction takes back exactly what was added.

use super::IncrementalAggregate;
use crate::agg::counts::OrderedCounts;
use crate::agg::records::{AggRows, GroupRecords, GroupRecordsMut, add};
use arrow::array::{ArrayRef, AsArray, Float64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type};
use eddyline_types::Result;
use std::sync::Arc;

/// Seven words: the sum, its compensation, the counts of NaN, +inf, -inf and of all values, and how
/// many times 2^1023 belongs to the sum.
pub struct FloatSum {
    pub is_average: bool,
    pub output: DataType,
}

/// 2^1023, half the range of a double. The running sum stays below it.
const CARRIED: f64 = f64::from_bits(2046 << 52);

/// Adds with compensation.
fn add_float(words: &mut [u64], x: f64) {
    let sum = f64::from_bits(words[0]);
    let t = sum + x;
    if t.abs() >= CARRIED {
        let (larger, smaller) = if sum.abs() >= x.abs() { (sum, x) } else { (x, sum) };
        // The operand is at least half of the amount subtracted, so the difference is exact.
        words[0] = smaller.to_bits();
        add(&mut words[6], if larger > 0.0 { 1 } else { -1 });
        return add_float(words, larger - CARRIED.copysign(larger));
    }
    let lost = if sum.abs() >= x.abs() { (sum - t) + x } else { (x - t) + sum };
    words[0] = t.to_bits();
    words[1] = (f64::from_bits(words[1]) + lost).to_bits();
}

fn total(words: &[u64]) -> f64 {
    let (nan, inf, neg) = (words[2] as i64, words[3] as i64, words[4] as i64);
    match (nan > 0 || inf > 0 && neg > 0, inf > 0, neg > 0) {
        (true, _, _) => f64::NAN,
        (false, true, _) => f64::INFINITY,
        (false, false, true) => f64::NEG_INFINITY,
        (false, false, false) => {
            match (f64::from_bits(words[0]) + f64::from_bits(words[1]), words[6] as i64) {
                (sum, 0) => sum,
                // Add halves, because the parts may overflow even if the sum does not.
                (sum, carried) => (carried as f64 * (CARRIED / 2.0) + sum / 2.0) * 2.0,
            }
        }
    }
}

impl IncrementalAggregate for FloatSum {
    fn words(&self) -> usize {
        7
    }

    fn update(
        &mut self,
        mut records: GroupRecordsMut<'_>,
        input: &AggRows<'_>,
        arguments: &[ArrayRef],
    ) -> Result<()> {
        let wide = cast(&arguments[0], &DataType::Float64)?;
        let values = wide.as_primitive::<Float64Type>().values();
        input.each(|row, slot, weight| {
            let words = records.of::<7>(slot);
            match values[row] {
                v if v.is_nan() => add(&mut words[2], weight),
                f64::INFINITY => add(&mut words[3], weight),
                f64::NEG_INFINITY => add(&mut words[4], weight),
                v if (v * weight as f64).is_finite() => add_float(words, v * weight as f64),
                v => (0..weight.unsigned_abs())
                    .for_each(|_| add_float(words, if weight < 0 { -v } else { v })),
            }
            add(&mut words[5], weight);
        });
        Ok(())
    }

    fn state(&self, records: GroupRecords<'_>) -> Result<Vec<ArrayRef>> {
        let float = |word: usize| -> ArrayRef {
            Arc::new(Float64Array::from_iter_values(
                records.iter().map(|r| f64::from_bits(r[word])),
            ))
        };
        Ok((0..2).map(float).chain((2..7).map(|word| records.counts(word))).collect())
    }

    fn merge(
        &mut self,
        mut records: GroupRecordsMut<'_>,
        slots: &[u32],
        columns: &[ArrayRef],
    ) -> Result<usize> {
        let [sums, lost] = [0, 1].map(|word| columns[word].as_primitive::<Float64Type>().values());
        for (row, slot) in slots.iter().enumerate() {
            let words = records.of::<7>(*slot as usize);
            add_float(words, sums[row]);
            words[1] = (f64::from_bits(words[1]) + lost[row]).to_bits();
        }
        (2..7).for_each(|word| records.add_counts(slots, word, &columns[word]));
        Ok(7)
    }

    fn results(&self, records: GroupRecords<'_>, _overflows: &mut Vec<usize>) -> Result<ArrayRef> {
        let result = |words: &[u64]| {
            let count = words[5] as i64;
            (count > 0)
                .then(|| if self.is_average { total(words) / count as f64 } else { total(words) })
        };
        Ok(cast(&records.iter().map(result).collect::<Float64Array>(), &self.output)?)
    }

    fn is_zero(&self, words: &[u64]) -> bool {
        words[2..].iter().all(|word| *word == 0)
    }

    /// Clears the rounding residue of an empty group, whose sum is exactly 0.
    fn settle(&mut self, words: &mut [u64], _values: Option<&OrderedCounts>) -> Result<()> {
        if words[5] == 0 {
            (words[0], words[1], words[6]) = (0, 0, 0);
        }
        Ok(())
    }
}
