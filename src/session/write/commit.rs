//! The end of a transaction: its last checks, its commit request, and the cleanup.

use super::catalog_changes;
use super::request::{
    ChangesByTable, CommitLevel, CommitRequest, settle_asynchronous, within_commit_timeout,
};
use super::{constraints, isolation};
use crate::outcome::Notice;
use crate::session::Session;
use crate::transaction::SessionTransaction;
use eddyline_env::failpoint;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::control::DmlChanges;
use eddyline_serving::{CancelToken, LockGuard};
use eddyline_types::{Epoch, Error, ObjectId, Result, SqlState};
use std::collections::BTreeMap;

/// Fails where a test has asked for it.
pub fn fail_point(step: &str) -> Result<()> {
    if failpoint::hit_labelled("transaction.step", step) {
        Err(Error::unavailable(format!("fail point before {step}")))
    } else {
        Ok(())
    }
}

/// The result of ending a transaction.
#[derive(Default)]
pub(crate) struct TransactionEnd {
    pub epoch: Option<Epoch>,
    pub notices: Vec<Notice>,
}

/// If `is_own`, commits or rolls back the statement's autocommit transaction according to `result`.
pub async fn end_autocommit<T>(
    session: &mut Session,
    is_own: bool,
    result: Result<T>,
    cancel: &CancelToken,
) -> Result<(T, Option<Epoch>)> {
    if !is_own {
        let value = result?;
        // COMMIT has its own deadline. Outside a transaction the write is already committed.
        if session.transaction.is_open() {
            cancel.check_deadline()?;
        }
        return Ok((value, None));
    }
    let result = result.inspect_err(|_| session.transaction.fail());
    let ended = Box::pin(end_block(session, cancel)).await;
    let (value, ended) = (result?, ended?);
    session.notices.extend(ended.notices);
    Ok((value, ended.epoch))
}

/// Ends the block, if one is open: commits it unless it has failed. After an error it is rolled
/// back, or its outcome is unknown.
pub(crate) async fn end_block(
    session: &mut Session,
    cancel: &CancelToken,
) -> Result<TransactionEnd> {
    let has_failed = session.transaction.has_failed();
    let prepared = if has_failed { Ok(()) } else { prepare(session, cancel).await };
    let (before, draft) = (session.frontend.catalog(), session.view.stored());
    let (transaction, changes) =
        (std::mem::take(&mut session.transaction), session.view.truncate(0));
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
    session.forget_conditions();
    session.variables.end(is_committed);
    session.cursors.retain(|_, cursor| cursor.is_held());
    let mut notices = session.control.end_transaction(is_committed).await;
    if has_ddl || staged.is_some() {
        let has_replaced = supersedes && is_committed;
        let frontend = &session.frontend;
        notices.extend(frontend.ddl().clean_up(frontend, &before, staged, has_replaced).await);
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
        session.frontend.ddl().prepare_commit(session, cancel).await?;
    }
    isolation::validate_reads(session, cancel).await?;
    let (catalog, transaction) = (session.view.stored(), &session.transaction);
    let is_written = |table: ObjectId| transaction.changes().of(table).is_some();
    let was_checked = |table: ObjectId| {
        let parents = catalog
            .relations
            .get(&table)
            .into_iter()
            .flat_map(|child| &child.rules.foreign_keys)
            .map(|key| key.parent);
        transaction.exclusive.contains(&table)
            || parents.chain(catalog.referencing(table).map(|(child, _)| child.id)).any(is_written)
    };
    // Constraints and DDL must hold after a crash too.
    settle_asynchronous(&session.frontend, |table| !is_written(table) && was_checked(table), cancel)
        .await
}

async fn commit(
    session: &Session,
    transaction: SessionTransaction,
    draft: &eddyline_protocol::Catalog,
    changes: Vec<CatalogChange>,
    cancel: &CancelToken,
) -> Result<Option<Epoch>> {
    let (created, exclusive) = (transaction.created.clone(), transaction.exclusive.clone());
    // Cleanup that waits for the end of the transaction must see its commit.
    let _lifetime = transaction.lifetime.clone();
    let watermark = transaction.watermark.clone();
    let (mut rows, locks) = transaction.into_writes();
    if rows
        .tables()
        .any(|table| !draft.relations.contains_key(&table) || draft.staged.contains_key(&table))
    {
        return Err(Error::user(SqlState::UNDEFINED_TABLE, "the table was dropped concurrently"));
    }
    rows.fit(draft)?;
    let mut spilled = BTreeMap::from_iter(rows.take_spilled().await?);
    let all = rows
        .into_dml()?
        .into_iter()
        .chain(spilled.keys().map(|table| (*table, DmlChanges::default())));
    let (mut unseen, mut rows): (ChangesByTable, ChangesByTable) =
        all.partition(|(table, _)| created.contains(table));
    rows.iter_mut().for_each(|(_, changes)| changes.watermark = watermark.clone());
    if changes.is_empty() {
        return CommitRequest {
            rows,
            spilled,
            locks,
            level: CommitLevel::of(session),
            ..CommitRequest::default()
        }
        .commit(session, cancel)
        .await;
    }
    fail_point("rows of new tables")?;
    for table in created.iter() {
        if let Some(changes) = spilled.remove_entry(table) {
            let rows = unseen.extract_if(.., |(of, _)| of == table).collect();
            Box::pin(
                CommitRequest { rows, spilled: [changes].into(), ..CommitRequest::default() }
                    .commit(session, cancel),
            )
            .await?;
        }
    }
    let staged: Vec<_> = unseen
        .into_iter()
        .map(|(table, changes)| CommitRequest::unlocked(table, changes).commit(session, cancel))
        .collect();
    let staged_epoch = futures::future::try_join_all(staged).await?.into_iter().flatten().max();
    if matches!(locks, Some(LockGuard::Remote(..))) {
        // A write proves that the locks are still held, and keeps them until every frontend that
        // gets them sees the commit.
        let committed = session.frontend.catalog();
        let is_due = |table: &&ObjectId| {
            !created.contains(table)
                && committed.relations.contains_key(table)
                && rows.iter().all(|(of, _)| of != *table)
        };
        rows.extend(
            exclusive
                .iter()
                .filter(is_due)
                .map(|table| (*table, DmlChanges::default()))
                .collect::<Vec<_>>(),
        );
    }
    let sequences: Vec<ObjectId> = changes
        .iter()
        .filter_map(|c| {
            if let CatalogChange::SetSequence { relation, .. } = c { Some(*relation) } else { None }
        })
        .collect();
    let restarted = catalog_changes::restarted_jobs(&session.frontend.catalog(), draft, &changes);
    fail_point("commit")?;
    cancel.check()?;
    let committed = CommitRequest {
        rows,
        spilled,
        catalog_changes: changes,
        restarted,
        locks,
        level: CommitLevel::Durable,
    }
    .commit(session, cancel)
    .await;
    sequences.into_iter().for_each(|sequence| session.frontend.sequence_cache().forget(sequence));
    committed.map(|epoch| epoch.or(staged_epoch))
}

/// FLUSH.
pub async fn flush(session: &Session, cancel: &CancelToken) -> Result<()> {
    cancel
        .race(within_commit_timeout(&session.frontend, session.frontend.coordinator().flush()))
        .await?;
    Ok(())
}
