//! Keeps the shared runtime responsive while one of its tasks computes without yielding.
//!
//! Sessions evaluate expressions inline, because most take less time than a thread switch. A slow
//! one would hold up heartbeats and other sessions. A watchdog thread detects the stalled worker,
//! whose task then hands it to another thread at its next [`safepoint`].

use crate::{clock, spawn};
use futures::future::BoxFuture;
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;

/// A busy worker that reports no progress for this long is stalled.
const STALL_INTERVAL: Duration = Duration::from_millis(50);
/// The sampling interval while all workers are parked.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
/// During a stall, a task may keep its worker for this long.
const TIME_SLICE: Duration = Duration::from_millis(5);
/// Tokio returns the worker unless another thread has taken it by the end of the blocking section.
const HANDOFF_WAIT: Duration = Duration::from_millis(2);
/// A poll with fewer slow calls does not pay for that wait.
const HANDOFFS_BEFORE_WAIT: u64 = 8;

static IS_STALLED: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Copy)]
enum PollState {
    /// The thread is not polling a task of the shared runtime.
    Outside,
    Running,
    HandoffAt(clock::Instant),
}

thread_local! {
    static POLL: Cell<PollState> = const { Cell::new(PollState::Outside) };
    /// Slow calls of [`block_in_place_if`] in the current poll.
    static HANDOFFS: Cell<u64> = const { Cell::new(0) };
}

/// Watches a runtime for the life of the process.
pub fn start(runtime: Handle) -> std::io::Result<()> {
    spawn::thread("watchdog", move || watch(&runtime)).map(drop)
}

fn watch(runtime: &Handle) {
    let metrics = runtime.metrics();
    let mut samples = vec![None; metrics.num_workers()];
    loop {
        let mut is_stalled = false;
        for (worker, previous) in samples.iter_mut().enumerate() {
            // The count is odd while the worker is parked. A saturated worker never parks, but adds
            // to its busy time between tasks.
            let parks = metrics.worker_park_unpark_count(worker);
            let sample = parks
                .is_multiple_of(2)
                .then(|| (parks, metrics.worker_total_busy_duration(worker)));
            is_stalled |= sample.is_some() && sample == *previous;
            *previous = sample;
        }
        IS_STALLED.store(is_stalled, Ordering::Relaxed);
        if is_stalled {
            // If the stalled worker was driving sockets and timers, a parked one takes over only
            // when it is woken.
            runtime.spawn(async {});
        }
        std::thread::sleep(if samples.iter().any(Option::is_some) {
            STALL_INTERVAL
        } else {
            IDLE_INTERVAL
        });
    }
}

/// Enables [`safepoint`] and [`block_in_place_if`] in a task.
pub(crate) fn watched<T>(mut task: BoxFuture<'static, T>) -> impl Future<Output = T> {
    std::future::poll_fn(move |context| {
        POLL.set(PollState::Running);
        HANDOFFS.set(0);
        let polled = task.as_mut().poll(context);
        POLL.set(PollState::Outside);
        polled
    })
}

/// Call this in loops that may run long. It costs one load unless a worker is stalled. The caller
/// stays on its thread.
#[inline]
pub fn safepoint() {
    if IS_STALLED.load(Ordering::Relaxed) {
        hand_off_when_due();
    }
}

#[cold]
fn hand_off_when_due() {
    match POLL.get() {
        PollState::Running => POLL.set(PollState::HandoffAt(clock::now() + TIME_SLICE)),
        PollState::HandoffAt(due) if clock::now() >= due => {
            spawn::waiting(|| std::thread::sleep(HANDOFF_WAIT));
            // Tokio does not tell whether the worker was taken.
            POLL.set(PollState::HandoffAt(clock::now() + STALL_INTERVAL));
        }
        PollState::HandoffAt(_) | PollState::Outside => {}
    }
}

/// Runs work that has no safepoints, such as a library call. On the shared runtime, the worker is
/// handed off first if it `may_be_slow`.
#[inline]
pub fn block_in_place_if<T>(may_be_slow: impl FnOnce() -> bool, work: impl FnOnce() -> T) -> T {
    safepoint();
    if !matches!(POLL.get(), PollState::Outside) && may_be_slow() {
        spawn::waiting(|| {
            // In a loop of short calls, each would take the worker back and start yet another
            // thread.
            if HANDOFFS.replace(HANDOFFS.get() + 1) == HANDOFFS_BEFORE_WAIT {
                std::thread::sleep(HANDOFF_WAIT);
            }
            work()
        })
    } else {
        work()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;

    /// Whether a timer fires while `tasks` tasks spin on two workers. `spin` gets the condition of
    /// its loop.
    async fn timer_fires(tasks: usize, spin: fn(&dyn Fn() -> bool)) -> bool {
        let (spinning, has_fired) =
            (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let deadline = clock::now() + Duration::from_secs(60);
        let spinner = |_| {
            let (spinning, has_fired) = (spinning.clone(), has_fired.clone());
            spawn::task("spin", async move {
                // Resumes on the worker that drives timers.
                clock::sleep(Duration::from_millis(20)).await;
                spinning.fetch_add(1, Ordering::Relaxed);
                spin(&|| !has_fired.load(Ordering::Relaxed) && clock::now() < deadline);
            })
        };
        let spinners: Vec<_> = (0..tasks).map(spinner).collect();
        while spinning.load(Ordering::Relaxed) < tasks {
            clock::sleep(Duration::from_millis(50)).await;
        }
        has_fired.store(true, Ordering::Relaxed);
        futures::future::try_join_all(spinners).await.unwrap();
        clock::now() < deadline
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn tasks_that_never_yield_do_not_stop_timers() {
        start(Handle::current()).unwrap();
        assert!(timer_fires(1, |goes_on| while goes_on() {}).await, "the parked worker takes over");
        assert!(
            timer_fires(6, |goes_on| block_in_place_if(|| true, || while goes_on() {})).await,
            "announced work"
        );
        let with_safepoints = |goes_on: &dyn Fn() -> bool| {
            while goes_on() {
                safepoint();
            }
        };
        assert!(timer_fires(6, with_safepoints).await, "safepoints");
    }
}
