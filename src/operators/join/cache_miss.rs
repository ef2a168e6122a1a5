//! Cache misses and eviction for joins. A key is resident with all stored rows of a side, or with
//! none.
//!
//! A change needs only the rows of the other side. Such a blind write stays in memory until the next
//! checkpoint, as a difference from the stored rows. Otherwise a large side would be read again and
//! again just to change it. A padded side is loaded together with the other, for its match counts.
//!
//! Chunks with non-resident keys are deferred until enough rows accumulate or the barrier arrives,
//! and their keys are then read in one batch. If that is too large, it is [joined in
//! pages](super::paged) instead. Changes since the last checkpoint are always resident, because the
//! tables do not have them yet.

use super::{HEADS, HashJoin, PAIRS};
use crate::spilling::{DivisibleInput, SuspendedEpoch};
use crate::state::column::NIL;
use crate::{OpContext, OperatorStep, StateRequest, StateRows};
use arrow::array::BinaryArray;
use eddyline_types::chunk::slice_bytes;
use eddyline_types::key::sorted;
use eddyline_types::{Chunk, Result};
use std::collections::VecDeque;

/// Rows of each side that are read when the shard starts: smaller tables are all in memory.
const FIRST_ROWS: usize = 1 << 16;
/// A band join may load this many times as much, because pages have no interval index.
const BAND_LOAD_FACTOR: usize = 8;

/// The read of the keys that deferred chunks need. Its rows become resident only if all of them fit.
pub(super) struct KeyLoad {
    chunks: Vec<(usize, Chunk)>,
    /// By side.
    slots: [Vec<u32>; 2],
    /// By side: it has further pages.
    has_pages: [bool; 2],
    pages: VecDeque<StateRows>,
}

impl HashJoin {
    /// The first rows of both sides, or all.
    pub(super) fn first_rows(&self) -> Vec<StateRequest> {
        let read = |side: &super::JoinSideState| match self.is_fully_resident {
            true => StateRequest::Load(side.table().desc.id),
            false => StateRequest::Read {
                table: side.table().desc.id,
                position: None,
                limit: FIRST_ROWS,
            },
        };
        self.sides.iter().map(read).collect()
    }

    /// Ends the initial load. If it was incomplete, keys are read on demand.
    pub(super) fn started(&mut self) -> Result<()> {
        if self.is_partly_resident {
            self.loaded = Default::default();
            return self.keep(0);
        }
        self.count_matches()
    }

    pub(super) fn slots(&mut self, port: usize, chunk: &Chunk) -> Result<Vec<u32>> {
        let mut slots = Vec::new();
        self.keys.find_or_insert(
            &self.key_arrays(port, chunk.batch().columns()),
            chunk.num_rows(),
            &mut slots,
        )?;
        Ok(slots)
    }

    pub(super) fn is_unread(&self, slot: u32, side: usize) -> bool {
        self.unread.get(slot as usize).is_some_and(|sides| sides[side])
    }

    /// Whether a chunk can be joined without a read.
    pub(super) fn is_resident(&self, port: usize, slots: &[u32]) -> bool {
        self.known.all()
            || self.known.has(slots) && !slots.iter().any(|slot| self.is_unread(*slot, 1 - port))
    }

    /// Requests the first page of the stored rows of distinct keys.
    pub(super) fn read_keys(&self, side: usize, slots: &[u32]) -> Result<StateRequest> {
        let table = self.sides[side].table();
        let (prefixes, _) =
            sorted(&table.codec.encode(&self.keys.key_columns(slots)?, slots.len())?)?;
        Ok(StateRequest::Prefixes { table: table.desc.id, prefixes }.paged(table.desc.id))
    }

    fn may_load(&self, cx: &OpContext) -> bool {
        let has_band = self.sides.iter().any(|side| side.band.is_some());
        self.loaded_bytes / if has_band { BAND_LOAD_FACTOR } else { 1 } <= cx.allowance.load_bytes
    }

    /// Requests the rows that the deferred chunks need.
    pub(super) fn request_state(&mut self, cx: &OpContext) -> Result<Vec<StateRequest>> {
        let chunks = self.waiting.take();
        let mut wanted = [Vec::new(), Vec::new()];
        for (port, chunk) in &chunks {
            let slots = self.slots(*port, chunk)?;
            self.unread.resize(self.keys.slots(), [false; 2]);
            for slot in self.known.mark_resident(&slots) {
                self.unread[slot as usize] = [true; 2];
                // A key that gets no rows is removed at the next checkpoint.
                self.vacant.push(slot);
            }
            let needs_own = self.sides[1 - port].matched.is_some();
            for side in (0..2).filter(|side| side != port || needs_own) {
                let take = |slot: &u32| std::mem::take(&mut self.unread[*slot as usize][side]);
                wanted[side].extend(slots.iter().copied().filter(take));
            }
        }
        let has_pages = [0, 1].map(|side| !wanted[side].is_empty());
        let sides = (0..2).filter(|side| has_pages[*side] && self.may_load(cx));
        let requests = sides.map(|side| self.read_keys(side, &wanted[side])).collect();
        self.key_load = Some(KeyLoad { chunks, slots: wanted, has_pages, pages: VecDeque::new() });
        requests
    }

    pub(super) fn take_key_page(&mut self, side: usize, rows: StateRows) {
        self.loaded_bytes += slice_bytes(&rows.rows);
        if let Some(load) = &mut self.key_load {
            load.has_pages[side] = !rows.last;
            load.pages.extend(Some(rows).filter(|page| page.rows.num_rows() > 0));
        }
    }

    /// The next step of a read. `None`: there is none, or its chunks can be joined now.
    pub(super) fn continue_load(&mut self, cx: &mut OpContext) -> Result<Option<OperatorStep>> {
        let Some(mut load) = self.key_load.take() else { return Ok(None) };
        if load.has_pages == [false; 2] {
            let Some(page) = load.pages.pop_front() else {
                self.ready.extend(load.chunks);
                return Ok(None);
            };
            self.load(&page, cx)?;
            self.key_load = Some(load);
            return Ok(Some(OperatorStep::Again));
        }
        if !self.may_load(cx) {
            for (side, slots) in load.slots.iter().enumerate() {
                slots.iter().for_each(|slot| self.unread[*slot as usize][side] = true);
            }
            return self.join_in_pages(load.chunks).map(|()| None);
        }
        let sides = self.sides.iter().zip(load.has_pages).filter(|(_, has_pages)| *has_pages);
        let requests =
            sides.map(|(side, _)| StateRequest::NextPage(side.table().desc.id)).collect();
        self.key_load = Some(load);
        Ok(Some(OperatorStep::Need(requests)))
    }

    /// Prepares the blind writes for a checkpoint. With a stream key a retraction deletes its row.
    /// Without one, the stored weights are requested, to be added to theirs.
    pub(super) fn settle_blind_writes(&mut self) -> Result<Vec<StateRequest>> {
        self.blind.sort_unstable();
        self.blind.dedup();
        let mut requests = Vec::new();
        for port in 0..2 {
            let keys = self.blind.iter().filter(|key| key.1 == port && self.is_unread(key.0, port));
            let rows = keys.flat_map(|(slot, _)| self.sides[port].chain(self.keys.record(*slot)));
            let (mut rows, side) = (Vec::from_iter(rows), &mut self.sides[port]);
            if side.has_stream_key {
                rows.retain(|row| side.rows.weight(*row) < 0);
                rows.into_iter().for_each(|row| side.rows.mark_tombstone(row));
            } else if !rows.is_empty() {
                let (keys, _) = sorted(&side.table_keys(&rows)?)?;
                requests.push(StateRequest::Get { table: side.table().desc.id, keys });
            }
        }
        Ok(requests)
    }

    /// Remembers the keys that are about to get blind writes.
    pub(super) fn note_blind_writes(&mut self, port: usize, slots: &[u32]) {
        for slot in slots.iter().take(if self.unread.is_empty() { 0 } else { usize::MAX }) {
            if self.is_unread(*slot, port) && self.sides[port].head(self.keys.record(*slot)) == NIL
            {
                self.blind.push((*slot, port));
            }
        }
    }

    /// Evicts the blind writes that a checkpoint has stored: a later read would find them again.
    pub(super) fn evict_blind_writes(&mut self) {
        for (slot, port) in std::mem::take(&mut self.blind) {
            if self.is_unread(slot, port) {
                self.sides[port].evict_key(self.keys.record_mut(slot));
                self.vacant.push(slot);
            }
        }
    }

    /// Removes keys without rows: at once if all state is resident, otherwise at the next
    /// checkpoint.
    pub(super) fn drop_unused_keys(&mut self, slots: impl Iterator<Item = u32>) {
        let mut unused: Vec<u32> = slots.filter(|s| self.keys.record(*s)[HEADS] == 0).collect();
        if !self.known.all() {
            self.vacant.append(&mut unused);
            return;
        }
        unused.sort_unstable();
        unused.dedup();
        unused.into_iter().for_each(|slot| self.keys.remove(slot));
    }

    /// Removes keys without rows once the tables are up to date.
    pub(super) fn drop_vacant_keys(&mut self) {
        let mut vacant = std::mem::take(&mut self.vacant);
        vacant.retain(|slot| self.keys.record(*slot)[HEADS] == 0);
        vacant.sort_unstable();
        vacant.dedup();
        for slot in vacant {
            self.keys.remove(slot);
            self.known.remove(slot);
        }
        self.known.checkpointed();
    }

    /// Keeps about `room` keys with their rows.
    pub(super) fn keep(&mut self, room: usize) -> Result<()> {
        let used = (0..self.keys.slots() as u32).filter(|slot| self.keys.record(*slot)[HEADS] != 0);
        let kept = self.known.keep(used, room);
        self.unread =
            kept.iter().map(|slot| [0, 1].map(|side| self.is_unread(*slot, side))).collect();
        let [left, right] = &mut self.sides;
        let heads = [left.keep(&self.keys, &kept)?, right.keep(&self.keys, &kept)?];
        self.keys.keep(&kept);
        for (side, heads) in self.sides.iter().zip(heads) {
            heads
                .into_iter()
                .enumerate()
                .for_each(|(slot, head)| side.set_head(self.keys.record_mut(slot as u32), head));
        }
        Ok(())
    }

    /// Remembers loaded rows, whose match counts are computed once both sides are loaded.
    pub(super) fn note_loaded(&mut self, port: usize, numbers: &[u32]) {
        if self.sides[port].matched.is_some() {
            self.loaded[port].extend(numbers.iter().filter(|n| **n != NIL));
        }
    }
}

impl DivisibleInput for HashJoin {
    fn part_keys(&self, port: usize, chunk: &Chunk) -> Result<Option<BinaryArray>> {
        self.sides[port].table().keys(chunk.batch().columns(), chunk.num_rows()).map(Some)
    }

    fn suspend(&mut self) -> Result<SuspendedEpoch> {
        let mut epoch = SuspendedEpoch::default();
        for (port, side) in self.sides.iter().enumerate().filter(|(_, side)| side.replaces_rows()) {
            for rows in side.rows.changed().chunks(PAIRS) {
                epoch.add_open_keys(port, &side.table_keys(rows)?);
            }
            for (_, chunk) in self.waiting.chunks().iter().filter(|(of, _)| *of == port) {
                self.part_keys(port, chunk)?.inspect(|keys| epoch.add_open_keys(port, keys));
            }
        }
        Ok(epoch)
    }
}
