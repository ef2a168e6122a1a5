//! The first phase of a two-phase aggregate: sums up a shard's rows by group before they cross an
//! exchange.
//!
//! It emits state rows, which the final aggregate adds to its own. Everything is flushed at every
//! barrier, so nothing is stored. While groups hardly repeat, each row becomes a state row of its
//! own without a lookup.

use super::call::CompiledAggCalls;
use crate::linear::unexpected_state;
use crate::state::keys::KeyTable;
use crate::{OpContext, Operator, OperatorStep, StateRows, row_errors};
use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use eddyline_protocol::Barrier;
use eddyline_protocol::plan::PartialAggNode;
use eddyline_types::{Chunk, Error, Result};
use std::collections::VecDeque;

/// Groups at which it flushes: their records stay in the second-level cache.
const MAX_GROUPS: usize = 8192;
/// Rows that pass unaggregated after a flush that did not halve its input.
const BYPASS_ROWS: usize = 32 * MAX_GROUPS;

/// The local pre-aggregation operator.
pub struct PartialAgg {
    group: Vec<usize>,
    keys: KeyTable,
    calls: CompiledAggCalls,
    schema: SchemaRef,
    slots: Vec<u32>,
    /// Rows since the last flush.
    folded: usize,
    /// Rows that are still to pass unaggregated.
    bypassed: usize,
    output: VecDeque<Chunk>,
}

impl PartialAgg {
    /// From chunks of schema `input` to state rows of schema `output`.
    pub fn new(node: &PartialAggNode, input: &Schema, output: &SchemaRef) -> Result<Self> {
        let calls = CompiledAggCalls::new(&node.calls, input, false, &|_| {
            Err(Error::internal("a partial aggregate keeps no values"))
        })?;
        let types: Vec<DataType> =
            node.group.iter().map(|column| input.field(*column).data_type().clone()).collect();
        let (keys, schema) =
            (KeyTable::new(&types, calls.stride - 1)?, row_errors::nullable(output));
        Ok(PartialAgg {
            group: node.group.clone(),
            keys,
            calls,
            schema,
            slots: Vec::new(),
            folded: 0,
            bypassed: 0,
            output: VecDeque::new(),
        })
    }

    fn emit(&mut self, groups: Vec<ArrayRef>, state: Vec<ArrayRef>) -> Result<()> {
        let all = Chunk::append_only(RecordBatch::try_new(
            self.schema.clone(),
            [groups, state].concat(),
        )?);
        let rows = all.num_rows();
        self.output.extend(
            (0..rows)
                .step_by(MAX_GROUPS)
                .map(|start| all.slice(start, MAX_GROUPS.min(rows - start))),
        );
        self.calls.compact(&mut [], true);
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        if std::mem::take(&mut self.folded) == 0 {
            return Ok(());
        }
        let groups = self.keys.key_columns(&(0..self.keys.slots() as u32).collect::<Vec<_>>())?;
        let state = self.calls.state(self.keys.words())?;
        self.keys.clear();
        self.emit(groups, state)
    }
}

impl Operator for PartialAgg {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        let (rows, groups) = (
            chunk.num_rows(),
            self.group.iter().map(|column| chunk.column(*column).clone()).collect::<Vec<_>>(),
        );
        if self.bypassed > 0 && rows > 0 {
            self.bypassed = self.bypassed.saturating_sub(rows);
            let mut words = vec![0; rows * self.calls.stride];
            self.calls.update(&mut words, &(0..rows as u32).collect::<Vec<_>>(), &chunk)?;
            return self.emit(groups, self.calls.state(&words)?);
        }
        self.keys.find_or_insert(&groups, rows, &mut self.slots)?;
        self.calls.update(self.keys.words_mut(), &self.slots, &chunk)?;
        self.folded += rows;
        if self.keys.len() >= MAX_GROUPS {
            self.bypassed = if self.folded < 2 * self.keys.len() { BYPASS_ROWS } else { 0 };
            self.flush()?;
        }
        Ok(())
    }

    fn step(&mut self, _cx: &mut OpContext) -> Result<OperatorStep> {
        Ok(self.output.pop_front().map_or(OperatorStep::Done, OperatorStep::Emit))
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        Err(unexpected_state(&rows))
    }

    fn barrier(&mut self, _barrier: &Barrier, _cx: &mut OpContext) -> Result<()> {
        self.flush()
    }
}
