//! Runs DDL, APPLY and administrative commands for sessions, and the steps of an upgrade that need a
//! running database. Nothing here is on the path of a query or a write.
//!
//! `steps` runs the steps that the binder makes of a statement. `deploy` has APPLY, `admin` the
//! commands without a plan, and `cdc_host` what a CDC reader asks of the engine.

// The proof that a statement's future is `Send` goes through all of the syntax tree.
#![recursion_limit = "256"]

mod admin;
mod capture;
mod cdc;
mod cdc_host;
mod deploy;
mod executor;
mod jobs;
mod lost_deletes;
mod output;
mod recover;
mod repair;
mod roles;
mod schema_following;
mod steps;
mod store;
#[cfg(test)]
mod testing;
mod upgrade;
mod verify_sink;

pub use cdc_host::cdc_host;
pub use executor::{Ddl, resume};
pub use schema_following::add_sink_columns;
pub use upgrade::finish_upgrade;
