//! Serves row locks to sessions on any node. A table's locks live on the node that receives its
//! writes.
//!
//! Each lock guard of a session is one RPC stream, so its locks are released soon after the session
//! is lost. Writes use the same stream, so nothing is written under released locks. After a write,
//! the locks are held until it commits, even if the session ends.

use super::services::WRONG_NODE;
use arrow::array::BinaryArray;
use eddyline_actors::StreamWorker;
use eddyline_env::{clock, failpoint, spawn};
use eddyline_protocol::JobStatus;
use eddyline_protocol::control::{DmlChanges, DmlSink, LockTarget, WriteReceipt};
use eddyline_protocol::{chunk_bytes, codec};
use eddyline_raft_meta::MetaHandle;
use eddyline_rpc::{ReceiveHalf, RpcStream, SendHalf};
use eddyline_serving::write::versions::WrittenRows;
use eddyline_serving::{LocalLockGuard, LockOwner, RowLocks};
use eddyline_session::advisory_lock_table;
use eddyline_store::Store;
use eddyline_types::NodeId;
use eddyline_types::{Epoch, Error, ErrorKind, JobId, ObjectId, Result, SqlState};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

/// RPC method of the lock stream.
pub const LOCKS: u32 = 0x202;
/// RPC method that lets the open transactions on a node end before it is drained.
pub const QUIESCE: u32 = 0x206;
/// How long a drain waits for them.
pub const QUIESCE_WAIT: Duration = Duration::from_secs(5);
/// New transactions are held back this much longer, until the tables have left.
const MOVE_WAIT: Duration = Duration::from_secs(1);
/// How long a transaction waits for tables that restart here.
const RESTART_WAIT: Duration = Duration::from_secs(10);
/// Timeout for sending a response to a frontend.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// After this long, meta is asked again for the outcome of a write.
const COMMIT_WAIT: Duration = Duration::from_secs(600);
/// The longest that the advisory locks of a lost frontend wait for its commits.
const ADVISORY_LOCK_GRACE: Duration = Duration::from_secs(60);

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The first message of a lock stream, which identifies its locks.
#[derive(Serialize, Deserialize)]
pub struct LockStreamHeader {
    /// The node ID in the high bits and the session ID in the low bits.
    pub owner: LockOwner,
    /// Unique on the owner's node until it restarts.
    pub number: u64,
}

/// A request on a lock stream.
#[derive(Serialize, Deserialize)]
pub enum RemoteLockRequest {
    /// Answered by [`RemoteLockResponse`].
    Lock {
        table: ObjectId,
        /// Keys of its rows; `None`: all.
        keys: Option<Vec<Vec<u8>>>,
        /// Waits for conflicting locks instead of giving up.
        waits: bool,
    },
    /// The next message has the changes. Answered by a `Result<Written>`.
    Write {
        /// Other lock sets of the same session that protect the write.
        others: Vec<u64>,
    },
    /// Answered by [`RemoteLockResponse`].
    LockNames {
        table: ObjectId,
        /// See [`LockTarget::Shared`].
        names: Vec<Vec<u8>>,
        is_exclusive: bool,
        /// Waits for conflicting locks instead of giving up.
        waits: bool,
    },
    /// See [`LockTarget::Load`]. Answered by [`RemoteLockResponse`].
    LockLoad { table: ObjectId, rows: Vec<u64>, waits: bool },
    /// Answered by a [`RemoteLockResponse`] that is locked unless one of the rows was written
    /// since.
    CheckVersions { table: ObjectId, rows: Vec<u64>, since: (u64, Epoch) },
    /// See [`LockTarget::SharedRows`]. Answered by [`RemoteLockResponse`].
    LockShared { table: ObjectId, keys: Vec<Vec<u8>>, waits: bool },
}

/// The result of a lock request.
#[derive(Serialize, Deserialize)]
pub struct RemoteLockResponse {
    pub is_locked: bool,
    /// A store version that includes all writes of earlier lock holders.
    pub version: u64,
}

/// The locks were lost, and nothing was written.
pub fn locks_lost() -> Error {
    let message = "could not serialize access: row locks were lost because their node failed or \
                   the table moved";
    Error::new(ErrorKind::Unavailable, SqlState::SERIALIZATION_FAILURE, message)
        .with_hint("Run the transaction again.")
}

/// The locks of one stream.
struct LockSet {
    guard: Option<LocalLockGuard>,
    /// See [`StreamWorker::write_tenure`]: that of each table at its first lock.
    tenures: BTreeMap<ObjectId, Option<u64>>,
}

type LockSlot = Arc<Mutex<LockSet>>;

/// The locks of the tables of this node.
pub struct LockService {
    worker: StreamWorker,
    meta: MetaHandle,
    store: Store,
    locks: RowLocks,
    /// Lock sets that no write has taken over yet, by owner and number.
    held: Mutex<HashMap<(LockOwner, u64), LockSlot>>,
    /// Until then, sessions without locks get none.
    quiesced_until: Mutex<Option<clock::Instant>>,
    node: NodeId,
}

impl LockService {
    pub fn new(node: NodeId, worker: StreamWorker, meta: MetaHandle, store: Store) -> Arc<Self> {
        Arc::new(LockService {
            worker,
            meta,
            store,
            locks: RowLocks::default(),
            held: Mutex::default(),
            quiesced_until: Mutex::default(),
            node,
        })
    }

    /// Serves the locks of one statement, or of a part of a transaction, until the session ends
    /// them.
    pub async fn serve(self: &Arc<Self>, opening: &[u8], stream: &mut RpcStream) -> Result<()> {
        let LockStreamHeader { owner, number } = codec::decode(opening)?;
        let slot: LockSlot = Arc::new(Mutex::new(LockSet {
            guard: Some(self.locks.none(owner)),
            tenures: BTreeMap::new(),
        }));
        self.held.lock().insert((owner, number), slot.clone());
        let (sending, mut receiving) = stream.split();
        let ended = self.answer(owner, &slot, &sending, &mut receiving).await;
        self.held.lock().remove(&(owner, number));
        let is_lost = ended.as_ref().is_err_and(|error| {
            error.kind() == ErrorKind::Unavailable && error.sqlstate() != WRONG_NODE
        });
        if is_lost
            && advisory_lock_table(&self.meta.catalog())
                .is_some_and(|table| slot.lock().tenures.contains_key(&table))
        {
            // The lock may protect a write to any table, which can commit without its frontend.
            self.meta.flush(ADVISORY_LOCK_GRACE).await.ok();
        }
        ended
    }

    async fn answer(
        self: &Arc<Self>,
        owner: LockOwner,
        slot: &LockSlot,
        sending: &SendHalf<'_>,
        receiving: &mut ReceiveHalf<'_>,
    ) -> Result<()> {
        while let Some(message) = receiving.next_long().await? {
            let request = codec::decode(&message)?;
            let response = match &request {
                RemoteLockRequest::CheckVersions { table, rows, since } => {
                    let is_locked = !self.locks.is_written_since(*table, rows, *since);
                    codec::encode(&RemoteLockResponse { is_locked, version: 0 })?
                }
                RemoteLockRequest::Write { others } => {
                    let changes = receiving.next_long().await?;
                    let changes =
                        changes.ok_or_else(|| Error::internal("a write without changes"))?;
                    if failpoint::hit("locks.slow_write") {
                        clock::sleep(5 * RETRY_INTERVAL).await;
                    }
                    let changes = chunk_bytes::decode_changes(&changes)?;
                    codec::encode(&self.write(owner, slot, others, changes).await)?
                }
                request => {
                    let Some(is_locked) = self.lock(owner, slot, request, receiving).await? else {
                        return Ok(());
                    };
                    let version = *self.store.versions().borrow();
                    codec::encode(&RemoteLockResponse { is_locked, version })?
                }
            };
            sending.send_long(&[&response], RESPONSE_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Returns whether the locks were granted; `None`: the session has cancelled.
    async fn lock(
        &self,
        owner: LockOwner,
        slot: &LockSlot,
        request: &RemoteLockRequest,
        receiving: &mut ReceiveHalf<'_>,
    ) -> Result<Option<bool>> {
        let mut listed = None;
        let (table, target, waits) = match request {
            RemoteLockRequest::Lock { table, keys, waits } => {
                listed = keys.as_ref().map(BinaryArray::from_iter_values);
                (*table, LockTarget::Rows(listed.as_ref()), *waits)
            }
            RemoteLockRequest::LockNames { table, names, is_exclusive, waits } => {
                let names = listed.insert(BinaryArray::from_iter_values(names));
                let target = if *is_exclusive { LockTarget::Exclusive } else { LockTarget::Shared };
                (*table, target(names), *waits)
            }
            RemoteLockRequest::LockShared { table, keys, waits } => {
                let keys = listed.insert(BinaryArray::from_iter_values(keys));
                (*table, LockTarget::SharedRows(keys), *waits)
            }
            RemoteLockRequest::LockLoad { table, rows, waits } => {
                (*table, LockTarget::Load(rows), *waits)
            }
            RemoteLockRequest::CheckVersions { .. } | RemoteLockRequest::Write { .. } => {
                return Err(Error::internal("the request takes no lock"));
            }
        };
        if !self.admits(owner, table).await || waits && failpoint::hit("locks.wait") {
            return Err(Error::new(
                ErrorKind::Unavailable,
                WRONG_NODE,
                "the table is on another node",
            ));
        }
        slot.lock().tenures.entry(table).or_insert_with(|| self.worker.write_tenure(table));
        let mut held = slot.lock().guard.take().ok_or_else(locks_lost)?;
        let is_free = held.try_lock(table, target);
        if !is_free && waits {
            tokio::select! {
                locked = held.lock(table, target) => drop(locked?),
                // A waiting session sends nothing, so any event here means that it has cancelled.
                _ = receiving.next_long() => return Ok(None),
            }
        }
        slot.lock().guard = Some(held);
        Ok(Some(is_free || waits))
    }

    /// Whether a session that `is_meant` holds locks. Advisory locks do not depend on this node.
    fn has_holder(&self, is_meant: impl Fn(LockOwner) -> bool) -> bool {
        let advisory = advisory_lock_table(&self.meta.catalog());
        let has_locks =
            |slot: &LockSlot| slot.lock().tenures.keys().any(|id| Some(*id) != advisory);
        self.held.lock().iter().any(|((owner, _), slot)| is_meant(*owner) && has_locks(slot))
    }

    /// Whether a session may lock a table here. One that holds no locks yet can look elsewhere.
    async fn admits(&self, owner: LockOwner, table: ObjectId) -> bool {
        let is_quiesced = self.quiesced_until.lock().is_some_and(|until| clock::now() < until);
        if !is_quiesced && self.worker.has_queues(&[table]) {
            return true;
        }
        self.has_holder(|holder| holder == owner) && self.wait_for_queues(&[table]).await
    }

    /// Waits for tables that restart, as in a rebalancing. Returns whether they are still here.
    async fn wait_for_queues(&self, tables: &[ObjectId]) -> bool {
        let deadline = clock::now() + RESTART_WAIT;
        while let Some(missing) = tables.iter().find(|table| !self.worker.has_queues(&[**table])) {
            let job = JobId::from(*missing);
            let place = clock::timeout(RESTART_WAIT, self.meta.dml_node_of(job)).await;
            let has_left = matches!(place, Some(Ok(Some(node))) if node != self.node);
            let runs = self
                .meta
                .catalog()
                .jobs
                .get(&job)
                .is_some_and(|job| !matches!(job.status, JobStatus::Quarantined { .. }));
            if has_left || !runs || clock::now() >= deadline {
                return false;
            }
            clock::sleep(RETRY_INTERVAL / 5).await;
        }
        true
    }

    /// Holds new transactions back, and waits a while for the open ones: their locks do not move
    /// with the tables.
    pub async fn quiesce(&self) {
        let deadline = clock::now() + QUIESCE_WAIT;
        loop {
            *self.quiesced_until.lock() = Some(clock::now() + MOVE_WAIT);
            if !self.has_holder(|_| true) || clock::now() >= deadline {
                return;
            }
            clock::sleep(RETRY_INTERVAL / 5).await;
        }
    }

    /// Waits until a write is rolled back or this node has its commit. Returns whether it may have
    /// committed.
    async fn settle(&self, job: JobId, generation: u64, epoch: Epoch) -> bool {
        loop {
            let Err(error) = self.meta.wait_committed(job, generation, epoch, COMMIT_WAIT).await
            else {
                return true;
            };
            if [SqlState::SERIALIZATION_FAILURE, SqlState::UNDEFINED_TABLE]
                .contains(&error.sqlstate())
            {
                return false;
            }
            // The outcome is unknown. A later checkpoint includes it.
            if self.meta.flush(RESPONSE_TIMEOUT).await.is_ok() {
                return true;
            }
            clock::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn write(
        self: &Arc<Self>,
        owner: LockOwner,
        slot: &LockSlot,
        others: &[u64],
        changes: Vec<(ObjectId, DmlChanges)>,
    ) -> Result<WriteReceipt> {
        let mut held = slot.lock().guard.take().ok_or_else(locks_lost)?;
        for number in others {
            let other = self.held.lock().get(&(owner, *number)).cloned().ok_or_else(locks_lost)?;
            held.merge(other.lock().guard.take().ok_or_else(locks_lost)?);
            let tenures = other.lock().tenures.clone();
            for (table, tenure) in tenures {
                slot.lock()
                    .tenures
                    .entry(table)
                    .and_modify(|own| *own = tenure.min(*own))
                    .or_insert(tenure);
            }
        }
        let tables: Vec<ObjectId> = changes.iter().map(|(table, _)| *table).collect();
        let was_away = |table: &ObjectId| {
            slot.lock()
                .tenures
                .get(table)
                .is_some_and(|tenure| *tenure != self.worker.write_tenure(*table))
        };
        if !self.wait_for_queues(&tables).await || tables.iter().any(was_away) {
            return Err(locks_lost());
        }
        let rows = WrittenRows::of(&self.meta.catalog(), &changes);
        let written = match self.worker.write(changes).await {
            Ok(written) => written,
            Err(error) => {
                // Nothing was written: the session may try again under the same locks.
                slot.lock().guard = Some(held);
                return Err(error);
            }
        };
        // The session asks meta for the outcome, which a dropped table no longer has.
        slot.lock().guard = Some(held.writer_locks());
        held.mark_submitted();
        let (this, places) = (self.clone(), written.clone());
        spawn::task("locks of a write", async move {
            if let Some((job, generation)) = places.jobs.first()
                && this.settle(*job, *generation, places.epoch).await
            {
                this.locks.record(rows, &places);
            }
            drop(held);
        });
        Ok(written)
    }
}
