//! The sessions' meta client, implemented over `eddyline_raft_meta::MetaHandle`.

use crate::meta_client::MetaClient;
use async_trait::async_trait;
use eddyline_env::clock;
use eddyline_protocol::advisory::AdvisoryLocks;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::node::NodeAdminCommand;
use eddyline_protocol::{Catalog, Frontiers, StoreVersion};
use eddyline_raft_meta::command::NewRelation;
use eddyline_raft_meta::{MetaHandle, MetaReply, MetaRequest};
use eddyline_types::{Epoch, Error, ErrorKind, JobId, ObjectId, Result, SqlState};
use std::sync::Arc;
use std::time::Duration;

/// How long to wait for the local catalog to catch up with the leader's.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Attempts of DROP .. CASCADE while dependents are created concurrently.
const CASCADE_ATTEMPTS: usize = 10;

/// The running sources and sinks of all nodes.
#[async_trait]
pub trait RunningConnectors: Send + Sync + 'static {
    /// Waits until those on reachable nodes have the options and secrets of this node's catalog.
    async fn wait_for_options(&self);
}

fn alters_connector(change: &CatalogChange) -> bool {
    match change {
        CatalogChange::Configure { .. } | CatalogChange::SetSecret(_, _, true) => true,
        CatalogChange::Batch(changes) => changes.iter().any(alters_connector),
        _ => false,
    }
}

/// Meta's handle with the deadline of its waits.
pub struct RaftMetaClient {
    meta: MetaHandle,
    /// Sessions time out earlier; this bounds the waits that they abandon.
    wait: Duration,
    connectors: Arc<dyn RunningConnectors>,
}

impl RaftMetaClient {
    /// `wait`: the longest wait for a commit.
    pub fn new(meta: MetaHandle, wait: Duration, connectors: Arc<dyn RunningConnectors>) -> Self {
        RaftMetaClient { meta, wait, connectors }
    }
}

#[async_trait]
impl MetaClient for RaftMetaClient {
    fn catalog(&self) -> Arc<Catalog> {
        self.meta.catalog()
    }

    fn store_version(&self) -> u64 {
        self.meta.version().id
    }

    fn frontiers(&self) -> Arc<Frontiers> {
        self.meta.frontiers()
    }

    async fn request(&self, request: MetaRequest) -> Result<MetaReply> {
        let has_new_options = match &request {
            MetaRequest::Catalog { change } => alters_connector(change),
            MetaRequest::CloseGate { changes, .. } => {
                changes.iter().flatten().any(alters_connector)
            }
            _ => false,
        };
        let reply = self.meta.request(request).await?;
        if has_new_options {
            self.connectors.wait_for_options().await;
        }
        Ok(reply)
    }

    async fn create(&self, token: u64, new: NewRelation) -> Result<ObjectId> {
        self.meta.create(token, new).await
    }

    fn parallelism(&self) -> u32 {
        self.meta.parallelism()
    }

    async fn catch_up(&self) -> bool {
        if self.meta.is_standalone() {
            return false;
        }
        // Any request returns only once this node has caught up with the leader's state.
        let _ = clock::timeout(CATCH_UP_TIMEOUT, self.meta.dml_node_of(JobId::default())).await;
        true
    }

    fn is_current(&self) -> bool {
        self.meta.is_current()
    }

    async fn synchronize(&self) -> Result<()> {
        self.meta.synchronize().await
    }

    async fn try_synchronize(&self) -> bool {
        self.meta.try_synchronize().await
    }

    async fn synchronize_if_reachable(&self) -> bool {
        self.meta.synchronize_if_reachable().await
    }

    fn is_published(&self) -> bool {
        self.meta.is_published()
    }

    async fn publish(&self) {
        self.meta.publish().await
    }

    fn has_backup(&self, name: &str) -> bool {
        self.meta.state().store.backups.contains(name)
    }

    fn advisory_locks(&self) -> AdvisoryLocks {
        self.meta.advisory_locks()
    }

    async fn drop_relations(&self, relations: Vec<ObjectId>, cascade: bool) -> Result<()> {
        let mut relations = relations;
        for _ in 0..CASCADE_ATTEMPTS {
            match self.meta.drop_relations(relations.clone()).await {
                Err(e) if cascade && e.sqlstate() == SqlState::DEPENDENT_OBJECTS => {
                    relations = self.meta.catalog().with_dependents(relations)
                }
                other => return other,
            }
        }
        Err(Error::new(
            ErrorKind::Conflict,
            SqlState::DEPENDENT_OBJECTS,
            "could not drop relation due to concurrent creation of dependents",
        ))
    }

    async fn change_catalog(&self, change: CatalogChange) -> Result<()> {
        self.request(MetaRequest::Catalog { change: Box::new(change) }).await.map(drop)
    }

    async fn wait_collected(&self, job: JobId, generation: u64, epoch: Epoch) -> Result<()> {
        if !self.meta.is_standalone() {
            // Uncommitted epochs are not visible on this node, and only the leader knows whether
            // they were rolled back.
            return self.wait_committed(job, generation, epoch).await;
        }
        let mut frontiers = self.meta.watch_frontiers();
        loop {
            match frontiers.borrow_and_update().jobs.get(&job) {
                None => {
                    return Err(Error::user(
                        SqlState::UNDEFINED_TABLE,
                        "the table was dropped concurrently",
                    ));
                }
                // It may have been committed before the rollback.
                Some(frontier) if frontier.generation != generation => break,
                Some(frontier) if frontier.collected >= epoch => return Ok(()),
                Some(_) => {}
            }
            // Bounded by the caller's deadline; the sender lives as long as meta does.
            if frontiers.changed().await.is_err() {
                return Err(Error::new(
                    ErrorKind::Unavailable,
                    SqlState::ADMIN_SHUTDOWN,
                    "the server is shutting down",
                ));
            }
        }
        self.wait_committed(job, generation, epoch).await
    }

    async fn wait_committed(&self, job: JobId, generation: u64, epoch: Epoch) -> Result<()> {
        if self.meta.frontiers().jobs.get(&job).is_some_and(|frontier| {
            frontier.generation == generation && frontier.committed >= epoch
        }) {
            return Ok(());
        }
        self.meta.wait_committed(job, generation, epoch, self.wait).await
    }

    async fn backup(&self) -> Result<(Arc<StoreVersion>, Vec<u8>)> {
        self.meta.backup().await
    }

    async fn request_vacuum(&self) -> Result<()> {
        self.meta.request_vacuum().await
    }

    async fn order(&self, order: NodeAdminCommand) -> Result<()> {
        match order {
            NodeAdminCommand::Drain(node) => self.meta.drain(node, self.wait).await,
            NodeAdminCommand::Remove(node) => self.meta.remove(node).await,
            NodeAdminCommand::Promote(node) => self.meta.promote(node).await,
        }
    }

    async fn flush(&self) -> Result<()> {
        self.meta.flush(self.wait).await
    }
}
