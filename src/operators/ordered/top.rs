//! Top-N: selects the first rows of a partition and computes how they changed.

use super::rows::SortedPartitions;
use eddyline_protocol::plan::{RankFunction, TopNNode};

/// A row of the top-N result.
pub struct TopNEntry {
    row: u32,
    copies: i64,
    rank: i64,
}

/// Inserted and retracted rows, with their ranks.
#[derive(Default)]
pub struct TopNDeltas {
    /// Numbers in the arena.
    pub rows: Vec<u32>,
    /// 0 if the rank is not in the output.
    pub ranks: Vec<i64>,
    /// The signed weight of each row.
    pub weights: Vec<i64>,
}

impl TopNDeltas {
    fn push(&mut self, entry: &TopNEntry, weight: i64) {
        self.rows.push(entry.row);
        self.ranks.push(entry.rank);
        self.weights.push(weight);
    }
}

/// A partition's top-N rows, and the length of the list prefix that must be kept if no row is ever
/// retracted.
pub fn first_rows(rows: &SortedPartitions, slot: u32, node: &TopNNode) -> (Vec<TopNEntry>, usize) {
    first_of(rows, rows.list(slot), &|row| rows.weight(row), node)
}

/// The same for some of its rows, with other weights.
pub fn first_of(
    rows: &SortedPartitions,
    list: &[u32],
    weight: &impl Fn(u32) -> i64,
    node: &TopNNode,
) -> (Vec<TopNEntry>, usize) {
    let limit = node.limit.map_or(i64::MAX, |l| i64::try_from(l).unwrap_or(i64::MAX));
    let offset = i64::try_from(node.offset).unwrap_or(i64::MAX);
    let (mut before, mut rank, mut dense) = (0i64, 0, 0);
    let mut entries = Vec::new();
    for (i, row) in list.iter().enumerate() {
        if node.rank != RankFunction::RowNumber && (i == 0 || !rows.are_peers(list[i - 1], *row)) {
            (rank, dense) = (before + 1, dense + 1);
        }
        let number = match node.rank {
            RankFunction::RowNumber => before + 1,
            RankFunction::Rank => rank,
            RankFunction::DenseRank => dense,
        };
        if number > limit {
            return (entries, i);
        }
        let end = before.saturating_add(weight(*row));
        let (from, to) = (
            before.max(offset),
            if node.rank == RankFunction::RowNumber { end.min(limit) } else { end },
        );
        before = end;
        if to <= from {
            continue;
        }
        if node.numbered && node.rank == RankFunction::RowNumber {
            entries.extend((from + 1..=to).map(|rank| TopNEntry { row: *row, copies: 1, rank }));
        } else {
            entries.push(TopNEntry {
                row: *row,
                copies: to - from,
                rank: if node.numbered { number } else { 0 },
            });
        }
    }
    (entries, list.len())
}

/// Appends the delta between two sorted results.
pub fn difference(
    rows: &SortedPartitions,
    before: &[TopNEntry],
    after: &[TopNEntry],
    out: &mut TopNDeltas,
) {
    let (mut i, mut j) = (0, 0);
    loop {
        let old_goes = match (before.get(i), after.get(j)) {
            (None, None) => return,
            (Some(old), Some(new)) if (old.row, old.rank) == (new.row, new.rank) => {
                if old.copies != new.copies {
                    out.push(new, new.copies - old.copies);
                }
                (i, j) = (i + 1, j + 1);
                continue;
            }
            (Some(old), Some(new)) if old.row == new.row => old.rank < new.rank,
            (Some(old), Some(new)) => rows.is_before(old.row, new.row),
            (old, _) => old.is_some(),
        };
        if old_goes {
            out.push(&before[i], -before[i].copies);
            i += 1;
        } else {
            out.push(&after[j], after[j].copies);
            j += 1;
        }
    }
}
