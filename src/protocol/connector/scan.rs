//! What a query asks of an external table.

use arrow::array::ArrayRef;
use std::ops::Bound;

/// A condition that all wanted rows meet. The table may return others too.
#[derive(Clone, Debug)]
pub enum PruningFilter {
    /// A column is not NULL, and lies between two values of its own type.
    Range(usize, Bound<ArrayRef>, Bound<ArrayRef>),
    IsNull(usize),
    /// True if it is empty.
    All(Vec<PruningFilter>),
    Any(Vec<PruningFilter>),
}

/// One scan.
#[derive(Clone, Debug)]
pub struct ExternalScan {
    pub columns: Vec<usize>,
    pub filter: PruningFilter,
}
