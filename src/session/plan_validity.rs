//! Decides whether DDL has invalidated the plan of a running statement, which is then bound again.

use eddyline_protocol::{Catalog, Relation, RelationKind};
use eddyline_serving::write::rows::altered;
use eddyline_types::{ObjectId, Result};
use std::sync::Arc;

/// What a statement's plan depends on.
pub struct PlanDependencies {
    /// The catalog in which it has resolved its names.
    pub catalog: Arc<Catalog>,
    /// The stored relations that it reads or writes, until its rows are computed and locked.
    pub relations: Vec<ObjectId>,
}

impl PlanDependencies {
    pub fn new(catalog: Arc<Catalog>) -> Self {
        PlanDependencies { catalog, relations: Vec::new() }
    }

    /// Fails if the plan is invalid now that a table is locked.
    pub fn check(&self, now: &Catalog, locked: ObjectId, has_waited: bool) -> Result<()> {
        let then = &self.catalog;
        if std::ptr::eq(then.as_ref(), now) {
            return Ok(());
        }
        let renamed = then.relations.get(&locked).filter(|old| with_same_name(now, old).is_none());
        let changed = || {
            self.relations
                .iter()
                .filter_map(|id| then.relations.get(id))
                .find(|old| self.is_changed(now, old))
        };
        let inlined = || {
            (has_waited && !self.relations.is_empty())
                .then(|| self.changed_view_or_function(now))?
        };
        renamed.or_else(changed).or_else(inlined).map_or(Ok(()), |relation| Err(altered(relation)))
    }

    fn is_changed(&self, now: &Catalog, old: &Relation) -> bool {
        let unique = |catalog: &Catalog| {
            catalog.unique_indexes(old.id).map(|(index, _)| index.id).collect::<Vec<_>>()
        };
        with_same_name(now, old).is_none_or(|new| new.columns != old.columns)
            || self
                .catalog
                .all_indexes(old.id)
                .any(|(index, _)| now.relations.get(&index.id) != Some(index))
            || unique(&self.catalog) != unique(now)
    }

    /// A plan does not name what was inlined into it. So this finds any whose stored inputs the
    /// plan reads.
    fn changed_view_or_function(&self, now: &Catalog) -> Option<&Arc<Relation>> {
        let then = &self.catalog.relations;
        let may_be_read = |id: &ObjectId| {
            self.relations.contains(id) || then.get(id).is_none_or(|input| input.table.is_none())
        };
        let mut changed = now.relations.changes_since(then).filter_map(|(id, _)| then.get(&id));
        changed.find(|old| {
            (old.kind() == RelationKind::View || old.function().is_some())
                && old.depends_on.iter().all(may_be_read)
        })
    }
}

/// A relation as it is now, unless it was renamed, replaced or dropped.
fn with_same_name<'c>(now: &'c Catalog, old: &Relation) -> Option<&'c Arc<Relation>> {
    now.relations.get(&old.id).filter(|new| {
        !now.staged.contains_key(&new.id)
            && new.name == old.name
            && new.schema_name == old.schema_name
    })
}
