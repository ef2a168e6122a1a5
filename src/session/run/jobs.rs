//! Background DDL, WAIT and CANCEL JOBS.

use crate::ddl::create;
use crate::outcome::Notice;
use crate::run::cdc;
use crate::session::Session;
use crate::write::commit;
use eddyline_env::{clock, random, spawn};
use eddyline_protocol::visibility::HIDDEN;
use eddyline_protocol::{Catalog, JobStatus};
use eddyline_raft_meta::MetaRequest;
use eddyline_serving::CancelToken;
use eddyline_sql::statement::CreateRelation;
use eddyline_types::{Error, JobId, ObjectId, Result, SqlState};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const FIRST_ROWS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for a cancelled CREATE to roll back.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(10);

fn is_being_created(catalog: &Catalog, id: ObjectId) -> bool {
    catalog.jobs.get(&JobId::from(id)).is_some_and(|job| job.status == JobStatus::Creating)
}

/// CREATE with `background_ddl`: returns when the job has begun, or has failed before that.
pub(crate) async fn in_background(session: &Session, create: &CreateRelation, cancel: &CancelToken) -> Result<Vec<Notice>> {
    let (coordinator, new, relation) = (session.frontend.coordinator().clone(), create::new_relation(session, create)?, &create.relation);
    let mut notices: Vec<Notice> = create.notices.iter().map(Notice::notice).collect();
    let mut task = spawn::task("CREATE in the background", async move {
        let created = create::create_on_nodes(&*coordinator, random::next_u64(), &new, &CancelToken::default()).await;
        if let Err(error) = &created {
            tracing::warn!(name = new.relation.name, %error, "background CREATE failed");
        }
        created
    });
    loop {
        if let Some(ended) = clock::timeout(POLL_INTERVAL, &mut task).await {
            return ended.map_err(|e| Error::internal(format!("CREATE task failed: {e}")))?.map(|_| notices);
        }
        cancel.check()?;
        if let Some(found) = session.catalog().find_any(&relation.schema_name, &relation.name) {
            let text = format!("job {} continues in the background; use SHOW JOBS to monitor it or WAIT to wait for it", found.id);
            notices.push(Notice::notice(text));
            return Ok(notices);
        }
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

/// WAIT: for backfills, and for the snapshots of captured tables.
pub(crate) async fn wait(session: &mut Session, cancel: &CancelToken) -> Result<()> {
    if session.frontend.limits().is_read_only {
        return Err(Error::user(SqlState::READ_ONLY_TRANSACTION, "cannot execute WAIT on a read-only backup, where no jobs run"));
    }
    let is_busy = |catalog: &Catalog| catalog.jobs.values().any(|job| job.status == JobStatus::Creating);
    while is_busy(&session.catalog()) {
        cancel.check()?;
        clock::sleep(POLL_INTERVAL).await;
    }
    let tables: Vec<_> = session.catalog().relations.values().filter(|table| table.cdc_source().is_some()).cloned().collect();
    for table in &tables {
        let hide = |error: Error| match error.sqlstate() {
            SqlState::NOT_IN_PREREQUISITE_STATE if !session.catalog().may_see_failure(session.user(), table.id) => {
                Error::user(error.sqlstate(), format!("\"{}\" does not follow its source: {HIDDEN}", table.name))
            }
            _ => error,
        };
        cdc::wait_for_snapshot(&session.frontend, table.id, cancel).await.map_err(hide)?;
    }
    if !tables.is_empty() {
        // The last rows of a snapshot can be read after the next barrier.
        commit::flush(session, cancel).await?;
    }
    Ok(())
}

/// CANCEL JOBS.
pub(crate) async fn cancel(session: &Session, jobs: &[ObjectId], cancel: &CancelToken) -> Result<()> {
    let catalog = session.catalog();
    if let Some(other) = jobs.iter().find(|job| !is_being_created(&catalog, **job)) {
        let error = Error::user(SqlState::UNDEFINED_OBJECT, format!("job {other} is not being created"));
        return Err(error.with_hint("SHOW JOBS lists jobs that can be cancelled. Use DROP for an existing relation."));
    }
    for job in jobs {
        session.frontend.coordinator().request(MetaRequest::CancelCreate { token: job.0.into() }).await?;
    }
    let is_left = || jobs.iter().any(|job| session.catalog().relations.contains_key(job));
    let gone = async {
        while is_left() {
            cancel.check()?;
            clock::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    clock::timeout(CANCEL_TIMEOUT, gone)
        .await
        .unwrap_or_else(|| Err(Error::unavailable("could not cancel job: it was about to complete or did not stop in time")))?;
    Ok(())
}
