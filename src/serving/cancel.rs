//! Cancellation of one statement: by the client, by its deadline, or by shutdown.
//!
//! A [`CancelToken`] is set once and stays set; the session makes a new one for every statement.

use datafusion::common::runtime::{JoinSetTracer, set_join_set_tracer};
use eddyline_env::{clock, watchdog};
use eddyline_expr::cancellation::CancellationCheck;
use eddyline_expr::interrupt::Interrupt;
use eddyline_ledger::{MemoryOwner, OwnerName};
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::any::Any;
use std::future::Future;
use std::sync::Arc;
use std::task::Poll;
use tokio::sync::watch;

/// Why a statement ends early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CancelReason {
    /// The client asked.
    User,
    /// `statement_timeout` ran out.
    Timeout,
    /// The node stops.
    Shutdown,
}

impl CancelReason {
    /// The error, in PostgreSQL's wording.
    pub fn error(self) -> Error {
        match self {
            CancelReason::User => Error::cancelled("canceling statement due to user request"),
            CancelReason::Timeout => {
                Error::cancelled("canceling statement due to statement timeout")
            }
            CancelReason::Shutdown => Error::new(
                ErrorKind::Cancelled,
                SqlState::ADMIN_SHUTDOWN,
                "terminating connection due to administrator command",
            ),
        }
    }
}

/// Cancels a statement. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct CancelToken(Arc<CancelState>);

#[derive(Debug, Default)]
struct CancelState {
    reason: watch::Sender<Option<CancelReason>>,
    deadline: Mutex<Option<clock::Instant>>,
    owner: Option<MemoryOwner>,
    interrupt: Arc<Interrupt>,
}

/// Gives the tasks that DataFusion spawns the interrupt of their query.
struct InheritedInterrupt;

type TaskOutput = Box<dyn Any + Send>;

impl JoinSetTracer for InheritedInterrupt {
    fn trace_future(&self, task: BoxFuture<'static, TaskOutput>) -> BoxFuture<'static, TaskOutput> {
        match Interrupt::current() {
            Some(interrupt) => Box::pin(interrupt.scope(task)),
            None => task,
        }
    }

    fn trace_block(
        &self,
        work: Box<dyn FnOnce() -> TaskOutput + Send>,
    ) -> Box<dyn FnOnce() -> TaskOutput + Send> {
        work
    }
}

/// For the whole process. Later calls change nothing.
pub(crate) fn inherit_interrupts() {
    set_join_set_tracer(&InheritedInterrupt).ok();
}

impl CancelToken {
    /// The token of a session's statement.
    pub fn of(owner: MemoryOwner) -> Self {
        CancelToken(Arc::new(CancelState { owner: Some(owner), ..CancelState::default() }))
    }

    /// A token with the same owner that is cancelled on its own.
    pub fn detached(&self) -> Self {
        self.0.owner.clone().map(CancelToken::of).unwrap_or_default()
    }

    /// In whose name the statement reserves memory.
    pub fn owner(&self) -> OwnerName {
        self.0.owner.as_ref().map(|owner| owner.name().clone()).unwrap_or_default()
    }

    /// Cancels the statement. The first reason wins.
    pub fn cancel(&self, reason: CancelReason) {
        self.0.reason.send_if_modified(|slot| {
            let first = slot.is_none();
            if first {
                *slot = Some(reason);
            }
            first
        });
        self.0.interrupt.set(self.reason().unwrap_or(reason).error());
    }

    /// Ends the statement's evaluations when it is cancelled.
    pub(crate) fn interrupt(&self) -> Arc<Interrupt> {
        self.0.interrupt.clone()
    }

    /// Runs `work`, whose evaluations fail when the statement is cancelled.
    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        self.0.interrupt.enter(work)
    }

    /// The reason, if it was set.
    pub fn reason(&self) -> Option<CancelReason> {
        *self.0.reason.borrow()
    }

    /// Sets the time for [`Self::check_deadline`]. It starts no timer.
    pub fn set_deadline(&self, deadline: Option<clock::Instant>) {
        *self.0.deadline.lock() = deadline;
    }

    /// Like [`Self::check`], but also reads the clock: a statement that computes without yielding
    /// can delay its own timer.
    pub fn check_deadline(&self) -> Result<()> {
        if self.0.deadline.lock().is_some_and(|deadline| clock::now() >= deadline) {
            self.cancel(CancelReason::Timeout);
        }
        self.check()
    }

    /// [`Self::check_deadline`] for a [scope](eddyline_expr::cancellation::scope).
    pub fn as_check(&self) -> CancellationCheck {
        let token = self.clone();
        Arc::new(move || token.check_deadline())
    }

    /// Fails if the statement was cancelled.
    pub fn check(&self) -> Result<()> {
        watchdog::safepoint();
        self.reason().map_or(Ok(()), |r| Err(r.error()))
    }

    /// Resolves when it is set. Waits without a deadline: it is only ever raced against the work.
    pub async fn cancelled(&self) -> CancelReason {
        let mut receiver = self.0.reason.subscribe();
        loop {
            if let Some(reason) = *receiver.borrow_and_update() {
                return reason;
            }
            // The sender lives as long as `self`, so an error cannot happen.
            if receiver.changed().await.is_err() {
                return CancelReason::Shutdown;
            }
        }
    }

    /// Runs a future until it is done or the handle is set; the future is then dropped.
    pub fn race<T>(
        &self,
        work: impl Future<Output = Result<T>>,
    ) -> impl Future<Output = Result<T>> {
        // An `async fn` would hold the work twice, and so double the size of each caller's future.
        let mut work = Box::pin(work);
        async move {
            let mut cancelled = std::pin::pin!(self.cancelled());
            std::future::poll_fn(|context| {
                self.check()?;
                match self.enter(|| work.as_mut().poll(context)) {
                    Poll::Pending => {
                        cancelled.as_mut().poll(context).map(|reason| Err(reason.error()))
                    }
                    done @ Poll::Ready(_) => done,
                }
            })
            .await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_reason_ends_the_work() {
        let cancel = CancelToken::default();
        assert_eq!(cancel.race(async { Ok(1) }).await.ok(), Some(1));
        cancel.cancel(CancelReason::Timeout);
        cancel.cancel(CancelReason::User);
        let error = cancel.race(std::future::pending::<Result<()>>()).await.expect_err("cancelled");
        assert_eq!(error.sqlstate(), SqlState::QUERY_CANCELED);
        assert!(error.message().contains("timeout"));
    }
}
