//! `count`.

use super::IncrementalAggregate;
use crate::agg::records::{AggRows, GroupRecords, GroupRecordsMut, add};
use arrow::array::ArrayRef;
use eddyline_types::Result;

/// One word: the count.
pub struct CountAggregate {
    /// `count(*)` has no word of its own: it reads the group's row count.
    pub is_row_count: bool,
}

impl IncrementalAggregate for CountAggregate {
    fn words(&self) -> usize {
        usize::from(!self.is_row_count)
    }

    fn update(
        &mut self,
        mut records: GroupRecordsMut<'_>,
        input: &AggRows<'_>,
        _arguments: &[ArrayRef],
    ) -> Result<()> {
        if !self.is_row_count {
            input.each(|_, slot, weight| add(&mut records.of::<1>(slot)[0], weight));
        }
        Ok(())
    }

    fn state(&self, records: GroupRecords<'_>) -> Result<Vec<ArrayRef>> {
        Ok(vec![records.counts(0)])
    }

    fn merge(
        &mut self,
        mut records: GroupRecordsMut<'_>,
        slots: &[u32],
        columns: &[ArrayRef],
    ) -> Result<usize> {
        if !self.is_row_count {
            records.add_counts(slots, 0, &columns[0]);
        }
        Ok(1)
    }

    fn results(&self, records: GroupRecords<'_>, _overflows: &mut Vec<usize>) -> Result<ArrayRef> {
        Ok(records.counts(0))
    }
}
