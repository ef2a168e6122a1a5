//! Tracks which keys have all their state in memory, and when each was last used.

use super::eviction::EvictionOrder;

/// The residency of the keys of a `KeyTable`, by record number.
#[derive(Debug, Default)]
pub struct ResidentKeys {
    /// The checkpoint number (from 1) of each key's last use; 0: not resident. `None`: all state is
    /// resident, so a missing key is new.
    times: Option<Vec<u32>>,
    checkpoints: u32,
}

impl ResidentKeys {
    /// Whether everything is in memory.
    pub fn all(&self) -> bool {
        self.times.is_none()
    }

    /// Whether all these keys are resident.
    pub fn has(&self, slots: &[u32]) -> bool {
        let Some(times) = &self.times else { return true };
        slots.iter().all(|slot| times.get(*slot as usize).is_some_and(|time| *time != 0))
    }

    /// Marks keys as used and resident. Returns those that were not resident, without duplicates.
    pub fn mark_resident(&mut self, slots: &[u32]) -> Vec<u32> {
        let Some(times) = &mut self.times else { return Vec::new() };
        let now = self.checkpoints.saturating_add(1);
        let mut unknown = Vec::new();
        for slot in slots {
            if times.len() <= *slot as usize {
                times.resize(*slot as usize + 1, 0);
            }
            if std::mem::replace(&mut times[*slot as usize], now) == 0 {
                unknown.push(*slot);
            }
        }
        unknown
    }

    /// Removes a key, whose record number may be reused.
    pub fn remove(&mut self, slot: u32) {
        if let Some(time) = self.times.as_mut().and_then(|t| t.get_mut(slot as usize)) {
            *time = 0;
        }
    }

    /// Advances the logical clock.
    pub fn checkpointed(&mut self) {
        self.checkpoints = self.checkpoints.saturating_add(1);
    }

    /// Keeps about `room` of `slots` (ascending), the most recently used, and renumbers them 0, 1,
    /// ...
    pub fn keep(&mut self, slots: impl Iterator<Item = u32> + Clone, room: usize) -> Vec<u32> {
        let old = self.times.take();
        let time =
            |slot: u32| old.as_ref().map_or(1, |t| t.get(slot as usize).copied().unwrap_or(1));
        let mut recent = EvictionOrder::new(slots.clone().map(|slot| time(slot).into()), room);
        let kept: Vec<u32> = slots.filter(|slot| recent.keeps(time(*slot).into())).collect();
        self.times = Some(kept.iter().map(|slot| time(*slot)).collect());
        kept
    }

    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        self.times.as_ref().map_or(0, |t| t.capacity() * 4)
    }
}
