//! The compactions and flushes of this process between their start and their commit.
//!
//! Garbage collection keeps the fence behind them, so that their work is not wasted. Safety does
//! not depend on that: meta rejects fenced commits.

use eddyline_protocol::StoreVersion;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

/// The level that a flush claims.
pub(crate) const MEMTABLE_LEVEL: usize = usize::MAX;

/// Keeps other tasks away from some levels while it lives.
pub(crate) struct LevelClaim {
    /// The ID of the version that the task read.
    base: u64,
    levels: BTreeSet<usize>,
}

#[derive(Default)]
pub(crate) struct LevelClaims(Vec<Weak<LevelClaim>>);

impl LevelClaims {
    /// To be called before the version is read: a claim ends only after its commit is installed.
    pub(crate) fn busy_levels(&self) -> BTreeSet<usize> {
        self.0.iter().filter_map(Weak::upgrade).flat_map(|claim| claim.levels.clone()).collect()
    }

    pub(crate) fn claim(
        &mut self,
        base: &StoreVersion,
        levels: BTreeSet<usize>,
    ) -> Arc<LevelClaim> {
        let claim = Arc::new(LevelClaim { base: base.id, levels });
        self.0.retain(|other| other.strong_count() > 0);
        self.0.push(Arc::downgrade(&claim));
        claim
    }

    /// The oldest version that a task of this process, now or later, is based on.
    pub(crate) fn oldest_base(&self, current: &StoreVersion) -> u64 {
        self.0.iter().filter_map(Weak::upgrade).map(|claim| claim.base).fold(current.id, u64::min)
    }
}
