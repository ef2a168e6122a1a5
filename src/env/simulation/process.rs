//! A simulated process: a group of tasks that is frozen or killed as one, with its own wall clock
//! and its own I/O faults.

use crate::clock;
use futures::future::BoxFuture;
use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

thread_local! {
    static CURRENT: RefCell<Option<Arc<SimulatedProcess>>> = const { RefCell::new(None) };
}

/// What happens at one fault point.
#[derive(Debug, Default)]
pub struct InjectedFault {
    /// How long the operation is delayed.
    pub delay: Duration,
    /// How it fails after the delay.
    pub error: Option<io::Error>,
}

/// Whether the tasks of a process run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessStatus {
    Running,
    /// As after SIGSTOP: time passes and they are not polled.
    Frozen,
    /// As after SIGKILL: they are dropped.
    Killed,
}

/// A group of tasks with a shared status, clock offset and fault source.
pub struct SimulatedProcess {
    status: watch::Sender<ProcessStatus>,
    clock_offset_micros: AtomicI64,
    pub(crate) clock_guard: parking_lot::Mutex<crate::clock_guard::ClockGuard>,
    faults: Box<dyn Fn(&str) -> InjectedFault + Send + Sync>,
}

impl SimulatedProcess {
    /// A running process. `faults` is called with the name of every fault point that its tasks
    /// pass.
    pub fn new(faults: impl Fn(&str) -> InjectedFault + Send + Sync + 'static) -> Arc<Self> {
        let status = watch::channel(ProcessStatus::Running).0;
        Arc::new(SimulatedProcess {
            status,
            clock_offset_micros: AtomicI64::new(0),
            clock_guard: Default::default(),
            faults: Box::new(faults),
        })
    }

    /// Freezes, resumes or kills it. A killed process stays killed.
    pub fn signal(&self, status: ProcessStatus) {
        if self.status() != ProcessStatus::Killed {
            self.status.send_replace(status);
        }
    }

    pub fn status(&self) -> ProcessStatus {
        *self.status.borrow()
    }

    /// Steps its wall clock forward or back.
    pub fn step_clock(&self, seconds: i64) {
        self.clock_offset_micros.fetch_add(seconds * 1_000_000, Ordering::Relaxed);
    }

    /// Runs a future, and every task that it spawns, as part of this process. Never returns once
    /// the process is killed.
    pub async fn run<T>(self: Arc<Self>, mut future: BoxFuture<'static, T>) -> T {
        let mut status = self.status.subscribe();
        while self.status() != ProcessStatus::Killed {
            let runs = self.status() == ProcessStatus::Running;
            tokio::select! {
                biased;
                _ = status.changed() => {}
                output = poll_fn(|cx| self.within(|| future.as_mut().poll(cx))), if runs => return output,
            }
        }
        self.within(|| drop(future));
        pending().await
    }

    fn within<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(Some(self.clone()));
        let output = work();
        CURRENT.set(outer);
        output
    }
}

pub(crate) fn current() -> Option<Arc<SimulatedProcess>> {
    if super::is_on() { CURRENT.with_borrow(Clone::clone) } else { None }
}

/// Makes a new task part of the caller's process.
pub(crate) fn inherit<T: Send + 'static>(future: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
    match current() {
        Some(process) => Box::pin(process.run(future)),
        None => future,
    }
}

pub(crate) fn clock_offset_micros() -> i64 {
    current().map_or(0, |process| process.clock_offset_micros.load(Ordering::Relaxed))
}

/// A fault point that may delay and fail. Does nothing outside a simulation.
pub async fn fault_point(point: &str) -> io::Result<()> {
    let Some(InjectedFault { delay, error }) = current().map(|process| (process.faults)(point))
    else {
        return Ok(());
    };
    if !delay.is_zero() {
        clock::sleep(delay).await;
    }
    error.map_or(Ok(()), Err)
}

/// A fault point in blocking code: it may fail, and is never delayed.
pub fn fail(point: &str) -> io::Result<()> {
    current().and_then(|process| (process.faults)(point).error).map_or(Ok(()), Err)
}
