//! Cancellation of parsing, binding and planning.
//!
//! These phases never await, and spend most of their time in sqlparser and DataFusion. Those call
//! us back, but often cannot take an error or would ignore it. So a cancellation [`point`] unwinds
//! to its [`scope`].

use eddyline_types::{Error, Result};
use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::task::Poll;

/// Fails once the work should end.
pub type CancellationCheck = Arc<dyn Fn() -> Result<()> + Send + Sync>;

/// Points from one check to the next. Work with fewer is never interrupted.
pub const POINTS_PER_CHECK: u32 = 256;

thread_local! {
    static CHECK: RefCell<Option<CancellationCheck>> = const { RefCell::new(None) };
    static POINTS_LEFT: Cell<u32> = const { Cell::new(POINTS_PER_CHECK) };
}

/// Runs `work` until it ends or `check` fails. An interruption must not leave state outside the
/// statement inconsistent.
pub fn scope<T>(check: &CancellationCheck, work: impl FnOnce() -> T) -> Result<T> {
    let outer = CHECK.replace(Some(check.clone()));
    POINTS_LEFT.set(POINTS_PER_CHECK);
    let done = catch_unwind(AssertUnwindSafe(work));
    CHECK.set(outer);
    done.map_err(|panic| *panic.downcast::<Error>().unwrap_or_else(|bug| resume_unwind(bug)))
}

/// [`scope`] for a future.
pub fn scope_async<T>(
    check: &CancellationCheck,
    work: impl Future<Output = T>,
) -> impl Future<Output = Result<T>> {
    let mut work = Box::pin(work);
    std::future::poll_fn(move |context| match scope(check, || work.as_mut().poll(context)) {
        Ok(polled) => polled.map(Ok),
        Err(error) => Poll::Ready(Err(error)),
    })
}

/// Call this in loops and recursions that grow with the statement. It does nothing outside a scope.
#[inline]
pub fn point() {
    match POINTS_LEFT.get() {
        0 => check(),
        left => POINTS_LEFT.set(left - 1),
    }
}

#[cold]
fn check() {
    POINTS_LEFT.set(POINTS_PER_CHECK);
    if let Some(Err(error)) = CHECK.with_borrow(Clone::clone).map(|check| check()) {
        resume_unwind(Box::new(error));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pass(points: u32) {
        (0..points).for_each(|_| point());
    }

    #[test]
    fn only_long_work_inside_a_scope_is_interrupted() {
        let cancelled: CancellationCheck = Arc::new(|| Err(Error::cancelled("stop")));
        let error = scope(&cancelled, || pass(u32::MAX)).unwrap_err();
        assert_eq!(error.message(), "stop");
        scope(&cancelled, || pass(POINTS_PER_CHECK)).unwrap();
        pass(10 * POINTS_PER_CHECK);
    }

    #[test]
    fn a_bug_still_panics() {
        let running: CancellationCheck = Arc::new(|| Ok(()));
        let buggy = || scope::<()>(&running, || resume_unwind(Box::new("bug")));
        assert!(catch_unwind(AssertUnwindSafe(buggy)).is_err());
    }
}
