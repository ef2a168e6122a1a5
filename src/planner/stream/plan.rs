//! The tree of stream operators, before fragmentation.

use super::description::StreamOpDescription;
use super::index_join::IndexJoinOp;
use super::ordered::{AsOfOp, PartitionOrder, TopOp};
use super::recursion::RecursiveStep;
use super::time::filter::FilterOp;
use super::time::frames::FrameReach;
use super::time::inputs::InputWatermarks;
use super::time::temporal::TemporalOp;
use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::logical_expr::Expr as Logical;
use eddyline_expr::encode::{column_name, encode_positional};
use eddyline_protocol::Relation;
use eddyline_protocol::plan::{AggFunction, Expr, JoinKind, UnnestNode};
use eddyline_types::Result;
use std::sync::Arc;

/// How rows are distributed over shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RowDistribution {
    /// One shard has them all.
    Single,
    /// By the vnode of these columns, in this order.
    Hash(Vec<usize>),
    /// No known distribution.
    Any,
}

/// A node and what is known about its output.
#[derive(Clone, Debug)]
pub(crate) struct StreamPlan {
    pub op: StreamOp,
    pub inputs: Vec<StreamPlan>,
    pub schema: Vec<Field>,
    /// Columns whose values are unique among the rows; `None`: rows may repeat. `Some([])`: at most
    /// one row.
    pub key: Option<Vec<usize>>,
    pub append_only: bool,
    pub dist: RowDistribution,
}

#[derive(Clone, Debug)]
pub(crate) enum StreamOp {
    /// Reads a connector. With `row_id`, a unique column follows the connector's.
    Source {
        relation: Arc<Relation>,
        row_id: bool,
    },
    /// Reads a table or view: snapshot, then changes.
    Backfill {
        relation: Arc<Relation>,
        columns: Vec<usize>,
    },
    /// No rows, ever.
    Nothing,
    Filter {
        predicate: Expr,
    },
    Project {
        exprs: Vec<Expr>,
    },
    /// Columns of the input, in this order: no computation.
    Select {
        columns: Vec<usize>,
    },
    Agg {
        group: Vec<usize>,
        calls: Vec<StreamAggCall>,
        /// The group, by its position, whose watermark ends it. Only then is it emitted.
        closes: Option<usize>,
    },
    /// Groups, and calls over all rows of a group.
    GroupAgg {
        group: Vec<usize>,
        calls: Vec<Expr>,
    },
    /// Each row once for every list of expressions.
    Expand {
        lists: Vec<Vec<Expr>>,
    },
    /// Each row once for every element of its lists; see `UnnestNode`.
    Unnest(UnnestNode),
    /// The first rows of every partition.
    Top(TopOp),
    /// Window functions: the input's columns, then one for each.
    Window {
        rows: PartitionOrder,
        functions: Vec<Expr>,
        reach: FrameReach,
    },
    Join(Box<HashJoinOp>),
    IndexJoin(Box<IndexJoinOp>),
    /// The left rows of the input, each with columns of its match.
    AsOf(AsOfOp),
    TemporalJoin(Box<TemporalOp>),
    /// The input has watermarks from here on.
    Watermarks(Box<InputWatermarks>),
    /// The rows of the first input that pass a moving bound.
    DynamicFilter(Box<FilterOp>),
    /// What the recursive term of a recursion reads: the result.
    Recursive {
        name: String,
    },
    /// The rows of the first input and what the steps make of them. Each further input is for the
    /// next join among the steps.
    Recursion {
        distinct: bool,
        steps: Vec<RecursiveStep>,
    },
    Model(Box<super::models::ModelOp>),
    FunctionCall(Box<super::functions::FunctionCallOp>),
    /// All rows of all inputs.
    Union,
    /// Spreads rows by these columns; none: all to one shard.
    Exchange {
        hash: Vec<usize>,
    },
}

impl StreamOp {
    pub(crate) fn description(&self) -> Option<&dyn StreamOpDescription> {
        Some(match self {
            StreamOp::Top(op) => op,
            StreamOp::AsOf(op) => op,
            StreamOp::Join(op) => op.as_ref(),
            StreamOp::IndexJoin(op) => op.as_ref(),
            StreamOp::TemporalJoin(op) => op.as_ref(),
            StreamOp::Watermarks(op) => op.as_ref(),
            StreamOp::DynamicFilter(op) => op.as_ref(),
            StreamOp::Model(op) => op.as_ref(),
            StreamOp::FunctionCall(op) => op.as_ref(),
            StreamOp::Source { .. }
            | StreamOp::Backfill { .. }
            | StreamOp::Nothing
            | StreamOp::Filter { .. }
            | StreamOp::Project { .. }
            | StreamOp::Select { .. }
            | StreamOp::Agg { .. }
            | StreamOp::GroupAgg { .. }
            | StreamOp::Expand { .. }
            | StreamOp::Unnest(_)
            | StreamOp::Window { .. }
            | StreamOp::Recursive { .. }
            | StreamOp::Recursion { .. }
            | StreamOp::Union
            | StreamOp::Exchange { .. } => return None,
        })
    }
}

/// An aggregate call.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StreamAggCall {
    pub function: AggFunction,
    pub argument: Option<usize>,
    pub distinct: bool,
    pub filter: Option<usize>,
}

impl StreamAggCall {
    /// Whether it keeps every distinct value of a group.
    pub(crate) fn keeps_values(&self, append_only: bool) -> bool {
        let is_ordered_set = matches!(self.function, AggFunction::OrderedSet(_));
        self.argument.is_some()
            && (self.distinct || is_ordered_set || self.function.reads_order() && !append_only)
    }

    /// The call over other columns.
    pub(crate) fn mapped(&self, mut column: impl FnMut(usize) -> usize) -> StreamAggCall {
        let function = if let AggFunction::CoMoment(other) = self.function {
            AggFunction::CoMoment(column(other))
        } else {
            self.function
        };
        StreamAggCall {
            function,
            argument: self.argument.map(&mut column),
            distinct: self.distinct,
            filter: self.filter.map(column),
        }
    }
}

/// A join of the two inputs.
#[derive(Clone, Debug)]
pub(crate) struct HashJoinOp {
    pub kind: JoinKind,
    pub left_keys: Vec<usize>,
    pub right_keys: Vec<usize>,
    pub null_equal: bool,
    pub residual: Option<Expr>,
    /// Positions in left columns followed by right columns.
    pub output: Vec<usize>,
}

impl StreamPlan {
    pub(crate) fn arrow_schema(&self) -> SchemaRef {
        Arc::new(Schema::new(self.schema.clone()))
    }

    /// Some of the columns. Key and distribution stay known if their columns are among them.
    pub(crate) fn select(self, columns: Vec<usize>) -> StreamPlan {
        if columns.iter().copied().eq(0..self.schema.len()) {
            return self;
        }
        let schema: Vec<Field> = columns.iter().map(|c| self.schema[*c].clone()).collect();
        let find = |wanted: &[usize]| {
            wanted.iter().map(|w| columns.iter().position(|c| c == w)).collect::<Option<Vec<_>>>()
        };
        let key = self.key.as_deref().and_then(find);
        let dist = match &self.dist {
            RowDistribution::Hash(hash) => {
                find(hash).map_or(RowDistribution::Any, RowDistribution::Hash)
            }
            other => other.clone(),
        };
        let append_only = self.append_only;
        let (op, inputs) = match self.op {
            // Fuse the selection into operators that have an output list.
            StreamOp::Select { columns: inner } => (
                StreamOp::Select { columns: columns.iter().map(|c| inner[*c]).collect() },
                self.inputs,
            ),
            StreamOp::Project { exprs } => (
                StreamOp::Project { exprs: columns.iter().map(|c| exprs[*c].clone()).collect() },
                self.inputs,
            ),
            StreamOp::Backfill { relation, columns: inner } => (
                StreamOp::Backfill {
                    relation,
                    columns: columns.iter().map(|c| inner[*c]).collect(),
                },
                self.inputs,
            ),
            StreamOp::Join(mut join) => {
                join.output = columns.iter().map(|c| join.output[*c]).collect();
                (StreamOp::Join(join), self.inputs)
            }
            StreamOp::IndexJoin(mut op) => {
                op.join.output = columns.iter().map(|c| op.join.output[*c]).collect();
                (StreamOp::IndexJoin(op), self.inputs)
            }
            op => {
                let input = StreamPlan { op, ..self };
                (StreamOp::Select { columns }, vec![input])
            }
        };
        StreamPlan { op, inputs, schema, key, append_only, dist }
    }

    /// Adds an operator that preserves the schema, key, append-only property and distribution.
    pub(crate) fn above(self, op: StreamOp) -> StreamPlan {
        StreamPlan {
            op,
            schema: self.schema.clone(),
            key: self.key.clone(),
            append_only: self.append_only,
            dist: self.dist.clone(),
            inputs: vec![self],
        }
    }

    /// Repartitions by the columns `hash`; if there are none, gathers all rows on one shard.
    pub(crate) fn exchange(self, hash: Vec<usize>) -> StreamPlan {
        StreamPlan {
            dist: if hash.is_empty() {
                RowDistribution::Single
            } else {
                RowDistribution::Hash(hash.clone())
            },
            schema: self.schema.clone(),
            key: self.key.clone(),
            append_only: self.append_only,
            op: StreamOp::Exchange { hash },
            inputs: vec![self],
        }
    }
}

/// A column as an expression.
pub(crate) fn column_expr(position: usize, field: &Field) -> Result<Expr> {
    let column =
        Logical::Column(datafusion::common::Column::new_unqualified(column_name(position)));
    Ok(Expr {
        bytes: encode_positional(&column)?,
        text: eddyline_sql::bind_output_name(field.name()).to_string(),
        data_type: field.data_type().clone(),
        nullable: field.is_nullable(),
    })
}
