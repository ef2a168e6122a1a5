//! Half of an index join: at each barrier, looks the epoch's rows up in a table. See
//! [`IndexJoinNode`] for how two halves make a join.
//!
//! A left join is linear in a right side with unique keys: emit each left row padded, and for each
//! match add the pair and retract the padded row.

use super::pairs::ResidualPredicate;
use super::streamed::StreamedTable;
use super::{PAIRS, overflow, positions};
use crate::linear::{FilterOperator, ProjectOperator};
use crate::materialize::KeyedMaterializer;
use crate::spilling::{DivisibleInput, SuspendedEpoch};
use crate::state::column::NIL;
use crate::state::keys::KeyTable;
use crate::state::write::StateTable;
use crate::{OpContext, Operator, OperatorStep, StateRequest, StateRows, row_errors};
use arrow::array::{ArrayRef, BinaryArray, BooleanArray, RecordBatch, RecordBatchOptions};
use arrow::compute::take;
use arrow::datatypes::SchemaRef;
use eddyline_protocol::plan::{IndexJoinNode, IndexJoinSide, IndexJoinTable};
use eddyline_protocol::{Barrier, BarrierKind, OperatorKind, TableDesc};
use eddyline_types::key::key_order;
use eddyline_types::{Chunk, Error, Result, TableId};
use std::collections::VecDeque;

/// Rows whose keys are asked for at a time.
const LOOKUP_ROWS: usize = 8192;

/// The filters and projections of one side.
struct SideOperators {
    operators: Vec<Box<dyn Operator>>,
    output: SchemaRef,
}

impl SideOperators {
    fn new(side: &IndexJoinSide) -> Result<Self> {
        let mut steps = SideOperators { operators: Vec::new(), output: side.schema.clone() };
        for (kind, schema) in &side.steps {
            steps.operators.push(match kind {
                OperatorKind::Filter { predicate } => {
                    Box::new(FilterOperator::new(predicate, &steps.output)?)
                }
                OperatorKind::Project { exprs } => {
                    Box::new(ProjectOperator::new(exprs, &steps.output, schema.clone())?)
                }
                other => {
                    return Err(Error::internal(format!(
                        "{} is not a step of an index join",
                        other.name()
                    )));
                }
            });
            steps.output = schema.clone();
        }
        Ok(SideOperators { output: row_errors::nullable(&steps.output), ..steps })
    }

    /// Large values come out in several parts, none of which is empty.
    fn apply(&mut self, chunk: Chunk, cx: &mut OpContext) -> Result<Vec<Chunk>> {
        let mut parts = Vec::from_iter(Some(chunk).filter(|chunk| !chunk.is_empty()));
        for operator in &mut self.operators {
            for input in std::mem::take(&mut parts) {
                operator.push(0, input, cx)?;
                loop {
                    match operator.step(cx)? {
                        OperatorStep::Emit(output) => parts.push(output),
                        OperatorStep::Again => {}
                        OperatorStep::Done | OperatorStep::Need(_) => break,
                    }
                }
            }
        }
        Ok(parts)
    }
}

enum LookupTable {
    Current,
    Backfilled(Box<StreamedTable>),
    Private(Box<KeyedMaterializer>),
}

/// An epoch's rows in the order of their key prefixes.
struct ProbeRows {
    rows: Chunk,
    prefixes: BinaryArray,
    /// Positions of the rows without a NULL key.
    order: Vec<u32>,
    /// How many of them were looked up.
    requested: usize,
    /// The last lookup has further pages.
    has_pages: bool,
    /// How many rows were padded.
    padded: usize,
    is_matched: Vec<bool>,
}

/// Rows of the table that are being paired.
struct FetchedRows {
    rows: Chunk,
    prefixes: BinaryArray,
    /// The row that is next, and how many of its probes are done.
    cursor: (usize, usize),
}

/// Joins one input's changes with the table that stores the other input.
pub struct IndexJoin {
    node: IndexJoinNode,
    table: StateTable,
    stored: LookupTable,
    steps: [SideOperators; 2],
    residual: Option<ResidualPredicate>,
    schema: SchemaRef,
    is_started: bool,
    input: Vec<Chunk>,
    barrier: Option<Barrier>,
    probes: Option<ProbeRows>,
    found: VecDeque<FetchedRows>,
}

impl IndexJoin {
    /// `shared` is the table of the other job, if it reads one.
    pub fn new(
        node: &IndexJoinNode,
        shared: Option<&TableDesc>,
        output: &SchemaRef,
        tables: &dyn Fn(TableId) -> Result<TableDesc>,
    ) -> Result<Self> {
        let shared = || {
            shared
                .cloned()
                .ok_or_else(|| Error::internal("the table of an index join is not known"))
        };
        let (table, stored) = match node.table {
            IndexJoinTable::Current(_) => (shared()?, LookupTable::Current),
            IndexJoinTable::Backfilled { progress, .. } => {
                let streamed = StreamedTable::new(
                    &shared()?,
                    &node.columns,
                    &node.sides[node.stored].schema,
                    tables(progress)?,
                )?;
                (shared()?, LookupTable::Backfilled(Box::new(streamed)))
            }
            IndexJoinTable::Private(table) => (
                tables(table)?,
                LookupTable::Private(Box::new(KeyedMaterializer::new(tables(table)?)?)),
            ),
        };
        let steps = [SideOperators::new(&node.sides[0])?, SideOperators::new(&node.sides[1])?];
        Ok(IndexJoin {
            residual: node
                .residual
                .as_ref()
                .map(|expr| ResidualPredicate::new(expr, &steps[0].output, &steps[1].output))
                .transpose()?,
            node: node.clone(),
            table: StateTable::new(table)?,
            stored,
            steps,
            schema: row_errors::nullable(output),
            is_started: false,
            input: Vec::new(),
            barrier: None,
            probes: None,
            found: VecDeque::new(),
        })
    }

    fn keys_of(&self, side: usize, rows: &Chunk) -> Vec<ArrayRef> {
        self.node.sides[side].keys.iter().map(|at| rows.column(*at).clone()).collect()
    }

    /// Errors of a side's steps are recorded by the half that gets all its rows first.
    fn shaped(&mut self, side: usize, rows: Chunk, cx: &mut OpContext) -> Result<Vec<Chunk>> {
        let mut ignored = OpContext::default();
        self.steps[side].apply(
            rows,
            if matches!(self.stored, LookupTable::Current) { cx } else { &mut ignored },
        )
    }

    fn add_found(&mut self, rows: RecordBatch, cx: &mut OpContext) -> Result<()> {
        for rows in self.shaped(self.node.stored, Chunk::append_only(rows), cx)? {
            let prefixes =
                self.table.codec.encode(&self.keys_of(self.node.stored, &rows), rows.num_rows())?;
            self.found.push_back(FetchedRows { rows, prefixes, cursor: (0, 0) });
        }
        Ok(())
    }

    fn begin(&mut self, cx: &mut OpContext) -> Result<()> {
        let side = 1 - self.node.stored;
        let rows = Chunk::concat(&self.steps[side].output, &std::mem::take(&mut self.input))?;
        let keys = self.keys_of(side, &rows);
        let (prefixes, nulls) =
            (self.table.codec.encode(&keys, rows.num_rows())?, KeyTable::null_rows(&keys));
        let mut order = key_order(&prefixes).rows;
        order.retain(|row| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(*row as usize)));
        self.probes = Some(ProbeRows {
            is_matched: vec![false; rows.num_rows()],
            rows,
            prefixes,
            order,
            requested: 0,
            has_pages: false,
            padded: 0,
        });
        let LookupTable::Backfilled(streamed) = &mut self.stored else { return Ok(()) };
        let retracted = streamed.retracted()?;
        self.add_found(retracted, cx)
    }

    fn request_state(&self, probes: &mut ProbeRows) -> StateRequest {
        let (prefix, rest) =
            (|row: &u32| probes.prefixes.value(*row as usize), &probes.order[probes.requested..]);
        let mut keys: Vec<&[u8]> = rest.iter().take(LOOKUP_ROWS).map(prefix).collect();
        keys.dedup();
        probes.requested += rest.partition_point(|row| Some(&prefix(row)) <= keys.last());
        StateRequest::Lookup {
            table: self.table.desc.id,
            prefixes: BinaryArray::from_iter_values(keys),
            are_keys: self.node.sides[0].keys.len() == self.table.desc.key.len(),
            columns: self.node.columns.clone(),
        }
        .paged(self.table.desc.id)
    }

    /// Columns of pairs, by their positions in the left side followed by the right side.
    fn columns(
        &self,
        wanted: &[usize],
        probes: &Chunk,
        found: &Chunk,
        pairs: &[(u32, u32)],
    ) -> Result<Vec<ArrayRef>> {
        let (own, other): (Vec<u32>, Vec<u32>) = pairs.iter().copied().unzip();
        let (own, other, width) =
            (positions(&own), positions(&other), self.steps[0].output.fields().len());
        let column = |at: &usize| {
            let (side, at) = at.checked_sub(width).map_or((0, *at), |at| (1, at));
            Ok(if side == self.node.stored {
                take(found.column(at), &other, None)
            } else {
                take(probes.column(at), &own, None)
            }?)
        };
        wanted.iter().map(column).collect()
    }

    fn output(
        &self,
        probes: &Chunk,
        found: &Chunk,
        pairs: &[(u32, u32)],
        weights: Vec<i64>,
    ) -> Result<OperatorStep> {
        if pairs.is_empty() {
            return Ok(OperatorStep::Again);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(pairs.len()));
        let batch = RecordBatch::try_new_with_options(
            self.schema.clone(),
            self.columns(&self.node.output, probes, found, pairs)?,
            &options,
        )?;
        Ok(OperatorStep::Emit(Chunk::new(batch, weights.into())?))
    }

    /// A bounded number of pairs of the found rows.
    fn pair(
        &self,
        probes: &mut ProbeRows,
        found: &mut FetchedRows,
        cx: &mut OpContext,
    ) -> Result<OperatorStep> {
        let mut pairs = Vec::new();
        // A wide row is copied into each of its pairs.
        let pair_bytes: usize = [&probes.rows, &found.rows]
            .iter()
            .map(|rows| rows.size_bytes() / rows.num_rows().max(1))
            .sum();
        let limit = (eddyline_expr::memory::batch_bytes() / pair_bytes.max(1)).clamp(1, PAIRS);
        let mut first = 0;
        while found.cursor.0 < found.rows.num_rows() && pairs.len() < limit {
            let ((row, done), before) = (found.cursor, pairs.len());
            let (key, prefix) =
                (found.prefixes.value(row), |row: &u32| probes.prefixes.value(*row as usize));
            // Rows mostly come in key order, so their probes are the last ones or the next.
            let is_first = |at: &usize| {
                probes.order.get(*at).is_some_and(|own| prefix(own) == key)
                    && (*at == 0 || prefix(&probes.order[at - 1]) != key)
            };
            first = (first..first + 2)
                .find(is_first)
                .unwrap_or_else(|| probes.order.partition_point(|own| prefix(own) < key));
            pairs.extend(
                probes.order[first + done..]
                    .iter()
                    .take(limit)
                    .take_while(|own| prefix(own) == key)
                    .map(|own| (*own, row as u32)),
            );
            found.cursor =
                if pairs.len() - before == limit { (row, done + limit) } else { (row + 1, 0) };
        }
        if let Some(residual) = self.residual.as_ref().filter(|_| !pairs.is_empty()) {
            let mut errors = Vec::new();
            let (passes, batch) = residual.evaluate(
                self.columns(&residual.columns, &probes.rows, &found.rows, &pairs)?,
                pairs.len(),
                &mut errors,
            )?;
            row_errors::record(cx, &residual.text, &Chunk::append_only(batch), &errors);
            pairs = passes.set_indices().map(|at| pairs[at]).collect();
        }
        let mut weights: Vec<i64> =
            pairs.iter().map(|(own, _)| probes.rows.weight(*own as usize)).collect();
        pairs.iter().for_each(|(own, _)| probes.is_matched[*own as usize] = true);
        if self.node.is_outer && self.node.stored == 0 {
            for at in 0..pairs.len() {
                pairs.push((NIL, pairs[at].1));
                weights.push(weights[at].checked_neg().ok_or_else(overflow)?);
            }
        }
        self.output(&probes.rows, &found.rows, &pairs, weights)
    }

    /// The next step of the barrier's lookups; `None` when they are done.
    fn advance(
        &mut self,
        probes: &mut ProbeRows,
        cx: &mut OpContext,
    ) -> Result<Option<OperatorStep>> {
        if let Some(mut found) = self.found.pop_front() {
            let step = self.pair(probes, &mut found, cx)?;
            if found.cursor.0 < found.rows.num_rows() {
                self.found.push_front(found);
            }
            return Ok(Some(step));
        }
        if probes.has_pages {
            return Ok(Some(OperatorStep::Need(vec![StateRequest::NextPage(self.table.desc.id)])));
        }
        if probes.requested < probes.order.len() {
            return Ok(Some(OperatorStep::Need(vec![self.request_state(probes)])));
        }
        if !self.node.is_outer || self.node.stored == 0 || probes.padded == probes.rows.num_rows() {
            return Ok(None);
        }
        let rows = probes.padded..probes.rows.num_rows().min(probes.padded + PAIRS);
        probes.padded = rows.end;
        let (pairs, weights): (Vec<_>, Vec<_>) = rows
            .filter(|row| !probes.is_matched[*row])
            .map(|row| ((row as u32, NIL), probes.rows.weight(row)))
            .unzip();
        let nothing = Chunk::append_only(RecordBatch::new_empty(self.steps[1].output.clone()));
        self.output(&probes.rows, &nothing, &pairs, weights).map(Some)
    }
}

impl Operator for IndexJoin {
    fn push(&mut self, port: usize, chunk: Chunk, cx: &mut OpContext) -> Result<()> {
        match (port, &mut self.stored) {
            (0, _) => {
                self.shaped(1 - self.node.stored, chunk, cx).map(|rows| self.input.extend(rows))
            }
            (_, LookupTable::Current) => Ok(()),
            (_, LookupTable::Backfilled(streamed)) => streamed.push(chunk),
            (_, LookupTable::Private(writer)) => {
                let keys: Vec<ArrayRef> = self.node.sides[self.node.stored]
                    .keys
                    .iter()
                    .map(|at| chunk.column(*at).clone())
                    .collect();
                let has_key = KeyTable::null_rows(&keys)
                    .map(|nulls| BooleanArray::new(nulls.into_inner(), None));
                writer.push(
                    0,
                    has_key.map_or(Ok(chunk.clone()), |has_key| chunk.filter(&has_key))?,
                    cx,
                )?;
                writer.step(cx).map(|_| ())
            }
        }
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        if let (false, LookupTable::Backfilled(streamed)) =
            (std::mem::replace(&mut self.is_started, true), &self.stored)
        {
            return Ok(OperatorStep::Need(vec![StateRequest::Load(streamed.progress_table())]));
        }
        if let Some(mut probes) = self.probes.take()
            && let Some(step) = self.advance(&mut probes, cx)?
        {
            self.probes = Some(probes);
            return Ok(step);
        }
        match (self.barrier.take(), &mut self.stored) {
            (Some(barrier), LookupTable::Backfilled(streamed)) => {
                cx.writes.extend(streamed.close(barrier.writes_state())?)
            }
            // Written last, so the lookups saw the table as it was before the epoch.
            (Some(barrier), LookupTable::Private(writer)) => writer.barrier(&barrier, cx)?,
            _ => {}
        }
        Ok(OperatorStep::Done)
    }

    fn supply(&mut self, rows: StateRows, cx: &mut OpContext) -> Result<()> {
        let found = match &mut self.stored {
            LookupTable::Backfilled(streamed) if rows.table == streamed.progress_table() => {
                streamed.load(&rows.rows);
                return Ok(());
            }
            LookupTable::Backfilled(streamed) => streamed.unchanged(&rows.rows)?,
            LookupTable::Current | LookupTable::Private(_) => rows.rows,
        };
        self.probes.iter_mut().for_each(|probes| probes.has_pages = !rows.last);
        self.add_found(found, cx)
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        self.barrier = Some(barrier.clone()).filter(|barrier| barrier.kind != BarrierKind::Initial);
        if self.barrier.is_none() || self.input.is_empty() { Ok(()) } else { self.begin(cx) }
    }

    fn divisible(&mut self) -> Option<&mut dyn DivisibleInput> {
        // Each lookup in a backfilled table needs all of the epoch's changes to it.
        if matches!(self.stored, LookupTable::Backfilled(_)) { None } else { Some(self) }
    }

    fn memory_bytes(&self) -> usize {
        let stored = match &self.stored {
            LookupTable::Current => 0,
            LookupTable::Backfilled(streamed) => streamed.memory_bytes(),
            LookupTable::Private(writer) => writer.memory_bytes(),
        };
        stored + self.input.iter().map(Chunk::size_bytes).sum::<usize>()
    }
}

/// The lookups come first, so they see a private table as it was before the epoch.
impl DivisibleInput for IndexJoin {
    fn part_keys(&self, port: usize, chunk: &Chunk) -> Result<Option<BinaryArray>> {
        match (port, &self.stored) {
            (1, LookupTable::Private(writer)) => writer.part_keys(0, chunk),
            _ => Ok(None),
        }
    }

    fn suspend(&mut self) -> Result<SuspendedEpoch> {
        let mut epoch = SuspendedEpoch::default();
        if let LookupTable::Private(writer) = &mut self.stored {
            epoch
                .returned
                .extend(writer.suspend()?.returned.into_iter().map(|(_, rows)| (1, rows)));
        }
        Ok(epoch)
    }
}
