//! The inputs of an accumulator: its words in the group records, and the selected rows of a chunk.

use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::Int64Type;
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

/// A view of records of `stride` words. The call's words start at offset `at`.
#[derive(Clone, Copy)]
pub struct GroupRecords<'a> {
    pub words: &'a [u64],
    pub stride: usize,
    pub at: usize,
}

impl<'a> GroupRecords<'a> {
    /// Each record from the call's first word on.
    pub fn iter(self) -> impl ExactSizeIterator<Item = &'a [u64]> {
        self.words.chunks_exact(self.stride).map(move |record| &record[self.at..])
    }

    /// One of the call's words as a column.
    pub fn counts(self, word: usize) -> ArrayRef {
        Arc::new(Int64Array::from_iter_values(self.iter().map(|record| record[word] as i64)))
    }
}

/// [`GroupRecords`] that can be changed.
pub struct GroupRecordsMut<'a> {
    pub words: &'a mut [u64],
    pub stride: usize,
    pub at: usize,
}

impl GroupRecordsMut<'_> {
    /// The call's first `N` words of a group.
    #[inline(always)]
    pub fn of<const N: usize>(&mut self, slot: usize) -> &mut [u64] {
        let first = slot * self.stride + self.at;
        &mut self.words[first..first + N]
    }

    /// The inverse of [`GroupRecords::counts`]: adds a column to one of the call's words.
    pub fn add_counts(&mut self, slots: &[u32], word: usize, counts: &ArrayRef) {
        for (slot, count) in slots.iter().zip(counts.as_primitive::<Int64Type>().values()) {
            add(&mut self.words[*slot as usize * self.stride + self.at + word], *count);
        }
    }
}

/// The rows of a chunk that a call aggregates.
pub struct AggRows<'a> {
    /// The group of each row.
    pub slots: &'a [u32],
    /// Rows that pass FILTER and have no NULL argument; `None`: all.
    pub select: Option<&'a BooleanBuffer>,
    /// Weights; `None`: all 1.
    pub weights: Option<&'a [i64]>,
}

impl AggRows<'_> {
    /// Calls `f(row, group, weight)` for every selected row.
    #[inline(always)]
    pub fn each(&self, mut f: impl FnMut(usize, usize, i64)) {
        match (self.select, self.weights) {
            (None, None) => self.slots.iter().enumerate().for_each(|(i, s)| f(i, *s as usize, 1)),
            (None, Some(w)) => {
                self.slots.iter().zip(w).enumerate().for_each(|(i, (s, w))| f(i, *s as usize, *w))
            }
            (Some(select), None) => {
                select.set_indices().for_each(|i| f(i, self.slots[i] as usize, 1))
            }
            (Some(select), Some(w)) => {
                select.set_indices().for_each(|i| f(i, self.slots[i] as usize, w[i]))
            }
        }
    }
}

/// Adds to a signed count.
#[inline(always)]
pub fn add(word: &mut u64, weight: i64) {
    *word = word.wrapping_add(weight as u64);
}

#[inline(always)]
pub fn read128(words: &[u64]) -> i128 {
    (u128::from(words[1]) << 64 | u128::from(words[0])) as i128
}

#[inline(always)]
pub fn write128(words: &mut [u64], value: i128) {
    words[0] = value as u64;
    words[1] = (value >> 64) as u64;
}

/// Variable-length values, each referenced by one word of a record (0: no value). Values are never
/// overwritten, because the record's copy from the start of the epoch still refers to the old one.
#[derive(Default)]
pub struct ByteArena {
    all: Vec<u8>,
    /// The length after the last compaction.
    live: usize,
}

/// Bits of a reference that hold the length; above is the position, plus 1.
const LENGTH_BITS: u32 = 26;
/// Minimum size for a compaction.
const COMPACT_BYTES: usize = 1 << 20;

impl ByteArena {
    pub fn get(&self, word: u64) -> Option<&[u8]> {
        let at = (word >> LENGTH_BITS).checked_sub(1)? as usize;
        Some(&self.all[at..at + (word & ((1 << LENGTH_BITS) - 1)) as usize])
    }

    /// Keeps a value, and returns the word that refers to it.
    pub fn put(&mut self, value: &[u8]) -> Result<u64> {
        if value.len() >= 1 << LENGTH_BITS {
            return Err(Error::user(
                SqlState::LIMIT_EXCEEDED,
                "a value of min or max is larger than 64 MiB",
            ));
        }
        Ok(self.append(value))
    }

    fn append(&mut self, value: &[u8]) -> u64 {
        let word = (self.all.len() as u64 + 1) << LENGTH_BITS | value.len() as u64;
        self.all.extend_from_slice(value);
        word
    }

    /// Frees unreferenced bytes if they may be the majority, or if records were `evicted`.
    pub fn compact(&mut self, records: GroupRecordsMut<'_>, evicted: bool) {
        if !evicted && self.all.len() < 2 * self.live + COMPACT_BYTES {
            return;
        }
        let mut kept = ByteArena::default();
        for record in records.words.chunks_exact_mut(records.stride) {
            record[records.at] = self.get(record[records.at]).map_or(0, |value| kept.append(value));
        }
        kept.all.shrink_to_fit();
        *self = ByteArena { live: kept.all.len(), ..kept };
    }

    pub fn memory_bytes(&self) -> usize {
        self.all.capacity()
    }
}
