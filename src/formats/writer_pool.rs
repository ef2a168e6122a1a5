//! The parallel writers of a node's sinks.
//!
//! A sink's delivery task is its committer: it cuts the log into parts, hands them to this pool,
//! and publishes the results in one step.

use eddyline_env::spawn::{self, JoinHandle};
use eddyline_types::{Error, Result};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Shares cores and memory between all files that are being written. Cheap to clone.
#[derive(Clone, Debug)]
pub struct WriterPool {
    permits: Arc<Semaphore>,
    /// Has a weak reference for each [`WriterLease`].
    leases: Arc<()>,
    memory_bytes: usize,
    writers: usize,
}

impl Default for WriterPool {
    fn default() -> Self {
        WriterPool::new(128 << 20)
    }
}

impl WriterPool {
    /// With a writer for each core.
    pub fn new(memory_bytes: usize) -> Self {
        let writers = std::thread::available_parallelism().map_or(1, usize::from);
        WriterPool {
            permits: Arc::new(Semaphore::new(writers)),
            leases: Arc::default(),
            memory_bytes,
            writers,
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub fn writers(&self) -> usize {
        self.writers
    }

    /// The input of one writer.
    pub fn part_bytes(&self) -> usize {
        (self.memory_bytes / 4 / self.writers).clamp(1 << 20, 32 << 20)
    }

    /// Claims an equal share of the memory.
    pub fn lease(&self) -> WriterLease {
        WriterLease { all: Arc::downgrade(&self.leases), pool: self.clone() }
    }

    /// Starts work as soon as a writer is free.
    pub async fn start<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> WriterTask<T> {
        let permit = self.permits.clone().acquire_owned().await;
        WriterTask(spawn::computing(async move {
            let _permit = permit;
            work()
        }))
    }
}

/// See [`WriterPool::lease`].
pub struct WriterLease {
    all: std::sync::Weak<()>,
    pub pool: WriterPool,
}

impl WriterLease {
    /// It shrinks while other sinks write.
    pub fn memory_bytes(&self) -> usize {
        self.pool.memory_bytes / self.all.weak_count().max(1)
    }
}

/// Work in the background, which is aborted on drop.
pub struct WriterTask<T>(pub JoinHandle<Result<T>>);

impl<T> WriterTask<T> {
    pub async fn join(mut self) -> Result<T> {
        (&mut self.0)
            .await
            .map_err(|error| Error::internal(format!("a file writer has failed: {error}")))?
    }
}

impl<T> Drop for WriterTask<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
