//! The `iceberg` connector, over `eddyline_iceberg`: its `options`, the `sink`, the `source`, and
//! `query` for SELECT.

mod options;
pub(crate) mod query;
pub(crate) mod sink;
pub(crate) mod source;
