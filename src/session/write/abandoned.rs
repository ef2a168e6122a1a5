//! A commit that was cancelled, timed out or lost its client may still take effect. Its locks are
//! held in the background until it has ended.

use crate::frontend::Frontend;
use crate::session::Session;
use eddyline_env::{clock, spawn};
use eddyline_protocol::control::DmlChanges;
use eddyline_raft_meta::MetaRequest;
use eddyline_serving::LockGuard;
use eddyline_types::{ErrorKind, ObjectId, Result};
use std::time::Duration;
use tokio::time::Instant;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// What a commit had sent when its session stopped waiting.
#[derive(Clone, Copy)]
pub(super) enum AbandonedCommit {
    /// Rows for this table, and perhaps for others in the same epoch.
    Rows { table: ObjectId, started: Instant },
    /// A commit through the gate with this token.
    Gated(u64),
    /// Only catalog changes.
    Catalog,
}

impl AbandonedCommit {
    /// Takes over the transaction's locks.
    pub fn hold_locks(self, session: &Session, locks: LockGuard) {
        let advisory = session.control.retain_advisory_locks();
        session.frontend.registry().renew_lock_owner(&session.entry);
        // In a cluster, the node that took the write keeps its locks.
        let mut local = if let LockGuard::Local(held) = locks { Some(held) } else { None };
        if local.is_none() && advisory.is_empty() {
            return;
        }
        let frontend = session.frontend.clone();
        spawn::task("locks of a write", async move {
            let _advisory = advisory;
            let mut ended = std::pin::pin!(async {
                while self
                    .wait(&frontend)
                    .await
                    .is_err_and(|error| error.kind() == ErrorKind::Cancelled)
                {
                    clock::sleep(RETRY_INTERVAL).await;
                }
            });
            if let (AbandonedCommit::Rows { started, .. }, Some(held)) = (self, &mut local) {
                if clock::timeout(
                    frontend.limits().commit_timeout.saturating_sub(started.elapsed()),
                    &mut ended,
                )
                .await
                .is_some()
                {
                    return;
                }
                held.mark_stuck();
            }
            ended.await;
        });
    }

    /// The commit may have no receipt, so a request that follows it shows when it is visible or
    /// rolled back.
    async fn wait(self, frontend: &Frontend) -> Result<()> {
        let coordinator = frontend.coordinator();
        match self {
            AbandonedCommit::Rows { table, .. } => {
                frontend.dml().wait_for_abandoned_writes().await;
                let receipt = frontend.dml().write(vec![(table, DmlChanges::default())]).await?;
                let Some((job, generation)) = receipt.jobs.first().copied() else { return Ok(()) };
                coordinator.wait_collected(job, generation, receipt.epoch).await
            }
            AbandonedCommit::Gated(token) => {
                // This aborts it, unless it is already in the meta log.
                coordinator.request(MetaRequest::CloseGate { token, changes: None }).await?;
                coordinator.request(MetaRequest::Confirm).await.map(drop)
            }
            AbandonedCommit::Catalog => coordinator.request(MetaRequest::Confirm).await.map(drop),
        }
    }
}
