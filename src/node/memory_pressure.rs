//! Reconciles the ledger with the memory that the process really has, and publishes it.
//!
//! Near the limit, freed pages go back to the system at once, and large queries take turns. Above
//! it, plans and idle function engines are evicted and the block cache shrinks. If that does not
//! help, the largest reader is cancelled. Resource groups get their new limits here too.

use super::memory::status_bytes;
use eddyline_env::clock;
use eddyline_ledger::{LedgerEntry, MemoryKind, MemoryLedger, MemoryPlan, OwnerName};
use eddyline_raft_meta::MetaHandle;
use eddyline_store::Store;
use std::collections::BTreeMap;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(500);
/// While large work runs, or the process has more than half of its limit.
const SHORT_INTERVAL: Duration = Duration::from_millis(50);
/// While large work runs and it has more than three quarters.
const SHORTEST_INTERVAL: Duration = Duration::from_millis(10);
/// The allocator takes this long to return what was freed.
const RELEASE_TIME: Duration = Duration::from_millis(600);
/// Bursts of work tend to follow each other.
const PURGING_TIME: Duration = Duration::from_secs(5);
/// The block cache fills within moments, and would be full again at the next burst.
const REGROW_AFTER: Duration = Duration::from_secs(30);
/// No reader is cancelled below this. The process needs most of a smaller limit for itself.
const MIN_CANCEL_BYTES: usize = 256 << 20;

/// Runs until the future is dropped.
pub(super) async fn watch(store: Store, meta: MetaHandle) {
    let ledger = MemoryLedger::global();
    let plan = ledger.plan();
    metrics::gauge!("eddyline_memory_limit_bytes").set(plan.limit() as f64);
    let owner = ledger.owner(OwnerName::default());
    let [mut cached, mut buffered] =
        [MemoryKind::BlockCache, MemoryKind::SharedBuffer].map(|kind| owner.reservation(kind));
    let (least_cache, most_cache) = plan.block_cache_bytes();
    let mut series = LedgerSeries::default();
    let (mut exceeded_since, mut shrunk_at, mut crowded_at) = (None, None, None);
    loop {
        cached.record(store.cached_bytes());
        buffered.record(store.buffered_bytes());
        series.publish(ledger);
        for (name, share) in ledger.groups() {
            let limits = meta.catalog().resource_groups.limits_of(&name);
            share.set_limits(limits.cpu_percent, limits.memory_percent);
        }
        let is_working = ledger.work_bytes() > plan.limit() / 64;
        let used = purged_bytes(ledger, is_working, &mut crowded_at);
        let is_near = used > plan.pressure_bytes().max(MIN_CANCEL_BYTES);
        ledger.pressure.set_high(is_near);
        let ceiling = if is_near { plan.pressure_bytes() } else { plan.limit() };
        if used > ceiling {
            ledger.evict(used - ceiling);
            store.resize_block_cache(least_cache);
            shrunk_at = Some(clock::now());
        } else if used + 2 * most_cache < plan.limit()
            && shrunk_at.is_none_or(|at| at.elapsed() >= REGROW_AFTER)
        {
            store.resize_block_cache(most_cache);
        }
        if used <= plan.limit().max(MIN_CANCEL_BYTES) {
            exceeded_since = None;
        } else if exceeded_since.get_or_insert_with(clock::now).elapsed() >= RELEASE_TIME {
            ledger.revoke_largest_reader(plan.large_reader_bytes());
            exceeded_since = None;
        }
        let interval = if is_working && used > plan.limit() / 4 * 3 {
            SHORTEST_INTERVAL
        } else if is_working || used > plan.limit() / 2 {
            SHORT_INTERVAL
        } else {
            INTERVAL
        };
        clock::sleep(interval).await;
    }
}

/// The size of the process. Free pages leave it at once while it is crowded, and for a while after.
/// That costs page faults, so caches alone may come nearer to the limit than work.
fn purged_bytes(
    ledger: &MemoryLedger,
    is_working: bool,
    crowded_at: &mut Option<clock::Instant>,
) -> usize {
    let (plan, used) = (ledger.plan(), used_bytes(ledger.plan()));
    let most = if is_working { plan.limit() / 4 * 3 } else { plan.pressure_bytes() };
    if used > most.max(MIN_CANCEL_BYTES) && crowded_at.replace(clock::now()).is_none() {
        ledger.pressure.set_purging(true);
        return used_bytes(plan);
    }
    if crowded_at.take_if(|at| at.elapsed() > PURGING_TIME).is_some() {
        ledger.pressure.set_purging(false);
    }
    used
}

fn used_bytes(plan: MemoryPlan) -> usize {
    // The system can drop the pages of the program's code.
    let code = status_bytes("RssFile").unwrap_or(0).min(plan.limit() as u64 / 8);
    (status_bytes("RssAnon").unwrap_or(0) + code) as usize
}

/// The gauges of the ledger.
#[derive(Default)]
struct LedgerSeries {
    /// By kind and role. One that has become empty is set to 0 once.
    bytes: BTreeMap<(MemoryKind, String), usize>,
    published: Option<clock::Instant>,
}

impl LedgerSeries {
    fn publish(&mut self, ledger: &MemoryLedger) {
        if self.published.is_some_and(|at| at.elapsed() < INTERVAL) {
            return;
        }
        self.published = Some(clock::now());
        self.bytes.retain(|_, bytes| std::mem::take(bytes) > 0);
        for LedgerEntry { kind, owner, bytes } in ledger.entries() {
            *self.bytes.entry((kind, owner.role.unwrap_or_default())).or_default() += bytes;
        }
        for ((kind, role), bytes) in &self.bytes {
            metrics::gauge!("eddyline_memory_reserved_bytes", "kind" => kind.name(), "role" => role.clone())
                .set(*bytes as f64);
        }
        let of_kind = |kind: MemoryKind| {
            let entries = self.bytes.iter().filter(|((of, _), _)| *of == kind);
            (kind.name(), entries.map(|(_, bytes)| *bytes as u64).sum())
        };
        let parts = [MemoryKind::State, MemoryKind::BlockCache, MemoryKind::SharedBuffer];
        let process = ("process", status_bytes("VmRSS").unwrap_or(0));
        for (part, bytes) in parts.map(of_kind).into_iter().chain([process]) {
            metrics::gauge!("eddyline_memory_bytes", "component" => part).set(bytes as f64);
        }
    }
}
