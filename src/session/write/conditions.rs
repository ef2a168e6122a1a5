//! The conditions of a commit: rows that were read before they were durable, the versions of the
//! sequences that gave numbers, and advisory locks.
//!
//! An early read of another table is waited for. A table's own epochs are committed in order, so its
//! write only names the generation that was read, and any other generation refuses it.

use super::request::{ChangesByTable, CommitLevel, within_commit_timeout};
use crate::Session;
use crate::commit_conditions::{EarlyReads, wait_until_durable};
use eddyline_serving::CancelToken;
use eddyline_types::{Error, ErrorKind, JobId, ObjectId, Result, SqlState};
use std::collections::BTreeMap;

/// Checks the conditions of a commit, and attaches to `rows` those that are checked later. Without
/// `may_name_generation` all early reads are waited for. Returns those that are not.
pub(super) async fn attach(
    session: &Session,
    rows: &mut ChangesByTable,
    may_name_generation: bool,
    cancel: &CancelToken,
) -> Result<UnsettledReads> {
    let mut reads = session.conditions.0.lock().reads.clone();
    let mut named = EarlyReads::new();
    for (table, changes) in rows.iter_mut().filter(|_| may_name_generation) {
        let job = JobId::from(*table);
        if let Some((key, _)) = reads.range((job, 0)..=(job, u64::MAX)).next_back() {
            changes.generation = Some(key.1);
            named.extend(reads.remove_entry(&{ *key }));
        }
    }
    UnsettledReads(reads).settle(session, cancel).await?;
    let locks = session.control.recorded_advisory_locks();
    let sequences = session.conditions.0.lock().sequences.clone();
    let coordinator = session.frontend.coordinator();
    if !(locks.is_empty() && sequences.is_empty() || coordinator.is_current()) {
        cancel.race(coordinator.synchronize()).await?;
    }
    session.control.check_advisory_locks()?;
    if let Some((_, changes)) = rows.first_mut() {
        check_sequences(session, &sequences)?;
        changes.advisory_locks = locks;
    }
    Ok(UnsettledReads(named))
}

fn check_sequences(session: &Session, versions: &BTreeMap<ObjectId, u64>) -> Result<()> {
    for (id, version) in versions {
        let catalog = session.frontend.catalog();
        let Some(relation) = catalog.relations.get(id) else { continue };
        if relation.sequence().is_some_and(|sequence| sequence.version != *version) {
            let message = format!(
                "could not serialize access: sequence \"{}\" was set concurrently",
                relation.name
            );
            let error =
                Error::new(ErrorKind::Unavailable, SqlState::SERIALIZATION_FAILURE, message);
            return Err(error.with_hint("Run the transaction again."));
        }
    }
    Ok(())
}

/// A write that changes nothing is acknowledged like any other: once its reason is durable.
pub(super) async fn check_empty_write(session: &Session, cancel: &CancelToken) -> Result<()> {
    let has_empty_write = session.conditions.0.lock().has_empty_write;
    if has_empty_write && CommitLevel::of(session) == CommitLevel::Durable {
        attach(session, &mut Vec::new(), false, cancel).await?;
    }
    Ok(())
}

/// Reads that may not be durable yet.
#[derive(Default)]
pub(super) struct UnsettledReads(EarlyReads);

impl UnsettledReads {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Waits until they are durable. Fails with 40001 if they were rolled back.
    pub async fn settle(self, session: &Session, cancel: &CancelToken) -> Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        let frontend = &session.frontend;
        let durable = wait_until_durable(&**frontend.coordinator(), self.0);
        cancel.race(Box::pin(within_commit_timeout(frontend, durable))).await
    }
}
