//! INSERT, UPDATE and DELETE: computes rows, locks them, rechecks them, then writes them or buffers
//! them for COMMIT.

use self::ReadValidity::{Stale, Valid};
use super::bulk::{self, BulkOutcome, BulkWrite, WriteChecks};
use super::conditions;
use super::pin::{latest, pin, pin_newest, read_of, stale_warnings};
use super::request::{CommitLevel, CommitRequest};
use super::{commit, constraints, isolation, locks};
use crate::outcome::{CommandTag, StatementOutcome};
use crate::session::Session;
use arrow::array::{ArrayRef, BinaryArray, RecordBatch};
use arrow::datatypes::DataType;
use eddyline_expr::assignment::assign;
use eddyline_protocol::constraint::OnDuplicate;
use eddyline_protocol::control::{DmlChanges, DmlKind, LockTarget};
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::{Catalog, Relation};
use eddyline_serving::write::conflict::{self, InsertRequest, OnConflict};
use eddyline_serving::write::keys::KeySpec;
use eddyline_serving::write::rows::{
    all_touched, altered, are_unchanged, compute, from_rows, touched, with_row_id,
    without_redundant_deletes,
};
use eddyline_serving::write::statement_rows::StatementRows;
use eddyline_serving::write::versions::key_hashes;
use eddyline_serving::{CancelToken, DmlExecution, DmlRows, LockGuard, ReadPoint};
use eddyline_sql::statement::{ConflictClause, DmlStatement, IsolationLevel};
use eddyline_types::{Epoch, ObjectId, Result};
use std::sync::Arc;

/// Maximum attempts under concurrent updates.
const ATTEMPTS: usize = 100;

/// Runs a DML statement.
pub(crate) async fn run(
    session: &mut Session,
    dml: &DmlStatement,
    parameters: &[ArrayRef],
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    session.check_table_writable(dml.relation, dml.kind.command())?;
    let is_own =
        session.isolation() >= IsolationLevel::RepeatableRead && session.begin_autocommit();
    let first_row = dml.parameter_rows.get(..dml.parameters.len()).filter(|row| !row.is_empty());
    let columns = first_row.map(|types| parameter_columns(types, parameters)).transpose()?;
    let done = run_once(session, dml, columns.as_deref().unwrap_or(parameters), cancel).await;
    let (outcome, epoch) = commit::end_autocommit(session, is_own, done, cancel).await?;
    Ok(StatementOutcome { epoch: epoch.or(outcome.epoch), ..outcome })
}

/// What the serving engine needs of a statement.
pub fn request<'a>(
    dml: &'a DmlStatement,
    numbers: &'a eddyline_serving::SessionSequences,
    parameters: &'a [ArrayRef],
    cancel: &'a CancelToken,
) -> DmlExecution<'a> {
    let returning = dml.returning.as_ref().map(|r| (r.exprs.as_slice(), &r.output));
    let numbered = Some((numbers, dml.numbered.as_slice()));
    DmlExecution {
        relation: dml.relation,
        kind: dml.kind,
        rows: &dml.rows,
        short: None,
        direct: dml.direct.as_deref(),
        parameters,
        returning,
        cancel,
        numbered,
    }
}

async fn run_once(
    session: &mut Session,
    dml: &DmlStatement,
    parameters: &[ArrayRef],
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let mut reads = dml.reads.clone();
    reads.extend((!reads.contains(&dml.relation)).then_some(dml.relation));
    let serving = session.frontend.serving().clone();
    let numbers = session.numbers.clone();
    let mut locks = StatementLocks::new(session, dml.kind, cancel);
    locks::depend_on(session, &reads);
    for attempt in 0..ATTEMPTS {
        let point = read_point(session, dml, &reads, parameters, &mut locks.held, cancel).await?;
        let (relation, desc) = point.relation(dml.relation)?;
        let mut request = request(dml, &numbers, parameters, cancel);
        if let Some(short) = &dml.short {
            let read = short.read.as_ref().map(|lookup| read_of(lookup, parameters));
            request.short = Some((read.transpose()?, &*short.exprs));
        }
        let parts = serving.statement_rows(&point, &request, Some(bulk::part_bytes(session)));
        let parts = cancel.race(parts).await?;
        if parts.has_more() {
            if locks.lock_table(session, &point, relation.id).await? == Stale {
                continue;
            }
            let warnings = stale_warnings(&point, &reads);
            drop(point);
            let run = run_in_parts(session, &relation, dml, &request, parts, locks.held);
            return Ok(Box::pin(run).await?.with_notices(warnings));
        }
        let rows = parts.rows;
        let may_conflict = dml.kind == DmlKind::Insert
            && (dml.conflict.is_some() || !session.overwrites(&relation));
        let done = if may_conflict {
            let arbiters = arbiters(point.catalog(), &relation, dml.conflict.as_ref())?;
            let insertion = InsertRequest {
                on_conflict: on_conflict(dml.conflict.as_ref(), &arbiters),
                parameters,
                returning: request.returning,
                ..insertion(session, &relation, &rows, cancel)
            };
            Box::pin(resolve(session, &relation, insertion, &mut locks.held)).await?
        } else {
            let done = cancel.race(compute(&point, &request, rows)).await?;
            let keys = touched(&relation, &desc, &done.changes)?;
            let changes = &done.changes;
            if locks.lock_rows(session, &point, &relation, changes, keys.as_ref()).await? == Stale {
                continue;
            }
            if locks.lock_removal(session, &point, relation.id, changes, attempt).await? == Stale {
                continue;
            }
            done
        };
        let warnings = stale_warnings(&point, &reads);
        // It shares the transaction's changes, which would have to be copied.
        drop(point);
        let epoch = write(session, &relation, done.changes, locks.held, cancel).await?;
        let tag = CommandTag::Affected(dml.kind.command(), done.affected);
        let outcome = match done.returning {
            Some(rows) => StatementOutcome::batch(tag, rows),
            None => StatementOutcome::done(tag),
        };
        return Ok(outcome.at(epoch).with_notices(warnings));
    }
    Err(isolation::concurrent_update())
}

/// A change is computed from the newest rows, whatever the session's freshness is.
async fn read_point(
    session: &mut Session,
    dml: &DmlStatement,
    reads: &[ObjectId],
    parameters: &[ArrayRef],
    held: &mut LockGuard,
    cancel: &CancelToken,
) -> Result<ReadPoint> {
    if !dml.locking.is_empty() {
        let locked = locks::selected_rows(session, &dml.locking, reads, parameters, held, cancel);
        return Box::pin(locked).await;
    }
    match dml.kind {
        DmlKind::Insert => pin(session, reads, cancel).await,
        DmlKind::Update | DmlKind::Delete => pin_newest(session, reads, cancel).await,
    }
}

/// Whether the rows that an attempt has read still hold once it has its locks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadValidity {
    Valid,
    /// The statement must read again.
    Stale,
}

/// The locks of a statement. They outlast its attempts.
struct StatementLocks<'a> {
    held: LockGuard,
    has_table_lock: bool,
    kind: DmlKind,
    cancel: &'a CancelToken,
}

impl<'a> StatementLocks<'a> {
    fn new(session: &Session, kind: DmlKind, cancel: &'a CancelToken) -> Self {
        StatementLocks { held: locks::none(session), has_table_lock: false, kind, cancel }
    }

    /// Rows computed under a table lock need no recheck. Snapshot transactions are checked when
    /// their rows are buffered.
    fn needs_recheck(&self, session: &Session) -> bool {
        self.kind != DmlKind::Insert && !isolation::has_snapshot(session) && !self.has_table_lock
    }

    /// For a statement that is too large for row locks.
    async fn lock_table(
        &mut self,
        session: &Session,
        point: &ReadPoint,
        table: ObjectId,
    ) -> Result<ReadValidity> {
        if !self.needs_recheck(session) {
            return Ok(Valid);
        }
        self.has_table_lock = true;
        if locks::rows(session, &mut self.held, table, None, self.cancel).await? {
            return Ok(Stale);
        }
        Ok(if is_current(session, point, table, None, self.cancel).await? { Valid } else { Stale })
    }

    /// Without `keys`, the whole table is locked.
    async fn lock_rows(
        &mut self,
        session: &Session,
        point: &ReadPoint,
        table: &Relation,
        changes: &DmlChanges,
        keys: Option<&BinaryArray>,
    ) -> Result<ReadValidity> {
        let needs_locks = !changes.is_empty() || session.transaction.is_open();
        let waited = needs_locks
            && lock_written(session, &mut self.held, table, changes, keys, self.cancel).await?;
        let needs_recheck = self.needs_recheck(session);
        self.has_table_lock |= keys.is_none();
        if !needs_recheck {
            return Ok(Valid);
        }
        if waited {
            return Ok(Stale);
        }
        Ok(if is_current(session, point, table.id, keys, self.cancel).await? {
            Valid
        } else {
            Stale
        })
    }

    /// Takes the exclusive locks that the removal of keys needs.
    async fn lock_removal(
        &mut self,
        session: &Session,
        point: &ReadPoint,
        table: ObjectId,
        changes: &DmlChanges,
        attempt: usize,
    ) -> Result<ReadValidity> {
        let Some(names) = locks::of_removal(point, table, changes)? else { return Ok(Valid) };
        if session.transaction.created.contains(&table) {
            return Ok(Valid);
        }
        let target = || LockTarget::Exclusive(&names);
        if self.cancel.race(self.held.try_lock(table, target())).await? {
            return Ok(Valid);
        }
        // The holder may go on to update the rows, so they are not locked during the wait.
        self.held = locks::none(session);
        self.has_table_lock = false;
        if attempt < locks::SINGLE_WAITS {
            Box::pin(locks::take_contended(session, table, target(), self.cancel)).await?;
        } else {
            Box::pin(locks::take(session, &mut self.held, table, target(), self.cancel)).await?;
        }
        Ok(Stale)
    }
}

async fn run_in_parts(
    session: &mut Session,
    table: &Relation,
    dml: &DmlStatement,
    request: &DmlExecution<'_>,
    parts: StatementRows,
    held: LockGuard,
) -> Result<StatementOutcome> {
    let is_own = session.begin_autocommit();
    session.transaction.keep(held);
    let write = async {
        let is_plain_insert = dml.kind == DmlKind::Insert && dml.conflict.is_none();
        let mut write =
            BulkWrite::begin(session, table, is_plain_insert, WriteChecks::All, request.cancel)
                .await?;
        write.run(session, request, dml.conflict.as_ref(), parts).await?;
        write.finish(session).await
    };
    let written = write.await;
    let (BulkOutcome { affected, returned }, epoch) =
        commit::end_autocommit(session, is_own, written, request.cancel).await?;
    let tag = CommandTag::Affected(dml.kind.command(), affected);
    let outcome = match request.returning {
        Some((_, schema)) => StatementOutcome {
            rows: returned,
            ..StatementOutcome::batch(tag, RecordBatch::new_empty(schema.clone()))
        },
        None => StatementOutcome::done(tag),
    };
    Ok(outcome.at(epoch))
}

/// The session's INSERT of some rows, without clauses.
pub(crate) fn insertion<'a>(
    session: &Session,
    table: &Relation,
    rows: &'a RecordBatch,
    cancel: &'a CancelToken,
) -> InsertRequest<'a> {
    let on_duplicate = session.on_duplicate(table);
    let may_replace = session.may_replace(table);
    InsertRequest {
        table: table.id,
        rows,
        on_conflict: None,
        on_duplicate,
        may_replace,
        parameters: &[],
        returning: None,
        cancel,
    }
}

async fn is_current(
    session: &Session,
    point: &ReadPoint,
    table: ObjectId,
    keys: Option<&BinaryArray>,
    cancel: &CancelToken,
) -> Result<bool> {
    cancel.race(are_unchanged(point, &latest(session, &[table])?, table, keys)).await
}

/// Locks the written rows. A bulk insert outside a block depends on no stored rows, so it blocks
/// neither other rows nor other loads.
async fn lock_written(
    session: &Session,
    held: &mut LockGuard,
    table: &Relation,
    changes: &DmlChanges,
    keys: Option<&BinaryArray>,
    cancel: &CancelToken,
) -> Result<bool> {
    if keys.is_some()
        || !changes.changes.is_empty()
        || session.transaction.is_open()
        || session.frontend.catalog().has_constraints(table)
    {
        return locks::rows(session, held, table.id, keys, cancel).await;
    }
    let desc = latest(session, &[])?.relation(table.id)?.1;
    let mut rows = key_hashes(&all_touched(table, &desc, changes)?);
    rows.sort_unstable();
    locks::take(session, held, table.id, LockTarget::Load(&rows), cancel).await
}

impl Session {
    /// What an INSERT into a table does with an existing primary key.
    pub(crate) fn on_duplicate(&self, table: &Relation) -> OnDuplicate {
        let is_error =
            table.has_primary_key() && self.variables.get("on_duplicate_key") == Some("error");
        table.rules.on_duplicate.unwrap_or(if is_error {
            OnDuplicate::Error
        } else {
            OnDuplicate::Overwrite
        })
    }

    /// Whether the user's INSERT may replace a row of a table.
    pub(crate) fn may_replace(&self, table: &Relation) -> bool {
        !table.has_primary_key()
            || self.view.stored().has_privilege(
                self.user(),
                Privilege::Update,
                &PrivilegeObject::Relation(table.id),
            )
    }

    /// Whether an INSERT into a table need not read the stored rows.
    pub(crate) fn overwrites(&self, table: &Relation) -> bool {
        self.on_duplicate(table) == OnDuplicate::Overwrite && self.may_replace(table)
    }
}

/// The keys of an ON CONFLICT clause.
pub(super) fn arbiters(
    catalog: &Catalog,
    table: &Relation,
    conflict: Option<&ConflictClause>,
) -> Result<Vec<KeySpec>> {
    let spec =
        |id: &ObjectId| match catalog.relations.get(id).ok_or_else(|| altered(table))?.index() {
            Some(index) => Ok(KeySpec::of_index(*id, index)),
            None => Ok(KeySpec::of_columns(table.id, &table.key)),
        };
    conflict.iter().flat_map(|conflict| &conflict.arbiters).map(spec).collect()
}

pub(super) fn on_conflict<'a>(
    conflict: Option<&'a ConflictClause>,
    arbiters: &'a [KeySpec],
) -> Option<OnConflict<'a>> {
    conflict.map(|conflict| OnConflict {
        arbiters,
        update: conflict.update.as_deref(),
        late: &conflict.late,
        filter: conflict.filter.as_ref(),
    })
}

/// An INSERT that depends on what is stored: with its keys locked, the newest rows decide.
pub(super) async fn resolve(
    session: &Session,
    table: &Relation,
    insertion: InsertRequest<'_>,
    held: &mut LockGuard,
) -> Result<DmlRows> {
    let (cancel, rows) = (insertion.cancel, with_row_id(table, insertion.rows)?);
    let desc = latest(session, &[table.id])?.relation(table.id)?.1;
    let mut locked = if table.has_primary_key() {
        eddyline_serving::write::changes::keys_of(&desc, &rows)?
    } else {
        BinaryArray::new_null(0)
    };
    locks::rows(session, held, table.id, Some(&locked), cancel).await?;
    let primary = KeySpec::of_columns(table.id, &table.key);
    for spec in
        insertion.on_conflict.iter().flat_map(|on| on.arbiters).filter(|spec| spec.id != primary.id)
    {
        locks::values(session, held, spec, &[&spec.values(&rows)?], true, cancel).await?;
    }
    if insertion.on_conflict.is_some() {
        isolation::check_unchanged(session, table.id, &locked, cancel).await?;
    }
    loop {
        let point = latest(session, &[table.id])?.logged(session.transaction.read_log.clone());
        let done = cancel.race(conflict::resolve(&point, insertion)).await?;
        // It may change rows with other primary keys than the new ones, or move rows to such keys.
        let (touched, known) = (
            all_touched(table, &desc, &done.changes)?,
            locked.iter().collect::<std::collections::HashSet<_>>(),
        );
        if touched.iter().all(|key| known.contains(&key)) {
            locks::removal(session, held, table.id, &done.changes, cancel).await?;
            return Ok(done);
        }
        locks::rows(session, held, table.id, Some(&touched), cancel).await?;
        locked = locked.iter().chain(&touched).collect();
    }
}

/// Inserts rows that are already in storage form, without a row ID. Returns their count and epoch.
/// `may_replace`: the writing role may replace stored rows.
pub(crate) async fn insert(
    session: &mut Session,
    table: &Arc<Relation>,
    rows: &RecordBatch,
    may_replace: bool,
    cancel: &CancelToken,
) -> Result<(u64, Option<Epoch>)> {
    if isolation::has_snapshot(session) {
        pin(session, &[table.id], cancel).await?;
    }
    let (mut held, on_duplicate) = (locks::none(session), session.on_duplicate(table));
    let done = if on_duplicate == OnDuplicate::Overwrite
        && (may_replace || !table.has_primary_key())
    {
        let done = from_rows(table, DmlKind::Insert, rows.clone(), None, cancel)?;
        let keys = touched(table, &latest(session, &[])?.relation(table.id)?.1, &done.changes)?;
        lock_written(session, &mut held, table, &done.changes, keys.as_ref(), cancel).await?;
        done
    } else {
        let insertion = InsertRequest { may_replace, ..insertion(session, table, rows, cancel) };
        resolve(session, table, insertion, &mut held).await?
    };
    Ok((done.affected, write(session, table, done.changes, held, cancel).await?))
}

/// The table's current definition, if rows computed for `table` are still valid. The writer's lock
/// keeps new constraints out.
pub(super) fn current(catalog: &Catalog, table: &Relation) -> Result<Arc<Relation>> {
    let now = catalog.relations.get(&table.id).filter(|now| !catalog.staged.contains_key(&now.id));
    now.filter(|now| std::ptr::eq(now.as_ref(), table) || now.columns == table.columns)
        .cloned()
        .ok_or_else(|| altered(table))
}

/// Writes locked changes, or collects them for COMMIT. Locks are held until the change is visible.
pub(crate) async fn write(
    session: &mut Session,
    table: &Relation,
    changes: DmlChanges,
    held: LockGuard,
    cancel: &CancelToken,
) -> Result<Option<Epoch>> {
    if changes.is_empty() {
        session.conditions.note_empty_write();
        if session.transaction.is_open() {
            session.transaction.keep(held);
            return Ok(None);
        }
        drop(held);
        return conditions::check_empty_write(session, cancel).await.map(|()| None);
    }
    let catalog = session.view.stored();
    let table = current(&catalog, table)?;
    if !session.transaction.is_open() && !catalog.has_constraints(&table) {
        let changes = without_redundant_deletes(changes)?;
        let request = CommitRequest {
            locks: Some(held),
            level: CommitLevel::of(session),
            ..CommitRequest::unlocked(table.id, changes)
        };
        return request.commit(session, cancel).await;
    }
    let is_own = session.begin_autocommit();
    session.transaction.keep(held);
    let collected =
        Box::pin(constraints::collect_checked(session, vec![(table, changes)], cancel)).await;
    commit::end_autocommit(session, is_own, collected, cancel).await.map(|((), epoch)| epoch)
}

/// Turns rows of parameters into columns. `types` are those of the first row.
pub(crate) fn parameter_columns(
    types: &[(DataType, DataType)],
    parameters: &[ArrayRef],
) -> Result<Vec<ArrayRef>> {
    let column = |(at, (_, inferred)): (usize, &(DataType, DataType))| {
        let cells = parameters.iter().skip(at).step_by(types.len());
        let cells = cells.map(|cell| assign(cell, inferred)).collect::<Result<Vec<_>>>()?;
        Ok(arrow::compute::concat(&Vec::from_iter(cells.iter().map(AsRef::as_ref)))?)
    };
    types.iter().enumerate().map(column).collect()
}
