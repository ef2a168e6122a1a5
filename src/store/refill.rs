//! Cache refill: a node downloads the new files of the tables that it reads, and evicts the files
//! that compactions have replaced.

use crate::sst::read::{CACHED_WHOLE_READ, SstFile};
use crate::store::Store;
use eddyline_env::clock;
use eddyline_protocol::SstInfo;
use eddyline_types::TableId;
use futures::StreamExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const EVICTION_INTERVAL: Duration = Duration::from_secs(10);
const CONCURRENT_FILES: usize = 4;

impl Store {
    /// Caches what these files hold of recently read tables. They need not be committed yet. A
    /// failure only leaves misses.
    pub async fn refill(&self, files: &[Arc<SstInfo>]) {
        let levels = self.inner.levels();
        let mut hot_bytes: BTreeMap<TableId, u64> =
            self.inner.context.recent_reads.tables().into_iter().map(|table| (table, 0)).collect();
        for file in levels.version.files() {
            for part in &file.tables {
                hot_bytes.entry(part.table).and_modify(|bytes| *bytes += file.size_of(part).bytes);
            }
        }
        // A table that does not fit would evict the pages that are really read.
        let limit =
            self.inner.objects.disk_cache_stats().map_or(0, |cache| cache.capacity_bytes / 2);
        let is_wanted = &|file: &SstInfo, table| {
            hot_bytes
                .get(&table)
                .is_some_and(|bytes| *bytes < limit || file.size_bytes <= CACHED_WHOLE_READ)
        };
        let wanted =
            files.iter().filter(|file| file.tables.iter().any(|part| is_wanted(file, part.table)));
        let wanted: Vec<_> = wanted
            .filter(|file| limit > 0 || levels.file(&file.object).is_some())
            .map(|file| levels.open_file(file))
            .collect();
        // A stalled download must not pin files.
        drop(levels);
        let download = |file: Arc<SstFile>| async move {
            if let Err(error) = file.download(|table| is_wanted(&file.info, table)).await {
                tracing::debug!(%error, "could not refill the cache");
            }
        };
        futures::stream::iter(wanted).for_each_concurrent(CONCURRENT_FILES, download).await;
    }

    /// Keeps the caches of a remote store in step with its versions, until the future is dropped.
    pub async fn maintain_cache(self) {
        let mut changes = self.inner.level_0_files.subscribe();
        let mut known = self.inner.levels().version.levels.clone();
        loop {
            // Readers and the fence release files without a change of the file set.
            clock::timeout(EVICTION_INTERVAL, changes.changed()).await;
            let version = self.inner.levels().version.clone();
            let live = self.inner.live_files();
            self.inner
                .objects
                .retain_cached(|name| {
                    version.fence.admits(name) || live.iter().any(|files| files.contains(name))
                })
                .await;
            drop(live);
            let old: std::collections::BTreeSet<&str> =
                known.iter().flatten().map(|file| file.object.as_str()).collect();
            let added: Vec<_> = version
                .files()
                .filter(|file| !old.contains(file.object.as_str()))
                .cloned()
                .collect();
            self.refill(&added).await;
            known = version.levels.clone();
        }
    }
}
