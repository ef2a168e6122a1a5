//! The queue between an operator and the task that makes its external calls.

use crate::arrivals::ArrivalTimes;
use arrow::array::ArrayRef;
use eddyline_types::Result;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

/// The SHA-256 of a call's arguments.
pub type CallDigest = [u8; 32];

#[derive(Debug)]
pub struct PendingCall {
    pub digest: CallDigest,
    /// Each has one row.
    pub arguments: Vec<ArrayRef>,
}

/// Pending calls and their results.
#[derive(Debug, Default)]
pub struct CallQueue(Mutex<CallQueueState>);

#[derive(Debug, Default)]
struct CallQueueState {
    wanted: VecDeque<PendingCall>,
    answers: Vec<(CallDigest, Result<ArrayRef>)>,
    outage: Option<String>,
    failing_since_ms: Option<u64>,
    is_open: bool,
    /// Counts of calls.
    requested: i64,
    answered: i64,
    arrivals: ArrivalTimes,
    /// The time of the last barrier.
    now_ms: u64,
    waker: Option<Waker>,
}

impl CallQueue {
    fn shared(&self) -> MutexGuard<'_, CallQueueState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Allows the operator to submit requests.
    pub fn open(&self) {
        self.shared().is_open = true;
    }

    pub(super) fn is_open(&self) -> bool {
        self.shared().is_open
    }

    pub(super) fn request(&self, calls: Vec<PendingCall>) {
        let mut shared = self.shared();
        if !calls.is_empty() {
            let CallQueueState { requested, answered, arrivals, now_ms, .. } = &mut *shared;
            arrivals.note(*requested, *now_ms, *answered);
            *requested += calls.len() as i64;
        }
        shared.wanted.extend(calls);
        let is_empty = shared.wanted.is_empty();
        shared.waker.take_if(|_| !is_empty).into_iter().for_each(Waker::wake);
    }

    /// Called at each barrier, with its time.
    pub(super) fn take_answers(&self, now_ms: u64) -> Vec<(CallDigest, Result<ArrayRef>)> {
        let mut shared = self.shared();
        shared.now_ms = now_ms;
        shared.answered += shared.answers.len() as i64;
        std::mem::take(&mut shared.answers)
    }

    /// When the oldest unanswered call was requested, in Unix milliseconds.
    pub fn waiting_since(&self) -> Option<u64> {
        let shared = self.shared();
        shared.arrivals.oldest(shared.answered, shared.requested)
    }

    pub(super) fn has_answers(&self) -> bool {
        !self.shared().answers.is_empty()
    }

    /// Takes up to `count` calls, once there is one. Each must be answered.
    pub fn poll_calls(&self, count: usize, cx: &mut Context<'_>) -> Poll<Vec<PendingCall>> {
        let mut shared = self.shared();
        match shared.wanted.len().min(count) {
            0 => {
                shared.waker = Some(cx.waker().clone());
                Poll::Pending
            }
            count => Poll::Ready(shared.wanted.drain(..count).collect()),
        }
    }

    /// Delivers results of one row each, or permanent errors. The operator applies them at the next barrier.
    pub fn answer(&self, answers: impl IntoIterator<Item = (CallDigest, Result<ArrayRef>)>) {
        self.shared().answers.extend(answers);
    }

    /// The reason why the endpoint is currently unavailable.
    pub fn outage(&self) -> Option<String> {
        self.shared().outage.clone()
    }

    /// Sets or clears that reason.
    pub fn set_outage(&self, reason: Option<String>) {
        let mut shared = self.shared();
        shared.failing_since_ms.take_if(|_| reason.is_none());
        shared.outage = reason;
    }

    /// Notes that a request has failed, and was not only slow.
    pub fn note_failure(&self, now_ms: u64) {
        self.shared().failing_since_ms.get_or_insert(now_ms);
    }

    /// The first failure of the current outage, in Unix milliseconds.
    pub fn failing_since(&self) -> Option<u64> {
        self.shared().failing_since_ms
    }
}
