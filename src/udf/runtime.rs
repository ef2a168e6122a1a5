//! What all languages have in common.

use arrow::array::ArrayRef;
use async_trait::async_trait;
use eddyline_protocol::function::{CallResults, Routine};
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const EXTERNAL_ROUTINE_EXCEPTION: SqlState = SqlState("38000");
/// Messages and tracebacks are cut off here.
const MAX_MESSAGE_CHARS: usize = 4000;

/// What a failing row does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailurePolicy {
    /// It fails the call, as in a statement.
    Abort,
    /// It is NULL and has an error, as in a view.
    Isolate,
}

/// Shows how a running call is doing.
#[derive(Debug, Default)]
pub struct CallProgress {
    steps: AtomicU64,
    stops: AtomicU64,
    is_loading: AtomicBool,
}

impl CallProgress {
    /// Changes whenever the function returns.
    pub fn steps(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }

    /// Rows that exceeded a limit, or crashed their process.
    pub fn stops(&self) -> u64 {
        self.stops.load(Ordering::Relaxed)
    }

    /// Whether the function's top-level code is running.
    pub fn is_loading(&self) -> bool {
        self.is_loading.load(Ordering::Relaxed)
    }

    pub(crate) fn advance(&self) {
        self.steps.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn note_stop_if(&self, is_stopped: bool) {
        self.stops.fetch_add(is_stopped.into(), Ordering::Relaxed);
    }

    pub(crate) fn set_loading(&self, is_loading: bool) {
        self.is_loading.store(is_loading, Ordering::Relaxed);
    }
}

/// The rows of one request. There is at least one.
#[derive(Clone, Copy)]
pub(crate) struct Batch<'a> {
    pub arguments: &'a [ArrayRef],
    pub rows: usize,
    pub policy: FailurePolicy,
    pub progress: &'a Arc<CallProgress>,
}

/// How a request has ended.
pub(crate) enum BatchOutcome {
    /// The results of the first rows, at least one. `is_stopped`: the last of them exceeded a
    /// limit.
    Rows { results: CallResults, is_stopped: bool },
    /// Some row has failed.
    Thrown(Error),
    /// The answer is wrong as a whole.
    Rejected(Error),
    /// Some row has exceeded a limit.
    Stopped(Error),
    /// The process has ended, perhaps because of some row.
    Crashed(Error),
    /// A server has not answered in time. Fewer rows may succeed, and none is at fault.
    Overdue(Error),
}

impl BatchOutcome {
    /// Whether the runtime can take another request.
    pub fn is_reusable(&self) -> bool {
        matches!(
            self,
            BatchOutcome::Rows { is_stopped: false, .. }
                | BatchOutcome::Thrown(_)
                | BatchOutcome::Rejected(_)
        )
    }
}

/// One loaded function. Dropping it stops what it is doing.
#[async_trait]
pub(crate) trait FunctionRuntime: Send {
    /// `Err` has nothing to do with the rows.
    async fn call(&mut self, batch: Batch<'_>) -> Result<BatchOutcome>;

    /// What it holds in the ledger.
    fn reserved_bytes(&self) -> usize {
        0
    }

    /// Releases that at once. It must be idle, and is dropped next.
    fn release_memory(&mut self) {}
}

fn shortened(text: &str) -> String {
    text.trim_end().chars().take(MAX_MESSAGE_CHARS).filter(|c| *c != '\0').collect()
}

/// A row's error. `what` follows the function's name.
pub(crate) fn failure(routine: &Routine, what: &str) -> Error {
    Error::user(
        EXTERNAL_ROUTINE_EXCEPTION,
        format!("function {} {}", routine.function.name, shortened(what)),
    )
}

/// The same with a traceback, which may be empty.
pub(crate) fn traced_failure(routine: &Routine, what: &str, traceback: &str) -> Error {
    if traceback.trim().is_empty() {
        failure(routine, what)
    } else {
        failure(routine, what).with_detail(shortened(traceback))
    }
}

pub(crate) fn time_limit(routine: &Routine) -> Error {
    failure(routine, &format!("was stopped after {} ms", routine.definition.timeout_ms))
        .with_hint("Raise its option timeout.")
}

pub(crate) fn memory_limit(routine: &Routine) -> Error {
    failure(
        routine,
        &format!("needs more than {} MiB of memory", routine.definition.memory_bytes >> 20),
    )
    .with_hint("Raise its option memory_limit.")
}

/// A failure of the top-level code.
pub(crate) fn while_loading(error: &Error) -> Error {
    let invalid = Error::user(SqlState::INVALID_FUNCTION_DEFINITION, error.message());
    error.detail().into_iter().fold(invalid, Error::with_detail)
}

/// The function's server or interpreter is absent.
pub(crate) fn unavailable(routine: &Routine, why: &str) -> Error {
    Error::new(
        ErrorKind::Unavailable,
        SqlState("08001"),
        format!("function {} cannot be called: {}", routine.function.name, shortened(why)),
    )
}
