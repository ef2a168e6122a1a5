//! Loaded functions, shared by the views and statements of this process.

use crate::flight::FlightClient;
use crate::javascript::JavaScriptThread;
use crate::python::PythonWorker;
use crate::runtime::{Batch, BatchOutcome, CallProgress, FunctionRuntime};
use eddyline_env::{clock, spawn};
use eddyline_protocol::function::{FunctionLanguage, Routine};
use eddyline_types::{Error, Result};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// An unused runtime ends after this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Concurrent calls of one function, if there are fewer cores.
const MIN_CONCURRENCY: usize = 4;
const WATCH_INTERVAL: Duration = Duration::from_millis(200);

struct RoutinePool {
    permits: Arc<Semaphore>,
    /// The calls that have had a permit, and may still have it.
    holders: Mutex<Vec<Weak<CallProgress>>>,
    /// With the time of their last use, oldest first.
    idle: Mutex<Vec<(Box<dyn FunctionRuntime>, clock::Instant)>>,
}

static POOLS: LazyLock<Mutex<HashMap<Arc<Routine>, Arc<RoutinePool>>>> =
    LazyLock::new(Mutex::default);

fn pool_of(routine: &Arc<Routine>) -> Arc<RoutinePool> {
    let new = || {
        spawn::task("idle functions", expire(routine.clone()));
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Arc::new(RoutinePool {
            permits: Arc::new(Semaphore::new(cores.max(MIN_CONCURRENCY))),
            holders: Mutex::default(),
            idle: Mutex::default(),
        })
    };
    let mut pools = POOLS.lock();
    if !pools.contains_key(routine) {
        // Otherwise each edit of a function would hold its workers until they expire.
        let is_earlier = |other: &Routine| {
            other.function.name == routine.function.name && other.definition != routine.definition
        };
        pools
            .iter()
            .filter(|(other, _)| is_earlier(other))
            .for_each(|(_, pool)| pool.idle.lock().clear());
    }
    pools.entry(routine.clone()).or_insert_with(new).clone()
}

/// Ends the idle runtimes of a pool, and then the pool.
async fn expire(routine: Arc<Routine>) {
    loop {
        clock::sleep(IDLE_TIMEOUT / 5).await;
        let mut pools = POOLS.lock();
        let Some(pool) = pools.get(&routine) else { return };
        pool.idle.lock().retain(|(_, used)| clock::now() < *used + IDLE_TIMEOUT);
        if Arc::strong_count(pool) == 1 && pool.idle.lock().is_empty() {
            pools.remove(&routine);
            return;
        }
    }
}

/// A runtime in use. Unless it is released, it ends.
pub(crate) struct RuntimeLease {
    runtime: Box<dyn FunctionRuntime>,
    pool: Arc<RoutinePool>,
    _permit: OwnedSemaphorePermit,
}

impl RuntimeLease {
    /// While it waits, the progress of the calls ahead counts as its own.
    async fn acquire(
        pool: &RoutinePool,
        progress: &Arc<CallProgress>,
    ) -> Result<OwnedSemaphorePermit> {
        let (mut permit, mut seen) = (std::pin::pin!(pool.permits.clone().acquire_owned()), 0);
        loop {
            let acquired = clock::timeout(WATCH_INTERVAL, &mut permit).await;
            let mut holders = pool.holders.lock();
            holders.retain(|holder| {
                holder.strong_count() > 0 && holder.as_ptr() != Arc::as_ptr(progress)
            });
            if let Some(permit) = acquired {
                holders.push(Arc::downgrade(progress));
                return permit.map_err(|_| Error::internal("a function's pool is closed"));
            }
            let ahead = Vec::from_iter(holders.iter().filter_map(Weak::upgrade));
            let steps = ahead.iter().map(|holder| holder.steps()).sum::<u64>();
            if std::mem::replace(&mut seen, steps) != steps
                || ahead.iter().any(|holder| holder.is_loading())
            {
                progress.advance();
            }
        }
    }

    async fn idle(routine: &Arc<Routine>, progress: &Arc<CallProgress>) -> Result<Option<Self>> {
        let pool = pool_of(routine);
        let _permit = Self::acquire(&pool, progress).await?;
        let found = pool.idle.lock().pop();
        Ok(found.map(|(runtime, _)| RuntimeLease { runtime, pool, _permit }))
    }

    pub async fn fresh(routine: &Arc<Routine>, progress: &Arc<CallProgress>) -> Result<Self> {
        let pool = pool_of(routine);
        let _permit = Self::acquire(&pool, progress).await?;
        let runtime: Box<dyn FunctionRuntime> = match &routine.definition.language {
            FunctionLanguage::JavaScript => Box::new(JavaScriptThread::start(routine).await?),
            FunctionLanguage::Link(url) => Box::new(FlightClient::connect(routine, url).await?),
            FunctionLanguage::Python => {
                progress.set_loading(true);
                let worker = PythonWorker::start(routine).await;
                progress.set_loading(false);
                Box::new(worker?)
            }
        };
        Ok(RuntimeLease { runtime, pool, _permit })
    }

    pub fn release(self) {
        self.pool.idle.lock().push((self.runtime, clock::now()));
    }

    async fn call(mut self, batch: Batch<'_>) -> Result<BatchOutcome> {
        let outcome = self.runtime.call(batch).await?;
        if outcome.is_reusable() {
            self.release();
        }
        Ok(outcome)
    }
}

/// Sends one request.
pub(crate) async fn call(routine: &Arc<Routine>, batch: Batch<'_>) -> Result<BatchOutcome> {
    // The process or connection of an idle runtime may have ended.
    while let Some(lease) = RuntimeLease::idle(routine, batch.progress).await? {
        if let Ok(outcome) = lease.call(batch).await {
            return Ok(outcome);
        }
    }
    RuntimeLease::fresh(routine, batch.progress).await?.call(batch).await
}
