//! Lets the searches of a node use the graphs of its writers, so that it needs no second copy.
//!
//! A writer's graph may be ahead of a search's epoch, or hold pages that a recovery has rolled
//! back. Stamps tell whether it has the right ones.

use crate::HnswParams;
use crate::segment::HnswSegment;
use eddyline_types::TableId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak};

/// A graph that one writer changes. It holds the lock only to apply finished records.
#[derive(Clone)]
pub struct SharedSegment(Arc<RwLock<HnswSegment>>);

impl SharedSegment {
    pub(crate) fn new(segment: HnswSegment) -> Self {
        SharedSegment(Arc::new(RwLock::new(segment)))
    }

    pub fn read(&self) -> RwLockReadGuard<'_, HnswSegment> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, HnswSegment> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// By the table of their pages and their number.
type SegmentsByLog = BTreeMap<(TableId, i64), Weak<RwLock<HnswSegment>>>;

/// The graphs that the writers of a node have in memory. It keeps none alive.
#[derive(Clone, Debug, Default)]
pub struct SharedSegments(Arc<Mutex<SegmentsByLog>>);

impl SharedSegments {
    /// Offers a graph until its writer drops it.
    pub fn publish(&self, log: (TableId, i64), graph: &SharedSegment) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, graph| graph.strong_count() > 0);
        all.insert(log, Arc::downgrade(&graph.0));
    }

    /// The writer's graph, if its first `pages` pages end with a stamp.
    pub fn find(
        &self,
        log: (TableId, i64),
        shape: HnswParams,
        pages: u32,
        stamp: u64,
    ) -> Option<SharedSegment> {
        let graph = SharedSegment(
            self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&log)?.upgrade()?,
        );
        let fits = |graph: &HnswSegment| graph.shape == shape && graph.has(pages, stamp);
        let is_usable = fits(&graph.read());
        is_usable.then_some(graph)
    }
}
