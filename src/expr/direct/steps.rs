//! The steps of a direct plan, as the plan cache compares them and EXPLAIN prints them.

use std::fmt;

/// How a step finds the rows of a relation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessPath {
    KeyLookup,
    RangeScan,
    LookupJoin,
    LeftLookupJoin,
    VectorIndexScan,
    GinIndexScan,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirectStep {
    /// `by` names the key columns or the index.
    Read { path: AccessPath, relation: String, by: String },
    /// A scan of a relation that has at most so many rows.
    Scan { relation: String, max_rows: usize },
    /// An operator over the deeper steps that follow.
    Operator(&'static str),
}

impl fmt::Display for DirectStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read { path, relation, by } => {
                let path = match path {
                    AccessPath::KeyLookup => "Key lookup",
                    AccessPath::RangeScan => "Range scan",
                    AccessPath::LookupJoin => "Lookup join",
                    AccessPath::LeftLookupJoin => "Left lookup join",
                    AccessPath::VectorIndexScan => "Vector index scan",
                    AccessPath::GinIndexScan => "GIN index scan",
                };
                write!(f, "{path}: {relation} by {by}")
            }
            Self::Scan { relation, max_rows } => {
                write!(f, "Scan: {relation}, if it has at most {max_rows} rows")
            }
            Self::Operator(name) => f.write_str(name),
        }
    }
}
