//! Cancellation of evaluations. A batch of slow calls never awaits, so their loops look for it.

use eddyline_env::{clock, scheduling, watchdog};
use eddyline_types::{Error, Result};
use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// How many interrupts are set.
static SET_COUNT: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static CURRENT: RefCell<Option<Arc<Interrupt>>> = const { RefCell::new(None) };
    static CHECKS: Cell<u8> = const { Cell::new(0) };
}

/// Ends the evaluations of one statement.
#[derive(Debug)]
pub struct Interrupt {
    error: OnceLock<Error>,
    started_nanos: u64,
}

impl Default for Interrupt {
    fn default() -> Self {
        Interrupt { error: OnceLock::new(), started_nanos: clock::monotonic_nanos() }
    }
}

impl Interrupt {
    /// The first error stays.
    pub fn set(&self, error: Error) {
        if self.error.set(error).is_ok() {
            SET_COUNT.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The one that the calling thread has [entered](Interrupt::enter).
    pub fn current() -> Option<Arc<Self>> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Runs `work`, whose [checks](check) fail once this is set.
    pub fn enter<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        struct Restore(Option<Arc<Interrupt>>);
        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.set(self.0.take());
            }
        }
        let _outer = Restore(CURRENT.replace(Some(self.clone())));
        work()
    }

    /// The same for a future.
    pub fn scope<T>(self: Arc<Self>, work: impl Future<Output = T>) -> impl Future<Output = T> {
        let mut work = Box::pin(work);
        std::future::poll_fn(move |context| {
            scheduling::yield_to_clients(self.started_nanos);
            self.enter(|| work.as_mut().poll(context))
        })
    }
}

impl Drop for Interrupt {
    fn drop(&mut self) {
        if self.error.get().is_some() {
            SET_COUNT.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Call this in the loops of functions. It is also a [safepoint](watchdog::safepoint), and a long
/// statement yields here. It costs three loads unless clients are being served. Once it fails it
/// keeps failing, so an inner loop may just stop.
#[inline]
pub fn check() -> Result<()> {
    watchdog::safepoint();
    if scheduling::is_serving_clients() {
        yield_sometimes();
    }
    if SET_COUNT.load(Ordering::Relaxed) == 0 { Ok(()) } else { check_current() }
}

#[cold]
fn yield_sometimes() {
    /// Reading the clock costs more than many a call.
    const CHECKS_PER_YIELD: u8 = 32;
    if CHECKS.replace(CHECKS.get().wrapping_add(1)).is_multiple_of(CHECKS_PER_YIELD) {
        let started = CURRENT.with_borrow(|current| Some(current.as_ref()?.started_nanos));
        scheduling::yield_to_clients(started.unwrap_or_else(clock::monotonic_nanos));
    }
}

#[cold]
fn check_current() -> Result<()> {
    CURRENT.with_borrow(|current| current.as_ref()?.error.get().cloned()).map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cancelled_statement_is_interrupted() {
        let [cancelled, running] = [(); 2].map(|()| Arc::<Interrupt>::default());
        cancelled.set(Error::cancelled("stop"));
        assert!(check().is_ok() && running.enter(check).is_ok());
        let after_another = cancelled.enter(|| running.enter(check).and_then(|()| check()));
        assert_eq!(after_another.unwrap_err().message(), "stop");
        assert!(Interrupt::current().is_none());
    }
}
