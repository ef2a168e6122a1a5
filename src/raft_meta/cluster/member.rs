//! A member of a multi-node Raft group: runs the coordinator while it is leader, and serves other nodes.

use super::codecs::NodeCodecs;
use super::{attend, feed, method};
use crate::ask::{Answer, Ask, NOT_LEADER, interrupted};
use crate::command::{Change, Command};
use crate::coordinator::{Coordinator, CoordinatorConfig, Reply};
use crate::driver::{Driver, NoStore, NodeEvent, Request, now};
use crate::raft::{RaftNode, RaftService};
use async_trait::async_trait;
use bytes::Bytes;
use eddyline_env::{clock, simulation, spawn};
use eddyline_protocol::codec;
use eddyline_protocol::node::Role;
use eddyline_rpc::{Handler, Hello, Stream};
use eddyline_types::{Error, ErrorKind, NodeId, Result};
use futures::stream::FuturesUnordered;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

const REQUESTS: usize = 4096;
/// Interval of membership reconciliation.
const MEMBERS_INTERVAL: Duration = Duration::from_millis(500);

/// Channels to the coordinator, while this node is leader.
#[derive(Clone)]
struct Office {
    requests: mpsc::Sender<Request>,
    nodes: mpsc::UnboundedSender<NodeEvent>,
}

/// A Raft node that starts a coordinator for each term in which it leads.
pub struct Member {
    raft: Arc<RaftNode>,
    config: CoordinatorConfig,
    office: watch::Sender<Option<Office>>,
    codecs: NodeCodecs,
}

impl Member {
    /// Starts the member, which runs until the process exits.
    pub(crate) fn start(raft: Arc<RaftNode>, config: CoordinatorConfig) -> Arc<Self> {
        let member = Arc::new(Member { raft, config, office: watch::channel(None).0, codecs: NodeCodecs::default() });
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
            let (requests, questions) = mpsc::channel(REQUESTS);
            let (nodes, node_events) = mpsc::unbounded_channel();
            let state = self.raft.state().borrow().clone();
            let (halted, mut has_halted) = watch::channel(None);
            let driver = Driver {
                coordinator: Coordinator::new(self.config.clone(), term, &state, now()),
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
            self.office.send_replace(Some(Office { requests, nodes }));
            let raft = self.raft.clone();
            tokio::select! {
                () = driver.run(raft.deposed(term)) => {}
                () = keep_members(&self.raft) => {}
                () = self.enable_codec(term) => {}
                // The outcome of a write is unknown: the next coordinator learns it from the log.
                _ = has_halted.changed() => {}
            }
            self.office.send_replace(None);
            tracing::info!(term, "no longer the meta leader");
        }
    }

    /// Finishes a rolling upgrade. Never returns.
    async fn enable_codec(&self, term: u64) {
        loop {
            let state = self.raft.state().borrow().clone();
            if self.codecs.can_enable(&state) {
                match self.raft.write(&Command { term, changes: vec![Change::EnableCodec(codec::VERSION)] }).await {
                    Ok(_) => tracing::info!(version = codec::VERSION, "all nodes read this codec version; it is enabled"),
                    Err(error) => tracing::info!(%error, "the codec version is not enabled yet"),
                }
            }
            clock::sleep(MEMBERS_INTERVAL).await;
        }
    }

    fn office(&self) -> Result<Office> {
        self.office.borrow().clone().ok_or_else(|| {
            let error = Error::new(ErrorKind::Unavailable, NOT_LEADER, "this node is not the meta leader");
            match self.raft.leader_address() {
                Some(address) => error.with_detail(address),
                None => error,
            }
        })
    }

    /// Sends a request to the local coordinator; also returns the number of commands applied by then.
    pub(crate) async fn ask(&self, ask: Ask) -> Result<(Answer, u64)> {
        simulation::disturb("meta.request").await.map_err(|_| interrupted())?;
        let office = self.office()?;
        if let Ask::Promote { node } = ask {
            self.raft.hand_over(node.0.into()).await?;
            return Ok((Answer::Plain(Reply::Done), self.raft.state().borrow().commands));
        }
        let (answer, receiver) = oneshot::channel();
        office.requests.send(Request { ask, answer }).await.map_err(|_| interrupted())?;
        let answer = receiver.await.map_err(|_| interrupted())??;
        let commands = self.raft.state().borrow().commands;
        simulation::disturb("meta.reply").await.map_err(|_| interrupted())?;
        Ok((answer, commands))
    }

    /// The RPC handler for Raft messages, requests, state feeds and control streams.
    pub fn service(self: &Arc<Self>) -> MemberService {
        MemberService { member: self.clone(), raft: self.raft.service() }
    }
}

/// Adds meta nodes as learners, promotes them to voters when they have caught up, and drops removed nodes.
async fn keep_members(raft: &RaftNode) {
    loop {
        clock::sleep(MEMBERS_INTERVAL).await;
        let state = raft.state().borrow().clone();
        let wanted: BTreeMap<u64, String> =
            state.nodes.iter().filter(|(_, n)| n.does(Role::Meta)).map(|(id, n)| (u64::from(id.0), n.address.clone())).collect();
        if let Err(error) = raft.keep_members(&wanted).await {
            tracing::warn!(%error, "could not change meta group membership");
        }
    }
}

/// See [`Member::service`].
#[derive(Clone)]
pub struct MemberService {
    member: Arc<Member>,
    raft: RaftService,
}

#[async_trait]
impl Handler for MemberService {
    fn admit(&self, other: &Hello) -> Result<()> {
        self.member.codecs.admit(other, &self.member.raft.state().borrow())
    }

    async fn call(&self, method: u32, payload: Bytes) -> Result<Bytes> {
        match method {
            method::ASK => Ok(codec::encode(&self.member.ask(codec::decode(&payload)?).await?)?.into()),
            _ => self.raft.call(method, payload).await,
        }
    }

    async fn stream(&self, method: u32, opening: Bytes, stream: &mut Stream) -> Result<()> {
        match method {
            method::FEED => {
                let raft = &self.member.raft;
                let applied = raft.applied();
                feed::serve(raft.state(), applied, || raft.is_current(), stream).await
            }
            method::ATTEND => {
                let node: NodeId = codec::decode(&opening)?;
                attend::serve(&self.member.office()?.nodes, node, stream).await
            }
            other => Err(Error::internal(format!("no stream {other} is served here"))),
        }
    }
}
