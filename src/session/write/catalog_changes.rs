//! What the catalog changes of a commit mean for jobs and columns.

use eddyline_env::clock;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::{Catalog, ColumnDef, JobStatus, Relation, RelationKind};
use eddyline_types::{JobId, ObjectId};
use std::collections::BTreeSet;

/// Gives the columns that a commit adds with an initial default their [`ColumnDef::added_ms`], in
/// each change that lists them.
pub fn stamp_added_columns(committed: &Catalog, changes: &mut [CatalogChange]) {
    let now = clock::unix_millis();
    for change in changes {
        let (relation, from) = match change {
            CatalogChange::AlterTable { relation, from, .. } => (relation, from.as_mut_slice()),
            CatalogChange::Expect { relation, .. } => (relation, Default::default()),
            _ => continue,
        };
        let Some(stored) = committed.relations.get(&relation.id) else { continue };
        for (position, column) in
            relation.columns.iter_mut().enumerate().chain(from.iter_mut().enumerate())
        {
            if column.initial_default.is_some()
                && !column.hidden
                && stored.columns.get(position).is_none_or(ColumnDef::is_reserved)
            {
                column.added_ms = now;
            }
        }
    }
}

/// Whether a relation is a source that gets other watermark options.
pub fn changes_watermark(catalog: &Catalog, new: &Relation) -> bool {
    new.kind() == RelationKind::Source
        && catalog.relations.get(&new.id).is_some_and(|old| old.time != new.time)
}

/// The jobs that a commit gives another plan or parallelism.
pub(crate) fn restarted_jobs(
    committed: &Catalog,
    draft: &Catalog,
    changes: &[CatalogChange],
) -> BTreeSet<JobId> {
    let job = |change: &CatalogChange| match change {
        CatalogChange::AlterTable { relation, graph: Some(_), .. } => {
            Some(JobId::from(relation.id))
        }
        CatalogChange::SetParallelism { relation, .. } => Some(JobId::from(*relation)),
        _ => None,
    };
    // The watermark options of a source are in the plans of its readers.
    let readers = |change: &CatalogChange| match change {
        CatalogChange::AlterTable { relation, .. } if changes_watermark(committed, relation) => {
            draft
                .dependents(relation.id)
                .map(|reader| JobId::from(reader.id))
                .filter(|job| committed.jobs.contains_key(job))
                .collect()
        }
        _ => Vec::new(),
    };
    changes
        .iter()
        .filter_map(job)
        .chain(changes.iter().flat_map(readers))
        .filter(|job| draft.jobs.get(job).is_some_and(|new| committed.jobs.get(job) != Some(new)))
        .collect()
}

/// The running jobs that must commit together with the swaps among some changes.
pub(crate) fn swapped_jobs(committed: &Catalog, changes: &[CatalogChange]) -> BTreeSet<JobId> {
    let has_feed = |id: &ObjectId| {
        committed
            .relations
            .get(id)
            .is_some_and(|relation| relation.table.is_some() && relation.index().is_none())
    };
    let relations = |change: &CatalogChange| match change {
        CatalogChange::Rewire { relation, graphs: Some(_) } => vec![relation.id],
        CatalogChange::Handover(handover) => {
            handover.predecessor.into_iter().flatten().chain([handover.job]).collect()
        }
        CatalogChange::Supersede { pairs } => {
            // A lagging view commits nothing after its swap, so that need not wait for it.
            let is_current = |id: &ObjectId| !committed.lagging.contains_key(&(*id).into());
            pairs
                .iter()
                .flat_map(|(old, new)| [*old, *new])
                .filter(has_feed)
                .filter(is_current)
                .collect()
        }
        _ => Vec::new(),
    };
    let is_running =
        |job: &JobId| committed.jobs.get(job).is_some_and(|job| job.status == JobStatus::Running);
    changes.iter().flat_map(relations).map(JobId::from).filter(is_running).collect()
}
