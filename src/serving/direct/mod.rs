//! Runs direct plans on the session's own thread. `range` reads in key order, `nearest` by a vector index.
//!
//! A run falls back to the query engine when it exceeds its limits or hits an unsupported case. The engine also produces the proper errors.

mod nearest;
mod range;

pub use eddyline_expr::direct::{DirectAccess, DirectPlan};
pub use nearest::VectorSearch;

use crate::pin::ReadPoint;
use crate::reader::RelationReader;
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, BooleanArray, RecordBatch, RecordBatchOptions, UInt32Array, new_empty_array};
use arrow::compute::{FilterBuilder, SortColumn, cast, concat, lexsort_to_indices, take, take_arrays};
use arrow::datatypes::{DataType, Int64Type, SchemaRef};
use eddyline_expr::direct::{DirectExpr, DirectKeyValues, DirectRead, KeyJoin};
use eddyline_expr::memory;
use eddyline_types::key::prefix_range;
use eddyline_types::{Error, ErrorKind, Result};
use futures::TryStreamExt;
use std::collections::HashSet;

/// Rows and bytes that a run may read.
const MAX_ROWS: usize = 8192;
const MAX_BYTES: usize = 8 << 20;
/// Prefixes that are read at once, so that they share rounds of requests to a remote store.
const CONCURRENT_SCANS: usize = 256;

/// Why a run ends early.
enum DirectAbort {
    FallBack,
    Failed(Error),
}

impl From<Error> for DirectAbort {
    fn from(error: Error) -> Self {
        // After a storage error a fallback would only wait for the store again.
        if matches!(error.kind(), ErrorKind::User | ErrorKind::Internal) { DirectAbort::FallBack } else { DirectAbort::Failed(error) }
    }
}

impl From<arrow::error::ArrowError> for DirectAbort {
    fn from(_: arrow::error::ArrowError) -> Self {
        DirectAbort::FallBack
    }
}

type DirectResult<T> = std::result::Result<T, DirectAbort>;

/// The columns that were read so far.
#[derive(Default)]
struct JoinedColumns {
    columns: Vec<ArrayRef>,
    rows: usize,
}

impl JoinedColumns {
    fn of(batch: &RecordBatch) -> Self {
        JoinedColumns { columns: batch.columns().to_vec(), rows: batch.num_rows() }
    }

    fn picked(&self, rows: &UInt32Array) -> DirectResult<Self> {
        // A join repeats rows, which were counted once when they were read.
        let bytes = |row: usize| self.columns.iter().map(|column| memory::value_bytes(column, row..row + 1)).sum::<usize>();
        if rows.len() > self.rows && rows.values().iter().map(|row| bytes(*row as usize)).sum::<usize>() > MAX_BYTES {
            return Err(DirectAbort::FallBack);
        }
        Ok(JoinedColumns { columns: take_arrays(&self.columns, rows, None)?, rows: rows.len() })
    }

    fn together(mut parts: Vec<JoinedColumns>) -> DirectResult<Self> {
        if parts.len() <= 1 {
            return Ok(parts.pop().unwrap_or_default());
        }
        let column = |at: usize| concat(&parts.iter().map(|part| part.columns[at].as_ref()).collect::<Vec<_>>());
        let columns = (0..parts[0].columns.len()).map(column).collect::<std::result::Result<_, _>>()?;
        Ok(JoinedColumns { columns, rows: parts.iter().map(|part| part.rows).sum() })
    }
}

struct DirectRun<'a> {
    point: &'a ReadPoint,
    parameters: &'a [ArrayRef],
    /// Read so far.
    rows: usize,
    bytes: usize,
}

/// The result; `None`: the query engine has to compute it.
pub async fn run(
    point: &ReadPoint,
    search: Option<VectorSearch>,
    plan: &DirectPlan,
    parameters: &[ArrayRef],
    output: &SchemaRef,
) -> Result<Option<RecordBatch>> {
    match (DirectRun { point, parameters, rows: 0, bytes: 0 }).result(plan, search, output).await {
        Ok(batch) => Ok(Some(batch)),
        Err(DirectAbort::FallBack) => Ok(None),
        Err(DirectAbort::Failed(error)) => Err(error),
    }
}

fn key_type(reader: &RelationReader, at: usize) -> &DataType {
    reader.desc().schema.field(reader.desc().key[at].column).data_type()
}

/// Casts values to a key column's type. An integer out of range becomes NULL and matches nothing.
fn as_key(values: ArrayRef, of: &DataType) -> DirectResult<ArrayRef> {
    match values.data_type() {
        same if same == of => Ok(values),
        own if own.is_signed_integer() && of.is_signed_integer() => Ok(cast(&values, of)?),
        _ => Err(DirectAbort::FallBack),
    }
}

impl DirectRun<'_> {
    fn value(&self, formula: &DirectExpr) -> DirectResult<ArrayRef> {
        Ok(formula.evaluate(&[], 1, self.parameters)?)
    }

    /// The values of formulas for some rows. Large ones are left to the engine, which streams them.
    fn values<'f>(
        &self,
        formulas: impl IntoIterator<Item = &'f DirectExpr>,
        columns: &[ArrayRef],
        rows: usize,
    ) -> DirectResult<Vec<ArrayRef>> {
        let evaluate = |formula: &DirectExpr| formula.evaluate(columns, rows, self.parameters);
        Ok(memory::within(MAX_BYTES, || formulas.into_iter().map(evaluate).collect::<Result<_>>())?)
    }

    /// OFFSET or LIMIT.
    fn count(&self, formula: Option<&DirectExpr>) -> DirectResult<Option<usize>> {
        let Some(value) = formula.map(|formula| self.value(formula)).transpose()?.filter(|value| value.is_valid(0)) else {
            return Ok(None);
        };
        let count = value.as_primitive_opt::<Int64Type>().and_then(|value| usize::try_from(value.value(0)).ok());
        count.map(Some).ok_or(DirectAbort::FallBack)
    }

    fn reader(&self, read: &DirectRead) -> DirectResult<(RelationReader, Vec<usize>)> {
        let reader = RelationReader::new(self.point, read.relation)?;
        let is_index_current =
            reader.relation().index.as_ref().is_none_or(|index| self.point.indexes(index.table).any(|id| id == read.relation));
        let is_there = |(at, of): &(usize, DataType)| reader.schema().fields().get(*at).is_some_and(|field| field.data_type() == of);
        if !is_index_current || reader.is_weighted() || !read.columns.iter().all(is_there) {
            return Err(DirectAbort::FallBack);
        }
        Ok((reader, read.columns.iter().map(|(at, _)| *at).collect()))
    }

    fn spend(&mut self, rows: usize, batch: Option<&RecordBatch>) -> DirectResult<()> {
        self.rows += rows;
        self.bytes += batch.filter(|batch| batch.num_rows() > 1).map_or(0, eddyline_types::chunk::slice_bytes);
        if self.rows > MAX_ROWS || self.bytes > MAX_BYTES { Err(DirectAbort::FallBack) } else { Ok(()) }
    }

    /// Looks up key prefixes. Returns the rows and, in ascending order, the index of each row's prefix.
    async fn find(
        &mut self,
        read: &DirectRead,
        values: Vec<ArrayRef>,
        count: usize,
        is_set: bool,
    ) -> DirectResult<(Vec<u32>, JoinedColumns)> {
        self.spend(count, None)?;
        let (reader, columns) = self.reader(read)?;
        let values =
            values.into_iter().enumerate().map(|(at, values)| as_key(values, key_type(&reader, at))).collect::<DirectResult<Vec<_>>>()?;
        let keys = reader.desc().key_codec()?.encode(&values, count)?;
        let mut seen = HashSet::with_capacity(if is_set { count } else { 0 });
        let is_wanted = |at: &usize| values.iter().all(|column| column.is_valid(*at)) && (!is_set || seen.insert(keys.value(*at)));
        let wanted: Vec<usize> = (0..count).filter(is_wanted).collect();
        if values.len() == reader.desc().key.len() {
            let keys =
                if wanted.len() == count { keys.clone() } else { BinaryArray::from_iter_values(wanted.iter().map(|at| keys.value(*at))) };
            let (found, batch) = reader.get(&keys, &columns).await?;
            self.spend(0, Some(&batch))?;
            return Ok((found.into_iter().map(|at| wanted[at] as u32).collect(), JoinedColumns::of(&batch)));
        }
        let mut parts = vec![JoinedColumns { columns: read.columns.iter().map(|(_, of)| new_empty_array(of)).collect(), rows: 0 }];
        let mut owners = Vec::new();
        for group in wanted.chunks(CONCURRENT_SCANS) {
            let mut batches: Vec<Vec<RecordBatch>> = vec![Vec::new(); group.len()];
            let mut merged = futures::stream::SelectAll::new();
            for (place, at) in group.iter().enumerate() {
                let scan = reader.scan(vec![prefix_range(keys.value(*at).to_vec())], columns.clone(), None)?;
                merged.push(scan.map_ok(move |batch| (place, batch)));
            }
            while let Some((place, batch)) = merged.try_next().await? {
                self.spend(batch.num_rows(), Some(&batch))?;
                batches[place].push(batch);
            }
            for (at, batches) in group.iter().zip(batches) {
                owners.resize(owners.len() + batches.iter().map(RecordBatch::num_rows).sum::<usize>(), *at as u32);
                parts.extend(batches.iter().map(JoinedColumns::of));
            }
        }
        Ok((owners, JoinedColumns::together(parts)?))
    }

    async fn by_keys(&mut self, read: &DirectRead, key: &[DirectKeyValues]) -> DirectResult<JoinedColumns> {
        let column = |values: &DirectKeyValues| match values {
            DirectKeyValues::Listed(formulas) if formulas.len() == 1 => self.value(&formulas[0]),
            DirectKeyValues::Listed(formulas) => {
                let all = formulas.iter().map(|formula| self.value(formula)).collect::<DirectResult<Vec<_>>>()?;
                Ok(concat(&all.iter().map(AsRef::as_ref).collect::<Vec<_>>())?)
            }
            DirectKeyValues::Array(formula) => {
                let array = self.value(formula)?;
                let list = array.as_list_opt::<i32>().ok_or(DirectAbort::FallBack)?;
                Ok(if list.is_valid(0) { list.value(0) } else { list.values().slice(0, 0) })
            }
        };
        let mut values = key.iter().map(column).collect::<DirectResult<Vec<_>>>()?;
        let count = values.iter().map(|column| column.len()).find(|count| *count != 1).unwrap_or(1);
        for column in values.iter_mut().filter(|column| column.len() != count) {
            *column = take(column, &UInt32Array::from_value(0, count), None)?;
        }
        Ok(self.find(read, values, count, count > 1).await?.1)
    }

    /// Applies the conditions in order, each only to the surviving rows.
    fn filtered(&self, mut rows: JoinedColumns, conditions: &[DirectExpr]) -> DirectResult<JoinedColumns> {
        for condition in conditions {
            let holds = self.values([condition], &rows.columns, rows.rows)?.remove(0);
            let holds: &BooleanArray = holds.as_boolean_opt().ok_or(DirectAbort::FallBack)?;
            if holds.true_count() < rows.rows {
                let kept = FilterBuilder::new(holds).build();
                let columns = rows.columns.iter().map(|column| kept.filter(column)).collect::<std::result::Result<_, _>>()?;
                rows = JoinedColumns { columns, rows: kept.count() };
            }
        }
        Ok(rows)
    }

    /// Keeps the order of the left rows.
    async fn join(&mut self, left: JoinedColumns, join: &KeyJoin) -> DirectResult<JoinedColumns> {
        let key = self.values(&join.key, &left.columns, left.rows)?;
        let (owners, right) = self.find(&join.read, key, left.rows, false).await?;
        let is_one_each = owners.iter().copied().eq(0..left.rows as u32);
        let owners = UInt32Array::from(owners);
        let mut pairs = if is_one_each { JoinedColumns { columns: left.columns.clone(), ..left } } else { left.picked(&owners)? };
        pairs.columns.extend(right.columns);
        let Some(conditions) = &join.outer else { return Ok(pairs) };
        pairs.columns.push(std::sync::Arc::new(owners));
        let mut pairs = self.filtered(pairs, conditions)?;
        let owners = pairs.columns.pop().ok_or(DirectAbort::FallBack)?;
        let mut matches = owners.as_primitive::<arrow::datatypes::UInt32Type>().values().iter().zip(0u32..).peekable();
        let mut picks: Vec<(u32, Option<u32>)> = Vec::with_capacity(left.rows);
        for row in 0..left.rows as u32 {
            let before = picks.len();
            picks.extend(std::iter::from_fn(|| matches.next_if(|(owner, _)| **owner == row)).map(|(_, pair)| (row, Some(pair))));
            picks.extend((picks.len() == before).then_some((row, None)));
        }
        let mut all = left.picked(&picks.iter().map(|(row, _)| *row).collect())?;
        all.columns.extend(take_arrays(
            &pairs.columns[left.columns.len()..],
            &picks.iter().map(|(_, pair)| *pair).collect::<UInt32Array>(),
            None,
        )?);
        Ok(all)
    }

    /// Applies the plan's joins and filters to rows of its first relation.
    async fn completed(&mut self, plan: &DirectPlan, first: JoinedColumns) -> DirectResult<JoinedColumns> {
        let mut rows = self.filtered(first, &plan.first_filters)?;
        for join in &plan.joins {
            rows = self.join(rows, join).await?;
        }
        self.filtered(rows, &plan.filters)
    }

    async fn result(mut self, plan: &DirectPlan, search: Option<VectorSearch>, output: &SchemaRef) -> DirectResult<RecordBatch> {
        let (skip, fetch) = (self.count(plan.skip.as_ref())?.unwrap_or(0), self.count(plan.fetch.as_ref())?);
        let end = fetch.map(|fetch| fetch.saturating_add(skip));
        let mut rows = match &plan.access {
            DirectAccess::Keys(key) => {
                let first = self.by_keys(&plan.first, key).await?;
                self.completed(plan, first).await?
            }
            DirectAccess::Range(range) => Box::pin(self.in_order(plan, range, end.filter(|_| plan.sort.is_empty()))).await?,
            DirectAccess::Nearest(read) => {
                let (search, wanted) = search.zip(end).ok_or(DirectAbort::FallBack)?;
                Box::pin(self.nearest(plan, read, &search, wanted)).await?
            }
        };
        if rows.rows <= skip {
            return Ok(RecordBatch::new_empty(output.clone()));
        }
        if !plan.sort.is_empty() && rows.rows > 1 {
            let values = self.values(plan.sort.iter().map(|(formula, _)| formula), &rows.columns, rows.rows)?;
            let keys = values.into_iter().zip(&plan.sort).map(|(values, (_, options))| SortColumn { values, options: Some(*options) });
            rows = rows.picked(&lexsort_to_indices(&keys.collect::<Vec<_>>(), end)?)?;
        }
        let count = end.map_or(rows.rows, |end| end.min(rows.rows)).saturating_sub(skip);
        if count < rows.rows {
            rows.columns.iter_mut().for_each(|column| *column = column.slice(skip.min(rows.rows), count));
        }
        let columns = self.values(&plan.output, &rows.columns, count)?;
        Ok(RecordBatch::try_new_with_options(output.clone(), columns, &RecordBatchOptions::new().with_row_count(Some(count)))?)
    }
}
