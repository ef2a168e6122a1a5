//! Sums, refusals, and the order in which room is made.

use crate::{EvictableCache, MemoryKind, MemoryLedger, MemoryPlan, MemoryReservation, OwnerName};
use eddyline_types::SqlState;
use parking_lot::Mutex;
use std::sync::Arc;

const MIB: usize = 1 << 20;

/// Work may take 100 MiB of it.
fn ledger() -> Arc<MemoryLedger> {
    MemoryLedger::new(MemoryPlan::new(160 << 20))
}

fn held(ledger: &Arc<MemoryLedger>, role: &str, kind: MemoryKind, mib: usize) -> MemoryReservation {
    let mut reservation = ledger.owner(OwnerName::of_role(role)).reservation(kind);
    reservation.resize(mib * MIB).unwrap();
    reservation
}

#[test]
fn a_refusal_names_the_holders_and_changes_nothing() {
    let ledger = ledger();
    let all = [
        held(&ledger, "ann", MemoryKind::Cursor, 40),
        held(&ledger, "ann", MemoryKind::Cursor, 30),
        held(&ledger, "cat", MemoryKind::State, 500),
    ];
    let mut own = held(&ledger, "bob", MemoryKind::Query, 30);
    let error = own.resize(31 * MIB).unwrap_err();
    assert_eq!(error.sqlstate(), SqlState::OUT_OF_MEMORY);
    let detail = "Work holds 100 of 100 MiB; 70 MiB as cursor memory by another role; 30 MiB as query \
                  memory by role bob.";
    assert_eq!((error.detail(), own.bytes()), (Some(detail), 30 * MIB));
    held(&ledger, "dan", MemoryKind::Request, 0).resize(64 << 10).unwrap();
    drop((all, own));
    assert_eq!((ledger.work_bytes(), ledger.entries()), (0, vec![]));
    assert!(ledger.owners.lock().is_empty());
}

struct Cache(Mutex<Vec<MemoryReservation>>);

impl EvictableCache for Cache {
    fn evict(&self, bytes: usize) -> usize {
        let mut entries = self.0.lock();
        let kept = entries.len().saturating_sub(bytes.div_ceil(10 * MIB));
        entries.drain(kept..).map(|entry| entry.bytes()).sum()
    }
}

#[tokio::test(start_paused = true)]
async fn caches_are_evicted_before_the_largest_reader_is_revoked() {
    let ledger = ledger();
    let plans = (0..3).map(|_| held(&ledger, "ann", MemoryKind::Plan, 10));
    let cache = Arc::new(Cache(Mutex::new(plans.collect())));
    ledger.add_cache(Arc::downgrade(&cache) as _);
    let [large, small] = [50, 20].map(|mib| {
        let reader = ledger.reader(OwnerName::of_role("ann"));
        let mut reservation = reader.reservation(MemoryKind::Query);
        reservation.resize(mib * MIB).unwrap();
        eddyline_env::spawn::task(
            "reader",
            async move { (reader.revoked().await, drop(reservation)).0 },
        )
    });
    let mut own = held(&ledger, "bob", MemoryKind::Result, 15);
    assert_eq!(cache.0.lock().len(), 1);
    assert!(own.resize_or_wait(60 * MIB).await.is_err(), "it would be the largest itself");
    assert!(cache.0.lock().is_empty() && !large.is_finished());
    own.resize_or_wait(40 * MIB).await.unwrap();
    assert_eq!(large.await.unwrap().sqlstate(), SqlState::OUT_OF_MEMORY);
    assert!(!small.is_finished());
}
