//! State cleanup: wraps an operator and removes the rows of its tables that no later input can
//! touch.
//!
//! At a checkpoint the operator deletes the expired rows that it has in memory, so short-lived rows
//! are never written. If memory does not hold the whole table, a sweep follows from the next
//! barrier on: it scans the table in bounded steps and writes tombstones. A restart may interrupt
//! it, since expired rows are harmless. Both cost time proportional to the live state, so they are
//! amortized over input rows or elapsed time.

use super::barrier_micros;
use super::derive::CompiledBound;
use crate::spilling::DivisibleInput;
use crate::{IngestEvent, OpContext, Operator, OperatorStep, StateRequest, StateRows};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use arrow::compute;
use arrow::datatypes::DataType;
use eddyline_expr::time_frames::integers;
use eddyline_protocol::plan::{ExpiryBound, RetainedRows, StateExpiry};
use eddyline_protocol::watermark::{ENDED, UNKNOWN};
use eddyline_protocol::{Barrier, BarrierKind, TableDesc, TableWrite};
use eddyline_types::{Chunk, Error, KeyCodec, KeyField, Result, TableId};
use std::ops::Range;

/// The pause after a sweep, per surviving row.
const PAUSE_MICROS_PER_ROW: u64 = 20;
/// The least pause after a sweep by age, whose bound moves all the time.
const AGE_PAUSE_MICROS: u64 = 1_000_000;
/// Pages that a sweep reads in one epoch, besides a multiple of the epoch's input.
const PAGES_PER_EPOCH: usize = 64;

/// An [`StateExpiry`] at one value of its bound.
pub struct ExpiryRule<'a> {
    expiry: &'a StateExpiry,
    bound: i64,
}

impl ExpiryRule<'_> {
    /// The table that the rule applies to.
    pub fn table(&self) -> TableId {
        self.expiry.table
    }

    /// Which rows have expired. They are in the table's order within each partition; unless
    /// `is_complete`, the last partition may go on.
    pub fn select(
        &self,
        rows: usize,
        is_complete: bool,
        column: &dyn Fn(usize) -> Result<ArrayRef>,
    ) -> Result<Vec<bool>> {
        let times = integers(&column(self.expiry.column)?)?;
        let mut expired: Vec<bool> =
            times.iter().map(|time| time.is_some_and(|time| time < self.bound)).collect();
        let Some((partition, spared)) =
            self.expiry.spared.as_ref().filter(|_| expired.contains(&true))
        else {
            return Ok(expired);
        };
        for part in
            partitions(&partition.iter().map(|at| column(*at)).collect::<Result<Vec<_>>>()?, rows)?
        {
            let Some(last) = part.clone().rev().find(|row| expired[*row]) else { continue };
            let first_kept = match *spared {
                RetainedRows::Last(count) => (last + 1).saturating_sub(count).max(part.start),
                RetainedRows::OpenSession(gap) => {
                    let closes = |row: &usize| {
                        let (end, next) = (times.value(*row).saturating_add(gap), row + 1);
                        let is_last = if next < part.end {
                            times.is_null(next) || times.value(next) >= end
                        } else {
                            is_complete || next < rows
                        };
                        is_last && end <= self.bound
                    };
                    (part.start..=last).rev().find(closes).map_or(part.start, |row| row + 1)
                }
            };
            expired[first_kept..=last].fill(false);
        }
        Ok(expired)
    }
}

/// The runs of rows that have equal keys.
fn partitions(columns: &[ArrayRef], rows: usize) -> Result<Vec<Range<usize>>> {
    let fields = columns
        .iter()
        .map(|column| KeyField::ascending(DataType::clone(column.data_type())))
        .collect();
    let keys = KeyCodec::new(fields)?.encode(columns, rows)?;
    let ends = (1..=rows).filter(|row| *row == rows || keys.value(*row) != keys.value(row - 1));
    Ok(ends.scan(0, |start, end| Some(std::mem::replace(start, end)..end)).collect())
}

/// A scan that is under way.
struct ExpirySweep {
    position: Option<Vec<u8>>,
    /// Surviving rows so far.
    kept: u64,
    /// It began in this epoch, whose writes it cannot see yet.
    is_new: bool,
}

struct SweptTable {
    expiry: StateExpiry,
    desc: TableDesc,
    watermark: Option<CompiledBound>,
    bound: i64,
    /// The bound of the latest sweep.
    swept: i64,
    sweep: Option<ExpirySweep>,
    /// For expiry by age: a lower bound of the rows' times.
    oldest: i64,
    /// The next sweep waits for this time, or for `rows_in` to reach the second number.
    not_before: (u64, u64),
    /// Its relation is being rewritten, and must keep the rows of its copy until the swap.
    is_held: bool,
}

impl SweptTable {
    /// The earliest time at which a sweep could find expired rows.
    fn due_at(&self, rows_in: u64) -> Option<u64> {
        let pause = if rows_in >= self.not_before.1 { 0 } else { self.not_before.0 };
        match self.expiry.bound {
            ExpiryBound::Watermark(_) => (self.bound > self.swept).then_some(pause),
            ExpiryBound::Age(_) if self.oldest == ENDED || self.is_held => None,
            ExpiryBound::Age(seconds) => Some(
                self.not_before
                    .0
                    .max((self.oldest.max(0) as u64).saturating_add(seconds * 1_000_000) + 1000),
            ),
        }
    }

    /// Deletes the expired rows of a page.
    fn take_page(
        &mut self,
        page: &StateRows,
        now: u64,
        rows_in: u64,
        cx: &mut OpContext,
    ) -> Result<()> {
        let (Some(sweep), Some(keys)) = (&mut self.sweep, &page.keys) else {
            return Err(Error::internal("a page came without a sweep"));
        };
        let rule = ExpiryRule { expiry: &self.expiry, bound: self.swept };
        let expired = BooleanArray::from(
            rule.select(keys.len(), page.last, &|column| Ok(page.rows.column(column).clone()))?,
        );
        let gone = expired.true_count();
        sweep.kept += (keys.len() - gone) as u64;
        sweep.position = keys.iter().next_back().flatten().map(<[u8]>::to_vec);
        if self.watermark.is_none() {
            let times = integers(page.rows.column(self.expiry.column))?;
            self.oldest = times
                .iter()
                .flatten()
                .filter(|time| *time >= self.swept)
                .fold(self.oldest, i64::min);
        }
        if gone > 0 {
            let keys = compute::filter(keys, &expired)?.as_binary().clone();
            let rows = compute::filter_record_batch(&page.rows, &expired)?;
            cx.writes.push(TableWrite {
                table: self.desc.id,
                keys,
                rows,
                tombstones: Some(vec![true; gone].into()),
            });
            cx.is_changed = true;
        }
        if page.last {
            let kept = sweep.kept;
            self.pause(kept, now, rows_in);
            self.sweep = None;
        }
        Ok(())
    }

    fn pause(&mut self, kept: u64, now: u64, rows_in: u64) {
        let least = if self.watermark.is_some() { 0 } else { AGE_PAUSE_MICROS };
        self.not_before = (now + (kept * PAUSE_MICROS_PER_ROW).max(least), rows_in + kept / 2);
    }
}

/// Wraps an operator and deletes its expired state.
pub struct ExpiringOperator {
    inner: Box<dyn Operator>,
    tables: Vec<SweptTable>,
    page_rows: usize,
    /// A barrier is being passed.
    is_closing: bool,
    /// The table whose page was asked for.
    requested: Option<usize>,
    /// Rows that may still be read in this epoch.
    budget: usize,
    rows_in: u64,
    now: u64,
}

impl ExpiringOperator {
    /// Cleans these tables of an operator, reading `page_rows` at a time.
    pub fn new(
        inner: Box<dyn Operator>,
        expiries: Vec<(StateExpiry, TableDesc)>,
        page_rows: usize,
    ) -> Result<Self> {
        let table = |(expiry, desc): (StateExpiry, TableDesc)| {
            let watermark = if let ExpiryBound::Watermark(bound) = &expiry.bound {
                Some(CompiledBound::new(bound)?)
            } else {
                None
            };
            Ok(SweptTable {
                expiry,
                desc,
                watermark,
                bound: UNKNOWN,
                swept: UNKNOWN,
                sweep: None,
                oldest: UNKNOWN,
                not_before: (0, 0),
                is_held: false,
            })
        };
        let tables = expiries.into_iter().map(table).collect::<Result<_>>()?;
        Ok(ExpiringOperator {
            inner,
            tables,
            page_rows: page_rows.max(1),
            is_closing: false,
            requested: None,
            budget: 0,
            rows_in: 0,
            now: 0,
        })
    }

    /// The epoch's rows are not applied yet, so watermarks are those of the barrier before.
    fn expire_due(&mut self, is_checkpoint: bool, cx: &mut OpContext) -> Result<()> {
        for table in self.tables.iter_mut().filter(|table| table.sweep.is_none()) {
            if table.due_at(self.rows_in).is_none_or(|due| due > self.now) {
                continue;
            }
            if !is_checkpoint {
                cx.is_changed = true;
                continue;
            }
            (table.swept, table.oldest) = (table.bound, ENDED);
            if self.inner.expire(&ExpiryRule { expiry: &table.expiry, bound: table.swept })? {
                table.pause(self.inner.state_rows() as u64, self.now, self.rows_in);
            } else {
                table.sweep = Some(ExpirySweep { position: None, kept: 0, is_new: true });
            }
        }
        Ok(())
    }

    fn next_page(&mut self) -> Option<StateRequest> {
        let at = self
            .tables
            .iter()
            .position(|table| table.sweep.as_ref().is_some_and(|sweep| !sweep.is_new))
            .filter(|_| self.budget > 0)?;
        let table = &self.tables[at];
        // A page must be longer than the number of rows retained per partition.
        let spared =
            if let Some((_, RetainedRows::Last(rows))) = table.expiry.spared { rows } else { 0 };
        let limit = self.page_rows.saturating_add(spared.saturating_mul(4));
        (self.requested, self.budget) = (Some(at), self.budget.saturating_sub(limit));
        Some(StateRequest::Read {
            table: table.desc.id,
            position: table.sweep.as_ref()?.position.clone(),
            limit,
        })
    }
}

impl Operator for ExpiringOperator {
    fn push(&mut self, port: usize, chunk: Chunk, cx: &mut OpContext) -> Result<()> {
        self.rows_in += chunk.num_rows() as u64;
        self.budget += 4 * self.tables.len() * chunk.num_rows();
        for table in self.tables.iter_mut().filter(|table| table.watermark.is_none()) {
            table.oldest = table
                .oldest
                .min(compute::min(&integers(chunk.column(table.expiry.column))?).unwrap_or(ENDED));
        }
        self.inner.push(port, chunk, cx)
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        if self.requested.take().is_none() {
            match self.inner.step(cx)? {
                OperatorStep::Done if self.is_closing => {}
                step => return Ok(step),
            }
        }
        if let Some(request) = self.next_page() {
            return Ok(OperatorStep::Need(vec![request]));
        }
        self.tables
            .iter_mut()
            .flat_map(|table| &mut table.sweep)
            .for_each(|sweep| sweep.is_new = false);
        (self.is_closing, self.budget) = (false, 0);
        Ok(OperatorStep::Done)
    }

    fn supply(&mut self, rows: StateRows, cx: &mut OpContext) -> Result<()> {
        match self.requested {
            Some(at) => self.tables[at].take_page(&rows, self.now, self.rows_in, cx),
            None => self.inner.supply(rows, cx),
        }
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        (self.now, self.is_closing) =
            (barrier_micros(barrier), barrier.kind != BarrierKind::Initial);
        for table in &mut self.tables {
            if let ExpiryBound::Age(seconds) = table.expiry.bound {
                table.bound = (self.now as i64).saturating_sub_unsigned(seconds * 1_000_000);
                table.is_held = barrier.held.contains(&table.desc.job);
                if table.sweep.take_if(|_| table.is_held).is_some() {
                    table.oldest = UNKNOWN;
                }
            }
        }
        self.expire_due(barrier.writes_state(), cx)?;
        for table in &mut self.tables {
            table.bound = table.bound.max(
                table.watermark.as_ref().map_or(Ok(UNKNOWN), |bound| bound.low(&cx.watermarks))?,
            );
        }
        self.budget += PAGES_PER_EPOCH * self.page_rows;
        self.inner.barrier(barrier, cx)
    }

    fn evict(&mut self, bytes: usize) -> Result<()> {
        self.inner.evict(bytes)
    }

    fn divisible(&mut self) -> Option<&mut dyn DivisibleInput> {
        self.inner.divisible()
    }

    fn observe(&mut self, event: IngestEvent<'_>) {
        self.inner.observe(event);
    }

    fn next_timer(&self) -> Option<u64> {
        self.tables
            .iter()
            .filter_map(
                |table| if table.sweep.is_some() { Some(0) } else { table.due_at(self.rows_in) },
            )
            .min()
    }

    fn state_rows(&self) -> usize {
        self.inner.state_rows()
    }

    fn memory_bytes(&self) -> usize {
        self.inner.memory_bytes()
    }
}
