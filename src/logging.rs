//! Logging: one line per event on standard error, filtered by the `log` setting.

use crate::config::ConfigError;
use std::io::IsTerminal;
use tracing_subscriber::EnvFilter;

/// Default levels for libraries that log routine events too loudly. Raft's core logs each read
/// lease while a member is down, and meta reports its fatal errors.
const QUIET: &str = "openraft=error,openraft::core::raft_core=off,actix_server=warn";

/// Installs the logger for the process; a filter that cannot be read is an error. Later calls keep
/// the first logger.
pub fn install(filter: &str) -> Result<(), ConfigError> {
    // The last directive for a target wins.
    let filter = EnvFilter::try_new(format!("{QUIET},{filter}"))
        .map_err(|e| ConfigError(format!("log must be a level or a filter: {e}")))?;
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal());
    let _ = builder.try_init();
    Ok(())
}
