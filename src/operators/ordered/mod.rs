//! Operators over rows in order: top-N, window functions, aggregates that need all rows of a group.
//!
//! Rows are kept sorted within partitions. An epoch's deltas are consolidated at its barrier. Each
//! affected partition is evaluated before and after the change, and the difference is emitted.
//! Reading order: [`rows`], [`rounds`], [`top`], [`heads`], [`window`], [`payloads`], [`running`],
//! [`group`], [`as_of`].
//!
//! Invariant: at every barrier the sum of all that was emitted is the function's result over the
//! sum of all input.

mod as_of;
mod group;
mod heads;
mod payloads;
mod rounds;
mod rows;
mod running;
mod top;
mod window;

use crate::spilling::DivisibleInput;
use crate::time::expiry::ExpiryRule;
use crate::{OpContext, Operator, OperatorStep, StateRequest, StateRows, row_errors};
use arrow::array::{ArrayRef, Int64Array};
use arrow::compute::cast;
use arrow::datatypes::SchemaRef;
use eddyline_protocol::plan::{AsOfNode, GroupAggNode, RankFunction, TopNNode, WindowNode};
use eddyline_protocol::{Barrier, BarrierKind, TableDesc};
use eddyline_types::chunk::batch_of;
use eddyline_types::{Chunk, Error, Result, TableId};
use rows::{PartitionChange, SortedPartitions};
use std::collections::VecDeque;

/// Rows processed per step, if partitions are small.
const STEP_ROWS: usize = 8192;
/// Rows of an output chunk.
const OUTPUT_ROWS: usize = 4096;

enum PartitionFunction {
    Top(TopNNode),
    Window(window::WindowCalls),
    Groups(group::GroupAggregates),
    AsOf(as_of::AsOfMatcher),
}

impl PartitionFunction {
    /// Drops cached per-partition state after partitions were renumbered or lost rows.
    fn invalidate_cache(&mut self) {
        match self {
            PartitionFunction::Groups(groups) => groups.invalidate_cache(),
            PartitionFunction::Window(functions) => functions.invalidate_cache(),
            PartitionFunction::Top(_) | PartitionFunction::AsOf(_) => {}
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum OrderedPhase {
    Start,
    Loading,
    Input,
    /// A barrier arrived, and the affected partitions are being loaded.
    Closing {
        checkpoint: bool,
    },
    /// The rows that the epoch changes behind the heads of a top-N are being loaded.
    LoadingRows {
        checkpoint: bool,
    },
    /// The heads of the changed partitions are being extended, from this one on.
    LoadingHeads {
        next: usize,
        checkpoint: bool,
    },
    Emitting {
        next: usize,
        checkpoint: bool,
    },
}

/// Output whose columns are still in the arena, because it may be far larger than the input.
#[derive(Default)]
struct UnsentRows {
    rows: Vec<u32>,
    weights: Vec<i64>,
    computed: Vec<ArrayRef>,
    sent: usize,
    /// Those of the next chunk whose payloads are not in memory.
    stored: Option<StateRows>,
}

/// Maintains a function over sorted partitions.
pub struct OrderedOperator {
    partitions: SortedPartitions,
    shape: PartitionFunction,
    schema: SchemaRef,
    epoch: Vec<Chunk>,
    changes: Vec<PartitionChange>,
    output: VecDeque<Chunk>,
    unsent: UnsentRows,
    round: rounds::LoadRound,
    phase: OrderedPhase,
    /// The initial load did not cover the table.
    is_partly_resident: bool,
}

impl OrderedOperator {
    fn new(partitions: SortedPartitions, shape: PartitionFunction, output: &SchemaRef) -> Self {
        let schema = row_errors::nullable(output);
        let (epoch, changes, output, unsent, round) = Default::default();
        OrderedOperator {
            partitions,
            shape,
            schema,
            epoch,
            changes,
            output,
            unsent,
            round,
            phase: OrderedPhase::Start,
            is_partly_resident: false,
        }
    }

    /// The first rows of every partition.
    pub fn top(
        node: &TopNNode,
        input: &SchemaRef,
        output: &SchemaRef,
        desc: TableDesc,
    ) -> Result<Self> {
        let mut partitions = SortedPartitions::new(&node.rows, input, desc)?;
        partitions.heads = heads::PartitionHeads::of(node);
        Ok(Self::new(partitions, PartitionFunction::Top(node.clone()), output))
    }

    /// Window functions.
    pub fn window(
        node: &WindowNode,
        input: &SchemaRef,
        output: &SchemaRef,
        desc: TableDesc,
    ) -> Result<Self> {
        Ok(Self::new(
            SortedPartitions::new(&node.rows, input, desc)?,
            PartitionFunction::Window(window::WindowCalls::new(node, input)?),
            output,
        ))
    }

    /// Lets a window whose rows never expire leave its [`payloads`] to the state table.
    pub fn dropping_payloads(mut self) -> Self {
        if let PartitionFunction::Window(calls) = &self.shape {
            self.partitions.find_payloads(&calls.columns());
        }
        self
    }

    /// ASOF JOIN.
    pub fn as_of(
        node: &AsOfNode,
        input: &SchemaRef,
        output: &SchemaRef,
        desc: TableDesc,
    ) -> Result<Self> {
        Ok(Self::new(
            SortedPartitions::new(&node.rows, input, desc)?,
            PartitionFunction::AsOf(as_of::AsOfMatcher::new(node)?),
            output,
        ))
    }

    /// Aggregates of groups.
    pub fn groups(
        node: &GroupAggNode,
        input: &SchemaRef,
        output: &SchemaRef,
        tables: &dyn Fn(TableId) -> Result<TableDesc>,
    ) -> Result<Self> {
        let partitions = SortedPartitions::new(&node.rows, input, tables(node.rows.state)?)?;
        Ok(Self::new(
            partitions,
            PartitionFunction::Groups(group::GroupAggregates::new(node, input, tables)?),
            output,
        ))
    }

    /// Turns the epoch's input into the changes of its partitions.
    fn consolidate(&mut self) -> Result<()> {
        let epoch = std::mem::take(&mut self.epoch);
        self.changes = match &self.shape {
            PartitionFunction::Top(TopNNode {
                append_only: true,
                rank: RankFunction::RowNumber,
                limit: Some(limit),
                ..
            }) => self
                .partitions
                .first_changes(epoch, usize::try_from(*limit).unwrap_or(usize::MAX))?,
            _ => self.partitions.changes(epoch)?,
        };
        if self.changes.is_empty()
            && matches!(&self.shape, PartitionFunction::Groups(groups) if groups.needs_initial_row())
        {
            self.changes.push(self.partitions.unchanged()?);
        }
        Ok(())
    }

    /// The first change from `next` on that needs more of its partition, and the request for that.
    fn short_head(&self, next: usize) -> Result<Option<(usize, StateRequest)>> {
        let PartitionFunction::Top(node) = &self.shape else { return Ok(None) };
        for (at, change) in self.changes.iter().enumerate().skip(next) {
            if let Some(request) = self.partitions.request_head(change, node)? {
                return Ok(Some((at, request)));
            }
        }
        Ok(None)
    }

    /// Applies one step's share of the changes, starting at `next`, and queues the output.
    fn advance(&mut self, mut next: usize, cx: &mut OpContext) -> Result<usize> {
        let partitions = &mut self.partitions;
        match &mut self.shape {
            PartitionFunction::Top(node) => {
                let mut deltas = top::TopNDeltas::default();
                while next < self.changes.len() && deltas.rows.len() < STEP_ROWS {
                    let change = &self.changes[next];
                    let (before, _) = top::first_rows(partitions, change.slot, node);
                    partitions.apply(change)?;
                    let (after, useful) = top::first_rows(partitions, change.slot, node);
                    top::difference(partitions, &before, &after, &mut deltas);
                    if node.append_only {
                        partitions.truncate(change.slot, useful);
                    }
                    next += 1;
                }
                let ranks: ArrayRef = std::sync::Arc::new(Int64Array::from(deltas.ranks));
                self.emit(deltas.rows, deltas.weights, vec![ranks]);
            }
            PartitionFunction::Window(functions) => {
                let (mut before, mut after) =
                    (window::WindowRows::default(), window::WindowRows::default());
                while next < self.changes.len() && before.len() + after.len() < STEP_ROWS {
                    let change = &self.changes[next];
                    let (reach, state) = functions.prepare(partitions, change)?;
                    let part = functions.affected_range(partitions, change, reach)?;
                    before.add(partitions, functions, change.slot, part, &state)?;
                    partitions.apply(change)?;
                    after.add(
                        partitions,
                        functions,
                        change.slot,
                        functions.affected_range(partitions, change, reach)?,
                        &state,
                    )?;
                    next += 1;
                }
                let deltas = functions.difference(partitions, &before, &after, cx)?;
                let weights: Vec<i64> =
                    (0..deltas.rows.len()).map(|i| if i < deltas.gone { -1 } else { 1 }).collect();
                self.emit(deltas.rows, weights, deltas.values);
            }
            PartitionFunction::AsOf(matcher) => {
                let changes = &self.changes[next..self.changes.len().min(next + OUTPUT_ROWS)];
                next += changes.len();
                let deltas = matcher.apply(partitions, changes)?;
                self.emit(deltas.rows, deltas.weights, deltas.values);
            }
            PartitionFunction::Groups(groups) => {
                let mut deltas = group::GroupDeltas::default();
                while next < self.changes.len() && deltas.slots.len() < OUTPUT_ROWS {
                    let change = &self.changes[next];
                    let before = groups.before(partitions, change.slot)?;
                    partitions.apply(change)?;
                    groups.after(partitions, change.slot, before, &mut deltas, cx)?;
                    next += 1;
                }
                if !deltas.slots.is_empty() {
                    let columns = partitions
                        .group_columns(&deltas.slots)?
                        .into_iter()
                        .chain(deltas.columns()?)
                        .collect();
                    self.output.push_back(Chunk::new(
                        batch_of(self.schema.clone(), columns, deltas.slots.len())?,
                        deltas.weights.into(),
                    )?);
                }
            }
        }
        Ok(next)
    }

    /// Queues rows with the columns that were computed for them, if the output has fields for
    /// those.
    fn emit(&mut self, rows: Vec<u32>, weights: Vec<i64>, computed: Vec<ArrayRef>) {
        self.unsent = UnsentRows { rows, weights, computed, sent: 0, stored: None };
    }

    fn next_output(&mut self) -> Result<Option<OperatorStep>> {
        let UnsentRows { rows, weights, computed, sent, stored } = &mut self.unsent;
        if *sent == rows.len() {
            self.unsent = UnsentRows::default();
            return Ok(self.output.pop_front().map(OperatorStep::Emit));
        }
        let (start, len) = (*sent, self.partitions.batch_rows(OUTPUT_ROWS).min(rows.len() - *sent));
        let rows = &rows[start..start + len];
        let mut columns = match (stored.take(), self.partitions.request_payloads(rows)) {
            (Some(stored), _) => self.partitions.gather_with(rows, &stored)?,
            (None, Some(request)) => return Ok(Some(OperatorStep::Need(vec![request]))),
            (None, None) => self.partitions.gather_all(rows)?,
        };
        *sent += len;
        for (column, field) in computed.iter().zip(&self.schema.fields()[columns.len()..]) {
            columns.push(cast(&column.slice(start, len), field.data_type())?);
        }
        let batch = batch_of(self.schema.clone(), columns, len)?;
        Ok(Some(OperatorStep::Emit(Chunk::new(batch, weights[start..*sent].to_vec().into())?)))
    }

    /// Ends a round. Returns a request if its state must spill before the next one.
    fn finish_round(
        &mut self,
        checkpoint: bool,
        cx: &mut OpContext,
    ) -> Result<Option<StateRequest>> {
        self.changes.clear();
        self.phase = OrderedPhase::Input;
        if self.round.has_postponed() {
            self.phase = OrderedPhase::Closing { checkpoint };
            return self.spill_round().map(Some);
        }
        if checkpoint {
            self.round = rounds::LoadRound::default();
            cx.writes.extend(self.partitions.checkpoint()?);
            if let PartitionFunction::Groups(groups) = &mut self.shape {
                cx.writes.extend(groups.checkpoint()?);
            }
        }
        Ok(None)
    }
}

impl Operator for OrderedOperator {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        self.epoch.push(chunk);
        Ok(())
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        loop {
            if let Some(step) = self.next_output()? {
                return Ok(step);
            }
            match self.phase {
                OrderedPhase::Start => {
                    self.phase = OrderedPhase::Loading;
                    let of_groups = match &self.shape {
                        PartitionFunction::Groups(groups) => groups.table(),
                        PartitionFunction::Top(_)
                        | PartitionFunction::Window(_)
                        | PartitionFunction::AsOf(_) => None,
                    };
                    let first = std::iter::once(self.partitions.first_rows());
                    return Ok(OperatorStep::Need(
                        first.chain(of_groups.map(StateRequest::Load)).collect(),
                    ));
                }
                OrderedPhase::Loading => {
                    self.phase = OrderedPhase::Input;
                    if self.is_partly_resident {
                        // The last partition may not be complete. The rest of a large table is read
                        // when it is needed.
                        self.partitions.keep(0)?;
                    }
                }
                OrderedPhase::Input => return Ok(OperatorStep::Done),
                OrderedPhase::Closing { checkpoint } => {
                    if let Some(request) = self.request_partitions()? {
                        return Ok(OperatorStep::Need(vec![request]));
                    }
                    self.phase = OrderedPhase::LoadingRows { checkpoint };
                    if let Some(request) = self.partitions.request_changed_rows(&self.epoch)? {
                        return Ok(OperatorStep::Need(vec![request]));
                    }
                }
                OrderedPhase::LoadingRows { checkpoint } => {
                    self.consolidate()?;
                    self.phase = OrderedPhase::LoadingHeads { next: 0, checkpoint };
                }
                OrderedPhase::LoadingHeads { next, checkpoint } => {
                    if let Some((next, request)) = self.short_head(next)? {
                        self.phase = OrderedPhase::LoadingHeads { next, checkpoint };
                        return Ok(OperatorStep::Need(vec![request]));
                    }
                    self.phase = OrderedPhase::Emitting { next: 0, checkpoint };
                }
                OrderedPhase::Emitting { next, checkpoint } if next < self.changes.len() => {
                    let next = self.advance(next, cx)?;
                    self.phase = OrderedPhase::Emitting { next, checkpoint };
                }
                OrderedPhase::Emitting { checkpoint, .. } => {
                    if let Some(request) = self.finish_round(checkpoint, cx)? {
                        return Ok(OperatorStep::Need(vec![request]));
                    }
                }
            }
        }
    }

    fn supply(&mut self, rows: StateRows, cx: &mut OpContext) -> Result<()> {
        match &mut self.shape {
            // Several answers may come, the last one without rows.
            PartitionFunction::Groups(groups) if groups.table() == Some(rows.table) => {
                if rows.rows.num_rows() > 0 {
                    groups.load();
                }
                Ok(())
            }
            _ => match self.phase {
                OrderedPhase::LoadingRows { .. } => self.partitions.load_unchanged(&rows),
                OrderedPhase::LoadingHeads { next, .. } => {
                    self.partitions.extend_head(self.changes[next].slot, &rows)
                }
                OrderedPhase::Closing { .. } => self.take_partitions(&rows, cx),
                OrderedPhase::Emitting { .. } => {
                    self.unsent.stored = Some(rows);
                    Ok(())
                }
                phase => {
                    self.is_partly_resident |=
                        phase == OrderedPhase::Loading && !rows.last && rows.keys.is_some();
                    let is_short = self.partitions.memory_bytes() > cx.allowance.load_bytes;
                    self.partitions.load_heads(&rows.rows, is_short).map(drop)
                }
            },
        }
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        if barrier.kind == BarrierKind::Initial {
            return Ok(());
        }
        if self.phase != OrderedPhase::Input {
            return Err(Error::internal("a barrier arrived before the previous one was processed"));
        }
        self.check_single_partition(cx)?;
        self.phase = OrderedPhase::Closing { checkpoint: barrier.writes_state() };
        Ok(())
    }

    fn evict(&mut self, bytes: usize) -> Result<()> {
        if self.memory_bytes() > bytes {
            self.partitions.keep_heads();
            self.partitions.drop_all_payloads()?;
        }
        let held = self.memory_bytes();
        if held <= bytes {
            return Ok(());
        }
        self.shape.invalidate_cache();
        self.partitions
            .keep((self.partitions.partitions() as f64 * bytes as f64 / held as f64) as usize)
    }

    fn expire(&mut self, rule: &ExpiryRule<'_>) -> Result<bool> {
        self.shape.invalidate_cache();
        self.partitions.expire(rule)
    }

    fn divisible(&mut self) -> Option<&mut dyn DivisibleInput> {
        if self.partitions.is_single() && !self.is_top() { None } else { Some(self) }
    }

    fn state_rows(&self) -> usize {
        self.partitions.len()
    }

    fn memory_bytes(&self) -> usize {
        let groups = if let PartitionFunction::Groups(groups) = &self.shape {
            groups.memory_bytes()
        } else {
            0
        };
        groups
            + self.partitions.memory_bytes()
            + self.epoch.iter().map(Chunk::size_bytes).sum::<usize>()
    }
}
