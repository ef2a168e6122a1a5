//! `history()`: every version of a relation's rows, with the period in which it was current.
//!
//! All changes of an epoch get one time, taken when its barrier arrives. That is after they were
//! made and before a query can see them.

use super::{OUTPUT_ROWS, emit};
use crate::spilling::{DivisibleInput, SuspendedEpoch};
use crate::state::consolidation::{ConsolidatedChunk, ConsolidatedRow};
use crate::state::write::StateTable;
use crate::{OpContext, Operator, OperatorStep, StateRequest, StateRows, row_errors};
use arrow::array::{ArrayRef, AsArray, BinaryArray, TimestampMicrosecondArray, UInt32Array};
use arrow::compute::take_arrays;
use arrow::datatypes::{SchemaRef, TimestampMicrosecondType};
use eddyline_protocol::plan::HistoryNode;
use eddyline_protocol::table::KeyColumn;
use eddyline_protocol::{Barrier, BarrierKind, TableDesc};
use eddyline_types::{Chunk, Error, Result};
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// Turns a change stream into row versions with validity periods.
pub struct HistoryOperator {
    key: Vec<usize>,
    state: StateTable,
    /// Gives input rows the keys of the state.
    identities: StateTable,
    schema: SchemaRef,
    input: Vec<Chunk>,
    /// The changes of the epoch that is being closed.
    closing: Option<ConsolidatedChunk>,
    /// The range of those changes whose state is being read.
    piece: std::ops::Range<usize>,
    /// The time of the last epoch, in microseconds.
    now: i64,
    /// A large commit has versions at `now`, and more parts of it may follow.
    is_commit_open: bool,
    /// The closing epoch is a later part of such a commit.
    continues_commit: bool,
    output: VecDeque<Chunk>,
}

fn times(values: impl IntoIterator<Item = Option<i64>>) -> ArrayRef {
    Arc::new(TimestampMicrosecondArray::from_iter(values).with_timezone("UTC"))
}

impl HistoryOperator {
    /// An operator over rows of schema `input`.
    pub fn new(
        node: &HistoryNode,
        input: &SchemaRef,
        output: &SchemaRef,
        state: TableDesc,
    ) -> Result<Self> {
        let key = node.key.iter().copied().map(KeyColumn::ascending).collect();
        Ok(HistoryOperator {
            key: node.key.clone(),
            identities: StateTable::new(TableDesc {
                schema: row_errors::nullable(input),
                key,
                ..state.clone()
            })?,
            state: StateTable::new(state)?,
            schema: row_errors::nullable(output),
            input: Vec::new(),
            closing: None,
            piece: 0..0,
            now: 0,
            is_commit_open: false,
            continues_commit: false,
            output: VecDeque::new(),
        })
    }
}

impl Operator for HistoryOperator {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        self.input.push(chunk);
        Ok(())
    }

    fn step(&mut self, _cx: &mut OpContext) -> Result<OperatorStep> {
        if let Some(chunk) = self.output.pop_front() {
            return Ok(OperatorStep::Emit(chunk));
        }
        self.closing.take_if(|net| net.order.len() == self.piece.end);
        let Some(ConsolidatedChunk { keys, order, .. }) = &self.closing else {
            return Ok(OperatorStep::Done);
        };
        // Both versions of a key stay in one piece.
        let end = (self.piece.end + OUTPUT_ROWS..order.len())
            .find(|at| !order[*at].repeats)
            .unwrap_or(order.len());
        self.piece = self.piece.end..end;
        let replaced = order[self.piece.clone()]
            .iter()
            .filter(|left| left.weight < 0)
            .map(|left| keys.value(left.row as usize));
        Ok(OperatorStep::Need(vec![StateRequest::Get {
            table: self.state.desc.id,
            keys: BinaryArray::from_iter_values(replaced),
        }]))
    }

    fn supply(&mut self, stored: StateRows, cx: &mut OpContext) -> Result<()> {
        let Some(ConsolidatedChunk { rows, keys, order }) = &self.closing else {
            return Err(Error::internal("state that was not asked for"));
        };
        let starts =
            stored.rows.column(self.key.len()).as_primitive::<TimestampMicrosecondType>().values();
        let starts: HashMap<&[u8], i64> =
            stored.keys.iter().flatten().flatten().zip(starts.iter().copied()).collect();
        // Each has its row, its weight and its period.
        let (mut versions, mut changed) = (Vec::new(), Vec::new());
        for ConsolidatedRow { row, weight, .. } in order[self.piece.clone()].iter().copied() {
            let start = starts.get(keys.value(row as usize)).copied();
            let is_intermediate = self.continues_commit && start == Some(self.now);
            // The clock may have been set back across a restart.
            let now = start
                .filter(|_| !is_intermediate)
                .map_or(self.now, |start| self.now.max(start + 1));
            match weight > 0 {
                true => versions.push((row, 1, Some(now), None)),
                false if is_intermediate => versions.push((row, -1, start, None)),
                false => versions.extend([(row, -1, start, None), (row, 1, start, Some(now))]),
            }
            changed.push((row, now, weight < 0));
        }
        let mut state = take_arrays(
            rows.batch().project(&self.key)?.columns(),
            &changed.iter().map(|c| c.0).collect::<UInt32Array>(),
            None,
        )?;
        state.push(times(changed.iter().map(|c| Some(c.1))));
        cx.writes
            .extend(self.state.write(state, &changed.iter().map(|c| c.2).collect::<Vec<_>>())?);
        let mut columns = take_arrays(
            rows.batch().columns(),
            &versions.iter().map(|v| v.0).collect::<UInt32Array>(),
            None,
        )?;
        columns.extend([times(versions.iter().map(|v| v.2)), times(versions.iter().map(|v| v.3))]);
        emit(&mut self.output, &self.schema, columns, versions.iter().map(|v| v.1).collect())
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        // Closing a version changes a row of any age.
        cx.watermarks.clear();
        let is_part = barrier.kind == BarrierKind::Spill;
        self.continues_commit = self.is_commit_open;
        self.is_commit_open &= is_part;
        if is_part
            && ConsolidatedChunk::hold(
                &self.identities,
                &self.identities.desc.schema,
                &mut self.input,
            )?
        {
            return Ok(());
        }
        if !self.input.is_empty() {
            if !self.continues_commit {
                // Not the epoch, which is ahead of the clock after a restart.
                self.now = (cx.now_micros as i64).max(self.now + 1);
            }
            self.is_commit_open = is_part;
            self.closing = Some(ConsolidatedChunk::of(
                &self.identities,
                &self.identities.desc.schema,
                std::mem::take(&mut self.input),
            )?);
            self.piece = 0..0;
        }
        Ok(())
    }

    fn divisible(&mut self) -> Option<&mut dyn DivisibleInput> {
        Some(self)
    }

    fn memory_bytes(&self) -> usize {
        self.input.iter().map(Chunk::size_bytes).sum()
    }
}

impl DivisibleInput for HistoryOperator {
    fn part_keys(&self, _port: usize, chunk: &Chunk) -> Result<Option<BinaryArray>> {
        self.identities.keys(chunk.batch().columns(), chunk.num_rows()).map(Some)
    }

    fn suspend(&mut self) -> Result<SuspendedEpoch> {
        Ok(SuspendedEpoch::returning(0, &mut self.input))
    }
}
