//! Every source of nondeterminism: clock, randomness, tasks and threads, metrics registry, fail
//! points, and the provider of TLS cryptography.
//!
//! The rest of the program may not call the standard library's or tokio's versions (clippy.toml
//! bans them), so that a simulation can put a virtual clock and a seed behind these functions.

pub mod backoff;
pub mod clock;
mod clock_guard;
pub mod crypto;
pub mod failpoint;
mod job_series;
pub mod metrics;
pub mod panics;
pub mod random;
pub mod scheduling;
pub mod simulation;
pub mod spawn;
pub mod watchdog;
