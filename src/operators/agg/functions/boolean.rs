//! `bool_and` and `bool_or`.

use super::IncrementalAggregate;
use crate::agg::records::{AggRows, GroupRecords, GroupRecordsMut, add};
use arrow::array::{ArrayRef, AsArray, BooleanArray};
use eddyline_types::Result;
use std::sync::Arc;

/// Two words: the counts of true and of false.
pub struct BooleanAggregate {
    pub is_or: bool,
}

impl IncrementalAggregate for BooleanAggregate {
    fn words(&self) -> usize {
        2
    }

    fn update(
        &mut self,
        mut records: GroupRecordsMut<'_>,
        input: &AggRows<'_>,
        arguments: &[ArrayRef],
    ) -> Result<()> {
        let values = arguments[0].as_boolean().values();
        input.each(|row, slot, weight| {
            add(&mut records.of::<2>(slot)[usize::from(!values.value(row))], weight)
        });
        Ok(())
    }

    fn state(&self, records: GroupRecords<'_>) -> Result<Vec<ArrayRef>> {
        Ok(vec![records.counts(0), records.counts(1)])
    }

    fn merge(
        &mut self,
        mut records: GroupRecordsMut<'_>,
        slots: &[u32],
        columns: &[ArrayRef],
    ) -> Result<usize> {
        (0..2).for_each(|word| records.add_counts(slots, word, &columns[word]));
        Ok(2)
    }

    fn results(&self, records: GroupRecords<'_>, _overflows: &mut Vec<usize>) -> Result<ArrayRef> {
        let result = |words: &[u64]| match (words[0] as i64 > 0, words[1] as i64 > 0) {
            (false, false) => None,
            (true, true) => Some(self.is_or),
            (has_true, _) => Some(has_true),
        };
        Ok(Arc::new(records.iter().map(result).collect::<BooleanArray>()))
    }
}
