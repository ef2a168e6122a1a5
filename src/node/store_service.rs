//! What nodes do for each other's stores: subcompactions, cache refills and statistics.

use super::services::PeerPool;
use bytes::Bytes;
use eddyline_actors::PeerDirectory;
use eddyline_env::clock::{self, Instant};
use eddyline_protocol::node::NodeRole;
use eddyline_protocol::{SstInfo, codec};
use eddyline_raft_meta::MetaHandle;
use eddyline_rpc::RpcStream;
use eddyline_store::compaction::{CompactionExecutor, Subcompaction};
use eddyline_store::{Store, StoreStats};
use eddyline_types::{Error, NodeId, Result};
use futures::future::{BoxFuture, join, join_all};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// RPC stream that runs a subcompaction. Closing it cancels the work.
pub(super) const COMPACT: u32 = 0x210;
/// RPC method that caches new files.
pub(super) const REFILL: u32 = 0x211;
/// RPC method that returns a node's [`StoreStats`].
pub(super) const STORE_STATS: u32 = 0x212;

const RPC_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a commit waits for refills, and a query for statistics. A longer refill goes on after
/// the commit.
const BROADCAST_WAIT: Duration = Duration::from_secs(2);
/// How long a node gets no subcompaction after a failure.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);

pub(super) async fn serve_refill(store: &Store, payload: &[u8]) -> Result<Bytes> {
    store.refill(&codec::decode::<Vec<_>>(payload)?).await;
    Ok(Bytes::new())
}

pub(super) async fn serve_compaction(store: &Store, stream: &mut RpcStream) -> Result<()> {
    let (sender, mut receiver) = stream.split();
    let Some(work) = receiver.next_long().await? else { return Ok(()) };
    let files = tokio::select! {
        files = store.execute(codec::decode(&work)?) => files?,
        _ = receiver.next() => return Ok(()),
    };
    sender.send_long(&[&codec::encode(&files)?], RPC_TIMEOUT).await
}

/// The stores of all nodes, including this one's.
pub(super) struct StorePool {
    node: NodeId,
    store: Store,
    meta: MetaHandle,
    peers: Option<Arc<PeerPool>>,
    loads: Mutex<BTreeMap<NodeId, CompactorLoad>>,
}

#[derive(Default)]
struct CompactorLoad {
    /// Held by each subcompaction on the node.
    running: Arc<()>,
    assigned_at: Option<Instant>,
    failed_at: Option<Instant>,
}

impl StorePool {
    pub(super) fn new(
        node: NodeId,
        store: Store,
        meta: MetaHandle,
        peers: Option<Arc<PeerPool>>,
    ) -> Arc<Self> {
        Arc::new(StorePool { node, store, meta, peers, loads: Mutex::default() })
    }

    pub(super) fn local(&self) -> &Store {
        &self.store
    }

    /// The other nodes with one of these roles.
    fn others(&self, roles: &[NodeRole]) -> Vec<NodeId> {
        let nodes =
            self.meta.nodes().into_iter().filter(|(id, node)| {
                *id != self.node && roles.iter().any(|role| node.has_role(*role))
            });
        nodes.map(|(id, _)| id).collect()
    }

    /// Returns the answers that arrive in time.
    async fn broadcast(
        &self,
        roles: &[NodeRole],
        method: u32,
        payload: &Bytes,
    ) -> Vec<(NodeId, Bytes)> {
        let call = |node| async move {
            let peer = self.peers.as_ref()?.peer(node)?;
            // The call's own timeout would close the connection, which exchanges share.
            Some((
                node,
                clock::timeout(BROADCAST_WAIT, peer.call(method, payload.clone(), RPC_TIMEOUT))
                    .await?
                    .ok()?,
            ))
        };
        join_all(self.others(roles).into_iter().map(call)).await.into_iter().flatten().collect()
    }

    /// Lets all readers cache files before they are committed, so that no read has to wait for
    /// them.
    pub(super) async fn refill(&self, files: Vec<Arc<SstInfo>>) {
        if self.peers.is_some()
            && self.store.objects().is_remote()
            && !files.is_empty()
            && let Ok(payload) = codec::encode(&files)
        {
            let own = clock::timeout(BROADCAST_WAIT, self.store.refill(&files));
            join(
                own,
                self.broadcast(&[NodeRole::Compute, NodeRole::Frontend], REFILL, &payload.into()),
            )
            .await;
        }
    }

    pub(super) async fn stats(&self) -> Vec<(NodeId, StoreStats)> {
        let answers = self.broadcast(&NodeRole::ALL, STORE_STATS, &Bytes::new()).await.into_iter();
        answers
            .filter_map(|(node, bytes)| Some((node, codec::decode(&bytes).ok()?)))
            .chain([(self.node, self.store.stats())])
            .collect()
    }

    /// This node, and the other compactors that have not failed lately.
    fn compactors(&self) -> Vec<NodeId> {
        let others = self.others(&[NodeRole::Compactor]);
        let loads = self.loads.lock();
        let is_up = |node: &NodeId| {
            loads
                .get(node)
                .and_then(|load| load.failed_at)
                .is_none_or(|at| at.elapsed() > FAILURE_PAUSE)
        };
        others.into_iter().filter(is_up).chain([self.node]).collect()
    }

    /// Chooses the least busy compactor, and among equals the one that has waited longest.
    fn assign(&self, excluded: &[NodeId]) -> (NodeId, Arc<()>) {
        let compactors = self.compactors();
        let mut loads = self.loads.lock();
        let load_of = |node: &NodeId| {
            loads.get(node).map(|load| (Arc::strong_count(&load.running), load.assigned_at))
        };
        let node = compactors
            .into_iter()
            .filter(|node| !excluded.contains(node))
            .min_by_key(load_of)
            .unwrap_or(self.node);
        let load = loads.entry(node).or_default();
        load.assigned_at = Some(clock::now());
        (node, load.running.clone())
    }

    async fn execute_on(&self, node: NodeId, work: &Subcompaction) -> Result<Vec<SstInfo>> {
        let gone = || Error::unavailable(format!("compactor {node} is gone"));
        let connection = self
            .peers
            .as_ref()
            .and_then(|peers| peers.peer(node))
            .ok_or_else(gone)?
            .connection()
            .await?;
        let mut stream = connection.open(COMPACT, Bytes::new(), RPC_TIMEOUT).await?;
        let (sender, mut receiver) = stream.split();
        sender.send_long(&[&codec::encode(work)?], RPC_TIMEOUT).await?;
        codec::decode(&receiver.next_long().await?.ok_or_else(gone)?)
    }
}

impl CompactionExecutor for StorePool {
    /// Assumes that the compactors are alike. Each queues what exceeds its own slots.
    fn slots(&self) -> usize {
        self.store.slots() * self.compactors().len()
    }

    /// The files of a failed attempt are never committed, and become garbage.
    fn execute(&self, work: Subcompaction) -> BoxFuture<'_, Result<Vec<SstInfo>>> {
        Box::pin(async move {
            let mut failed = Vec::new();
            loop {
                let (node, _running) = self.assign(&failed);
                if node == self.node {
                    return self.store.execute(work).await;
                }
                match self.execute_on(node, &work).await {
                    Ok(files) => return Ok(files),
                    Err(error) => {
                        tracing::info!(%node, %error, "a compactor failed; trying another")
                    }
                }
                self.loads.lock().entry(node).or_default().failed_at = Some(clock::now());
                failed.push(node);
            }
        })
    }
}
