//! The recursive term: a chain of operators over result rows, which carry their round as the last
//! column.

use crate::{OpContext, Operator, OperatorStep, StateRequest, StateRows};
use eddyline_protocol::Barrier;
use eddyline_types::{Chunk, Error, Result, TableId};

/// An operator of the term.
pub struct TermStep {
    /// It takes chunks of the recursion on this port.
    pub port: usize,
    /// For a join: the port of the recursion operator that feeds its other input.
    pub other: Option<usize>,
    /// Its state.
    pub tables: Vec<TableId>,
    pub operator: Box<dyn Operator>,
}

/// The result of one step.
pub enum TermProgress {
    /// No work is pending.
    Idle,
    /// Work remains.
    Busy,
    /// A chunk left the term.
    Out(Chunk),
    /// An operator asks for its state.
    Need(Vec<StateRequest>),
}

/// The operator chain and its execution position.
pub struct RecursiveTerm {
    steps: Vec<TermStep>,
    /// The step to be called next, and the one where its chunk entered.
    at: Option<(usize, usize)>,
    /// The pass-through chunk of a term without operators.
    direct: Option<Chunk>,
}

impl RecursiveTerm {
    /// The steps in order.
    pub fn new(steps: Vec<TermStep>) -> Self {
        RecursiveTerm { steps, at: None, direct: None }
    }

    /// Lets every operator ask for its state.
    pub fn open_all(&mut self) {
        self.at = self.steps.len().checked_sub(1).map(|last| (last, 0));
    }

    /// Takes rows of the result, with their round.
    pub fn push(&mut self, chunk: Chunk, cx: &mut OpContext) -> Result<()> {
        if self.steps.is_empty() {
            self.direct = Some(chunk);
            return Ok(());
        }
        self.enter(0, chunk, cx)?;
        self.at = Some((0, 0));
        Ok(())
    }

    /// Pushes rows of a relation that the term joins.
    pub fn push_other(&mut self, port: usize, chunk: Chunk, cx: &mut OpContext) -> Result<()> {
        let step = self.steps.iter().position(|s| s.other == Some(port));
        let step =
            step.ok_or_else(|| Error::internal(format!("the recursion has no port {port}")))?;
        let joined = &mut self.steps[step];
        joined.operator.push(1 - joined.port, chunk, cx)?;
        self.at = Some((step, step));
        Ok(())
    }

    fn enter(&mut self, step: usize, chunk: Chunk, cx: &mut OpContext) -> Result<()> {
        let step = &mut self.steps[step];
        step.operator.push(step.port, chunk, cx)
    }

    /// Calls one operator once.
    pub fn step(&mut self, cx: &mut OpContext) -> Result<TermProgress> {
        if let Some(chunk) = self.direct.take() {
            return Ok(TermProgress::Out(chunk));
        }
        let Some((step, first)) = self.at else { return Ok(TermProgress::Idle) };
        match self.steps[step].operator.step(cx)? {
            OperatorStep::Done => self.at = (step > first).then(|| (step - 1, first)),
            OperatorStep::Again => {}
            OperatorStep::Need(requests) => return Ok(TermProgress::Need(requests)),
            OperatorStep::Emit(chunk) if step + 1 == self.steps.len() => {
                return Ok(TermProgress::Out(chunk));
            }
            OperatorStep::Emit(chunk) => {
                self.enter(step + 1, chunk, cx)?;
                self.at = Some((step + 1, first));
            }
        }
        Ok(TermProgress::Busy)
    }

    /// Gives state to the operator that asked for it.
    pub fn supply(&mut self, rows: StateRows, cx: &mut OpContext) -> Result<()> {
        let owner = self.steps.iter_mut().find(|s| s.tables.contains(&rows.table));
        owner
            .ok_or_else(|| Error::internal(format!("no operator requested table {}", rows.table)))?
            .operator
            .supply(rows, cx)
    }

    /// Closes the epoch in every operator. This emits nothing, because linear operators and joins
    /// process each chunk immediately.
    pub fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        self.steps.iter_mut().try_for_each(|s| s.operator.barrier(barrier, cx))?;
        self.open_all();
        Ok(())
    }

    /// Rows of state.
    pub fn state_rows(&self) -> usize {
        self.steps.iter().map(|s| s.operator.state_rows()).sum()
    }

    /// Bytes of state in memory.
    pub fn memory_bytes(&self) -> usize {
        self.steps.iter().map(|s| s.operator.memory_bytes()).sum()
    }
}
