//! Reading codec version 1 (release 7d7718c), where two enums of plans numbered their variants
//! differently.

use crate::codec::{reading, since};
use crate::plan::{AggNode, JoinNode, MaterializeNode, SinkNode};
use crate::{ConnectorSpec, Expr, FragmentHead, OperatorKind};
use eddyline_types::{EdgeId, ObjectId, TableId};
use serde::{Deserialize, Deserializer};

#[derive(Deserialize)]
enum HeadV1 {
    Source(ObjectId, ConnectorSpec, TableId),
    Dml(ObjectId),
    Receive(Vec<EdgeId>),
    Join(Box<JoinNode>),
    Backfill(EdgeId, ObjectId, TableId, Vec<usize>, TableId),
}

#[derive(Deserialize)]
enum OperatorKindV1 {
    RowId,
    Filter(Expr),
    Project(Vec<Expr>),
    HashAgg(Box<AggNode>),
    Materialize(MaterializeNode),
    Sink(ObjectId, String),
}

pub(crate) fn head<'de, D: Deserializer<'de>>(deserializer: D) -> Result<FragmentHead, D::Error> {
    if reading() > 1 {
        return FragmentHead::deserialize(deserializer);
    }
    Ok(match HeadV1::deserialize(deserializer)? {
        HeadV1::Source(relation, spec, offsets) => FragmentHead::Source { relation, spec, offsets },
        HeadV1::Dml(relation) => FragmentHead::Dml { relation },
        HeadV1::Receive(edges) => FragmentHead::Receive { edges },
        HeadV1::Join(join) => FragmentHead::Join(join),
        HeadV1::Backfill(edge, upstream, table, columns, progress) => {
            FragmentHead::Backfill { edge, upstream, table, columns, progress }
        }
    })
}

pub(crate) fn node_kind<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<OperatorKind, D::Error> {
    if reading() > 1 {
        return OperatorKind::deserialize(deserializer);
    }
    Ok(match OperatorKindV1::deserialize(deserializer)? {
        OperatorKindV1::RowId => OperatorKind::RowId,
        OperatorKindV1::Filter(predicate) => OperatorKind::Filter { predicate },
        OperatorKindV1::Project(exprs) => OperatorKind::Project { exprs },
        OperatorKindV1::HashAgg(agg) => OperatorKind::HashAgg(agg),
        OperatorKindV1::Materialize(node) => OperatorKind::Materialize(node),
        OperatorKindV1::Sink(relation, connector) => {
            let spec = ConnectorSpec { connector, ..ConnectorSpec::default() };
            OperatorKind::Sink(Box::new(SinkNode { relation, spec, key: Vec::new(), log: None }))
        }
    })
}

/// See [`crate::Relation::needs_migration`]. The flag is stored, because a snapshot may be written
/// before the migration commits.
pub(crate) fn needs_migration<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<bool, D::Error> {
    if reading() == 1 { Ok(true) } else { since::<11, _, _>(deserializer) }
}
