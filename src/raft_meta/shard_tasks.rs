//! Builds and resets in flight on an executor.
//!
//! A reset unregisters its jobs at once, but discards their writes only when their shards have
//! exited. A second reset therefore returns early and cannot replace the first. A rebuild must wait
//! for the first, or it would commit the old writes or lose its own.

use eddyline_env::clock;
use eddyline_env::spawn::{self, JoinHandle};
use eddyline_protocol::control::{BuildRequest, ShardExecutor};
use eddyline_types::{JobId, Result};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How often an unfinished reset is logged.
const SLOW_RESET: Duration = Duration::from_secs(30);

/// Resets jobs, however long their shards take to exit.
pub(crate) async fn reset(executor: Arc<dyn ShardExecutor>, jobs: Vec<JobId>) {
    let mut reset = executor.reset(jobs.clone());
    while clock::timeout(SLOW_RESET, &mut reset).await.is_none() {
        tracing::error!(?jobs, "still waiting for shards to stop");
    }
}

/// The work that control streams have started on a compute node.
pub(crate) struct ShardTasks {
    pub executor: Arc<dyn ShardExecutor>,
    jobs: BTreeSet<JobId>,
    builds: Vec<JoinHandle<()>>,
    resets: Vec<JoinHandle<()>>,
}

impl ShardTasks {
    pub fn new(executor: Arc<dyn ShardExecutor>) -> Self {
        ShardTasks { executor, jobs: BTreeSet::new(), builds: Vec::new(), resets: Vec::new() }
    }

    pub fn build(&mut self, build: BuildRequest, done: impl FnOnce(Result<()>) + Send + 'static) {
        let executor = self.executor.clone();
        self.jobs.extend(build.jobs.iter().map(|j| j.job.id));
        self.builds.retain(|task| !task.is_finished());
        self.builds.push(spawn::task("build", async move { done(executor.build(build).await) }));
    }

    pub fn reset(&mut self, jobs: Vec<JobId>, done: impl FnOnce(Result<()>) + Send + 'static) {
        let executor = self.executor.clone();
        self.resets.retain(|task| !task.is_finished());
        self.resets.push(spawn::task("reset", async move {
            reset(executor, jobs).await;
            done(Ok(()));
        }));
    }

    /// Returns when no build or reset is left, and no shard but those of some jobs.
    pub async fn stop_except(&mut self, kept: &[JobId]) {
        // A build that has not begun would register its jobs after the reset.
        self.builds.iter().for_each(JoinHandle::abort);
        join_all(std::mem::take(&mut self.builds)).await;
        let all = std::mem::replace(&mut self.jobs, kept.iter().copied().collect());
        reset(self.executor.clone(), all.difference(&self.jobs).copied().collect()).await;
        join_all(std::mem::take(&mut self.resets)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eddyline_protocol::Barrier;
    use eddyline_types::DomainId;
    use parking_lot::Mutex;

    /// Records the calls that ran to their end. Builds, and resets of any job, are slow.
    #[derive(Default)]
    struct SlowExecutor(Mutex<Vec<&'static str>>);

    #[async_trait::async_trait]
    impl ShardExecutor for SlowExecutor {
        async fn build(&self, _: BuildRequest) -> Result<()> {
            clock::sleep(SLOW_RESET).await;
            self.0.lock().push("build");
            Ok(())
        }

        fn inject(&self, _: u64, _: Arc<[JobId]>, _: Barrier) {}

        fn cancel_jobs(&self, _: &[JobId]) {}

        async fn reset(&self, jobs: Vec<JobId>) {
            if !jobs.is_empty() {
                clock::sleep(SLOW_RESET * 3).await;
                self.0.lock().push("reset");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stopping_cancels_builds_and_finishes_slow_resets() {
        // Keeps the tasks on this runtime, whose time is paused.
        eddyline_env::simulation::enter(|| Duration::ZERO);
        let executor = Arc::new(SlowExecutor::default());
        let mut tasks = ShardTasks::new(executor.clone());
        tasks.build(
            BuildRequest {
                domain: DomainId(1),
                attempt: 1,
                jobs: Vec::new(),
                places: Default::default(),
                version: 0,
                first_row_id: 0,
            },
            drop,
        );
        tasks.reset(vec![JobId(1)], drop);
        clock::timeout(SLOW_RESET * 4, tasks.stop_except(&[]))
            .await
            .expect("the reset is not restarted");
        assert_eq!(*executor.0.lock(), ["reset"]);
    }
}
