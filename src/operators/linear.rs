//! Stateless operators: filter, project, row ID and the blackhole sink. They are linear, so they
//! apply to deltas as they do to rows.

use super::{OpContext, Operator, OperatorStep, StateRows, row_errors};
use arrow::array::{Array, AsArray, BooleanArray, Int64Array};
use arrow::datatypes::{FieldRef, Schema, SchemaRef};
use eddyline_expr::CompiledExpr;
use eddyline_expr::memory::BatchSplitter;
use eddyline_protocol::RowAction;
use eddyline_protocol::catalog::ROW_ID;
use eddyline_protocol::{Barrier, Expr};
use eddyline_types::{Chunk, Error, Result};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Emits the pending chunk of an operator that buffers at most one.
pub(super) fn emit_pending(pending: &mut Option<Chunk>) -> OperatorStep {
    match pending.take() {
        Some(chunk) if !chunk.is_empty() => OperatorStep::Emit(chunk),
        Some(_) | None => OperatorStep::Done,
    }
}

pub(super) fn unexpected_state(rows: &StateRows) -> Error {
    Error::internal(format!("table {} was loaded for an operator without state", rows.table))
}

/// Keeps rows whose predicate is true. A chunk whose values are large takes several steps.
pub struct FilterOperator {
    predicate: CompiledExpr,
    text: String,
    checks_only_puts: bool,
    splitter: BatchSplitter,
    /// Input rows that are not checked yet.
    pending: Option<Chunk>,
}

impl FilterOperator {
    /// A filter over chunks of the given schema.
    pub fn new(predicate: &Expr, input: &Schema) -> Result<Self> {
        Ok(FilterOperator {
            predicate: CompiledExpr::compile(&predicate.bytes, input)?,
            text: predicate.text.clone(),
            checks_only_puts: false,
            splitter: BatchSplitter::default(),
            pending: None,
        })
    }

    /// For a connector's changes by key: deletes and partial rows lack values, so they pass
    /// unchecked.
    pub(crate) fn checking_only_puts(self, checks_only_puts: bool) -> Self {
        FilterOperator { checks_only_puts, ..self }
    }

    /// The rows that pass.
    pub(crate) fn apply(&self, chunk: Chunk, cx: &mut OpContext) -> Result<Chunk> {
        let mask = match chunk.weights().filter(|_| self.checks_only_puts) {
            None => self.evaluate(&chunk, cx)?,
            Some(actions) => {
                let is_put = BooleanArray::from(Vec::from_iter(
                    actions.iter().map(|of| *of == RowAction::Put.weight()),
                ));
                if is_put.true_count() == 0 {
                    return Ok(chunk);
                }
                let checked = self.evaluate(&chunk.filter(&is_put)?, cx)?;
                let mut results = checked.iter();
                is_put
                    .values()
                    .iter()
                    .map(|is_put| if is_put { results.next().flatten() } else { Some(true) })
                    .collect()
            }
        };
        let all = mask.null_count() == 0 && mask.values().count_set_bits() == mask.len();
        if all { Ok(chunk) } else { chunk.filter(&mask) }
    }

    fn evaluate(&self, chunk: &Chunk, cx: &mut OpContext) -> Result<BooleanArray> {
        let mut errors = Vec::new();
        let mask = self.predicate.evaluate(chunk.batch(), &mut errors)?;
        row_errors::record(cx, &self.text, chunk, &errors);
        mask.as_boolean_opt()
            .cloned()
            .ok_or_else(|| Error::internal(format!("the condition {} is not boolean", self.text)))
    }
}

impl Operator for FilterOperator {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        self.pending = Some(chunk);
        Ok(())
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        let Some(chunk) = self.pending.take().filter(|chunk| !chunk.is_empty()) else {
            return Ok(OperatorStep::Done);
        };
        let available = chunk.num_rows();
        let mut splitter = std::mem::take(&mut self.splitter);
        let (rows, passed) = splitter.next(available, |rows| {
            self.apply(if rows == available { chunk.clone() } else { chunk.slice(0, rows) }, cx)
        })?;
        self.splitter = splitter;
        self.pending = (rows < available).then(|| chunk.slice(rows, available - rows));
        Ok(match (passed.is_empty(), &self.pending) {
            (false, _) => OperatorStep::Emit(passed),
            (true, Some(_)) => OperatorStep::Again,
            (true, None) => OperatorStep::Done,
        })
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        Err(unexpected_state(&rows))
    }

    fn barrier(&mut self, _barrier: &Barrier, _cx: &mut OpContext) -> Result<()> {
        Ok(())
    }
}

/// Computes columns. A chunk whose values are large comes out in several parts.
pub struct ProjectOperator {
    exprs: Vec<(CompiledExpr, String)>,
    schema: SchemaRef,
    splitter: BatchSplitter,
    /// Input rows that are not computed yet.
    pending: Option<Chunk>,
}

impl ProjectOperator {
    /// A projection from chunks of schema `input` to chunks of schema `output`.
    pub fn new(exprs: &[Expr], input: &Schema, output: SchemaRef) -> Result<Self> {
        let compile = |(e, field): (&Expr, &FieldRef)| {
            Ok((
                CompiledExpr::compile(&e.bytes, input)?.with_result_type(field.data_type()),
                e.text.clone(),
            ))
        };
        let exprs = exprs.iter().zip(output.fields()).map(compile).collect::<Result<_>>()?;
        Ok(ProjectOperator {
            exprs,
            schema: row_errors::nullable(&output),
            splitter: BatchSplitter::default(),
            pending: None,
        })
    }
}

impl Operator for ProjectOperator {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        self.pending = Some(chunk);
        Ok(())
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        let Some(chunk) = self.pending.take().filter(|chunk| !chunk.is_empty()) else {
            return Ok(OperatorStep::Done);
        };
        let available = chunk.num_rows();
        let (rows, (part, results)) = self.splitter.next(available, |rows| {
            let part = if rows == available { chunk.clone() } else { chunk.slice(0, rows) };
            let evaluate = |(expr, _): &(CompiledExpr, String)| {
                let mut errors = Vec::new();
                Ok((expr.evaluate(part.batch(), &mut errors)?, errors))
            };
            let results = self.exprs.iter().map(evaluate).collect::<Result<Vec<_>>>()?;
            Ok((part, results))
        })?;
        self.pending = (rows < available).then(|| chunk.slice(rows, available - rows));
        let mut columns = Vec::with_capacity(results.len());
        for ((column, errors), (_, text)) in results.into_iter().zip(&self.exprs) {
            row_errors::record(cx, text, &part, &errors);
            columns.push(column);
        }
        Ok(OperatorStep::Emit(part.with_columns(self.schema.clone(), columns)?))
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        Err(unexpected_state(&rows))
    }

    fn barrier(&mut self, _barrier: &Barrier, _cx: &mut OpContext) -> Result<()> {
        Ok(())
    }
}

/// Adds a column of unique ids to append-only rows.
///
/// Shard `i` of `n` takes every n-th number. The counter in the meta log makes them unique. They
/// also start above [`eddyline_types::Epoch::row_id`], and so above those of earlier releases and of a timeline
/// that a restore has discarded.
pub struct RowIdGenerator {
    schema: SchemaRef,
    /// Position of the ID column.
    position: usize,
    first: u64,
    next: Option<u64>,
    /// Shared by the generators of a node.
    next_of_all: Arc<AtomicU64>,
    shard: u32,
    shards: u32,
    pending: Option<Chunk>,
}

impl RowIdGenerator {
    /// Emits chunks of schema `output`: the input's columns and an int64, which is last unless the
    /// table was altered.
    pub fn new(output: SchemaRef, shard: u32, shards: u32) -> Self {
        let position = output.index_of(ROW_ID).unwrap_or(output.fields().len().saturating_sub(1));
        RowIdGenerator {
            schema: output,
            position,
            first: 0,
            next_of_all: Arc::default(),
            next: None,
            shard,
            shards,
            pending: None,
        }
    }

    /// Starts at `first` or above, and keeps `next_of_all` above its IDs.
    pub(crate) fn counting(self, first: u64, next_of_all: Arc<AtomicU64>) -> Self {
        RowIdGenerator { first, next_of_all, ..self }
    }
}

impl Operator for RowIdGenerator {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        if chunk.weights().is_some() {
            return Err(Error::internal(
                "row ids are given to new rows only, and a row of a chunk has a weight that is \
                 not 1",
            ));
        }
        let next = self
            .next
            .as_mut()
            .ok_or_else(|| Error::internal("a row came before the first barrier"))?;
        let (stride, rows) = (u64::from(self.shards), chunk.num_rows() as u64);
        // IDs only need to be unique, so wrapping to negative numbers in 2039 is harmless.
        let ids =
            Int64Array::from_iter_values((0..rows).map(|i| next.wrapping_add(i * stride) as i64));
        *next = next.wrapping_add(rows * stride);
        self.next_of_all.fetch_max(*next, Ordering::Relaxed);
        let mut columns = chunk.batch().columns().to_vec();
        columns.insert(self.position.min(columns.len()), Arc::new(ids));
        self.pending = Some(chunk.with_columns(self.schema.clone(), columns)?);
        Ok(())
    }

    fn step(&mut self, _cx: &mut OpContext) -> Result<OperatorStep> {
        Ok(emit_pending(&mut self.pending))
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        Err(unexpected_state(&rows))
    }

    fn barrier(&mut self, barrier: &Barrier, _cx: &mut OpContext) -> Result<()> {
        if self.next.is_none() {
            let first = self.first.max(barrier.epoch.row_id());
            self.next = Some(first.next_multiple_of(self.shards.into()) + u64::from(self.shard));
        }
        Ok(())
    }
}

/// A sink that counts rows and discards them.
pub struct BlackholeOperator {
    rows: metrics::Counter,
}

impl BlackholeOperator {
    /// A sink; `relation` labels its counter.
    pub fn new(relation: eddyline_types::ObjectId) -> Self {
        BlackholeOperator {
            rows: metrics::counter!("eddyline_sink_rows_total", "relation" => relation.to_string()),
        }
    }
}

impl Operator for BlackholeOperator {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        self.rows.increment(chunk.num_rows() as u64);
        Ok(())
    }

    fn is_sink(&self) -> bool {
        true
    }

    fn step(&mut self, _cx: &mut OpContext) -> Result<OperatorStep> {
        Ok(OperatorStep::Done)
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        Err(unexpected_state(&rows))
    }

    fn barrier(&mut self, _barrier: &Barrier, _cx: &mut OpContext) -> Result<()> {
        Ok(())
    }
}
