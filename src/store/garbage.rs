//! Garbage collection: deleting files that no commit can name any more.
//!
//! A file is *dead* if a replicated version lacks it and that version's fence has closed its
//! writer. Death is permanent, so any step here may be delayed without bound. The order of the
//! steps matters:
//!
//! 1. List the files. Have meta advance the fence, and select the dead ones that no reader of this
//!    process has pinned.
//! 2. Advance the fence again, then read the backups. A backup that is written too late to be seen
//!    here notices that advance.
//! 3. Verify that the store is still ours. A successor then takes over after the listing, and from
//!    a backup that step 2 covers.
//! 4. Delete.

use crate::deletion::DeletionAuthority;
use crate::store::{Store, StoreInner};
use crate::{backup, garbage};
use eddyline_protocol::fence::SST_FOLDER;
use eddyline_types::Result;
use std::collections::BTreeSet;

/// The next pass deletes the rest.
pub const MAX_DELETES_PER_PASS: usize = 10_000;

/// Runs one garbage collection pass and returns the number of deleted files.
pub(crate) async fn collect(
    inner: &StoreInner,
    authority: &dyn DeletionAuthority,
) -> Result<usize> {
    let advance_fence = || {
        let version = &inner.levels().version;
        let oldest = inner.scheduler.lock().claims.oldest_base(version);
        authority.advance_fence(oldest)
    };
    let listed = inner.objects.list(SST_FOLDER).await?;
    inner.costs.lock().listed(listed.iter().map(|object| object.size_bytes).sum());
    let mut files: BTreeSet<String> = listed.into_iter().map(|object| object.name).collect();
    remove_readable(inner, &mut files);
    let mut version = inner.levels().version.clone();
    if files.iter().any(|file| version.fence.admits(file)) {
        advance_fence().await?;
        version = inner.levels().version.clone();
    }
    files.retain(|file| !version.fence.admits(file));
    // Again, because a file may have been committed just before its writer was closed.
    remove_readable(inner, &mut files);
    let mut due = inner.dead.past_grace(files, inner.config.reader_grace);
    // An idle server whose dead files all belong to backups writes nothing to the log.
    backup::remove_needed(inner, authority, &mut due).await?;
    if due.is_empty() {
        return Ok(0);
    }
    advance_fence().await?;
    backup::remove_needed(inner, authority, &mut due).await?;
    authority.verify_ownership().await?;
    let deleted: Vec<String> = due.into_iter().take(MAX_DELETES_PER_PASS).collect();
    inner.objects.delete_all(&deleted).await?;
    metrics::counter!("eddyline_store_garbage_deleted_total").increment(deleted.len() as u64);
    Ok(deleted.len())
}

/// Removes the files of the current version and of pinned ones.
fn remove_readable(inner: &StoreInner, files: &mut BTreeSet<String>) {
    for live in inner.live_files() {
        files.retain(|file| !live.contains(file));
    }
}

impl Store {
    /// Deletes files that no commit can name any more and that no reader or backup needs. Returns
    /// how many.
    pub async fn collect_garbage(&self, authority: &dyn DeletionAuthority) -> Result<usize> {
        garbage::collect(&self.inner, authority).await
    }
}
