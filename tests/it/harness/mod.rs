//! Starts every server process that the tests use, and has the clients that talk to them.
//!
//! A missing program or input fails its test. A test that may be skipped names its conditions in an
//! `ignore` attribute.

pub mod broker;
pub mod bucket;
pub mod cluster;
pub mod http;
pub mod installs;
mod ports;
pub mod postgres;
pub mod prometheus;
pub mod schema_registry;
mod server;
mod sql;

pub use ports::free_address;
pub use server::*;
pub use sql::*;

use std::path::{Path, PathBuf};
use std::time::Duration;

/// The limit of every wait for a condition.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// The environment variable for tests that need a file, or the object store, for each commit.
pub const UPLOAD_EVERY_COMMIT: (&str, &str) = ("EDDYLINE_FLUSH_INTERVAL", "0s");

/// An input in the folder beside the checkout. Its test is marked `#[ignore = "needs ../shared"]`,
/// and `cargo xtask test` runs it if the folder exists.
pub fn shared(path: &str) -> PathBuf {
    let found = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("shared").join(path);
    assert!(found.exists(), "../shared/{path} is missing");
    found
}

/// Whether long runs are wanted.
pub fn nightly() -> bool {
    std::env::var_os("EDDYLINE_NIGHTLY").is_some()
}

/// The size of a test in each tier: on the `dev` build, on the release build, and nightly.
pub fn sized<T>(dev: T, full: T, at_night: T) -> T {
    match (nightly(), cfg!(debug_assertions)) {
        (true, _) => at_night,
        (false, true) => dev,
        (false, false) => full,
    }
}
