//! Messages between the members of the Raft group, over the node-to-node RPC.

use super::TypeConfig;
use super::election::{LeaderContact, PreVote};
use super::log_store::LogStore;
use crate::cluster::leader::ClientOnlyHandler;
use bytes::Bytes;
use eddyline_protocol::codec;
use eddyline_rpc::{LocalEndpoint, RpcHandler, RpcPeer};
use eddyline_types::{Error, Result};
use futures::future::BoxFuture;
use openraft::Vote;
use openraft::error::{
    InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, Unreachable,
};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{BasicNode, LogId, Raft};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

type RpcResult<T, E = RaftError<u64>> = std::result::Result<T, RPCError<u64, BasicNode, E>>;

/// Method numbers of the Raft group; never reused.
pub mod method {
    /// Append entries, heartbeats.
    pub const APPEND: u32 = 0x100;
    /// Request a vote.
    pub const VOTE: u32 = 0x101;
    /// One piece of a snapshot.
    pub const SNAPSHOT: u32 = 0x102;
    /// Stand for election.
    pub const ELECT: u32 = 0x103;
    /// Asks whether a member would vote for the sender. Release 027af10 rejects it.
    pub const PRE_VOTE: u32 = 0x104;
}

/// Keeps one peer per member, because openraft asks for a new client for every vote and leadership
/// check.
pub(super) struct RaftPeerFactory {
    own: LocalEndpoint,
    peers: BTreeMap<u64, RpcPeer>,
}

impl RaftPeerFactory {
    pub fn new(own: LocalEndpoint) -> Self {
        RaftPeerFactory { own, peers: BTreeMap::new() }
    }

    pub fn peer(&mut self, target: u64, node: &BasicNode) -> RpcPeer {
        let known = self.peers.remove(&target).filter(|peer| peer.address() == node.addr);
        // Pin the node id, so that another node at that address cannot vote in its place.
        let peer = known.unwrap_or_else(|| {
            RpcPeer::new(&node.addr, self.own.clone().to(target), Arc::new(ClientOnlyHandler))
        });
        self.peers.insert(target, peer.clone());
        peer
    }
}

/// RPC client for one member.
pub(super) struct RaftPeer {
    target: u64,
    peer: RpcPeer,
}

impl RaftNetworkFactory<TypeConfig> for RaftPeerFactory {
    type Network = RaftPeer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> RaftPeer {
        RaftPeer { target, peer: self.peer(target, node) }
    }
}

impl RaftPeer {
    #[expect(clippy::result_large_err, reason = "openraft's traits return this error")]
    async fn ask<Q, A, E>(&self, method: u32, request: &Q, wait: Duration) -> RpcResult<A, E>
    where
        Q: Serialize,
        A: DeserializeOwned,
        E: DeserializeOwned + std::error::Error,
    {
        let bytes = codec::encode(request).map_err(|e| RPCError::Network(NetworkError::new(&e)))?;
        let answer = self
            .peer
            .call(method, bytes.into(), wait)
            .await
            .map_err(|e| RPCError::Unreachable(Unreachable::new(&e)))?;
        let answer: std::result::Result<A, E> =
            codec::decode(&answer).map_err(|e| RPCError::Network(NetworkError::new(&e)))?;
        answer.map_err(|e| RPCError::RemoteError(RemoteError::new(self.target, e)))
    }
}

impl RaftNetwork<TypeConfig> for RaftPeer {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<u64>> {
        self.ask(method::APPEND, &rpc, option.hard_ttl()).await
    }

    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<InstallSnapshotResponse<u64>, RaftError<u64, InstallSnapshotError>> {
        self.ask(method::SNAPSHOT, &rpc, option.hard_ttl()).await
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<u64>> {
        self.ask(method::VOTE, &rpc, option.hard_ttl()).await
    }
}

/// Answers the group's messages: the node's RPC server hands it the calls with a method of
/// [`method`].
#[derive(Clone)]
pub struct RaftService {
    raft: Raft<TypeConfig>,
    contact: Arc<LeaderContact>,
    log: LogStore,
}

impl RaftService {
    pub(super) fn new(raft: Raft<TypeConfig>, contact: Arc<LeaderContact>, log: LogStore) -> Self {
        RaftService { raft, contact, log }
    }

    fn pre_vote(&self, last_log: Option<LogId<u64>>) -> PreVote {
        if self.contact.has_leader(&self.raft) {
            PreVote::HasLeader
        } else if self.log.last_log_id() > last_log {
            PreVote::HasLongerLog
        } else {
            PreVote::Granted
        }
    }

    /// Counts on arrival: a slow disk here is no fault of the leader.
    fn note_leader(&self, vote: &Vote<u64>) {
        if vote.leader_id.term >= self.raft.metrics().borrow().current_term {
            self.contact.renew();
        }
    }
}

impl RpcHandler for RaftService {
    fn call(&self, method: u32, payload: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            let answer = match method {
                method::APPEND => {
                    let request: AppendEntriesRequest<TypeConfig> = codec::decode(&payload)?;
                    self.note_leader(&request.vote);
                    codec::encode(&self.raft.append_entries(request).await)?
                }
                method::VOTE => {
                    let response = self.raft.vote(codec::decode(&payload)?).await;
                    if response.as_ref().is_ok_and(|response| response.vote_granted) {
                        self.contact.renew();
                    }
                    codec::encode(&response)?
                }
                method::PRE_VOTE => codec::encode(&self.pre_vote(codec::decode(&payload)?))?,
                method::ELECT => codec::encode(
                    &self.raft.trigger().elect().await.map_err(|e| super::fatal(&e))?,
                )?,
                method::SNAPSHOT => {
                    let request: InstallSnapshotRequest<TypeConfig> = codec::decode(&payload)?;
                    self.note_leader(&request.vote);
                    codec::encode(&self.raft.install_snapshot(request).await)?
                }
                other => {
                    return Err(Error::internal(format!("the meta group has no method {other}")));
                }
            };
            Ok(answer.into())
        })
    }
}
