//! Keeps the cached operator state of a node near a memory limit.
//!
//! Each shard reports its usage at every barrier. Above the limit, each evicts proportionally at
//! its next checkpoint, when its state tables hold everything evicted. Cache misses are read back
//! from them.

use crate::expansion::{JobExpansion, ShardExpansion};
use eddyline_ledger::{MemoryKind, MemoryLedger, MemoryReservation, OwnerName};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;

/// Fraction of the limit to evict down to. Eviction rewrites the retained state, so it should not
/// run at every checkpoint.
const EVICTION_TARGET: f64 = 0.75;
const IDLE_AFTER: Duration = Duration::from_millis(200);
/// Less is not worth waking a shard for.
const MIN_IDLE_BYTES: u64 = 64 << 10;

/// State memory accounting for all shards of a node.
pub struct StateMemory {
    limit: AtomicU64,
    held: AtomicU64,
    /// The process's memory limit while it is exceeded, otherwise 0.
    exceeded: AtomicU64,
    /// The process is projected to exceed it within half a second.
    is_short: AtomicBool,
    /// Wakes idle shards while the limit is exceeded.
    pressure: Notify,
    /// By job.
    expansions: Mutex<BTreeMap<String, Weak<JobExpansion>>>,
}

/// One shard's usage.
pub struct ShardMemory {
    all: Arc<StateMemory>,
    held: u64,
    reservation: MemoryReservation,
    /// What it held when it last asked for a checkpoint in order to evict.
    held_at_request: u64,
}

impl StateMemory {
    /// Memory of at most about `limit` bytes.
    pub fn new(limit: u64) -> Arc<Self> {
        Arc::new(StateMemory {
            limit: AtomicU64::new(limit),
            held: AtomicU64::new(0),
            exceeded: AtomicU64::new(0),
            is_short: AtomicBool::new(false),
            pressure: Notify::new(),
            expansions: Mutex::default(),
        })
    }

    /// In bytes, for all shards together.
    pub fn limit(&self) -> u64 {
        self.limit.load(Ordering::Relaxed)
    }

    /// Takes effect at each shard's next checkpoint, and at once in idle shards.
    pub fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes, Ordering::Relaxed);
        if self.held() > bytes {
            self.pressure.notify_waiters();
        }
    }

    /// Records the size of the process, and the one that it is projected to reach.
    pub fn note_process(&self, bytes: u64, expected_bytes: u64, limit: u64) {
        self.exceeded.store(if bytes > limit { limit } else { 0 }, Ordering::Relaxed);
        self.is_short.store(expected_bytes > limit, Ordering::Relaxed);
    }

    /// Whether the process exceeds its memory limit, or is about to.
    pub fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// The memory limit, while the process exceeds it.
    pub fn exceeded(&self) -> Option<u64> {
        Some(self.exceeded.load(Ordering::Relaxed)).filter(|limit| *limit > 0)
    }

    /// Bytes used by all shards.
    pub fn held(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }

    /// Creates the expansion tracker for a new shard of a job.
    pub fn expansion(&self, job: &str) -> ShardExpansion {
        let mut all = self.expansions.lock();
        if all.len().is_power_of_two() {
            all.retain(|_, shared| shared.strong_count() > 0);
        }
        let shared = all.get(job).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(job.to_owned(), Arc::downgrade(&shared));
        ShardExpansion::new(shared, eddyline_operators::process_memory_limit() as u64)
    }

    /// Registers a new shard.
    pub fn share(self: &Arc<Self>, owner: OwnerName) -> ShardMemory {
        let reservation = MemoryLedger::global().owner(owner).reservation(MemoryKind::State);
        ShardMemory { all: self.clone(), held: 0, reservation, held_at_request: 0 }
    }
}

impl ShardMemory {
    /// Waits until an idle shard should evict. It gets no checkpoints, so its state would otherwise
    /// crowd out that of busy ones.
    pub async fn idle_eviction(&self) {
        if self.held < MIN_IDLE_BYTES {
            return std::future::pending().await;
        }
        eddyline_env::clock::sleep(IDLE_AFTER).await;
        self.all.pressure.notified().await;
    }

    /// Whether a checkpoint is worth its cost: not if the last one has freed nothing.
    pub fn may_shrink(&mut self) -> bool {
        std::mem::replace(&mut self.held_at_request, self.held) != self.held
    }

    /// Records the shard's usage. Returns the fraction to retain; `None`: no eviction is needed.
    pub fn report(&mut self, bytes: u64) -> Option<f64> {
        self.reservation.record(bytes as usize);
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.held, bytes));
        let all = self.all.held.fetch_add(change, Ordering::Relaxed).wrapping_add(change);
        let limit = self.all.limit();
        (all > limit).then(|| limit as f64 / all as f64 * EVICTION_TARGET)
    }
}

impl Drop for ShardMemory {
    fn drop(&mut self) {
        self.all.held.fetch_sub(self.held, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_give_back_in_proportion_to_what_all_hold() {
        let memory = StateMemory::new(1000);
        let [mut a, mut b] = [(); 2].map(|()| memory.share(OwnerName::default()));
        assert_eq!((a.report(600), b.report(400)), (None, None));
        assert_eq!(b.report(1400), Some(0.375));
        assert_eq!(a.report(600), Some(0.375));
        drop(b);
        assert_eq!(a.report(1000), None);
        memory.set_limit(500);
        assert_eq!(a.report(1000), Some(0.375));
        drop(a);
        assert_eq!(memory.held(), 0);
    }
}
