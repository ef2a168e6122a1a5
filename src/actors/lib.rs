//! The stream engine: the task of a shard, its actor shell, dispatch and the worker that builds
//! domains. The sole home of actix.
//!
//! What happens to rows is in `eddyline_operators`. Reading order: [`message`], [`credit`],
//! [`aligner`], [`dispatch`] (how rows travel); [`chain`], [`expansion`], [`input`], [`state`],
//! [`error_log`] and [`task`] (the loop of one shard); [`shard_registry`], [`collector`],
//! [`uploads`], [`sink_delivery`], `external_calls`, `function_calls`, [`builder`] and [`worker`]
//! (all shards of a node, and meta); [`exchange`] (shards of other nodes); [`host`], `shard` and
//! `arbiters` (where it runs); [`compaction`] (the store's background work).
//! Actix is known to `shard`, `arbiters` and `compaction` only.

pub mod aligner;
mod arbiters;
mod backfill_throttle;
pub mod builder;
pub mod chain;
pub mod collector;
pub mod compaction;
mod connector_options;
pub mod credit;
mod delays;
mod difference;
pub mod dispatch;
mod dml;
mod dml_batch;
pub mod epoch_files;
mod error_log;
pub mod exchange;
pub mod expansion;
mod external_calls;
mod function_calls;
pub mod host;
mod inheritance;
pub mod input;
pub mod memory;
mod message;
mod shard;
pub mod shard_registry;
pub mod sink_delivery;
mod sink_progress;
mod sink_stats;
mod slowness;
pub mod state;
pub mod stats;
pub mod task;
pub mod uploads;
pub mod worker;

pub use compaction::{CompactionConfig, CompactorLease};
pub use credit::ChannelBudget;
pub use eddyline_operators::SharedSegments;
pub use exchange::{EXCHANGE, PeerDirectory};
pub use external_calls::OpenEndpoint;
pub use input::{OpenSource, SourceOpenParams};
pub use sink_delivery::{AlterSink, OpenSink, SinkDetail, SinkRequest, sink_log_end};
pub use stats::{OperatorDetail, ShardDetail};
pub use worker::{SourceDetail, StreamWorker, WorkerConfig};

#[cfg(test)]
mod tests;
