//! Idle timeouts of a socket. They count from the last byte moved, since a large frame on a slow
//! link takes longer than any timeout.

use eddyline_env::clock;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

const SLICE: Duration = Duration::from_millis(500);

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

    /// Runs `work`; `None` once it has moved no bytes for `limit`. Time is counted in slices, so a
    /// pause of this process is not taken for silence of the peer.
    pub async fn idle_timeout<F: Future>(&self, limit: Duration, work: F) -> Option<F::Output> {
        let mut work = std::pin::pin!(work);
        let mut idle = Duration::ZERO;
        while idle < limit {
            let slice = SLICE.min(limit - idle);
            if let Some(output) = clock::timeout(slice, &mut work).await {
                return Some(output);
            }
            idle = self.0.lock().elapsed().min(idle + slice);
        }
        None
    }
}
