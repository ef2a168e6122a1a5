//! The object store, its damage and resets of the clock in the replicated state.

use crate::command::ChangeOutcome;
use crate::state::MetaState;
use eddyline_protocol::catalog::RelationKind;
use eddyline_protocol::fault::{RebuildReason, RelationFault};
use eddyline_protocol::store_change::StoreChange;
use eddyline_types::{Epoch, ObjectId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreRecord {
    /// Its URL without credentials. Empty until it is marked, and in the log of an earlier release.
    pub name: String,
    /// The named backups that this release has taken or restored beside.
    pub backups: BTreeSet<String>,
    /// The cluster ID before the first restore; 0: there was none.
    pub origin: u64,
}

impl MetaState {
    /// Identifies the database, also across restores.
    pub fn origin(&self) -> u64 {
        if self.store.origin == 0 { self.cluster } else { self.store.origin }
    }

    /// Identifies the database in one store: a restore into another store must not write into the
    /// copy of its backups. `name` counts until the log has one.
    pub fn copy_identity(&self, name: &str) -> String {
        let name = if self.store.name.is_empty() { name } else { &self.store.name };
        format!("{:016x}-{:08x}", self.origin(), crc32fast::hash(name.as_bytes()))
    }

    pub(crate) fn change_store(&mut self, change: &StoreChange) -> ChangeOutcome {
        match change {
            StoreChange::Name(name) => self.store.name.clone_from(name),
            StoreChange::SetBackup { name, exists: true } => {
                self.store.backups.extend([name.clone()])
            }
            StoreChange::SetBackup { name, .. } => self.store.backups.retain(|kept| kept != name),
            StoreChange::SetDamage { object, tables } => {
                Arc::make_mut(&mut self.version).set_damage(object, tables)
            }
            StoreChange::Salvage(relation) => self.salvage(*relation),
            StoreChange::ResetClock(epoch) => self.reset_clock(*epoch),
        }
        ChangeOutcome::Done
    }

    fn salvage(&mut self, relation: ObjectId) {
        let Some(job) = self.catalog.jobs.get(&relation.into()) else { return };
        Arc::make_mut(&mut self.version).salvage(job.table_ids());
        let dependents = self.catalog.with_dependents([relation]);
        self.require_rebuild(&dependents, RebuildReason::SalvagedInput);
    }

    fn reset_clock(&mut self, epoch: Epoch) {
        if epoch.era() > self.reserved.era() {
            let clocked = self.catalog.jobs.values().filter(|job| job.graph.reads_clock());
            let clocked = Vec::from_iter(clocked.map(|job| job.id.into()));
            self.require_rebuild(&clocked, RebuildReason::WrongClock);
        }
        self.reserved = self.reserved.max(epoch);
        self.change_catalog().clock_resets.push(epoch);
    }

    fn require_rebuild(&mut self, relations: &[ObjectId], reason: RebuildReason) {
        let catalog = self.change_catalog();
        for id in relations {
            let is_derived = catalog.relations.get(id).is_some_and(|relation| {
                relation.has_job()
                    && !matches!(relation.kind(), RelationKind::Table | RelationKind::Source)
            });
            catalog.faults.extend(is_derived.then_some((*id, RelationFault::NeedsRebuild(reason))));
        }
    }
}
