//! The memory pool that all queries share, and each query's part of it in the ledger.

use datafusion::common::{Result, resources_err};
use datafusion::execution::memory_pool::{
    FairSpillPool, MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation,
};
use eddyline_ledger::{MemoryKind, MemoryOwner};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A sort, the merge of its spills and the operator that reads it each get a part of a divided pool.
const DIVIDED_PARTS: usize = 3;

/// A fair pool that the final merge of a sort may overdraw by half.
///
/// Each partition's merge of spilled runs reserves all that it can get, at twice its real size. The
/// merge of the partitions needs a few batches more, cannot spill, and asks for them after it has
/// returned rows, when the query can no longer restart.
#[derive(Debug)]
pub(crate) struct QueryMemoryPool {
    fair: FairSpillPool,
    ceiling: usize,
}

impl QueryMemoryPool {
    pub(crate) fn new(bytes: usize) -> Self {
        QueryMemoryPool {
            fair: FairSpillPool::new(bytes),
            ceiling: bytes.saturating_add(bytes / 2),
        }
    }
}

impl std::fmt::Display for QueryMemoryPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.fair.fmt(f)
    }
}

impl MemoryPool for QueryMemoryPool {
    fn name(&self) -> &str {
        self.fair.name()
    }

    fn register(&self, consumer: &MemoryConsumer) {
        self.fair.register(consumer);
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        self.fair.unregister(consumer);
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        self.fair.grow(reservation, additional);
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        self.fair.shrink(reservation, shrink);
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        if reservation.consumer().name().starts_with("SortPreservingMergeExec")
            && self.reserved() + additional <= self.ceiling
        {
            self.grow(reservation, additional);
            return Ok(());
        }
        self.fair.try_grow(reservation, additional)
    }

    fn reserved(&self) -> usize {
        self.fair.reserved()
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.fair.memory_limit()
    }
}

/// The shared pool as one query uses it. An operator that the ledger refuses spills, as it does when
/// the pool is full.
#[derive(Debug)]
pub(crate) struct OwnedMemoryPool {
    shared: Arc<dyn MemoryPool>,
    held: Mutex<eddyline_ledger::MemoryReservation>,
    owner: MemoryOwner,
    is_divided: AtomicBool,
}

impl OwnedMemoryPool {
    pub(crate) fn new(shared: Arc<dyn MemoryPool>, owner: &MemoryOwner) -> Self {
        OwnedMemoryPool {
            shared,
            owner: owner.clone(),
            held: Mutex::new(owner.reservation(MemoryKind::Query)),
            is_divided: AtomicBool::new(false),
        }
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.held.lock().bytes()
    }

    /// Limits each operator to a part of the pool. Returns `false` if it has done so before.
    pub(crate) fn divide(&self) -> bool {
        !self.is_divided.swap(true, Ordering::Relaxed)
    }

    /// Whether an operator has to do without more, although the pool may have it.
    fn withholds(&self, reservation: &MemoryReservation, additional: usize) -> bool {
        let ledger = self.owner.ledger();
        let exceeds_part = matches!(self.shared.memory_limit(), MemoryLimit::Finite(all)
            if reservation.size() + additional > all / DIVIDED_PARTS);
        exceeds_part && self.is_divided.load(Ordering::Relaxed)
            || ledger.pressure.is_high()
                && reservation.consumer().can_spill()
                && reservation.size() > ledger.plan().large_reader_bytes()
    }
}

impl std::fmt::Display for OwnedMemoryPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(&self.shared, f)
    }
}

impl MemoryPool for OwnedMemoryPool {
    fn name(&self) -> &str {
        self.shared.name()
    }

    fn register(&self, consumer: &MemoryConsumer) {
        self.shared.register(consumer);
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        self.shared.unregister(consumer);
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        self.shared.grow(reservation, additional);
        let mut held = self.held.lock();
        let bytes = held.bytes() + additional;
        held.record(bytes);
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        self.shared.shrink(reservation, shrink);
        let mut held = self.held.lock();
        let bytes = held.bytes() - shrink;
        held.record(bytes);
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        if !self.withholds(reservation, additional) {
            self.shared.try_grow(reservation, additional)?;
            let mut held = self.held.lock();
            let bytes = held.bytes() + additional;
            if held.try_resize(bytes) {
                return Ok(());
            }
            self.shared.shrink(reservation, additional);
        }
        resources_err!("{} could not reserve {additional} bytes.", reservation.consumer().name())
    }

    /// What its resource group may not use counts as reserved, so that a join spills in time.
    fn reserved(&self) -> usize {
        let unavailable = match (self.owner.group_memory(), self.shared.memory_limit()) {
            (Some((held, limit)), MemoryLimit::Finite(all)) => {
                all.saturating_sub(limit.saturating_sub(held))
            }
            _ => 0,
        };
        self.shared.reserved().max(unavailable)
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.shared.memory_limit()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_final_merge_overdraws_a_full_pool() {
        let pool: Arc<dyn MemoryPool> = Arc::new(QueryMemoryPool::new(100));
        let [runs, last] = ["ExternalSorterMerge[0]", "SortPreservingMergeExec[0]"]
            .map(|name| MemoryConsumer::new(name).register(&pool));
        runs.try_grow(100).unwrap();
        assert!(runs.try_grow(1).is_err());
        last.try_grow(50).unwrap();
        assert!(last.try_grow(1).is_err());
    }
}
