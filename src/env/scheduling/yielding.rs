//! Long computations yield their core while clients are being served.
//!
//! A thread that is runnable, but lost its core or woke too early to preempt, waits for the
//! scheduler's next tick. A commit passes several threads, so it would wait for several ticks.

use crate::clock;
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

/// Clients are being served until this long after a statement has started.
const SERVING_NANOS: u64 = 20_000_000;
/// Shorter work never yields, because a client waits for it too.
const LONG_WORK_NANOS: u64 = 100_000_000;
const MIN_RUN_NANOS: u64 = 200_000;
/// A yield can cost a whole time slice. So a thread then runs for this fraction of its wait, which
/// leaves it most of its share on a busy machine.
const WAIT_PER_RUN: u64 = 3;

/// When the last statement started; 0 once that is long ago.
static LAST_STATEMENT_NANOS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static NEXT_YIELD_NANOS: Cell<u64> = const { Cell::new(u64::MAX) };
}

/// Lets the calling thread yield.
pub(super) fn enable() {
    NEXT_YIELD_NANOS.set(0);
}

/// Call this when a client's statement starts.
pub fn note_statement() {
    let now = clock::monotonic_nanos();
    // Few writes keep the cache line shared.
    if now.abs_diff(LAST_STATEMENT_NANOS.load(Ordering::Relaxed)) > SERVING_NANOS / 4 {
        LAST_STATEMENT_NANOS.store(now, Ordering::Relaxed);
    }
}

/// Whether [`yield_to_clients`] may do anything. It costs one load.
#[inline]
pub fn is_serving_clients() -> bool {
    LAST_STATEMENT_NANOS.load(Ordering::Relaxed) != 0
}

/// Call this often in work that began at `started_nanos`. Only producers and queries yield.
pub fn yield_to_clients(started_nanos: u64) {
    let statement = LAST_STATEMENT_NANOS.load(Ordering::Relaxed);
    if statement == 0 {
        return;
    }
    let now = clock::monotonic_nanos();
    if now > statement + SERVING_NANOS {
        let _ = LAST_STATEMENT_NANOS.compare_exchange(
            statement,
            0,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
    } else if now >= NEXT_YIELD_NANOS.get().max(started_nanos + LONG_WORK_NANOS) {
        std::thread::yield_now();
        let resumed = clock::monotonic_nanos();
        NEXT_YIELD_NANOS.set(resumed + MIN_RUN_NANOS.max((resumed - now) / WAIT_PER_RUN));
    }
}
