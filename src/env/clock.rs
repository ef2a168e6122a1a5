//! Wall clock, monotonic clock, waiting and deadlines. All waiting goes through tokio's timer, so
//! paused time in tests works.
#![allow(clippy::disallowed_methods)]

use crate::clock_guard::ClockGuard;
use crate::simulation;
use parking_lot::Mutex;
use std::future::Future;
use std::sync::LazyLock;
use std::time::Duration;

pub use crate::clock_guard::JUMP_TOLERANCE_MS;
/// A point of the monotonic clock.
pub use tokio::time::Instant;

/// The monotonic clock.
pub fn now() -> Instant {
    Instant::now()
}

/// The monotonic clock for code outside any runtime (operators, arbiters): nanoseconds since an
/// arbitrary start.
pub fn monotonic_nanos() -> u64 {
    use std::sync::OnceLock;
    if let Some(elapsed) = simulation::elapsed() {
        return elapsed.as_nanos() as u64;
    }
    static START: OnceLock<std::time::Instant> = OnceLock::new();
    START.get_or_init(std::time::Instant::now).elapsed().as_nanos() as u64
}

/// Start time of a simulation, in microseconds since the Unix epoch.
const SIMULATED_START: u64 = 1_800_000_000_000_000;

/// Microseconds since the Unix epoch.
pub fn unix_micros() -> u64 {
    if let Some(elapsed) = simulation::elapsed() {
        return (SIMULATED_START + elapsed.as_micros() as u64)
            .saturating_add_signed(simulation::clock_offset_micros());
    }
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |d| d.as_micros() as u64)
}

/// Milliseconds since the Unix epoch.
pub fn unix_millis() -> u64 {
    unix_micros() / 1000
}

/// [`unix_millis`] without its recent jumps: the time for epochs, and for what expires.
pub fn trusted_millis() -> u64 {
    with_guard(|guard| guard.read(unix_millis(), monotonic_nanos() / 1_000_000, suspended_millis))
}

/// Follows the wall clock from now on, also if it has just jumped.
pub fn accept_jump() {
    with_guard(|guard| *guard = ClockGuard::default());
}

fn with_guard<T>(work: impl FnOnce(&mut ClockGuard) -> T) -> T {
    static GUARD: LazyLock<Mutex<ClockGuard>> = LazyLock::new(Mutex::default);
    match simulation::current() {
        Some(process) => work(&mut process.clock_guard.lock()),
        None if simulation::is_on() => work(&mut ClockGuard::default()),
        None => work(&mut GUARD.lock()),
    }
}

/// Grows by the time that the machine is suspended, which Linux counts in its uptime only.
fn suspended_millis() -> i64 {
    let text =
        (!simulation::is_on()).then(|| std::fs::read_to_string("/proc/uptime").ok()).flatten();
    let uptime = text.and_then(|text| text.split(' ').next()?.parse::<f64>().ok());
    uptime.map_or(0, |seconds| (seconds * 1e3) as i64 - (monotonic_nanos() / 1_000_000) as i64)
}

pub async fn sleep(duration: Duration) {
    tokio::time::sleep(duration).await;
}

/// Blocks the thread. For blocking threads, which may outlive the runtime's timer.
pub fn sleep_blocking(duration: Duration) {
    if !simulation::is_on() {
        std::thread::sleep(duration);
    }
}

/// Waits until a point in time.
pub async fn sleep_until(deadline: Instant) {
    tokio::time::sleep_until(deadline).await;
}

/// Runs a future for at most `duration`; `None` when the time is up (the future is dropped).
pub async fn timeout<F: Future>(duration: Duration, future: F) -> Option<F::Output> {
    tokio::time::timeout(duration, future).await.ok()
}

/// When a session's transaction and its current statement began, in microseconds since the Unix
/// epoch.
#[derive(Clone, Copy, Debug)]
pub struct StatementTime {
    pub transaction: u64,
    pub statement: u64,
}

tokio::task_local! {
    static STATEMENT_TIME: StatementTime;
}

impl StatementTime {
    /// Of the statement that this task runs; outside one, the wall clock.
    pub fn current() -> Self {
        STATEMENT_TIME.try_get().unwrap_or_else(|_| Self::starting(None))
    }

    /// Of a statement that starts now, in a transaction that may have started earlier.
    pub fn starting(transaction: Option<u64>) -> Self {
        let statement = unix_micros();
        StatementTime { transaction: transaction.unwrap_or(statement), statement }
    }

    /// Makes it the current one while a future runs.
    pub fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        STATEMENT_TIME.scope(self, future)
    }
}
