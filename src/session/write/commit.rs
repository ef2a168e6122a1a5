//! The end of a transaction: its rows go to the tables' shards in one epoch, and its catalog changes to meta in the same Raft command.

use super::{constraints, isolation};
use crate::ddl::staging;
use crate::outcome::{CommandTag, Notice, StatementOutcome};
use crate::session::Session;
use crate::transaction::SessionTransaction;
use eddyline_env::{clock, failpoint, random, spawn};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::control::{DmlChanges, WriteReceipt};
use eddyline_serving::{CancelToken, LockGuard};
use eddyline_types::{Epoch, Error, ErrorKind, JobId, ObjectId, Result, SqlState};
use std::collections::BTreeSet;
use std::time::Duration;

type ChangesByTable = Vec<(ObjectId, DmlChanges)>;

/// Attempts to merge tables into one domain, which a failure may split again.
const MAX_COLOCATION_ATTEMPTS: u32 = 10;

/// Whether nothing was written because the table's job was restarted or moved.
pub(super) fn is_moved(error: &Error) -> bool {
    error.kind() == ErrorKind::Unavailable && error.sqlstate() == SqlState::SERIALIZATION_FAILURE
}

/// Fails where a test has asked for it.
pub(crate) fn fail_point(step: &str) -> Result<()> {
    if failpoint::hit_labelled("transaction.step", step) { Err(Error::unavailable(format!("fail point before {step}"))) } else { Ok(()) }
}

/// The result of ending a transaction.
#[derive(Default)]
pub(crate) struct TransactionEnd {
    pub epoch: Option<Epoch>,
    pub notices: Vec<Notice>,
}

/// If `is_own`, commits or rolls back the statement's autocommit transaction according to `result`.
pub(crate) async fn end_autocommit<T>(
    session: &mut Session,
    is_own: bool,
    result: Result<T>,
    cancel: &CancelToken,
) -> Result<(T, Option<Epoch>)> {
    if !is_own {
        return result.map(|value| (value, None));
    }
    let result = result.inspect_err(|_| session.transaction.fail());
    let ended = Box::pin(end_block(session, cancel)).await;
    let (value, ended) = (result?, ended?);
    session.notices.extend(ended.notices);
    Ok((value, ended.epoch))
}

/// Ends the block, if one is open: commits it unless it has failed. After an error it is rolled back, or its outcome is unknown.
pub(crate) async fn end_block(session: &mut Session, cancel: &CancelToken) -> Result<TransactionEnd> {
    let has_failed = session.transaction.has_failed();
    let prepared = if has_failed { Ok(()) } else { prepare(session, cancel).await };
    let (before, draft) = (session.frontend.catalog(), session.view.stored());
    let (transaction, changes) = (std::mem::take(&mut session.transaction), session.view.truncate(0));
    let (staged, has_ddl) = (transaction.staging, !changes.is_empty());
    let supersedes = changes.iter().any(|change| matches!(change, CatalogChange::Supersede { .. }));
    let committed = match prepared {
        Ok(()) if !has_failed => commit(session, transaction, &draft, changes, cancel).await,
        other => {
            drop(transaction);
            other.map(|()| None)
        }
    };
    let is_committed = committed.is_ok() && !has_failed;
    session.variables.end(is_committed);
    session.cursors.retain(|_, cursor| cursor.is_held());
    let mut notices = session.control.end_transaction(is_committed).await;
    if has_ddl || staged.is_some() {
        notices.extend(Box::pin(staging::clean_up(&session.frontend, &before, staged, supersedes && is_committed)).await);
    }
    committed.map(|epoch| TransactionEnd { epoch, notices })
}

/// Commits an implicit block so far, and begins the next one.
pub(crate) async fn commit_so_far(session: &mut Session, cancel: &CancelToken) -> Result<()> {
    let cursors = std::mem::take(&mut session.cursors);
    let ended = Box::pin(end_block(session, cancel)).await;
    session.cursors = cursors;
    session.begin_text();
    ended.map(|ended| session.notices.extend(ended.notices))
}

/// Runs the session's pre-commit steps, which may still abort the transaction.
async fn prepare(session: &mut Session, cancel: &CancelToken) -> Result<()> {
    constraints::check_deferred(session, None, cancel).await?;
    if session.view.len() > 0 {
        Box::pin(staging::prepare_commit(session, cancel)).await?;
    }
    isolation::validate_reads(session, cancel).await?;
    if session.transaction.changes().is_empty() {
        return Ok(());
    }
    // What is written may depend on what was read, so it must not survive a crash without it. A table's own epochs are committed in order.
    for table in session.transaction.read_early.iter().filter(|table| session.transaction.changes().of(**table).is_none()) {
        let Some(read) = session.seen.get(&JobId::from(*table)).filter(|_| session.view.stored().relations.contains_key(table)) else {
            continue;
        };
        cancel.race(session.frontend.coordinator().wait_committed((*table).into(), read.generation, read.collected)).await?;
    }
    Ok(())
}

async fn commit(
    session: &mut Session,
    transaction: SessionTransaction,
    draft: &eddyline_protocol::Catalog,
    changes: Vec<CatalogChange>,
    cancel: &CancelToken,
) -> Result<Option<Epoch>> {
    let (created, exclusive) = (transaction.created.clone(), transaction.exclusive.clone());
    let watermark = transaction.watermark.clone();
    let (mut rows, locks) = transaction.into_writes();
    if rows.tables().any(|table| !draft.relations.contains_key(&table) || draft.staged.contains_key(&table)) {
        return Err(Error::user(SqlState::UNDEFINED_TABLE, "the table was dropped concurrently"));
    }
    rows.fit(draft)?;
    let (unseen, mut rows): (ChangesByTable, ChangesByTable) = rows.into_dml()?.into_iter().partition(|(table, _)| created.contains(table));
    rows.iter_mut().for_each(|(_, changes)| changes.watermark = watermark.clone());
    if changes.is_empty() {
        return if rows.is_empty() { Ok(None) } else { apply(session, rows, locks, true, cancel).await.map(Some) };
    }
    fail_point("rows of new tables")?;
    let epoch = write_staged(session, unseen, cancel).await?;
    if matches!(locks, Some(LockGuard::Remote(..))) {
        // A write proves that the locks are still held, and keeps them until every frontend that gets them sees the commit.
        let committed = session.frontend.catalog();
        let is_due = |table: &&ObjectId| {
            !created.contains(table) && committed.relations.contains_key(table) && rows.iter().all(|(of, _)| of != *table)
        };
        rows.extend(exclusive.iter().filter(is_due).map(|table| (*table, DmlChanges::default())).collect::<Vec<_>>());
    }
    let sequences: Vec<ObjectId> =
        changes.iter().filter_map(|c| if let CatalogChange::SetSequence { relation, .. } = c { Some(*relation) } else { None }).collect();
    let restarted = staging::restarted_jobs(&session.frontend.catalog(), draft, &changes);
    fail_point("commit")?;
    cancel.check()?;
    let committed = if rows.is_empty() && restarted.is_empty() {
        session.frontend.coordinator().change_catalog(CatalogChange::Batch(changes)).await.map(|()| epoch)
    } else {
        commit_gated(session, rows, locks, restarted, changes, cancel).await
    };
    sequences.into_iter().for_each(|sequence| session.frontend.sequence_cache().forget(sequence));
    committed
}

/// Makes rows durable in tables that nobody else can see yet.
pub(crate) async fn write_staged(session: &Session, rows: ChangesByTable, cancel: &CancelToken) -> Result<Option<Epoch>> {
    let write = async |changes| {
        let WriteReceipt { epoch, jobs } = session.frontend.dml().write(vec![changes]).await?;
        for (job, generation) in jobs {
            session.frontend.coordinator().wait_committed(job, generation, epoch).await?;
        }
        Ok::<_, Error>(epoch)
    };
    let timeout = session.frontend.limits().commit_timeout;
    let all = clock::timeout(timeout, futures::future::try_join_all(rows.into_iter().map(write).collect::<Vec<_>>()));
    Ok(cancel
        .race(async { all.await.unwrap_or_else(|| Err(Error::unavailable("the rows of a new table were not stored in time"))) })
        .await?
        .into_iter()
        .max())
}

/// Aborts an open commit gate on drop.
struct CommitGateGuard(Option<(crate::frontend::Frontend, u64)>);

impl Drop for CommitGateGuard {
    fn drop(&mut self) {
        if let Some((frontend, token)) = self.0.take() {
            spawn::task("end of a commit", async move { frontend.coordinator().close_gate(token, None).await });
        }
    }
}

/// Commits rows of existing tables together with catalog changes.
async fn commit_gated(
    session: &Session,
    mut rows: ChangesByTable,
    mut locks: Option<LockGuard>,
    restarted: BTreeSet<JobId>,
    changes: Vec<CatalogChange>,
    cancel: &CancelToken,
) -> Result<Option<Epoch>> {
    let (coordinator, token) = (session.frontend.coordinator(), random::next_u64());
    let jobs: BTreeSet<JobId> = rows.iter().map(|(table, _)| JobId::from(*table)).chain(restarted.iter().copied()).collect();
    let mut gate = CommitGateGuard(Some((session.frontend.clone(), token)));
    let open = || coordinator.open_gate(token, jobs.clone(), !restarted.is_empty());
    let mut attempts = 1;
    let generations = loop {
        cancel.race(coordinator.join(jobs.clone())).await?;
        match cancel.race(open()).await {
            Err(error) if error.kind() == ErrorKind::Conflict && attempts < MAX_COLOCATION_ATTEMPTS => attempts += 1,
            opened => break opened?,
        }
    };
    for (table, changes) in &mut rows {
        changes.generation = generations.iter().find(|(job, _)| *job == JobId::from(*table)).map(|(_, generation)| *generation);
    }
    fail_point("rows")?;
    let written = if rows.is_empty() { None } else { Some(cancel.race(hand_over(session, rows, locks.as_mut())).await?.epoch) };
    fail_point("catalog")?;
    let timeout = session.frontend.limits().commit_timeout;
    clock::timeout(timeout, coordinator.close_gate(token, Some(changes))).await.unwrap_or_else(|| Err(slow_commit(timeout)))?;
    gate.0 = None;
    Ok(written)
}

async fn hand_over(session: &Session, changes: ChangesByTable, locks: Option<&mut LockGuard>) -> Result<WriteReceipt> {
    let dml = session.frontend.dml();
    match locks {
        Some(locks) => locks.write(changes, &**dml).await,
        None => dml.write(changes).await,
    }
}

/// Sends changes to the tables' shards and waits as `synchronous_commit` says. Once sent, a change is no longer cancelled: only the waiting for it is.
/// `again`: retry here if a table was moved, because the caller will not.
pub(super) async fn apply(
    session: &mut Session,
    changes: ChangesByTable,
    mut locks: Option<LockGuard>,
    again: bool,
    cancel: &CancelToken,
) -> Result<Epoch> {
    let jobs: BTreeSet<JobId> = changes.iter().map(|(relation, _)| JobId::from(*relation)).collect();
    let coordinator = session.frontend.coordinator().clone();
    let timeout = session.frontend.limits().commit_timeout;
    let mut sent = cancel.race(send(session, &jobs, changes.clone(), locks.as_mut())).await;
    if again && sent.as_ref().is_err_and(is_moved) {
        sent = cancel.race(send(session, &jobs, changes, locks.as_mut())).await;
    }
    let WriteReceipt { epoch, jobs: places } = sent.map_err(|e| with_cause(session, &jobs, e))?;
    session.unseen_writes.extend(places.iter().map(|(job, generation)| (*job, (*generation, epoch))));
    let synchronous = session.variables.get("synchronous_commit") != Some("off");
    let flush = session.variables.is_on("implicit_flush") || session.variables.is_on("rw_implicit_flush");
    let all = places.clone();
    let collected = async move {
        for (job, generation) in all {
            coordinator.wait_collected(job, generation, epoch).await?;
        }
        drop(locks);
        Ok::<_, Error>(())
    };
    if !synchronous && !flush {
        // Asynchronous commit: only other writers of these rows wait.
        spawn::task("locks of a write", async move { drop(clock::timeout(timeout, collected).await) });
        return Ok(epoch);
    }
    let coordinator = session.frontend.coordinator().clone();
    // Meta starts the checkpoint itself: when the rows reach an idle table, or else when the commit is awaited.
    let visible = async {
        collected.await?;
        for (job, generation) in places.iter().filter(|_| synchronous) {
            coordinator.wait_committed(*job, *generation, epoch).await?;
        }
        Ok(())
    };
    match cancel.race(async { clock::timeout(timeout, visible).await.unwrap_or_else(|| Err(slow_commit(timeout))) }).await {
        Ok(()) => session.unseen_writes.retain(|job, _| !jobs.contains(job)),
        Err(e) => {
            if e.sqlstate() == SqlState::SERIALIZATION_FAILURE {
                // Rolled back: nobody waits for it any more.
                session.unseen_writes.retain(|job, _| !jobs.contains(job));
            }
            return Err(with_cause(session, &jobs, e));
        }
    }
    Ok(epoch)
}

/// Adds the jobs' last error to a write error that lacks a cause.
fn with_cause(session: &Session, jobs: &BTreeSet<JobId>, error: Error) -> Error {
    if error.detail().is_some() || error.kind() == ErrorKind::User {
        let tables: Vec<_> = jobs.iter().map(|job| (*job).into()).collect();
        return crate::run::failures::of_jobs(session, &tables, error);
    }
    match jobs.iter().find_map(|job| session.frontend.last_error(*job, session.user())) {
        Some(reason) if error.kind() == ErrorKind::Cancelled => error.with_detail(format!("What keeps it: {reason}")),
        Some(reason) => error.with_detail(reason),
        None => error,
    }
}

/// Writes changes in one epoch. Several tables are first merged into one domain, which a failure may split before the changes arrive.
async fn send(
    session: &Session,
    jobs: &BTreeSet<JobId>,
    changes: ChangesByTable,
    mut locks: Option<&mut LockGuard>,
) -> Result<WriteReceipt> {
    let mut attempts = 0;
    loop {
        if jobs.len() > 1 {
            session.frontend.coordinator().join(jobs.clone()).await?;
        }
        attempts += 1;
        match hand_over(session, changes.clone(), locks.as_deref_mut()).await {
            Err(e) if jobs.len() > 1 && e.kind() == ErrorKind::Conflict && attempts < MAX_COLOCATION_ATTEMPTS => {
                clock::sleep(Duration::from_millis(10 << attempts)).await
            }
            done => return done,
        }
    }
}

/// FLUSH.
pub(crate) async fn flush(session: &mut Session, cancel: &CancelToken) -> Result<StatementOutcome> {
    let coordinator = session.frontend.coordinator().clone();
    let timeout = session.frontend.limits().commit_timeout;
    cancel.race(async { clock::timeout(timeout, coordinator.flush()).await.unwrap_or_else(|| Err(slow_commit(timeout))) }).await?;
    session.unseen_writes.clear();
    Ok(StatementOutcome::done(CommandTag::Plain("FLUSH".into())))
}

fn slow_commit(timeout: std::time::Duration) -> Error {
    Error::cancelled(format!("the change was not committed within {} s", timeout.as_secs()))
        .with_hint("It may still be committed. eddy_catalog.barriers shows what the checkpoints wait for.")
}
