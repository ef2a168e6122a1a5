//! Serving: SELECT over pinned snapshots, point reads, and the rows of DML statements.
//!
//! Reading order: [`engine`] (the handle), [`pin`] (read points), [`reader`] (one relation at one
//! epoch), [`key_range`] (scan pruning), [`provider`] and [`query`] (DataFusion execution),
//! `physical` (plan rewrites), [`lookup`] (point reads), [`write`](mod@write) (DML and
//! constraints), [`feed`] (change feeds), `vector_index_cache`, `term_index`, [`cancel`],
//! [`failure`]. Handling SQL text, sending writes to the actors and waiting for commits belong to
//! the session crate.

mod attempts;
pub mod cancel;
mod cost;
pub mod direct;
pub mod engine;
pub mod failure;
pub mod feed;
mod interrupt;
pub mod key_range;
pub mod lookup;
mod memory_pool;
mod physical;
pub mod pin;
mod profile;
pub mod provider;
pub mod query;
pub mod reader;
mod result_queue;
pub mod sequences;
pub mod statistics;
pub mod step_result;
mod term_index;
#[cfg(test)]
mod testing;
mod time_travel;
pub mod vector_index_cache;
pub mod write;

pub use cancel::{CancelReason, CancelToken};
pub use eddyline_hnsw::SharedSegments;
pub use engine::{ServingConfig, ServingEngine};
pub use lookup::PointRead;
pub use pin::{ClusterView, ReadFreshness, ReadPoint};
pub use profile::QueryProfile;
pub use query::{QueryRows, QueryRun};
pub use sequences::SessionSequences;
pub use write::changes::WriteSet;
pub use write::lock_guard::LockGuard;
pub use write::locks::{LocalLockGuard, LockOwner, RowLocks};
pub use write::rows::{DmlExecution, DmlRows};
