//! The replicated memtable: rows of small checkpoints, which are durable in the Raft log and not
//! yet in an SST.
//!
//! Its rows are newer than those of their tables in any file. A large checkpoint of the same tables
//! would break that, so it *seals* the blocks before it. A sealed segment has a place among the
//! files of level 0, and the SST of its flush takes that place.

use crate::persistent::PersistentMap;
use eddyline_types::{Epoch, TableId};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;

/// Sorted rows that one node wrote to one table in one checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedBlock {
    pub table: TableId,
    pub epoch: Epoch,
    pub rows: u32,
    /// Only the store decodes them.
    #[serde(with = "crate::codec::byte_string")]
    pub bytes: Vec<u8>,
}

/// Consecutive blocks that have one place among the files of level 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemtableSegment {
    /// Sequence numbers.
    pub blocks: Range<u64>,
    /// Files of level 0 that are newer; 0 unless it is sealed.
    pub newer_files: usize,
}

/// Logged blocks in commit order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memtable {
    blocks: PersistentMap<u64, Arc<LoggedBlock>>,
    /// The sequence number of the oldest block.
    first: u64,
    bytes: u64,
    /// The end of each sealed segment, oldest first, and how many files are newer.
    seals: Vec<(u64, usize)>,
}

impl Memtable {
    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// The encoded size of all blocks.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The sequence numbers of all blocks.
    pub fn sequence(&self) -> Range<u64> {
        self.first..self.first + self.blocks.len() as u64
    }

    /// All blocks, oldest first.
    pub fn blocks(&self) -> impl Iterator<Item = &Arc<LoggedBlock>> {
        self.blocks.values()
    }

    /// The blocks with these sequence numbers.
    pub fn range(&self, numbers: Range<u64>) -> impl Iterator<Item = &Arc<LoggedBlock>> {
        numbers.filter_map(|number| self.blocks.get(&number))
    }

    /// Oldest first; none is empty.
    pub fn segments(&self) -> impl Iterator<Item = MemtableSegment> {
        let mut start = self.first;
        let ends = self.seals.iter().copied().chain([(self.sequence().end, 0)]);
        ends.map(move |(end, newer_files)| MemtableSegment {
            blocks: std::mem::replace(&mut start, end)..end,
            newer_files,
        })
        .filter(|segment| !segment.blocks.is_empty())
    }

    /// How many of the newest files of level 0 lie above a sealed segment. Compaction must leave
    /// them in place.
    pub fn pinned_files(&self) -> usize {
        self.seals.first().map_or(0, |(_, newer_files)| *newer_files)
    }

    pub(crate) fn push(&mut self, block: Arc<LoggedBlock>) {
        self.bytes += block.bytes.len() as u64;
        let number = self.sequence().end;
        self.blocks.insert(number, block);
    }

    /// Notes that a checkpoint appends files to level 0.
    pub(crate) fn add_files(&mut self, count: usize, has_table: impl Fn(TableId) -> bool) {
        let unsealed = self.seals.last().map_or(self.first, |(end, _)| *end)..self.sequence().end;
        if self.range(unsealed.clone()).any(|block| has_table(block.table)) {
            self.seals.push((unsealed.end, 0));
        }
        self.seals.iter_mut().for_each(|(_, newer_files)| *newer_files += count);
    }

    /// Removes flushed blocks and returns how many files are newer than they are; `None` unless
    /// they begin the oldest segment.
    pub(crate) fn remove(&mut self, flushed: &Range<u64>) -> Option<usize> {
        let oldest = self.segments().next().filter(|oldest| {
            oldest.blocks.start == flushed.start && flushed.end <= oldest.blocks.end
        })?;
        self.bytes -=
            self.range(flushed.clone()).map(|block| block.bytes.len() as u64).sum::<u64>();
        self.blocks = self
            .blocks
            .range(flushed.end..)
            .map(|(number, block)| (*number, block.clone()))
            .collect();
        self.first = flushed.end;
        self.seals.retain(|(end, _)| *end > flushed.end);
        Some(oldest.newer_files)
    }
}
