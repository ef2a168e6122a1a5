//! Leadership transfer on request.
//!
//! Voters reject candidates while the leader's lease lasts. So the leader pauses its heartbeats
//! until the lease expires, then asks the successor to start an election before the others do.
//! Writes wait meanwhile.

use super::network::method;
use super::{ELECTION_MAX_MS, MAX_LEARNER_LAG, RaftNode, TypeConfig};
use crate::cluster::leader::ClientOnlyHandler;
use bytes::Bytes;
use eddyline_env::clock;
use eddyline_rpc::{Hello, LocalEndpoint, RpcPeer};
use eddyline_types::{Error, Result, SqlState};
use openraft::Raft;
use std::sync::Arc;
use std::time::Duration;

/// Longest wait for the successor, once it may be elected.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Disables heartbeats until dropped; without them the member could not lead again.
struct HeartbeatPause<'a>(&'a Raft<TypeConfig>);

impl<'a> HeartbeatPause<'a> {
    fn of(raft: &'a Raft<TypeConfig>) -> Self {
        raft.runtime_config().heartbeat(false);
        HeartbeatPause(raft)
    }
}

impl Drop for HeartbeatPause<'_> {
    fn drop(&mut self) {
        self.0.runtime_config().heartbeat(true);
    }
}

impl RaftNode {
    /// Waits until `successor` is leader. Call on the leader. On failure, this node or any other
    /// elected member leads.
    pub async fn transfer_leadership(&self, successor: u64) -> Result<()> {
        let m = self.raft.metrics().borrow().clone();
        if successor == self.node() {
            return Ok(());
        }
        let membership = m.membership_config.membership();
        let voter = membership
            .voter_ids()
            .any(|id| id == successor)
            .then(|| membership.get_node(&successor))
            .flatten();
        let address = voter.map(|node| node.addr.clone()).ok_or_else(|| {
            let error = Error::user(
                SqlState::UNDEFINED_OBJECT,
                format!("node {successor} has no vote in the meta group"),
            );
            error.with_hint("eddy_catalog.nodes shows the leader and its followers.")
        })?;
        let has = m
            .replication
            .as_ref()
            .and_then(|all| all.get(&successor).copied().flatten())
            .map_or(0, |log| log.index);
        if has + MAX_LEARNER_LAG < m.last_log_index.unwrap_or(0) {
            let error = Error::user(
                SqlState::NOT_IN_PREREQUISITE_STATE,
                format!("node {successor} has not caught up with the meta log"),
            );
            return Err(error.with_hint("Check that the node is running, and try again."));
        }
        let own = LocalEndpoint::new(
            Hello::new(&self.settings.cluster, self.node()),
            self.settings.transport.clone(),
        );
        let peer = RpcPeer::new(address, own.to(successor), Arc::new(ClientOnlyHandler));
        // Check that the successor is reachable before pausing anything.
        peer.connection().await?;

        let _nothing_is_written = self.writes.write().await;
        let _silence = HeartbeatPause::of(&self.raft);
        clock::sleep(Duration::from_millis(ELECTION_MAX_MS)).await;
        let mut metrics = self.raft.metrics();
        let elected = clock::timeout(ELECTION_TIMEOUT, async {
            while metrics.borrow().current_leader != Some(successor) {
                let _ = peer.call(method::ELECT, Bytes::new(), RETRY_DELAY).await;
                let _ = clock::timeout(
                    RETRY_DELAY,
                    metrics.wait_for(|m| m.current_leader == Some(successor)),
                )
                .await;
            }
        })
        .await;
        elected
            .ok_or_else(|| Error::unavailable(format!("node {successor} was not elected in time")))
    }
}
