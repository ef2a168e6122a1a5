//! The `iceberg` connector, over `eddyline_iceberg`: its `options`, the `sink` and its `target`,
//! the `source` and its `position`, and `query` for SELECT.

mod options;
mod position;
pub(crate) mod query;
pub(crate) mod sink;
pub(crate) mod source;
mod target;

use super::entry::{Connector, EMPTY_CONNECTOR, SOURCE, SinkConnector, SourceConnector};
use eddyline_protocol::cdc::AUTO_SCHEMA_CHANGE;
use eddyline_types::Error;

pub(super) const CONNECTOR: Connector = Connector {
    source: Some(SourceConnector {
        validate: source::validate,
        check_connection: Some(|spec, access| Box::pin(source::check_connection(spec, access))),
        open: Some(|spec, at| Ok(Box::new(source::IcebergReader::open(spec, at)?))),
        replay: |_, _, _, _| {
            Box::pin(async {
                Err(Error::unsupported("REPLAY ERRORS is not supported for Iceberg tables"))
            })
        },
        ..SOURCE
    }),
    sink: Some(SinkConnector {
        validate: sink::validate,
        check_connection: Some(|spec, access| Box::pin(sink::check_connection(spec, access))),
        open: Some(|opening| {
            Box::pin(async move { Ok(Box::new(sink::IcebergWriter::open(opening).await?) as _) })
        }),
    }),
    alterable: &[
        "catalog.",
        "s3.",
        "ssl.",
        "gcs.",
        "azblob.",
        "vended_credentials",
        "timeout",
        "poll_interval",
        "commit_checkpoint_interval",
        "enable_compaction",
        "enable_snapshot_expiration",
        "snapshot_expiration_max_age_millis",
        "snapshot_expiration_retain_last",
        "orphan_file_min_age",
        AUTO_SCHEMA_CHANGE,
    ],
    ignored: |options, _| {
        options.when(true, &["catalog.name"], "warehouse.path selects the catalog")
    },
    set_up_options: &["create_table_if_not_exists"],
    open_target: Some(|params| Box::pin(async { Ok(Box::new(sink::open_target(params)?) as _) })),
    ..EMPTY_CONNECTOR
};
