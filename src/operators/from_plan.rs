//! Builds operators from plan nodes.

use super::Operator;
use super::agg::{HashAgg, PartialAgg};
use super::backfill::{BackfillOperator, BackfillSpec};
use super::expand::{ExpandOperator, UnnestOperator};
use super::external::deferred::DeferredCallOperator;
use super::external::queue::CallQueue;
use super::functions::FunctionCallOperator;
use super::functions::channel::FunctionChannel;
use super::join::{HashJoin, IndexJoin};
use super::linear::{BlackholeOperator, FilterOperator, ProjectOperator, RowIdGenerator};
use super::materialize::{
    KeyedMaterializer, MultisetMaterializer, OverwriteMaterializer, PartialRows,
};
use super::models::history::HistoryOperator;
use super::models::vector_index::VectorIndexWriter;
use super::ordered::OrderedOperator;
use super::recursion::{RecursionOperator, RecursiveTerm, TermStep, with_round_column};
use super::sink::{SinkLogProgress, SinkLogWriter};
use super::spilling::SpillingOperator;
use super::time::derive::DeriveWatermarks;
use super::time::expiry::ExpiringOperator;
use super::time::filter::DynamicFilter;
use super::time::late::LateRowFilter;
use super::time::splits::SplitWatermarks;
use super::time::temporal::TemporalJoin;
use arrow::datatypes::SchemaRef;
use eddyline_protocol::plan::{
    DynamicFilterNode, MaterializeMode, MaterializeNode, RecursionNode, RecursionStepKind,
    SinkNode, VectorIndexNode,
};
use eddyline_protocol::{
    Fragment, FragmentGraph, FragmentHead, OperatorKind, OperatorNode, TableDesc,
};
use eddyline_types::{Error, OperatorId, Result, ShardId, TableId, vnode};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// The shard that an operator is built for.
pub struct ShardSpec<'a> {
    /// The job's graph, for the descriptors of its state tables.
    pub graph: &'a FragmentGraph,
    /// Which shard.
    pub shard: ShardId,
    /// How many shards the fragment has; this one owns
    /// `vnode::range_of_shard(shard.index, shards)`.
    pub shards: u32,
    /// For a backfill, a temporal join or an index join: the table of the other job that it reads.
    pub upstream: Option<&'a TableDesc>,
    /// Rows that a backfill, or any other scan of a table, reads at a time.
    pub backfill_rows: usize,
    /// For a sink: state shared with the delivery task.
    pub handover: Arc<SinkLogProgress>,
    /// For each operator with external calls: the queue shared with the task that makes them.
    pub call_queues: &'a BTreeMap<OperatorId, Arc<CallQueue>>,
    /// The same for each operator that calls a user-defined function.
    pub function_channels: &'a BTreeMap<OperatorId, Arc<FunctionChannel>>,
    /// The size of a full segment of a vector index.
    pub segment_bytes: u64,
    /// Where a vector index offers its graphs to this node's searches.
    pub shared_segments: &'a crate::SharedSegments,
    /// No stored row has this ID or a higher one.
    pub first_row_id: u64,
    /// Is kept above every row ID that is given out.
    pub next_row_id: &'a Arc<AtomicU64>,
}

impl ShardSpec<'_> {
    pub(crate) fn table(&self, id: TableId) -> Result<TableDesc> {
        self.graph
            .table(id)
            .cloned()
            .ok_or_else(|| Error::internal(format!("the plan has no state table {id}")))
    }

    /// The operator, with the cleanup of those of its tables that expire.
    fn expiring(
        &self,
        operator: Box<dyn Operator>,
        tables: &[TableId],
    ) -> Result<Box<dyn Operator>> {
        let expiries = self.graph.expiries.iter().filter(|expiry| tables.contains(&expiry.table));
        let expiries: Vec<_> = expiries
            .map(|expiry| Ok((expiry.clone(), self.table(expiry.table)?)))
            .collect::<Result<_>>()?;
        Ok(if expiries.is_empty() {
            operator
        } else {
            Box::new(ExpiringOperator::new(operator, expiries, self.backfill_rows)?)
        })
    }

    /// A table with a connector has two generators for one key. Its statements take the odd IDs,
    /// and its connector the even ones.
    fn row_id_generator(&self, schema: &SchemaRef) -> RowIdGenerator {
        let dml = self
            .graph
            .fragments
            .iter()
            .find(|fragment| matches!(fragment.head, FragmentHead::Dml { .. }));
        match dml.filter(|_| self.row_id_generators() > 1) {
            Some(dml) => RowIdGenerator::new(
                schema.clone(),
                2 * self.shard.index + u32::from(dml.id == self.shard.fragment),
                2 * self.shards,
            ),
            None => RowIdGenerator::new(schema.clone(), self.shard.index, self.shards),
        }
    }

    fn row_id_generators(&self) -> usize {
        self.graph.operators().filter(|kind| matches!(kind, OperatorKind::RowId)).count()
    }

    /// Whether the job is a table whose connector can replace and delete rows by key.
    fn reads_changes_by_key(&self) -> bool {
        let is_keyed = |fragment: &Fragment| matches!(&fragment.head, FragmentHead::Source { spec, .. } if !spec.key.is_empty());
        self.graph.fragments.iter().any(is_keyed)
            && self
                .graph
                .fragments
                .iter()
                .any(|fragment| matches!(fragment.head, FragmentHead::Dml { .. }))
    }

    fn dynamic_filter(
        &self,
        node: &DynamicFilterNode,
        schema: &SchemaRef,
    ) -> Result<Box<dyn Operator>> {
        let vnodes = vnode::range_of_shard(self.shard.index, self.shards);
        Ok(Box::new(DynamicFilter::new(node, schema, vnodes, self.backfill_rows, &|id| {
            self.table(id)
        })?))
    }
}

/// The operator of a chain node; `input` is the schema of the chunks that enter it (on port 0).
pub fn chain_operator(
    spec: &ShardSpec<'_>,
    node: &OperatorNode,
    input: &SchemaRef,
) -> Result<Box<dyn Operator>> {
    let output = &node.schema;
    let tables = |id| spec.table(id);
    let operator: Box<dyn Operator> = match &node.kind {
        OperatorKind::RowId => Box::new(
            spec.row_id_generator(output).counting(spec.first_row_id, spec.next_row_id.clone()),
        ),
        OperatorKind::Filter { predicate } => Box::new(
            FilterOperator::new(predicate, input)?.checking_only_puts(spec.reads_changes_by_key()),
        ),
        OperatorKind::Project { exprs } => {
            Box::new(ProjectOperator::new(exprs, input, output.clone())?)
        }
        OperatorKind::HashAgg(agg) => Box::new(HashAgg::new(agg, input, output.clone(), &tables)?),
        OperatorKind::PartialAgg(agg) => Box::new(PartialAgg::new(agg, input, output)?),
        OperatorKind::Expand(expand) => Box::new(ExpandOperator::new(expand, input, output)?),
        OperatorKind::Unnest(unnest) => Box::new(UnnestOperator::new(unnest, output.clone())),
        OperatorKind::GroupAgg(agg) => {
            Box::new(OrderedOperator::groups(agg, input, output, &tables)?)
        }
        OperatorKind::Top(top) => {
            Box::new(OrderedOperator::top(top, input, output, spec.table(top.rows.state)?)?)
        }
        OperatorKind::Window(window) => {
            let state = spec.table(window.rows.state)?;
            let expires = spec.graph.expiries.iter().any(|expiry| expiry.table == state.id);
            let window = OrderedOperator::window(window, input, output, state)?;
            Box::new(if expires { window } else { window.dropping_payloads() })
        }
        OperatorKind::Materialize(node) => spec.materializer(node)?,
        OperatorKind::Sink(sink) => spec.sink(sink, input)?,
        OperatorKind::Watermark(node) => Box::new(SplitWatermarks::new(node, input, &tables)?),
        OperatorKind::LateRows(node) => {
            let state = spec.table(node.state)?;
            Box::new(LateRowFilter::new(node, input, spec.graph, state, spec.shard.index == 0)?)
        }
        OperatorKind::DeriveWatermarks(all) => Box::new(DeriveWatermarks::new(all)?),
        OperatorKind::DynamicFilter(filter) => spec.dynamic_filter(filter, input)?,
        OperatorKind::AsOfJoin(join) => {
            Box::new(OrderedOperator::as_of(join, input, output, spec.table(join.rows.state)?)?)
        }
        OperatorKind::VectorIndex(index) => spec.vector_index_writer(index, input)?,
        OperatorKind::Embed(embed) => {
            let queue = spec.call_queue(node.id)?;
            Box::new(DeferredCallOperator::new(embed, [input, output], &tables, queue)?)
        }
        OperatorKind::FunctionCall(call) => {
            let channel = spec.function_channel(node.id)?;
            Box::new(FunctionCallOperator::new(spec, call, [input, output], channel)?)
        }
        OperatorKind::History(history) => {
            Box::new(HistoryOperator::new(history, input, output, spec.table(history.state)?)?)
        }
    };
    Ok(SpillingOperator::wrap(node.id, spec.expiring(operator, &node.kind.tables())?))
}

impl ShardSpec<'_> {
    fn materializer(&self, node: &MaterializeNode) -> Result<Box<dyn Operator>> {
        let table = self.table(node.table)?;
        Ok(match node.mode {
            MaterializeMode::Keyed => Box::new(KeyedMaterializer::new(table)?),
            MaterializeMode::Overwrite => {
                let partial = PartialRows::of(self.graph, &table)?;
                let has_row_ids = partial.is_none() && self.row_id_generators() == 1;
                Box::new(
                    OverwriteMaterializer::new(table)?
                        .completing(partial)
                        .with_row_ids(has_row_ids.then_some(self.first_row_id)),
                )
            }
            MaterializeMode::KeepFirst => {
                Box::new(OverwriteMaterializer::new(table)?.keeping_first())
            }
            MaterializeMode::Multiset => Box::new(MultisetMaterializer::new(table)?),
        })
    }

    fn sink(&self, sink: &SinkNode, input: &SchemaRef) -> Result<Box<dyn Operator>> {
        Ok(match &sink.log {
            None => Box::new(BlackholeOperator::new(sink.relation)),
            Some(log) => Box::new(SinkLogWriter::new(
                log,
                sink.spec.writes_table() || sink.spec.writes_documents(),
                input.clone(),
                &|id| self.table(id),
                self.handover.clone(),
            )?),
        })
    }

    fn vector_index_writer(
        &self,
        index: &VectorIndexNode,
        input: &SchemaRef,
    ) -> Result<Box<dyn Operator>> {
        let heads = self.table(
            self.graph
                .materialized()
                .ok_or_else(|| Error::internal("a vector index without a table"))?,
        )?;
        Ok(Box::new(VectorIndexWriter::new(
            index,
            input,
            heads,
            &|id| self.table(id),
            self.segment_bytes,
            self.shared_segments.clone(),
        )?))
    }

    fn call_queue(&self, operator: OperatorId) -> Result<Arc<CallQueue>> {
        let queue = self.call_queues.get(&operator).cloned();
        queue.ok_or_else(|| Error::internal("an embedding operator has no queue"))
    }

    fn function_channel(&self, operator: OperatorId) -> Result<Arc<FunctionChannel>> {
        let channel = self.function_channels.get(&operator).cloned();
        channel.ok_or_else(|| Error::internal("a function call has no channel"))
    }
}

/// The operator of a fragment's head (join, backfill). `None` for source, DML and receive heads,
/// which the task implements itself.
pub fn head_operator(
    spec: &ShardSpec<'_>,
    fragment: &Fragment,
) -> Result<Option<Box<dyn Operator>>> {
    Ok(match &fragment.head {
        FragmentHead::Source { .. } | FragmentHead::Dml { .. } | FragmentHead::Receive { .. } => {
            None
        }
        FragmentHead::Join(join) => {
            let operator =
                Box::new(HashJoin::new(join, fragment.head_schema.clone(), &|id| spec.table(id))?);
            let operator = spec.expiring(operator, &fragment.head.tables())?;
            Some(SpillingOperator::wrap(fragment.head_id, operator))
        }
        FragmentHead::DynamicFilter(filter) => {
            Some(spec.dynamic_filter(filter, &fragment.head_schema)?)
        }
        FragmentHead::TemporalJoin(join) => {
            let upstream = spec.upstream.cloned().ok_or_else(|| {
                Error::internal(format!("the joined table {} is not known", join.table))
            })?;
            let join =
                TemporalJoin::new(join, upstream, &fragment.head_schema, &|id| spec.table(id))?;
            Some(SpillingOperator::wrap(fragment.head_id, Box::new(join)))
        }
        FragmentHead::IndexJoin(join) => {
            let tables = |id| spec.table(id);
            let operator = IndexJoin::new(join, spec.upstream, &fragment.head_schema, &tables)?;
            Some(SpillingOperator::wrap(fragment.head_id, Box::new(operator)))
        }
        FragmentHead::Cdc(node) => Some(Box::new(crate::cdc::CdcOperator::new(
            node,
            spec.table(node.table)?,
            spec.table(node.marks)?,
        )?)),
        FragmentHead::Recursion(node) => Some(Box::new(recursion(spec, fragment, node)?)),
        FragmentHead::Backfill { edge, table, columns, progress, .. } => {
            let edge_columns =
                spec.graph.edges.iter().find(|e| e.id == *edge).map(|e| e.columns.len());
            let upstream = spec.upstream.filter(|t| t.id == *table).cloned();
            Some(Box::new(BackfillOperator::new(BackfillSpec {
                upstream: upstream.ok_or_else(|| {
                    Error::internal(format!("the backfilled table {table} is not known"))
                })?,
                edge_columns: edge_columns
                    .ok_or_else(|| Error::internal(format!("the plan has no edge {edge}")))?,
                columns: columns.clone(),
                schema: fragment.head_schema.clone(),
                progress: spec.table(*progress)?,
                vnodes: vnode::range_of_shard(spec.shard.index, spec.shards),
                page_rows: spec.backfill_rows,
            })?))
        }
    })
}

fn recursion(
    spec: &ShardSpec<'_>,
    fragment: &Fragment,
    node: &RecursionNode,
) -> Result<RecursionOperator> {
    let mut input = with_round_column(&fragment.head_schema);
    let (mut steps, mut joins) = (Vec::new(), 0);
    for step in &node.steps {
        steps.push(match &step.kind {
            RecursionStepKind::Linear(kind) => {
                let node = OperatorNode {
                    id: fragment.head_id,
                    kind: kind.clone(),
                    schema: step.schema.clone(),
                };
                TermStep {
                    port: 0,
                    other: None,
                    tables: Vec::new(),
                    operator: chain_operator(spec, &node, &input)?,
                }
            }
            RecursionStepKind::Join { join, port } => {
                joins += 1;
                let operator = Box::new(
                    HashJoin::new(join, step.schema.clone(), &|id| spec.table(id))?
                        .fully_resident(),
                );
                TermStep {
                    port: *port,
                    other: Some(joins),
                    tables: vec![join.left.state, join.right.state],
                    operator,
                }
            }
        });
        input = step.schema.clone();
    }
    RecursionOperator::new(node, &fragment.head_schema, RecursiveTerm::new(steps), &|id| {
        spec.table(id)
    })
}
