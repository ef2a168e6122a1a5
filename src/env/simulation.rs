//! Deterministic simulation on one thread: a virtual clock, with all tasks on that thread's
//! runtimes and tokio's time paused.

mod process;

pub use process::{InjectedFault, ProcessStatus, SimulatedProcess, fail, fault_point};
pub(crate) use process::{clock_offset_micros, current, inherit};

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Checked first on every clock read, so that a real server skips the thread-local.
static IS_USED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static ELAPSED: Cell<Option<fn() -> Duration>> = const { Cell::new(None) };
}

/// Puts this thread into simulation until it ends. `elapsed` returns the simulated time since the
/// start.
pub fn enter(elapsed: fn() -> Duration) {
    ELAPSED.set(Some(elapsed));
    IS_USED.store(true, Ordering::Release);
}

/// Whether the caller runs in a simulation.
pub fn is_on() -> bool {
    IS_USED.load(Ordering::Relaxed) && ELAPSED.get().is_some()
}

/// Simulated time since the start; `None` outside a simulation.
pub(crate) fn elapsed() -> Option<Duration> {
    if !IS_USED.load(Ordering::Relaxed) {
        return None;
    }
    ELAPSED.get().map(|elapsed| elapsed())
}
