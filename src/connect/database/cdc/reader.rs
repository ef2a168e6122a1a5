//! The reader of a source: applies the log's transactions in order, and keeps its state among the source's offsets.
//!
//! The state changes only together with the corresponding packets, so after any error the reader reconnects and resumes from it.

use super::CdcContext;
use super::contract::{CdcDatabase, CdcPacket, CdcTransaction, GAP, LogPosition, LogStart, ReplicationLog, UpstreamTable};
use super::monitor::CdcMonitor;
use super::options::CdcSourceOptions;
use super::outbox::CdcOutbox;
use super::snapshot::SnapshotReader;
use super::spool::TablePacket;
use super::table::{CdcTable, CdcTableState, SnapshotPhase};
use crate::database::{OwnedTask, TableName};
use crate::in_flight::InFlightRequest;
use crate::{Offsets, SourceBatch, SourceReader, with_hint};
use async_trait::async_trait;
use eddyline_env::{clock, spawn};
use eddyline_protocol::cdc::{LOG_SPLIT, table_split};
use eddyline_types::{Error, ErrorKind, ObjectId, Result};
use futures::FutureExt;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The interval between checks of the durable offsets and the monitor's results.
const TICK: Duration = Duration::from_millis(250);
/// The minimum interval between stored positions while idle: each costs a checkpoint.
const IDLE_PROGRESS: Duration = Duration::from_secs(2);
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
const SHORT_WAIT: Duration = Duration::from_millis(20);
const MEMORY_WAIT: Duration = Duration::from_millis(500);
const BATCHES_AHEAD: usize = 8;
/// The note with a [`PartialTransaction`]; empty if there is none.
pub(super) const PARTIAL_NOTE: &str = "-partial";

/// A step of a database's log.
pub(super) type LogStep<D> = <<D as CdcDatabase>::Position as LogPosition>::LogStep;

/// How much of a large transaction is applied.
#[derive(Default, Serialize, Deserialize)]
struct PartialTransaction {
    commit: String,
    /// Applied packets per upstream table.
    packets: BTreeMap<String, u64>,
}

struct CdcBatchReceiver {
    batches: mpsc::Receiver<Result<SourceBatch>>,
    _task: OwnedTask,
}

#[async_trait]
impl SourceReader for CdcBatchReceiver {
    async fn next(&mut self, _max_rows: usize) -> Result<Option<SourceBatch>> {
        self.batches.recv().await.unwrap_or_else(|| Err(Error::internal("change data capture ended"))).map(Some)
    }
}

/// The note with a table's state.
pub(super) fn state_note(table: ObjectId) -> String {
    format!("-{}", table_split(table))
}

/// A stored entry, unless it is missing or empty.
pub(super) fn stored<T: serde::de::DeserializeOwned>(offsets: &Offsets, name: &str) -> Result<Option<T>> {
    let text = offsets.get(name).filter(|text| !text.is_empty());
    text.map(|text| serde_json::from_str(text).map_err(|e| Error::corruption(format!("offset \"{name}\" cannot be read: {e}")))).transpose()
}

/// The stored position in the log.
pub(super) fn stored_position<P: LogPosition>(offsets: &Offsets) -> Result<Option<P>> {
    offsets.get(LOG_SPLIT).filter(|text| !text.is_empty()).map(|text| text.parse()).transpose()
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("its maps have text keys")
}

/// Starts a reader. A rate limit of 0 is a pause.
pub(super) fn open<D: CdcDatabase>(
    options: Arc<CdcSourceOptions>,
    context: CdcContext,
    offsets: Offsets,
    rate_limit: Option<u64>,
) -> Result<Box<dyn SourceReader>> {
    let (sender, batches) = mpsc::channel(BATCHES_AHEAD);
    let position: Option<D::Position> = stored_position(&offsets)?;
    let label = [("relation", context.source.to_string())];
    let capture = CdcReader::<D> {
        monitor: CdcMonitor::start::<D>(options.clone(), context.source, position.clone()),
        partial: stored(&offsets, PARTIAL_NOTE)?,
        changes: metrics::counter!("eddyline_cdc_changes_total", &label),
        stale_tables: metrics::gauge!("eddyline_cdc_stale_tables", &label),
        options,
        context,
        position,
        tables: BTreeMap::new(),
        targets: BTreeMap::new(),
        outbox: CdcOutbox::new(sender, rate_limit),
        sent: Offsets::new(),
        restored: offsets,
        rate_limit,
        is_lost: false,
        replaces_slot: false,
        tick_at: clock::now(),
        progress_at: clock::now(),
        altering: InFlightRequest::idle(),
        altered: None,
    };
    Ok(Box::new(CdcBatchReceiver { batches, _task: OwnedTask(spawn::source(capture.run())) }))
}

/// The task that streams one source's log and snapshots its tables.
pub(super) struct CdcReader<D: CdcDatabase> {
    pub options: Arc<CdcSourceOptions>,
    pub context: CdcContext,
    /// The position after the last fully applied transaction.
    pub position: Option<D::Position>,
    partial: Option<PartialTransaction>,
    pub tables: BTreeMap<ObjectId, CdcTable<LogStep<D>>>,
    /// Local tables by upstream table.
    targets: BTreeMap<TableName, Vec<ObjectId>>,
    pub outbox: CdcOutbox,
    /// The initial offsets, minus those of tables already loaded.
    restored: Offsets,
    /// The position and the partial transaction as they were last sent.
    sent: Offsets,
    monitor: CdcMonitor<D::Position>,
    pub rate_limit: Option<u64>,
    /// The log has a gap.
    is_lost: bool,
    replaces_slot: bool,
    tick_at: clock::Instant,
    progress_at: clock::Instant,
    /// A running ALTER TABLE that mirrors an upstream schema change; `altered` has its table and column.
    altering: InFlightRequest<Result<()>>,
    altered: Option<(ObjectId, String)>,
    changes: metrics::Counter,
    stale_tables: metrics::Gauge,
}

impl<D: CdcDatabase> Drop for CdcReader<D> {
    fn drop(&mut self) {
        self.stale_tables.set(0.0);
    }
}

impl<D: CdcDatabase> CdcReader<D> {
    async fn run(mut self) {
        let mut wait = MIN_BACKOFF;
        let failure = loop {
            let began = clock::now();
            let Err(error) = self.follow().await;
            if self.outbox.is_inside() || error.kind() == ErrorKind::Cancelled {
                break error;
            }
            wait = if began.elapsed() > MAX_BACKOFF { MIN_BACKOFF } else { (wait * 2).min(MAX_BACKOFF) };
            if let Err(error) = self.recover(&error, wait).await {
                break error;
            }
        };
        self.outbox.fail(failure).await;
    }

    /// Reports an error and backs off. After a gap, starts a new log if no table depends on the old one or the user requests it.
    async fn recover(&mut self, error: &Error, wait: Duration) -> Result<()> {
        let outage = Some(with_hint(error));
        if self.outbox.outage != outage {
            tracing::warn!(source = %self.context.source, error = crate::redact::for_log(error), "change data capture is interrupted");
        }
        self.tables.values_mut().for_each(CdcTable::interrupt);
        (self.outbox.outage, self.is_lost) = (outage, error.sqlstate() == GAP);
        let until = clock::now() + wait;
        while clock::now() < until {
            self.read_catalog()?;
            let states = || self.tables.values().map(|table| &table.state);
            if self.is_lost && self.position.is_some() && (states().any(|state| state.is_requested) || states().all(|state| !state.follows))
            {
                for table in self.tables.values_mut() {
                    match table.is_copying() {
                        true => table.invalidate(&super::contract::TableInvalidation::Changed("a gap in the log")),
                        false => table.make_stale(error),
                    }
                }
                (self.position, self.partial, self.replaces_slot, self.is_lost, self.outbox.outage) = (None, None, true, false, None);
                return self.flush(true).await;
            }
            self.flush(true).await?;
            if self.is_lost && self.is_incomplete() {
                // The rest of the transaction will never come.
                self.context
                    .host
                    .set_incomplete(false)
                    .await
                    .unwrap_or_else(|error| tracing::warn!(%error, "could not release waiting readers"));
            }
            clock::sleep(TICK.min(wait)).await;
        }
        Ok(())
    }

    /// Follows the log and copies tables, for as long as the log's connection works.
    async fn follow(&mut self) -> Result<Infallible> {
        self.read_catalog()?;
        self.flush(true).await?;
        if self.partial.is_none() && self.is_incomplete() {
            self.release_readers().await?;
        }
        while self.rate_limit == Some(0) {
            clock::sleep(4 * TICK).await;
            self.read_catalog()?;
            self.flush(false).await?;
        }
        let mut snapshots = SnapshotReader::new(D::connect(&self.options).await?);
        let mut definitions = self.definitions();
        let mut log = self.open_log(&mut snapshots).await?;
        loop {
            if self.context.catalog.has_changed().unwrap_or(false) {
                self.read_catalog()?;
            }
            if clock::now() >= self.tick_at {
                self.tick(&log).await?;
            }
            let due = self.prepare_copy(&mut snapshots).await?;
            if D::NEEDS_DEFINITIONS && self.tables.values().any(|table| table.is_dirty) || due.is_some() {
                let now = self.definitions();
                if D::NEEDS_DEFINITIONS && !now.iter().map(|d| (&d.name, &d.layout)).eq(definitions.iter().map(|d| (&d.name, &d.layout))) {
                    drop(log);
                    (definitions, log) = (now, self.open_log(&mut snapshots).await?);
                }
            }
            if let Some(table) = due {
                self.copy_chunk(table, &mut snapshots, &mut log).await?;
            }
            if self.tables.values().any(|table| table.is_dirty) {
                self.flush(false).await?;
            }
            self.stream(&mut log, &mut snapshots).await?;
        }
    }

    /// Applies transactions and rows of a running scan until something else is due.
    async fn stream(&mut self, log: &mut ReplicationLog<D::Position>, snapshots: &mut SnapshotReader<D>) -> Result<()> {
        let until = self.next_chunk_at(snapshots).map_or(self.tick_at, |at| at.min(self.tick_at));
        let mut catalog = self.context.catalog.clone();
        loop {
            // Queued transactions go first, up to a bound that prevents starvation.
            for _ in 0..1024 {
                if log.is_empty() {
                    break;
                }
                self.apply(log.next().await?).await?;
            }
            let now = clock::now();
            if self.outbox.deadline().is_some_and(|deadline| deadline <= now) {
                self.flush(false).await?;
            }
            if now >= until {
                return Ok(());
            }
            let flush_at = self.outbox.deadline();
            tokio::select! {
                // While packets linger, transactions collect in the queue without waking this task.
                transaction = log.next(), if flush_at.is_none() => self.apply(transaction?).await?,
                packet = snapshots.scanned() => if self.take_scanned(packet, snapshots).await? { return Ok(()) },
                Ok(()) = catalog.changed() => return Ok(()),
                () = clock::sleep_until(flush_at.map_or(until, |at| at.min(until))) => {}
            }
        }
    }

    fn definitions(&self) -> Vec<UpstreamTable> {
        let by_name: BTreeMap<_, _> =
            self.tables.values().filter_map(|table| Some((&table.name, table.state.definition.as_ref()?))).collect();
        by_name.into_values().cloned().collect()
    }

    async fn open_log(&mut self, snapshots: &mut SnapshotReader<D>) -> Result<ReplicationLog<D::Position>> {
        let start = match self.position.clone() {
            Some(position) => LogStart::At(position),
            None if self.replaces_slot => LogStart::NewSlot,
            None => LogStart::Anywhere,
        };
        let opened = snapshots.database(&self.options).await?.open_log(start, self.definitions(), self.context.spool_dir.clone()).await?;
        (self.position, self.replaces_slot, self.is_lost, self.outbox.outage) = (Some(opened.position), false, false, None);
        self.flush(true).await?;
        Ok(opened.log)
    }

    /// Adds, updates and removes tables to match the catalog.
    fn read_catalog(&mut self) -> Result<()> {
        let catalog = self.context.catalog.borrow_and_update().clone();
        // A table that is visible is attached to the source, and stays so after a crash.
        for relation in catalog.cdc_tables(self.context.source).filter(|relation| catalog.is_visible(relation.id)) {
            match self.tables.get_mut(&relation.id) {
                Some(table) if Arc::ptr_eq(&table.relation, relation) => {}
                Some(table) => table.take_relation(relation)?,
                None => {
                    let state = stored::<CdcTableState>(&self.restored, &state_note(relation.id))?;
                    self.restored.remove(&state_note(relation.id));
                    self.tables.insert(relation.id, CdcTable::new(relation, &self.options, state)?);
                }
            }
        }
        self.tables.retain(|id, _| catalog.relations.contains_key(id));
        self.targets.clear();
        self.tables.iter().for_each(|(id, table)| self.targets.entry(table.name.clone()).or_default().push(*id));
        Ok(())
    }

    /// Acknowledges the durable position and applies the monitor's results.
    async fn tick(&mut self, log: &ReplicationLog<D::Position>) -> Result<()> {
        self.tick_at = clock::now() + TICK;
        let is_sweeping = self.tables.values().any(|table| table.state.phase == SnapshotPhase::Sweeping);
        let is_durable = log.acknowledged.borrow().as_ref().map(ToString::to_string).as_ref() == self.sent.get(LOG_SPLIT);
        if is_sweeping || !is_durable {
            let durable = self.context.host.durable_offsets().await?;
            log.acknowledged.send_replace(stored_position(&durable)?);
            self.sweep(&durable).await?;
        }
        let found = std::mem::take(&mut self.monitor.shared.lock().definitions);
        for (id, version, definition) in found {
            if let Some(table) =
                self.tables.get_mut(&id).filter(|table| table.version == version && table.state.phase != SnapshotPhase::Pending)
            {
                table.observe(definition, D::NEEDS_DEFINITIONS);
            }
        }
        let live = self.tables.iter().filter(|(_, table)| !matches!(table.state.phase, SnapshotPhase::Stale(_) | SnapshotPhase::Pending));
        self.monitor.shared.lock().tables = live.map(|(id, table)| (*id, table.version, table.name.clone())).collect();
        self.change_schemas();
        if self.tables.values().any(|table| table.is_dirty) && D::NEEDS_DEFINITIONS {
            // The caller looks at their definitions first.
            return Ok(());
        }
        self.flush(false).await
    }

    /// Finishes snapshots that only need their sweep. The sweep reads the table as of a barrier, so one must follow the snapshot's rows.
    async fn sweep(&mut self, durable: &Offsets) -> Result<()> {
        for (id, table) in self.tables.iter_mut().filter(|(_, table)| table.state.phase == SnapshotPhase::Sweeping) {
            let stored = stored::<CdcTableState>(durable, &state_note(*id))?;
            if stored.is_some_and(|stored| stored.generation == table.state.generation) {
                self.outbox.push(table.envelope(), &CdcPacket { bytes: Vec::new(), rows: 0 }).await?;
                (table.state.phase, table.is_dirty) = (SnapshotPhase::Streaming, true);
            }
        }
        self.outbox.end_transaction();
        Ok(())
    }

    /// Mirrors added and dropped columns, one at a time. A successful statement restarts this reader.
    fn change_schemas(&mut self) {
        if let Some((id, column)) = self.altered.take() {
            match (self.altering.wait().now_or_never(), self.tables.get_mut(&id)) {
                (None, _) => self.altered = Some((id, column)),
                (Some(Ok(Err(error))), Some(table)) if error.kind() == ErrorKind::User => table.skip_schema_change(column, &error),
                (Some(_), _) => {}
            }
            return;
        }
        for (id, table) in &mut self.tables {
            if let Some((statement, column)) = table.schema_change(table.options.changes_schema.unwrap_or(self.options.changes_schema)) {
                let host = self.context.host.clone();
                self.altering.start("schema change of a captured table", || async move { host.execute(statement).await });
                self.altered = Some((*id, column));
                return;
            }
        }
    }

    /// Whether a transaction is applied over several epochs.
    pub fn is_large(&self, transaction: &CdcTransaction<LogStep<D>>) -> bool {
        let limit = self.context.transaction_bytes;
        let is_followed = |name: &TableName| self.targets.get(name).is_some_and(|ids| ids.iter().any(|id| self.tables[id].state.follows));
        transaction.rows.bytes(|_| true) > limit && transaction.rows.bytes(is_followed) > limit
            || self.partial.as_ref().is_some_and(|partial| partial.commit == transaction.step.to_string())
    }

    /// Applies the next transaction of the log.
    pub async fn apply(&mut self, transaction: CdcTransaction<LogStep<D>>) -> Result<()> {
        if self.is_large(&transaction) {
            return self.apply_large(transaction).await;
        }
        self.forward(transaction).await?;
        self.end_transaction().await
    }

    /// A barrier may follow here.
    pub async fn end_transaction(&mut self) -> Result<()> {
        self.outbox.end_transaction();
        if self.outbox.is_due() { self.flush(false).await } else { Ok(()) }
    }

    /// Sends a transaction's packets and advances the position past it. No barrier may follow yet.
    pub async fn forward(&mut self, transaction: CdcTransaction<LogStep<D>>) -> Result<()> {
        self.note(&transaction);
        for packet in transaction.rows.into_packets() {
            self.forward_packet(packet?).await?;
        }
        self.position.iter_mut().for_each(|position| position.advance(&transaction.step));
        Ok(())
    }

    /// Updates the tables' snapshot state for a transaction.
    fn note(&mut self, transaction: &CdcTransaction<LogStep<D>>) {
        for (name, invalidation) in &transaction.invalidated {
            self.tables.values_mut().filter(|table| table.name == *name).for_each(|table| table.invalidate(invalidation));
        }
        for (name, moved) in transaction.rows.tables() {
            for id in self.targets.get(name).into_iter().flatten() {
                if let Some(table) = self.tables.get_mut(id).filter(|table| table.is_copying()) {
                    table.note_moved(moved);
                    table.note_applied(&transaction.step);
                }
            }
        }
    }

    async fn forward_packet(&mut self, TablePacket { layout, packet, truncates }: TablePacket) -> Result<()> {
        for id in self.targets.get(&layout.table).into_iter().flatten() {
            let Some(table) = self.tables.get_mut(id).filter(|table| table.state.follows) else { continue };
            if truncates {
                table.note_truncate();
            }
            self.outbox.push(table.envelope(), &packet).await?;
            self.changes.increment(packet.rows as u64);
        }
        Ok(())
    }

    /// Lets barriers pass between the packets, so that operators can write their state and evict it. Readers wait until the end is durable.
    async fn apply_large(&mut self, transaction: CdcTransaction<LogStep<D>>) -> Result<()> {
        self.flush(false).await?;
        self.context.host.set_incomplete(true).await?;
        self.note(&transaction);
        let commit = transaction.step.to_string();
        let mut skipped =
            self.partial.as_ref().filter(|partial| partial.commit == commit).map(|partial| partial.packets.clone()).unwrap_or_default();
        self.partial = Some(PartialTransaction { commit, packets: skipped.clone() });
        let mut undurable_bytes = 0;
        for packet in transaction.rows.into_packets() {
            let packet = packet?;
            let name = packet.layout.table.to_string();
            if let Some(left @ 1..) = skipped.get_mut(&name) {
                *left -= 1;
                continue;
            }
            undurable_bytes += packet.packet.bytes.len();
            self.forward_packet(packet).await?;
            *self.partial.get_or_insert_default().packets.entry(name).or_default() += 1;
            self.end_transaction().await?;
            if undurable_bytes > self.context.transaction_bytes {
                undurable_bytes = 0;
                self.wait_durable().await?;
                // Compaction and the allocator need time to release memory. The wait is bounded, so other memory users cannot stall the source.
                let until = clock::now() + MEMORY_WAIT;
                while (self.context.is_memory_short)() && clock::now() < until {
                    clock::sleep(SHORT_WAIT).await;
                }
            }
        }
        self.partial = None;
        self.position.iter_mut().for_each(|position| position.advance(&transaction.step));
        self.release_readers().await
    }

    fn is_incomplete(&self) -> bool {
        self.context.catalog.borrow().incomplete.contains(&self.context.source)
    }

    /// Returns when everything that was applied is durable.
    async fn wait_durable(&mut self) -> Result<()> {
        self.flush(true).await?;
        loop {
            self.context.host.request_checkpoint().await?;
            let durable = self.context.host.durable_offsets().await?;
            if self.sent.iter().all(|(name, sent)| durable.get(name) == Some(sent)) {
                return Ok(());
            }
            clock::sleep(SHORT_WAIT).await;
        }
    }

    async fn release_readers(&mut self) -> Result<()> {
        self.wait_durable().await?;
        self.context.host.set_incomplete(false).await
    }

    /// Flushes the outbox with the current state. Unless `is_urgent`, a position-only update may be deferred.
    pub async fn flush(&mut self, is_urgent: bool) -> Result<()> {
        let mut offsets = Offsets::new();
        for (id, table) in self.tables.iter_mut().filter(|(_, table)| table.is_dirty) {
            table.is_dirty = false;
            offsets.extend([(state_note(*id), json(&table.state)), (table_split(*id), json(&table.status()))]);
        }
        let now = clock::now();
        if is_urgent || !offsets.is_empty() || self.outbox.deadline().is_some() || now >= self.progress_at {
            let position = self.position.as_ref().map(ToString::to_string).unwrap_or_default();
            for (name, value) in [(LOG_SPLIT, position), (PARTIAL_NOTE, self.partial.as_ref().map(json).unwrap_or_default())] {
                if self.sent.insert(name.to_owned(), value.clone()).as_ref() != Some(&value) {
                    offsets.insert(name.to_owned(), value);
                    self.progress_at = now + IDLE_PROGRESS;
                }
            }
        }
        let stale = self.tables.values().filter(|table| self.is_lost || matches!(table.state.phase, SnapshotPhase::Stale(_))).count();
        self.stale_tables.set(stale as f64);
        let status = {
            let mut shared = self.monitor.shared.lock();
            shared.position.clone_from(&self.position);
            shared.status.is_lost = self.is_lost;
            json(&shared.status)
        };
        self.outbox.close(offsets, Offsets::from([(LOG_SPLIT.to_owned(), status)])).await
    }
}
