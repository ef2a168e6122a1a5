//! The interface from sessions to meta. It is a trait so that sessions can be tested without a Raft
//! group.

use async_trait::async_trait;
use eddyline_protocol::advisory::AdvisoryLocks;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::node::NodeAdminCommand;
use eddyline_protocol::{Catalog, Frontiers, StoreVersion};
use eddyline_raft_meta::command::NewRelation;
use eddyline_raft_meta::{MetaReply, MetaRequest};
use eddyline_types::{Epoch, JobId, ObjectId, Result};
use std::sync::Arc;

/// Meta, as sessions see it.
///
/// # Contract
/// `create` returns when the relation is visible to every reader of this node (a job has backfilled
/// by then); `drop_relations` when it no longer is. After `wait_collected` and `wait_committed`
/// return, `frontiers` shows at least that epoch. A wait for an epoch that was rolled back ends
/// with an error.
#[async_trait]
pub trait MetaClient: Send + Sync + 'static {
    /// The current catalog.
    fn catalog(&self) -> Arc<Catalog>;

    /// The ID of the newest committed store version, which this node may not have installed yet.
    fn store_version(&self) -> u64;

    /// Waits for recent DDL from other frontends. Returns false if there are no other frontends.
    async fn catch_up(&self) -> bool {
        false
    }

    /// Whether this node is known to show all that any node has acknowledged.
    fn is_current(&self) -> bool {
        true
    }

    /// Waits until it does, also through an election.
    async fn synchronize(&self) -> Result<()> {
        Ok(())
    }

    /// The same with a short wait. Returns whether it does.
    async fn try_synchronize(&self) -> bool {
        true
    }

    /// As `synchronize`, but gives up at once if the leader has long been missing.
    async fn synchronize_if_reachable(&self) -> bool {
        true
    }

    /// Whether every node will show all that this one has shown.
    fn is_published(&self) -> bool {
        true
    }

    /// Waits until they will.
    async fn publish(&self) {}

    /// Whether the log has a named backup.
    fn has_backup(&self, _name: &str) -> bool {
        false
    }

    /// The advisory locks of a cluster.
    fn advisory_locks(&self) -> AdvisoryLocks {
        AdvisoryLocks::default()
    }

    /// The frontiers of all jobs.
    fn frontiers(&self) -> Arc<Frontiers>;

    /// Sends a request, and waits until this node shows its effects.
    async fn request(&self, request: MetaRequest) -> Result<MetaReply>;

    /// Creates a relation and its job. Fails with 42P07 if the name exists.
    /// `token` names it to [`MetaRequest::CancelCreate`].
    async fn create(&self, token: u64, new: NewRelation) -> Result<ObjectId>;

    /// Drops relations, dependents first. `cascade` includes dependents that were created
    /// concurrently.
    async fn drop_relations(&self, relations: Vec<ObjectId>, cascade: bool) -> Result<()>;

    /// Applies a catalog change that involves no shards. Fails with 42710 for a duplicate object
    /// and 42704 for a missing one.
    async fn change_catalog(&self, change: CatalogChange) -> Result<()>;

    /// The default number of shards per job.
    fn parallelism(&self) -> u32;

    /// Waits until an epoch that the job was given in this generation is visible.
    async fn wait_collected(&self, job: JobId, generation: u64, epoch: Epoch) -> Result<()>;

    /// Waits until an epoch that the job was given in this generation is durable.
    async fn wait_committed(&self, job: JobId, generation: u64, epoch: Epoch) -> Result<()>;

    /// Runs an administrative command on a node and waits for it.
    async fn order(&self, order: NodeAdminCommand) -> Result<()>;

    /// The store version and the matching snapshot of meta's state, for a backup.
    async fn backup(&self) -> Result<(Arc<StoreVersion>, Vec<u8>)>;

    /// Requests a full compaction, and waits until this node's store shows the request.
    async fn request_vacuum(&self) -> Result<()>;

    /// Returns when everything that was written before the call is durable.
    async fn flush(&self) -> Result<()>;
}
