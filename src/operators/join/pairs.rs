//! Enumerates candidate pairs with equal join keys in bounded batches, and evaluates the residual
//! predicate on them.

use super::band::BandInterval;
use super::side::JoinSideState;
use crate::state::column::NIL;
use crate::state::keys::KeyTable;
use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{Schema, SchemaRef};
use eddyline_expr::{CompiledExpr, RowError};
use eddyline_protocol::Expr;
use eddyline_types::{Error, Result};
use std::sync::Arc;

/// A resumable position among probe rows and their candidates.
#[derive(Debug, Default)]
pub struct ProbeCursor {
    /// The current probe row.
    pub row: usize,
    /// Its next candidate, once it was begun.
    at: Option<u32>,
    /// Its remaining candidates, if they come from the band index.
    queued: Vec<u32>,
    /// The interval of each probe row; empty unless the band index is used.
    intervals: Vec<BandInterval>,
}

impl ProbeCursor {
    /// At the first of rows with these intervals.
    pub fn new(intervals: Vec<BandInterval>) -> Self {
        ProbeCursor { intervals, ..ProbeCursor::default() }
    }

    /// Returns the head of the row chain to scan, or queues the band index's candidates instead.
    fn begin(&mut self, slot: u32, keys: &KeyTable, other: &JoinSideState) -> u32 {
        match (self.intervals.get(self.row), &other.band) {
            (Some(interval), Some(band)) if band.has(slot) => {
                band.candidates(slot, *interval, &mut self.queued);
                NIL
            }
            _ => other.head(keys.record(slot)),
        }
    }
}

/// A batch of pairs; `own[k]` is the position of the walked row, `other[k]` the number of the
/// candidate.
#[derive(Debug, Default)]
pub struct CandidatePairs {
    pub own: Vec<u32>,
    pub other: Vec<u32>,
}

impl CandidatePairs {
    /// Collects up to `limit` pairs from the cursor on, and ends after `rows` rows at the latest.
    /// All rows before the cursor's are then complete.
    pub fn collect(
        &mut self,
        cursor: &mut ProbeCursor,
        slots: &[u32],
        keys: &KeyTable,
        other: &JoinSideState,
        limit: usize,
        rows: usize,
    ) {
        self.own.clear();
        self.other.clear();
        let end = slots.len().min(cursor.row + rows);
        while cursor.row < end {
            let mut at =
                cursor.at.take().unwrap_or_else(|| cursor.begin(slots[cursor.row], keys, other));
            if !cursor.queued.is_empty() {
                self.other.extend(
                    cursor
                        .queued
                        .drain(cursor.queued.len().saturating_sub(limit - self.own.len())..),
                );
                self.own.resize(self.other.len(), cursor.row as u32);
                if !cursor.queued.is_empty() {
                    cursor.at = Some(NIL);
                    return;
                }
            }
            while at != NIL {
                if self.own.len() == limit {
                    cursor.at = Some(at);
                    return;
                }
                self.own.push(cursor.row as u32);
                self.other.push(at);
                at = other.next[at as usize];
            }
            cursor.row += 1;
        }
    }
}

/// The non-equality part of the join condition, compiled over only the columns that it reads.
pub struct ResidualPredicate {
    expr: CompiledExpr,
    /// For error records.
    pub text: String,
    /// Columns that it reads: positions in left columns followed by right columns.
    pub columns: Vec<usize>,
    schema: SchemaRef,
}

impl ResidualPredicate {
    /// The condition over left columns followed by right columns.
    pub fn new(expr: &Expr, left: &Schema, right: &Schema) -> Result<Self> {
        let both =
            Schema::new(left.fields().iter().chain(right.fields()).cloned().collect::<Vec<_>>());
        let (compiled, columns) = CompiledExpr::compile_narrow(&expr.bytes, &both)?;
        let fields =
            columns.iter().map(|c| both.field(*c).clone().with_nullable(true)).collect::<Vec<_>>();
        Ok(ResidualPredicate {
            expr: compiled,
            text: expr.text.clone(),
            columns,
            schema: Arc::new(Schema::new(fields)),
        })
    }

    /// Which pairs pass; `columns` are those that it reads. Also returns the batch, for error
    /// records.
    pub fn evaluate(
        &self,
        columns: Vec<ArrayRef>,
        pairs: usize,
        errors: &mut Vec<RowError>,
    ) -> Result<(BooleanBuffer, RecordBatch)> {
        let options = RecordBatchOptions::new().with_row_count(Some(pairs));
        let batch = RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)?;
        let mask = self.expr.evaluate(&batch, errors)?;
        let mask = mask.as_boolean_opt().ok_or_else(|| {
            Error::internal(format!("the condition {} is not boolean", self.text))
        })?;
        let pass = match mask.nulls() {
            Some(nulls) => mask.values() & nulls.inner(),
            None => mask.values().clone(),
        };
        Ok((pass, batch))
    }
}
