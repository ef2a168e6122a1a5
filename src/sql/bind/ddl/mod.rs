//! Statements that change the catalog.

pub(super) mod alter;
mod cdc;
mod comments;
mod constraints;
pub(super) mod create;
pub(super) mod create_as;
pub(super) mod databases;
pub(super) mod drop;
pub(super) mod functions;
pub(super) mod index;
pub(crate) mod index_methods;
pub(super) mod like;
pub(super) mod objects;
pub(crate) mod qualify;
pub(crate) mod redaction;
pub(super) mod rename;
pub(super) mod replace;
pub(super) mod roles;
pub(super) mod schemas;
pub(super) mod sequences;
mod sinks;
pub(super) mod temporary;
mod time;
mod time_zone;
pub(super) mod truncate;
pub(super) mod user_types;
