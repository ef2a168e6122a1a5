//! How operators are tested: a driver with tables in memory, naive models, text scripts.
//!
//! [`driver`] plays the task, [`rows`] makes and reads chunks, [`scripts`] runs the files in
//! `scripts/`; one file of property tests per operator.

#![allow(clippy::unwrap_used, reason = "tests")]

mod agg;
mod agg_model;
mod backfill;
mod driver;
mod join;
mod linear;
mod materialize;
mod ordered;
mod recursion;
mod rows;
mod scripts;
mod sink;
mod speed;
