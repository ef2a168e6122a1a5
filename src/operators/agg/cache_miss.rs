//! Cache misses and eviction for aggregates whose groups are not all resident.
//!
//! A non-resident group normally gets a record that holds only the new input. At the barrier, one
//! read in key order merges the stored state into all such records. This works because sums, and
//! extremes of append-only input, are mergeable. Value sets (DISTINCT, retractable min and max,
//! percentiles) are not, so their rows are deferred until the group's values are loaded.

use super::{CHANGED_AT, FLAGS, HashAgg, PERSISTED, USED};
use crate::StateRequest;
use crate::spilling::{DivisibleInput, SuspendedEpoch};
use crate::state::eviction::EvictionOrder;
use crate::state::write::StateTable;
use arrow::array::{Array, ArrayRef, BinaryArray, RecordBatch};
use eddyline_types::key::sorted;
use eddyline_types::{Chunk, Result};

/// Groups read from the table at a time.
const GROUPS_PER_READ: usize = 1 << 16;
/// Rows of each table that are read when the shard starts: smaller tables are all in memory.
const FIRST_ROWS: usize = 1 << 16;

impl HashAgg {
    pub(super) fn keeps_values(&self) -> bool {
        !self.calls.sets.is_empty()
    }

    fn tables(&self) -> impl Iterator<Item = eddyline_types::TableId> {
        std::iter::once(self.table.desc.id)
            .chain(self.calls.sets.iter().map(|sets| sets.table.desc.id))
    }

    /// The first rows of every table; all, if there is one group only.
    pub(super) fn first_groups(&self) -> Vec<StateRequest> {
        let read = |table| match self.is_global() {
            true => StateRequest::Load(table),
            false => StateRequest::Read { table, position: None, limit: FIRST_ROWS },
        };
        self.tables().map(read).collect()
    }

    /// Ends the initial load. Large tables are read on demand, and partly loaded value sets are
    /// discarded.
    pub(super) fn started(&mut self) -> Result<()> {
        if !self.resident && self.keeps_values() {
            self.keep(&[]);
        }
        Ok(())
    }

    /// Whether a chunk has groups whose values were not read.
    pub(super) fn must_wait(&mut self, chunk: &Chunk) -> Result<bool> {
        if self.resident || !self.keeps_values() {
            return Ok(false);
        }
        Ok(self.slots_of(chunk)?.iter().any(|slot| self.keys.record(*slot)[FLAGS] & USED == 0))
    }

    fn slots_of(&mut self, chunk: &Chunk) -> Result<Vec<u32>> {
        let columns: Vec<ArrayRef> = self.group.iter().map(|c| chunk.column(*c).clone()).collect();
        let mut slots = Vec::new();
        self.keys.find_or_insert(&columns, chunk.num_rows(), &mut slots)?;
        Ok(slots)
    }

    /// Requests the non-resident groups of deferred chunks, with their values.
    pub(super) fn request_values(&mut self) -> Result<Vec<StateRequest>> {
        let chunks = self.waiting.take();
        let mut unknown = Vec::new();
        for (port, chunk) in chunks {
            for slot in self.slots_of(&chunk)? {
                let flags = &mut self.keys.record_mut(slot)[FLAGS];
                if *flags & USED == 0 {
                    *flags |= USED;
                    unknown.push(slot);
                }
            }
            self.waiting.push(port, chunk);
        }
        self.waiting.close();
        if unknown.is_empty() {
            return Ok(Vec::new());
        }
        let columns = self.keys.key_columns(&unknown)?;
        let prefixes = |table: &StateTable| -> Result<StateRequest> {
            let (prefixes, _) = sorted(&table.codec.encode(&columns, unknown.len())?)?;
            Ok(StateRequest::Prefixes { table: table.desc.id, prefixes })
        };
        let (keys, _) = sorted(&self.table.keys(&columns, unknown.len())?)?;
        let groups = Ok(StateRequest::Get { table: self.table.desc.id, keys });
        std::iter::once(groups)
            .chain(self.calls.sets.iter().map(|sets| prefixes(&sets.table)))
            .collect()
    }

    /// Requests the stored rows of changed groups that are not loaded yet.
    pub(super) fn request_state(&mut self) -> Result<Option<StateRequest>> {
        let rest = self.unread.len().saturating_sub(GROUPS_PER_READ);
        let unread = self.unread.split_off(rest);
        if unread.is_empty() {
            return Ok(None);
        }
        let slots: Vec<u32> = unread.iter().map(|at| self.dirty[*at as usize]).collect();
        let (keys, order) =
            sorted(&self.table.keys(&self.keys.key_columns(&slots)?, slots.len())?)?;
        self.requested = Some((keys.clone(), order.iter().map(|i| unread[*i as usize]).collect()));
        Ok(Some(StateRequest::Get { table: self.table.desc.id, keys }))
    }

    /// Merges stored rows into their groups' current records (new input only so far) and old
    /// records (empty so far).
    pub(super) fn merge(
        &mut self,
        requested: &BinaryArray,
        places: &[u32],
        rows: &RecordBatch,
        found: &BinaryArray,
    ) -> Result<()> {
        let mut at = 0;
        let mut old = Vec::with_capacity(found.len());
        for key in found.iter().flatten() {
            while requested.value(at) != key {
                at += 1;
            }
            old.push(places[at]);
        }
        let slots: Vec<u32> = old.iter().map(|at| self.dirty[*at as usize]).collect();
        slots.iter().for_each(|slot| self.keys.record_mut(*slot)[FLAGS] |= PERSISTED);
        let columns = &rows.columns()[self.group.len()..];
        self.calls.merge(&mut self.old, &old, columns)?;
        self.calls.merge(self.keys.words_mut(), &slots, columns)
    }

    /// Evicts the least recently changed groups until about `bytes` remain.
    pub(super) fn forget(&mut self, bytes: usize) {
        let held = crate::Operator::memory_bytes(self);
        if held <= bytes || self.is_global() || !self.changed.is_empty() {
            return;
        }
        let room = (self.keys.len() as f64 * bytes as f64 / held as f64) as usize;
        let stride = self.keys.stride();
        let used = |record: &[u64]| record[FLAGS] & USED != 0;
        let records =
            || self.keys.words().chunks_exact(stride).zip(0u32..).filter(|(r, _)| used(r));
        let mut recent = EvictionOrder::new(records().map(|(r, _)| r[FLAGS] >> CHANGED_AT), room);
        let kept: Vec<u32> = records()
            .filter(|(r, _)| recent.keeps(r[FLAGS] >> CHANGED_AT))
            .map(|(_, slot)| slot)
            .collect();
        self.keep(&kept);
        self.resident = false;
    }

    pub(super) fn keep(&mut self, kept: &[u32]) {
        self.keys.keep(kept);
        self.calls.sets.iter_mut().for_each(|sets| sets.keep(kept));
        self.calls.compact(self.keys.words_mut(), true);
        (self.dirty, self.old, self.changed) = Default::default();
    }
}

impl DivisibleInput for HashAgg {
    fn part_keys(&self, _port: usize, chunk: &Chunk) -> Result<Option<BinaryArray>> {
        let columns = Vec::from_iter(self.group.iter().map(|at| chunk.column(*at).clone()));
        self.table.keys(&columns, chunk.num_rows()).map(Some)
    }

    fn suspend(&mut self) -> Result<SuspendedEpoch> {
        let mut epoch = SuspendedEpoch::default();
        for slots in self.dirty.chunks(GROUPS_PER_READ) {
            epoch.add_open_keys(0, &self.table.keys(&self.keys.key_columns(slots)?, slots.len())?);
        }
        for (port, chunk) in self.waiting.chunks() {
            self.part_keys(*port, chunk)?.inspect(|keys| epoch.add_open_keys(0, keys));
        }
        Ok(epoch)
    }
}
