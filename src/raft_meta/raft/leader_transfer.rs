//! Leadership transfer on request.
//!
//! Voters reject candidates while the leader's lease lasts. So the leader pauses its heartbeats
//! until the lease expires, then asks the successor to start an election before the others do.
//! Writes wait meanwhile.

use super::network::method;
use super::{MAX_LEARNER_LAG, RaftNode};
use crate::cluster::leader::ClientOnlyHandler;
use bytes::Bytes;
use eddyline_env::clock;
use eddyline_rpc::RpcPeer;
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;
use std::time::Duration;

/// Longest wait for the successor, once it may be elected.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(200);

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
        let own = self.settings.endpoint();
        let peer = RpcPeer::new(address, own.to(successor), Arc::new(ClientOnlyHandler));
        // Check that the successor is reachable before pausing anything.
        peer.connection().await?;

        let _silence = self.writes.write().await;
        clock::sleep(self.settings.election_timeout).await;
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
