//! What happens when the process nears its limit, whatever the reservations say.
//!
//! A running query also holds batches that nothing reserves. So large queries then take turns.

use eddyline_env::clock::{self, Instant};
use parking_lot::Mutex;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A query that has not read for this long may be waiting for its client, and loses its turn.
const IDLE_TURN: Duration = Duration::from_millis(100);
const LONGEST_TURN: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Default)]
pub struct MemoryPressure {
    is_high: AtomicBool,
    turn: Mutex<Option<QueryTurn>>,
    is_purging: AtomicBool,
    set_purging: OnceLock<fn(bool)>,
}

struct QueryTurn {
    owner: u64,
    started: Instant,
    used: Instant,
}

impl MemoryPressure {
    /// `set` makes the allocator return free pages to the system at once, or after its usual delay.
    pub fn install_purging(&self, set: fn(bool)) {
        self.set_purging.get_or_init(|| set);
    }

    pub fn set_purging(&self, is_on: bool) {
        if self.is_purging.swap(is_on, Ordering::Relaxed) != is_on {
            self.set_purging.get().inspect(|set| set(is_on));
        }
    }

    pub fn set_high(&self, is_high: bool) {
        self.is_high.store(is_high, Ordering::Relaxed);
    }

    pub fn is_high(&self) -> bool {
        self.is_high.load(Ordering::Relaxed)
    }

    pub(crate) async fn wait_for_turn(&self, owner: u64) {
        while self.is_high() && !self.takes_turn(owner, clock::now()) {
            clock::sleep(RETRY_INTERVAL).await;
        }
    }

    pub(crate) fn takes_turn(&self, owner: u64, now: Instant) -> bool {
        let mut current = self.turn.lock();
        match &mut *current {
            Some(turn) if turn.owner == owner => turn.used = now,
            Some(turn) if now < turn.used + IDLE_TURN && now < turn.started + LONGEST_TURN => {
                return false;
            }
            _ => *current = Some(QueryTurn { owner, started: now, used: now }),
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_ends_when_it_is_idle_or_long() {
        let (pressure, start) = (MemoryPressure::default(), clock::now());
        let takes =
            |owner, millis| pressure.takes_turn(owner, start + Duration::from_millis(millis));
        assert!(takes(1, 0) && !takes(2, 99) && takes(2, 100));
        assert!((100..1100).all(|millis| takes(2, millis) && !takes(1, millis)));
        assert!(takes(1, 1100) && !takes(2, 1100));
    }
}
