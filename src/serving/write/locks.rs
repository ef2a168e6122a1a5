//! The lock table. Locks are held until a change is visible, so that no writer computes from a row
//! that is about to change.
//!
//! Locks belong to a session and are reentrant. A wait that would deadlock fails with 40P01. Many
//! row locks escalate to a table lock.

use super::versions::{RecentWrites, WrittenRows};
use arrow::array::Array;
use eddyline_protocol::control::{DEFINITION_LOCK, LockTarget, WriteReceipt, key_hash};
use eddyline_types::{Epoch, Error, ErrorKind, ObjectId, Result, SqlState};
use parking_lot::Mutex;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use tokio::sync::Notify;

/// The threshold for lock escalation.
pub const MAX_ROWS: usize = 10_000;

/// A named lock that a write holds in shared mode after its commit has timed out. DDL that reads
/// the table's rows waits for it.
pub const STUCK_WRITE_LOCK: &[u8] = b"stuck write";

/// Identifies a session. In a cluster the upper half holds the node ID.
pub type LockOwner = i64;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum LockResource {
    Named(Arc<[u8]>),
    /// Taken in shared mode together with row locks.
    AllRows,
    Row(Arc<[u8]>),
    /// See [`LockTarget::Load`].
    Load(Arc<[u64]>),
}

type LockTag = (ObjectId, LockResource);

/// A resource, and whether it is taken exclusively.
type LockClaim = (LockTag, bool);

#[derive(Default)]
struct LockTableState {
    /// Each holder with its mode and acquisition count.
    holders: HashMap<LockTag, Vec<(LockOwner, bool, usize)>>,
    waits: BTreeMap<LockOwner, LockClaim>,
    /// The waiters in the order of their arrival.
    queue: Vec<LockOwner>,
    /// Each waiter's signal, with the owner that it waits for. A release wakes only that owner's
    /// waiters.
    wakers: BTreeMap<LockOwner, (LockOwner, Arc<Notify>)>,
    /// The holders of loads, which are not in `holders`.
    loads: Vec<(LockOwner, LockTag)>,
}

/// The locks of all tables. Cheap to clone.
#[derive(Clone, Default)]
pub struct RowLocks {
    state: Arc<Mutex<LockTableState>>,
    writes: Arc<Mutex<RecentWrites>>,
}

/// Releases its locks in this process on drop.
pub struct LocalLockGuard {
    pub(super) locks: RowLocks,
    owner: LockOwner,
    claims: Vec<LockClaim>,
}

fn is_writer_lock(claim: &LockClaim) -> bool {
    matches!(claim, ((_, LockResource::Named(name)), false) if **name == *DEFINITION_LOCK)
}

/// See [`LocalLockGuard::mark_submitted`].
fn is_own(holder: LockOwner, owner: LockOwner) -> bool {
    holder == owner || holder == !owner
}

/// Whether a load includes a row.
fn includes(load: &LockTag, row: &LockTag) -> bool {
    matches!((&load.1, &row.1), (LockResource::Load(rows), LockResource::Row(key)) if load.0 == row.0 && rows.binary_search(&key_hash(key)).is_ok())
}

impl LockTableState {
    fn row_holders<'a>(&'a self, load: &'a LockTag) -> impl Iterator<Item = LockOwner> {
        self.holders
            .iter()
            .filter(|(row, _)| includes(load, row))
            .flat_map(|(_, holders)| holders)
            .map(|(holder, ..)| *holder)
    }

    fn wake_waiters_of(&self, owner: LockOwner) {
        self.wakers
            .values()
            .filter(|(blocker, _)| *blocker == owner)
            .for_each(|(_, waker)| waker.notify_one());
    }

    /// The owners that block a claim. A new claim on a named lock also queues behind exclusive
    /// waiters, and a row behind waiting loads, which would otherwise starve.
    fn blockers(&self, owner: LockOwner, (lockable, is_exclusive): &LockClaim) -> Vec<LockOwner> {
        if matches!(lockable.1, LockResource::Load(_)) {
            return self.row_holders(lockable).filter(|holder| !is_own(*holder, owner)).collect();
        }
        let holders = self.holders.get(lockable).map_or(&[][..], Vec::as_slice);
        let conflicting = holders
            .iter()
            .filter(|(holder, mode, _)| !is_own(*holder, owner) && (*mode || *is_exclusive));
        let mut blockers: Vec<LockOwner> = conflicting.map(|(holder, ..)| *holder).collect();
        if matches!(lockable.1, LockResource::Named(_))
            && holders.iter().all(|(holder, ..)| !is_own(*holder, owner))
        {
            let is_exclusive_waiter = |other: &&LockOwner| {
                **other != owner
                    && self.waits.get(other).is_some_and(|claim| claim.1 && claim.0 == *lockable)
            };
            let ahead = self.queue.iter().take_while(|other| !is_exclusive || **other != owner);
            blockers.extend(ahead.filter(is_exclusive_waiter));
        }
        blockers.extend(
            self.loads
                .iter()
                .filter(|(holder, load)| !is_own(*holder, owner) && includes(load, lockable))
                .map(|(holder, _)| *holder),
        );
        let is_ahead = |load: &LockTag| {
            includes(load, lockable) && self.row_holders(load).all(|holder| !is_own(holder, owner))
        };
        blockers.extend(
            self.waits.iter().filter(|(_, (load, _))| is_ahead(load)).map(|(waiter, _)| *waiter),
        );
        blockers
    }

    fn take(&mut self, owner: LockOwner, (lockable, is_exclusive): &LockClaim) {
        if matches!(lockable.1, LockResource::Load(_)) {
            return self.loads.push((owner, lockable.clone()));
        }
        let holders = self.holders.entry(lockable.clone()).or_default();
        match holders.iter_mut().find(|(holder, mode, _)| *holder == owner && mode == is_exclusive)
        {
            Some((.., count)) => *count += 1,
            None => holders.push((owner, *is_exclusive, 1)),
        }
    }

    fn release(&mut self, owner: LockOwner, (lockable, is_exclusive): LockClaim) {
        if matches!(lockable.1, LockResource::Load(_)) {
            return self.loads.retain(|(holder, load)| *holder != owner || *load != lockable);
        }
        let Entry::Occupied(mut holders) = self.holders.entry(lockable) else { return };
        holders.get_mut().retain_mut(|(holder, mode, count)| {
            *count -= usize::from(*holder == owner && *mode == is_exclusive);
            *count > 0
        });
        if holders.get().is_empty() {
            holders.remove();
        }
    }

    /// Records a wait, unless it closes a cycle.
    fn wait(&mut self, owner: LockOwner, claim: &LockClaim) -> Result<()> {
        self.waits.insert(owner, claim.clone());
        if !self.queue.contains(&owner) {
            self.queue.push(owner);
        }
        let (mut open, mut seen) = (self.blockers(owner, claim), BTreeSet::new());
        while let Some(other) = open.pop() {
            if other == owner {
                self.waits.remove(&owner);
                self.queue.retain(|waiter| *waiter != owner);
                self.wake_waiters_of(owner);
                let message = "deadlock detected: transactions wait for each other's locks";
                return Err(Error::new(ErrorKind::Conflict, SqlState("40P01"), message)
                    .with_hint("Run the transaction again."));
            }
            if let Some(claim) = self.waits.get(&other).filter(|_| seen.insert(other)) {
                open.extend(self.blockers(other, claim));
            }
        }
        Ok(())
    }
}

/// The claims for a target, sorted so that two statements over the same rows cannot deadlock.
fn claims(table: ObjectId, target: LockTarget<'_>) -> Vec<LockClaim> {
    let named =
        |name: &[u8], is_exclusive: bool| ((table, LockResource::Named(name.into())), is_exclusive);
    let mut claims: Vec<LockClaim> = match target {
        LockTarget::Shared(names) => {
            names.iter().flatten().map(|name| named(name, false)).collect()
        }
        LockTarget::Exclusive(names) => {
            names.iter().flatten().map(|name| named(name, true)).collect()
        }
        LockTarget::Rows(Some(keys)) if keys.is_empty() => vec![named(DEFINITION_LOCK, false)],
        LockTarget::Rows(Some(keys)) | LockTarget::SharedRows(keys) if keys.len() <= MAX_ROWS => {
            let is_exclusive = matches!(target, LockTarget::Rows(_));
            let rows = keys
                .iter()
                .flatten()
                .map(|key| ((table, LockResource::Row(key.into())), is_exclusive));
            [named(DEFINITION_LOCK, false), ((table, LockResource::AllRows), false)]
                .into_iter()
                .chain(rows)
                .collect()
        }
        LockTarget::Load(rows) => {
            vec![
                named(DEFINITION_LOCK, false),
                ((table, LockResource::AllRows), false),
                ((table, LockResource::Load(rows.into())), true),
            ]
        }
        LockTarget::Rows(_) | LockTarget::SharedRows(_) => {
            vec![named(DEFINITION_LOCK, false), ((table, LockResource::AllRows), true)]
        }
    };
    claims.sort_unstable();
    claims.dedup();
    claims
}

/// Removes the owner from the wait-for graph on drop.
struct LockWaitGuard<'l>(&'l RowLocks, LockOwner);

impl Drop for LockWaitGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.wakers.remove(&self.1);
        state.queue.retain(|waiter| *waiter != self.1);
        // Claims may be queued behind one that was given up.
        if state.waits.remove(&self.1).is_some() {
            state.wake_waiters_of(self.1);
        }
    }
}

impl RowLocks {
    /// An owner without locks.
    pub fn none(&self, owner: LockOwner) -> LocalLockGuard {
        LocalLockGuard { locks: self.clone(), owner, claims: Vec::new() }
    }

    /// Records a write whose locks are still held.
    pub fn record(&self, rows: WrittenRows, receipt: &WriteReceipt) {
        self.writes.lock().record(rows, receipt);
    }

    /// Whether one of the rows is known to have been written after an epoch of a generation.
    pub fn is_written_since(&self, table: ObjectId, rows: &[u64], since: (u64, Epoch)) -> bool {
        self.writes.lock().is_written_since(table, rows, since)
    }

    /// Waits for one claim. The statement's timeout bounds it, by dropping the call. Gives whether
    /// it had to wait.
    async fn acquire(&self, owner: LockOwner, claim: &LockClaim) -> Result<bool> {
        let mut waiting = None;
        let released = Arc::new(Notify::new());
        loop {
            {
                let mut state = self.state.lock();
                let Some(blocker) = state.blockers(owner, claim).into_iter().min() else {
                    state.take(owner, claim);
                    state.waits.remove(&owner);
                    return Ok(waiting.is_some());
                };
                state.wait(owner, claim)?;
                state.wakers.insert(owner, (blocker, released.clone()));
            }
            waiting.get_or_insert_with(|| LockWaitGuard(self, owner));
            released.notified().await;
        }
    }
}

impl LocalLockGuard {
    /// Whether the guard holds no locks.
    pub fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    /// Acquires all requested locks without waiting, or none and returns `false`.
    pub fn try_lock(&mut self, table: ObjectId, target: LockTarget<'_>) -> bool {
        let claims = claims(table, target);
        let mut state = self.locks.state.lock();
        let is_free = claims.iter().all(|claim| state.blockers(self.owner, claim).is_empty());
        if is_free {
            claims.iter().for_each(|claim| state.take(self.owner, claim));
            self.claims.extend(claims);
        }
        is_free
    }

    /// Acquires locks. Returns whether it waited, in which case earlier reads may be stale.
    pub async fn lock(&mut self, table: ObjectId, target: LockTarget<'_>) -> Result<bool> {
        let mut waited = false;
        for claim in claims(table, target) {
            waited |= self.locks.acquire(self.owner, &claim).await?;
            self.claims.push(claim);
        }
        Ok(waited)
    }

    /// A second guard for the locks that keep DDL off the written tables. A commit holds it until
    /// it knows its outcome.
    pub fn writer_locks(&self) -> LocalLockGuard {
        let claims: Vec<LockClaim> =
            self.claims.iter().filter(|claim| is_writer_lock(claim)).cloned().collect();
        let mut state = self.locks.state.lock();
        claims.iter().for_each(|claim| state.take(self.owner, claim));
        LocalLockGuard { locks: self.locks.clone(), owner: self.owner, claims }
    }

    /// Replaces the locks that keep DDL off the written tables with [`STUCK_WRITE_LOCK`], so that
    /// the tables can be dropped.
    pub fn mark_stuck(&mut self) {
        let mut state = self.locks.state.lock();
        for claim in self.claims.iter_mut().filter(|claim| is_writer_lock(claim)) {
            let stuck = ((claim.0.0, LockResource::Named(STUCK_WRITE_LOCK.into())), false);
            state.take(self.owner, &stuck);
            state.release(self.owner, std::mem::replace(claim, stuck));
        }
        state.wake_waiters_of(self.owner);
    }

    /// The locks now wait only for a commit, and not for anything that their session does next. So
    /// they move to an alias of their owner, which closes no cycle of waits.
    pub fn mark_submitted(&mut self) {
        let mut state = self.locks.state.lock();
        for claim in &self.claims {
            state.take(!self.owner, claim);
            state.release(self.owner, claim.clone());
        }
        state.wake_waiters_of(self.owner);
        self.owner = !self.owner;
    }

    /// Takes over the locks of another guard with the same owner.
    pub fn merge(&mut self, mut other: LocalLockGuard) {
        debug_assert_eq!(self.owner, other.owner);
        self.claims.append(&mut other.claims);
    }
}

impl Drop for LocalLockGuard {
    fn drop(&mut self) {
        if self.is_empty() {
            return;
        }
        let mut state = self.locks.state.lock();
        self.claims.drain(..).for_each(|claim| state.release(self.owner, claim));
        state.wake_waiters_of(self.owner);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::BinaryArray;
    use eddyline_env::{clock, spawn};
    use std::time::Duration;

    const TABLE: ObjectId = ObjectId(1);

    fn keys(all: &[&[u8]]) -> BinaryArray {
        BinaryArray::from_vec(all.to_vec())
    }

    #[tokio::test]
    async fn a_row_has_one_owner_until_it_is_given_back() {
        let locks = RowLocks::default();
        let (mut a, mut b) = (locks.none(1), locks.none(2));
        assert!(!a.lock(TABLE, LockTarget::Rows(Some(&keys(&[b"x", b"y"])))).await.unwrap());
        assert!(!a.lock(TABLE, LockTarget::Rows(Some(&keys(&[b"x"])))).await.unwrap(), "again");
        assert!(
            !b.lock(TABLE, LockTarget::Rows(Some(&keys(&[b"z"])))).await.unwrap(),
            "other rows do not meet"
        );
        let taken = keys(&[b"y"]);
        let waits = tokio::time::timeout(
            Duration::from_millis(20),
            b.lock(TABLE, LockTarget::Rows(Some(&taken))),
        );
        assert!(waits.await.is_err());
        let later = spawn::task("waiter", async move {
            b.lock(TABLE, LockTarget::Rows(Some(&keys(&[b"y"])))).await.map(|waited| (waited, b))
        });
        tokio::task::yield_now().await;
        drop(a);
        let (waited, b) = later.await.unwrap().unwrap();
        assert!(waited);
        drop(b);
        let state = locks.state.lock();
        assert!(state.holders.is_empty() && state.waits.is_empty());
    }

    #[tokio::test]
    async fn a_named_lock_is_granted_in_the_order_of_arrival() {
        let (locks, names) = (RowLocks::default(), keys(&[b"x"]));
        let mut first = locks.none(1);
        assert!(first.try_lock(TABLE, LockTarget::Exclusive(&names)));
        let granted = Arc::new(Mutex::new(Vec::new()));
        let mut waiters = Vec::new();
        for owner in [4, 2, 3] {
            let (mut guard, names, granted) = (locks.none(owner), names.clone(), granted.clone());
            waiters.push(spawn::task("waiter", async move {
                guard.lock(TABLE, LockTarget::Exclusive(&names)).await.unwrap();
                granted.lock().push(owner);
            }));
            tokio::task::yield_now().await;
        }
        drop(first);
        assert!(!locks.none(1).try_lock(TABLE, LockTarget::Exclusive(&names)), "it must queue");
        futures::future::try_join_all(waiters).await.unwrap();
        assert_eq!(*granted.lock(), [4, 2, 3]);
    }

    #[test]
    fn try_lock_takes_all_locks_or_none() {
        let locks = RowLocks::default();
        let (mut a, mut b) = (locks.none(1), locks.none(2));
        assert!(a.try_lock(TABLE, LockTarget::Rows(Some(&keys(&[b"x"])))));
        assert!(
            !b.try_lock(TABLE, LockTarget::Rows(Some(&keys(&[b"w", b"x"]))))
                && !b.try_lock(TABLE, LockTarget::Rows(None))
        );
        assert!(b.is_empty() && a.try_lock(TABLE, LockTarget::Rows(None)), "nothing was taken");
        assert!(
            !b.try_lock(TABLE, LockTarget::Rows(Some(&keys(&[b"w"]))))
                && b.try_lock(ObjectId(2), LockTarget::Rows(None))
        );
        drop(a);
        assert!(b.try_lock(TABLE, LockTarget::Rows(Some(&keys(&[b"w"])))));
    }

    #[test]
    fn writer_locks_outlive_row_locks() {
        let locks = RowLocks::default();
        let (mut a, row, definition) = (locks.none(1), keys(&[b"x"]), keys(&[DEFINITION_LOCK]));
        assert!(a.try_lock(TABLE, LockTarget::Rows(Some(&row))));
        let writer = a.writer_locks();
        drop(a);
        assert!(locks.none(2).try_lock(TABLE, LockTarget::Rows(Some(&row))));
        assert!(!locks.none(2).try_lock(TABLE, LockTarget::Exclusive(&definition)));
        drop(writer);
        assert!(locks.none(2).try_lock(TABLE, LockTarget::Exclusive(&definition)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_only_waits_for_its_commit_closes_no_cycle() {
        let locks = RowLocks::default();
        let (x, y) = (keys(&[b"x"]), keys(&[b"y"]));
        let (mut written, mut other) = (locks.none(1), locks.none(2));
        assert!(written.try_lock(TABLE, LockTarget::Rows(Some(&x))));
        assert!(other.try_lock(TABLE, LockTarget::Rows(Some(&y))));
        written.mark_submitted();
        let mut next = locks.none(1);
        let (first, second, ()) = tokio::join!(
            async move { other.lock(TABLE, LockTarget::Rows(Some(&x))).await },
            next.lock(TABLE, LockTarget::Rows(Some(&y))),
            async move {
                clock::sleep(Duration::from_secs(5)).await;
                drop(written);
            }
        );
        assert!(first.unwrap() && second.unwrap());
    }

    #[tokio::test]
    async fn a_deadlock_fails_the_last_waiter() {
        let locks = RowLocks::default();
        let (mut a, mut b) = (locks.none(1), locks.none(2));
        a.lock(TABLE, LockTarget::Rows(Some(&keys(&[b"x"])))).await.unwrap();
        b.lock(TABLE, LockTarget::Rows(Some(&keys(&[b"y"])))).await.unwrap();
        let waiting = spawn::task("waiter", async move {
            a.lock(TABLE, LockTarget::Rows(Some(&keys(&[b"y"])))).await
        });
        clock::sleep(Duration::from_millis(10)).await;
        assert_eq!(
            b.lock(TABLE, LockTarget::Rows(Some(&keys(&[b"x"])))).await.unwrap_err().sqlstate().0,
            "40P01"
        );
        drop(b);
        assert!(waiting.await.unwrap().unwrap());
    }

    #[tokio::test]
    async fn a_waiting_exclusive_lock_keeps_new_sharers_out() {
        let locks = RowLocks::default();
        let (mut a, mut b, mut c) = (locks.none(1), locks.none(2), locks.none(3));
        let name = keys(&[b"n"]);
        assert!(
            a.try_lock(TABLE, LockTarget::Shared(&name))
                && !b.try_lock(TABLE, LockTarget::Exclusive(&name))
        );
        let waiting = spawn::task("waiter", async move {
            b.lock(TABLE, LockTarget::Exclusive(&keys(&[b"n"]))).await
        });
        clock::sleep(Duration::from_millis(10)).await;
        assert!(!c.try_lock(TABLE, LockTarget::Shared(&name)));
        assert!(
            a.try_lock(TABLE, LockTarget::Shared(&name)),
            "a holder does not wait for its waiter"
        );
        drop(a);
        assert!(waiting.await.unwrap().unwrap());
    }

    #[tokio::test]
    async fn many_row_locks_escalate_to_a_table_lock() {
        let locks = RowLocks::default();
        let (mut a, mut b) = (locks.none(1), locks.none(2));
        let many: Vec<Vec<u8>> = (0..=MAX_ROWS).map(|i| i.to_be_bytes().to_vec()).collect();
        a.lock(TABLE, LockTarget::Rows(Some(&BinaryArray::from_iter_values(many)))).await.unwrap();
        assert!(
            tokio::time::timeout(
                Duration::from_millis(20),
                b.lock(TABLE, LockTarget::Rows(Some(&keys(&[b"q"]))))
            )
            .await
            .is_err()
        );
        assert!(!b.lock(ObjectId(2), LockTarget::Rows(Some(&keys(&[b"q"])))).await.unwrap());
    }
}
