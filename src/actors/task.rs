//! The task of a shard: one async loop that owns head, chain and edges with plain `&mut self`, and
//! takes one message at a time.
//!
//! It knows nothing of actix, of threads or of other shards' insides, so the same loop runs on
//! arbiters and in the deterministic test loop.
//! Order at a barrier, which the rest relies on: chain closed, rows flushed, writes in the store,
//! edges attached, barrier passed on, edges of dropped jobs removed, the worker told.

use crate::aligner::{AlignedInput, BarrierAligner};
use crate::backfill_throttle::BackfillThrottle;
use crate::chain::{OperatorChain, ShardContext, ShardFailure, yield_once};
use crate::difference::ShardDifference;
use crate::dml_batch::{DmlBatch, batch_statements};
use crate::inheritance::ShardInheritance;
use crate::input::{InputEvent, ShardInput};
use crate::memory::ShardMemory;
use crate::message::{InjectedBarrier, MailboxMessage};
use crate::shard_registry::{BarrierAck, ShardRegistry};
use crate::stats::{JobMetrics, add, get};
use eddyline_env::{clock, failpoint};
use eddyline_operators::IngestEvent;
use eddyline_operators::time::splits::STATEMENTS;
use eddyline_protocol::control::ExecutorEvent;
use eddyline_protocol::watermark::{ReadProgress, Watermark};
use eddyline_protocol::{Barrier, BarrierKind, BarrierMutation, Edge};
use eddyline_types::{Chunk, Epoch, JobId, Result, ShardId};
use futures::StreamExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// A source stays awake for this long after its last rows, so that a steady stream is never held
/// back.
const SOURCE_AWAKE_NANOS: u64 = 1_000_000_000;

/// Whether a source shard may emit rows. It may only if meta knows that the next barrier must
/// include its job.
#[derive(Default)]
pub enum SourceActivity {
    #[default]
    Asleep,
    /// A batch arrived while it was asleep, and waits for the next barrier.
    Holding(Box<InputEvent>),
    /// With the time of its last rows.
    Awake(u64),
}

/// Identifies a task's shard and job.
#[derive(Clone, Debug)]
pub struct ShardIdentity {
    pub job: JobId,
    /// Fragment and position.
    pub shard: ShardId,
    /// Number of shards of the fragment.
    pub shards: u32,
    /// Name of the head, for attribution: `Source 3`.
    pub head: Arc<str>,
    /// The same in a failure, where a source has its name.
    pub head_label: String,
    /// Whether the head reads another job's table (its progress is reported).
    pub is_backfill: bool,
    /// Whether its job is a table with a connector.
    pub is_table: bool,
}

/// The event loop of one shard.
pub struct ShardTask {
    pub identity: ShardIdentity,
    pub inbox: mpsc::UnboundedReceiver<MailboxMessage>,
    pub aligner: BarrierAligner,
    pub input: ShardInput,
    /// Level of the chain that takes DML changes with all stored columns: behind the row id.
    pub changes_level: usize,
    pub chain: OperatorChain,
    pub ctx: ShardContext,
    /// Edges inside the job, to be attached before the first event.
    pub edges: Vec<Edge>,
    pub shard_registry: Arc<ShardRegistry>,
    /// Has passed its first barrier.
    pub started: bool,
    /// Rows that entered the domain here, in this epoch.
    pub entered: u64,
    /// Meta was already notified of input in this epoch.
    pub woke: bool,
    pub activity: SourceActivity,
    pub metrics: JobMetrics,
    pub memory: ShardMemory,
    /// Its state tables hold all that its operators do.
    pub is_state_written: bool,
    /// It has had no input since a checkpoint. After further barriers it needs another to evict,
    /// because they may have changed its state.
    pub is_idle: bool,
    /// Set until its backfill is complete.
    pub throttle: Option<BackfillThrottle>,
    pub difference: Option<Box<ShardDifference>>,
    pub(crate) inheritance: Option<Box<ShardInheritance>>,
}

enum ShardEvent {
    Aligned(AlignedInput),
    Barrier(Arc<InjectedBarrier>),
    Relay(Arc<InjectedBarrier>, Arc<[JobId]>),
    /// An operator needs a barrier.
    Timer,
    Input(InputEvent),
    Background,
    Evict,
    /// All senders were dropped.
    Closed,
}

impl ShardTask {
    /// Loads the state, signals `ready`, and runs until a barrier drops the job or all senders are
    /// dropped.
    pub async fn run(mut self, ready: oneshot::Sender<()>) -> Result<(), ShardFailure> {
        self.ctx.slice_started = clock::monotonic_nanos();
        // The receiver is gone if the build was aborted; the worker then stops this task.
        let signal = move || ready.send(()).unwrap_or_default();
        if let Some(inheritance) = &mut self.inheritance {
            // This may take longer than a build may.
            signal();
            Box::pin(inheritance.convert(&mut self.ctx)).await?;
            self.load().await?;
        } else {
            self.load().await?;
            signal();
        }
        let slowness = self.ctx.slowness.clone();
        loop {
            let event = self.next().await?;
            let start = clock::monotonic_nanos();
            self.ctx.slice_started = start;
            let (blocked, away) = (self.ctx.outputs.blocked_nanos, self.ctx.yielded_nanos);
            let watch = async {
                match &slowness {
                    Some(watch) => watch.tick().await,
                    None => std::future::pending().await,
                }
            };
            let goes_on = tokio::select! {
                biased;
                handled = self.handle(event) => handled?,
                never = watch => never,
            };
            self.charge_backfill();
            self.ctx.pause_for_group().await;
            let blocked = self.ctx.outputs.blocked_nanos - blocked;
            let away = self.ctx.yielded_nanos - away;
            let stats = &self.ctx.stats;
            let unblocked = (clock::monotonic_nanos() - start).saturating_sub(blocked);
            slowness.iter().for_each(|watch| watch.end_event(unblocked));
            add(&stats.busy_nanos, unblocked.saturating_sub(away));
            add(&stats.blocked_nanos, blocked);
            if !goes_on {
                return Ok(());
            }
        }
    }

    async fn load(&mut self) -> Result<(), ShardFailure> {
        self.chain.load(&mut self.ctx).await?;
        if let ShardInput::Source(source) = &mut self.input {
            let inherited = self.inheritance.as_ref().and_then(|of| of.offsets(&self.ctx));
            let mut rows = inherited
                .unwrap_or_else(|| self.ctx.reader.scan_all(source.offsets_table()).boxed());
            while let Some(batch) = rows.next().await {
                batch
                    .and_then(|b| source.restore(&b))
                    .map_err(ShardFailure::of_shard(&self.identity.head_label))?;
            }
        }
        Ok(())
    }

    /// The next event, by priority: messages, source input, background work. Flushes buffered
    /// output when idle.
    async fn next(&mut self) -> Result<ShardEvent, ShardFailure> {
        if self.input.is_open() {
            let input_event = self.input.wait(self.ctx.reader.gate()).await;
            return input_event
                .map(ShardEvent::Input)
                .map_err(ShardFailure::of_shard(&self.identity.head_label));
        }
        let mut has_yielded = false;
        loop {
            while let Ok(input) = self.inbox.try_recv() {
                if let Some(event) = self.accept(input)? {
                    return Ok(event);
                }
            }
            add_queue(self);
            if let Some(aligned) = self.aligner.next() {
                return Ok(ShardEvent::Aligned(aligned));
            }
            if !has_yielded {
                // The mailbox's handler may have messages that it could not hand over while this
                // task was busy.
                has_yielded = true;
                yield_once().await;
                continue;
            }
            let takes_input = self.started && !matches!(self.activity, SourceActivity::Holding(_));
            if takes_input {
                let input_event = self.input.poll_now(self.ctx.reader.gate());
                if let Some(input_event) =
                    input_event.map_err(ShardFailure::of_shard(&self.identity.head_label))?
                {
                    return Ok(ShardEvent::Input(input_event));
                }
                if self.chain.has_background_work() && !self.ctx.is_cancelled() {
                    return Ok(ShardEvent::Background);
                }
            }
            if self.ctx.outputs.has_pending() {
                self.ctx.outputs.flush().await.map_err(ShardFailure::of_shard("Dispatch"))?;
                continue;
            }
            let gate = self.ctx.reader.gate().clone();
            let next_timer = if self.started && !self.woke && !self.ctx.is_cancelled() {
                self.chain.next_timer()
            } else {
                None
            };
            tokio::select! {
                biased;
                input = self.inbox.recv() => {
                    let Some(input) = input else { return Ok(ShardEvent::Closed) };
                    if let Some(event) = self.accept(input)? {
                        return Ok(event);
                    }
                }
                input_event = self.input.wait(&gate), if takes_input => {
                    return input_event.map(ShardEvent::Input).map_err(ShardFailure::of_shard(&self.identity.head_label));
                }
                () = sleep_until_wall_clock(next_timer) => return Ok(ShardEvent::Timer),
                () = self.memory.idle_eviction(), if self.is_idle && !self.ctx.is_cancelled() => return Ok(ShardEvent::Evict),
            }
        }
    }

    fn accept(&mut self, input: MailboxMessage) -> Result<Option<ShardEvent>, ShardFailure> {
        match input {
            MailboxMessage::Deliver { channel, message } => {
                self.aligner
                    .push(channel, message, clock::monotonic_nanos())
                    .map_err(ShardFailure::of_shard(&self.identity.head_label))?;
                Ok(None)
            }
            MailboxMessage::Relay(injected, jobs) => Ok(Some(ShardEvent::Relay(injected, jobs))),
            MailboxMessage::Inject(injected) => Ok(Some(ShardEvent::Barrier(injected))),
        }
    }

    /// Returns whether the task continues.
    async fn handle(&mut self, event: ShardEvent) -> Result<bool, ShardFailure> {
        // A new job's edges must be connected before it can emit: at its first barrier, or at a
        // chunk from a backfill that has already passed that barrier. All shards of the job are
        // registered by now.
        let edges = std::mem::take(&mut self.edges);
        self.connect(edges).map_err(ShardFailure::of_shard("Dispatch"))?;
        if let ShardEvent::Aligned(AlignedInput::Chunk { .. })
        | ShardEvent::Input(_)
        | ShardEvent::Background = event
        {
            (self.is_state_written, self.is_idle) = (false, false);
        }
        match event {
            ShardEvent::Aligned(AlignedInput::Chunk { port, chunk, permit }) => {
                add(&self.ctx.stats.rows_in, chunk.num_rows() as u64);
                if let Some(difference) = self.difference.as_mut().filter(|_| self.started) {
                    if difference.defer(chunk) > self.ctx.reader.store().spill_bytes() {
                        self.apply_difference(None).await?;
                    }
                } else {
                    self.chain
                        .push(0, port, chunk, &mut self.ctx)
                        .await
                        .or_else(|failure| self.isolate_failure(failure))?;
                }
                drop(permit);
            }
            ShardEvent::Barrier(injected) => return self.barrier(injected, Vec::new()).await,
            ShardEvent::Aligned(AlignedInput::Barrier(injected, watermarks)) => {
                return self.barrier(injected, watermarks).await;
            }
            ShardEvent::Evict if !self.is_state_written => {
                self.is_idle = false;
                if self.memory.may_shrink() {
                    self.request_checkpoint();
                }
            }
            ShardEvent::Evict => {
                self.measure(true).await.or_else(|failure| self.isolate_failure(failure))?
            }
            ShardEvent::Timer => self.enter(0, true),
            ShardEvent::Relay(injected, jobs) => {
                let mutation = injected.barrier.mutation.as_deref();
                self.connect(self.attached(mutation))
                    .map_err(ShardFailure::of_shard("Dispatch"))?;
                self.ctx.outputs.relay(&injected, &jobs);
                mutation.into_iter().for_each(|mutation| self.ctx.outputs.detach(mutation));
            }
            ShardEvent::Input(event)
                if matches!(self.activity, SourceActivity::Asleep) && event.has_rows() =>
            {
                self.activity = SourceActivity::Holding(Box::new(event));
                self.enter(0, true);
            }
            ShardEvent::Input(input_event) => self
                .input_event(input_event)
                .await
                .or_else(|failure| self.isolate_failure(failure))?,
            ShardEvent::Background => {
                let rows = self
                    .chain
                    .background(&mut self.ctx)
                    .await
                    .or_else(|failure| self.isolate_failure(failure).map(|()| 0))?;
                let is_done = !self.chain.has_background_work();
                // Its completion is reported with a barrier, so one is needed even if no row came.
                self.enter(rows, is_done);
            }
            ShardEvent::Closed => return Ok(false),
        }
        Ok(true)
    }

    /// After an operator's own failure the shard keeps passing barriers, so that meta can detach
    /// its job without a rollback.
    fn isolate_failure(&self, failure: ShardFailure) -> Result<(), ShardFailure> {
        if !self.chain.is_broken()
            || !self.shard_registry.operator_failed(self.identity.job, &failure)
        {
            return Err(failure);
        }
        self.ctx.is_cancelled.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn input_event(&mut self, input_event: InputEvent) -> Result<(), ShardFailure> {
        if input_event.has_rows() {
            self.activity = SourceActivity::Awake(clock::monotonic_nanos());
        }
        match input_event {
            InputEvent::Restarted => self.chain.observe(IngestEvent::Interrupted),
            InputEvent::Ended => {
                self.ctx.stats.backfill.lock().caught_up_readers = 1;
                self.chain.observe(IngestEvent::Ended);
                if let ShardInput::Source(source) = &self.input {
                    source.stats.note_times(None, false);
                }
            }
            InputEvent::Batch(mut batch, read_at) => {
                let rows = batch.rows.num_rows();
                // A heartbeat needs no barrier.
                let has_progress = !batch.offsets.is_empty() || !batch.errors.is_empty();
                self.enter(rows, has_progress);
                // Meta takes a checkpoint after an epoch with rows, and offsets and error records
                // need one too.
                self.entered = self.entered.max(has_progress.into());
                self.ctx.errors.take(&self.identity.head, &mut batch.errors);
                if matches!(&self.input, ShardInput::Source(source) if source.has_watermark()) {
                    let progress = batch.complete_progress();
                    self.chain
                        .observe(IngestEvent::Batch(progress.read_at.unwrap_or(read_at), progress));
                    if batch.outage.is_some() || batch.holds_watermark {
                        self.chain.observe(IngestEvent::Interrupted);
                    }
                }
                if rows > 0 {
                    let chunk = match batch.weights.take() {
                        Some(weights) => Chunk::new(batch.rows, weights.into())
                            .map_err(ShardFailure::of_shard(&self.identity.head_label))?,
                        None => Chunk::append_only(batch.rows),
                    };
                    self.chain.push(0, 0, chunk, &mut self.ctx).await?;
                }
                if let ShardInput::Source(source) = &mut self.input {
                    source.stats.note_times(batch.unread_since_ms, batch.outage.is_some());
                    *source.stats.delay_cause.lock() = batch.delay_cause;
                    source.advance(batch.offsets, batch.ends, batch.outage);
                    source.is_open = batch.is_open;
                    source.charge_backlog(rows, batch.is_caught_up);
                    self.ctx.stats.backfill.lock().caught_up_readers |=
                        u64::from(batch.is_caught_up);
                    if source.is_cdc() {
                        // These rows are few but large, so they must not be buffered.
                        self.ctx
                            .outputs
                            .flush()
                            .await
                            .map_err(ShardFailure::of_shard("Dispatch"))?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Processes the input that has waited for this barrier. Returns the statements that wait for
    /// its epoch.
    async fn waiting_input(
        &mut self,
        epoch: Epoch,
    ) -> Result<Vec<oneshot::Sender<Result<Epoch>>>, ShardFailure> {
        self.woke = true;
        match std::mem::take(&mut self.activity) {
            SourceActivity::Holding(event) if !self.input.is_held() => {
                self.input_event(*event).await?
            }
            activity => self.activity = activity,
        }
        while self.input.is_open() {
            let event = self
                .input
                .wait(self.ctx.reader.gate())
                .await
                .map_err(ShardFailure::of_shard(&self.identity.head_label))?;
            self.input_event(event).await?;
        }
        let statements =
            if let ShardInput::Dml(queue) = &self.input { queue.take(epoch) } else { Vec::new() };
        if !statements.is_empty() {
            let progress =
                ReadProgress { backlog: vec![STATEMENTS.to_owned()], ..ReadProgress::default() };
            self.chain.observe(IngestEvent::Batch(clock::unix_micros(), &progress));
        }
        let mut replies = Vec::new();
        for mut group in batch_statements(statements) {
            replies.append(&mut group.replies);
            self.statements(group).await?;
        }
        Ok(replies)
    }

    async fn statements(&mut self, mut group: DmlBatch) -> Result<(), ShardFailure> {
        self.chain.observe(IngestEvent::Statements(&group.watermark));
        // Like rows, they need a checkpoint.
        self.entered += group.warnings.len() as u64;
        self.ctx.errors.take(&self.identity.head, &mut group.warnings);
        for (level, chunks) in [(0, group.inserts), (self.changes_level, group.changes)] {
            for chunk in chunks.into_iter().filter(|c| !c.is_empty()) {
                self.enter(chunk.num_rows(), false);
                self.chain.push(level, 0, chunk, &mut self.ctx).await?;
            }
        }
        Ok(())
    }

    /// Counts rows that enter the domain; the first input of an epoch wakes an idle domain.
    fn enter(&mut self, rows: usize, wakes: bool) {
        if !self.woke && (rows > 0 || wakes) {
            self.woke = true;
            self.shard_registry.wake(self.identity.job);
        }
        self.entered += rows as u64;
        add(&self.ctx.stats.rows_in, rows as u64);
    }

    async fn barrier(
        &mut self,
        injected: Arc<InjectedBarrier>,
        watermarks: Vec<Watermark>,
    ) -> Result<bool, ShardFailure> {
        let barrier = &injected.barrier;
        failpoint::hit_labelled("actors_barrier", &self.identity.job.to_string());
        // A watermark would make the rest late.
        if self.started && (barrier.kind != BarrierKind::Spill || !watermarks.is_empty()) {
            self.apply_difference(None).await?;
        }
        if let ShardInput::Source(source) = &mut self.input {
            source.is_held = self.identity.is_table && barrier.held.contains(&self.identity.job);
        }
        let replies = self.waiting_input(barrier.epoch).await?;
        // What is upstream of the barrier is readable at its epoch: a backfill reads its first page
        // in here.
        self.ctx.reader.last_barrier = barrier.epoch;
        self.apply_options(barrier);
        let is_reading = self.started && self.throttle.is_some() && !self.chain.is_backfilled();
        self.chain.set_backfilling(self.shard_registry.note_backfilling(
            self.identity.job,
            barrier.epoch,
            is_reading,
        ));
        let closed = self.chain.barrier(barrier, watermarks, &mut self.ctx).await;
        let watermarks =
            closed.or_else(|failure| self.isolate_failure(failure).map(|()| Vec::new()))?;
        if self.chain.take_changed() || self.input.is_held() {
            // Meta takes a checkpoint after an epoch with rows, and only a barrier ends a hold.
            self.entered = self.entered.max(1);
        }
        self.is_state_written = barrier.is_checkpoint() && self.difference.is_none();
        self.is_idle |= self.is_state_written;
        self.ctx.outputs.flush().await.map_err(ShardFailure::of_shard("Dispatch"))?;
        self.write(barrier).await.map_err(ShardFailure::of_shard("Store"))?;
        self.connect(self.attached(barrier.mutation.as_deref()))
            .map_err(ShardFailure::of_shard("Dispatch"))?;
        self.ctx.outputs.barrier(&injected, watermarks);
        // A caller may have been cancelled.
        replies.into_iter().for_each(|reply| drop(reply.send(Ok(barrier.epoch))));
        if let Some(mutation) = &barrier.mutation {
            self.ctx.outputs.detach(mutation);
        }
        let first = !std::mem::replace(&mut self.started, true);
        self.begin_epoch(barrier, first)
            .await
            .map_err(ShardFailure::of_shard(&self.identity.head_label))?;
        if !self.ctx.is_cancelled() {
            self.measure(barrier.writes_state())
                .await
                .or_else(|failure| self.isolate_failure(failure))?;
        }
        self.report(&injected);
        if let Some(inheritance) = self.inheritance.take() {
            Box::pin(inheritance.push_keys(&mut self.chain, &mut self.ctx)).await?;
        }
        self.apply_difference(Some(
            self.ctx.reader.store().spill_bytes() / self.identity.shards as usize,
        ))
        .await?;
        Ok(!barrier.drops(self.identity.job))
    }

    async fn apply_difference(&mut self, part_bytes: Option<usize>) -> Result<(), ShardFailure> {
        if let Some(difference) = self.difference.take() {
            self.difference =
                Box::pin(difference.apply(part_bytes, &mut self.chain, &mut self.ctx)).await?;
            if self.difference.is_some() {
                self.ctx.reader.gate().admit(clock::now()).await;
            }
        }
        Ok(())
    }

    /// Follows the job's resource group, rate limit and pause.
    fn apply_options(&mut self, barrier: &Barrier) {
        self.ctx.group = self.shard_registry.cpu_share_of(self.identity.job);
        let options = || self.shard_registry.options_of(self.identity.job);
        if let ShardInput::Source(source) = &mut self.input
            && source.pause_until(options().sources_paused_until_ms)
        {
            self.chain.observe(IngestEvent::Interrupted);
        }
        let Some(throttle) = &mut self.throttle else { return };
        let rate =
            options().backfill_rate_limit.map(|rows| rows as f64 / f64::from(self.identity.shards));
        *self.ctx.stats.backfill.lock() =
            throttle.refill(rate, self.chain.scan_credit().progress, clock::monotonic_nanos());
        throttle.pace(self.shard_registry.paced_work_nanos(self.identity.job));
        if barrier.writes_state() {
            throttle.checkpoint();
            self.throttle.take_if(|_| self.chain.is_backfilled());
        }
        self.charge_backfill();
    }

    fn charge_backfill(&mut self) {
        if let Some(throttle) = &mut self.throttle
            && throttle
                .charge(self.chain.scan_credit(), self.ctx.reader.store().buffered_bytes() as u64)
        {
            self.request_checkpoint();
        }
    }

    fn request_checkpoint(&self) {
        self.shard_registry.report(ExecutorEvent::Write {
            jobs: vec![self.identity.job],
            after: Epoch::MAX,
            needs_checkpoint: true,
        });
    }

    async fn write(&mut self, barrier: &Barrier) -> Result<()> {
        let mut writes = self.chain.take_writes();
        if let ShardInput::Source(source) = &mut self.input
            && barrier.writes_state()
        {
            let table = self.ctx.reader.table(source.offsets_table())?;
            writes.extend(source.seal(table)?);
        }
        writes.extend(self.ctx.errors.seal(barrier.epoch)?);
        if self.ctx.is_cancelled() {
            self.ctx.reader.discard_files();
        }
        self.ctx.reader.write(barrier.epoch, writes).await
    }

    /// Edges that a barrier adds to this shard: they carry what comes after it.
    fn attached(&self, mutation: Option<&BarrierMutation>) -> Vec<Edge> {
        let Some(BarrierMutation::Attach { edges }) = mutation else { return Vec::new() };
        let own = eddyline_protocol::EdgeFrom::Fragment(self.identity.shard.fragment);
        edges.iter().filter(|edge| edge.from == own).cloned().collect()
    }

    fn connect(&mut self, edges: Vec<Edge>) -> Result<()> {
        for edge in edges {
            if let Some(out) =
                self.shard_registry.connect(&edge, self.identity.shard, self.identity.shards)?
            {
                self.ctx.outputs.attach(out);
            }
        }
        Ok(())
    }

    async fn begin_epoch(&mut self, barrier: &Barrier, first: bool) -> Result<()> {
        match &mut self.input {
            ShardInput::Channels | ShardInput::Dml(_) => {}
            ShardInput::Source(source) => {
                match barrier.mutation.as_deref() {
                    Some(BarrierMutation::Pause) => {
                        source.paused = true;
                        self.chain.observe(IngestEvent::Interrupted);
                    }
                    Some(BarrierMutation::Resume) => source.paused = false,
                    Some(BarrierMutation::Attach { .. } | BarrierMutation::Drop { .. }) | None => {}
                }
                source.next_epoch();
                if first {
                    self.activity = SourceActivity::Awake(clock::monotonic_nanos());
                    let registry = Arc::downgrade(&self.shard_registry);
                    let ShardIdentity { job, shards, .. } = self.identity;
                    source.throttle_backlog(move || {
                        Some(
                            registry.upgrade()?.replacement_rate_limit(job)? as f64
                                / f64::from(shards),
                        )
                    });
                    source.start().await?;
                }
            }
        }
        Ok(())
    }

    /// Records the state size, and evicts if the node is over its limit.
    async fn measure(&mut self, is_state_written: bool) -> Result<(), ShardFailure> {
        let mut bytes = self.chain.measure_state();
        if let Some(share) =
            self.memory.report(bytes).or_else(|| failpoint::hit("actors_evict").then_some(0.3))
            && is_state_written
        {
            self.chain.evict(share, &mut self.ctx).await?;
            bytes = self.chain.measure_state();
            self.memory.report(bytes);
        }
        self.ctx.stats.state_bytes.store(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn report(&mut self, injected: &InjectedBarrier) {
        self.woke = false;
        self.ctx.slowness.iter().for_each(|watch| watch.end_epoch());
        let work_nanos = std::mem::take(&mut self.ctx.work_nanos);
        self.ctx.stats.epoch_work_nanos.store(work_nanos, Ordering::Relaxed);
        if matches!(self.activity, SourceActivity::Awake(last) if clock::monotonic_nanos() - last > SOURCE_AWAKE_NANOS)
        {
            self.activity = SourceActivity::Asleep;
        }
        let is_awake = matches!(self.activity, SourceActivity::Awake(_))
            || self.chain.has_background_work()
            || (self.entered > 0 && !matches!(self.input, ShardInput::Dml(_)));
        let stats = &self.ctx.stats;
        let alignment = self.aligner.take_alignment_nanos();
        add(&stats.alignment_nanos, alignment);
        stats.errors.store(self.ctx.errors.total(), Ordering::Relaxed);
        stats.epoch.store(injected.barrier.epoch.0, Ordering::Relaxed);
        self.metrics.report(stats);
        let count = std::mem::take(&mut self.ctx.errors.rejected);
        if count > 0 && !self.shard_registry.config().catalog.borrow().is_upgrading() {
            let (attempt, epoch) = (injected.attempt, injected.barrier.epoch);
            self.shard_registry.report(ExecutorEvent::Rejected {
                attempt,
                job: self.identity.job,
                epoch,
                count,
            });
        }
        self.shard_registry.passed(BarrierAck {
            domain: injected.barrier.domain,
            attempt: injected.attempt,
            epoch: injected.barrier.epoch,
            shard: self.identity.shard,
            rows: std::mem::take(&mut self.entered),
            is_awake,
            is_backfilled: self.identity.is_backfill
                && self.chain.is_backfilled()
                && self.difference.is_none(),
        });
    }
}

/// Waits for a time of the wall clock, which may step meanwhile.
async fn sleep_until_wall_clock(micros: Option<u64>) {
    const RECHECK_MICROS: u64 = 1_000_000;
    let Some(micros) = micros else { return std::future::pending().await };
    while let Some(left @ 1..) = micros.checked_sub(clock::unix_micros()) {
        clock::sleep(Duration::from_micros(left.min(RECHECK_MICROS))).await;
    }
}

fn add_queue(task: &ShardTask) {
    let queued = task.inbox.len() + task.aligner.len();
    if queued as u64 != get(&task.ctx.stats.queued) {
        task.ctx.stats.queued.store(queued as u64, Ordering::Relaxed);
    }
}
