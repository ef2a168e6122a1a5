//! Settles the watermarks of an input and sets late rows aside.
//!
//! Every shard hears from all splits at every barrier, so all agree. A row is late if it is below the watermark of the last barrier. Downstream of this
//! operator a watermark is a strict promise, also when an idle input comes back with old rows.

use super::barrier_micros;
use crate::linear::give;
use crate::state::write::StateTable;
use crate::{OpContext, Operator, StateRequest, StateRows, Step};
use arrow::array::{ArrayRef, AsArray, BooleanArray, Int32Array, Int64Array};
use arrow::compute::min;
use arrow::datatypes::Schema;
use eddyline_expr::CompiledExpr;
use eddyline_expr::time_frames::integers;
use eddyline_protocol::plan::{LateColumn, LateRowsNode, WatermarkLabel};
use eddyline_protocol::report::LATE;
use eddyline_protocol::watermark::{ENDED, UNKNOWN, Watermark, WatermarkHolder, WatermarkStatus};
use eddyline_protocol::{Barrier, BarrierKind, ErrorRecord, Expr, TableDesc};
use eddyline_types::{Chunk, ObjectId, Result};
use std::sync::Arc;

/// An idle watermark advances in steps of this size, since each costs a checkpoint.
const ADVANCE_MICROS: u64 = 1_000_000;

/// Turns rows into records of the errors table.
pub(super) struct SetAside {
    json: CompiledExpr,
    position: String,
    pub rows: u64,
}

impl SetAside {
    pub fn new(json: &Expr, relation: ObjectId, input: &Schema) -> Result<Self> {
        Ok(SetAside { json: CompiledExpr::compile(&json.bytes, input)?, position: format!("{{\"relation\": {relation}}}"), rows: 0 })
    }

    /// Records the marked rows and returns the others.
    pub fn remove(&mut self, chunk: &Chunk, marked: &[bool], column: usize, kind: &str, why: &str, cx: &mut OpContext) -> Result<Chunk> {
        let aside = chunk.filter(&BooleanArray::from(marked.to_vec()))?;
        let json = self.json.evaluate(aside.batch(), &mut Vec::new())?;
        for (at, row) in json.as_string::<i32>().iter().enumerate() {
            let record = ErrorRecord {
                kind: kind.into(),
                expression: Some(chunk.schema().field(column).name().clone()),
                source_position: Some(self.position.clone()),
                payload: None,
                row: row.map(str::to_owned),
                sqlstate: "22000".into(),
                message: why.into(),
            };
            let copies = aside.weight(at).unsigned_abs();
            cx.errors.extend(std::iter::repeat_n(record, copies as usize));
            self.rows += copies;
        }
        chunk.filter(&marked.iter().map(|is_marked| Some(!is_marked)).collect())
    }
}

/// The watermark of one column.
struct SettledWatermark {
    plan: LateColumn,
    time: i64,
    /// The highest value before [`ENDED`].
    high: i64,
    saved: i64,
    holder: Option<WatermarkHolder>,
    /// The barrier's time when all splits became idle, and where the watermark advances from.
    idle_since: Option<(u64, i64)>,
    late_rows: u64,
}

impl SettledWatermark {
    fn settle(&mut self, watermarks: &[Watermark], now: u64, advances_after: Option<u64>) {
        let Some(own) = watermarks.iter().find(|watermark| watermark.origin == self.plan.origin) else { return };
        self.holder = own.active.as_ref().map(|(_, holder)| holder.clone());
        self.time = self.time.max(own.without_idle());
        self.high = self.high.max(if self.time == ENDED { own.high } else { self.time });
        if own.active.is_some() || self.time == ENDED {
            self.idle_since = None;
            return;
        }
        let mut others = own.clone();
        watermarks.iter().filter(|other| self.plan.follows.contains(&other.origin)).for_each(|other| others.merge(other));
        self.time = self.time.max(others.without_idle());
        match advances_after.filter(|_| self.time != UNKNOWN && others.active.is_none()) {
            Some(timeout) => {
                let start = if own.high == UNKNOWN { self.time } else { self.time.max(own.high.saturating_add_unsigned(timeout)) };
                let (since, start) = *self.idle_since.get_or_insert((now, start));
                let elapsed = now.saturating_sub(since) / ADVANCE_MICROS * ADVANCE_MICROS;
                self.time = self.time.max(start.saturating_add_unsigned(elapsed).min(ENDED - 1));
            }
            None => self.idle_since = None,
        }
        self.high = self.time;
    }

    fn watermark(&self) -> Watermark {
        let active = self.holder.clone().filter(|_| self.time != ENDED).map(|holder| (self.time, holder));
        Watermark { origin: self.plan.origin, low: self.time, active, high: self.high }
    }
}

/// See the module's documentation.
pub struct LateRows {
    relation: ObjectId,
    columns: Vec<SettledWatermark>,
    advances_after: Option<u64>,
    table: StateTable,
    /// One shard writes for all.
    writes: bool,
    aside: SetAside,
    now: u64,
    is_loaded: bool,
    pending: Option<Chunk>,
}

impl LateRows {
    /// An operator without watermarks yet.
    pub fn new(node: &LateRowsNode, input: &Schema, table: TableDesc, writes: bool) -> Result<Self> {
        let column = |plan: &LateColumn| SettledWatermark {
            plan: plan.clone(),
            time: UNKNOWN,
            high: UNKNOWN,
            saved: UNKNOWN,
            holder: None,
            idle_since: None,
            late_rows: 0,
        };
        Ok(LateRows {
            relation: node.relation,
            columns: node.columns.iter().map(column).collect(),
            advances_after: node.advances_after_micros,
            table: StateTable::new(table)?,
            writes,
            aside: SetAside::new(&node.json, node.relation, input)?,
            now: 0,
            is_loaded: false,
            pending: None,
        })
    }

    fn save(&mut self, cx: &mut OpContext) -> Result<()> {
        if self.columns.iter().all(|column| column.saved == column.time) {
            return Ok(());
        }
        self.columns.iter_mut().for_each(|column| column.saved = column.time);
        let positions = Int32Array::from_iter_values(self.columns.iter().map(|column| column.plan.position as i32));
        let times = Int64Array::from_iter_values(self.columns.iter().map(|column| column.time));
        let columns: Vec<ArrayRef> = vec![Arc::new(positions), Arc::new(times)];
        cx.writes.extend(self.table.write(columns, &vec![false; self.columns.len()])?);
        Ok(())
    }
}

impl Operator for LateRows {
    fn push(&mut self, _port: usize, mut chunk: Chunk, cx: &mut OpContext) -> Result<()> {
        for column in &mut self.columns {
            let is_late = |time: Option<i64>| time.is_some_and(|time| time < column.time || column.time == ENDED);
            let times = integers(chunk.column(column.plan.column))?;
            if is_late(min(&times)) {
                let (late, before) = (times.iter().map(is_late).collect::<Vec<_>>(), self.aside.rows);
                let why =
                    if column.time == ENDED { "the row came after the end of a bounded source" } else { "the row is below the watermark" };
                chunk = self.aside.remove(&chunk, &late, column.plan.column, LATE, why, cx)?;
                column.late_rows += self.aside.rows - before;
            }
        }
        self.pending = Some(chunk);
        Ok(())
    }

    fn step(&mut self, _cx: &mut OpContext) -> Result<Step> {
        if !std::mem::replace(&mut self.is_loaded, true) {
            return Ok(Step::Need(vec![StateRequest::LoadShared(self.table.desc.id)]));
        }
        Ok(give(&mut self.pending))
    }

    fn supply(&mut self, StateRows { rows, .. }: StateRows, _cx: &mut OpContext) -> Result<()> {
        for (position, time) in integers(rows.column(0))?.values().iter().zip(integers(rows.column(1))?.values()) {
            for column in self.columns.iter_mut().filter(|column| column.plan.position as i64 == *position) {
                (column.time, column.saved) = (*time, *time);
            }
        }
        Ok(())
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        self.now = barrier_micros(barrier);
        for column in &mut self.columns {
            let before = column.time;
            column.settle(&cx.watermarks, self.now, self.advances_after);
            if barrier.kind == BarrierKind::Initial {
                // Nothing is emitted or written at this barrier, so nothing is promised either.
                column.time = before;
            }
            cx.is_changed |= column.time != before;
        }
        cx.watermarks = self.columns.iter().map(SettledWatermark::watermark).collect();
        if barrier.is_checkpoint() && self.writes { self.save(cx) } else { Ok(()) }
    }

    fn wake_at(&self) -> Option<u64> {
        let (since, _) = self.columns.iter().find_map(|column| column.idle_since).filter(|_| self.writes)?;
        Some(self.now + ADVANCE_MICROS - (self.now - since) % ADVANCE_MICROS)
    }

    fn watermarks(&self) -> Vec<WatermarkStatus> {
        let status = |column: &SettledWatermark| WatermarkStatus {
            label: WatermarkLabel { relation: self.relation, column: column.plan.position },
            time: column.time,
            holder: column.watermark().active.map(|(_, holder)| holder),
            late_rows: column.late_rows,
        };
        self.columns.iter().map(status).collect()
    }
}
