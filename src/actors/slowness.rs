//! Tells meta of a shard that takes long over one epoch. Meta decides whether its job falls behind.
//! One that cannot, and keeps the writers of other roles waiting, fails in the end.

use crate::dispatch::ShardOutputs;
use crate::shard_registry::ShardRegistry;
use eddyline_env::{clock, failpoint};
use eddyline_protocol::control::ExecutorEvent;
use eddyline_types::{Error, JobId, Result, SqlState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const SLOW_NANOS: u64 = 1_000_000_000;
/// Half the time after which a write reports a timeout.
const MAX_WORK_NANOS: u64 = 30 * SLOW_NANOS;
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

    /// Fails if the shard has worked for too long on one epoch.
    pub fn check_work(&self, nanos: u64) -> Result<()> {
        let is_too_long =
            nanos > MAX_WORK_NANOS || nanos > 3 * SLOW_NANOS && failpoint::hit("actors_work_limit");
        if !is_too_long || !self.registry.config().catalog.borrow().delays_other_roles(self.job) {
            return Ok(());
        }
        let message = format!(
            "the job has kept the writers of another role's table waiting for {} seconds",
            nanos / SLOW_NANOS
        );
        Err(Error::user(SqlState::CONFIGURATION_LIMIT_EXCEEDED, message).with_hint(
            "Make its query cheaper, or move the slow part into a view that can fall behind.",
        ))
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

impl ShardRegistry {
    /// The longest that a job's shards on this node have worked on their last epochs. `None`: its
    /// inputs' writers are meant to wait for it.
    pub(crate) fn paced_work_nanos(&self, job: JobId) -> Option<u64> {
        let catalog = self.config().catalog.borrow().clone();
        if !catalog.may_lag(job.into()) && !catalog.delays_other_roles(job) {
            return None;
        }
        let entries = self.entries();
        let fragments = entries.jobs.get(&job)?.job.graph.fragments.iter();
        let shards =
            fragments.filter_map(|of| entries.fragments.get(&of.id)).flat_map(|of| &of.shards);
        shards.map(|shard| shard.stats.epoch_work_nanos.load(Ordering::Relaxed)).max()
    }
}
