//! The sink log: buffers changes durably until they are delivered.
//!
//! Each checkpoint consolidates the changes since the last one by key and appends them in its own
//! epoch. The target thus gets only committed changes, each logged once, and a slow target does not
//! delay barriers. Delivered rows are deleted at the next checkpoints.
//! The log is a singleton, so positions are totally ordered.

use crate::arrivals::ArrivalTimes;
use crate::sink_watch::SinkWatches;
use crate::spilling::{DivisibleInput, SuspendedEpoch};
use crate::state::consolidation::{ConsolidatedChunk, ConsolidatedRow};
use crate::state::write::StateTable;
use crate::time::derive::CompiledBound;
use crate::{OpContext, Operator, OperatorStep, StateRequest, StateRows};
use arrow::array::{
    ArrayRef, AsArray, BinaryArray, Int16Array, Int64Array, UInt32Array, new_null_array,
};
use arrow::datatypes::{Int64Type, SchemaRef};
use eddyline_protocol::error_record::MAX_RECORDS_PER_EPOCH;
use eddyline_protocol::plan::{SinkLog, SinkMode, change};
use eddyline_protocol::table::KeyColumn;
use eddyline_protocol::{Barrier, BarrierKind, ErrorRecord, TableDesc, TableWrite};
use eddyline_types::chunk::take_rows;
use eddyline_types::sql_types::NUMERIC;
use eddyline_types::{Chunk, Epoch, Error, Result};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Rows of one write.
const WRITE_BATCH_ROWS: usize = 1 << 15;
/// Values of delivered rows that a checkpoint deletes beyond its new ones. A tombstone takes memory
/// for every column.
const TRUNCATED_VALUES: usize = 4 << 20;
/// How soon a truncation that is unfinished asks for a barrier.
const TRUNCATION_PAUSE_MICROS: u64 = 250_000;
/// Positions whose event times are kept while the target is behind.
const MAX_EVENT_TIMES: usize = 1024;

/// The weight of a row that says only that the target may have its key, from a predecessor. The key
/// is deleted unless the same epoch puts it. Real weights are far smaller, so sums stay apart.
pub const INHERITED_KEY: i64 = -(1 << 32);

/// The event time of each column that has a watermark.
pub type EventTimes = Vec<(usize, i64)>;

/// A sink's log positions and rejected rows, shared by the log writer and the delivery task.
#[derive(Debug, Default)]
pub struct SinkLogProgress {
    /// The next position of the log, checkpoints under way included.
    pub written: AtomicI64,
    /// All changes before this position are delivered.
    pub delivered: AtomicI64,
    pub watches: SinkWatches,
    rejected: Mutex<PendingRejections>,
    arrivals: Mutex<ArrivalTimes>,
    /// By the position that the log had reached, ascending.
    event_times: Mutex<VecDeque<(i64, EventTimes)>>,
}

/// Rows that the target has rejected, on their way to the errors table.
#[derive(Debug, Default)]
struct PendingRejections {
    /// By position.
    waiting: BTreeMap<i64, ErrorRecord>,
    /// The last checkpoint that recorded any.
    recorded_in: Epoch,
}

impl SinkLogProgress {
    fn rejected(&self) -> MutexGuard<'_, PendingRejections> {
        self.rejected.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn arrivals(&self) -> MutexGuard<'_, ArrivalTimes> {
        self.arrivals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// When the oldest undelivered change reached the sink, in Unix milliseconds.
    pub fn waiting_since(&self) -> Option<u64> {
        self.arrivals()
            .oldest(self.delivered.load(Ordering::Relaxed), self.written.load(Ordering::Relaxed))
    }

    fn note_event_times(&self, position: i64, times: EventTimes) {
        let mut all = self.event_times.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() == MAX_EVENT_TIMES || all.back().is_some_and(|(last, _)| *last == position) {
            all.pop_back();
        }
        all.push_back((position, times));
    }

    /// The latest known event times that are lower bounds for all changes from `position` on.
    /// Earlier entries are discarded.
    pub fn event_times(&self, position: i64) -> Option<EventTimes> {
        let mut all = self.event_times.lock().unwrap_or_else(PoisonError::into_inner);
        let latest = all.partition_point(|(reached, _)| *reached <= position).checked_sub(1)?;
        all.drain(..latest);
        all.front().map(|(_, times)| times.clone())
    }

    /// The change at a position is to be recorded as an error. It stays in the log until then.
    pub fn reject(&self, position: i64, record: ErrorRecord) {
        self.rejected().waiting.insert(position, record);
    }

    /// Rejected rows that no checkpoint has taken yet.
    pub fn unrecorded(&self) -> usize {
        self.rejected().waiting.len()
    }

    /// Whether all rejected rows are in the errors table as of this epoch.
    pub fn is_recorded(&self, committed: Epoch) -> bool {
        let rejected = self.rejected();
        rejected.waiting.is_empty() && rejected.recorded_in <= committed
    }

    /// Takes as many records as one epoch keeps. Returns the position before which the log may be
    /// dropped.
    fn take_records(&self, epoch: Epoch, records: &mut Vec<ErrorRecord>) -> i64 {
        // Read first: a row is rejected before the position passes it.
        let delivered = self.delivered.load(Ordering::Relaxed);
        let mut rejected = self.rejected();
        if !rejected.waiting.is_empty() {
            rejected.recorded_in = epoch;
        }
        // The other half is left to the operators before this one.
        records.extend(
            std::iter::from_fn(|| rejected.waiting.pop_first())
                .take(MAX_RECORDS_PER_EPOCH / 2)
                .map(|(_, record)| record),
        );
        rejected.waiting.keys().next().map_or(delivered, |first| delivered.min(*first))
    }
}

/// Appends to and truncates a sink's log.
pub struct SinkLogWriter {
    log: StateTable,
    progress: StateTable,
    /// Gives the keys by which changes are summed.
    rows: StateTable,
    schema: SchemaRef,
    mode: SinkMode,
    handover: Arc<SinkLogProgress>,
    watermarks: Vec<(usize, CompiledBound)>,
    /// Changes since the last checkpoint.
    changes: Vec<Chunk>,
    next: i64,
    /// The first position that is still in the log.
    first: i64,
    first_epoch: Option<i64>,
    loaded: bool,
    is_watchable: bool,
    /// When to go on, if delivered rows are left after the last checkpoint.
    truncates_at: Option<u64>,
}

impl SinkLogWriter {
    /// A writer of a sink whose rows have the given schema.
    pub fn new(
        node: &SinkLog,
        target_is_table: bool,
        schema: SchemaRef,
        table: &dyn Fn(eddyline_types::TableId) -> Result<TableDesc>,
        handover: Arc<SinkLogProgress>,
    ) -> Result<Self> {
        handover.watches.reset(None, 0);
        let log = table(node.changes)?;
        // A table would apply the deletion of key 1.00 to the new row of key 1.0.
        let is_canonical = |at: usize| {
            target_is_table
                && node.mode == SinkMode::Upserts
                && *schema.field(at).data_type() == NUMERIC
        };
        let key = node
            .key
            .iter()
            .map(|at| KeyColumn { is_canonical: is_canonical(*at), ..KeyColumn::ascending(*at) })
            .collect();
        let rows = TableDesc { schema: schema.clone(), key, distribution: 0, ..log.clone() };
        Ok(SinkLogWriter {
            log: StateTable::new(log)?,
            progress: StateTable::new(table(node.progress)?)?,
            rows: StateTable::new(rows)?,
            schema,
            mode: node.mode,
            handover,
            watermarks: node
                .watermarks
                .iter()
                .map(|(column, bound)| Ok((*column, CompiledBound::new(bound)?)))
                .collect::<Result<_>>()?,
            changes: Vec::new(),
            next: 0,
            first: 0,
            first_epoch: None,
            loaded: false,
            is_watchable: false,
            truncates_at: None,
        })
    }

    /// Appends rows with their change kinds.
    fn append(
        &mut self,
        columns: &[ArrayRef],
        changes: Vec<i16>,
        cx: &mut OpContext,
    ) -> Result<()> {
        let rows = changes.len();
        let positions = Int64Array::from_iter_values(self.next..self.next + rows as i64);
        self.next += rows as i64;
        self.handover.watches.record(columns, self.next)?;
        let mut all: Vec<ArrayRef> = vec![Arc::new(positions), Arc::new(Int16Array::from(changes))];
        all.extend(columns.iter().cloned());
        let keys = self.log.keys(&all, rows)?;
        cx.writes.push(TableWrite {
            table: self.log.desc.id,
            keys,
            rows: self.log.batch(all, rows)?,
            tombstones: None,
        });
        Ok(())
    }

    /// Appends what `VERIFY SINK .. REPAIR` sends again.
    fn append_resent(&mut self, cx: &mut OpContext) -> Result<()> {
        for chunk in self.handover.watches.take_resent().iter().filter(|of| !of.is_empty()) {
            let kind = |row| if chunk.weight(row) > 0 { change::PUT } else { change::DELETE };
            self.append(chunk.batch().columns(), (0..chunk.num_rows()).map(kind).collect(), cx)?;
        }
        self.handover.watches.end_resending();
        Ok(())
    }

    fn append_new_rows(&mut self, chunk: &Chunk, cx: &mut OpContext) -> Result<()> {
        if chunk.weights().is_none_or(|w| w.iter().all(|w| *w == 1)) {
            return self.append(chunk.batch().columns(), vec![change::PUT; chunk.num_rows()], cx);
        }
        let mut picks = Vec::new();
        for row in 0..chunk.num_rows() {
            let times = usize::try_from(chunk.weight(row))
                .map_err(|_| Error::internal("an append-only sink received a retraction"))?;
            picks.extend(std::iter::repeat_n(row as u32, times));
        }
        self.append_picked(chunk, &picks, vec![change::PUT; picks.len()], cx)
    }

    fn append_picked(
        &mut self,
        rows: &Chunk,
        picks: &[u32],
        changes: Vec<i16>,
        cx: &mut OpContext,
    ) -> Result<()> {
        for (picks, changes) in picks.chunks(WRITE_BATCH_ROWS).zip(changes.chunks(WRITE_BATCH_ROWS))
        {
            let taken = take_rows(rows.batch(), &UInt32Array::from(picks.to_vec()))?;
            self.append(taken.columns(), changes.to_vec(), cx)?;
        }
        Ok(())
    }

    /// One change per key.
    fn append_net(&mut self, net: &ConsolidatedChunk, cx: &mut OpContext) -> Result<()> {
        let (mut picks, mut changes) = (Vec::new(), Vec::new());
        for group in net.order.chunk_by(|_, next| next.repeats) {
            if group.iter().any(|row| row.weight < INHERITED_KEY / 2) {
                let put = group.iter().find(|row| row.weight.rem_euclid(INHERITED_KEY) == 1);
                picks.push(put.unwrap_or(&group[0]).row);
                changes.push(if put.is_some() { change::PUT } else { change::DELETE });
                continue;
            }
            let (new, old): (Vec<&ConsolidatedRow>, Vec<&ConsolidatedRow>) =
                group.iter().partition(|l| l.weight > 0);
            if self.mode == SinkMode::Puts {
                for row in new {
                    picks.extend(std::iter::repeat_n(row.row, row.weight as usize));
                }
                continue;
            }
            if new.len() > 1 || old.len() > 1 || group.iter().any(|l| l.weight.abs() > 1) {
                let row = crate::row_errors::row_json(net.rows.batch(), group[0].row as usize)
                    .unwrap_or_default();
                return Err(
                    Error::internal("a sink would have two rows with one key").with_detail(row)
                );
            }
            match (old.first(), new.first(), self.mode) {
                (Some(old), Some(new), SinkMode::Pairs) => {
                    picks.extend([old.row, new.row]);
                    changes.extend([change::BEFORE, change::AFTER]);
                }
                (_, Some(new), _) => {
                    picks.push(new.row);
                    changes.push(change::PUT);
                }
                (Some(old), None, _) => {
                    picks.push(old.row);
                    changes.push(change::DELETE);
                }
                (None, None, _) => {}
            }
        }
        if self.mode == SinkMode::Puts {
            changes = vec![change::PUT; picks.len()];
        }
        if self.has_key_variants() {
            let (deletes, others): (Vec<_>, Vec<_>) =
                picks.into_iter().zip(changes).partition(|(_, kind)| *kind == change::DELETE);
            (picks, changes) = deletes.into_iter().chain(others).unzip();
        }
        self.append_picked(&net.rows, &picks, changes, cx)
    }

    /// Whether the target may take a deleted key and a new one for equal, such as 1 day and 24
    /// hours.
    fn has_key_variants(&self) -> bool {
        let mut types = self.rows.desc.key.iter().map(|key| self.schema.field(key.column));
        types.any(|field| eddyline_types::key::has_variants(field.data_type()))
    }

    /// Publishes the event times if all rows so far are in the log.
    fn note_event_times(&self, cx: &OpContext) -> Result<()> {
        if !self.watermarks.is_empty() && self.changes.is_empty() {
            let times = self
                .watermarks
                .iter()
                .map(|(column, bound)| Ok((*column, bound.event_time(&cx.watermarks)?)));
            self.handover.note_event_times(self.next, times.collect::<Result<_>>()?);
        }
        Ok(())
    }

    /// Drops what was delivered.
    fn drop_positions(&mut self, gone: Range<i64>, cx: &mut OpContext) -> Result<()> {
        let mut start = gone.start;
        while start < gone.end {
            let end = gone.end.min(start + WRITE_BATCH_ROWS as i64);
            let rows = (end - start) as usize;
            let mut columns: Vec<ArrayRef> = vec![
                Arc::new(Int64Array::from_iter_values(start..end)),
                Arc::new(Int16Array::from(vec![0; rows])),
            ];
            columns
                .extend(self.schema.fields().iter().map(|f| new_null_array(f.data_type(), rows)));
            let keys = self.log.keys(&columns, rows)?;
            let tombstones = Some(vec![true; rows].into());
            cx.writes.push(TableWrite {
                table: self.log.desc.id,
                keys,
                rows: self.log.batch(columns, rows)?,
                tombstones,
            });
            start = end;
        }
        self.first = gone.end;
        Ok(())
    }
}

impl Operator for SinkLogWriter {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        self.changes.push(chunk);
        Ok(())
    }

    fn step(&mut self, _cx: &mut OpContext) -> Result<OperatorStep> {
        if !std::mem::replace(&mut self.loaded, true) {
            return Ok(OperatorStep::Need(vec![StateRequest::Load(self.progress.desc.id)]));
        }
        Ok(OperatorStep::Done)
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        if rows.rows.num_rows() > 0 {
            let value =
                |column: usize| rows.rows.column(column).as_primitive::<Int64Type>().value(0);
            (self.next, self.first, self.first_epoch) = (value(0), value(1), Some(value(2)));
            self.handover.written.store(self.next, Ordering::Relaxed);
            self.handover.delivered.fetch_max(self.first, Ordering::Relaxed);
        }
        Ok(())
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        let head = self.handover.delivered.load(Ordering::Relaxed);
        // A backlog from before a restart counts from the first barrier.
        for position in (head < self.next && self.handover.waiting_since().is_none())
            .then_some(head)
            .into_iter()
            .chain(self.changes.first().map(|_| self.next))
        {
            self.handover.arrivals().note(position, cx.now_micros / 1000, head);
        }
        if !std::mem::replace(&mut self.is_watchable, true) {
            self.handover.watches.reset(Some(self.rows.desc.clone()), self.next);
        }
        cx.is_changed |= self.handover.watches.expire(cx.now_micros) || self.truncates_at.is_some();
        self.truncates_at = self.truncates_at.map(|_| cx.now_micros + TRUNCATION_PAUSE_MICROS);
        let may_cancel_out = barrier.kind == BarrierKind::Spill && self.mode != SinkMode::Appends;
        if !barrier.writes_state()
            || may_cancel_out
                && ConsolidatedChunk::hold(&self.rows, &self.schema, &mut self.changes)?
        {
            return self.note_event_times(cx);
        }
        // Delivered rows are committed, so they precede this checkpoint's rows in the log.
        let delivered = self.handover.take_records(barrier.epoch, &mut cx.errors).min(self.next);
        let before = (self.next, self.first, self.first_epoch);
        let changes = std::mem::take(&mut self.changes);
        if delivered > self.first {
            let most = TRUNCATED_VALUES / self.log.desc.schema.fields().len()
                + changes.iter().map(Chunk::num_rows).sum::<usize>();
            self.drop_positions(self.first..delivered.min(self.first + most as i64), cx)?;
        }
        self.truncates_at =
            (delivered > self.first).then_some(cx.now_micros + TRUNCATION_PAUSE_MICROS);
        self.append_resent(cx)?;
        if self.mode == SinkMode::Appends {
            for chunk in &changes {
                self.append_new_rows(chunk, cx)?;
            }
        } else if !changes.is_empty() {
            let net = ConsolidatedChunk::of(&self.rows, &self.schema, changes)?;
            self.append_net(&net, cx)?;
        }
        self.handover.written.store(self.next, Ordering::Relaxed);
        // The changes may have cancelled out.
        self.handover.arrivals().truncate(self.next);
        let first_epoch = *self.first_epoch.get_or_insert(barrier.epoch.0 as i64);
        if before != (self.next, self.first, Some(first_epoch)) {
            let row = [self.next, self.first, first_epoch]
                .map(|n| Arc::new(Int64Array::from(vec![n])) as ArrayRef);
            cx.writes.extend(self.progress.write(row.into(), &[false])?);
        }
        self.note_event_times(cx)
    }

    fn divisible(&mut self) -> Option<&mut dyn DivisibleInput> {
        // With such keys, all deletions must precede all other changes.
        if self.mode != SinkMode::Appends && self.has_key_variants() { None } else { Some(self) }
    }

    fn next_timer(&self) -> Option<u64> {
        self.truncates_at
    }

    fn is_sink(&self) -> bool {
        true
    }

    fn state_rows(&self) -> usize {
        (self.next - self.first) as usize
    }

    fn memory_bytes(&self) -> usize {
        self.changes.iter().map(Chunk::size_bytes).sum::<usize>()
            + self.handover.watches.memory_bytes()
    }
}

impl DivisibleInput for SinkLogWriter {
    fn part_keys(&self, _port: usize, chunk: &Chunk) -> Result<Option<BinaryArray>> {
        let keys = || self.rows.keys(chunk.batch().columns(), chunk.num_rows());
        (self.mode != SinkMode::Appends).then(keys).transpose()
    }

    fn suspend(&mut self) -> Result<SuspendedEpoch> {
        Ok(SuspendedEpoch::returning(0, &mut self.changes))
    }
}
