//! SQL expressions: the function library, serialization in plans, and vectorized evaluation that
//! isolates failing rows.
//!
//! Reading order: [`bound`] (bound queries), [`encode`] (serialization), [`compiled`] (evaluation),
//! [`registry`] (function lookup). Scalar functions are in [`operators`], [`casts`],
//! [`assignment`], [`rounding`], [`dates`], [`intervals`], [`like`], `like_escape`,
//! [`time_windows`] and [`functions`]. Aggregates are in [`extremes`], `sums`, [`statistics`],
//! [`ordered_sets`] and [`vector_totals`]. [`windows`], [`running`] and [`aggregates`] evaluate
//! calls over a partition or group. [`guard`] short-circuits AND and OR, [`pg_types`] names types,
//! [`errors`] assigns SQLSTATEs, and [`walk`] traverses expressions and plans. [`ordering`] has the
//! sort keys of nested types, [`frames`] the window frames that DataFusion lacks, and [`rules`] the
//! optimizer rules that may run. [`cost`] estimates rows and orders joins. [`text_search`] is
//! full-text search, and [`index_terms`] what GIN indexes store. [`memory`] bounds what one batch
//! allocates, and [`unnest`] gives the rows of set-returning functions in parts. `legacy` has the
//! arithmetic that stored plans of earlier releases call. This crate does no I/O and parses no SQL.

pub mod aggregates;
pub mod assignment;
pub mod bands;
mod blocking;
pub mod bound;
pub mod cancellation;
pub mod casts;
pub mod compiled;
pub mod cost;
pub mod dates;
pub mod direct;
pub mod encode;
pub mod errors;
pub mod extremes;
pub mod frames;
pub mod functions;
pub mod guard;
pub mod index_terms;
pub mod interrupt;
pub mod intervals;
mod legacy;
pub mod let_binding;
pub mod like;
pub mod like_escape;
pub mod memory;
pub mod operators;
pub mod ordered_sets;
pub mod ordering;
pub mod pg_types;
pub mod processing_time;
mod range_frames;
pub mod range_keys;
pub mod registry;
pub mod rounding;
pub mod rules;
pub mod running;
pub mod scalar_subquery;
pub mod sealing;
pub mod sequence_calls;
pub mod statement_time;
pub mod statistics;
mod sums;
pub mod text_search;
pub mod time_frames;
pub mod time_windows;
pub mod unnest;
pub mod vector_totals;
pub mod walk;
pub mod window_limit;
pub mod windows;

pub use compiled::{CompiledExpr, RowError};
