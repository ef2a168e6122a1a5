//! Operators that emit several rows per input row.

use super::Expr;
use super::OperatorDescription;
use super::ValueUses;
use crate::LostState;
use serde::{Deserialize, Serialize};

/// Emits each row once for every list of expressions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpandNode {
    /// The output columns of each copy.
    pub lists: Vec<Vec<Expr>>,
}

/// Emits one row per list position; shorter lists are padded with NULL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnnestNode {
    /// Positions in the input, and whether the column is a list to take elements of.
    pub columns: Vec<(usize, bool)>,
    /// A last column has the element's number in its list, from 0.
    pub numbered: bool,
}

impl OperatorDescription for ExpandNode {
    fn name(&self) -> &'static str {
        "Expand"
    }

    fn takes_retractions(&self) -> bool {
        true
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        ValueUses::of(self.lists.iter().flatten())
    }

    fn is_row_wise(&self) -> bool {
        true
    }
}

impl OperatorDescription for UnnestNode {
    fn name(&self) -> &'static str {
        "Unnest"
    }

    fn takes_retractions(&self) -> bool {
        true
    }

    fn irrecoverable_state(&self) -> Option<LostState> {
        None
    }

    fn value_uses(&self) -> Option<ValueUses<'_>> {
        ValueUses::of([])
    }

    fn is_row_wise(&self) -> bool {
        true
    }
}
