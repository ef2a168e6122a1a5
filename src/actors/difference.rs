//! Feeds a rewired shard the difference between its old and its new input, and a lagging one
//! the changes that it has missed.
//!
//! A large difference goes a few vnodes at a time, with spill barriers in between. Changes of the
//! new input wait until it is complete.

use crate::chain::{OperatorChain, ShardContext, ShardFailure};
use arrow::array::BooleanArray;
use arrow::datatypes::SchemaRef;
use eddyline_operators::spilling::ROW_OVERHEAD_BYTES;
use eddyline_protocol::control::BuildJob;
use eddyline_protocol::lag::MissedCommits;
use eddyline_protocol::replacement::InputDifference;
use eddyline_protocol::{Dispatch, Fragment, FragmentHead};
use eddyline_store::difference::TableDifference;
use eddyline_store::net_changes::ChangeRange;
use eddyline_types::{Chunk, Error, Result, SqlState, VNode, vnode};
use futures::TryStreamExt;
use futures::stream::BoxStream;
use std::ops::{Bound, Range};

/// Ranges without many changes that are compared between two barriers.
const MAX_RANGES: usize = 16;

/// One shard's part of an [`InputDifference`].
pub struct ShardDifference {
    difference: InputDifference,
    schema: SchemaRef,
    /// Those that are left.
    vnodes: Range<VNode>,
    /// The columns that say which rows are this shard's, if the tables' keys do not.
    hashed: Option<Vec<usize>>,
    /// The operator that takes the rows. A backfill takes all columns of its table, so they enter
    /// behind it.
    level: usize,
    /// Changes of the new input.
    waiting: Vec<Chunk>,
    waiting_bytes: usize,
    /// The rest of the missed changes, once they are being read.
    missed: Option<BoxStream<'static, Result<Chunk>>>,
}

fn failure(error: Error) -> ShardFailure {
    ShardFailure::of_shard("Difference")(error)
}

impl ShardDifference {
    pub fn of(build: &BuildJob, fragment: &Fragment, vnodes: Range<VNode>) -> Option<Box<Self>> {
        let difference =
            build.differences.iter().find(|difference| difference.fragment == fragment.id)?.clone();
        let FragmentHead::IndexJoin(join) = &fragment.head else {
            let takes_part = difference.is_partitioned || vnodes.start == 0;
            return takes_part.then(|| {
                Box::new(ShardDifference {
                    hashed: difference.rehashed.clone(),
                    level: 1,
                    difference,
                    schema: fragment.head_schema.clone(),
                    vnodes,
                    waiting: Vec::new(),
                    waiting_bytes: 0,
                    missed: None,
                })
            });
        };
        let hashed = build.job.graph.edges.iter().find_map(|edge| match &edge.dispatch {
            Dispatch::Hash(columns) if edge.id == join.edges[0] => Some(columns.clone()),
            _ => None,
        });
        Some(Box::new(ShardDifference {
            difference,
            schema: join.sides[1 - join.stored].schema.clone(),
            vnodes,
            level: usize::from(hashed.is_none()),
            hashed,
            waiting: Vec::new(),
            waiting_bytes: 0,
            missed: None,
        }))
    }

    /// Holds back a chunk of the new input. Returns the size of all such chunks.
    pub fn defer(&mut self, chunk: Chunk) -> usize {
        self.waiting_bytes += chunk.size_bytes();
        self.waiting.push(chunk);
        self.waiting_bytes
    }

    /// Applies about `part_bytes` of changes, or else all, and returns the rest. None may be left
    /// at the domain's next checkpoint.
    pub async fn apply(
        mut self: Box<Self>,
        part_bytes: Option<usize>,
        chain: &mut OperatorChain,
        ctx: &mut ShardContext,
    ) -> Result<Option<Box<Self>>, ShardFailure> {
        if let Some(commits) = self.difference.missed {
            return self.apply_missed(commits, part_bytes.unwrap_or(usize::MAX), chain, ctx).await;
        }
        let snapshot = ctx.reader.store().snapshot();
        let mut tables =
            TableDifference::of_committed(&snapshot, &self.difference.sides).map_err(failure)?;
        if !self.difference.is_partitioned || self.hashed.is_some() {
            return self.push(tables, chain, ctx).await.map(|_| None);
        }
        let part_bytes = part_bytes.filter(|_| self.difference.is_divisible).unwrap_or(usize::MAX);
        let sizes = self
            .difference
            .sides
            .iter()
            .map(|side| snapshot.version().estimated_memory(side.table));
        let vnode_bytes = sizes.sum::<usize>() / vnode::VNODE_COUNT;
        let mut pushed = 0;
        for _ in 0..MAX_RANGES {
            let end = self.vnodes.start
                + (part_bytes / vnode_bytes.max(1)).max(1).min(self.vnodes.len()) as VNode;
            tables.range = (
                Bound::Included(self.vnodes.start.to_be_bytes().into()),
                Bound::Excluded(end.to_be_bytes().into()),
            );
            pushed += self.push(tables.clone(), chain, ctx).await?;
            self.vnodes.start = end;
            if self.vnodes.is_empty() {
                for chunk in self.waiting {
                    chain.push(0, 0, chunk, ctx).await?;
                }
                return Ok(None);
            }
            if pushed >= part_bytes / 2 {
                break;
            }
        }
        Ok(Some(self))
    }

    async fn apply_missed(
        mut self: Box<Self>,
        MissedCommits { after, upto, .. }: MissedCommits,
        part_bytes: usize,
        chain: &mut OperatorChain,
        ctx: &mut ShardContext,
    ) -> Result<Option<Box<Self>>, ShardFailure> {
        let mut changes = self.missed.take().unwrap_or_else(|| {
            let projection = self.difference.sides[0].clone();
            let changes = ChangeRange { projection, vnodes: self.vnodes.clone(), after, upto };
            ctx.reader.ahead("missed-changes", changes.read(ctx.reader.store().clone()))
        });
        let mut pushed = 0;
        while let Some(chunk) =
            changes.try_next().await.map_err(failure)?.filter(|_| !ctx.is_cancelled())
        {
            pushed += self.push_chunk(&chunk, chain, ctx).await?;
            if pushed >= part_bytes / 2 {
                self.missed = Some(changes);
                return Ok(Some(self));
            }
        }
        for chunk in self.waiting {
            chain.push(0, 0, chunk, ctx).await?;
        }
        Ok(None)
    }

    /// Returns the size of the changes.
    async fn push(
        &mut self,
        tables: TableDifference,
        chain: &mut OperatorChain,
        ctx: &mut ShardContext,
    ) -> Result<usize, ShardFailure> {
        let mut bytes = 0;
        let mut changes = ctx.reader.ahead("input-difference", tables.changes());
        while let Some(chunk) = changes.try_next().await.map_err(failure)? {
            bytes += self.push_chunk(&chunk, chain, ctx).await?;
        }
        Ok(bytes)
    }

    async fn push_chunk(
        &mut self,
        chunk: &Chunk,
        chain: &mut OperatorChain,
        ctx: &mut ShardContext,
    ) -> Result<usize, ShardFailure> {
        let chunk = self.own_rows(chunk).map_err(failure)?;
        if chunk.is_empty() {
            return Ok(0);
        }
        let bytes = chunk.size_bytes() + chunk.num_rows() * ROW_OVERHEAD_BYTES;
        chain.push(self.level, 0, chunk, ctx).await.map(|()| bytes)
    }

    fn own_rows(&self, chunk: &Chunk) -> Result<Chunk> {
        if !self.difference.accepted.allows(chunk.weights()) {
            return Err(Error::user(
                SqlState::SERIALIZATION_FAILURE,
                "the replacement changes rows that a dependent treats as final",
            ));
        }
        let chunk = chunk.with_columns(self.schema.clone(), chunk.batch().columns().to_vec())?;
        let Some(hashed) = &self.hashed else { return Ok(chunk) };
        let vnodes = vnode::of_columns(chunk.batch().project(hashed)?.columns(), chunk.num_rows())?;
        chunk.filter(&BooleanArray::from_iter(
            vnodes.iter().map(|vnode| Some(self.vnodes.contains(vnode))),
        ))
    }
}
