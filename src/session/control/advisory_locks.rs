//! The advisory locks of a cluster's sessions, as the meta log records them.
//!
//! The lock table of a compute node queues the waiters and finds deadlocks, but it ends with that
//! node. The log decides who holds a lock. The leader releases those of a frontend that it has
//! lost, whose sessions then commit nothing more and are disconnected.

use super::SessionControl;
use crate::Frontend;
use eddyline_env::{clock, random, spawn};
use eddyline_protocol::advisory::{AdvisoryChange, AdvisoryLock};
use eddyline_serving::LockGuard;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

const WATCH_INTERVAL: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a statement waits for a release, which then goes on in the background.
const RELEASE_WAIT: Duration = Duration::from_secs(2);

/// One acquisition. It is released on drop.
pub(crate) struct HeldAdvisoryLock {
    /// Its place in the lock table.
    guard: Mutex<Option<LockGuard>>,
    /// Its ID in the log.
    record: Option<(u64, Frontend)>,
}

impl HeldAdvisoryLock {
    pub fn new(guard: LockGuard) -> Self {
        HeldAdvisoryLock { guard: Mutex::new(Some(guard)), record: None }
    }

    fn forget_record(&mut self) -> Option<(u64, Frontend)> {
        let (id, frontend) = self.record.take()?;
        frontend.advisory_records().0.lock().remove(&id);
        Some((id, frontend))
    }
}

impl Drop for HeldAdvisoryLock {
    fn drop(&mut self) {
        let Some((id, frontend)) = self.forget_record() else { return };
        let guard = self.guard.get_mut().take();
        spawn::task("advisory unlock", async move {
            unlock(&frontend, vec![id]).await;
            drop(guard);
        });
    }
}

/// After a failure, [`Frontend::watch_advisory_locks`] tries again.
async fn unlock(frontend: &Frontend, ids: Vec<u64>) {
    let request = frontend.coordinator().change_catalog(AdvisoryChange::Unlock(ids).into());
    clock::timeout(RELEASE_WAIT, request).await;
}

/// Releases locks, except for those that an unfinished commit still holds.
pub(crate) async fn release(frontend: &Frontend, locks: Vec<Arc<HeldAdvisoryLock>>) {
    let mut locks = Vec::from_iter(locks.into_iter().filter_map(Arc::into_inner));
    let records = locks.iter_mut().filter_map(HeldAdvisoryLock::forget_record);
    let ids = Vec::from_iter(records.map(|(id, _)| id));
    if !ids.is_empty() {
        unlock(frontend, ids).await;
    }
}

fn lost() -> Error {
    let message = "terminating connection because its advisory lock was lost";
    Error::new(ErrorKind::Cancelled, SqlState::ADMIN_SHUTDOWN, message)
        .with_detail("The meta leader did not reach this node for longer than node_timeout.")
}

impl SessionControl {
    /// Enters a lock into the log. Returns false if another session holds it there, unless it
    /// `waits`.
    pub(crate) async fn record_advisory_lock(
        &self,
        held: &mut HeldAdvisoryLock,
        lock: AdvisoryLock,
        waits: bool,
    ) -> Result<bool> {
        let coordinator = self.frontend.coordinator();
        let records = &self.frontend.advisory_records().0;
        let id = random::next_u64();
        records.lock().insert(id, None);
        held.record = Some((id, self.frontend.clone()));
        loop {
            coordinator.synchronize().await?;
            match coordinator.change_catalog(AdvisoryChange::Lock(id, lock.clone()).into()).await {
                Ok(()) => break,
                Err(error) if error.kind() == ErrorKind::Conflict && !waits => return Ok(false),
                // The request can be repeated.
                Err(error)
                    if error.kind() == ErrorKind::Conflict
                        || error.sqlstate() == SqlState("08007") => {}
                Err(error) => return Err(error),
            }
            clock::sleep(POLL_INTERVAL).await;
            while waits
                && coordinator.advisory_locks().values().any(|held| held.conflicts_with(&lock))
            {
                clock::sleep(POLL_INTERVAL).await;
            }
        }
        records.lock().insert(id, Some(self.entry.clone()));
        Ok(true)
    }

    /// The IDs of the session's locks in the log.
    pub(crate) fn recorded_advisory_locks(&self) -> Vec<u64> {
        let locks = self.retain_advisory_locks();
        locks.iter().filter_map(|held| Some(held.record.as_ref()?.0)).collect()
    }

    /// Ends the session if it is known to have lost one.
    pub(crate) fn check_advisory_locks(&self) -> Result<()> {
        let is_held = |id: &u64| self.frontend.coordinator().advisory_locks().contains_key(id);
        if self.recorded_advisory_locks().iter().all(is_held) {
            return Ok(());
        }
        self.entry.inbox().end(lost());
        Err(lost())
    }
}

impl Frontend {
    /// Disconnects sessions that have lost a lock, and releases the locks of this node that no
    /// session holds. Runs until it is dropped.
    pub async fn watch_advisory_locks(self) {
        loop {
            clock::sleep(WATCH_INTERVAL).await;
            let mut orphans = Vec::new();
            {
                let records = self.advisory_records().0.lock();
                let logged = self.coordinator().advisory_locks();
                let missing = records.iter().filter(|(id, _)| !logged.contains_key(id));
                missing
                    .filter_map(|(_, entry)| entry.as_ref())
                    .for_each(|entry| entry.terminate_with(lost()));
                let own = logged.iter().filter(|(_, lock)| lock.node == self.node());
                orphans.extend(own.map(|(id, _)| *id).filter(|id| !records.contains_key(id)));
            }
            if !orphans.is_empty() {
                unlock(&self, orphans).await;
            }
        }
    }
}
