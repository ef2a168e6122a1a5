//! Tracks a domain's in-flight barriers and the shards that have acknowledged them.
//!
//! Does no I/O and runs under the registry's lock. Invariant: every barrier is reported once, in
//! order, and none after a failure.

use crate::message::InjectedBarrier;
use eddyline_types::{Epoch, JobId, ShardId};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// A barrier in flight.
struct UncollectedBarrier {
    injected: Arc<InjectedBarrier>,
    jobs: Arc<[JobId]>,
    /// Shards that have not acknowledged it.
    shards: BTreeSet<ShardId>,
    rows: u64,
}

/// A barrier that all shards have passed.
pub struct CollectedBarrier {
    pub injected: Arc<InjectedBarrier>,
    /// Jobs that it was injected into.
    pub jobs: Arc<[JobId]>,
    /// Rows that entered the domain in its epoch.
    pub rows: u64,
}

/// Collects the barrier acknowledgements of one domain on this node.
pub struct BarrierCollector {
    /// The build that it belongs to.
    pub attempt: u64,
    failed: bool,
    pending: VecDeque<UncollectedBarrier>,
    /// The last barrier that was injected.
    pub newest: Epoch,
}

impl BarrierCollector {
    pub fn new(attempt: u64) -> Self {
        BarrierCollector { attempt, failed: false, pending: VecDeque::new(), newest: Epoch::ZERO }
    }

    /// Registers an injected barrier. Returns it at once if `shards` is empty and no earlier
    /// barrier is pending.
    pub fn expect(
        &mut self,
        injected: Arc<InjectedBarrier>,
        jobs: Arc<[JobId]>,
        shards: BTreeSet<ShardId>,
    ) -> Vec<CollectedBarrier> {
        self.newest = injected.barrier.epoch;
        self.pending.push_back(UncollectedBarrier { injected, jobs, shards, rows: 0 });
        self.complete()
    }

    /// Records a shard's acknowledgement; returns the barriers that are now complete.
    pub fn passed(&mut self, epoch: Epoch, shard: ShardId, rows: u64) -> Vec<CollectedBarrier> {
        if let Some(pending) = self.pending.iter_mut().find(|p| p.injected.barrier.epoch == epoch)
            && pending.shards.remove(&shard)
        {
            pending.rows += rows;
        }
        self.complete()
    }

    /// Marks the domain as failed; returns `true` the first time.
    pub fn fail(&mut self) -> bool {
        self.pending.clear();
        !std::mem::replace(&mut self.failed, true)
    }

    pub fn is_failed(&self) -> bool {
        self.failed
    }

    /// Number of uncollected barriers.
    pub fn in_flight(&self) -> usize {
        self.pending.len()
    }

    fn complete(&mut self) -> Vec<CollectedBarrier> {
        let mut done = Vec::new();
        while !self.failed && self.pending.front().is_some_and(|p| p.shards.is_empty()) {
            let Some(UncollectedBarrier { injected, jobs, rows, .. }) = self.pending.pop_front()
            else {
                break;
            };
            done.push(CollectedBarrier { injected, jobs, rows });
        }
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eddyline_protocol::{Barrier, BarrierKind};
    use eddyline_types::{DomainId, FragmentId};

    fn injected(epoch: u64) -> Arc<InjectedBarrier> {
        let barrier = Barrier {
            domain: DomainId(1),
            epoch: Epoch(epoch),
            prev: Epoch(epoch - 1),
            term: 1,
            kind: BarrierKind::Plain,
            mutation: None,
            held: Vec::new(),
        };
        Arc::new(InjectedBarrier { attempt: 1, barrier, injected_nanos: 0 })
    }

    fn epochs(done: Vec<CollectedBarrier>) -> Vec<(u64, u64)> {
        done.into_iter().map(|c| (c.injected.barrier.epoch.0, c.rows)).collect()
    }

    #[test]
    fn barriers_are_answered_once_in_order_and_never_after_a_failure() {
        let shard = |index| ShardId { fragment: FragmentId(1), index };
        let both = || BTreeSet::from([shard(0), shard(1)]);
        let mut c = BarrierCollector::new(1);
        let jobs: Arc<[JobId]> = [JobId(1)].into();
        assert!(c.expect(injected(1), jobs.clone(), both()).is_empty());
        assert!(c.expect(injected(2), jobs.clone(), both()).is_empty());
        assert_eq!(epochs(c.passed(Epoch(1), shard(0), 5)), []);
        assert_eq!(epochs(c.passed(Epoch(1), shard(0), 5)), [], "who reports twice counts once");
        assert_eq!(epochs(c.passed(Epoch(2), shard(0), 1)), []);
        assert_eq!(epochs(c.passed(Epoch(1), shard(1), 6)), [(1, 11)]);
        assert_eq!(epochs(c.passed(Epoch(2), shard(1), 0)), [(2, 1)]);
        assert_eq!(
            epochs(c.expect(injected(3), jobs.clone(), BTreeSet::new())),
            [(3, 0)],
            "no shards: nothing to wait for"
        );
        assert!(c.expect(injected(4), jobs, both()).is_empty());
        assert!(c.fail());
        assert!(!c.fail());
        assert_eq!(epochs(c.passed(Epoch(4), shard(0), 0)), []);
    }
}
