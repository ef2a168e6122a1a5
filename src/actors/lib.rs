//! The stream engine: the task of a shard, its actor shell, dispatch and the worker that builds domains. The sole home of actix.
//!
//! What happens to rows is in `eddyline_operators`. Reading order: [`message`], [`credit`], [`aligner`], [`dispatch`] (how rows travel); [`chain`],
//! [`expansion`], [`inlet`], [`state`], [`records`] and [`task`] (the loop of one shard); [`hub`], [`collector`], [`uploads`], [`delivery`], `embedder`, [`builder`] and [`worker`] (all shards of a node, and meta); [`exchange`] (shards of other nodes);
//! [`host`], `shard` and `arbiters` (where it runs); [`compaction`] (the store's background work).
//! Actix is known to `shard`, `arbiters` and `compaction` only.

pub mod aligner;
mod arbiters;
pub mod builder;
pub mod chain;
pub mod collector;
pub mod compaction;
pub mod credit;
pub mod delivery;
pub mod dispatch;
mod embedder;
pub mod exchange;
pub mod expansion;
pub mod figures;
pub mod host;
pub mod hub;
pub mod inlet;
pub mod memory;
mod message;
pub mod records;
mod shard;
pub mod state;
pub mod task;
pub mod uploads;
pub mod worker;

pub use compaction::{CompactionConfig, CompactorLease};
pub use credit::Budget;
pub use delivery::{OpenSink, SinkDetail};
pub use embedder::OpenEndpoint;
pub use exchange::{Directory, EXCHANGE};
pub use figures::{OperatorDetail, ShardDetail};
pub use inlet::{OpenSource, SourceOpening};
pub use worker::{SourceDetail, Worker, WorkerConfig};

#[cfg(test)]
mod tests;
