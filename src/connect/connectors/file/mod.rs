//! The `file` connector: CSV, JSON, Avro and Parquet files below a path or URL, as a source and as
//! a sink.
//!
//! Reading order: [`spec`] (options), [`reader`] (file discovery),
//! [`open`] (opening and resuming), [`content`] (decompression), [`text`], [`avro`] and [`parquet`]
//! with the decoders of `eddyline_formats`, [`offset`] (saved state), [`fetch`] (store requests),
//! `replay` (REPLAY ERRORS), `date_order`, `snapshot` (files that a statement reads); for sinks
//! [`sink`], [`partition`] and [`output`]; `export` for COPY.

mod avro;
mod content;
mod date_order;
mod export;
mod fetch;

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

pub(crate) use reader::FileReader;
pub(crate) use replay::replay;
pub(crate) use sink::FileSinkWriter;
pub(crate) use sink_spec::FileSinkSpec;
pub use snapshot::{FileSnapshot, encoding_of_name};
pub(crate) use spec::FileSpec;
pub(crate) use store_options::file_location;

use super::entry::{Connector, EMPTY_CONNECTOR, SOURCE, SinkConnector, SourceConnector};
use crate::guarantee::Inspection;

pub(super) const FILE_SINK: Connector = Connector {
    sink: Some(SinkConnector {
        validate: |spec| FileSinkSpec::parse(spec).map(drop),
        check_connection: Some(|spec, _| {
            Box::pin(async move { FileSinkSpec::parse(&spec)?.check_connection().await })
        }),
        open: Some(|opening| {
            Box::pin(async move { Ok(Box::new(FileSinkWriter::open(opening)?) as _) })
        }),
    }),
    alterable: &[
        "s3.credentials.",
        "azblob.credentials.account_key",
        "azblob.credentials.sas_token",
        "gcs.credential",
        "rollover_seconds",
    ],
    place: Some(file_location),
    inspect_sink: Some(Inspection {
        run: |peer| Box::pin(async move { FileSinkSpec::parse(&peer.spec)?.inspect().await }),
        repeats: false,
    }),
    ..EMPTY_CONNECTOR
};

pub(super) const FILES: Connector = Connector {
    source: Some(SourceConnector {
        validate: |spec| FileSpec::parse(spec).map(drop),
        open: Some(|spec, at| Ok(Box::new(FileReader::new(spec, at)?))),
        replay: |spec, defaults, records, access| Box::pin(replay(spec, defaults, records, access)),
        ..SOURCE
    }),
    ignored: |options, is_sink| {
        if !is_sink {
            options.file_source()
        }
    },
    ..FILE_SINK
};
