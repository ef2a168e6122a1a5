//! What the reads of a remote store share: a budget for prefetching, and the tables in use.

use eddyline_env::clock::{self, Instant};
use eddyline_types::TableId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The memory for all prefetched blocks of a store.
pub(crate) struct PrefetchBudget {
    pub(crate) total_bytes: usize,
    pub(crate) free_bytes: Arc<Semaphore>,
}

impl PrefetchBudget {
    pub(crate) fn new(total_bytes: usize) -> Self {
        PrefetchBudget { total_bytes, free_bytes: Arc::new(Semaphore::new(total_bytes)) }
    }
}

/// A table is refilled for this long after its last read.
const HOT_PERIOD: Duration = Duration::from_secs(600);

/// When this node last read each table.
#[derive(Default)]
pub(crate) struct RecentReads(Mutex<BTreeMap<TableId, Instant>>);

impl RecentReads {
    pub(crate) fn record(&self, table: TableId) {
        self.0.lock().insert(table, clock::now());
    }

    pub(crate) fn tables(&self) -> Vec<TableId> {
        let mut reads = self.0.lock();
        reads.retain(|_, at| at.elapsed() < HOT_PERIOD);
        reads.keys().copied().collect()
    }
}
