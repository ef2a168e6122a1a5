//! Relations that take the place of others, in the replicated state.

use crate::command::{ChangeOutcome, ChangeRejection, RejectionCode};
use crate::state::MetaState;
use crate::transactions::concurrent;
use eddyline_protocol::RelationBody;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::replacement::ReplacedRelation;
use eddyline_protocol::{Catalog, FragmentGraph, JobStatus, Relation, VersionDelta};
use eddyline_types::ObjectId;
use std::sync::Arc;

impl MetaState {
    pub(crate) fn rewire(
        &mut self,
        new: &Relation,
        graphs: Option<&[Arc<FragmentGraph>; 2]>,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        let mut relation = Relation::clone(self.published(new.id)?);
        let catalog = self.change_catalog();
        if let Some([from, to]) = graphs {
            let job = catalog
                .jobs
                .get_mut(&new.id.into())
                .filter(|job| job.graph == *from && job.status == JobStatus::Running);
            let job = job.ok_or_else(|| {
                concurrent(format!(
                    "{} \"{}\" was altered or has failed",
                    new.kind().name(),
                    new.name
                ))
            })?;
            Arc::make_mut(job).graph = to.clone();
        }
        relation
            .subscription_mut()
            .into_iter()
            .zip(new.subscription())
            .for_each(|(known, new)| known.of = new.of);
        relation
            .spec_mut()
            .into_iter()
            .zip(new.spec())
            .for_each(|(known, new)| known.columns.clone_from(&new.columns));
        let Relation { columns, depends_on, inputs, body, table, .. } = new.clone();
        let is_converted = relation.table != table;
        if let RelationBody::Index(_) = body {
            relation.body = body;
        }
        catalog
            .relations
            .insert(new.id, Arc::new(Relation { columns, depends_on, inputs, table, ..relation }));
        let tables = graphs.into_iter().flat_map(|[from, to]| from.tables.iter().zip(&to.tables));
        let dropped =
            Vec::from_iter(tables.filter(|(from, to)| from.id != to.id).map(|(from, _)| from.id));
        if !dropped.is_empty() {
            self.change_version(&VersionDelta { dropped, ..VersionDelta::default() });
        }
        if is_converted {
            // The conversion is no change, and the history before it is gone.
            let catalog = Arc::make_mut(&mut self.catalog);
            let earlier = catalog.replaced.values_mut().filter(|old| old.successor == new.id);
            earlier.for_each(|old| Arc::make_mut(old).continues_feed = false);
            let catalog = self.catalog.clone();
            catalog.dependents(new.id).for_each(|reader| self.restart_subscription(reader.id));
        }
        Ok(ChangeOutcome::Done)
    }

    /// Records the swap of a table or materialized view, and moves its change feeds to the
    /// successor.
    pub(crate) fn record_swap(&mut self, old: ObjectId, new: ObjectId) -> Option<()> {
        let successor =
            self.catalog.relations.get(&new).filter(|new| new.index().is_none())?.clone();
        let newest = (successor.table?, self.committed(successor.table?));
        let epoch = newest.1;
        // Nobody has seen a relation that one transaction swaps in and out.
        let (relation, table) =
            match self.catalog.predecessor(old).filter(|earlier| earlier.epoch == epoch) {
                Some(earlier) => (earlier.relation.clone(), earlier.table.clone()),
                None => {
                    self.catalog.relations.get(&old).and_then(|old| {
                        Some((old.clone(), self.catalog.rows_table(old)?.clone()))
                    })?
                }
            };
        let continues_feed = relation.feed_continues_in(&successor);
        if [table.id, newest.0].iter().any(|table| self.version.history.contains_key(table)) {
            // The successor's backfill is not part of its history.
            self.change_version(&VersionDelta { history: vec![newest], ..VersionDelta::default() });
        }
        let catalog = self.change_catalog();
        let followed = catalog.followed.get(&old).map(|until_ms| (new, *until_ms));
        catalog.followed.extend(followed);
        catalog.replaced.insert(
            relation.id,
            Arc::new(ReplacedRelation { relation, table, successor: new, epoch, continues_feed }),
        );
        if !continues_feed {
            self.catalog
                .clone()
                .dependents(new)
                .for_each(|dependent| self.restart_subscription(dependent.id));
        }
        Some(())
    }

    /// Frees the tables of predecessors that no feed needs at this time.
    pub(crate) fn expire_predecessors(&mut self, now_ms: u64) -> ChangeOutcome {
        for id in self.catalog.expired_predecessors(now_ms) {
            let dropped = Arc::make_mut(&mut self.catalog)
                .replaced
                .remove(&id)
                .map(|old| old.table.id)
                .into_iter()
                .collect();
            self.change_version(&VersionDelta { dropped, ..VersionDelta::default() });
        }
        ChangeOutcome::Done
    }

    /// Atomically swaps the names of each pair; the new relation inherits the owner, privileges and
    /// comments. Rejected while an old relation has a dependent that is not replaced with it.
    pub(crate) fn swap(
        &mut self,
        pairs: &[(ObjectId, ObjectId)],
    ) -> Result<ChangeOutcome, ChangeRejection> {
        for (old, new) in pairs {
            if let Some(gone) =
                [old, new].into_iter().find(|id| !self.catalog.relations.contains_key(id))
            {
                return Err(ChangeRejection::new(
                    RejectionCode::Changed,
                    format!("relation with ID {gone} was dropped concurrently"),
                ));
            }
            if let Some(reader) =
                self.catalog.dependents(*old).find(|r| pairs.iter().all(|(old, _)| *old != r.id))
            {
                let message = format!(
                    "{} {} was created concurrently and depends on the relation being replaced",
                    reader.kind().name(),
                    reader.name
                );
                return Err(ChangeRejection::new(RejectionCode::Changed, message));
            }
        }
        let catalog = self.change_catalog();
        for (old_id, new_id) in pairs {
            let (Some(old), Some(new)) =
                (catalog.relations.get(old_id).cloned(), catalog.relations.get(new_id).cloned())
            else {
                continue;
            };
            inherit_from_predecessor(catalog, *old_id, *new_id);
            for (id, other) in [(old_id, &new), (new_id, &old)] {
                if let Some(relation) = catalog.relations.get_mut(id).map(Arc::make_mut) {
                    (relation.schema_name, relation.name) =
                        (other.schema_name.clone(), other.name.clone());
                }
            }
        }
        Ok(ChangeOutcome::Done)
    }
}

/// Gives a relation the owner, privileges, comments, sequences and referencing foreign keys of its
/// predecessor.
pub(crate) fn inherit_from_predecessor(catalog: &mut Catalog, old: ObjectId, new: ObjectId) {
    let Some((owner, heir)) =
        catalog.relations.get(&old).map(|r| r.owner.clone()).zip(catalog.relations.get_mut(&new))
    else {
        return;
    };
    Arc::make_mut(heir).owner = owner;
    let heir = heir.clone();
    match catalog.grants.remove(&PrivilegeObject::Relation(old)) {
        Some(privileges) => drop(catalog.grants.insert(PrivilegeObject::Relation(new), privileges)),
        None => drop(catalog.grants.remove(&PrivilegeObject::Relation(new))),
    }
    let is_there =
        |column: &Option<String>| column.as_ref().is_none_or(|name| heir.has_commented(name));
    let comments =
        catalog.comments.iter().filter(|((of, column), _)| *of == old && is_there(column));
    let comments: Vec<_> =
        comments.map(|((_, column), text)| ((new, column.clone()), text.clone())).collect();
    catalog.comments.retain(|(of, _), _| *of != old);
    catalog.comments.extend(comments);
    let names_old = |r: &Relation| {
        r.owning_table() == Some(old) || r.rules.foreign_keys.iter().any(|key| key.parent == old)
    };
    catalog.relations.update_where(
        |r| r.id != old && names_old(r),
        |relation| {
            relation
                .sequence_mut()
                .into_iter()
                .flat_map(|sequence| &mut sequence.owner)
                .for_each(|(table, _)| *table = new);
            relation
                .rules
                .foreign_keys
                .iter_mut()
                .filter(|key| key.parent == old)
                .for_each(|key| key.parent = new);
        },
    );
}
