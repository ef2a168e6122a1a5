//! From the tree to fragments, edges and state tables.
//!
//! A fragment begins at a source, a backfill, an exchange, a union or a join and goes on while
//! operators are linear. Numbers count from 1 within the graph; the materialised table has
//! [`MAIN_TABLE`], the errors table [`ERRORS_TABLE`].

use super::ordered::{AsOfOp, PartitionOrder, TopOp};
use super::plan::{HashJoinOp, RowDistribution, StreamOp, StreamPlan, column_expr};
use super::recursion::{RecursiveStep, RecursiveStepOp};
use super::{ERRORS_TABLE, MAIN_TABLE};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use eddyline_expr::aggregates;
use eddyline_expr::windows::CompiledWindow;
use eddyline_protocol::error_record::{ERRORS_KEY, errors_schema};
use eddyline_protocol::plan::{
    AsOfNode, ExpandNode, Expr, GroupAggNode, JoinNode, JoinSide, MaterializeMode, MaterializeNode,
    OrderedRows, Parallelism, RecursionNode, RecursionStep, RecursionStepKind, StateExpiry,
    TopNNode, WindowNode,
};
use eddyline_protocol::table::KeyColumn;
use eddyline_protocol::{
    ColumnDef, Dispatch, Edge, EdgeFrom, Fragment, FragmentGraph, FragmentHead, OperatorKind,
    OperatorNode, Relation, TableDesc,
};
use eddyline_sql::statement::NEW_RELATION;
use eddyline_types::{EdgeId, Error, FragmentId, JobId, OperatorId, Result, TableId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A planned job.
pub(crate) struct PlannedJob {
    pub graph: FragmentGraph,
    pub columns: Vec<ColumnDef>,
    pub key: Vec<usize>,
    pub append_only: bool,
    /// Columns that have a watermark.
    pub watermarked: Vec<usize>,
    /// The tree with what was added to it.
    pub tree: StreamPlan,
}

/// A fragment that is being built.
pub(crate) struct OpenFragment {
    pub fragment: Fragment,
}

/// A finished fragment as an input of others.
pub(crate) struct UpstreamFragment {
    pub from: FragmentId,
    /// The output columns that are sent.
    pub columns: Vec<usize>,
}

/// Collects the parts of a graph.
pub(crate) struct GraphBuilder {
    name: String,
    fragments: Vec<Fragment>,
    edges: Vec<Edge>,
    tables: Vec<TableDesc>,
    next: [u32; 4],
    pub expiries: Vec<StateExpiry>,
    /// The fragments of inputs that were built first, by the origins of their watermarks.
    pub origins: BTreeMap<u32, FragmentId>,

    /// The aggregates that occur several times, by [`super::sharing::fingerprint`], and the
    /// fragment of each once it is built.
    pub repeated: BTreeMap<String, Option<FragmentId>>,
}

impl GraphBuilder {
    pub(crate) fn new(relation: &Relation) -> Self {
        let (fragments, edges, tables, expiries, origins, repeated) = Default::default();
        GraphBuilder {
            name: relation.name.clone(),
            fragments,
            edges,
            tables,
            next: [1, 1, 1, 3],
            expiries,
            origins,

            repeated,
        }
    }

    /// A builder for the tree of a query.
    pub(crate) fn for_query(relation: &Relation, tree: &StreamPlan) -> Self {
        GraphBuilder { repeated: super::sharing::repeated(tree), ..GraphBuilder::new(relation) }
    }

    fn number(&mut self, kind: usize) -> u32 {
        self.next[kind] += 1;
        self.next[kind] - 1
    }

    fn operator(&mut self) -> OperatorId {
        OperatorId(self.number(2))
    }

    /// A state table. `key` has column positions, of which the first `distribution` are the
    /// distribution key.
    pub(crate) fn table(
        &mut self,
        what: &str,
        fields: Vec<Field>,
        key: Vec<usize>,
        distribution: usize,
    ) -> TableId {
        let id = TableId(self.number(3));
        let name = format!("{}_{what}_{id}", self.name);
        self.push_table(id, name, Arc::new(Schema::new(fields)), key, distribution);
        id
    }

    pub(crate) fn push_table(
        &mut self,
        id: TableId,
        name: String,
        schema: SchemaRef,
        key: Vec<usize>,
        distribution: usize,
    ) {
        let key = key.into_iter().map(KeyColumn::ascending).collect();
        self.tables.push(TableDesc { id, job: JobId(0), name, schema, key, distribution });
    }

    pub(crate) fn edge(
        &mut self,
        from: EdgeFrom,
        to: FragmentId,
        columns: Vec<usize>,
        dispatch: Dispatch,
    ) -> EdgeId {
        let id = EdgeId(self.number(1));
        self.edges.push(Edge { id, from, to, columns, dispatch });
        id
    }

    /// Begins a fragment; the head is made once its number is known.
    pub(crate) fn begin(
        &mut self,
        schema: SchemaRef,
        parallelism: Parallelism,
        head: impl FnOnce(&mut Self, FragmentId) -> Result<(FragmentHead, Option<Parallelism>)>,
    ) -> Result<OpenFragment> {
        let id = FragmentId(self.number(0));
        let head_id = self.operator();
        let (head, own) = head(self, id)?;
        let parallelism = own.unwrap_or(parallelism);
        Ok(OpenFragment {
            fragment: Fragment {
                id,
                head,
                head_id,
                head_schema: schema,
                chain: Vec::new(),
                parallelism,
            },
        })
    }

    pub(crate) fn push(&mut self, open: &mut OpenFragment, kind: OperatorKind, schema: SchemaRef) {
        let id = self.operator();
        open.fragment.chain.push(OperatorNode { id, kind, schema });
    }

    pub(crate) fn close(&mut self, open: OpenFragment) -> FragmentId {
        let id = open.fragment.id;
        self.fragments.push(open.fragment);
        id
    }

    /// Merges a table's writers, hash-partitioned by key.
    pub(crate) fn receive(
        &mut self,
        feeds: &[FragmentId],
        schema: SchemaRef,
        hash: Vec<usize>,
    ) -> Result<OpenFragment> {
        let parallelism = if hash.is_empty() { Parallelism::Single } else { Parallelism::Default };
        let columns: Vec<usize> = (0..schema.fields().len()).collect();
        self.begin(schema, parallelism, |b, id| {
            let dispatch = if hash.is_empty() { Dispatch::Single } else { Dispatch::Hash(hash) };
            let edges = feeds
                .iter()
                .map(|f| b.edge(EdgeFrom::Fragment(*f), id, columns.clone(), dispatch.clone()))
                .collect();
            Ok((FragmentHead::Receive { edges }, None))
        })
    }

    pub(crate) fn finish(mut self, output: Option<FragmentId>) -> FragmentGraph {
        let name = format!("{}_errors", self.name);
        self.push_table(ERRORS_TABLE, name, errors_schema(), ERRORS_KEY.to_vec(), 0);
        self.tables.sort_by_key(|t| t.id);
        FragmentGraph {
            fragments: self.fragments,
            edges: self.edges,
            tables: self.tables,
            output,
            errors_table: ERRORS_TABLE,
            expiries: self.expiries,
        }
    }

    pub(crate) fn feed(&mut self, plan: &StreamPlan) -> Result<UpstreamFragment> {
        if let StreamOp::Select { columns } = &plan.op {
            let inner = self.feed(&plan.inputs[0])?;
            return Ok(UpstreamFragment {
                from: inner.from,
                columns: columns.iter().map(|c| inner.columns[*c]).collect(),
            });
        }
        let from = match self.shared_fragment(plan)? {
            Some(fragment) => fragment,
            None => self.open(plan).map(|open| self.close(open))?,
        };
        Ok(UpstreamFragment { from, columns: (0..plan.schema.len()).collect() })
    }

    /// The fragment whose chain ends with the plan's node.
    pub(crate) fn open(&mut self, plan: &StreamPlan) -> Result<OpenFragment> {
        let Some(from) = self.shared_fragment(plan)? else { return self.open_node(plan) };
        self.begin(plan.arrow_schema(), Parallelism::Single, |builder, id| {
            let edge = builder.edge(
                EdgeFrom::Fragment(from),
                id,
                (0..plan.schema.len()).collect(),
                Dispatch::NoShuffle,
            );
            Ok((FragmentHead::Receive { edges: vec![edge] }, Some(Parallelism::SameAs(edge))))
        })
    }

    pub(crate) fn open_node(&mut self, plan: &StreamPlan) -> Result<OpenFragment> {
        let schema = plan.arrow_schema();
        match &plan.op {
            StreamOp::Source { relation, row_id } => self.open_source(relation, *row_id, schema),
            // No inputs: the fragment receives only barriers.
            StreamOp::Nothing => self.begin(schema, Parallelism::Single, |_, _| {
                Ok((FragmentHead::Receive { edges: Vec::new() }, None))
            }),
            StreamOp::Backfill { relation, columns } => {
                self.open_backfill(relation, columns, schema)
            }
            StreamOp::Filter { predicate } => {
                self.chain(plan, OperatorKind::Filter { predicate: predicate.clone() })
            }
            StreamOp::Project { exprs } => {
                self.chain(plan, OperatorKind::Project { exprs: exprs.clone() })
            }
            StreamOp::Select { columns } => {
                let input = &plan.inputs[0].schema;
                let exprs =
                    columns.iter().map(|c| column_expr(*c, &input[*c])).collect::<Result<_>>()?;
                self.chain(plan, OperatorKind::Project { exprs })
            }
            StreamOp::Agg { group, calls, .. } => self.open_aggregate(plan, group, calls),
            StreamOp::GroupAgg { group, calls } => self.open_group_aggregate(plan, group, calls),
            StreamOp::Expand { lists } => {
                self.chain(plan, OperatorKind::Expand(ExpandNode { lists: lists.clone() }))
            }
            StreamOp::Unnest(unnest) => self.chain(plan, OperatorKind::Unnest(unnest.clone())),
            StreamOp::Window { rows, functions, .. } => self.open_window(plan, rows, functions),
            StreamOp::Union => {
                let feeds = plan.inputs.iter().map(|i| self.feed(i)).collect::<Result<Vec<_>>>()?;
                self.open_receive(feeds, Dispatch::Forward, Parallelism::Default, schema)
            }
            StreamOp::Exchange { hash } => self.open_exchange(plan, hash),
            StreamOp::Recursion { distinct, steps } => self.open_recursion(plan, *distinct, steps),
            StreamOp::Recursive { name } => Err(Error::internal(format!(
                "the recursive query {name} is read outside its recursive term"
            ))),
            other => match other.description() {
                Some(description) => description.open(self, plan),
                None => Err(Error::internal("a stream operator has no fragment")),
            },
        }
    }

    fn open_group_aggregate(
        &mut self,
        plan: &StreamPlan,
        group: &[usize],
        calls: &[Expr],
    ) -> Result<OpenFragment> {
        // An invalid constant argument must fail the statement.
        let input = plan.inputs[0].arrow_schema();
        calls.iter().try_for_each(|c| aggregates::check(&c.bytes, &input))?;
        let order = PartitionOrder { partition: group.to_vec(), order: Vec::new(), ties: None };
        let rows = self.ordered(plan, "group_agg", &order);
        let given = vec![Field::new("given", DataType::Boolean, false)];
        let global = group.is_empty().then(|| self.table("given", given, Vec::new(), 0));
        let node = GroupAggNode { rows, calls: calls.to_vec(), global };
        self.chain(plan, OperatorKind::GroupAgg(Box::new(node)))
    }

    pub(crate) fn open_top(&mut self, plan: &StreamPlan, top: &TopOp) -> Result<OpenFragment> {
        let rows = self.ordered(plan, "top", &top.rows);
        let append_only = plan.inputs[0].append_only;
        let TopOp { rank, offset, limit, numbered, .. } = *top;
        let node = TopNNode { rows, rank, offset, limit, numbered, append_only };
        self.chain(plan, OperatorKind::Top(Box::new(node)))
    }

    fn open_window(
        &mut self,
        plan: &StreamPlan,
        rows: &PartitionOrder,
        functions: &[Expr],
    ) -> Result<OpenFragment> {
        let input = plan.inputs[0].arrow_schema();
        functions.iter().try_for_each(|f| CompiledWindow::compile(&f.bytes, &input).map(|_| ()))?;
        let rows = self.ordered(plan, "window", rows);
        let node = WindowNode { rows, functions: functions.to_vec() };
        self.chain(plan, OperatorKind::Window(Box::new(node)))
    }

    fn open_exchange(&mut self, plan: &StreamPlan, hash: &[usize]) -> Result<OpenFragment> {
        let input = &plan.inputs[0];
        let feeds = match &input.op {
            StreamOp::Union => {
                input.inputs.iter().map(|i| self.feed(i)).collect::<Result<Vec<_>>>()?
            }
            _ => vec![self.feed(input)?],
        };
        let parallelism = if hash.is_empty() { Parallelism::Single } else { Parallelism::Default };
        self.open_receive(feeds, dispatch(hash), parallelism, plan.arrow_schema())
    }

    pub(crate) fn open_as_of_join(
        &mut self,
        plan: &StreamPlan,
        join: &AsOfOp,
    ) -> Result<OpenFragment> {
        let rows = OrderedRows {
            peers: join.rows.partition.len() + 2,
            ..self.ordered(plan, "asof", &join.rows)
        };
        let node = AsOfNode { rows, is_inclusive: join.is_inclusive, values: join.values.clone() };
        self.chain(plan, OperatorKind::AsOfJoin(Box::new(node)))
    }

    pub(crate) fn chain(&mut self, plan: &StreamPlan, kind: OperatorKind) -> Result<OpenFragment> {
        let tables = kind.tables();
        if !tables.is_empty() {
            self.expire(plan, &[tables]);
        }
        let mut open = self.open(&plan.inputs[0])?;
        self.push(&mut open, kind, plan.arrow_schema());
        Ok(open)
    }

    pub(crate) fn open_receive(
        &mut self,
        feeds: Vec<UpstreamFragment>,
        dispatch: Dispatch,
        parallelism: Parallelism,
        schema: SchemaRef,
    ) -> Result<OpenFragment> {
        self.begin(schema, parallelism, |b, id| {
            let edges = feeds
                .into_iter()
                .map(|f| b.edge(EdgeFrom::Fragment(f.from), id, f.columns, dispatch.clone()))
                .collect();
            Ok((FragmentHead::Receive { edges }, None))
        })
    }

    pub(crate) fn open_source(
        &mut self,
        relation: &Relation,
        row_id: bool,
        schema: SchemaRef,
    ) -> Result<OpenFragment> {
        let spec = relation
            .spec()
            .cloned()
            .ok_or_else(|| Error::internal(format!("source {} has no connector", relation.name)))?;
        let fields = vec![
            Field::new("split", DataType::Utf8, false),
            Field::new("offset", DataType::Utf8, false),
        ];
        let offsets = self.table("offsets", fields, vec![0], 0);
        let head_schema = eddyline_protocol::catalog::schema_of(&spec.columns);
        let id = relation.id;
        let mut open = self.begin(head_schema, Parallelism::Default, |_, _| {
            Ok((FragmentHead::Source { relation: id, spec, offsets }, None))
        })?;
        if row_id {
            self.push(&mut open, OperatorKind::RowId, schema);
        }
        Ok(open)
    }

    fn open_backfill(
        &mut self,
        relation: &Relation,
        columns: &[usize],
        schema: SchemaRef,
    ) -> Result<OpenFragment> {
        let fields = vec![
            Field::new("vnode", DataType::Int32, false),
            Field::new("position", DataType::Binary, true),
            Field::new("done", DataType::Boolean, false),
        ];
        let progress = self.table("progress", fields, vec![0], 1);
        let table = relation
            .table
            .ok_or_else(|| Error::internal(format!("relation {} has no table", relation.name)))?;
        let (upstream, all, columns) =
            (relation.id, (0..relation.columns.len()).collect(), columns.to_vec());
        self.begin(schema, Parallelism::Single, |b, id| {
            let edge = b.edge(EdgeFrom::Relation(upstream), id, all, Dispatch::NoShuffle);
            Ok((
                FragmentHead::Backfill { edge, upstream, table, columns, progress },
                Some(Parallelism::SameAs(edge)),
            ))
        })
    }

    /// The state of an ordered operator: the input's columns and each row's multiplicity.
    fn ordered(&mut self, plan: &StreamPlan, what: &str, rows: &PartitionOrder) -> OrderedRows {
        let input = &plan.inputs[0];
        let mut fields = input.schema.clone();
        fields.push(Field::new("_weight", DataType::Int64, false));
        let mut key: Vec<KeyColumn> = rows
            .partition
            .iter()
            .copied()
            .map(KeyColumn::ascending)
            .chain(rows.order.clone())
            .collect();
        let peers = key.len();
        let ties = rows.ties.clone().unwrap_or_else(|| (0..input.schema.len()).collect());
        key.extend(
            ties.into_iter()
                .filter(|t| key.iter().all(|k| k.column != *t))
                .map(KeyColumn::ascending)
                .collect::<Vec<_>>(),
        );
        let distribution = match &input.dist {
            RowDistribution::Hash(hash) => hash.len(),
            RowDistribution::Single | RowDistribution::Any => 0,
        };
        let state = self.table(what, fields, Vec::new(), distribution);
        if let Some(table) = self.tables.last_mut() {
            table.key = key;
        }
        OrderedRows {
            partition: rows.partition.clone(),
            peers,
            repeats: rows.ties.is_none(),
            state,
        }
    }

    pub(crate) fn open_join(
        &mut self,
        plan: &StreamPlan,
        join: &HashJoinOp,
    ) -> Result<OpenFragment> {
        let mut feeds = Vec::new();
        for input in &plan.inputs {
            let StreamOp::Exchange { hash } = &input.op else {
                return Err(Error::internal("a join's input is not spread"));
            };
            feeds.push((self.feed(&input.inputs[0])?, hash.clone()));
        }
        let single = feeds.iter().all(|(_, hash)| hash.is_empty());
        let keys = [&join.left_keys, &join.right_keys];
        let parallelism = if single { Parallelism::Single } else { Parallelism::Default };
        self.begin(plan.arrow_schema(), parallelism, |b, id| {
            let mut sides = Vec::new();
            for ((feed, hash), (input, keys)) in feeds.into_iter().zip(plan.inputs.iter().zip(keys))
            {
                let edge = b.edge(EdgeFrom::Fragment(feed.from), id, feed.columns, dispatch(&hash));
                sides.push(b.side(
                    edge,
                    &input.schema,
                    keys,
                    input.key.as_deref(),
                    input.append_only,
                    single,
                ));
            }
            b.expire(plan, &sides.iter().map(|side| vec![side.state]).collect::<Vec<_>>());
            Ok((FragmentHead::Join(Box::new(join_node(join, sides)?)), None))
        })
    }

    /// One input of a join, with its state.
    fn side(
        &mut self,
        edge: EdgeId,
        schema: &[Field],
        keys: &[usize],
        key: Option<&[usize]>,
        append_only: bool,
        single: bool,
    ) -> JoinSide {
        let stream_key = key.unwrap_or_default().to_vec();
        let mut fields = schema.to_vec();
        let mut state_key = keys.to_vec();
        let rest: Vec<usize> =
            if stream_key.is_empty() { (0..fields.len()).collect() } else { stream_key.clone() };
        state_key.extend(rest.into_iter().filter(|c| !keys.contains(c)));
        fields.push(Field::new("_weight", DataType::Int64, false));
        let state = self.table("join", fields, state_key, if single { 0 } else { keys.len() });
        JoinSide {
            edge,
            schema: Arc::new(Schema::new(schema.to_vec())),
            keys: keys.to_vec(),
            stream_key,
            append_only,
            state,
        }
    }

    fn open_recursion(
        &mut self,
        plan: &StreamPlan,
        distinct: bool,
        steps: &[RecursiveStep],
    ) -> Result<OpenFragment> {
        let mut feeds = Vec::new();
        for input in &plan.inputs {
            feeds.push(self.feed(if let StreamOp::Exchange { .. } = &input.op {
                &input.inputs[0]
            } else {
                input
            })?);
        }
        self.begin(plan.arrow_schema(), Parallelism::Single, |b, id| {
            let edges = feeds
                .into_iter()
                .map(|f| b.edge(EdgeFrom::Fragment(f.from), id, f.columns, Dispatch::Single))
                .collect::<Vec<_>>();
            let mut state = plan.schema.clone();
            if !distinct {
                state.push(Field::new("_level", DataType::Int64, false));
            }
            let key = (0..state.len()).collect();
            state.extend(
                ["_held", "_founded", "_other", "_round", "_latest"]
                    .map(|name| Field::new(name, DataType::Int64, false)),
            );
            let state = b.table("recursion", state, key, 0);
            let mut input = plan.schema.clone();
            input.push(Field::new("_round", DataType::Int64, true));
            let mut others = edges.iter().zip(&plan.inputs).skip(1);
            let mut nodes = Vec::new();
            for step in steps {
                let kind = match &step.kind {
                    RecursiveStepOp::Linear(kind) => RecursionStepKind::Linear(kind.clone()),
                    RecursiveStepOp::Join { join, port } => {
                        let (edge, other) = others
                            .next()
                            .ok_or_else(|| Error::internal("a recursion's join needs its input"))?;
                        let keys = [&join.left_keys, &join.right_keys];
                        let own = b.side(edges[0], &input, keys[*port], None, false, true);
                        let other = b.side(
                            *edge,
                            &other.schema,
                            keys[1 - port],
                            other.key.as_deref(),
                            other.append_only,
                            true,
                        );
                        let sides = if *port == 0 { vec![own, other] } else { vec![other, own] };
                        RecursionStepKind::Join {
                            join: Box::new(join_node(join, sides)?),
                            port: *port,
                        }
                    }
                };
                input = step.schema.clone();
                nodes.push(RecursionStep {
                    kind,
                    schema: Arc::new(Schema::new(step.schema.clone())),
                });
            }
            Ok((
                FragmentHead::Recursion(Box::new(RecursionNode {
                    first: edges[0],
                    distinct,
                    steps: nodes,
                    state,
                })),
                None,
            ))
        })
    }
}

fn join_node(join: &HashJoinOp, sides: Vec<JoinSide>) -> Result<JoinNode> {
    let [left, right] =
        <[JoinSide; 2]>::try_from(sides).map_err(|_| Error::internal("a join needs two inputs"))?;
    let (residual, output) = (join.residual.clone(), join.output.clone());
    Ok(JoinNode { kind: join.kind, left, right, null_equal: join.null_equal, residual, output })
}

pub(crate) fn dispatch(hash: &[usize]) -> Dispatch {
    if hash.is_empty() { Dispatch::Single } else { Dispatch::Hash(hash.to_vec()) }
}

/// The job of a materialized view: the tree, an exchange by its key, and the table.
pub(crate) fn view_job(
    tree: StreamPlan,
    names: &[String],
    relation: &Relation,
) -> Result<PlannedJob> {
    let visible = names.len();
    // Hidden columns that are no part of the key are of no use here.
    let mut kept: Vec<usize> = (0..visible).collect();
    kept.extend(tree.key.iter().flatten().filter(|k| **k >= visible));
    kept.dedup();
    let mut tree = tree.select(kept);
    let multiset = tree.key.is_none();
    let key: Vec<usize> = tree.key.clone().unwrap_or_else(|| (0..tree.schema.len()).collect());
    let placed = match &tree.dist {
        RowDistribution::Single => Some(Vec::new()),
        RowDistribution::Hash(hash) if hash.iter().all(|h| key.contains(h)) => Some(hash.clone()),
        RowDistribution::Hash(_) | RowDistribution::Any => None,
    };
    let first = match placed {
        Some(hash) => hash,
        None => {
            tree = tree.exchange(key.clone());
            key.clone()
        }
    };
    let mut ordered = first.clone();
    ordered.extend(key.iter().filter(|k| !first.contains(k)));
    let mut taken = names.to_vec();
    for (position, field) in tree.schema.iter_mut().enumerate() {
        let name =
            names.get(position).cloned().unwrap_or_else(|| hidden_name(&taken, field.name()));
        taken.push(name.clone());
        *field = field.clone().with_name(name);
    }
    let mut builder = GraphBuilder::for_query(relation, &tree);
    let mut open = builder.open_tree(&tree)?;
    let watermarked = builder.publish_watermarks(&mut open, &tree, visible);
    let mut fields = tree.schema.clone();
    if multiset {
        fields.push(Field::new("_weight", DataType::Int64, false));
    }
    builder.push_table(
        MAIN_TABLE,
        relation.name.clone(),
        Arc::new(Schema::new(fields)),
        ordered.clone(),
        first.len(),
    );
    let mode = if multiset { MaterializeMode::Multiset } else { MaterializeMode::Keyed };
    let node = MaterializeNode { relation: NEW_RELATION, table: MAIN_TABLE, mode };
    builder.push(&mut open, OperatorKind::Materialize(node), tree.arrow_schema());
    let output = builder.close(open);
    let columns = tree
        .schema
        .iter()
        .enumerate()
        .map(|(i, f)| ColumnDef {
            nullable: f.is_nullable(),
            hidden: i >= visible,
            ..ColumnDef::new(f.name(), f.data_type().clone())
        })
        .collect();
    let append_only = tree.append_only;
    let key = if multiset { Vec::new() } else { ordered };
    Ok(PlannedJob {
        graph: builder.finish(Some(output)),
        columns,
        key,
        append_only,
        watermarked,
        tree,
    })
}

/// A name for a hidden column that no other one has.
fn hidden_name(taken: &[String], preferred: &str) -> String {
    let preferred = eddyline_sql::bind_output_name(preferred);
    let plain = preferred.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let base = if !plain {
        "_key".to_string()
    } else if preferred.starts_with('_') {
        preferred.to_string()
    } else {
        format!("_{preferred}")
    };
    if !taken.contains(&base) {
        return base;
    }
    (1..)
        .map(|n| format!("{base}_{n}"))
        .find(|n| !taken.contains(n))
        .expect("there are finitely many names")
}
