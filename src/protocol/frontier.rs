//! Frontiers: the newest readable and the newest durable epoch of each job.

use crate::persistent::PersistentMap;
use eddyline_types::{Epoch, JobId};

/// The progress of one job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Frontier {
    /// Newest epoch that all shards have passed: what a SELECT reads.
    pub collected: Epoch,
    /// Newest epoch that survives a crash.
    pub committed: Epoch,
    /// Number of rollbacks of the job's domain. A reader that saw rolled-back rows gets SQLSTATE
    /// 40001 once.
    pub generation: u64,
}

impl Frontier {
    /// How long pending rows have waited to become visible; 0 if there are none. `newest` is the
    /// last injected barrier of a running job.
    pub fn behind_ms(&self, newest: Option<Epoch>, now_ms: u64) -> u64 {
        match newest {
            Some(newest) if newest <= self.collected => 0,
            Some(newest) => now_ms.saturating_sub(newest.millis()),
            None => now_ms.saturating_sub(self.collected.millis()),
        }
    }
}

/// The frontiers of all jobs. Only a lagging or quarantined job is behind a job that it reads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frontiers {
    pub jobs: PersistentMap<JobId, Frontier>,
}
