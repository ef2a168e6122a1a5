//! Cache misses and eviction for joins. A key is resident with all stored rows of a side, or with
//! none.
//!
//! An inner join needs only the other side to insert a row. Such a blind write stays in memory
//! until the next checkpoint. Otherwise a large side would be read again and again just to add to
//! it.
//!
//! Chunks with non-resident keys are deferred until enough rows accumulate or the barrier arrives,
//! and their keys are then read in one batch. Changes since the last checkpoint are always
//! resident, because the tables do not have them yet.

use super::{HEADS, HashJoin};
use crate::StateRequest;
use crate::state::column::NIL;
use eddyline_types::key::sorted;
use eddyline_types::{Chunk, Result};

/// Rows of each side that are read when the shard starts: smaller tables are all in memory.
const FIRST_ROWS: usize = 1 << 16;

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

    /// The sides whose stored rows a chunk needs.
    fn needed_sides(&self, port: usize, chunk: &Chunk) -> [bool; 2] {
        let is_plain = self.sides.iter().all(|side| side.matched.is_none() && side.band.is_none());
        let is_blind = is_plain && self.sides[port].has_stream_key && chunk.weights().is_none();
        [0, 1].map(|side| side != port || !is_blind)
    }

    fn is_unread(&self, slot: u32, side: usize) -> bool {
        self.unread.get(slot as usize).is_some_and(|sides| sides[side])
    }

    /// Whether a chunk can be joined without a read.
    pub(super) fn is_resident(&self, port: usize, chunk: &Chunk, slots: &[u32]) -> bool {
        let needed = self.needed_sides(port, chunk);
        self.known.all()
            || self.known.has(slots)
                && (0..2).all(|side| {
                    !needed[side] || !slots.iter().any(|slot| self.is_unread(*slot, side))
                })
    }

    /// Requests the rows that the deferred chunks need.
    pub(super) fn request_state(&mut self) -> Result<Vec<StateRequest>> {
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
            let needed = self.needed_sides(*port, chunk);
            for side in (0..2).filter(|side| needed[*side]) {
                wanted[side].extend(
                    slots
                        .iter()
                        .copied()
                        .filter(|slot| std::mem::take(&mut self.unread[*slot as usize][side])),
                );
            }
        }
        self.ready.extend(chunks);
        let request = |(side, slots): (&super::JoinSideState, Vec<u32>)| {
            let (prefixes, _) =
                sorted(&side.table().codec.encode(&self.keys.key_columns(&slots)?, slots.len())?)?;
            Ok(StateRequest::Prefixes { table: side.table().desc.id, prefixes })
        };
        self.sides.iter().zip(wanted).filter(|(_, slots)| !slots.is_empty()).map(request).collect()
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
