//! What a session locks: rows, the values of keys, and a table's definition.

use super::isolation;
use super::pin::{latest, pin_newest};
use crate::session::Session;
use arrow::array::{Array, ArrayRef, BinaryArray, BooleanArray, RecordBatch};
use eddyline_env::clock;
use eddyline_protocol::control::{DEFINITION_LOCK, DmlChanges, DmlKind, LockTarget};
use eddyline_raft_meta::MetaRequest;
use eddyline_serving::write::constraints::ResolvedForeignKey;
use eddyline_serving::write::keys::{EncodedKeyValues, KeySpec, table_keys};
use eddyline_serving::write::locks::MAX_ROWS;
use eddyline_serving::write::rows::{are_unchanged, removed_keys};
use eddyline_serving::{CancelToken, DmlExecution, LockGuard, ReadPoint};
use eddyline_sql::statement::{LockingClause, RowLockMode, TableLock};
use eddyline_types::{Chunk, Error, ObjectId, Result, SqlState};
use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

pub fn none(session: &Session) -> LockGuard {
    session.frontend.no_locks(session.entry.lock_owner())
}

/// Waits for a lock, for at most `millis` unless that is 0.
pub(crate) async fn within_timeout<T>(
    millis: u64,
    lock: impl Future<Output = Result<T>>,
) -> Result<T> {
    let late = || {
        Err(Error::user(SqlState::LOCK_NOT_AVAILABLE, "canceling statement due to lock timeout"))
    };
    match millis {
        0 => lock.await,
        millis => clock::timeout(Duration::from_millis(millis), lock).await.unwrap_or_else(late),
    }
}

/// Acquires a lock within `lock_timeout`. Returns whether it waited. Fails if the statement must be
/// bound again.
pub async fn take(
    session: &Session,
    locks: &mut LockGuard,
    table: ObjectId,
    target: LockTarget<'_>,
    cancel: &CancelToken,
) -> Result<bool> {
    if session.transaction.created.contains(&table)
        || cancel.race(locks.try_lock(table, target)).await?
    {
        return check_plan(session, table, false).map(|()| false);
    }
    // The holder may only be waiting for a barrier to make its write visible.
    session
        .frontend
        .coordinator()
        .request(MetaRequest::RequestBarrier { job: table.into() })
        .await?;
    cancel
        .race(within_timeout(session.variables.millis("lock_timeout"), locks.lock(table, target)))
        .await?;
    // It may have been DDL on another frontend.
    session.frontend.coordinator().catch_up().await;
    check_plan(session, table, true).map(|()| true)
}

fn check_plan(session: &Session, locked: ObjectId, has_waited: bool) -> Result<()> {
    session.dependencies.as_ref().map_or(Ok(()), |dependencies| {
        dependencies.check(&session.view.stored(), locked, has_waited)
    })
}

/// Sets the relations whose definitions are checked after each lock.
pub(crate) fn depend_on(session: &mut Session, relations: &[ObjectId]) {
    if let Some(dependencies) = &mut session.dependencies {
        dependencies.relations = relations.to_vec();
    }
}

/// After so many waits for single locks, a statement takes them in order and keeps them, so that it
/// cannot starve.
pub(crate) const SINGLE_WAITS: usize = 8;

/// Waits for one lock of a target that another session holds. Taking the others meanwhile could
/// deadlock with that session.
pub(crate) async fn take_contended(
    session: &Session,
    table: ObjectId,
    target: LockTarget<'_>,
    cancel: &CancelToken,
) -> Result<LockGuard> {
    let mut held = none(session);
    let (names, of): (_, fn(&BinaryArray) -> LockTarget<'_>) = match target {
        LockTarget::Rows(Some(keys)) if keys.len() <= MAX_ROWS => {
            (keys, |keys| LockTarget::Rows(Some(keys)))
        }
        LockTarget::SharedRows(keys) if keys.len() <= MAX_ROWS => {
            (keys, |keys| LockTarget::SharedRows(keys))
        }
        LockTarget::Shared(names) => (names, |names| LockTarget::Shared(names)),
        LockTarget::Exclusive(names) => (names, |names| LockTarget::Exclusive(names)),
        _ => return take(session, &mut held, table, target, cancel).await.map(|_| held),
    };
    let mut names = names.clone();
    while names.len() > 1 {
        let first = names.slice(0, names.len() / 2);
        let is_free = cancel.race(none(session).try_lock(table, of(&first))).await?;
        names = if is_free { names.slice(first.len(), names.len() - first.len()) } else { first };
    }
    take(session, &mut held, table, of(&names), cancel).await.map(|_| held)
}

/// Locks rows by their table keys; `None`: all. Even without any, the session then counts as a
/// writer of the table.
pub(crate) async fn rows(
    session: &Session,
    locks: &mut LockGuard,
    table: ObjectId,
    keys: Option<&BinaryArray>,
    cancel: &CancelToken,
) -> Result<bool> {
    take(session, locks, table, LockTarget::Rows(keys), cancel).await
}

/// Locks key values, whether or not a row has them. Many values escalate to a lock on the whole
/// key.
pub(crate) async fn values(
    session: &Session,
    locks: &mut LockGuard,
    spec: &KeySpec,
    values: &[&EncodedKeyValues],
    is_exclusive: bool,
    cancel: &CancelToken,
) -> Result<()> {
    let (all, key) = (
        || values.iter().flat_map(|values| values.bytes.iter().flatten()),
        BinaryArray::from_iter_values([&spec.id]),
    );
    match all().count() {
        0 => return Ok(()),
        count if count > MAX_ROWS => {
            return take(session, locks, spec.table, LockTarget::Exclusive(&key), cancel)
                .await
                .map(drop);
        }
        _ => take(session, locks, spec.table, LockTarget::Shared(&key), cancel).await?,
    };
    let names: BinaryArray = all().map(|value| Some([&spec.id, value].concat())).collect();
    let target =
        if is_exclusive { LockTarget::Exclusive(&names) } else { LockTarget::Shared(&names) };
    take(session, locks, spec.table, target, cancel).await.map(drop)
}

/// The lock that a new reference to a key value shares, and that FOR UPDATE takes exclusively.
fn reference_lock(spec: &KeySpec, value: &[u8]) -> Vec<u8> {
    [&b"reference "[..], &spec.id, value].concat()
}

/// Waits for FOR UPDATE on the referenced rows. It must precede [`values`], whose escalation covers
/// larger sets.
pub(crate) async fn new_references(
    session: &Session,
    locks: &mut LockGuard,
    spec: &KeySpec,
    values: &EncodedKeyValues,
    cancel: &CancelToken,
) -> Result<()> {
    let names: BinaryArray = values
        .bytes
        .iter()
        .flatten()
        .take(MAX_ROWS)
        .map(|value| Some(reference_lock(spec, value)))
        .collect();
    if names.is_empty() {
        Ok(())
    } else {
        take(session, locks, spec.table, LockTarget::Shared(&names), cancel).await.map(drop)
    }
}

/// Shared by every FOR KEY SHARE on a table, and the prefix of its lock on each row.
const KEY_LOCK: &[u8] = b"key ";

/// The locks of FOR KEY SHARE on some table keys. Many escalate to one.
fn key_locks(rows: &BinaryArray) -> Vec<Vec<u8>> {
    if rows.len() > MAX_ROWS {
        vec![KEY_LOCK.to_vec()]
    } else {
        rows.iter().flatten().map(|key| [KEY_LOCK, key].concat()).collect()
    }
}

/// The locks that changes must take exclusively because they remove keys, if any.
pub(crate) fn of_removal(
    point: &ReadPoint,
    table: ObjectId,
    changes: &DmlChanges,
) -> Result<Option<BinaryArray>> {
    if changes.changes.is_empty() {
        return Ok(None);
    }
    let mut names = key_locks(&removed_keys(&point.relation(table)?.1, changes)?);
    let is_small = changes.changes.iter().map(Chunk::num_rows).sum::<usize>() <= MAX_ROWS;
    for (child, key) in point.catalog().referencing(table).filter(|_| is_small) {
        let spec = ResolvedForeignKey::new(point, child, key)?.parent_spec;
        let mut weights = BTreeMap::new();
        for chunk in &changes.changes {
            for (row, value) in spec.values(chunk.batch())?.bytes.iter().enumerate() {
                *weights.entry(value.map(|value| reference_lock(&spec, value))).or_insert(0) +=
                    chunk.weight(row);
            }
        }
        names.extend(
            weights.into_iter().filter(|(_, weight)| *weight < 0).filter_map(|(name, _)| name),
        );
    }
    Ok((!names.is_empty()).then(|| BinaryArray::from_iter_values(names)))
}

/// Waits for FOR KEY SHARE and new references on the locked rows whose keys are removed.
pub(crate) async fn removal(
    session: &Session,
    locks: &mut LockGuard,
    table: ObjectId,
    changes: &DmlChanges,
    cancel: &CancelToken,
) -> Result<()> {
    if !changes.changes.is_empty()
        && let Some(names) = of_removal(&latest(session, &[])?, table, changes)?
    {
        take(session, locks, table, LockTarget::Exclusive(&names), cancel).await?;
    }
    Ok(())
}

/// Locks a table until the transaction ends.
pub(crate) async fn table(
    session: &mut Session,
    table: ObjectId,
    mode: TableLock,
    nowait: bool,
    cancel: &CancelToken,
) -> Result<()> {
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
    let name = session
        .view
        .stored()
        .relations
        .get(&table)
        .map(|table| table.name.clone())
        .unwrap_or_default();
    Error::user(SqlState::LOCK_NOT_AVAILABLE, format!("could not obtain lock on {what} \"{name}\""))
        .with_hint("Try again later.")
}

/// The locks of a locking clause on some rows.
struct SelectedLocks {
    table: ObjectId,
    mode: RowLockMode,
    rows: BinaryArray,
    /// Named locks on keys and their values.
    shared: BinaryArray,
    exclusive: BinaryArray,
}

impl SelectedLocks {
    fn of(point: &ReadPoint, clause: &LockingClause, found: &RecordBatch) -> Result<Self> {
        let (table, catalog) = (clause.relation, point.catalog());
        let rows = table_keys(point, table, found)?;
        let mode =
            if rows.len() <= MAX_ROWS { clause.mode } else { clause.mode.max(RowLockMode::Share) };
        let (mut shared, mut exclusive) = (Vec::new(), Vec::new());
        match mode {
            RowLockMode::KeyShare => {
                shared.extend(key_locks(&rows).into_iter().chain([KEY_LOCK.to_vec()]));
                for (index, of) in catalog.unique_indexes(table).filter(|(_, of)| of.is_covering())
                {
                    let spec = KeySpec::of_index(index.id, of);
                    shared.extend(
                        spec.values(found)?
                            .bytes
                            .iter()
                            .flatten()
                            .map(|value| [&spec.id, value].concat()),
                    );
                    shared.push(spec.id);
                }
            }
            RowLockMode::Share | RowLockMode::NoKeyUpdate => {}
            RowLockMode::Update => {
                exclusive.extend(key_locks(&rows));
                for (child, key) in catalog.referencing(table) {
                    let spec = ResolvedForeignKey::new(point, child, key)?.parent_spec;
                    if rows.len() > MAX_ROWS {
                        exclusive.push(spec.id);
                    } else if !shared.contains(&spec.id) {
                        exclusive.extend(
                            spec.values(found)?
                                .bytes
                                .iter()
                                .flatten()
                                .map(|value| reference_lock(&spec, value)),
                        );
                        shared.push(spec.id);
                    }
                }
            }
        }
        let [shared, exclusive] = [shared, exclusive].map(BinaryArray::from_iter_values);
        Ok(SelectedLocks { table, mode, rows, shared, exclusive })
    }

    fn targets(&self) -> Vec<LockTarget<'_>> {
        let mut targets = match self.mode {
            RowLockMode::KeyShare => Vec::new(),
            RowLockMode::Share => vec![LockTarget::SharedRows(&self.rows)],
            RowLockMode::NoKeyUpdate | RowLockMode::Update => {
                vec![LockTarget::Rows(Some(&self.rows))]
            }
        };
        targets.extend((!self.shared.is_empty()).then_some(LockTarget::Shared(&self.shared)));
        targets
            .extend((!self.exclusive.is_empty()).then_some(LockTarget::Exclusive(&self.exclusive)));
        targets
    }

    /// Takes all or none. It holds none while it waits: a writer may take the row and the value in
    /// either order.
    async fn acquire(
        &self,
        session: &Session,
        locks: &mut LockGuard,
        waits: bool,
        cancel: &CancelToken,
    ) -> Result<bool> {
        let (mut contended, mut rounds) = (None, 0);
        'again: loop {
            let mut held = none(session);
            match contended {
                Some(target) if rounds <= SINGLE_WAITS => {
                    held = take_contended(session, self.table, target, cancel).await?
                }
                Some(target) => drop(take(session, &mut held, self.table, target, cancel).await?),
                None => {}
            }
            rounds += 1;
            for target in self.targets() {
                if !cancel.race(held.try_lock(self.table, target)).await? {
                    contended = Some(target);
                    if waits { continue 'again } else { return Ok(false) }
                }
            }
            locks.merge(held);
            return check_plan(session, self.table, false).map(|()| true);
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
    depend_on(session, reads);
    // NOWAIT and SKIP LOCKED apply to rows only: DDL is waited for.
    for clause in clauses {
        rows(session, locks, clause.relation, Some(&BinaryArray::new_null(0)), cancel).await?;
    }
    let serving = session.frontend.serving().clone();
    let (mut own, mut skipped) = (HashSet::new(), Vec::new());
    'again: loop {
        let mut point = pin_newest(session, reads, cancel).await?;
        skipped.iter().try_for_each(|(table, rows)| point.skip(*table, rows))?;
        for (number, clause) in clauses.iter().enumerate() {
            let (relation, kind) = (clause.relation, DmlKind::Delete);
            let request = DmlExecution {
                relation,
                kind,
                rows: &clause.rows,
                short: None,
                direct: clause.direct.as_deref(),
                parameters,
                returning: None,
                cancel,
                numbered: None,
            };
            let found = cancel.race(serving.new_rows(&point, &request)).await?;
            let keys = table_keys(&point, relation, &found)?;
            let is_new = |key: &&[u8]| !own.contains(&(number, key.to_vec()));
            let new: BinaryArray = keys.iter().flatten().filter(is_new).map(Some).collect();
            if new.is_empty() {
                continue;
            }
            let waits = !clause.nowait && !clause.skips_locked;
            if !SelectedLocks::of(&point, clause, &found)?
                .acquire(session, locks, waits, cancel)
                .await?
            {
                if clause.nowait {
                    return Err(not_available(session, "row in relation", relation));
                }
                let mut taken = Vec::new();
                for row in 0..keys.len() {
                    taken.push(
                        !SelectedLocks::of(&point, clause, &found.slice(row, 1))?
                            .acquire(session, locks, false, cancel)
                            .await?,
                    );
                }
                skipped.push((
                    relation,
                    arrow::compute::filter_record_batch(&found, &BooleanArray::from(taken))?,
                ));
                continue 'again;
            }
            own.extend(new.iter().flatten().map(|key| (number, key.to_vec())));
            if clause.mode == RowLockMode::KeyShare && isolation::has_snapshot(session) {
                cancel
                    .race(isolation::check_keys_unchanged(
                        &point,
                        &latest(session, &[relation])?,
                        relation,
                        &new,
                    ))
                    .await?;
                continue;
            }
            isolation::check_unchanged(session, relation, &new, cancel).await?;
            if !cancel
                .race(are_unchanged(&point, &latest(session, &[relation])?, relation, Some(&new)))
                .await?
            {
                isolation::refuse_concurrent_update(session)?;
                continue 'again;
            }
        }
        return Ok(point);
    }
}
