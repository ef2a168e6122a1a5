//! WITH RECURSIVE: maintains the least fixed point of the recursive term over the non-recursive
//! term.
//!
//! Input changes add or remove derivations of rows. At a barrier the result is updated by delete
//! and rederive: rows without a well-founded derivation are deleted transitively, then rows that
//! still have a derivation are inserted. Each change passes through the recursive term until no new
//! ones arise. Reading order: [`term`] (the recursive term), [`rows`] (the result and its
//! derivations).
//!
//! A recursion that does not terminate is truncated with an error record. The omitted rows keep
//! their derivation counts.

mod rows;
mod term;

use super::{OpContext, Operator, OperatorStep, StateRequest, StateRows};
use crate::row_errors;
use arrow::datatypes::SchemaRef;
use eddyline_protocol::plan::RecursionNode;
use eddyline_protocol::{Barrier, BarrierKind, ErrorRecord, TableDesc};
use eddyline_types::{Chunk, Result, SqlState, TableId};
use rows::RecursionResult;
pub use rows::with_round_column;
use term::TermProgress;
pub use term::{RecursiveTerm, TermStep};

/// Most rows that enter the result in one epoch.
pub const MAX_ROWS: u64 = 10_000_000;
/// Most rounds of one epoch.
pub const MAX_ROUNDS: u64 = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RecursionPhase {
    Start,
    /// The term's operators ask for their state.
    Loading,
    /// Collects derivations.
    Open,
    /// Deletes rows without a well-founded derivation.
    Removing,
    /// Inserts derived rows.
    Adding,
    Emitting,
    /// The term's operators write.
    Closing,
}

/// Maintains the result of a recursive query.
pub struct RecursionOperator {
    term: RecursiveTerm,
    rows: RecursionResult,
    phase: RecursionPhase,
    /// The barrier whose epoch is being closed.
    barrier: Option<Barrier>,
    max_rounds: u64,
    max_rows: u64,
}

impl RecursionOperator {
    /// A recursion whose result has schema `output`; `tables` finds the descriptors of its state.
    pub fn new(
        node: &RecursionNode,
        output: &SchemaRef,
        term: RecursiveTerm,
        tables: &dyn Fn(TableId) -> Result<TableDesc>,
    ) -> Result<Self> {
        let rows =
            RecursionResult::new(row_errors::nullable(output), tables(node.state)?, node.distinct)?;
        Ok(RecursionOperator {
            term,
            rows,
            phase: RecursionPhase::Start,
            barrier: None,
            max_rounds: MAX_ROUNDS,
            max_rows: MAX_ROWS,
        })
    }

    /// Replaces the limits of rounds and rows, which a test cannot reach otherwise.
    pub fn with_limits(self, max_rounds: u64, max_rows: u64) -> Self {
        RecursionOperator { max_rounds, max_rows, ..self }
    }

    /// Records an error if the recursion was truncated.
    fn record_cut(&mut self, cx: &mut OpContext) -> Result<()> {
        let Some(row) = self.rows.take_cut()? else { return Ok(()) };
        cx.errors.push(ErrorRecord {
            kind: "recursion".into(),
            row: row_errors::row_json(&row, 0),
            sqlstate: SqlState::LIMIT_EXCEEDED.0.into(),
            message: format!(
                "recursion was truncated after {} rounds and {} new rows in one epoch: it may not \
                 terminate",
                self.rows.rounds, self.rows.added
            ),
            ..ErrorRecord::default()
        });
        Ok(())
    }
}

impl Operator for RecursionOperator {
    fn push(&mut self, port: usize, chunk: Chunk, cx: &mut OpContext) -> Result<()> {
        match port {
            0 => self.rows.derive(&chunk, true),
            _ => self.term.push_other(port, chunk, cx),
        }
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        match self.term.step(cx)? {
            TermProgress::Out(chunk) => {
                self.rows.derive(&chunk, false)?;
                return Ok(OperatorStep::Again);
            }
            TermProgress::Busy => return Ok(OperatorStep::Again),
            TermProgress::Need(requests) => return Ok(OperatorStep::Need(requests)),
            TermProgress::Idle => {}
        }
        match self.phase {
            RecursionPhase::Start => {
                self.phase = RecursionPhase::Loading;
                self.term.open_all();
                Ok(OperatorStep::Need(vec![StateRequest::Load(self.rows.table())]))
            }
            RecursionPhase::Loading => {
                self.phase = RecursionPhase::Open;
                Ok(OperatorStep::Done)
            }
            RecursionPhase::Open => Ok(OperatorStep::Done),
            RecursionPhase::Removing => {
                match self.rows.remove_unfounded()? {
                    Some(chunk) => self.term.push(chunk, cx)?,
                    None => self.phase = RecursionPhase::Adding,
                }
                Ok(OperatorStep::Again)
            }
            RecursionPhase::Adding => {
                let full =
                    self.rows.rounds > self.max_rounds + 1 || self.rows.added > self.max_rows;
                match self.rows.add_derived(self.max_rounds, full)? {
                    Some(chunk) => self.term.push(chunk, cx)?,
                    None if self.rows.retry() => {}
                    None => {
                        self.record_cut(cx)?;
                        self.phase = RecursionPhase::Emitting;
                    }
                }
                Ok(OperatorStep::Again)
            }
            RecursionPhase::Emitting => match self.rows.emit()? {
                Some(chunk) => Ok(OperatorStep::Emit(chunk)),
                None => {
                    self.phase = RecursionPhase::Closing;
                    if let Some(barrier) = &self.barrier {
                        self.term.barrier(barrier, cx)?;
                    }
                    Ok(OperatorStep::Again)
                }
            },
            RecursionPhase::Closing => {
                if self.barrier.take().is_some_and(|b| b.writes_state()) {
                    cx.writes.extend(self.rows.checkpoint()?);
                }
                self.phase = RecursionPhase::Open;
                Ok(OperatorStep::Done)
            }
        }
    }

    fn supply(&mut self, rows: StateRows, cx: &mut OpContext) -> Result<()> {
        if rows.table == self.rows.table() {
            self.rows.load(&rows.rows)
        } else {
            self.term.supply(rows, cx)
        }
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        if barrier.kind == BarrierKind::Initial {
            return self.term.barrier(barrier, cx);
        }
        self.barrier = Some(barrier.clone());
        self.phase = RecursionPhase::Removing;
        self.rows.begin();
        Ok(())
    }

    fn state_rows(&self) -> usize {
        self.rows.len() + self.term.state_rows()
    }

    fn memory_bytes(&self) -> usize {
        self.rows.memory_bytes() + self.term.memory_bytes()
    }
}
