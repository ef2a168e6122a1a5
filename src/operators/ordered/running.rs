//! Cumulative window functions. They resume from a state saved at most [`STRIDE`] rows earlier, so
//! cost is proportional to the changed output.

use super::rows::{PartitionChange, SortedPartitions};
use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use eddyline_expr::running::{CumulativeFrameEnd, CumulativeFunction, CumulativeWindow};
use eddyline_expr::windows::CompiledWindow;
use eddyline_types::numeric::{self, NUMERIC, Numeric, NumericReader, NumericSum};
use eddyline_types::{Error, Result, SqlState};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;

/// Rows between saved states.
const STRIDE: usize = if cfg!(test) { 3 } else { 512 };
/// Rows behind a change within which a running `min` or `max` may turn out to be unaffected.
const EXTREME_MARGIN: usize = if cfg!(test) { 1 } else { 16 };

/// A value of a column, or a sum of them.
#[derive(Clone, Debug, PartialEq)]
pub enum RunningValue {
    Int(i128),
    Exact(Numeric),
    /// Doubles.
    Float(f64),
}

/// A column's values.
enum NumericColumn {
    Int(Int64Array),
    Exact(ArrayRef, NumericReader),
    Float(Float64Array),
    /// Only nullness matters.
    Any(ArrayRef),
}

impl NumericColumn {
    fn of(column: ArrayRef, counted: bool) -> Result<Self> {
        Ok(match column.data_type() {
            _ if counted => NumericColumn::Any(column),
            DataType::Decimal128(..) | &NUMERIC => {
                NumericColumn::Exact(column.clone(), NumericReader::new(&column)?)
            }
            DataType::Float64 => NumericColumn::Float(column.as_primitive::<Float64Type>().clone()),
            _ => NumericColumn::Int(
                cast(&column, &DataType::Int64)?.as_primitive::<Int64Type>().clone(),
            ),
        })
    }

    /// Whether these values, with their weights, may alter a sum or a count.
    fn alter_sum(&self, weights: &[i64]) -> bool {
        let (mut count, mut sum, mut exact) = (0, 0i128, NumericSum::default());
        for (i, weight) in weights.iter().enumerate() {
            match self.get(i) {
                // Floating-point sums depend on order.
                Some(RunningValue::Float(_)) => return true,
                Some(RunningValue::Int(v)) => {
                    (count, sum) =
                        (count + weight, sum.saturating_add(v.saturating_mul((*weight).into())))
                }
                Some(RunningValue::Exact(v)) => exact.add(&v, *weight),
                None => {}
            }
        }
        count != 0 || sum != 0 || !exact.is_empty()
    }

    fn get(&self, i: usize) -> Option<RunningValue> {
        match self {
            NumericColumn::Int(a) => a.is_valid(i).then(|| RunningValue::Int(a.value(i).into())),
            NumericColumn::Exact(a, numbers) => {
                a.is_valid(i).then(|| RunningValue::Exact(numbers.get(i)))
            }
            NumericColumn::Float(a) => a.is_valid(i).then(|| RunningValue::Float(a.value(i))),
            NumericColumn::Any(a) => a.is_valid(i).then_some(RunningValue::Int(0)),
        }
    }
}

/// A call's accumulator over the rows so far.
#[derive(Clone, Debug, Default)]
struct RunningTotal {
    count: i64,
    total: Option<RunningValue>,
}

impl RunningTotal {
    fn add(&mut self, what: CumulativeFunction, value: Option<RunningValue>, times: i64) {
        let Some(value) = value else { return };
        self.count += times;
        self.total = Some(match (what, self.total.take(), value) {
            (CumulativeFunction::Sum(_), before, RunningValue::Exact(v)) => {
                let before = if let Some(RunningValue::Exact(before)) = before {
                    before
                } else {
                    Numeric::ZERO
                };
                RunningValue::Exact(if times == 0 {
                    before
                } else {
                    before.plus(&v.times(&times.into()))
                })
            }
            (
                CumulativeFunction::Min(_) | CumulativeFunction::Max(_),
                Some(RunningValue::Exact(a)),
                RunningValue::Exact(b),
            ) => {
                let is_less = a.compare(&b).then(a.scale().cmp(&b.scale())).is_lt();
                RunningValue::Exact(if is_less == matches!(what, CumulativeFunction::Min(_)) {
                    a
                } else {
                    b
                })
            }
            (CumulativeFunction::Sum(_), before, RunningValue::Int(v)) => {
                let before = if let Some(RunningValue::Int(before)) = before { before } else { 0 };
                RunningValue::Int(before.saturating_add(v.saturating_mul(times.into())))
            }
            (CumulativeFunction::Sum(_), before, RunningValue::Float(v)) => {
                let before =
                    if let Some(RunningValue::Float(before)) = before { before } else { 0.0 };
                RunningValue::Float((0..times).fold(before, |sum, _| sum + v))
            }
            (CumulativeFunction::Min(_), Some(RunningValue::Int(a)), RunningValue::Int(b)) => {
                RunningValue::Int(a.min(b))
            }
            (CumulativeFunction::Max(_), Some(RunningValue::Int(a)), RunningValue::Int(b)) => {
                RunningValue::Int(a.max(b))
            }
            // NaN is the greatest value.
            (CumulativeFunction::Min(_), Some(RunningValue::Float(a)), RunningValue::Float(b)) => {
                RunningValue::Float(a.min(b))
            }
            (CumulativeFunction::Max(_), Some(RunningValue::Float(a)), RunningValue::Float(b)) => {
                RunningValue::Float(if a.is_nan() || a > b { a } else { b })
            }
            (_, _, value) => value,
        });
    }

    /// Whether this extreme is strictly beyond a value.
    fn is_beyond(&self, what: CumulativeFunction, value: Option<RunningValue>) -> bool {
        let mut with = self.clone();
        with.add(what, value.clone(), 1);
        value.is_none() || with.total == self.total && value != self.total
    }

    fn value(&self, what: CumulativeFunction) -> Option<RunningValue> {
        if let CumulativeFunction::Count(_) = what {
            Some(RunningValue::Int(self.count.into()))
        } else {
            self.total.clone()
        }
    }
}

#[derive(Clone, Copy)]
struct RunningCall {
    is: CumulativeWindow,
    /// The input's column that it reads.
    column: Option<usize>,
}

/// The accumulated state at a position in a partition.
#[derive(Clone, Default)]
pub struct RunningState {
    /// Rows before it.
    rows: i64,
    /// Rows before the last group of peers.
    group_rows: i64,
    /// Groups of peers.
    groups: i64,
    last: Option<u32>,
    folded: Vec<RunningTotal>,
    /// The same over the whole partition, if a call needs it and the change does not alter it.
    totals: Option<Vec<RunningTotal>>,
}

/// The cumulative calls of an operator.
#[derive(Default)]
pub struct RunningCalls {
    calls: Vec<RunningCall>,
    /// Saved states of long partitions, by slot and position.
    saved: HashMap<u32, BTreeMap<usize, RunningState>>,
}

/// Their values for some rows: one list for each call.
pub type RunningResults = Vec<Vec<Option<RunningValue>>>;

impl RunningCalls {
    /// Selects the cumulative calls.
    pub fn of<'a>(calls: impl Iterator<Item = &'a CompiledWindow>) -> Self {
        let call = |call: &CompiledWindow| {
            let is = call.running()?;
            let column = match is.what {
                CumulativeFunction::Count(column) => column,
                CumulativeFunction::Sum(column)
                | CumulativeFunction::Min(column)
                | CumulativeFunction::Max(column) => Some(column),
                CumulativeFunction::RowNumber
                | CumulativeFunction::Rank
                | CumulativeFunction::DenseRank => None,
            };
            Some(RunningCall { is, column: column.map(|c| call.columns()[c]) })
        };
        RunningCalls { calls: calls.filter_map(call).collect(), saved: HashMap::new() }
    }

    /// Whether a value depends on the whole partition.
    pub fn reads_whole_partition(&self) -> bool {
        self.calls.iter().any(|c| c.is.until == CumulativeFrameEnd::End)
    }

    /// Whether it matters which rows are peers.
    pub fn reads_peers(&self) -> bool {
        self.calls.iter().any(|c| {
            c.is.until == CumulativeFrameEnd::Peers
                || matches!(c.is.what, CumulativeFunction::Rank | CumulativeFunction::DenseRank)
        })
    }

    /// Rows around a change that are always recomputed.
    pub fn margin(&self) -> usize {
        if self.calls.iter().any(|call| {
            matches!(call.is.what, CumulativeFunction::Min(_) | CumulativeFunction::Max(_))
        }) {
            EXTREME_MARGIN
        } else {
            0
        }
    }

    /// Whether a change may alter values outside `part`. `state` is the state at the start of
    /// `part`. Call this before applying the change.
    pub fn shift(
        &self,
        partitions: &SortedPartitions,
        change: &PartitionChange,
        part: Range<usize>,
        state: &RunningState,
    ) -> Result<bool> {
        let (rows, weights): (Vec<u32>, Vec<i64>) = if self.calls.is_empty() {
            return Ok(false);
        } else {
            partitions.deltas(change).unzip()
        };
        let (near, deltas) = (
            &partitions.list(change.slot)[part],
            rows.iter().copied().zip(weights.iter().copied()).collect::<HashMap<_, _>>(),
        );
        for (at, call) in self.calls.iter().enumerate() {
            let what = call.is.what;
            let numbers = |rows: &[u32]| {
                call.column
                    .map(|c| {
                        NumericColumn::of(
                            partitions.gather(c, rows)?,
                            matches!(what, CumulativeFunction::Count(_)),
                        )
                    })
                    .transpose()
            };
            let stays = |row: &&u32| partitions.weight(**row) + deltas.get(*row).unwrap_or(&0) > 0;
            let shifts = match (what, numbers(&rows)?) {
                (CumulativeFunction::DenseRank, _) => {
                    let after: HashSet<&[u8]> = near
                        .iter()
                        .filter(stays)
                        .chain(change.added())
                        .map(|row| partitions.order_bytes(*row))
                        .collect();
                    after.len() != near.chunk_by(|a, b| partitions.are_peers(*a, *b)).count()
                }
                (CumulativeFunction::Min(_) | CumulativeFunction::Max(_), Some(changed)) => {
                    // Later values are unaffected if an unchanged row is at least as extreme as all
                    // inserted and retracted rows.
                    let (kept, mut rest) = (
                        near.iter().filter(stays).copied().collect::<Vec<_>>(),
                        state.folded[at].clone(),
                    );
                    numbers(&kept)?.iter().for_each(|kept_values| {
                        (0..kept.len()).for_each(|i| rest.add(what, kept_values.get(i), 1))
                    });
                    let with_changed = |mut folded: RunningTotal| {
                        (0..rows.len()).for_each(|i| folded.add(what, changed.get(i), 1));
                        folded.total
                    };
                    let is_inside = |total: &RunningTotal| {
                        (0..rows.len()).all(|i| total.is_beyond(what, changed.get(i)))
                    };
                    // Saved states may then hold a retracted value, but never one as extreme as the
                    // total.
                    match state.totals.as_ref().filter(|_| call.is.until == CumulativeFrameEnd::End)
                    {
                        Some(totals) => !is_inside(&totals[at]),
                        None => with_changed(rest.clone()) != rest.total,
                    }
                }
                (_, None) => weights.iter().sum::<i64>() != 0,
                (_, Some(changed)) => changed.alter_sum(&weights),
            };
            if shifts {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The state before all rows.
    pub fn start(&self) -> RunningState {
        RunningState {
            folded: vec![RunningTotal::default(); self.calls.len()],
            ..RunningState::default()
        }
    }

    /// The state after the first `entries` entries of a partition.
    pub fn state_after(
        &mut self,
        partitions: &SortedPartitions,
        slot: u32,
        entries: usize,
    ) -> Result<RunningState> {
        let whole = (self.reads_whole_partition())
            .then(|| self.prefix(partitions, slot, partitions.list(slot).len()))
            .transpose()?;
        Ok(RunningState {
            totals: whole.map(|state| state.folded),
            ..self.prefix(partitions, slot, entries)?
        })
    }

    fn prefix(
        &mut self,
        partitions: &SortedPartitions,
        slot: u32,
        entries: usize,
    ) -> Result<RunningState> {
        let (list, saved) = (
            partitions.list(slot),
            self.saved.get(&slot).and_then(|saved| saved.range(..=entries).next_back()),
        );
        let (mut at, mut state) =
            saved.map_or_else(|| (0, self.start()), |(at, state)| (*at, state.clone()));
        while at < entries && !self.calls.is_empty() {
            let end = entries.min((at / STRIDE + 1) * STRIDE);
            self.advance(partitions, &list[at..end], &mut state)?;
            if end.is_multiple_of(STRIDE) {
                self.saved.entry(slot).or_default().insert(end, state.clone());
            }
            at = end;
        }
        Ok(state)
    }

    fn advance(
        &self,
        partitions: &SortedPartitions,
        rows: &[u32],
        state: &mut RunningState,
    ) -> Result<()> {
        let reads_peers = self.reads_peers();
        for row in rows {
            if reads_peers && state.last.is_none_or(|last| !partitions.are_peers(last, *row)) {
                (state.group_rows, state.groups) = (state.rows, state.groups + 1);
            }
            (state.rows, state.last) = (state.rows + partitions.weight(*row), Some(*row));
        }
        for (call, folded) in self.calls.iter().zip(&mut state.folded) {
            match (call.is.what, call.column) {
                (_, None) => folded.count = state.rows,
                (what, Some(column)) => {
                    let numbers = NumericColumn::of(
                        partitions.gather(column, rows)?,
                        matches!(what, CumulativeFunction::Count(_)),
                    )?;
                    rows.iter().enumerate().for_each(|(i, row)| {
                        folded.add(what, numbers.get(i), partitions.weight(*row))
                    });
                }
            }
        }
        Ok(())
    }

    /// Drops the states saved after any of these entries.
    pub fn forget(&mut self, slot: u32, entries: Range<usize>) {
        if let Some(saved) = self.saved.get_mut(&slot) {
            let stale: Vec<usize> = saved
                .range(entries.start + 1..)
                .map(|(at, _)| *at)
                .take_while(|at| *at <= entries.end)
                .collect();
            stale.iter().for_each(|at| drop(saved.remove(at)));
        }
    }

    pub fn forget_all(&mut self) {
        self.saved.clear();
    }

    /// Appends the values for `part` of a partition, one per duplicate of each row. `state` is the
    /// state at the start of `part`.
    pub fn values(
        &self,
        partitions: &SortedPartitions,
        slot: u32,
        part: Range<usize>,
        state: &RunningState,
        values: &mut RunningResults,
    ) -> Result<()> {
        values.resize_with(self.calls.len(), Vec::new);
        let list = &partitions.list(slot)[part];
        let weights: Vec<i64> = list.iter().map(|row| partitions.weight(*row).max(0)).collect();
        let begins = |i: usize| {
            let before = if i == 0 { state.last } else { Some(list[i - 1]) };
            before.is_none_or(|b| !partitions.are_peers(b, list[i]))
        };
        let groups: Vec<bool> =
            if self.reads_peers() { (0..list.len()).map(begins).collect() } else { Vec::new() };
        for (at, ((call, folded), values)) in
            self.calls.iter().zip(&state.folded).zip(values).enumerate()
        {
            let mut push = |value: Option<RunningValue>, times: i64| {
                values.extend(std::iter::repeat_n(value, times as usize))
            };
            let number = |n: i64| Some(RunningValue::Int(n.into()));
            let (mut rows, mut group_rows, mut group) =
                (state.rows, state.group_rows, state.groups);
            let what = call.is.what;
            if let CumulativeFunction::RowNumber
            | CumulativeFunction::Rank
            | CumulativeFunction::DenseRank = what
            {
                for (i, weight) in weights.iter().enumerate() {
                    if what != CumulativeFunction::RowNumber && groups[i] {
                        (group_rows, group) = (rows, group + 1);
                    }
                    match what {
                        CumulativeFunction::Rank => push(number(group_rows + 1), *weight),
                        CumulativeFunction::DenseRank => push(number(group), *weight),
                        _ => (1..=*weight).for_each(|n| push(number(rows + n), 1)),
                    }
                    rows += weight;
                }
                continue;
            }
            if let (CumulativeFrameEnd::End, Some(totals)) = (call.is.until, &state.totals) {
                push(totals[at].value(what), weights.iter().sum());
                continue;
            }
            let numbers = call
                .column
                .map(|c| {
                    NumericColumn::of(
                        partitions.gather(c, list)?,
                        matches!(what, CumulativeFunction::Count(_)),
                    )
                })
                .transpose()?;
            let value =
                |i: usize| numbers.as_ref().map_or(Some(RunningValue::Int(0)), |n| n.get(i));
            let mut folded = folded.clone();
            let mut i = 0;
            while i < list.len() {
                let end = match call.is.until {
                    CumulativeFrameEnd::Row => i + 1,
                    CumulativeFrameEnd::Peers => {
                        (i + 1..list.len()).find(|j| groups[*j]).unwrap_or(list.len())
                    }
                    CumulativeFrameEnd::End => list.len(),
                };
                if call.is.until == CumulativeFrameEnd::Row {
                    for _ in 0..weights[i] {
                        folded.add(what, value(i), 1);
                        push(folded.value(what), 1);
                    }
                } else {
                    (i..end).for_each(|j| folded.add(what, value(j), weights[j]));
                    push(folded.value(what), weights[i..end].iter().sum());
                }
                i = end;
            }
        }
        Ok(())
    }
}

/// Values as a column. One that the type cannot hold is an error.
pub fn column(values: &[Option<RunningValue>], data_type: &DataType) -> Result<ArrayRef> {
    let int =
        |v: &Option<RunningValue>| if let Some(RunningValue::Int(v)) = v { Some(*v) } else { None };
    match data_type {
        DataType::Float64 => {
            let float = |v: &Option<RunningValue>| {
                if let Some(RunningValue::Float(v)) = v { Some(*v) } else { None }
            };
            Ok(std::sync::Arc::new(values.iter().map(float).collect::<Float64Array>()))
        }
        DataType::Decimal128(..) | &NUMERIC => {
            let exact = |v: &Option<RunningValue>| {
                if let Some(RunningValue::Exact(v)) = v {
                    v.clone().within_limits().map(Some)
                } else {
                    Ok(None)
                }
            };
            numeric::collect(values.iter().map(exact), data_type)
        }
        _ => {
            let out_of_range =
                |_| Error::user(SqlState::NUMERIC_OUT_OF_RANGE, "bigint out of range");
            let narrow = |v: &Option<RunningValue>| {
                int(v).map(|v| i64::try_from(v).map_err(out_of_range)).transpose()
            };
            let array: Int64Array = values.iter().map(narrow).collect::<Result<Vec<_>>>()?.into();
            Ok(cast(&array, data_type)?)
        }
    }
}
