//! Hash aggregate: folds weighted rows into one record per group, and emits -old +new once per
//! changed group and epoch.
//!
//! A record is a row of words in a [`KeyTable`]: the key, flags, the row count, then the words of
//! each call's accumulator (reading order: [`records`], [`functions`], [`call`], then [`multiset`]
//! for calls that keep their values). The first change of a group in an epoch copies its record to
//! `old`; after the barrier, old and new values are computed column by column, a bounded number of
//! groups a step. State rows are written at checkpoints only, for the groups that changed since the
//! last one.
//!
//! See [`cache_miss`] for non-resident groups, [`window_close`] for window close and [`partial`]
//! for two-phase aggregation.
//!
//! Invariant: at every barrier the sum of all that was emitted is the aggregate of the sum of all
//! input. A group exists while its row count is positive; the global group (no group columns)
//! always.

mod cache_miss;
mod call;
mod counts;
mod distinct;
mod functions;
mod multiset;
mod partial;
mod records;
mod value;
mod window_close;

pub use partial::PartialAgg;

use super::spilling::DivisibleInput;
use super::state::deferred_chunks::DeferredChunks;
use super::state::keys::KeyTable;
use super::state::write::StateTable;
use super::time::expiry::ExpiryRule;
use super::{OpContext, Operator, OperatorStep, StateRows, row_errors};
use crate::equality::not_distinct;
use arrow::array::{
    Array, ArrayRef, BinaryArray, BooleanArray, Int64Array, RecordBatch, RecordBatchOptions,
};
use arrow::compute::{and, filter};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use call::CompiledAggCalls;
use eddyline_protocol::plan::AggNode;
use eddyline_protocol::{Barrier, BarrierKind, TableDesc};
use eddyline_types::{Chunk, Error, Result, TableId};
use std::sync::Arc;
use window_close::WindowCloser;

/// Word with the flags below.
const FLAGS: usize = 1;
/// Word with the number of rows.
const ROWS: usize = 2;
/// First word of the calls.
const CALLS: usize = 3;
/// Changed in this epoch: its old record is in `old`.
const DIRTY: u64 = 1;
/// Changed since the last checkpoint.
const CHANGED: u64 = 2;
/// Its row is in the state table.
const PERSISTED: u64 = 4;
/// The global row was emitted.
const EMITTED: u64 = 8;
/// The record is in use.
const USED: u64 = 16;
/// Bit offset, above the flags, of the checkpoint number at which the group last changed.
const CHANGED_AT: u32 = 32;

/// Rows folded at a time, so that their records stay in the L2 cache from the lookup to the last
/// accumulator.
const BLOCK_ROWS: usize = 1024;
/// Groups of one output chunk: two rows each.
const GROUPS_PER_STEP: usize = 2048;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AggPhase {
    Start,
    Loading,
    Input,
    /// Emits dirty groups from this position on, then (for a checkpoint) writes.
    Emitting {
        next: usize,
        checkpoint: bool,
    },
}

/// The incremental GROUP BY operator.
pub struct HashAgg {
    group: Vec<usize>,
    table: StateTable,
    keys: KeyTable,
    calls: CompiledAggCalls,
    /// The input is the state rows of a partial aggregate.
    is_final_phase: bool,
    schema: SchemaRef,
    phase: AggPhase,
    slots: Vec<u32>,
    /// Groups changed in this epoch, and their records as they were before.
    dirty: Vec<u32>,
    old: Vec<u64>,
    /// Groups changed since the last checkpoint.
    changed: Vec<u32>,
    /// All groups of the table are in memory, so a miss needs no read.
    resident: bool,
    /// Positions in `dirty` of groups whose rows were not read.
    unread: Vec<u32>,
    /// The pending read: table keys, and positions in `dirty`.
    requested: Option<(BinaryArray, Vec<u32>)>,
    /// Rows of groups whose values were not read.
    waiting: DeferredChunks,
    /// Checkpoints since the start.
    checkpoints: u32,
    /// With EMIT ON WINDOW CLOSE.
    closer: Option<WindowCloser>,
    /// Groups to evict after the checkpoint, ascending.
    expired: Vec<u32>,
}

impl HashAgg {
    /// An aggregate over chunks of schema `input`; `tables` finds the descriptors of its state.
    pub fn new(
        node: &AggNode,
        input: &Schema,
        output: SchemaRef,
        tables: &dyn Fn(TableId) -> Result<TableDesc>,
    ) -> Result<Self> {
        let types: Vec<DataType> =
            node.group.iter().map(|c| input.field(*c).data_type().clone()).collect();
        let calls = CompiledAggCalls::new(
            &node.calls,
            node.partial_input.as_deref().unwrap_or(input),
            node.append_only,
            tables,
        )?;
        let mut keys = KeyTable::new(&types, calls.stride - 1)?;
        if node.group.is_empty() {
            keys.record_mut(0)[FLAGS] = USED;
        }
        Ok(HashAgg {
            group: node.group.clone(),
            table: StateTable::new(tables(node.state)?)?,
            keys,
            calls,
            is_final_phase: node.partial_input.is_some(),
            schema: row_errors::nullable(&output),
            phase: AggPhase::Start,
            slots: Vec::new(),
            dirty: Vec::new(),
            old: Vec::new(),
            changed: Vec::new(),
            resident: true,
            unread: Vec::new(),
            requested: None,
            waiting: DeferredChunks::default(),
            checkpoints: 0,
            closer: node.closes.as_ref().map(WindowCloser::new).transpose()?,
            expired: Vec::new(),
        })
    }

    fn is_global(&self) -> bool {
        self.group.is_empty()
    }

    /// Copies the records of groups that change for the first time in this epoch.
    fn save_old_records(&mut self, slots: &[u32]) {
        let stride = self.keys.stride();
        let now = u64::from(self.checkpoints) << CHANGED_AT;
        let words = self.keys.words_mut();
        for slot in slots {
            let at = *slot as usize * stride;
            let flags = words[at + FLAGS];
            if flags & DIRTY == 0 {
                if flags & USED == 0 && !self.resident {
                    self.unread.push(self.dirty.len() as u32);
                }
                self.dirty.push(*slot);
                self.old.extend_from_slice(&words[at..at + stride]);
                if flags & CHANGED == 0 {
                    self.changed.push(*slot);
                }
                words[at + FLAGS] = u64::from(flags as u32) | now | DIRTY | CHANGED | USED;
            }
        }
    }

    /// Folds rows into their groups.
    fn fold(&mut self, chunk: &Chunk) -> Result<()> {
        let columns: Vec<ArrayRef> = self.group.iter().map(|c| chunk.column(*c).clone()).collect();
        let mut slots = std::mem::take(&mut self.slots);
        self.keys.find_or_insert(&columns, chunk.num_rows(), &mut slots)?;
        self.save_old_records(&slots);
        match self.is_final_phase {
            true => self.calls.merge(
                self.keys.words_mut(),
                &slots,
                &chunk.batch().columns()[self.group.len()..],
            )?,
            false => self.calls.update(self.keys.words_mut(), &slots, chunk)?,
        }
        self.slots = slots;
        Ok(())
    }

    fn fold_blocks(&mut self, chunk: &Chunk) -> Result<()> {
        if chunk.num_rows() <= BLOCK_ROWS {
            return self.fold(chunk);
        }
        for start in (0..chunk.num_rows()).step_by(BLOCK_ROWS) {
            self.fold(&chunk.slice(start, BLOCK_ROWS.min(chunk.num_rows() - start)))?;
        }
        Ok(())
    }

    fn exists(&self, record: &[u64], old: bool) -> bool {
        if self.is_global() {
            !old || record[FLAGS] & EMITTED != 0
        } else {
            record[ROWS] as i64 > 0
        }
    }

    /// The changes of a range of dirty groups: all -old, then all +new.
    fn emit(&mut self, from: usize, to: usize, cx: &mut OpContext) -> Result<Option<Chunk>> {
        let stride = self.keys.stride();
        let groups = &self.dirty[from..to];
        let n = groups.len();
        self.keys.touch_records(groups);
        for slot in groups {
            let record = self.keys.record_mut(*slot);
            record[FLAGS] &= !DIRTY;
            self.calls.settle(*slot, record)?;
        }
        // Old records first, then the new ones: one pass over both for every column.
        let mut records = Vec::with_capacity(2 * n * stride);
        records.extend_from_slice(&self.old[from * stride..to * stride]);
        groups.iter().for_each(|slot| records.extend_from_slice(self.keys.record(*slot)));
        let exists: Vec<bool> =
            records.chunks_exact(stride).enumerate().map(|(i, r)| self.exists(r, i < n)).collect();
        let (columns, overflows) = self.calls.results(&records)?;
        let twice: Vec<u32> = groups.iter().chain(groups).copied().collect();
        let keys = self.keys.key_columns(&twice)?;
        self.record_overflows(&keys, &overflows, &exists, cx)?;
        let keep = kept_rows(&columns, &exists, n)?;
        if self.is_global() {
            self.keys.record_mut(0)[FLAGS] |= EMITTED;
        }
        let columns = keys.into_iter().chain(columns);
        let weights = |n: usize, olds: usize| -> Int64Array {
            (0..n).map(|i| if i < olds { -1 } else { 1 }).collect::<Vec<i64>>().into()
        };
        let (columns, weights) = match keep {
            None => (columns.collect::<Vec<_>>(), weights(2 * n, n)),
            Some(keep) => {
                let olds = keep.slice(0, n).true_count();
                let kept = keep.true_count();
                if kept == 0 {
                    return Ok(None);
                }
                (columns.map(|c| filter(&c, &keep)).collect::<Result<_, _>>()?, weights(kept, olds))
            }
        };
        Ok(Some(Chunk::new(RecordBatch::try_new(self.schema.clone(), columns)?, weights)?))
    }

    /// A sum that overflows its type is NULL. The error is recorded when the overflow first occurs.
    fn record_overflows(
        &self,
        keys: &[ArrayRef],
        overflows: &[Vec<usize>],
        exists: &[bool],
        cx: &mut OpContext,
    ) -> Result<()> {
        let n = exists.len() / 2;
        for (call, over) in self.calls.texts().zip(overflows).filter(|(_, over)| !over.is_empty()) {
            for row in over.iter().filter(|r| **r >= n && exists[**r]) {
                if !(exists[row - n] && over.contains(&(row - n))) {
                    let fields = self.schema.fields()[..keys.len()].to_vec();
                    let options = RecordBatchOptions::new().with_row_count(Some(2 * n));
                    let batch = RecordBatch::try_new_with_options(
                        Arc::new(Schema::new(fields)),
                        keys.to_vec(),
                        &options,
                    )?;
                    row_errors::record_overflow(cx, call, &batch, *row);
                }
            }
        }
        Ok(())
    }

    /// Writes the groups changed since the last checkpoint and deletes empty ones.
    fn write(&mut self, cx: &mut OpContext) -> Result<()> {
        let stride = self.keys.stride();
        let mut changed = std::mem::take(&mut self.changed);
        // Sort by slot: random access to the records costs more than the sort.
        changed.sort_unstable();
        for sets in &mut self.calls.sets {
            cx.writes.extend(sets.checkpoint(&self.keys)?);
        }
        let (mut written, mut deleted, mut dead) =
            (Vec::with_capacity(changed.len()), Vec::with_capacity(changed.len()), Vec::new());
        let global = self.is_global();
        for slot in changed {
            let record = self.keys.record_mut(slot);
            let flags = record[FLAGS];
            let empty = !global && self.calls.is_zero(record);
            if !empty || flags & PERSISTED != 0 {
                written.push(slot);
                deleted.push(empty);
            }
            record[FLAGS] = flags & (EMITTED | u64::from(u32::MAX) << CHANGED_AT)
                | USED
                | if empty { 0 } else { PERSISTED };
            if empty && self.calls.sets.iter().all(|sets| sets.is_empty(slot)) {
                dead.push(slot);
            }
        }
        let mut columns = self.keys.key_columns(&written)?;
        let mut records = Vec::with_capacity(written.len() * stride);
        written.iter().for_each(|slot| records.extend_from_slice(self.keys.record(*slot)));
        columns.extend(self.calls.state(&records)?);
        cx.writes.extend(self.table.write(columns, &deleted)?);
        for slot in dead {
            self.keys.record_mut(slot)[FLAGS] = 0;
            self.keys.remove(slot);
        }
        self.keys.compact(|record| record[FLAGS] & USED != 0);
        self.calls.compact(self.keys.words_mut(), false);
        self.checkpoints = self.checkpoints.saturating_add(1);
        Ok(())
    }

    fn load_groups(&mut self, batch: &RecordBatch) -> Result<()> {
        let n = self.group.len();
        let columns = batch.columns();
        let mut slots = Vec::new();
        self.keys.find_or_insert(&columns[..n], batch.num_rows(), &mut slots)?;
        let emitted = if self.is_global() { EMITTED } else { 0 };
        slots
            .iter()
            .for_each(|slot| self.keys.record_mut(*slot)[FLAGS] = USED | PERSISTED | emitted);
        self.calls.merge(self.keys.words_mut(), &slots, &columns[n..])
    }

    fn load_values(&mut self, rows: &StateRows) -> Result<()> {
        let n = self.group.len();
        let mut slots = Vec::new();
        self.keys.find_or_insert(&rows.rows.columns()[..n], rows.rows.num_rows(), &mut slots)?;
        let stride = self.keys.stride();
        let words = self.keys.words_mut();
        slots.iter().for_each(|s| words[*s as usize * stride + FLAGS] |= USED);
        self.calls.load_values(words, &slots, rows.table, &rows.rows.columns()[n..])
    }
}

/// Which of the rows (n old, then n new) are emitted: those that exist, of groups whose values
/// differ. `None`: all.
fn kept_rows(columns: &[ArrayRef], exists: &[bool], n: usize) -> Result<Option<BooleanArray>> {
    let mut same: Option<BooleanArray> = None;
    for column in columns {
        let equal = not_distinct(&column.slice(0, n), &column.slice(n, n))?;
        same = Some(match same {
            Some(same) => and(&same, &equal)?,
            None => equal,
        });
        if same.as_ref().is_some_and(|s| s.true_count() == 0) {
            break;
        }
    }
    // Without calls (SELECT DISTINCT) only existence matters.
    let unchanged =
        |i: usize| exists[i] && exists[n + i] && same.as_ref().is_none_or(|s| s.value(i));
    let keep: BooleanArray = (0..2 * n).map(|i| Some(exists[i] && !unchanged(i % n))).collect();
    Ok((keep.true_count() < 2 * n).then_some(keep))
}

impl Operator for HashAgg {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        if self.must_wait(&chunk)? {
            self.waiting.push(0, chunk);
            return Ok(());
        }
        self.fold_blocks(&chunk)
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        if self.waiting.is_due() {
            let requests = self.request_values()?;
            if !requests.is_empty() {
                return Ok(OperatorStep::Need(requests));
            }
            for (_, chunk) in self.waiting.take() {
                self.fold_blocks(&chunk)?;
            }
        }
        match self.phase {
            AggPhase::Start => {
                self.phase = AggPhase::Loading;
                Ok(OperatorStep::Need(self.first_groups()))
            }
            AggPhase::Loading => {
                self.phase = AggPhase::Input;
                self.started()?;
                Ok(OperatorStep::Done)
            }
            AggPhase::Input => Ok(OperatorStep::Done),
            AggPhase::Emitting { mut next, checkpoint } => {
                if let Some(request) = self.request_state()? {
                    return Ok(OperatorStep::Need(vec![request]));
                }
                if let Some(mut closer) = self.closer.take() {
                    self.hold_changes();
                    let step = self.close(&mut closer, cx);
                    self.closer = Some(closer);
                    if let Some(step) = step? {
                        return Ok(step);
                    }
                }
                while next < self.dirty.len() {
                    let to = (next + GROUPS_PER_STEP).min(self.dirty.len());
                    let chunk = self.emit(next, to, cx)?;
                    next = to;
                    self.phase = AggPhase::Emitting { next, checkpoint };
                    if let Some(chunk) = chunk {
                        return Ok(OperatorStep::Emit(chunk));
                    }
                }
                self.dirty.clear();
                self.old.clear();
                self.phase = AggPhase::Input;
                if checkpoint {
                    self.write(cx)?;
                    self.forget_expired();
                }
                Ok(OperatorStep::Done)
            }
        }
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        if let Some(closer) = self.closer.as_mut().filter(|closer| closer.is_scanning()) {
            closer.page = Some(rows);
            return Ok(());
        }
        if let (Some((requested, places)), Some(found)) = (self.requested.take(), &rows.keys) {
            return self.merge(&requested, &places, &rows.rows, found);
        }
        if self.phase == AggPhase::Loading {
            self.resident &= rows.last || rows.keys.is_none();
        }
        if rows.table == self.table.desc.id {
            self.load_groups(&rows.rows)
        } else {
            self.load_values(&rows)
        }
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        if barrier.kind == BarrierKind::Initial {
            return Ok(());
        }
        if self.phase != AggPhase::Input {
            return Err(Error::internal("a barrier arrived before the previous one was processed"));
        }
        // Intermediate results would only be retracted again.
        if cx.is_backfilling
            && !barrier.writes_state()
            && cx.watermarks.is_empty()
            && self.closer.is_none()
        {
            return Ok(());
        }
        if self.is_global() && self.keys.record(0)[FLAGS] & EMITTED == 0 {
            self.save_old_records(&[0]);
        }
        self.closer.iter_mut().try_for_each(|closer| closer.advance(&cx.watermarks))?;
        self.waiting.close();
        self.phase = AggPhase::Emitting { next: 0, checkpoint: barrier.writes_state() };
        Ok(())
    }

    fn evict(&mut self, bytes: usize) -> Result<()> {
        self.forget(bytes);
        Ok(())
    }

    fn expire(&mut self, rule: &ExpiryRule<'_>) -> Result<bool> {
        self.expire_groups(rule)
    }

    fn divisible(&mut self) -> Option<&mut dyn DivisibleInput> {
        if self.is_global() { None } else { Some(self) }
    }

    fn state_rows(&self) -> usize {
        self.keys.len()
    }

    fn memory_bytes(&self) -> usize {
        self.keys.memory_bytes()
            + self.calls.memory_bytes()
            + self.waiting.memory_bytes()
            + self.old.capacity() * 8
            + (self.dirty.capacity() + self.changed.capacity()) * 4
    }
}
