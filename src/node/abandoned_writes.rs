//! Writes that are on their way to another node when their sessions stop waiting. They are
//! completed in the background, because a later request could overtake them.

use eddyline_env::spawn;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;

#[derive(Default)]
pub struct AbandonedWrites(Mutex<Vec<Shared<BoxFuture<'static, ()>>>>);

impl AbandonedWrites {
    /// Runs `write`, which continues in the background if this future is dropped.
    pub async fn complete<T: Send + 'static>(&self, write: BoxFuture<'static, T>) -> T {
        let mut pending = PendingWrite { write: None, abandoned: self };
        let output = pending.write.insert(write).await;
        pending.write = None;
        output
    }

    /// Waits for the answers to all writes that were abandoned before the call.
    pub async fn wait(&self) {
        let writes = self.0.lock().clone();
        futures::future::join_all(writes).await;
    }
}

struct PendingWrite<'a, T: Send + 'static> {
    write: Option<BoxFuture<'static, T>>,
    abandoned: &'a AbandonedWrites,
}

impl<T: Send + 'static> Drop for PendingWrite<'_, T> {
    fn drop(&mut self) {
        let Some(write) = self.write.take() else { return };
        let write = write.map(drop).boxed().shared();
        spawn::task("abandoned write", write.clone());
        let mut writes = self.abandoned.0.lock();
        writes.retain(|earlier| earlier.peek().is_none());
        writes.push(write);
    }
}
