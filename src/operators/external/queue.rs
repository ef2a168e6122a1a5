//! The queue between an operator and the task that makes its external calls.

use super::usage::BudgetUsage;
use crate::arrivals::ArrivalTimes;
use arrow::array::ArrayRef;
use eddyline_types::Result;
use std::collections::{HashSet, VecDeque};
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
    /// Calls that the task has taken, and that still need an answer.
    taken: HashSet<CallDigest>,
    answers: Vec<(CallDigest, Result<ArrayRef>)>,
    outage: Option<String>,
    /// The outage is an exhausted budget.
    is_over_budget: bool,
    failing_since_ms: Option<u64>,
    is_open: bool,
    /// Counts of calls.
    requested: i64,
    answered: i64,
    arrivals: ArrivalTimes,
    /// The time of the last barrier.
    now_ms: u64,
    waker: Option<Waker>,
    usage: BudgetUsage,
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

    /// Removes calls and returns their digests. They get no answer, and are not sent again.
    pub(super) fn withdraw(&self, is_obsolete: impl Fn(&CallDigest) -> bool) -> Vec<CallDigest> {
        let mut shared = self.shared();
        let mut withdrawn =
            Vec::from_iter(shared.wanted.iter().map(|call| call.digest).filter(&is_obsolete));
        shared.wanted.retain(|call| !is_obsolete(&call.digest));
        withdrawn.extend(shared.taken.extract_if(&is_obsolete));
        shared.answered += withdrawn.len() as i64;
        withdrawn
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

    /// Whether a call waits to be taken.
    pub fn has_calls(&self) -> bool {
        !self.shared().wanted.is_empty()
    }

    /// Ready once a call waits to be taken.
    pub fn poll_has_calls(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut shared = self.shared();
        if !shared.wanted.is_empty() {
            return Poll::Ready(());
        }
        shared.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Takes up to `count` calls. Each must be answered.
    pub fn take_calls(&self, count: usize) -> Vec<PendingCall> {
        let CallQueueState { wanted, taken, .. } = &mut *self.shared();
        let calls = Vec::from_iter(wanted.drain(..count.min(wanted.len())));
        taken.extend(calls.iter().map(|call| call.digest));
        calls
    }

    /// Drops those of the taken `calls` that have been withdrawn since.
    pub fn drop_withdrawn(&self, calls: &mut Vec<PendingCall>) {
        let shared = self.shared();
        calls.retain(|call| shared.taken.contains(&call.digest));
    }

    /// What the calls have used in the last period in which any was charged. The operator restores
    /// it before its first request.
    pub fn usage(&self) -> BudgetUsage {
        self.shared().usage
    }

    pub(super) fn restore_usage(&self, usage: BudgetUsage) {
        self.shared().usage = usage;
    }

    /// Adds a request to the usage of a period.
    pub fn charge(&self, period_start_ms: u64, tokens: u64) {
        let usage = &mut self.shared().usage;
        *usage = usage.in_period(period_start_ms);
        (usage.requests, usage.tokens) = (usage.requests + 1, usage.tokens.saturating_add(tokens));
    }

    /// Delivers results of one row each, or permanent errors. The operator applies them at the next
    /// barrier.
    pub fn answer(&self, answers: impl IntoIterator<Item = (CallDigest, Result<ArrayRef>)>) {
        let mut shared = self.shared();
        for (digest, answer) in answers {
            if shared.taken.remove(&digest) {
                shared.answers.push((digest, answer));
            }
        }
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
        shared.is_over_budget = false;
    }

    /// Notes that the outage is an exhausted budget.
    pub fn set_over_budget(&self) {
        self.shared().is_over_budget = true;
    }

    pub fn is_over_budget(&self) -> bool {
        self.shared().is_over_budget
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
