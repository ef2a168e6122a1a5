//! Streaming operators: synchronous and push-based, with no access to actors, clocks or I/O.
//!
//! Reading order: [`operator`] (the contract), [`from_plan`] (from plan to operator), [`linear`]
//! (filter, project, row id, blackhole), [`expand`] (several rows of one), [`agg`], [`join`],
//! [`ordered`], [`recursion`], [`materialize`], [`sink`], [`backfill`], [`time`], [`models`],
//! [`external`], [`functions`]; around them [`spilling`] (epochs larger than memory) and [`hold`];
//! below them [`state`] (hash tables, row arenas, table writes) and [`row_errors`].

pub mod agg;
mod arrivals;
pub mod backfill;
mod cdc;
pub mod expand;
pub mod external;

pub mod equality;
pub mod from_plan;
pub mod functions;
pub mod hold;
pub mod join;
pub mod linear;
pub mod materialize;
pub mod models;
pub mod operator;
pub mod ordered;
pub mod recursion;
pub mod row_errors;
pub mod sink;
mod sink_watch;
pub mod spilling;
pub mod state;
pub mod time;

pub use eddyline_expr::memory::limit as process_memory_limit;
pub use eddyline_hnsw::SharedSegments;
pub use external::queue::CallQueue;
pub use from_plan::{ShardSpec, chain_operator, head_operator};
pub use operator::{
    IngestEvent, MemoryAllowance, OpContext, Operator, OperatorStep, ScanCredit, StateRequest,
    StateRows,
};
pub use row_errors::nullable;
pub use sink::SinkLogProgress;
pub use sink_watch::SinkWatches;
