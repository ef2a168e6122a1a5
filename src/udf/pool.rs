//! Loaded functions. Roles do not share them, because a function can keep what it has seen. A
//! role's jobs and its statements do, but neither waits for the other.

use crate::flight::FlightClient;
use crate::javascript::JavaScriptThread;
use crate::python::PythonWorker;
use crate::runtime::{Batch, BatchOutcome, CallProgress, FunctionRuntime};
use eddyline_env::{clock, spawn};
use eddyline_ledger::{EvictableCache, MemoryKind, MemoryLedger, OwnerName};
use eddyline_protocol::Catalog;
use eddyline_protocol::function::{FunctionLanguage, Routine};
use eddyline_protocol::role::ROOT;
use eddyline_types::{Error, Result, SqlState};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// An unused runtime ends after this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Concurrent calls of one function by one kind of caller, if there are fewer cores.
const MIN_CONCURRENCY: usize = 4;
const WATCH_INTERVAL: Duration = Duration::from_millis(200);

/// The role that calls a function, and whether it does so in a job.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Its name, and its OID unless the name is no role.
    role: (String, Option<u32>),
    is_job: bool,
}

impl Caller {
    pub fn statement(catalog: &Catalog, role: &str) -> Self {
        let oid = catalog.roles.get(role).filter(|_| role != ROOT).map(|role| role.oid);
        Caller { role: (role.to_owned(), oid), is_job: false }
    }

    pub fn job(catalog: &Catalog, owner: &str) -> Self {
        Caller { is_job: true, ..Caller::statement(catalog, owner) }
    }
}

struct CallQueue {
    permits: Arc<Semaphore>,
    /// The calls that have had a permit, and may still have it.
    holders: Mutex<Vec<Weak<CallProgress>>>,
}

struct RoutinePool {
    /// Of statements, and of jobs.
    queues: [CallQueue; 2],
    /// With the time of their last use, oldest first.
    idle: Mutex<Vec<(Box<dyn FunctionRuntime>, clock::Instant)>>,
}

type PoolKey = (Arc<Routine>, (String, Option<u32>));

#[derive(Default)]
struct RoutinePools(Mutex<HashMap<PoolKey, Arc<RoutinePool>>>);

static POOLS: LazyLock<Arc<RoutinePools>> = LazyLock::new(|| {
    let pools = Arc::new(RoutinePools::default());
    MemoryLedger::global().add_cache(Arc::downgrade(&pools) as _);
    pools
});

impl EvictableCache for RoutinePools {
    fn evict(&self, bytes: usize) -> usize {
        let pools = Vec::from_iter(self.0.lock().values().cloned());
        let last_use = |pool: &RoutinePool| {
            let idle = pool.idle.lock();
            idle.first().filter(|(runtime, _)| runtime.reserved_bytes() > 0).map(|(_, used)| *used)
        };
        let mut released = 0;
        while released < bytes {
            let used = pools.iter().filter_map(|pool| Some((last_use(pool)?, pool)));
            let Some((_, oldest)) = used.min_by_key(|(used, _)| *used) else { break };
            let mut idle = oldest.idle.lock();
            let count = idle.len().min(1);
            for (mut runtime, _) in idle.drain(..count) {
                released += runtime.reserved_bytes();
                runtime.release_memory();
            }
        }
        released
    }
}

fn pool_of(routine: &Arc<Routine>, caller: &Caller) -> Arc<RoutinePool> {
    let key = (routine.clone(), caller.role.clone());
    let mut pools = POOLS.0.lock();
    if let Some(pool) = pools.get(&key) {
        return pool.clone();
    }
    // Otherwise each edit of a function would hold its workers until they expire.
    let is_earlier = |(other, role): &PoolKey| {
        other.function.name == routine.function.name
            && other.definition != routine.definition
            && *role == caller.role
    };
    let earlier = pools.iter().filter(|(other, _)| is_earlier(other));
    earlier.for_each(|(_, pool)| pool.idle.lock().clear());
    spawn::task("idle functions", expire(key.clone()));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let queue = |()| CallQueue {
        permits: Arc::new(Semaphore::new(cores.max(MIN_CONCURRENCY))),
        holders: Mutex::default(),
    };
    let pool = Arc::new(RoutinePool { queues: [(); 2].map(queue), idle: Mutex::default() });
    pools.insert(key, pool.clone());
    pool
}

/// Ends the idle runtimes of a pool, and then the pool.
async fn expire(key: PoolKey) {
    loop {
        clock::sleep(IDLE_TIMEOUT / 5).await;
        let mut pools = POOLS.0.lock();
        let Some(pool) = pools.get(&key) else { return };
        pool.idle.lock().retain(|(_, used)| clock::now() < *used + IDLE_TIMEOUT);
        if Arc::strong_count(pool) == 1 && pool.idle.lock().is_empty() {
            pools.remove(&key);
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
        caller: &Caller,
        progress: &Arc<CallProgress>,
    ) -> Result<OwnedSemaphorePermit> {
        let queue = &pool.queues[usize::from(caller.is_job)];
        let (mut permit, mut seen) = (std::pin::pin!(queue.permits.clone().acquire_owned()), 0);
        loop {
            let acquired = clock::timeout(WATCH_INTERVAL, &mut permit).await;
            let mut holders = queue.holders.lock();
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

    async fn idle(
        routine: &Arc<Routine>,
        caller: &Caller,
        progress: &Arc<CallProgress>,
    ) -> Result<Option<Self>> {
        let pool = pool_of(routine, caller);
        let _permit = Self::acquire(&pool, caller, progress).await?;
        let found = pool.idle.lock().pop();
        Ok(found.map(|(runtime, _)| RuntimeLease { runtime, pool, _permit }))
    }

    pub async fn fresh(
        routine: &Arc<Routine>,
        caller: &Caller,
        progress: &Arc<CallProgress>,
    ) -> Result<Self> {
        let pool = pool_of(routine, caller);
        let _permit = Self::acquire(&pool, caller, progress).await?;
        let runtime: Box<dyn FunctionRuntime> = match &routine.definition.language {
            FunctionLanguage::JavaScript => {
                let name = OwnerName::of_role(&caller.role.0).with_object(&routine.function.name);
                let memory = MemoryLedger::global().owner(name).reservation(MemoryKind::Function);
                Box::new(JavaScriptThread::start(routine, memory).await?)
            }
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
pub(crate) async fn call(
    routine: &Arc<Routine>,
    caller: &Caller,
    batch: Batch<'_>,
) -> Result<BatchOutcome> {
    // The process or connection of an idle runtime may have ended.
    while let Some(lease) = RuntimeLease::idle(routine, caller, batch.progress).await? {
        match lease.call(batch).await {
            Err(error) if error.sqlstate() != SqlState::OUT_OF_MEMORY => {}
            outcome => return outcome,
        }
    }
    RuntimeLease::fresh(routine, caller, batch.progress).await?.call(batch).await
}
