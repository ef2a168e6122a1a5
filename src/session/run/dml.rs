//! INSERT, UPDATE, DELETE, FLUSH and COMMIT: rows are computed by the serving engine, handed to the table's shards, and waited for.

use crate::outcome::{Notice, Outcome, Tag};
use crate::run::query;
use crate::session::Session;
use arrow::array::{Array, ArrayRef, BinaryArray};
use eddyline_env::{clock, spawn};
use eddyline_expr::CompiledExpr;
use eddyline_protocol::control::{DmlChanges, Written};
use eddyline_protocol::{Relation, TableDesc};
use eddyline_serving::conflict::{self as conflicts, OnConflict};
use eddyline_serving::dml::{are_unchanged, touched};
use eddyline_serving::{Cancel, DmlRequest, Freshness, Held, PointRead};
use eddyline_sql::statement::{Conflict, Dml, DmlKind, Locking, SavepointKind};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::{Epoch, Error, ErrorKind, JobId, ObjectId, Result, SqlState};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The command tag of a statement.
fn command(kind: DmlKind) -> &'static str {
    match kind {
        DmlKind::Insert => "INSERT",
        DmlKind::Update => "UPDATE",
        DmlKind::Delete => "DELETE",
    }
}

pub(super) fn kind(kind: DmlKind) -> eddyline_serving::DmlKind {
    match kind {
        DmlKind::Insert => eddyline_serving::DmlKind::Insert,
        DmlKind::Update => eddyline_serving::DmlKind::Update,
        DmlKind::Delete => eddyline_serving::DmlKind::Delete,
    }
}

/// How often a statement is computed again because its rows were changed meanwhile.
const ATTEMPTS: usize = 100;

/// How often a statement runs whose table is moved, or loses a node, each time. Not more often: it may be the rows that end the job.
const MOVES: u32 = 3;
/// Before the second time; twice as long before the third. For shards that are about to end.
const MOVE_PAUSE: Duration = Duration::from_millis(100);

/// Whether nothing was written because the table's job was restarted or moved.
fn is_moved(error: &Error) -> bool {
    error.kind() == ErrorKind::Unavailable && error.sqlstate() == SqlState::SERIALIZATION_FAILURE
}

/// Runs a DML statement.
pub(crate) async fn run(session: &mut Session, dml: &Dml, parameters: &[ArrayRef], cancel: &Cancel) -> Result<Outcome> {
    for pause in 1..MOVES {
        match run_once(session, dml, parameters, cancel).await {
            Err(error) if is_moved(&error) && !session.transaction.is_open() => {}
            done => return done,
        }
        let waited = async {
            clock::sleep(MOVE_PAUSE * pause).await;
            Ok::<_, Error>(())
        };
        cancel.race(waited).await?;
    }
    run_once(session, dml, parameters, cancel).await
}

async fn run_once(session: &mut Session, dml: &Dml, parameters: &[ArrayRef], cancel: &Cancel) -> Result<Outcome> {
    let command = command(dml.kind);
    session.check_table_writable(dml.relation, command)?;
    let kind = kind(dml.kind);
    let mut reads = dml.reads.clone();
    if !reads.contains(&dml.relation) {
        reads.push(dml.relation);
    }
    let serving = session.frontend.serving().clone();
    let mut locks = no_locks(session);
    if let Some(conflict) = &dml.conflict {
        return upsert(session, dml, conflict, &reads, parameters, locks, cancel).await;
    }
    let numbers = session.numbers.clone();
    for attempt in 0..ATTEMPTS {
        // A change is computed from the newest rows, whatever the session's freshness is.
        let point = match dml.kind {
            DmlKind::Insert => query::pin(session, &reads, cancel).await?,
            DmlKind::Update | DmlKind::Delete => {
                let seen = query::pin(session, &reads, cancel).await?;
                serving.pin(&reads, Freshness::Latest)?.with_changes(seen.changes().clone())
            }
        };
        let (relation, desc) = point.relation(dml.relation)?;
        let returning = dml.returning.as_ref().map(|r| (r.exprs.as_slice(), &r.output));
        let short = short(dml, parameters)?;
        let numbered = Some((&*numbers, dml.numbered.as_slice()));
        let request = DmlRequest { relation: dml.relation, kind, rows: &dml.rows, short, parameters, returning, cancel, numbered };
        let rows = cancel.race(serving.compute_dml(&point, request)).await?;
        let keys = touched(&relation, &desc, &rows.changes)?;
        let waited = if dml.kind == DmlKind::Insert && is_load(session, keys.as_ref()) {
            false
        } else {
            lock(session, &mut locks, dml.relation, keys.as_ref(), cancel).await?
        };
        // What was computed with the whole table locked is true.
        let is_true = dml.kind == DmlKind::Insert || (keys.is_none() && attempt > 0) || {
            let now = serving.pin(&[dml.relation], Freshness::Latest)?;
            !waited && cancel.race(are_unchanged(&point, &now, dml.relation, keys.as_ref())).await?
        };
        if is_true {
            let epoch = write(session, &relation, &desc, rows.changes, locks, cancel).await?;
            let tag = Tag::Affected(command, rows.affected);
            return Ok(match rows.returning {
                Some(batch) => Outcome::batch(tag, batch),
                None => Outcome::done(tag),
            }
            .at(epoch)
            .with_notices(query::stale_warnings(&point, &reads)));
        }
    }
    Err(Error::new(ErrorKind::Conflict, SqlState::SERIALIZATION_FAILURE, "could not serialize access due to concurrent update")
        .with_hint("Run the statement again."))
}

/// SELECT ... FOR UPDATE: waits for those who change the rows; in a block they then stay as they are until it ends.
pub(crate) async fn lock_rows(
    session: &mut Session,
    locking: &Locking,
    reads: &[ObjectId],
    parameters: &[ArrayRef],
    cancel: &Cancel,
) -> Result<()> {
    session.check_writable("SELECT FOR UPDATE")?;
    let serving = session.frontend.serving().clone();
    let mut locks = no_locks(session);
    let mut waited = true;
    // After a wait the rows may be others.
    while waited {
        query::pin(session, reads, cancel).await?;
        let point = serving.pin(reads, Freshness::Latest)?.with_changes(session.transaction.changes().clone());
        let (relation, kind) = (locking.relation, eddyline_serving::DmlKind::Delete);
        let request = DmlRequest { relation, kind, rows: &locking.rows, short: None, parameters, returning: None, cancel, numbered: None };
        let rows = cancel.race(serving.new_rows(&point, &request)).await?;
        let keys = conflicts::keys(&point, locking.relation, &rows)?;
        if locking.nowait {
            if !cancel.race(locks.try_lock(locking.relation, Some(&keys))).await? {
                return Err(Error::user(SqlState("55P03"), "could not obtain lock on row in relation").with_hint("Try again later."));
            }
            break;
        }
        waited = lock(session, &mut locks, locking.relation, Some(&keys), cancel).await?;
    }
    if session.transaction.is_open() {
        session.transaction.keep(locks);
    }
    Ok(())
}

type Short<'d> = Option<(Option<PointRead<'d>>, &'d [CompiledExpr])>;

/// The statement's shorter way, with the values of its parameters.
fn short<'d>(dml: &'d Dml, parameters: &[ArrayRef]) -> Result<Short<'d>> {
    let Some(short) = &dml.short else { return Ok(None) };
    let read = short.read.as_ref().map(|lookup| query::read_of(lookup, parameters)).transpose()?;
    Ok(Some((read, &*short.exprs)))
}

/// INSERT ... ON CONFLICT: with the keys locked, what is stored under them decides.
async fn upsert(
    session: &mut Session,
    dml: &Dml,
    conflict: &Conflict,
    reads: &[ObjectId],
    parameters: &[ArrayRef],
    mut locks: Held,
    cancel: &Cancel,
) -> Result<Outcome> {
    let serving = session.frontend.serving().clone();
    let kind = eddyline_serving::DmlKind::Insert;
    let point = query::pin(session, reads, cancel).await?;
    let (short, numbers) = (short(dml, parameters)?, session.numbers.clone());
    let numbered = Some((&*numbers, dml.numbered.as_slice()));
    let request = DmlRequest { relation: dml.relation, kind, rows: &dml.rows, short, parameters, returning: None, cancel, numbered };
    let rows = cancel.race(serving.new_rows(&point, &request)).await?;
    let keys = conflicts::keys(&point, dml.relation, &rows)?;
    lock(session, &mut locks, dml.relation, Some(&keys), cancel).await?;
    let on = OnConflict { update: conflict.update.as_deref(), filter: conflict.filter.as_ref(), parameters };
    let returning = dml.returning.as_ref().map(|r| (r.exprs.as_slice(), &r.output));
    let (relation, desc) = point.relation(dml.relation)?;
    let latest =
        |session: &Session| Ok::<_, Error>(serving.pin(reads, Freshness::Latest)?.with_changes(session.transaction.changes().clone()));
    let (mut done, new_keys) =
        cancel.race(conflicts::resolve(&latest(session)?, dml.relation, rows.clone(), on, returning, cancel)).await?;
    if !new_keys.is_empty() {
        // Another session may be inserting one of the keys that rows move to.
        lock(session, &mut locks, dml.relation, Some(&new_keys), cancel).await?;
        done = cancel.race(conflicts::resolve(&latest(session)?, dml.relation, rows, on, returning, cancel)).await?.0;
    }
    let epoch = write(session, &relation, &desc, done.changes, locks, cancel).await?;
    let tag = Tag::Affected("INSERT", done.affected);
    Ok(done
        .returning
        .map_or_else(|| Outcome::done(tag.clone()), |batch| Outcome::batch(tag.clone(), batch))
        .at(epoch)
        .with_notices(query::stale_warnings(&point, reads)))
}

/// Whether new rows go in without a lock: very many, outside a block. They are not computed from others, and must not keep other loads out.
fn is_load(session: &Session, keys: Option<&BinaryArray>) -> bool {
    keys.is_none() && !session.transaction.is_open()
}

pub(crate) fn no_locks(session: &Session) -> Held {
    let number = session.entry.key().process_id;
    match session.frontend.dml().keeper(number) {
        Some(keeper) => Held::There(keeper, Vec::new()),
        None => Held::Here(session.frontend.serving().locks().none(number.into())),
    }
}

/// Locks rows, for as long as `lock_timeout` allows. Gives whether it had to wait.
pub(crate) async fn lock(
    session: &Session,
    locks: &mut Held,
    table: ObjectId,
    keys: Option<&BinaryArray>,
    cancel: &Cancel,
) -> Result<bool> {
    if keys.is_some_and(|keys| keys.is_empty()) || cancel.race(locks.try_lock(table, keys)).await? {
        return Ok(false);
    }
    // What has them may be written and only wait to be seen.
    session.frontend.coordinator().hasten(table.into()).await?;
    let millis = session.variables.millis("lock_timeout");
    let late = || Err(Error::user(SqlState("55P03"), "canceling statement due to lock timeout"));
    let locked = async {
        match millis {
            0 => locks.lock(table, keys).await,
            millis => clock::timeout(Duration::from_millis(millis), locks.lock(table, keys)).await.unwrap_or_else(late),
        }
    };
    cancel.race(locked).await.map(|()| true)
}

/// Writes new rows that came without a statement.
pub(crate) async fn insert(session: &mut Session, relation: &Arc<Relation>, changes: DmlChanges, cancel: &Cancel) -> Result<Option<Epoch>> {
    match insert_once(session, relation, changes.clone(), cancel).await {
        Err(error) if is_moved(&error) && !session.transaction.is_open() => insert_once(session, relation, changes, cancel).await,
        done => done,
    }
}

async fn insert_once(session: &mut Session, relation: &Arc<Relation>, changes: DmlChanges, cancel: &Cancel) -> Result<Option<Epoch>> {
    let serving = session.frontend.serving().clone();
    let desc = serving.pin(&[relation.id], Freshness::Latest)?.relation(relation.id)?.1;
    let mut locks = no_locks(session);
    let keys = touched(relation, &desc, &changes)?;
    if !is_load(session, keys.as_ref()) {
        lock(session, &mut locks, relation.id, keys.as_ref(), cancel).await?;
    }
    write(session, relation, &desc, changes, locks, cancel).await
}

/// Adds changes to the open transaction.
pub(crate) fn collect(session: &mut Session, relation: &Arc<Relation>, desc: &TableDesc, changes: &DmlChanges, locks: Held) -> Result<()> {
    let chunks = changes.inserts.iter().chain(&changes.changes);
    let held = session.account.hold(chunks.map(|c| slice_bytes(c.batch())).sum())?;
    session.transaction.collect(relation, desc, changes, locks, held)
}

/// Writes changes, or collects them for COMMIT. Locks are held until the change is visible.
async fn write(
    session: &mut Session,
    relation: &Arc<Relation>,
    desc: &TableDesc,
    changes: DmlChanges,
    locks: Held,
    cancel: &Cancel,
) -> Result<Option<Epoch>> {
    if changes.inserts.is_empty() && changes.changes.is_empty() {
        return Ok(None);
    }
    if session.transaction.is_open() {
        return collect(session, relation, desc, &changes, locks).map(|()| None);
    }
    apply(session, vec![(relation.id, changes)], Some(locks), false, cancel).await.map(Some)
}

/// Sends changes to the tables' shards and waits as `synchronous_commit` says. Once sent, a change is no longer cancelled: only the waiting for it is.
/// `again`: nobody else would try again when a table was moved.
async fn apply(
    session: &mut Session,
    changes: Vec<(ObjectId, DmlChanges)>,
    mut locks: Option<Held>,
    again: bool,
    cancel: &Cancel,
) -> Result<Epoch> {
    let jobs: BTreeSet<JobId> = changes.iter().map(|(relation, _)| JobId::from(*relation)).collect();
    let coordinator = session.frontend.coordinator().clone();
    let timeout = session.frontend.limits().commit_timeout;
    let mut sent = cancel.race(send(session, &jobs, changes.clone(), locks.as_mut())).await;
    if again && sent.as_ref().is_err_and(is_moved) {
        sent = cancel.race(send(session, &jobs, changes, locks.as_mut())).await;
    }
    let Written { epoch, jobs: places } = sent.map_err(|e| with_cause(session, &jobs, e))?;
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
        // Nobody waits, but whoever wants to change these rows.
        spawn::task("locks of a write", async move { drop(clock::timeout(timeout, collected).await) });
        return Ok(epoch);
    }
    let coordinator = session.frontend.coordinator().clone();
    // Meta starts a checkpoint for statements by itself: when their rows wake the table, else when their commit is waited for.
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

/// An error of writing to jobs, with what is wrong with them if it does not say so.
fn with_cause(session: &Session, jobs: &BTreeSet<JobId>, error: Error) -> Error {
    if error.detail().is_some() || error.kind() == ErrorKind::User {
        return error;
    }
    match jobs.iter().find_map(|job| session.frontend.trouble(*job)) {
        Some(reason) if error.kind() == ErrorKind::Cancelled => error.with_detail(format!("What keeps it: {reason}")),
        Some(reason) => error.with_detail(reason),
        None => error,
    }
}

/// Puts changes into one epoch. Several tables are brought into one domain first; a failure may take them apart again before the changes are there.
async fn send(
    session: &Session,
    jobs: &BTreeSet<JobId>,
    changes: Vec<(ObjectId, DmlChanges)>,
    mut locks: Option<&mut Held>,
) -> Result<Written> {
    let dml = session.frontend.dml();
    let mut write = async |changes| match &mut locks {
        Some(locks) => locks.write(changes, &**dml).await,
        None => dml.write(changes).await,
    };
    let mut attempts = 0;
    loop {
        if jobs.len() > 1 {
            session.frontend.coordinator().join(jobs.clone()).await?;
        }
        attempts += 1;
        match write(changes.clone()).await {
            Err(e) if jobs.len() > 1 && e.kind() == ErrorKind::Conflict && attempts < 10 => {
                clock::sleep(Duration::from_millis(10 << attempts)).await
            }
            done => return done,
        }
    }
}

/// COMMIT: writes what the block has collected.
pub(crate) async fn commit(session: &mut Session, cancel: &Cancel) -> Result<Outcome> {
    let open = session.transaction.is_open() && !session.transaction.is_implicit();
    let failed = session.transaction.has_failed();
    let epoch = end_block(session, cancel).await?;
    if failed {
        return Ok(Outcome::done(Tag::Plain("ROLLBACK".into())));
    }
    let done = Outcome::done(Tag::Plain("COMMIT".into())).at(epoch);
    Ok(if open { done } else { done.with_notices([no_transaction()]) })
}

/// Ends the block, if one is open, and writes what it has collected unless it had failed.
pub(crate) async fn end_block(session: &mut Session, cancel: &Cancel) -> Result<Option<Epoch>> {
    let ended = session.transaction.end();
    session.variables.end(!ended.failed);
    session.cursors.retain(|_, cursor| cursor.is_held());
    let catalog = session.frontend.catalog();
    if ended.changes.tables().any(|table| !catalog.relations.contains_key(&table)) {
        return Err(gone());
    }
    let changes = ended.changes.into_dml()?;
    if changes.is_empty() {
        return Ok(None);
    }
    apply(session, changes, ended.locks, true, cancel).await.map(Some)
}

/// Writes what the block has collected so far, and lets the block go on.
pub(crate) async fn write_collected(session: &mut Session, cancel: &Cancel) -> Result<()> {
    let (changes, locks) = session.transaction.take_collected();
    let changes = changes.into_dml()?;
    if !changes.is_empty() {
        apply(session, changes, locks, true, cancel).await?;
    }
    Ok(())
}

/// SAVEPOINT and its kin.
pub(crate) fn savepoint(session: &mut Session, kind: SavepointKind, name: &str) -> Result<Outcome> {
    if !session.transaction.is_open() || session.transaction.is_implicit() {
        let command = match kind {
            SavepointKind::Set => "SAVEPOINT",
            SavepointKind::Release => "RELEASE SAVEPOINT",
            SavepointKind::RollBack => "ROLLBACK TO SAVEPOINT",
        };
        return Err(Error::user(SqlState::NO_ACTIVE_TRANSACTION, format!("{command} can only be used in transaction blocks")));
    }
    let tag = match kind {
        SavepointKind::Set => {
            session.transaction.savepoint(name);
            "SAVEPOINT"
        }
        SavepointKind::Release => {
            session.transaction.release(name)?;
            "RELEASE"
        }
        SavepointKind::RollBack => {
            session.transaction.rollback_to(name)?;
            "ROLLBACK"
        }
    };
    Ok(Outcome::done(Tag::Plain(tag.into())))
}

/// FLUSH.
pub(crate) async fn flush(session: &mut Session, cancel: &Cancel) -> Result<Outcome> {
    let coordinator = session.frontend.coordinator().clone();
    let timeout = session.frontend.limits().commit_timeout;
    cancel.race(async { clock::timeout(timeout, coordinator.flush()).await.unwrap_or_else(|| Err(slow_commit(timeout))) }).await?;
    session.unseen_writes.clear();
    Ok(Outcome::done(Tag::Plain("FLUSH".into())))
}

/// 25P01, as a warning.
pub(crate) fn no_transaction() -> Notice {
    Notice::warning("25P01", "there is no transaction in progress")
}

fn slow_commit(timeout: std::time::Duration) -> Error {
    Error::cancelled(format!("the change was not committed within {} s", timeout.as_secs()))
        .with_hint("It may still be committed. eddy_catalog.barriers shows what the checkpoints wait for.")
}

fn gone() -> Error {
    Error::user(SqlState::UNDEFINED_TABLE, "the table was dropped meanwhile")
}
