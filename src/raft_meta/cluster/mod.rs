//! Meta in a cluster: leader discovery, state replication and control of compute nodes.
//!
//! Reading order: [`leader`] (client of the leader), [`feed`] (state replication to non-members),
//! `control_stream` and [`follower`] (commands to compute nodes), [`member`] (a member of the Raft group),
//! `read_lease` and `lease_table` (linearizable reads).
//!
//! Invariants: non-members apply the same commands in the same order as members; a compute node has
//! one leader, and keeps its shards without one for at most the node timeout.

mod control_stream;
pub mod feed;
pub mod follower;
pub mod leader;
mod lease_table;
pub mod member;
pub(crate) mod read_lease;

/// RPC method numbers of the meta service; never reused. Raft uses lower numbers.
pub mod method {
    /// A request to the leader.
    pub const REQUEST: u32 = 0x110;
    /// Stream: the replicated state and its changes.
    pub const FEED: u32 = 0x111;
    /// Stream: the leader's commands to a compute node.
    pub const CONTROL_STREAM: u32 = 0x112;
    /// Stream: a node's read lease.
    pub const READ_LEASE: u32 = 0x113;
    /// Asks any member for a [`super::member::MemberDescription`].
    pub const DESCRIBE: u32 = 0x114;
    /// Stream: a control stream that begins with the node's offer of its shards.
    pub const CONTROL_STREAM_WITH_OFFER: u32 = 0x115;
}
