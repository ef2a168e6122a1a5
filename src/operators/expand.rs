//! Stateless operators that emit several rows per input row: grouping sets and `unnest`.

use super::linear::{ProjectOperator, unexpected_state};
use super::{OpContext, Operator, OperatorStep, StateRows};
use arrow::array::{Int64Array, RecordBatch};
use arrow::datatypes::SchemaRef;
use eddyline_expr::unnest::UnnestCursor;
use eddyline_protocol::Barrier;
use eddyline_protocol::plan::{ExpandNode, UnnestNode};
use eddyline_types::{Chunk, Result};
use std::sync::Arc;

/// Emits each chunk once per projection.
pub struct ExpandOperator {
    projects: Vec<ProjectOperator>,
    /// The input chunk, and the number of projections already applied.
    pending: Option<(Chunk, usize)>,
}

impl ExpandOperator {
    /// From chunks of schema `input` to chunks of schema `output`.
    pub fn new(node: &ExpandNode, input: &SchemaRef, output: &SchemaRef) -> Result<Self> {
        let projects = node
            .lists
            .iter()
            .map(|list| ProjectOperator::new(list, input, output.clone()))
            .collect::<Result<_>>()?;
        Ok(ExpandOperator { projects, pending: None })
    }
}

impl Operator for ExpandOperator {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        self.pending = Some((chunk, 0));
        Ok(())
    }

    fn step(&mut self, cx: &mut OpContext) -> Result<OperatorStep> {
        while let Some((chunk, next)) = &mut self.pending {
            if let Some(current) = next.checked_sub(1)
                && let OperatorStep::Emit(part) = self.projects[current].step(cx)?
            {
                return Ok(OperatorStep::Emit(part));
            }
            let Some(project) = self.projects.get_mut(*next) else { break };
            *next += 1;
            project.push(0, chunk.clone(), cx)?;
        }
        self.pending = None;
        Ok(OperatorStep::Done)
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        Err(unexpected_state(&rows))
    }

    fn barrier(&mut self, _barrier: &Barrier, _cx: &mut OpContext) -> Result<()> {
        Ok(())
    }
}

/// Rows of an output chunk, at most.
const OUTPUT_ROWS: usize = 4096;

/// Emits each row once per element of its lists.
pub struct UnnestOperator {
    node: UnnestNode,
    schema: SchemaRef,
    /// The input chunk, and what is left of it.
    pending: Option<(Chunk, UnnestCursor)>,
}

impl UnnestOperator {
    /// Emits chunks of schema `output`.
    pub fn new(node: &UnnestNode, output: SchemaRef) -> Self {
        UnnestOperator { node: node.clone(), schema: output, pending: None }
    }
}

impl Operator for UnnestOperator {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        let columns = self
            .node
            .columns
            .iter()
            .map(|(column, is_list)| (chunk.column(*column).clone(), *is_list))
            .collect();
        let unnesting = UnnestCursor::new(columns, chunk.num_rows())?;
        self.pending = Some((chunk, unnesting));
        Ok(())
    }

    fn step(&mut self, _cx: &mut OpContext) -> Result<OperatorStep> {
        let Some((chunk, unnesting)) = &mut self.pending else { return Ok(OperatorStep::Done) };
        let Some(mut part) = unnesting.next_part(OUTPUT_ROWS)? else {
            self.pending = None;
            return Ok(OperatorStep::Done);
        };
        if self.node.numbered {
            part.columns.push(Arc::new(Int64Array::from(part.elements)));
        }
        let batch = RecordBatch::try_new(self.schema.clone(), part.columns)?;
        Ok(OperatorStep::Emit(match chunk.weights() {
            Some(weights) => Chunk::new(
                batch,
                Int64Array::from_iter_values(
                    part.rows.values().iter().map(|row| weights[*row as usize]),
                ),
            )?,
            None => Chunk::append_only(batch),
        }))
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        Err(unexpected_state(&rows))
    }

    fn barrier(&mut self, _barrier: &Barrier, _cx: &mut OpContext) -> Result<()> {
        Ok(())
    }
}
