//! Statements that change the catalog.

pub(super) mod alter;
pub(super) mod alter_checks;
mod capture;
mod comments;
pub(super) mod create;
pub(super) mod drop;
pub(super) mod functions;
pub(super) mod index;
pub(super) mod objects;
pub(super) mod rename;
pub(super) mod replace;
pub(super) mod roles;
pub(super) mod secrets;
pub(super) mod sequences;
mod sinks;
pub(super) mod steps;
pub(super) mod temporary;
mod time;
pub(super) mod user_types;
mod zones;
