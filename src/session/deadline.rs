//! The timer of `statement_timeout`.

use eddyline_env::clock;
use eddyline_serving::{CancelReason, CancelToken};
use std::time::Duration;

/// Cancels a statement that runs too long, its rows included.
#[derive(Default)]
pub(crate) struct StatementDeadline(Option<(eddyline_env::spawn::JoinHandle<()>, CancelToken)>);

impl StatementDeadline {
    pub(crate) fn start(millis: u64, cancel: &CancelToken) -> Self {
        if millis == 0 {
            return StatementDeadline(None);
        }
        let (started, limit, token) = (clock::now(), Duration::from_millis(millis), cancel.clone());
        cancel.set_deadline(started.checked_add(limit));
        let timer = eddyline_env::spawn::task("statement deadline", async move {
            clock::sleep(limit.saturating_sub(started.elapsed())).await;
            token.cancel(CancelReason::Timeout);
        });
        StatementDeadline(Some((timer, cancel.clone())))
    }
}

impl Drop for StatementDeadline {
    fn drop(&mut self) {
        if let Some((timer, cancel)) = &self.0 {
            timer.abort();
            cancel.set_deadline(None);
        }
    }
}
