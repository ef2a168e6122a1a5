//! A simulated world on one thread: its own clock, and all work in the runtimes of that thread. Paused time of tokio does the rest.

mod process;

pub use process::{Disturbance, Process, ProcessStatus, disturb, fail};
pub(crate) use process::{clock_offset_micros, inherit};

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Every look at the clock asks this first: a process without a simulation looks no further.
static IS_USED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static ELAPSED: Cell<Option<fn() -> Duration>> = const { Cell::new(None) };
}

/// Makes this thread a simulated world until it ends. `elapsed`: the time since the world began.
pub fn enter(elapsed: fn() -> Duration) {
    ELAPSED.set(Some(elapsed));
    IS_USED.store(true, Ordering::Release);
}

/// Whether the caller runs in a simulation.
pub fn is_on() -> bool {
    IS_USED.load(Ordering::Relaxed) && ELAPSED.get().is_some()
}

/// The time since the simulated world began; `None`: this is the real one.
pub(crate) fn elapsed() -> Option<Duration> {
    if !IS_USED.load(Ordering::Relaxed) {
        return None;
    }
    ELAPSED.get().map(|elapsed| elapsed())
}
