//! Routes DML writes and row lock requests to the node that has the table's queue.

use super::abandoned_writes::AbandonedWrites;
use super::locks::{LOCKS, LockStreamHeader, RemoteLockRequest, RemoteLockResponse, locks_lost};
use super::locks::{QUIESCE, QUIESCE_WAIT};
use super::services::WATCH_SINK;
use super::services::{PeerPool, WRITE, WRONG_NODE};
use arrow::array::BinaryArray;
use bytes::Bytes;
use eddyline_actors::PeerDirectory;
use eddyline_env::clock;
use eddyline_protocol::control::table_not_running;
use eddyline_protocol::control::{DmlChanges, DmlSink, LockTarget, RemoteLocks, WriteReceipt};
use eddyline_protocol::node::NodeRole;
use eddyline_protocol::sink_watch::{self, SinkWatchCall, SinkWatchReply};
use eddyline_protocol::{chunk_bytes, codec};
use eddyline_raft_meta::MetaHandle;
use eddyline_rpc::{RpcConnection, RpcStream};
use eddyline_serving::LockOwner;
use eddyline_store::Store;
use eddyline_types::{Epoch, Error, ErrorKind, JobId, NodeId, ObjectId, Result, SqlState};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// How long a statement waits for a table that is being moved or rebuilt.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before a table's location is looked up again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// A frozen node accepts connections and never answers. Meta has soon moved its tables, so their
/// location is looked up again.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest wait for the epoch of a statement; the session gives up earlier.
const WRITE_WAIT: Duration = Duration::from_secs(300);

/// The `DmlSink` of a cluster frontend.
#[derive(Clone)]
pub struct DmlRouter {
    inner: Arc<DmlRouterInner>,
}

struct DmlRouterInner {
    node: NodeId,
    meta: MetaHandle,
    store: Store,
    nodes: Arc<PeerPool>,
    /// Cached table locations, each with the number of the leader that gave it. A new leader places
    /// all tables again.
    known: Mutex<BTreeMap<JobId, (NodeId, u64)>>,
    /// The last lock set number.
    last: AtomicU64,
    abandoned: AbandonedWrites,
}

const WATCH_WAIT: std::time::Duration = std::time::Duration::from_secs(10);
/// Larger writes use a stream instead of a call.
const MAX_CALL_BYTES: usize = 1 << 20;

impl DmlRouter {
    fn locks(&self, session: i32) -> RemoteLockClient {
        let number = self.inner.last.fetch_add(1, Ordering::Relaxed) + 1;
        let opening = LockStreamHeader {
            owner: LockOwner::from(self.inner.node.0) << 32 | LockOwner::from(session),
            number,
        };
        RemoteLockClient {
            queues: self.clone(),
            opening,
            stream: None,
            is_holding: false,
            node: None,
            joined: BTreeSet::new(),
        }
    }

    /// A router on `node`, which looks up table locations in `meta` and connects through `nodes`.
    pub fn new(node: NodeId, meta: MetaHandle, store: Store, nodes: Arc<PeerPool>) -> Self {
        DmlRouter {
            inner: Arc::new(DmlRouterInner {
                node,
                meta,
                store,
                nodes,
                known: Mutex::default(),
                last: AtomicU64::new(0),
                abandoned: AbandonedWrites::default(),
            }),
        }
    }
}

impl DmlRouterInner {
    async fn find(&self, job: JobId) -> Result<Option<NodeId>> {
        let lead = self.meta.leads();
        let known =
            self.known.lock().get(&job).filter(|(_, of)| *of == lead).map(|(node, _)| *node);
        if known.is_some() {
            return Ok(known);
        }
        let found = self.meta.dml_node_of(job).await?;
        if let Some(node) = found {
            let catalog = self.meta.catalog();
            let mut known = self.known.lock();
            if known.len() > 2 * catalog.jobs.len() {
                known.retain(|job, _| catalog.jobs.contains_key(job));
            }
            known.insert(job, (node, lead));
        } else if !self.meta.catalog().jobs.contains_key(&job) {
            return Err(Error::new(
                ErrorKind::Conflict,
                SqlState::UNDEFINED_TABLE,
                "the table was dropped concurrently",
            ));
        }
        Ok(found)
    }

    async fn connect(&self, node: NodeId) -> Option<RpcConnection> {
        clock::timeout(CONNECT_TIMEOUT, self.nodes.peer(node)?.connection()).await?.ok()
    }

    /// `None`: nothing was written, and the table may be elsewhere.
    async fn write_to(&self, node: NodeId, payload: Bytes) -> Option<Result<WriteReceipt>> {
        let connection = self.connect(node).await?;
        let sender = connection.clone();
        let write = Box::pin(async move { sender.call(WRITE, payload, WRITE_WAIT).await });
        match self.abandoned.complete(write).await {
            Ok(answer) => Some(codec::decode(&answer)),
            Err(error) if error.sqlstate() == WRONG_NODE => None,
            Err(_) if connection.ended().is_some() => Some(Err(outcome_unknown())),
            Err(error) => Some(Err(error)),
        }
    }
}

fn outcome_unknown() -> Error {
    let message =
        "connection to the table's node was lost: it is not known whether the change was committed";
    Error::new(ErrorKind::Unavailable, SqlState("08007"), message)
        .with_hint("Check whether the change was applied before retrying.")
}

/// Bounds the retries for a table that is being moved or rebuilt.
struct RetryDeadline {
    deadline: Instant,
}

impl RetryDeadline {
    fn new() -> Self {
        RetryDeadline { deadline: clock::now() + RETRY_TIMEOUT }
    }

    /// Sleeps before the next attempt, or fails after the deadline.
    /// `tried`: the node at which meta has placed the table.
    async fn pause(&self, tried: Option<NodeId>) -> Result<()> {
        if clock::now() >= self.deadline {
            let error = table_not_running();
            return Err(match tried {
                Some(node) => error.with_detail(format!(
                    "Node {node} has the table, but does not accept it or cannot be reached from this node."
                )),
                None => error,
            });
        }
        clock::sleep(RETRY_INTERVAL).await;
        Ok(())
    }
}

impl DmlSink for DmlRouter {
    fn write(&self, changes: Vec<(ObjectId, DmlChanges)>) -> BoxFuture<'_, Result<WriteReceipt>> {
        Box::pin(async move {
            let Some(job) = changes.first().map(|(table, _)| JobId::from(*table)) else {
                return Ok(WriteReceipt::default());
            };
            let payload = Bytes::from(chunk_bytes::encode_changes(&changes)?);
            if payload.len() > MAX_CALL_BYTES {
                return self.locks(0).write_over_stream(job, payload, Vec::new()).await;
            }
            let deadline = RetryDeadline::new();
            loop {
                if let Some(node) = self.inner.find(job).await?
                    && let Some(written) = self.inner.write_to(node, payload.clone()).await
                {
                    return written;
                }
                let tried = self.inner.known.lock().remove(&job);
                deadline.pause(tried.map(|(node, _)| node)).await?;
            }
        })
    }

    fn wait_for_abandoned_writes(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.inner.abandoned.wait())
    }

    fn quiesce(&self, node: NodeId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(connection) = self.inner.connect(node).await {
                // A node that fails, or is of the last release, is drained without that.
                connection.call(QUIESCE, Bytes::new(), 2 * QUIESCE_WAIT).await.ok();
            }
        })
    }

    /// Asks all compute nodes, so that a shard which has lost its job cannot answer alone.
    fn watch_sink(&self, call: SinkWatchCall) -> BoxFuture<'_, Result<SinkWatchReply>> {
        Box::pin(async move {
            let payload = Bytes::from(codec::encode(&call)?);
            let ask = async |node: NodeId| {
                let connection = self.inner.connect(node).await?;
                let reply = connection.call(WATCH_SINK, payload.clone(), WATCH_WAIT).await;
                let reply = reply.and_then(|bytes| codec::decode::<Option<SinkWatchReply>>(&bytes));
                reply.transpose().filter(|reply| {
                    !reply.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unavailable)
                })
            };
            let nodes = self.inner.meta.nodes().into_iter();
            let nodes = nodes.filter(|(_, node)| node.has_role(NodeRole::Compute));
            let replies = futures::future::join_all(nodes.map(|(node, _)| ask(node))).await;
            let mut replies = replies.into_iter().flatten();
            let only = replies.next().filter(|_| replies.next().is_none());
            only.unwrap_or_else(|| Err(sink_watch::lost()))
        })
    }

    fn remote_locks(&self, session: i32) -> Option<Box<dyn RemoteLocks>> {
        Some(Box::new(self.locks(session)))
    }
}

/// Locks of a session at the node that has the tables.
struct RemoteLockClient {
    queues: DmlRouter,
    opening: LockStreamHeader,
    /// Open while any lock is held.
    stream: Option<RpcStream>,
    /// Whether a lock was granted, which is lost with the stream.
    is_holding: bool,
    /// The other end of the stream.
    node: Option<NodeId>,
    /// Other lock sets that were merged into this one.
    joined: BTreeSet<u64>,
}

/// Sends a request and waits for the response until the connection is lost.
async fn round_trip<T: DeserializeOwned>(stream: &mut RpcStream, messages: &[&[u8]]) -> Result<T> {
    let (sending, mut receiving) = stream.split();
    for message in messages {
        sending.send_long(&[message], WRITE_WAIT).await?;
    }
    codec::decode(&receiving.next_long().await?.ok_or_else(locks_lost)?)
}

impl RemoteLockClient {
    async fn open(&mut self, job: JobId) -> Result<Option<RpcStream>> {
        let inner = &self.queues.inner;
        let Some(node) = inner.find(job).await? else { return Ok(None) };
        self.node = Some(node);
        let Some(connection) = inner.connect(node).await else { return Ok(None) };
        Ok(connection.open(LOCKS, codec::encode(&self.opening)?.into(), RETRY_TIMEOUT).await.ok())
    }

    async fn request_lock(&mut self, job: JobId, request: Vec<u8>) -> Result<bool> {
        let deadline = RetryDeadline::new();
        let locked: RemoteLockResponse = loop {
            if self.stream.is_none() {
                self.stream = self.open(job).await?;
            }
            if let Some(stream) = &mut self.stream {
                match round_trip(stream, &[&request]).await {
                    Ok(locked) => break locked,
                    Err(error) if error.kind() != ErrorKind::Unavailable => return Err(error),
                    Err(_) if self.is_holding => return Err(locks_lost()),
                    Err(_) => self.stream = None,
                }
            }
            // No lock was held yet, so retrying at the table's new location is safe.
            let tried = self.queues.inner.known.lock().remove(&job);
            deadline.pause(tried.map(|(node, _)| node)).await?;
        };
        self.is_holding |= locked.is_locked;
        self.queues.inner.store.wait_for(locked.version).await;
        Ok(locked.is_locked)
    }

    async fn write_over_stream(
        &mut self,
        job: JobId,
        changes: Bytes,
        others: Vec<u64>,
    ) -> Result<WriteReceipt> {
        // A node that has lost the table may be about to stop, and a write to it would have an
        // unknown outcome.
        let inner = &self.queues.inner;
        if self.stream.is_some() && inner.find(job).await? != self.node {
            inner.known.lock().remove(&job);
            if inner.find(job).await? != self.node {
                return Err(locks_lost());
            }
        }
        let deadline = RetryDeadline::new();
        while self.stream.is_none() {
            self.stream = self.open(job).await?;
            if self.stream.is_none() {
                let tried = self.queues.inner.known.lock().remove(&job);
                deadline.pause(tried.map(|(node, _)| node)).await?;
            }
        }
        let request = codec::encode(&RemoteLockRequest::Write { others: others.clone() })?;
        // Nothing is sent into a stream that has ended, so the outcome is known.
        let mut stream =
            self.stream.take_if(|stream| !stream.has_ended()).ok_or_else(locks_lost)?;
        let write = Box::pin(async move {
            let answer =
                round_trip::<Result<WriteReceipt>>(&mut stream, &[&request, &changes]).await;
            (stream, answer)
        });
        let (stream, answer) = self.queues.inner.abandoned.complete(write).await;
        self.stream = Some(stream);
        match answer {
            Ok(answer) => {
                self.is_holding = true;
                self.joined.extend(others);
                if answer.is_err() {
                    // The table may have moved.
                    self.queues.inner.known.lock().remove(&job);
                }
                answer
            }
            Err(error) if error.kind() == ErrorKind::Unavailable => Err(outcome_unknown()),
            Err(error) => Err(error),
        }
    }
}

impl RemoteLocks for RemoteLockClient {
    fn number(&self) -> Option<u64> {
        self.stream.as_ref().map(|_| self.opening.number)
    }

    fn lock<'a>(
        &'a mut self,
        table: ObjectId,
        target: LockTarget<'a>,
        waits: bool,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let job = JobId::from(table);
            let listed = |keys: &BinaryArray| keys.iter().flatten().map(<[u8]>::to_vec).collect();
            let request = codec::encode(&match target {
                LockTarget::Rows(keys) => {
                    RemoteLockRequest::Lock { table, keys: keys.map(listed), waits }
                }
                LockTarget::SharedRows(keys) => {
                    RemoteLockRequest::LockShared { table, keys: listed(keys), waits }
                }

                LockTarget::Load(rows) => {
                    RemoteLockRequest::LockLoad { table, rows: rows.to_vec(), waits }
                }

                LockTarget::Shared(names) => RemoteLockRequest::LockNames {
                    table,
                    names: listed(names),
                    is_exclusive: false,
                    waits,
                },
                LockTarget::Exclusive(names) => RemoteLockRequest::LockNames {
                    table,
                    names: listed(names),
                    is_exclusive: true,
                    waits,
                },
            })?;
            self.request_lock(job, request).await
        })
    }

    fn is_written_since(
        &mut self,
        table: ObjectId,
        rows: Vec<u64>,
        since: (u64, Epoch),
    ) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let request = codec::encode(&RemoteLockRequest::CheckVersions { table, rows, since })?;
            Ok(!self.request_lock(table.into(), request).await?)
        })
    }

    fn write(
        &mut self,
        changes: Vec<(ObjectId, DmlChanges)>,
        mut others: Vec<u64>,
    ) -> BoxFuture<'_, Result<WriteReceipt>> {
        Box::pin(async move {
            others.retain(|number| !self.joined.contains(number));
            if self.stream.is_none() && others.is_empty() {
                return self.queues.write(changes).await;
            }
            let Some((table, _)) = changes.first() else { return Ok(WriteReceipt::default()) };
            self.write_over_stream(
                JobId::from(*table),
                chunk_bytes::encode_changes(&changes)?.into(),
                others,
            )
            .await
        })
    }
}
