//! Cluster membership: node roles, addresses and administrative commands.

use eddyline_types::NodeId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// A role of a process, which may have several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeRole {
    /// A member of the Raft group.
    Meta,
    /// Runs shards.
    Compute,
    /// Compacts SSTs.
    Compactor,
    /// Serves clients.
    Frontend,
}

impl NodeRole {
    pub const ALL: [NodeRole; 4] =
        [NodeRole::Meta, NodeRole::Compute, NodeRole::Compactor, NodeRole::Frontend];
}

impl fmt::Display for NodeRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            NodeRole::Meta => "meta",
            NodeRole::Compute => "compute",
            NodeRole::Compactor => "compactor",
            NodeRole::Frontend => "frontend",
        })
    }
}

impl FromStr for NodeRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = NodeRole::ALL.into_iter().find(|role| role.to_string() == text.trim());
        found.ok_or_else(|| {
            format!("unknown role \"{text}\"; the roles are meta, compute, compactor and frontend")
        })
    }
}

/// A node's entry in the replicated member list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// Where other nodes reach it.
    pub address: String,
    pub roles: Vec<NodeRole>,
    /// Program version.
    pub version: String,
    /// Its address for clients, if it serves any.
    pub client_address: Option<String>,
    /// When its process started, milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// No shards are placed on it until it restarts.
    pub is_drained: bool,
    /// The group whose jobs it runs.
    #[serde(
        deserialize_with = "crate::codec::since::<27, _, _>",
        serialize_with = "crate::codec::added_in::<27, _, _>"
    )]
    pub resource_group: Option<String>,
}

/// An administrator's command for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeAdminCommand {
    /// Moves its shards to other nodes; it gets none until it restarts.
    Drain(NodeId),
    /// Removes it from the cluster.
    Remove(NodeId),
    /// Transfers Raft leadership to it.
    Promote(NodeId),
}

impl NodeInfo {
    pub fn has_role(&self, role: NodeRole) -> bool {
        self.roles.contains(&role)
    }
}
