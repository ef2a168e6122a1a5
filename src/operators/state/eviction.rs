//! The eviction policy: the most recently changed records stay in memory.

use std::collections::BTreeMap;

/// A cutoff that selects records by their last change.
pub struct EvictionOrder {
    /// Records changed after this time are kept.
    oldest: u64,
    /// The fraction kept of the records changed exactly at `oldest`.
    share: f64,
    taken: f64,
}

impl EvictionOrder {
    /// Chooses about `room` records of those that changed at `times`.
    pub fn new(times: impl Iterator<Item = u64>, room: usize) -> Self {
        let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
        times.for_each(|time| *counts.entry(time).or_default() += 1);
        let (mut left, mut chosen) = (room, EvictionOrder { oldest: 0, share: 1.0, taken: 0.0 });
        for (time, count) in counts.into_iter().rev() {
            chosen = EvictionOrder {
                oldest: time,
                share: (left as f64 / count as f64).min(1.0),
                taken: 0.0,
            };
            if count >= left {
                break;
            }
            left -= count;
        }
        chosen
    }

    /// Whether to keep the next record. Call it once per record.
    pub fn keeps(&mut self, time: u64) -> bool {
        if time != self.oldest {
            return time > self.oldest;
        }
        self.taken += self.share;
        let stays = self.taken >= 1.0;
        self.taken -= f64::from(stays);
        stays
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_stay_and_a_part_of_the_last_that_fit() {
        let times = || (0..1000u64).map(|i| i % 10);
        for (room, expected) in [(0, 0), (100, 100), (150, 150), (950, 950), (5000, 1000)] {
            let mut recent = EvictionOrder::new(times(), room);
            let kept: Vec<u64> = times().filter(|t| recent.keeps(*t)).collect();
            assert!(kept.len().abs_diff(expected) <= 1, "{} of {expected}", kept.len());
            assert!(kept.iter().all(|t| (9 - t) as usize * 100 <= expected));
        }
    }
}
