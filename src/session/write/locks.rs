//! What a session locks: rows, the values of keys, and a table's definition.

use super::isolation;
use crate::run::query;
use crate::session::Session;
use arrow::array::{Array, ArrayRef, BinaryArray, BooleanArray, RecordBatch};
use eddyline_env::clock;
use eddyline_protocol::control::{DEFINITION_LOCK, DmlKind, LockTarget};
use eddyline_serving::write::constraints::ResolvedForeignKey;
use eddyline_serving::write::keys::{EncodedKeyValues, KeySpec, table_keys};
use eddyline_serving::write::locks::MAX_ROWS;
use eddyline_serving::write::rows::{altered, are_unchanged};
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

/// Acquires a lock within `lock_timeout`. Returns whether it waited. Fails if the statement must resolve the table's name again.
pub(crate) async fn take(
    session: &Session,
    locks: &mut LockGuard,
    table: ObjectId,
    target: LockTarget<'_>,
    cancel: &CancelToken,
) -> Result<bool> {
    if session.transaction.created.contains(&table) || cancel.race(locks.try_lock(table, target)).await? {
        return check_name(session, table).map(|()| false);
    }
    // The holder may only be waiting for a barrier to make its write visible.
    session.frontend.coordinator().request_barrier(table.into()).await?;
    cancel.race(wait(locks, table, target, session.variables.millis("lock_timeout"))).await?;
    // It may have been DDL on another frontend.
    session.frontend.coordinator().catch_up().await;
    check_name(session, table).map(|()| true)
}

/// Fails if a table was renamed, replaced or dropped since the statement was bound.
fn check_name(session: &Session, table: ObjectId) -> Result<()> {
    let Some(bound) = session.bound_in.as_ref().and_then(|catalog| catalog.relations.get(&table)) else { return Ok(()) };
    let catalog = session.view.stored();
    let now = catalog.relations.get(&table).filter(|_| !catalog.staged.contains_key(&table));
    if now.is_some_and(|now| now.name == bound.name && now.schema_name == bound.schema_name) { Ok(()) } else { Err(altered(bound)) }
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

/// The lock that a new reference to a key value shares, and that FOR UPDATE takes exclusively.
fn reference_lock(spec: &KeySpec, value: &[u8]) -> Vec<u8> {
    [&b"reference "[..], &spec.id, value].concat()
}

/// Waits for FOR UPDATE on the referenced rows. It must precede [`values`], whose escalation covers larger sets.
pub(crate) async fn new_references(
    session: &Session,
    locks: &mut LockGuard,
    spec: &KeySpec,
    values: &EncodedKeyValues,
    cancel: &CancelToken,
) -> Result<()> {
    let names: BinaryArray = values.bytes.iter().flatten().take(MAX_ROWS).map(|value| Some(reference_lock(spec, value))).collect();
    if names.is_empty() { Ok(()) } else { take(session, locks, spec.table, LockTarget::Shared(&names), cancel).await.map(drop) }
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

/// The locks of a locking clause on some rows: the rows, and the key values that foreign keys lock when they reference them.
struct SelectedLocks {
    table: ObjectId,
    rows: BinaryArray,
    is_exclusive: bool,
    /// The referenced keys, which are locked in shared mode as in [`values`].
    keys: BinaryArray,
    values: BinaryArray,
}

impl SelectedLocks {
    fn of(point: &ReadPoint, clause: &LockingClause, found: &RecordBatch) -> Result<Self> {
        let (mut keys, mut values) = (Vec::new(), Vec::new());
        for (child, key) in point.catalog().referencing(clause.relation).filter(|_| clause.locks_keys) {
            let spec = ResolvedForeignKey::new(point, child, key)?.parent_spec;
            if found.num_rows() > MAX_ROWS {
                values.push(spec.id);
            } else if !keys.contains(&spec.id) {
                values.extend(spec.values(found)?.bytes.iter().flatten().map(|value| reference_lock(&spec, value)));
                keys.push(spec.id);
            }
        }
        let [keys, values] = [keys, values].map(BinaryArray::from_iter_values);
        Ok(SelectedLocks {
            table: clause.relation,
            rows: table_keys(point, clause.relation, found)?,
            is_exclusive: clause.is_exclusive,
            keys,
            values,
        })
    }

    fn targets(&self) -> Vec<LockTarget<'_>> {
        let mut targets = vec![if self.is_exclusive { LockTarget::Rows(Some(&self.rows)) } else { LockTarget::SharedRows(&self.rows) }];
        targets
            .extend([LockTarget::Shared(&self.keys), LockTarget::Exclusive(&self.values)].into_iter().filter(|_| !self.values.is_empty()));
        targets
    }

    /// Takes all or none. It holds none while it waits: a writer may take the row and the value in either order.
    async fn acquire(&self, session: &Session, locks: &mut LockGuard, waits: bool, cancel: &CancelToken) -> Result<bool> {
        let mut contended = None;
        'again: loop {
            let mut held = none(session);
            if let Some(target) = contended {
                take(session, &mut held, self.table, target, cancel).await?;
            }
            for target in self.targets() {
                if !cancel.race(held.try_lock(self.table, target)).await? {
                    contended = Some(target);
                    if waits { continue 'again } else { return Ok(false) }
                }
            }
            locks.merge(held);
            return check_name(session, self.table).map(|()| true);
        }
    }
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
    // NOWAIT and SKIP LOCKED apply to rows only: DDL is waited for.
    for clause in clauses {
        rows(session, locks, clause.relation, Some(&BinaryArray::new_null(0)), cancel).await?;
        if let Some(bound) = session.bound_in.as_ref().and_then(|catalog| catalog.relations.get(&clause.relation)) {
            super::statement::current(&session.view.stored(), bound)?;
        }
    }
    let serving = session.frontend.serving().clone();
    let (mut own, mut skipped) = (HashSet::new(), Vec::new());
    'again: loop {
        let mut point = query::pin_newest(session, reads, cancel).await?;
        skipped.iter().try_for_each(|(table, rows)| point.skip(*table, rows))?;
        for (number, clause) in clauses.iter().enumerate() {
            let (relation, kind) = (clause.relation, DmlKind::Delete);
            let request =
                DmlExecution { relation, kind, rows: &clause.rows, short: None, parameters, returning: None, cancel, numbered: None };
            let found = cancel.race(serving.new_rows(&point, &request)).await?;
            let keys = table_keys(&point, relation, &found)?;
            let is_new = |key: &&[u8]| !own.contains(&(number, key.to_vec()));
            let new: BinaryArray = keys.iter().flatten().filter(is_new).map(Some).collect();
            if new.is_empty() {
                continue;
            }
            let waits = !clause.nowait && !clause.skips_locked;
            if !SelectedLocks::of(&point, clause, &found)?.acquire(session, locks, waits, cancel).await? {
                if clause.nowait {
                    return Err(not_available(session, "row in relation", relation));
                }
                let mut taken = Vec::new();
                for row in 0..keys.len() {
                    taken.push(!SelectedLocks::of(&point, clause, &found.slice(row, 1))?.acquire(session, locks, false, cancel).await?);
                }
                skipped.push((relation, arrow::compute::filter_record_batch(&found, &BooleanArray::from(taken))?));
                continue 'again;
            }
            own.extend(new.iter().flatten().map(|key| (number, key.to_vec())));
            isolation::check_unchanged(session, relation, &new, cancel).await?;
            if !cancel.race(are_unchanged(&point, &query::latest(session, &[relation])?, relation, Some(&new))).await? {
                isolation::refuse_concurrent_update(session)?;
                continue 'again;
            }
        }
        return Ok(point);
    }
}
