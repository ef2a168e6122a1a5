//! The compactors' requests, and the request for a full compaction.

use super::{MetaHandle, REQUEST_TIMEOUT, unexpected_response};
use crate::coordinator::MetaReply;
use crate::request::MetaRequest;
use eddyline_protocol::VersionDelta;
use eddyline_protocol::node::NodeRole;
use eddyline_types::{Error, NodeId, Result, SqlState};

impl MetaHandle {
    /// Commits a compaction made under a lease (0: nobody else compacts); false: it was rejected.
    /// After an error it may still be committed.
    pub async fn commit_compaction(&self, lease: u64, delta: VersionDelta) -> Result<bool> {
        match self.ask(MetaRequest::Compact { lease, delta }, Some(REQUEST_TIMEOUT)).await? {
            MetaReply::Compacted(won) => Ok(won),
            _ => Err(unexpected_response()),
        }
    }

    /// Closes all checkpoints that are not in flight, and compactions of versions below an id.
    /// Waits as long as the log takes.
    pub async fn advance_fence(&self, compactions_below: u64) -> Result<()> {
        self.ask(MetaRequest::AdvanceFence { compactions_below }, None).await.map(drop)
    }

    /// As [`MetaHandle::confirm`], without a timeout.
    pub async fn settle(&self) -> Result<()> {
        self.ask(MetaRequest::Confirm, None).await.map(drop)
    }

    /// Acquires or renews the compactor lease; returns 0 if another node holds it.
    pub async fn lease_compactor(&self, node: NodeId, lease: u64) -> Result<u64> {
        match self.ask(MetaRequest::LeaseCompactor { node, lease }, Some(REQUEST_TIMEOUT)).await? {
            MetaReply::Lease(lease) => Ok(lease),
            _ => Err(unexpected_response()),
        }
    }

    /// Requests a full compaction of all committed data. In a rolling upgrade it waits for the last
    /// node.
    pub async fn request_vacuum(&self) -> Result<()> {
        if !self.is_standalone()
            && !self.nodes().values().any(|node| node.has_role(NodeRole::Compactor))
        {
            return Err(Error::user(
                SqlState::NOT_IN_PREREQUISITE_STATE,
                "the cluster has no compactor",
            )
            .with_hint("Start a node with that role."));
        }

        self.ask(MetaRequest::Vacuum, None).await.map(drop)
    }
}
