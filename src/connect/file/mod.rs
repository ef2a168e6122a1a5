//! The `file` connector: CSV, JSON, Avro and Parquet files below a path or URL, as a source and as
//! a sink.
//!
//! Reading order: [`spec`] (options), `location` (path and pattern), [`reader`] (file discovery),
//! [`open`] (opening and resuming), [`content`] (decompression), [`text`], [`avro`] and [`parquet`]
//! with the decoders of `eddyline_formats`, [`offset`] (saved state), [`fetch`] (store requests),
//! `replay` (REPLAY ERRORS), `date_order`, `snapshot` (files that a statement reads); for sinks
//! [`sink`], [`partition`] and [`output`]; `export` for COPY.

mod avro;
mod content;
mod date_order;
mod export;
mod fetch;
mod location;
pub(crate) mod offset;
mod open;
mod output;
mod parquet;
mod partition;
mod reader;
mod replay;
mod sink;
mod sink_spec;
mod snapshot;
mod spec;
mod store_options;
mod text;
mod thrift;

#[cfg(test)]
mod cases_test;
#[cfg(test)]
mod resume_test;
#[cfg(test)]
mod sink_test;

pub use export::export_parquet;
pub(crate) use location::FileLocation;
pub(crate) use output::FileOutput;
pub(crate) use reader::FileReader;
pub(crate) use replay::replay;
pub(crate) use sink::FileSinkWriter;
pub(crate) use sink_spec::FileSinkSpec;
pub use snapshot::{FileSnapshot, encoding_of_name};
pub(crate) use spec::{FileEncoding, FileSpec};
pub(crate) use store_options::file_location;
