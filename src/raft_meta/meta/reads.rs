//! Whether this node is current. A standalone server always is.

use super::MetaHandle;
use crate::cluster::read_lease::ReadLease;
use eddyline_protocol::advisory::AdvisoryLocks;
use eddyline_types::{Error, Result};
use std::time::Duration;

/// How long a statement waits for a leader that has been missing for long.
const SHORT_WAIT: Duration = Duration::from_secs(1);

impl MetaHandle {
    /// Gets read leases when they are needed, until it is dropped.
    pub async fn keep_read_lease(self) {
        if let Some(lease) = &self.inner.read_lease {
            lease.run().await;
        }
    }

    /// Whether this node is known to show all that any node has acknowledged.
    pub fn is_current(&self) -> bool {
        self.inner.read_lease.as_ref().is_none_or(ReadLease::is_held)
    }

    /// Waits until it shows all that was acknowledged before the call, for as long as the
    /// replacement of a silent leader takes.
    pub async fn synchronize(&self) -> Result<()> {
        let Some(lease) = &self.inner.read_lease else { return Ok(()) };
        if lease.acquire(2 * self.node_timeout(), SHORT_WAIT).await {
            return Ok(());
        }
        Err(Error::unavailable("this node cannot confirm that it is up to date")
            .with_detail("It does not reach the meta leader, or has not caught up with it.")
            .with_hint(
                "Use another frontend, or start a majority of the meta nodes. SET read_consistency = stale reads what this node has.",
            ))
    }

    /// The same with a short wait, and none if the leader has been missing for longer.
    pub async fn try_synchronize(&self) -> bool {
        self.synchronize_within(SHORT_WAIT).await
    }

    /// As `synchronize`, but without any wait once the leader has been missing for that long.
    pub async fn synchronize_if_reachable(&self) -> bool {
        self.synchronize_within(2 * self.node_timeout()).await
    }

    async fn synchronize_within(&self, limit: Duration) -> bool {
        let Some(lease) = &self.inner.read_lease else { return true };
        lease.acquire(limit, Duration::ZERO).await
    }

    /// Whether every node will show all that this one has shown.
    pub fn is_published(&self) -> bool {
        self.inner.read_lease.as_ref().and_then(ReadLease::unpublished).is_none()
    }

    /// Waits until they will, which takes a third of a second at most.
    pub async fn publish(&self) {
        if let Some(lease) = &self.inner.read_lease
            && let Some(command) = lease.unpublished()
        {
            lease.publish(command).await;
        }
    }

    pub(crate) fn node_timeout(&self) -> Duration {
        self.inner.config.raft.transport.node_timeout()
    }

    pub fn advisory_locks(&self) -> AdvisoryLocks {
        self.inner.state.borrow().advisory_locks.clone()
    }
}
