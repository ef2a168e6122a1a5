//! The registry, and dispatch by connector name. A connector is a module here with an [`entry`], and
//! a row in `eddyline_protocol::connector::traits`.

mod authorize;
mod clickhouse;
pub(crate) mod database;
pub mod datagen;
pub(crate) mod discovery;
mod entry;
pub(crate) mod file;
pub(crate) mod guarantees;
mod http;
pub(crate) mod iceberg;
mod ignored;
mod internal;
pub mod kafka;
mod kinesis;
mod mqtt;
mod nats;
pub mod nexmark;
pub mod preload;
mod redis;
mod search_engine;
pub mod subscriptions;
pub(crate) mod webhook;

use crate::access::{AccessPolicy, FileLocation};
use crate::common::{self, PausedReader, StrictReader, ThrottledReader};
use crate::messages::UndecodedRecord;
use crate::sink::{SinkWriter, SinkWriterParams};
use crate::sink_target::{SinkTargetReader, TargetParams};
use crate::{ColumnDefaults, ReaderStart, SourceReader};
use arrow::array::RecordBatch;
use database::cdc;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::cdc::{CDC_TABLE, MONGODB_CDC, MYSQL_CDC, POSTGRES_CDC};
use eddyline_protocol::connector::traits::SourceKind;
use eddyline_protocol::connector::{ICEBERG, TABLE_SINK, options};
use eddyline_types::{Error, Result, SqlState};
use entry::{Connector, SinkConnector, SourceConnector};
use ignored::IgnoredOptions;
use std::collections::BTreeMap;

static CONNECTORS: &[(&str, Connector)] = &[
    (CDC_TABLE, database::CAPTURED_TABLE),
    ("azblob", file::FILES),
    ("blackhole", internal::BLACKHOLE),
    ("clickhouse", clickhouse::CONNECTOR),
    ("datagen", datagen::CONNECTOR),
    ("elasticsearch", search_engine::SEARCH_ENGINE),
    ("file", file::FILES),
    ("fs", file::FILE_SINK),
    ("gcs", file::FILES),
    ("http", http::CONNECTOR),
    (ICEBERG, iceberg::CONNECTOR),
    ("jdbc", database::DATABASE_SINK),
    ("kafka", kafka::CONNECTOR),
    ("kinesis", kinesis::CONNECTOR),
    (MONGODB_CDC, database::CDC),
    ("mqtt", mqtt::CONNECTOR),
    ("mysql", database::DATABASE_SINK),
    (MYSQL_CDC, database::CDC),
    ("nats", nats::CONNECTOR),
    ("nexmark", nexmark::CONNECTOR),
    ("opensearch", search_engine::SEARCH_ENGINE),
    ("postgres", database::DATABASE_SINK),
    (POSTGRES_CDC, database::CDC),
    ("preload", preload::CONNECTOR),
    ("redis", redis::CONNECTOR),
    ("s3", file::FILES),
    (TABLE_SINK, internal::TABLE),
    ("webhook", webhook::CONNECTOR),
];

fn find(spec: &ConnectorSpec) -> Option<&'static Connector> {
    CONNECTORS.iter().find(|(name, _)| *name == spec.connector).map(|(_, connector)| connector)
}

fn unknown(spec: &ConnectorSpec, kind: &str, is_of_kind: fn(&Connector) -> bool) -> Error {
    let known = CONNECTORS.iter().filter(|(name, connector)| {
        is_of_kind(connector) && !["preload", TABLE_SINK, CDC_TABLE].contains(name)
    });
    let message = match find(spec) {
        Some(_) => format!("connector \"{}\" cannot be a {kind}", spec.connector),
        None => format!("unknown connector \"{}\"", spec.connector),
    };
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message).with_hint(format!(
        "Known connectors of {kind}s: {}.",
        known.map(|(name, _)| *name).collect::<Vec<_>>().join(", ")
    ))
}

fn source(spec: &ConnectorSpec) -> Result<&'static SourceConnector> {
    find(spec)
        .and_then(|connector| connector.source.as_ref())
        .ok_or_else(|| unknown(spec, "source", |connector| connector.source.is_some()))
}

fn sink(spec: &ConnectorSpec) -> Result<&'static SinkConnector> {
    find(spec)
        .and_then(|connector| connector.sink.as_ref())
        .ok_or_else(|| unknown(spec, "sink", |connector| connector.sink.is_some()))
}

/// Checks options and columns of a source when it is created; the errors name option and value,
/// with SQLSTATE 22023.
pub fn validate(spec: &ConnectorSpec) -> Result<()> {
    if spec.columns.is_empty() {
        return Err(Error::user(
            SqlState::INVALID_TABLE_DEFINITION,
            "a source needs at least one column",
        ));
    }
    if spec.connector == CDC_TABLE {
        // The common options belong to its source.
        return cdc::validate_table(spec);
    }
    let common = common::of_source(spec)?;
    if spec.is_cdc() && common.on_error == common::OnError::Stop {
        return Err(Error::unsupported(
            "on_error = 'stop' is not supported for change data capture",
        ));
    }
    (source(spec)?.validate)(&common.own)
}

/// Rejects `validate = 'false'` for a new connector whose connection check creates something.
pub fn check_may_skip_validation(spec: &ConnectorSpec) -> Result<()> {
    if spec.is_cdc() {
        return Err(Error::unsupported(
            "validate = 'false' is not supported for change data capture",
        )
        .with_detail("CREATE prepares the database for reading its log."));
    }
    let mut options = crate::options::OptionReader::new(&spec.options);
    for name in find(spec).map_or(&[][..], |connector| connector.set_up_options) {
        if options.flag(name, false)? {
            let message = format!("option \"{name}\" needs validate = 'true'");
            return Err(crate::options::refused(message));
        }
    }
    Ok(())
}

/// Checks that a source's external system is reachable. Takes a few seconds at most.
pub async fn check_connection(spec: &ConnectorSpec, access: &AccessPolicy) -> Result<()> {
    let Some(check_connection) = source(spec)?.check_connection else { return Ok(()) };
    check_connection(common::of_source(spec)?.own, access.clone()).await
}

/// Opens the reader of one shard. Change data capture has [`cdc::open`].
pub fn open(spec: &ConnectorSpec, mut start: ReaderStart) -> Result<Box<dyn SourceReader>> {
    let (common, count) = (common::of_source(spec)?, start.count);

    let open = source(spec)?.open.ok_or_else(|| {
        Error::internal(format!("connector \"{}\" has no reader", spec.connector))
    })?;
    if common.limit == Some(0) {
        // A paused reader holds no shared connection: on resume, the saved offsets are validated
        // again.
        return Ok(Box::new(PausedReader));
    }
    if common.limit.is_some() {
        // Barriers would wait for the pace.
        start.resources.epoch_bytes = 0;
    }
    if start.index == 0 {
        guarantees::arm_source(&start.guarantee, &common);
    }
    let pace = start.pace.clone();
    let reader = open(&common.own, start)?;
    let reader = if common.on_error == common::OnError::Stop {
        Box::new(StrictReader(reader))
    } else {
        reader
    };
    Ok(match common.limit {
        Some(limit) => Box::new(ThrottledReader::new(reader, limit, count, pace)),
        None => reader,
    })
}

/// Decodes error records with the current columns. Returns the decoded rows and the remaining
/// errors.
pub async fn replay_records(
    spec: &ConnectorSpec,
    defaults: &ColumnDefaults,
    records: &[UndecodedRecord],
    access: &AccessPolicy,
) -> Result<(RecordBatch, Vec<(usize, Error)>)> {
    (source(spec)?.replay)(&common::of_source(spec)?.own, defaults, records, access).await
}

/// Whether a new view over the source is expected to have rows immediately.
pub fn gives_rows_at_once(spec: &ConnectorSpec) -> bool {
    source(spec).is_ok_and(|source| source.gives_rows_at_once)
}

/// Whether a source misses the messages that are published before its reader has started.
pub fn starts_at_subscription(spec: &ConnectorSpec) -> bool {
    spec.acknowledges()
        || spec.options.get("scan.startup.mode").is_some_and(|mode| mode == "latest")
}

/// Whether a reader of a replaced source can continue at its offsets.
pub fn has_same_offsets(old: &ConnectorSpec, new: &ConnectorSpec) -> bool {
    let mut new = new.clone();
    // These describe columns, or only say where a reader without offsets begins.
    let is_irrelevant = |name: &String| {
        ["fields.", "include.", "scan.startup."].iter().any(|prefix| name.starts_with(prefix))
    };
    new.options.retain(|name, _| !is_irrelevant(name));
    new.options.extend(old.options.clone().into_iter().filter(|(name, _)| is_irrelevant(name)));
    old.connector == new.connector
        && (!old.has_snapshots() || old.retracts() == new.retracts() && old.columns == new.columns)
        && (old.encode == new.encode || matches!(old.source_kind(), Some(SourceKind::Log { .. })))
        && changed_immutable_option(old, &new.options).is_none()
}

/// Whether two sinks write to the same place in the same way.
pub fn has_same_target(old: &ConnectorSpec, new: &ConnectorSpec) -> bool {
    let options = |spec: &ConnectorSpec| common::of_sink(spec).ok().map(|spec| spec.own.options);
    old.connector == new.connector && options(old) == options(new)
}

/// Whether a source or sink is paused.
pub fn is_paused(spec: &ConnectorSpec) -> bool {
    [common::of_source(spec), common::of_sink(spec)]
        .into_iter()
        .flatten()
        .any(|common| common.limit == Some(0))
}

/// Rejects a name that is not a sink connector.
pub fn check_sink_connector(name: &str) -> Result<()> {
    sink(&ConnectorSpec { connector: name.to_owned(), ..ConnectorSpec::default() }).map(drop)
}

/// As [`validate`], for a sink.
pub fn validate_sink(spec: &ConnectorSpec) -> Result<()> {
    (sink(spec)?.validate)(&common::of_sink(spec)?.own)
}

/// Checks that a sink's target is reachable and accepts its rows. Takes a few seconds at most.
/// Returns warnings.
pub async fn check_sink_connection(
    spec: &ConnectorSpec,
    access: &AccessPolicy,
) -> Result<Vec<String>> {
    let connector = sink(spec)?;
    let own = common::of_sink(spec)?.own;
    match connector.check_connection {
        Some(check_connection) => check_connection(own, access.clone()).await,
        None => Ok(Vec::new()),
    }
}

/// Opens the writer of a sink.
pub async fn open_sink(opening: SinkWriterParams) -> Result<Box<dyn SinkWriter>> {
    let spec = opening.spec.clone();
    let open = sink(&spec)?.open.ok_or_else(|| {
        Error::internal(format!("connector \"{}\" has no writer", spec.connector))
    })?;
    let common = common::of_sink(&spec)?;
    guarantees::arm_sink(&opening, &common);
    common::throttled(&spec, open(SinkWriterParams { spec: common.own, ..opening }).await?)
}

/// Opens an authorized sink's target for reading.
pub async fn open_target(mut params: TargetParams) -> Result<SinkTargetReader> {
    let open = find(&params.spec).and_then(|connector| connector.open_target).ok_or_else(|| {
        let connector = &params.spec.connector;
        Error::unsupported(format!("VERIFY SINK is not supported for connector \"{connector}\""))
            .with_detail("Its target has no keys, or cannot be read.")
    })?;
    params.spec = common::of_sink(&params.spec)?.own;
    Ok(SinkTargetReader::new(open(params.clone()).await?, &params))
}

/// Whether two sinks may write into the same set of keys. Addresses are not compared, because one
/// server can have several.
pub fn shares_target(one: &ConnectorSpec, other: &ConnectorSpec) -> bool {
    const NAMES: [&str; 7] =
        ["topic", "table", "table.name", "table.id", "clickhouse.table", "index", "path"];
    let name = |spec: &ConnectorSpec| {
        let found = NAMES.iter().find_map(|of| spec.options.get(*of))?;
        let path = found.split('?').next()?.trim_end_matches('/');
        Some(path.rsplit(['.', '/']).next()?.trim_matches(['"', '`']).to_lowercase())
    };
    one.sink_target() == other.sink_target() && name(one).is_some() && name(one) == name(other)
}

/// An option that differs in `new` although ALTER may not change it.
pub fn changed_immutable_option<'a>(
    spec: &'a ConnectorSpec,
    new: &'a BTreeMap<String, String>,
) -> Option<&'a str> {
    let alterable = find(spec).map_or(&[][..], |connector| connector.alterable);
    let is_listed = |name: &str| {
        alterable.iter().any(|free| name == *free || free.ends_with('.') && name.starts_with(free))
    };
    let has_new_keys = |name: &str| {
        let is_location =
            options::find(name).is_some_and(|option| option.value == options::OptionType::Location);
        is_location
            && spec
                .options
                .get(name)
                .zip(new.get(name))
                .is_some_and(|(old, new)| store_address(name, old) == store_address(name, new))
    };
    let is_free = |name: &str| {
        is_listed(name) || has_new_keys(name) || name == eddyline_protocol::cdc::SNAPSHOT_REQUEST
    };
    common::changed(&spec.options, new).find(|name| !is_free(name))
}

/// The parts of a store's URL that are no credentials.
fn store_address(option: &str, url: &str) -> Vec<String> {
    let shown = options::redacted(option, url);
    shown
        .split(['?', '&'])
        .filter(|part| !part.ends_with(&format!("={}", options::REDACTED)))
        .map(str::to_owned)
        .collect()
}

/// The location of a source's or sink's files.
pub(crate) fn place(spec: &ConnectorSpec) -> Result<Option<FileLocation>> {
    find(spec).and_then(|connector| connector.place).map(|place| place(spec)).transpose()
}

/// The options of a valid connector that have no effect, each with its warning.
pub fn ignored_options(spec: &ConnectorSpec, is_sink: bool) -> Vec<(String, String)> {
    let mut ignored = IgnoredOptions::new(spec);
    if let Some(connector) = find(spec) {
        (connector.ignored)(&mut ignored, is_sink);
    }
    ignored.finish(is_sink)
}

/// How far into its split an offset is, for comparison with other offsets of that split.
pub fn offset_position(offset: &str) -> Option<u64> {
    offset
        .parse()
        .ok()
        .or_else(|| file::offset::FileOffset::parse("", offset).ok().map(|offset| offset.at))
}

#[cfg(test)]
mod tests {
    use eddyline_protocol::connector::traits::CONNECTOR_TRAITS;

    #[test]
    fn every_connector_has_the_traits_of_what_it_can_be() {
        let code = super::CONNECTORS
            .iter()
            .map(|(name, of)| (*name, of.source.is_some(), of.sink.is_some()));
        let traits =
            CONNECTOR_TRAITS.iter().map(|of| (of.name, of.source.is_some(), of.sink.is_some()));
        assert_eq!(Vec::from_iter(code), Vec::from_iter(traits));
    }
}
