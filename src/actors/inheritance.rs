//! Reads the [state that a shard inherits](eddyline_protocol::inheritance) at a swap.
//!
//! Converted rows go to temporary files, which overlay the new tables until the first barrier
//! writes them. A rollback thus leaves the old tables as they were.

use crate::chain::{OperatorChain, ShardContext, ShardFailure};
use arrow::array::{
    ArrayRef, AsArray, BinaryArray, BooleanArray, Int32Array, Int64Array, RecordBatch,
    new_null_array,
};
use arrow::datatypes::{FieldRef, SchemaRef};
use eddyline_operators::StateRequest;
use eddyline_operators::hold::HeldRows;
use eddyline_operators::sink::INHERITED_KEY;
use eddyline_operators::state::write::StateTable;
use eddyline_protocol::control::BuildJob;
use eddyline_protocol::error_record::errors_schema;
use eddyline_protocol::inheritance::SinkPredecessor;
use eddyline_protocol::plan::SinkLog;
use eddyline_protocol::{Fragment, FragmentHead, OperatorKind, TableDesc, TableWrite};
use eddyline_store::ScanOptions;
use eddyline_types::chunk::{batch_of, slice_bytes};
use eddyline_types::{Chunk, Error, Result, TableId, VNode, conversion};
use futures::TryStreamExt;
use futures::stream::BoxStream;
use std::ops::{Bound, Range};
use std::sync::Arc;

/// Converted rows are sorted and written in runs of this size.
const RUN_BYTES: usize = 16 << 20;

/// One shard's part of a job's inherited state.
pub struct ShardInheritance {
    vnodes: Range<VNode>,
    /// The old and the new tables of its operators, and the number of
    /// [resized keys](eddyline_protocol::FragmentGraph::resized_keys) in each new one.
    tables: Vec<([TableDesc; 2], usize)>,
    /// Its hold points, if the job's columns are widened.
    held: Vec<HeldRows>,
    held_table: Option<TableDesc>,
    /// With the schema of the new sink.
    sink: Option<(SinkPredecessor, SchemaRef)>,
    /// The offsets that its connector continues at.
    offsets: Option<TableDesc>,
    watermarks: Vec<(TableDesc, TableId)>,
}

fn failure(error: Error) -> ShardFailure {
    ShardFailure::of_shard("Inheritance")(error)
}

/// The committed rows of some vnodes, with their keys as a last column.
fn scan(
    table: &TableDesc,
    vnodes: Option<&Range<VNode>>,
    ctx: &ShardContext,
) -> BoxStream<'static, Result<RecordBatch>> {
    let key = |vnode: VNode| vnode.to_be_bytes().to_vec();
    let range = vnodes.map_or((Bound::Unbounded, Bound::Unbounded), |vnodes| {
        (Bound::Included(key(vnodes.start)), Bound::Excluded(key(vnodes.end)))
    });
    let options = ScanOptions { range, with_keys: true, ..ScanOptions::default() };
    ctx.reader.scan_committed(table, options)
}

/// Columns in wider types. The first `resized_keys` fields repeat those that follow them; such
/// columns of the old rows are left out.
fn converted(old: &[ArrayRef], fields: &[FieldRef], resized_keys: usize) -> Result<Vec<ArrayRef>> {
    let (keys, fields) = fields.split_at(resized_keys);
    let old = &old[old.len().saturating_sub(fields.len())..];
    let keys =
        old.iter().zip(keys).map(|(key, to)| conversion::resized_integers(key, to.data_type()));
    let values =
        old.iter().zip(fields).map(|(column, to)| conversion::cast(column, to.data_type()));
    keys.chain(values).collect()
}

fn vnode_of(key: Option<&[u8]>) -> VNode {
    key.and_then(<[u8]>::first_chunk).map_or(0, |bytes| VNode::from_be_bytes(*bytes))
}

async fn spill(writes: Vec<TableWrite>, ctx: &mut ShardContext) -> Result<()> {
    ctx.reader.answer(StateRequest::SpillState(writes)).await.map(drop)?;
    ctx.yield_if_due().await;
    Ok(())
}

impl ShardInheritance {
    /// `held` are the fragment's hold points.
    pub fn of(
        build: &BuildJob,
        fragment: &Fragment,
        vnodes: Range<VNode>,
        held: impl FnOnce() -> Result<Vec<HeldRows>>,
    ) -> Result<Option<Box<Self>>> {
        let inherited = &build.inherited;
        if *inherited == Default::default() {
            return Ok(None);
        }
        let chain = fragment.chain.iter().flat_map(|node| node.kind.tables());
        let own = Vec::from_iter(chain.chain(fragment.head.tables()));
        let tables = inherited.converted.iter().chain(&inherited.watermarks);
        let tables = tables.filter(|(_, new)| own.contains(new));
        let tables = tables
            .filter_map(|(old, new)| Some([old.clone(), build.job.graph.table(*new)?.clone()]));
        let sink = fragment.chain.last().filter(|node| matches!(node.kind, OperatorKind::Sink(_)));
        let connector = inherited
            .connector
            .as_ref()
            .filter(|_| matches!(fragment.head, FragmentHead::Source { .. }));
        let ids = fragment.head.tables().into_iter().chain([build.job.graph.errors_table]);
        let continued = connector.into_iter().flatten().zip(ids);
        let continued = continued
            .filter_map(|(old, new)| Some([old.clone(), build.job.graph.table(new)?.clone()]));
        let with_resized_keys = |tables: [TableDesc; 2]| {
            let count = build.job.graph.resized_keys(&tables[1]);
            (tables, count.unwrap_or(0))
        };
        Ok(Some(Box::new(ShardInheritance {
            offsets: connector.map(|[offsets, _]| offsets.clone()),
            watermarks: inherited.watermarks.clone(),
            vnodes,
            tables: tables.chain(continued).map(with_resized_keys).collect(),
            held: if inherited.converts_held { held()? } else { Vec::new() },
            held_table: build.job.held_table(),
            sink: inherited.sink.clone().zip(sink.map(|node| node.schema.clone())),
        })))
    }

    /// The offsets of all splits, in the place of the shard's own table.
    pub fn offsets(&self, ctx: &ShardContext) -> Option<BoxStream<'static, Result<RecordBatch>>> {
        Some(scan(self.offsets.as_ref()?, None, ctx))
    }

    /// Before the operators load their state.
    pub async fn convert(&mut self, ctx: &mut ShardContext) -> Result<(), ShardFailure> {
        ctx.reader.predecessors = std::mem::take(&mut self.watermarks);
        for ([old, new], resized_keys) in std::mem::take(&mut self.tables) {
            self.convert_table(&old, new, resized_keys, ctx).await.map_err(failure)?;
        }
        for rows in std::mem::take(&mut self.held) {
            self.convert_held(rows, ctx).await.map_err(failure)?;
        }
        Ok(())
    }

    async fn convert_table(
        &self,
        old: &TableDesc,
        new: TableDesc,
        resized_keys: usize,
        ctx: &mut ShardContext,
    ) -> Result<()> {
        let keeps_vnodes = old.distribution_types() == new.distribution_types();
        let mut batches = scan(old, keeps_vnodes.then_some(&self.vnodes), ctx);
        let table = StateTable::new(new)?;
        let (mut run, mut bytes) = (Vec::new(), 0);
        loop {
            let next = batches.try_next().await?;
            if let Some(stored) = &next {
                let values = &stored.columns()[..old.schema.fields().len()];
                let mut columns = converted(values, table.desc.schema.fields(), resized_keys)?;
                if table.desc.schema == errors_schema() {
                    let job = Int32Array::from_value(table.desc.job.0 as i32, stored.num_rows());
                    columns[table.desc.schema.index_of("job")?] = Arc::new(job);
                }
                let keys = table.keys(&columns, stored.num_rows())?;
                let is_own = keys.iter().map(|key| Some(self.vnodes.contains(&vnode_of(key))));
                let rows = table.batch(columns, stored.num_rows())?;
                let rows = arrow::compute::filter_record_batch(&rows, &is_own.collect())?;
                bytes += slice_bytes(&rows);
                run.push(rows);
            }
            if bytes > RUN_BYTES || next.is_none() {
                let rows =
                    arrow::compute::concat_batches(&table.desc.schema, &std::mem::take(&mut run))?;
                let write = table.write(rows.columns().to_vec(), &vec![false; rows.num_rows()])?;
                spill(Vec::from_iter(write), ctx).await?;
                bytes = 0;
            }
            if next.is_none() {
                return Ok(());
            }
        }
    }

    /// Stores held rows again, since a wider key has another vnode.
    async fn convert_held(&self, mut held: HeldRows, ctx: &mut ShardContext) -> Result<()> {
        let Some(table) = &self.held_table else { return Ok(()) };
        let mut batches = scan(table, None, ctx);
        while let Some(stored) = batches.try_next().await? {
            let mut chunks = Vec::new();
            for chunk in HeldRows::decode(&stored, held.point())? {
                let columns = converted(chunk.batch().columns(), held.schema().fields(), 0)?;
                let chunk = chunk.with_columns(held.schema().clone(), columns)?;
                let vnodes = held.vnodes(&chunk)?;
                let is_own = vnodes.iter().map(|vnode| Some(self.vnodes.contains(vnode)));
                chunks.push(chunk.filter(&is_own.collect())?);
            }
            let keys = |rows: &RecordBatch| -> BinaryArray {
                rows.column(rows.num_columns() - 1).as_binary().clone()
            };
            let is_own = BooleanArray::from_iter(
                keys(&stored).iter().map(|key| Some(self.vnodes.contains(&vnode_of(key)))),
            );
            let own = arrow::compute::filter_record_batch(&stored, &is_own)?;
            spill(vec![held.deletion(&keys(&own), &own)?, held.encode(&chunks)?], ctx).await?;
        }
        Ok(())
    }

    /// After the first barrier: tells a sink the keys that its target may have.
    pub async fn push_keys(
        &self,
        chain: &mut OperatorChain,
        ctx: &mut ShardContext,
    ) -> Result<(), ShardFailure> {
        let Some((SinkPredecessor { result, log, held }, schema)) = &self.sink else {
            return Ok(());
        };
        let logged = Vec::from_iter(SinkLog::OWN_COLUMNS..log.schema.fields().len());
        let names = Vec::from_iter(logged.iter().map(|at| log.schema.field(*at).name()));
        let sources = [(&result.0, Some(&result.1)), (log, Some(&logged)), (&held.0, None)];
        for (table, columns) in sources {
            let mut batches = scan(table, None, ctx);
            while let Some(stored) = batches.try_next().await.map_err(failure)? {
                let chunks = match columns {
                    Some(columns) => {
                        Chunk::append_only(stored).project(columns).map(|rows| vec![rows])
                    }
                    None => HeldRows::decode(&stored, held.1),
                };
                for rows in chunks.map_err(failure)?.iter().filter(|rows| !rows.is_empty()) {
                    let keys = inherited_keys(rows, &names, schema).map_err(failure)?;
                    chain.push(chain.len() - 1, 0, keys, ctx).await?;
                }
            }
        }
        Ok(())
    }
}

/// A predecessor's rows, whose columns have these names, in the columns of a sink. Some targets want
/// more than the key in a deletion.
fn inherited_keys(rows: &Chunk, names: &[&String], schema: &SchemaRef) -> Result<Chunk> {
    let count = rows.num_rows();
    let column = |field: &FieldRef| match names.iter().position(|name| *name == field.name()) {
        Some(at) => conversion::cast_or_null(rows.column(at), field.data_type(), conversion::cast),
        None => Ok(new_null_array(field.data_type(), count)),
    };
    let columns = schema.fields().iter().map(column).collect::<Result<_>>()?;
    let rows = batch_of(eddyline_operators::nullable(schema), columns, count)?;
    Chunk::new(rows, Int64Array::from_value(INHERITED_KEY, count))
}
