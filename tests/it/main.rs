//! End-to-end tests: the real binary in a process of its own, spoken to as users speak to it.
//!
//! One test program with modules, since each program that links the planner costs seconds of linking.

#![allow(clippy::disallowed_methods, reason = "these tests stand outside the process and keep their own time")]

mod access;
mod alter;
mod beside;
mod broker;
mod browser;
mod bucket;
mod cli;
mod cluster;
mod created;
mod dashboards;
mod disk_faults;
mod documentation;
mod durability;
mod equivalence;
mod errors;
mod examples;
mod failover;
mod faults;
mod feeds;
mod files;
mod flights;
mod followers;
mod fresh;
mod functions;
mod fuzz;
mod greedy;
mod harness;
mod histories;
mod indexes;
mod inserts;
mod isolation;
mod kafka_changes;
mod kafka_many;
mod kafka_rates;
mod kafka_sink;
mod kafka_source;
mod memory;
mod nexmark;
mod pages;
mod passwords;
mod past;
mod paused;
mod postgres;
mod quarantine;
mod recover;
mod registry;
mod replace;
mod requests;
mod rest;
mod rights;
mod s3_faults;
mod sequences;
mod silence;
mod simulation;
mod sinks;
mod slt;
mod tls;
mod tokens;
mod tutorial;
mod types;
mod upgrade;
mod webhooks;
