//! Serving: SELECT over pinned snapshots, point reads, the rows of DML statements, and the system's tables.
//!
//! Reading order: [`engine`] (the handle), [`pin`] (which epoch of what is read), [`reader`] (rows of one relation at that epoch),
//! [`key_range`] (which part of a table a predicate needs), [`provider`] and [`query`] (DataFusion over it), `physical` (our changes to its plans), [`lookup`] (point reads
//! around DataFusion), [`write`](mod@write) (what writes compute and check), [`feed`] (what commits change, for who follows), [`replicas`] (graphs of vector indexes), [`cancel`], [`failure`], [`system`] (pg_catalog and friends).
//! This crate knows no SQL text of the user, sends nothing to the actors and waits for no commit: `session` does.

pub mod cancel;
pub mod direct;
pub mod engine;
pub mod failure;
pub mod feed;
mod interrupt;
pub mod key_range;
pub mod lookup;
pub mod numbers;
mod past;
mod physical;
pub mod pin;
mod profile;
pub mod provider;
pub mod query;
pub mod reader;
pub mod replicas;
pub mod system;
#[cfg(test)]
mod testing;
pub mod write;

pub use cancel::{Cancel, CancelReason};
pub use engine::{Serving, ServingConfig};
pub use lookup::PointRead;
pub use numbers::SessionNumbers;
pub use pin::{ClusterView, Freshness, ReadPoint};
pub use profile::Profile;
pub use query::{QueryRows, QueryRun};
pub use write::changes::Changes;
pub use write::held::Held;
pub use write::locks::{HeldHere, Owner, RowLocks};
pub use write::rows::{DmlRequest, DmlRows};
