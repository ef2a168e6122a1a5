//! The task of a shard: one async loop that owns head, chain and edges with plain `&mut self`, and takes one message at a time.
//!
//! It knows nothing of actix, of threads or of other shards' insides, so the same loop runs on arbiters and in the deterministic test loop.
//! Order at a barrier, which the rest relies on: chain closed, rows flushed, writes in the store, edges attached, barrier passed on,
//! edges of dropped jobs removed, the worker told.

use crate::aligner::{Aligned, Aligner};
use crate::chain::{Chain, Failure, Surroundings, yield_once};
use crate::figures::{JobMetrics, add, get};
use crate::hub::{Hub, Passed};
use crate::inlet::{DmlRequest, Inflow, Inlet};
use crate::memory::Share;
use crate::message::{Input, Issued};
use eddyline_env::{clock, failpoint};
use eddyline_operators::InletEvent;
use eddyline_operators::time::splits::STATEMENTS;
use eddyline_protocol::watermark::{ReadProgress, Watermark, WatermarkEffect};
use eddyline_protocol::{Barrier, Edge, ErrorRecord, Mutation};
use eddyline_types::{Chunk, Epoch, JobId, Result, ShardId};
use futures::StreamExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Identifies a task's shard and job.
#[derive(Clone, Debug)]
pub struct Identity {
    pub job: JobId,
    /// Fragment and position.
    pub shard: ShardId,
    /// Number of shards of the fragment.
    pub shards: u32,
    /// Name of the head, for attribution: `Source 3`.
    pub head: Arc<str>,
    /// Whether the head reads another job's table (its progress is reported).
    pub is_backfill: bool,
}

/// The event loop of one shard.
pub struct Task {
    pub identity: Identity,
    pub inbox: mpsc::UnboundedReceiver<Input>,
    pub aligner: Aligner,
    pub inlet: Inlet,
    /// Level of the chain that takes DML changes with all stored columns: behind the row id.
    pub changes_level: usize,
    pub chain: Chain,
    pub around: Surroundings,
    /// Edges inside the job, to be attached before the first event.
    pub edges: Vec<Edge>,
    pub hub: Arc<Hub>,
    /// Has passed its first barrier.
    pub started: bool,
    /// Rows that entered the domain here, in this epoch.
    pub entered: u64,
    /// Meta was already notified of input in this epoch.
    pub woke: bool,
    pub metrics: JobMetrics,
    pub memory: Share,
}

enum Event {
    Aligned(Aligned),
    Barrier(Arc<Issued>),
    /// An operator needs a barrier.
    Timer,
    Inflow(Inflow),
    Background,
    /// All senders were dropped.
    Closed,
}

impl Task {
    /// Loads the state, signals `ready`, and runs until a barrier drops the job or all senders are dropped.
    pub async fn run(mut self, ready: oneshot::Sender<()>) -> Result<(), Failure> {
        self.around.turn_started = clock::monotonic_nanos();
        self.load().await?;
        // The receiver is gone if the build was aborted; the worker then stops this task.
        let _ = ready.send(());
        loop {
            let event = self.next().await?;
            let start = clock::monotonic_nanos();
            self.around.turn_started = start;
            let (blocked, away) = (self.around.outputs.blocked_nanos, self.around.away_nanos);
            let goes_on = self.handle(event).await?;
            let blocked = self.around.outputs.blocked_nanos - blocked;
            let away = self.around.away_nanos - away;
            let figures = &self.around.figures;
            add(&figures.busy_nanos, (clock::monotonic_nanos() - start).saturating_sub(blocked + away));
            add(&figures.blocked_nanos, blocked);
            if !goes_on {
                return Ok(());
            }
        }
    }

    async fn load(&mut self) -> Result<(), Failure> {
        self.chain.load(&mut self.around).await?;
        if let Inlet::Source(source) = &mut self.inlet {
            let mut rows = self.around.reader.scan_all(source.offsets_table());
            while let Some(batch) = rows.next().await {
                batch.and_then(|b| source.restore(&b)).map_err(Failure::of_shard(&self.identity.head))?;
            }
        }
        Ok(())
    }

    /// The next event, by priority: messages, source or DML input, background work. Flushes buffered output when idle.
    async fn next(&mut self) -> Result<Event, Failure> {
        if self.inlet.is_open() {
            let inflow = self.inlet.wait(self.around.reader.gate()).await;
            return inflow.map(Event::Inflow).map_err(Failure::of_shard(&self.identity.head));
        }
        let mut gave_way = false;
        loop {
            while let Ok(input) = self.inbox.try_recv() {
                if let Some(event) = self.accept(input)? {
                    return Ok(event);
                }
            }
            add_queue(self);
            if let Some(aligned) = self.aligner.next() {
                return Ok(Event::Aligned(aligned));
            }
            if !gave_way {
                // The mailbox's handler may have messages that it could not hand over while this task was busy.
                gave_way = true;
                yield_once().await;
                continue;
            }
            if self.started {
                let inflow = self.inlet.poll_now(self.around.reader.gate());
                if let Some(inflow) = inflow.map_err(Failure::of_shard(&self.identity.head))? {
                    return Ok(Event::Inflow(inflow));
                }
                if self.chain.has_background_work() && !self.around.is_forsaken() {
                    return Ok(Event::Background);
                }
            }
            if self.around.outputs.has_pending() {
                self.around.outputs.flush().await.map_err(Failure::of_shard("Dispatch"))?;
                continue;
            }
            let gate = self.around.reader.gate().clone();
            let wake_at = if self.started && !self.woke && !self.around.is_forsaken() { self.chain.wake_at() } else { None };
            tokio::select! {
                biased;
                input = self.inbox.recv() => {
                    let Some(input) = input else { return Ok(Event::Closed) };
                    if let Some(event) = self.accept(input)? {
                        return Ok(event);
                    }
                }
                inflow = self.inlet.wait(&gate), if self.started => {
                    return inflow.map(Event::Inflow).map_err(Failure::of_shard(&self.identity.head));
                }
                () = alarm(wake_at) => return Ok(Event::Timer),
            }
        }
    }

    fn accept(&mut self, input: Input) -> Result<Option<Event>, Failure> {
        match input {
            Input::Deliver { channel, message } => {
                self.aligner.push(channel, message, clock::monotonic_nanos()).map_err(Failure::of_shard(&self.identity.head))?;
                Ok(None)
            }
            Input::Inject(issued) => Ok(Some(Event::Barrier(issued))),
        }
    }

    /// Returns whether the task continues.
    async fn handle(&mut self, event: Event) -> Result<bool, Failure> {
        // A new job's edges must be connected before it can emit: at its first barrier, or at a chunk from a backfill that has already
        // passed that barrier. All shards of the job are registered by now.
        let edges = std::mem::take(&mut self.edges);
        self.connect(edges).map_err(Failure::of_shard("Dispatch"))?;
        match event {
            Event::Aligned(Aligned::Chunk { port, chunk, permit }) => {
                add(&self.around.figures.rows_in, chunk.num_rows() as u64);
                self.chain.push(0, port, chunk, &mut self.around).await.or_else(|failure| self.contain(failure))?;
                drop(permit);
            }
            Event::Barrier(issued) => return self.barrier(issued, Vec::new()).await,
            Event::Aligned(Aligned::Barrier(issued, watermarks)) => return self.barrier(issued, watermarks).await,
            Event::Timer => self.enter(0, true),
            Event::Inflow(inflow) => self.inflow(inflow).await.or_else(|failure| self.contain(failure))?,
            Event::Background => {
                let rows = self.chain.background(&mut self.around).await.or_else(|failure| self.contain(failure).map(|()| 0))?;
                let is_done = !self.chain.has_background_work();
                // Its completion is reported with a barrier, so one is needed even if no row came.
                self.enter(rows, is_done);
            }
            Event::Closed => return Ok(false),
        }
        Ok(true)
    }

    /// After an operator's own failure the shard keeps passing barriers, so that meta can detach its job without a rollback.
    fn contain(&self, failure: Failure) -> Result<(), Failure> {
        if !self.chain.is_broken() || !self.hub.operator_failed(self.identity.job, &failure) {
            return Err(failure);
        }
        self.around.forsaken.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn inflow(&mut self, inflow: Inflow) -> Result<(), Failure> {
        match inflow {
            Inflow::Restarted => self.chain.observe(InletEvent::Interrupted),
            Inflow::Ended => self.chain.observe(InletEvent::Ended),
            Inflow::Batch(mut batch, read_at) => {
                let rows = batch.rows.num_rows();
                // A heartbeat needs no barrier.
                let has_progress = !batch.offsets.is_empty() || !batch.errors.is_empty();
                self.enter(rows, has_progress);
                // Meta takes a checkpoint after an epoch with rows, and offsets and error records need one too.
                self.entered = self.entered.max(has_progress.into());
                self.around.errors.take(&self.identity.head, &mut batch.errors);
                if matches!(&self.inlet, Inlet::Source(source) if source.has_watermark()) {
                    let progress = batch.complete_progress();
                    self.chain.observe(InletEvent::Batch(progress.read_at.unwrap_or(read_at), progress));
                    batch.outage.iter().for_each(|_| self.chain.observe(InletEvent::Interrupted));
                }
                if rows > 0 {
                    let chunk = match batch.weights.take() {
                        Some(weights) => Chunk::new(batch.rows, weights.into()).map_err(Failure::of_shard(&self.identity.head))?,
                        None => Chunk::append_only(batch.rows),
                    };
                    self.chain.push(0, 0, chunk, &mut self.around).await?;
                }
                if let Inlet::Source(source) = &mut self.inlet {
                    source.advance(batch.offsets, batch.ends, batch.outage);
                    source.is_open = batch.is_open;
                    if source.is_capture() {
                        // These rows are few but large, so they must not be buffered.
                        self.around.outputs.flush().await.map_err(Failure::of_shard("Dispatch"))?;
                    }
                }
            }
            Inflow::Statements(statements) => {
                self.enter(0, true);
                let progress = ReadProgress { backlog: vec![STATEMENTS.to_owned()], ..ReadProgress::default() };
                self.chain.observe(InletEvent::Batch(clock::unix_micros(), &progress));
                for group in together(statements) {
                    self.statements(group).await?;
                }
            }
        }
        Ok(())
    }

    async fn statements(&mut self, mut group: Group) -> Result<(), Failure> {
        self.chain.observe(InletEvent::Statements(group.watermark));
        // Like rows, they need a checkpoint.
        self.entered += group.warnings.len() as u64;
        self.around.errors.take(&self.identity.head, &mut group.warnings);
        for (level, chunks) in [(0, group.inserts), (self.changes_level, group.changes)] {
            for chunk in chunks.into_iter().filter(|c| !c.is_empty()) {
                self.enter(chunk.num_rows(), false);
                self.chain.push(level, 0, chunk, &mut self.around).await?;
            }
        }
        if let Inlet::Dml(dml) = &mut self.inlet {
            group.replies.into_iter().for_each(|reply| dml.remember(reply));
        }
        Ok(())
    }

    /// Counts rows that enter the domain; the first input of an epoch wakes an idle domain.
    fn enter(&mut self, rows: usize, wakes: bool) {
        if !self.woke && (rows > 0 || wakes) {
            self.woke = true;
            self.hub.wake(self.identity.job, self.started.then(|| Epoch(get(&self.around.figures.epoch))));
        }
        self.entered += rows as u64;
        add(&self.around.figures.rows_in, rows as u64);
    }

    async fn barrier(&mut self, issued: Arc<Issued>, watermarks: Vec<Watermark>) -> Result<bool, Failure> {
        let barrier = &issued.barrier;
        failpoint::hit_labelled("actors_barrier", &self.identity.job.to_string());
        if let Inlet::Dml(dml) = &mut self.inlet
            && self.started
        {
            let statements = dml.last_of_epoch();
            if !statements.is_empty() {
                self.inflow(Inflow::Statements(statements)).await?;
            }
        }
        // What is upstream of the barrier is readable at its epoch: a backfill reads its first page in here.
        self.around.reader.last_barrier = barrier.epoch;
        let closed = self.chain.barrier(barrier, watermarks, &mut self.around).await;
        let watermarks = closed.or_else(|failure| self.contain(failure).map(|()| Vec::new()))?;
        if self.chain.take_changed() {
            // Meta takes a checkpoint after an epoch with rows.
            self.entered = self.entered.max(1);
        }
        self.around.outputs.flush().await.map_err(Failure::of_shard("Dispatch"))?;
        self.write(barrier).map_err(Failure::of_shard("Store"))?;
        self.connect(self.attached(barrier.mutation.as_deref())).map_err(Failure::of_shard("Dispatch"))?;
        self.around.outputs.watermarks(watermarks);
        self.around.outputs.barrier(&issued);
        if let Some(mutation) = &barrier.mutation {
            self.around.outputs.detach(mutation);
        }
        let first = !std::mem::replace(&mut self.started, true);
        self.begin_epoch(barrier, first).await.map_err(Failure::of_shard(&self.identity.head))?;
        if !self.around.is_forsaken() {
            self.measure(barrier.is_checkpoint()).or_else(|failure| self.contain(failure))?;
        }
        self.report(&issued);
        Ok(!barrier.drops(self.identity.job))
    }

    /// Puts the epoch's writes into the store: from here on they are readable at the epoch.
    fn write(&mut self, barrier: &Barrier) -> Result<()> {
        let mut writes = self.chain.take_writes();
        if let Inlet::Source(source) = &mut self.inlet
            && barrier.is_checkpoint()
        {
            let table = self.around.reader.table(source.offsets_table())?;
            writes.extend(source.seal(table)?);
        }
        writes.extend(self.around.errors.seal(barrier.epoch)?);
        for write in writes {
            self.around.reader.store().write(barrier.epoch, write)?;
        }
        Ok(())
    }

    /// Edges that a barrier adds to this shard: they carry what comes after it.
    fn attached(&self, mutation: Option<&Mutation>) -> Vec<Edge> {
        let Some(Mutation::Attach { edges }) = mutation else { return Vec::new() };
        let own = eddyline_protocol::EdgeFrom::Fragment(self.identity.shard.fragment);
        edges.iter().filter(|edge| edge.from == own).cloned().collect()
    }

    fn connect(&mut self, edges: Vec<Edge>) -> Result<()> {
        for edge in edges {
            if let Some(out) = self.hub.connect(&edge, self.identity.shard, self.identity.shards)? {
                self.around.outputs.attach(out);
            }
        }
        Ok(())
    }

    async fn begin_epoch(&mut self, barrier: &Barrier, first: bool) -> Result<()> {
        match &mut self.inlet {
            Inlet::Channels => {}
            Inlet::Source(source) => {
                match barrier.mutation.as_deref() {
                    Some(Mutation::Pause) => {
                        source.paused = true;
                        self.chain.observe(InletEvent::Interrupted);
                    }
                    Some(Mutation::Resume) => source.paused = false,
                    Some(Mutation::Attach { .. } | Mutation::Drop { .. }) | None => {}
                }
                source.next_epoch();
                if first {
                    source.start().await?;
                }
            }
            Inlet::Dml(dml) => dml.end_epoch(barrier.epoch),
        }
        Ok(())
    }

    /// Records the state size, and evicts if the node is over its limit.
    fn measure(&mut self, is_checkpoint: bool) -> Result<(), Failure> {
        let mut bytes = self.chain.measure_state();
        if let Some(share) = self.memory.tell(bytes).or_else(|| failpoint::hit("actors_evict").then_some(0.3))
            && is_checkpoint
        {
            self.chain.evict(share, &mut self.around)?;
            bytes = self.chain.measure_state();
            self.memory.tell(bytes);
        }
        self.around.figures.state_bytes.store(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn report(&mut self, issued: &Issued) {
        self.woke = false;
        let figures = &self.around.figures;
        let alignment = self.aligner.take_alignment_nanos();
        add(&figures.alignment_nanos, alignment);
        figures.errors.store(self.around.errors.total(), Ordering::Relaxed);
        figures.epoch.store(issued.barrier.epoch.0, Ordering::Relaxed);
        self.metrics.tell(figures);
        self.hub.passed(Passed {
            domain: issued.barrier.domain,
            attempt: issued.attempt,
            epoch: issued.barrier.epoch,
            shard: self.identity.shard,
            rows: std::mem::take(&mut self.entered),
            is_backfilled: self.identity.is_backfill && self.chain.is_backfilled(),
        });
    }
}

/// Waits for a time of the wall clock, which may step meanwhile.
async fn alarm(micros: Option<u64>) {
    const RECHECK_MICROS: u64 = 1_000_000;
    let Some(micros) = micros else { return std::future::pending().await };
    while let Some(left @ 1..) = micros.checked_sub(clock::unix_micros()) {
        clock::sleep(Duration::from_micros(left.min(RECHECK_MICROS))).await;
    }
}

fn add_queue(task: &Task) {
    let queued = task.inbox.len() + task.aligner.len();
    if queued as u64 != get(&task.around.figures.queued) {
        task.around.figures.queued.store(queued as u64, Ordering::Relaxed);
    }
}

/// Statements that go through the chain together: their order matters only where a key is changed twice, and chunks keep the order of rows.
#[derive(Default)]
struct Group {
    inserts: Vec<Chunk>,
    changes: Vec<Chunk>,
    watermark: WatermarkEffect,
    warnings: Vec<ErrorRecord>,
    replies: Vec<oneshot::Sender<Result<Epoch>>>,
    /// Queue capacity, released when the batch is consumed.
    _rooms: Vec<tokio::sync::OwnedSemaphorePermit>,
}

/// Joins consecutive statements that only insert; many one-row inserts become one chunk.
fn together(statements: Vec<DmlRequest>) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for DmlRequest { changes, reply, room, .. } in statements {
        let joins = changes.changes.is_empty() && groups.last().is_some_and(|g| g.changes.is_empty() && g.watermark == changes.watermark);
        if !joins {
            groups.push(Group { watermark: changes.watermark, ..Group::default() });
        }
        let group = groups.last_mut().expect("one was just pushed if there was none");
        group.inserts.extend(changes.inserts);
        group.changes.extend(changes.changes);
        group.warnings.extend(changes.warnings);
        group.replies.push(reply);
        group._rooms.push(room);
    }
    for group in &mut groups {
        if group.inserts.len() > 1
            && let Ok(one) = Chunk::concat(&group.inserts[0].schema(), &group.inserts)
        {
            // Different schemas (a table that was altered meanwhile) stay apart.
            group.inserts = vec![one];
        }
    }
    groups
}
