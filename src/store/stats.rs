//! One node's use of the object store and of its caches.

use crate::compaction::CompactionRecord;
use crate::costs::SAMPLE_INTERVAL;
use crate::store::Store;
use eddyline_env::clock;
use eddyline_objects::{DiskCacheStats, RequestStats};
use metrics::gauge;
use serde::{Deserialize, Serialize};

/// Counts are totals since the node started.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoreStats {
    pub requests: RequestStats,
    pub disk_cache: Option<DiskCacheStats>,
    pub block_cache_hits: u64,
    pub block_cache_misses: u64,
    /// The size of all SSTs, including those of backups, on the node that collects garbage.
    pub stored_bytes: Option<u64>,
    /// For this node's requests and `stored_bytes`.
    pub monthly_dollars: f64,
    pub compactions: Vec<CompactionRecord>,
}

impl Store {
    /// Exports the gauges of a remote store and samples its cost, until the future is dropped. A
    /// local store exports zeros.
    pub async fn monitor(self) {
        metrics::counter!("eddyline_object_store_throttled_total").increment(0);
        loop {
            let stats = self.stats();
            gauge!("eddyline_object_store_monthly_cost_dollars").set(stats.monthly_dollars);
            gauge!("eddyline_store_disk_cache_bytes")
                .set(stats.disk_cache.unwrap_or_default().used_bytes as f64);
            if !self.inner.objects.is_remote() {
                return;
            }
            self.inner.costs.lock().sample(&stats.requests);
            clock::sleep(SAMPLE_INTERVAL).await;
            self.inner.objects.check_disk_cache().await;
        }
    }

    pub fn stats(&self) -> StoreStats {
        let [block_cache_misses, block_cache_hits] = self.inner.context.cache.lookups();
        let requests = self.inner.objects.request_stats();
        let costs = self.inner.costs.lock();
        StoreStats {
            monthly_dollars: costs.monthly_dollars(&requests),
            requests,
            disk_cache: self.inner.objects.disk_cache_stats(),
            block_cache_hits,
            block_cache_misses,
            stored_bytes: costs.stored_bytes(),
            compactions: self.compactions(),
        }
    }
}
