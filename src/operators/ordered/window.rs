//! Window functions: computed before and after an epoch, over the rows near its changes or over
//! their whole partitions.

use super::rows::{PartitionChange, RecomputeExtent, SortedPartitions};
use super::running::{self, RunningCalls, RunningResults, RunningState};
use crate::equality::not_distinct;
use crate::{OpContext, row_errors};
use arrow::array::{Array, ArrayRef, UInt32Array, new_null_array};
use arrow::compute;
use arrow::datatypes::Schema;
use eddyline_expr::errors::is_data_error;
use eddyline_expr::time_frames::integers;
use eddyline_expr::windows::CompiledWindow;
use eddyline_protocol::plan::WindowNode;
use eddyline_types::Result;
use std::collections::BTreeSet;
use std::ops::Range;

/// The calls of an operator.
pub struct WindowCalls {
    calls: Vec<(CompiledWindow, String)>,
    /// The cumulative calls.
    running: RunningCalls,
    margin: Option<usize>,
    /// If all calls find sessions: the time column and the gap.
    session: Option<(usize, i64)>,
}

/// The concatenated rows of several partitions, with duplicates expanded.
#[derive(Default)]
pub struct WindowRows {
    rows: Vec<u32>,
    parts: Vec<Range<usize>>,
    /// Results of the cumulative calls.
    values: RunningResults,
}

/// Retracted and inserted rows, with the functions' values.
pub struct WindowDeltas {
    /// Row numbers in the arena, retractions first.
    pub rows: Vec<u32>,
    /// The number of retractions.
    pub gone: usize,
    /// One column for each function.
    pub values: Vec<ArrayRef>,
}

impl WindowRows {
    /// Appends the current rows in `part` of a partition. `state` is the state at the start of
    /// `part`.
    pub fn add(
        &mut self,
        partitions: &SortedPartitions,
        functions: &WindowCalls,
        slot: u32,
        part: Range<usize>,
        state: &RunningState,
    ) -> Result<()> {
        let start = self.rows.len();
        for row in &partitions.list(slot)[part.clone()] {
            self.rows.extend(std::iter::repeat_n(*row, partitions.weight(*row).max(0) as usize));
        }
        self.parts.push(start..self.rows.len());
        functions.running.values(partitions, slot, part, state, &mut self.values)
    }

    pub fn len(&self) -> usize {
        self.rows.len()
    }
}

/// Positions of the rows that exist both before and after a change, only before, and only after.
struct RowAlignment {
    old: Vec<u32>,
    new: Vec<u32>,
    gone: Vec<u32>,
    come: Vec<u32>,
}

fn pairs(partitions: &SortedPartitions, before: &WindowRows, after: &WindowRows) -> RowAlignment {
    let mut pairs =
        RowAlignment { old: Vec::new(), new: Vec::new(), gone: Vec::new(), come: Vec::new() };
    for (old, new) in before.parts.iter().zip(&after.parts) {
        let (mut i, mut j) = (old.start, new.start);
        while i < old.end || j < new.end {
            let old_goes = match (i < old.end, j < new.end) {
                (true, true) if before.rows[i] == after.rows[j] => {
                    pairs.old.push(i as u32);
                    pairs.new.push(j as u32);
                    (i, j) = (i + 1, j + 1);
                    continue;
                }
                (true, true) => partitions.is_before(before.rows[i], after.rows[j]),
                (more, _) => more,
            };
            if old_goes {
                pairs.gone.push(i as u32);
                i += 1;
            } else {
                pairs.come.push(j as u32);
                j += 1;
            }
        }
    }
    pairs
}

/// Widens the part of a partition around a change to all RANGE frames that contain a changed row.
fn with_frames(
    partitions: &SortedPartitions,
    change: &PartitionChange,
    call: &CompiledWindow,
    part: Range<usize>,
) -> Result<Range<usize>> {
    let (list, changed) = (
        partitions.list(change.slot),
        partitions.deltas(change).map(|(row, _)| row).collect::<Vec<_>>(),
    );
    let columns = |rows: &[u32]| {
        call.columns()
            .iter()
            .map(|column| partitions.gather(*column, rows))
            .collect::<Result<Vec<_>>>()
    };
    let Some(keys) = call.keys_around(columns(&changed)?, changed.len()) else {
        return Ok(0..list.len());
    };
    let is_near = |row: &u32| {
        columns(&[*row])
            .ok()
            .and_then(|columns| call.key_of(columns))
            .is_some_and(|key| keys.contains(&key))
    };
    Ok(list[..part.start].partition_point(|row| !is_near(row))
        ..part.end + list[part.end..].partition_point(is_near))
}

impl WindowCalls {
    /// Compiles the calls of a node over its input.
    pub fn new(node: &WindowNode, input: &Schema) -> Result<Self> {
        let calls = node
            .functions
            .iter()
            .map(|f| Ok((CompiledWindow::compile(&f.bytes, input)?, f.text.clone())));
        let calls: Vec<(CompiledWindow, String)> = calls.collect::<Result<_>>()?;
        let running = RunningCalls::of(calls.iter().map(|(call, _)| call));
        let others = calls.iter().filter(|(call, _)| call.running().is_none());
        let reaches = others
            .map(|(call, _)| call.reach().or(call.has_range().then_some((0, 0))))
            .collect::<Option<Vec<_>>>();
        let margin = reaches.map(|all| {
            let (before, after) = all
                .into_iter()
                .fold((0, 0), |(b, a), (before, after)| (b.max(before), a.max(after)));
            // Covers the rows whose value may change, and their frames. Rows further out evaluate
            // the same before and after.
            (before + after).max(running.margin())
        });
        let session = calls.first().and_then(|(call, _)| call.session());
        let session = session.filter(|_| calls.iter().all(|(call, _)| call.session() == session));
        Ok(WindowCalls { calls, running, margin: session.map_or(margin, |_| Some(1)), session })
    }

    /// The input's columns that the calls read.
    pub fn columns(&self) -> BTreeSet<usize> {
        let read = self.calls.iter().flat_map(|(call, _)| call.columns()).copied();
        read.chain(self.session.map(|(column, _)| column)).collect()
    }

    /// The part of a partition whose values a change can affect, with the rows that they depend on.
    pub fn affected_range(
        &self,
        partitions: &SortedPartitions,
        change: &PartitionChange,
        reach: RecomputeExtent,
    ) -> Result<Range<usize>> {
        let mut part = partitions.affected_range(change, reach);
        for (call, _) in
            self.calls.iter().filter(|(call, _)| call.has_range() && reach.margin.is_some())
        {
            part = with_frames(partitions, change, call, part)?;
        }
        let Some((column, gap)) = self.session.filter(|_| !part.is_empty()) else {
            return Ok(part);
        };
        let list = partitions.list(change.slot);
        // For each row but the first, whether it is in the session of the one before.
        let links = |rows: Range<usize>| -> Result<Vec<bool>> {
            let times: Vec<Option<i64>> =
                integers(&partitions.gather(column, &list[rows])?)?.iter().collect();
            Ok(times
                .windows(2)
                .map(|pair| pair[0].zip(pair[1]).is_some_and(|(a, b)| b < a.saturating_add(gap)))
                .collect())
        };
        for step in (3..).map(|power| 1usize << power) {
            let back = links(part.start.saturating_sub(step)..part.start + 1)?
                .iter()
                .rev()
                .take_while(|linked| **linked)
                .count();
            let ahead = links(part.end - 1..list.len().min(part.end + step))?
                .iter()
                .take_while(|linked| **linked)
                .count();
            part = part.start - back..part.end + ahead;
            if back < step && ahead < step {
                break;
            }
        }
        Ok(part)
    }

    /// The extent to recompute for a change, and the cumulative state at its start. Call this
    /// before applying the change.
    pub fn prepare(
        &mut self,
        partitions: &SortedPartitions,
        change: &PartitionChange,
    ) -> Result<(RecomputeExtent, RunningState)> {
        let peers =
            self.running.reads_peers() || self.calls.iter().any(|(call, _)| call.has_range());
        let near = RecomputeExtent { margin: self.margin, peers, to_end: false };
        let part = self.affected_range(partitions, change, near)?;
        let state = self.running.state_after(partitions, change.slot, part.start)?;
        let shifts = self.margin.is_none()
            || self.running.shift(partitions, change, part.clone(), &state)?;
        if shifts && self.running.reads_whole_partition() {
            self.running.forget(change.slot, 0..usize::MAX);
            return Ok((RecomputeExtent { margin: None, ..near }, self.running.start()));
        }
        let is_as_long = partitions.deltas(change).count() == 2 * change.added().len()
            && partitions.leaving(change) == change.added().len();
        self.running.forget(
            change.slot,
            part.start..if is_as_long && !shifts { part.end } else { usize::MAX },
        );
        Ok((RecomputeExtent { to_end: shifts, ..near }, state))
    }

    /// Drops cached state after partitions were renumbered or lost rows.
    pub fn invalidate_cache(&mut self) {
        self.running.forget_all();
    }

    /// Evaluates all calls. A call that fails gives NULL for its partition, and the error is
    /// recorded if `cx` is given.
    fn values(
        &self,
        partitions: &SortedPartitions,
        rows: &WindowRows,
        mut cx: Option<&mut OpContext>,
    ) -> Result<Vec<ArrayRef>> {
        let mut all = Vec::with_capacity(self.calls.len());
        let mut running = rows.values.iter();
        for (call, text) in &self.calls {
            if call.running().is_some() {
                let values = running.next().map_or(&[][..], Vec::as_slice);
                all.push(match running::column(values, call.data_type()) {
                    Err(e) if is_data_error(&e) => {
                        if let Some(cx) = &mut cx {
                            row_errors::record_call(cx, text, &e);
                        }
                        new_null_array(call.data_type(), values.len())
                    }
                    column => column?,
                });
                continue;
            }
            let columns: Vec<ArrayRef> = call
                .columns()
                .iter()
                .map(|c| partitions.gather(*c, &rows.rows))
                .collect::<Result<_>>()?;
            let mut values: Vec<ArrayRef> = vec![call.evaluate(Vec::new(), 0)?];
            for part in &rows.parts {
                let slices = columns.iter().map(|c| c.slice(part.start, part.len())).collect();
                values.push(match call.evaluate(slices, part.len()) {
                    Err(e) if is_data_error(&e) => {
                        if let Some(cx) = &mut cx {
                            row_errors::record_call(cx, text, &e);
                        }
                        new_null_array(values[0].data_type(), part.len())
                    }
                    values => values?,
                });
            }
            let parts: Vec<&dyn Array> = values.iter().map(|v| v.as_ref()).collect();
            all.push(compute::concat(&parts)?);
        }
        Ok(all)
    }

    /// The delta between two evaluations. Rows with unchanged values are omitted.
    pub fn difference(
        &self,
        partitions: &SortedPartitions,
        before: &WindowRows,
        after: &WindowRows,
        cx: &mut OpContext,
    ) -> Result<WindowDeltas> {
        let (old, new) =
            (self.values(partitions, before, None)?, self.values(partitions, after, Some(cx))?);
        let RowAlignment { old: old_at, new: new_at, mut gone, mut come } =
            pairs(partitions, before, after);
        let mut differs = vec![false; old_at.len()];
        let (old_picks, new_picks) =
            (UInt32Array::from(old_at.clone()), UInt32Array::from(new_at.clone()));
        for (old, new) in old.iter().zip(&new) {
            let same = not_distinct(
                &compute::take(old, &old_picks, None)?,
                &compute::take(new, &new_picks, None)?,
            )?;
            differs.iter_mut().enumerate().for_each(|(i, d)| *d |= !same.value(i));
        }
        for (i, _) in differs.iter().enumerate().filter(|(_, d)| **d) {
            gone.push(old_at[i]);
            come.push(new_at[i]);
        }
        let picks: Vec<(usize, usize)> = gone
            .iter()
            .map(|i| (0, *i as usize))
            .chain(come.iter().map(|i| (1, *i as usize)))
            .collect();
        let values = old
            .iter()
            .zip(&new)
            .map(|(old, new)| Ok(compute::interleave(&[old.as_ref(), new.as_ref()], &picks)?));
        let values = values.collect::<Result<_>>()?;
        let rows = gone
            .iter()
            .map(|i| before.rows[*i as usize])
            .chain(come.iter().map(|i| after.rows[*i as usize]))
            .collect();
        Ok(WindowDeltas { rows, gone: gone.len(), values })
    }
}
