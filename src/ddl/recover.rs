//! RECOVER restarts quarantined jobs. Those that missed no input resume; views that missed input
//! are rebuilt.

use crate::steps::replace;
use eddyline_protocol::{Catalog, JobStatus, RelationKind};
use eddyline_raft_meta::MetaRequest;
use eddyline_serving::CancelToken;
use eddyline_session::session::Session;
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::collections::BTreeSet;

/// Recovers all quarantined jobs. One failure does not stop the others.
pub(crate) async fn recover(session: &mut Session, cancel: &CancelToken) -> Result<()> {
    session.check_writable("RECOVER")?;
    let coordinator = session.frontend.coordinator().clone();
    cancel.race(coordinator.request(MetaRequest::Recover)).await?;
    let mut first = None;
    for relations in left(&session.catalog()) {
        cancel.check()?;
        if let Err(error) = rebuild_group(session, relations, cancel).await {
            first.get_or_insert(error);
        }
    }
    first.map_or(Ok(()), Err)
}

/// The quarantined relations and their dependents, grouped by dependency graph, each after its
/// inputs.
pub(crate) fn left(catalog: &Catalog) -> Vec<Vec<ObjectId>> {
    let mut groups: Vec<BTreeSet<ObjectId>> = vec![];
    for job in
        catalog.jobs.values().filter(|job| matches!(job.status, JobStatus::Quarantined { .. }))
    {
        let mut group = BTreeSet::from_iter(catalog.with_dependents([job.id.into()]));
        let (apart, together): (Vec<_>, Vec<_>) =
            groups.into_iter().partition(|other| other.is_disjoint(&group));
        group.extend(together.into_iter().flatten());
        groups = apart;
        groups.push(group);
    }
    groups.into_iter().map(|group| catalog.with_dependents(group)).collect()
}

async fn rebuild_group(
    session: &mut Session,
    relations: Vec<ObjectId>,
    cancel: &CancelToken,
) -> Result<()> {
    let catalog = session.catalog();
    let all: Vec<_> = relations.iter().filter_map(|id| catalog.relations.get(id)).collect();
    let Some(first) = all.first() else { return Ok(()) };
    // Only derived relations can be rebuilt: a table would lose its rows.
    let is_computed = |kind| {
        matches!(
            kind,
            RelationKind::MaterializedView
                | RelationKind::View
                | RelationKind::Index
                | RelationKind::Subscription
        )
    };
    if let Some(other) = all.iter().find(|r| !is_computed(r.kind())) {
        let (kind, name) = (other.kind().name(), &other.name);
        let (message, hint) = match other.kind() {
            RelationKind::Sink => {
                let hint = "Drop the sink, run RECOVER, and create it again with an empty target: \
                            a new sink does not send missed deletes.";
                (format!("sink \"{name}\" cannot resume because it has missed input"), hint)
            }
            RelationKind::Function => {
                let message = format!(
                    "{} \"{}\" cannot be rebuilt: {kind} \"{name}\" reads it",
                    first.kind().name(),
                    first.name
                );
                (message, "Drop the function and create it again.")
            }
            _ => (
                format!("{kind} \"{name}\" does not run yet, or has failed again"),
                "See eddy_catalog.jobs for the reason.",
            ),
        };
        return Err(Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message).with_hint(hint));
    }
    let what = format!("{} \"{}\"", first.kind().name(), first.name);
    let rebuilt = replace::rebuild(session, relations, cancel)
        .await
        .map_err(|error| error.context(format_args!("{what} cannot be rebuilt")))?;
    session.notices.extend(rebuilt.notices);
    Ok(())
}
