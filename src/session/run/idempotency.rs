//! Idempotent inserts. A request's key is stored in the same epoch as its rows.
//!
//! Each table has its own key table, so only those two share a domain. It is created on first use
//! and dropped with its table.

use super::copy;
use crate::frontend::Frontend;
use crate::internal::{SCHEMA, as_root, internal_table};
use crate::session::Session;
use crate::write::{commit, constraints, locks};
use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::Int64Type;
use eddyline_env::{clock, spawn};
use eddyline_protocol::Relation;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_serving::reader::RelationReader;
use eddyline_serving::{CancelToken, ReadFreshness};
use eddyline_types::{Epoch, Error, ObjectId, Result, SqlState};
use ring::digest::{SHA256, digest};
use std::sync::Arc;
use std::time::Duration;

/// How often expired keys are deleted while a table receives new ones.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);
/// Maximum key length in characters.
const MAX_KEY: usize = 255;

/// A request that the client may retry.
#[derive(Clone, Copy, Debug)]
pub struct IdempotentRequest<'r> {
    /// Chosen by the client, unique per request.
    pub key: &'r str,
    /// Reusing a key with a different body is an error.
    pub body: &'r [u8],
}

/// The result of an idempotent insert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotentInsert {
    /// Rows that it inserted.
    pub rows: u64,
    /// An epoch at which the rows are durable.
    pub epoch: Epoch,
    /// The request was a duplicate and wrote nothing.
    pub again: bool,
}

/// Inserts the rows of a request, unless it was done before.
pub(crate) async fn insert(
    session: &mut Session,
    relation: &Relation,
    columns: &[String],
    rows: RecordBatch,
    request: IdempotentRequest<'_>,
    cancel: &CancelToken,
) -> Result<IdempotentInsert> {
    if request.key.is_empty() || request.key.chars().count() > MAX_KEY {
        return Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("idempotency key must have 1 to {MAX_KEY} characters"),
        ));
    }
    // Check the privilege before creating the key table.
    if !session.frontend.catalog().has_privilege(
        session.user(),
        Privilege::Insert,
        &PrivilegeObject::Relation(relation.id),
    ) {
        let message = format!("permission denied for {} {}", relation.kind().name(), relation.name);
        return Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message));
    }
    let keys = keys_of(&session.frontend, relation).await?;
    // Keys are scoped to the user.
    let name = format!("{}\n{}", session.user(), request.key);
    let key: ArrayRef = Arc::new(StringArray::from(vec![name]));
    let body: String =
        digest(&SHA256, request.body).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    let serving = session.frontend.serving().clone();
    let desc = serving.pin(&[keys.id], ReadFreshness::Latest)?.relation(keys.id)?.1;
    let stored = desc.key_codec()?.encode(std::slice::from_ref(&key), 1)?;
    let mut held = locks::none(session);
    // A duplicate may be in flight.
    locks::rows(session, &mut held, keys.id, Some(&stored), cancel).await?;
    let point = serving.pin(&[keys.id], ReadFreshness::Latest)?;
    let reader = RelationReader::new(&point, keys.id)?;
    let (found, before) = cancel.race(reader.get(&stored, &[1, 2])).await?;
    if !found.is_empty() {
        if before.column(0).as_string::<i32>().value(0) != body {
            let message = format!("the key \"{}\" was used for another request", request.key);
            return Err(Error::user(SqlState::UNIQUE_VIOLATION, message)
                .with_hint("Use a new key for each request."));
        }
        let rows = before.column(1).as_primitive::<Int64Type>().value(0).cast_unsigned();
        // The earlier insert may be visible but not yet durable.
        let epoch = reader.epoch();
        commit::flush(session, cancel).await?;
        return Ok(IdempotentInsert { rows, epoch, again: true });
    }
    session.begin_text();
    let inserted = async {
        let table =
            format!("{}.{}", copy::quoted(&relation.schema_name), copy::quoted(&relation.name));
        let (count, _) = copy::insert(session, &table, columns, rows, cancel).await?;
        let at: ArrayRef = Arc::new(Int64Array::from(vec![clock::unix_millis().cast_signed()]));
        let of_rows: ArrayRef = Arc::new(Int64Array::from(vec![count.cast_signed()]));
        let row = RecordBatch::try_from_iter([
            ("key", key),
            ("body", Arc::new(StringArray::from(vec![body])) as ArrayRef),
            ("rows", of_rows),
            ("at", at),
        ])?;
        let written = eddyline_serving::write::rows::from_given(&keys, row, cancel)?;
        session.transaction.keep(held);
        constraints::collect(session, &keys, &written.changes).await?;
        Ok::<_, Error>(count)
    };
    let inserted = inserted.await;
    let (rows, epoch) = commit::end_autocommit(session, true, inserted, cancel).await?;
    sweep(&session.frontend, &keys);
    Ok(IdempotentInsert { rows, epoch: epoch.unwrap_or_default(), again: false })
}

/// Gets or creates a table's key table.
pub(crate) async fn keys_of(frontend: &Frontend, relation: &Relation) -> Result<Arc<Relation>> {
    internal_table(frontend, &format!("of_{}", relation.id)).await
}

/// Deletes old keys in the background, now and then.
fn sweep(frontend: &Frontend, keys: &Relation) {
    let now = clock::now();
    let mut sweeps = frontend.sweeps().0.lock();
    if sweeps.get(&keys.id).is_some_and(|last| now.duration_since(*last) < SWEEP_INTERVAL) {
        return;
    }
    sweeps.insert(keys.id, now);
    drop(sweeps);
    let (frontend, name) = (frontend.clone(), keys.name.clone());
    spawn::task("old keys of requests", async move {
        let sql = format!(
            "DELETE FROM {SCHEMA}.{name} WHERE at < extract(epoch FROM now() - INTERVAL \
             '{KEY_RETENTION}') * 1000"
        );
        if let Err(error) = as_root(&frontend, &sql).await {
            tracing::warn!(%error, table = name, "could not delete expired idempotency keys; retrying in an hour");
        }
    });
}

/// Drops the keys of tables that are gone, in the background.
pub fn forget_dropped(frontend: &Frontend) {
    let catalog = frontend.catalog();
    let is_left = |keys: &Relation| {
        let of = keys.name.strip_prefix("of_").and_then(|id| id.parse().ok()).map(ObjectId);
        of.is_some_and(|of| !catalog.relations.contains_key(&of))
    };
    let left: Vec<ObjectId> = catalog
        .relations
        .values()
        .filter(|r| r.schema_name == SCHEMA && is_left(r))
        .map(|r| r.id)
        .collect();
    if left.is_empty() {
        return;
    }
    let coordinator = frontend.coordinator().clone();
    spawn::task("keys of dropped tables", async move {
        if let Err(error) = coordinator.drop_relations(left, true).await {
            tracing::warn!(%error, "could not drop unused idempotency key tables; retrying at the next DROP");
        }
    });
}

/// Minimum retention of a key.
pub(crate) const KEY_RETENTION: &str = "24 hours";
