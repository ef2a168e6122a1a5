//! Cancellation of evaluations. A batch of slow calls never awaits, so their loops look for it.

use eddyline_env::watchdog;
use eddyline_types::{Error, Result};
use std::cell::RefCell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// How many interrupts are set.
static SET_COUNT: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static CURRENT: RefCell<Option<Arc<Interrupt>>> = const { RefCell::new(None) };
}

/// Ends the evaluations of one statement.
#[derive(Debug, Default)]
pub struct Interrupt(OnceLock<Error>);

impl Interrupt {
    /// The first error stays.
    pub fn set(&self, error: Error) {
        if self.0.set(error).is_ok() {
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
        std::future::poll_fn(move |context| self.enter(|| work.as_mut().poll(context)))
    }
}

impl Drop for Interrupt {
    fn drop(&mut self) {
        if self.0.get().is_some() {
            SET_COUNT.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Call this in the loops of functions. It is also a [safepoint](watchdog::safepoint), and costs two
/// loads unless some statement is cancelled. Once it fails it keeps failing, so an inner loop may
/// just stop.
#[inline]
pub fn check() -> Result<()> {
    watchdog::safepoint();
    if SET_COUNT.load(Ordering::Relaxed) == 0 { Ok(()) } else { check_current() }
}

#[cold]
fn check_current() -> Result<()> {
    CURRENT.with_borrow(|current| current.as_ref()?.0.get().cloned()).map_or(Ok(()), Err)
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
