//! An executor without actors: answers barriers at once, in order, from a task; and a store that
//! only checks the order of versions.

use super::graphs::upload;
use crate::driver::VersionSink;
use async_trait::async_trait;
use eddyline_protocol::control::{BuildRequest, ExecutorEvent, ShardExecutor};
use eddyline_protocol::{Barrier, BarrierKind, StoreVersion, TableDesc};
use eddyline_types::{DomainId, Epoch, Error, JobId, Result};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;

#[derive(Default)]
pub(crate) struct ExecutorCalls {
    /// Jobs with shards, with the attempt of their build.
    pub running: BTreeMap<JobId, u64>,
    pub barriers: Vec<(Barrier, Vec<JobId>)>,
    pub builds: Vec<(DomainId, u64, Vec<(JobId, Epoch)>)>,
    /// Builds of these jobs fail.
    pub broken: BTreeSet<JobId>,
    /// Fail the next barrier of these jobs.
    pub failing: BTreeSet<JobId>,
    /// Do not answer barriers.
    pub stuck: bool,
    /// Rows that the next barrier reports.
    pub rows: u64,
}

/// Records calls and acknowledges barriers without running shards.
#[derive(Clone)]
pub(crate) struct FakeExecutor {
    pub calls: Arc<Mutex<ExecutorCalls>>,
    events: mpsc::UnboundedSender<ExecutorEvent>,
    upload_delay: Duration,
}

impl FakeExecutor {
    pub fn new(upload_delay: Duration) -> (Arc<Self>, mpsc::UnboundedReceiver<ExecutorEvent>) {
        let (events, receiver) = mpsc::unbounded_channel();
        (Arc::new(FakeExecutor { calls: Arc::default(), events, upload_delay }), receiver)
    }

    /// Sends an event, as a source would.
    pub fn send(&self, event: ExecutorEvent) {
        self.events.send(event).unwrap();
    }
}

#[async_trait]
impl ShardExecutor for FakeExecutor {
    async fn build(&self, build: BuildRequest) -> Result<()> {
        let BuildRequest { domain, attempt, jobs, .. } = build;
        let mut calls = self.calls.lock();
        calls.builds.push((
            domain,
            attempt,
            jobs.iter().map(|j| (j.job.id, j.state_epoch)).collect(),
        ));
        if jobs.iter().any(|j| calls.broken.contains(&j.job.id)) {
            return Err(Error::internal("broken job"));
        }
        for job in jobs {
            assert!(
                calls.running.insert(job.job.id, attempt).is_none(),
                "job {} is built twice",
                job.job.id
            );
        }
        Ok(())
    }

    fn cancel_jobs(&self, _: &[JobId]) {}

    fn inject(&self, attempt: u64, jobs: Arc<[JobId]>, barrier: Barrier) {
        let mut calls = self.calls.lock();
        for job in jobs.iter() {
            assert!(calls.running.contains_key(job), "barrier for job {job} that has no shards");
        }
        calls.barriers.push((barrier.clone(), jobs.to_vec()));
        if calls.stuck {
            return;
        }
        for job in jobs.iter().filter(|j| barrier.drops(**j)) {
            calls.running.remove(job);
        }
        let failing = jobs.iter().copied().find(|j| calls.failing.remove(j));
        let rows = std::mem::take(&mut calls.rows);
        drop(calls);
        let (events, delay) = (self.events.clone(), self.upload_delay);
        eddyline_env::spawn::task("fake-executor", async move {
            let (domain, epoch) = (barrier.domain, barrier.epoch);
            if let Some(job) = failing {
                let error = Error::internal("shard failed");
                let _ = events.send(ExecutorEvent::Failed {
                    domain,
                    attempt,
                    job,
                    operator: "Fake".into(),
                    error,
                });
                return;
            }
            let backfilled = jobs.to_vec();
            let _ = events.send(ExecutorEvent::Collected {
                domain,
                attempt,
                epoch,
                backfilled,
                rows,
                awake: Vec::new(),
            });
            if barrier.kind == BarrierKind::Checkpoint {
                eddyline_env::clock::sleep(delay).await;
                let _ = events.send(ExecutorEvent::Uploaded {
                    domain,
                    attempt,
                    epoch,
                    delta: upload(epoch),
                });
            }
        });
    }

    async fn reset(&self, jobs: Vec<JobId>) {
        let mut calls = self.calls.lock();
        for job in jobs {
            calls.running.remove(&job);
        }
    }
}

/// Checks that versions come in order.
#[derive(Clone, Default)]
pub(crate) struct FakeStore {
    pub installed: Arc<AtomicU64>,
    pub registered: Arc<Mutex<BTreeSet<u32>>>,
}

impl VersionSink for FakeStore {
    fn register(&self, table: &TableDesc) {
        self.registered.lock().insert(table.id.0);
    }

    fn install(&self, version: Arc<StoreVersion>) {
        let before = self.installed.swap(version.id, Ordering::SeqCst);
        assert!(before <= version.id, "version {} after {before}", version.id);
    }
}
