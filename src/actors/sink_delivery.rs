//! Delivers the committed part of a sink's log to its target.
//!
//! One task per sink, on the shared runtime. It reads the log as an ordinary reader from the
//! target's position, so a slow or unavailable target neither delays barriers nor pins an old
//! version. Failures are retried on a new connection. The log's writer truncates what was
//! delivered.
//!
//! A row that the target rejects is sent again, stops the sink, or becomes an error record, as
//! `on_error` says. The record is durable before the row can no longer be sent again.

use crate::shard_registry::ShardRegistry;
use crate::sink_progress::SinkProgressRow;
pub use crate::sink_progress::sink_log_end;
pub use crate::sink_stats::{SinkDetail, SinkStats};
use crate::stats::{add, get};
use arrow::array::{AsArray, Int64Array, RecordBatch};
use arrow::compute;
use arrow::datatypes::DataType;
use arrow::datatypes::{Int16Type, Int64Type};
use eddyline_connect::{
    OnError, SinkBatching, SinkChanges, SinkWriteOutcome, SinkWriter, SinkWriterParams, with_hint,
};
use eddyline_env::backoff::Backoff;
use eddyline_env::clock;
use eddyline_ledger::{MemoryKind, MemoryLedger, MemoryOwner, MemoryReservation};
use eddyline_protocol::cdc::AUTO_SCHEMA_CHANGE;
use eddyline_protocol::fault::{RelationFault, TARGET_DIVERGED};
use eddyline_protocol::plan::{SinkLog, SinkNode, change};
use eddyline_protocol::watermark::UNKNOWN;
use eddyline_protocol::{ConnectorSpec, ErrorRecord, FragmentGraph, TableDesc};
use eddyline_store::ScanOptions;
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Epoch, Error, ObjectId, Result, SqlState};
use futures::StreamExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;

/// Changes that are read at once, unless the writer wants more.
const READ_BATCH_CHANGES: usize = 100_000;
/// A read stops after this many bytes.
const READ_BATCH_BYTES: usize = 32 << 20;
/// The same for a writer that waits for large batches.
const LINGER_BYTES: usize = 256 << 20;
/// A batch is read, concatenated and encoded.
const BATCH_COPIES: usize = 3;
/// Rejected rows that may wait to be recorded.
const MAX_UNRECORDED: usize = 1000;
/// Doubles after each failure.
const SHORTEST_PAUSE: Duration = Duration::from_millis(250);
const BACKOFF: Backoff = Backoff::from_millis(250, 10_000);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
const SKIP_HINT: &str =
    "ALTER SINK ... SET on_error = 'record' skips such rows and keeps them in eddy_catalog.errors.";

/// Opens writers; `eddyline_connect::open_sink` unless a test brings its own.
pub type OpenSink =
    Arc<dyn Fn(SinkWriterParams) -> BoxFuture<'static, Result<Box<dyn SinkWriter>>> + Send + Sync>;

/// A change of the catalog that a sink's delivery needs.
pub enum SinkRequest {
    /// A restored sink's target is not ahead of the backup.
    Confirm,
    /// See [`RelationFault::Diverged`].
    Diverged(String),
    /// Replaces the sink by [`eddyline_protocol::Catalog::sink_with_new_columns`].
    AddColumns,
}

/// Applies a [`SinkRequest`] durably.
pub type AlterSink =
    Arc<dyn Fn(ObjectId, SinkRequest) -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// Opens writers with the connectors of `eddyline_connect`.
pub fn default_sink_opener() -> OpenSink {
    Arc::new(|opening| Box::pin(eddyline_connect::open_sink(opening)))
}

/// The delivery task of one sink.
pub struct SinkDelivery {
    shard_registry: Arc<ShardRegistry>,
    relation: ObjectId,
    node: SinkNode,
    log: SinkLog,
    changes: TableDesc,
    progress: TableDesc,
    options: watch::Receiver<ConnectorSpec>,
    stats: Arc<SinkStats>,
    /// The positions of undelivered rows that have an error record. A retry rejects them again.
    recorded: Mutex<BTreeSet<i64>>,
    memory: MemoryOwner,
}

/// An open writer and its position in the log.
struct ActiveSinkWriter {
    writer: Box<dyn SinkWriter>,
    /// The position of the next change.
    next: i64,
    /// Changes that are written and not committed.
    uncounted: u64,
    /// The target stores its position, so no change is sent twice.
    keeps_position: bool,
    on_error: OnError,
}

impl SinkDelivery {
    /// The delivery of a sink that has a log.
    pub fn new(
        shard_registry: Arc<ShardRegistry>,
        graph: &FragmentGraph,
        node: &SinkNode,
        options: watch::Receiver<ConnectorSpec>,
        stats: Arc<SinkStats>,
    ) -> Result<Option<Self>> {
        let Some(log) = node.log.clone() else { return Ok(None) };
        let table = |id| {
            graph
                .table(id)
                .cloned()
                .ok_or_else(|| Error::internal(format!("the plan has no state table {id}")))
        };
        let (changes, progress) = (table(log.changes)?, table(log.progress)?);
        Ok(Some(SinkDelivery {
            memory: MemoryLedger::global().owner(shard_registry.owner_of(node.relation.into())),
            shard_registry,
            relation: node.relation,
            node: node.clone(),
            log,
            changes,
            progress,
            options,
            stats,
            recorded: Mutex::default(),
        }))
    }

    /// Delivers until it is dropped.
    pub async fn run(self) {
        tokio::join!(
            follow_columns(
                self.shard_registry.clone(),
                self.relation,
                self.options.clone(),
                self.stats.clone()
            ),
            self.retry()
        );
    }

    async fn retry(mut self) {
        // Dashboards show the counter before the first failure.
        self.failures().increment(0);
        let mut backoff = BACKOFF;
        loop {
            self.stats.guarantee.disarm();
            let before = get(&self.stats.delivered);
            let mut options = self.options.clone();
            let error = tokio::select! {
                biased;
                // The next writer resumes from the target's position, which covers writes in
                // flight.
                Ok(()) = options.changed() => {
                    self.node.spec = options.borrow_and_update().clone();
                    self.options = options;
                    self.stats.clear_last_error();
                    backoff.reset();
                    continue;
                }
                Err(error) = self.deliver() => error,
            };
            let config = self.shard_registry.config();
            if error.sqlstate() == TARGET_DIVERGED {
                while (config.alter_sink)(self.relation, SinkRequest::Diverged(with_hint(&error)))
                    .await
                    .is_err()
                {
                    clock::sleep(SHORTEST_PAUSE).await;
                }
            }
            self.note_failure(error);
            if get(&self.stats.delivered) > before {
                backoff.reset();
            }
            backoff.pause().await;
        }
    }

    fn failures(&self) -> metrics::Counter {
        metrics::counter!("eddyline_sink_failures_total", "relation" => self.relation.to_string())
    }

    fn note_failure(&self, error: Error) {
        self.failures().increment(1);
        tracing::warn!(sink = %self.relation, %error, "delivery failed");
        self.stats.failing_since_ms.lock().get_or_insert_with(clock::unix_millis);
        *self.stats.last_error.lock() = Some(error);
    }

    /// The watermark of each column that has one, at a position of the log.
    fn event_times(&self, position: i64) -> Vec<(usize, i64)> {
        let unknown = || self.log.watermarks.iter().map(|(column, _)| (*column, UNKNOWN)).collect();
        self.stats.handover.event_times(position).unwrap_or_else(unknown)
    }

    /// Delivers with one writer, for as long as it works.
    async fn deliver(&self) -> Result<std::convert::Infallible> {
        let mut versions = self.shard_registry.store().commits(self.progress.id);
        let mut target = self.open(&mut versions).await?;
        let rows =
            metrics::counter!("eddyline_sink_rows_total", "relation" => self.relation.to_string());
        if target.writer.batching().commits_snapshots {
            return self.deliver_snapshots(target, versions, &rows).await;
        }
        let mut lingering_since = None;
        loop {
            versions.borrow_and_update();
            let (available, epoch) = self.available(target.next).await?;
            if !self.log.watermarks.is_empty() {
                target.writer.set_event_times(&self.event_times(target.next + available.max(0)));
                if available <= 0 {
                    target.writer.commit(target.next, epoch).await?;
                }
            }
            if available <= 0 {
                self.stats.caught_up_ms.store(clock::unix_millis(), Ordering::Relaxed);
                self.stats.clear_last_error();
                self.wait_recorded().await;
                self.next_version(&mut versions).await?;
                continue;
            }
            let batching = target.writer.batching();
            self.stats.linger_ms.fetch_max(batching.linger.as_millis() as u64, Ordering::Relaxed);
            let waited =
                clock::now().duration_since(*lingering_since.get_or_insert_with(clock::now));
            match batching.exact_end {
                _ if batching.is_transactional => {
                    self.send_transaction(&mut target, available, epoch, &rows).await?
                }
                Some(end) if available < end - target.next => {
                    self.next_version(&mut versions).await?
                }
                None if available < batching.rows as i64 && waited < batching.linger => {
                    clock::timeout(batching.linger - waited, self.next_version(&mut versions))
                        .await
                        .transpose()?;
                }
                _ => {
                    let (changes, _held) = self.read(target.next, batching).await?;
                    // What did not fit into the batch has lingered already.
                    lingering_since
                        .take_if(|_| changes.kinds.len() >= batching.rows.min(available as usize));
                    let mut given = 0;
                    // A writer that lingers gets whole batches: the rest waits for more.
                    while given < changes.kinds.len() && (given == 0 || batching.linger.is_zero()) {
                        let batching = target.writer.batching();
                        let part = changes.part(
                            given,
                            batching
                                .exact_end
                                .map_or(batching.rows, |end| (end - target.next) as usize),
                        );
                        given += part.kinds.len();
                        self.send(&mut target, part, &rows).await?;
                    }
                }
            }
        }
    }

    /// The number of committed changes from a position on, and the epoch that they end in.
    async fn available(&self, from: i64) -> Result<(i64, Epoch)> {
        Ok(self
            .whole_progress()
            .await?
            .map(|progress| (progress.next - from, progress.epoch))
            .unwrap_or_default())
    }

    /// See [`SinkBatching::commits_snapshots`].
    async fn deliver_snapshots(
        &self,
        mut target: ActiveSinkWriter,
        mut versions: watch::Receiver<u64>,
        rows: &metrics::Counter,
    ) -> Result<std::convert::Infallible> {
        let interval = target.writer.batching().linger;
        self.stats.linger_ms.store(interval.as_millis() as u64, Ordering::Relaxed);
        let mut due = clock::now();
        loop {
            versions.borrow_and_update();
            let catalog = self.shard_registry.config().catalog.borrow().clone();
            let (available, epoch) = self.available(target.next).await?;
            // A replacement waits for the last commit.
            let is_replaced = catalog.staged.values().any(|owner| {
                owner.replaces.as_ref().is_some_and(|pending| pending.old == self.relation)
            });
            if available <= 0 {
                if target.next == 0 && catalog.is_visible(self.relation) {
                    target.writer.commit(0, epoch).await?;
                }
                self.stats.caught_up_ms.store(clock::unix_millis(), Ordering::Relaxed);
                // The error of `follow_columns` stays.
                if self.stats.failing_since_ms.lock().is_some() {
                    self.stats.clear_last_error();
                }
            } else if (clock::now() >= due || is_replaced) && catalog.is_visible(self.relation) {
                due = clock::now() + interval;
                self.send_transaction(&mut target, available, epoch, rows).await?;
            }
            target.writer.maintain().await?;
            match due.checked_duration_since(clock::now()) {
                Some(left) => clock::sleep(left.min(MAINTENANCE_INTERVAL)).await,
                None => clock::timeout(MAINTENANCE_INTERVAL, self.next_version(&mut versions))
                    .await
                    .unwrap_or(Ok(()))?,
            }
        }
    }

    /// Writes `count` changes, which end at a checkpoint, and commits them together.
    async fn send_transaction(
        &self,
        target: &mut ActiveSinkWriter,
        count: i64,
        epoch: Epoch,
        rows: &metrics::Counter,
    ) -> Result<()> {
        let end = target.next + count;
        while target.next < end {
            let batching = target.writer.batching();
            let limits = SinkBatching {
                linger: Duration::ZERO,
                exact_end: batching.is_whole.then_some(end),
                ..batching
            };
            let (mut batches, _held) = self.scan_log(target.next, limits).await?;
            if !batching.takes_small_batches || batches.is_empty() {
                batches = vec![compute::concat_batches(&self.changes.schema, &batches)?];
            }
            for batch in batches {
                if target.next == end {
                    break;
                }
                let changes = self.changes_of(&batch, target.next)?;
                let (mut given, wanted) =
                    (0, changes.kinds.len().min((end - target.next) as usize));
                while given < wanted {
                    let part = changes.part(
                        given,
                        if batching.is_whole { wanted } else { batching.rows.min(wanted - given) },
                    );
                    given += part.kinds.len();
                    self.send(target, part, rows).await?;
                }
            }
        }
        target.writer.commit(end, epoch).await?;
        self.note_delivered(target, rows);
        Ok(())
    }

    /// Advances past changes that the target has accepted.
    fn note_written(
        &self,
        target: &mut ActiveSinkWriter,
        changes: &SinkChanges,
        rows: &metrics::Counter,
    ) {
        target.uncounted +=
            changes.kinds.values().iter().filter(|kind| **kind != change::SKIPPED).count() as u64;
        target.next = changes.end;
        if !target.writer.batching().is_transactional {
            self.note_delivered(target, rows);
        }
    }

    /// Records that everything written is durable in the target.
    fn note_delivered(&self, target: &mut ActiveSinkWriter, rows: &metrics::Counter) {
        let taken = std::mem::take(&mut target.uncounted);
        self.stats.handover.delivered.store(target.next, Ordering::Relaxed);
        self.stats.clear_last_error();
        self.stats.note_working();
        add(&self.stats.delivered, taken);
        rows.increment(taken);
    }

    /// Opens the writer once the sink is committed.
    async fn open(&self, versions: &mut watch::Receiver<u64>) -> Result<ActiveSinkWriter> {
        let progress = loop {
            versions.borrow_and_update();
            if let Some(progress) = self.progress().await? {
                break progress;
            }
            self.next_version(versions).await?;
        };
        let config = self.shard_registry.config();
        let catalog = config.catalog.borrow().clone();
        if let Some(RelationFault::Diverged(reason)) = catalog.faults.get(&self.relation) {
            return Err(Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, reason));
        }
        let mut spec = self.node.spec.clone();
        self.text_views().into_iter().for_each(|at| spec.columns[at].ty.data_type = DataType::Utf8);
        let opening = SinkWriterParams {
            timelines: catalog.timelines_of(self.relation),
            log_end: progress.next,
            created: Epoch(progress.created_epoch as u64),
            relation: self.relation,
            name: format!("eddyline-{}-{:x}", self.relation, progress.created_epoch),
            spec,
            key: self.node.key.clone(),
            mode: self.log.mode,
            access: Default::default(),
            resources: Default::default(),
            guarantee: self.stats.guarantee.clone(),
        };
        self.shard_registry.wait_for_leader().await;
        let mut writer = (config.open_sink)(opening).await?;
        let delivered = &self.stats.handover.delivered;
        let first = progress.first.max(delivered.load(Ordering::Relaxed));
        let taken = writer.position(first).await?;
        let restored_end = catalog.unconfirmed_log_end(self.relation);
        let written = restored_end.unwrap_or(progress.next);
        if let Some(taken) = taken.max(writer.batching().exact_end).filter(|taken| *taken > written)
        {
            let message = format!(
                "the target has {taken} changes of this sink, which has written only {written}"
            );
            let hint = "After a restore the target is ahead, and new changes would be skipped. \
                        Create the sink again.";
            return Err(Error::user(TARGET_DIVERGED, message).with_hint(hint));
        }
        if restored_end.is_some() {
            (config.alter_sink)(self.relation, SinkRequest::Confirm).await?;
        }
        let next = taken.unwrap_or(first).max(first);
        delivered.store(next, Ordering::Relaxed);
        self.stats.note_working();
        Ok(ActiveSinkWriter {
            writer,
            next,
            uncounted: 0,
            keeps_position: taken.is_some(),
            on_error: OnError::of_sink(&self.node.spec)?,
        })
    }

    /// Writes a batch, in parts if the target rejects rows of it.
    async fn send(
        &self,
        target: &mut ActiveSinkWriter,
        batch: SinkChanges,
        rows: &metrics::Counter,
    ) -> Result<()> {
        // A stack: the last part is sent first.
        let mut parts = vec![batch];
        while let Some(changes) = parts.pop() {
            self.shard_registry.wait_for_leader().await;
            let count = changes.kinds.len();
            let (split_at, rejected) = match target.writer.write(changes.clone()).await? {
                SinkWriteOutcome::All => {
                    self.note_written(target, &changes, rows);
                    continue;
                }
                SinkWriteOutcome::Prefix(written) => {
                    self.note_written(target, &changes.part(0, written), rows);
                    parts.push(changes.part(written, count));
                    continue;
                }
                SinkWriteOutcome::RetryAfter(pause, error) => {
                    self.note_failure(error);
                    clock::sleep(pause.max(SHORTEST_PAUSE)).await;
                    parts.push(changes);
                    continue;
                }
                SinkWriteOutcome::Stopped(error) => return self.stop(target, error).await,
                // A batch of one row is not split further.
                SinkWriteOutcome::RejectedBatch(error) => {
                    (changes.part(0, count / 2).kinds.len() % count, vec![(0, error)])
                }
                SinkWriteOutcome::RejectedRows(rejected) if target.on_error == OnError::Record => {
                    (0, rejected)
                }
                SinkWriteOutcome::RejectedRows(rejected) => (
                    rejected.first().map_or(0, |(at, _)| versions_of(&changes, *at).start),
                    rejected,
                ),
            };
            if split_at > 0 {
                parts.extend([changes.part(split_at, count), changes.part(0, split_at)]);
                continue;
            }
            let (_, error) = rejected
                .first()
                .filter(|(at, _)| changes.kinds.value(*at) != change::SKIPPED)
                .ok_or_else(no_row)?;
            let error = error.clone().context(format_args!(
                "the target rejects row {}",
                changes.end - count as i64 + rejected[0].0 as i64
            ));
            match target.on_error {
                OnError::Retry => return Err(error.with_hint(SKIP_HINT)),
                OnError::Stop => return self.stop(target, error.with_hint(SKIP_HINT)).await,
                OnError::Record => parts.push(self.record(changes, rejected)),
            }
            if target.keeps_position || self.stats.handover.unrecorded() > MAX_UNRECORDED {
                self.wait_recorded().await;
            }
        }
        Ok(())
    }

    /// Does nothing until the options are set again.
    async fn stop(&self, target: &mut ActiveSinkWriter, error: Error) -> Result<()> {
        target.writer.rollback().await;
        self.note_failure(error);
        self.stats.stopped.store(true, Ordering::Relaxed);
        std::future::pending().await
    }

    fn text_views(&self) -> Vec<usize> {
        self.shard_registry.config().catalog.borrow().text_views(&self.node)
    }

    /// Hands rejected rows to the log's writer as error records. The result has them marked as
    /// skipped.
    fn record(&self, changes: SinkChanges, rejected: Vec<(usize, Error)>) -> SinkChanges {
        let mut kinds = changes.kinds.values().to_vec();
        let start = changes.end - kinds.len() as i64;
        let mut recorded = self.recorded.lock();
        *recorded = recorded.split_off(&self.stats.handover.delivered.load(Ordering::Relaxed));
        for (at, error) in rejected {
            let versions = versions_of(&changes, at);
            let position = start + versions.start as i64;
            let operation =
                if changes.kinds.value(at) == change::DELETE { "delete" } else { "put" };
            let record = ErrorRecord {
                kind: "sink".into(),
                source_position: Some(format!(
                    "{{\"position\":{position},\"change\":\"{operation}\"}}"
                )),
                row: Some(changes.row_json(versions.end - 1)),
                sqlstate: error.sqlstate().0.to_owned(),
                message: with_hint(&error),
                ..ErrorRecord::default()
            };
            if recorded.insert(position) {
                self.stats.handover.reject(position, record);
            }
            kinds[versions].fill(change::SKIPPED);
        }
        self.shard_registry.wake(self.relation.into());
        SinkChanges { kinds: kinds.into(), ..changes }
    }

    /// Returns when all rejected rows are durable as error records.
    async fn wait_recorded(&self) {
        let mut versions = self.shard_registry.store().commits(self.progress.id);
        while !self
            .stats
            .handover
            .is_recorded(self.shard_registry.store().snapshot().committed(self.progress.id))
        {
            if self.stats.handover.unrecorded() > 0 {
                self.shard_registry.wake(self.relation.into());
            }
            if let Some(Err(_)) = clock::timeout(SHORTEST_PAUSE, versions.changed()).await {
                return std::future::pending().await;
            }
        }
    }

    async fn next_version(&self, versions: &mut watch::Receiver<u64>) -> Result<()> {
        versions.changed().await.map_err(|_| Error::cancelled("the store was closed"))
    }

    /// Progress at a commit without a partial source transaction, once the transaction that creates
    /// the sink has committed.
    async fn whole_progress(&self) -> Result<Option<SinkProgressRow>> {
        let mut catalog = self.shard_registry.config().catalog.clone();
        loop {
            let is_ready = |catalog: &Arc<eddyline_protocol::Catalog>| {
                catalog.incomplete_source(self.relation).is_none()
                    && !catalog.staged.contains_key(&self.relation)
            };
            let is_whole = catalog.wait_for(is_ready).await.map(drop);
            is_whole.map_err(|_| Error::cancelled("the node is stopping"))?;
            let progress = self.progress().await?;
            if catalog.borrow().incomplete_source(self.relation).is_none() {
                return Ok(progress);
            }
        }
    }

    /// `None`: the sink is not committed yet.
    async fn progress(&self) -> Result<Option<SinkProgressRow>> {
        SinkProgressRow::read(self.shard_registry.store(), self.progress.id).await
    }

    /// Committed changes from a position on, of which there is at least one.
    async fn read(
        &self,
        from: i64,
        batching: SinkBatching,
    ) -> Result<(SinkChanges, MemoryReservation)> {
        let (batches, held) = self.scan_log(from, batching).await?;
        Ok((
            self.changes_of(&compute::concat_batches(&self.changes.schema, &batches)?, from)?,
            held,
        ))
    }

    /// The log's rows from a position on; fewer while memory is short. No batch is empty.
    async fn scan_log(
        &self,
        from: i64,
        batching: SinkBatching,
    ) -> Result<(Vec<RecordBatch>, MemoryReservation)> {
        let (limit, max_bytes) = match batching.exact_end {
            Some(end) => ((end - from) as usize, usize::MAX),
            None if batching.linger.is_zero() => (READ_BATCH_CHANGES, READ_BATCH_BYTES),
            // One more may be the new version of the last row.
            None => (batching.rows.saturating_add(1), LINGER_BYTES),
        };
        let snapshot = self.shard_registry.store().snapshot();
        let start = self
            .changes
            .key_codec()?
            .encode(&[Arc::new(Int64Array::from(vec![from]))], 1)?
            .value(0)
            .to_vec();
        let options = ScanOptions {
            range: (Bound::Included(start), Bound::Unbounded),
            limit: Some(limit),
            ..ScanOptions::default()
        };
        let mut scan = snapshot.scan(self.changes.id, snapshot.committed(self.changes.id), options);
        let (mut batches, mut bytes) = (Vec::new(), 0);
        let (ledger, mut held) = (self.memory.ledger(), self.memory.reservation(MemoryKind::Sink));
        let plan = ledger.plan();
        while let Some(batch) = scan.next().await {
            let batch = batch?;
            bytes += slice_bytes(&batch);
            batches.extend((batch.num_rows() > 0).then_some(batch));
            held.record(bytes * BATCH_COPIES);
            let is_full = bytes > max_bytes.min(plan.sink_batch_bytes())
                || ledger.work_bytes() > plan.work_bytes() / 2
                    && bytes > plan.sink_batch_bytes() / 16;
            if is_full
                && batching.exact_end.is_none()
                && batches.iter().map(RecordBatch::num_rows).sum::<usize>() > 1
            {
                break;
            }
        }
        Ok((batches, held))
    }

    /// The changes in rows of the log, which must begin at a position.
    fn changes_of(&self, all: &RecordBatch, from: i64) -> Result<SinkChanges> {
        let kinds = all.column(1).as_primitive::<Int16Type>();
        // The old and new version of a row are sent in the same batch.
        let whole = if kinds.values().last() == Some(&change::BEFORE) {
            all.num_rows() - 1
        } else {
            all.num_rows()
        };
        let positions = all.column(0).as_primitive::<Int64Type>();
        if whole == 0
            || positions.value(0) != from
            || positions.value(whole - 1) != from + whole as i64 - 1
        {
            let message =
                format!("the log of sink {} has a gap after position {from}", self.relation);
            return Err(Error::corruption(message));
        }
        let columns: Vec<usize> = (SinkLog::OWN_COLUMNS..all.num_columns()).collect();
        let mut rows = all.project(&columns)?.slice(0, whole);
        for at in self.text_views() {
            let (mut fields, mut columns) =
                (rows.schema().fields().to_vec(), rows.columns().to_vec());
            fields[at] = Arc::new(fields[at].as_ref().clone().with_data_type(DataType::Utf8));
            columns[at] = arrow::compute::cast(&columns[at], &DataType::Utf8)?;
            rows = RecordBatch::try_new(Arc::new(arrow::datatypes::Schema::new(fields)), columns)?;
        }
        Ok(SinkChanges { kinds: kinds.slice(0, whole), rows, end: from + whole as i64 })
    }
}

/// Replaces a sink with `auto.schema.change` when its relation gets a column.
async fn follow_columns(
    registry: Arc<ShardRegistry>,
    sink: ObjectId,
    mut options: watch::Receiver<ConnectorSpec>,
    stats: Arc<SinkStats>,
) {
    let mut catalog = registry.config().catalog.clone();
    while options.wait_for(|spec| spec.options.contains_key(AUTO_SCHEMA_CHANGE)).await.is_ok()
        && catalog.wait_for(|catalog| catalog.sink_with_new_columns(sink).is_some()).await.is_ok()
    {
        let began = clock::now();
        if let Err(error) = (registry.config().alter_sink)(sink, SinkRequest::AddColumns).await {
            stats
                .last_error
                .lock()
                .get_or_insert(error.context("a new column is not delivered yet"));
        }
        clock::sleep((SHORTEST_PAUSE + began.elapsed()) * 4).await;
    }
}

/// The change at a position, with the other version of its row if it has one.
fn versions_of(changes: &SinkChanges, at: usize) -> Range<usize> {
    match changes.kinds.value(at) {
        change::BEFORE => at..at + 2,
        change::AFTER => at - 1..at + 1,
        _ => at..at + 1,
    }
}

fn no_row() -> Error {
    Error::internal("a target rejects a batch, but none of its rows")
}
