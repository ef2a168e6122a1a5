//! Memory of operator state: what all shards of a node hold together stays near a limit.
//!
//! A shard tells what it holds at every barrier. When all hold too much, each gives its part back at its next checkpoint: then its tables have all that it
//! forgets. What is needed again is read from them.

use crate::expansion::{Expansion, JobExpansion};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

/// What is left of the limit after an eviction: it costs a copy of what stays, so it should not be needed at every checkpoint.
const LEFT: f64 = 0.75;

/// All shards of a node.
pub struct StateMemory {
    limit: AtomicU64,
    held: AtomicU64,
    /// The limit of the whole process while it holds more, or 0.
    exceeded: AtomicU64,
    /// By job.
    expansions: Mutex<BTreeMap<String, Weak<JobExpansion>>>,
}

/// One shard's part.
pub struct Share {
    all: Arc<StateMemory>,
    held: u64,
}

impl StateMemory {
    /// Memory of at most about `limit` bytes.
    pub fn new(limit: u64) -> Arc<Self> {
        Arc::new(StateMemory {
            limit: AtomicU64::new(limit),
            held: AtomicU64::new(0),
            exceeded: AtomicU64::new(0),
            expansions: Mutex::default(),
        })
    }

    /// What all shards may hold together.
    pub fn limit(&self) -> u64 {
        self.limit.load(Ordering::Relaxed)
    }

    /// Changes it; shards that hold too much then give it back at their next checkpoints.
    pub fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes, Ordering::Relaxed);
    }

    /// Says which limit the whole process is past or about to pass, if any.
    pub fn set_exceeded(&self, limit: Option<u64>) {
        self.exceeded.store(limit.unwrap_or(0), Ordering::Relaxed);
    }

    /// See [`StateMemory::set_exceeded`].
    pub fn exceeded(&self) -> Option<u64> {
        Some(self.exceeded.load(Ordering::Relaxed)).filter(|limit| *limit > 0)
    }

    /// What all shards hold.
    pub fn held(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }

    /// What watches the expansion of input chunks in a new shard of a job.
    pub fn expansion(&self, job: &str) -> Expansion {
        let mut all = self.expansions.lock();
        all.retain(|_, shared| shared.strong_count() > 0);
        let shared = all.get(job).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(job.to_owned(), Arc::downgrade(&shared));
        Expansion::new(shared, eddyline_operators::process_memory_limit() as u64)
    }

    /// The part of a new shard, which holds nothing yet.
    pub fn share(self: &Arc<Self>) -> Share {
        Share { all: self.clone(), held: 0 }
    }
}

impl Share {
    /// Takes note of what the shard holds. The share of it that may stay; `None`: all.
    pub fn tell(&mut self, bytes: u64) -> Option<f64> {
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.held, bytes));
        let all = self.all.held.fetch_add(change, Ordering::Relaxed).wrapping_add(change);
        let limit = self.all.limit();
        (all > limit).then(|| limit as f64 / all as f64 * LEFT)
    }
}

impl Drop for Share {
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
        let (mut a, mut b) = (memory.share(), memory.share());
        assert_eq!((a.tell(600), b.tell(400)), (None, None));
        assert_eq!(b.tell(1400), Some(0.375));
        assert_eq!(a.tell(600), Some(0.375));
        drop(b);
        assert_eq!(a.tell(1000), None);
        memory.set_limit(500);
        assert_eq!(a.tell(1000), Some(0.375));
        drop(a);
        assert_eq!(memory.held(), 0);
    }
}
