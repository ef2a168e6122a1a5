//! Heartbeats, failure detection and elections with a pre-vote.
//!
//! A member stands for election only if a quorum has no leader and no longer log. So one that was
//! cut off or starved does not depose a working leader, and one that cannot win does not raise the
//! term. A leader whose port is closed is replaced after the election timeout. One that is only
//! silent may be busy, and gets the node timeout.

use super::log_store::LogStore;
use super::network::{RaftPeerFactory, method};
use super::{RaftNode, RaftSettings, TypeConfig};
use eddyline_env::{clock, random};
use eddyline_protocol::codec;
use eddyline_rpc::RpcPeer;
use eddyline_types::ErrorKind;
use futures::future::join_all;
use openraft::{BasicNode, LogId, Raft, RaftMetrics};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::RwLock;

/// The heartbeat interval, and the unit in which silence is counted.
const TICK: Duration = Duration::from_millis(100);

/// How long a follower has not heard from a leader, or a leader from a quorum. It is counted in
/// ticks of this process, so its own pauses do not count.
pub(super) struct LeaderContact {
    silent_ms: AtomicU64,
    election_timeout: Duration,
    node_timeout: Duration,
}

impl LeaderContact {
    pub fn new(settings: &RaftSettings) -> Self {
        LeaderContact {
            silent_ms: AtomicU64::new(0),
            election_timeout: settings.election_timeout,
            node_timeout: settings.transport.node_timeout().max(settings.election_timeout),
        }
    }

    pub fn renew(&self) {
        self.silent_ms.store(0, Ordering::Relaxed);
    }

    fn count(&self, time: Duration) {
        self.silent_ms.fetch_add(time.as_millis() as u64, Ordering::Relaxed);
    }

    fn silence(&self) -> Duration {
        Duration::from_millis(self.silent_ms.load(Ordering::Relaxed))
    }

    pub fn is_recent(&self) -> bool {
        self.silence() < 2 * self.election_timeout
    }

    /// A leader steps down then: openraft itself would lead without a quorum for ever.
    pub fn is_lost(&self) -> bool {
        self.silence() >= self.node_timeout
    }

    pub fn has_leader(&self, raft: &Raft<TypeConfig>) -> bool {
        let metrics = raft.metrics();
        let metrics = metrics.borrow();
        if metrics.state.is_leader() {
            return !self.is_lost();
        }
        metrics.current_leader.is_some() && self.silence() + TICK < self.election_timeout
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum PreVote {
    Granted,
    HasLeader,
    HasLongerLog,
    /// Its port is closed, or its connection has ended.
    Down,
    Silent,
}

async fn pre_vote(peer: RpcPeer, last_log: Option<LogId<u64>>, wait: Duration) -> PreVote {
    let call =
        async { peer.call(method::PRE_VOTE, codec::encode(&last_log)?.into(), 2 * wait).await };
    match clock::timeout(wait, call).await {
        Some(Ok(answer)) => codec::decode(&answer).unwrap_or(PreVote::HasLeader),
        Some(Err(error)) if error.kind() == ErrorKind::Unavailable => PreVote::Down,
        // A member of release 027af10 does not know the method.
        Some(Err(_)) => PreVote::Granted,
        None => PreVote::Silent,
    }
}

/// Sends a leader's heartbeats, and starts a follower's elections.
pub(super) struct ElectionTimer {
    raft: Raft<TypeConfig>,
    contact: Arc<LeaderContact>,
    log: LogStore,
    writes: Arc<RwLock<()>>,
    peers: RaftPeerFactory,
}

impl ElectionTimer {
    pub fn of(node: &RaftNode) -> Self {
        ElectionTimer {
            raft: node.raft.clone(),
            contact: node.contact.clone(),
            log: node.log.clone(),
            writes: node.writes.clone(),
            peers: RaftPeerFactory::new(node.settings.endpoint()),
        }
    }

    /// Runs until Raft stops.
    pub async fn run(mut self) {
        loop {
            clock::sleep(TICK).await;
            self.contact.count(TICK);
            let metrics = self.raft.metrics().borrow().clone();
            if metrics.running_state.is_err() {
                return;
            }
            if metrics.state.is_leader() {
                self.lead(&metrics).await;
            } else {
                self.follow(&metrics).await;
            }
        }
    }

    async fn lead(&self, metrics: &RaftMetrics<u64, BasicNode>) {
        let since_quorum = metrics.millis_since_quorum_ack.map(Duration::from_millis);
        if since_quorum.is_some_and(|time| time < self.contact.election_timeout + 2 * TICK) {
            self.contact.renew();
        }
        if let Ok(_not_handed_over) = self.writes.try_read() {
            // An error means that Raft has stopped.
            self.raft.trigger().heartbeat().await.ok();
        }
    }

    async fn follow(&mut self, metrics: &RaftMetrics<u64, BasicNode>) {
        let voters = Vec::from_iter(metrics.membership_config.membership().voter_ids());
        let timeout = self.contact.election_timeout;
        let is_due = self.contact.silence() > timeout || voters.len() == 1;
        if !is_due || !voters.contains(&metrics.id) {
            return;
        }
        // Members that have lost the same leader must not all stand at once.
        let jitter = (timeout / 4).mul_f64((random::next_u64() % 1000) as f64 / 1000.0);
        clock::sleep(jitter).await;
        self.contact.count(jitter);
        if self.wins_pre_vote(metrics).await {
            self.raft.trigger().elect().await.ok();
            let mut server = self.raft.server_metrics();
            // A member of release 027af10 raises the term even if it cannot win. One that it has
            // outranked stands again at once, or both could fail in step for ever.
            let decided = server.wait_for(|server| {
                server.state.is_leader()
                    || server.state.is_follower() && server.vote != metrics.vote
            });
            let is_elected = async { decided.await.is_ok_and(|server| server.state.is_leader()) };
            if clock::timeout(timeout, is_elected).await == Some(true) {
                self.contact.renew();
            }
        }
    }

    async fn wins_pre_vote(&mut self, metrics: &RaftMetrics<u64, BasicNode>) -> bool {
        let membership = metrics.membership_config.membership();
        let wait = self.contact.election_timeout;
        let last_log = self.log.last_log_id();
        let others = membership.nodes().filter(|(id, _)| **id != metrics.id);
        let requests = others.map(|(id, node)| {
            let peer = self.peers.peer(*id, node);
            async move { (*id, pre_vote(peer, last_log, wait).await) }
        });
        let mut votes = BTreeMap::from_iter(join_all(requests).await);
        if votes.values().any(|vote| *vote == PreVote::Silent) {
            self.contact.count(wait);
        }
        votes.insert(metrics.id, PreVote::Granted);
        let of_leader = metrics.current_leader.and_then(|leader| votes.get(&leader));
        let may_be_busy = matches!(of_leader, Some(PreVote::HasLeader | PreVote::Silent));
        let is_granted = |id: &&u64| votes.get(id) == Some(&PreVote::Granted);
        let mut configurations = membership.get_joint_config().iter();
        let has_quorum =
            configurations.all(|all| 2 * all.iter().filter(is_granted).count() > all.len());
        let has_heard = votes.len() > 1 && self.contact.silence() <= wait;
        has_quorum && !has_heard && (!may_be_busy || self.contact.is_lost())
    }
}
