//! A member of a multi-node Raft group: runs the coordinator while it is leader, and serves other
//! nodes.

use super::lease_table::LeaseTable;
use super::{control_stream, feed, method};
use crate::command::MetaChange;
use crate::command::MetaCommand;
use crate::coordinator::{BarrierCoordinator, CoordinatorConfig, MetaReply};
use crate::driver::{CoordinatorDriver, NoStore, NodeEvent, QueuedMetaRequest, now};
use crate::raft::{RaftNode, RaftService};
use crate::request::{MetaRequest, MetaResponse, NOT_LEADER, interrupted};
use crate::upgrade::NodeCodecs;
use bytes::Bytes;
use eddyline_env::{clock, simulation, spawn};
use eddyline_protocol::advisory::AdvisoryChange;
use eddyline_protocol::codec;
use eddyline_protocol::node::NodeRole;
use eddyline_rpc::{Hello, RpcHandler, RpcStream};
use eddyline_types::{Error, ErrorKind, NodeId, Result};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

const REQUEST_QUEUE_CAPACITY: usize = 4096;
/// Interval of membership reconciliation.
const MEMBERS_INTERVAL: Duration = Duration::from_millis(500);
const PROMOTION_WAIT: Duration = Duration::from_secs(10);

/// Channels to the coordinator, while this node is leader.
#[derive(Clone)]
struct LeaderState {
    requests: mpsc::Sender<QueuedMetaRequest>,
    nodes: mpsc::UnboundedSender<NodeEvent>,
    leases: Arc<LeaseTable>,
}

/// A Raft node that starts a coordinator for each term in which it leads.
pub struct MetaMember {
    raft: Arc<RaftNode>,
    config: CoordinatorConfig,
    leader_state: watch::Sender<Option<LeaderState>>,
    codecs: NodeCodecs,
}

impl MetaMember {
    /// Starts the member, which runs until the process exits.
    pub(crate) fn start(raft: Arc<RaftNode>, config: CoordinatorConfig) -> Arc<Self> {
        let member = Arc::new(MetaMember {
            raft,
            config,
            leader_state: watch::channel(None).0,
            codecs: NodeCodecs::default(),
        });
        spawn::task("member", member.clone().lead_when_elected());
        member
    }

    async fn lead_when_elected(self: Arc<Self>) {
        loop {
            let Some(term) = self.raft.elected().await else { return };
            if let Err(error) = self.raft.lead(term).await {
                tracing::info!(term, %error, "lost meta leadership right after the election");
                clock::sleep(Duration::from_millis(50)).await;
                continue;
            }
            tracing::info!(term, "became the meta leader");
            // Wait for the bootstrap: a new cluster may be restored from a backup.
            let mut state = self.raft.state();
            let has_identity = tokio::select! {
                known = state.wait_for(|s| s.cluster != 0) => known.is_ok(),
                () = self.raft.clone().deposed(term) => false,
            };
            if !has_identity {
                continue;
            }
            if let Err(error) = self.enable_codec(term).await {
                tracing::info!(term, %error, "cannot enable the codec version");
                clock::sleep(Duration::from_millis(50)).await;
                continue;
            }
            self.lead(term).await;
            self.leader_state.send_replace(None);
            tracing::info!(term, "no longer the meta leader");
        }
    }

    /// Runs the coordinator and the leader's other tasks until the term ends.
    async fn lead(&self, term: u64) {
        let (requests, questions) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let (nodes, node_events) = mpsc::unbounded_channel();
        let leases = Arc::new(LeaseTable::new());
        let state = self.raft.state().borrow().clone();
        let (halted, mut has_halted) = watch::channel(None);
        let driver = CoordinatorDriver {
            coordinator: BarrierCoordinator::new(self.config.clone(), term, &state, now()),
            term,
            raft: self.raft.clone(),
            executors: BTreeMap::new(),
            store: Arc::new(NoStore),
            events: mpsc::unbounded_channel().1,
            nodes: node_events,
            requests: questions,
            frontiers: watch::channel(Arc::default()).0,
            ready: watch::channel(false).0,
            halted,
            answers: BTreeMap::new(),
            next_ticket: 0,
            heard: BTreeMap::new(),
            work: FuturesUnordered::new(),
        };
        self.leader_state.send_replace(Some(LeaderState {
            requests,
            nodes,
            leases: leases.clone(),
        }));
        let raft = self.raft.clone();
        tokio::select! {
                () = driver.run(Box::pin(raft.deposed(term))) => {}
                () = reconcile_members(&self.raft) => {}
                () = self.finish_upgrade(term) => {}
            () = expire_advisory_locks(&self.raft, term, &leases) => {}
                // The outcome of a write is unknown: the next coordinator learns it from the log.
                _ = has_halted.changed() => {}
        }
    }

    /// Enables the newest codec version that all nodes read.
    async fn enable_codec(&self, term: u64) -> Result<()> {
        let state = self.raft.state().borrow().clone();
        if let Some(change) = self.codecs.next_step(&state) {
            self.raft.write(&MetaCommand { term, changes: vec![change] }).await?;
            let version = self.raft.state().borrow().codec;
            tracing::info!(version, "all nodes read this codec version; it is enabled");
        }
        Ok(())
    }

    /// Finishes a rolling upgrade. Never returns.
    async fn finish_upgrade(&self, term: u64) {
        loop {
            if let Err(error) = self.enable_codec(term).await {
                tracing::info!(%error, "the codec version is not enabled yet");
            }
            clock::sleep(MEMBERS_INTERVAL).await;
        }
    }

    fn leader_state(&self) -> Result<LeaderState> {
        self.leader_state.borrow().clone().ok_or_else(|| {
            let error =
                Error::new(ErrorKind::Unavailable, NOT_LEADER, "this node is not the meta leader");
            match self.raft.leader_address() {
                Some(address) => error.with_detail(address),
                None => error,
            }
        })
    }

    /// Sends a request to the local coordinator; also returns the number of commands applied by
    /// then.
    pub(crate) async fn ask(&self, ask: MetaRequest) -> Result<(MetaResponse, u64)> {
        simulation::fault_point("meta.request").await.map_err(|_| interrupted())?;
        let leader_state = self.leader_state()?;
        if let MetaRequest::Promote { node } = ask {
            self.raft.transfer_leadership(node.0.into()).await?;
            return Ok((MetaResponse::Plain(MetaReply::Done), self.raft.state().borrow().commands));
        }
        let (answer, receiver) = oneshot::channel();
        leader_state
            .requests
            .send(QueuedMetaRequest { ask, answer })
            .await
            .map_err(|_| interrupted())?;
        let answer = receiver.await.map_err(|_| interrupted())??;
        let commands = self.raft.state().borrow().commands;
        simulation::fault_point("meta.reply").await.map_err(|_| interrupted())?;
        Ok((answer, commands))
    }

    /// The RPC handler for Raft messages, requests, state feeds and control streams.
    pub fn service(self: &Arc<Self>) -> MemberService {
        MemberService { member: self.clone(), raft: self.raft.service() }
    }
}

/// Adds meta nodes as learners, promotes them to voters when they have caught up, and drops removed
/// nodes.
async fn reconcile_members(raft: &RaftNode) {
    loop {
        clock::sleep(MEMBERS_INTERVAL).await;
        let state = raft.state().borrow().clone();
        let wanted: BTreeMap<u64, String> = state
            .nodes
            .iter()
            .filter(|(_, n)| n.has_role(NodeRole::Meta))
            .map(|(id, n)| (u64::from(id.0), n.address.clone()))
            .collect();
        if let Err(error) = raft.reconcile_members(&wanted).await {
            tracing::warn!(%error, "could not change meta group membership");
        }
    }
}

/// Releases the advisory locks of nodes that have been away for the node timeout. A node that
/// returns cannot commit under them.
async fn expire_advisory_locks(raft: &RaftNode, term: u64, leases: &LeaseTable) {
    let mut away: BTreeMap<NodeId, Duration> = BTreeMap::new();
    loop {
        clock::sleep(MEMBERS_INTERVAL).await;
        let locks = raft.state().borrow().advisory_locks.clone();
        let absent =
            locks.values().map(|lock| lock.node).filter(|node| !leases.is_connected(*node));
        let longer = |node| (node, away.get(&node).copied().unwrap_or_default() + MEMBERS_INTERVAL);
        away = absent.map(longer).collect();
        let is_lost = |node| away.get(node).is_some_and(|time| *time >= raft.node_timeout());
        let lost = locks.iter().filter(|(_, lock)| is_lost(&lock.node));
        let lost = Vec::from_iter(lost.map(|(id, _)| *id));
        if !lost.is_empty() {
            let change = MetaChange::Catalog(Box::new(AdvisoryChange::Unlock(lost).into()));
            if let Err(error) = raft.write(&MetaCommand { term, changes: vec![change] }).await {
                tracing::info!(%error, "could not release the advisory locks of a lost node");
            }
        }
    }
}

/// What a starting node compares its own store and clock with.
#[derive(Serialize, Deserialize)]
pub struct MemberDescription {
    pub cluster: u64,
    /// See [`crate::store_record::StoreRecord::name`].
    pub store: String,
    pub unix_ms: u64,
}

/// See [`MetaMember::service`].
#[derive(Clone)]
pub struct MemberService {
    member: Arc<MetaMember>,
    raft: RaftService,
}

impl MemberService {
    /// Waits for a new member's promotion. Until then the group does not survive the loss of its
    /// leader.
    pub async fn wait_voter(&self) {
        if !self.member.raft.wait_voter(PROMOTION_WAIT).await {
            tracing::warn!("this meta node is still a learner and cannot replace the leader yet");
        }
    }
}

impl RpcHandler for MemberService {
    fn admit(&self, other: &Hello) -> Result<()> {
        let state = self.member.raft.state().borrow().clone();
        // The bootstrapping node is Raft node 1 already, so it must be the first to register.
        if other.node == 0 && state.nodes.is_empty() {
            return Err(Error::unavailable("the cluster is still bootstrapping"));
        }
        self.member.codecs.admit(other, &state)
    }

    fn call(&self, method: u32, payload: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            match method {
                method::REQUEST => {
                    Ok(codec::encode(&self.member.ask(codec::decode(&payload)?).await?)?.into())
                }
                method::DESCRIBE => {
                    let state = self.member.raft.state().borrow().clone();
                    let store = state.store.name.clone();
                    let description = MemberDescription {
                        cluster: state.cluster,
                        store,
                        unix_ms: clock::unix_millis(),
                    };
                    Ok(codec::encode(&description)?.into())
                }
                _ => self.raft.call(method, payload).await,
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
            match method {
                method::FEED => {
                    let raft = &self.member.raft;
                    let applied = raft.applied();
                    feed::serve(raft.state(), applied, || raft.is_current(), stream).await
                }
                method::CONTROL_STREAM | method::CONTROL_STREAM_WITH_OFFER => {
                    let node: NodeId = codec::decode(&opening)?;
                    let nodes = self.member.leader_state()?.nodes;
                    let has_offer = method == method::CONTROL_STREAM_WITH_OFFER;
                    control_stream::serve(&self.member.raft, &nodes, node, has_offer, stream).await
                }
                method::READ_LEASE => {
                    let LeaderState { leases, requests, .. } = self.member.leader_state()?;
                    let serve = leases.serve(&self.member.raft, codec::decode(&opening)?, stream);
                    tokio::select! {
                        result = serve => result,
                        () = requests.closed() => Err(interrupted()),
                    }
                }
                other => Err(Error::internal(format!("no stream {other} is served here"))),
            }
        })
    }
}
