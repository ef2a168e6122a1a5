//! A node's RPC handlers, and its connections to other nodes.

use super::connector_options::AppliedOptions;
use super::locks::QUIESCE;
use super::locks::{LOCKS, LockService};
use super::stats::ComputeStats;
use super::store_service::{COMPACT, REFILL, STORE_STATS, serve_compaction, serve_refill};
use bytes::Bytes;
use eddyline_actors::{EXCHANGE, PeerDirectory, StreamWorker};
use eddyline_protocol::control::DmlSink;
use eddyline_protocol::{chunk_bytes, codec};
use eddyline_raft_meta::MetaHandle;
use eddyline_raft_meta::cluster::member::MemberService;
use eddyline_rpc::{Hello, LocalEndpoint, RpcHandler, RpcPeer, RpcStream};
use eddyline_store::Store;
use eddyline_types::{Error, ErrorKind, NodeId, ObjectId, Result, SqlState};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// RPC method that writes a statement's changes to a table.
pub const WRITE: u32 = 0x201;
/// RPC method that returns a node's shard statistics.
pub const STATS: u32 = 0x203;
/// RPC method that returns the delays in a node's shards. Earlier releases reject it.
pub const DELAYS: u32 = 0x204;
/// RPC method that returns when a node's connectors have the options of a catalog version. Earlier
/// releases reject it.
pub const WAIT_FOR_OPTIONS: u32 = 0x205;
/// RPC method of [`eddyline_protocol::sink_watch`]. Earlier releases reject it.
pub const WATCH_SINK: u32 = 0x207;
/// The table's queue has moved to another node. Internal: clients never see it.
pub const WRONG_NODE: SqlState = SqlState("ED003");

/// Dispatches incoming RPCs to the node's engines.
pub struct NodeServices {
    member: Option<MemberService>,
    worker: OnceLock<StreamWorker>,
    store: OnceLock<Store>,
    locks: OnceLock<Arc<LockService>>,
    pub(super) applied_options: AppliedOptions,
}

impl NodeServices {
    /// `member`: if the node is a member of the meta group.
    pub fn new(member: Option<MemberService>) -> Self {
        NodeServices {
            member,
            worker: OnceLock::new(),
            store: OnceLock::new(),
            locks: OnceLock::new(),
            applied_options: AppliedOptions::default(),
        }
    }

    /// Enables the RPCs of a compute node. Called once, at startup.
    pub fn set_worker(&self, worker: StreamWorker, locks: Arc<LockService>) {
        let _ = self.locks.set(locks);
        let _ = self.worker.set(worker);
    }

    /// Enables the RPCs of the store. Called once, at startup.
    pub fn set_store(&self, store: Store) {
        let _ = self.store.set(store);
    }

    /// See [`LockService::quiesce`].
    pub async fn quiesce(&self) {
        if let Some(locks) = self.locks.get() {
            locks.quiesce().await;
        }
    }

    fn store(&self) -> Result<&Store> {
        self.store.get().ok_or_else(|| Error::unavailable("this node is starting"))
    }

    fn worker(&self) -> Result<&StreamWorker> {
        self.worker.get().ok_or_else(|| {
            Error::new(ErrorKind::Unavailable, WRONG_NODE, "this node runs no shards")
        })
    }
}

impl RpcHandler for NodeServices {
    fn admit(&self, other: &Hello) -> Result<()> {
        self.member.as_ref().map_or(Ok(()), |member| member.admit(other))
    }

    fn call(&self, method: u32, payload: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            if method == WRITE {
                let (worker, changes) = (self.worker()?, chunk_bytes::decode_changes(&payload)?);
                let tables: Vec<ObjectId> = changes.iter().map(|(table, _)| *table).collect();
                if !worker.has_queues(&tables) {
                    return Err(Error::new(
                        ErrorKind::Unavailable,
                        WRONG_NODE,
                        "the table is on another node",
                    ));
                }
                return Ok(codec::encode(&worker.write(changes).await?)?.into());
            }
            if method == QUIESCE {
                self.quiesce().await;
                return Ok(Bytes::new());
            }
            if method == REFILL {
                return serve_refill(self.store()?, &payload).await;
            }
            if method == STORE_STATS {
                return Ok(codec::encode(&self.store()?.stats())?.into());
            }
            if method == WAIT_FOR_OPTIONS {
                return self
                    .applied_options
                    .wait_for(codec::decode(&payload)?)
                    .await
                    .map(|()| Bytes::new());
            }
            if method == WATCH_SINK {
                let reply = self.worker()?.serve_sink_watch(codec::decode(&payload)?)?;
                return Ok(codec::encode(&reply)?.into());
            }
            if method == DELAYS {
                return Ok(codec::encode(&self.worker()?.delays())?.into());
            }
            if method == STATS {
                if eddyline_env::failpoint::hit("node.stats") {
                    return Err(Error::unavailable("fail point node.stats"));
                }
                return Ok(codec::encode(&ComputeStats::of(self.worker()?))?.into());
            }
            match &self.member {
                Some(member) => member.call(method, payload).await,
                None => Err(Error::internal(format!("method {method} is not served by this node"))),
            }
        })
    }

    fn stream<'a>(
        &'a self,
        method: u32,
        opening: Bytes,
        stream: &'a mut RpcStream,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if method == EXCHANGE {
                return self.worker()?.serve_exchange(stream).await;
            }
            if method == COMPACT {
                return serve_compaction(self.store()?, stream).await;
            }
            if method == LOCKS {
                let locks = self.locks.get().ok_or_else(|| {
                    Error::new(ErrorKind::Unavailable, WRONG_NODE, "this node runs no shards")
                })?;
                return locks.serve(&opening, stream).await;
            }
            match &self.member {
                Some(member) => member.stream(method, opening, stream).await,
                None => Err(Error::internal(format!("stream {method} is not served by this node"))),
            }
        })
    }
}

/// Connections to the cluster's nodes, opened on demand.
pub struct PeerPool {
    meta: MetaHandle,
    own: LocalEndpoint,
    peers: Mutex<BTreeMap<NodeId, RpcPeer>>,
}

struct RejectingHandler;

impl RpcHandler for RejectingHandler {
    fn call(&self, method: u32, _: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            Err(Error::internal(format!("method {method} is not served over this connection")))
        })
    }
}

impl PeerPool {
    /// Addresses come from `meta`; `own` identifies this node in handshakes.
    pub fn new(meta: MetaHandle, own: LocalEndpoint) -> Self {
        PeerPool { meta, own, peers: Mutex::default() }
    }
}

impl PeerDirectory for PeerPool {
    fn peer(&self, node: NodeId) -> Option<RpcPeer> {
        let address = self.meta.nodes().get(&node)?.address.clone();
        let mut peers = self.peers.lock();
        let known = peers.get(&node).filter(|peer| peer.address() == address).cloned();
        Some(known.unwrap_or_else(|| {
            let peer = RpcPeer::new(
                address,
                self.own.clone().to(node.0.into()),
                Arc::new(RejectingHandler),
            );
            peers.insert(node, peer.clone());
            peer
        }))
    }
}
