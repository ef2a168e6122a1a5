//! Wall clock, monotonic clock, waiting and deadlines. All waiting goes through tokio's timer, so
//! paused time in tests works.
#![allow(clippy::disallowed_methods)]

use crate::clock_guard::ClockGuard;
use crate::simulation;
use parking_lot::Mutex;
use std::future::Future;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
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

/// The system's clock, in microseconds since the Unix epoch.
fn system_micros() -> u64 {
    if let Some(elapsed) = simulation::elapsed() {
        return (SIMULATED_START + elapsed.as_micros() as u64)
            .saturating_add_signed(simulation::clock_offset_micros());
    }
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |d| d.as_micros() as u64)
}

/// The system's clock with its jumps: for checks of that clock, and for times that are compared
/// with those of other systems.
pub fn system_millis() -> u64 {
    system_micros() / 1000
}

/// The guard's offset while no jump is ignored. A reading that agrees with it needs no lock.
static STEADY_OFFSET_MS: AtomicI64 = AtomicI64::new(i64::MIN);
const STEADY_TOLERANCE_MS: u64 = 100;

/// The trusted time, which ignores a recent jump of the system's clock, in microseconds since the
/// Unix epoch.
pub fn unix_micros() -> u64 {
    let (system_us, monotonic_us) = (system_micros(), monotonic_nanos() / 1000);
    let (system_ms, monotonic_ms) = (system_us / 1000, monotonic_us / 1000);
    let offset_ms = system_ms as i64 - monotonic_ms as i64;
    let is_real = !simulation::is_on();
    if is_real
        && STEADY_OFFSET_MS.load(Ordering::Relaxed).abs_diff(offset_ms) <= STEADY_TOLERANCE_MS
    {
        return system_us;
    }
    with_guard(|guard| {
        let trusted_ms = guard.read(system_ms, monotonic_ms, suspended_millis);
        let is_steady = trusted_ms == system_ms;
        if is_real {
            STEADY_OFFSET_MS.store(if is_steady { offset_ms } else { i64::MIN }, Ordering::Relaxed);
        }
        if is_steady { system_us } else { trusted_ms * 1000 + monotonic_us % 1000 }
    })
}

/// [`unix_micros`] in milliseconds.
pub fn unix_millis() -> u64 {
    unix_micros() / 1000
}

static LATEST_MICROS: AtomicU64 = AtomicU64::new(0);

/// [`unix_micros`], except that only [`accept_jump`] lets it go back.
pub fn rising_micros() -> u64 {
    let now = unix_micros();
    LATEST_MICROS.fetch_max(now, Ordering::Relaxed).max(now)
}

/// Follows the wall clock from now on, also if it has just jumped.
pub fn accept_jump() {
    with_guard(|guard| {
        *guard = ClockGuard::default();
        STEADY_OFFSET_MS.store(i64::MIN, Ordering::Relaxed);
    });
    LATEST_MICROS.store(0, Ordering::Relaxed);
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
