//! What must hold in every fragment graph that the planner makes.

use arrow::datatypes::{DataType, Schema};
use eddyline_expr::CompiledExpr;
use eddyline_protocol::plan::OrderedRows;
use eddyline_protocol::{
    Dispatch, EdgeFrom, Fragment, FragmentGraph, FragmentHead, OperatorKind, OperatorNode,
};

/// Checks a graph's invariants: valid column positions, compilable expressions, matching edges and
/// distribution keys.
pub(crate) fn check_graph(graph: &FragmentGraph) {
    check_edges(graph);
    let mut done = Vec::new();
    for fragment in &graph.fragments {
        for edge in graph.edges.iter().filter(|e| e.to == fragment.id) {
            if let EdgeFrom::Fragment(f) = edge.from {
                assert!(done.contains(&f), "fragment {} comes after what feeds it", fragment.id);
            }
        }
        done.push(fragment.id);
        check_head(graph, fragment);
        let mut schema = &fragment.head_schema;
        for node in &fragment.chain {
            check_operator(graph, node, schema);
            schema = &node.schema;
        }
    }
    for table in &graph.tables {
        assert!(table.key.iter().all(|k| k.column < table.schema.fields().len()));
        table.key_codec().expect("the key has a codec");
    }
}

fn types(schema: &Schema) -> Vec<DataType> {
    schema.fields().iter().map(|f| f.data_type().clone()).collect()
}

fn check_edges(graph: &FragmentGraph) {
    let width = |from: &EdgeFrom| match from {
        EdgeFrom::Fragment(f) => {
            graph.fragments.iter().find(|x| x.id == *f).map(|f| f.output_schema().fields().len())
        }
        EdgeFrom::Relation(_) => None,
    };
    for edge in &graph.edges {
        if let Some(width) = width(&edge.from) {
            assert!(
                edge.columns.iter().all(|c| *c < width),
                "edge {} has columns its sender has",
                edge.id
            );
        }
        if let Dispatch::Hash(columns) = &edge.dispatch {
            assert!(
                columns.iter().all(|c| *c < edge.columns.len()),
                "edge {} hashes columns it has",
                edge.id
            );
        }
        assert!(graph.fragments.iter().any(|f| f.id == edge.to), "edge {} has a receiver", edge.id);
    }
}

fn check_head(graph: &FragmentGraph, fragment: &Fragment) {
    let schema = &fragment.head_schema;
    match &fragment.head {
        FragmentHead::Receive { edges } => {
            for id in edges {
                let edge = graph.edges.iter().find(|e| e.id == *id).expect("the edge exists");
                if let EdgeFrom::Fragment(f) = edge.from {
                    let sender = graph
                        .fragments
                        .iter()
                        .find(|x| x.id == f)
                        .expect("the sender exists")
                        .output_schema();
                    let sent: Vec<_> =
                        edge.columns.iter().map(|c| sender.field(*c).data_type().clone()).collect();
                    assert_eq!(sent, types(schema), "types over edge {id}");
                }
            }
        }
        FragmentHead::Join(join) => {
            let both: Vec<_> = join
                .left
                .schema
                .fields()
                .iter()
                .chain(join.right.schema.fields())
                .cloned()
                .collect();
            let out: Vec<_> = join.output.iter().map(|c| both[*c].data_type().clone()).collect();
            assert_eq!(out, types(schema), "join output");
            if let Some(residual) = &join.residual {
                let both = Schema::new(both);
                let compiled =
                    CompiledExpr::compile(&residual.bytes, &both).expect("the residual compiles");
                assert_eq!(*compiled.data_type(), DataType::Boolean);
            }
            for side in [&join.left, &join.right] {
                let table = graph.table(side.state).expect("the state table exists");
                assert_eq!(table.key_columns()[..side.keys.len()], side.keys[..]);
                assert_eq!(table.schema.fields().len(), side.schema.fields().len() + 1);
            }
        }
        FragmentHead::Recursion(recursion) => {
            let mut wanted = types(schema);
            wanted.push(DataType::Int64);
            assert!(
                recursion.steps.last().is_none_or(|s| types(&s.schema) == wanted),
                "the recursive term gives rows of the result"
            );
            let state = graph.table(recursion.state).expect("the state table exists");
            assert_eq!(
                state.schema.fields().len(),
                schema.fields().len() + 5 + usize::from(!recursion.distinct)
            );
        }
        _ => {}
    }
}

fn check_ordered_rows(graph: &FragmentGraph, rows: &OrderedRows, schema: &Schema) {
    let state = graph.table(rows.state).expect("the state table exists");
    assert_eq!(state.schema.fields().len(), schema.fields().len() + 1);
    assert_eq!(rows.partition[..], state.key_columns()[..rows.partition.len()]);
    assert!(rows.peers <= state.key.len());
}

/// `schema` is that of the operator's input.
fn check_operator(graph: &FragmentGraph, node: &OperatorNode, schema: &Schema) {
    let width = node.schema.fields().len();
    let input_width = schema.fields().len();
    match &node.kind {
        OperatorKind::Project { exprs } => {
            assert_eq!(exprs.len(), width);
            for (expr, field) in exprs.iter().zip(node.schema.fields()) {
                let compiled = CompiledExpr::compile(&expr.bytes, schema).expect("it compiles");
                assert_eq!(compiled.data_type(), field.data_type(), "{}", expr.text);
            }
        }
        OperatorKind::Filter { predicate } => {
            let compiled = CompiledExpr::compile(&predicate.bytes, schema).expect("it compiles");
            assert_eq!(*compiled.data_type(), DataType::Boolean);
        }
        OperatorKind::HashAgg(agg) => {
            let state = graph.table(agg.state).expect("the state table exists");
            for (i, g) in agg.group.iter().enumerate() {
                assert_eq!(state.schema.field(i).data_type(), schema.field(*g).data_type());
                assert_eq!(node.schema.field(i).data_type(), schema.field(*g).data_type());
            }
            assert_eq!(width, agg.group.len() + agg.calls.len());
        }
        OperatorKind::Top(top) => check_ordered_rows(graph, &top.rows, schema),
        OperatorKind::Window(window) => check_ordered_rows(graph, &window.rows, schema),
        OperatorKind::Materialize(m) => {
            let table = graph.table(m.table).expect("the table exists");
            assert!(table.distribution <= table.key.len());
            for (a, b) in table.schema.fields().iter().zip(schema.fields()) {
                assert_eq!(a.data_type(), b.data_type());
            }
        }
        OperatorKind::GroupAgg(agg) => {
            assert_eq!(width, agg.rows.partition.len() + agg.calls.len());
            assert_eq!(agg.global.is_some(), agg.rows.partition.is_empty());
        }
        OperatorKind::Expand(expand) => {
            assert!(expand.lists.iter().all(|l| l.len() == width))
        }
        OperatorKind::Unnest(u) => assert_eq!(u.columns.len() + usize::from(u.numbered), width),
        OperatorKind::AsOfJoin(join) => assert_eq!(width, input_width + join.values.len()),
        OperatorKind::Watermark(_)
        | OperatorKind::LateRows(_)
        | OperatorKind::DeriveWatermarks(_)
        | OperatorKind::DynamicFilter(_) => {
            assert_eq!(types(&node.schema), types(schema));
        }
        OperatorKind::PartialAgg(agg) => {
            assert!(agg.calls.iter().all(|call| call.multiset.is_none()))
        }
        OperatorKind::Embed(_) => {
            assert_eq!(width, input_width + 1)
        }
        OperatorKind::FunctionCall(call) => {
            assert!(call.arguments.iter().all(|column| *column < input_width))
        }
        OperatorKind::History(_) => {
            assert_eq!(width, input_width + 2)
        }
        OperatorKind::RowId | OperatorKind::Sink { .. } | OperatorKind::VectorIndex(_) => {}
    }
}
