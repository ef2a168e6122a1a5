//! Tells meta of a shard that takes long over one epoch. Meta decides whether its job falls behind.

use crate::dispatch::ShardOutputs;
use crate::shard_registry::ShardRegistry;
use eddyline_env::clock;
use eddyline_protocol::control::ExecutorEvent;
use eddyline_types::JobId;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const SLOW_NANOS: u64 = 1_000_000_000;
const TICK_NANOS: u64 = 100_000_000;

pub struct SlownessWatch {
    registry: Arc<ShardRegistry>,
    job: JobId,
    /// The wait for a slow reader is that reader's time.
    is_blocked: Arc<AtomicBool>,
    /// Since the last barrier or report.
    busy_nanos: AtomicU64,
    /// What was counted of the present event.
    ticked_nanos: AtomicU64,
}

impl SlownessWatch {
    pub fn new(registry: Arc<ShardRegistry>, job: JobId, outputs: &ShardOutputs) -> Self {
        let is_blocked = outputs.is_blocked.clone();
        SlownessWatch { registry, job, is_blocked, busy_nanos: 0.into(), ticked_nanos: 0.into() }
    }

    /// Counts the time of an event while it is being handled.
    pub async fn tick<T>(&self) -> T {
        loop {
            clock::sleep(Duration::from_nanos(TICK_NANOS)).await;
            if !self.is_blocked.load(Ordering::Relaxed) {
                self.ticked_nanos.fetch_add(TICK_NANOS, Ordering::Relaxed);
                self.add(TICK_NANOS);
            }
        }
    }

    /// An event has taken this long, apart from waits for readers.
    pub fn end_event(&self, nanos: u64) {
        self.add(nanos.saturating_sub(self.ticked_nanos.swap(0, Ordering::Relaxed)));
    }

    pub fn end_epoch(&self) {
        self.busy_nanos.store(0, Ordering::Relaxed);
    }

    fn add(&self, nanos: u64) {
        if self.busy_nanos.fetch_add(nanos, Ordering::Relaxed) + nanos < SLOW_NANOS {
            return;
        }
        self.end_epoch();
        let attempt = self.registry.entries().jobs.get(&self.job).map(|entry| entry.attempt);
        if let Some(attempt) =
            attempt.filter(|_| !self.registry.config().catalog.borrow().is_upgrading())
        {
            self.registry.report(ExecutorEvent::Slow { attempt, job: self.job });
        }
    }
}
