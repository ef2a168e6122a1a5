//! Passes what ALTER .. SET, PAUSE, RESUME and ALTER SECRET change to running connectors, and lets
//! the statement wait for that.

use super::services::{PeerPool, WAIT_FOR_OPTIONS};
use super::system::UNREACHABLE_AFTER_MS;
use async_trait::async_trait;
use eddyline_actors::{PeerDirectory, StreamWorker};
use eddyline_env::{clock, failpoint};
use eddyline_protocol::codec;
use eddyline_protocol::node::NodeRole;
use eddyline_raft_meta::MetaHandle;
use eddyline_session::RunningConnectors;
use eddyline_types::{Error, NodeId, Result};
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The change is committed, so its statement succeeds after this long even without a node's answer.
const APPLY_TIMEOUT: Duration = Duration::from_millis(UNREACHABLE_AFTER_MS);

/// The catalog version whose options this node's connectors have.
#[derive(Clone, Default)]
pub(super) struct AppliedOptions(watch::Sender<u64>);

impl AppliedOptions {
    /// Applies each new catalog to the worker's connectors.
    pub(super) async fn propagate(self, worker: StreamWorker, meta: MetaHandle) {
        let mut catalog = meta.watch_catalog();
        catalog.mark_changed();
        let mut earlier = Arc::default();
        while catalog.changed().await.is_ok() {
            if failpoint::hit("node.slow_options") {
                clock::sleep(Duration::from_millis(500)).await;
            }
            let now = catalog.borrow_and_update().clone();
            worker.configure(&now, &earlier);
            worker.reopen_for_secrets(&now, &earlier);
            self.0.send_replace(now.version);
            earlier = now;
        }
    }

    pub(super) async fn wait_for(&self, version: u64) -> Result<()> {
        let mut applied = self.0.subscribe();
        let reached =
            clock::timeout(APPLY_TIMEOUT, applied.wait_for(|applied| *applied >= version)).await;
        reached.map(drop).ok_or_else(|| Error::unavailable("the node's catalog is behind"))
    }
}

/// Waits for the local worker of a standalone server, or for the compute nodes of a cluster.
pub(super) struct OptionsWaiter {
    pub(super) meta: MetaHandle,
    pub(super) local: AppliedOptions,
    pub(super) peers: Option<Arc<PeerPool>>,
}

impl OptionsWaiter {
    async fn wait(&self) -> Result<()> {
        let version = self.meta.catalog().version;
        let Some(peers) = &self.peers else { return self.local.wait_for(version).await };
        let heard_ms = self.meta.status().await?.heard_ms;
        let is_away =
            |node: &NodeId| heard_ms.get(node).is_some_and(|ago| *ago > UNREACHABLE_AFTER_MS);
        let nodes = self
            .meta
            .nodes()
            .into_iter()
            .filter(|(id, node)| node.has_role(NodeRole::Compute) && !is_away(id));
        let asked: Vec<_> = nodes.filter_map(|(id, _)| peers.peer(id)).collect();
        let request = bytes::Bytes::from(codec::encode(&version)?);
        let answers = join_all(
            asked.iter().map(|peer| peer.call(WAIT_FOR_OPTIONS, request.clone(), APPLY_TIMEOUT)),
        )
        .await;
        answers.into_iter().try_for_each(|answer| answer.map(drop))
    }
}

#[async_trait]
impl RunningConnectors for OptionsWaiter {
    async fn wait_for_options(&self) {
        if let Err(error) = clock::timeout(APPLY_TIMEOUT, self.wait())
            .await
            .unwrap_or_else(|| Err(Error::unavailable("timed out")))
        {
            tracing::warn!(%error, "a node has not confirmed changed connector options; it applies them when it catches up");
        }
    }
}
