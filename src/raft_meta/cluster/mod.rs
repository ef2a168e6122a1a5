//! Meta over several nodes: who leads, how others ask it, how all follow what is replicated, and how compute nodes take its orders.
//!
//! Reading order: [`leader`] (finding and asking it), [`feed`] (the replicated state, for nodes that are no members), [`attend`] (the leader's orders to a compute node),
//! [`member`] (a member of the Raft group: leads when it is elected, answers the rest).
//!
//! Invariants: nodes that are no members apply the same commands in the same order as members; a compute node has one leader, and shards only while it attends it.

pub mod attend;
mod codecs;
pub mod feed;
pub mod leader;
pub mod member;

/// Method numbers of the meta service; never reused. Those of the Raft group are below.
pub mod method {
    /// A question for the leader.
    pub const ASK: u32 = 0x110;
    /// Stream: the replicated state and its changes.
    pub const FEED: u32 = 0x111;
    /// Stream: a compute node takes orders.
    pub const ATTEND: u32 = 0x112;
}
