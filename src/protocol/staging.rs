//! What a transaction has built and not committed: staged relations, and reserved columns. Both are
//! stored and neither has a name.

use crate::catalog::{Catalog, ColumnDef, Relation, SecretDef};
use eddyline_types::{NodeId, ObjectId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How the names of reserved columns begin.
const RESERVED: &str = "........reserved.";

/// The transaction that owns a staged relation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagingOwner {
    /// The session's node, which discards it at its next start.
    pub node: NodeId,
    /// A random ID.
    pub transaction: u64,
    /// Uncommitted secrets that its connector needs.
    pub secrets: BTreeMap<String, SecretDef>,
    #[serde(deserialize_with = "crate::codec::since::<19, _, _>")]
    pub replaces: Option<crate::replacement::PendingReplacement>,
}

impl ColumnDef {
    /// The storage for this column at a position, before the transaction that adds it commits.
    pub fn reserved(&self, position: usize) -> Self {
        ColumnDef {
            hidden: true,
            initial_default: self.initial_default.clone(),
            ..ColumnDef::new(
                format!("{RESERVED}{}........", position + 1),
                self.ty.data_type.clone(),
            )
        }
    }

    /// See [`ColumnDef::reserved`]. After a rollback it stays, like a dropped column.
    pub fn is_reserved(&self) -> bool {
        self.hidden && self.name.starts_with(RESERVED)
    }

    /// The same constraint, with storage that can hold NULL.
    pub fn loosened(&self) -> Self {
        ColumnDef { nullable: true, required: self.is_required(), ..self.clone() }
    }
}

impl Relation {
    /// Whether it has these columns, apart from what was prepared in storage since.
    pub fn has_columns(&self, columns: &[ColumnDef]) -> bool {
        self.columns.split_at_checked(columns.len()).is_some_and(|(known, more)| {
            known.iter().zip(columns).all(|(a, b)| a == b || a.loosened() == b.loosened())
                && more.iter().all(ColumnDef::is_reserved)
        })
    }
}

impl Catalog {
    /// The secrets that a relation's connector can name.
    pub fn secrets_of(&self, relation: ObjectId) -> BTreeMap<String, SecretDef> {
        let staged = self.staged.get(&relation).into_iter().flat_map(|staging| &staging.secrets);
        self.secrets
            .iter()
            .chain(staged)
            .map(|(name, secret)| (name.clone(), secret.clone()))
            .collect()
    }
}
