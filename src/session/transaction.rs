//! Transaction blocks: what BEGIN .. COMMIT promises here.
//!
//! A block's changes are collected, laid over what its own statements read, and go into one epoch at COMMIT: all or nothing, for every reader and every view.
//! Rows that it changes are locked until then. Views show the block's changes after COMMIT only. DDL takes effect at once.

use crate::budget::Charge;
use crate::session::TransactionStatus;
use eddyline_protocol::control::DmlChanges;
use eddyline_protocol::{Relation, TableDesc};
use eddyline_serving::{Changes, Held};
use eddyline_types::{Error, ErrorKind, ObjectId, Result, SqlState};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Bytes of changes that a block may collect.
const MAX_BYTES: usize = 512 << 20;

/// The state of a session's transaction.
#[derive(Default)]
pub struct Transaction {
    open: bool,
    /// Nobody said BEGIN: it is for the statements of one text.
    implicit: bool,
    failed: AtomicBool,
    /// `None` outside a block: the session's default applies.
    read_only: Option<bool>,
    has_queried: bool,
    changes: Changes,
    /// With how many savepoints there were when each was taken.
    locks: Mutex<Vec<(usize, Held)>>,
    /// Each with the changes and the access mode at its time.
    savepoints: Vec<(String, Changes, Option<bool>)>,
    /// Memory of the changes.
    held: Vec<Charge>,
}

/// What a block leaves when it ends.
pub struct Ended {
    /// Nothing if it had failed.
    pub changes: Changes,
    /// Locks of the rows that it has changed.
    pub locks: Option<Held>,
    /// Whether it had failed.
    pub failed: bool,
}

impl Transaction {
    /// As ReadyForQuery says it.
    pub fn status(&self) -> TransactionStatus {
        match (self.open && !self.implicit, self.has_failed()) {
            (true, true) => TransactionStatus::Failed,
            (true, false) => TransactionStatus::Open,
            (false, _) => TransactionStatus::Idle,
        }
    }

    /// BEGIN. `false`: a block is open already. One that nobody began goes on as an ordinary one.
    pub fn begin(&mut self, read_only: bool) -> bool {
        let fresh = !self.open || self.implicit;
        (self.open, self.implicit) = (true, false);
        self.read_only.get_or_insert(read_only);
        fresh
    }

    /// Begins a block for the statements of one text.
    pub fn begin_implicit(&mut self, read_only: bool) {
        if !self.open {
            (self.open, self.implicit, self.read_only) = (true, true, Some(read_only));
        }
    }

    /// Whether a block is open (failed or not).
    pub fn is_open(&self) -> bool {
        self.open
    }

    /// Whether nobody said BEGIN.
    pub fn is_implicit(&self) -> bool {
        self.implicit
    }

    /// A statement failed: the block will be rolled back, to its last savepoint at least. Nobody has to wait for the client to say so.
    pub fn fail(&self) {
        if !self.failed.fetch_or(self.open, Ordering::AcqRel) {
            let lost = self.savepoints.len();
            self.locks.lock().retain(|(savepoints, _)| *savepoints < lost);
        }
    }

    /// Whether a statement has failed.
    pub fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    /// The block ends.
    pub fn end(&mut self) -> Ended {
        let ended = std::mem::take(self);
        let failed = ended.has_failed();
        let locks = if failed { None } else { merged(ended.locks.into_inner()) };
        Ended { changes: if failed { Changes::default() } else { ended.changes }, locks, failed }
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

    /// Whether a read-only block may still become read-write.
    pub fn is_unused(&self) -> bool {
        !self.has_queried && self.savepoints.is_empty()
    }

    /// What the block has changed so far.
    pub fn changes(&self) -> &Changes {
        &self.changes
    }

    /// Keeps locks until the block ends.
    pub fn keep(&mut self, locks: Held) {
        let savepoints = self.savepoints.len();
        let all = self.locks.get_mut();
        match all.last_mut() {
            Some((since, held)) if *since == savepoints => held.merge(locks),
            Some(_) | None => all.push((savepoints, locks)),
        }
    }

    /// Collects a statement's changes, with the locks of their rows.
    pub fn collect(&mut self, relation: &Arc<Relation>, desc: &TableDesc, changes: &DmlChanges, locks: Held, held: Charge) -> Result<()> {
        self.keep(locks);
        self.held.push(held);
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

    /// What was collected so far; the block has changed nothing any more.
    pub fn take_collected(&mut self) -> (Changes, Option<Held>) {
        self.savepoints.clear();
        (std::mem::take(&mut self.changes), merged(std::mem::take(self.locks.get_mut())))
    }

    /// A table is gone, and with it what was to be changed in it.
    pub fn forget(&mut self, table: ObjectId) {
        self.changes.forget(table);
        self.savepoints.iter_mut().for_each(|(_, changes, _)| changes.forget(table));
    }

    /// SAVEPOINT. Names may repeat: the newest counts.
    pub fn savepoint(&mut self, name: &str) {
        self.savepoints.push((name.to_owned(), self.changes.clone(), self.read_only));
    }

    fn find(&self, name: &str) -> Result<usize> {
        let found = self.savepoints.iter().rposition(|(n, ..)| n == name);
        found.ok_or_else(|| Error::user(SqlState("3B001"), format!("savepoint \"{name}\" does not exist")))
    }

    /// ROLLBACK TO SAVEPOINT: the savepoint stays, an error since then is forgiven, and locks since then are given back.
    pub fn rollback_to(&mut self, name: &str) -> Result<()> {
        let at = self.find(name)?;
        self.read_only = self.savepoints[at].2;
        self.savepoints.truncate(at + 1);
        self.changes = self.savepoints[at].1.clone();
        self.locks.get_mut().retain(|(savepoints, _)| *savepoints <= at);
        self.failed.store(false, Ordering::Release);
        Ok(())
    }

    /// RELEASE SAVEPOINT.
    pub fn release(&mut self, name: &str) -> Result<()> {
        let at = self.find(name)?;
        self.read_only = self.savepoints[at].2;
        self.savepoints.truncate(at);
        self.locks.get_mut().iter_mut().for_each(|(savepoints, _)| *savepoints = at.min(*savepoints));
        Ok(())
    }
}

fn merged(locks: Vec<(usize, Held)>) -> Option<Held> {
    locks.into_iter().map(|(_, held)| held).reduce(|mut all, held| {
        all.merge(held);
        all
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_block_is_over_until_it_ends_or_goes_back() {
        let mut block = Transaction::default();
        block.fail();
        assert_eq!(block.status(), TransactionStatus::Idle, "a statement outside a block fails alone");
        assert!(block.begin(true) && !block.begin(false));
        assert_eq!(block.read_only(), Some(true));
        block.savepoint("a");
        block.savepoint("b");
        block.fail();
        assert_eq!(block.check_alive().expect_err("failed").sqlstate(), SqlState::IN_FAILED_TRANSACTION);
        block.rollback_to("a").expect("it is there");
        assert!(block.check_alive().is_ok() && block.release("b").is_err());
        block.fail();
        assert!(block.end().failed);
        assert_eq!(block.status(), TransactionStatus::Idle);
        assert_eq!(block.read_only(), None);
    }

    #[test]
    fn a_text_with_several_statements_is_a_block_that_nobody_sees() {
        let mut block = Transaction::default();
        block.begin_implicit(false);
        assert_eq!((block.status(), block.is_open()), (TransactionStatus::Idle, true));
        assert!(block.begin(false), "BEGIN makes it an ordinary one");
        assert_eq!(block.status(), TransactionStatus::Open);
    }
}
