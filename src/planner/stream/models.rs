//! Plans of the operators that serve models: vector indexes, model calls and the history of a
//! relation.

use super::description::StreamOpDescription;
use super::fragment::{GraphBuilder, OpenFragment, PlannedJob, view_job};
use super::lower::{expression, filter_plan, project_plan};
use super::plan::{RowDistribution, StreamOp, StreamPlan, column_expr};
use crate::ddl::index_methods::dimensions;
use arrow::datatypes::{DataType, Field};
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::{Expr as Logical, lit};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::walk::WalkTree;
use eddyline_hnsw::HnswParams;
use eddyline_protocol::catalog::IndexDef;
use eddyline_protocol::constraint::{IndexMethod, KeyPart};
use eddyline_protocol::plan::{EmbedNode, HistoryNode, SegmentHead, VectorIndexNode};
use eddyline_protocol::{ConnectorSpec, OperatorKind, Relation};
use eddyline_sql::bind::expr::embeddings::{ModelCalls, as_call, endpoint_of, replace_calls};
use eddyline_types::{Error, Result};
use std::collections::BTreeMap;

/// The planner's counterparts of the plan nodes with the same names.
#[derive(Clone, Debug)]
pub(crate) enum ModelOp {
    VectorIndex(HnswParams),
    Embed { text: usize, endpoint: ConnectorSpec },
    History,
}

impl ModelOp {
    /// The operator over all rows of a plan, with some more columns.
    fn above(self, input: StreamPlan, appended: impl IntoIterator<Item = Field>) -> StreamPlan {
        let input =
            if input.dist == RowDistribution::Single { input } else { input.exchange(Vec::new()) };
        let mut plan =
            StreamPlan { append_only: false, ..input.above(StreamOp::Model(Box::new(self))) };
        plan.schema.extend(appended);
        plan
    }
}

impl StreamOpDescription for ModelOp {
    fn open(&self, graph: &mut GraphBuilder, plan: &StreamPlan) -> Result<OpenFragment> {
        graph.open_model(plan, self)
    }

    fn explain(&self, _plan: &StreamPlan) -> String {
        match self {
            ModelOp::VectorIndex(shape) => format!("VectorIndex {}", shape.distance.names()[3]),
            ModelOp::Embed { endpoint, .. } => {
                let action =
                    if endpoint.chat_result().is_some() { "Chat with" } else { "Embed by" };
                format!("{action} {}", endpoint.options.get("model").map_or("", String::as_str))
            }
            ModelOp::History => "History".into(),
        }
    }
}

/// The job of an index that is no B-tree, over all rows and columns of its table.
pub(super) fn plan_index(
    index: &Relation,
    table: &Relation,
    of: &IndexDef,
    rows: StreamPlan,
) -> Result<PlannedJob> {
    let tree = match (&of.details.method, of.keys().swap_remove(0)) {
        (&IndexMethod::Hnsw { distance, m, ef_construction }, key) => {
            let op = ModelOp::VectorIndex(HnswParams {
                distance,
                dimensions: dimensions(table, &key)?,
                m,
                ef_construction,
            });
            let vectors = match key.value {
                KeyPart::Column(column) => rows.select([&[column], table.key.as_slice()].concat()),
                KeyPart::Expression(value) => {
                    let row_key = table.key.iter().map(|at| column_expr(*at, &rows.schema[*at]));
                    let values =
                        [Ok(value.expr)].into_iter().chain(row_key).collect::<Result<_>>()?;
                    super::term_index::numbered_projection(rows, values)?
                }
            };
            let graph = op.above(vectors, []);
            StreamPlan { schema: SegmentHead::fields(), key: Some(vec![0]), ..graph }
        }
        _ => {
            // The catalog shows a column for each key.
            let key = Some((0..of.keys().len()).collect());
            let none = filter_plan(
                rows.select(vec![table.key[0]; of.keys().len()]),
                expression(&lit(false), &DFSchema::empty())?,
            );
            StreamPlan { key, ..none }.exchange(Vec::new())
        }
    };
    let name = |(at, field): (usize, &Field)| {
        if matches!(tree.op, StreamOp::Model(_)) {
            field.name().clone()
        } else {
            format!("key{}", at + 1)
        }
    };
    let names: Vec<String> = tree.schema.iter().enumerate().map(name).collect();
    view_job(tree, &names, index)
}

/// All versions of the rows of a scan that has all columns: those `wanted` of them and of the
/// period, then the key.
pub(super) fn history(rows: StreamPlan, mut wanted: Vec<usize>) -> Result<StreamPlan> {
    let keyless = || {
        Error::unsupported("history() of a view whose rows may repeat is not supported")
            .with_hint("Let its query GROUP BY a key.")
    };
    let key = [rows.key.clone().ok_or_else(keyless)?, vec![rows.schema.len()]].concat();
    wanted.extend(key.iter().filter(|column| !wanted.contains(column)).collect::<Vec<_>>());
    Ok(StreamPlan { key: Some(key), ..ModelOp::History.above(rows, HistoryNode::period_fields()) }
        .select(wanted))
}

/// Computes the model calls in some expressions below them, and makes the expressions read those
/// columns. Returns the plan with the names of its columns.
pub(super) fn embed(
    mut input: StreamPlan,
    schema: &DFSchema,
    exprs: &mut [Logical],
) -> Result<(StreamPlan, DFSchema)> {
    let name = |at: usize| format!("eddy_column_{at}");
    let column = |at: usize| Logical::Column(Column::new_unqualified(name(at)));
    let width = input.schema.len();
    let mut calls = ModelCalls::default();
    // Each call adds a column for its text and one for its result.
    let result = |at: usize| column(width + 2 * at + 1);
    // The conditions under which a call's result is final: its own, and those of the calls that it
    // reads.
    let mut arrivals: BTreeMap<usize, Vec<Logical>> = BTreeMap::new();
    let mut replace = |call: Logical, conditions: &[Logical]| {
        let (mut awaited, mut settled) = (Vec::new(), Vec::new());
        // A pending result is NULL, which must neither decide a condition nor become part of a
        // text.
        for (position, expr) in
            conditions.iter().chain(as_call(&call).map(|[_, text]| text)).enumerate()
        {
            for arrival in arrivals
                .iter()
                .filter(|(at, _)| expr.has(|part| *part == result(**at)))
                .flat_map(|(_, all)| all)
            {
                if !awaited.contains(arrival) {
                    awaited.push(arrival.clone());
                    settled.push(arrival.clone());
                }
            }
            settled.extend(conditions.get(position).cloned());
        }
        let at = calls.add(call, settled, !awaited.is_empty());
        awaited.push(
            result(at).is_not_null().or(column(width + 2 * at).not_eq(lit("")).is_not_true()),
        );
        arrivals.entry(at).or_insert(awaited);
        Ok(result(at))
    };
    for expr in exprs {
        *expr = replace_calls(std::mem::take(expr), &[], &mut replace).map_err(from_datafusion)?;
    }
    let extended = |input: &StreamPlan| {
        let added = input
            .schema
            .iter()
            .enumerate()
            .skip(schema.fields().len())
            .map(|(at, field)| field.clone().with_name(name(at)));
        DFSchema::from_unqualified_fields(added.collect(), arrow::datatypes::Metadata::new())
            .and_then(|added| schema.join(&added))
            .map_err(from_datafusion)
    };
    for (call, text) in calls.texts() {
        let (count, mut fields) = (input.schema.len(), input.schema.clone());
        let own = fields.iter().enumerate().map(|(at, field)| column_expr(at, field));
        let exprs = own.chain([expression(&text, &extended(&input)?)]).collect::<Result<_>>()?;
        fields.push(Field::new("_text", DataType::Utf8, true));
        let texts = project_plan(
            input,
            exprs,
            (0..count).map(Some).chain([None]).collect(),
            fields,
            false,
        )?;
        let endpoint = endpoint_of(call)?;
        let name = if endpoint.chat_result().is_some() { "_answer" } else { "_embedding" };
        let result = Field::new(name, endpoint.model_result_type(), true);
        input = ModelOp::Embed { text: count, endpoint }.above(texts, [result]);
    }
    let schema = extended(&input)?;
    Ok((input, schema))
}

impl GraphBuilder {
    pub(super) fn open_model(&mut self, plan: &StreamPlan, op: &ModelOp) -> Result<OpenFragment> {
        let input = &plan.inputs[0];
        let kind = match op {
            ModelOp::VectorIndex(shape) => OperatorKind::VectorIndex(Box::new(VectorIndexNode {
                shape: *shape,
                pages: self.table("pages", VectorIndexNode::page_fields(), vec![0, 1], 0),
                entries: self.table("entries", VectorIndexNode::entry_fields(), vec![0, 1], 0),
            })),
            ModelOp::Embed { text, endpoint } => OperatorKind::Embed(Box::new(EmbedNode {
                text: *text,
                endpoint: endpoint.clone(),
                contents: self.table(
                    endpoint.chat_result().map_or("embeddings", |_| "answers"),
                    EmbedNode::content_fields(endpoint),
                    vec![0],
                    0,
                ),
                waiting: self.table(
                    "waiting",
                    EmbedNode::waiting_fields(&input.schema),
                    vec![0, 1, 2],
                    0,
                ),
                usage: endpoint
                    .chat_result()
                    .map(|_| self.table("usage", EmbedNode::usage_fields(), vec![0], 0)),
            })),
            ModelOp::History => {
                let (key, [valid_from, _]) =
                    (input.key.clone().unwrap_or_default(), HistoryNode::period_fields());
                let fields = key
                    .iter()
                    .map(|column| input.schema[*column].clone().with_nullable(true))
                    .chain([valid_from])
                    .collect();
                OperatorKind::History(Box::new(HistoryNode {
                    state: self.table("history", fields, (0..key.len()).collect(), 0),
                    key,
                }))
            }
        };
        self.chain(plan, kind)
    }
}
