//! Background DDL, WAIT and CANCEL JOBS.

use crate::capture;
use eddyline_env::clock;
use eddyline_protocol::backfill::FailedJob;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::database::split_schema;
use eddyline_protocol::delay::DelayStage;
use eddyline_protocol::privileges::PrivilegeObject;
use eddyline_protocol::visibility::HIDDEN;
use eddyline_protocol::{Catalog, FragmentGraph, FragmentHead, JobStatus};
use eddyline_raft_meta::MetaRequest;
use eddyline_serving::CancelToken;
use eddyline_session::outcome::Notice;
use eddyline_session::session::Session;
use eddyline_session::write::commit;
use eddyline_types::{Error, JobId, ObjectId, Result, SqlState};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);
const FIRST_ROWS_TIMEOUT: Duration = Duration::from_millis(500);
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a cancelled CREATE to roll back.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(10);

fn is_being_created(catalog: &Catalog, id: ObjectId) -> bool {
    !catalog.is_visible(id)
        || catalog.staged.get(&id).is_some_and(|staging| staging.replaces.is_some())
}

pub(crate) fn background_notice(job: ObjectId) -> Notice {
    Notice::notice(format!(
        "job {job} continues in the background; use SHOW JOBS to monitor it or WAIT to wait for it"
    ))
}

/// Fails for background jobs of the user's that no WAIT has reported, or that have failed during
/// this one.
async fn report_failures(session: &Session, before: &Catalog) -> Result<()> {
    let catalog = session.frontend.catalog();
    let roles = catalog.roles_of(session.user());
    let mut lines = Vec::new();
    for (id, failed) in catalog
        .failed_jobs
        .iter()
        .filter(|(_, failed)| split_schema(&failed.schema_name).0 == session.database())
    {
        let is_own = failed.owner == session.user() || roles.contains(failed.owner.as_str());
        let is_new = !before.failed_jobs.contains_key(id);
        if is_own && !failed.is_reported {
            let reported = Arc::new(FailedJob { is_reported: true, ..FailedJob::clone(failed) });
            session
                .frontend
                .coordinator()
                .change_catalog(CatalogChange::SetFailedJob(*id, reported))
                .await?;
        } else if !is_new || !is_own && !catalog.is_superuser(session.user()) {
            continue;
        }
        let may_see =
            failed.depends_on.iter().all(|input| catalog.may_see_failure(session.user(), *input));
        lines.push(format!(
            "job {id} for \"{}\" has failed: {}",
            failed.name,
            if may_see { &failed.error } else { HIDDEN }
        ));
    }
    if lines.is_empty() {
        Ok(())
    } else {
        Err(Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, lines.join("; ")))
    }
}

/// Waits a little until a new job has rows to show.
pub(crate) async fn first_rows(session: &Session, id: ObjectId) {
    let (frontend, job) = (&session.frontend, JobId::from(id));
    let collected = || frontend.frontiers().jobs.get(&job).map(|f| f.collected);
    let shown = async {
        while frontend.rows_out(job) == 0 {
            clock::sleep(POLL_INTERVAL).await;
        }
        // The rows become visible with the next barrier.
        let before = collected();
        while collected() == before {
            clock::sleep(POLL_INTERVAL).await;
        }
    };
    // The query may filter out all rows.
    let _ = clock::timeout(FIRST_ROWS_TIMEOUT, shown).await;
}

/// Makes the start positions of a new job's readers durable, so that it gets the messages that are
/// published after its CREATE, even after a crash. Warns if that takes too long.
pub(crate) async fn store_start_positions(
    session: &Session,
    id: ObjectId,
    graph: &FragmentGraph,
    cancel: &CancelToken,
) -> Option<Notice> {
    let specs = graph.fragments.iter().filter_map(|fragment| match &fragment.head {
        FragmentHead::Source { spec, .. } => Some(spec),
        _ => None,
    });
    let specs = specs.filter(|spec| eddyline_connect::starts_at_subscription(spec));
    if specs.clone().any(eddyline_connect::is_paused) {
        let message = "a paused source has no start position; messages that are published before \
                       RESUME may be skipped";
        return Some(Notice::warning("01000", message.to_owned()));
    }
    // Such a reader reports before its subscription is confirmed, and has a split only then.
    let needs_split = specs.map(|spec| spec.acknowledges()).max()?;
    let (job, mut have_started) = (JobId::from(id), false);
    let waiting = async {
        while cancel.reason().is_none() {
            let stats = session.frontend.refreshed_cluster_stats().await;
            let mut readers = stats.delays();
            readers.retain(|delay| delay.job == job && delay.stage == DelayStage::Source);
            have_started = !readers.is_empty() && readers.iter().all(|of| !of.is_lower_bound);
            let mut splits = stats.sources();
            splits.retain(|split| split.job == job);
            let is_settled = have_started && !(needs_split && splits.is_empty());
            if is_settled || splits.iter().any(|split| split.outage.is_some()) {
                return;
            }
            clock::sleep(POLL_INTERVAL).await;
        }
    };
    clock::timeout(START_TIMEOUT, waiting).await;
    let is_stored = have_started && commit::flush(session, cancel).await.is_ok();
    let message = "the start position is not stored yet; until it is, new messages may be skipped";
    (!is_stored).then(|| Notice::warning("01000", message.to_owned()))
}

/// WAIT: for backfills, and for the snapshots of captured tables.
pub(crate) async fn wait(session: &mut Session, cancel: &CancelToken) -> Result<()> {
    if session.frontend.limits().is_read_only {
        return Err(Error::user(
            SqlState::READ_ONLY_TRANSACTION,
            "cannot execute WAIT on a read-only backup, where no jobs run",
        ));
    }
    let is_busy =
        |catalog: &Catalog| catalog.jobs.values().any(|job| job.status == JobStatus::Creating);
    let is_replacing = |all: &Catalog| {
        all.pending_replacements().any(|(new, _)| {
            all.is_background(new.id) && split_schema(&new.schema_name).0 == session.database()
        })
    };
    session.frontend.coordinator().catch_up().await;
    let before = session.frontend.catalog();
    while is_busy(&session.catalog()) || is_replacing(&session.frontend.catalog()) {
        cancel.check()?;
        clock::sleep(POLL_INTERVAL).await;
    }
    report_failures(session, &before).await?;
    loop {
        match wait_for_snapshots(session, cancel).await {
            // A recovery has interrupted the checkpoint. No job has failed, but a snapshot may have
            // to be resumed.
            Err(error) if error.sqlstate() == SqlState::SERIALIZATION_FAILURE => cancel.check()?,
            done => return done,
        }
        clock::sleep(5 * POLL_INTERVAL).await;
    }
}

async fn wait_for_snapshots(session: &Session, cancel: &CancelToken) -> Result<()> {
    let tables: Vec<_> = session
        .catalog()
        .relations
        .values()
        .filter(|table| table.cdc_source().is_some())
        .cloned()
        .collect();
    for table in &tables {
        let hide = |error: Error| match error.sqlstate() {
            SqlState::NOT_IN_PREREQUISITE_STATE
                if !session.catalog().may_see_failure(session.user(), table.id) =>
            {
                Error::user(
                    error.sqlstate(),
                    format!("\"{}\" does not follow its source: {HIDDEN}", table.name),
                )
            }
            _ => error,
        };
        capture::wait_for_snapshot(&session.frontend, table.id, cancel).await.map_err(hide)?;
    }
    if !tables.is_empty() {
        // The last rows of a snapshot can be read after the next barrier.
        commit::flush(session, cancel).await?;
    }
    Ok(())
}

/// CANCEL JOBS.
pub(crate) async fn cancel(
    session: &Session,
    jobs: &[ObjectId],
    cancel: &CancelToken,
) -> Result<()> {
    let catalog = session.view.stored();
    let named = |job: ObjectId| {
        catalog
            .staged
            .get(&job)
            .and_then(|staging| staging.replaces)
            .map_or(job, |pending| pending.old)
    };
    let is_own = |id: ObjectId| {
        session.catalog().relations.contains_key(&id)
            && catalog.owns(session.user(), &PrivilegeObject::Relation(id))
    };
    if let Some(other) =
        jobs.iter().find(|job| !is_being_created(&catalog, **job) || !is_own(named(**job)))
    {
        let error =
            Error::user(SqlState::UNDEFINED_OBJECT, format!("job {other} is not being created"));
        return Err(error.with_hint(
            "SHOW JOBS lists jobs that can be cancelled. Use DROP for an existing relation.",
        ));
    }
    for job in jobs {
        session
            .frontend
            .coordinator()
            .request(MetaRequest::CancelCreate { token: job.0.into() })
            .await?;
        if let Some(staging) = catalog.staged.get(job) {
            let discard = CatalogChange::Discard {
                node: staging.node,
                transaction: Some(staging.transaction),
            };
            session
                .frontend
                .coordinator()
                .change_catalog(CatalogChange::Batch(vec![discard]))
                .await?;
        }
    }
    let is_left = || jobs.iter().any(|job| session.catalog().relations.contains_key(job));
    let gone = async {
        while is_left() {
            cancel.check()?;
            clock::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    clock::timeout(CANCEL_TIMEOUT, gone).await.unwrap_or_else(|| {
        Err(Error::unavailable(
            "could not cancel job: it was about to complete or did not stop in time",
        ))
    })?;
    Ok(())
}
