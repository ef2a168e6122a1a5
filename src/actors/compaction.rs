//! `CompactionActor`: a shell that runs the store's compactions and garbage collection in the background.
//!
//! Ticks come as messages from a task of the shared runtime, and the work itself runs there too, so the actor never holds its arbiter. At most one compaction
//! runs, and it is followed by a pause in proportion to its length, which bounds its share of a core. What it compacts is committed through meta.

use crate::shard::post_tick;
use crate::worker::Worker;
use actix::{Actor, Addr, Context, Handler, Message};
use eddyline_env::{clock, simulation, spawn};
use eddyline_protocol::VersionDelta;
use eddyline_store::{DeletionAuthority, GARBAGE_AT_ONCE, Store};
use eddyline_types::{Epoch, ErrorKind, Result};
use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The right to compact and to collect garbage, which one node holds at a time.
pub trait CompactorLease: DeletionAuthority + 'static {
    /// The number of the lease, if this node holds it.
    fn held(&self) -> Option<u64>;

    /// Commits a delta that was made under a lease, and installs the version. `false`: meta rejected it. After an error the outcome is
    /// unknown, and no lease is held until it is settled.
    fn commit(&self, lease: u64, delta: VersionDelta) -> BoxFuture<'_, Result<bool>>;
}

/// Settings, resolved.
#[derive(Clone, Copy, Debug)]
pub struct CompactionConfig {
    /// How often it looks for work, at the least.
    pub interval: Duration,
    /// How often it deletes objects that nothing names.
    pub garbage_interval: Duration,
    /// Share of one core, 0 to 1.
    pub cpu_share: f64,
    /// How long superseded rows of tables are kept whose past is; `None`: until the next compaction.
    pub retention: Option<Duration>,
}

impl Default for CompactionConfig {
    fn default() -> Self {
        CompactionConfig { interval: Duration::from_secs(1), garbage_interval: Duration::from_secs(15), cpu_share: 0.5, retention: None }
    }
}

/// How much longer than a look for garbage the time until the next one is, at the least.
const GARBAGE_REST: u32 = 20;
/// Dead files take room as long as it rests.
const GARBAGE_REST_MOST: Duration = Duration::from_secs(30);
/// After a compaction has failed: the store is away or full, and files that wait call for the next one at once.
const FAILED_PAUSE: Duration = Duration::from_secs(1);
/// Between two looks, however many files come.
const LEAST_GAP: Duration = Duration::from_millis(20);

struct Tick {
    collect_garbage: bool,
}

impl Message for Tick {
    type Result = ();
}

struct CompactionActor {
    store: Store,
    lease: Arc<dyn CompactorLease>,
    cpu_share: f64,
    is_running: Arc<AtomicBool>,
    is_collecting: Arc<AtomicBool>,
}

/// Says that nothing runs any more, also after a panic.
struct Running(Arc<AtomicBool>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

impl Actor for CompactionActor {
    type Context = Context<Self>;
}

impl Handler<Tick> for CompactionActor {
    type Result = ();

    fn handle(&mut self, tick: Tick, _: &mut Self::Context) {
        self.tick(&tick);
    }
}

impl CompactionActor {
    fn tick(&self, tick: &Tick) {
        // A simulation also collects without the lease, as a process does that freezes right after this check.
        if self.lease.held().is_none() && simulation::fail("lease.check").is_ok() {
            return;
        }
        // Under a steady load compactions may not end for hours, and what they leave behind is much.
        if tick.collect_garbage && !self.is_collecting.swap(true, Ordering::AcqRel) {
            let (store, lease, running) = (self.store.clone(), self.lease.clone(), Running(self.is_collecting.clone()));
            spawn::task("garbage", async move {
                let _running = running;
                collect_garbage(&store, lease.as_ref()).await;
            });
        }
        if self.is_running.swap(true, Ordering::AcqRel) {
            return;
        }
        let (store, share, running) = (self.store.clone(), self.cpu_share, Running(self.is_running.clone()));
        let lease = self.lease.clone();
        spawn::task("compaction", async move {
            let _running = running;
            compact(&store, lease.as_ref(), share).await;
        });
    }
}

/// Deletes what nothing names; one call of the store deletes a bounded number. Returns when it may be time for the next look: each lists all objects.
async fn collect_garbage(store: &Store, lease: &dyn CompactorLease) {
    let start = clock::now();
    loop {
        match store.collect_garbage(lease).await {
            Ok(GARBAGE_AT_ONCE) => {}
            Ok(_) => break,
            Err(error) => {
                tracing::warn!(%error, "garbage collection failed; a later tick tries again");
                break;
            }
        }
    }
    clock::sleep((start.elapsed() * GARBAGE_REST).min(GARBAGE_REST_MOST)).await;
}

/// Compacts until there is nothing to do or something fails.
async fn compact(store: &Store, lease: &dyn CompactorLease, cpu_share: f64) {
    // What is merged counts only under the lease that it began with.
    while let Some(number) = lease.held() {
        let start = clock::now();
        let result = match store.compact_once().await {
            Ok(Some(delta)) => {
                let committed = lease.commit(number, delta).await;
                if !matches!(committed, Ok(true)) {
                    // Until then the store starts no other compaction.
                    store.abandon();
                }
                committed
            }
            Ok(None) => return,
            Err(error) => Err(error),
        };
        if matches!(result, Ok(false)) {
            return clock::sleep(FAILED_PAUSE).await;
        }
        if let Err(error) = result {
            if error.kind() == ErrorKind::Cancelled {
                return;
            }
            tracing::warn!(%error, "a compaction failed; a later tick tries again");
            return clock::sleep(FAILED_PAUSE).await;
        }
        let took = start.elapsed();
        metrics::counter!("eddyline_compactions_total").increment(1);
        if !store.is_behind() {
            clock::sleep(took.mul_f64((1.0 / cpu_share.clamp(0.05, 1.0)) - 1.0)).await;
        }
    }
}

/// Commits of single rows fill level 0 much faster than the interval.
async fn next_look(store: &Store, interval: Duration) {
    clock::timeout(interval, async {
        clock::sleep(LEAST_GAP).await;
        store.crowded().await;
    })
    .await;
}

impl Worker {
    /// Starts compactions in the background, until the returned token is cancelled.
    pub fn start_compaction(&self, config: CompactionConfig, lease: Arc<dyn CompactorLease>) -> CancellationToken {
        let (store, is_running, is_collecting) = (self.hub().store().clone(), Arc::default(), Arc::default());
        let actor = CompactionActor { store, lease, cpu_share: config.cpu_share, is_running, is_collecting };
        let deliver: Box<dyn Fn(Tick) + Send> = match self.arbiters() {
            Some(arbiters) => {
                let address: Addr<CompactionActor> = Actor::start_in_arbiter(arbiters.arbiter(u32::MAX), move |_| actor);
                Box::new(move |tick| post_tick(&address, tick))
            }
            // A simulated node has no arbiters.
            None => Box::new(move |tick| actor.tick(&tick)),
        };
        let forgetting = self.hub().store().clone();
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        spawn::task("compaction-ticks", async move {
            let mut last_garbage = clock::now();
            while stopped.run_until_cancelled(next_look(&forgetting, config.interval)).await.is_some() {
                let collect_garbage = last_garbage.elapsed() >= config.garbage_interval;
                if collect_garbage {
                    last_garbage = clock::now();
                }
                if let Some(retention) = config.retention {
                    forgetting.forget_before(Epoch::from_millis(clock::unix_millis().saturating_sub(retention.as_millis() as u64)));
                }
                deliver(Tick { collect_garbage });
            }
        });
        stop
    }
}
