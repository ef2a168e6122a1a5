//! The one compaction of this process between its start and its commit.
//!
//! Garbage collection keeps the fence behind it, so that its work is not wasted. Safety does not depend on that: meta rejects fenced commits.

use crate::levels::OpenVersion;
use eddyline_protocol::{StoreVersion, VersionDelta};
use parking_lot::Mutex;
use std::sync::Arc;

/// The compaction in flight, if any.
#[derive(Default)]
pub(crate) struct PendingCompaction(Mutex<Option<InFlightCompaction>>);

struct InFlightCompaction {
    /// The id of the version that it read.
    base: u64,
    /// A file that its commit removes; `None` while it runs.
    input: Option<String>,
}

/// Ends the compaction when dropped, unless it waits for its commit.
pub(crate) struct CompactionGuard<'a>(Option<&'a PendingCompaction>);

impl PendingCompaction {
    /// Starts a compaction of the `current` version, unless another is in flight.
    pub(crate) fn start(&self, current: impl FnOnce() -> Arc<OpenVersion>) -> Option<(CompactionGuard<'_>, Arc<OpenVersion>)> {
        let mut slot = self.0.lock();
        let levels = current();
        if slot.as_ref().is_some_and(|other| other.can_commit(&levels.version)) {
            return None;
        }
        *slot = Some(InFlightCompaction { base: levels.version.id, input: None });
        Some((CompactionGuard(Some(self)), levels))
    }

    /// Stops waiting for the commit.
    pub(crate) fn abandon(&self) {
        self.0.lock().take_if(|compaction| compaction.input.is_some());
    }

    /// The oldest version that a compaction of this process, now or later, is based on.
    pub(crate) fn oldest_base(&self, current: &StoreVersion) -> u64 {
        self.0.lock().as_ref().filter(|c| c.can_commit(current)).map_or(current.id, |c| c.base.min(current.id))
    }
}

impl InFlightCompaction {
    fn can_commit(&self, version: &StoreVersion) -> bool {
        self.input.as_ref().is_none_or(|input| version.files().any(|file| file.object == *input))
    }
}

impl CompactionGuard<'_> {
    /// The compaction stays in flight until its delta is installed or abandoned. One that only moves files has nothing to protect.
    pub(crate) fn await_commit(mut self, delta: &VersionDelta) {
        let input = delta.removed.iter().find(|name| delta.added.iter().all(|(_, file)| file.object != **name));
        if let Some(pending) = self.0.take_if(|_| input.is_some())
            && let Some(compaction) = pending.0.lock().as_mut()
        {
            compaction.input = input.cloned();
        }
    }
}

impl Drop for CompactionGuard<'_> {
    fn drop(&mut self) {
        if let Some(pending) = self.0 {
            *pending.0.lock() = None;
        }
    }
}
