//! Window close for aggregates. Groups below the watermark are dropped; with EMIT ON WINDOW CLOSE
//! they are emitted only then.
//!
//! A closed group leaves the table in the checkpoint that covers its output, so it is emitted once.
//! If not all groups are in memory, closing scans the table.

use super::{CALLS, CHANGED, DIRTY, FLAGS, GROUPS_PER_STEP, HashAgg, ROWS, USED};
use crate::time::derive::CompiledBound;
use crate::time::expiry::ExpiryRule;
use crate::{OpContext, OperatorStep, StateRequest, StateRows};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use arrow::compute::{filter, filter_record_batch};
use eddyline_expr::time_frames::integers;
use eddyline_protocol::TableWrite;
use eddyline_protocol::plan::TimeBound;
use eddyline_protocol::watermark::{UNKNOWN, Watermark};
use eddyline_types::{Chunk, Error, Result};

/// Groups that are read, or whose keys are decoded, at a time.
const PAGE_GROUPS: usize = 1 << 14;

/// How far the windows of an aggregate are closed.
pub(super) struct WindowCloser {
    /// Position of the time column among the group columns.
    column: usize,
    watermark: CompiledBound,
    bound: i64,
    /// The bound has moved at this barrier, and memory was not searched yet.
    is_due: bool,
    /// Groups in memory that are still to be emitted.
    due: Vec<u32>,
    /// The table is to be read after this key.
    scan: Option<Option<Vec<u8>>>,
    /// Closed groups of the page that was read.
    pub page: Option<StateRows>,
}

impl WindowCloser {
    pub fn new((column, bound): &(usize, TimeBound)) -> Result<Self> {
        Ok(WindowCloser {
            column: *column,
            watermark: CompiledBound::new(bound)?,
            bound: UNKNOWN,
            is_due: false,
            due: Vec::new(),
            scan: None,
            page: None,
        })
    }

    pub fn advance(&mut self, watermarks: &[Watermark]) -> Result<()> {
        let bound = self.watermark.low(watermarks)?;
        (self.is_due, self.bound) = (bound > self.bound, bound.max(self.bound));
        Ok(())
    }

    pub fn is_scanning(&self) -> bool {
        self.scan.is_some()
    }

    /// A group with a NULL time is dropped too, but belongs to no window and is not emitted.
    fn has_passed(&self, groups: &[ArrayRef]) -> Result<Vec<bool>> {
        Ok(integers(&groups[self.column])?
            .iter()
            .map(|time| time.is_none_or(|time| time < self.bound))
            .collect())
    }
}

impl HashAgg {
    /// The groups in memory that a test over their key columns selects.
    fn groups_where(&self, test: impl Fn(&[ArrayRef]) -> Result<Vec<bool>>) -> Result<Vec<u32>> {
        let used: Vec<u32> = (0..self.keys.slots() as u32)
            .filter(|slot| self.keys.record(*slot)[FLAGS] & USED != 0)
            .collect();
        let mut found = Vec::new();
        for slots in used.chunks(PAGE_GROUPS) {
            found.extend(
                slots
                    .iter()
                    .zip(test(&self.keys.key_columns(slots)?)?)
                    .filter(|(_, is_found)| *is_found)
                    .map(|(slot, _)| *slot),
            );
        }
        Ok(found)
    }

    /// Empties groups without emitting anything. The next checkpoint deletes them.
    fn clear(&mut self, slots: &[u32]) {
        for slot in slots {
            let record = self.keys.record_mut(*slot);
            self.changed.extend((record[FLAGS] & CHANGED == 0).then_some(*slot));
            record[FLAGS] |= CHANGED;
            record[ROWS] = 0;
            record[CALLS..].fill(0);
        }
    }

    /// See [`crate::Operator::expire`]. Groups that keep their values are only evicted, after the
    /// checkpoint is written.
    pub(super) fn expire_groups(&mut self, rule: &ExpiryRule<'_>) -> Result<bool> {
        if rule.table() != self.table.desc.id {
            return Ok(false);
        }
        let expired = self.groups_where(|groups| {
            rule.select(groups[0].len(), true, &|column| Ok(groups[column].clone()))
        })?;
        if self.keeps_values() {
            self.expired = expired;
            return Ok(false);
        }
        self.clear(&expired);
        Ok(self.resident)
    }

    pub(super) fn forget_expired(&mut self) {
        let expired = std::mem::take(&mut self.expired);
        if !expired.is_empty() {
            let is_kept = |slot: &u32| {
                self.keys.record(*slot)[FLAGS] & USED != 0 && expired.binary_search(slot).is_err()
            };
            self.keep(&(0..self.keys.slots() as u32).filter(is_kept).collect::<Vec<_>>());
        }
    }

    /// Ends the epoch of changed groups whose windows may still be open.
    pub(super) fn hold_changes(&mut self) {
        self.dirty.drain(..).for_each(|slot| self.keys.record_mut(slot)[FLAGS] &= !DIRTY);
    }

    /// The rows of groups, as if they were new.
    fn finals(
        &mut self,
        slots: &[u32],
        column: usize,
        cx: &mut OpContext,
    ) -> Result<Option<Chunk>> {
        (self.dirty, self.old) = (slots.to_vec(), vec![0; slots.len() * self.keys.stride()]);
        let rows = self.emit(0, slots.len(), cx)?;
        self.dirty.clear();
        let Some(rows) = rows else { return Ok(None) };
        let rows =
            filter_record_batch(rows.batch(), &arrow::compute::is_not_null(rows.column(column))?)?;
        cx.is_changed = true;
        Ok(Some(Chunk::append_only(rows)).filter(|rows| !rows.is_empty()))
    }

    /// Emits and deletes the closed groups of a page that are not resident.
    fn close_page(
        &mut self,
        closer: &mut WindowCloser,
        page: &StateRows,
        cx: &mut OpContext,
    ) -> Result<Option<Chunk>> {
        let keys = page.keys.as_ref().ok_or_else(|| Error::internal("a page came without keys"))?;
        closer.scan = (!page.last).then(|| keys.iter().next_back().flatten().map(<[u8]>::to_vec));
        let (passed, width) =
            (BooleanArray::from(closer.has_passed(page.rows.columns())?), self.group.len());
        let (rows, keys, mut slots) =
            (filter_record_batch(&page.rows, &passed)?, filter(keys, &passed)?, Vec::new());
        self.keys.find_or_insert(&rows.columns()[..width], rows.num_rows(), &mut slots)?;
        let is_unknown = |slot: &u32| self.keys.record(*slot)[FLAGS] & USED == 0;
        let unknown: BooleanArray = slots.iter().map(|slot| Some(is_unknown(slot))).collect();
        slots.retain(is_unknown);
        let (rows, keys) =
            (filter_record_batch(&rows, &unknown)?, filter(&keys, &unknown)?.as_binary().clone());
        self.calls.merge(self.keys.words_mut(), &slots, &rows.columns()[width..])?;
        let output = self.finals(&slots, closer.column, cx)?;
        for slot in &slots {
            self.keys.record_mut(*slot)[FLAGS..].fill(0);
            self.keys.remove(*slot);
        }
        cx.writes.push(TableWrite {
            table: self.table.desc.id,
            keys,
            rows,
            tombstones: Some(vec![true; slots.len()].into()),
        });
        Ok(output)
    }

    /// The next step of closing the windows that the watermark has passed; `None` when all are.
    pub(super) fn close(
        &mut self,
        closer: &mut WindowCloser,
        cx: &mut OpContext,
    ) -> Result<Option<OperatorStep>> {
        if std::mem::take(&mut closer.is_due) {
            closer.due = self.groups_where(|groups| closer.has_passed(groups))?;
            closer.due.retain(|slot| self.keys.record(*slot)[ROWS] != 0);
            closer.scan = (!self.resident).then_some(None);
        }
        let output = if !closer.due.is_empty() {
            let slots = closer.due.split_off(closer.due.len().saturating_sub(GROUPS_PER_STEP));
            let output = self.finals(&slots, closer.column, cx)?;
            self.clear(&slots);
            output
        } else if let Some(page) = closer.page.take() {
            self.close_page(closer, &page, cx)?
        } else {
            let read = |position| {
                OperatorStep::Need(vec![StateRequest::Read {
                    table: self.table.desc.id,
                    position,
                    limit: PAGE_GROUPS,
                }])
            };
            return Ok(closer.scan.clone().map(read));
        };
        Ok(Some(output.map_or(OperatorStep::Again, OperatorStep::Emit)))
    }
}
