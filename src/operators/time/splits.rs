//! A watermark for each split of a reader, or for the statements of a table.
//!
//! A split becomes idle only on evidence: a batch that was read after the timeout and does not list
//! it as backlog. A reader that is blocked, paused or disconnected gives no such batch.

use super::late::RowRejector;
use super::sinks::SinkWatermarks;
use super::{UnaryExpr, barrier_micros};
use crate::linear::emit_pending;
use crate::state::write::StateTable;
use crate::{IngestEvent, OpContext, Operator, OperatorStep, StateRequest, StateRows};
use arrow::array::{ArrayRef, AsArray, Int64Array, StringArray};
use arrow::compute::{max, min};
use arrow::datatypes::{DataType, Schema};
use eddyline_expr::time_frames::{self, infinities, integers};
use eddyline_protocol::error_record::FUTURE;
use eddyline_protocol::plan::{WatermarkLabel, WatermarkNode};
use eddyline_protocol::watermark::{
    ENDED, ReadProgress, UNKNOWN, Watermark, WatermarkHolder, WatermarkStatus,
};
use eddyline_protocol::{Barrier, TableDesc};
use eddyline_types::{Chunk, Error, Result, TableId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The name of the pseudo-split for DML statements.
pub const STATEMENTS: &str = "INSERT";
const DAY_MICROS: i64 = 86_400_000_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReaderState {
    /// The backlog is unknown.
    Silent,
    Reading,
    Ended,
}

/// Computes a watermark per split and detects idle splits.
pub struct SplitWatermarks {
    node: WatermarkNode,
    expr: UnaryExpr,
    table: Option<StateTable>,
    rejected: RowRejector,
    reader: ReaderState,
    /// The watermark of every split, those of other shards as they were at the start.
    times: BTreeMap<String, i64>,
    /// The splits that are not idle, and when each was last busy.
    active: BTreeMap<String, u64>,
    /// Splits that this shard has seen.
    own: BTreeSet<String>,
    unsaved: BTreeSet<String>,
    high: i64,
    lateness: i64,
    sinks: SinkWatermarks,
    /// The split and length of each run of rows in the next chunk.
    runs: Vec<(String, usize)>,
    read_at: u64,
    /// Its table is being rewritten, so the rows were accepted before.
    is_held: bool,
    last_emitted: Option<Watermark>,
    is_loaded: bool,
    pending: Option<Chunk>,
}

/// The watermark after a row with some time, unless the expression fails for it.
fn watermark_at(expr: &UnaryExpr, time: i64) -> Result<Option<i64>> {
    Ok(max(&integers(
        &expr.evaluate(time_frames::times(&Int64Array::from(vec![time]), expr.input())?)?,
    )?))
}

/// How far an expression stays behind its column. It is measured at the end of 1969, where months
/// and truncation lag most.
fn lateness(expr: &UnaryExpr) -> Result<i64> {
    const PROBE: i64 = -1;
    Ok(watermark_at(expr, PROBE)?.map_or(0, |time| PROBE.saturating_sub(time).max(0)))
}

impl SplitWatermarks {
    /// An operator that has seen no split yet.
    pub fn new(
        node: &WatermarkNode,
        input: &Schema,
        tables: &dyn Fn(TableId) -> Result<TableDesc>,
    ) -> Result<Self> {
        let expr = UnaryExpr::new(&node.def.expr, input.field(node.def.column).data_type())?;
        Ok(SplitWatermarks {
            lateness: lateness(&expr)?,
            expr,
            sinks: SinkWatermarks::default(),
            table: node.splits.map(|id| StateTable::new(tables(id)?)).transpose()?,
            rejected: RowRejector::new(&node.json, node.relation, input)?,
            node: node.clone(),
            reader: ReaderState::Silent,
            times: BTreeMap::new(),
            active: BTreeMap::new(),
            own: BTreeSet::new(),
            unsaved: BTreeSet::new(),
            high: UNKNOWN,
            runs: Vec::new(),
            read_at: 0,
            is_held: false,
            last_emitted: None,
            is_loaded: false,
            pending: None,
        })
    }

    fn note_busy(&mut self, split: &str, at: u64) {
        if let Some(busy_at) = self.active.get_mut(split) {
            *busy_at = at;
            return;
        }
        self.active.insert(split.to_owned(), at);
        self.own.insert(split.to_owned());
        self.high = self.high.max(self.times.get(split).copied().unwrap_or(UNKNOWN));
    }

    fn note_batch(&mut self, at: u64, progress: &ReadProgress) {
        if std::mem::replace(&mut self.reader, ReaderState::Reading) == ReaderState::Silent {
            self.active.values_mut().for_each(|busy_at| *busy_at = at);
        }
        for (split, rows) in &progress.runs {
            if *rows > 0 || !self.own.contains(split) {
                self.note_busy(split, at);
            }
        }
        progress.backlog.iter().for_each(|split| self.note_busy(split, at));
        for split in &progress.ended {
            self.active.remove(split);
        }
        self.drop_idle(at);
        self.runs.clone_from(&progress.runs);
        self.read_at = at;
    }

    fn drop_idle(&mut self, now: u64) {
        if let Some(timeout) = self.node.def.idle_micros {
            self.active.retain(|_, busy_at| now < busy_at.saturating_add(timeout));
        }
    }

    fn watermark(&self) -> Watermark {
        let held = |time: i64, split: &str| {
            Some((time, WatermarkHolder { relation: self.node.relation, split: split.into() }))
        };
        let (low, active) = match self.reader {
            _ if !self.node.holds => (ENDED, None),
            ReaderState::Ended => (ENDED, None),
            ReaderState::Silent => (UNKNOWN, held(UNKNOWN, "reader")),
            ReaderState::Reading => {
                let lowest = self
                    .active
                    .keys()
                    .map(|split| (self.times.get(split).copied().unwrap_or(UNKNOWN), split))
                    .min();
                (UNKNOWN, lowest.and_then(|(time, split)| held(time, split)))
            }
        };
        Watermark {
            origin: self.node.origin,
            low,
            active,
            high: self.high,
            lateness: self.lateness,
        }
    }

    /// The latest time that a row may have now.
    fn limit(&self) -> i64 {
        let is_checked = !self.node.def.is_processing_time && !self.is_held;
        let ahead = self.node.def.max_ahead_micros.filter(|_| is_checked);
        let micros = ahead
            .map(|ahead| i64::try_from(self.read_at.saturating_add(ahead)).unwrap_or(i64::MAX));
        micros.map_or(i64::MAX, |micros| {
            if *self.expr.input() == DataType::Date32 { micros / DAY_MICROS } else { micros }
        })
    }

    fn advance(&mut self, split: String, time: i64) {
        self.high = self.high.max(time);
        if self.times.get(&split).is_none_or(|known| *known < time) {
            self.times.insert(split.clone(), time);
            self.unsaved.insert(split);
        }
    }

    fn release_deferred(&mut self, now: u64) -> Result<()> {
        let idle_before =
            self.node.def.idle_micros.map_or(0, |timeout| now.saturating_sub(timeout));
        let released = self.sinks.settle(idle_before, |event_time| match event_time {
            ENDED => Ok(ENDED),
            time => Ok(watermark_at(&self.expr, time)?.unwrap_or(if time < 0 {
                UNKNOWN
            } else {
                ENDED
            })),
        })?;
        if let Some(time) = released {
            self.advance(STATEMENTS.to_owned(), time);
        }
        Ok(())
    }

    fn save(&mut self, cx: &mut OpContext) -> Result<()> {
        let splits = std::mem::take(&mut self.unsaved);
        let Some(table) = &self.table else { return Ok(()) };
        let times = Int64Array::from_iter_values(splits.iter().map(|split| self.times[split]));
        let columns: Vec<ArrayRef> =
            vec![Arc::new(StringArray::from_iter_values(&splits)), Arc::new(times)];
        cx.writes.extend(table.write(columns, &vec![false; splits.len()])?);
        Ok(())
    }
}

impl Operator for SplitWatermarks {
    fn push(&mut self, _port: usize, chunk: Chunk, cx: &mut OpContext) -> Result<()> {
        let (column, limit) = (self.node.def.column, self.limit());
        let mut watermarks = integers(&self.expr.evaluate(chunk.column(column).clone())?)?;
        let times = integers(chunk.column(column))?;
        let runs = if self.table.is_some() {
            std::mem::take(&mut self.runs)
        } else {
            vec![(STATEMENTS.to_owned(), chunk.num_rows())]
        };
        if runs.iter().map(|(_, rows)| rows).sum::<usize>() != chunk.num_rows() {
            return Err(Error::internal("a reader did not report the split of each row"));
        }
        self.pending = Some(if max(&times).is_some_and(|latest| latest > limit) {
            let is_ahead: Vec<bool> =
                times.iter().map(|time| time.is_some_and(|time| time > limit)).collect();
            watermarks = watermarks
                .iter()
                .zip(&is_ahead)
                .map(|(time, is_ahead)| time.filter(|_| !is_ahead))
                .collect();
            self.rejected.remove(
                &chunk,
                &is_ahead,
                column,
                FUTURE,
                "the row is further ahead of the clock than watermark.max_ahead allows",
                cx,
            )?
        } else {
            chunk
        });
        // An infinite time would make all later rows late.
        if let Some(infinite) = infinities(self.expr.input())
            && [min(&watermarks), max(&watermarks)]
                .iter()
                .flatten()
                .any(|time| infinite.contains(time))
        {
            watermarks = watermarks
                .iter()
                .map(|time| time.filter(|time| !infinite.contains(time)))
                .collect();
        }
        let mut start = 0;
        for (split, rows) in runs {
            if let Some(time) = max(&watermarks.slice(start, rows)).map(|time| time.min(ENDED - 1))
                && !self.sinks.defer(time)
            {
                self.advance(split, time);
            }
            start += rows;
        }
        Ok(())
    }

    fn step(&mut self, _cx: &mut OpContext) -> Result<OperatorStep> {
        if let Some(table) =
            self.node.splits.filter(|_| !std::mem::replace(&mut self.is_loaded, true))
        {
            return Ok(OperatorStep::Need(vec![StateRequest::LoadShared(table)]));
        }
        Ok(emit_pending(&mut self.pending))
    }

    fn supply(&mut self, StateRows { rows, .. }: StateRows, _cx: &mut OpContext) -> Result<()> {
        let (splits, times) = (rows.column(0).as_string::<i32>(), integers(rows.column(1))?);
        self.times
            .extend(splits.iter().flatten().map(str::to_owned).zip(times.values().iter().copied()));
        Ok(())
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        if self.table.is_none() {
            self.is_held = barrier.held.contains(&self.node.relation.into());
            // All queued statements are in this epoch, so the barrier proves that there is no
            // backlog.
            let now = barrier_micros(barrier);
            self.release_deferred(now)?;
            if std::mem::replace(&mut self.reader, ReaderState::Reading) == ReaderState::Silent {
                self.note_busy(STATEMENTS, now);
            }
            self.drop_idle(now);
        }
        if barrier.writes_state() {
            self.save(cx)?;
        }
        cx.watermarks = vec![self.last_emitted.insert(self.watermark()).clone()];
        Ok(())
    }

    fn observe(&mut self, event: IngestEvent<'_>) {
        match event {
            IngestEvent::Batch(at, progress) => self.note_batch(at, progress),
            IngestEvent::Statements(effect) => self.sinks.begin_write(effect, self.read_at),
            IngestEvent::Interrupted if self.reader == ReaderState::Ended => {}
            IngestEvent::Interrupted => self.reader = ReaderState::Silent,
            IngestEvent::Ended => self.reader = ReaderState::Ended,
        }
    }

    fn next_timer(&self) -> Option<u64> {
        if self.table.is_some() {
            return (self.last_emitted.as_ref() != Some(&self.watermark())).then_some(0);
        }
        let statements = self.active.values().next().filter(|_| self.node.holds).copied();
        Some(
            statements
                .into_iter()
                .chain(self.sinks.oldest_write())
                .min()?
                .saturating_add(self.node.def.idle_micros?),
        )
    }

    fn watermarks(&self) -> Vec<WatermarkStatus> {
        // It only adds its count to what the next operator shows.
        let label = WatermarkLabel { relation: self.node.relation, column: self.node.def.column };
        vec![WatermarkStatus { label, time: ENDED, holder: None, late_rows: self.rejected.rows }]
    }
}
