//! Allocates epochs from ranges reserved through Raft.
//!
//! Invariant: every epoch is above all earlier ones, those of earlier leaders and of the time
//! before a restart included, whatever the wall clock does. Pure: the caller brings the clock and
//! carries reservations to Raft.

use eddyline_types::Epoch;
use std::time::Duration;

/// How far ahead a reservation reaches.
const AHEAD_MS: u64 = 2_000;
/// Reserve again when less than this is left. Reservations go with the commits of checkpoints.
const LOW_MS: u64 = 1_000;

#[derive(Clone, Debug)]
pub struct EpochAllocator {
    last: Epoch,
    reserved: Epoch,
    /// Up to this time, epochs that are ahead of the clock each take a millisecond of their own.
    distinct_until_ms: u64,
}

impl EpochAllocator {
    /// Starts above everything that was ever reserved.
    pub fn new(reserved: Epoch) -> Self {
        EpochAllocator { last: reserved, reserved, distinct_until_ms: reserved.millis() + LOW_MS }
    }

    /// The next epoch, or `None` until a larger range is reserved.
    pub fn next(&mut self, now_ms: u64) -> Option<Epoch> {
        // After a restart the clock is behind, and all commits would share one timestamp, from
        // which no subscriber could resume.
        let last_ms = self.last.millis();
        let next = self.last.next(if now_ms < last_ms && last_ms < self.distinct_until_ms {
            last_ms + 1
        } else {
            now_ms
        });
        if next > self.reserved {
            return None;
        }
        self.last = next;
        Some(next)
    }

    /// The newest epoch handed out (or the end of the last range before this start).
    pub fn last(&self) -> Epoch {
        self.last
    }

    /// The end of a range worth reserving now, if the present one is about to run out.
    pub fn wanted(&self, now_ms: u64) -> Option<Epoch> {
        let base = self.last.millis().max(now_ms);
        (self.reserved < self.last.at_millis(base + LOW_MS))
            .then(|| self.last.at_millis(base + AHEAD_MS))
    }

    /// Follows the clock from now on, in a new era if epochs are ahead of it. Returns the epoch at
    /// which that begins; `None`: no era is left.
    pub fn reset(&mut self, now_ms: u64) -> Option<Epoch> {
        if is_ahead(self.reserved, now_ms) {
            self.last = self.last.next_era(now_ms)?;
            self.distinct_until_ms = 0;
        }
        Some(self.last)
    }

    /// A reservation was committed.
    pub fn reserved(&mut self, upto: Epoch) {
        self.reserved = self.reserved.max(upto);
    }
}

/// After a restart, the time until the wall clock passes the reserved epochs.
pub(crate) fn ahead(reserved: Epoch, now_ms: u64) -> Duration {
    match reserved.millis().saturating_sub(now_ms) {
        ahead if ahead <= AHEAD_MS => Duration::from_millis(ahead),
        // The clock stepped back; the wait could be arbitrarily long.
        _ => Duration::ZERO,
    }
}

/// Whether a reservation is further ahead of a clock than the skew between nodes explains.
pub fn is_ahead(reserved: Epoch, now_ms: u64) -> bool {
    reserved.millis() > now_ms + AHEAD_MS + eddyline_env::clock::JUMP_TOLERANCE_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epochs_grow_over_restarts_and_backward_clocks_and_need_reservations() {
        let mut a = EpochAllocator::new(Epoch::ZERO);
        assert_eq!(a.next(1000), None);
        let upto = a.wanted(1000).unwrap();
        a.reserved(upto);
        assert_eq!(a.wanted(1000), None);
        let first = a.next(1000).unwrap();
        let second = a.next(500).unwrap();
        assert!(second > first);
        assert_eq!(a.next(1_000_000), None, "outside the range");
        // A restart loses `last`, not the range; the clock went back.
        let mut b = EpochAllocator::new(upto);
        assert_eq!(b.next(10), None);
        b.reserved(b.wanted(10).unwrap());
        assert!(b.next(10).unwrap() > upto);
        assert!(b.next(10).unwrap() > second);
    }

    #[test]
    fn after_a_restart_epochs_are_ahead_for_a_moment() {
        let mut a = EpochAllocator::new(Epoch::ZERO);
        a.reserved(a.wanted(1000).unwrap());
        assert_eq!(ahead(a.reserved, 1400), Duration::from_millis(1600));
        assert_eq!(ahead(a.reserved, 9000), Duration::ZERO);
        assert_eq!(ahead(Epoch::from_millis(1_000_000), 9000), Duration::ZERO);
    }
}
