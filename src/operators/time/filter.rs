//! The dynamic filter: compares a column with the clock, a watermark or a scalar subquery.
//!
//! At a barrier the bound moves first, and only the stored rows that it crosses are emitted. Then
//! the epoch's changes are filtered by the new bound. A clock or watermark only rises, so the state
//! is a timer queue: a row is removed when the bound passes it. After a long outage the backlog is
//! drained over several epochs, never splitting rows with equal values.

use super::derive::CompiledBound;
use super::ranges::{NetChanges, RangeRows, TOP, cut, cut_below, from_table_key, value_of};
use super::{OUTPUT_ROWS, UnaryExpr, barrier_micros};
use crate::state::arena::split_weights;
use crate::state::write::StateTable;
use crate::{OpContext, Operator, OperatorStep, StateRequest, StateRows, row_errors};
use arrow::array::{Array, AsArray, BinaryArray, BooleanArray, Int64Array, UInt32Array};
use arrow::compute::is_not_null;
use arrow::datatypes::{DataType, SchemaRef};
use eddyline_expr::time_frames::times;
use eddyline_expr::{CompiledExpr, RowError, pg_types};
use eddyline_protocol::plan::{DynamicFilterNode, FilterBound};
use eddyline_protocol::watermark::{ENDED, UNKNOWN, WatermarkHolder};
use eddyline_protocol::{Barrier, BarrierKind, ErrorRecord, TableDesc};
use eddyline_types::chunk::take_rows;
use eddyline_types::{Chunk, Error, ObjectId, Result, TableId, VNode};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// Pages of timers that fire in one epoch, besides twice the epoch's input.
const PAGES_PER_EPOCH: usize = 128;
/// Pages that one extension of the cached range reads.
const PAGES_PER_READ: usize = 16;
/// The next timer is looked for this far ahead.
const HORIZON_MILLIS: u64 = 1 << 24;

enum MovingBound {
    Clock(UnaryExpr),
    Watermark(CompiledBound, DataType),
    /// Values in key encoding with their weights, and the table of the current one.
    Input(BTreeMap<Vec<u8>, i64>, StateTable),
}

/// The outstanding state request.
enum PendingRead {
    Bound,
    Pages { reverse: bool },
    Weights,
}

/// A barrier that is being passed.
struct PendingBarrier {
    net: NetChanges,
    /// The current position of the bound; `target` is its destination.
    cursor: Vec<u8>,
    target: Vec<u8>,
    /// Timers that may still fire.
    budget: usize,
    /// The stored weights of the epoch's rows, once the bound has arrived.
    old: Option<Vec<i64>>,
    now: u64,
}

/// Filters rows by a bound that changes over time.
pub struct DynamicFilter {
    node: DynamicFilterNode,
    job: ObjectId,
    rows: RangeRows,
    bound: MovingBound,
    bypass: Option<CompiledExpr>,
    /// The bound as of the last barrier; for timers, the highest bound seen.
    cut: Vec<u8>,
    page_rows: usize,
    /// One shard writes a subquery's value, or the error of the clock's expression, for all.
    writes: bool,
    epoch: Vec<Chunk>,
    closing: Option<PendingBarrier>,
    requested: Option<(PendingRead, Vec<StateRows>)>,
    output: VecDeque<Chunk>,
    is_loaded: bool,
    /// The clock's expression had no value at the last barrier.
    is_clock_null: bool,
    next_timer: Option<u64>,
}

impl DynamicFilter {
    /// A filter over rows of `schema` in the given vnodes.
    pub fn new(
        node: &DynamicFilterNode,
        schema: &SchemaRef,
        vnodes: Range<VNode>,
        page_rows: usize,
        tables: &dyn Fn(TableId) -> Result<TableDesc>,
    ) -> Result<Self> {
        let bound = match &node.bound {
            FilterBound::Clock(expr) => {
                MovingBound::Clock(UnaryExpr::new(expr, &pg_types::timestamptz())?)
            }
            FilterBound::Watermark(bound) => MovingBound::Watermark(
                CompiledBound::new(bound)?,
                schema.field(node.column).data_type().clone(),
            ),
            FilterBound::Input { state, .. } => {
                MovingBound::Input(BTreeMap::new(), StateTable::new(tables(*state)?)?)
            }
        };
        let (table, page_rows) = (tables(node.state)?, page_rows.max(1));
        let mut filter = DynamicFilter {
            job: table.job.into(),
            writes: vnodes.start == 0,
            rows: RangeRows::new(
                node,
                &row_errors::nullable(schema),
                table,
                vnodes,
                PAGES_PER_READ * page_rows,
            )?,
            bypass: node
                .bypass
                .as_ref()
                .map(|expr| CompiledExpr::compile(&expr.bytes, schema))
                .transpose()?,
            node: node.clone(),
            bound,
            cut: Vec::new(),
            page_rows,
            epoch: Vec::new(),
            closing: None,
            requested: None,
            output: VecDeque::new(),
            is_loaded: false,
            is_clock_null: false,
            next_timer: None,
        };
        filter.cut = if filter.has_timers() { Vec::new() } else { filter.cut_at(None) };
        Ok(filter)
    }

    fn has_timers(&self) -> bool {
        !matches!(self.bound, MovingBound::Input(..))
    }

    /// No row passes a comparison with NULL. Timers wait.
    fn cut_at(&self, value: Option<&[u8]>) -> Vec<u8> {
        match value {
            Some(value) => cut(value, self.node.passes_above != self.node.passes_equal),
            None if self.node.passes_above && !self.has_timers() => TOP.to_vec(),
            None => Vec::new(),
        }
    }

    fn cut_of(&self, value: &arrow::array::ArrayRef) -> Result<Vec<u8>> {
        Ok(self.cut_at(self.rows.encode(value)?.pop().flatten().as_deref()))
    }

    /// `None`: the expression fails or is NULL, so no row passes.
    fn clock_cut(
        &self,
        expr: &UnaryExpr,
        micros: u64,
        errors: &mut Vec<RowError>,
    ) -> Result<Option<Vec<u8>>> {
        let value = expr.evaluate_with_errors(
            times(&Int64Array::from(vec![micros as i64]), expr.input())?,
            errors,
        )?;
        value.is_valid(0).then(|| self.cut_of(&value)).transpose()
    }

    fn record_clock_error(&self, RowError { sqlstate, message, .. }: RowError, cx: &mut OpContext) {
        let expression = if let FilterBound::Clock(expr) = &self.node.bound {
            Some(expr.text.clone())
        } else {
            None
        };
        cx.errors.push(ErrorRecord {
            kind: "evaluate".into(),
            expression,
            sqlstate,
            message,
            ..ErrorRecord::default()
        });
        cx.is_changed = true;
    }

    /// The new bound at a barrier.
    fn target(&mut self, now: u64, cx: &mut OpContext) -> Result<Vec<u8>> {
        let risen = match &self.bound {
            MovingBound::Clock(expr) => {
                let mut errors = Vec::new();
                let cut = self.clock_cut(expr, now, &mut errors)?;
                let was_null = std::mem::replace(&mut self.is_clock_null, cut.is_none());
                let Some(cut) = cut else {
                    errors
                        .into_iter()
                        .filter(|_| self.writes && !was_null)
                        .for_each(|error| self.record_clock_error(error, cx));
                    return Ok(if self.node.passes_above { TOP.to_vec() } else { Vec::new() });
                };
                if was_null {
                    return Ok(cut);
                }
                cut
            }
            MovingBound::Watermark(bound, data_type) => match bound.low(&cx.watermarks)? {
                UNKNOWN => Vec::new(),
                ENDED => TOP.to_vec(),
                time => self.cut_of(&times(&Int64Array::from(vec![time]), data_type)?)?,
            },
            MovingBound::Input(values, table) => {
                let value = values.keys().next().map(Vec::as_slice);
                let target = self.cut_at(value);
                if self.writes && target != self.cut {
                    cx.writes.extend(
                        table.write(vec![Arc::new(BinaryArray::from(vec![value]))], &[false])?,
                    );
                }
                return Ok(target);
            }
        };
        Ok(risen.max(self.cut.clone()))
    }

    fn request_pages(&mut self, reverse: bool) -> OperatorStep {
        self.requested = Some((PendingRead::Pages { reverse }, Vec::new()));
        OperatorStep::Need(self.rows.request_adjacent(reverse))
    }

    /// Fires the next timers. Rows that the epoch changes are left to [`DynamicFilter::finish`].
    fn fire(
        &mut self,
        closing: &mut PendingBarrier,
        cx: &mut OpContext,
    ) -> Result<Option<OperatorStep>> {
        let (mut rows, mut reached) =
            (Vec::new(), closing.target.as_slice().min(&self.rows.range.end).to_vec());
        let mut last: &[u8] = &[];
        for (key, row) in self.rows.between(&closing.cursor, &closing.target) {
            if rows.len() == OUTPUT_ROWS.min(self.page_rows) {
                reached = key.to_vec();
                break;
            }
            rows.extend(closing.net.find(key).is_none().then_some(row));
            last = key;
        }
        closing.budget = closing.budget.saturating_sub(rows.len());
        if closing.budget == 0 && !rows.is_empty() {
            closing.target = cut(value_of(last), true).min(closing.target.clone());
            reached = reached.min(closing.target.clone());
        }
        if rows.is_empty() {
            closing.cursor = reached;
            let is_known = closing.cursor == closing.target
                && self.rows.between(&closing.target, TOP).next().is_some();
            return Ok((!is_known && self.rows.range.end != TOP).then(|| self.request_pages(false)));
        }
        let chunk = self.rows.chunk(&rows, if self.node.passes_above { -1 } else { 1 })?;
        self.rows.delete(&closing.cursor, &reached, |key| closing.net.find(key).is_some());
        (closing.cursor, cx.is_changed) = (reached, true);
        Ok(Some(OperatorStep::Emit(chunk)))
    }

    /// Emits the next rows that a subquery's value has crossed, in either direction.
    fn cross(&mut self, closing: &mut PendingBarrier) -> Result<Option<OperatorStep>> {
        let PendingBarrier { cursor, target, .. } = closing;
        if cursor == target {
            return Ok(None);
        }
        let reverse = target < cursor;
        let edge = if reverse { &self.rows.range.start } else { &self.rows.range.end };
        if *cursor < self.rows.range.start || *cursor > self.rows.range.end || edge == cursor {
            if edge != cursor || self.rows.cached_rows() > PAGES_PER_EPOCH * self.page_rows {
                self.rows.restart_at(cursor)?;
            }
            return Ok(Some(self.request_pages(reverse)));
        }
        let crossed: Vec<(&[u8], u32)> = match reverse {
            true => self.rows.between(target, cursor).rev().take(OUTPUT_ROWS).collect(),
            false => self.rows.between(cursor, target).take(OUTPUT_ROWS).collect(),
        };
        let Some((last, _)) = crossed.last() else {
            *cursor = if reverse { edge.max(target) } else { edge.min(target) }.clone();
            return Ok(Some(OperatorStep::Again));
        };
        let rows: Vec<u32> = crossed.iter().map(|(_, row)| *row).collect();
        *cursor = if reverse { cut_below(last) } else { [last, &[0][..]].concat() };
        Ok(Some(OperatorStep::Emit(
            self.rows.chunk(&rows, if reverse == self.node.passes_above { 1 } else { -1 })?,
        )))
    }

    /// The stored weights of the epoch's rows as far as they are known, and a request for the
    /// others.
    fn stored(&self, net: &NetChanges) -> Result<(Vec<i64>, Option<StateRequest>)> {
        let mut unknown = Vec::new();
        let weight = |at: usize| match (net.keys.value(at), net.rows.weight(at)) {
            (_, 1) if self.node.is_keyed => 0,
            (_, -1) if self.node.is_keyed && !self.has_timers() => 1,
            (key, _) if self.rows.covers(key) => self.rows.weight(key),
            (key, _) => {
                unknown.push(key);
                0
            }
        };
        let old = (0..net.keys.len()).map(weight).collect();
        Ok((old, self.rows.request_state(unknown.into_iter())?))
    }

    /// Filters and stores the epoch's changes.
    fn finish(
        &mut self,
        PendingBarrier { net, target, old, now, .. }: PendingBarrier,
        cx: &mut OpContext,
    ) -> Result<()> {
        let (old, has_timers) = (old.unwrap_or_default(), self.has_timers());
        let (mut new, mut emitted) = (Vec::with_capacity(old.len()), Vec::new());
        for (at, old) in old.iter().enumerate() {
            let (change, is_below) = (net.rows.weight(at), net.keys.value(at) < target.as_slice());
            let stored = if has_timers && is_below { 0 } else { (old + change).max(0) };
            let weight = match (has_timers, self.node.passes_above) {
                (true, true) => stored - old,
                (true, false) => change - (stored - old),
                (false, above) => change * i64::from(above != is_below),
            };
            new.push(stored);
            emitted.extend((weight != 0).then_some((at as u32, weight)));
        }
        for piece in emitted.chunks(OUTPUT_ROWS) {
            let (picks, weights): (Vec<u32>, Vec<i64>) = piece.iter().copied().unzip();
            self.output.push_back(Chunk::compacted(
                take_rows(net.rows.batch(), &UInt32Array::from(picks))?,
                weights,
            )?);
        }
        cx.writes.extend(self.rows.commit(&net, &old, &new)?);
        self.next_timer = if target == self.cut { self.first_due_time(now)? } else { Some(0) };
        if target != self.cut {
            let holder = WatermarkHolder { relation: self.job, split: "closing windows".into() };
            cx.watermarks.iter_mut().for_each(|watermark| watermark.withhold(&holder));
        }
        Ok(())
    }

    /// When the clock passes the first stored row.
    fn first_due_time(&self, now: u64) -> Result<Option<u64>> {
        let MovingBound::Clock(expr) = &self.bound else { return Ok(None) };
        if self.is_clock_null {
            return Ok(None);
        }
        let Some((first, _)) = self.rows.between(&[], TOP).next() else {
            return Ok((self.rows.range.end != TOP).then_some(0));
        };
        let (mut early, mut late) = (0, HORIZON_MILLIS);
        while late - early > 1 {
            let middle = (early + late) / 2;
            let is_due = self
                .clock_cut(expr, now + middle * 1000, &mut Vec::new())?
                .is_none_or(|cut| first < cut.as_slice());
            (early, late) = if is_due { (early, middle) } else { (middle, late) };
        }
        Ok(Some(now + late * 1000))
    }

    fn take_answer(&mut self, requested: &PendingRead, answer: &[StateRows]) -> Result<()> {
        match (requested, &mut self.bound, &mut self.closing) {
            (PendingRead::Pages { reverse }, ..) => self.rows.extend(answer, *reverse)?,
            (PendingRead::Bound, MovingBound::Input(values, _), _) => {
                let value = answer.iter().find_map(|part| {
                    part.rows.column(0).as_binary::<i32>().iter().flatten().next()
                });
                values.extend(value.map(|value| (value.to_vec(), 1)));
                self.cut = self.cut_at(value);
            }
            (PendingRead::Weights, _, Some(PendingBarrier { net, old: Some(old), .. })) => {
                for part in answer {
                    for (key, weight) in
                        part.keys.iter().flatten().flatten().zip(split_weights(&part.rows)?.1)
                    {
                        net.find(&from_table_key(key)).into_iter().for_each(|at| old[at] = weight);
                    }
                }
            }
            _ => {
                return Err(Error::internal(
                    "a dynamic filter got state that it had not asked for",
                ));
            }
        }
        Ok(())
    }

    fn close(
        &mut self,
        closing: &mut PendingBarrier,
        cx: &mut OpContext,
    ) -> Result<Option<OperatorStep>> {
        if closing.old.is_some() {
            return Ok(None);
        }
        if let Some(step) =
            if self.has_timers() { self.fire(closing, cx)? } else { self.cross(closing)? }
        {
            return Ok(Some(step));
        }
        let (old, request) = self.stored(&closing.net)?;
        closing.old = Some(old);
        self.requested = request.as_ref().map(|_| (PendingRead::Weights, Vec::new()));
        Ok(request.map(|request| OperatorStep::Need(vec![request])))
    }
}

impl Operator for DynamicFilter {
    fn push(&mut self, port: usize, mut chunk: Chunk, cx: &mut OpContext) -> Result<()> {
        if let (1, MovingBound::Input(values, _)) = (port, &mut self.bound) {
            for (row, value) in self.rows.encode(chunk.column(0))?.into_iter().enumerate() {
                value
                    .into_iter()
                    .for_each(|value| *values.entry(value).or_default() += chunk.weight(row));
            }
            values.retain(|_, weight| *weight != 0);
            return Ok(());
        }
        if let (Some(bypass), Some(expr)) = (&self.bypass, &self.node.bypass) {
            let mut errors = Vec::new();
            let passes = bypass.evaluate(chunk.batch(), &mut errors)?;
            row_errors::record(cx, &expr.text, &chunk, &errors);
            self.output.extend(
                Some(chunk.filter(passes.as_boolean())?).filter(|passed| !passed.is_empty()),
            );
            chunk = chunk.filter(
                &passes
                    .as_boolean()
                    .iter()
                    .map(|passes| Some(passes != Some(true)))
                    .collect::<BooleanArray>(),
            )?;
        }
        let values = chunk.column(self.node.column);
        self.epoch.push(if values.null_count() == 0 {
            chunk
        } else {
            chunk.filter(&is_not_null(values)?)?
        });
        Ok(())
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        if let (false, MovingBound::Input(_, table)) =
            (std::mem::replace(&mut self.is_loaded, true), &self.bound)
        {
            self.requested = Some((PendingRead::Bound, Vec::new()));
            return Ok(OperatorStep::Need(vec![StateRequest::LoadShared(table.desc.id)]));
        }
        if let Some((requested, answer)) = self.requested.take() {
            self.take_answer(&requested, &answer)?;
        }
        if let Some(mut closing) = self.closing.take() {
            if let Some(step) = self.close(&mut closing, cx)? {
                self.closing = Some(closing);
                return Ok(step);
            }
            self.finish(closing, cx)?;
        }
        Ok(self.output.pop_front().map_or(OperatorStep::Done, OperatorStep::Emit))
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        self.requested.iter_mut().for_each(|(_, answer)| answer.push(rows.clone()));
        Ok(())
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        if barrier.kind == BarrierKind::Initial {
            return Ok(());
        }
        let (net, now) =
            (self.rows.net(&std::mem::take(&mut self.epoch))?, barrier_micros(barrier));
        let target = self.target(now, cx)?;
        let before = std::mem::replace(&mut self.cut, target.clone());
        let budget = PAGES_PER_EPOCH * self.page_rows + 2 * net.keys.len();
        self.closing = Some(PendingBarrier {
            cursor: if self.has_timers() { Vec::new() } else { before },
            net,
            target,
            budget,
            old: None,
            now,
        });
        Ok(())
    }

    fn evict(&mut self, bytes: usize) -> Result<()> {
        let held = self.memory_bytes();
        if held <= bytes {
            return Ok(());
        }
        let rows = (self.rows.cached_rows() as f64 * bytes as f64 / held as f64) as usize;
        if self.has_timers() {
            self.rows.keep(&[], rows)
        } else {
            self.rows.keep(&self.cut, rows / 2)
        }
    }

    fn next_timer(&self) -> Option<u64> {
        self.next_timer
    }

    fn state_rows(&self) -> usize {
        self.rows.cached_rows()
    }

    fn memory_bytes(&self) -> usize {
        self.rows.memory_bytes() + self.epoch.iter().map(Chunk::size_bytes).sum::<usize>()
    }
}
