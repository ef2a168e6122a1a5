//! Lets an operator take an epoch that is larger than memory, such as the fan-out of a join.
//!
//! Beyond its allowance, the input goes to temporary files, sorted by a key that the operator
//! chooses. At the barrier it comes back in parts. After each part the operator gets a spill
//! barrier, writes its state to further files, and evicts it.
//!
//! Invariant: a part has all of the epoch's rows of its keys. So each key goes from its old state to
//! its new one at once, although rows come in any order.

use crate::state::arena::split_weights;
use crate::state::hash;
use crate::{IngestEvent, OpContext, Operator, OperatorStep, StateRequest, StateRows, row_errors};
use arrow::array::{Array, ArrayRef, BinaryArray, BooleanArray, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema};
use eddyline_protocol::watermark::{Watermark, WatermarkStatus};
use eddyline_protocol::{Barrier, BarrierKind};
use eddyline_types::chunk::{batch_of, slice_bytes};
use eddyline_types::{Chunk, Error, OperatorId, Result};
use std::collections::VecDeque;
use std::sync::Arc;

/// What operators and sorts add to a row.
pub const ROW_OVERHEAD_BYTES: usize = 64;
/// Input between two measurements of an operator.
const MEASURE_BYTES: usize = 1 << 20;
/// A row's number follows its key, so that rows with equal keys stay apart.
const NUMBER_BYTES: usize = size_of::<u64>();
/// An operator's cache is evicted when it exceeds so many parts.
const CACHED_PARTS: usize = 2;

/// An operator that can take an epoch in parts.
///
/// # Contract
/// No key is the beginning of another. The operator's state is valid whenever it has got all or
/// none of the epoch's rows of each key. All parts of port 0 come before those of port 1.
pub trait DivisibleInput {
    /// The key of each row. `None`: the state is valid after any rows.
    fn part_keys(&self, port: usize, chunk: &Chunk) -> Result<Option<BinaryArray>>;

    /// Accounts for the epoch's input so far.
    fn suspend(&mut self) -> Result<SuspendedEpoch>;
}

/// What an operator has done with the beginning of an epoch.
#[derive(Default)]
pub struct SuspendedEpoch {
    /// Input that it gives back, with its ports.
    pub returned: VecDeque<(usize, Chunk)>,
    /// By port, the hashes of the keys whose rows it has applied. Their other rows do not spill.
    pub open_keys: [Vec<u64>; 2],
    /// Its output is its input.
    pub forwards_input: bool,
}

impl SuspendedEpoch {
    /// Gives back all input of one port.
    pub fn returning(port: usize, chunks: &mut Vec<Chunk>) -> Self {
        let returned = std::mem::take(chunks).into_iter().map(|chunk| (port, chunk)).collect();
        SuspendedEpoch { returned, ..SuspendedEpoch::default() }
    }

    pub fn add_open_keys(&mut self, port: usize, keys: &BinaryArray) {
        self.open_keys[port].extend(keys.iter().flatten().map(|key| hash::bytes(0, key)));
    }
}

/// Identifies the temporary files of one input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SpilledInput {
    pub operator: OperatorId,
    pub port: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SpillPhase {
    /// The operator is to be suspended.
    Start,
    Input,
    /// The operator gets a spill barrier next.
    ClosePart,
    WritePart,
    Evict,
    /// Rows are being read back.
    Replay,
}

/// An epoch that has exceeded its allowance.
struct EpochSpill {
    id: OperatorId,
    phase: SpillPhase,
    epoch: SuspendedEpoch,
    /// Input that is to be passed on in the operator's name.
    forwarded: Option<Chunk>,
    /// The operator has got a chunk or a barrier, and is not done with it.
    is_busy: bool,
    /// By port: rows for the next run.
    unwritten: [Vec<(BinaryArray, RecordBatch)>; 2],
    /// Of those rows, or of the part that is being read.
    bytes: usize,
    rows: u64,
    /// By port: its files have rows that were not read.
    is_unread: [bool; 2],
    is_reading: bool,
    /// Rows that were read, with their port.
    page: Option<(usize, BinaryArray, RecordBatch)>,
    /// The key of the last row that the operator has got.
    last_key: Vec<u8>,
    /// The epoch's barrier and its watermarks, once it has come.
    barrier: Option<(Barrier, Vec<Watermark>)>,
}

/// An operator whose large epochs spill.
pub struct SpillingOperator {
    id: OperatorId,
    inner: Box<dyn Operator>,
    /// The epoch's input so far.
    input_bytes: usize,
    /// The operator's size when this epoch was first measured.
    first_bytes: Option<usize>,
    /// Those of the last barrier.
    watermarks: Vec<Watermark>,
    spill: Option<Box<EpochSpill>>,
}

fn divisible(operator: &mut dyn Operator) -> Result<&mut dyn DivisibleInput> {
    operator.divisible().ok_or_else(|| Error::internal("an operator cannot divide its input"))
}

/// The weights become the last column.
fn with_weights(chunk: &Chunk) -> Result<RecordBatch> {
    let weights = chunk.weights_array().cloned();
    let weights = weights.unwrap_or_else(|| Int64Array::from_value(1, chunk.num_rows()));
    let mut fields = row_errors::nullable(&chunk.schema()).fields().to_vec();
    fields.push(Arc::new(Field::new("_weight", DataType::Int64, false)));
    let columns = chunk.batch().columns().iter().cloned().chain([Arc::new(weights) as ArrayRef]);
    batch_of(Arc::new(Schema::new(fields)), columns.collect(), chunk.num_rows())
}

fn without_weights(rows: &RecordBatch) -> Result<Chunk> {
    let (columns, weights) = split_weights(rows)?;
    Chunk::compacted(rows.project(&Vec::from_iter(0..columns.len()))?, weights)
}

fn part_key(keys: &BinaryArray, row: usize) -> &[u8] {
    &keys.value(row)[..keys.value(row).len() - NUMBER_BYTES]
}

impl EpochSpill {
    fn new(id: OperatorId) -> Box<Self> {
        Box::new(EpochSpill {
            id,
            phase: SpillPhase::Start,
            epoch: SuspendedEpoch::default(),
            forwarded: None,
            is_busy: false,
            unwritten: Default::default(),
            bytes: 0,
            rows: 0,
            is_unread: [false; 2],
            is_reading: false,
            page: None,
            last_key: Vec::new(),
            barrier: None,
        })
    }

    fn suspend(&mut self, operator: &mut dyn Operator) -> Result<()> {
        let first = std::mem::replace(&mut self.epoch, divisible(operator)?.suspend()?).returned;
        self.epoch.returned.extend(first);
        self.epoch.open_keys.iter_mut().for_each(|hashes| hashes.sort_unstable());
        self.phase = SpillPhase::Input;
        Ok(())
    }

    /// Gives the operator the rows of its open keys, and keeps the others for a file.
    fn route(
        &mut self,
        (port, chunk): (usize, Chunk),
        operator: &mut dyn Operator,
        cx: &mut OpContext,
    ) -> Result<()> {
        let keys = divisible(operator)?.part_keys(port, &chunk)?;
        let key = |row: usize| keys.as_ref().map_or(&[][..], |keys| keys.value(row));
        let open = &self.epoch.open_keys[port];
        let spills = BooleanArray::from_iter((0..chunk.num_rows()).map(|row| {
            Some(open.is_empty() || open.binary_search(&hash::bytes(0, key(row))).is_err())
        }));
        if spills.false_count() > 0 {
            operator.push(port, chunk.filter(&arrow::compute::not(&spills)?)?, cx)?;
            self.is_busy = true;
        }
        if spills.true_count() == 0 {
            return Ok(());
        }
        let numbered = spills.values().set_indices().zip(self.rows..);
        let numbered = numbered.map(|(row, number)| [key(row), &number.to_be_bytes()].concat());
        let keys = BinaryArray::from_iter_values(Vec::from_iter(numbered));
        let rows = with_weights(&chunk.filter(&spills)?)?;
        self.rows += keys.len() as u64;
        self.bytes +=
            keys.value_data().len() + slice_bytes(&rows) + keys.len() * ROW_OVERHEAD_BYTES;
        self.unwritten[port].push((keys, rows));
        Ok(())
    }

    fn write_input(&mut self) -> OperatorStep {
        self.bytes = 0;
        let ports = std::mem::take(&mut self.unwritten).into_iter().enumerate();
        let requests = ports.filter(|(_, rows)| !rows.is_empty()).map(|(port, rows)| {
            self.is_unread[port] = true;
            StateRequest::SpillInput(SpilledInput { operator: self.id, port }, rows)
        });
        OperatorStep::Need(requests.collect())
    }

    fn take_input(
        &mut self,
        operator: &mut dyn Operator,
        cx: &mut OpContext,
    ) -> Result<OperatorStep> {
        if self.epoch.forwards_input
            && let Some(chunk) = self.forwarded.take().filter(|chunk| !chunk.is_empty())
        {
            return Ok(OperatorStep::Emit(chunk));
        }
        if self.bytes >= cx.allowance.part_bytes {
            return Ok(self.write_input());
        }
        match (self.epoch.returned.pop_front(), &self.barrier) {
            (Some(input), _) => self.route(input, operator, cx)?,
            (None, None) => return Ok(OperatorStep::Done),
            (None, Some(_)) if self.bytes > 0 => return Ok(self.write_input()),
            (None, Some(_)) => self.phase = SpillPhase::ClosePart,
        }
        Ok(OperatorStep::Again)
    }

    /// Gives the operator the next rows of its part. `None`: it has got the last part.
    fn replay(
        &mut self,
        operator: &mut dyn Operator,
        cx: &mut OpContext,
    ) -> Result<Option<OperatorStep>> {
        let Some((port, keys, rows)) = self.page.take() else {
            let Some(port) = self.is_unread.iter().position(|is_unread| *is_unread) else {
                return Ok(None);
            };
            self.is_reading = true;
            let request = StateRequest::ReadInput(SpilledInput { operator: self.id, port });
            return Ok(Some(OperatorStep::Need(vec![request])));
        };
        let row_bytes = slice_bytes(&rows) / keys.len() + ROW_OVERHEAD_BYTES;
        let count = match cx.allowance.part_bytes.saturating_sub(self.bytes).div_ceil(row_bytes) {
            // The part is full, but the rest of its last key belongs to it.
            0 if self.last_key.is_empty() => 0,
            0 => (0..keys.len()).take_while(|row| part_key(&keys, *row) == self.last_key).count(),
            room => room.min(keys.len()),
        };
        if count == 0 {
            self.phase = SpillPhase::ClosePart;
        } else {
            part_key(&keys, count - 1).clone_into(&mut self.last_key);
            self.bytes += count * row_bytes;
            operator.push(port, without_weights(&rows.slice(0, count))?, cx)?;
            self.is_busy = true;
        }
        let rest = keys.len() - count;
        self.page = (rest > 0).then(|| (port, keys.slice(count, rest), rows.slice(count, rest)));
        Ok(Some(OperatorStep::Again))
    }

    fn take_page(&mut self, rows: StateRows) {
        let Some(port) = self.is_unread.iter().position(|is_unread| *is_unread) else { return };
        self.is_unread[port] = !rows.last;
        self.page = rows.keys.filter(|keys| !keys.is_empty()).map(|keys| (port, keys, rows.rows));
    }

    /// `None`: the operator has got all input. `watermarks` are those of the last barrier.
    fn step(
        &mut self,
        operator: &mut dyn Operator,
        watermarks: &[Watermark],
        cx: &mut OpContext,
    ) -> Result<Option<OperatorStep>> {
        if self.is_busy {
            match operator.step(cx)? {
                OperatorStep::Done => self.is_busy = false,
                OperatorStep::Emit(_) if self.epoch.forwards_input => {}
                step => return Ok(Some(step)),
            }
            return Ok(Some(OperatorStep::Again));
        }
        match (self.phase, &self.barrier) {
            (SpillPhase::Start, _) => self.suspend(operator)?,
            (SpillPhase::Input, _) | (_, None) => return self.take_input(operator, cx).map(Some),
            (SpillPhase::ClosePart, Some((barrier, _))) => {
                let part = Barrier { kind: BarrierKind::Spill, mutation: None, ..barrier.clone() };
                cx.watermarks = watermarks.to_vec();
                operator.barrier(&part, cx)?;
                (self.phase, self.is_busy, self.bytes) = (SpillPhase::WritePart, true, 0);
            }
            (SpillPhase::WritePart, _) => {
                self.phase = SpillPhase::Evict;
                let request = StateRequest::SpillState(std::mem::take(&mut cx.writes));
                return Ok(Some(OperatorStep::Need(vec![request])));
            }
            (SpillPhase::Evict, _) => {
                if operator.memory_bytes() / CACHED_PARTS > cx.allowance.part_bytes {
                    operator.evict(cx.allowance.part_bytes)?;
                }
                self.phase = SpillPhase::Replay;
            }
            (SpillPhase::Replay, _) => return self.replay(operator, cx),
        }
        Ok(Some(OperatorStep::Again))
    }
}

impl SpillingOperator {
    /// Leaves an operator as it is unless it is [divisible](Operator::divisible).
    pub fn wrap(id: OperatorId, mut inner: Box<dyn Operator>) -> Box<dyn Operator> {
        if inner.divisible().is_none() {
            return inner;
        }
        let (input_bytes, first_bytes, watermarks, spill) = Default::default();
        Box::new(SpillingOperator { id, inner, input_bytes, first_bytes, watermarks, spill })
    }

    /// Counts a chunk. Neither size alone will do: an aggregate keeps little of its input, and a
    /// hash table grows by doubling.
    fn exceeds(&mut self, allowed: usize, chunk: &Chunk) -> bool {
        let before = self.input_bytes;
        self.input_bytes += chunk.size_bytes() + chunk.num_rows() * ROW_OVERHEAD_BYTES;
        let interval = MEASURE_BYTES.min(allowed);
        if self.input_bytes / interval == before / interval {
            return false;
        }
        let bytes = self.inner.memory_bytes();
        let growth = bytes.saturating_sub(*self.first_bytes.get_or_insert(bytes));
        before.min(growth + interval) >= allowed
    }
}

impl Operator for SpillingOperator {
    fn push(&mut self, port: usize, chunk: Chunk, cx: &mut OpContext) -> Result<()> {
        if self.spill.is_none() && !self.exceeds(cx.allowance.input_bytes, &chunk) {
            return self.inner.push(port, chunk, cx);
        }
        let spill = self.spill.get_or_insert_with(|| EpochSpill::new(self.id));
        spill.forwarded = Some(chunk.clone());
        spill.epoch.returned.push_back((port, chunk));
        Ok(())
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        let Some(spill) = &mut self.spill else { return self.inner.step(cx) };
        if let Some(step) = spill.step(self.inner.as_mut(), &self.watermarks, cx)? {
            return Ok(step);
        }
        if let Some((barrier, watermarks)) = self.spill.take().and_then(|spill| spill.barrier) {
            cx.watermarks = watermarks;
            self.barrier(&barrier, cx)?;
        }
        Ok(OperatorStep::Again)
    }

    fn is_next_step_long(&self) -> bool {
        self.inner.is_next_step_long()
            || self.spill.as_ref().is_some_and(|spill| match spill.phase {
                SpillPhase::Input => false,
                SpillPhase::Replay => spill.page.is_none() && spill.is_unread == [false; 2],
                SpillPhase::Start
                | SpillPhase::ClosePart
                | SpillPhase::WritePart
                | SpillPhase::Evict => true,
            })
    }

    fn supply(&mut self, rows: StateRows, cx: &mut OpContext) -> Result<()> {
        let Some(spill) = self.spill.as_mut().filter(|spill| spill.is_reading) else {
            return self.inner.supply(rows, cx);
        };
        spill.is_reading = false;
        spill.take_page(rows);
        Ok(())
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        if let Some(spill) = &mut self.spill {
            spill.barrier = Some((barrier.clone(), std::mem::take(&mut cx.watermarks)));
            return Ok(());
        }
        (self.input_bytes, self.first_bytes) = (0, None);
        self.watermarks.clone_from(&cx.watermarks);
        self.inner.barrier(barrier, cx)
    }

    fn evict(&mut self, bytes: usize) -> Result<()> {
        self.inner.evict(bytes)
    }

    fn observe(&mut self, event: IngestEvent<'_>) {
        self.inner.observe(event);
    }

    fn next_timer(&self) -> Option<u64> {
        self.inner.next_timer()
    }

    fn watermarks(&self) -> Vec<WatermarkStatus> {
        self.inner.watermarks()
    }

    fn is_sink(&self) -> bool {
        self.inner.is_sink()
    }

    fn state_rows(&self) -> usize {
        self.inner.state_rows()
    }

    fn memory_bytes(&self) -> usize {
        self.inner.memory_bytes() + self.spill.as_ref().map_or(0, |spill| spill.bytes)
    }
}
