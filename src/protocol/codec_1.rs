//! Reading codec version 1 (release 7d7718c), where two enums of plans numbered their variants differently.

use crate::codec::{reading, since};
use crate::plan::{AggNode, JoinNode, MaterializeNode, SinkNode};
use crate::{ConnectorSpec, Expr, Head, NodeKind};
use eddyline_types::{EdgeId, ObjectId, TableId};
use serde::{Deserialize, Deserializer};

#[derive(Deserialize)]
enum OldHead {
    Source(ObjectId, ConnectorSpec, TableId),
    Dml(ObjectId),
    Receive(Vec<EdgeId>),
    Join(Box<JoinNode>),
    Backfill(EdgeId, ObjectId, TableId, Vec<usize>, TableId),
}

#[derive(Deserialize)]
enum OldNodeKind {
    RowId,
    Filter(Expr),
    Project(Vec<Expr>),
    HashAgg(Box<AggNode>),
    Materialize(MaterializeNode),
    Sink(ObjectId, String),
}

pub(crate) fn head<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Head, D::Error> {
    if reading() > 1 {
        return Head::deserialize(deserializer);
    }
    Ok(match OldHead::deserialize(deserializer)? {
        OldHead::Source(relation, spec, offsets) => Head::Source { relation, spec, offsets },
        OldHead::Dml(relation) => Head::Dml { relation },
        OldHead::Receive(edges) => Head::Receive { edges },
        OldHead::Join(join) => Head::Join(join),
        OldHead::Backfill(edge, upstream, table, columns, progress) => Head::Backfill { edge, upstream, table, columns, progress },
    })
}

pub(crate) fn node_kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<NodeKind, D::Error> {
    if reading() > 1 {
        return NodeKind::deserialize(deserializer);
    }
    Ok(match OldNodeKind::deserialize(deserializer)? {
        OldNodeKind::RowId => NodeKind::RowId,
        OldNodeKind::Filter(predicate) => NodeKind::Filter { predicate },
        OldNodeKind::Project(exprs) => NodeKind::Project { exprs },
        OldNodeKind::HashAgg(agg) => NodeKind::HashAgg(agg),
        OldNodeKind::Materialize(node) => NodeKind::Materialize(node),
        OldNodeKind::Sink(relation, connector) => {
            let spec = ConnectorSpec { connector, ..ConnectorSpec::default() };
            NodeKind::Sink(Box::new(SinkNode { relation, spec, key: Vec::new(), log: None }))
        }
    })
}

/// See [`crate::Relation::needs_migration`]. The flag is stored, because a snapshot may be written before the migration commits.
pub(crate) fn needs_migration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    if reading() == 1 { Ok(true) } else { since::<11, _, _>(deserializer) }
}
