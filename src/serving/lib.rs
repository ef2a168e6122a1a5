//! Serving: SELECT over pinned snapshots, point reads, the rows of DML statements, and the system's tables.
//!
//! Reading order: [`engine`] (the handle), [`pin`] (read points), [`reader`] (one relation at one epoch), [`key_range`] (scan pruning),
//! [`provider`] and [`query`] (DataFusion execution), `physical` (plan rewrites), [`lookup`] (point reads), [`write`](mod@write) (DML and
//! constraints), [`feed`] (change feeds), `vector_index_cache`, [`cancel`], [`failure`], [`system`] (system catalogs).
//! Handling SQL text, sending writes to the actors and waiting for commits belong to the session crate.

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
