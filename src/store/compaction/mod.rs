//! Compaction.
//!
//! - A *task* merges adjacent sorted runs and commits as one delta. The module
//!   `scheduler` chooses it.
//! - A *subcompaction* is one key range of a task, cut by `split`. It is self-contained, so any
//!   node can run it.
//! - The *scheduler* is the node with the compactor lease. It plans tasks and gives their
//!   subcompactions to an *executor*.

mod horizon;
mod split;
mod subcompaction;

pub use crate::scheduler::records::{CompactionRecord, FileSetSize};
pub use subcompaction::Subcompaction;

use crate::scheduler::claims::LevelClaim;
use crate::scheduler::picker::{CompactionPicker, CompactionTask};
use crate::store::Store;
use eddyline_env::clock;
use eddyline_protocol::version::VacuumStep;
use eddyline_protocol::{SstInfo, StoreVersion, VersionDelta};
use eddyline_types::Result;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;

/// Runs subcompactions, here or on other nodes.
pub trait CompactionExecutor: Send + Sync {
    /// How many can run at once.
    fn slots(&self) -> usize;

    /// Waits for a slot, and returns the files that were written.
    fn execute(&self, work: Subcompaction) -> BoxFuture<'_, Result<Vec<SstInfo>>>;
}

/// A task that has claimed its levels. Drop it once its commit is installed or can no longer
/// happen.
pub struct PlannedCompaction {
    store: Store,
    version: Arc<StoreVersion>,
    task: CompactionTask,
    _claim: Arc<LevelClaim>,
}

impl PlannedCompaction {
    /// Writes the task's files. The delta is to be committed.
    pub async fn run(&self, executor: &dyn CompactionExecutor) -> Result<VersionDelta> {
        let start = clock::now();
        let task = &self.task;
        let inner = &self.store.inner;
        let history = self.horizons().await?;
        // A long merge leaves a slot for level 0.
        let slots = if task.levels.contains(&0) { executor.slots() } else { executor.slots() - 1 };
        let parts =
            futures::stream::iter(split::subcompactions(inner, &self.version, task, &history));
        let running = parts.map(|work| {
            executor.execute(Subcompaction { is_urgent: self.store.is_behind(), ..work })
        });
        let written: Vec<SstInfo> =
            running.buffer_unordered(slots.max(1)).boxed().try_concat().await?;
        metrics::histogram!("eddyline_store_compaction_seconds")
            .record(start.elapsed().as_secs_f64());
        Ok(VersionDelta {
            added: task
                .moved
                .iter()
                .map(|file| SstInfo::clone(file))
                .chain(written)
                .map(|file| (task.level, file))
                .chain(task.isolated.iter().cloned())
                .collect(),
            removed: task
                .deleted
                .iter()
                .chain(&task.moved)
                .chain(task.merged.iter().flatten())
                .map(|file| file.object.clone())
                .collect(),
            history: history.into_iter().collect(),
            vacuum: task.completes_vacuum.map(VacuumStep::Complete),
            ..VersionDelta::default()
        })
    }
}

impl Store {
    /// The most useful task that can run beside those that are already planned.
    pub fn plan_compaction(&self) -> Option<PlannedCompaction> {
        let mut scheduler = self.inner.scheduler.lock();
        let busy = scheduler.claims.busy_levels();
        let version = self.inner.levels().version.clone();
        let horizons = self.inner.history.horizons(&version);
        let task = scheduler.pick(
            &version,
            &CompactionPicker::new(
                &version,
                self.inner.config.file_size_bytes as u64,
                busy,
                horizons,
            ),
        )?;
        let claim = scheduler.claims.claim(&version, task.levels.clone());
        Some(PlannedCompaction { store: self.clone(), version, task, _claim: claim })
    }

    /// Plans one task and runs it here, for a caller that commits the delta before it uses the
    /// store again.
    pub async fn compact_once(&self) -> Result<Option<VersionDelta>> {
        let Some(planned) = self.plan_compaction() else { return Ok(None) };
        planned.run(self).await.map(Some)
    }

    /// Waits until the full compactions that were requested so far are committed.
    pub async fn wait_for_vacuum(&self) {
        let mut versions = self.versions();
        let progress = || self.inner.levels().version.vacuum;
        let requested = progress().requested;
        while progress().completed < requested && versions.changed().await.is_ok() {}
    }
}

impl Store {
    /// The newest compactions of this process, newest first.
    pub fn compactions(&self) -> Vec<CompactionRecord> {
        self.inner.compactions.0.lock().iter().copied().collect()
    }
}
