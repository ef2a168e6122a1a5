//! Relations that take the place of others, in the replicated state.

use crate::command::{ChangeOutcome, ChangeRejection, RejectionCode};
use crate::state::MetaState;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::{Catalog, Relation};
use eddyline_types::ObjectId;
use std::sync::Arc;

impl MetaState {
    /// Atomically swaps the names of each pair; the new relation inherits the owner, privileges and comments. Rejected while an old
    /// relation has a dependent that is not replaced with it.
    pub(crate) fn swap(&mut self, pairs: &[(ObjectId, ObjectId)]) -> Result<ChangeOutcome, ChangeRejection> {
        for (old, new) in pairs {
            if let Some(gone) = [old, new].into_iter().find(|id| !self.catalog.relations.contains_key(id)) {
                return Err(ChangeRejection::new(RejectionCode::Changed, format!("relation with ID {gone} was dropped concurrently")));
            }
            if let Some(reader) = self.catalog.dependents(*old).find(|r| pairs.iter().all(|(old, _)| *old != r.id)) {
                let message =
                    format!("{} {} was created concurrently and depends on the relation being replaced", reader.kind.name(), reader.name);
                return Err(ChangeRejection::new(RejectionCode::Changed, message));
            }
        }
        let catalog = self.change_catalog();
        for (old_id, new_id) in pairs {
            let (Some(old), Some(new)) = (catalog.relations.get(old_id).cloned(), catalog.relations.get(new_id).cloned()) else { continue };
            inherit_from_predecessor(catalog, *old_id, *new_id);
            for (id, other) in [(old_id, &new), (new_id, &old)] {
                if let Some(relation) = catalog.relations.get_mut(id).map(Arc::make_mut) {
                    (relation.schema_name, relation.name) = (other.schema_name.clone(), other.name.clone());
                }
            }
        }
        Ok(ChangeOutcome::Done)
    }
}

/// Gives a relation the owner, privileges, comments, sequences and referencing foreign keys of its predecessor.
pub(crate) fn inherit_from_predecessor(catalog: &mut Catalog, old: ObjectId, new: ObjectId) {
    let Some((owner, heir)) = catalog.relations.get(&old).map(|r| r.owner.clone()).zip(catalog.relations.get_mut(&new)) else { return };
    Arc::make_mut(heir).owner = owner;
    let heir = heir.clone();
    match catalog.grants.remove(&PrivilegeObject::Relation(old)) {
        Some(privileges) => drop(catalog.grants.insert(PrivilegeObject::Relation(new), privileges)),
        None => drop(catalog.grants.remove(&PrivilegeObject::Relation(new))),
    }
    let is_there = |column: &Option<String>| column.as_ref().is_none_or(|name| heir.has_commented(name));
    let comments = catalog.comments.iter().filter(|((of, column), _)| *of == old && is_there(column));
    let comments: Vec<_> = comments.map(|((_, column), text)| ((new, column.clone()), text.clone())).collect();
    catalog.comments.retain(|(of, _), _| *of != old);
    catalog.comments.extend(comments);
    let names_old = |r: &Relation| r.owning_table() == Some(old) || r.rules.foreign_keys.iter().any(|key| key.parent == old);
    catalog.relations.update_where(
        |r| r.id != old && names_old(r),
        |relation| {
            relation.sequence.iter_mut().flat_map(|sequence| &mut sequence.owner).for_each(|(table, _)| *table = new);
            relation.rules.foreign_keys.iter_mut().filter(|key| key.parent == old).for_each(|key| key.parent = new);
        },
    );
}
