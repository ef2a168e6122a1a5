//! Sequences, which also back SERIAL and identity columns.

use arrow::datatypes::DataType;
use eddyline_types::ObjectId;
use serde::{Deserialize, Serialize};

/// A sequence's definition and allocation state. Frontends allocate blocks; values that are unused
/// when a frontend stops are skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sequence {
    /// Int16, Int32 or Int64.
    pub data_type: DataType,
    pub start: i64,
    /// Never 0.
    pub increment: i64,
    pub min: i64,
    pub max: i64,
    /// Minimum number of values that a frontend allocates at a time.
    pub cache: i64,
    /// CYCLE.
    pub cycles: bool,
    /// The first unallocated value; `None` if the sequence is exhausted.
    pub next: Option<i64>,
    /// Whether a value was ever allocated.
    pub is_called: bool,
    /// The table and column that it belongs to: it is dropped with the table.
    pub owner: Option<(ObjectId, String)>,
    /// Rises with every change but an allocation. Blocks of an earlier version are invalid.
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub version: u64,
}

/// An allocated range of values: `first`, `first + increment`, and so on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SequenceAllocation {
    pub first: i64,
    pub count: u64,
}

impl Sequence {
    /// Allocates up to `count` values; `None` if the sequence is exhausted.
    pub fn take(&mut self, count: u64) -> Option<SequenceAllocation> {
        let first = self.next?;
        let (from, step) = (i128::from(first), i128::from(self.increment));
        let room = if step > 0 { i128::from(self.max) - from } else { from - i128::from(self.min) };
        let count = i128::from(count.max(1)).min(room / step.abs() + 1);
        let after = from + step * count;
        self.next = match i64::try_from(after) {
            Ok(after) if (self.min..=self.max).contains(&after) => Some(after),
            _ if self.cycles => Some(if step > 0 { self.min } else { self.max }),
            _ => None,
        };
        self.is_called = true;
        Some(SequenceAllocation { first, count: count as u64 })
    }

    /// Makes it the next version of `old`. Nodes of the last release know no versions.
    pub fn succeed(&mut self, old: &Sequence, catalog: &crate::Catalog) {
        self.version = old.version + u64::from(!catalog.is_upgrading());
    }

    /// As `setval`: the next value is `value` or, if `is_called`, the one after it.
    pub fn set(&mut self, value: i64, is_called: bool) {
        (self.next, self.is_called) = (Some(value), false);
        if is_called {
            self.take(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sequence(increment: i64, min: i64, max: i64, cycles: bool) -> Sequence {
        let start = if increment > 0 { min } else { max };
        let data_type = DataType::Int64;
        Sequence {
            data_type,
            start,
            increment,
            min,
            max,
            cache: 1,
            cycles,
            next: Some(start),
            is_called: false,
            owner: None,
            version: 0,
        }
    }

    /// All numbers of a sequence, taken in blocks.
    fn taken(mut sequence: Sequence, block: u64, count: usize) -> Vec<i64> {
        let mut all = Vec::new();
        while let Some(block) = sequence.take(block).filter(|_| all.len() < count) {
            all.extend((0..block.count as i64).map(|i| block.first + i * sequence.increment));
        }
        all.truncate(count);
        all
    }

    #[test]
    fn blocks_of_any_size_give_the_same_numbers() {
        for block in [1, 2, 3, 100, u64::MAX] {
            assert_eq!(taken(sequence(2, 1, 8, false), block, 99), [1, 3, 5, 7]);
            assert_eq!(taken(sequence(-3, -5, 3, false), block, 99), [3, 0, -3]);
            assert_eq!(taken(sequence(1, 1, 3, true), block, 7), [1, 2, 3, 1, 2, 3, 1]);
            assert_eq!(taken(sequence(-2, 1, 4, true), block, 5), [4, 2, 4, 2, 4]);
            assert_eq!(
                taken(sequence(1, i64::MAX - 1, i64::MAX, false), block, 9),
                [i64::MAX - 1, i64::MAX]
            );
            assert_eq!(
                taken(sequence(i64::MIN, i64::MIN, i64::MAX, false), block, 9),
                [i64::MAX, -1]
            );
        }
    }

    #[test]
    fn a_set_value_is_the_next_or_the_last() {
        let mut s = sequence(1, 1, 10, false);
        s.set(5, true);
        assert_eq!((s.take(1).map(|b| b.first), s.next), (Some(6), Some(7)));
        s.set(10, false);
        assert_eq!(
            (s.is_called, s.take(5)),
            (false, Some(SequenceAllocation { first: 10, count: 1 }))
        );
        assert_eq!(s.take(1), None);
    }
}
