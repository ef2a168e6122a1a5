//! Cluster membership: node roles, addresses and administrative commands.

use eddyline_types::NodeId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// A role of a process, which may have several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// A member of the Raft group.
    Meta,
    /// Runs shards.
    Compute,
    /// Compacts SSTs.
    Compactor,
    /// Serves clients.
    Frontend,
}

impl Role {
    pub const ALL: [Role; 4] = [Role::Meta, Role::Compute, Role::Compactor, Role::Frontend];
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Meta => "meta",
            Role::Compute => "compute",
            Role::Compactor => "compactor",
            Role::Frontend => "frontend",
        })
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Role::ALL.into_iter().find(|role| role.to_string() == text.trim());
        found.ok_or_else(|| format!("unknown role \"{text}\"; the roles are meta, compute, compactor and frontend"))
    }
}

/// A node's entry in the replicated member list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// Where other nodes reach it.
    pub address: String,
    pub roles: Vec<Role>,
    /// Program version.
    pub version: String,
    /// Its address for clients, if it serves any.
    pub client_address: Option<String>,
    /// When its process started, milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// No shards are placed on it until it restarts.
    pub is_drained: bool,
}

/// An administrator's command for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeOrder {
    /// Moves its shards to other nodes; it gets none until it restarts.
    Drain(NodeId),
    /// Removes it from the cluster.
    Remove(NodeId),
    /// Transfers Raft leadership to it.
    Promote(NodeId),
}

impl NodeInfo {
    pub fn does(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }
}
