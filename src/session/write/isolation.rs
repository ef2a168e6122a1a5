//! REPEATABLE READ and SERIALIZABLE.
//!
//! Both read one durable snapshot, and fail when they write a row that has changed since.
//! SERIALIZABLE also compares at its commit what it has read with what it would read now. It holds
//! a lock from then until its rows are visible, so the commits of such transactions are their
//! serial order.

use super::locks;
use super::pin::{latest, upstream};
use super::request::settle_asynchronous;
use crate::session::Session;
use crate::session_catalog::StoredView;
use arrow::array::BinaryArray;
use eddyline_protocol::Relation;
use eddyline_protocol::control::LockTarget;
use eddyline_protocol::{Catalog, ColumnDef, RelationKind};
use eddyline_serving::pin::MissingValue;
use eddyline_serving::reader::RelationReader;
use eddyline_serving::write::rows::are_unchanged;
use eddyline_serving::write::versions::key_hashes;
use eddyline_serving::{CancelToken, ReadFreshness, ReadPoint};
use eddyline_sql::statement::IsolationLevel;
use eddyline_types::{Error, ErrorKind, ObjectId, Result, SqlState};
use std::collections::BTreeSet;

/// Shared for a table that was read, exclusive for one that is written.
const COMMIT_LOCK: &[u8] = b"serializable";

fn failure(reason: &str) -> Error {
    Error::new(
        ErrorKind::Conflict,
        SqlState::SERIALIZATION_FAILURE,
        format!("could not serialize access due to {reason}"),
    )
}

pub(crate) fn concurrent_update() -> Error {
    failure("concurrent update").with_hint("Run the transaction again.")
}

/// Whether the open transaction reads one snapshot.
pub(crate) fn has_snapshot(session: &Session) -> bool {
    session.transaction.is_open() && session.transaction.isolation >= IsolationLevel::RepeatableRead
}

/// A row has changed since it was read: only READ COMMITTED can read it again.
pub(crate) fn refuse_concurrent_update(session: &Session) -> Result<()> {
    if has_snapshot(session) { Err(concurrent_update()) } else { Ok(()) }
}

/// The transaction's snapshot, which its first query takes.
pub(crate) async fn snapshot(
    session: &mut Session,
    reads: &[ObjectId],
    cancel: &CancelToken,
) -> Result<ReadPoint> {
    if session.transaction.snapshot.is_none() {
        settle_asynchronous(&session.frontend, |_| true, cancel).await?;
        // One version of the store is consistent for all relations.
        let frontend = &session.frontend;
        let point = crate::write::pin::pin_installed(
            frontend,
            || frontend.serving().pin(&[], ReadFreshness::Committed),
            cancel,
        )
        .await?;
        session.transaction.snapshot = Some(point.frozen());
        session.transaction.read_log =
            (session.transaction.isolation == IsolationLevel::Serializable).then(Default::default);
    }
    let transaction = &session.transaction;
    let now = session.frontend.serving().pin_in(
        &StoredView(&session.view),
        &transaction.created,
        ReadFreshness::Latest,
    )?;
    let point = transaction
        .snapshot
        .as_ref()
        .unwrap_or(&now)
        .continued(now.clone(), transaction.created.clone());
    let is_newer = |id: &ObjectId| {
        point.frontier(*id).is_none()
            && point.relation(*id).is_ok_and(|(relation, _)| relation.index().is_none())
    };
    if reads.iter().any(is_newer) {
        return Err(failure("a relation that is newer than the snapshot")
            .with_hint("Run the transaction again."));
    }
    let then = transaction.snapshot.as_ref().unwrap_or(&now).catalog();
    check_names(then, &session.frontend.catalog(), reads)?;
    let missing = missing_values(then, &session.frontend.catalog(), reads)?;
    Ok(point
        .with_missing_values(missing)
        .logged(transaction.read_log.clone())
        .with_changes(transaction.changes().clone()))
}

/// Fails if a name that a statement may have used meant something else in the snapshot. A plan does
/// not name its views, so any whose stored inputs it reads counts.
fn check_names(then: &Catalog, now: &Catalog, reads: &[ObjectId]) -> Result<()> {
    if then.version == now.version {
        return Ok(());
    }
    let may_be_read = |relation: &Relation| match relation.kind() {
        RelationKind::View => {
            let is_stored =
                |id: &ObjectId| now.relations.get(id).is_some_and(|r| r.table.is_some());
            let mut inputs = relation.depends_on.iter().filter(|id| is_stored(id));
            inputs.all(|id| reads.contains(id))
        }
        _ => reads.contains(&relation.id),
    };
    let has_new_meaning = |new: &Relation| {
        let old = then.find(&new.schema_name, &new.name);
        old.is_some_and(|old| {
            old.id != new.id || new.kind() == RelationKind::View && old.depends_on != new.depends_on
        })
    };
    let mut changed = now.relations.changes_since(&then.relations).filter_map(|(_, new)| new);
    match changed
        .find(|new| !now.staged.contains_key(&new.id) && may_be_read(new) && has_new_meaning(new))
    {
        Some(new) => Err(failure(&format!("concurrent replacement of \"{}\"", new.name))
            .with_hint("Run the transaction again.")),
        None => Ok(()),
    }
}

/// The values that ADD COLUMN has given to the rows of a snapshot since it was taken.
fn missing_values(then: &Catalog, now: &Catalog, reads: &[ObjectId]) -> Result<Vec<MissingValue>> {
    let mut values = Vec::new();
    for (old, new) in reads
        .iter()
        .filter_map(|id| then.relations.get(id).zip(now.relations.get(id)))
        .filter(|(old, new)| old != new && new.index().is_none())
    {
        for (position, column) in new
            .columns
            .iter()
            .enumerate()
            .filter(|(at, _)| old.columns.get(*at).is_none_or(ColumnDef::is_reserved))
        {
            if column.missing_value.is_some() && !column.hidden {
                let newer = || {
                    failure("a column that is newer than the snapshot")
                        .with_hint("Run the transaction again.")
                };
                values.push(MissingValue {
                    table: new.id,
                    column: position,
                    value: eddyline_sql::missing_value(now, column).ok_or_else(newer)?,
                });
            }
        }
    }
    Ok(values)
}

/// Refuses to write locked rows that have changed since the snapshot.
pub(crate) async fn check_unchanged(
    session: &Session,
    table: ObjectId,
    keys: &BinaryArray,
    cancel: &CancelToken,
) -> Result<()> {
    let Some(snapshot) =
        session.transaction.snapshot.as_ref().filter(|snapshot| snapshot.frontier(table).is_some())
    else {
        return Ok(());
    };
    let now = latest(session, &[table])?;
    let since = (snapshot.frontier(table).unwrap_or_default().generation, snapshot.epoch(table)?);
    if since.1 == now.epoch(table)? {
        return Ok(());
    }
    let before = snapshot.continued(now.clone(), Vec::new());
    if !cancel.race(are_unchanged(&before, &now, table, Some(keys))).await? {
        return Err(concurrent_update());
    }
    // A row that has come and gone since is no conflict.
    let (hashes, existing) = (
        key_hashes(keys),
        cancel.race(RelationReader::new(&before, table)?.get(keys, &[])).await?.0,
    );
    let rows = existing.into_iter().map(|row| hashes[row]).collect();
    if cancel.race(locks::none(session).is_written_since(table, rows, since)).await? {
        Err(concurrent_update())
    } else {
        Ok(())
    }
}

/// Refuses FOR KEY SHARE on rows that have lost their primary key or a unique key since the
/// snapshot.
pub(crate) async fn check_keys_unchanged(
    before: &ReadPoint,
    now: &ReadPoint,
    table: ObjectId,
    keys: &BinaryArray,
) -> Result<()> {
    let unique = now.catalog().unique_indexes(table).filter(|(_, index)| index.is_covering());
    let columns = Vec::from_iter(
        unique.flat_map(|(_, index)| index.columns.iter().copied()).collect::<BTreeSet<_>>(),
    );
    let before = RelationReader::new(before, table)?.get(keys, &columns).await?;
    let now = RelationReader::new(now, table)?.get(keys, &columns).await?;
    if before.0 == now.0 && before.1.columns() == now.1.columns() {
        Ok(())
    } else {
        Err(concurrent_update())
    }
}

/// Refuses the commit of a serializable transaction that writes, if it would not read the same now.
pub(crate) async fn validate_reads(session: &mut Session, cancel: &CancelToken) -> Result<()> {
    let Some((log, snapshot)) =
        session.transaction.read_log.clone().zip(session.transaction.snapshot.clone())
    else {
        return Ok(());
    };
    let (catalog, written) =
        (session.view.stored(), session.transaction.changes().tables().collect::<BTreeSet<_>>());
    let reads: Vec<ObjectId> = log
        .relations()
        .into_iter()
        .filter(|id| !session.transaction.created.contains(id))
        .collect();
    if written.is_empty() && session.view.len() == 0 {
        return Ok(());
    }
    let is_table = |id: &ObjectId| {
        catalog
            .relations
            .get(id)
            .is_some_and(|r| r.kind() == RelationKind::Table && r.cdc_source().is_none())
    };
    let tables: BTreeSet<ObjectId> = upstream(&catalog, &reads)
        .into_iter()
        .chain(written.iter().copied())
        .filter(is_table)
        .collect();
    let (name, mut held) = (BinaryArray::from_iter_values([COMMIT_LOCK]), locks::none(session));
    for table in tables {
        let target = if written.contains(&table) {
            LockTarget::Exclusive(&name)
        } else {
            LockTarget::Shared(&name)
        };
        locks::take(session, &mut held, table, target, cancel).await?;
    }
    session.transaction.keep(held);
    // By the committed catalog: the transaction may have dropped what it has read.
    let now = session.frontend.serving().pin(&reads, ReadFreshness::Latest)?;
    let before = snapshot.continued(now.clone(), Vec::new());
    for relation in reads {
        if !cancel.race(log.is_unchanged(relation, &before, &now)).await? {
            return Err(failure("read/write dependencies among transactions")
                .with_hint("The transaction might succeed if retried."));
        }
    }
    Ok(())
}
