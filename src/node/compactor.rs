//! The compactor's lease, which one node holds at a time, and its calls to meta.

use super::ownership::StoreOwnership;
use super::store_service::StorePool;
use eddyline_actors::CompactorLease;
use eddyline_env::clock;
use eddyline_protocol::VersionDelta;
use eddyline_protocol::node::NodeRole;
use eddyline_raft_meta::MetaHandle;
use eddyline_store::DeletionAuthority;
use eddyline_store::compaction::CompactionExecutor;
use eddyline_types::Error;
use eddyline_types::{NodeId, Result};
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Well below the lease duration.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);

/// Acquires and renews the compactor lease for this node.
pub(super) struct LeaseHolder {
    meta: MetaHandle,
    node: NodeId,
    ownership: Arc<StoreOwnership>,
    stores: Arc<StorePool>,
    /// 0: none.
    lease: AtomicU64,
    /// Work on the object store has failed since the last probe.
    is_in_doubt: AtomicBool,
}

impl LeaseHolder {
    pub(super) fn new(
        meta: MetaHandle,
        node: NodeId,
        ownership: Arc<StoreOwnership>,
        stores: Arc<StorePool>,
    ) -> Self {
        LeaseHolder {
            meta,
            node,
            ownership,
            stores,
            lease: AtomicU64::new(0),
            is_in_doubt: AtomicBool::new(false),
        }
    }

    /// Renews the lease until the future is dropped.
    pub(super) async fn keep(self: Arc<Self>) {
        loop {
            if let Err(error) = self.renew().await {
                tracing::info!(%error, "could not renew the compactor lease; retrying");
                self.lease.store(0, Ordering::Release);
            }
            clock::sleep(RENEW_INTERVAL).await;
        }
    }

    /// Has the next renewal probe the object store.
    pub(super) fn doubt_store(&self) {
        self.is_in_doubt.store(true, Ordering::Relaxed);
    }

    /// A node that cannot use the object store leaves the lease to the other compactors.
    async fn check_store(&self) -> Result<()> {
        let nodes = self.meta.nodes();
        if nodes.values().filter(|node| node.has_role(NodeRole::Compactor)).count() < 2 {
            return Ok(());
        }
        let check = async {
            self.ownership.verify().await?;
            if self.is_in_doubt.load(Ordering::Relaxed) {
                self.stores.local().objects().probe().await?;
                self.is_in_doubt.store(false, Ordering::Relaxed);
            }
            Ok(())
        };
        let late = || Err(Error::unavailable("the object store does not answer"));
        clock::timeout(2 * RENEW_INTERVAL, check).await.unwrap_or_else(late)
    }

    async fn renew(&self) -> Result<()> {
        self.check_store().await?;
        let known = self.lease.load(Ordering::Acquire);
        let granted = self.meta.lease_compactor(self.node, known).await?;
        if granted != known {
            self.lease.store(0, Ordering::Release);
            // A commit under an earlier lease may be on its way through the log. The next
            // compaction must be planned on its result.
            self.meta.settle().await?;
            self.lease.store(granted, Ordering::Release);
        }
        Ok(())
    }
}

impl CompactorLease for LeaseHolder {
    fn executor(&self) -> &dyn CompactionExecutor {
        &*self.stores
    }

    fn note_failure(&self) {
        self.doubt_store();
    }

    fn held(&self) -> Option<u64> {
        Some(self.lease.load(Ordering::Acquire))
            .filter(|lease| *lease != 0 && self.ownership.is_held())
    }

    fn commit(&self, lease: u64, delta: VersionDelta) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let written =
                delta.added.iter().filter(|(_, file)| !delta.removed.contains(&file.object));
            let written = written.map(|(_, file)| Arc::new(file.clone())).collect();
            self.stores.refill(written).await;
            // Taking a new lease settles an unknown outcome.
            self.meta
                .commit_compaction(lease, delta)
                .await
                .inspect_err(|_| self.lease.store(0, Ordering::Release))
        })
    }
}

impl DeletionAuthority for LeaseHolder {
    fn advance_fence(&self, compactions_below: u64) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.meta.advance_fence(compactions_below))
    }

    fn named_backups(&self) -> BTreeSet<String> {
        self.meta.state().store.backups.clone()
    }

    fn verify_ownership(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.ownership.verify())
    }
}
