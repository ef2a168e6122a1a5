//! What a connector gives the registry.

use super::ignored::IgnoredOptions;
use crate::access::{AccessPolicy, FileLocation};
use crate::guarantee::{Inspection, by_exactly_once};
use crate::messages::{self, UndecodedRecord};
use crate::sink::{SinkWriter, SinkWriterParams};
use crate::sink_target::{TargetParams, TargetReader};
use crate::{ColumnDefaults, ReaderStart, SourceReader};
use arrow::array::RecordBatch;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::guarantee::{Caveat, Delivery};
use eddyline_types::{Error, Result};
use futures::future::BoxFuture;

/// Checks options and columns; its errors name option and value, with SQLSTATE 22023.
pub(super) type ValidateFn = fn(&ConnectorSpec) -> Result<()>;

/// Checks that the external system is reachable. Takes a few seconds at most.
pub(super) type CheckConnectionFn<T = ()> =
    fn(ConnectorSpec, AccessPolicy) -> BoxFuture<'static, Result<T>>;

/// Decodes error records again. Returns the decoded rows and the remaining errors.
pub(super) type ReplayFn = for<'a> fn(
    &'a ConnectorSpec,
    &'a ColumnDefaults,
    &'a [UndecodedRecord],
    &'a AccessPolicy,
) -> BoxFuture<'a, Result<(RecordBatch, Vec<(usize, Error)>)>>;

pub(super) type UnsubscribeFn = fn(ConnectorSpec, String) -> BoxFuture<'static, Result<()>>;

pub(super) type OpenTargetFn =
    fn(TargetParams) -> BoxFuture<'static, Result<Box<dyn TargetReader>>>;

/// The code of a connector.
pub(super) struct Connector {
    pub source: Option<SourceConnector>,
    pub sink: Option<SinkConnector>,
    /// Options that ALTER may change, besides the common ones. A name with a trailing dot is a
    /// prefix.
    pub alterable: &'static [&'static str],
    /// The location of its files, for [`crate::access`] to authorize.
    pub place: Option<fn(&ConnectorSpec) -> Result<FileLocation>>,
    /// Notes the options that have no effect, given whether it is a sink.
    pub ignored: fn(&mut IgnoredOptions<'_>, bool),
    /// Ends the subscription of the reader with this name, if its source acknowledges messages.
    pub unsubscribe: Option<UnsubscribeFn>,
    /// The guarantee that its options ask for, given whether it is a sink.
    pub delivery: fn(&ConnectorSpec, bool) -> (Delivery, Option<Caveat>),
    pub inspect_source: Option<Inspection>,
    pub inspect_sink: Option<Inspection>,
    /// The options that make the connection check create something.
    pub set_up_options: &'static [&'static str],
    /// `None`: the target has no keys, or cannot be read.
    pub open_target: Option<OpenTargetFn>,
}

pub(super) struct SourceConnector {
    pub validate: ValidateFn,
    pub check_connection: Option<CheckConnectionFn>,
    /// `None`: rows arrive as requests.
    pub open: Option<fn(&ConnectorSpec, ReaderStart) -> Result<Box<dyn SourceReader>>>,
    pub replay: ReplayFn,
    /// A new view over this source is expected to have rows immediately.
    pub gives_rows_at_once: bool,
}

pub(super) struct SinkConnector {
    pub validate: ValidateFn,
    pub check_connection: Option<CheckConnectionFn<Vec<String>>>,
    /// `None`: the engine is the target.
    pub open: Option<fn(SinkWriterParams) -> BoxFuture<'static, Result<Box<dyn SinkWriter>>>>,
}

pub(super) const EMPTY_CONNECTOR: Connector = Connector {
    source: None,
    sink: None,
    alterable: &[],
    place: None,
    ignored: |_, _| {},
    unsubscribe: None,
    delivery: |spec, _| by_exactly_once(spec),
    inspect_source: None,
    inspect_sink: None,
    set_up_options: &[],
    open_target: None,
};

pub(super) const SOURCE: SourceConnector = SourceConnector {
    validate: |_| Ok(()),
    check_connection: None,
    open: None,
    replay: |spec, defaults, records, _| Box::pin(messages::replay(spec, defaults, records)),
    gives_rows_at_once: false,
};

pub(super) const INTERNAL_SINK: SinkConnector =
    SinkConnector { validate: |_| Ok(()), check_connection: None, open: None };
