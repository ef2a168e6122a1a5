//! Runs the query of a DML statement, and hands out its rows in parts that fit in memory.

use super::declared_types;
use super::rows::{DmlExecution, HEAVY_BYTES, altered, positional, task_failed};
use crate::engine::ServingEngine;
use crate::failure::from_datafusion;
use crate::lookup::{self, PointRead};
use crate::pin::ReadPoint;
use crate::query::QueryRun;
use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::concat_batches;
use eddyline_env::spawn;
use eddyline_expr::CompiledExpr;
use eddyline_protocol::Relation;
use eddyline_protocol::control::DmlKind;
use eddyline_types::Result;
use eddyline_types::chunk::slice_bytes;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use std::sync::Arc;

/// The rows of [`DmlExecution::rows`], as their columns store them.
pub struct StatementRows {
    /// The current part.
    pub rows: RecordBatch,
    relation: Arc<Relation>,
    rest: Option<BoxStream<'static, Result<RecordBatch>>>,
    part_bytes: usize,
}

impl StatementRows {
    /// Computes the first part, which ends after `part_bytes`.
    pub async fn start(
        serving: &ServingEngine,
        point: &ReadPoint,
        request: &DmlExecution<'_>,
        part_bytes: usize,
    ) -> Result<Self> {
        let relation = point.relation(request.relation)?.0;
        // The new rows start where the plan's old rows end.
        if request.kind == DmlKind::Update
            && request.rows.output.fields().len() != 2 * relation.columns.len()
        {
            return Err(altered(&relation));
        }
        if let Some((read, exprs)) = &request.short {
            let rows = completed(
                &relation,
                short_rows(point, read.as_ref(), exprs, request).await?,
                request,
            )
            .await?;
            return Ok(StatementRows { rows, relation, rest: None, part_bytes });
        }
        let DmlExecution { rows: query, parameters, cancel, .. } = *request;
        // The query engine reports a table that was altered, and splits large results.
        let is_altered = request.kind == DmlKind::Delete
            && query.output.fields().len() != relation.columns.len();
        if let Some(plan) = request.direct.filter(|_| !is_altered)
            && let Some(rows) =
                crate::direct::run(point, None, plan, parameters, &query.output).await?
            && super::spilled::working_bytes(&rows) <= part_bytes
        {
            let rows = completed(&relation, rows, request).await?;
            return Ok(StatementRows { rows, relation, rest: None, part_bytes });
        }
        let all = Box::pin(serving.query(
            point,
            QueryRun { query, parameters, cancel, optimize: true, without_rule: "", profile: None },
        ))
        .await?;
        let mut this = StatementRows {
            rows: RecordBatch::new_empty(all.schema),
            relation,
            rest: Some(all.rows),
            part_bytes,
        };
        Box::pin(this.advance(serving, request)).await?;
        Ok(this)
    }

    /// Whether another part, perhaps an empty one, follows.
    pub fn has_more(&self) -> bool {
        self.rest.is_some()
    }

    /// Computes the next part.
    pub async fn advance(
        &mut self,
        serving: &ServingEngine,
        request: &DmlExecution<'_>,
    ) -> Result<()> {
        let schema = self.rows.schema();
        self.rows = RecordBatch::new_empty(schema.clone());
        let held = serving.reserve("rows that a statement changes");
        let mut batches = Vec::new();
        let mut bytes = 0;
        while let Some(rest) = self.rest.as_mut().filter(|_| bytes <= self.part_bytes) {
            let Some(batch) = rest.try_next().await? else {
                self.rest = None;
                break;
            };
            let size = slice_bytes(&batch);
            let is_part = self.part_bytes <= serving.store().spill_bytes();
            // Narrow rows cost more for their keys and their order than for their values.
            bytes += if is_part { super::spilled::working_bytes(&batch) } else { size };
            batches.push(batch);
            match held.try_grow(size) {
                // A sort may hold the whole pool, and each part is a file.
                Err(_) if is_part && bytes < self.part_bytes / 4 => {}
                Err(_) if is_part => break,
                reserved => reserved.map_err(from_datafusion)?,
            }
        }
        let join = move || concat_batches(&schema, &batches);
        let rows = if bytes < HEAVY_BYTES {
            join()?
        } else {
            spawn::query(async move { join() }).await.map_err(task_failed)??
        };
        self.rows = completed(&self.relation, rows, request).await?;
        Ok(())
    }
}

async fn completed(
    relation: &Relation,
    mut rows: RecordBatch,
    request: &DmlExecution<'_>,
) -> Result<RecordBatch> {
    if let Some((numbers, numbered)) = request.numbered {
        rows = numbers.fill(rows, numbered).await?;
    }
    declared_types::fit(relation, request.kind, rows)
}

/// See [`DmlExecution::short`].
async fn short_rows(
    point: &ReadPoint,
    read: Option<&PointRead<'_>>,
    exprs: &[CompiledExpr],
    request: &DmlExecution<'_>,
) -> Result<RecordBatch> {
    let stored = match read {
        Some(read) => Some(lookup::read(point, read).await?),
        None => None,
    };
    let given = request.parameters.first().map_or(1, |parameter| parameter.len());
    let rows = stored.as_ref().map_or(given, RecordBatch::num_rows);
    let mut columns: Vec<ArrayRef> = stored.iter().flat_map(|b| b.columns()).cloned().collect();
    for parameter in request.parameters {
        columns.push(if rows == given {
            parameter.clone()
        } else {
            arrow::compute::take(parameter, &UInt32Array::from(vec![0; rows]), None)?
        });
    }
    let now = arrow::array::TimestampMicrosecondArray::from_value(
        eddyline_env::clock::StatementTime::current().transaction as i64,
        rows,
    );
    columns.push(Arc::new(now.with_timezone("UTC")));
    let options = arrow::array::RecordBatchOptions::new().with_row_count(Some(rows));
    let input = positional(columns, rows)?;
    let output = exprs.iter().zip(request.rows.output.fields()).map(|(expr, field)| {
        let column = expr.evaluate_strict(&input)?;
        if column.data_type() == field.data_type() {
            Ok(column)
        } else {
            eddyline_expr::assignment::assign(&column, field.data_type())
        }
    });
    let output = output.collect::<Result<Vec<_>>>()?;
    Ok(RecordBatch::try_new_with_options(request.rows.output.clone(), output, &options)?)
}
