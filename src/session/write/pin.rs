//! Pins what a statement reads, after the earlier writes of its session.

use super::request::{CommitLevel, settle_asynchronous};
use super::{commit, isolation};
use crate::outcome::Notice;
use crate::session::Session;
use crate::session_catalog::StoredView;
use arrow::array::ArrayRef;
use eddyline_env::clock;
use eddyline_protocol::frontier::Frontier;
use eddyline_protocol::{Catalog, JobStatus, RelationKind};
use eddyline_serving::query::scalars;
use eddyline_serving::{CancelToken, PointRead, ReadFreshness, ReadPoint};
use eddyline_sql::statement::{KeyLookup, LookupValue};
use eddyline_types::{Error, ErrorKind, JobId, ObjectId, Result, SqlState};
use std::collections::BTreeSet;
use std::time::Duration;

/// A warning for each quarantined relation that is read, with the time of its rows.
pub fn stale_warnings(point: &ReadPoint, reads: &[ObjectId]) -> Vec<Notice> {
    let catalog = point.catalog();
    let warning = |id: &ObjectId| {
        catalog
            .jobs
            .get(&JobId::from(*id))
            .filter(|job| matches!(job.status, JobStatus::Quarantined { .. }))?;
        // A stale index is not used.
        let relation = catalog.relations.get(id).filter(|relation| relation.index().is_none())?;
        let millis = point.committed(*id).millis().max(relation.created_ms);
        let time = chrono::DateTime::from_timestamp_millis(millis as i64)?
            .format("%Y-%m-%d %H:%M:%S%.3f+00");
        let (kind, name) = (relation.kind().name(), &relation.name);
        Some(Notice::warning(
            "01000",
            format!(
                "{kind} \"{name}\" is quarantined; its rows are as of {time} (see \
                 eddy_catalog.jobs)"
            ),
        ))
    };
    reads
        .iter()
        .filter_map(warning)
        .chain(
            catalog.upstream_faults(reads).into_iter().map(|fault| Notice::warning("01000", fault)),
        )
        .collect()
}

/// False only for an index that is out of sync with its table.
pub(crate) fn is_readable(point: &ReadPoint, relation: ObjectId) -> bool {
    let index = point.catalog().relations.get(&relation).and_then(|r| r.index());
    index.is_none_or(|index| point.indexes(index.table).any(|id| id == relation))
}

/// A lookup with the values of its parameters.
pub(crate) fn read_of<'l>(lookup: &'l KeyLookup, parameters: &[ArrayRef]) -> Result<PointRead<'l>> {
    let mut key = Vec::with_capacity(lookup.key.len());
    for value in &lookup.key {
        match value {
            LookupValue::Constant(value) => key.push(value.clone()),
            LookupValue::Parameter(index) => {
                let given = parameters.get(*index..index + 1).ok_or_else(|| {
                    Error::internal("a lookup refers to a parameter that is not there")
                })?;
                key.extend(scalars(given)?);
            }
        }
    }
    Ok(PointRead {
        relation: lookup.relation,
        key,
        whole_key: lookup.whole_key,
        columns: &lookup.columns,
        limit: lookup.limit,
    })
}

/// Which frontier the session reads.
pub(crate) fn freshness(session: &Session) -> ReadFreshness {
    let committed = session.variables.get("read_freshness") == Some("committed")
        || session.variables.get("visibility_mode") == Some("checkpoint");
    if committed { ReadFreshness::Committed } else { ReadFreshness::Latest }
}

/// Pins a read point. Fails if earlier reads were rolled back. Views in `reads` are already
/// expanded.
pub async fn pin(
    session: &mut Session,
    reads: &[ObjectId],
    cancel: &CancelToken,
) -> Result<ReadPoint> {
    pin_at(session, reads, freshness(session), cancel).await
}

/// The same for rows that are to be changed, whatever the session's freshness is.
pub(crate) async fn pin_newest(
    session: &mut Session,
    reads: &[ObjectId],
    cancel: &CancelToken,
) -> Result<ReadPoint> {
    pin_at(session, reads, ReadFreshness::Latest, cancel).await
}

/// The newest rows and the transaction's own, whatever its snapshot: for checks under a lock.
pub fn latest(session: &Session, reads: &[ObjectId]) -> Result<ReadPoint> {
    let point = session.frontend.serving().pin_in(
        &StoredView(&session.view),
        reads,
        ReadFreshness::Latest,
    )?;
    session.conditions.note_reads(&point, reads);
    Ok(point.with_changes(session.transaction.changes().clone()))
}

async fn pin_at(
    session: &mut Session,
    reads: &[ObjectId],
    freshness: ReadFreshness,
    cancel: &CancelToken,
) -> Result<ReadPoint> {
    if let limit @ 1.. = session.variables.millis("max_staleness") {
        cancel.race(Box::pin(crate::health::check_staleness(session, reads, limit))).await?;
    }
    if session.transaction.is_implicit() && reads_changed_view(session, reads) {
        // An implicit transaction must see its own writes in materialized views, which are updated
        // only by a commit.
        commit::commit_so_far(session, cancel).await?;
    }
    session.transaction.note_query();
    if isolation::has_snapshot(session) {
        return Box::pin(isolation::snapshot(session, reads, cancel)).await;
    }
    if freshness == ReadFreshness::Committed && CommitLevel::of(session) == CommitLevel::Visible {
        Box::pin(settle_asynchronous(&session.frontend, |_| true, cancel)).await?;
    }
    let (frontend, view) = (&session.frontend, StoredView(&session.view));
    let point =
        pin_installed(frontend, || frontend.serving().pin_in(&view, reads, freshness), cancel)
            .await?;
    check_not_replaced(&point, reads)?;
    session.conditions.note_reads(&point, reads);
    // A pooled connection outlives the relations that it reads.
    if session.seen.len() > 2 * point.catalog().relations.len() && !session.transaction.is_open() {
        session.seen.retain(|job, _| point.catalog().relations.contains_key(&ObjectId::from(*job)));
    }
    for id in reads {
        let Some(frontier) = point.frontier(*id) else { continue };
        let job = JobId::from(*id);
        let read = Frontier {
            collected: point.epoch(*id)?,
            committed: frontier.committed.max(point.committed(*id)),
            ..frontier
        };
        let before = session.seen.insert(job, read);
        if let Some(before) =
            before.filter(|b| b.generation != frontier.generation && b.collected > b.committed)
        {
            // A restart for an ALTER commits everything first.
            let outcome = session.frontend.coordinator().wait_committed(
                job,
                before.generation,
                before.collected,
            );
            if !matches!(clock::timeout(OUTCOME_WAIT, outcome).await, Some(Ok(()))) {
                return Err(rolled_back());
            }
        }
    }
    Ok(point.with_changes(session.transaction.changes().clone()))
}

/// Pins a point that has the rows of every commit in its catalog. Meta publishes a catalog just
/// before the store installs its version.
pub(crate) async fn pin_installed(
    frontend: &crate::Frontend,
    pin: impl Fn() -> Result<ReadPoint>,
    cancel: &CancelToken,
) -> Result<ReadPoint> {
    let mut awaited_catalog = None;
    loop {
        let point = pin()?;
        let (catalog, committed) =
            (point.catalog().version, frontend.coordinator().store_version());
        if point.snapshot().version().id >= committed || awaited_catalog == Some(catalog) {
            return Ok(point);
        }
        drop(point);
        let installed = async {
            frontend.serving().store().wait_for(committed).await;
            Ok(())
        };
        Box::pin(cancel.race(installed)).await?;
        awaited_catalog = Some(catalog);
    }
}

/// Fails if a replaced relation is read beside a dependent that already has the rows of its
/// successor.
fn check_not_replaced(point: &ReadPoint, reads: &[ObjectId]) -> Result<()> {
    let catalog = point.catalog();
    if let Some(old) = reads.iter().find_map(|id| catalog.replaced.get(id))
        && catalog
            .with_dependents([old.successor])
            .iter()
            .any(|id| reads.contains(id) && catalog.jobs.contains_key(&(*id).into()))
    {
        return Err(eddyline_serving::write::rows::altered(&old.relation));
    }
    Ok(())
}

/// Whether a view is read over a table that the block has changed.
fn reads_changed_view(session: &Session, reads: &[ObjectId]) -> bool {
    if session.transaction.changes().is_empty() {
        return false;
    }
    let catalog = session.view.stored();
    let is_view = |r: &ObjectId| {
        catalog.relations.get(r).is_some_and(|r| r.kind() == RelationKind::MaterializedView)
    };
    let views: Vec<ObjectId> = reads.iter().copied().filter(is_view).collect();
    upstream(&catalog, &views)
        .into_iter()
        .any(|table| session.transaction.changes().of(table).is_some())
}

/// The error (40001) for earlier reads that a recovery rolled back.
fn rolled_back() -> Error {
    Error::new(
        ErrorKind::Conflict,
        SqlState::SERIALIZATION_FAILURE,
        "results that this session has read were rolled back by a recovery",
    )
    .with_hint(
        "Run the statement again; SET read_freshness = committed reads only what survives a \
         recovery.",
    )
}

/// The relations and their transitive inputs.
pub(crate) fn upstream(catalog: &Catalog, relations: &[ObjectId]) -> BTreeSet<ObjectId> {
    let (mut open, mut seen) = (relations.to_vec(), BTreeSet::new());
    while let Some(id) = open.pop() {
        if seen.insert(id) {
            open.extend(
                catalog.relations.get(&id).into_iter().flat_map(|relation| &relation.depends_on),
            );
        }
    }
    seen
}

/// An earlier read counts as rolled back unless meta confirms its commit in this time.
pub(crate) const OUTCOME_WAIT: Duration = Duration::from_secs(2);
