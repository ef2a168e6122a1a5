//! `CompactionActor`: a shell that runs the store's compactions and garbage collection in the
//! background.
//!
//! Ticks and the work itself run on the shared runtime, so the actor never blocks its arbiter. The
//! node with the lease schedules tasks side by side, and commits their results through meta.

use crate::shard::post_tick;
use crate::worker::StreamWorker;
use actix::{Actor, Addr, Context, Handler, Message};
use eddyline_env::{clock, simulation, spawn};
use eddyline_protocol::VersionDelta;
use eddyline_store::compaction::{CompactionExecutor, PlannedCompaction};
use eddyline_store::{DeletionAuthority, MAX_DELETES_PER_PASS, Store};
use eddyline_types::{ErrorKind, Result};
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The lease to schedule compactions and collect garbage, held by one node at a time.
pub trait CompactorLease: DeletionAuthority + 'static {
    /// Where subcompactions run.
    fn executor(&self) -> &dyn CompactionExecutor;

    /// A compaction or flush has failed, perhaps because this node has lost the object store.
    fn note_failure(&self) {}

    /// The number of the lease, if this node holds it.
    fn held(&self) -> Option<u64>;

    /// Commits a delta that was made under a lease, and installs the version. `false`: meta
    /// rejected it. After an error the outcome is unknown, and no lease is held until it is
    /// settled.
    fn commit(&self, lease: u64, delta: VersionDelta) -> BoxFuture<'_, Result<bool>>;
}

#[derive(Clone, Copy, Debug)]
pub struct CompactionConfig {
    /// Longest interval between polls for work.
    pub interval: Duration,
    /// Interval between deletions of unreferenced objects.
    pub garbage_interval: Duration,
    /// How long superseded rows are retained for time travel; `None`: until the next compaction.
    pub retention: Option<Duration>,
}

impl Default for CompactionConfig {
    fn default() -> Self {
        CompactionConfig {
            interval: Duration::from_secs(1),
            garbage_interval: Duration::from_secs(15),
            retention: None,
        }
    }
}

/// The pause after a garbage collection, as a multiple of its duration.
const GC_PAUSE_FACTOR: u32 = 20;
/// Caps that pause, during which unreferenced files take up space.
const MAX_GC_PAUSE: Duration = Duration::from_secs(30);
/// Without a backoff, pending files would trigger immediate retries while the object store is
/// unavailable or full.
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
/// Applies however fast new files arrive.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// While tasks run, how often the scheduler looks for more.
const SCHEDULE_INTERVAL: Duration = Duration::from_millis(100);

struct CompactionTick {
    collect_garbage: bool,
}

impl Message for CompactionTick {
    type Result = ();
}

struct CompactionActor {
    store: Store,
    lease: Arc<dyn CompactorLease>,
    is_running: Arc<AtomicBool>,
    is_collecting: Arc<AtomicBool>,
}

/// Clears the flag on drop, also after a panic.
struct RunningFlagGuard(Arc<AtomicBool>);

impl Drop for RunningFlagGuard {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

impl Actor for CompactionActor {
    type Context = Context<Self>;
}

impl Handler<CompactionTick> for CompactionActor {
    type Result = ();

    fn handle(&mut self, tick: CompactionTick, _: &mut Self::Context) {
        self.tick(&tick);
    }
}

impl CompactionActor {
    fn tick(&self, tick: &CompactionTick) {
        // A simulation also collects without the lease, as a process does that freezes right after
        // this check.
        if self.lease.held().is_none() && simulation::fail("lease.check").is_ok() {
            return;
        }
        // Runs concurrently: under steady load, compaction may continue for hours and leave much
        // garbage.
        if tick.collect_garbage && !self.is_collecting.swap(true, Ordering::AcqRel) {
            let (store, lease, running) = (
                self.store.clone(),
                self.lease.clone(),
                RunningFlagGuard(self.is_collecting.clone()),
            );
            spawn::task("garbage", async move {
                let _running = running;
                collect_garbage(&store, lease.as_ref()).await;
            });
        }
        if self.is_running.swap(true, Ordering::AcqRel) {
            return;
        }
        let store = self.store.clone();
        let running = RunningFlagGuard(self.is_running.clone());
        let lease = self.lease.clone();
        spawn::task("compaction", async move {
            let _running = running;
            compact(&store, lease.as_ref()).await;
        });
    }
}

/// Deletes unreferenced objects in bounded batches, then pauses, because each pass lists all
/// objects.
async fn collect_garbage(store: &Store, lease: &dyn CompactorLease) {
    let start = clock::now();
    loop {
        match store.collect_garbage(lease).await {
            Ok(MAX_DELETES_PER_PASS) => {}
            Ok(_) => break,
            Err(error) => {
                tracing::warn!(%error, "garbage collection failed; will retry");
                break;
            }
        }
    }
    clock::sleep((start.elapsed() * GC_PAUSE_FACTOR).min(MAX_GC_PAUSE)).await;
}

/// Schedules tasks until there is nothing to do.
async fn compact(store: &Store, lease: &dyn CompactorLease) {
    // The tasks are polled here, so none ends between the check of the lease and the next plan.
    let mut running = FuturesUnordered::new();
    loop {
        while let Some(number) = lease.held()
            && let Some(planned) = store.plan_compaction()
        {
            running.push(run_task(planned, lease, number));
        }
        if let Some(None | Some(ControlFlow::Break(()))) =
            clock::timeout(SCHEDULE_INTERVAL, running.next()).await
        {
            return;
        }
    }
}

/// A task can commit only under the lease that it started with. Breaks at shutdown.
async fn run_task(
    planned: PlannedCompaction,
    lease: &dyn CompactorLease,
    number: u64,
) -> ControlFlow<()> {
    let committed = match planned.run(lease.executor()).await {
        Ok(delta) => lease.commit(number, delta).await,
        Err(error) if error.kind() == ErrorKind::Cancelled => return ControlFlow::Break(()),
        Err(error) => {
            lease.note_failure();
            Err(error)
        }
    };
    if committed
        .inspect_err(|error| tracing::warn!(%error, "a compaction failed; will retry"))
        .unwrap_or(false)
    {
        metrics::counter!("eddyline_compactions_total").increment(1);
    } else {
        // Its levels stay claimed meanwhile.
        clock::sleep(FAILURE_BACKOFF).await;
    }
    ControlFlow::Continue(())
}

/// Flushes the memtable whenever that is due. It runs beside compaction, which may take far longer
/// than the flush interval.
async fn flush_memtable(store: Store, lease: Arc<dyn CompactorLease>) {
    loop {
        store.wait_for_flush().await;
        loop {
            if let Some(number) = lease.held() {
                match store
                    .flush_once(|delta| lease.commit(number, delta))
                    .await
                    .and_then(Option::transpose)
                {
                    Ok(None | Some(true)) => break,
                    Ok(Some(false)) => {}
                    Err(error) => {
                        lease.note_failure();
                        metrics::counter!("eddyline_upload_retries_total").increment(1);
                        tracing::warn!(%error, "could not flush the memtable; retrying");
                    }
                }
            }
            clock::sleep(FAILURE_BACKOFF).await;
        }
    }
}

/// A bulk load may fill level 0 much faster than the interval.
async fn wait_for_next_poll(store: &Store, interval: Duration) {
    clock::timeout(interval, async {
        clock::sleep(MIN_POLL_INTERVAL).await;
        store.wait_for_backlog().await;
    })
    .await;
}

impl StreamWorker {
    /// Starts compactions in the background, until the returned token is cancelled.
    pub fn start_compaction(
        &self,
        config: CompactionConfig,
        lease: Arc<dyn CompactorLease>,
    ) -> CancellationToken {
        let (store, is_running, is_collecting) =
            (self.shard_registry().store().clone(), Arc::default(), Arc::default());
        let stop = CancellationToken::new();
        spawn::task(
            "flush",
            stop.clone().run_until_cancelled_owned(flush_memtable(store.clone(), lease.clone())),
        );
        let actor = CompactionActor { store, lease, is_running, is_collecting };
        let deliver: Box<dyn Fn(CompactionTick) + Send> = match self.arbiters() {
            Some(arbiters) => {
                let address: Addr<CompactionActor> =
                    Actor::start_in_arbiter(arbiters.arbiter(u32::MAX), move |_| actor);
                Box::new(move |tick| post_tick(&address, tick))
            }
            // A simulated node has no arbiters.
            None => Box::new(move |tick| actor.tick(&tick)),
        };
        let forgetting = self.shard_registry().store().clone();
        let catalog = self.shard_registry().config().catalog.clone();
        let stopped = stop.clone();
        spawn::task("compaction-ticks", async move {
            let mut last_garbage = clock::now();
            while stopped
                .run_until_cancelled(wait_for_next_poll(&forgetting, config.interval))
                .await
                .is_some()
            {
                let collect_garbage = last_garbage.elapsed() >= config.garbage_interval;
                if collect_garbage {
                    last_garbage = clock::now();
                }
                if let Some(retention) = config.retention {
                    let oldest_ms =
                        clock::unix_millis().saturating_sub(retention.as_millis() as u64);
                    forgetting.forget_before(catalog.borrow().epoch_at(oldest_ms));
                }
                deliver(CompactionTick { collect_garbage });
            }
        });
        stop
    }
}
