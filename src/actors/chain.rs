//! Drives the operators of a shard, one output chunk at a time.
//!
//! Level 0 is the head operator, if any (join, backfill). An emitted chunk is fully processed by
//! the next level before its producer is stepped again; the chain is linear, so one position tracks
//! this. Errors and panics are attributed to their level, with an input sample.

use crate::dispatch::ShardOutputs;
use crate::error_log::ErrorLog;
use crate::expansion::ShardExpansion;
use crate::memory::StateMemory;
use crate::slowness::SlownessWatch;
use crate::state::StateReader;
use crate::stats::{OperatorStats, ShardStats, add, get};
use eddyline_env::{clock, spawn};
use eddyline_ledger::{GroupShare, MemoryPlan};
use eddyline_operators::spilling::ROW_OVERHEAD_BYTES;
use eddyline_operators::{
    IngestEvent, MemoryAllowance, OpContext, Operator, OperatorStep, StateRequest,
    process_memory_limit,
};
use eddyline_protocol::Barrier;
use eddyline_protocol::TableWrite;
use eddyline_protocol::watermark::Watermark;
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Chunk, Error, OperatorId, Result};
use futures::StreamExt;
use futures::future::BoxFuture;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// How long a task may run before it yields to other tasks of its arbiter.
const TIME_SLICE_NANOS: u64 = 1_000_000;
const LONG_SLICE_NANOS: u64 = 10_000_000;
/// A shard pauses no longer for its group at a time, so that barriers keep passing.
const MAX_GROUP_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);
/// An epoch with more input takes an operator several milliseconds to close, and more state as long
/// to evict. Those calls leave the arbiter to the other jobs.
const LARGE_ROWS: usize = 1 << 17;
/// Larger parts of a spilled epoch are no faster.
const MAX_PART_BYTES: usize = 64 << 20;
/// Input rows included in a failure report.
const SAMPLE_ROWS: usize = 3;
/// A larger sample is left out.
const SAMPLE_BYTES: usize = 1 << 20;

/// An error and the operator that caused it.
#[derive(Debug)]
pub struct ShardFailure {
    /// Operator, with a sample of its input.
    pub operator: String,
    pub error: Error,
}

impl ShardFailure {
    /// A failure outside any operator.
    pub fn of_shard(part: &str) -> impl FnOnce(Error) -> ShardFailure {
        let operator = part.to_owned();
        move |error| ShardFailure { operator, error }
    }
}

/// One operator with its context and counters.
struct ChainLevel {
    operator: Box<dyn Operator>,
    name: Arc<str>,
    stats: Arc<OperatorStats>,
    cx: OpContext,
    /// The input chunk being processed.
    sample: Option<Chunk>,
    rows_in: metrics::Counter,
    rows_out: metrics::Counter,
    is_sink: bool,
    /// Its output per input row is unbounded.
    expands: bool,
    is_join: bool,
    /// Whether it has emitted output for the current input chunk.
    has_emitted: bool,
    /// Input since its state was last written.
    unwritten_rows: usize,
    /// The same since the last barrier.
    epoch_rows: usize,
    /// The duration of its last call.
    call_nanos: u64,
}

impl ChainLevel {
    fn count_output(&self, rows: usize) {
        self.rows_out.increment(rows as u64);
        add(&self.stats.rows_out, rows as u64);
    }

    fn run<T>(
        &mut self,
        call: impl FnOnce(&mut dyn Operator, &mut OpContext) -> Result<T>,
    ) -> Result<T> {
        let start = clock::monotonic_nanos();
        let result = catch_unwind(AssertUnwindSafe(|| call(self.operator.as_mut(), &mut self.cx)));
        self.call_nanos = clock::monotonic_nanos() - start;
        add(&self.stats.busy_nanos, self.call_nanos);
        result.unwrap_or_else(|panic| Err(Error::from_panic(panic)))
    }

    /// Whether closing the epoch takes long.
    fn close_epoch(&mut self, barrier: &Barrier) -> bool {
        let rows = std::mem::take(&mut self.epoch_rows);
        self.unwritten_rows += rows;
        let rows =
            if barrier.writes_state() { std::mem::take(&mut self.unwritten_rows) } else { rows };
        rows > LARGE_ROWS
    }
}

/// The outputs, state reader and counters that a shard's operators share.
pub struct ShardContext {
    pub outputs: ShardOutputs,
    pub reader: StateReader,
    pub errors: ErrorLog,
    pub stats: Arc<ShardStats>,
    /// Start of the current time slice.
    pub slice_started: u64,
    /// Time spent yielded in the middle of an event.
    pub yielded_nanos: u64,
    /// The job was dropped or has failed: results are discarded, but barriers must still pass.
    pub is_cancelled: Arc<AtomicBool>,
    /// Shared by all shards of the node.
    pub memory: Arc<StateMemory>,
    /// The resource group of its job.
    pub group: Option<Arc<GroupShare>>,
    /// How many shards of its fragment may run on this node.
    pub local_shards: usize,
    /// Set if its job reads other jobs.
    pub slowness: Option<Arc<SlownessWatch>>,
    /// The epoch's time in operators, in functions and in pauses for its group. Waits for the store
    /// and for readers are not its job's fault.
    pub work_nanos: u64,
}

impl ShardContext {
    /// This shard's part of what an operator may hold.
    fn allowance(&self, is_expanding: bool) -> MemoryAllowance {
        // Temporary files need other threads.
        if self.reader.is_inline() {
            return MemoryAllowance::default();
        }
        if eddyline_env::failpoint::hit("actors_spill_early") {
            return MemoryAllowance { input_bytes: 1, part_bytes: 1 << 10, load_bytes: 0 };
        }
        let plan = MemoryPlan::new((process_memory_limit() / self.local_shards) as u64);
        MemoryAllowance {
            input_bytes: plan.epoch_input_bytes(is_expanding || self.memory.is_short()),
            part_bytes: plan.epoch_part_bytes().min(MAX_PART_BYTES),
            load_bytes: plan.state_load_bytes(self.memory.is_short()),
        }
    }

    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }

    /// Waits while its resource group has used more than its share.
    pub async fn pause_for_group(&mut self) {
        let debt = self.group.as_ref().and_then(|group| group.debt());
        if let Some(debt) = debt.filter(|_| !self.is_cancelled()) {
            self.work_nanos += debt.min(MAX_GROUP_PAUSE).as_nanos() as u64;
            Box::pin(clock::sleep(debt.min(MAX_GROUP_PAUSE))).await;
        }
    }

    /// Yields to other tasks of the arbiter if the time slice is used up.
    pub async fn yield_if_due(&mut self) {
        let now = clock::monotonic_nanos();
        if now - self.slice_started > TIME_SLICE_NANOS {
            self.pause_for_group().await;
            if now - self.slice_started > LONG_SLICE_NANOS {
                // Lets timers fire, which would otherwise wait for some 60 slices.
                tokio::task::yield_now().await;
            } else {
                yield_once().await;
            }
            self.slice_started = clock::monotonic_nanos();
            self.yielded_nanos += self.slice_started - now;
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
pub struct OperatorChain {
    levels: Vec<ChainLevel>,
    /// The job id, for fail points.
    job: String,
    /// An operator itself has failed, as opposed to a read or a send on its behalf.
    is_broken: bool,
    /// Set when the state is loaded.
    expansion: Option<ShardExpansion>,
}

impl OperatorChain {
    /// Adds an operator at the end. `job` labels its metrics.
    pub fn add(
        &mut self,
        operator: Box<dyn Operator>,
        name: &'static str,
        id: OperatorId,
        job: &str,
    ) {
        job.clone_into(&mut self.job);
        let label = format!("{name} {id}");
        let rows_in = metrics::counter!("eddyline_operator_rows_in_total", "job" => job.to_owned(), "operator" => label.clone());
        let rows_out = metrics::counter!("eddyline_operator_rows_out_total", "job" => job.to_owned(), "operator" => label.clone());
        let is_sink = operator.is_sink();
        let is_join = name.ends_with("Join");
        let expands = matches!(name, "Project" | "Expand" | "Unnest");
        let name: Arc<str> = label.into();
        let stats = Arc::new(OperatorStats { name: name.clone(), ..OperatorStats::default() });
        self.levels.push(ChainLevel {
            operator,
            name,
            stats,
            cx: OpContext::default(),
            sample: None,
            rows_in,
            rows_out,
            is_sink,
            expands,
            is_join,
            has_emitted: false,
            unwritten_rows: 0,
            epoch_rows: 0,
            call_nanos: 0,
        });
    }

    /// Whether an operator itself has failed. Operators do no I/O, so the same input would fail
    /// again.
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
    pub async fn load(&mut self, ctx: &mut ShardContext) -> Result<(), ShardFailure> {
        self.expansion = Some(ctx.memory.expansion(&self.job));
        for level in 0..self.levels.len() {
            loop {
                match self.call(level, ctx, |operator, cx| operator.step(cx))? {
                    OperatorStep::Done => break,
                    OperatorStep::Again => ctx.yield_if_due().await,
                    OperatorStep::Need(requests) => self.supply(level, requests, ctx).await?,
                    OperatorStep::Emit(_) => {
                        return Err(self.failure(
                            level,
                            Error::internal("an operator emitted before it was given anything"),
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    /// Pushes a chunk into a level and processes it to the end of the chain.
    pub async fn push(
        &mut self,
        level: usize,
        port: usize,
        chunk: Chunk,
        ctx: &mut ShardContext,
    ) -> Result<(), ShardFailure> {
        if ctx.is_cancelled() {
            return Ok(());
        }
        if level >= self.levels.len() {
            return emit(chunk, ctx).await;
        }
        self.expansion.iter_mut().for_each(ShardExpansion::begin_chunk);
        self.enter(level, port, chunk, ctx)?;
        self.drain(level, false, ctx).await
    }

    /// Closes the epoch in every operator, first to last. An operator's output is processed
    /// downstream before the next one is closed. Returns the watermarks of the output.
    pub async fn barrier(
        &mut self,
        barrier: &Barrier,
        mut watermarks: Vec<Watermark>,
        ctx: &mut ShardContext,
    ) -> Result<Vec<Watermark>, ShardFailure> {
        for level in 0..self.levels.len() {
            if ctx.is_cancelled() {
                return Ok(Vec::new());
            }
            self.levels[level].cx.watermarks = watermarks;
            self.levels[level].cx.now_micros = clock::unix_micros();
            let is_large = self.levels[level].close_epoch(barrier);
            if is_large {
                let barrier = barrier.clone();
                self.call_elsewhere(level, ctx, move |operator, cx| operator.barrier(&barrier, cx))
                    .await?;
            } else {
                self.call(level, ctx, |operator, cx| operator.barrier(barrier, cx))?;
            }
            self.drain(level, is_large, ctx).await?;
            let level = &mut self.levels[level];
            watermarks = std::mem::take(&mut level.cx.watermarks);
            level.stats.report_watermarks(level.operator.watermarks(), &self.job);
        }
        self.expansion.iter_mut().for_each(ShardExpansion::close_epoch);
        Ok(watermarks)
    }

    /// See [`OpContext::is_backfilling`].
    pub fn set_backfilling(&mut self, is_backfilling: bool) {
        self.levels.iter_mut().for_each(|level| level.cx.is_backfilling = is_backfilling);
    }

    /// Whether the passage of time has changed an operator since the last call.
    pub fn take_changed(&mut self) -> bool {
        self.levels
            .iter_mut()
            .fold(false, |any, level| std::mem::take(&mut level.cx.is_changed) | any)
    }

    /// Notifies the operators of an event at the shard's input.
    pub fn observe(&mut self, event: IngestEvent<'_>) {
        self.levels.iter_mut().for_each(|level| level.operator.observe(event));
    }

    /// The next time at which an operator needs a barrier even without input.
    pub fn next_timer(&self) -> Option<u64> {
        self.levels.iter().filter_map(|level| level.operator.next_timer()).min()
    }

    /// What the operators wrote in the epoch.
    pub fn take_writes(&mut self) -> Vec<TableWrite> {
        self.levels.iter_mut().flat_map(|l| std::mem::take(&mut l.cx.writes)).collect()
    }

    /// Whether the head operator has work that waits for no input.
    pub fn has_background_work(&self) -> bool {
        self.levels
            .first()
            .is_some_and(|l| l.operator.has_background_work() && l.cx.scan.allowed_rows != Some(0))
    }

    /// The credit of the backfill at the head.
    pub fn scan_credit(&mut self) -> &mut eddyline_operators::ScanCredit {
        &mut self.levels[0].cx.scan
    }

    /// Whether the head operator has emitted all of the snapshot that it reads.
    pub fn is_backfilled(&self) -> bool {
        self.levels.first().is_none_or(|l| l.operator.is_backfilled())
    }

    /// Runs one step of the head operator's background work; returns the number of rows emitted.
    pub async fn background(&mut self, ctx: &mut ShardContext) -> Result<usize, ShardFailure> {
        loop {
            match self.call(0, ctx, |operator, cx| operator.step(cx))? {
                OperatorStep::Done => return Ok(0),
                OperatorStep::Again => ctx.yield_if_due().await,
                OperatorStep::Need(requests) => self.supply(0, requests, ctx).await?,
                OperatorStep::Emit(chunk) => {
                    let rows = chunk.num_rows();
                    self.levels[0].count_output(rows);
                    self.push(1, 0, chunk, ctx).await?;
                    return Ok(rows);
                }
            }
        }
    }

    /// Statistics of the operators, in order.
    pub fn stats(&self) -> Vec<Arc<OperatorStats>> {
        self.levels.iter().map(|l| l.stats.clone()).collect()
    }

    /// Records the state size of every operator; returns the total in bytes.
    pub fn measure_state(&self) -> u64 {
        let measure = |level: &ChainLevel| {
            let bytes = level.operator.memory_bytes() as u64;
            level.stats.state_bytes.store(bytes, Ordering::Relaxed);
            level.stats.state_rows.store(level.operator.state_rows() as u64, Ordering::Relaxed);
            bytes
        };
        self.levels.iter().map(measure).sum()
    }

    /// Evicts each operator's cached state down to the fraction `share`. Valid only after a
    /// checkpoint was written.
    pub async fn evict(&mut self, share: f64, ctx: &mut ShardContext) -> Result<(), ShardFailure> {
        let evict = move |operator: &mut dyn Operator, _: &mut OpContext| {
            operator.evict((operator.memory_bytes() as f64 * share) as usize)
        };
        for level in 0..self.levels.len() {
            if self.levels[level].operator.state_rows() > LARGE_ROWS {
                self.call_elsewhere(level, ctx, evict).await?;
            } else {
                self.call(level, ctx, evict)?;
            }
        }
        Ok(())
    }

    fn enter(
        &mut self,
        level: usize,
        port: usize,
        chunk: Chunk,
        ctx: &mut ShardContext,
    ) -> Result<(), ShardFailure> {
        let slot = &mut self.levels[level];
        slot.rows_in.increment(chunk.num_rows() as u64);
        add(&slot.stats.rows_in, chunk.num_rows() as u64);
        if slot.is_sink {
            add(&ctx.stats.rows_out, chunk.num_rows() as u64);
        }
        slot.sample = Some(chunk.clone());
        slot.has_emitted = false;
        slot.epoch_rows += chunk.num_rows();
        if let Some(expansion) = self.expansion.as_mut().filter(|expansion| expansion.is_watched())
        {
            let growth = |level: &ChainLevel| {
                (level.operator.memory_bytes() as u64).saturating_sub(get(&level.stats.state_bytes))
            };
            if let Err(error) = expansion.note_input(chunk.size_bytes(), chunk.num_rows(), || {
                self.levels.iter().map(growth).sum()
            }) {
                self.is_broken = true;
                self.levels[level].sample = None;
                return Err(self.failure(level, error));
            }
        }
        let fails = eddyline_env::failpoint::hit_labelled("actors_operator", &self.job);
        self.call(level, ctx, |operator, cx| {
            if fails {
                Err(Error::internal("fail point actors_operator"))
            } else {
                operator.push(port, chunk, cx)
            }
        })
    }

    /// `is_long`: the steps before the first output close a large epoch.
    async fn drain(
        &mut self,
        from: usize,
        mut is_long: bool,
        ctx: &mut ShardContext,
    ) -> Result<(), ShardFailure> {
        let mut level = from;
        while !ctx.is_cancelled() {
            let step = if is_long || self.levels[level].operator.is_next_step_long() {
                self.call_elsewhere(level, ctx, |operator, cx| operator.step(cx)).await?
            } else {
                self.call(level, ctx, |operator, cx| operator.step(cx))?
            };
            is_long &= matches!(step, OperatorStep::Need(_));
            match step {
                OperatorStep::Again => ctx.yield_if_due().await,
                OperatorStep::Need(requests) => self.supply(level, requests, ctx).await?,
                OperatorStep::Emit(chunk) => {
                    let slot = &mut self.levels[level];
                    slot.count_output(chunk.num_rows());
                    if let (true, Some(expansion)) =
                        (slot.expands || slot.is_join, &mut self.expansion)
                        && std::mem::replace(&mut slot.has_emitted, true)
                    {
                        expansion.note_output(chunk.size_bytes(), chunk.num_rows(), slot.is_join);
                    }
                    // One chunk may take many steps whose output never fills a message.
                    ctx.yield_if_due().await;
                    if level + 1 == self.levels.len() {
                        emit(chunk, ctx).await?;
                    } else {
                        level += 1;
                        self.enter(level, 0, chunk, ctx)?;
                    }
                }
                OperatorStep::Done => {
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
        requests: Vec<StateRequest>,
        ctx: &mut ShardContext,
    ) -> Result<(), ShardFailure> {
        requests.iter().try_for_each(|request| self.count_spill(level, request))?;
        let called_at =
            matches!(requests[..], [StateRequest::Function(_)]).then(clock::monotonic_nanos);
        // On a remote store, each would otherwise wait for its own round of requests.
        let answers: Vec<_> =
            requests.into_iter().map(|request| ctx.reader.answer(request)).collect();
        let answers =
            futures::future::try_join_all(answers).await.map_err(|e| self.failure(level, e))?;
        ctx.work_nanos += called_at.map_or(0, |start| clock::monotonic_nanos() - start);
        for mut parts in answers {
            while let Some(rows) = parts.next().await {
                let rows = rows.map_err(|e| self.failure(level, e))?;
                self.call(level, ctx, |operator, cx| operator.supply(rows, cx))?;
                ctx.yield_if_due().await;
            }
        }
        Ok(())
    }

    /// Fails the operator if a request would exceed the job's limit of spills.
    fn count_spill(&mut self, level: usize, request: &StateRequest) -> Result<(), ShardFailure> {
        let (StateRequest::SpillInput(_, batches), Some(expansion)) =
            (request, &mut self.expansion)
        else {
            return Ok(());
        };
        let sizes = batches
            .iter()
            .map(|(_, rows)| slice_bytes(rows) + rows.num_rows() * ROW_OVERHEAD_BYTES);
        let bytes = sizes.sum::<usize>() as u64;
        metrics::counter!("eddyline_operator_spilled_bytes_total", "job" => self.job.clone())
            .increment(bytes);
        expansion.note_spill(bytes).map_err(|error| {
            (self.is_broken, self.levels[level].sample) = (true, None);
            self.failure(level, error)
        })
    }

    /// Calls an operator; an error or a panic is attributed to it. Its error records go to the log
    /// at once, so that they are bounded.
    fn call<T>(
        &mut self,
        level: usize,
        ctx: &mut ShardContext,
        call: impl FnOnce(&mut dyn Operator, &mut OpContext) -> Result<T>,
    ) -> Result<T, ShardFailure> {
        self.note_memory(level, ctx);
        let result = self.levels[level].run(call);
        self.settle(level, ctx, result)
    }

    /// The same on another thread.
    fn call_elsewhere<'a, T: Send + 'static>(
        &'a mut self,
        level: usize,
        ctx: &'a mut ShardContext,
        call: impl FnOnce(&mut dyn Operator, &mut OpContext) -> Result<T> + Send + 'static,
    ) -> BoxFuture<'a, Result<T, ShardFailure>> {
        Box::pin(async move {
            if ctx.reader.is_inline() {
                return self.call(level, ctx, call);
            }
            self.note_memory(level, ctx);
            let mut slot = self.levels.remove(level);
            let (slot, result) = match spawn::long_step(move || {
                let result = slot.run(call);
                (slot, result)
            })
            .await
            {
                Ok(done) => done,
                // The runtime is stopping, and the chain has lost its operator.
                Err(_) => std::future::pending().await,
            };
            self.levels.insert(level, slot);
            ctx.slice_started = clock::monotonic_nanos();
            self.settle(level, ctx, result)
        })
    }

    fn note_memory(&mut self, level: usize, ctx: &ShardContext) {
        let (cx, expansion) = (&mut self.levels[level].cx, self.expansion.as_ref());
        cx.exceeded_memory_limit = ctx.memory.exceeded().or_else(|| expansion?.exceeded());
        cx.allowance = ctx.allowance(expansion.is_some_and(ShardExpansion::is_watched));
    }

    fn settle<T>(
        &mut self,
        level: usize,
        ctx: &mut ShardContext,
        result: Result<T>,
    ) -> Result<T, ShardFailure> {
        let slot = &mut self.levels[level];
        ctx.group.iter().for_each(|group| group.charge(slot.call_nanos));
        if !slot.cx.errors.is_empty() {
            ctx.errors.take(&slot.name, &mut slot.cx.errors);
        }
        ctx.work_nanos += slot.call_nanos;
        let result = result.and_then(|value| {
            ctx.slowness
                .iter()
                .try_for_each(|watch| watch.check_work(ctx.work_nanos))
                .map(|()| value)
        });
        self.is_broken |= result.is_err();
        result.map_err(|error| self.failure(level, error))
    }

    fn failure(&self, level: usize, error: Error) -> ShardFailure {
        let slot = &self.levels[level];
        let sample = match &slot.sample {
            Some(chunk)
                if chunk.slice(0, chunk.num_rows().min(SAMPLE_ROWS)).size_bytes()
                    > SAMPLE_BYTES =>
            {
                format!("\ninput: {} rows", chunk.num_rows())
            }
            Some(chunk) => {
                let head = chunk.slice(0, chunk.num_rows().min(SAMPLE_ROWS));
                match arrow::util::pretty::pretty_format_batches(&[head.batch().clone()]) {
                    Ok(text) => format!(
                        "\ninput ({} rows, weights {:?}):\n{text}",
                        chunk.num_rows(),
                        head.weights()
                    ),
                    Err(_) => format!("\ninput: {} rows", chunk.num_rows()),
                }
            }
            None => String::new(),
        };
        ShardFailure { operator: format!("{}{sample}", slot.name), error }
    }
}

/// Dispatches an output chunk.
async fn emit(chunk: Chunk, ctx: &mut ShardContext) -> Result<(), ShardFailure> {
    add(&ctx.stats.rows_out, chunk.num_rows() as u64);
    ctx.outputs.send(chunk).await.map_err(ShardFailure::of_shard("Dispatch"))?;
    ctx.yield_if_due().await;
    Ok(())
}
