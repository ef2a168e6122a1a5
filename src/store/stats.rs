//! One node's use of the object store and of its caches.

use crate::compaction::CompactionRecord;
use crate::store::Store;
use eddyline_env::clock::{self, Instant};
use eddyline_objects::{DiskCacheStats, RequestStats};
use metrics::gauge;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::time::Duration;

/// The list prices of S3 Standard in us-east-1. Deletes are free.
const DOLLARS_PER_WRITE_OR_LIST: f64 = 5e-6;
const DOLLARS_PER_READ: f64 = 0.4e-6;
const DOLLARS_PER_BYTE_MONTH: f64 = 0.023 / (1u64 << 30) as f64;
const MONTH: Duration = Duration::from_secs(730 * 3600);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The estimate extrapolates the requests of this period.
const COST_WINDOW: Duration = Duration::from_secs(3600);
/// After this long without a listing, another node collects garbage and reports the stored bytes.
const LISTING_LIFETIME: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(crate) struct CostEstimator {
    /// Dollars spent on requests by each time.
    samples: VecDeque<(Instant, f64)>,
    listing: Option<(Instant, u64)>,
}

fn dollars(requests: &RequestStats) -> f64 {
    (requests.writes + requests.lists) as f64 * DOLLARS_PER_WRITE_OR_LIST
        + requests.reads as f64 * DOLLARS_PER_READ
}

impl CostEstimator {
    pub(crate) fn listed(&mut self, bytes: u64) {
        self.listing = Some((clock::now(), bytes));
    }

    fn stored_bytes(&self) -> Option<u64> {
        self.listing.filter(|(at, _)| at.elapsed() < LISTING_LIFETIME).map(|(_, bytes)| bytes)
    }

    fn sample(&mut self, requests: &RequestStats) {
        self.samples.push_back((clock::now(), dollars(requests)));
        self.samples.retain(|(at, _)| at.elapsed() <= COST_WINDOW);
    }

    /// 0 without samples, as for a local store.
    fn monthly_dollars(&self, requests: &RequestStats) -> f64 {
        let Some((since, spent)) = self.samples.front() else { return 0.0 };
        let storage = self.stored_bytes().unwrap_or(0) as f64 * DOLLARS_PER_BYTE_MONTH;
        (dollars(requests) - spent) * MONTH.div_duration_f64(since.elapsed().max(SAMPLE_INTERVAL))
            + storage
    }
}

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
