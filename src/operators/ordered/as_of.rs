//! ASOF JOIN. A partition holds its right rows, then its left rows, each in order of time, so a
//! match is a binary search.
//!
//! A changed right row affects only the left rows between it and the next right row.

use super::rows::{PartitionChange, SortedPartitions};
use crate::state::column::NIL;
use arrow::array::{ArrayRef, BooleanArray};
use arrow::datatypes::DataType;
use eddyline_protocol::plan::AsOfNode;
use eddyline_types::{KeyCodec, KeyField, Result};
use std::ops::Range;
use std::sync::Arc;

/// Finds the closest right row for each left row of a partition.
pub struct AsOfMatcher {
    node: AsOfNode,
    /// `true` in key encoding.
    left: Vec<u8>,
}

/// Inserted and retracted left rows, with the columns of their matches.
pub struct MatchedRows {
    /// Numbers in the arena.
    pub rows: Vec<u32>,
    /// The signed weight of each row.
    pub weights: Vec<i64>,
    /// NULL where nothing matches.
    pub values: Vec<ArrayRef>,
}

/// One partition as it is now.
struct AsOfPartition<'a> {
    matcher: &'a AsOfMatcher,
    partitions: &'a SortedPartitions,
    /// Where the side starts in a row's key.
    prefix: usize,
    right: &'a [u32],
    left: &'a [u32],
}

impl<'a> AsOfPartition<'a> {
    fn of(
        matcher: &'a AsOfMatcher,
        partitions: &'a SortedPartitions,
        slot: u32,
        prefix: usize,
    ) -> Self {
        let (list, sides) = (
            partitions.list(slot),
            AsOfPartition { matcher, partitions, prefix, right: &[], left: &[] },
        );
        let (right, left) = list.split_at(list.partition_point(|row| !sides.is_left(*row)));
        AsOfPartition { right, left, ..sides }
    }

    fn is_left(&self, row: u32) -> bool {
        self.partitions.order_bytes(row)[self.prefix..].starts_with(&self.matcher.left)
    }

    fn time(&self, row: u32) -> &'a [u8] {
        &self.partitions.order_bytes(row)[self.prefix + self.matcher.left.len()..]
    }

    fn closest(&self, row: u32) -> u32 {
        let (time, is_inclusive) = (self.time(row), self.matcher.node.is_inclusive);
        let before = self.right.partition_point(|right| {
            if is_inclusive { self.time(*right) <= time } else { self.time(*right) < time }
        });
        before.checked_sub(1).map_or(NIL, |at| self.right[at])
    }

    /// The left rows from the time of a right row to that of the next one.
    fn span(&self, right: u32) -> Range<usize> {
        let time = self.time(right);
        let next = self.right.get(self.right.partition_point(|row| self.time(*row) <= time));
        let end = next.map_or(self.left.len(), |next| {
            self.left.partition_point(|row| self.time(*row) <= self.time(*next))
        });
        self.left.partition_point(|row| self.time(*row) < time)..end
    }

    /// Each left row that a change can affect, with its weight and its match before the change.
    fn affected(&self, change: &PartitionChange) -> Vec<(u32, i64, u32)> {
        let (mut spans, mut rows) = (Vec::new(), Vec::new());
        for (row, _) in self.partitions.deltas(change) {
            if self.is_left(row) { rows.push(row) } else { spans.push(self.span(row)) }
        }
        spans.sort_unstable_by_key(|span| span.start);
        let mut done = 0;
        for span in spans {
            rows.extend(&self.left[span.start.max(done)..span.end.max(done)]);
            done = done.max(span.end);
        }
        rows.sort_unstable();
        rows.dedup();
        let mut added = change.added().to_vec();
        added.sort_unstable();
        let before = |row: u32| match added.binary_search(&row) {
            Ok(_) => (row, 0, NIL),
            Err(_) => (row, self.partitions.weight(row), self.closest(row)),
        };
        rows.into_iter().map(before).collect()
    }
}

impl AsOfMatcher {
    /// For the rows of a node.
    pub fn new(node: &AsOfNode) -> Result<Self> {
        let left: ArrayRef = Arc::new(BooleanArray::from(vec![true]));
        let left =
            KeyCodec::new(vec![KeyField::ascending(DataType::Boolean)])?.encode(&[left], 1)?;
        Ok(AsOfMatcher { node: node.clone(), left: left.value(0).to_vec() })
    }

    /// Applies changes and returns what they do to the output.
    pub fn apply(
        &self,
        partitions: &mut SortedPartitions,
        changes: &[PartitionChange],
    ) -> Result<MatchedRows> {
        let prefixes = partitions
            .prefix_lengths(&changes.iter().map(|change| change.slot).collect::<Vec<_>>())?;
        let mut deltas: Vec<(u32, i64, u32)> = Vec::new();
        for (change, prefix) in changes.iter().zip(prefixes) {
            let affected =
                AsOfPartition::of(self, partitions, change.slot, prefix).affected(change);
            partitions.apply(change)?;
            let sides = AsOfPartition::of(self, partitions, change.slot, prefix);
            for (row, old_weight, old_match) in affected {
                match (partitions.weight(row), sides.closest(row)) {
                    (weight, closest) if closest == old_match => {
                        deltas.push((row, weight - old_weight, closest))
                    }
                    (weight, closest) => {
                        deltas.extend([(row, -old_weight, old_match), (row, weight, closest)])
                    }
                }
            }
        }
        deltas.retain(|(_, weight, _)| *weight != 0);
        let (rows, weights, matches): (Vec<u32>, Vec<i64>, Vec<u32>) = deltas.into_iter().collect();
        let values = self
            .node
            .values
            .iter()
            .map(|column| partitions.gather(*column, &matches))
            .collect::<Result<_>>()?;
        Ok(MatchedRows { rows, weights, values })
    }
}
