//! End-to-end tests of the real binary, through its public interfaces.
//!
//! One test program with modules, since each program that links the planner costs seconds of
//! linking.

#![recursion_limit = "256"]
#![allow(
    clippy::disallowed_methods,
    reason = "these tests stand outside the process and keep their own time"
)]

mod alter;
mod browser;
mod cli;
mod cluster;
mod conformance;
mod connector_access;
mod dashboards;
mod declared_types;
mod direct_plans;
mod disk_faults;
mod durability;
mod equivalence;
mod errors;
mod examples;
mod failover;
mod feed_fanout;
mod feeds;
mod file_access;
mod file_sources;
mod flights;
mod freshness;
mod functions;
mod fuzz;
mod grants;
mod harness;
mod http_headers;
mod indexes;
mod inserts;
mod job_isolation;
mod kafka_benchmarks;
mod kafka_changes;
mod kafka_pipeline;
mod kafka_sink;
mod kafka_source;
mod memory_limits;
mod nexmark;
mod overload;
mod pagination;
mod passwords;
mod pause_resume;
mod privileges;
mod quarantine;
mod query_cancellation;
mod range_frames;
mod recover;
mod replace_view;
mod rest;
mod s3_faults;
mod sequences;
mod session_timeouts;
mod simulation;
mod sinks;
mod slt;
mod sort_orders;
mod sql_functions;
mod state_eviction;
mod statement_failures;
mod subscriptions;
mod temporary_tables;
mod time_travel;
mod tls;
mod tokens;
mod transaction_histories;
mod tutorial;
mod type_paths;
mod types;
mod upgrade;
mod webhooks;
