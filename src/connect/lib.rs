//! Connectors: sources and sinks.
//!
//! From the bottom up: `options` parses `WITH`, [`access`] guards files, secrets and connections,
//! and `network` reaches servers. `source`, `sink`, [`sink_target`] and `guarantee` are the
//! contracts, `common` wraps every reader
//! and writer, and `messages` has what brokers share. `connectors` has the registry and a module for
//! each connector. `models` has the clients of embedding and chat models.

pub mod access;
mod common;
mod connectors;
mod guarantee;
mod messages;
mod models;
mod network;
mod options;
mod sink;
pub mod sink_target;
mod source;

pub use access::{ConnectorOwner, SecretVault};
pub use common::redact::Redactor;
pub use common::{OnError, freshness_target, needs_connection_check, skips_validation, throttled};
pub use connectors::database::cdc;
pub use connectors::discovery::{infer_schema, source_warning};
pub use connectors::file::{FileSnapshot, encoding_of_name, export_parquet};
pub use connectors::guarantees::{guarantee_warnings, requested_guarantee};
pub use connectors::iceberg::query::{IcebergQuery, metadata_columns};
pub use connectors::iceberg::sink::{FIRST_SINK, REPEATED_COLUMNS};
pub use connectors::webhook::{is_signed_webhook, webhook_rows};
pub use connectors::{
    changed_immutable_option, check_connection, check_may_skip_validation, check_sink_connection,
    check_sink_connector, datagen, gives_rows_at_once, has_same_offsets, has_same_target,
    ignored_options, is_paused, kafka, nexmark, offset_position, open, open_sink, open_target,
    preload, replay_records, shares_target, starts_at_subscription, subscriptions, validate,
    validate_sink,
};
pub use eddyline_formats::ColumnDefaults;
pub use eddyline_formats::convert::DefaultValues;
pub use eddyline_formats::infer::InferredSchema;
pub use guarantee::GuaranteeMonitor;
pub use messages::UndecodedRecord;
pub use messages::schema_registry::registered_columns;
pub use models::caps::SpendRecorder;
pub use models::external::{CallBudget, CallOutcome, ExternalFunction};
pub use models::open_model;
pub use sink::{SinkBatching, SinkChanges, SinkWriteOutcome, SinkWriter, SinkWriterParams};
pub use source::deferred_open::open_when_allowed;
pub use source::rate_limit::{SharedPace, SharedPaces};
pub use source::{
    ConnectorResources, Offsets, ReaderStart, SourceBatch, SourceCheckpoints, SourceReader,
    is_note, with_hint,
};
use source::{MAX_PAYLOAD_BYTES, decode_error, error_at, is_split_of};
