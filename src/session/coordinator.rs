//! What sessions ask of meta. A trait of this crate, so that sessions are tested without a Raft group.

use async_trait::async_trait;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::node::NodeOrder;
use eddyline_protocol::{Catalog, Frontiers, Version};
use eddyline_raft_meta::command::NewRelation;
use eddyline_types::{Epoch, JobId, ObjectId, Result};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Meta, as sessions see it.
///
/// # Contract
/// `create` returns when the relation is visible to every reader of this node (a job has backfilled by then); `drop_relations` when it no longer is. After
/// `wait_collected` and `wait_committed` return, `frontiers` shows at least that epoch. A wait for an epoch that was rolled back ends with an error.
#[async_trait]
pub trait Coordinator: Send + Sync + 'static {
    /// What exists now.
    fn catalog(&self) -> Arc<Catalog>;

    /// Waits for what others have made and dropped lately; false if there are no others.
    async fn catch_up(&self) -> bool {
        false
    }

    /// How far all jobs are.
    fn frontiers(&self) -> Arc<Frontiers>;

    /// Creates a relation and what it runs. A name that exists is 42P07.
    /// `token` names it to `cancel_create`.
    async fn create(&self, token: u64, new: NewRelation) -> Result<ObjectId>;

    /// Ends a `create`, which then fails and leaves nothing behind, unless it is all but done.
    async fn cancel_create(&self, token: u64) -> Result<()>;

    /// Drops relations, dependents first; with `cascade` also what came to depend on them meanwhile.
    async fn drop_relations(&self, relations: Vec<ObjectId>, cascade: bool) -> Result<()>;

    /// Changes the catalog where no shard has to take part. What exists already is 42710, what does not 42704.
    async fn change_catalog(&self, change: CatalogChange) -> Result<()>;

    /// The shards of a job that says nothing else.
    fn parallelism(&self) -> u32;

    /// Begins a commit of rows together with catalog changes: the jobs' domain takes no checkpoint. Returns their generations.
    /// `restarts`: the changes give some of them other plans.
    async fn open_gate(&self, token: u64, jobs: BTreeSet<JobId>, restarts: bool) -> Result<Vec<(JobId, u64)>>;

    /// Commits what was written since, with the changes; without any, rolls it back.
    async fn close_gate(&self, token: u64, changes: Option<Vec<CatalogChange>>) -> Result<()>;

    /// Brings the jobs of tables into one domain, so that a transaction over them is one epoch of it.
    async fn join(&self, jobs: BTreeSet<JobId>) -> Result<()>;

    /// Asks for an early checkpoint of a job's domain; requests that meet one in flight share the next.
    async fn request_checkpoint(&self, job: JobId) -> Result<()>;

    /// Asks for a barrier as soon as possible: somebody waits to see rows of the job.
    async fn hasten(&self, job: JobId) -> Result<()>;

    /// Waits until an epoch that the job was given in this generation is visible.
    async fn wait_collected(&self, job: JobId, generation: u64, epoch: Epoch) -> Result<()>;

    /// Waits until an epoch that the job was given in this generation is durable.
    async fn wait_committed(&self, job: JobId, generation: u64, epoch: Epoch) -> Result<()>;

    /// Does with a node what an operator wants; returns when it is done.
    async fn order(&self, order: NodeOrder) -> Result<()>;

    /// All that is decided, for a backup: the version of the store, and a snapshot of the state that names it.
    async fn backup(&self) -> Result<(Arc<Version>, Vec<u8>)>;

    /// Lets quarantined jobs run again that have missed nothing; returns when the catalog says so.
    async fn recover(&self) -> Result<()>;

    /// Returns when everything that was written before the call is durable.
    async fn flush(&self) -> Result<()>;
}
