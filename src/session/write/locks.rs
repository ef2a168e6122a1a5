//! What a session locks: rows, the values of keys, and a table's definition.

use super::isolation;
use crate::run::query;
use crate::session::Session;
use arrow::array::{Array, ArrayRef, BinaryArray, BooleanArray};
use eddyline_env::clock;
use eddyline_protocol::control::{DEFINITION_LOCK, DmlKind, LockTarget};
use eddyline_serving::write::keys::{EncodedKeyValues, KeySpec, table_keys};
use eddyline_serving::write::locks::MAX_ROWS;
use eddyline_serving::write::rows::are_unchanged;
use eddyline_serving::{CancelToken, DmlExecution, LockGuard, ReadPoint};
use eddyline_sql::statement::{LockingClause, TableLock};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::collections::HashSet;
use std::time::Duration;

pub(crate) fn none(session: &Session) -> LockGuard {
    session.frontend.no_locks(session.entry.key().process_id)
}

/// Waits for a lock, for at most `millis` unless that is 0.
pub(crate) async fn wait(locks: &mut LockGuard, table: ObjectId, target: LockTarget<'_>, millis: u64) -> Result<()> {
    let late = || Err(Error::user(SqlState::LOCK_NOT_AVAILABLE, "canceling statement due to lock timeout"));
    match millis {
        0 => locks.lock(table, target).await,
        millis => clock::timeout(Duration::from_millis(millis), locks.lock(table, target)).await.unwrap_or_else(late),
    }
}

/// Acquires a lock within `lock_timeout`. Returns whether it waited.
pub(crate) async fn take(
    session: &Session,
    locks: &mut LockGuard,
    table: ObjectId,
    target: LockTarget<'_>,
    cancel: &CancelToken,
) -> Result<bool> {
    if session.transaction.created.contains(&table) || cancel.race(locks.try_lock(table, target)).await? {
        return Ok(false);
    }
    // The holder may only be waiting for a barrier to make its write visible.
    session.frontend.coordinator().request_barrier(table.into()).await?;
    cancel.race(wait(locks, table, target, session.variables.millis("lock_timeout"))).await.map(|()| true)
}

/// Locks rows by their table keys; `None`: all. Even without any, the session then counts as a writer of the table.
pub(crate) async fn rows(
    session: &Session,
    locks: &mut LockGuard,
    table: ObjectId,
    keys: Option<&BinaryArray>,
    cancel: &CancelToken,
) -> Result<bool> {
    take(session, locks, table, LockTarget::Rows(keys), cancel).await
}

/// Locks key values, whether or not a row has them. Many values escalate to a lock on the whole key.
pub(crate) async fn values(
    session: &Session,
    locks: &mut LockGuard,
    spec: &KeySpec,
    values: &[&EncodedKeyValues],
    is_exclusive: bool,
    cancel: &CancelToken,
) -> Result<()> {
    let (all, key) = (|| values.iter().flat_map(|values| values.bytes.iter().flatten()), BinaryArray::from_iter_values([&spec.id]));
    match all().count() {
        0 => return Ok(()),
        count if count > MAX_ROWS => return take(session, locks, spec.table, LockTarget::Exclusive(&key), cancel).await.map(drop),
        _ => take(session, locks, spec.table, LockTarget::Shared(&key), cancel).await?,
    };
    let names: BinaryArray = all().map(|value| Some([&spec.id, value].concat())).collect();
    let target = if is_exclusive { LockTarget::Exclusive(&names) } else { LockTarget::Shared(&names) };
    take(session, locks, spec.table, target, cancel).await.map(drop)
}

/// Locks a table until the transaction ends.
pub(crate) async fn table(session: &mut Session, table: ObjectId, mode: TableLock, nowait: bool, cancel: &CancelToken) -> Result<()> {
    let (name, mut locks) = (BinaryArray::from_iter_values([DEFINITION_LOCK]), none(session));
    let target = match mode {
        TableLock::Read => return Ok(()),
        TableLock::Write => LockTarget::Shared(&name),
        TableLock::Exclusive => LockTarget::Exclusive(&name),
    };
    if !nowait {
        take(session, &mut locks, table, target, cancel).await?;
    } else if !cancel.race(locks.try_lock(table, target)).await? {
        return Err(not_available(session, "relation", table));
    }
    session.transaction.keep(locks);
    session.transaction.exclusive.extend((mode == TableLock::Exclusive).then_some(table));
    Ok(())
}

fn not_available(session: &Session, what: &str, table: ObjectId) -> Error {
    let name = session.view.stored().relations.get(&table).map(|table| table.name.clone()).unwrap_or_default();
    Error::user(SqlState::LOCK_NOT_AVAILABLE, format!("could not obtain lock on {what} \"{name}\"")).with_hint("Try again later.")
}

/// FOR UPDATE: returns a point at which all rows that the clauses select are locked and current.
pub(crate) async fn selected_rows(
    session: &mut Session,
    clauses: &[LockingClause],
    reads: &[ObjectId],
    parameters: &[ArrayRef],
    locks: &mut LockGuard,
    cancel: &CancelToken,
) -> Result<ReadPoint> {
    session.check_writable("SELECT FOR UPDATE")?;
    let serving = session.frontend.serving().clone();
    let (mut own, mut skipped) = (HashSet::new(), Vec::new());
    'again: loop {
        let mut point = query::pin_newest(session, reads, cancel).await?;
        skipped.iter().try_for_each(|(table, rows)| point.skip(*table, rows))?;
        for clause in clauses {
            let (relation, kind) = (clause.relation, DmlKind::Delete);
            let request =
                DmlExecution { relation, kind, rows: &clause.rows, short: None, parameters, returning: None, cancel, numbered: None };
            let found = cancel.race(serving.new_rows(&point, &request)).await?;
            let keys = table_keys(&point, relation, &found)?;
            let is_new = |key: &&[u8]| !own.contains(&(relation, key.to_vec()));
            let new: BinaryArray = keys.iter().flatten().filter(is_new).map(Some).collect();
            if new.is_empty() {
                continue;
            }
            if !clause.nowait && !clause.skips_locked {
                rows(session, locks, relation, Some(&new), cancel).await?;
            } else if !cancel.race(locks.try_lock(relation, LockTarget::Rows(Some(&new)))).await? {
                if clause.nowait {
                    return Err(not_available(session, "row in relation", relation));
                }
                let mut taken = Vec::new();
                for row in 0..keys.len() {
                    taken.push(!cancel.race(locks.try_lock(relation, LockTarget::Rows(Some(&keys.slice(row, 1))))).await?);
                }
                skipped.push((relation, arrow::compute::filter_record_batch(&found, &BooleanArray::from(taken))?));
                continue 'again;
            }
            own.extend(new.iter().flatten().map(|key| (relation, key.to_vec())));
            if !cancel.race(are_unchanged(&point, &query::latest(session, &[relation])?, relation, Some(&new))).await? {
                isolation::refuse_concurrent_update(session)?;
                continue 'again;
            }
        }
        return Ok(point);
    }
}
