//! What garbage collection and backups share: who may delete, and what they remember of files.

use eddyline_env::clock;
use eddyline_types::Result;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Decides what garbage collection may delete.
///
/// # Contract
/// An error, including a timeout, means that the outcome is unknown. Nothing is deleted then.
pub trait DeletionAuthority: Send + Sync {
    /// Durably closes all checkpoints that are not in flight, and compactions of versions below the
    /// given id. Returns when the version that records it is installed in this store.
    fn advance_fence(&self, compactions_below: u64) -> BoxFuture<'_, Result<()>>;

    /// The named backups that must exist, whatever a listing says.
    fn named_backups(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    /// Succeeds only if, at some moment during the call, no other server had taken over the object
    /// store.
    fn verify_ownership(&self) -> BoxFuture<'_, Result<()>>;
}

/// When each dead file was first seen dead, on the monotonic clock.
#[derive(Default)]
pub(crate) struct DeadFiles(Mutex<BTreeMap<String, clock::Instant>>);

impl DeadFiles {
    pub(crate) fn past_grace(&self, dead: BTreeSet<String>, grace: Duration) -> BTreeSet<String> {
        let (mut seen, now) = (self.0.lock(), clock::now());
        seen.retain(|file, _| dead.contains(file));
        dead.into_iter()
            .filter(|file| now.duration_since(*seen.entry(file.clone()).or_insert(now)) >= grace)
            .collect()
    }
}

/// Fails if another server has taken over the object store.
pub type OwnershipCheck = Box<dyn Fn() -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// The hashed names of the files that each backup needs. A collision only keeps garbage.
#[derive(Default)]
pub(crate) struct BackupFileCache(pub Mutex<BTreeMap<String, Arc<[u64]>>>);
