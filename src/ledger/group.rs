//! What a resource group uses of this process.

use crate::MemoryLedger;
use eddyline_env::clock;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// A group that was idle may use its share of this time at once.
const BURST_NANOS: u64 = 100_000_000;

static CORES: LazyLock<u64> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64));

/// A percentage of 0 is no limit.
#[derive(Debug, Default)]
pub struct GroupShare {
    cpu_percent: AtomicU32,
    memory_percent: AtomicU32,
    pub(crate) work: AtomicUsize,
    /// The time at which its share will have covered what it has computed.
    covered_at_nanos: AtomicU64,
}

impl GroupShare {
    pub fn set_limits(&self, cpu_percent: Option<u32>, memory_percent: Option<u32>) {
        self.cpu_percent.store(cpu_percent.unwrap_or(0), Ordering::Relaxed);
        self.memory_percent.store(memory_percent.unwrap_or(0), Ordering::Relaxed);
    }

    pub fn has_cpu_limit(&self) -> bool {
        self.cpu_percent.load(Ordering::Relaxed) > 0
    }

    /// Counts the time for which one thread has computed.
    pub fn charge(&self, nanos: u64) {
        let percent = u64::from(self.cpu_percent.load(Ordering::Relaxed));
        if let Some(cost) = (nanos * 100).checked_div(percent * *CORES) {
            let earliest = clock::monotonic_nanos().saturating_sub(BURST_NANOS);
            self.covered_at_nanos.fetch_max(earliest, Ordering::Relaxed);
            self.covered_at_nanos.fetch_add(cost, Ordering::Relaxed);
        }
    }

    /// How long its work must pause to stay within its share.
    pub fn debt(&self) -> Option<Duration> {
        let covered_at = self.covered_at_nanos.load(Ordering::Relaxed);
        let nanos = covered_at.checked_sub(clock::monotonic_nanos());
        nanos.filter(|_| self.has_cpu_limit()).map(Duration::from_nanos)
    }

    /// What its work may hold, of a memory limit.
    pub(crate) fn work_limit(&self, limit: usize) -> Option<usize> {
        let percent = self.memory_percent.load(Ordering::Relaxed) as usize;
        (percent > 0).then_some(limit / 100 * percent)
    }
}

impl MemoryLedger {
    pub fn group(&self, name: &str) -> Arc<GroupShare> {
        self.groups.lock().entry(name.to_owned()).or_default().clone()
    }

    /// The groups that have been used, by name.
    pub fn groups(&self) -> Vec<(String, Arc<GroupShare>)> {
        self.groups.lock().iter().map(|(name, share)| (name.clone(), share.clone())).collect()
    }
}
