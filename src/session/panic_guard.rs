//! Converts a panic in a statement to an XX000 error, so that the session survives.

use arrow::array::RecordBatch;
use eddyline_types::{Error, ErrorKind, Result};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use std::any::Any;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Catches a panic in `work`, which must not leave state outside its statement inconsistent.
pub(crate) fn contained<T>(protocol: &'static str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| Err(bug(protocol, panic)))
}

/// Catches a panic in a future.
pub(crate) async fn contained_future<T>(
    protocol: &'static str,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    AssertUnwindSafe(work).catch_unwind().await.unwrap_or_else(|panic| Err(bug(protocol, panic)))
}

pub(crate) fn bug(protocol: &'static str, panic: Box<dyn Any + Send>) -> Error {
    let error = Error::from_panic(panic);
    if error.kind() != ErrorKind::Internal {
        return error;
    }
    metrics::counter!("eddyline_statement_panics_total", "protocol" => protocol).increment(1);
    error.with_hint("This is a bug. Please report it with the statement and the server's log.")
}

/// Catches a panic in a row stream, and ends the stream.
pub(crate) fn contained_rows(
    protocol: &'static str,
    rows: BoxStream<'static, Result<RecordBatch>>,
) -> BoxStream<'static, Result<RecordBatch>> {
    AssertUnwindSafe(rows)
        .catch_unwind()
        .map(move |next| next.unwrap_or_else(|panic| Err(bug(protocol, panic))))
        .boxed()
}
