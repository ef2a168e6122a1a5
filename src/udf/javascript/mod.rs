//! A JavaScript function in QuickJS, on a thread of its own. The engine has no modules, files,
//! network or timers.
//!
//! `prelude.js` makes one callable of each kind of function, and `values` converts arguments and
//! results.

mod allocator_unsafe;
mod values;

use crate::runtime::{self, Batch, BatchOutcome, CallProgress, FailurePolicy, FunctionRuntime};
use crate::wire;
use allocator_unsafe::{EngineMemory, LedgerAllocator};
use arrow::array::ArrayRef;
use async_trait::async_trait;
use eddyline_env::clock;
use eddyline_env::scheduling::{self, SchedulingClass};
use eddyline_ledger::MemoryReservation;
use eddyline_protocol::function::Routine;
use eddyline_types::{Error, Result};
use parking_lot::Mutex;
use rquickjs::function::Args;
use rquickjs::{Array, Context, Ctx, Function, Module, Object, Runtime, Value};
use rustix::process::Pid;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak, mpsc};
use std::time::Duration;
use tokio::sync::oneshot;
use values::{ArgumentColumn, ConversionError, Intrinsics, ResultReader, ResultValue};

const SCRIPT_STACK_BYTES: usize = (1 << 20) * eddyline_env::spawn::STACK_FACTOR;
const THREAD_STACK_BYTES: usize = 8 * SCRIPT_STACK_BYTES;
/// A request returns early when its results have this size.
const RESULT_BYTES: usize = 64 << 20;
/// Some built-in functions cannot be interrupted. The thread is abandoned when a call is overdue by
/// this much.
const GRACE: Duration = Duration::from_secs(2);
/// A function is not started again while it has so many abandoned threads.
const MAX_ABANDONED: usize = 2;
const GROUP_PART_ROWS: usize = 1024;
const LOWEST_PRIORITY: i32 = 19;
const WATCH_INTERVAL: Duration = Duration::from_millis(200);

/// Threads that were told to stop. Each drops its control when it has.
static ABANDONED: Mutex<Vec<(Arc<Routine>, Weak<ScriptControl>)>> = Mutex::new(Vec::new());

fn has_abandoned_threads(routine: &Arc<Routine>) -> bool {
    let mut all = ABANDONED.lock();
    all.retain(|(_, control)| control.strong_count() > 0);
    all.iter().filter(|(of, _)| of == routine).count() >= MAX_ABANDONED
}

struct ScriptRequest {
    arguments: Vec<ArrayRef>,
    rows: usize,
    policy: FailurePolicy,
    reply: oneshot::Sender<Result<BatchOutcome>>,
}

/// Shared with the thread.
#[derive(Default)]
struct ScriptControl {
    /// Changes before each call.
    steps: AtomicU64,
    /// When the thread took its last request.
    started_nanos: AtomicU64,
    is_dropped: AtomicBool,
    /// Linux schedules a thread under an ID of its own.
    thread: OnceLock<Pid>,
}

impl ScriptControl {
    fn step(&self) {
        self.steps.store(self.steps.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }
}

pub(crate) struct JavaScriptThread {
    routine: Arc<Routine>,
    requests: mpsc::Sender<ScriptRequest>,
    control: Arc<ScriptControl>,
    memory: Arc<EngineMemory>,
    is_evicted: bool,
}

impl JavaScriptThread {
    pub async fn start(routine: &Arc<Routine>, memory: MemoryReservation) -> Result<Self> {
        let deadline = clock::now() + GRACE;
        while has_abandoned_threads(routine) {
            if clock::now() > deadline {
                return Err(runtime::unavailable(
                    routine,
                    "earlier calls are still inside a built-in function that cannot be interrupted",
                ));
            }
            clock::sleep(WATCH_INTERVAL / 20).await;
        }
        let ((requests, received), (loaded, reply)) = (mpsc::channel(), oneshot::channel());
        let memory = Arc::new(EngineMemory {
            reservation: Mutex::new(Some(memory)),
            refusal: Mutex::default(),
        });
        let allocator = LedgerAllocator::new(memory.clone());
        let thread = JavaScriptThread {
            routine: routine.clone(),
            requests,
            control: Arc::default(),
            memory,
            is_evicted: false,
        };
        let (own, control) = (routine.clone(), thread.control.clone());
        let started =
            eddyline_env::spawn::thread_with_stack("javascript", THREAD_STACK_BYTES, move || {
                SchedulingClass::Producer.enter();
                run(&own, &control, allocator, loaded, &received)
            });
        started.map_err(|error| runtime::unavailable(routine, &format!("no thread: {error}")))?;
        let loaded = thread.wait(reply, &CallProgress::default()).await.and_then(|loaded| loaded);
        thread.check_memory()?;
        loaded.map_err(|error| runtime::while_loading(&error))?;
        Ok(thread)
    }

    /// A lack of memory in the process is no fault of a row or of the function.
    fn check_memory(&self) -> Result<()> {
        self.memory.refusal.lock().clone().map_or(Ok(()), Err)
    }

    async fn wait<T>(&self, mut reply: oneshot::Receiver<T>, progress: &CallProgress) -> Result<T> {
        let (mut seen, mut since) = (self.control.steps.load(Ordering::Relaxed), clock::now());
        loop {
            if let Some(reply) = clock::timeout(WATCH_INTERVAL, &mut reply).await {
                return reply.map_err(|_| runtime::failure(&self.routine, "crashed its engine"));
            }
            let steps = self.control.steps.load(Ordering::Relaxed);
            if steps != seen {
                (seen, since) = (steps, clock::now());
                progress.advance();
            } else if clock::now() > since + self.routine.timeout() + GRACE {
                return Err(runtime::time_limit(&self.routine));
            }
        }
    }
}

impl Drop for JavaScriptThread {
    fn drop(&mut self) {
        // Its thread only frees its memory, which others are waiting for.
        if self.is_evicted {
            return;
        }
        // One that does not stop then gets only idle time.
        if let Some(thread) =
            self.control.thread.get().filter(|_| Arc::strong_count(&self.control) > 1)
        {
            let _ = rustix::process::setpriority_process(Some(*thread), LOWEST_PRIORITY);
        }
        self.control.is_dropped.store(true, Ordering::Relaxed);
        ABANDONED.lock().push((self.routine.clone(), Arc::downgrade(&self.control)));
    }
}

#[async_trait]
impl FunctionRuntime for JavaScriptThread {
    async fn call(&mut self, batch: Batch<'_>) -> Result<BatchOutcome> {
        let (reply, received) = oneshot::channel();
        let request = ScriptRequest {
            arguments: batch.arguments.to_vec(),
            rows: batch.rows,
            policy: batch.policy,
            reply,
        };
        self.requests
            .send(request)
            .map_err(|_| runtime::unavailable(&self.routine, "its thread has ended"))?;
        let outcome = self.wait(received, batch.progress).await;
        self.check_memory()?;
        outcome.unwrap_or_else(|error| Ok(BatchOutcome::Stopped(error)))
    }

    fn reserved_bytes(&self) -> usize {
        self.memory.reservation.lock().as_ref().map_or(0, MemoryReservation::bytes)
    }

    fn release_memory(&mut self) {
        *self.memory.reservation.lock() = None;
        self.is_evicted = true;
    }
}

/// An engine with the function's limits, and a flag that it sets when it interrupts a call.
fn engine(
    routine: &Routine,
    control: &Arc<ScriptControl>,
    allocator: LedgerAllocator,
) -> rquickjs::Result<(Context, Rc<Cell<bool>>)> {
    let engine = Runtime::new_with_alloc(allocator)?;
    let is_interrupted = Rc::new(Cell::new(false));
    engine.set_memory_limit(routine.definition.memory_bytes as usize);
    engine.set_max_stack_size(SCRIPT_STACK_BYTES);
    let (control, flag, timeout) = (control.clone(), is_interrupted.clone(), routine.timeout());
    let (mut seen, mut since) = (0, clock::now());
    engine.set_interrupt_handler(Some(Box::new(move || {
        scheduling::yield_to_clients(control.started_nanos.load(Ordering::Relaxed));
        let steps = control.steps.load(Ordering::Relaxed);
        if steps != seen {
            (seen, since) = (steps, clock::now());
        }
        flag.set(
            flag.get()
                || clock::now() > since + timeout
                || control.is_dropped.load(Ordering::Relaxed),
        );
        flag.get()
    })));
    Ok((Context::full(&engine)?, is_interrupted))
}

fn run(
    routine: &Routine,
    control: &Arc<ScriptControl>,
    allocator: LedgerAllocator,
    loaded: oneshot::Sender<Result<()>>,
    requests: &mpsc::Receiver<ScriptRequest>,
) {
    let thread = std::fs::read_link("/proc/thread-self")
        .ok()
        .and_then(|path| Pid::from_raw(path.file_name()?.to_str()?.parse().ok()?));
    thread.into_iter().for_each(|thread| _ = control.thread.set(thread));
    let Ok((context, is_interrupted)) = engine(routine, control, allocator) else {
        return drop(loaded.send(Err(runtime::memory_limit(routine))));
    };
    context.with(|ctx| {
        let script = Script { ctx, routine, control, is_interrupted };
        let (function, intrinsics) = match script.load() {
            Ok(found) => found,
            Err(error) => return drop(loaded.send(Err(script.failure(error.into()).0))),
        };
        // A caller that is gone has closed the requests too.
        let _ = loaded.send(Ok(()));
        for request in requests {
            control.started_nanos.store(clock::monotonic_nanos(), Ordering::Relaxed);
            let outcome = script.serve(&function, &intrinsics, &request);
            let _ = request.reply.send(outcome);
        }
    });
}

/// A module that exports the function as `eddyline_exports`. A body without `export` or a function
/// of that name is a function's body.
fn module_source(routine: &Routine) -> String {
    let Routine { function, definition, .. } = routine;
    let (name, body) = (&function.name, &function.body);
    let exported = |alias: &str, name: &str| {
        format!("{alias}: typeof {name} === 'function' ? {name} : undefined")
    };
    if definition.is_aggregate {
        let all =
            ["create_state", "accumulate", "retract", "finish"].map(|name| exported(name, name));
        return format!("{body}\n;export const eddyline_exports = {{ {} }};", all.join(", "));
    }
    let is_declaration = |line: &str| {
        let rest = line
            .trim_start()
            .strip_prefix("function")
            .map(|rest| rest.trim_start_matches([' ', '*']));
        rest.and_then(|rest| rest.strip_prefix(name.as_str()))
            .is_some_and(|rest| rest.trim_start().starts_with('('))
    };
    let is_export = |statement: &str| statement.trim_start().starts_with("export ");
    if body.split(['\n', ';', '}']).any(is_export)
        || body.lines().any(is_declaration) && body.trim_end().ends_with('}')
    {
        return format!(
            "{body}\n;export const eddyline_exports = {{ {} }};",
            exported("main", name)
        );
    }
    let parameters = function
        .arguments
        .iter()
        .enumerate()
        .map(|(at, one)| one.name.clone().unwrap_or_else(|| format!("${}", at + 1)));
    let star = if routine.kind() == "table" { "*" } else { "" };
    format!(
        "export const eddyline_exports = {{ main: function{star} ({}) {{ {body}\n}} }};",
        Vec::from_iter(parameters).join(", ")
    )
}

struct Script<'a, 'js> {
    ctx: Ctx<'js>,
    routine: &'a Routine,
    control: &'a Arc<ScriptControl>,
    is_interrupted: Rc<Cell<bool>>,
}

impl<'js> Script<'_, 'js> {
    fn load(&self) -> rquickjs::Result<(Function<'js>, Intrinsics<'js>)> {
        let prelude: Object<'js> = self.ctx.eval(include_str!("prelude.js"))?;
        let intrinsics = Intrinsics::of(&prelude)?;
        let (module, evaluated) = Module::declare(
            self.ctx.clone(),
            self.routine.function.name.as_str(),
            module_source(self.routine),
        )?
        .eval()?;
        evaluated.finish::<()>()?;
        let control = self.control.clone();
        let step = Function::new(self.ctx.clone(), move || control.step())?;
        let exports: Object<'js> = module.get("eddyline_exports")?;
        let function = prelude.get::<_, Function<'js>>("callable")?.call((
            exports,
            self.routine.kind(),
            &*self.routine.function.name,
            step,
            wire::scalar_column(self.routine),
        ))?;
        Ok((function, intrinsics))
    }

    /// The error, and whether it is that of a limit.
    fn failure(&self, error: ConversionError) -> (Error, bool) {
        let thrown = self.ctx.catch();
        if self.is_interrupted.get() {
            return (runtime::time_limit(self.routine), true);
        }
        let text = |value: &Value<'js>| {
            value.get::<rquickjs::Coerced<String>>().map(|text| text.0).unwrap_or_default()
        };
        let (message, stack) = match error {
            ConversionError::Mismatch(what) => {
                return (runtime::failure(self.routine, &what), false);
            }
            ConversionError::TooLarge | ConversionError::Engine(rquickjs::Error::Allocation) => {
                return (runtime::memory_limit(self.routine), true);
            }
            ConversionError::Engine(rquickjs::Error::Exception) => {
                (text(&thrown), thrown.as_exception().and_then(|error| error.stack()))
            }
            ConversionError::Engine(other) => (other.to_string(), None),
        };
        // Without memory for an error object, the engine throws null.
        if message.ends_with("out of memory") || thrown.is_null() {
            let error = runtime::memory_limit(self.routine);
            return (
                if thrown.is_null() {
                    error.with_detail("A function that throws null gets this error too.")
                } else {
                    error
                },
                true,
            );
        }
        let frames = stack
            .iter()
            .flat_map(|stack| stack.lines())
            .filter(|frame| !frame.contains("eval_script"));
        (
            runtime::traced_failure(
                self.routine,
                &format!("failed: {message}"),
                &Vec::from_iter(frames).join("\n"),
            ),
            self.is_interrupted.get(),
        )
    }

    fn serve(
        &self,
        function: &Function<'js>,
        intrinsics: &Intrinsics<'js>,
        request: &ScriptRequest,
    ) -> Result<BatchOutcome> {
        let columns =
            request.arguments.iter().map(ArgumentColumn::new).collect::<Result<Vec<_>>>()?;
        let mut reader = ResultReader::new(self.routine, intrinsics);
        let mut whole = None;
        if self.routine.definition.is_batched {
            self.control.step();
            whole = match self.call_by_column(function, intrinsics, &columns, request.rows) {
                Ok(results) => Some(results),
                Err(ConversionError::Mismatch(what)) => {
                    return Ok(BatchOutcome::Rejected(runtime::failure(self.routine, &what)));
                }
                Err(error) => {
                    let (error, is_stopped) = self.failure(error);
                    return Ok(if is_stopped {
                        BatchOutcome::Stopped(error)
                    } else {
                        BatchOutcome::Thrown(error)
                    });
                }
            };
        }
        let (mut results, mut errors, mut is_stopped) =
            (Vec::with_capacity(request.rows), Vec::new(), false);
        for row in 0..request.rows {
            self.control.step();
            let value = match &whole {
                Some(results) => results.get(row).map_err(ConversionError::from),
                None => self.call_by_row(function, intrinsics, &columns, row),
            };
            match value.and_then(|value| reader.read(&value)) {
                Ok(result) => results.push(result),
                Err(error) => {
                    let (error, is_limit) = self.failure(error);
                    results.push(ResultValue::Null);
                    errors.push((row, error));
                    is_stopped = is_limit;
                    if is_limit || request.policy == FailurePolicy::Abort {
                        break;
                    }
                }
            }
            if reader.bytes() > RESULT_BYTES || self.control.is_dropped.load(Ordering::Relaxed) {
                break;
            }
        }
        Ok(BatchOutcome::Rows {
            results: wire::results(self.routine, &reader.column(results)?, errors)?,
            is_stopped,
        })
    }

    fn call_by_row(
        &self,
        function: &Function<'js>,
        intrinsics: &Intrinsics<'js>,
        columns: &[ArgumentColumn],
        row: usize,
    ) -> Result<Value<'js>, ConversionError> {
        if let Some((elements, rows)) = columns
            .first()
            .filter(|_| self.routine.kind() == "aggregate")
            .and_then(|group| group.elements(row))
        {
            let mut start = rows.start;
            loop {
                let end = rows.end.min(start + GROUP_PART_ROWS);
                let value = function.call((
                    elements.array(&self.ctx, intrinsics, start..end)?,
                    start == rows.start,
                    end == rows.end,
                ))?;
                if end == rows.end {
                    return Ok(value);
                }
                start = end;
            }
        }
        let mut arguments = Args::new(self.ctx.clone(), columns.len());
        for column in columns {
            arguments.push_arg(column.value(&self.ctx, intrinsics, row)?)?;
        }
        Ok(function.call_arg(arguments)?)
    }

    fn call_by_column(
        &self,
        function: &Function<'js>,
        intrinsics: &Intrinsics<'js>,
        columns: &[ArgumentColumn],
        rows: usize,
    ) -> Result<Array<'js>, ConversionError> {
        let mut arguments = Args::new(self.ctx.clone(), columns.len());
        for column in columns {
            arguments.push_arg(column.array(&self.ctx, intrinsics, 0..rows)?)?;
        }
        let results: Value<'js> = function.call_arg(arguments)?;
        let array = results.as_array().ok_or_else(|| values::mismatch(&results, "an array"))?;
        match values::length(array)? {
            length if length == rows => Ok(array.clone()),
            length => {
                Err(ConversionError::Mismatch(format!("returned {length} values for {rows} rows")))
            }
        }
    }
}
