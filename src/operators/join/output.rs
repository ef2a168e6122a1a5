//! The rows that a step of a hash join emits.

use super::overflow;
use crate::state::column::NIL;
use eddyline_types::Result;

/// When a row is emitted on its own, without a partner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UnpairedOutput {
    /// The row while it matches nothing: outer joins pad it, anti joins keep it.
    Unmatched,
    /// The row while it matches something: semi joins.
    Matched,
    /// The row always, with a mark.
    Marked,
}

/// Output rows as positions in the chunk and row numbers in the other side; `NIL` means NULL
/// padding.
pub(super) struct JoinOutput {
    pub own: Vec<u32>,
    pub other: Vec<u32>,
    pub weights: Vec<i64>,
    /// Empty unless rows are marked.
    pub marks: Vec<bool>,
    unpaired: UnpairedOutput,
}

impl JoinOutput {
    pub fn new(unpaired: UnpairedOutput) -> Self {
        JoinOutput {
            own: Vec::new(),
            other: Vec::new(),
            weights: Vec::new(),
            marks: Vec::new(),
            unpaired,
        }
    }

    pub fn push(&mut self, own: u32, other: u32, weight: i64) {
        self.own.push(own);
        self.other.push(other);
        self.weights.push(weight);
    }

    /// Emits the unpaired output of a row whose match status is known.
    pub fn settled(&mut self, own: u32, other: u32, matches: bool, weight: i64) {
        match self.unpaired {
            UnpairedOutput::Unmatched if matches => {}
            UnpairedOutput::Matched if !matches => {}
            UnpairedOutput::Unmatched | UnpairedOutput::Matched => self.push(own, other, weight),
            UnpairedOutput::Marked => {
                self.push(own, other, weight);
                self.marks.push(matches);
            }
        }
    }

    /// A row of the other side that began or ceased to match.
    pub fn match_changed(&mut self, other: u32, matches: bool, weight: i64) -> Result<()> {
        self.settled(NIL, other, !matches, weight.checked_neg().ok_or_else(overflow)?);
        self.settled(NIL, other, matches, weight);
        Ok(())
    }
}
