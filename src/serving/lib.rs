//! Serving: SELECT over pinned snapshots, point reads, the rows of DML statements, and the system's tables.
//!
//! Reading order: [`engine`] (the handle), [`pin`] (which epoch of what is read), [`reader`] (rows of one relation at that epoch),
//! [`key_range`] (which part of a table a predicate needs), [`provider`] and [`query`] (DataFusion over it), [`lookup`] (point reads
//! around DataFusion), [`dml`] (what INSERT, UPDATE and DELETE write), [`changes`] (what a
//! transaction has changed and not committed), [`feed`] (what commits change, for who follows), [`held`] and [`locks`], [`cancel`], [`failure`], [`system`] (pg_catalog and friends).
//! This crate knows no SQL text of the user, sends nothing to the actors and waits for no commit: `session` does.

pub mod cancel;
pub mod changes;
pub mod conflict;
mod declared_types;
pub mod dml;
pub mod engine;
pub mod failure;
pub mod feed;
pub mod held;
mod interrupt;
pub mod key_range;
pub mod locks;
pub mod lookup;
pub mod numbers;
mod past;
pub mod pin;
mod profile;
pub mod provider;
pub mod query;
pub mod reader;
pub mod system;
#[cfg(test)]
mod testing;

pub use cancel::{Cancel, CancelReason};
pub use changes::Changes;
pub use dml::{DmlKind, DmlRequest, DmlRows};
pub use engine::{Serving, ServingConfig};
pub use held::Held;
pub use locks::{HeldHere, Owner, RowLocks};
pub use lookup::PointRead;
pub use numbers::SessionNumbers;
pub use pin::{ClusterView, Freshness, ReadPoint};
pub use profile::Profile;
pub use query::{QueryRows, QueryRun};
