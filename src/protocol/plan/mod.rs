//! The plan of a job: fragments, operators and the edges between them.
//!
//! A fragment is a head plus a straight chain: the head is a source, a receiver of streams or the
//! one multi-input operator; what follows is linear. The planner numbers fragments, edges,
//! operators and tables from 1 within one graph; the meta state machine replaces the numbers by
//! cluster-wide ones with [`FragmentGraph::renumber`]. Column positions refer to the chunk that
//! enters the operator. Each operator's node and the layout of its state have a file of their own.

mod agg;
mod cdc;
mod description;
mod functions;
mod ids;
mod join;
mod materialize;
mod models;
mod ordered;
mod recursion;
mod rows;
mod sink;
mod time;

pub use agg::{AggCall, AggFunction, AggNode, OrderedSetCall, OrderedSetKind, PartialAggNode};
pub use cdc::CdcNode;
pub use description::{ExternalCalls, OperatorDescription, OperatorKind, ValueUses};
pub use functions::{FunctionCallNode, StoredResultsNode};
pub use ids::{NextIds, PlanIdMut};
pub use join::{IndexJoinNode, IndexJoinSide, IndexJoinTable, JoinKind, JoinNode, JoinSide};
pub use materialize::{MaterializeMode, MaterializeNode};
pub use models::{EmbedNode, HistoryNode, SegmentHead, VectorIndexNode};
pub use ordered::{GroupAggNode, OrderedRows, RankFunction, TopNNode, WindowNode};
pub use recursion::{RecursionNode, RecursionStep, RecursionStepKind};
pub use rows::{ExpandNode, UnnestNode};
pub use sink::{SinkLog, SinkMode, SinkNode, change};
pub use time::{
    AsOfNode, DerivedWatermark, DynamicFilterNode, EventTime, ExpiryBound, FilterBound,
    INGESTED_AT, LateColumn, LateRowsNode, RetainedRows, StateExpiry, TemporalJoinNode, TimeBound,
    TimeStep, TimeTerm, WatermarkDef, WatermarkLabel, WatermarkNode,
};

use crate::catalog::ConnectorSpec;
use crate::codec::since;
use crate::table::TableDesc;
use arrow::datatypes::{DataType, SchemaRef};
use eddyline_types::{EdgeId, FragmentId, ObjectId, OperatorId, TableId};
use serde::{Deserialize, Serialize};

/// A scalar expression over the columns of a chunk: opaque bytes that `eddyline_expr` writes and
/// compiles.
#[derive(Clone, Eq, Serialize, Deserialize)]
pub struct Expr {
    /// Encoded by `eddyline_expr`; columns are referred to by position.
    pub bytes: Vec<u8>,
    /// SQL text, for display and error records.
    pub text: String,
    /// Type of the result.
    pub data_type: DataType,
    /// Whether the result may be NULL.
    pub nullable: bool,
}

impl Expr {
    /// The bytes after the version. Releases gave the same expression different versions.
    pub fn body(&self) -> &[u8] {
        self.bytes.get(1..).unwrap_or_default()
    }
}

impl PartialEq for Expr {
    fn eq(&self, other: &Self) -> bool {
        let Expr { bytes: _, text, data_type, nullable } = self;
        self.body() == other.body()
            && (text, data_type, nullable) == (&other.text, &other.data_type, &other.nullable)
    }
}

impl std::fmt::Debug for Expr {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Expr")
            .field("body", &self.body())
            .field("text", &self.text)
            .field("data_type", &self.data_type)
            .field("nullable", &self.nullable)
            .finish()
    }
}

/// Everything that one job runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FragmentGraph {
    /// In an order where each fragment comes after the local fragments that feed it.
    pub fragments: Vec<Fragment>,
    /// Streams between fragments, those from other jobs included.
    pub edges: Vec<Edge>,
    /// State tables of all operators.
    pub tables: Vec<TableDesc>,
    /// The fragment whose chain ends in `Materialize`; other jobs attach here. `None` for sinks.
    pub output: Option<FragmentId>,
    /// Rows that failed to evaluate: see [`crate::error_record`].
    pub errors_table: TableId,
    /// State tables that are cleaned as time passes.
    #[serde(deserialize_with = "since::<13, _, _>")]
    pub expiries: Vec<StateExpiry>,
}

/// A subtree of the plan with one hash distribution; runs as shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fragment {
    /// Unique in the cluster (after renumbering).
    pub id: FragmentId,
    /// Where chunks come from.
    #[serde(deserialize_with = "crate::codec_1::head")]
    pub head: FragmentHead,
    /// Operator id and name of the head (for sources, joins, backfills).
    pub head_id: OperatorId,
    /// Schema of what the head emits.
    pub head_schema: SchemaRef,
    /// The operators after the head, in order.
    pub chain: Vec<OperatorNode>,
    pub parallelism: Parallelism,
}

impl Fragment {
    /// Schema of what leaves the chain.
    pub fn output_schema(&self) -> SchemaRef {
        self.chain.last().map_or(&self.head_schema, |n| &n.schema).clone()
    }
}

/// How many shards a fragment gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Parallelism {
    /// One shard, vnode 0.
    Single,
    /// As many as the job's parallelism setting says; shard i owns vnodes
    /// `vnode::range_of_shard(i, n)`.
    Default,
    /// As many as the fragment that feeds edge `EdgeId` (of this graph) has: for `NoShuffle`.
    SameAs(EdgeId),
}

/// The head of a fragment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FragmentHead {
    /// Reads an outside source (datagen, nexmark, file). Offsets are state: table
    /// `(split utf8 key, offset utf8)`.
    Source { relation: ObjectId, spec: ConnectorSpec, offsets: TableId },
    /// Takes what INSERT, UPDATE and DELETE send to a table. Singleton or parallel; any shard may
    /// take any row.
    Dml { relation: ObjectId },
    /// The union of all edges (one or more), each on port 0.
    Receive { edges: Vec<EdgeId> },
    /// A two-input join; port 0 is left, port 1 is right.
    Join(Box<JoinNode>),
    /// WITH RECURSIVE; its ports are those of [`RecursionNode::edges`].
    Recursion(Box<RecursionNode>),
    /// A new job's reader of an existing table: snapshot first, then changes (the cursor rule; see
    /// `eddyline_operators::backfill`). `edge` is a `NoShuffle` edge from the upstream's output
    /// fragment; `table` is the upstream's table; `columns` are the columns of the upstream's table
    /// that are wanted, in order. `progress` has rows `(vnode int32 key, position binary, done
    /// bool)`.
    Backfill {
        edge: EdgeId,
        upstream: ObjectId,
        table: TableId,
        columns: Vec<usize>,
        progress: TableId,
    },
    /// A comparison with a scalar subquery; port 0 has the rows, port 1 the value.
    DynamicFilter(Box<DynamicFilterNode>),
    /// Lookups in another job's table.
    TemporalJoin(Box<TemporalJoinNode>),
    /// The changes of a table in another database.
    Cdc(Box<CdcNode>),
    /// Half of a join over shared tables.
    IndexJoin(Box<IndexJoinNode>),
}

/// One operator of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatorNode {
    /// Names error records and metrics.
    pub id: OperatorId,
    #[serde(deserialize_with = "crate::codec_1::node_kind")]
    pub kind: OperatorKind,
    /// Schema of what it emits.
    pub schema: SchemaRef,
}

impl FragmentHead {
    /// The operator's name in plans, metrics and error records.
    pub fn name(&self) -> &'static str {
        match self {
            FragmentHead::Source { .. } => "Source",
            FragmentHead::Dml { .. } => "Dml",
            FragmentHead::Receive { .. } => "Receive",
            FragmentHead::Join(_) => "HashJoin",
            FragmentHead::Recursion(_) => "Recursion",
            FragmentHead::Backfill { .. } => "Backfill",
            FragmentHead::DynamicFilter(_) => "DynamicFilter",
            FragmentHead::TemporalJoin(_) => "TemporalJoin",
            FragmentHead::Cdc(_) => "Capture",
            FragmentHead::IndexJoin(_) => "IndexJoin",
        }
    }

    /// The table of another job that it reads.
    pub fn upstream_table(&self) -> Option<TableId> {
        match self {
            FragmentHead::Backfill { table, .. } => Some(*table),
            FragmentHead::TemporalJoin(join) => Some(join.table),
            FragmentHead::IndexJoin(join) => join.shared_table(),
            _ => None,
        }
    }
}

/// A stream from one fragment to an input of another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edge {
    /// Unique in the cluster (after renumbering).
    pub id: EdgeId,
    pub from: EdgeFrom,
    pub to: FragmentId,
    /// Columns of the sender's output that travel, in order.
    pub columns: Vec<usize>,
    /// Which shard gets which row.
    pub dispatch: Dispatch,
}

/// The sender of an edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EdgeFrom {
    /// A fragment of this graph, or any fragment after renumbering.
    Fragment(FragmentId),
    /// The output fragment of another job; replaced by its fragment on renumbering.
    Relation(ObjectId),
}

/// How rows are spread over the receiver's shards. Barriers and watermarks go to all of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Dispatch {
    /// By the vnode of these columns (positions in the edge's `columns`).
    Hash(Vec<usize>),
    /// To every shard.
    Broadcast,
    /// To the only shard.
    Single,
    /// From shard i to shard i (both fragments have equally many).
    NoShuffle,
    /// Shard i of the sender to shard `i mod n`, whatever the rows.
    Forward,
    /// As `Forward`, but every shard gets the barriers and watermarks of all.
    Local,
    /// Barriers and watermarks to every shard, and no rows.
    Watermarks,
    /// Only barriers, from shard i to shard i.
    Barriers,
    /// To the only shard, those rows whose first column is the number of its job.
    Addressed,
    /// As `Hash`, with integers in the types of the table that the receiver looks them up in.
    HashAs(#[serde(serialize_with = "crate::codec::added_in::<27, _, _>")] Vec<(usize, DataType)>),
}

impl FragmentGraph {
    /// A state table of this graph.
    pub fn table(&self, id: TableId) -> Option<&TableDesc> {
        self.tables.iter().find(|t| t.id == id)
    }

    /// The table of the job's relation.
    pub fn materialized(&self) -> Option<TableId> {
        let output = self.fragments.iter().find(|f| Some(f.id) == self.output)?;
        match &output.chain.last()?.kind {
            OperatorKind::Materialize(node) => Some(node.table),
            _ => None,
        }
    }

    /// Replaces the options of a source or sink. Returns whether the graph contains it.
    pub fn configure(&mut self, relation: ObjectId, spec: &ConnectorSpec) -> bool {
        let mut found = false;
        for fragment in &mut self.fragments {
            if let FragmentHead::Source { relation: id, spec: old, .. } = &mut fragment.head
                && *id == relation
            {
                old.options.clone_from(&spec.options);
                found = true;
            }
            if let Some(OperatorKind::Sink(sink)) = fragment.chain.last_mut().map(|n| &mut n.kind)
                && sink.relation == relation
            {
                sink.spec.options.clone_from(&spec.options);
                sink.spec.encode_options.clone_from(&spec.encode_options);
                found = true;
            }
        }
        found
    }

    /// Whether none of its inputs can change.
    pub fn is_constant(&self) -> bool {
        self.fragments.iter().all(|f| {
            matches!(
                f.head,
                FragmentHead::Receive { .. }
                    | FragmentHead::Join(_)
                    | FragmentHead::Recursion(_)
                    | FragmentHead::DynamicFilter(_)
            )
        })
    }

    /// The upstream relations that this graph backfills from.
    pub fn backfills(&self) -> impl Iterator<Item = ObjectId> + '_ {
        self.fragments.iter().filter_map(|f| match &f.head {
            FragmentHead::Backfill { upstream, .. } => Some(*upstream),
            _ => None,
        })
    }
}
