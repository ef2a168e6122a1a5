//! Which jobs a barrier [holds](eddyline_protocol::hold).

use super::BarrierCoordinator;
use eddyline_protocol::BarrierKind;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_types::{DomainId, JobId};

impl BarrierCoordinator {
    /// Those among the jobs of a barrier that is about to be injected.
    pub(super) fn held_jobs(&self, id: DomainId, kind: BarrierKind, jobs: &[JobId]) -> Vec<JobId> {
        let catalog = &self.catalog;
        let is_committed = |job: JobId| {
            let names = |change: &CatalogChange| matches!(change, CatalogChange::Handover(of) if of.job == job.into());
            kind == BarrierKind::Checkpoint && self.rewiring_changes(id).iter().any(names)
        };
        let waits = |job: &JobId| {
            catalog.jobs.get(job).is_some_and(|of| of.options.is_held_until_commit)
                && !is_committed(*job)
        };
        let mut held = catalog.held_jobs();
        held.extend(catalog.stopped_readers());
        held.extend(catalog.staged.keys().map(|id| JobId::from(*id)).filter(waits));
        held.into_iter().filter(|job| jobs.binary_search(job).is_ok()).collect()
    }
}
