//! Text in, statements out: the SQL front end and the planners. Pure: no I/O, no clock, no async.
//!
//! Reading order: [`statement`] (what comes out), [`mod@parse`] (text to trees), `bind` (trees to
//! statements: names, types, batch plans), `unnest` (subqueries to joins), `stream` (queries to
//! fragment graphs), `encode` (scalar expressions in plans), `ranks`, [`upgrade`] (catalogs of
//! earlier releases).

mod bind;
mod encode;
pub mod parse;
mod ranks;
mod routines;
mod side_effects;
pub mod statement;
mod stream;
mod unnest;
pub mod upgrade;

#[cfg(test)]
mod tests;

pub use bind::ddl::current_names::with_current_names;
pub use bind::ddl::deploy;
pub use bind::ddl::qualify::qualified;
pub use bind::ddl::redaction::{
    connection_of, mentions_models, redacted_catalog, redacted_definition, unbound_without_secrets,
    unparsed_without_secrets,
};
pub use bind::ddl::references::referenced;
pub use bind::expr::deparse::deparsed;
pub(crate) use bind::shown as bind_output_name;
pub use bind::{bind, catalog_without, plan_index, without_secrets};
pub use parse::{parse, parse_within, weight};
pub use statement::{BindContext, BoundStatement, NoSystemTables, ParsedStatement, SystemTables};
pub use stream::explain::without_marks;
pub use stream::generated::required_generated;
pub use stream::rewire;
pub use stream::table::{column_default, missing_value, replan_table};
