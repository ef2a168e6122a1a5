//! The head of a captured table's job.

use super::ids::PlanIdMut;
use crate::catalog::ConnectorSpec;
use arrow::datatypes::{DataType, Field};
use eddyline_types::{EdgeId, TableId};
use serde::{Deserialize, Serialize};

/// Decodes the packets of [`crate::cdc`] into actions on the table. One shard: a row that changes
/// its key keeps values of the old one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CdcNode {
    /// From the source; then from the table's own statements, if it takes any.
    pub edges: Vec<EdgeId>,
    /// The columns that are read, and the key among them.
    pub spec: ConnectorSpec,
    /// The table, which a sweep reads.
    pub table: TableId,
    /// [`CdcNode::mark_fields`].
    pub marks: TableId,
}

impl CdcNode {
    /// The digest of a key (of the whole row if there is no key), the generation in which it was
    /// last seen, and its row count at the source.
    pub fn mark_fields() -> Vec<Field> {
        [("digest", DataType::Binary), ("generation", DataType::Int64), ("count", DataType::Int64)]
            .map(|(name, of)| Field::new(name, of, false))
            .into()
    }

    pub(super) fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        self.edges.iter_mut().for_each(|edge| visit(PlanIdMut::Edge(edge)));
        visit(PlanIdMut::Table(&mut self.table));
        visit(PlanIdMut::Table(&mut self.marks));
    }
}
