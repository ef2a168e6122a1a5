//! Hash join of two changing inputs: inner, left, right, full, semi, anti and mark, with a residual
//! condition.
//!
//! A chunk is first inserted into its own side's state and then probes the other side, a bounded
//! number of pairs per step. The output is therefore dA x B + A x dB + dA x dB for any order of
//! chunks. Both sides share one key table, so insert and probe need one lookup. Reading order:
//! [`side`] (a side's rows), [`pairs`] (candidates and the condition), [`cache_miss`] (non-resident
//! keys), [`paged`] (keys larger than memory), [`band`] (interval index), [`skew`] (hot keys). A
//! join over shared tables is [`index`].
//!
//! Outer sides: a row's match count is the sum of the weights of the rows that match it; while it
//! is not positive, the row is output with NULLs, times its weight. That is a function of the two
//! states alone, so deltas telescope even when weights are negative for a while. Semi, anti and
//! mark joins put out nothing but such rows of their left side: [`UnpairedOutput`].

mod band;
mod cache_miss;
mod index;
mod match_counts;
mod output;
mod paged;
pub(crate) mod pairs;
mod side;
mod skew;
mod streamed;

pub use index::IndexJoin;

use super::spilling::DivisibleInput;
use super::state::arena::split_weights;
use super::state::column::NIL;
use super::state::deferred_chunks::DeferredChunks;
use super::state::keys::KeyTable;
use super::state::resident_keys::ResidentKeys;
use super::time::expiry::ExpiryRule;
use super::{OpContext, Operator, OperatorStep, StateRows, row_errors};
use arrow::array::{ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::compute::take;
use arrow::datatypes::{DataType, SchemaRef};
use band::BandIndex;
use eddyline_protocol::plan::{JoinKind, JoinNode};
use eddyline_protocol::{Barrier, TableDesc};
use eddyline_types::{Chunk, Error, Result, TableId};
use output::{JoinOutput, UnpairedOutput};
use pairs::{CandidatePairs, ProbeCursor, ResidualPredicate};
use side::{HEADS, JoinSideState};
use skew::SkewDetector;
use std::collections::VecDeque;
use std::sync::Arc;

/// Pairs per step if only joined rows are emitted.
const PAIRS: usize = 4096;
/// Pairs, and rows, of one step when each may also change a padded row.
const OUTER_PAIRS: usize = 1365;

/// A chunk that is being joined.
struct ProbeChunk {
    port: usize,
    chunk: Chunk,
    slots: Vec<u32>,
    /// Each row's number in its own side, or `NIL`.
    numbers: Vec<u32>,
    cursor: ProbeCursor,
    /// Match count, so far, of the row at the cursor.
    partial: i64,
    /// For each row, its matches among stored rows that are not resident. Empty: none.
    stored_matches: Vec<i64>,
}

fn overflow() -> Error {
    Error::internal("weight overflow")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JoinPhase {
    Start,
    Loading,
    Input,
    /// Prepares the blind writes.
    Checkpoint,
    /// Writes, then takes input again.
    Writing,
}

/// The symmetric hash join operator.
pub struct HashJoin {
    keys: KeyTable,
    sides: [JoinSideState; 2],
    key_columns: [Vec<usize>; 2],
    null_equal: bool,
    residual: Option<ResidualPredicate>,
    unpaired: UnpairedOutput,
    /// Whether matched pairs are emitted.
    paired: bool,
    /// For each output column its side and its position there; side 2 is the mark.
    output: Vec<(usize, usize)>,
    left_columns: usize,
    schema: SchemaRef,
    phase: JoinPhase,
    pending: Option<ProbeChunk>,
    padded: VecDeque<Chunk>,
    pairs: CandidatePairs,
    known: ResidentKeys,
    /// By resident key and side: its stored rows are not in memory.
    unread: Vec<[bool; 2]>,
    /// The keys and sides that have got rows in that state.
    blind: Vec<(u32, usize)>,
    waiting: DeferredChunks,
    /// Chunks that waited, each with its port, to be joined next.
    ready: VecDeque<(usize, Chunk)>,
    key_load: Option<cache_miss::KeyLoad>,
    /// What such reads have brought since the last checkpoint.
    loaded_bytes: usize,
    paged: VecDeque<paged::PagedProbe>,
    /// Rows that were read and whose match counts are not known, by side.
    loaded: [Vec<u32>; 2],
    /// All rows stay in memory, regardless of size.
    is_fully_resident: bool,
    /// The initial load did not cover the tables.
    is_partly_resident: bool,
    /// Keys that may have no rows.
    vacant: Vec<u32>,
    skew: SkewDetector,
}

impl HashJoin {
    /// A join that emits chunks of schema `output`; `tables` finds the descriptors of its state.
    pub fn new(
        node: &JoinNode,
        output: SchemaRef,
        tables: &dyn Fn(TableId) -> Result<TableDesc>,
    ) -> Result<Self> {
        let types = |side: &eddyline_protocol::plan::JoinSide| -> Vec<DataType> {
            side.keys.iter().map(|c| side.schema.field(*c).data_type().clone()).collect()
        };
        if types(&node.left) != types(&node.right) {
            return Err(Error::internal("the two sides of a join have keys of different types"));
        }
        let (left_columns, right_columns) =
            (node.left.schema.fields().len(), node.right.schema.fields().len());
        let place = |c: &usize| match c.checked_sub(left_columns) {
            None => (0, *c),
            Some(c) if c < right_columns => (1, c),
            Some(_) => (2, 0),
        };
        let left_padded = !matches!(node.kind, JoinKind::Inner | JoinKind::Right);
        let right_padded = matches!(node.kind, JoinKind::Right | JoinKind::Full);
        let mut sides = [
            JoinSideState::new(&node.left, tables(node.left.state)?, left_padded, 0)?,
            JoinSideState::new(&node.right, tables(node.right.state)?, right_padded, 1)?,
        ];
        let (schemas, condition) =
            ([&node.left.schema, &node.right.schema], node.residual.as_ref());
        let bands = condition.map(|e| BandIndex::of_condition(e, schemas)).transpose()?;
        sides
            .iter_mut()
            .zip(bands.into_iter().flatten().flatten())
            .for_each(|(side, band)| side.band = Some(band));
        let residual =
            condition.map(|e| ResidualPredicate::new(e, schemas[0], schemas[1])).transpose()?;
        Ok(HashJoin {
            keys: KeyTable::new(&types(&node.left), 2)?,
            sides,
            key_columns: [node.left.keys.clone(), node.right.keys.clone()],
            null_equal: node.null_equal,
            residual,
            unpaired: match node.kind {
                JoinKind::LeftSemi => UnpairedOutput::Matched,
                JoinKind::LeftMark => UnpairedOutput::Marked,
                _ => UnpairedOutput::Unmatched,
            },
            paired: node.kind.pairs(),
            output: node.output.iter().map(place).collect(),
            left_columns,
            schema: row_errors::nullable(&output),
            phase: JoinPhase::Start,
            pending: None,
            padded: VecDeque::new(),
            pairs: CandidatePairs::default(),
            known: ResidentKeys::default(),
            unread: Vec::new(),
            blind: Vec::new(),
            waiting: DeferredChunks::default(),
            ready: VecDeque::new(),
            key_load: None,
            loaded_bytes: 0,
            paged: VecDeque::new(),
            loaded: Default::default(),
            is_fully_resident: false,
            is_partly_resident: false,
            vacant: Vec::new(),
            skew: SkewDetector::default(),
        })
    }

    /// Loads all state at the start, so no chunk is deferred. The caller must not call `evict`.
    pub fn fully_resident(mut self) -> Self {
        // The rounds of a recursion may repeat a row.
        self.sides.iter_mut().for_each(|side| side.has_stream_key = false);
        HashJoin { is_fully_resident: true, ..self }
    }

    fn key_arrays(&self, port: usize, columns: &[ArrayRef]) -> Vec<ArrayRef> {
        self.key_columns[port].iter().map(|c| columns[*c].clone()).collect()
    }

    /// Rows with a NULL key never match and are not stored; an outer side emits them padded at
    /// once. Returns the other rows.
    fn split_null_keys(&mut self, port: usize, chunk: Chunk) -> Result<Chunk> {
        if self.null_equal {
            return Ok(chunk);
        }
        let Some(nulls) = KeyTable::null_rows(&self.key_arrays(port, chunk.batch().columns()))
        else {
            return Ok(chunk);
        };
        if self.sides[port].matched.is_some() {
            let without_key = BooleanArray::new(!nulls.inner(), None);
            let rows = chunk.filter(&without_key)?;
            let mut out = JoinOutput::new(self.unpaired);
            (0..rows.num_rows()).for_each(|i| out.settled(i as u32, NIL, false, rows.weight(i)));
            if !out.own.is_empty() {
                self.padded.push_back(self.assemble(port, &rows, None, &out)?);
            }
        }
        chunk.filter(&BooleanArray::new(nulls.inner().clone(), None))
    }

    /// A column of an output: from the chunk by position, from the other side by row number, or by
    /// position in a `page` of its stored rows.
    fn column(
        &self,
        (port, chunk, page): (usize, &Chunk, Option<&Chunk>),
        (side, column): (usize, usize),
        own: &UInt32Array,
        other: &[u32],
    ) -> Result<ArrayRef> {
        match page {
            _ if side == port => Ok(take(chunk.column(column), own, None)?),
            Some(page) => Ok(take(page.column(column), &positions(other), None)?),
            None => self.sides[side].rows.gather(column, other),
        }
    }

    fn assemble(
        &self,
        port: usize,
        chunk: &Chunk,
        page: Option<&Chunk>,
        out: &JoinOutput,
    ) -> Result<Chunk> {
        let own = positions(&out.own);
        let column = |place: &(usize, usize)| match place {
            (2, _) => Ok(Arc::new(BooleanArray::from(out.marks.clone())) as ArrayRef),
            place => self.column((port, chunk, page), *place, &own, &out.other),
        };
        let columns = self.output.iter().map(column).collect::<Result<Vec<_>>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(out.own.len()));
        let batch = RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)?;
        Chunk::new(batch, out.weights.clone().into())
    }

    /// Which of the collected pairs satisfy the condition; `None`: all.
    fn passing(
        &self,
        port: usize,
        chunk: &Chunk,
        page: Option<&Chunk>,
        cx: &mut OpContext,
    ) -> Result<Option<BooleanBuffer>> {
        let Some(residual) = &self.residual else { return Ok(None) };
        let own = positions(&self.pairs.own);
        let place =
            |c: &usize| if *c < self.left_columns { (0, *c) } else { (1, *c - self.left_columns) };
        let columns = residual
            .columns
            .iter()
            .map(|c| self.column((port, chunk, page), place(c), &own, &self.pairs.other))
            .collect::<Result<Vec<_>>>()?;
        let mut errors = Vec::new();
        let (pass, batch) = residual.evaluate(columns, self.pairs.own.len(), &mut errors)?;
        row_errors::record(cx, &residual.text, &Chunk::append_only(batch), &errors);
        Ok(Some(pass))
    }

    /// One bounded piece of the pending chunk.
    fn advance(&mut self, pending: &mut ProbeChunk, cx: &mut OpContext) -> Result<Option<Chunk>> {
        let (port, other) = (pending.port, 1 - pending.port);
        let outer = self.sides.iter().any(|s| s.matched.is_some());
        let (limit, rows) =
            if outer { (OUTER_PAIRS, OUTER_PAIRS) } else { (PAIRS, usize::MAX / 2) };
        let first = pending.cursor.row;
        // A wide row is copied into each of its pairs.
        let pair_bytes: usize = self
            .sides
            .iter()
            .map(|side| side.rows.memory_bytes() / side.rows.capacity().max(1))
            .sum();
        let limit = limit.min(eddyline_expr::memory::batch_bytes() / pair_bytes.max(1)).max(1);
        self.pairs.collect(
            &mut pending.cursor,
            &pending.slots,
            &self.keys,
            &self.sides[other],
            limit,
            rows,
        );
        if self.pairs.own.is_empty() && self.sides[port].matched.is_none() {
            return Ok(None);
        }
        let pass = self.passing(port, &pending.chunk, None, cx)?;
        let out = if outer {
            self.outer_output(pending, first, pass.as_ref())?
        } else {
            self.inner_output(pending, pass.as_ref())?
        };
        if out.own.is_empty() {
            return Ok(None);
        }
        self.skew.note_output(
            out.own.len(),
            (pending.chunk.batch(), first, &self.key_columns[port]),
            cx,
        )?;
        self.assemble(port, &pending.chunk, None, &out).map(Some)
    }

    fn inner_output(
        &mut self,
        pending: &ProbeChunk,
        pass: Option<&BooleanBuffer>,
    ) -> Result<JoinOutput> {
        let mut out = JoinOutput::new(self.unpaired);
        (out.own, out.other) =
            (std::mem::take(&mut self.pairs.own), std::mem::take(&mut self.pairs.other));
        if let Some(pass) = pass {
            out.own = pass.set_indices().map(|k| out.own[k]).collect();
            out.other = pass.set_indices().map(|k| out.other[k]).collect();
        }
        let weights = self.sides[1 - pending.port].rows.weights();
        let product = |(own, other): (&u32, &u32)| {
            pending.chunk.weight(*own as usize).checked_mul(weights[*other as usize])
        };
        out.weights = out
            .own
            .iter()
            .zip(&out.other)
            .map(product)
            .collect::<Option<_>>()
            .ok_or_else(overflow)?;
        Ok(out)
    }

    /// Joined rows, padded rows of the other side whose match status changed, and padded rows of
    /// the chunk.
    fn outer_output(
        &mut self,
        pending: &mut ProbeChunk,
        first: usize,
        pass: Option<&BooleanBuffer>,
    ) -> Result<JoinOutput> {
        let mut out = JoinOutput::new(self.unpaired);
        let (left, right) = self.sides.split_at_mut(1);
        let (own_side, other_side) = if pending.port == 0 {
            (&mut left[0], &mut right[0])
        } else {
            (&mut right[0], &mut left[0])
        };
        let mut k = 0;
        // The row at the cursor is not complete, unless the cursor is at the end.
        for row in first..(pending.cursor.row + 1).min(pending.slots.len()) {
            let weight = pending.chunk.weight(row);
            while k < self.pairs.own.len() && self.pairs.own[k] as usize == row {
                let other = self.pairs.other[k];
                if pass.is_none_or(|p| p.value(k)) {
                    let other_weight = other_side.rows.weight(other);
                    if self.paired {
                        out.push(
                            row as u32,
                            other,
                            weight.checked_mul(other_weight).ok_or_else(overflow)?,
                        );
                    }
                    pending.partial =
                        pending.partial.checked_add(other_weight).ok_or_else(overflow)?;
                    if let Some(matched) = &mut other_side.matched {
                        let count = &mut matched[other as usize];
                        let old = *count;
                        *count = old.checked_add(weight).ok_or_else(overflow)?;
                        if (old > 0) != (*count > 0) {
                            out.match_changed(other, *count > 0, other_weight)?;
                        }
                    }
                }
                k += 1;
            }
            if row < pending.cursor.row {
                let stored = pending.stored_matches.get(row).copied().unwrap_or(0);
                let count = std::mem::take(&mut pending.partial).saturating_add(stored);
                if let Some(matched) = &mut own_side.matched {
                    out.settled(row as u32, NIL, count > 0, weight);
                    if pending.numbers[row] != NIL {
                        matched[pending.numbers[row] as usize] = count;
                    }
                }
            }
        }
        Ok(out)
    }

    fn side_of(&self, table: TableId) -> usize {
        usize::from(table != self.sides[0].table().desc.id)
    }

    fn load(&mut self, rows: &StateRows, cx: &mut OpContext) -> Result<()> {
        let port = self.side_of(rows.table);
        let (columns, weights) = split_weights(&rows.rows)?;
        let (mut slots, mut numbers) = (Vec::new(), Vec::new());
        self.keys.find_or_insert(&self.key_arrays(port, &columns), weights.len(), &mut slots)?;
        let weights = if weights.iter().all(|w| *w == 1) { None } else { Some(weights.as_slice()) };
        self.sides[port].insert(&mut self.keys, &columns, weights, &slots, true, &mut numbers)?;
        self.note_loaded(port, &numbers);
        self.note_added(
            port,
            &rows.rows.project(&(0..columns.len()).collect::<Vec<_>>())?,
            &slots,
            &numbers,
            cx,
        )
    }

    /// Updates the band index and the skew detector for rows added to a side.
    fn note_added(
        &mut self,
        port: usize,
        rows: &RecordBatch,
        slots: &[u32],
        numbers: &[u32],
        cx: &mut OpContext,
    ) -> Result<()> {
        self.sides[port].put_in_order(rows.columns(), slots, numbers)?;
        let side = &self.sides[port];
        let Some((count, row)) =
            slots.iter().map(|slot| side.count(self.keys.record(*slot))).zip(0..).max()
        else {
            return Ok(());
        };
        self.skew.note_key(
            count.into(),
            || {
                if self.is_fully_resident {
                    side.memory_bytes() / side.rows.live().max(1)
                } else {
                    0
                }
            },
            (rows, row, &self.key_columns[port]),
            cx,
        )
    }

    /// A cursor for probing the other side with these rows.
    fn cursor(&mut self, port: usize, chunk: &Chunk, slots: &[u32]) -> Result<ProbeCursor> {
        let mut is_ordered = false;
        for slot in slots.iter().take(if self.sides[port].band.is_some() { usize::MAX } else { 0 })
        {
            is_ordered |= self.sides[1 - port].note_probe(*slot, self.keys.record(*slot))?;
        }
        let Some(band) = self.sides[port].band.as_ref().filter(|_| is_ordered) else {
            return Ok(ProbeCursor::default());
        };
        let (intervals, is_complete) = band.intervals(chunk.batch().columns(), true)?;
        Ok(if is_complete { ProbeCursor::new(intervals) } else { ProbeCursor::default() })
    }

    /// Starts joining a chunk whose keys are resident.
    fn begin(
        &mut self,
        port: usize,
        chunk: Chunk,
        slots: Vec<u32>,
        cx: &mut OpContext,
    ) -> Result<()> {
        self.known.mark_resident(&slots);
        self.note_blind_writes(port, &slots);
        let mut numbers = Vec::new();
        self.sides[port].insert(
            &mut self.keys,
            chunk.batch().columns(),
            chunk.weights(),
            &slots,
            false,
            &mut numbers,
        )?;
        self.note_added(port, chunk.batch(), &slots, &numbers, cx)?;
        self.skew.note_input(slots.len());
        let cursor = self.cursor(port, &chunk, &slots)?;
        let (partial, stored_matches) = Default::default();
        self.pending =
            Some(ProbeChunk { port, chunk, slots, numbers, cursor, partial, stored_matches });
        Ok(())
    }

    /// The next step once all input is joined.
    fn rest(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        match self.phase {
            JoinPhase::Start => {
                self.phase = JoinPhase::Loading;
                return Ok(OperatorStep::Need(self.first_rows()));
            }
            JoinPhase::Loading => self.started()?,
            JoinPhase::Input => return Ok(OperatorStep::Done),
            JoinPhase::Checkpoint => {
                self.phase = JoinPhase::Writing;
                let requests = self.settle_blind_writes()?;
                return if requests.is_empty() {
                    self.rest(cx)
                } else {
                    Ok(OperatorStep::Need(requests))
                };
            }
            JoinPhase::Writing => {
                (self.loaded, self.loaded_bytes) = Default::default();
                for side in &mut self.sides {
                    cx.writes.extend(side.checkpoint()?);
                }
                self.evict_blind_writes();
                self.drop_vacant_keys();
                self.keys.compact(|record| record[HEADS] != 0);
            }
        }
        self.phase = JoinPhase::Input;
        Ok(OperatorStep::Done)
    }
}

/// Positions for `take`: `NIL` is NULL.
pub(crate) fn positions(rows: &[u32]) -> UInt32Array {
    let nulls = rows
        .contains(&NIL)
        .then(|| NullBuffer::new(BooleanBuffer::collect_bool(rows.len(), |i| rows[i] != NIL)));
    let values = rows.iter().map(|r| if *r == NIL { 0 } else { *r }).collect::<Vec<_>>();
    UInt32Array::new(values.into(), nulls)
}

impl Operator for HashJoin {
    fn push(&mut self, port: usize, chunk: Chunk, cx: &mut OpContext) -> Result<()> {
        let chunk = self.split_null_keys(port, chunk)?;
        let slots = self.slots(port, &chunk)?;
        if self.is_resident(port, &slots) {
            return self.begin(port, chunk, slots, cx);
        }
        self.waiting.push(port, chunk);
        Ok(())
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        loop {
            if let Some(chunk) = self.padded.pop_front() {
                return Ok(OperatorStep::Emit(chunk));
            }
            if let Some(mut pending) = self.pending.take() {
                while pending.cursor.row < pending.slots.len() {
                    if let Some(chunk) = self.advance(&mut pending, cx)? {
                        self.pending = Some(pending);
                        return Ok(OperatorStep::Emit(chunk));
                    }
                }
                let cancelled = pending
                    .numbers
                    .iter()
                    .zip(&pending.slots)
                    .filter(|(number, _)| **number == NIL);
                self.drop_unused_keys(cancelled.map(|(_, slot)| *slot));
            }
            if let Some(step) = self.continue_load(cx)? {
                return Ok(step);
            }
            if let Some(step) = self.continue_paged(cx)? {
                return Ok(step);
            }
            if let Some((port, chunk)) = self.ready.pop_front() {
                // The state that the deferred chunks need is loaded.
                self.count_matches()?;
                let slots = self.slots(port, &chunk)?;
                self.begin(port, chunk, slots, cx)?;
                continue;
            }
            if self.waiting.is_due() {
                let requests = self.request_state(cx)?;
                if !requests.is_empty() {
                    return Ok(OperatorStep::Need(requests));
                }
                continue;
            }
            return self.rest(cx);
        }
    }

    fn supply(&mut self, rows: StateRows, cx: &mut OpContext) -> Result<()> {
        let side = self.side_of(rows.table);
        if self.key_load.is_some() {
            self.take_key_page(side, rows);
            return Ok(());
        }
        if !self.paged.is_empty() {
            return self.take_stored_page(side, &rows);
        }
        self.is_partly_resident |=
            self.phase == JoinPhase::Loading && !self.is_fully_resident && !rows.last;
        self.load(&rows, cx)
    }

    fn barrier(&mut self, barrier: &Barrier, _cx: &mut OpContext) -> Result<()> {
        self.waiting.close();
        self.skew.close_epoch();
        if barrier.writes_state() {
            self.phase = JoinPhase::Checkpoint;
        }
        Ok(())
    }

    fn evict(&mut self, bytes: usize) -> Result<()> {
        let held = self.memory_bytes();
        if held <= bytes {
            return Ok(());
        }
        self.keep((self.keys.len() as f64 * bytes as f64 / held as f64) as usize)
    }

    fn expire(&mut self, rule: &ExpiryRule<'_>) -> Result<bool> {
        for side in self.sides.iter_mut().filter(|side| side.table().desc.id == rule.table()) {
            self.vacant.extend(side.expire(&mut self.keys, rule)?);
        }
        Ok(self.known.all())
    }

    fn divisible(&mut self) -> Option<&mut dyn DivisibleInput> {
        Some(self)
    }

    fn state_rows(&self) -> usize {
        self.sides.iter().map(|s| s.rows.live()).sum()
    }

    fn memory_bytes(&self) -> usize {
        let sides: usize = self.sides.iter().map(JoinSideState::memory_bytes).sum();
        self.keys.memory_bytes()
            + sides
            + self.known.memory_bytes()
            + size_of_val(&self.unread[..])
            + self.waiting.memory_bytes()
    }
}
