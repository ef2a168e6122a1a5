//! Snapshots tables without locks while the log keeps streaming.
//!
//! Each chunk is read in its own snapshot. The log is then applied up to that snapshot: first the
//! visible transactions, then the chunk, then the transactions that had committed in the log but
//! were not yet visible. No barrier separates them, so a chunk never reverts a row or exposes it
//! before its transaction. Changes are applied to all keys, because only the upstream collation can
//! tell which keys are already copied.
//!
//! A table without a key is read in one snapshot. Its changes add and remove occurrences of rows,
//! which commutes with the rest of the scan.

use super::connection::{AnySnapshot, CdcConnection, CdcLog, CdcStep, connect};
use super::contract::{CdcPacket, CdcTransaction, SnapshotRows, SnapshotVisibility, UpstreamTable};
use super::options::CdcSourceOptions;
use super::reader::CdcReader;
use super::spool::{PacketLayout, PacketSpool};
use super::table::{CdcTable, SnapshotPhase, TableDescription};
use crate::connectors::database::OwnedTask;
use crate::with_hint;
use eddyline_env::{clock, spawn};
use eddyline_types::{Error, ObjectId, Result};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The target chunk size. The log is paused while a chunk is read.
const CHUNK_BYTES: usize = 3 << 20;
/// Transactions that may be held back for one chunk.
const MAX_HELD: usize = 10_000;
/// The delay after a snapshot that could not be aligned with the log, and between polls for open
/// writers.
const SHORT_WAIT: Duration = Duration::from_millis(10);
/// The delay after an error, and the timeout for the log to reach a snapshot.
const LONG_WAIT: Duration = Duration::from_secs(2);

/// The connection that snapshots are read over.
pub(super) struct SnapshotReader {
    database: Option<CdcConnection>,
    scan: Option<KeylessScan>,
}

/// A running scan of a table without a key.
struct KeylessScan {
    table: ObjectId,
    generation: u64,
    /// The upstream columns that it reads.
    numbers: Vec<u32>,
    packets: mpsc::Receiver<CdcPacket>,
    task: OwnedTask<Result<()>>,
}

/// Keys and rows of one chunk.
struct SnapshotChunk {
    rows: PacketSpool,
    /// The row count, excluding rereads.
    count: usize,
    last_key: Vec<String>,
    is_last: bool,
    rereads: usize,
}

impl SnapshotReader {
    pub fn new(database: CdcConnection) -> Self {
        SnapshotReader { database: Some(database), scan: None }
    }

    pub async fn database(
        &mut self,
        options: &Arc<CdcSourceOptions>,
    ) -> Result<&mut CdcConnection> {
        Ok(match &mut self.database {
            Some(connected) => connected,
            none => none.insert(connect(options).await?),
        })
    }

    /// The scan's next packet; `None` at its end. Waits for ever if there is no scan. Cancel-safe.
    pub async fn scanned(&mut self) -> Result<Option<CdcPacket>> {
        let Some(scan) = &mut self.scan else { return std::future::pending().await };
        match scan.packets.recv().await {
            Some(packet) => Ok(Some(packet)),
            None => (&mut scan.task.0)
                .await
                .map_err(|e| Error::internal(format!("a scan ended: {e}")))?
                .map(|()| None),
        }
    }
}

/// Reads rows of the connection's snapshot, and gives each packet to `take`.
pub(super) async fn read(
    database: &mut CdcConnection,
    table: &UpstreamTable,
    rows: SnapshotRows<'_>,
    mut take: impl FnMut(CdcPacket) -> Result<()>,
) -> Result<Vec<String>> {
    let (sender, mut packets) = mpsc::channel(2);
    let taking = async move {
        while let Some(packet) = packets.recv().await {
            take(packet)?;
        }
        Ok(())
    };
    tokio::try_join!(database.read(table, rows, sender), taking).map(|(last_key, ())| last_key)
}

impl CdcTable {
    /// Records a commit that must be visible in the next snapshot.
    pub(super) fn note_applied(&mut self, step: &CdcStep) {
        if self.applied.len() == MAX_HELD {
            // Waiting for the table's writers gives the same guarantee.
            (self.applied, self.writers) = (Vec::new(), None);
        }
        self.applied.push(step.clone());
    }

    /// The columns and partitions that its snapshot reads.
    fn snapshot_definition(&self) -> Result<UpstreamTable> {
        let captured = self
            .state
            .schema
            .captured()
            .ok_or_else(|| Error::internal("a table is copied without its definition"))?;
        Ok(UpstreamTable {
            selected_parts: self.state.partitions.clone(),
            selected_ranges: self.state.ranges.clone(),
            ..captured
        })
    }

    fn fail_chunk(&mut self, error: &Error) {
        self.set_last_error(Some(with_hint(error)));
        self.interrupt();
        self.next_chunk_at = clock::now() + LONG_WAIT;
    }
}

impl CdcReader {
    /// Picks tables round-robin. Tables without a key are scanned one at a time.
    fn next_table(&self, snapshots: &SnapshotReader) -> Option<&CdcTable> {
        let waiting = self.tables.values().filter(|table| {
            table.is_copying()
                && !table.is_waiting()
                && (table.has_key() || snapshots.scan.is_none())
        });
        waiting.min_by_key(|table| table.next_chunk_at)
    }

    /// When the next chunk is due.
    pub(super) fn next_chunk_at(&self, snapshots: &SnapshotReader) -> Option<clock::Instant> {
        self.next_table(snapshots).map(|table| table.next_chunk_at)
    }

    /// The table whose next chunk can be read now.
    pub(super) async fn prepare_copy(
        &mut self,
        snapshots: &mut SnapshotReader,
    ) -> Result<Option<ObjectId>> {
        snapshots.scan.take_if(|scan| self.scanned_table(scan).is_none());
        let due = self
            .next_table(snapshots)
            .filter(|table| table.next_chunk_at <= clock::now())
            .map(|table| table.relation.id);
        let Some(table) = due.and_then(|id| self.tables.get_mut(&id)) else { return Ok(None) };
        if !table.is_described {
            table.next_chunk_at =
                clock::now() + SHORT_WAIT * u32::from(table.description.is_some());
            let describing = async {
                let database = snapshots.database(&self.options).await?;
                let found = database.describe(&table.name, true, table.options.inherits).await?;
                Ok(TableDescription {
                    version: table.version,
                    offset: database.described_offset().await?,
                    found,
                })
            };
            if table.description.is_none() {
                match describing.await {
                    Ok(description) => table.description = Some(description),
                    Err(error) => {
                        snapshots.database = None;
                        table.fail_chunk(&error);
                    }
                }
            }
            return Ok(None);
        }
        if table.writers.as_ref().is_some_and(Vec::is_empty) {
            return Ok(due);
        }
        let asking = async {
            let database = snapshots.database(&self.options).await?;
            match table.state.schema.definition.as_ref().filter(|_| table.is_copying()) {
                Some(definition) => database.writers(definition).await,
                None => Ok(Vec::new()),
            }
        };
        match asking.await {
            Ok(mut writers) => {
                let is_waiting = table.writers.is_some();
                writers.retain(|writer| {
                    table.writers.as_ref().is_none_or(|earlier| earlier.contains(writer))
                });
                let last_error = writers.first().filter(|_| is_waiting);
                table.set_last_error(last_error.map(|writer| {
                    format!("waiting for a transaction that writes to the table ({writer})")
                }));
                table.next_chunk_at = clock::now()
                    + SHORT_WAIT
                        * if last_error.is_some() { 10 } else { u32::from(!writers.is_empty()) };
                table.writers = Some(writers);
            }
            Err(error) => {
                snapshots.database = None;
                table.fail_chunk(&error);
            }
        }
        Ok(None)
    }

    /// Copies one chunk, or starts a scan. An error of the snapshot's connection only delays the
    /// table.
    pub(super) async fn copy_chunk(
        &mut self,
        id: ObjectId,
        snapshots: &mut SnapshotReader,
        log: &mut CdcLog,
    ) -> Result<()> {
        let began = async { snapshots.database(&self.options).await?.begin().await };
        let cut = match began.await {
            Ok(cut) => cut,
            Err(error) => return self.abort_chunk(id, snapshots, Vec::new(), Some(error)).await,
        };
        let mut held = Vec::new();
        if !self.align(id, &*cut, log, &mut held).await? {
            return self.abort_chunk(id, snapshots, held, None).await;
        }
        let chunk = match self.read_chunk(id, snapshots).await {
            Ok(chunk) => chunk,
            Err(error) => return self.abort_chunk(id, snapshots, held, Some(error)).await,
        };
        let (visible, invisible): (Vec<_>, Vec<_>) = held
            .into_iter()
            .partition(|(visibility, _)| *visibility == SnapshotVisibility::Visible);
        let version = self.tables[&id].version;
        for (_, transaction) in visible {
            self.forward(transaction).await?;
        }
        // Too many key changes restart the snapshot.
        if self.tables[&id].version == version {
            self.forward_chunk(id, chunk, snapshots).await?;
        }
        for (_, transaction) in invisible {
            self.forward(transaction).await?;
        }
        self.end_transaction().await
    }

    async fn abort_chunk(
        &mut self,
        id: ObjectId,
        snapshots: &mut SnapshotReader,
        held: Vec<(SnapshotVisibility, CdcTransaction<CdcStep>)>,
        error: Option<Error>,
    ) -> Result<()> {
        if let Some(table) = self.tables.get_mut(&id) {
            table.next_chunk_at = clock::now() + SHORT_WAIT;
            error.iter().for_each(|error| table.fail_chunk(error));
        }
        if let Some(mut database) = snapshots.database.take().filter(|_| error.is_none()) {
            snapshots.database = database.end().await.ok().map(|()| database);
        }
        for (_, transaction) in held {
            self.apply(transaction).await?;
        }
        Ok(())
    }

    /// Reads the log up to a snapshot, holding back all transactions from the first that may be
    /// invisible in it. Returns `false` if the snapshot is unusable.
    async fn align(
        &mut self,
        id: ObjectId,
        cut: &dyn AnySnapshot,
        log: &mut CdcLog,
        held: &mut Vec<(SnapshotVisibility, CdcTransaction<CdcStep>)>,
    ) -> Result<bool> {
        let (Some(table), Some(mut ahead)) = (self.tables.get_mut(&id), self.position.clone())
        else {
            return Ok(false);
        };
        table.applied.retain(|step| cut.sees(step) != SnapshotVisibility::Visible);
        if !table.applied.is_empty() || !cut.covers(&ahead) {
            return Ok(false);
        }
        let (name, has_key, version) = (table.name.clone(), table.has_key(), table.version);
        let mut is_unknown = false;
        let deadline = clock::now() + LONG_WAIT;
        while ahead.offset() < cut.end() {
            if held.is_empty() && clock::now() > deadline {
                // The log is far behind. The slot must be acknowledged while it catches up.
                return Ok(false);
            }
            if log.is_empty() && self.outbox.deadline().is_some() {
                self.flush(false).await?;
            }
            let mut transaction = log.next().await?;
            ahead.advance(&transaction.step);
            // A transaction that is applied again must be followed by all later ones.
            let visibility =
                if is_unknown { SnapshotVisibility::Unknown } else { cut.sees(&transaction.step) };
            is_unknown = visibility == SnapshotVisibility::Unknown;
            if visibility == SnapshotVisibility::Visible && held.is_empty() {
                self.apply(transaction).await?;
                if self.has_schema_changes || self.must_reopen {
                    return Ok(false);
                }
                continue;
            }
            let is_ambiguous = is_unknown && !has_key && transaction.touches(&name);
            let bytes: usize =
                held.iter().map(|(_, held)| held.rows.bytes(|_| true)).sum::<usize>()
                    + transaction.rows.bytes(|_| true);
            let is_too_much = held.len() == MAX_HELD
                || bytes > self.context.transaction_bytes
                || self.is_large(&transaction);
            let is_usable = !is_ambiguous
                && !is_too_much
                && transaction.effects.is_empty()
                && transaction.rows.new_layouts().next().is_none();
            transaction.leave_queue();
            held.push((visibility, transaction));
            if !is_usable {
                return Ok(false);
            }
        }
        Ok(self.tables.get(&id).is_some_and(|table| {
            table.version == version && table.is_copying() && !table.is_waiting()
        }))
    }

    /// `None`: nothing is read here.
    async fn read_chunk(
        &mut self,
        id: ObjectId,
        snapshots: &mut SnapshotReader,
    ) -> Result<Option<SnapshotChunk>> {
        let (table, database) = (&self.tables[&id], snapshots.database(&self.options).await?);
        let definition = &table.snapshot_definition()?;
        if !table.has_key() {
            return Ok(None);
        }
        let mut chunk = SnapshotChunk {
            rows: PacketSpool::new(Arc::new(self.context.spool_dir.clone())),
            count: 0,
            last_key: Vec::new(),
            is_last: true,
            rereads: 0,
        };
        if table.state.copies {
            let layout = Arc::new(PacketLayout::default());
            let after = if let SnapshotPhase::Copying(after) = &table.state.phase {
                after.as_slice()
            } else {
                &[]
            };
            let paced = self.rate_limit.map_or(usize::MAX, |limit| (limit as usize / 4).max(1));
            let limit = table.chunk_rows.min(table.options.batch_size).min(paced);
            let take = |packet: CdcPacket| {
                chunk.count += packet.rows;
                chunk.rows.push_packet(&layout, packet)
            };
            chunk.last_key =
                read(database, definition, SnapshotRows::After(after, limit), take).await?;
            if chunk.count == 0 {
                chunk.last_key = after.to_vec();
            }
            (chunk.is_last, chunk.rereads) = (chunk.count < limit, table.state.rereads.len());
            if chunk.rereads > 0 {
                read(database, definition, SnapshotRows::Keys(&table.state.rereads), |packet| {
                    chunk.rows.push_packet(&layout, packet)
                })
                .await?;
            }
        }
        database.end().await?;
        Ok(Some(chunk))
    }

    async fn forward_chunk(
        &mut self,
        id: ObjectId,
        chunk: Option<SnapshotChunk>,
        snapshots: &mut SnapshotReader,
    ) -> Result<()> {
        let table = self
            .tables
            .get_mut(&id)
            .ok_or_else(|| Error::internal("a table was removed during a snapshot chunk"))?;
        let definition = table.snapshot_definition()?;
        let numbers = Vec::from_iter(definition.columns.iter().map(|column| column.number));
        let header = table.header(numbers.iter().copied(), None);
        if table.state.phase == SnapshotPhase::Pending {
            let state = &mut table.state;
            (state.phase, state.follows, state.is_requested) =
                (SnapshotPhase::Copying(Vec::new()), true, false);
            state.generation += u64::from(state.deletes_rows());
            if !state.is_partial() {
                table.has_rejected = Some(false);
                self.outbox
                    .push(table.envelope(), &CdcPacket { bytes: header.clone(), rows: 0 })
                    .await?;
            }
        }
        (table.is_dirty, table.last_error, table.next_chunk_at) = (true, None, clock::now());
        let Some(chunk) = chunk else {
            let mut database = snapshots
                .database
                .take()
                .ok_or_else(|| Error::internal("a scan has no snapshot"))?;
            let (sender, packets) = mpsc::channel(4);
            let task = OwnedTask(spawn::source(async move {
                database.read(&definition, SnapshotRows::All, sender).await.map(drop)
            }));
            snapshots.scan = Some(KeylessScan {
                table: id,
                generation: table.state.generation,
                numbers,
                packets,
                task,
            });
            return Ok(());
        };
        let bytes = chunk.rows.bytes(|_| true);
        table.chunk_rows =
            (chunk.count * CHUNK_BYTES / bytes.max(1)).min(table.chunk_rows * 8).max(1);
        for packet in chunk.rows.into_packets() {
            self.outbox.push_as(table.envelope(), &header, &packet?.packet).await?;
        }
        table.state.rows += chunk.count as u64;
        table.state.rereads.drain(..chunk.rereads);
        table.state.phase = SnapshotPhase::Copying(chunk.last_key);
        if chunk.is_last && table.state.rereads.is_empty() {
            table.finish_copy();
        }
        Ok(())
    }

    /// The table of a scan, unless that is outdated.
    fn scanned_table(&mut self, scan: &KeylessScan) -> Option<&mut CdcTable> {
        let table = self.tables.get_mut(&scan.table)?;
        (matches!(table.state.phase, SnapshotPhase::Copying(_))
            && table.state.generation == scan.generation)
            .then_some(table)
    }

    /// Handles a result of [`SnapshotReader::scanned`]. Returns whether the scan has ended.
    pub(super) async fn take_scanned(
        &mut self,
        packet: Result<Option<CdcPacket>>,
        snapshots: &mut SnapshotReader,
    ) -> Result<bool> {
        let scan = snapshots.scan.take();
        let Some(table) = scan.as_ref().and_then(|scan| self.scanned_table(scan)) else {
            return Ok(true);
        };
        match packet {
            Ok(Some(packet)) => {
                (table.state.rows, table.is_dirty) = (table.state.rows + packet.rows as u64, true);
                let envelope = table.envelope();
                let header =
                    table.header(scan.iter().flat_map(|scan| &scan.numbers).copied(), None);
                self.outbox.push_as(envelope, &header, &packet).await?;
                self.end_transaction().await?;
                snapshots.scan = scan;
            }
            Ok(None) => table.finish_copy(),
            Err(error) => table.fail_chunk(&error),
        }
        Ok(snapshots.scan.is_none())
    }
}
