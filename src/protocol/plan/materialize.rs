//! Writers of tables.

use super::OperatorDescription;
use super::ValueUses;
use super::ids::PlanIdMut;
use crate::LostState;
use eddyline_types::{ObjectId, TableId};
use serde::{Deserialize, Serialize};

/// The writer of a relation's table. Emits the changes of the table downstream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaterializeNode {
    /// The table or view.
    pub relation: ObjectId,
    /// Its table. Schema: the input columns (Multiset: and `_weight int64`, keyed by all columns
    /// but that).
    pub table: TableId,
    /// What happens to rows with equal keys.
    pub mode: MaterializeMode,
}

/// How rows with equal keys are resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MaterializeMode {
    /// The plan proves that, once an epoch is consolidated, at most one row per key remains. A
    /// violation fails the job.
    Keyed,
    /// A base table: a new row replaces an older one with its key, a delete of a missing key is
    /// ignored, a delete removes whatever row has the key. Emits consistent -old +new.
    Overwrite,
    /// No key: the whole row is the key and its multiplicity is stored.
    Multiset,
    /// An append-only table: a row with an existing key is dropped.
    KeepFirst,
}

impl OperatorDescription for MaterializeNode {
    fn name(&self) -> &'static str {
        "Materialize"
    }

    fn ids_mut(&mut self, visit: &mut dyn FnMut(PlanIdMut<'_>)) {
        visit(PlanIdMut::Relation(&mut self.relation));
        visit(PlanIdMut::Table(&mut self.table));
    }

    fn state_text(&self) -> Option<String> {
        Some(format!("table {}; {:?}", self.table, self.mode))
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        ValueUses::of([])
    }

    fn is_row_wise(&self) -> bool {
        true
    }
}
