//! From plan to operator: the one place where a task's builder asks for operators.

use super::Operator;
use super::agg::HashAgg;
use super::backfill::{Backfill, BackfillSpec};
use super::expand::{Expand, Unnest};
use super::join::HashJoin;
use super::linear::{Blackhole, Filter, Project, RowId};
use super::materialize::{Keyed, Multiset, Overwrite, PartialRows};
use super::ordered::Ordered;
use super::recursion::{Recursion, Term, TermStep, rounds_behind};
use super::sink::{Handover, LogWriter};
use arrow::datatypes::SchemaRef;
use eddyline_protocol::plan::{MaterializeMode, RecursionNode, StepKind};
use eddyline_protocol::{Fragment, FragmentGraph, Head, Node, NodeKind, TableDesc};
use eddyline_types::{Error, Result, ShardId, TableId, vnode};
use std::sync::Arc;

/// What an operator may know of the shard that it will run in.
pub struct ShardSpec<'a> {
    /// The job's graph, for the descriptors of its state tables.
    pub graph: &'a FragmentGraph,
    /// Which shard.
    pub shard: ShardId,
    /// How many shards the fragment has; this one owns `vnode::range_of_shard(shard.index, shards)`.
    pub shards: u32,
    /// For a backfill head: the table of the other job that it reads.
    pub upstream: Option<&'a TableDesc>,
    /// For a backfill head: rows that it reads at a time.
    pub backfill_rows: usize,
    /// For a sink: what it shares with the delivery of its log.
    pub handover: Arc<Handover>,
}

impl ShardSpec<'_> {
    fn table(&self, id: TableId) -> Result<TableDesc> {
        self.graph.table(id).cloned().ok_or_else(|| Error::internal(format!("the plan has no state table {id}")))
    }
}

/// The operator of a chain node; `input` is the schema of the chunks that enter it (on port 0).
pub fn chain_operator(spec: &ShardSpec<'_>, node: &Node, input: &SchemaRef) -> Result<Box<dyn Operator>> {
    Ok(match &node.kind {
        NodeKind::RowId => Box::new(RowId::new(node.schema.clone(), spec.shard.index, spec.shards)),
        NodeKind::Filter { predicate } => Box::new(Filter::new(predicate, input)?),
        NodeKind::Project { exprs } => Box::new(Project::new(exprs, input, node.schema.clone())?),
        NodeKind::HashAgg(agg) => Box::new(HashAgg::new(agg, input, node.schema.clone(), &|id| spec.table(id))?),
        NodeKind::Expand(expand) => Box::new(Expand::new(expand, input, &node.schema)?),
        NodeKind::Unnest(unnest) => Box::new(Unnest::new(unnest, node.schema.clone())),
        NodeKind::GroupAgg(agg) => Box::new(Ordered::groups(agg, input, &node.schema, &|id| spec.table(id))?),
        NodeKind::Top(top) => Box::new(Ordered::top(top, input, &node.schema, spec.table(top.rows.state)?)?),
        NodeKind::Window(window) => Box::new(Ordered::window(window, input, &node.schema, spec.table(window.rows.state)?)?),
        NodeKind::Materialize(m) => match m.mode {
            MaterializeMode::Keyed => Box::new(Keyed::new(spec.table(m.table)?)?),
            MaterializeMode::Overwrite => {
                let table = spec.table(m.table)?;
                let partial = PartialRows::of(spec.graph, &table)?;
                Box::new(Overwrite::new(table)?.completing(partial))
            }
            MaterializeMode::Multiset => Box::new(Multiset::new(spec.table(m.table)?)?),
        },
        NodeKind::Sink(sink) => match &sink.log {
            None => Box::new(Blackhole::new(sink.relation)),
            Some(log) => Box::new(LogWriter::new(log, input.clone(), &|id| spec.table(id), spec.handover.clone())?),
        },
    })
}

/// The operator of a fragment's head (join, backfill); `None` for heads that only let chunks in (source, DML, receive), which the task is itself.
pub fn head_operator(spec: &ShardSpec<'_>, fragment: &Fragment) -> Result<Option<Box<dyn Operator>>> {
    Ok(match &fragment.head {
        Head::Source { .. } | Head::Dml { .. } | Head::Receive { .. } => None,
        Head::Join(join) => Some(Box::new(HashJoin::new(join, fragment.head_schema.clone(), &|id| spec.table(id))?)),
        Head::Recursion(node) => Some(Box::new(recursion(spec, fragment, node)?)),
        Head::Backfill { edge, table, columns, progress, .. } => {
            let edge_columns = spec.graph.edges.iter().find(|e| e.id == *edge).map(|e| e.columns.len());
            let upstream = spec.upstream.filter(|t| t.id == *table).cloned();
            Some(Box::new(Backfill::new(BackfillSpec {
                upstream: upstream.ok_or_else(|| Error::internal(format!("the backfilled table {table} is not known")))?,
                edge_columns: edge_columns.ok_or_else(|| Error::internal(format!("the plan has no edge {edge}")))?,
                columns: columns.clone(),
                schema: fragment.head_schema.clone(),
                progress: spec.table(*progress)?,
                vnodes: vnode::range_of_shard(spec.shard.index, spec.shards),
                page_rows: spec.backfill_rows,
            })?))
        }
    })
}

fn recursion(spec: &ShardSpec<'_>, fragment: &Fragment, node: &RecursionNode) -> Result<Recursion> {
    let mut input = rounds_behind(&fragment.head_schema);
    let (mut steps, mut joins) = (Vec::new(), 0);
    for step in &node.steps {
        steps.push(match &step.kind {
            StepKind::Linear(kind) => {
                let node = Node { id: fragment.head_id, kind: kind.clone(), schema: step.schema.clone() };
                TermStep { port: 0, other: None, tables: Vec::new(), operator: chain_operator(spec, &node, &input)? }
            }
            StepKind::Join { join, port } => {
                joins += 1;
                let operator = Box::new(HashJoin::new(join, step.schema.clone(), &|id| spec.table(id))?.whole());
                TermStep { port: *port, other: Some(joins), tables: vec![join.left.state, join.right.state], operator }
            }
        });
        input = step.schema.clone();
    }
    Recursion::new(node, &fragment.head_schema, Term::new(steps), &|id| spec.table(id))
}
