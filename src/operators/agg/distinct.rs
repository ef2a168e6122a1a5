//! The distinct values of all groups in one hash table, each with one signed count for every FILTER
//! of the calls that share it.

use super::records::AggRows;
use super::value::{OrderedValue, OrderedValues};
use eddyline_types::{Error, Result};
use foldhash::fast::RandomState;
use hashbrown::{HashMap, HashTable};
use std::hash::BuildHasher;

struct DistinctEntry {
    value: OrderedValue,
    group: u32,
    is_changed: bool,
    is_stored: bool,
}

/// Signed counts by group and value, for DISTINCT calls.
#[derive(Default)]
pub struct DistinctCounts {
    index: HashTable<u32>,
    hasher: RandomState,
    entries: Vec<DistinctEntry>,
    /// `width` for each entry.
    counts: Vec<i64>,
    width: usize,
    free: Vec<u32>,
    /// Entries that changed since the last checkpoint.
    changed: Vec<u32>,
    per_group: Vec<u32>,
    heap_bytes: usize,
    /// Nothing is retracted, so a repeated value need not be counted, nor written again.
    is_append_only: bool,
}

impl DistinctCounts {
    pub fn new(width: usize, is_append_only: bool) -> Self {
        DistinctCounts { width, is_append_only, ..Default::default() }
    }

    fn find_or_insert(&mut self, group: u32, value: OrderedValue) -> usize {
        let (hash, entries) = (self.hasher.hash_one((group, &value)), &self.entries);
        if let Some(at) = self.index.find(hash, |at| {
            entries[*at as usize].group == group && entries[*at as usize].value == value
        }) {
            return *at as usize;
        }
        self.heap_bytes += value.heap_bytes();
        self.per_group.resize(self.per_group.len().max(group as usize + 1), 0);
        self.per_group[group as usize] += 1;
        let entry = DistinctEntry { value, group, is_changed: false, is_stored: false };
        let at = self.free.pop().map_or(self.entries.len(), |at| at as usize);
        if at == self.entries.len() {
            self.entries.push(entry);
            self.counts.resize(self.counts.len() + self.width, 0);
        } else {
            self.entries[at] = entry;
        }
        let (entries, hasher) = (&self.entries, &self.hasher);
        self.index.insert_unique(hash, at as u32, |at| {
            hasher.hash_one((entries[*at as usize].group, &entries[*at as usize].value))
        });
        at
    }

    /// Counts values, with one input for each count. Returns for each count and row +1 where the
    /// value appears, and -1 where it disappears. `is_stored`: they come from the table.
    pub fn add(
        &mut self,
        values: &OrderedValues,
        inputs: &[AggRows<'_>],
        is_stored: bool,
    ) -> Result<Vec<Vec<i64>>> {
        let rows = inputs[0].slots.len();
        let (mut found, mut has_overflowed) = (vec![usize::MAX; rows], false);
        let mut crossings = vec![vec![0; rows]; inputs.len()];
        for (column, (input, crossed)) in inputs.iter().zip(&mut crossings).enumerate() {
            input.each(|row, group, weight| {
                if weight == 0 {
                    return;
                }
                if found[row] == usize::MAX {
                    found[row] = self.find_or_insert(group as u32, values.get(row));
                }
                let count = &mut self.counts[found[row] * self.width + column];
                if self.is_append_only && *count > 0 {
                    return;
                }
                let (new, overflows) = count.overflowing_add(weight);
                crossed[row] = i64::from(new > 0) - i64::from(*count > 0);
                (*count, has_overflowed) = (new, has_overflowed || overflows);
                let entry = &mut self.entries[found[row]];
                if is_stored {
                    entry.is_stored = true;
                } else if !std::mem::replace(&mut entry.is_changed, true) {
                    self.changed.push(found[row] as u32);
                }
            });
        }
        if has_overflowed { Err(Error::internal("weight overflow")) } else { Ok(crossings) }
    }

    /// Calls `write` with the group, value and counts of each entry that differs from the table.
    /// Drops entries whose counts are zero.
    pub fn take_changes(&mut self, mut write: impl FnMut(u32, OrderedValue, &[i64])) {
        for at in std::mem::take(&mut self.changed) {
            let (entry, counts) = (
                &mut self.entries[at as usize],
                &self.counts[at as usize * self.width..][..self.width],
            );
            let is_there = counts.iter().any(|count| *count != 0);
            if is_there || entry.is_stored {
                write(entry.group, entry.value.clone(), counts);
            }
            (entry.is_changed, entry.is_stored) = (false, is_there);
            if !is_there
                && let Ok(place) = self
                    .index
                    .find_entry(self.hasher.hash_one((entry.group, &entry.value)), |other| {
                        *other == at
                    })
            {
                place.remove();
                self.heap_bytes -=
                    std::mem::replace(&mut entry.value, OrderedValue::Fixed(0)).heap_bytes();
                self.per_group[entry.group as usize] -= 1;
                self.free.push(at);
            }
        }
    }

    /// Whether the group has no values. Exact after [`DistinctCounts::take_changes`].
    pub fn is_empty(&self, group: u32) -> bool {
        self.per_group.get(group as usize).is_none_or(|values| *values == 0)
    }

    /// Keeps the values of these groups, which get the numbers 0, 1, ... Only when nothing has
    /// changed since the last checkpoint.
    pub fn keep(&mut self, kept: &[u32]) {
        let numbers: HashMap<u32, u32> = kept.iter().copied().zip(0..).collect();
        let DistinctCounts { entries, counts, .. } =
            std::mem::replace(self, DistinctCounts::new(self.width, self.is_append_only));
        for (entry, counts) in entries
            .into_iter()
            .zip(counts.chunks_exact(self.width))
            .filter(|(entry, _)| entry.is_stored)
        {
            if let Some(group) = numbers.get(&entry.group) {
                let at = self.find_or_insert(*group, entry.value);
                self.entries[at].is_stored = true;
                self.counts[at * self.width..][..self.width].copy_from_slice(counts);
            }
        }
        self.entries.shrink_to_fit();
        self.counts.shrink_to_fit();
    }

    pub fn memory_bytes(&self) -> usize {
        let numbers = self.free.capacity() + self.changed.capacity() + self.per_group.capacity();
        self.index.capacity() * 6
            + self.entries.capacity() * size_of::<DistinctEntry>()
            + self.counts.capacity() * 8
            + numbers * 4
            + self.heap_bytes
    }
}
