//! The connector registry, and dispatch by connector name.

use crate::access::Access;
use crate::common::{self, PausedReader, StrictReader, ThrottledReader};
use crate::database::{capture, sink as database_sink};
use crate::file::Place;
use crate::messages::{self, Undecoded};
use crate::options::Options;
use crate::sink::{SinkOpening, SinkWriter, planner_options};
use crate::{Defaults, ReaderStart, SourceReader, datagen, file, http, kafka, nexmark, preload, redis, webhook};
use arrow::array::RecordBatch;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::capture::{AUTO_SCHEMA_CHANGE, CAPTURED_TABLE, MYSQL_CDC, POSTGRES_CDC};
use eddyline_protocol::connector::TABLE_SINK;
use eddyline_types::{Error, Result, SqlState};
use futures::future::BoxFuture;
use std::collections::BTreeMap;

/// Checks options and columns; its errors name option and value, with SQLSTATE 22023.
type Validate = fn(&ConnectorSpec) -> Result<()>;
/// Checks that the external system is reachable. Takes a few seconds at most.
type Reach = fn(ConnectorSpec) -> BoxFuture<'static, Result<()>>;
/// Decodes error records again. Returns the decoded rows and the remaining errors.
type Replay = for<'a> fn(&'a ConnectorSpec, &'a Defaults, &'a [Undecoded], &'a Access) -> BoxFuture<'a, Result<(RecordBatch, Vec<Error>)>>;

/// One entry of the registry.
struct Connector {
    name: &'static str,
    source: Option<SourceConnector>,
    sink: Option<SinkConnector>,
    /// Options that ALTER may change, besides the common ones. A name with a trailing dot is a prefix.
    alterable: &'static [&'static str],
    /// The location of its files, for [`crate::access`] to authorize.
    place: Option<fn(&ConnectorSpec) -> Result<Place>>,
}

struct SourceConnector {
    validate: Validate,
    reach: Option<Reach>,
    /// `None`: rows arrive as requests.
    open: Option<fn(&ConnectorSpec, ReaderStart) -> Result<Box<dyn SourceReader>>>,
    replay: Replay,
    /// A new view over this source is expected to have rows immediately.
    gives_rows_at_once: bool,
}

struct SinkConnector {
    validate: Validate,
    reach: Option<Reach>,
    /// `None`: the engine is the target.
    open: Option<fn(SinkOpening) -> BoxFuture<'static, Result<Box<dyn SinkWriter>>>>,
}

const NEITHER: Connector = Connector { name: "", source: None, sink: None, alterable: &[], place: None };

const SOURCE: SourceConnector = SourceConnector {
    validate: |_| Ok(()),
    reach: None,
    open: None,
    replay: |spec, defaults, records, _| Box::pin(messages::replay(spec, defaults, records)),
    gives_rows_at_once: false,
};

const INTERNAL_SINK: SinkConnector = SinkConnector { validate: |_| Ok(()), reach: None, open: None };

const FILE_SINK: Connector = Connector {
    sink: Some(SinkConnector {
        validate: |spec| file::FileSinkSpec::parse(spec).map(drop),
        reach: Some(|spec| Box::pin(async move { file::FileSinkSpec::parse(&spec)?.reach().await })),
        open: Some(|opening| Box::pin(async move { Ok(Box::new(file::FileWriter::open(opening)?) as _) })),
    }),
    alterable: &["s3.credentials.", "rollover_seconds"],
    place: Some(file::file_location),
    ..NEITHER
};

const CAPTURE_SOURCE: SourceConnector = SourceConnector {
    replay: |_, _, _, _| {
        let error = Error::unsupported("REPLAY ERRORS is not supported for change data capture: later changes may have followed");
        Box::pin(std::future::ready(Err(error.with_hint("Use ALTER TABLE ... RESNAPSHOT."))))
    },
    ..SOURCE
};

const CAPTURE: Connector = Connector {
    source: Some(SourceConnector { validate: capture::validate, reach: Some(|spec| Box::pin(capture::set_up(spec))), ..CAPTURE_SOURCE }),
    alterable: &["hostname", "port", "username", "password", "ssl.", "ssl_mode", "timeout", "server.id", AUTO_SCHEMA_CHANGE],
    ..NEITHER
};

const DATABASE_SINK: Connector = Connector {
    sink: Some(SinkConnector {
        validate: database_sink::validate,
        reach: Some(|spec| Box::pin(database_sink::reach(spec))),
        open: Some(|opening| Box::pin(async move { Ok(Box::new(database_sink::DatabaseWriter::open(opening).await?) as _) })),
    }),
    alterable: &["host", "port", "user", "password", "ssl.", "ssl_mode", "timeout", "jdbc.url"],
    ..NEITHER
};

static CONNECTORS: [Connector; 18] = [
    Connector { name: CAPTURED_TABLE, source: Some(CAPTURE_SOURCE), alterable: &["snapshot.batch_size", AUTO_SCHEMA_CHANGE], ..NEITHER },
    Connector { name: "blackhole", sink: Some(SinkConnector { validate: validate_blackhole, ..INTERNAL_SINK }), ..NEITHER },
    Connector {
        name: "datagen",
        source: Some(SourceConnector {
            validate: |spec| datagen::Datagen::parse(spec).map(drop),
            open: Some(|spec, at| {
                Ok(Box::new(datagen::DatagenReader::new(datagen::Datagen::parse(spec)?, at.index, at.count, &at.offsets)?))
            }),
            gives_rows_at_once: true,
            ..SOURCE
        }),
        ..NEITHER
    },
    Connector {
        name: "file",
        source: Some(SourceConnector {
            validate: |spec| file::FileSpec::parse(spec).map(drop),
            open: Some(|spec, at| Ok(Box::new(file::FileReader::new(spec, at)?))),
            replay: |spec, defaults, records, access| Box::pin(file::replay(spec, defaults, records, access)),
            ..SOURCE
        }),
        ..FILE_SINK
    },
    Connector { name: "fs", ..FILE_SINK },
    Connector {
        name: "http",
        sink: Some(SinkConnector {
            validate: |spec| http::HttpSinkSpec::parse(spec).map(drop),
            reach: None,
            open: Some(|opening| Box::pin(async move { Ok(Box::new(http::HttpWriter::open(opening)?) as _) })),
        }),
        alterable: &["http.", "signature."],
        ..NEITHER
    },
    Connector { name: "jdbc", ..DATABASE_SINK },
    Connector {
        name: "kafka",
        source: Some(SourceConnector {
            validate: |spec| kafka::KafkaSpec::parse(spec).map(drop),
            reach: Some(|spec| Box::pin(kafka::reach(spec))),
            open: Some(|spec, at| Ok(Box::new(kafka::shared(spec, at)?))),
            ..SOURCE
        }),
        sink: Some(SinkConnector {
            validate: |spec| kafka::KafkaSinkSpec::parse(spec).map(drop),
            reach: Some(|spec| Box::pin(kafka::reach_sink(spec))),
            open: Some(|opening| Box::pin(async move { Ok(Box::new(kafka::KafkaWriter::open(opening).await?) as _) })),
        }),
        alterable: &["properties."],
        place: None,
    },
    Connector { name: "mysql", ..DATABASE_SINK },
    Connector { name: MYSQL_CDC, ..CAPTURE },
    Connector {
        name: "nexmark",
        source: Some(SourceConnector {
            validate: |spec| nexmark::Nexmark::parse(spec).map(drop),
            open: Some(|spec, at| {
                Ok(Box::new(nexmark::NexmarkReader::new(nexmark::Nexmark::parse(spec)?, at.index, at.count, &at.offsets)?))
            }),
            ..SOURCE
        }),
        ..NEITHER
    },
    Connector { name: "postgres", ..DATABASE_SINK },
    Connector { name: POSTGRES_CDC, ..CAPTURE },
    Connector {
        name: PRELOAD,
        source: Some(SourceConnector {
            validate: preload::check,
            open: Some(|spec, at| Ok(Box::new(preload::PreloadReader::new(spec, at.index, at.count, &at.offsets)?))),
            ..SOURCE
        }),
        ..NEITHER
    },
    Connector {
        name: "redis",
        sink: Some(SinkConnector {
            validate: |spec| redis::RedisSpec::parse(spec).map(drop),
            reach: Some(|spec| Box::pin(async move { redis::RedisWriter::open(&spec, "").await.map(drop) })),
            open: Some(|opening| Box::pin(async move { Ok(Box::new(redis::RedisWriter::open(&opening.spec, &opening.name).await?) as _) })),
        }),
        alterable: &["redis.url", "redis.password", "timeout", "ttl"],
        ..NEITHER
    },
    Connector { name: "s3", ..FILE_SINK },
    // The planner has checked the options of CREATE SINK .. INTO.
    Connector { name: TABLE_SINK, sink: Some(INTERNAL_SINK), ..NEITHER },
    Connector {
        name: "webhook",
        source: Some(SourceConnector { validate: |spec| webhook::WebhookSpec::parse(spec).map(drop), ..SOURCE }),
        alterable: &["signature."],
        ..NEITHER
    },
];

const PRELOAD: &str = "preload";

fn validate_blackhole(spec: &ConnectorSpec) -> Result<()> {
    let mut options = Options::new(&spec.options);
    planner_options(&mut options);
    options.finish("connector \"blackhole\"")
}

fn find(spec: &ConnectorSpec) -> Option<&'static Connector> {
    CONNECTORS.iter().find(|connector| connector.name == spec.connector)
}

fn unknown(spec: &ConnectorSpec, kind: &str, is_of_kind: fn(&Connector) -> bool) -> Error {
    let known =
        CONNECTORS.iter().filter(|connector| is_of_kind(connector) && ![PRELOAD, TABLE_SINK, CAPTURED_TABLE].contains(&connector.name));
    Error::user(SqlState::INVALID_PARAMETER_VALUE, format!("connector \"{}\" cannot be a {kind}", spec.connector))
        .with_hint(format!("Known connectors of {kind}s: {}.", known.map(|connector| connector.name).collect::<Vec<_>>().join(", ")))
}

fn source(spec: &ConnectorSpec) -> Result<&'static SourceConnector> {
    find(spec)
        .and_then(|connector| connector.source.as_ref())
        .ok_or_else(|| unknown(spec, "source", |connector| connector.source.is_some()))
}

fn sink(spec: &ConnectorSpec) -> Result<&'static SinkConnector> {
    find(spec).and_then(|connector| connector.sink.as_ref()).ok_or_else(|| unknown(spec, "sink", |connector| connector.sink.is_some()))
}

/// Checks options and columns of a source when it is created; the errors name option and value, with SQLSTATE 22023.
pub fn validate(spec: &ConnectorSpec) -> Result<()> {
    if spec.columns.is_empty() {
        return Err(Error::user(SqlState::INVALID_TABLE_DEFINITION, "a source needs at least one column"));
    }
    if spec.connector == CAPTURED_TABLE {
        // The common options belong to its source.
        return capture::validate_table(spec);
    }
    let common = common::of_source(spec)?;
    if spec.is_capture() && common.on_error == common::OnError::Stop {
        return Err(Error::unsupported("on_error = 'stop' is not supported for change data capture"));
    }
    (source(spec)?.validate)(&common.own)
}

/// Checks that a source's external system is reachable. Takes a few seconds at most.
pub async fn reach(spec: &ConnectorSpec) -> Result<()> {
    let Some(reach) = source(spec)?.reach else { return Ok(()) };
    reach(common::of_source(spec)?.own).await
}

/// Opens the reader of one shard.
pub fn open(spec: &ConnectorSpec, start: ReaderStart) -> Result<Box<dyn SourceReader>> {
    let (common, count) = (common::of_source(spec)?, start.count);
    if spec.is_capture() {
        return capture::open(&common.own, start, common.limit);
    }
    let open = source(spec)?.open.ok_or_else(|| Error::internal(format!("connector \"{}\" has no reader", spec.connector)))?;
    if common.limit == Some(0) {
        // A paused reader holds no shared connection: on resume, the saved offsets are validated again.
        return Ok(Box::new(PausedReader));
    }
    let reader = open(&common.own, start)?;
    let reader = if common.on_error == common::OnError::Stop { Box::new(StrictReader(reader)) } else { reader };
    Ok(match common.limit {
        Some(limit) => Box::new(ThrottledReader::new(reader, limit, count)),
        None => reader,
    })
}

/// Decodes error records with the current columns. Returns the decoded rows and the remaining errors.
pub async fn decode_again(
    spec: &ConnectorSpec,
    defaults: &Defaults,
    records: &[Undecoded],
    access: &Access,
) -> Result<(RecordBatch, Vec<Error>)> {
    (source(spec)?.replay)(&common::of_source(spec)?.own, defaults, records, access).await
}

/// Whether a new view over the source is expected to have rows immediately.
pub fn gives_rows_at_once(spec: &ConnectorSpec) -> bool {
    source(spec).is_ok_and(|source| source.gives_rows_at_once)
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
pub async fn reach_sink(spec: &ConnectorSpec) -> Result<()> {
    let Some(reach) = sink(spec)?.reach else { return Ok(()) };
    reach(common::of_sink(spec)?.own).await
}

/// Opens the writer of a sink.
pub async fn open_sink(opening: SinkOpening) -> Result<Box<dyn SinkWriter>> {
    let spec = opening.spec.clone();
    let open = sink(&spec)?.open.ok_or_else(|| Error::internal(format!("connector \"{}\" has no writer", spec.connector)))?;
    common::throttled(&spec, open(SinkOpening { spec: common::of_sink(&spec)?.own, ..opening }).await?)
}

/// An option that differs in `new` although ALTER may not change it.
pub fn fixed_option<'a>(spec: &'a ConnectorSpec, new: &'a BTreeMap<String, String>) -> Option<&'a str> {
    let alterable = find(spec).map_or(&[][..], |connector| connector.alterable);
    let is_listed = |name: &str| alterable.iter().any(|free| name == *free || free.ends_with('.') && name.starts_with(free));
    let is_free = |name: &str| is_listed(name) || name == eddyline_protocol::capture::SNAPSHOT_REQUEST;
    common::changed(&spec.options, new).find(|name| !is_free(name))
}

/// The location of a source's or sink's files.
pub(crate) fn place(spec: &ConnectorSpec) -> Result<Option<Place>> {
    find(spec).and_then(|connector| connector.place).map(|place| place(spec)).transpose()
}
