//! The catalog as one session sees it: its own database, after the uncommitted changes of its
//! transaction.
//!
//! The changes are reapplied whenever the committed catalog changes. If that fails, so does the
//! transaction.

use crate::meta_client::MetaClient;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::sequence::Sequence;
use eddyline_protocol::{Catalog, Frontiers, Relation};
use eddyline_serving::ClusterView;
use eddyline_types::{Error, ObjectId, Result};
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;

/// The committed catalog by database. Shared by all sessions.
#[derive(Default)]
pub struct DatabaseCatalogs {
    projected: Mutex<(Arc<Catalog>, HashMap<String, Arc<Catalog>>)>,
    /// By database. Printing a definition may plan it twice.
    printed: Mutex<HashMap<String, HashMap<ObjectId, PrintedDefinition>>>,
}

/// A relation with today's names.
struct PrintedDefinition {
    /// The stored relation and its inputs when it was printed.
    basis: Vec<Arc<Relation>>,
    relation: Arc<Relation>,
}

impl DatabaseCatalogs {
    pub fn of(&self, committed: Arc<Catalog>, database: &str) -> Arc<Catalog> {
        if committed.databases.is_empty() && committed.staged.is_empty() {
            return committed.projected(database);
        }
        let mut known = self.projected.lock();
        if !Arc::ptr_eq(&known.0, &committed) {
            *known = (committed.clone(), HashMap::new());
        }
        known.1.entry(database.to_owned()).or_insert_with(|| committed.projected(database)).clone()
    }
}

/// The committed catalog overlaid with a session's uncommitted DDL.
pub struct SessionCatalog {
    coordinator: Arc<dyn MetaClient>,
    projections: Arc<DatabaseCatalogs>,
    database: String,
    draft: Mutex<UncommittedDdl>,
}

#[derive(Default)]
struct UncommittedDdl {
    /// With the stored names of schemas.
    changes: Vec<CatalogChange>,
    /// Incremented to invalidate cached plans.
    serial: u64,
    /// `None`: there are no changes.
    applied: Option<AppliedDdl>,
    conflict: Option<Error>,
    /// During a dry run, this stands for the committed catalog. It has the relations that would
    /// have been built.
    simulated: Option<Arc<Catalog>>,
}

struct AppliedDdl {
    /// The catalog that the changes were applied to; `None` if they must be reapplied.
    base: Option<Arc<Catalog>>,
    stored: Arc<Catalog>,
    projected: Option<Arc<Catalog>>,
}

impl SessionCatalog {
    pub fn new(
        coordinator: Arc<dyn MetaClient>,
        projections: Arc<DatabaseCatalogs>,
        database: String,
    ) -> Self {
        SessionCatalog { coordinator, projections, database, draft: Mutex::default() }
    }

    fn refreshed(&self) -> MutexGuard<'_, UncommittedDdl> {
        let mut guard = self.draft.lock();
        let draft = &mut *guard;
        if let Some(applied) = &mut draft.applied {
            let base = draft.simulated.clone().unwrap_or_else(|| self.coordinator.catalog());
            if applied.base.as_ref().is_none_or(|known| !Arc::ptr_eq(known, &base)) {
                match eddyline_raft_meta::preview_catalog(&base, &draft.changes) {
                    Ok(stored) => {
                        (applied.stored, applied.projected, draft.conflict) = (stored, None, None)
                    }
                    Err(error) => draft.conflict = Some(error),
                }
                applied.base = Some(base);
            }
        }
        guard
    }

    /// The catalog of all databases, including staged relations, for lookups by ID.
    pub fn stored(&self) -> Arc<Catalog> {
        self.refreshed()
            .applied
            .as_ref()
            .map_or_else(|| self.coordinator.catalog(), |applied| applied.stored.clone())
    }

    /// What its changes apply to: the committed catalog, or what stands for that in a dry run.
    pub fn base(&self) -> Arc<Catalog> {
        self.draft.lock().simulated.clone().unwrap_or_else(|| self.coordinator.catalog())
    }

    /// Cached plans are valid while this is unchanged.
    pub fn version(&self) -> (u64, u64) {
        (self.coordinator.catalog().version, self.draft.lock().serial)
    }

    /// Fails if concurrently committed DDL conflicts with the changes.
    pub fn check(&self) -> Result<()> {
        self.refreshed().conflict.clone().map_or(Ok(()), Err)
    }

    /// Adds a change, unless meta would refuse it.
    pub fn push(&self, mut change: CatalogChange) -> Result<()> {
        if let CatalogChange::SetSequence { from, to, .. } = &mut change {
            to.succeed(from, &self.coordinator.catalog());
        }
        let mut draft = self.refreshed();
        self.apply(&mut draft, change.stored_for(&self.database))?;
        draft.serial += 1;
        Ok(())
    }

    fn apply(&self, draft: &mut UncommittedDdl, change: CatalogChange) -> Result<()> {
        draft.conflict.clone().map_or(Ok(()), Err)?;
        let committed = draft.simulated.clone().unwrap_or_else(|| self.coordinator.catalog());
        let (base, before) =
            draft.applied.as_ref().map_or((Some(&committed), &committed), |applied| {
                (applied.base.as_ref(), &applied.stored)
            });
        let (base, stored) = (
            base.cloned(),
            eddyline_raft_meta::preview_catalog(before, std::slice::from_ref(&change))?,
        );
        draft.applied = Some(AppliedDdl { base, stored, projected: None });
        draft.changes.push(change);
        Ok(())
    }

    /// Begins a dry run. Its changes are undone when the guard is dropped.
    pub fn dry_run(self: &Arc<Self>) -> Result<DryRunGuard> {
        let guard = DryRunGuard { catalog: self.clone(), kept: self.len() };
        self.draft.lock().simulated = Some(self.coordinator.catalog());
        // Without any change, the session would read the committed catalog.
        self.push(CatalogChange::Batch(Vec::new())).map(|()| guard)
    }

    pub fn is_dry_run(&self) -> bool {
        self.draft.lock().simulated.is_some()
    }

    /// In a dry run, changes what stands for the committed catalog.
    pub fn edit_simulated(&self, edit: impl FnOnce(&mut Catalog)) {
        if let Some(simulated) = &mut self.draft.lock().simulated {
            edit(Arc::make_mut(simulated));
        }
    }

    /// In a dry run, adds a relation as if it had been built.
    pub fn simulate(&self, new: &eddyline_raft_meta::command::NewRelation) -> Result<ObjectId> {
        let draft = &mut *self.refreshed();
        let simulated =
            draft.simulated.as_mut().ok_or_else(|| Error::internal("there is no dry run"))?;
        let (catalog, id) = eddyline_raft_meta::preview_relation(simulated, new)?;
        // It is staged, so no change concerns it, and they need not be applied again.
        if let Some(applied) =
            draft.applied.as_mut().filter(|_| draft.conflict.is_none() && new.staging.is_some())
        {
            let stored = Arc::make_mut(&mut applied.stored);
            for id in (id.0..=id.0 + new.sequences.len() as u32).map(ObjectId) {
                if let Some(relation) = catalog.relations.get(&id) {
                    stored.relations.insert(id, relation.clone());
                }
                stored.jobs.extend(catalog.jobs.get(&id.into()).map(|job| (job.id, job.clone())));
                stored.staged.extend(new.staging.clone().map(|owner| (id, owner)));
            }
            stored.version += 1;
            (applied.base, applied.projected) = (Some(catalog.clone()), None);
        }
        *simulated = catalog;
        Ok(id)
    }

    /// A catalog of this database with its definitions as SHOW CREATE prints them.
    pub fn with_current_names(&self, catalog: &Catalog) -> Catalog {
        let mut known = self.projections.printed.lock().remove(&self.database).unwrap_or_default();
        let mut printed = HashMap::new();
        let mut shown = catalog.clone();
        for relation in catalog.relations.values().filter(|relation| relation.query().is_some()) {
            let basis: Vec<_> = relation
                .depends_on
                .iter()
                .filter_map(|id| catalog.relations.get(id))
                .chain([relation])
                .cloned()
                .collect();
            let cached = known
                .remove(&relation.id)
                .filter(|known| known.basis == basis)
                .map(|known| known.relation);
            if let Some(relation) = cached.or_else(|| {
                eddyline_planner::with_current_names(relation, catalog, &self.database)
                    .map(Arc::new)
            }) {
                shown.relations.insert(relation.id, relation.clone());
                printed.insert(relation.id, PrintedDefinition { basis, relation });
            }
        }
        self.projections
            .printed
            .lock()
            .extend((!printed.is_empty()).then(|| (self.database.clone(), printed)));
        shown
    }

    /// How many changes there are.
    pub fn len(&self) -> usize {
        self.draft.lock().changes.len()
    }

    /// The changes so far.
    pub fn changes(&self) -> Vec<CatalogChange> {
        self.draft.lock().changes.clone()
    }

    /// Removes and returns the changes after the first `kept`.
    pub fn truncate(&self, kept: usize) -> Vec<CatalogChange> {
        let mut draft = self.draft.lock();
        if kept >= draft.changes.len() {
            return Vec::new();
        }
        (draft.serial, draft.conflict) = (draft.serial + 1, None);
        draft.applied = draft
            .applied
            .take()
            .filter(|_| kept > 0)
            .map(|applied| AppliedDdl { base: None, ..applied });
        draft.changes.split_off(kept)
    }

    /// Advances a sequence that has uncommitted changes in this transaction; `None` for any other
    /// sequence.
    pub fn advance<T>(
        &self,
        id: ObjectId,
        change: impl FnOnce(&Catalog) -> Result<(Sequence, Sequence, T)>,
    ) -> Option<Result<T>> {
        let mut draft = self.refreshed();
        let is_meant = |change: &CatalogChange| matches!(change, CatalogChange::SetSequence { relation, .. } if *relation == id);
        draft.changes.iter().rfind(|change| is_meant(change))?;
        Some(change(&draft.applied.as_ref()?.stored).and_then(|(from, to, result)| {
            self.apply(
                &mut draft,
                CatalogChange::SetSequence {
                    relation: id,
                    from: Box::new(from),
                    to: Box::new(to.clone()),
                },
            )?;
            // Coalesce consecutive calls.
            if let [.., CatalogChange::SetSequence { relation, to: earlier, .. }, _] =
                draft.changes.as_mut_slice()
                && *relation == id
            {
                **earlier = to;
                draft.changes.pop();
            }
            Ok(result)
        }))
    }
}

/// See [`SessionCatalog::dry_run`].
pub struct DryRunGuard {
    catalog: Arc<SessionCatalog>,
    kept: usize,
}

impl Drop for DryRunGuard {
    fn drop(&mut self) {
        self.catalog.draft.lock().simulated = None;
        self.catalog.truncate(self.kept);
    }
}

/// For names and for the system's tables.
impl ClusterView for SessionCatalog {
    fn catalog(&self) -> Arc<Catalog> {
        match &mut self.refreshed().applied {
            Some(applied) => applied
                .projected
                .get_or_insert_with(|| applied.stored.projected(&self.database))
                .clone(),
            None => self.projections.of(self.coordinator.catalog(), &self.database),
        }
    }

    fn frontiers(&self) -> Arc<Frontiers> {
        self.coordinator.frontiers()
    }
}

/// For read points: see [`SessionCatalog::stored`].
pub(crate) struct StoredView<'a>(pub &'a SessionCatalog);

impl ClusterView for StoredView<'_> {
    fn catalog(&self) -> Arc<Catalog> {
        self.0.stored()
    }

    fn frontiers(&self) -> Arc<Frontiers> {
        self.0.frontiers()
    }
}
