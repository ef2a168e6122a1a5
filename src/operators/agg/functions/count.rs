//! `count`.

use super::Aggregate;
use crate::agg::records::{Input, Records, RecordsMut, add};
use arrow::array::ArrayRef;
use eddyline_types::Result;

/// One word: the count.
pub struct Count {
    /// `count(*)` has no word of its own: it reads the group's row count.
    pub is_row_count: bool,
}

impl Aggregate for Count {
    fn words(&self) -> usize {
        usize::from(!self.is_row_count)
    }

    fn update(&mut self, mut records: RecordsMut<'_>, input: &Input<'_>, _arguments: &[ArrayRef]) -> Result<()> {
        if !self.is_row_count {
            input.each(|_, slot, weight| add(&mut records.of::<1>(slot)[0], weight));
        }
        Ok(())
    }

    fn state(&self, records: Records<'_>) -> Result<Vec<ArrayRef>> {
        Ok(vec![records.counts(0)])
    }

    fn merge(&mut self, mut records: RecordsMut<'_>, slots: &[u32], columns: &[ArrayRef]) -> Result<usize> {
        if !self.is_row_count {
            records.add_counts(slots, 0, &columns[0]);
        }
        Ok(1)
    }

    fn results(&self, records: Records<'_>, _overflows: &mut Vec<usize>) -> Result<ArrayRef> {
        Ok(records.counts(0))
    }
}

#[cfg(test)]
pub fn model(values: &[i64]) -> String {
    values.len().to_string()
}
