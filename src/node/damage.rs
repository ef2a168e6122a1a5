//! Records damaged files in the meta log, for compaction and for the health model.

use super::compactor::LeaseHolder;
use eddyline_actors::CompactorLease;
use eddyline_env::clock;
use eddyline_raft_meta::MetaHandle;
use eddyline_store::Store;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Each check reads a whole file.
const CHECK_PAUSE: Duration = Duration::from_millis(500);
const KNOWN_FILE_PAUSE: Duration = Duration::from_secs(30);
const RECHECK_INTERVAL: Duration = Duration::from_secs(300);

fn damaged_files(meta: &MetaHandle) -> BTreeSet<String> {
    meta.version().damaged.iter().map(|(_, object)| object.clone()).collect()
}

async fn check(store: &Store, meta: &MetaHandle, object: &str) {
    let recorded = async {
        let Some(change) = store.check_damage(object).await? else { return Ok(()) };
        tracing::warn!(?change, "the damage of a file has changed; see eddy_catalog.health");
        meta.change_catalog(change.into()).await
    };
    if let Err(error) = recorded.await {
        tracing::warn!(object, %error, "could not check a file that may be damaged");
    }
    clock::sleep(CHECK_PAUSE).await;
}

/// Checks the files whose reads fail on this node, until it is dropped.
pub(super) async fn report(store: Store, meta: MetaHandle) {
    let mut checked_at = None;
    loop {
        let object = store.next_suspect().await;
        let is_known = damaged_files(&meta).contains(&object);
        // A known file may be damaged in a further table, but most reads fail on the known damage.
        if !is_known || checked_at.is_none_or(|at: clock::Instant| at.elapsed() > KNOWN_FILE_PAUSE)
        {
            check(&store, &meta, &object).await;
            checked_at = Some(clock::now());
        }
    }
}

/// Notices a damaged file that was put back from a copy.
pub(super) async fn recheck(store: Store, meta: MetaHandle, lease: Arc<LeaseHolder>) {
    loop {
        clock::sleep(RECHECK_INTERVAL).await;
        for object in damaged_files(&meta).iter().filter(|_| lease.held().is_some()) {
            check(&store, &meta, object).await;
        }
    }
}
