//! Cancel-safe requests. Each runs as a task on the shared runtime, so dropping a reader's `next`
//! loses neither request nor result.

use eddyline_env::spawn;
use eddyline_types::{Error, Result};
use std::future::Future;

/// At most one request in flight.
pub(crate) struct InFlightRequest<T>(Option<spawn::JoinHandle<T>>);

impl<T: Send + 'static> InFlightRequest<T> {
    pub(crate) fn idle() -> Self {
        InFlightRequest(None)
    }

    /// Starts the request unless one is running.
    pub(crate) fn start<F: Future<Output = T> + Send + 'static>(
        &mut self,
        name: &'static str,
        request: impl FnOnce() -> F,
    ) {
        if self.0.is_none() {
            self.0 = Some(spawn::task(name, request()));
        }
    }

    /// Awaits the started request. Cancel-safe.
    pub(crate) async fn wait(&mut self) -> Result<T> {
        let handle = self.0.as_mut().expect("a request is started before it is waited for");
        let answer = handle.await;
        self.0 = None;
        answer.map_err(|e| Error::internal(format!("a reader's request ended: {e}")))
    }
}

impl<T> Drop for InFlightRequest<T> {
    fn drop(&mut self) {
        if let Some(handle) = &self.0 {
            handle.abort();
        }
    }
}
