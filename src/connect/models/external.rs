//! A function that another process computes, such as a model.

use arrow::array::ArrayRef;
use async_trait::async_trait;
use eddyline_types::{Error, Result};
use std::time::Duration;

/// How one request has ended.
#[derive(Debug)]
pub enum CallOutcome {
    /// A result for each row of the arguments.
    Results(ArrayRef),
    /// The process has answered one row, and charges for it. An error says why the answer is
    /// unusable, and is final.
    Metered { result: Result<ArrayRef>, tokens: u64 },
    /// The process will never accept these arguments, or else the options are wrong.
    Rejected(Error),
    /// The process has failed, perhaps because of these arguments.
    Failed(Error),
    /// Retry after at least this long.
    RetryAfter(Duration, Error),
}

/// Limits on the [`CallOutcome::Metered`] requests of each period. Periods are counted from the
/// Unix epoch.
#[derive(Clone, Copy, Debug)]
pub struct CallBudget {
    pub requests: Option<u64>,
    pub tokens: Option<u64>,
    pub period: Duration,
}

impl CallBudget {
    /// The start of the period that contains a time, in Unix milliseconds.
    pub fn period_start_ms(&self, now_ms: u64) -> u64 {
        now_ms - now_ms % self.period.as_millis() as u64
    }

    /// The limit that a period's usage has reached, and when the next period begins, in words.
    pub fn exhausted(&self, requests: u64, tokens: u64, now_ms: u64) -> Option<String> {
        let limits =
            [("budget_requests", self.requests, requests), ("budget_tokens", self.tokens, tokens)];
        let (name, limit, used) = limits
            .into_iter()
            .find(|(_, limit, used)| limit.is_some_and(|limit| *used >= limit))?;
        let end = chrono::DateTime::from_timestamp_millis(
            (self.period_start_ms(now_ms) + self.period.as_millis() as u64) as i64,
        );
        Some(format!(
            "{used} used of {name} = {}; calls resume at {}",
            limit?,
            end.unwrap_or_default()
        ))
    }
}

/// # Contract
///
/// A request may be repeated, and its rows may be sent again in other groups. No message contains a
/// secret.
#[async_trait]
pub trait ExternalFunction: Send + Sync {
    /// Rows per request.
    fn batch_size(&self) -> usize;

    /// Requests that may be in flight at once.
    fn concurrency(&self) -> usize {
        1
    }

    /// What the calls of one operator may use.
    fn budget(&self) -> Option<CallBudget> {
        None
    }

    /// The least time between two requests.
    fn interval(&self) -> Duration;

    /// One row of arguments that a working process accepts. It tells a bad row from an outage.
    fn probe(&self) -> Vec<ArrayRef>;

    /// Sends one request, with a column for each argument. `Err` is a failure that has nothing to
    /// do with them.
    async fn call(&self, arguments: &[ArrayRef]) -> Result<CallOutcome>;
}
