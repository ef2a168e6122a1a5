//! The reader of a source: applies the log's transactions in order, and keeps its state among the
//! source's offsets.
//!
//! The state changes only together with the corresponding packets, so after any error the reader
//! reconnects and resumes from it.

use super::CdcContext;
use super::connection::{CdcConnection, CdcDriver, CdcLog, CdcPosition, CdcStep, connect};
use super::contract::{CdcPacket, CdcTransaction, GAP, LogStart, UpstreamTable};
use super::events::{CommitText, events};
use super::faults::{LogGap, SnapshotCount};
use super::following::{RunningMigration, TableImports};
use super::monitor::CdcMonitor;
use super::options::CdcSourceOptions;
use super::outbox::CdcOutbox;
use super::snapshot::SnapshotReader;
use super::spool::TablePacket;
use super::table::{CdcTable, CdcTableState, SchemaMode, SnapshotPhase};
use crate::connectors::database::mongodb::documents;
use crate::connectors::database::{OwnedTask, TableName};
use crate::{Offsets, SourceBatch, SourceReader};
use async_trait::async_trait;
use eddyline_env::backoff::Backoff;
use eddyline_env::{clock, spawn};
use eddyline_protocol::Relation;
use eddyline_protocol::cdc::{LOG_SPLIT, table_split};
use eddyline_types::{Error, ErrorKind, ObjectId, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The interval between checks of the durable offsets and the monitor's results.
pub(super) const TICK: Duration = Duration::from_millis(250);
/// The minimum interval between stored positions while idle: each costs a checkpoint.
const IDLE_PROGRESS: Duration = Duration::from_secs(2);
const BACKOFF: Backoff = Backoff::from_millis(100, 5000);
pub(super) const SHORT_WAIT: Duration = Duration::from_millis(20);
const MEMORY_WAIT: Duration = Duration::from_millis(500);
const BATCHES_AHEAD: usize = 8;
/// The note with a [`PartialTransaction`]; empty if there is none.
pub(super) const PARTIAL_NOTE: &str = "-partial";
/// The note with [`super::contract::LogPosition::last_commit`].
const COMMIT_NOTE: &str = "-commit";
/// The note with a [`LogGap`]; empty if there is none.
const GAP_NOTE: &str = "-gap";
/// The note with [`TableImports::done`].
const IMPORTS_NOTE: &str = "-imports";
/// Not empty while the slot must be replaced.
const NEW_SLOT_NOTE: &str = "-new slot";
/// The note with [`CdcReader::barrier_mark`].
const BARRIER_NOTE: &str = "-barrier";

/// How much of a large transaction is applied.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct PartialTransaction {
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
        self.batches
            .recv()
            .await
            .unwrap_or_else(|| Err(Error::internal("change data capture ended")))
            .map(Some)
    }
}

/// The note with a table's state.
pub(super) fn state_note(table: ObjectId) -> String {
    format!("-{}", table_split(table))
}

/// A stored entry, unless it is missing or empty.
pub(super) fn stored<T: serde::de::DeserializeOwned>(
    offsets: &Offsets,
    name: &str,
) -> Result<Option<T>> {
    let text = offsets.get(name).filter(|text| !text.is_empty());
    text.map(|text| {
        serde_json::from_str(text)
            .map_err(|e| Error::corruption(format!("offset \"{name}\" cannot be read: {e}")))
    })
    .transpose()
}

/// The stored position in the log.
pub(super) fn stored_position(
    options: &CdcSourceOptions,
    offsets: &Offsets,
) -> Result<Option<CdcPosition>> {
    let note = offsets.get(COMMIT_NOTE).map_or("", String::as_str);
    let parse = |text: &String| {
        // An earlier release moves the position without the note.
        let commit = note.strip_suffix(&format!(" before {text}")).unwrap_or_default();
        (CdcDriver::of(options).parse_position)(text, commit)
    };
    offsets.get(LOG_SPLIT).filter(|text| !text.is_empty()).map(parse).transpose()
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("its maps have text keys")
}

/// Starts a reader. A rate limit of 0 is a pause.
pub(super) fn open(
    options: Arc<CdcSourceOptions>,
    context: CdcContext,
    offsets: Offsets,
    rate_limit: Option<u64>,
) -> Result<Box<dyn SourceReader>> {
    let (sender, batches) = mpsc::channel(BATCHES_AHEAD);
    let position = stored_position(&options, &offsets)?;
    let label = [("relation", context.source.to_string())];
    let mut imports = TableImports::default();
    imports.done = stored(&offsets, IMPORTS_NOTE)?.unwrap_or_default();
    let capture = CdcReader {
        gap: stored::<LogGap>(&offsets, GAP_NOTE)?
            .filter(|gap| gap.address == (options.login.host.clone(), options.login.port)),
        imports,
        replaces_slot: offsets.get(NEW_SLOT_NOTE).is_some_and(|note| !note.is_empty()),
        monitor: CdcMonitor::start(options.clone(), context.source, position.clone()),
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
        tick_at: clock::now(),
        progress_at: clock::now(),
        durable: Offsets::new(),
        upstream: None,
        migrations: BTreeMap::new(),
        has_schema_changes: true,
        decoded: Vec::new(),
        must_reopen: false,
        barrier_mark: None,
    };
    Ok(Box::new(CdcBatchReceiver { batches, _task: OwnedTask(spawn::source(capture.run())) }))
}

/// The task that streams one source's log and snapshots its tables.
pub(super) struct CdcReader {
    pub options: Arc<CdcSourceOptions>,
    pub context: CdcContext,
    /// The position after the last fully applied transaction.
    pub position: Option<CdcPosition>,
    pub partial: Option<PartialTransaction>,
    pub tables: BTreeMap<ObjectId, CdcTable>,
    /// Local tables by upstream table.
    pub targets: BTreeMap<TableName, Vec<ObjectId>>,
    pub outbox: CdcOutbox,
    /// The initial offsets, minus those of tables already loaded.
    restored: Offsets,
    /// The offsets as they were last sent, and as they were last seen in a checkpoint.
    sent: Offsets,
    durable: Offsets,
    monitor: CdcMonitor,
    pub rate_limit: Option<u64>,
    pub gap: Option<LogGap>,
    pub replaces_slot: bool,
    tick_at: clock::Instant,
    progress_at: clock::Instant,
    /// For queries of the upstream catalog, until the next tick.
    pub upstream: Option<CdcConnection>,
    pub migrations: BTreeMap<ObjectId, RunningMigration>,
    pub imports: TableImports,
    /// A definition may have changed since [`CdcReader::follow_schemas`].
    pub has_schema_changes: bool,
    /// The definitions that the log was opened with.
    pub decoded: Vec<UpstreamTable>,
    /// They are outdated, so transactions are discarded until the log is opened again.
    pub must_reopen: bool,
    /// When a new value is durable, a barrier has passed since it was set.
    pub barrier_mark: Option<u64>,
    changes: metrics::Counter,
    stale_tables: metrics::Gauge,
}

impl Drop for CdcReader {
    fn drop(&mut self) {
        self.stale_tables.set(0.0);
    }
}

impl CdcReader {
    async fn run(mut self) {
        let mut backoff = BACKOFF;
        let failure = loop {
            let began = clock::now();
            let Err(error) = self.follow().await;
            if self.outbox.is_inside() || error.kind() == ErrorKind::Cancelled {
                break error;
            }
            let wait = backoff.after_run(began.elapsed());
            if let Err(error) = self.recover(error, wait).await {
                break error;
            }
        };
        self.outbox.fail(failure).await;
    }

    /// Follows the log and copies tables, for as long as the log's connection works.
    async fn follow(&mut self) -> Result<Infallible> {
        self.read_catalog()?;
        if let Some(gap) = &self.gap {
            return Err(Error::user(GAP, &gap.reason));
        }
        self.flush(true).await?;
        if self.partial.is_none() && self.is_incomplete() {
            self.release_readers().await?;
        }
        while self.rate_limit == Some(0) {
            clock::sleep(4 * TICK).await;
            self.read_catalog()?;
            self.flush(false).await?;
        }
        let mut snapshots = SnapshotReader::new(connect(&self.options).await?);
        let mut log = self.open_log(&mut snapshots).await?;
        loop {
            if clock::now() >= self.tick_at {
                self.tick(&log).await?;
            }
            self.take_descriptions();
            self.follow_schemas().await?;
            self.begin_holds().await?;
            if self.must_reopen {
                drop(log);
                log = self.open_log(&mut snapshots).await?;
            }
            if let Some(table) = self.prepare_copy(&mut snapshots).await? {
                self.copy_chunk(table, &mut snapshots, &mut log).await?;
            }
            // A chunk may have restarted a snapshot.
            self.begin_holds().await?;
            if self.tables.values().any(|table| table.is_dirty) {
                self.flush(false).await?;
            }
            self.stream(&mut log, &mut snapshots).await?;
        }
    }

    /// Applies transactions and rows of a running scan until something else is due.
    async fn stream(&mut self, log: &mut CdcLog, snapshots: &mut SnapshotReader) -> Result<()> {
        let until = self.next_chunk_at(snapshots).map_or(self.tick_at, |at| at.min(self.tick_at));
        let mut catalog = self.context.catalog.clone();
        loop {
            // Queued transactions go first, up to a bound that prevents starvation.
            for _ in 0..1024 {
                if log.is_empty() || self.must_reopen {
                    break;
                }
                self.apply(log.next().await?).await?;
            }
            let now = clock::now();
            if self.outbox.deadline().is_some_and(|deadline| deadline <= now) {
                self.flush(false).await?;
            }
            if now >= until || self.must_reopen || self.has_schema_changes {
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

    /// The definitions that are valid at the current position. Those of tables that follow the log
    /// take precedence.
    pub fn definitions(&self) -> Vec<UpstreamTable> {
        let described =
            self.tables.values().filter(|table| table.is_described && !table.is_stale());
        let tables = described.chain(self.tables.values().filter(|table| table.state.follows));
        let by_name: BTreeMap<_, _> = tables
            .filter_map(|table| Some((&table.name, table.state.schema.definition.as_ref()?)))
            .collect();
        by_name.into_values().cloned().collect()
    }

    async fn open_log(&mut self, snapshots: &mut SnapshotReader) -> Result<CdcLog> {
        let start = match self.position.clone() {
            Some(position) => LogStart::At(position),
            None if self.replaces_slot => LogStart::NewSlot,
            None => LogStart::Anywhere,
        };
        self.decoded = self.definitions();
        let opened = snapshots
            .database(&self.options)
            .await?
            .open_log(start, self.decoded.clone(), self.context.spool_dir.clone())
            .await?;
        (self.position, self.replaces_slot, self.must_reopen, self.outbox.outage) =
            (Some(opened.position), false, false, None);
        self.flush(true).await?;
        Ok(opened.log)
    }

    /// Adds, updates and removes tables to match the catalog.
    pub fn read_catalog(&mut self) -> Result<()> {
        let catalog = self.context.catalog.borrow_and_update().clone();
        // A table that is visible is attached to the source, and stays so after a crash.
        for relation in catalog
            .cdc_tables(self.context.source)
            .filter(|relation| catalog.is_visible(relation.id))
        {
            let is_new = !self.tables.contains_key(&relation.id);
            if is_new {
                self.add_table(relation)?;
            }
            let is_staged = catalog.staged.contains_key(&relation.id);
            let mode = SchemaMode {
                changes_schema: self.options.changes_schema,
                is_staged,
                is_upgrading: catalog.is_upgrading(),
                needs_identities: !relation.has_primary_key()
                    && !relation.append_only
                    && catalog.arrival_dependent(relation.id).is_some(),
            };
            if let Some(table) = self
                .tables
                .get_mut(&relation.id)
                .filter(|table| is_new || table.mode != mode || table.relation != *relation)
            {
                table.take_relation(relation, &self.options, mode)?;
                self.has_schema_changes = true;
            }
        }
        for id in Vec::from_iter(
            self.tables.keys().copied().filter(|id| !catalog.relations.contains_key(id)),
        ) {
            self.tables.remove(&id);
            self.targets.values_mut().for_each(|ids| ids.retain(|other| *other != id));
        }
        Ok(())
    }

    fn add_table(&mut self, relation: &Arc<Relation>) -> Result<()> {
        let state = CdcTableState::load(&self.restored, relation)?;
        let is_new = state.is_none();
        let mut table = CdcTable::new(relation, &self.options, state)?;
        if let Some(old) = table.options.rewrite_of.filter(|_| is_new) {
            let running = self.tables.get(&old).map(|old| old.state.clone());
            table.inherit(
                running.or(stored(&self.restored, &state_note(old))?).unwrap_or_default().schema,
            );
        }
        self.restored.remove(&state_note(relation.id));
        self.tables.insert(relation.id, table);
        Ok(())
    }

    /// Acknowledges the durable position and applies the monitor's results.
    async fn tick(&mut self, log: &CdcLog) -> Result<()> {
        self.tick_at = clock::now() + TICK;
        self.upstream = None;
        if !self.is_sent_in(&self.durable) {
            let durable = self.context.host.durable_offsets().await?;
            if durable != self.durable {
                self.sweep(&durable).await?;
                self.read_rejections(&durable).await?;
                self.durable = durable;
            }
        }
        // The position before a gap belongs to another history.
        log.acknowledge(
            stored_position(&self.options, &self.durable)?
                .filter(|durable| self.position.as_ref().is_some_and(|at| at.includes(durable))),
        );
        let shared = self.monitor.shared.clone();
        let (definitions, names) = {
            let mut shared = shared.lock();
            (std::mem::take(&mut shared.definitions), shared.schema_tables.clone())
        };
        for (id, description) in definitions {
            // One that waits already is reached first.
            self.tables.get_mut(&id).map(|table| table.description.get_or_insert(description));
        }
        self.take_descriptions();
        self.follow_renames().await?;
        {
            let mut shared = shared.lock();
            let live = self
                .tables
                .iter()
                .filter(|(_, table)| !table.is_stale() || table.state.may_recover);
            shared.tables = live.map(|(id, table)| (*id, table.into())).collect();
            shared.status.import_error = self.import_tables(names);
        }
        self.check_upgraded_tables().await?;
        self.end_holds().await?;
        self.publish_faults().await;
        self.flush(false).await
    }

    fn is_sent_in(&self, durable: &Offsets) -> bool {
        self.sent.iter().all(|(name, sent)| durable.get(name) == Some(sent))
    }

    /// Finishes snapshots that only need their sweep. The sweep reads the table as of a barrier, so
    /// one must follow the snapshot's rows.
    async fn sweep(&mut self, durable: &Offsets) -> Result<()> {
        for (id, table) in
            self.tables.iter_mut().filter(|(_, table)| table.state.phase == SnapshotPhase::Sweeping)
        {
            let stored = stored::<SnapshotCount>(durable, &state_note(*id))?;
            if stored.is_some_and(|stored| stored.generation == table.state.generation) {
                let Some(bytes) = table.sweep_packet() else {
                    table.restart();
                    continue;
                };
                self.outbox.push(table.envelope(), &CdcPacket { bytes, rows: 0 }).await?;
                table.finish_sweep();
            }
        }
        self.outbox.end_transaction();
        Ok(())
    }

    /// Whether a transaction is applied over several epochs.
    pub fn is_large(&self, transaction: &CdcTransaction<CdcStep>) -> bool {
        let limit = self.context.transaction_bytes;
        let is_followed = |name: &TableName| {
            self.targets
                .get(name)
                .is_some_and(|ids| ids.iter().any(|id| self.tables[id].state.follows))
        };
        transaction.rows.bytes(|_| true) > limit && transaction.rows.bytes(is_followed) > limit
            || self
                .partial
                .as_ref()
                .is_some_and(|partial| partial.commit == transaction.step.to_string())
    }

    /// Applies the next transaction of the log.
    pub async fn apply(&mut self, transaction: CdcTransaction<CdcStep>) -> Result<()> {
        if transaction.rows.new_layouts().next().is_some() {
            Box::pin(self.check_layouts(&transaction)).await?;
        }
        let has_schema_changes = self.has_schema_changes;
        if has_schema_changes {
            Box::pin(self.follow_schemas()).await?;
        }
        if self.must_reopen {
            return Ok(());
        }
        if !transaction.effects.statements.is_empty() {
            Box::pin(self.apply_statements(&transaction)).await?;
        }
        let needs_holds = self.check_transaction(&transaction) || has_schema_changes;
        let has_rows = transaction.rows.layouts().next().is_some() || self.partial.is_some();
        if !transaction.effects.statements.is_empty() && !has_rows {
            // A hold makes the tables' state durable. With the position before this transaction, a
            // restart would apply its DDL a second time.
            self.forward(transaction).await?;
            self.end_transaction().await?;
            return Box::pin(self.begin_holds()).await;
        }
        if needs_holds {
            Box::pin(self.begin_holds()).await?;
        }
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
    pub async fn forward(&mut self, transaction: CdcTransaction<CdcStep>) -> Result<()> {
        self.note(&transaction);
        for packet in transaction.rows.into_packets() {
            self.forward_packet(packet?, &transaction.step).await?;
        }
        self.position.iter_mut().for_each(|position| position.advance(&transaction.step));
        Ok(())
    }

    /// Updates the tables' snapshot state for a transaction.
    fn note(&mut self, transaction: &CdcTransaction<CdcStep>) {
        for (name, moved) in transaction.rows.tables() {
            for id in self.targets.get(name).into_iter().flatten() {
                if let Some(table) = self.tables.get_mut(id).filter(|table| table.is_copying()) {
                    table.note_moved(moved);
                    table.note_applied(&transaction.step);
                }
            }
        }
    }

    async fn forward_packet(
        &mut self,
        TablePacket { layout, packet, truncates }: TablePacket,
        step: &CdcStep,
    ) -> Result<()> {
        for id in self.targets.get(&layout.table).into_iter().flatten() {
            let Some(table) = self.tables.get_mut(id).filter(|table| table.state.follows) else {
                continue;
            };
            let commit = || CommitText::new(step.commit());
            let state = &mut table.state;
            match &state.schema.definition {
                Some(definition) if table.options.has_events => {
                    let events = events(
                        &*definition.rows_of(&packet)?,
                        &layout,
                        definition,
                        &commit(),
                        &mut state.last_event,
                    )?;
                    table.is_dirty = true;
                    self.outbox.push(table.envelope(), &events).await?;
                }
                Some(definition) if truncates && !definition.children.is_empty() => {
                    table.check_packets(&layout, truncates)
                }
                _ => {
                    table.resolve(&layout);
                    if truncates && table.state.follows {
                        table.note_truncate();
                    }
                    let Some((_, numbers, header)) = &table.resolved else { continue };
                    if table.state.schema.check_labels(numbers, &packet)? {
                        table.version += 1;
                        table.is_dirty = true;
                    }
                    let stamped = table
                        .options
                        .timestamp
                        .as_ref()
                        .map(|_| table.header(numbers.iter().copied(), Some(&commit().time)));
                    let header = stamped.as_ref().unwrap_or(header);
                    match table
                        .state
                        .schema
                        .definition
                        .as_ref()
                        .filter(|definition| definition.is_schemaless)
                    {
                        Some(paths) => {
                            self.outbox
                                .push(
                                    table.envelope(),
                                    &documents::project(&packet, &paths.columns, header)?,
                                )
                                .await?
                        }
                        None => self.outbox.push_as(table.envelope(), header, &packet).await?,
                    }
                }
            }
            self.changes.increment(packet.rows as u64);
        }
        Ok(())
    }

    /// Lets barriers pass between the packets, so that operators can write their state and evict
    /// it. Readers wait until the end is durable.
    async fn apply_large(&mut self, transaction: CdcTransaction<CdcStep>) -> Result<()> {
        self.flush(false).await?;
        self.hold_for(&transaction).await?;
        self.context.host.set_incomplete(true).await?;
        self.note(&transaction);
        let commit = transaction.step.to_string();
        let mut skipped = self
            .partial
            .as_ref()
            .filter(|partial| partial.commit == commit)
            .map(|partial| partial.packets.clone())
            .unwrap_or_default();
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
            self.forward_packet(packet, &transaction.step).await?;
            *self.partial.get_or_insert_default().packets.entry(name).or_default() += 1;
            self.end_transaction().await?;
            if undurable_bytes > self.context.transaction_bytes {
                undurable_bytes = 0;
                self.wait_durable().await?;
                // Compaction and the allocator need time to release memory. The wait is bounded, so
                // other memory users cannot stall the source.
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

    pub fn is_incomplete(&self) -> bool {
        self.context.catalog.borrow().incomplete.contains(&self.context.source)
    }

    /// Returns when everything that was applied is durable.
    pub async fn wait_durable(&mut self) -> Result<()> {
        self.flush(true).await?;
        loop {
            self.context.host.request_checkpoint().await?;
            let durable = self.context.host.durable_offsets().await?;
            if self.is_sent_in(&durable) {
                return Ok(());
            }
            clock::sleep(SHORT_WAIT).await;
        }
    }

    async fn release_readers(&mut self) -> Result<()> {
        self.wait_durable().await?;
        self.end_holds().await?;
        self.context.host.set_incomplete(false).await
    }

    /// Flushes the outbox with the current state. Unless `is_urgent`, a position-only update may be
    /// deferred.
    pub async fn flush(&mut self, is_urgent: bool) -> Result<()> {
        let mut offsets = Offsets::new();
        for (id, table) in self.tables.iter_mut().filter(|(_, table)| table.is_dirty) {
            table.is_dirty = false;
            offsets.extend([
                (state_note(*id), json(&table.state)),
                (table_split(*id), json(&table.status())),
            ]);
        }
        offsets.retain(|name, value| self.sent.get(name) != Some(value));
        let now = clock::now();
        if is_urgent
            || !offsets.is_empty()
            || self.outbox.deadline().is_some()
            || now >= self.progress_at
        {
            let own = [
                (LOG_SPLIT, self.position.as_ref().map(ToString::to_string)),
                (
                    COMMIT_NOTE,
                    self.position
                        .as_ref()
                        .map(|position| format!("{} before {position}", position.last_commit())),
                ),
                (PARTIAL_NOTE, self.partial.as_ref().map(json)),
                (GAP_NOTE, self.gap.as_ref().map(json)),
                (NEW_SLOT_NOTE, self.replaces_slot.then(|| json(&true))),
                (IMPORTS_NOTE, Some(json(&self.imports.done))),
            ];
            let mark = self.barrier_mark.map(|mark| (BARRIER_NOTE, Some(json(&mark))));
            let own = own.into_iter().chain(mark);
            let own = own.map(|(name, value)| (name.to_owned(), value.unwrap_or_default()));
            offsets.extend(own.filter(|(name, value)| self.sent.get(name) != Some(value)));
        }
        if !offsets.is_empty() {
            self.sent.extend(offsets.clone());
            self.progress_at = now + IDLE_PROGRESS;
        }
        let stale =
            self.tables.values().filter(|table| self.gap.is_some() || table.is_stale()).count();
        self.stale_tables.set(stale as f64);
        let status = {
            let mut shared = self.monitor.shared.lock();
            shared.position.clone_from(&self.position);
            shared.status.is_lost = self.gap.is_some();
            json(&shared.status)
        };
        self.outbox.close(offsets, Offsets::from([(LOG_SPLIT.to_owned(), status)])).await
    }
}
