//! The files and values that the specification defines. No I/O.

pub(crate) mod literal;
pub(crate) mod manifest;
pub(crate) mod manifest_schemas;
pub(crate) mod metadata;
pub(crate) mod metrics;
pub(crate) mod partition;
pub(crate) mod puffin;
pub(crate) mod schema;
