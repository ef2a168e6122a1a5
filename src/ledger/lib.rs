//! Memory accounting for the whole process.
//!
//! [`MemoryPlan`] divides the limit. A consumer takes a [`MemoryReservation`] in the name of its
//! [`MemoryOwner`], and the [`MemoryLedger`] has the sums. Decision 0051 has the reasons.

mod group;
mod kind;
mod ledger;
mod owner;
mod plan;
mod pressure;
#[cfg(test)]
mod tests;

pub use group::GroupShare;
pub use kind::MemoryKind;
pub use ledger::{EvictableCache, LedgerEntry, MemoryLedger};
pub use owner::{MemoryOwner, MemoryReservation, OwnerName};
pub use plan::MemoryPlan;
pub use pressure::MemoryPressure;
