//! Idle timeouts of a socket. They count from the last byte moved, since a large frame on a slow
//! link takes longer than any timeout.

use eddyline_env::clock;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// When one direction of a socket last moved bytes.
#[derive(Clone)]
pub(crate) struct SocketActivity(Arc<Mutex<clock::Instant>>);

impl SocketActivity {
    pub fn new() -> Self {
        SocketActivity(Arc::new(Mutex::new(clock::now())))
    }

    /// The callback for bytes that were read or written.
    pub fn recorder(&self) -> impl FnMut(&[u8]) + use<> {
        let last = self.0.clone();
        move |_| *last.lock() = clock::now()
    }

    /// Runs `work`; `None` once it has moved no bytes for `limit`.
    pub async fn idle_timeout<F: Future>(&self, limit: Duration, work: F) -> Option<F::Output> {
        let mut work = std::pin::pin!(work);
        let mut remaining = limit;
        while !remaining.is_zero() {
            if let Some(output) = clock::timeout(remaining, &mut work).await {
                return Some(output);
            }
            remaining = limit.saturating_sub(self.0.lock().elapsed());
        }
        None
    }
}
