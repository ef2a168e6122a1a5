//! Binds any statement. DDL and the plans of streaming jobs are here, and queries and writes in
//! `eddyline-sql`. Pure: no I/O, no clock, no async.
//!
//! Reading order: `statements` (the entry points), `ddl`, `stream` (queries to fragment graphs),
//! [`upgrade`] (catalogs of earlier releases).

mod analyze;
mod ddl;
mod show;
mod statements;
mod stream;
pub mod upgrade;

#[cfg(test)]
mod tests;

pub use ddl::current_names::with_current_names;
pub use ddl::deploy;
pub use ddl::index::plan_index;
pub use ddl::replace::catalog_without;
pub use ddl::signatures::check_overload;
pub use statements::{bind, rebind};
pub use stream::table::replan_table;
pub use stream::{rewire, widening};
