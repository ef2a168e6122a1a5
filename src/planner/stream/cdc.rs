//! The jobs of change data capture: see [`eddyline_protocol::cdc`].

use super::MAIN_TABLE;
use super::fragment::GraphBuilder;
use eddyline_protocol::catalog::schema_of;
use eddyline_protocol::cdc::stream_columns;
use eddyline_protocol::plan::{CdcNode, MaterializeMode, MaterializeNode, Parallelism};
use eddyline_protocol::{Dispatch, EdgeFrom, FragmentGraph, FragmentHead, OperatorKind, Relation};
use eddyline_sql::statement::NEW_RELATION;
use eddyline_types::{ObjectId, Result};

/// One shard reads the log. The tables' jobs attach to it.
pub(crate) fn plan_source(source: &Relation) -> Result<FragmentGraph> {
    let mut builder = GraphBuilder::new(source);
    let mut open = builder.open_source(source, false, schema_of(&stream_columns()))?;
    open.fragment.parallelism = Parallelism::Single;
    let output = builder.close(open);
    Ok(builder.finish(Some(output)))
}

/// Packets of the source, and statements if the table has a key, go into the table.
pub(crate) fn plan_table(
    table: &Relation,
    source: ObjectId,
    distribution: usize,
) -> Result<FragmentGraph> {
    let (mut builder, stored, spec) =
        (GraphBuilder::new(table), table.schema(), table.spec().cloned().unwrap_or_default());
    let mut statements = None;
    if !spec.key.is_empty() && !table.append_only {
        let open = builder.begin(stored.clone(), Parallelism::Single, |_, _| {
            Ok((FragmentHead::Dml { relation: NEW_RELATION }, None))
        })?;
        statements = Some(builder.close(open));
    }
    let marks = builder.table("marks", CdcNode::mark_fields(), vec![0], 0);
    let mut open = builder.begin(stored.clone(), Parallelism::Single, |builder, id| {
        let mut edges = vec![builder.edge(
            EdgeFrom::Relation(source),
            id,
            (0..stream_columns().len()).collect(),
            Dispatch::Addressed,
        )];
        edges.extend(statements.map(|from| {
            builder.edge(
                EdgeFrom::Fragment(from),
                id,
                (0..stored.fields().len()).collect(),
                Dispatch::Single,
            )
        }));
        Ok((FragmentHead::Cdc(Box::new(CdcNode { edges, spec, table: MAIN_TABLE, marks })), None))
    })?;
    builder.push_table(
        MAIN_TABLE,
        table.name.clone(),
        stored.clone(),
        table.key.clone(),
        distribution,
    );
    builder.expiries.extend(super::time::inputs::retention(table));
    let mode = if table.append_only { MaterializeMode::Keyed } else { MaterializeMode::Overwrite };
    let node = MaterializeNode { relation: NEW_RELATION, table: MAIN_TABLE, mode };
    builder.push(&mut open, OperatorKind::Materialize(node), stored);
    let output = builder.close(open);
    let mut graph = builder.finish(Some(output));
    super::keys::set_equality(&mut graph, &table.columns);
    Ok(graph)
}
