//! The sums of all reservations, and the ways to make room.

use crate::owner::OwnerState;
use crate::{GroupShare, MemoryKind, MemoryOwner, MemoryPlan, MemoryPressure, OwnerName};
use eddyline_types::{Error, ErrorKind, SqlState};
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Weak};

/// How many holders an error names.
const NAMED_HOLDERS: usize = 3;

/// Reserved memory that can be made again.
pub trait EvictableCache: Send + Sync {
    /// Releases about `bytes` of what was used least recently, and returns how much it has.
    fn evict(&self, bytes: usize) -> usize;
}

/// What the owners of one name hold of one kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedgerEntry {
    pub kind: MemoryKind,
    pub owner: OwnerName,
    pub bytes: usize,
}

pub struct MemoryLedger {
    limit: AtomicUsize,
    /// The sum of the kinds that are work.
    pub(crate) work: AtomicUsize,
    last_owner: AtomicU64,
    pub(crate) owners: Mutex<BTreeMap<u64, Weak<OwnerState>>>,
    caches: Mutex<Vec<Weak<dyn EvictableCache>>>,
    pub(crate) groups: Mutex<BTreeMap<String, Arc<GroupShare>>>,
    pub pressure: MemoryPressure,
}

pub(crate) fn mib(bytes: usize) -> usize {
    bytes.div_ceil(1 << 20)
}

impl MemoryLedger {
    pub fn new(plan: MemoryPlan) -> Arc<Self> {
        Arc::new(MemoryLedger {
            limit: plan.limit().into(),
            work: 0.into(),
            last_owner: 0.into(),
            owners: Mutex::default(),
            caches: Mutex::default(),
            groups: Mutex::default(),
            pressure: MemoryPressure::default(),
        })
    }

    /// The ledger of this process. It has no limit until a node starts.
    pub fn global() -> &'static Arc<Self> {
        static GLOBAL: LazyLock<Arc<MemoryLedger>> =
            LazyLock::new(|| MemoryLedger::new(MemoryPlan::UNLIMITED));
        &GLOBAL
    }

    pub fn plan(&self) -> MemoryPlan {
        MemoryPlan::new(self.limit.load(Ordering::Relaxed) as u64)
    }

    pub fn set_plan(&self, plan: MemoryPlan) {
        self.limit.store(plan.limit(), Ordering::Relaxed);
    }

    /// The sum of the kinds that [are work](MemoryKind::is_work).
    pub fn work_bytes(&self) -> usize {
        self.work.load(Ordering::Relaxed)
    }

    pub fn owner(self: &Arc<Self>, name: OwnerName) -> MemoryOwner {
        self.register(name, false)
    }

    /// An owner that gives up its memory when it is [revoked](MemoryOwner::revoked).
    pub fn reader(self: &Arc<Self>, name: OwnerName) -> MemoryOwner {
        self.register(name, true)
    }

    fn register(self: &Arc<Self>, name: OwnerName, is_reader: bool) -> MemoryOwner {
        let id = self.last_owner.fetch_add(1, Ordering::Relaxed);
        let state = Arc::new(OwnerState::new(self.clone(), id, name, is_reader));
        self.owners.lock().insert(id, Arc::downgrade(&state));
        MemoryOwner(state)
    }

    /// Caches are evicted in the order in which they were added.
    pub fn add_cache(&self, cache: Weak<dyn EvictableCache>) {
        let mut caches = self.caches.lock();
        caches.retain(|known| known.strong_count() > 0);
        caches.push(cache);
    }

    /// Evicts about `bytes` from the caches, and returns how much they have released.
    pub fn evict(&self, bytes: usize) -> usize {
        let caches = self.caches.lock().clone();
        let mut released = 0;
        for cache in caches.iter().filter_map(Weak::upgrade) {
            if released < bytes {
                released += cache.evict(bytes - released);
            }
        }
        released
    }

    /// Not under the lock, which the last reference to an owner takes.
    fn live_owners(&self) -> Vec<Arc<OwnerState>> {
        let owners = Vec::from_iter(self.owners.lock().values().cloned());
        owners.iter().filter_map(Weak::upgrade).collect()
    }

    /// Revokes the reader that holds the most, if that is more than `bytes`. One that is revoked
    /// and has not let go yet spares the others.
    pub fn revoke_largest_reader(&self, bytes: usize) {
        let readers = self.live_owners().into_iter().filter(|owner| owner.is_reader);
        let largest = readers.max_by_key(|reader| reader.bytes());
        if let Some(reader) = largest.filter(|reader| reader.bytes() > bytes) {
            let what =
                format!("canceling the largest reader, which holds {} MiB", mib(reader.bytes()));
            reader.revoke(self.out_of_memory(&what, &reader.name));
        }
    }

    /// All that is held, the largest first.
    pub fn entries(&self) -> Vec<LedgerEntry> {
        let owners = self.live_owners();
        let mut sums: BTreeMap<(MemoryKind, &OwnerName), usize> = BTreeMap::new();
        for owner in &owners {
            for kind in MemoryKind::ALL {
                let bytes = owner.held[kind as usize].load(Ordering::Relaxed);
                if bytes > 0 {
                    *sums.entry((kind, &owner.name)).or_default() += bytes;
                }
            }
        }
        let entry = |((kind, owner), bytes): ((MemoryKind, &OwnerName), usize)| LedgerEntry {
            kind,
            owner: owner.clone(),
            bytes,
        };
        let mut entries = Vec::from_iter(sums.into_iter().map(entry));
        entries.sort_by_key(|entry| Reverse(entry.bytes));
        entries
    }

    /// A sentence for `viewer` about those who hold the most work memory. It names no other role.
    pub fn largest_holders(&self, viewer: &OwnerName) -> String {
        let entries = self.entries();
        let largest = entries.iter().filter(|entry| entry.kind.is_work()).take(NAMED_HOLDERS);
        let named = largest.map(|LedgerEntry { kind, owner, bytes }| {
            let is_other = owner.role.is_some() && owner.role != viewer.role;
            let owner = if is_other { "another role".to_owned() } else { owner.to_string() };
            format!("; {} MiB as {} memory by {owner}", mib(*bytes), kind.name())
        });
        let (held, limit) = (mib(self.work_bytes()), mib(self.plan().work_bytes()));
        format!("Work holds {held} of {limit} MiB{}.", String::from_iter(named))
    }

    pub(crate) fn out_of_memory(&self, what: &str, viewer: &OwnerName) -> Error {
        Error::new(
            ErrorKind::Unavailable,
            SqlState::OUT_OF_MEMORY,
            format!("out of memory: {what}"),
        )
        .with_detail(self.largest_holders(viewer))
        .with_hint("See eddy_catalog.memory. Try again later, or raise memory_limit.")
    }
}
