//! The temporal join: looks rows up in another job's table, and keeps no copy of it.
//!
//! An epoch's rows are joined at its barrier, so they see all changes to the table in that epoch.
//! For retractable input the output is stored, so a retraction undoes it even if the table has
//! changed. Among duplicates, the newest is retracted first.

use super::OUTPUT_ROWS;
use crate::join::pairs::ResidualPredicate;
use crate::join::positions;
use crate::spilling::{DivisibleInput, SuspendedEpoch};
use crate::state::column::NIL;
use crate::state::consolidation::ConsolidatedChunk;
use crate::state::write::StateTable;
use crate::{OpContext, Operator, OperatorStep, StateRequest, StateRows, row_errors};
use arrow::array::{
    Array, ArrayRef, BinaryArray, Int64Array, RecordBatch, RecordBatchOptions, UInt32Array,
};
use arrow::compute::{concat_batches, take};
use arrow::datatypes::SchemaRef;
use eddyline_expr::memory;
use eddyline_expr::time_frames::integers;
use eddyline_protocol::BarrierKind;
use eddyline_protocol::plan::TemporalJoinNode;
use eddyline_protocol::table::KeyColumn;
use eddyline_protocol::{Barrier, TableDesc};
use eddyline_types::chunk::take_rows;
use eddyline_types::key::sorted;
use eddyline_types::{Chunk, Error, Result, TableId, conversion};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

/// What was emitted, by the row that caused it.
struct EmittedRows {
    table: StateTable,
    /// Gives input rows their identity as a key.
    identities: StateTable,
    /// See [`TemporalJoinNode::resized_keys`].
    resized_keys: usize,
    /// Numbers the copies within an epoch.
    copies: i64,
}

impl EmittedRows {
    /// The first columns of the table, given those of the rows' identity.
    fn prefix(&self, identity: Vec<ArrayRef>) -> Result<Vec<ArrayRef>> {
        let resized = resized(&identity[..self.resized_keys], &self.table.desc)?;
        Ok([resized, identity].concat())
    }
}

/// Values in the types of a table's first key columns.
fn resized(values: &[ArrayRef], table: &TableDesc) -> Result<Vec<ArrayRef>> {
    let types = table.key.iter().map(|key| table.schema.field(key.column).data_type());
    values.iter().zip(types).map(|(values, to)| conversion::resized_integers(values, to)).collect()
}

/// A processing-time lookup join.
pub struct TemporalJoin {
    node: TemporalJoinNode,
    upstream: StateTable,
    residual: Option<ResidualPredicate>,
    emitted: Option<EmittedRows>,
    schema: SchemaRef,
    input: Vec<Chunk>,
    epoch: i64,
    /// Those of the last barrier.
    watermarks: Vec<i64>,
    /// Each piece has only insertions or only retractions.
    pieces: VecDeque<Chunk>,
    /// The piece whose rows were asked for, the key prefix of each, and the answer so far.
    requested: Option<(Chunk, BinaryArray, Vec<RecordBatch>)>,
    output: VecDeque<Chunk>,
}

fn columns_of(batch: &RecordBatch, columns: impl IntoIterator<Item = usize>) -> Vec<ArrayRef> {
    columns.into_iter().map(|at| batch.column(at).clone()).collect()
}

fn rows_by_key(keys: &BinaryArray) -> HashMap<&[u8], Vec<u32>> {
    let mut rows: HashMap<&[u8], Vec<u32>> = HashMap::new();
    keys.iter().flatten().zip(0..).for_each(|(key, row)| rows.entry(key).or_default().push(row));
    rows
}

impl TemporalJoin {
    /// A join with the given table that emits rows of schema `output`.
    pub fn new(
        node: &TemporalJoinNode,
        upstream: TableDesc,
        output: &SchemaRef,
        tables: &dyn Fn(TableId) -> Result<TableDesc>,
    ) -> Result<Self> {
        let emitted = |(identity, table): &(Vec<usize>, TableId)| {
            let table = tables(*table)?;
            let key = identity.iter().copied().map(KeyColumn::ascending).collect();
            let identities =
                StateTable::new(TableDesc { schema: node.schema.clone(), key, ..table.clone() })?;
            let resized_keys = node.resized_keys(&table).unwrap_or(0);
            let table = StateTable::new(table)?;
            Ok::<_, Error>(EmittedRows { table, identities, resized_keys, copies: 0 })
        };
        Ok(TemporalJoin {
            residual: node
                .residual
                .as_ref()
                .map(|expr| ResidualPredicate::new(expr, &node.schema, &upstream.schema))
                .transpose()?,
            emitted: node.emitted.as_ref().map(emitted).transpose()?,
            node: node.clone(),
            upstream: StateTable::new(upstream)?,
            schema: row_errors::nullable(output),
            input: Vec::new(),
            epoch: 0,
            watermarks: Vec::new(),
            pieces: VecDeque::new(),
            requested: None,
            output: VecDeque::new(),
        })
    }

    fn holds_input(&mut self) -> Result<bool> {
        match &self.emitted {
            Some(emitted) => ConsolidatedChunk::hold(
                &emitted.identities,
                &row_errors::nullable(&self.node.schema),
                &mut self.input,
            ),
            None => Ok(self.memory_bytes() <= ConsolidatedChunk::hold_limit()),
        }
    }

    /// NULL where the table's type lacks a value.
    fn lookup_keys(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
        resized(&columns_of(rows, self.node.keys.iter().copied()), &self.upstream.desc)
    }

    fn request_state(&mut self, piece: Chunk) -> Result<StateRequest> {
        let (batch, rows) = (piece.batch(), piece.num_rows());
        let (table, keys, is_whole_key) =
            match self.emitted.as_ref().filter(|_| piece.weight(0) < 0) {
                Some(emitted) => {
                    let identity = columns_of(batch, emitted.identities.desc.key_columns());
                    let keys = emitted.table.codec.encode(&emitted.prefix(identity)?, rows)?;
                    (emitted.table.desc.id, keys, false)
                }
                None => {
                    let keys = self.upstream.codec.encode(&self.lookup_keys(batch)?, rows)?;
                    (self.node.table, keys, self.node.keys.len() == self.upstream.desc.key.len())
                }
            };
        let mut distinct: Vec<Vec<u8>> =
            sorted(&keys)?.0.iter().flatten().map(<[u8]>::to_vec).collect();
        distinct.dedup();
        self.requested = Some((piece, keys, Vec::new()));
        let keys = BinaryArray::from_iter_values(distinct);
        Ok(if is_whole_key {
            StateRequest::Get { table, keys }
        } else {
            StateRequest::Prefixes { table, prefixes: keys }
        })
    }

    fn emit(&mut self, columns: Vec<ArrayRef>, weights: Vec<i64>) -> Result<()> {
        let options = RecordBatchOptions::new().with_row_count(Some(weights.len()));
        let chunk = Chunk::compacted(
            RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)?,
            weights,
        )?;
        let rows = chunk.num_rows();
        self.output.extend(
            (0..rows)
                .step_by(OUTPUT_ROWS)
                .map(|start| chunk.slice(start, OUTPUT_ROWS.min(rows - start))),
        );
        Ok(())
    }

    /// Columns of pairs, by their positions in the row followed by the table.
    fn paired(
        &self,
        wanted: &[usize],
        piece: &Chunk,
        found: &RecordBatch,
        pairs: &[(u32, u32)],
    ) -> Result<Vec<ArrayRef>> {
        let (own, other): (Vec<u32>, Vec<u32>) = pairs.iter().copied().unzip();
        // A wide row of the table is copied into each of its pairs.
        let copied = wanted.iter().filter_map(|at| at.checked_sub(self.node.schema.fields().len()));
        let row_bytes = copied
            .map(|at| memory::value_bytes(found.column(at), 0..found.num_rows()))
            .sum::<usize>()
            / found.num_rows().max(1);
        if row_bytes * other.iter().filter(|row| **row != NIL).count() > memory::row_allowance() {
            return Err(memory::exceeded());
        }
        let (own, other, width) =
            (UInt32Array::from(own), positions(&other), self.node.schema.fields().len());
        let column = |at: &usize| match at.checked_sub(width) {
            None => Ok(take(piece.column(*at), &own, None)?),
            Some(at) => Ok(take(found.column(at), &other, None)?),
        };
        wanted.iter().map(column).collect()
    }

    /// The pairs that satisfy the whole condition, by row; `NIL` pads a row without any.
    fn matches(
        &self,
        piece: &Chunk,
        keys: &BinaryArray,
        found: &RecordBatch,
        cx: &mut OpContext,
    ) -> Result<Vec<(u32, u32)>> {
        let key_columns =
            self.upstream.desc.key.iter().take(self.node.keys.len()).map(|key| key.column);
        let found_keys =
            self.upstream.codec.encode(&columns_of(found, key_columns), found.num_rows())?;
        let by_key = rows_by_key(&found_keys);
        let values = self.lookup_keys(piece.batch())?;
        let mut pairs = Vec::new();
        for row in (0..piece.num_rows()).filter(|row| values.iter().all(|key| key.is_valid(*row))) {
            pairs.extend(
                by_key.get(keys.value(row)).into_iter().flatten().map(|other| (row as u32, *other)),
            );
        }
        if let Some(residual) = &self.residual {
            let mut errors = Vec::new();
            let (passes, batch) = residual.evaluate(
                self.paired(&residual.columns, piece, found, &pairs)?,
                pairs.len(),
                &mut errors,
            )?;
            row_errors::record(cx, &residual.text, &Chunk::append_only(batch), &errors);
            pairs = passes.set_indices().map(|at| pairs[at]).collect();
        }
        if self.node.is_outer {
            let lonely = (0..piece.num_rows() as u32)
                .filter(|row| pairs.binary_search_by_key(row, |(own, _)| *own).is_err());
            pairs.extend(lonely.map(|row| (row, NIL)).collect::<Vec<_>>());
        }
        Ok(pairs)
    }

    fn join(
        &mut self,
        piece: &Chunk,
        keys: &BinaryArray,
        found: &RecordBatch,
        cx: &mut OpContext,
    ) -> Result<()> {
        let pairs = self.matches(piece, keys, found, cx)?;
        let weights = pairs.iter().map(|(row, _)| piece.weight(*row as usize)).collect();
        self.emit(self.paired(&self.node.output, piece, found, &pairs)?, weights)?;
        let (Some(emitted), Some((identity, _))) = (&mut self.emitted, &self.node.emitted) else {
            return Ok(());
        };
        let (mut stored, mut copies, mut numbers) = (Vec::new(), Vec::new(), Vec::new());
        for of_row in pairs.chunk_by(|a, b| a.0 == b.0) {
            for _ in 0..piece.weight(of_row[0].0 as usize) {
                emitted.copies += 1;
                stored.extend_from_slice(of_row);
                copies.resize(stored.len(), emitted.copies);
                numbers.extend(0..of_row.len() as i64);
            }
        }
        let identity = self.paired(identity, piece, found, &stored)?;
        let Some(emitted) = &self.emitted else { return Ok(()) };
        let mut columns = emitted.prefix(identity)?;
        columns.extend(
            [vec![self.epoch; stored.len()], copies, numbers]
                .map(|values| Arc::new(Int64Array::from(values)) as ArrayRef),
        );
        columns.extend(self.paired(&self.node.output, piece, found, &stored)?);
        cx.writes.extend(emitted.table.write(columns, &vec![false; stored.len()])?);
        Ok(())
    }

    fn retract(
        &mut self,
        piece: &Chunk,
        keys: &BinaryArray,
        stored: &RecordBatch,
        cx: &mut OpContext,
    ) -> Result<()> {
        let Some(emitted) = &self.emitted else { return Ok(()) };
        let width = emitted.resized_keys + emitted.identities.desc.key.len();
        let stored_keys =
            emitted.table.codec.encode(&stored.columns()[..width], stored.num_rows())?;
        let (epochs, copies) =
            (integers(stored.column(width))?, integers(stored.column(width + 1))?);
        let copy = |row: &u32| (epochs.value(*row as usize), copies.value(*row as usize));
        let (mut by_key, mut gone) = (rows_by_key(&stored_keys), Vec::new());
        for row in 0..piece.num_rows() {
            let rows = by_key.remove(keys.value(row)).unwrap_or_default();
            let all: BTreeSet<(i64, i64)> = rows.iter().map(copy).collect();
            let oldest_gone =
                all.iter().rev().take(piece.weight(row).unsigned_abs() as usize).next_back();
            gone.extend(
                rows.into_iter()
                    .filter(|row| oldest_gone.is_some_and(|oldest| copy(row) >= *oldest)),
            );
        }
        let gone = take_rows(stored, &UInt32Array::from(gone))?;
        cx.writes
            .extend(emitted.table.write(gone.columns().to_vec(), &vec![true; gone.num_rows()])?);
        self.emit(
            gone.columns()[width + TemporalJoinNode::COUNTERS..].to_vec(),
            vec![-1; gone.num_rows()],
        )
    }
}

impl Operator for TemporalJoin {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        self.input.push(chunk);
        Ok(())
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        if let Some((piece, keys, answer)) = self.requested.take() {
            let found = concat_batches(
                &answer.first().map_or(self.upstream.desc.schema.clone(), RecordBatch::schema),
                &answer,
            )?;
            if piece.weight(0) < 0 {
                self.retract(&piece, &keys, &found, cx)?
            } else {
                self.join(&piece, &keys, &found, cx)?
            }
        }
        if let Some(chunk) = self.output.pop_front() {
            return Ok(OperatorStep::Emit(chunk));
        }
        self.pieces.pop_front().map_or(Ok(OperatorStep::Done), |piece| {
            Ok(OperatorStep::Need(vec![self.request_state(piece)?]))
        })
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        self.requested.iter_mut().for_each(|(_, _, answer)| answer.push(rows.rows.clone()));
        Ok(())
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        self.epoch = barrier.epoch.0 as i64;
        // The rest of a large commit may change the table, or cancel these rows out. A higher
        // watermark would make them late.
        let before = std::mem::replace(
            &mut self.watermarks,
            cx.watermarks.iter().map(|watermark| watermark.low).collect(),
        );
        if barrier.kind == BarrierKind::Spill && before == self.watermarks && self.holds_input()? {
            return Ok(());
        }
        let input = std::mem::take(&mut self.input);
        let Some(emitted) = &mut self.emitted else {
            self.pieces.extend(input.into_iter().filter(|chunk| !chunk.is_empty()));
            return Ok(());
        };
        emitted.copies = 0;
        let ConsolidatedChunk { rows, order, .. } = ConsolidatedChunk::of(
            &emitted.identities,
            &row_errors::nullable(&self.node.schema),
            input,
        )?;
        let (gone, new): (Vec<_>, Vec<_>) = order.into_iter().partition(|left| left.weight < 0);
        for piece in gone.chunks(OUTPUT_ROWS).chain(new.chunks(OUTPUT_ROWS)) {
            let batch = take_rows(
                rows.batch(),
                &UInt32Array::from_iter_values(piece.iter().map(|left| left.row)),
            )?;
            self.pieces.push_back(Chunk::compacted(
                batch,
                piece.iter().map(|left| left.weight).collect(),
            )?);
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

impl DivisibleInput for TemporalJoin {
    fn part_keys(&self, _port: usize, chunk: &Chunk) -> Result<Option<BinaryArray>> {
        let keys = |of: &EmittedRows| of.identities.keys(chunk.batch().columns(), chunk.num_rows());
        self.emitted.as_ref().map(keys).transpose()
    }

    fn suspend(&mut self) -> Result<SuspendedEpoch> {
        Ok(SuspendedEpoch::returning(0, &mut self.input))
    }
}
