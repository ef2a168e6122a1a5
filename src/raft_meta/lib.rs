//! The meta service: catalog, DDL, barrier coordination and commits, replicated with Raft.
//!
//! Reading order: [`command`], [`state`] and `transactions` (the replicated state machine, pure),
//! [`epochs`] and [`placement`] (pure helpers), [`coordinator`] (the barrier loops and DDL as
//! `step(event) -> effects`, pure), `driver` (performs effects), `raft` (the sole home of openraft:
//! log, snapshots, network), `lock`, and [`meta`], the handle that everybody else uses.
//! [`cluster`]: the same over several nodes.
//!
//! Invariants: plain barriers cost no Raft write; one Raft command packs everything that waits; no
//! I/O and no clock in a decision; what was acknowledged survives a crash at any moment.

mod advisory;
mod alter_table;
pub mod cluster;
pub mod command;
pub mod coordinator;
mod databases;
mod driver;
pub mod epochs;
mod history;
mod holds;
mod lag;
mod lock;
pub mod meta;
mod objects;
pub mod placement;
mod raft;
mod rejections;
mod replace;
pub mod request;
mod resource_groups;
mod roles;
pub mod shard_offer;
mod shard_tasks;
pub mod state;
pub mod status;
pub mod store_record;
mod subscriptions;
#[cfg(test)]
mod testing;
mod transactions;
mod types;
mod upgrade;

pub use coordinator::CoordinatorConfig;
pub use coordinator::MetaReply;
pub use driver::VersionSink;
pub use meta::{ClusterMembership, MetaConfig, MetaHandle};
pub use raft::{RaftService, RaftSettings, StoredLog};
pub use request::MetaRequest;
pub use status::{BarrierRecord, DomainStatus, MetaStatus};
pub use transactions::{preview_catalog, preview_relation};
