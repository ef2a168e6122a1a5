//! A top-N keeps only the head of a long partition in memory.
//!
//! Such a partition has a *bound*: all its rows up to that key are resident. Of those behind it,
//! only the ones that have changed or were needed since the last eviction are.

use super::rows::{PartitionChange, SortedPartitions};
use crate::{StateRequest, StateRows};
use arrow::array::{BinaryArray, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use eddyline_protocol::plan::TopNNode;
use eddyline_types::key::prefix_range;
use eddyline_types::{Chunk, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Rows that are kept behind the result, so that few retractions need a read.
const SPARE_ROWS: usize = 32;

/// The bounds of the partitions that have one.
#[derive(Default)]
pub struct PartitionHeads {
    /// The length of a head; `None`: partitions are resident as a whole.
    rows: Option<usize>,
    /// By slot.
    pub bounds: BTreeMap<u32, Box<[u8]>>,
}

impl PartitionHeads {
    /// Whether partitions are resident as a whole.
    pub fn are_whole(&self) -> bool {
        self.rows.is_none()
    }

    /// An append-only input leaves no rows behind the result.
    pub fn of(node: &TopNNode) -> Self {
        let limit = node.limit.filter(|_| !node.append_only);
        let rows = limit.map(|limit| (limit as usize).saturating_add(SPARE_ROWS));
        PartitionHeads { rows, bounds: BTreeMap::new() }
    }
}

impl SortedPartitions {
    /// The rows of a partition up to its bound.
    fn head(&self, slot: u32) -> &[u32] {
        let list = self.list(slot);
        match self.heads.bounds.get(&slot) {
            Some(bound) => &list[..list.partition_point(|row| self.bytes(*row) <= &**bound)],
            None => list,
        }
    }

    /// Forgets the rows behind each head, and returns whether there were any. The caller frees
    /// them. Requires that nothing has changed since the last checkpoint.
    pub(super) fn cut_tails(&mut self) -> bool {
        let Some(length) = self.heads.rows else { return false };
        let mut is_cut = false;
        for slot in 0..self.lists.len() as u32 {
            let head = self.head(slot);
            let kept = head.len().min(length);
            if kept < head.len() {
                self.heads.bounds.insert(slot, self.bytes(head[kept - 1]).into());
            }
            is_cut |= kept < self.list(slot).len();
            self.lists[slot as usize].truncate(kept);
        }
        is_cut
    }

    /// Loads stored rows of partitions that are not resident, as far as their heads go. They come in
    /// the order of their keys. Returns the size of those that it keeps.
    pub fn load_heads(&mut self, batch: &RecordBatch, is_short: bool) -> Result<usize> {
        let Some(length) = self.heads.rows else {
            return self.load(batch, is_short);
        };
        let slots = self.slots_of(batch.columns(), batch.num_rows())?;
        let mut wanted = Vec::with_capacity(slots.len());
        let mut full = Vec::new();
        for run in slots.chunk_by(|a, b| a == b) {
            let room = length.saturating_sub(self.list(run[0]).len());
            wanted.extend((0..run.len()).map(|at| at < room));
            full.extend((room < run.len()).then_some(run[0]));
        }
        let bytes = self.load(&filter_record_batch(batch, &wanted.into())?, is_short)?;
        for slot in full {
            self.heads.bounds.insert(slot, self.bytes(self.list(slot)[length - 1]).into());
        }
        Ok(bytes)
    }

    /// Requests the stored rows behind a bound that an epoch changes.
    pub fn request_changed_rows(&mut self, epoch: &[Chunk]) -> Result<Option<StateRequest>> {
        if self.heads.bounds.is_empty() {
            return Ok(None);
        }
        let mut wanted: BTreeSet<Box<[u8]>> = BTreeSet::new();
        for chunk in epoch {
            // Without repeats, an inserted row is new.
            if chunk.weights().is_none() && !self.repeats {
                continue;
            }
            let (columns, rows) = (chunk.batch().columns(), chunk.num_rows());
            let (slots, keys) = (self.slots_of(columns, rows)?, self.table.keys(columns, rows)?);
            for (row, slot) in slots.into_iter().enumerate() {
                let key = keys.value(row);
                let is_behind = self.heads.bounds.get(&slot).is_some_and(|bound| key > &**bound);
                if is_behind
                    && (self.repeats || chunk.weight(row) < 0)
                    && self.find(slot, key).is_none()
                {
                    wanted.insert(key.into());
                }
            }
        }
        let keys = BinaryArray::from_iter_values(&wanted);
        Ok((!wanted.is_empty()).then_some(StateRequest::Get { table: self.table.desc.id, keys }))
    }

    /// Requests the rows after a partition's bound, unless its head still holds the result when a
    /// change has removed its rows.
    pub fn request_head(
        &self,
        change: &PartitionChange,
        node: &TopNNode,
    ) -> Result<Option<StateRequest>> {
        let Some((bound, limit)) = self.heads.bounds.get(&change.slot).zip(self.heads.rows) else {
            return Ok(None);
        };
        let changed = BTreeMap::from_iter(change.weights().iter().copied());
        let weight =
            |row: u32| changed.get(&row).map_or(i64::MAX, |new| *new).min(self.weight(row));
        let mut staying = self.head(change.slot).to_vec();
        staying.retain(|row| weight(*row) > 0);
        if super::top::first_of(self, &staying, &weight, node).1 < staying.len() {
            return Ok(None);
        }
        let prefix = &bound[..self.prefix_lengths(&[change.slot])?[0]];
        let range = (Bound::Excluded(bound.to_vec()), prefix_range(prefix.to_vec()).1);
        let limit = limit.max(staying.len());
        Ok(Some(StateRequest::Range { table: self.table.desc.id, range, limit, reverse: false }))
    }

    /// Takes the answer to [`Self::request_head`].
    pub fn extend_head(&mut self, slot: u32, rows: &StateRows) -> Result<()> {
        self.load_unchanged(rows)?;
        match rows.keys.as_ref().and_then(|keys| keys.iter().next_back()?).filter(|_| !rows.last) {
            Some(last) => self.heads.bounds.insert(slot, last.into()),
            None => self.heads.bounds.remove(&slot),
        };
        Ok(())
    }

    /// Loads stored rows behind a bound. Memory has the newer version of one that is resident, or
    /// was removed since the last checkpoint.
    pub fn load_unchanged(&mut self, rows: &StateRows) -> Result<()> {
        let slots = self.slots_of(rows.rows.columns(), rows.rows.num_rows())?;
        let removed = BTreeSet::from_iter(self.left.iter().map(|row| self.bytes(*row)));
        let keys = rows.keys.iter().flatten().flatten().zip(slots);
        let wanted = BooleanArray::from_iter(
            keys.map(|(key, slot)| Some(self.find(slot, key).is_none() && !removed.contains(key))),
        );
        self.load(&filter_record_batch(&rows.rows, &wanted)?, false).map(drop)
    }
}
