//! Approximate nearest neighbours: hierarchical navigable small world graphs (Malkov and
//! Yashunin, 2016) with a redo log.
//!
//! A [`HnswSegment`] is one graph. Its writer logs every change, and a reader that replays the log
//! has the same graph without computing a distance. Nodes are never removed: a node whose entries
//! are gone still connects others, until its segment is rebuilt.
//!
//! Reading order: `log` (the stored form), `segment` (the graph in memory), `search`, `links`,
//! `insert`, `shared`. This crate does no I/O.

mod insert;
mod links;
mod log;
mod search;
mod segment;
mod shared;
#[cfg(test)]
mod tests;

pub use insert::{SegmentWriter, vector_hash};
pub use log::{RedoLog, stamp};
pub use segment::{HnswSegment, LATEST};
pub use shared::{SharedSegment, SharedSegments};

use eddyline_types::vector::DistanceMetric;
use serde::{Deserialize, Serialize};

/// The parameters of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HnswParams {
    pub distance: DistanceMetric,
    pub dimensions: usize,
    /// Links of a node on an upper layer, at most 100. The bottom layer has twice as many.
    pub m: usize,
    /// Candidates for the links of a new node.
    pub ef_construction: usize,
}

impl HnswParams {
    fn links_on(&self, layer: u8) -> usize {
        if layer == 0 { 2 * self.m } else { self.m }
    }
}
