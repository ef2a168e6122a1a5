//! Operators that serve models: [`vector_index`] and [`history`].

pub mod history;
pub mod vector_index;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::datatypes::SchemaRef;
use eddyline_types::{Chunk, Result};
use std::collections::VecDeque;
use std::sync::Arc;

const OUTPUT_ROWS: usize = 4096;

pub(crate) fn numbers(values: impl IntoIterator<Item = i64>) -> ArrayRef {
    Arc::new(Int64Array::from_iter_values(values))
}

/// Queues rows as chunks of a bounded size.
pub(crate) fn emit(
    output: &mut VecDeque<Chunk>,
    schema: &SchemaRef,
    columns: Vec<ArrayRef>,
    weights: Vec<i64>,
) -> Result<()> {
    let chunk = Chunk::compacted(RecordBatch::try_new(schema.clone(), columns)?, weights)?;
    let rows = chunk.num_rows();
    output.extend(
        (0..rows)
            .step_by(OUTPUT_ROWS)
            .map(|start| chunk.slice(start, OUTPUT_ROWS.min(rows - start))),
    );
    Ok(())
}
