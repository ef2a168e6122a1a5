//! Node administration: registration, draining, leadership transfer and removal.

use super::{MetaHandle, REQUEST_TIMEOUT, unexpected_response};
use crate::cluster::leader::LeaderClient;
use crate::coordinator::MetaReply;
use crate::request::{MetaRequest, MetaResponse};
use eddyline_protocol::node::{NodeInfo, NodeRole};
use eddyline_types::{Error, NodeId, Result, SqlState};
use std::collections::BTreeMap;
use std::time::Duration;

/// A node without a heartbeat for this long is considered down.
const LIVENESS_TIMEOUT_MS: u64 = 3_000;

impl MetaHandle {
    /// Adds this process to the cluster or updates its description; returns its node id.
    pub async fn register(
        leader: &LeaderClient,
        node: Option<NodeId>,
        info: NodeInfo,
        wait: Duration,
    ) -> Result<NodeId> {
        match leader.ask(MetaRequest::Register { node, info: Box::new(info) }, Some(wait)).await? {
            (MetaResponse::Plain(MetaReply::Registered(node)), _) => Ok(node),
            _ => Err(unexpected_response()),
        }
    }

    /// The processes of the cluster.
    pub fn nodes(&self) -> BTreeMap<NodeId, NodeInfo> {
        self.state().nodes.clone()
    }

    /// Moves all shards of a compute node to others and gives it none until it starts again.
    /// Statements wait meanwhile, and nothing is lost.
    pub async fn drain(&self, node: NodeId, wait: Duration) -> Result<()> {
        if self.is_standalone() {
            return Err(Error::user(
                SqlState::NOT_IN_PREREQUISITE_STATE,
                "cannot drain a standalone server",
            ));
        }
        let unknown =
            || Error::user(SqlState::UNDEFINED_OBJECT, format!("node {node} does not exist"));
        let mut info = self.nodes().get(&node).cloned().ok_or_else(unknown)?;
        info.is_drained = true;
        self.ask(
            MetaRequest::Register { node: Some(node), info: Box::new(info) },
            Some(REQUEST_TIMEOUT),
        )
        .await?;
        self.ask(MetaRequest::WaitDrained { node }, Some(wait)).await.map(drop)
    }

    /// Transfers leadership to a member. Writes pause for about a second.
    pub async fn promote(&self, node: NodeId) -> Result<()> {
        if self.is_standalone() {
            return Err(Error::user(
                SqlState::NOT_IN_PREREQUISITE_STATE,
                "cannot transfer leadership on a standalone server",
            ));
        }
        self.ask(MetaRequest::Promote { node }, Some(REQUEST_TIMEOUT)).await.map(drop)
    }

    /// If this node is the leader, transfers leadership, which is faster than waiting for an
    /// election.
    pub async fn step_down(&self) -> Result<()> {
        let status = self.status().await?;
        let has_vote = |node: &NodeId| {
            self.nodes().get(node).is_some_and(|info| info.has_role(NodeRole::Meta))
        };
        let runs =
            |node: &NodeId| status.heard_ms.get(node).is_some_and(|ago| *ago < LIVENESS_TIMEOUT_MS);
        let successor = status
            .heard_ms
            .keys()
            .find(|node| **node != self.inner.node && has_vote(node) && runs(node));
        match successor.filter(|_| status.leader == Some(self.inner.node.0.into())) {
            Some(successor) => self.promote(*successor).await,
            None => Ok(()),
        }
    }

    /// Removes a stopped node. A running node is rejected, since it would keep acting as part of
    /// the cluster.
    pub async fn remove(&self, node: NodeId) -> Result<()> {
        if self.is_standalone() && node == crate::driver::OWN_NODE {
            return Err(Error::user(
                SqlState::NOT_IN_PREREQUISITE_STATE,
                "cannot remove a node from a standalone server",
            ));
        }
        let status = self.status().await?;
        if status.heard_ms.get(&node).is_some_and(|ago| *ago < LIVENESS_TIMEOUT_MS) {
            let error = Error::user(
                SqlState::NOT_IN_PREREQUISITE_STATE,
                format!("node {node} is still running"),
            );
            return Err(error.with_hint("Stop it first, and wait a few seconds."));
        }
        self.ask(MetaRequest::Remove { node }, Some(REQUEST_TIMEOUT)).await.map(drop)
    }
}
