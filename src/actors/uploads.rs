//! Uploads a domain's checkpoints concurrently and reports them in epoch order.
//!
//! One task per build of a domain, on the shared runtime. Uploads start in epoch order, since each
//! takes the rows that no earlier one took.
//! The task exits when its queue closes or it is stopped. A failed upload fails the domain, unless
//! the object store is unavailable or full: that is no job's fault and is retried.

use crate::shard_registry::ShardRegistry;
use eddyline_env::backoff::Backoff;
use eddyline_env::{clock, failpoint};
use eddyline_types::{DomainId, Epoch, Error, ErrorKind, JobId, Result, TableId};
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Doubles after each failure.
const BACKOFF: Backoff = Backoff::from_millis(100, 5000);
/// A longer upload is reported as stalled, so that meta pauses the sources and waits instead of
/// rolling back.
const STALL_THRESHOLD: Duration = Duration::from_secs(60);

/// A checkpoint that all shards have passed.
pub struct CheckpointUpload {
    pub epoch: Epoch,
    /// All tables of the barrier's jobs.
    pub tables: Vec<TableId>,
    /// The job to which a failure is attributed.
    pub job: JobId,
    /// The rows go to temporary files, and a later checkpoint uploads them.
    pub is_spill: bool,
}

/// Handle of the upload task.
pub struct CheckpointUploader {
    queue: mpsc::UnboundedSender<CheckpointUpload>,
    stop: CancellationToken,
    ended: CancellationToken,
}

impl CheckpointUploader {
    pub fn start(shard_registry: &Arc<ShardRegistry>, domain: DomainId, attempt: u64) -> Self {
        let (queue, checkpoints) = mpsc::unbounded_channel();
        let (stop, ended) = (CancellationToken::new(), CancellationToken::new());
        let (stopped, guard, owner) =
            (stop.clone(), ended.clone().drop_guard(), shard_registry.clone());
        let work = async move {
            let _ended = guard;
            // Cancellation may leave unreferenced files, which garbage collection deletes.
            stopped.run_until_cancelled(run(&owner, domain, attempt, checkpoints)).await;
        };
        shard_registry.host().io("uploads", Box::pin(work));
        CheckpointUploader { queue, stop, ended }
    }

    /// Queues a checkpoint. Meta bounds the number in flight.
    pub fn push(&self, checkpoint: CheckpointUpload) {
        // A failed task has already reported its error.
        let _ = self.queue.send(checkpoint);
    }

    /// Stops the task; the returned token fires when it has exited.
    pub fn stop(&self) -> CancellationToken {
        self.stop.cancel();
        self.ended.clone()
    }
}

async fn run(
    shard_registry: &Arc<ShardRegistry>,
    domain: DomainId,
    attempt: u64,
    mut checkpoints: mpsc::UnboundedReceiver<CheckpointUpload>,
) {
    let mut running = FuturesOrdered::new();
    loop {
        tokio::select! {
            biased;
            Some((checkpoint, result)) = running.next(), if !running.is_empty() => {
                let (checkpoint, result): (CheckpointUpload, Result<_>) = (checkpoint, result);
                match result {
                    Ok(delta) => shard_registry.uploaded(domain, attempt, checkpoint.epoch, delta),
                    Err(error) => return shard_registry.fail_domain(domain, attempt, checkpoint.job, "Upload".into(), error),
                }
            }
            next = checkpoints.recv(), if running.len() < shard_registry.config().uploads_in_flight => match next {
                Some(part) if part.is_spill => {
                    if let Err(error) = shard_registry.store().spill(&part.tables, part.epoch).await {
                        // A full disk is no job's fault.
                        return shard_registry.fail_domain(domain, attempt, part.job, "Spill".into(), Error::unavailable(error.message()));
                    }
                }
                Some(checkpoint) => running.push_back(upload(shard_registry, domain, attempt, checkpoint)),
                None if running.is_empty() => return,
                None => while let Some((checkpoint, result)) = running.next().await {
                    match result {
                        Ok(delta) => shard_registry.uploaded(domain, attempt, checkpoint.epoch, delta),
                        Err(error) => return shard_registry.fail_domain(domain, attempt, checkpoint.job, "Upload".into(), error),
                    }
                },
            }
        }
    }
}

async fn upload(
    shard_registry: &Arc<ShardRegistry>,
    domain: DomainId,
    attempt: u64,
    checkpoint: CheckpointUpload,
) -> (CheckpointUpload, Result<eddyline_protocol::VersionDelta>) {
    if failpoint::hit("actors_upload") {
        return (checkpoint, Err(Error::unavailable("fail point actors_upload")));
    }
    let last_error = parking_lot::Mutex::new(None);
    let retry_delay = |error: &Error, failures: u32| {
        (error.kind() == ErrorKind::Unavailable).then(|| {
            shard_registry.stalled(domain, attempt, error.clone());
            *last_error.lock() = Some(error.clone());
            BACKOFF.after(failures - 1)
        })
    };
    let result = {
        let mut upload = std::pin::pin!(shard_registry.store().upload_with_retries(
            &checkpoint.tables,
            checkpoint.epoch,
            retry_delay
        ));
        loop {
            match clock::timeout(STALL_THRESHOLD, &mut upload).await {
                Some(result) => break result,
                None => shard_registry.stalled(
                    domain,
                    attempt,
                    last_error
                        .lock()
                        .take()
                        .unwrap_or_else(|| Error::unavailable("the object store is slow")),
                ),
            }
        }
    };
    (checkpoint, result)
}
