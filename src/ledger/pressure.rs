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
    purge: OnceLock<fn()>,
}

struct QueryTurn {
    owner: u64,
    started: Instant,
    used: Instant,
}

impl MemoryPressure {
    /// `purge` returns the allocator's free pages to the system.
    pub fn set_purge(&self, purge: fn()) {
        self.purge.get_or_init(|| purge);
    }

    pub fn purge(&self) {
        self.purge.get().inspect(|purge| purge());
    }

    pub fn set_high(&self, is_high: bool) {
        self.is_high.store(is_high, Ordering::Relaxed);
    }

    pub(crate) async fn wait_for_turn(&self, owner: u64) {
        while self.is_high.load(Ordering::Relaxed) && !self.takes_turn(owner, clock::now()) {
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
