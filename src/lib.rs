//! `Node`: the only code that knows every crate; it builds the engines and wires them, and decides
//! nothing.
//!
//! Reading order: [`node`] (start, run, stop), [`config`], [`logging`], then the program's
//! subcommands: [`demo`], [`shell`] with [`trust`], [`mod@bench`].

pub mod bench;
mod build_profile;
pub mod demo;
pub mod logging;
pub mod node;

pub use eddyline_config as config;
pub use eddyline_shell::{self as shell, trust};
pub use node::{Core, Infrastructure, Node, runtime, wait_for_signal};
