//! Joins that read an existing index instead of keeping a copy of their input. See
//! [`IndexJoinNode`] for how they run.
//!
//! An input qualifies if it is a table or view behind filters and projections, and an index has
//! exactly the join columns. Where one input does, the other may be found by its primary key. A
//! table that is far larger than the other input is found by its primary key, or a prefix of it.

use super::description::StreamOpDescription;
use super::explain::names;
use super::fragment::{GraphBuilder, OpenFragment, UpstreamFragment, dispatch};
use super::lower::StreamPlanner;
use super::plan::{HashJoinOp, RowDistribution, StreamOp, StreamPlan, column_expr};
use super::time::inputs::marked_inputs;
use arrow::datatypes::{DataType, Field};
use eddyline_expr::CompiledExpr;
use eddyline_protocol::catalog::JobStatus;
use eddyline_protocol::plan::{
    IndexJoinNode, IndexJoinSide, IndexJoinTable, JoinKind, Parallelism,
};
use eddyline_protocol::{Dispatch, EdgeFrom, FragmentHead, OperatorKind, Relation, TableDesc};
use eddyline_types::{Error, Result};
use std::sync::Arc;

/// An input that is found in another job's table.
#[derive(Clone, Debug)]
pub(crate) struct SharedInput {
    /// The table or its index.
    pub relation: Arc<Relation>,
    table: TableDesc,
    /// What is read of it, its key included.
    columns: Vec<usize>,
    /// The steps from these to the join's input. Its keys are in the order of the join's.
    side: IndexJoinSide,
    /// For each of the table's first key columns, which of the join's keys it is.
    order: Vec<usize>,
    /// Where the join's keys are in `columns`.
    keys: Vec<usize>,
}

/// A join whose only input in the tree is the streamed side.
#[derive(Clone, Debug)]
pub(crate) struct IndexJoinOp {
    pub join: HashJoinOp,
    /// Which side is only looked up, and never backfilled.
    pub current_side: usize,
    pub current: SharedInput,
    /// `None`: the join stores the streamed side itself.
    pub streamed: Option<SharedInput>,
}

/// The scan below filters and projections, those as operators, and where some of their output
/// columns are in the scan's.
type ScanChain<'p> =
    (&'p StreamPlan, Vec<(OperatorKind, Arc<arrow::datatypes::Schema>)>, Vec<usize>);

fn scan_below<'p>(plan: &'p StreamPlan, columns: &[usize]) -> Option<ScanChain<'p>> {
    let Some(input) = plan.inputs.first() else {
        return Some((plan, Vec::new(), columns.to_vec()));
    };
    let exprs = match &plan.op {
        StreamOp::Filter { predicate } => {
            let (scan, mut steps, columns) = scan_below(input, columns)?;
            steps
                .push((OperatorKind::Filter { predicate: predicate.clone() }, plan.arrow_schema()));
            return Some((scan, steps, columns));
        }
        StreamOp::Project { exprs } => exprs.clone(),
        StreamOp::Select { columns } => columns
            .iter()
            .map(|at| column_expr(*at, &input.schema[*at]).ok())
            .collect::<Option<_>>()?,
        _ => return None,
    };
    let plain = |at: &usize| {
        CompiledExpr::compile(&exprs[*at].bytes, &input.arrow_schema()).ok()?.as_column()
    };
    let (scan, mut steps, columns) =
        scan_below(input, &columns.iter().map(plain).collect::<Option<Vec<_>>>()?)?;
    steps.push((OperatorKind::Project { exprs }, plan.arrow_schema()));
    Some((scan, steps, columns))
}

fn is_recursive(plan: &StreamPlan) -> bool {
    matches!(plan.op, StreamOp::Recursive { .. }) || plan.inputs.iter().any(is_recursive)
}

impl SharedInput {
    fn is_unique(&self) -> bool {
        self.order.len() == self.table.key.len()
    }

    /// The rows of the table as a stream.
    fn scan(&self) -> StreamPlan {
        let schema = self.side.schema.fields().iter().map(|field| field.as_ref().clone()).collect();
        let op =
            StreamOp::Backfill { relation: self.relation.clone(), columns: self.columns.clone() };
        StreamPlan {
            op,
            inputs: Vec::new(),
            schema,
            key: None,
            append_only: self.relation.append_only,
            dist: RowDistribution::Any,
        }
    }
}

impl StreamPlanner<'_> {
    pub(super) fn dominant_side(&self, join: &datafusion::logical_expr::Join) -> Option<usize> {
        let estimator = self.estimator.filter(|_| self.is_cost_based)?;
        let rows = [estimator.estimate(&join.left)?.rows, estimator.estimate(&join.right)?.rows];
        (0..2).find(|side| eddyline_expr::cost::is_dominant(rows[*side], rows[1 - side]))
    }

    fn shared_input(
        &self,
        plan: &StreamPlan,
        join_keys: &[usize],
        by_prefix: bool,
    ) -> Option<SharedInput> {
        let (scan, mut steps, keys) = scan_below(plan, join_keys)?;
        let StreamOp::Backfill { relation: base, columns: read } = &scan.op else { return None };
        // Rows that expire leave without a retraction, and equal floats may have different keys.
        if base.time != Default::default()
            || base.key.is_empty()
            || keys.iter().any(|at| scan.schema[*at].data_type().is_floating())
        {
            return None;
        }
        let is_usable = |index: &&Arc<Relation>| {
            index.index().is_some_and(|of| of.is_covering() && !of.details.is_unique)
        };
        let mut candidates: Vec<&Arc<Relation>> = std::iter::once(base)
            .chain(self.catalog.dependents(base.id).filter(is_usable))
            .collect();
        candidates.sort_by_key(|relation| relation.is_retired());
        let (relation, table, order) = candidates.into_iter().find_map(|relation| {
            let table = self.catalog.rows_table(relation)?;
            let primary = if by_prefix {
                keys.len().clamp(table.distribution, table.key.len())
            } else {
                table.key.len()
            };
            let own = relation.index().map_or(primary, |of| of.columns.len());
            let order = table.key[..own]
                .iter()
                .map(|key| keys.iter().position(|at| read[*at] == key.column))
                .collect::<Option<Vec<_>>>()?;
            let is_running =
                self.catalog.jobs.get(&relation.id.into())?.status == JobStatus::Running;
            let is_complete = read.iter().all(|at| *at < table.schema.fields().len())
                && !self.catalog.staged.contains_key(&relation.id);
            (own == keys.len() && table.distribution > 0 && is_running && is_complete)
                .then_some((relation, table, order))
        })?;
        let (mut columns, mut fields) = (read.clone(), scan.schema.clone());
        for key in table.key.iter().filter(|key| !read.contains(&key.column)) {
            columns.push(key.column);
            fields.push(table.schema.field(key.column).clone());
        }
        if columns.len() > read.len() {
            let exprs = scan
                .schema
                .iter()
                .enumerate()
                .map(|(at, field)| column_expr(at, field).ok())
                .collect::<Option<_>>()?;
            steps.insert(0, (OperatorKind::Project { exprs }, scan.arrow_schema()));
        }
        let schema = Arc::new(arrow::datatypes::Schema::new(
            fields.into_iter().map(|field| field.with_nullable(true)).collect::<Vec<_>>(),
        ));
        Some(SharedInput {
            relation: relation.clone(),
            table: table.clone(),
            columns,
            side: IndexJoinSide { schema, steps, keys: join_keys.to_vec() },
            order,
            keys,
        })
    }

    /// A hash join as one over an index, if it can be.
    pub(super) fn over_index(&mut self, plan: StreamPlan, dominant: Option<usize>) -> StreamPlan {
        let StreamOp::Join(join) = &plan.op else { return plan };
        let is_plain = matches!(join.kind, JoinKind::Inner | JoinKind::Left) && !join.null_equal;
        if !self.shares_indexes
            || !is_plain
            || !marked_inputs(&plan).is_empty()
            || is_recursive(&plan)
        {
            return plan;
        }
        let inputs = [0, 1].map(|side| &plan.inputs[side].inputs[0]);
        let mut shared = [
            self.shared_input(inputs[0], &join.left_keys, dominant == Some(0)),
            self.shared_input(inputs[1], &join.right_keys, dominant == Some(1)),
        ];
        let dominant = dominant
            .filter(|side| shared[*side].is_some() && (join.kind == JoinKind::Inner || *side == 1));
        let uses_index = dominant.is_some()
            || shared.iter().flatten().any(|input| input.relation.index().is_some());
        let current_side = dominant.unwrap_or(usize::from(shared[1].is_some()));
        let (Some(current), streamed) =
            (shared[current_side].take(), shared[1 - current_side].take())
        else {
            return plan;
        };
        let is_linear = join.kind == JoinKind::Inner || current_side == 1 && current.is_unique();
        if !uses_index || !is_linear || streamed.is_none() && inputs[1 - current_side].key.is_none()
        {
            return plan;
        }
        self.lookups.extend(streamed.iter().chain([&current]).map(|input| input.relation.id));
        let input =
            streamed.as_ref().map_or_else(|| inputs[1 - current_side].clone(), SharedInput::scan);
        let op = StreamOp::IndexJoin(Box::new(IndexJoinOp {
            join: HashJoinOp::clone(join),
            current_side,
            current,
            streamed,
        }));
        StreamPlan { op, inputs: vec![input], dist: RowDistribution::Any, ..plan }
    }
}

impl IndexJoinOp {
    /// The half that looks up side `stored`, whose key has the join's keys in `order`. Its edges
    /// are filled in later.
    fn half(
        &self,
        streamed: &IndexJoinSide,
        stored: usize,
        order: &[usize],
        table: IndexJoinTable,
        columns: Vec<usize>,
    ) -> IndexJoinNode {
        let sides = if self.current_side == 1 {
            [streamed, &self.current.side]
        } else {
            [&self.current.side, streamed]
        };
        let sides =
            sides.map(|side| IndexJoinSide { keys: picked(&side.keys, order), ..side.clone() });
        let HashJoinOp { kind, residual, output, .. } = self.join.clone();
        IndexJoinNode {
            edges: [eddyline_types::EdgeId(0); 2],
            sides,
            stored,
            table,
            columns,
            is_outer: kind == JoinKind::Left,
            residual,
            output,
        }
    }
}

fn picked(keys: &[usize], order: &[usize]) -> Vec<usize> {
    order.iter().map(|at| keys[*at]).collect()
}

impl GraphBuilder {
    pub(super) fn open_index_join(
        &mut self,
        plan: &StreamPlan,
        op: &IndexJoinOp,
    ) -> Result<OpenFragment> {
        let (input, current) = (&plan.inputs[0], &op.current);
        let rows = self.feed(input)?;
        let join_keys = if op.current_side == 1 { &op.join.left_keys } else { &op.join.right_keys };
        let private = IndexJoinSide {
            schema: input.arrow_schema(),
            steps: Vec::new(),
            keys: join_keys.clone(),
        };
        let (side, keys) = op
            .streamed
            .as_ref()
            .map_or((&private, join_keys), |shared| (&shared.side, &shared.keys));
        let node = op.half(
            side,
            op.current_side,
            &current.order,
            IndexJoinTable::Current(current.table.id),
            current.columns.clone(),
        );
        let placing = Dispatch::Hash(picked(keys, &current.order[..current.table.distribution]));
        let edges = [
            (EdgeFrom::Fragment(rows.from), rows.columns.clone(), placing),
            (EdgeFrom::Relation(current.relation.id), Vec::new(), Dispatch::Barriers),
        ];
        let after = self.half_of_join(plan, node, edges)?;
        let (node, placing, stream) = match &op.streamed {
            Some(shared) => {
                let fields = vec![
                    Field::new("vnode", DataType::Int32, false),
                    Field::new("position", DataType::Binary, false),
                ];
                let table = IndexJoinTable::Backfilled {
                    table: shared.table.id,
                    progress: self.table("progress", fields, vec![0], 1),
                };
                let node = op.half(
                    side,
                    1 - op.current_side,
                    &shared.order,
                    table,
                    shared.columns.clone(),
                );
                (
                    node,
                    picked(&current.keys, &shared.order[..shared.table.distribution]),
                    Dispatch::NoShuffle,
                )
            }
            None => {
                let rest = input.key.as_ref().ok_or_else(|| {
                    Error::internal("the stored side of an index join has no key")
                })?;
                let key = keys
                    .iter()
                    .chain(rest.iter().filter(|at| !keys.contains(at)))
                    .copied()
                    .collect();
                let fields =
                    input.schema.iter().map(|field| field.clone().with_nullable(true)).collect();
                let (table, order) = (
                    IndexJoinTable::Private(self.table("join", fields, key, keys.len())),
                    Vec::from_iter(0..keys.len()),
                );
                (
                    op.half(
                        side,
                        1 - op.current_side,
                        &order,
                        table,
                        (0..input.schema.len()).collect(),
                    ),
                    current.keys.clone(),
                    dispatch(keys),
                )
            }
        };
        let changes = (
            EdgeFrom::Relation(current.relation.id),
            current.columns.clone(),
            Dispatch::Hash(placing),
        );
        let before = self.half_of_join(
            plan,
            node,
            [changes, (EdgeFrom::Fragment(rows.from), rows.columns, stream)],
        )?;
        self.open_receive(
            vec![after, before],
            Dispatch::Forward,
            Parallelism::Default,
            plan.arrow_schema(),
        )
    }

    /// A half runs where its table's shards are, unless the table is its own.
    fn half_of_join(
        &mut self,
        plan: &StreamPlan,
        node: IndexJoinNode,
        edges: [(EdgeFrom, Vec<usize>, Dispatch); 2],
    ) -> Result<UpstreamFragment> {
        let open = self.begin(plan.arrow_schema(), Parallelism::Default, |builder, id| {
            let edges =
                edges.map(|(from, columns, dispatch)| builder.edge(from, id, columns, dispatch));
            let parallelism = node.shared_table().map(|_| Parallelism::SameAs(edges[1]));
            Ok((FragmentHead::IndexJoin(Box::new(IndexJoinNode { edges, ..node })), parallelism))
        })?;
        Ok(UpstreamFragment { from: self.close(open), columns: (0..plan.schema.len()).collect() })
    }
}

impl StreamOpDescription for IndexJoinOp {
    fn open(&self, graph: &mut GraphBuilder, plan: &StreamPlan) -> Result<OpenFragment> {
        graph.open_index_join(plan, self)
    }

    fn explain(&self, plan: &StreamPlan) -> String {
        let shared: Vec<String> = self
            .streamed
            .iter()
            .chain([&self.current])
            .map(|input| format!("{} {}", input.relation.kind().name(), input.relation.name))
            .collect();
        let residual =
            self.join.residual.as_ref().map_or(String::new(), |r| format!(" where {}", r.text));
        let kind = if self.join.kind == JoinKind::Left { "left" } else { "inner" };
        format!(
            "IndexJoin {kind}, shares {}{residual} -> {}",
            shared.join(" and "),
            names(plan, &Vec::from_iter(0..plan.schema.len()))
        )
    }
}
