//! The catalog as one session sees it: its own database, after the uncommitted changes of its transaction.
//!
//! The changes are reapplied whenever the committed catalog changes. If that fails, so does the transaction.

use crate::meta_client::MetaClient;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::sequence::Sequence;
use eddyline_protocol::{Catalog, Frontiers};
use eddyline_serving::ClusterView;
use eddyline_types::{Error, ObjectId, Result};
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;

/// The committed catalog by database. Shared by all sessions.
#[derive(Default)]
pub(crate) struct DatabaseCatalogs(Mutex<(Arc<Catalog>, HashMap<String, Arc<Catalog>>)>);

impl DatabaseCatalogs {
    pub fn of(&self, committed: Arc<Catalog>, database: &str) -> Arc<Catalog> {
        if committed.databases.is_empty() && committed.staged.is_empty() {
            return committed.projected(database);
        }
        let mut known = self.0.lock();
        if !Arc::ptr_eq(&known.0, &committed) {
            *known = (committed.clone(), HashMap::new());
        }
        known.1.entry(database.to_owned()).or_insert_with(|| committed.projected(database)).clone()
    }
}

/// The committed catalog overlaid with a session's uncommitted DDL.
pub(crate) struct SessionCatalog {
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
}

struct AppliedDdl {
    /// The catalog that the changes were applied to; `None` if they must be reapplied.
    base: Option<Arc<Catalog>>,
    stored: Arc<Catalog>,
    projected: Option<Arc<Catalog>>,
}

impl SessionCatalog {
    pub fn new(coordinator: Arc<dyn MetaClient>, projections: Arc<DatabaseCatalogs>, database: String) -> Self {
        SessionCatalog { coordinator, projections, database, draft: Mutex::default() }
    }

    fn refreshed(&self) -> MutexGuard<'_, UncommittedDdl> {
        let mut guard = self.draft.lock();
        let draft = &mut *guard;
        if let Some(applied) = &mut draft.applied {
            let base = self.coordinator.catalog();
            if applied.base.as_ref().is_none_or(|known| !Arc::ptr_eq(known, &base)) {
                match eddyline_raft_meta::preview_catalog(&base, &draft.changes) {
                    Ok(stored) => (applied.stored, applied.projected, draft.conflict) = (stored, None, None),
                    Err(error) => draft.conflict = Some(error),
                }
                applied.base = Some(base);
            }
        }
        guard
    }

    /// The catalog of all databases, including staged relations, for lookups by ID.
    pub fn stored(&self) -> Arc<Catalog> {
        self.refreshed().applied.as_ref().map_or_else(|| self.coordinator.catalog(), |applied| applied.stored.clone())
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
    pub fn push(&self, change: CatalogChange) -> Result<()> {
        let mut draft = self.refreshed();
        self.apply(&mut draft, change.stored_for(&self.database))?;
        draft.serial += 1;
        Ok(())
    }

    fn apply(&self, draft: &mut UncommittedDdl, change: CatalogChange) -> Result<()> {
        draft.conflict.clone().map_or(Ok(()), Err)?;
        let committed = self.coordinator.catalog();
        let (base, before) =
            draft.applied.as_ref().map_or((Some(&committed), &committed), |applied| (applied.base.as_ref(), &applied.stored));
        let (base, stored) = (base.cloned(), eddyline_raft_meta::preview_catalog(before, std::slice::from_ref(&change))?);
        draft.applied = Some(AppliedDdl { base, stored, projected: None });
        draft.changes.push(change);
        Ok(())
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
        draft.applied = draft.applied.take().filter(|_| kept > 0).map(|applied| AppliedDdl { base: None, ..applied });
        draft.changes.split_off(kept)
    }

    /// Advances a sequence that has uncommitted changes in this transaction; `None` for any other sequence.
    pub fn advance<T>(&self, id: ObjectId, change: impl FnOnce(&Catalog) -> Result<(Sequence, Sequence, T)>) -> Option<Result<T>> {
        let mut draft = self.refreshed();
        let is_meant = |change: &CatalogChange| matches!(change, CatalogChange::SetSequence { relation, .. } if *relation == id);
        draft.changes.iter().rfind(|change| is_meant(change))?;
        Some(change(&draft.applied.as_ref()?.stored).and_then(|(from, to, result)| {
            self.apply(&mut draft, CatalogChange::SetSequence { relation: id, from: Box::new(from), to: Box::new(to.clone()) })?;
            // Coalesce consecutive calls.
            if let [.., CatalogChange::SetSequence { relation, to: earlier, .. }, _] = draft.changes.as_mut_slice()
                && *relation == id
            {
                **earlier = to;
                draft.changes.pop();
            }
            Ok(result)
        }))
    }
}

/// For names and for the system's tables.
impl ClusterView for SessionCatalog {
    fn catalog(&self) -> Arc<Catalog> {
        match &mut self.refreshed().applied {
            Some(applied) => applied.projected.get_or_insert_with(|| applied.stored.projected(&self.database)).clone(),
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
