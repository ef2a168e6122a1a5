//! Feeds a rewired shard the difference between its old and its new input.

use crate::chain::{OperatorChain, ShardContext, ShardFailure};
use arrow::array::BooleanArray;
use arrow::datatypes::SchemaRef;
use eddyline_protocol::control::BuildJob;
use eddyline_protocol::replacement::InputDifference;
use eddyline_protocol::{Dispatch, Fragment, FragmentHead};
use eddyline_store::difference::TableDifference;
use eddyline_types::{Chunk, Error, Result, SqlState, VNode, vnode};
use futures::TryStreamExt;
use std::ops::{Bound, Range};

/// One shard's part of an [`InputDifference`].
pub struct ShardDifference {
    difference: InputDifference,
    schema: SchemaRef,
    vnodes: Range<VNode>,
    /// For an index join: the columns by which rows are dispatched to it.
    hashed: Option<Vec<usize>>,
}

impl ShardDifference {
    pub fn of(build: &BuildJob, fragment: &Fragment, vnodes: Range<VNode>) -> Option<Box<Self>> {
        let difference = build.differences.iter().find(|difference| difference.fragment == fragment.id)?.clone();
        let FragmentHead::IndexJoin(join) = &fragment.head else {
            let takes_part = difference.is_partitioned || vnodes.start == 0;
            return takes_part
                .then(|| Box::new(ShardDifference { difference, schema: fragment.head_schema.clone(), vnodes, hashed: None }));
        };
        let hashed = build.job.graph.edges.iter().find_map(|edge| match &edge.dispatch {
            Dispatch::Hash(columns) if edge.id == join.edges[0] => Some(columns.clone()),
            _ => None,
        });
        Some(Box::new(ShardDifference { difference, schema: join.sides[1 - join.stored].schema.clone(), vnodes, hashed }))
    }

    /// Must run before any commit of the rebuilt domain.
    pub async fn apply(&self, chain: &mut OperatorChain, ctx: &mut ShardContext) -> Result<(), ShardFailure> {
        let failure = |error| ShardFailure::of_shard("Difference")(error);
        let mut tables = TableDifference::of_committed(&ctx.reader.store().snapshot(), &self.difference.sides).map_err(failure)?;
        if self.difference.is_partitioned && self.hashed.is_none() {
            tables.range = (Bound::Included(self.vnodes.start.to_be_bytes().into()), Bound::Excluded(self.vnodes.end.to_be_bytes().into()));
        }
        let mut changes = ctx.reader.ahead("input-difference", tables.changes());
        // A backfill operator takes all columns of its table, so the rows enter behind it.
        let level = usize::from(self.hashed.is_none());
        while let Some(chunk) = changes.try_next().await.map_err(failure)? {
            let chunk = self.own_rows(&chunk).map_err(failure)?;
            if !chunk.is_empty() {
                chain.push(level, 0, chunk, ctx).await?;
            }
        }
        Ok(())
    }

    fn own_rows(&self, chunk: &Chunk) -> Result<Chunk> {
        if !self.difference.accepted.allows(chunk.weights()) {
            return Err(Error::user(SqlState::SERIALIZATION_FAILURE, "the replacement changes rows that a dependent treats as final"));
        }
        let chunk = chunk.with_columns(self.schema.clone(), chunk.batch().columns().to_vec())?;
        let Some(hashed) = &self.hashed else { return Ok(chunk) };
        let vnodes = vnode::of_columns(chunk.batch().project(hashed)?.columns(), chunk.num_rows())?;
        chunk.filter(&BooleanArray::from_iter(vnodes.iter().map(|vnode| Some(self.vnodes.contains(vnode)))))
    }
}
