//! DDL locks the tables that it changes against writers, until its transaction ends. Readers take
//! no locks.

use super::DdlRun;
use arrow::array::BinaryArray;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::control::{DEFINITION_LOCK, LockTarget};
use eddyline_protocol::{Catalog, FragmentHead, JobStatus, Relation};
use eddyline_serving::LockGuard;
use eddyline_serving::write::locks::STUCK_WRITE_LOCK;
use eddyline_serving::write::rows::altered;
use eddyline_session::write::locks;
use eddyline_sql::statement::DdlStep;
use eddyline_types::{ErrorCause, JobId, ObjectId, Result};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The relations whose name or definition a step changes.
fn changed_by(catalog: &Catalog, step: &DdlStep) -> Vec<ObjectId> {
    let constrained = |id: &ObjectId| {
        catalog
            .relations
            .get(id)?
            .index()
            .filter(|index| index.details.is_unique)
            .map(|index| index.table)
    };
    match step {
        DdlStep::Change(CatalogChange::AlterTable { relation, .. }) => vec![relation.id],
        DdlStep::Change(CatalogChange::Relocate { rewritten, .. }) => {
            rewritten.iter().map(|relation| relation.id).collect()
        }
        DdlStep::Change(CatalogChange::Rename { relation, .. }) => vec![*relation],
        DdlStep::Change(CatalogChange::Swap { pairs }) => {
            pairs.iter().flat_map(|(a, b)| [*a, *b]).collect()
        }
        DdlStep::Drop { relations, .. } => {
            relations.iter().map(|id| constrained(id).unwrap_or(*id)).collect()
        }
        _ => Vec::new(),
    }
}

fn takes_writes(catalog: &Catalog, relation: ObjectId) -> bool {
    let job =
        catalog.jobs.get(&JobId::from(relation)).filter(|job| job.status == JobStatus::Running);
    job.is_some_and(|job| {
        job.graph.fragments.iter().any(|fragment| matches!(fragment.head, FragmentHead::Dml { .. }))
    })
}

/// The catalog entries of a table that a statement's plan depends on.
fn definition(catalog: &Catalog, table: ObjectId) -> Vec<Arc<Relation>> {
    let others =
        catalog.dependents(table).chain(catalog.referencing(table).map(|(child, _)| child));
    catalog.relations.get(&table).into_iter().chain(others).cloned().collect()
}

impl DdlRun<'_> {
    /// Takes a statement's locks in ID order. Outside a transaction, the caller holds them until
    /// its change is committed.
    pub(super) async fn lock_tables(&mut self, steps: &[DdlStep]) -> Result<Option<LockGuard>> {
        let bound_in = self.session.catalog();
        let read: BTreeSet<ObjectId> = steps
            .iter()
            .filter_map(|step| if let DdlStep::Lock(table) = step { Some(*table) } else { None })
            .collect();
        let changed: BTreeSet<ObjectId> = steps
            .iter()
            .flat_map(|step| changed_by(&bound_in, step))
            .filter(|table| takes_writes(&bound_in, *table))
            .collect();
        let reads_rows = steps.iter().any(|step| {
            matches!(step, DdlStep::Lock(_) | DdlStep::Validate { .. } | DdlStep::Fill(_))
        });
        let names = BinaryArray::from_iter_values(
            [DEFINITION_LOCK].into_iter().chain(reads_rows.then_some(STUCK_WRITE_LOCK)),
        );
        let mut held = locks::none(self.session);
        let mut locked = Vec::new();
        // A captured table without a key has no writers, and no node that holds its locks.
        let is_lockable = |id: &ObjectId| {
            let is_copy = |of: &eddyline_protocol::Relation| {
                of.cdc_source().is_some() || of.key.is_empty() && of.spec().is_some()
            };
            bound_in
                .relations
                .get(id)
                .is_none_or(|of| !is_copy(of) || of.has_primary_key() && !of.append_only)
        };
        for table in Vec::from_iter(read.union(&changed).copied().filter(is_lockable)) {
            // A guard that holds nothing yet can outlast a restart of the table's job.
            let mut guard = locks::none(self.session);
            let waited = match locks::take(
                self.session,
                &mut guard,
                table,
                LockTarget::Exclusive(&names),
                self.cancel,
            )
            .await
            {
                // Nobody can write a table that does not run, and DROP must work on it.
                Err(error)
                    if error.is_caused_by(ErrorCause::TableNotRunning)
                        && !read.contains(&table) =>
                {
                    continue;
                }
                waited => waited?,
            };
            held.merge(guard);
            let seen = definition(&bound_in, table);
            if (waited || read.contains(&table))
                && !seen.is_empty()
                && seen != definition(&self.session.catalog(), table)
            {
                return Err(altered(&seen[0]));
            }
            locked.push(table);
        }
        if !self.session.transaction.is_open() || locked.is_empty() {
            return Ok(Some(held));
        }
        self.session.transaction.keep(held);
        self.session.transaction.exclusive.extend(locked);
        Ok(None)
    }
}
