//! The state of a transaction block.
//!
//! Row changes are buffered and overlay its own reads; catalog changes are in `session_catalog`.
//! COMMIT applies both atomically for every reader and view, and locks are held until then.
//! Materialized views show its rows only after COMMIT.

pub(crate) mod deferred;

use crate::budget::MemoryCharge;
use deferred::DeferredConstraints;
use eddyline_env::clock::StatementTime;
use eddyline_protocol::control::DmlChanges;
use eddyline_protocol::{Relation, TableDesc};
use eddyline_serving::write::reads::ReadLog;
use eddyline_serving::{LockGuard, ReadPoint, WriteSet};
use eddyline_sql::statement::IsolationLevel;
use eddyline_types::{Error, ErrorKind, ObjectId, Result, SqlState};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Bytes of changes that a block may keep in memory.
const MAX_BYTES: usize = 512 << 20;

/// The state of a session's transaction.
#[derive(Default)]
pub struct SessionTransaction {
    open: bool,
    /// Started without BEGIN, for one statement, one query string, or the messages up to a Sync.
    implicit: bool,
    failed: AtomicBool,
    /// `None` outside a block: the session's default applies.
    read_only: Option<bool>,
    has_queried: bool,
    /// When it began, in microseconds since the Unix epoch.
    started_micros: Option<u64>,
    changes: WriteSet,
    /// Number of buffered writes.
    writes: u64,
    /// Each guard with the savepoint depth at which it was acquired.
    locks: Mutex<Vec<(usize, LockGuard)>>,
    savepoints: Vec<Savepoint>,
    /// Memory of the changes.
    held: Vec<MemoryCharge>,
    pub(crate) isolation: IsolationLevel,
    /// The snapshot for REPEATABLE READ and SERIALIZABLE.
    pub(crate) snapshot: Option<ReadPoint>,
    /// The read set for SERIALIZABLE.
    pub(crate) read_log: Option<Arc<ReadLog>>,
    pub deferred: DeferredConstraints,
    /// The ID under which it stages relations, assigned on first use.
    pub staging: Option<u64>,
    /// Closes when the transaction ends, in whatever way.
    pub lifetime: std::sync::OnceLock<tokio::sync::watch::Sender<()>>,
    /// Its staged relations, which no other session can write.
    pub created: Vec<ObjectId>,
    /// Tables with ON COMMIT DROP.
    pub dropped_at_commit: Vec<ObjectId>,
    /// What its replacements do to each relation.
    pub effects: Vec<crate::replacement::ObjectEffect>,
    /// The definitions that APPLY has for dependents of what it replaces, by qualified name.
    pub redefinitions: BTreeMap<String, crate::replacement::Redefinition>,
    /// Tables locked against other writers.
    pub exclusive: BTreeSet<ObjectId>,
    /// What its rows do to the watermarks of their tables.
    pub(crate) watermark: eddyline_protocol::watermark::WatermarkEffect,
}

/// What ROLLBACK TO goes back to.
struct Savepoint {
    name: String,
    changes: WriteSet,
    read_only: Option<bool>,
    deferred: DeferredConstraints,
    exclusive: BTreeSet<ObjectId>,
    session: SessionSavepoint,
}

/// What a savepoint restores outside the transaction itself.
#[derive(Clone, Default)]
pub(crate) struct SessionSavepoint {
    pub catalog_changes: usize,
    pub messages: usize,
    pub cursors: Vec<String>,
    pub variables: crate::variables::VariablesSavepoint,
}

impl SessionTransaction {
    /// The status for ReadyForQuery.
    pub fn status(&self) -> TransactionStatus {
        match (self.open && !self.implicit, self.has_failed()) {
            (true, true) => TransactionStatus::Failed,
            (true, false) => TransactionStatus::Open,
            (false, _) => TransactionStatus::Idle,
        }
    }

    /// Makes an implicit transaction explicit. Returns `false` if it already was.
    pub fn make_explicit(&mut self) -> bool {
        std::mem::replace(&mut self.implicit, false)
    }

    /// Begins an implicit transaction.
    pub fn begin_implicit(&mut self, read_only: bool, isolation: IsolationLevel) {
        if !self.open {
            (self.open, self.implicit, self.read_only, self.isolation) =
                (true, true, Some(read_only), isolation);
            self.started_micros = Some(StatementTime::current().statement);
        }
    }

    /// Whether a block is open (failed or not).
    pub fn is_open(&self) -> bool {
        self.open
    }

    /// When it began, if it is open.
    pub fn started_micros(&self) -> Option<u64> {
        self.started_micros
    }

    /// The times of a statement that starts now.
    pub fn statement_time(&self) -> StatementTime {
        StatementTime::starting(self.started_micros)
    }

    /// Whether it started without BEGIN.
    pub fn is_implicit(&self) -> bool {
        self.implicit
    }

    /// Marks the transaction as failed. Locks since the last savepoint are released without waiting
    /// for ROLLBACK.
    pub fn fail(&self) {
        if !self.failed.fetch_or(self.open, Ordering::AcqRel) {
            let lost = self.savepoints.len();
            self.locks.lock().retain(|(savepoints, _)| *savepoints < lost);
        }
    }

    /// The number of pending actions that a failure leaves.
    pub(crate) fn messages_at_savepoint(&self) -> usize {
        self.savepoints.last().map_or(0, |savepoint| savepoint.session.messages)
    }

    /// Whether a statement has failed.
    pub fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    /// Refuses everything in a failed block.
    pub fn check_alive(&self) -> Result<()> {
        if self.has_failed() {
            return Err(Error::user(
                SqlState::IN_FAILED_TRANSACTION,
                "current transaction is aborted, commands ignored until end of transaction block",
            ));
        }
        Ok(())
    }

    /// The access mode; `None` outside a block.
    pub fn read_only(&self) -> Option<bool> {
        self.read_only
    }

    /// Sets the access mode until the block ends.
    pub fn set_read_only(&mut self, read_only: bool) {
        self.read_only = Some(read_only);
    }

    /// Records that the block has run a query.
    pub fn note_query(&mut self) {
        self.has_queried = self.open;
    }

    /// Whether its modes can still be changed.
    pub fn is_unused(&self) -> bool {
        !self.has_queried && self.savepoints.is_empty()
    }

    /// What the block has changed so far.
    pub fn changes(&self) -> &WriteSet {
        &self.changes
    }

    /// Keeps locks until the block ends.
    pub fn keep(&mut self, locks: LockGuard) {
        let savepoints = self.savepoints.len();
        let all = self.locks.get_mut();
        match all.last_mut() {
            Some((since, held)) if *since == savepoints => held.merge(locks),
            Some(_) | None => all.push((savepoints, locks)),
        }
    }

    /// Collects a statement's changes.
    pub fn collect(
        &mut self,
        relation: &Arc<Relation>,
        desc: &TableDesc,
        changes: &DmlChanges,
        held: MemoryCharge,
    ) -> Result<()> {
        self.held.push(held);
        self.writes += 1;
        self.changes.add(relation, desc, changes)?;
        if self.changes.bytes() > MAX_BYTES {
            return Err(Error::new(
                ErrorKind::User,
                SqlState::OUT_OF_MEMORY,
                format!("transaction changes more than {} MiB of rows", MAX_BYTES >> 20),
            )
            .with_hint("COMMIT more often."));
        }
        Ok(())
    }

    /// Collects changes, and moves all rows to temporary files.
    pub async fn spill(
        &mut self,
        store: &eddyline_store::Store,
        relation: &Arc<Relation>,
        desc: &TableDesc,
        changes: &DmlChanges,
    ) -> Result<()> {
        self.writes += 1;
        self.changes.add_spilled(store, relation, desc, changes).await?;
        self.held.clear();
        Ok(())
    }

    /// Grows with every statement that changes rows.
    pub fn writes(&self) -> u64 {
        self.writes
    }

    /// The write set and the locks.
    pub fn into_writes(self) -> (WriteSet, Option<LockGuard>) {
        let locks =
            self.locks.into_inner().into_iter().map(|(_, held)| held).reduce(|mut all, held| {
                all.merge(held);
                all
            });
        (self.changes, locks)
    }

    /// Discards the pending changes of a dropped table.
    pub fn forget(&mut self, table: ObjectId) {
        self.changes.forget(table);
    }

    /// SAVEPOINT. Names may repeat: the newest counts.
    pub(crate) fn savepoint(&mut self, name: &str, session: SessionSavepoint) {
        let (changes, deferred, exclusive) =
            (self.changes.clone(), self.deferred.clone(), self.exclusive.clone());
        self.savepoints.push(Savepoint {
            name: name.to_owned(),
            changes,
            read_only: self.read_only,
            deferred,
            exclusive,
            session,
        });
    }

    fn find(&self, name: &str) -> Result<usize> {
        let found = self.savepoints.iter().rposition(|savepoint| savepoint.name == name);
        found.ok_or_else(|| {
            Error::user(SqlState("3B001"), format!("savepoint \"{name}\" does not exist"))
        })
    }

    /// ROLLBACK TO SAVEPOINT: keeps the savepoint, clears the failed state and releases later
    /// locks.
    pub(crate) fn rollback_to(&mut self, name: &str) -> Result<SessionSavepoint> {
        let at = self.find(name)?;
        self.savepoints.truncate(at + 1);
        let Savepoint { changes, read_only, deferred, exclusive, session, .. } =
            &self.savepoints[at];
        (self.changes, self.read_only, self.deferred, self.exclusive) =
            (changes.clone(), *read_only, deferred.clone(), exclusive.clone());
        self.locks.get_mut().retain(|(savepoints, _)| *savepoints <= at);
        self.failed.store(false, Ordering::Release);
        Ok(session.clone())
    }

    /// RELEASE SAVEPOINT.
    pub fn release(&mut self, name: &str) -> Result<()> {
        let at = self.find(name)?;
        self.read_only = self.savepoints[at].read_only;
        self.savepoints.truncate(at);
        self.locks
            .get_mut()
            .iter_mut()
            .for_each(|(savepoints, _)| *savepoints = at.min(*savepoints));
        Ok(())
    }
}

/// The status in ReadyForQuery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStatus {
    /// `I`: outside a transaction block.
    Idle,
    /// `T`: inside one.
    Open,
    /// `E`: inside one that failed: everything but ROLLBACK and COMMIT gets 25P02.
    Failed,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_block_is_over_until_it_ends_or_goes_back() {
        let mut block = SessionTransaction::default();
        block.fail();
        assert_eq!(
            block.status(),
            TransactionStatus::Idle,
            "a statement outside a block fails alone"
        );
        block.begin_implicit(true, IsolationLevel::default());
        assert_eq!((block.status(), block.is_open()), (TransactionStatus::Idle, true));
        assert!(block.make_explicit() && !block.make_explicit());
        assert_eq!((block.status(), block.read_only()), (TransactionStatus::Open, Some(true)));
        block.savepoint("a", SessionSavepoint::default());
        block.savepoint("b", SessionSavepoint::default());
        block.fail();
        assert_eq!(
            block.check_alive().expect_err("failed").sqlstate(),
            SqlState::IN_FAILED_TRANSACTION
        );
        block.rollback_to("a").expect("it is there");
        assert!(block.check_alive().is_ok() && block.release("b").is_err());
        block.fail();
        assert_eq!(block.status(), TransactionStatus::Failed);
    }
}
