//! The openraft glue: everything generic of the Raft library stays in this module, behind
//! [`RaftNode`].
//!
//! The log is durable before it is acknowledged; the state machine lives in memory and is rebuilt
//! on start from the last snapshot and the log after it. Reading order: this file, `log_store`,
//! `log_files`, `wal`, `state_machine` (apply, snapshots), `network` (RPC), `election`.

mod election;
mod leader_transfer;
mod log_files;
mod log_store;
mod network;
mod runtime;
mod state_machine;
mod stored_log;
#[cfg(test)]
mod tests;
mod wal;

use crate::cluster::feed::{AppliedCommand, MAX_LAG_COMMANDS};
use crate::command::{ChangeOutcome, MetaChange, MetaCommand};
use crate::request::interrupted;
use crate::state::MetaState;
use eddyline_env::clock;
use eddyline_rpc::{Hello, LocalEndpoint, RpcTransport};
use eddyline_types::{Error, NodeId, Result};
use election::{ElectionTimer, LeaderContact};
use futures::future::BoxFuture;
use openraft::error::{ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers, Config, Raft, SnapshotPolicy};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{RwLock, broadcast, watch};

pub use network::RaftService;
pub use stored_log::StoredLog;

/// Bytes of a [`MetaCommand`] in the log.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct CommandBytes(#[serde(with = "eddyline_protocol::codec::byte_string")] pub Vec<u8>);

/// The outcomes of an entry's changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct CommandOutcomes(pub Vec<ChangeOutcome>);

openraft::declare_raft_types!(
    /// The types that openraft is instantiated with.
    pub TypeConfig:
        D = CommandBytes,
        R = CommandOutcomes,
        NodeId = u64,
        Node = BasicNode,
        AsyncRuntime = runtime::RaftRuntime,
);

#[derive(Clone, Debug)]
pub struct RaftSettings {
    /// This node.
    pub node: u64,
    /// Name of the cluster, for handshakes.
    pub cluster: String,
    /// How members reach each other.
    pub transport: RpcTransport,
    /// Addresses of all voters, including this node, if it is to bootstrap the group. An empty disk
    /// alone never triggers a bootstrap.
    pub founds: Option<BTreeMap<u64, String>>,
    /// There may be other members. A group of one sends no heartbeats, so that an idle server
    /// sleeps.
    pub has_others: bool,
    /// Entries after which a snapshot is made, unless their size calls for one earlier.
    pub snapshot_after: u64,
    /// Voters reject candidates for this long after a heartbeat. It also bounds one append.
    pub election_timeout: Duration,
}

impl Default for RaftSettings {
    fn default() -> Self {
        RaftSettings {
            node: 1,
            cluster: "eddyline".into(),
            transport: RpcTransport::tcp(None),
            founds: Some(BTreeMap::from([(1, "127.0.0.1:4568".to_owned())])),
            has_others: false,
            snapshot_after: 20_000,
            election_timeout: Duration::from_millis(750),
        }
    }
}

impl RaftSettings {
    fn endpoint(&self) -> LocalEndpoint {
        LocalEndpoint::new(Hello::new(&self.cluster, self.node), self.transport.clone())
    }

    /// openraft uses its heartbeat interval as the timeout of an append, and has no pre-vote. So
    /// `election` sends the heartbeats and starts the elections.
    fn library_config(&self) -> Result<Arc<Config>> {
        let election_ms = self.election_timeout.as_millis() as u64;
        let config = Config {
            cluster_name: "eddyline".into(),
            heartbeat_interval: if self.has_others { election_ms - 2 } else { 100 },
            election_timeout_min: election_ms - 1,
            election_timeout_max: election_ms,
            snapshot_max_chunk_size: 1 << 20,
            install_snapshot_timeout: 10_000,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_after),
            max_in_snapshot_log_to_keep: 100,
            purge_batch_size: 64,
            enable_heartbeat: false,
            enable_elect: !self.has_others,
            ..Config::default()
        };
        let config =
            config.validate().map_err(|e| Error::internal(format!("raft settings: {e}")))?;
        Ok(Arc::new(config))
    }
}

/// Raft state for the status and the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftStats {
    pub term: u64,
    /// Leader, if known.
    pub leader: Option<u64>,
    /// Newest log entry.
    pub last_log: Option<u64>,
    /// Newest applied entry.
    pub last_applied: Option<u64>,
    /// Entries that the last snapshot holds.
    pub snapshot: Option<u64>,
}

/// A learner becomes a voter once it lags by at most this many entries.
const MAX_LEARNER_LAG: u64 = 100;
/// Longest wait for a leader at the start, if there are other members.
const FIRST_LEADER_WAIT: Duration = Duration::from_secs(20);
/// Delay between attempts to confirm leadership without a quorum.
const LEAD_PAUSE: Duration = Duration::from_millis(100);

/// A write that takes longer is logged.
const SLOW_WRITE: Duration = Duration::from_secs(10);

/// One member of the Raft group.
pub struct RaftNode {
    raft: Raft<TypeConfig>,
    state: watch::Receiver<Arc<MetaState>>,
    settings: RaftSettings,
    log: log_store::LogStore,
    feed: broadcast::Sender<AppliedCommand>,
    /// Held shared by whatever sends appends, and exclusively during a leadership transfer.
    writes: Arc<RwLock<()>>,
    contact: Arc<LeaderContact>,
}

impl RaftNode {
    /// Opens the log and snapshot in `dir`, and bootstraps a new group. Damaged files are an error
    /// of kind `Corruption`.
    pub fn open(dir: &Path, settings: RaftSettings) -> BoxFuture<'_, Result<Self>> {
        Box::pin(async move {
            let path = dir.join("raft.redb");
            let opened =
                eddyline_env::spawn::blocking(move || log_store::LogStore::open(&path)).await;
            let (log, snapshot) = opened
                .map_err(|e| Error::internal(format!("opening the meta log failed: {e}")))??;
            let feed = broadcast::channel(MAX_LAG_COMMANDS).0;
            let (machine, state) =
                state_machine::MetaStateMachine::new(log.writer(), snapshot, feed.clone())?;
            let mut snapshots_due = machine.snapshots_due();
            let fresh = log.is_empty() && state.borrow().catalog.version == 0;
            let config = settings.library_config()?;
            let network = network::RaftPeerFactory::new(settings.endpoint());
            let raft = Raft::new(settings.node, config, network, log.clone(), machine)
                .await
                .map_err(|e| fatal(&e))?;
            let trigger = raft.clone();
            eddyline_env::spawn::task("raft-snapshots", async move {
                while snapshots_due.changed().await.is_ok()
                    && trigger.trigger().snapshot().await.is_ok()
                {}
            });
            if let Some(voters) = settings.founds.as_ref().filter(|_| fresh) {
                let voters: BTreeMap<u64, BasicNode> =
                    voters.iter().map(|(id, a)| (*id, BasicNode::new(a))).collect();
                match raft.initialize(voters).await {
                    Ok(())
                    | Err(RaftError::APIError(openraft::error::InitializeError::NotAllowed(_))) => {
                    }
                    Err(e) => {
                        return Err(Error::internal(format!(
                            "could not bootstrap the meta group: {e}"
                        )));
                    }
                }
            }
            let contact = Arc::new(LeaderContact::new(&settings));
            let node =
                RaftNode { raft, state, settings, log, feed, writes: Arc::default(), contact };
            if node.settings.has_others {
                eddyline_env::spawn::task("elections", ElectionTimer::of(&node).run());
            }
            Ok(node)
        })
    }

    /// Waits until this node leads and has applied all that was committed, however long it takes;
    /// `None`: Raft has ended.
    pub async fn elected(&self) -> Option<u64> {
        let mut metrics = self.raft.metrics();
        loop {
            let is_leader = {
                let m = metrics.borrow_and_update();
                m.running_state.as_ref().ok()?;
                m.state.is_leader() && !self.contact.is_lost()
            };
            if is_leader && self.raft.ensure_linearizable().await.is_ok() {
                let m = metrics.borrow().clone();
                if m.state.is_leader() {
                    return Some(m.current_term);
                }
            } else if is_leader {
                // Avoid spinning: stopped members refuse connections at once, and every attempt
                // changes the metrics.
                clock::sleep(LEAD_PAUSE).await;
            }
            if let Some(Err(_)) =
                clock::timeout(Duration::from_millis(200), metrics.changed()).await
            {
                return None;
            }
        }
    }

    /// Records the start of a coordinator, which gives it its own number range.
    pub async fn lead(&self, term: u64) -> Result<()> {
        let outcomes = self
            .write(&MetaCommand {
                term,
                changes: vec![MetaChange::Lead { node: NodeId(self.node() as u32) }],
            })
            .await?;
        match outcomes.as_slice() {
            [ChangeOutcome::Done] => Ok(()),
            _ => Err(Error::unavailable("the meta leader has changed")),
        }
    }

    /// Waits until this node loses leadership of `term`, or has lacked a quorum long enough for
    /// another node to be elected.
    pub async fn deposed(self: Arc<Self>, term: u64) {
        loop {
            {
                let metrics = self.raft.metrics();
                let m = metrics.borrow();
                let is_alone = self.contact.is_lost();
                if m.running_state.is_err()
                    || !m.state.is_leader()
                    || m.current_term != term
                    || is_alone
                {
                    return;
                }
            }
            clock::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Whether this node has just heard from a leader or, as the leader, from a quorum.
    pub fn is_current(&self) -> bool {
        self.stats().leader.is_some() && self.contact.is_recent()
    }

    /// Confirms with a quorum that this node leads. Returns [`MetaState::commands`] of a state
    /// that has all that was committed before the call.
    pub async fn read_index(&self) -> Result<u64> {
        let _not_handed_over = self.writes.read().await;
        let confirmed = self.raft.ensure_linearizable().await;
        confirmed.map_err(|error| interrupted().with_detail(error.to_string()))?;
        Ok(self.state.borrow().commands)
    }

    pub fn node_timeout(&self) -> Duration {
        self.settings.transport.node_timeout()
    }

    /// Where the leader is, if it is known.
    pub fn leader_address(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let m = metrics.borrow();
        let leader = m.current_leader.filter(|_| !self.contact.is_lost())?;
        m.membership_config.membership().get_node(&leader).map(|node| node.addr.clone())
    }

    /// Commands as they are applied.
    pub fn applied(&self) -> broadcast::Receiver<AppliedCommand> {
        self.feed.subscribe()
    }

    /// Waits until this node votes, and no membership change is in progress. `false`: not in time.
    pub async fn wait_voter(&self, wait: Duration) -> bool {
        let mut metrics = self.raft.metrics();
        let votes = metrics
            .wait_for(|m| matches!(m.membership_config.membership().get_joint_config().as_slice(), [voters] if voters.contains(&m.id)));
        clock::timeout(wait, votes).await.is_some_and(|voted| voted.is_ok())
    }

    /// One step towards `wanted`: adds learners, promotes those that have caught up, removes other
    /// members. Call on the leader.
    pub async fn reconcile_members(&self, wanted: &BTreeMap<u64, String>) -> Result<()> {
        let failed = |e: &dyn std::fmt::Display| {
            Error::unavailable(format!("changing the members failed: {e}"))
        };
        let m = self.raft.metrics().borrow().clone();
        let membership = m.membership_config.membership().clone();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let known: BTreeSet<u64> = membership.nodes().map(|(id, _)| *id).collect();
        if let Some((id, address)) = wanted.iter().find(|(id, _)| !known.contains(id)) {
            tracing::info!(node = id, address, "a member joins the meta group");
            return self
                .raft
                .add_learner(*id, BasicNode::new(address), false)
                .await
                .map(drop)
                .map_err(|e| failed(&e));
        }
        let moved = wanted.iter().find(|(id, address)| {
            membership.get_node(id).is_some_and(|node| node.addr != **address)
        });
        if let Some((id, address)) = moved {
            let nodes = BTreeMap::from([(*id, BasicNode::new(address))]);
            return self
                .raft
                .change_membership(ChangeMembers::SetNodes(nodes), true)
                .await
                .map(drop)
                .map_err(|e| failed(&e));
        }
        let last = m.last_log_index.unwrap_or(0);
        let replicated = m.replication.unwrap_or_default();
        let has_caught_up = |id: &u64| {
            replicated
                .get(id)
                .copied()
                .flatten()
                .is_some_and(|log| log.index + MAX_LEARNER_LAG >= last)
        };
        let promoted: BTreeSet<u64> =
            wanted.keys().filter(|id| !voters.contains(id) && has_caught_up(id)).copied().collect();
        if !promoted.is_empty() {
            tracing::info!(nodes = ?promoted, "promoted meta learners to voters");
            return self
                .raft
                .change_membership(ChangeMembers::AddVoterIds(promoted), true)
                .await
                .map(drop)
                .map_err(|e| failed(&e));
        }
        // This node may have bootstrapped the group and not registered yet.
        let gone: BTreeSet<u64> = known
            .iter()
            .filter(|id| !wanted.contains_key(id) && **id != self.settings.node)
            .copied()
            .collect();
        if gone.is_empty() || wanted.is_empty() {
            return Ok(());
        }
        let unwanted: BTreeSet<u64> = gone.intersection(&voters).copied().collect();
        let change = if unwanted.is_empty() {
            ChangeMembers::RemoveNodes(gone)
        } else {
            ChangeMembers::RemoveVoters(unwanted)
        };
        self.raft.change_membership(change, true).await.map(drop).map_err(|e| failed(&e))
    }

    /// Waits until this node leads and has applied all that was committed; returns the term.
    pub async fn await_leadership(&self) -> Result<u64> {
        let lead = async {
            let mut metrics = self.raft.metrics();
            loop {
                {
                    let m = metrics.borrow_and_update();
                    m.running_state.clone().map_err(|e| fatal(&e))?;
                    if m.state.is_leader() {
                        break;
                    }
                }
                metrics
                    .changed()
                    .await
                    .map_err(|_| Error::unavailable("the meta service ended"))?;
            }
            self.raft.ensure_linearizable().await.map_err(|e| {
                Error::unavailable(format!("meta cannot confirm its leadership: {e}"))
            })?;
            Ok(self.stats().term)
        };
        if !self.settings.has_others {
            // Only the disk can delay it.
            return lead.await;
        }
        clock::timeout(FIRST_LEADER_WAIT, lead)
            .await
            .unwrap_or_else(|| Err(Error::unavailable("no meta leader was elected in time")))
    }

    /// Writes a command; returns its outcomes when it is durable and applied here. A slow disk is
    /// waited for as long as this node leads. After an error the command may still take effect.
    pub async fn write(&self, command: &MetaCommand) -> Result<Vec<ChangeOutcome>> {
        if eddyline_env::failpoint::hit("meta.before_write") {
            return Err(Error::unavailable("fail point meta.before_write"));
        }
        let bytes = CommandBytes(command.encode()?);
        let _not_handed_over = self.writes.read().await;
        let mut write = std::pin::pin!(self.raft.client_write(bytes));
        let written = loop {
            let written = clock::timeout(SLOW_WRITE, &mut write).await;
            let now = self.stats();
            if written.is_some() || (now.term, now.leader) != (command.term, Some(self.node())) {
                break written;
            }
            tracing::warn!("a write to the meta log has been waiting for over {SLOW_WRITE:?}");
        };
        if eddyline_env::failpoint::hit("meta.after_write") {
            return Err(Error::unavailable("fail point meta.after_write"));
        }
        match written {
            Some(Ok(response)) => Ok(response.data.0),
            Some(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to)))) => {
                // Callers retry at the new leader.
                let leader = to.leader_node.map_or_else(|| "unknown".to_owned(), |n| n.addr);
                Err(interrupted().with_detail(format!("The leader is {leader}.")))
            }
            // The next leader knows the outcome.
            Some(Err(e)) if self.settings.has_others => {
                Err(interrupted().with_detail(e.to_string()))
            }
            Some(Err(e)) => Err(Error::unavailable(format!("meta cannot write its log: {e}"))),
            None => Err(interrupted()),
        }
    }

    /// Returns when Raft has stopped, as it does after any I/O error of its log. Only reopening the
    /// log tells what is durable.
    pub async fn wait_stopped(&self) -> Error {
        // These change only with the role, and not with every commit. They close when Raft ends.
        let _closed = self.raft.server_metrics().wait_for(|_| false).await.is_err();
        let mut metrics = self.raft.metrics();
        let cause = metrics
            .wait_for(|m| m.running_state.is_err())
            .await
            .ok()
            .and_then(|m| m.running_state.clone().err());
        fatal(&cause.unwrap_or(openraft::error::Fatal::Stopped))
    }

    /// The state after the newest applied entry; changes are seen by all receivers.
    pub fn state(&self) -> watch::Receiver<Arc<MetaState>> {
        self.state.clone()
    }

    pub fn stats(&self) -> RaftStats {
        let metrics = self.raft.metrics();
        let m = metrics.borrow();
        RaftStats {
            term: m.current_term,
            leader: m.current_leader,
            last_log: m.last_log_index,
            last_applied: m.last_applied.map(|l| l.index),
            snapshot: m.snapshot.map(|l| l.index),
        }
    }

    /// Answers the group's messages; to be served by the node's RPC server.
    pub fn service(&self) -> RaftService {
        RaftService::new(self.raft.clone(), self.contact.clone(), self.log.clone())
    }

    /// This node's number.
    pub fn node(&self) -> u64 {
        self.settings.node
    }

    /// Stops the Raft task and closes the files.
    pub async fn shutdown(&self) {
        if let Err(e) = self.raft.shutdown().await {
            tracing::warn!(error = %e, "the Raft task failed");
        }
        self.log.writer().close().await;
    }

    /// Makes a snapshot now and waits for it. For tests and backups.
    pub async fn snapshot(&self, wait: Duration) -> Result<()> {
        let applied = self.stats().last_applied.unwrap_or(0);
        self.raft.trigger().snapshot().await.map_err(|e| fatal(&e))?;
        let mut metrics = self.raft.metrics();
        let done = async {
            while metrics.borrow_and_update().snapshot.is_none_or(|l| l.index < applied) {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        eddyline_env::clock::timeout(wait, done)
            .await
            .ok_or_else(|| Error::unavailable("the snapshot was not made in time"))
    }
}

/// Errors after which Raft does nothing any more. The library wraps storage errors; their text is
/// kept.
fn fatal(error: &openraft::error::Fatal<u64>) -> Error {
    use openraft::error::Fatal;
    match error {
        Fatal::StorageError(e) => Error::corruption(format!("meta storage failed: {e}")),
        Fatal::Panicked | Fatal::Stopped => {
            Error::internal(format!("the meta service ended: {error}"))
        }
    }
}
