//! The SQL front end: text in, typed queries and writes out. Pure: no I/O, no clock, no async.
//!
//! Reading order: [`statement`] (what comes out), [`mod@parse`] (text to trees), [`bind`] (names,
//! types, batch plans), `unnest` (subqueries to joins), `encode` (scalar expressions in plans),
//! `ranks`, [`redaction`]. `eddyline-planner` adds DDL and stream plans, and has the entry point.

pub mod bind;
pub mod encode;
pub mod parse;
mod ranks;
pub mod redaction;
pub mod routines;
mod side_effects;
pub mod statement;
pub mod unnest;

pub use bind::column_values::{column_default, missing_value, required_generated};
pub use bind::expr::deparse::deparsed;
pub use bind::qualify::qualified;
pub use bind::references::referenced;
pub use bind::{shown as bind_output_name, without_marks};
pub use parse::{parse, parse_within, weight};
pub use redaction::{
    connection_of, mentions_models, redacted_catalog, redacted_definition, unbound_without_secrets,
    unparsed_without_secrets, without_secrets,
};
pub use statement::{BindContext, BoundStatement, NoSystemTables, ParsedStatement, SystemTables};
