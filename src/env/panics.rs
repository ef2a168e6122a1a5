//! Tells panics that damaged input causes in a library from those that are bugs. Only bugs are
//! logged and counted.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;

thread_local! {
    static IS_EXPECTED: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn install_hook() {
    metrics::counter!("eddyline_panics_total").increment(0);
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if !IS_EXPECTED.get() {
            metrics::counter!("eddyline_panics_total").increment(1);
            previous_hook(panic);
        }
    }));
}

/// Runs a decoder that may panic on damaged input. `None` if it did; its state must not be used
/// again.
pub fn decode<T>(decoder: impl FnOnce() -> T) -> Option<T> {
    let outer = IS_EXPECTED.replace(true);
    let decoded = catch_unwind(AssertUnwindSafe(decoder));
    IS_EXPECTED.set(outer);
    decoded.ok()
}

/// [`decode`] for a future.
pub async fn decode_async<T>(decoder: impl Future<Output = T>) -> Option<T> {
    let mut decoder = pin!(decoder);
    poll_fn(|context| {
        decode(|| decoder.as_mut().poll(context)).map_or(Poll::Ready(None), |poll| poll.map(Some))
    })
    .await
}
