//! SQL scalar expressions: DataFusion's functions and ours, encoded in plans, compiled over chunks, evaluated so that a poison row harms only itself.
//!
//! Reading order: [`bound`] (what the SQL front end hands to the serving engine), [`encode`] (bytes in plans), [`compiled`]
//! (evaluation over batches), [`registry`] (which functions exist), [`operators`], [`casts`], [`rounding`],
//! [`dates`], [`intervals`], [`patterns`], [`functions`] and [`extremes`] (those that are ours), [`statistics`] (variance of exact numbers), [`time_windows`] (TUMBLE and HOP), [`ordered_sets`] and [`vector_totals`] (more aggregates that are ours), [`windows`], [`running`] and [`aggregates`] (calls over a partition or group), [`guard`] (what may fail is computed last),
//! [`assignment`] (values into columns of other types), [`pg_types`] (Arrow types by their Postgres names), [`errors`] (failures by SQLSTATE), [`walk`] (through expressions and plans).
//! [`ordering`] has the sort keys of nested types, [`frames`] the window frames that DataFusion lacks, and [`rules`] the optimizer rules that may run.
//! [`memory`] bounds what one batch allocates, and [`unnest`] gives the rows of set-returning functions in parts.
//! This crate does no I/O and parses no SQL.

pub mod aggregates;
pub mod assignment;
pub mod bands;
pub mod bound;
pub mod casts;
pub mod compiled;
pub mod dates;
pub mod direct;
pub mod encode;
pub mod errors;
pub mod extremes;
pub mod frames;
pub mod functions;
pub mod guard;
pub mod intervals;
pub mod memory;
pub mod operators;
pub mod ordered_sets;
pub mod ordering;
pub mod patterns;
pub mod pg_types;
pub mod processing_time;
mod range_frames;
pub mod registry;
pub mod rounding;
pub mod rules;
pub mod running;
pub mod single;
pub mod statistics;
pub mod time_frames;
pub mod time_windows;
pub mod unnest;
pub mod vector_totals;
pub mod walk;
pub mod windows;

pub use compiled::{CompiledExpr, RowError};
