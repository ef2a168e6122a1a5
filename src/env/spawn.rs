//! Tasks and threads. All I/O tasks, including those of arbiters, run on one shared multi-thread
//! runtime. Queries and sources have dedicated runtimes, because they can compute without yielding
//! and must not delay heartbeats. The [`watchdog`] covers what sessions compute inline.
#![allow(clippy::disallowed_methods)]

use crate::scheduling::SchedulingClass;
use crate::{clock, simulation, watchdog};
use parking_lot::{Condvar, Mutex};
use rayon::iter::{IndexedParallelIterator, IntoParallelRefIterator, ParallelIterator};
use rayon::{ThreadPool, ThreadPoolBuilder};
use std::cell::Cell;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::OnceLock;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
pub use tokio::task::JoinHandle;

static RUNTIME: OnceLock<Handle> = OnceLock::new();

/// A lazily started runtime for CPU-bound tasks.
struct DedicatedRuntime {
    runtime: OnceLock<Runtime>,
    name: &'static str,
    /// `None`: one for each core.
    threads: Option<usize>,
    class: SchedulingClass,
    stack_bytes: usize,
}

/// Threads for queries: many more than cores, so that short queries find one free and the operating
/// system shares the cores out.
const QUERY_THREADS: usize = 64;

/// Unoptimised code has much larger frames, and must reach the same nesting limits. Every stack but
/// the deep ones grows by this factor.
pub const STACK_FACTOR: usize = if cfg!(debug_assertions) { 8 } else { 1 };
const STACK_BYTES: usize = (8 << 20) * STACK_FACTOR;

/// The stack that the deepest statement needs. The kernel counts all of it as committed memory, so
/// few threads have one.
pub const DEEP_STACK_BYTES: usize = 256 << 20;

static QUERIES: DedicatedRuntime = DedicatedRuntime {
    runtime: OnceLock::new(),
    name: "query",
    threads: Some(QUERY_THREADS),
    class: SchedulingClass::Query,
    stack_bytes: 2 * STACK_BYTES,
};
/// For deep plans, which are walked by recursion.
static DEEP_QUERIES: DedicatedRuntime = DedicatedRuntime {
    runtime: OnceLock::new(),
    name: "deep-query",
    threads: Some(4),
    class: SchedulingClass::Query,
    stack_bytes: DEEP_STACK_BYTES,
};
static SOURCES: DedicatedRuntime = DedicatedRuntime {
    runtime: OnceLock::new(),
    name: "source",
    threads: None,
    class: SchedulingClass::Producer,
    stack_bytes: STACK_BYTES,
};

static STATE_READS: DedicatedRuntime = DedicatedRuntime {
    runtime: OnceLock::new(),
    name: "state-read",
    threads: None,
    class: SchedulingClass::Shard,
    stack_bytes: STACK_BYTES,
};

thread_local! {
    static IS_DEDICATED_THREAD: Cell<bool> = const { Cell::new(false) };
}

impl DedicatedRuntime {
    fn spawn<F>(&'static self, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        if simulation::is_on() {
            return simulated(Box::pin(future));
        }
        self.runtime.get_or_init(|| self.build()).spawn(future)
    }

    fn build(&'static self) -> Runtime {
        let mut builder = Builder::new_multi_thread();
        if let Some(threads) = self.threads {
            builder.worker_threads(threads);
        }
        builder.thread_stack_size(self.stack_bytes).thread_name(self.name).enable_all();
        builder.on_thread_start(|| self.settle());
        builder.build().expect("threads can be started")
    }

    /// Marks the calling thread as dedicated and sets its priority.
    fn settle(&self) {
        IS_DEDICATED_THREAD.set(true);
        self.class.enter();
    }
}

/// Makes the runtime of the caller the one that [`task`] uses. The first call wins.
pub fn install(handle: Handle) {
    // Each simulated node has its own.
    if !simulation::is_on() {
        let _ = RUNTIME.set(handle);
    }
}

/// The shared runtime: the installed one, else the caller's.
pub fn handle() -> Handle {
    if simulation::is_on() {
        return Handle::try_current().unwrap_or_else(|_| stopped_runtime());
    }
    if IS_DEDICATED_THREAD.get()
        && let Some(shared) = RUNTIME.get()
    {
        return shared.clone();
    }
    match Handle::try_current() {
        // Inside tests each test has a runtime of its own, which must be preferred to another
        // test's.
        Ok(current) if current.runtime_flavor() == RuntimeFlavor::MultiThread => current,
        current => RUNTIME
            .get()
            .cloned()
            .or(current.ok())
            .expect("a runtime is installed before tasks are started"),
    }
}

/// A runtime that has ended: it drops what a simulated node still wants to start while it is being
/// killed.
fn stopped_runtime() -> Handle {
    static NOWHERE: OnceLock<Handle> = OnceLock::new();
    let ended = || {
        let runtime = Builder::new_current_thread().build().expect("a runtime without threads");
        let handle = runtime.handle().clone();
        runtime.shutdown_background();
        handle
    };
    NOWHERE.get_or_init(ended).clone()
}

/// Starts a task on the shared runtime. The name is for traces.
pub fn task<F>(name: &'static str, future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    tracing::trace!(task = name, "start");
    let future = Box::pin(future);
    if simulation::is_on() { simulated(future) } else { handle().spawn(watchdog::watched(future)) }
}

fn simulated<T: Send + 'static>(future: futures::future::BoxFuture<'static, T>) -> JoinHandle<T> {
    handle().spawn(simulation::inherit(future))
}

/// As [`query`], on threads with stacks of [`DEEP_STACK_BYTES`].
pub fn deep_query<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    DEEP_QUERIES.spawn(future)
}

/// Starts a task on the threads for queries.
pub fn query<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    QUERIES.spawn(future)
}

/// Starts a task that reads or generates the rows of a source.
pub fn source<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    SOURCES.spawn(future)
}

/// Starts a task that reads and decodes stored rows for a shard.
pub fn state_read<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    STATE_READS.spawn(future)
}

/// Runs blocking work in place, after moving this thread's other tasks to another thread.
pub fn waiting<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current() {
        Ok(current) if current.runtime_flavor() == RuntimeFlavor::MultiThread => {
            tokio::task::block_in_place(work)
        }
        _ => work(),
    }
}

/// Threads for work that a statement waits for. They start on demand and are reused, because
/// mapping a deep stack stalls the other threads.
struct ComputePool {
    threads: Mutex<ComputeThreads>,
    returned: Condvar,
    name: &'static str,
    /// `None`: one for each core.
    limit: Option<usize>,
}

struct ComputeThreads {
    /// Pools of one thread, which can run borrowed work, with the time of their last use; oldest
    /// first.
    idle: Vec<(ThreadPool, clock::Instant)>,
    started: usize,
}

/// A heavy thread ends after being idle for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

static LONG_WORK_POOL: ComputePool = ComputePool::new("heavy", Some(16));
/// Limited to one thread per core, so that other work is not starved.
static LARGE_WORK_POOL: ComputePool = ComputePool::new("large", None);

impl ComputePool {
    const fn new(name: &'static str, limit: Option<usize>) -> Self {
        ComputePool {
            threads: Mutex::new(ComputeThreads { idle: Vec::new(), started: 0 }),
            returned: Condvar::new(),
            name,
            limit,
        }
    }

    fn run<T: Send>(&'static self, work: impl FnOnce() -> T + Send) -> T {
        let thread = self.acquire();
        let output = catch_unwind(AssertUnwindSafe(|| thread.install(work)));
        self.threads.lock().idle.push((thread, clock::now()));
        self.returned.notify_one();
        output.unwrap_or_else(|panic| resume_unwind(panic))
    }

    fn acquire(&'static self) -> ThreadPool {
        let mut threads = self.threads.lock();
        loop {
            if let Some((thread, _)) = threads.idle.pop() {
                return thread;
            }
            if threads.started
                < self
                    .limit
                    .unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from))
            {
                break;
            }
            self.returned.wait(&mut threads);
        }
        let builder = ThreadPoolBuilder::new().num_threads(1).stack_size(DEEP_STACK_BYTES);
        let thread = builder
            .thread_name(|_| self.name.to_owned())
            .start_handler(|_| QUERIES.settle())
            .build()
            .expect("threads can be started");
        threads.started += 1;
        task("idle-thread", self.end_one_when_idle());
        thread
    }

    async fn end_one_when_idle(&self) {
        loop {
            clock::sleep(IDLE_TIMEOUT / 2).await;
            let mut threads = self.threads.lock();
            if threads.idle.first().is_some_and(|(_, since)| since.elapsed() >= IDLE_TIMEOUT) {
                threads.idle.remove(0);
                threads.started -= 1;
                return;
            }
        }
    }
}

/// Runs CPU-bound work on a low-priority thread and blocks until it ends; the caller's other tasks
/// move to another thread. At most one `large` job per core runs at a time.
pub fn heavy<T: Send>(large: bool, work: impl FnOnce() -> T + Send) -> T {
    match Handle::try_current() {
        Ok(current)
            if current.runtime_flavor() == RuntimeFlavor::MultiThread
                && !IS_DEDICATED_THREAD.get()
                && !simulation::is_on() =>
        {
            tokio::task::block_in_place(|| {
                if large { LARGE_WORK_POOL.run(work) } else { LONG_WORK_POOL.run(work) }
            })
        }
        _ => work(),
    }
}

/// One thread per core, with the priority of the shards that wait for them. `None` in a simulation
/// and on a single core.
fn parallel_pool() -> Option<&'static ThreadPool> {
    static POOL: OnceLock<Option<ThreadPool>> = OnceLock::new();
    let build = || {
        let cores = std::thread::available_parallelism()
            .ok()
            .map(usize::from)
            .filter(|cores| *cores > 1)?;
        ThreadPoolBuilder::new()
            .num_threads(cores)
            .thread_name(|_| "parallel".to_owned())
            .build()
            .ok()
    };
    if simulation::is_on() { None } else { POOL.get_or_init(build).as_ref() }
}

/// The number of threads that [`parallel_map`] uses.
pub fn parallelism() -> usize {
    parallel_pool().map_or(1, ThreadPool::current_num_threads)
}

/// Maps items on all cores, and blocks until all are done. `grain` items are worth handing to
/// another thread.
pub fn parallel_map<T: Sync, R: Send>(
    items: &[T],
    grain: usize,
    work: impl Fn(&T) -> R + Send + Sync,
) -> Vec<R> {
    match (items.len() > 2 * grain).then(parallel_pool).flatten() {
        Some(pool) => pool.install(|| {
            items.par_iter().with_min_len(grain).with_max_len(grain).map(work).collect()
        }),
        None => items.iter().map(work).collect(),
    }
}

/// Runs blocking or CPU-heavy work on the blocking pool.
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    if simulation::is_on() {
        return simulated(Box::pin(async move { work() }));
    }
    let shared = handle();
    static POOL: OnceLock<Runtime> = OnceLock::new();
    blocking_pool(&POOL, &shared, None).spawn_blocking(move || {
        let _entered = shared.enter();
        work()
    })
}

/// The shared runtime's own pool would give each of its hundreds of threads a deep stack.
fn blocking_pool(
    pool: &OnceLock<Runtime>,
    shared: &Handle,
    class: Option<SchedulingClass>,
) -> Handle {
    // A test's paused clock waits only for blocking work of its own runtime.
    if shared.runtime_flavor() != RuntimeFlavor::MultiThread {
        return shared.clone();
    }
    let build = || {
        Builder::new_current_thread()
            .thread_name("blocking")
            .on_thread_start(move || class.into_iter().for_each(SchedulingClass::enter))
            .thread_stack_size(STACK_BYTES)
            .build()
            .expect("a runtime without threads")
    };
    pool.get_or_init(build).handle().clone()
}

/// Runs a CPU-bound future on a pool of its own, so that the shared runtime stays free for I/O.
///
/// A pool uses its idle threads in turn. Among the many that a burst of reads starts, this work
/// would fill the allocator's cache in each.
pub fn computing<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let handle = handle();
    if simulation::is_on() {
        return simulated(Box::pin(future));
    }
    static POOL: OnceLock<Runtime> = OnceLock::new();
    blocking_pool(&POOL, &handle, None).spawn_blocking(move || handle.block_on(future))
}

/// Runs an operator's step that is long anyway, so that the short ones of other jobs come first.
pub fn long_step<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    if simulation::is_on() {
        return simulated(Box::pin(async move { work() }));
    }
    let shared = handle();
    static POOL: OnceLock<Runtime> = OnceLock::new();
    blocking_pool(&POOL, &shared, Some(SchedulingClass::Producer)).spawn_blocking(move || {
        let _entered = shared.enter();
        work()
    })
}

/// Runs a future that may block on its own thread. There is no runtime, so it cannot use timers or
/// sockets.
pub fn dedicated(
    name: &'static str,
    future: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    if simulation::is_on() {
        task(name, future);
        return Ok(());
    }
    thread(name, move || futures::executor::block_on(future)).map(drop)
}

/// Starts a named operating-system thread.
pub fn thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<std::thread::JoinHandle<T>> {
    std::thread::Builder::new().name(name.to_owned()).spawn(work)
}

/// The same with a stack of a given size.
pub fn thread_with_stack(
    name: &str,
    bytes: usize,
    work: impl FnOnce() + Send + 'static,
) -> std::io::Result<()> {
    std::thread::Builder::new().name(name.to_owned()).stack_size(bytes).spawn(work).map(drop)
}
