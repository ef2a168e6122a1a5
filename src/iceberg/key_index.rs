//! Finds rows in data files by a 128-bit hash of their key.
//!
//! It is a size-tiered LSM of temporary files, and can always be rebuilt from the table. Nothing is
//! deleted from it: the caller knows which rows are live, and merges drop the others. Memory holds
//! a Bloom filter and a sparse index of each run.

use arrow::array::{Array, ArrayRef};
use arrow::row::{RowConverter, SortField};
use eddyline_types::{Error, Result};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::LazyLock;

const ENTRY_BYTES: usize = 24;
const BLOCK_ENTRIES: usize = 128;
const MERGE_BUFFER_ENTRIES: usize = 8192;
/// Runs of one size that are merged.
const FANOUT: usize = 4;
/// Sixteen bits for each key.
const ENTRIES_PER_FILTER_WORD: usize = 4;
/// Entries that callers collect for one insert or lookup.
pub(crate) const INDEX_BATCH: usize = 1 << 18;

pub(crate) type KeyDigest = (u64, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RowAddress {
    pub file: u32,
    pub position: u32,
}

pub(crate) type KeyedAddress = (KeyDigest, RowAddress);

/// Comparable within this process, between columns of the same types.
pub(crate) fn digests(columns: &[ArrayRef]) -> Result<Vec<KeyDigest>> {
    static SEED: LazyLock<u64> = LazyLock::new(eddyline_env::random::next_u64);
    let converter = RowConverter::new(
        columns.iter().map(|column| SortField::new(column.data_type().clone())).collect(),
    )?;
    let seed = *SEED;
    let rows = converter.convert_columns(columns)?;
    Ok(rows
        .iter()
        .map(|row| xxhash_rust::xxh3::xxh3_128_with_seed(row.data(), seed))
        .map(|hash| ((hash >> 64) as u64, hash as u64))
        .collect())
}

fn failed(error: io::Error) -> Error {
    Error::unavailable(format!(
        "cannot keep the index of an Iceberg table in the data directory: {error}"
    ))
}

fn decode(bytes: &[u8; ENTRY_BYTES]) -> KeyedAddress {
    let words = bytes.as_chunks().0;
    let address = u64::from_le_bytes(words[2]);
    (
        (u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1])),
        RowAddress { file: (address >> 32) as u32, position: address as u32 },
    )
}

/// The word and the bits of a key. Sorted keys probe in order.
fn filter_bits((high, low): KeyDigest, words: usize) -> (usize, u64) {
    (
        ((u128::from(high) * words as u128) >> 64) as usize,
        1 << (low & 63) | 1 << (low >> 6 & 63) | 1 << (low >> 12 & 63) | 1 << (low >> 18 & 63),
    )
}

struct SortedRun {
    file: File,
    len: usize,
    /// The first half of each block's last key.
    fences: Vec<u64>,
    filter: Vec<u64>,
}

struct RunCursor<'a> {
    run: &'a SortedRun,
    /// The position after the buffer.
    end: usize,
    buffer: Vec<[u8; ENTRY_BYTES]>,
    at: usize,
}

impl<'a> RunCursor<'a> {
    fn new(run: &'a SortedRun) -> Self {
        RunCursor { run, end: 0, buffer: Vec::new(), at: 0 }
    }

    fn peek(&mut self, read_ahead: usize) -> io::Result<Option<KeyedAddress>> {
        if self.at == self.buffer.len() {
            self.buffer.resize(read_ahead.min(self.run.len - self.end), [0; ENTRY_BYTES]);
            self.run
                .file
                .read_exact_at(self.buffer.as_flattened_mut(), (self.end * ENTRY_BYTES) as u64)?;
            self.end += self.buffer.len();
            self.at = 0;
        }
        Ok(self.buffer.get(self.at).map(decode))
    }

    /// Moves forward to the block of a key.
    fn seek(&mut self, key: KeyDigest) {
        let start = self.run.fences.partition_point(|last| *last < key.0) * BLOCK_ENTRIES;
        if start >= self.end {
            self.end = start;
            self.at = self.buffer.len();
        }
    }
}

pub(crate) struct RowKeyIndex {
    folder: PathBuf,
    max_filter_words: usize,
    runs: Vec<SortedRun>,
}

impl RowKeyIndex {
    /// Very large runs get coarser filters, to stay near `memory_bytes`. All methods block.
    pub fn new(folder: PathBuf, memory_bytes: usize) -> Self {
        RowKeyIndex { folder, max_filter_words: memory_bytes / FANOUT / 8, runs: Vec::new() }
    }

    pub fn insert(
        &mut self,
        mut entries: Vec<KeyedAddress>,
        is_live: &dyn Fn(RowAddress) -> bool,
    ) -> Result<()> {
        entries.sort_unstable_by_key(|(key, _)| *key);
        let mut entries = entries.into_iter();
        let mut run = self.write(entries.len(), &mut || Ok(entries.next())).map_err(failed)?;
        let tier = |run: &SortedRun| run.len.max(MERGE_BUFFER_ENTRIES).ilog(FANOUT);
        while self.runs.iter().filter(|other| tier(other) == tier(&run)).count() + 1 >= FANOUT {
            let mut inputs =
                Vec::from_iter(self.runs.extract_if(.., |other| tier(other) == tier(&run)));
            inputs.push(run);
            // The inputs need their filters no longer.
            inputs.iter_mut().for_each(|input| input.filter = Vec::new());
            run = self.merge(&inputs, is_live).map_err(failed)?;
        }
        self.runs.push(run);
        Ok(())
    }

    fn write(
        &self,
        capacity: usize,
        next: &mut dyn FnMut() -> io::Result<Option<KeyedAddress>>,
    ) -> io::Result<SortedRun> {
        let filter = vec![0; (capacity / ENTRIES_PER_FILTER_WORD).min(self.max_filter_words) + 1];
        let mut run = SortedRun {
            file: tempfile::tempfile_in(&self.folder)?,
            len: 0,
            fences: Vec::new(),
            filter,
        };
        let mut out = BufWriter::with_capacity(MERGE_BUFFER_ENTRIES * ENTRY_BYTES, &run.file);
        while let Some((key, address)) = next()? {
            let address = u64::from(address.file) << 32 | u64::from(address.position);
            out.write_all(
                [key.0.to_le_bytes(), key.1.to_le_bytes(), address.to_le_bytes()].as_flattened(),
            )?;
            let (word, bits) = filter_bits(key, run.filter.len());
            run.filter[word] |= bits;
            run.len += 1;
            if run.len.is_multiple_of(BLOCK_ENTRIES) {
                run.fences.push(key.0);
            }
        }
        out.into_inner()?;
        Ok(run)
    }

    fn merge(
        &self,
        inputs: &[SortedRun],
        is_live: &dyn Fn(RowAddress) -> bool,
    ) -> io::Result<SortedRun> {
        let mut cursors = Vec::from_iter(inputs.iter().map(RunCursor::new));
        let mut heads = BinaryHeap::new();
        for (input, cursor) in cursors.iter_mut().enumerate() {
            heads.extend(cursor.peek(MERGE_BUFFER_ENTRIES)?.map(|entry| Reverse((entry, input))));
        }
        self.write(inputs.iter().map(|run| run.len).sum(), &mut || {
            while let Some(mut head) = heads.peek_mut() {
                let Reverse((entry, input)) = *head;
                cursors[input].at += 1;
                match cursors[input].peek(MERGE_BUFFER_ENTRIES)? {
                    Some(next) => head.0.0 = next,
                    None => drop(PeekMut::pop(head)),
                }
                if is_live(entry.1) {
                    return Ok(Some(entry));
                }
            }
            Ok(None)
        })
    }

    /// Reports every entry, live or not, of some keys, with the key's position. The keys are sorted
    /// and distinct.
    pub fn find(&self, keys: &[KeyDigest], found: &mut dyn FnMut(usize, RowAddress)) -> Result<()> {
        for run in &self.runs {
            let mut cursor = RunCursor::new(run);
            for (at, key) in keys.iter().enumerate() {
                let (word, bits) = filter_bits(*key, run.filter.len());
                if run.filter[word] & bits != bits {
                    continue;
                }
                cursor.seek(*key);
                while let Some((stored, address)) =
                    cursor.peek(BLOCK_ENTRIES).map_err(failed)?.filter(|(stored, _)| stored <= key)
                {
                    if stored == *key {
                        found(at, address);
                        cursor.at += 1;
                    } else {
                        cursor.at += cursor.buffer[cursor.at..]
                            .partition_point(|entry| decode(entry).0 < *key);
                    }
                }
            }
        }
        Ok(())
    }

    /// Sorts entries, and reports those of one key with each entry that the index has for it.
    pub fn join<'a>(
        &self,
        entries: &'a mut [KeyedAddress],
        found: &mut dyn FnMut(&'a [KeyedAddress], RowAddress),
    ) -> Result<()> {
        entries.sort_unstable();
        let groups = Vec::from_iter(entries.chunk_by(|a, b| a.0 == b.0));
        self.find(&Vec::from_iter(groups.iter().map(|group| group[0].0)), &mut |at, address| {
            found(groups[at], address)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::UInt32Array;

    #[test]
    fn every_live_entry_is_found_across_merges() {
        let keys = digests(&[std::sync::Arc::new(UInt32Array::from_iter_values(0..5000))]).unwrap();
        let is_live = |address: RowAddress| !address.position.is_multiple_of(3);
        let mut index = RowKeyIndex::new(std::env::temp_dir(), 4096);
        let mut expected = Vec::new();
        for file in 0..40 {
            // Some files repeat a key over many blocks.
            let entries = Vec::from_iter((0..file * 128).map(|position| {
                (keys[(position * file * 125) as usize % 5000], RowAddress { file, position })
            }));
            expected.extend(entries.iter().filter(|(_, address)| is_live(*address)));
            index.insert(entries, &is_live).unwrap();
        }
        let mut sorted = keys.clone();
        sorted.sort_unstable();
        let mut found = Vec::new();
        index
            .find(&sorted, &mut |at, address| {
                found.extend(is_live(address).then_some((sorted[at], address)))
            })
            .unwrap();
        [&mut found, &mut expected].into_iter().for_each(|entries| entries.sort_unstable());
        assert!(found == expected && index.runs.len() < 10);
    }
}
