//! Combines the split watermarks of an input and diverts late rows to the errors table.
//!
//! Every shard receives all split watermarks at every barrier, so all shards agree. A row is late
//! if it is below the last barrier's watermark. Downstream, a watermark is a strict lower bound,
//! even when an idle input resumes with old rows. A row that the engine has stamped with
//! `proctime()` is never late: its time is raised to the watermark.

use super::barrier_micros;
use super::derive::CompiledBound;
use super::idle::closing_time;
use super::unit_check::UnitCheck;
use crate::linear::emit_pending;
use crate::state::write::StateTable;
use crate::{OpContext, Operator, OperatorStep, StateRequest, StateRows};
use arrow::array::{ArrayRef, AsArray, BooleanArray, Int32Array, Int64Array};
use arrow::compute::min;
use arrow::datatypes::Schema;
use eddyline_expr::CompiledExpr;
use eddyline_expr::time_frames::{self, integers};
use eddyline_protocol::error_record::LATE;
use eddyline_protocol::plan::{LateColumn, LateRowsNode, WatermarkLabel};
use eddyline_protocol::watermark::{ENDED, UNKNOWN, Watermark, WatermarkHolder, WatermarkStatus};
use eddyline_protocol::{Barrier, BarrierKind, ErrorRecord, Expr, FragmentGraph, TableDesc};
use eddyline_types::{Chunk, ObjectId, Result};
use std::sync::Arc;

/// An idle watermark advances in steps of this size, since each costs a checkpoint.
const ADVANCE_MICROS: u64 = 1_000_000;

/// Turns rows into records of the errors table.
pub(super) struct RowRejector {
    json: CompiledExpr,
    position: String,
    pub rows: u64,
}

impl RowRejector {
    pub fn new(json: &Expr, relation: ObjectId, input: &Schema) -> Result<Self> {
        Ok(RowRejector {
            json: CompiledExpr::compile(&json.bytes, input)?,
            position: format!("{{\"relation\": {relation}}}"),
            rows: 0,
        })
    }

    fn reset_record(&self) -> ErrorRecord {
        let message = "an earlier release stored the watermark of an input in another input's \
                       unit, and it has been reset. Rows may be missing from the result: create \
                       the view again.";
        ErrorRecord {
            kind: "watermark".into(),
            source_position: Some(self.position.clone()),
            sqlstate: "01000".into(),
            message: message.into(),
            ..ErrorRecord::default()
        }
    }

    /// Records the marked rows and returns the others.
    pub fn remove(
        &mut self,
        chunk: &Chunk,
        marked: &[bool],
        column: usize,
        kind: &str,
        why: &str,
        cx: &mut OpContext,
    ) -> Result<Chunk> {
        let rejected = chunk.filter(&BooleanArray::from(marked.to_vec()))?;
        let json = self.json.evaluate(rejected.batch(), &mut Vec::new())?;
        for (at, row) in json.as_string::<i32>().iter().enumerate() {
            let record = ErrorRecord {
                kind: kind.into(),
                is_warning: false,
                expression: Some(chunk.schema().field(column).name().clone()),
                source_position: Some(self.position.clone()),
                payload: None,
                row: row.map(str::to_owned),
                sqlstate: "22000".into(),
                message: why.into(),
            };
            let copies = rejected.weight(at).unsigned_abs();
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
    lateness: i64,
    /// The WATERMARK clause is computed in this job, not in one that it reads.
    is_declared: bool,
    /// The bounds of closing windows that depend on it.
    closing: Vec<CompiledBound>,
    is_processing_time: bool,
    unit_check: Option<UnitCheck>,
    /// A stored value in a wrong unit was discarded, and that is not recorded yet.
    was_reset: bool,
    /// The barrier's time when all splits became idle, and where the watermark advances from.
    idle_since: Option<(u64, i64)>,
    late_rows: u64,
}

impl SettledWatermark {
    fn new(plan: &LateColumn, input: &Schema, graph: &FragmentGraph) -> Result<Self> {
        let def = graph.watermark_def(plan.origin);
        let data_type = input.field(plan.column).data_type();
        let closing = graph
            .closing_bounds()
            .filter(|bound| bound.0.iter().any(|term| term.origin == plan.origin));
        Ok(SettledWatermark {
            plan: plan.clone(),
            time: UNKNOWN,
            high: UNKNOWN,
            saved: UNKNOWN,
            holder: None,
            lateness: 0,
            is_declared: def.is_some(),
            closing: closing.map(CompiledBound::new).collect::<Result<_>>()?,
            is_processing_time: def.is_some_and(|def| def.is_processing_time),
            unit_check: UnitCheck::new(graph, plan, data_type)?,
            was_reset: false,
            idle_since: None,
            late_rows: 0,
        })
    }

    /// Whether an input that it shares a closing window with is active.
    fn has_active_leader(&self, watermarks: &[Watermark]) -> bool {
        let followed = self
            .closing
            .iter()
            .flat_map(|bound| &bound.terms)
            .filter(|term| self.plan.follows.contains(&term.plan.origin));
        followed.filter_map(|term| term.input(watermarks)).any(|other| other.active.is_some())
    }

    fn settle(
        &mut self,
        watermarks: &[Watermark],
        now: u64,
        advances_after: Option<u64>,
    ) -> Result<()> {
        let Some(own) = watermarks.iter().find(|watermark| watermark.origin == self.plan.origin)
        else {
            return Ok(());
        };
        self.holder = own.active.as_ref().map(|(_, holder)| holder.clone());
        self.lateness = own.lateness;
        self.time = self.time.max(if self.is_declared { own.without_idle() } else { own.low });
        for bound in self.closing.iter().filter(|_| own.low != ENDED) {
            self.time = closing_time(bound, own, &self.plan.follows, watermarks, self.time)?;
        }
        self.high = self.high.max(if self.time == ENDED { own.high } else { self.time });
        if own.active.is_some() || self.time == ENDED {
            self.idle_since = None;
            return Ok(());
        }
        match advances_after.filter(|_| self.time != UNKNOWN && !self.has_active_leader(watermarks))
        {
            Some(timeout) => {
                let start = if own.high == UNKNOWN {
                    self.time
                } else {
                    self.time.max(own.high.saturating_add_unsigned(timeout))
                };
                let (since, start) = *self.idle_since.get_or_insert((now, start));
                let elapsed = now.saturating_sub(since) / ADVANCE_MICROS * ADVANCE_MICROS;
                self.time = self.time.max(start.saturating_add_unsigned(elapsed).min(ENDED - 1));
            }
            None => self.idle_since = None,
        }
        self.high = self.time;
        Ok(())
    }

    fn watermark(&self) -> Watermark {
        let active =
            self.holder.clone().filter(|_| self.time != ENDED).map(|holder| (self.time, holder));
        Watermark {
            origin: self.plan.origin,
            low: self.time,
            active,
            high: self.high,
            lateness: self.lateness,
        }
    }
}

/// Enforces an input's watermarks by removing late rows.
pub struct LateRowFilter {
    relation: ObjectId,
    columns: Vec<SettledWatermark>,
    advances_after: Option<u64>,
    table: StateTable,
    /// One shard writes for all.
    writes: bool,
    rejected: RowRejector,
    now: u64,
    is_loaded: bool,
    pending: Option<Chunk>,
}

impl LateRowFilter {
    /// An operator without watermarks yet.
    pub fn new(
        node: &LateRowsNode,
        input: &Schema,
        graph: &FragmentGraph,
        table: TableDesc,
        writes: bool,
    ) -> Result<Self> {
        Ok(LateRowFilter {
            relation: node.relation,
            columns: node
                .columns
                .iter()
                .map(|plan| SettledWatermark::new(plan, input, graph))
                .collect::<Result<_>>()?,
            advances_after: node.advances_after_micros,
            table: StateTable::new(table)?,
            writes,
            rejected: RowRejector::new(&node.json, node.relation, input)?,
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
        let positions = Int32Array::from_iter_values(
            self.columns.iter().map(|column| column.plan.position as i32),
        );
        let times = Int64Array::from_iter_values(self.columns.iter().map(|column| column.time));
        let columns: Vec<ArrayRef> = vec![Arc::new(positions), Arc::new(times)];
        cx.writes.extend(self.table.write(columns, &vec![false; self.columns.len()])?);
        Ok(())
    }
}

impl Operator for LateRowFilter {
    fn push(&mut self, _port: usize, mut chunk: Chunk, cx: &mut OpContext) -> Result<()> {
        for column in &mut self.columns {
            let is_late = |time: Option<i64>| {
                time.is_some_and(|time| time < column.time || column.time == ENDED)
            };
            let times = integers(chunk.column(column.plan.column))?;
            if !is_late(min(&times)) {
                continue;
            }
            if column.is_processing_time && column.time != ENDED {
                let raised =
                    times.iter().map(|time| time.map(|time| time.max(column.time))).collect();
                let mut columns = chunk.batch().columns().to_vec();
                columns[column.plan.column] =
                    time_frames::times(&raised, chunk.column(column.plan.column).data_type())?;
                chunk = chunk.with_columns(chunk.schema(), columns)?;
            } else {
                let (late, before) =
                    (times.iter().map(is_late).collect::<Vec<_>>(), self.rejected.rows);
                let why = if column.time == ENDED {
                    "the row came after the end of a bounded source"
                } else {
                    "the row is below the watermark"
                };
                chunk = self.rejected.remove(&chunk, &late, column.plan.column, LATE, why, cx)?;
                column.late_rows += self.rejected.rows - before;
            }
        }
        self.pending = Some(chunk);
        Ok(())
    }

    fn step(&mut self, _cx: &mut OpContext) -> Result<OperatorStep> {
        if !std::mem::replace(&mut self.is_loaded, true) {
            return Ok(OperatorStep::Need(vec![StateRequest::LoadShared(self.table.desc.id)]));
        }
        Ok(emit_pending(&mut self.pending))
    }

    fn supply(&mut self, StateRows { rows, .. }: StateRows, _cx: &mut OpContext) -> Result<()> {
        // A replaced source may have its column at another position.
        let is_only = self.columns.len() == 1;
        for (position, time) in
            integers(rows.column(0))?.values().iter().zip(integers(rows.column(1))?.values())
        {
            for column in self.columns.iter_mut().filter(|column| {
                if is_only {
                    *time >= column.time
                } else {
                    column.plan.position as i64 == *position
                }
            }) {
                column.was_reset = column
                    .unit_check
                    .as_ref()
                    .map_or(Ok(false), |check| check.has_wrong_unit(*time))?;
                column.time = if column.was_reset { UNKNOWN } else { *time };
                column.saved = *time;
            }
        }
        Ok(())
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        self.now = barrier_micros(barrier);
        // The rows of one commit are never late because of each other.
        for column in self.columns.iter_mut().filter(|_| barrier.kind != BarrierKind::Spill) {
            let before = column.time;
            column.settle(&cx.watermarks, self.now, self.advances_after)?;
            if barrier.kind == BarrierKind::Initial {
                // This barrier emits and writes nothing, so the watermark must not advance.
                column.time = before;
            } else if std::mem::take(&mut column.was_reset) && self.writes {
                cx.errors.push(self.rejected.reset_record());
                cx.is_changed = true;
            }
            cx.is_changed |= column.time != before;
        }
        cx.watermarks = self.columns.iter().map(SettledWatermark::watermark).collect();
        if barrier.writes_state() && self.writes { self.save(cx) } else { Ok(()) }
    }

    fn next_timer(&self) -> Option<u64> {
        let (since, _) =
            self.columns.iter().find_map(|column| column.idle_since).filter(|_| self.writes)?;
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
