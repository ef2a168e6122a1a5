//! The plans of the statements that clients have prepared by name. Connections share them, and they
//! are evicted.

use crate::statement::PreparedStatement;
use eddyline_ledger::{EvictableCache, MemoryKind, MemoryLedger, MemoryReservation, OwnerName};
use eddyline_types::sql_types::UnmodifiedType;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

/// A full cache evicts this fraction of itself at once, because eviction sorts it.
const EVICTED_DIVISOR: usize = 8;

#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum PlanKey {
    Shared {
        text: Arc<str>,
        hints: Arc<[Option<UnmodifiedType>]>,
        /// The database, the login and the current role.
        names: [String; 3],
        /// A hash, which only keeps pools from replacing each other's plans.
        settings: u64,
    },
    /// A plan that depends on its session.
    Private(u64),
}

pub(crate) struct CachedPlan {
    pub prepared: Arc<PreparedStatement>,
    /// The binder evaluates `'today'`, and every day starts at a full minute.
    pub minute: u64,
    last_use: AtomicU64,
    memory: MemoryReservation,
}

#[derive(Default)]
struct CachedPlans {
    by_key: HashMap<PlanKey, Arc<CachedPlan>>,
    bytes: usize,
}

/// Holds the only lasting reference to each plan.
#[derive(Default)]
pub(crate) struct PreparedPlanCache {
    plans: Mutex<CachedPlans>,
    /// Orders uses, and numbers private plans.
    counter: AtomicU64,
}

impl PreparedPlanCache {
    pub fn new() -> Arc<Self> {
        let cache = Arc::new(PreparedPlanCache::default());
        MemoryLedger::global().add_cache(Arc::downgrade(&cache) as _);
        cache
    }

    fn next_number(&self) -> u64 {
        self.counter.fetch_add(1, Ordering::Relaxed)
    }

    pub fn private_key(&self) -> PlanKey {
        PlanKey::Private(self.next_number())
    }

    pub fn note_use(&self, plan: &CachedPlan) {
        plan.last_use.store(self.next_number(), Ordering::Relaxed);
    }

    pub fn find(&self, key: &PlanKey) -> Option<Arc<CachedPlan>> {
        let plan = self.plans.lock().by_key.get(key)?.clone();
        self.note_use(&plan);
        Some(plan)
    }

    /// Takes over a plan's memory from its client.
    pub fn insert(
        &self,
        key: PlanKey,
        mut prepared: PreparedStatement,
        role: &str,
        minute: u64,
    ) -> Arc<CachedPlan> {
        let ledger = MemoryLedger::global();
        let mut memory = ledger.owner(OwnerName::of_role(role)).reservation(MemoryKind::Plan);
        memory.record(prepared.release_memory());
        prepared.is_shared = matches!(key, PlanKey::Shared { .. });
        let limit = ledger.plan().prepared_plan_bytes();
        let excess = (self.plans.lock().bytes + memory.bytes()).saturating_sub(limit);
        if excess > 0 {
            self.evict(excess.max(limit / EVICTED_DIVISOR));
        }
        let plan = Arc::new(CachedPlan {
            prepared: Arc::new(prepared),
            minute,
            last_use: self.next_number().into(),
            memory,
        });
        self.replace(key, Some(plan.clone()));
        plan
    }

    /// Returns the old plan, so that it is dropped outside the lock.
    pub fn replace(&self, key: PlanKey, plan: Option<Arc<CachedPlan>>) -> Option<Arc<CachedPlan>> {
        let mut plans = self.plans.lock();
        plans.bytes += plan.as_ref().map_or(0, |plan| plan.memory.bytes());
        let old = match plan {
            Some(plan) => plans.by_key.insert(key, plan),
            None => plans.by_key.remove(&key),
        };
        plans.bytes -= old.as_ref().map_or(0, |old| old.memory.bytes());
        old
    }
}

impl EvictableCache for PreparedPlanCache {
    fn evict(&self, bytes: usize) -> usize {
        let mut plans = self.plans.lock();
        let age = |plan: &CachedPlan| plan.last_use.load(Ordering::Relaxed);
        let mut by_age =
            Vec::from_iter(plans.by_key.values().map(|plan| (age(plan), plan.memory.bytes())));
        by_age.sort_unstable();
        let mut sum = 0;
        let last = by_age.iter().find(|(_, size)| {
            sum += size;
            sum >= bytes
        });
        let newest = last.map_or(u64::MAX, |(used, _)| *used);
        let evicted = Vec::from_iter(plans.by_key.extract_if(|_, plan| age(plan) <= newest));
        let released = evicted.iter().map(|(_, plan)| plan.memory.bytes()).sum();
        plans.bytes -= released;
        drop(plans);
        metrics::counter!("eddyline_prepared_plan_evictions_total").increment(evicted.len() as u64);
        released
    }
}

/// A statement's reference to its plan.
#[derive(Default)]
pub(crate) struct PlanReference {
    pub plan: Weak<CachedPlan>,
    /// A private plan ends with its reference.
    pub private: Option<(Arc<PreparedPlanCache>, PlanKey)>,
}

impl Drop for PlanReference {
    fn drop(&mut self) {
        if let Some((cache, key)) = self.private.take() {
            cache.replace(key, None);
        }
    }
}
