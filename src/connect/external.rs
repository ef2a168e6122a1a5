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
    /// The process will never accept these arguments, or else the options are wrong.
    Rejected(Error),
    /// The process has failed, perhaps because of these arguments.
    Failed(Error),
    /// Retry after at least this long.
    RetryAfter(Duration, Error),
}

/// # Contract
///
/// A request may be repeated, and its rows may be sent again in other groups. No message contains a secret.
#[async_trait]
pub trait ExternalFunction: Send + Sync {
    /// Rows per request.
    fn batch_size(&self) -> usize;

    /// The least time between two requests.
    fn interval(&self) -> Duration;

    /// One row of arguments that a working process accepts. It tells a bad row from an outage.
    fn probe(&self) -> Vec<ArrayRef>;

    /// Sends one request, with a column for each argument. `Err` is a failure that has nothing to do with them.
    async fn call(&self, arguments: &[ArrayRef]) -> Result<CallOutcome>;
}
