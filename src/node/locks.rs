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
use eddyline_protocol::control::{DmlChanges, DmlSink, LockTarget, WriteReceipt};
use eddyline_protocol::{chunk_bytes, codec};
use eddyline_raft_meta::MetaHandle;
use eddyline_rpc::{ReceiveHalf, RpcStream, SendHalf};
use eddyline_serving::write::versions::WrittenRows;
use eddyline_serving::{LocalLockGuard, LockOwner, RowLocks};
use eddyline_session::advisory_lock_table;
use eddyline_store::Store;
use eddyline_types::{Epoch, Error, ErrorKind, JobId, ObjectId, Result, SqlState};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

/// RPC method of the lock stream.
pub const LOCKS: u32 = 0x202;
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
}

impl LockService {
    pub fn new(worker: StreamWorker, meta: MetaHandle, store: Store) -> Arc<Self> {
        Arc::new(LockService {
            worker,
            meta,
            store,
            locks: RowLocks::default(),
            held: Mutex::default(),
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
            let mut listed = None;
            let (table, target, waits) = match &request {
                RemoteLockRequest::Lock { table, keys, waits } => {
                    listed = keys.as_ref().map(BinaryArray::from_iter_values);
                    (*table, LockTarget::Rows(listed.as_ref()), *waits)
                }
                RemoteLockRequest::LockNames { table, names, is_exclusive, waits } => {
                    let names = listed.insert(BinaryArray::from_iter_values(names));
                    (
                        *table,
                        if *is_exclusive {
                            LockTarget::Exclusive(names)
                        } else {
                            LockTarget::Shared(names)
                        },
                        *waits,
                    )
                }
                RemoteLockRequest::LockShared { table, keys, waits } => (
                    *table,
                    LockTarget::SharedRows(listed.insert(BinaryArray::from_iter_values(keys))),
                    *waits,
                ),
                RemoteLockRequest::LockLoad { table, rows, waits } => {
                    (*table, LockTarget::Load(rows), *waits)
                }
                RemoteLockRequest::CheckVersions { table, rows, since } => {
                    let answer = RemoteLockResponse {
                        is_locked: !self.locks.is_written_since(*table, rows, *since),
                        version: 0,
                    };
                    sending.send_long(&[&codec::encode(&answer)?], RESPONSE_TIMEOUT).await?;
                    continue;
                }
                RemoteLockRequest::Write { others } => {
                    let changes = receiving
                        .next_long()
                        .await?
                        .ok_or_else(|| Error::internal("a write without changes"))?;
                    if failpoint::hit("locks.slow_write") {
                        clock::sleep(5 * RETRY_INTERVAL).await;
                    }
                    let written = self
                        .write(owner, slot, others, chunk_bytes::decode_changes(&changes)?)
                        .await;
                    sending.send_long(&[&codec::encode(&written)?], RESPONSE_TIMEOUT).await?;
                    continue;
                }
            };
            if !self.worker.has_queues(&[table]) || waits && failpoint::hit("locks.wait") {
                return Err(Error::new(
                    ErrorKind::Unavailable,
                    WRONG_NODE,
                    "the table is on another node",
                ));
            }
            slot.lock().tenures.entry(table).or_insert_with(|| self.worker.write_tenure(table));
            let mut held = slot.lock().guard.take().ok_or_else(locks_lost)?;
            let mut is_locked = held.try_lock(table, target);
            if !is_locked && waits {
                tokio::select! {
                    locked = held.lock(table, target) => drop(locked?),
                    // A waiting session sends nothing, so any event here means that it has
                    // cancelled.
                    _ = receiving.next_long() => return Ok(()),
                }
                is_locked = true;
            }
            slot.lock().guard = Some(held);
            let answer = RemoteLockResponse { is_locked, version: *self.store.versions().borrow() };
            sending.send_long(&[&codec::encode(&answer)?], RESPONSE_TIMEOUT).await?;
        }
        Ok(())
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
        if !self.worker.has_queues(&tables) || tables.iter().any(was_away) {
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
