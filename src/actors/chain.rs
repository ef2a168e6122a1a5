//! Drives the operators of a shard, one output chunk at a time.
//!
//! Level 0 is the head operator, if any (join, backfill). An emitted chunk is fully processed by the next level before its producer is
//! stepped again; the chain is linear, so one position tracks this. Errors and panics are attributed to their level, with an input sample.

use crate::dispatch::Outputs;
use crate::expansion::Expansion;
use crate::figures::{OperatorFigures, ShardFigures, add, get};
use crate::memory::StateMemory;
use crate::records::ErrorLog;
use crate::state::StateReader;
use eddyline_env::clock;
use eddyline_operators::{InletEvent, OpContext, Operator, Step};
use eddyline_protocol::Barrier;
use eddyline_protocol::TableWrite;
use eddyline_protocol::watermark::Watermark;
use eddyline_types::{Chunk, Error, OperatorId, Result};
use futures::StreamExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// How long a task may run before it yields to other tasks of its arbiter.
const TURN_NANOS: u64 = 1_000_000;
/// Input rows included in a failure report.
const SAMPLE_ROWS: usize = 3;
/// A larger sample is left out.
const SAMPLE_BYTES: usize = 1 << 20;

/// An error and the operator that caused it.
#[derive(Debug)]
pub struct Failure {
    /// Operator, with a sample of its input.
    pub operator: String,
    pub error: Error,
}

impl Failure {
    /// A failure outside any operator.
    pub fn of_shard(part: &str) -> impl FnOnce(Error) -> Failure {
        let operator = part.to_owned();
        move |error| Failure { operator, error }
    }
}

/// One operator with its context and counters.
struct Level {
    operator: Box<dyn Operator>,
    name: Arc<str>,
    figures: Arc<OperatorFigures>,
    cx: OpContext,
    /// The input chunk being processed.
    sample: Option<Chunk>,
    rows_in: metrics::Counter,
    rows_out: metrics::Counter,
    is_sink: bool,
    /// Its output per input row is unbounded. Joins limit their own output.
    expands: bool,
    /// Whether it has emitted output for the current input chunk.
    has_emitted: bool,
}

impl Level {
    fn gave(&self, rows: usize) {
        self.rows_out.increment(rows as u64);
        add(&self.figures.rows_out, rows as u64);
    }
}

/// The outputs, state reader and counters that a shard's operators share.
pub struct Surroundings {
    pub outputs: Outputs,
    pub reader: StateReader,
    pub errors: ErrorLog,
    pub figures: Arc<ShardFigures>,
    /// Start of the current time slice.
    pub turn_started: u64,
    /// Time spent yielded in the middle of an event.
    pub away_nanos: u64,
    /// The job was dropped or has failed: results are discarded, but barriers must still pass.
    pub forsaken: Arc<AtomicBool>,
    /// Shared by all shards of the node.
    pub memory: Arc<StateMemory>,
}

impl Surroundings {
    pub fn is_forsaken(&self) -> bool {
        self.forsaken.load(Ordering::Relaxed)
    }

    /// Yields to other tasks of the arbiter if the time slice is used up.
    pub async fn breathe(&mut self) {
        let now = clock::monotonic_nanos();
        if now - self.turn_started > TURN_NANOS {
            yield_once().await;
            self.turn_started = clock::monotonic_nanos();
            self.away_nanos += self.turn_started - now;
        }
    }
}

/// Yields once; needs no runtime.
pub async fn yield_once() {
    let mut yielded = false;
    futures::future::poll_fn(|cx| {
        if std::mem::replace(&mut yielded, true) {
            return std::task::Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        std::task::Poll::Pending
    })
    .await
}

/// The operators of one shard, in dataflow order.
#[derive(Default)]
pub struct Chain {
    levels: Vec<Level>,
    /// The job id, for fail points.
    job: String,
    /// An operator itself has failed, as opposed to a read or a send on its behalf.
    is_broken: bool,
    /// Set when the state is loaded.
    expansion: Option<Expansion>,
}

impl Chain {
    /// Adds an operator at the end. `job` labels its metrics.
    pub fn add(&mut self, operator: Box<dyn Operator>, name: &'static str, id: OperatorId, job: &str) {
        job.clone_into(&mut self.job);
        let label = format!("{name} {id}");
        let rows_in = metrics::counter!("eddyline_operator_rows_in_total", "job" => job.to_owned(), "operator" => label.clone());
        let rows_out = metrics::counter!("eddyline_operator_rows_out_total", "job" => job.to_owned(), "operator" => label.clone());
        let is_sink = operator.is_sink();
        let expands = matches!(name, "Project" | "Expand" | "Unnest");
        let name: Arc<str> = label.into();
        let figures = Arc::new(OperatorFigures { name: name.clone(), ..OperatorFigures::default() });
        self.levels.push(Level {
            operator,
            name,
            figures,
            cx: OpContext::default(),
            sample: None,
            rows_in,
            rows_out,
            is_sink,
            expands,
            has_emitted: false,
        });
    }

    /// Whether an operator itself has failed. Operators do no I/O, so the same input would fail again.
    pub fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// Number of operators.
    pub fn len(&self) -> usize {
        self.levels.len()
    }

    pub fn is_empty(&self) -> bool {
        self.levels.is_empty()
    }

    /// Loads the state of all operators.
    pub async fn load(&mut self, around: &mut Surroundings) -> Result<(), Failure> {
        self.expansion = Some(around.memory.expansion(&self.job));
        for level in 0..self.levels.len() {
            loop {
                match self.call(level, around, |operator, cx| operator.step(cx))? {
                    Step::Done => break,
                    Step::Again => around.breathe().await,
                    Step::Need(requests) => self.supply(level, requests, around).await?,
                    Step::Emit(_) => return Err(self.failure(level, Error::internal("an operator emitted before it was given anything"))),
                }
            }
        }
        Ok(())
    }

    /// Pushes a chunk into a level and processes it to the end of the chain.
    pub async fn push(&mut self, level: usize, port: usize, chunk: Chunk, around: &mut Surroundings) -> Result<(), Failure> {
        if around.is_forsaken() {
            return Ok(());
        }
        if level >= self.levels.len() {
            return emit(chunk, around).await;
        }
        self.expansion.iter_mut().for_each(Expansion::begin_chunk);
        self.enter(level, port, chunk, around)?;
        self.drain(level, around).await
    }

    /// Closes the epoch in every operator, first to last. An operator's output is processed downstream before the next one is closed.
    /// Returns the watermarks of the output.
    pub async fn barrier(
        &mut self,
        barrier: &Barrier,
        mut watermarks: Vec<Watermark>,
        around: &mut Surroundings,
    ) -> Result<Vec<Watermark>, Failure> {
        for level in 0..self.levels.len() {
            if around.is_forsaken() {
                return Ok(Vec::new());
            }
            self.levels[level].cx.watermarks = watermarks;
            self.levels[level].cx.now_micros = clock::unix_micros();
            self.call(level, around, |operator, cx| operator.barrier(barrier, cx))?;
            self.drain(level, around).await?;
            let level = &mut self.levels[level];
            watermarks = std::mem::take(&mut level.cx.watermarks);
            level.figures.tell_watermarks(level.operator.watermarks(), &self.job);
        }
        self.expansion.iter_mut().for_each(Expansion::close_epoch);
        Ok(watermarks)
    }

    /// Whether the passage of time has changed an operator since the last call.
    pub fn take_changed(&mut self) -> bool {
        self.levels.iter_mut().fold(false, |any, level| std::mem::take(&mut level.cx.is_changed) | any)
    }

    /// Notifies the operators of an event at the shard's input.
    pub fn observe(&mut self, event: InletEvent<'_>) {
        self.levels.iter_mut().for_each(|level| level.operator.observe(event));
    }

    /// The next time at which an operator needs a barrier even without input.
    pub fn wake_at(&self) -> Option<u64> {
        self.levels.iter().filter_map(|level| level.operator.wake_at()).min()
    }

    /// What the operators wrote in the epoch.
    pub fn take_writes(&mut self) -> Vec<TableWrite> {
        self.levels.iter_mut().flat_map(|l| std::mem::take(&mut l.cx.writes)).collect()
    }

    /// Whether the head operator has work that waits for no input.
    pub fn has_background_work(&self) -> bool {
        self.levels.first().is_some_and(|l| l.operator.has_background_work())
    }

    /// Whether the head operator has emitted all of the snapshot that it reads.
    pub fn is_backfilled(&self) -> bool {
        self.levels.first().is_none_or(|l| l.operator.is_backfilled())
    }

    /// Runs one step of the head operator's background work; returns the number of rows emitted.
    pub async fn background(&mut self, around: &mut Surroundings) -> Result<usize, Failure> {
        loop {
            match self.call(0, around, |operator, cx| operator.step(cx))? {
                Step::Done => return Ok(0),
                Step::Again => around.breathe().await,
                Step::Need(requests) => self.supply(0, requests, around).await?,
                Step::Emit(chunk) => {
                    let rows = chunk.num_rows();
                    self.levels[0].gave(rows);
                    self.push(1, 0, chunk, around).await?;
                    return Ok(rows);
                }
            }
        }
    }

    /// Statistics of the operators, in order.
    pub fn figures(&self) -> Vec<Arc<OperatorFigures>> {
        self.levels.iter().map(|l| l.figures.clone()).collect()
    }

    /// Records the state size of every operator; returns the total in bytes.
    pub fn measure_state(&self) -> u64 {
        let measure = |level: &Level| {
            let bytes = level.operator.memory_bytes() as u64;
            level.figures.state_bytes.store(bytes, Ordering::Relaxed);
            level.figures.state_rows.store(level.operator.state_rows() as u64, Ordering::Relaxed);
            bytes
        };
        self.levels.iter().map(measure).sum()
    }

    /// Evicts each operator's cached state down to the fraction `share`. Valid only after a checkpoint was written.
    pub fn evict(&mut self, share: f64, around: &mut Surroundings) -> Result<(), Failure> {
        for level in 0..self.levels.len() {
            self.call(level, around, |operator, _| operator.evict((operator.memory_bytes() as f64 * share) as usize))?;
        }
        Ok(())
    }

    fn enter(&mut self, level: usize, port: usize, chunk: Chunk, around: &mut Surroundings) -> Result<(), Failure> {
        let slot = &mut self.levels[level];
        slot.rows_in.increment(chunk.num_rows() as u64);
        add(&slot.figures.rows_in, chunk.num_rows() as u64);
        if slot.is_sink {
            add(&around.figures.rows_out, chunk.num_rows() as u64);
        }
        slot.sample = Some(chunk.clone());
        slot.has_emitted = false;
        if let Some(expansion) = self.expansion.as_mut().filter(|expansion| expansion.is_watched()) {
            let growth = |level: &Level| (level.operator.memory_bytes() as u64).saturating_sub(get(&level.figures.state_bytes));
            if let Err(error) = expansion.note_input(chunk.size_bytes(), chunk.num_rows(), || self.levels.iter().map(growth).sum()) {
                self.is_broken = true;
                self.levels[level].sample = None;
                return Err(self.failure(level, error));
            }
        }
        let fails = eddyline_env::failpoint::hit_labelled("actors_operator", &self.job);
        self.call(
            level,
            around,
            |operator, cx| if fails { Err(Error::internal("fail point actors_operator")) } else { operator.push(port, chunk, cx) },
        )
    }

    async fn drain(&mut self, from: usize, around: &mut Surroundings) -> Result<(), Failure> {
        let mut level = from;
        while !around.is_forsaken() {
            match self.call(level, around, |operator, cx| operator.step(cx))? {
                Step::Again => around.breathe().await,
                Step::Need(requests) => self.supply(level, requests, around).await?,
                Step::Emit(chunk) => {
                    let slot = &mut self.levels[level];
                    slot.gave(chunk.num_rows());
                    if let (true, Some(expansion)) = (slot.expands, &mut self.expansion)
                        && std::mem::replace(&mut slot.has_emitted, true)
                    {
                        expansion.note_output(chunk.size_bytes());
                    }
                    if level + 1 == self.levels.len() {
                        emit(chunk, around).await?;
                    } else {
                        // One chunk may become millions of rows that never leave the chain.
                        if self.levels[level].expands {
                            around.breathe().await;
                        }
                        level += 1;
                        self.enter(level, 0, chunk, around)?;
                    }
                }
                Step::Done => {
                    self.levels[level].sample = None;
                    if level == from {
                        return Ok(());
                    }
                    level -= 1;
                }
            }
        }
        Ok(())
    }

    async fn supply(
        &mut self,
        level: usize,
        requests: Vec<eddyline_operators::StateRequest>,
        around: &mut Surroundings,
    ) -> Result<(), Failure> {
        for request in requests {
            let mut parts = around.reader.answer(request).await.map_err(|e| self.failure(level, e))?;
            while let Some(rows) = parts.next().await {
                let rows = rows.map_err(|e| self.failure(level, e))?;
                self.call(level, around, |operator, cx| operator.supply(rows, cx))?;
                around.breathe().await;
            }
        }
        Ok(())
    }

    /// Calls an operator; an error or a panic is attributed to it. Its error records go to the log at once, so that they are bounded.
    fn call<T>(
        &mut self,
        level: usize,
        around: &mut Surroundings,
        call: impl FnOnce(&mut dyn Operator, &mut OpContext) -> Result<T>,
    ) -> Result<T, Failure> {
        let slot = &mut self.levels[level];
        slot.cx.exceeded_memory_limit = around.memory.exceeded();
        let start = clock::monotonic_nanos();
        let result = catch_unwind(AssertUnwindSafe(|| call(slot.operator.as_mut(), &mut slot.cx)));
        add(&slot.figures.busy_nanos, clock::monotonic_nanos() - start);
        if !slot.cx.errors.is_empty() {
            around.errors.take(&slot.name, &mut slot.cx.errors);
        }
        self.is_broken |= !matches!(result, Ok(Ok(_)));
        match result {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(error)) => Err(self.failure(level, error)),
            Err(panic) => Err(self.failure(level, Error::from_panic(panic))),
        }
    }

    fn failure(&self, level: usize, error: Error) -> Failure {
        let slot = &self.levels[level];
        let sample = match &slot.sample {
            Some(chunk) if chunk.slice(0, chunk.num_rows().min(SAMPLE_ROWS)).size_bytes() > SAMPLE_BYTES => {
                format!("\ninput: {} rows", chunk.num_rows())
            }
            Some(chunk) => {
                let head = chunk.slice(0, chunk.num_rows().min(SAMPLE_ROWS));
                match arrow::util::pretty::pretty_format_batches(&[head.batch().clone()]) {
                    Ok(text) => format!("\ninput ({} rows, weights {:?}):\n{text}", chunk.num_rows(), head.weights()),
                    Err(_) => format!("\ninput: {} rows", chunk.num_rows()),
                }
            }
            None => String::new(),
        };
        Failure { operator: format!("{}{sample}", slot.name), error }
    }
}

/// Dispatches an output chunk.
async fn emit(chunk: Chunk, around: &mut Surroundings) -> Result<(), Failure> {
    add(&around.figures.rows_out, chunk.num_rows() as u64);
    around.outputs.send(chunk).await.map_err(Failure::of_shard("Dispatch"))?;
    around.breathe().await;
    Ok(())
}
