//! Runs direct plans on the session's own thread.
//!
//! `select` runs a block and its joins, `keys`, `terms` and `nearest` read relations, and
//! `subqueries` evaluates expressions. A run falls back to the query engine when it exceeds its
//! limits or hits an unsupported case. The engine also produces the proper errors.

mod keys;
mod nearest;
mod recursion;
mod select;
mod subqueries;
mod terms;

pub use eddyline_expr::direct::DirectPlan;
pub use nearest::VectorSearch;

use crate::pin::ReadPoint;
use crate::reader::RelationReader;
use arrow::array::{
    Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions, UInt32Array, new_empty_array,
};
use arrow::compute::{concat, take, take_arrays};
use arrow::datatypes::{DataType, SchemaRef};
use eddyline_expr::direct::{
    DirectAggregate, DirectNode, DirectRead, DirectWindow, MAX_SCANNED_ROWS, group_numbers,
};
use eddyline_expr::memory;
use eddyline_types::{Error, ErrorKind, ObjectId, Result};
use futures::future::BoxFuture;
use std::sync::Arc;

/// Rows and bytes that a run may read or produce. Other connections may wait for its thread.
const MAX_ROWS: usize = 32_768;
const MAX_BYTES: usize = 8 << 20;
/// What a seek or a run of a subplan counts as.
const STEP_ROWS: usize = 4;
/// Some frames take quadratic time.
const MAX_WINDOW_ROWS: usize = 2048;

/// Why a run ends early.
enum DirectAbort {
    FallBack,
    Failed(Error),
}

impl From<Error> for DirectAbort {
    fn from(error: Error) -> Self {
        match error.kind() {
            ErrorKind::User => DirectAbort::FallBack,
            // The query engine may still answer. Tests must see the bug.
            ErrorKind::Internal if !cfg!(debug_assertions) => DirectAbort::FallBack,
            // After a storage error a fallback would only wait for the store again.
            _ => DirectAbort::Failed(error),
        }
    }
}

impl From<arrow::error::ArrowError> for DirectAbort {
    fn from(error: arrow::error::ArrowError) -> Self {
        datafusion::error::DataFusionError::from(error).into()
    }
}

impl From<datafusion::error::DataFusionError> for DirectAbort {
    fn from(error: datafusion::error::DataFusionError) -> Self {
        match eddyline_expr::errors::from_datafusion(error) {
            bug if bug.kind() == ErrorKind::Internal => bug.into(),
            _ => DirectAbort::FallBack,
        }
    }
}

type DirectResult<T> = std::result::Result<T, DirectAbort>;

fn require(holds: bool) -> DirectResult<()> {
    if holds { Ok(()) } else { Err(DirectAbort::FallBack) }
}

/// A batch without a schema.
#[derive(Clone, Default)]
struct DirectRows {
    columns: Vec<ArrayRef>,
    count: usize,
}

/// What a block starts with.
static ONE_ROW: DirectRows = DirectRows { columns: Vec::new(), count: 1 };

impl From<RecordBatch> for DirectRows {
    fn from(batch: RecordBatch) -> Self {
        let (_, columns, count) = batch.into_parts();
        DirectRows { columns, count }
    }
}

fn concatenated(parts: &[ArrayRef]) -> DirectResult<ArrayRef> {
    Ok(concat(&parts.iter().map(AsRef::as_ref).collect::<Vec<_>>())?)
}

impl DirectRows {
    fn empty<'t>(types: impl IntoIterator<Item = &'t DataType>) -> Self {
        DirectRows { columns: types.into_iter().map(new_empty_array).collect(), count: 0 }
    }

    fn bytes(&self) -> usize {
        self.columns.iter().map(|column| memory::value_bytes(column, 0..self.count)).sum()
    }

    fn slice(&self, start: usize, count: usize) -> Self {
        DirectRows {
            columns: self.columns.iter().map(|column| column.slice(start, count)).collect(),
            count,
        }
    }

    fn picked(&self, rows: &UInt32Array) -> DirectResult<Self> {
        Ok(DirectRows { columns: take_arrays(&self.columns, rows, None)?, count: rows.len() })
    }

    /// Picks rows any number of times each.
    fn repeated(&self, rows: &[u32]) -> DirectResult<Self> {
        if self.columns.is_empty() || rows.iter().copied().eq(0..self.count as u32) {
            return Ok(DirectRows { columns: self.columns.clone(), count: rows.len() });
        }
        let bytes = |row: usize| {
            self.columns
                .iter()
                .map(|column| memory::value_bytes(column, row..row + 1))
                .sum::<usize>()
        };
        require(
            self.bytes() * rows.len() <= MAX_BYTES
                || rows.iter().map(|row| bytes(*row as usize)).sum::<usize>() <= MAX_BYTES,
        )?;
        self.picked(&rows.to_vec().into())
    }

    /// The result may lack its columns if it has no rows.
    fn together(mut parts: Vec<DirectRows>) -> DirectResult<Self> {
        if parts.iter().filter(|part| part.count > 0).count() <= 1 {
            return Ok(parts.into_iter().max_by_key(|part| part.count).unwrap_or_default());
        }
        parts.retain(|part| part.count > 0);
        let column = |at: usize| {
            concat(&parts.iter().map(|part| part.columns[at].as_ref()).collect::<Vec<_>>())
        };
        let columns =
            (0..parts[0].columns.len()).map(column).collect::<std::result::Result<_, _>>()?;
        Ok(DirectRows { columns, count: parts.iter().map(|part| part.count).sum() })
    }
}

struct DirectRun<'a> {
    point: &'a ReadPoint,
    search: Option<&'a VectorSearch>,
    /// Those of the statement, then the arguments of the running subplans.
    parameters: Vec<ArrayRef>,
    readers: Vec<Arc<RelationReader>>,
    /// Of the running recursions, innermost last.
    work_tables: Vec<(String, DirectRows)>,
    /// The address of a block that is about to run, and the rows of its first source.
    prefetched: Option<(usize, DirectRows)>,
    /// The running subplans.
    depth: usize,
    /// The results of the top block's uncorrelated subplans, which each page needs again.
    constants: Vec<(Arc<DirectNode>, DirectRows)>,
    /// Used so far.
    rows: usize,
    bytes: usize,
}

/// The result; `None`: the query engine has to compute it.
pub fn run<'a>(
    point: &'a ReadPoint,
    search: Option<VectorSearch>,
    plan: &'a DirectPlan,
    parameters: &'a [ArrayRef],
    output: &'a SchemaRef,
) -> BoxFuture<'a, Result<Option<RecordBatch>>> {
    Box::pin(async move {
        let run = DirectRun {
            point,
            search: search.as_ref(),
            parameters: parameters.to_vec(),
            readers: Vec::new(),
            work_tables: Vec::new(),
            prefetched: None,
            depth: 0,
            constants: Vec::new(),
            rows: 0,
            bytes: 0,
        };
        match run.result(plan, output).await {
            Ok(batch) => Ok(Some(batch)),
            Err(DirectAbort::FallBack) => {
                metrics::counter!("eddyline_direct_plan_fallbacks_total").increment(1);
                Ok(None)
            }
            Err(DirectAbort::Failed(error)) => Err(error),
        }
    })
}

impl DirectRun<'_> {
    async fn result(mut self, plan: &DirectPlan, output: &SchemaRef) -> DirectResult<RecordBatch> {
        for relation in &plan.scanned {
            require(self.open(*relation)?.row_versions()? <= MAX_SCANNED_ROWS)?;
        }
        let DirectRows { columns, count } = self.node(&plan.root).await?;
        Ok(RecordBatch::try_new_with_options(
            output.clone(),
            columns,
            &RecordBatchOptions::new().with_row_count(Some(count)),
        )?)
    }

    fn open(&mut self, relation: ObjectId) -> DirectResult<Arc<RelationReader>> {
        if let Some(known) = self.readers.iter().find(|reader| reader.relation().id == relation) {
            return Ok(known.clone());
        }
        let (point, reader) = (
            self.point,
            Arc::new(RelationReader::new(self.point, relation).map_err(|_| DirectAbort::FallBack)?),
        );
        if let Some(table) = reader.relation().index().map(|index| index.table) {
            require(point.catalog().all_indexes(table).any(|(index, _)| index.id == relation))?;
            require(
                point.changes().of(table).is_none() && point.is_index_current(relation, table),
            )?;
        }
        self.readers.push(reader.clone());
        Ok(reader)
    }

    /// A reader of a relation that has the planned columns.
    fn reader(
        &mut self,
        read: &DirectRead,
        types: &[DataType],
    ) -> DirectResult<Arc<RelationReader>> {
        let reader = self.open(read.relation)?;
        let fields = reader.schema().fields();
        require(
            read.columns
                .iter()
                .zip(types)
                .all(|(at, of)| fields.get(*at).is_some_and(|field| field.data_type() == of)),
        )?;
        Ok(reader)
    }

    fn spend(&mut self, rows: usize, bytes: usize) -> DirectResult<()> {
        self.rows += rows;
        self.bytes += bytes;
        require(self.rows <= MAX_ROWS && self.bytes <= MAX_BYTES)
    }

    /// The rows of a node, with all its columns.
    fn node<'r>(&'r mut self, node: &'r DirectNode) -> BoxFuture<'r, DirectResult<DirectRows>> {
        match node {
            DirectNode::Select(select) => Box::pin(self.select(select)),
            DirectNode::Aggregate { input, keys, calls } => {
                Box::pin(async move { aggregated(&self.node(input).await?, *keys, calls) })
            }
            DirectNode::Window { input, kept, calls } => {
                Box::pin(async move { with_windows(&self.node(input).await?, *kept, calls) })
            }
            DirectNode::Unnest(input) => Box::pin(async move {
                let rows = self.node(input).await?;
                self.unnested(rows)
            }),
            DirectNode::Recursive { name, start, step, is_distinct } => {
                Box::pin(self.recursion(name, [start, step], *is_distinct))
            }
            DirectNode::WorkTable(name) => Box::pin(async move {
                Ok(self
                    .work_tables
                    .iter()
                    .rfind(|(own, _)| own == name)
                    .ok_or(DirectAbort::FallBack)?
                    .1
                    .clone())
            }),
            DirectNode::Union(inputs) => Box::pin(async move {
                let mut parts = Vec::with_capacity(inputs.len());
                for input in inputs {
                    let part = self.node(input).await?;
                    self.spend(0, part.bytes())?;
                    parts.push(part);
                }
                DirectRows::together(parts)
            }),
        }
    }

    fn unnested(&mut self, mut rows: DirectRows) -> DirectResult<DirectRows> {
        let arrays = rows.columns.pop().ok_or(DirectAbort::FallBack)?;
        let arrays = arrays.as_list_opt::<i32>().ok_or(DirectAbort::FallBack)?;
        let offsets = arrays.value_offsets();
        self.spend((offsets[rows.count] - offsets[0]) as usize, 0)?;
        let pairs = (0..rows.count).filter(|row| arrays.is_valid(*row)).flat_map(|row| {
            (offsets[row]..offsets[row + 1]).map(move |at| (row as u32, at as u32))
        });
        let (owners, elements): (Vec<u32>, Vec<u32>) = pairs.unzip();
        let mut rows = rows.repeated(&owners)?;
        rows.columns.push(take(arrays.values(), &UInt32Array::from(elements), None)?);
        Ok(rows)
    }
}

fn aggregated(
    input: &DirectRows,
    keys: usize,
    calls: &[DirectAggregate],
) -> DirectResult<DirectRows> {
    let keys = &input.columns[..keys];
    let (groups, firsts) =
        if keys.is_empty() { (vec![0; input.count], vec![0]) } else { group_numbers(keys)? };
    let count = firsts.len();
    let mut columns = take_arrays(keys, &UInt32Array::from(firsts), None)?;
    memory::within(MAX_BYTES, || {
        for call in calls {
            columns.push(call.evaluate(&input.columns, &groups, count)?);
            memory::check()?;
        }
        Ok(DirectRows { columns, count })
    })
}

/// As in PostgreSQL, the rows come in the order of the last window.
fn with_windows(
    input: &DirectRows,
    kept: usize,
    calls: &[DirectWindow],
) -> DirectResult<DirectRows> {
    let collecting = calls.iter().filter(|call| call.collects).count();
    require(
        input.count <= MAX_WINDOW_ROWS
            && collecting * input.bytes().max(input.count) * input.count <= MAX_BYTES,
    )?;
    let (mut rows, mut last_order) =
        (DirectRows { columns: input.columns[..kept].to_vec(), count: input.count }, None);
    for call in calls {
        let (values, order) = call.evaluate(&input.columns, input.count)?;
        rows.columns.push(values);
        last_order = Some(order);
    }
    rows.picked(&last_order.ok_or(DirectAbort::FallBack)?)
}
