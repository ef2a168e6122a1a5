//! Transactional DDL in the replicated state: a list of changes is applied whole or not at all.
//!
//! A session applies the same list to its own copy of the catalog ([`preview_catalog`]), so it sees
//! exactly what its commit will produce.

use crate::command::{ChangeOutcome, ChangeRejection, NewRelation, RejectionCode};
use crate::history::Rule;
use crate::objects::refresh_source_options;
use crate::state::MetaState;
use eddyline_protocol::catalog::{CatalogChange, Notification};
use eddyline_protocol::plan::NextIds;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::staging::StagingOwner;
use eddyline_protocol::{Catalog, JobStatus, Relation};
use eddyline_types::{ObjectId, Result};
use std::sync::Arc;

/// Notifications that a frontend can lag behind, in bytes.
const NOTIFICATION_BYTES: usize = 1 << 20;

/// A catalog after some changes, or the reason why meta would refuse them.
pub fn preview_catalog(catalog: &Arc<Catalog>, changes: &[CatalogChange]) -> Result<Arc<Catalog>> {
    let next_object = catalog.relations.keys().next_back().map_or(1, |id| id.0 + 1);
    let mut state = MetaState { catalog: catalog.clone(), next_object, ..MetaState::default() };
    state.apply_all(changes).map_err(|rejection| rejection.to_error())?;
    Ok(state.catalog)
}

/// A catalog with a further relation whose job counts as running, and its ID. Nothing is built.
pub fn preview_relation(
    catalog: &Arc<Catalog>,
    new: &NewRelation,
) -> Result<(Arc<Catalog>, ObjectId)> {
    let id = ObjectId(catalog.relations.keys().next_back().map_or(1, |id| id.0 + 1));
    let mut next = NextIds::default();
    for graph in catalog.jobs.values().map(|job| &job.graph) {
        next.fragment =
            graph.fragments.iter().map(|fragment| fragment.id.0 + 1).fold(next.fragment, u32::max);
        next.table = graph.tables.iter().map(|table| table.id.0 + 1).fold(next.table, u32::max);
    }
    let mut state =
        MetaState { catalog: catalog.clone(), next_object: id.0, next, ..MetaState::default() };
    state.create(new).map_err(|rejection| rejection.to_error())?;
    state.set_status(&[id.into()], &JobStatus::Running);
    Ok((state.catalog, id))
}

pub(crate) fn concurrent(what: String) -> ChangeRejection {
    let hint = Some("Run the transaction again.".to_owned());
    ChangeRejection {
        hint,
        ..ChangeRejection::new(
            RejectionCode::Changed,
            format!("could not serialize access: {what}"),
        )
    }
}

fn dropped() -> ChangeRejection {
    concurrent("a relation of the transaction was dropped concurrently".into())
}

impl MetaState {
    pub(crate) fn apply_all(
        &mut self,
        changes: &[CatalogChange],
    ) -> Result<ChangeOutcome, ChangeRejection> {
        let mut next = self.clone();
        changes.iter().try_for_each(|change| next.change_objects(change).map(drop))?;
        *self = next;
        Ok(ChangeOutcome::Done)
    }

    /// Rejects a new relation whose name is taken or that refers to a missing object.
    pub(crate) fn check_place(&self, relation: &Relation) -> Result<(), ChangeRejection> {
        if !self.catalog.schemas.contains(&relation.schema_name) {
            return Err(ChangeRejection::new(
                RejectionCode::UndefinedSchema,
                format!("schema \"{}\" does not exist", relation.schema_name),
            ));
        }
        if self.catalog.find_any(&relation.schema_name, &relation.name).is_some() {
            return Err(ChangeRejection::new(
                RejectionCode::DuplicateTable,
                format!("relation \"{}\" already exists", relation.name),
            ));
        }
        self.check_references(relation)?;
        self.check_input_columns(relation)
    }

    /// DROP COLUMN does not see a reader that is still being planned or staged.
    fn check_input_columns(&self, relation: &Relation) -> Result<(), ChangeRejection> {
        let uses = |id: ObjectId, at: usize| {
            let mut bound = relation.inputs.iter().filter(|input| input.id == id);
            bound.any(|input| input.columns.iter().any(|(_, position)| *position == at))
                || relation.index().is_some_and(|index| index.table == id && index.uses(at))
        };
        let mut inputs = relation.depends_on.iter().filter_map(|id| self.catalog.relations.get(id));
        let altered = inputs.find(|input| {
            input.columns.iter().enumerate().any(|(at, column)| column.hidden && uses(input.id, at))
        });
        match altered.filter(|_| Rule::DroppedColumns.holds(&self.catalog)) {
            Some(input) => {
                Err(concurrent(format!("a column of \"{}\" was dropped concurrently", input.name)))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn check_references(&self, relation: &Relation) -> Result<(), ChangeRejection> {
        let parents = relation
            .rules
            .foreign_keys
            .iter()
            .map(|key| &key.parent)
            .filter(|id| **id != relation.id);
        let is_gone = |id: &ObjectId| {
            !self.catalog.relations.contains_key(id) || self.catalog.staged.contains_key(id)
        };
        if parents.chain(&relation.depends_on).any(is_gone) {
            return Err(dropped());
        }
        crate::types::check_columns(&self.catalog, relation)
    }

    pub(crate) fn publish(&mut self, ids: &[ObjectId]) -> Result<ChangeOutcome, ChangeRejection> {
        for id in ids {
            let relation = self
                .catalog
                .relations
                .get(id)
                .filter(|_| self.catalog.staged.contains_key(id))
                .cloned()
                .ok_or_else(dropped)?;
            self.check_place(&relation)?;
            let catalog = self.change_catalog();
            catalog.staged.remove(id);
            refresh_source_options(catalog, *id);
            if let Some(privileges) = catalog.initial_acl(&relation) {
                catalog.grants.insert(PrivilegeObject::Relation(*id), privileges);
            }
        }
        Ok(ChangeOutcome::Done)
    }

    pub(crate) fn published(&self, id: ObjectId) -> Result<&Arc<Relation>, ChangeRejection> {
        self.catalog
            .relations
            .get(&id)
            .filter(|_| !self.catalog.staged.contains_key(&id))
            .ok_or_else(dropped)
    }

    fn check_readers(
        &self,
        relation: &Relation,
        known: impl Fn(ObjectId) -> bool,
    ) -> Result<(), ChangeRejection> {
        let Some(new) = self
            .catalog
            .dependents(relation.id)
            .find(|r| !known(r.id) && !self.catalog.staged.contains_key(&r.id))
        else {
            return Ok(());
        };
        Err(concurrent(format!(
            "{} \"{}\" was created concurrently and reads \"{}\"",
            new.kind().name(),
            new.name,
            relation.name
        )))
    }

    pub(crate) fn expect(
        &self,
        seen: &Relation,
        readers: Option<&[ObjectId]>,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        let known = self.published(seen.id)?;
        let is_reconfigured = self.has_other_options(known, seen)
            || seen.spec().is_some() && known.definition != seen.definition;
        if known.name != seen.name
            || known.rules != seen.rules
            || !known.has_columns(&seen.columns)
            || is_reconfigured
        {
            return Err(concurrent(format!(
                "{} \"{}\" was altered concurrently",
                seen.kind().name(),
                seen.name
            )));
        }
        self.check_readers(known, |id| readers.is_none_or(|readers| readers.contains(&id)))
            .map(|()| ChangeOutcome::Done)
    }

    pub(crate) fn supersede(
        &mut self,
        pairs: &[(ObjectId, ObjectId)],
    ) -> Result<ChangeOutcome, ChangeRejection> {
        // An index that is rebuilt alone stays for the joins that read it.
        let is_joined = |old: ObjectId| {
            self.catalog.relations.get(&old).is_some_and(|r| r.index().is_some())
                && self.catalog.dependents(old).next().is_some()
        };
        let retires = Rule::RetiredIndexes.holds(&self.catalog)
            && matches!(pairs, [(old, _)] if is_joined(*old));
        for (old, _) in pairs.iter().filter(|_| !retires) {
            self.check_readers(self.published(*old)?, |id| {
                pairs.iter().any(|(old, _)| *old == id)
            })?;
        }
        for (old, new) in pairs {
            self.check_swap_order(*old, *new)?;
            let catalog = self.change_catalog();
            let staging = catalog.staged.remove(new).ok_or_else(dropped)?;
            crate::replace::inherit_from_predecessor(catalog, *old, *new);
            refresh_source_options(catalog, *new);
            match catalog.relations.get_mut(old).filter(|_| retires).map(Arc::make_mut) {
                Some(index) => index.name = index.retired_name(),
                None => {
                    drop(catalog.staged.insert(*old, StagingOwner { replaces: None, ..staging }))
                }
            }
            self.restart_subscription(*new);
            self.pass_on_hold(*old, *new);
            self.pass_on_rejections(*old, *new);
            if Rule::OnlineChanges.holds(&self.catalog) {
                self.record_swap(*old, *new);
                let relation = self.published(*new)?;
                if self
                    .catalog
                    .with_dependents([*new])
                    .iter()
                    .any(|dependent| relation.depends_on.contains(dependent))
                {
                    return Err(concurrent(format!(
                        "\"{}\" would depend on itself",
                        relation.name
                    )));
                }
            }
        }
        self.hold_displaced(pairs.iter().map(|(_, new)| *new));
        pairs
            .iter()
            .try_for_each(|(_, new)| self.check_references(self.published(*new)?))
            .map(|()| ChangeOutcome::Done)
    }

    pub(crate) fn discard(
        &mut self,
        is_meant: impl Fn(&StagingOwner) -> bool,
    ) -> Result<ChangeOutcome, ChangeRejection> {
        let catalog = &self.catalog;
        let mut ids: Vec<ObjectId> = catalog
            .staged
            .iter()
            .filter(|(_, staging)| is_meant(staging))
            .map(|(id, _)| *id)
            .collect();
        if Rule::OnlineChanges.holds(catalog) {
            // A retired index goes with its last reader.
            let retired = catalog
                .relations
                .values()
                .filter(|index| index.is_retired() && !catalog.staged.contains_key(&index.id));
            let unread = retired
                .map(|index| index.id)
                .filter(|index| catalog.dependents(*index).all(|reader| ids.contains(&reader.id)));
            ids.extend(unread.collect::<Vec<_>>());
        }
        if ids.is_empty() { Ok(ChangeOutcome::Done) } else { self.drop_relations(&ids) }
    }

    /// No statement depends on notifications: the catalog keeps its version.
    pub(crate) fn notify(&mut self, notifications: &[Notification]) -> ChangeOutcome {
        let log = &mut Arc::make_mut(&mut self.catalog).notifications;
        let mut bytes = 0;
        let fits = |old: &&Arc<Notification>| {
            bytes += size_of::<Notification>() + old.payload.len();
            bytes <= NOTIFICATION_BYTES
        };
        let kept = log.newest.iter().rev().take_while(fits).count();
        log.newest.drain(..log.newest.len() - kept);
        log.newest.extend(notifications.iter().cloned().map(Arc::new));
        log.count += notifications.len() as u64;
        ChangeOutcome::Done
    }
}
