//! Where the operator and the task that calls its function meet. One request is open at a time.

use arrow::array::ArrayRef;
use eddyline_protocol::function::CallResults;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

#[derive(Clone, Debug, Default)]
pub struct FunctionRequest {
    pub arguments: Vec<ArrayRef>,
    pub rows: usize,
    /// Ascending rows whose results were emitted before and are not stored. If one fails, the
    /// request is repeated.
    pub retractions: Vec<usize>,
}

pub(super) enum RequestStatus {
    Answered(CallResults),
    Running,
    /// It is still open, and barriers should not wait for it.
    Stalled,
}

/// Why a function's results are late.
#[derive(Clone, Debug)]
pub struct FunctionStall {
    pub reason: String,
    /// In Unix milliseconds.
    pub since_ms: u64,
}

#[derive(Debug, Default)]
pub struct FunctionChannel(Mutex<ChannelState>);

#[derive(Debug, Default)]
struct ChannelState {
    /// Changes whenever a request is submitted or withdrawn.
    generation: u64,
    request: Option<FunctionRequest>,
    results: Option<CallResults>,
    is_stalled: bool,
    stall: Option<FunctionStall>,
    backlog_since_ms: Option<u64>,
    operator: Option<Waker>,
    task: Option<Waker>,
}

impl FunctionChannel {
    fn state(&self) -> MutexGuard<'_, ChannelState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the open request.
    pub(super) fn submit(&self, request: Option<FunctionRequest>) {
        let mut state = self.state();
        (state.request, state.results, state.is_stalled) = (request, None, false);
        state.generation += 1;
        state.task.take().into_iter().for_each(Waker::wake);
    }

    pub(super) fn status(&self) -> RequestStatus {
        let mut state = self.state();
        let open = if state.is_stalled { RequestStatus::Stalled } else { RequestStatus::Running };
        state.results.take().map_or(open, RequestStatus::Answered)
    }

    pub(super) fn has_results(&self) -> bool {
        self.state().results.is_some()
    }

    /// Called at each barrier, with its time if there is a backlog.
    pub(super) fn note_backlog(&self, now_ms: Option<u64>) {
        let mut state = self.state();
        state.backlog_since_ms = now_ms.map(|now| state.backlog_since_ms.unwrap_or(now));
        state.stall.take_if(|_| now_ms.is_none());
    }

    /// Ready when the operator can go on.
    pub fn poll_settled(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state();
        if state.results.is_some() || state.is_stalled {
            return Poll::Ready(());
        }
        state.operator = Some(cx.waker().clone());
        Poll::Pending
    }

    /// The generation after `known`, with its request unless that was withdrawn.
    pub fn poll_request(
        &self,
        known: u64,
        cx: &mut Context<'_>,
    ) -> Poll<(u64, Option<FunctionRequest>)> {
        let mut state = self.state();
        if state.generation != known {
            return Poll::Ready((state.generation, state.request.take()));
        }
        state.task = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Returns whether the operator has stopped waiting, and so needs a barrier.
    pub fn answer(&self, generation: u64, results: CallResults) -> bool {
        let mut state = self.state();
        if state.generation == generation {
            (state.results, state.stall) = (Some(results), None);
            state.operator.take().into_iter().for_each(Waker::wake);
        }
        state.is_stalled
    }

    /// Lets barriers pass an open request.
    pub fn stall(&self, generation: u64, reason: String, now_ms: u64) {
        let mut state = self.state();
        state.stall = Some(FunctionStall {
            reason,
            since_ms: state.stall.as_ref().map_or(now_ms, |stall| stall.since_ms),
        });
        state.is_stalled |= state.generation == generation;
        state.operator.take().into_iter().for_each(Waker::wake);
    }

    pub fn current_stall(&self) -> Option<FunctionStall> {
        self.state().stall.clone()
    }

    /// In Unix milliseconds.
    pub fn backlog_since(&self) -> Option<u64> {
        self.state().backlog_since_ms
    }
}
