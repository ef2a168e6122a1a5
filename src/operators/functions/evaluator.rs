//! One chunk from its stored results, over the calls that it still needs, to its output.

use super::channel::FunctionRequest;
use super::stored::{Identities, StoredResults};
use crate::StateRequest;
use crate::models::numbers;
use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, ListArray, RecordBatch, StructArray, UInt32Array,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{concat, nullif, take};
use arrow::datatypes::{Field, SchemaRef};
use eddyline_expr::RowError;
use eddyline_protocol::function::CallResults;
use eddyline_protocol::plan::FunctionCallNode;
use eddyline_types::{Chunk, Error, Result};
use std::sync::Arc;

/// A chunk that is being evaluated.
pub(super) struct Evaluation {
    pub chunk: Chunk,
    /// The rows that meet the condition.
    rows: Vec<u32>,
    pub identities: Identities,
    /// The identities in the request.
    called: Vec<u32>,
    /// The request has all of `rows`, whose identities are not computed.
    is_direct: bool,
}

/// The output of a chunk, and the errors of its input rows.
pub(super) struct EvaluatedChunk {
    pub input: Chunk,
    pub output: Chunk,
    pub errors: Vec<RowError>,
}

pub(super) struct ChunkEvaluator {
    pub node: FunctionCallNode,
    pub stored: Option<StoredResults>,
    pub output: SchemaRef,
}

fn taken(values: &dyn Array, rows: impl IntoIterator<Item = u32>) -> Result<ArrayRef> {
    Ok(take(values, &UInt32Array::from_iter_values(rows), None)?)
}

/// The value of each of `rows` at its place among `count` rows, and NULL elsewhere.
fn spread(
    values: &dyn Array,
    rows: impl Iterator<Item = (u32, u32)>,
    count: usize,
) -> Result<ArrayRef> {
    let mut places = vec![None; count];
    rows.for_each(|(row, value)| places[row as usize] = Some(value));
    Ok(take(values, &UInt32Array::from(places), None)?)
}

fn row_error(row: u32, error: &Error) -> RowError {
    let message = Vec::from_iter([error.message()].into_iter().chain(error.detail())).join("\n");
    RowError { row: row as usize, sqlstate: error.sqlstate().0.into(), message }
}

impl ChunkEvaluator {
    /// Returns the read that must be supplied before the request.
    pub fn begin(&self, chunk: Chunk) -> Result<(Evaluation, Option<StateRequest>)> {
        let condition = self.node.condition.map(|column| chunk.column(column).as_boolean());
        let is_called = |row: &u32| {
            condition.is_none_or(|mask| mask.is_valid(*row as usize) && mask.value(*row as usize))
        };
        let rows = Vec::from_iter((0..chunk.num_rows() as u32).filter(is_called));
        let only_inserts =
            || chunk.weights().is_none_or(|weights| weights.iter().all(|weight| *weight > 0));
        let stored =
            self.stored.as_ref().filter(|stored| !(stored.has_no_failures() && only_inserts()));
        let (identities, read) =
            stored.map(|stored| stored.identify(&chunk, &rows)).transpose()?.unwrap_or_default();
        Ok((
            Evaluation { chunk, rows, identities, called: Vec::new(), is_direct: stored.is_none() },
            read,
        ))
    }

    fn arguments(&self, chunk: &Chunk, rows: &[u32]) -> Result<Vec<ArrayRef>> {
        let column = |at: &usize| match chunk.column(*at) {
            column if rows.len() == column.len() => Ok(column.clone()),
            column => taken(column, rows.iter().copied()),
        };
        self.node.arguments.iter().map(column).collect()
    }

    pub fn request(&self, of: &mut Evaluation) -> Result<FunctionRequest> {
        let Some(stored) = self.stored.as_ref().filter(|_| !of.is_direct) else {
            return Ok(FunctionRequest {
                arguments: self.arguments(&of.chunk, &of.rows)?,
                rows: of.rows.len(),
                retractions: Vec::new(),
            });
        };
        if self.node.routine.is_incremental {
            return self.aggregate_request(stored, of);
        }
        let found = &of.identities;
        of.called = (0..found.firsts.len() as u32)
            .filter(|slot| !stored.has_result(found, *slot as usize))
            .collect();
        let rows = Vec::from_iter(of.called.iter().map(|slot| found.firsts[*slot as usize]));
        let retractions = (0..rows.len())
            .filter(|at| stored.has_only_failures && found.weights[of.called[*at] as usize] < 0)
            .collect();
        Ok(FunctionRequest {
            arguments: self.arguments(&of.chunk, &rows)?,
            rows: rows.len(),
            retractions,
        })
    }

    /// For each group, its state and its weighted rows, insertions first. A group that has lost its
    /// state starts anew when it is empty.
    fn aggregate_request(
        &self,
        stored: &StoredResults,
        of: &mut Evaluation,
    ) -> Result<FunctionRequest> {
        let (found, before) = (&of.identities, stored.results(&of.identities)?);
        // Without GROUP BY, the plan adds a row that is never retracted.
        let (empty, count) = (i64::from(self.output.fields().len() == 1), |slot: usize| {
            found.stored[slot].map_or(0, |known| known.rows)
        });
        let takes_rows =
            |slot: u32| before.is_valid(slot as usize) || count(slot as usize) <= empty;
        let becomes_empty =
            |slot: u32| empty == 1 && count(slot as usize) + found.weights[slot as usize] == empty;
        of.called = (0..found.firsts.len() as u32)
            .filter(|slot| takes_rows(*slot) || becomes_empty(*slot))
            .collect();
        let mut rows = Vec::from_iter(
            found
                .slots
                .iter()
                .copied()
                .zip(of.rows.iter().copied())
                .filter(|(slot, _)| takes_rows(*slot)),
        );
        rows.sort_by_key(|(slot, row)| (*slot, of.chunk.weight(*row as usize) < 0));
        let values =
            taken(of.chunk.column(self.node.arguments[0]), rows.iter().map(|(_, row)| *row))?;
        let (fields, mut columns, nulls) = values.as_struct().clone().into_parts();
        columns[fields.len() - 1] =
            numbers(rows.iter().map(|(_, row)| of.chunk.weight(*row as usize)));
        let values = Arc::new(StructArray::try_new(fields, columns, nulls)?);
        let offsets = OffsetBuffer::from_lengths(of.called.iter().map(|slot| {
            rows.partition_point(|row| row.0 <= *slot) - rows.partition_point(|row| row.0 < *slot)
        }));
        let groups = ListArray::try_new(
            Arc::new(Field::new_list_field(values.data_type().clone(), true)),
            offsets,
            values,
            None,
        )?;
        let states = taken(&field(&before, 0)?, of.called.iter().copied())?;
        Ok(FunctionRequest {
            arguments: vec![states, Arc::new(groups)],
            rows: of.called.len(),
            retractions: Vec::new(),
        })
    }

    /// Gives a direct evaluation its identities, each with the result of its first row.
    fn identify_late(
        stored: &StoredResults,
        of: &mut Evaluation,
        results: CallResults,
    ) -> Result<CallResults> {
        (of.identities, of.is_direct) = (stored.identify(&of.chunk, &of.rows)?.0, false);
        let Identities { firsts, slots, .. } = &of.identities;
        of.called = (0..firsts.len() as u32).collect();
        let is_first = |at: usize| firsts[slots[at] as usize] == of.rows[at];
        let errors = results
            .errors
            .into_iter()
            .filter(|(at, _)| is_first(*at))
            .map(|(at, error)| (slots[at] as usize, error))
            .collect();
        Ok(CallResults {
            values: taken(
                &results.values,
                (0..slots.len() as u32).filter(|at| is_first(*at as usize)),
            )?,
            errors,
        })
    }

    pub fn finish(
        &mut self,
        mut of: Evaluation,
        mut results: CallResults,
    ) -> Result<EvaluatedChunk> {
        if let Some(stored) =
            self.stored.as_ref().filter(|_| of.is_direct && !results.errors.is_empty())
        {
            results = Self::identify_late(stored, &mut of, results)?;
        }
        let Evaluation { chunk, rows, identities: found, called, is_direct } = of;
        let Some(stored) = self.stored.as_mut().filter(|_| !is_direct) else {
            let errors =
                results.errors.iter().map(|(at, error)| row_error(rows[*at], error)).collect();
            let is_whole = rows.len() == chunk.num_rows();
            let values = if is_whole {
                results.values
            } else {
                spread(&results.values, rows.into_iter().zip(0..), chunk.num_rows())?
            };
            return self.appended(chunk, values, errors);
        };
        let before = stored.results(&found)?;
        let mut places = Vec::from_iter((0..before.len()).map(|slot| (0, slot)));
        called.iter().enumerate().for_each(|(at, slot)| places[*slot as usize] = (1, at));
        let after = arrow::compute::interleave(&[&before, &results.values], &places)?;
        let mut failures = vec![None; before.len()];
        results.errors.iter().for_each(|(at, error)| failures[called[*at] as usize] = Some(error));
        let is_stored = |slot: usize| found.stored[slot].is_some_and(|known| known.rows != 0);
        let has_all = !stored.has_only_failures;
        stored.update(&chunk, &found, after.clone(), |slot| {
            has_all || is_stored(slot) || failures[slot].is_some()
        })?;
        let errors = rows
            .iter()
            .zip(&found.slots)
            .filter_map(|(row, slot)| Some(row_error(*row, failures[*slot as usize]?)));
        if self.node.routine.is_incremental {
            return self.changed_groups(chunk, &found, [before, after], &failures);
        }
        let errors = errors.collect();
        let values = spread(
            &after,
            rows.iter().copied().zip(found.slots.iter().copied()),
            chunk.num_rows(),
        )?;
        self.appended(chunk, values, errors)
    }

    fn appended(
        &self,
        input: Chunk,
        values: ArrayRef,
        errors: Vec<RowError>,
    ) -> Result<EvaluatedChunk> {
        let output = input
            .with_columns(self.output.clone(), [input.batch().columns(), &[values]].concat())?;
        Ok(EvaluatedChunk { input, output, errors })
    }

    /// Retracts the old value of each group and inserts the new one. An error is recorded with the
    /// group's key.
    fn changed_groups(
        &self,
        chunk: Chunk,
        found: &Identities,
        results: [ArrayRef; 2],
        failures: &[Option<&Error>],
    ) -> Result<EvaluatedChunk> {
        let keys = chunk
            .take(&UInt32Array::from(found.firsts.clone()))?
            .project(&Vec::from_iter(0..self.output.fields().len() - 1))?;
        let before = |slot: usize| found.stored[slot].map_or(0, |known| known.rows);
        let slots = 0..found.firsts.len();
        let weights = slots.clone().map(|slot| -i64::from(before(slot) != 0));
        let weights = weights
            .chain(slots.clone().map(|slot| i64::from(before(slot) + found.weights[slot] != 0)))
            .collect();
        let mut columns = keys
            .batch()
            .columns()
            .iter()
            .map(|column| concat(&[column, column]))
            .collect::<Result<Vec<_>, _>>()?;
        columns.push(concat(&[&field(&results[0], 1)?, &field(&results[1], 1)?])?);
        let output =
            Chunk::compacted(RecordBatch::try_new(self.output.clone(), columns)?, weights)?;
        let messages = field(&results[1], 2)?;
        let reported = |slot: usize| {
            let message =
                messages.is_valid(slot).then(|| messages.as_string::<i32>().value(slot))?;
            Some(RowError {
                row: slot,
                sqlstate: "38000".into(),
                message: format!("function {} {message}", self.node.routine.function.name),
            })
        };
        let errors = slots
            .filter_map(|slot| {
                failures[slot].map(|error| row_error(slot as u32, error)).or_else(|| reported(slot))
            })
            .collect();
        Ok(EvaluatedChunk { input: Chunk::append_only(keys.into_parts().0), output, errors })
    }
}

/// A field of rows, which is NULL where they are.
fn field(rows: &ArrayRef, at: usize) -> Result<ArrayRef> {
    let is_null = BooleanArray::from_iter((0..rows.len()).map(|row| Some(rows.is_null(row))));
    Ok(nullif(rows.as_struct().column(at), &is_null)?)
}
