//! The connector registry, and dispatch by connector name.

use crate::access::AccessPolicy;
use crate::common::{self, PausedReader, StrictReader, ThrottledReader};
use crate::database::{cdc, sink as database_sink};
use crate::file::FileLocation;
use crate::messages::{self, UndecodedRecord};
use crate::options::OptionReader;
use crate::sink::{SinkWriter, SinkWriterParams, planner_options};
use crate::{
    ColumnDefaults, ReaderStart, SourceReader, clickhouse, datagen, file, http, iceberg, kafka,
    kinesis, mqtt, nats, nexmark, preload, redis, search_engine, webhook,
};
use arrow::array::RecordBatch;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::cdc::{AUTO_SCHEMA_CHANGE, CDC_TABLE, MONGODB_CDC, MYSQL_CDC, POSTGRES_CDC};
use eddyline_protocol::connector::{ICEBERG, TABLE_SINK, options};
use eddyline_types::{Error, Result, SqlState};
use futures::future::BoxFuture;
use std::collections::BTreeMap;

/// Checks options and columns; its errors name option and value, with SQLSTATE 22023.
type ValidateFn = fn(&ConnectorSpec) -> Result<()>;
/// Checks that the external system is reachable. Takes a few seconds at most.
type CheckConnectionFn<T = ()> = fn(ConnectorSpec, AccessPolicy) -> BoxFuture<'static, Result<T>>;
/// Decodes error records again. Returns the decoded rows and the remaining errors.
type ReplayFn = for<'a> fn(
    &'a ConnectorSpec,
    &'a ColumnDefaults,
    &'a [UndecodedRecord],
    &'a AccessPolicy,
) -> BoxFuture<'a, Result<(RecordBatch, Vec<Error>)>>;

/// One entry of the registry.
struct Connector {
    name: &'static str,
    source: Option<SourceConnector>,
    sink: Option<SinkConnector>,
    /// Options that ALTER may change, besides the common ones. A name with a trailing dot is a
    /// prefix.
    alterable: &'static [&'static str],
    /// The location of its files, for [`crate::access`] to authorize.
    place: Option<fn(&ConnectorSpec) -> Result<FileLocation>>,
}

struct SourceConnector {
    validate: ValidateFn,
    check_connection: Option<CheckConnectionFn>,
    /// `None`: rows arrive as requests.
    open: Option<fn(&ConnectorSpec, ReaderStart) -> Result<Box<dyn SourceReader>>>,
    replay: ReplayFn,
    /// A new view over this source is expected to have rows immediately.
    gives_rows_at_once: bool,
}

struct SinkConnector {
    validate: ValidateFn,
    check_connection: Option<CheckConnectionFn<Vec<String>>>,
    /// `None`: the engine is the target.
    open: Option<fn(SinkWriterParams) -> BoxFuture<'static, Result<Box<dyn SinkWriter>>>>,
}

const EMPTY_CONNECTOR: Connector =
    Connector { name: "", source: None, sink: None, alterable: &[], place: None };

const SOURCE: SourceConnector = SourceConnector {
    validate: |_| Ok(()),
    check_connection: None,
    open: None,
    replay: |spec, defaults, records, _| Box::pin(messages::replay(spec, defaults, records)),
    gives_rows_at_once: false,
};

const INTERNAL_SINK: SinkConnector =
    SinkConnector { validate: |_| Ok(()), check_connection: None, open: None };

const FILE_SINK: Connector = Connector {
    sink: Some(SinkConnector {
        validate: |spec| file::FileSinkSpec::parse(spec).map(drop),
        check_connection: Some(|spec, _| {
            Box::pin(async move { file::FileSinkSpec::parse(&spec)?.check_connection().await })
        }),
        open: Some(|opening| {
            Box::pin(async move { Ok(Box::new(file::FileSinkWriter::open(opening)?) as _) })
        }),
    }),
    alterable: &[
        "s3.credentials.",
        "azblob.credentials.account_key",
        "azblob.credentials.sas_token",
        "gcs.credential",
        "rollover_seconds",
    ],
    place: Some(file::file_location),
    ..EMPTY_CONNECTOR
};

const FILES: Connector = Connector {
    source: Some(SourceConnector {
        validate: |spec| file::FileSpec::parse(spec).map(drop),
        open: Some(|spec, at| Ok(Box::new(file::FileReader::new(spec, at)?))),
        replay: |spec, defaults, records, access| {
            Box::pin(file::replay(spec, defaults, records, access))
        },
        ..SOURCE
    }),
    ..FILE_SINK
};

const CDC_SOURCE: SourceConnector = SourceConnector {
    replay: |_, _, _, _| {
        let error = Error::unsupported(
            "REPLAY ERRORS is not supported for change data capture: later changes may have \
             followed",
        );
        Box::pin(std::future::ready(Err(error.with_hint("Use ALTER TABLE ... RESNAPSHOT."))))
    },
    ..SOURCE
};

const CDC: Connector = Connector {
    source: Some(SourceConnector {
        validate: cdc::validate,
        check_connection: Some(|spec, _| Box::pin(cdc::set_up(spec))),
        ..CDC_SOURCE
    }),
    alterable: &[
        "mongodb.url",
        "hostname",
        "port",
        "username",
        "password",
        "ssl.",
        "ssl_mode",
        "timeout",
        "server.id",
        "auto.import.",
        AUTO_SCHEMA_CHANGE,
    ],
    ..EMPTY_CONNECTOR
};

const DATABASE_SINK: Connector = Connector {
    sink: Some(SinkConnector {
        validate: database_sink::validate,
        check_connection: Some(|spec, _| Box::pin(database_sink::check_connection(spec))),
        open: Some(|opening| {
            Box::pin(async move {
                Ok(Box::new(database_sink::DatabaseWriter::open(opening).await?) as _)
            })
        }),
    }),
    alterable: &[
        "host",
        "port",
        "user",
        "password",
        "ssl.",
        "ssl_mode",
        "timeout",
        "jdbc.url",
        AUTO_SCHEMA_CHANGE,
    ],
    ..EMPTY_CONNECTOR
};

const SEARCH_ENGINE: Connector = Connector {
    sink: Some(SinkConnector {
        validate: |spec| search_engine::SearchSinkSpec::parse(spec).map(drop),
        check_connection: Some(|spec, _| Box::pin(search_engine::check_connection(spec))),
        open: Some(|opening| {
            Box::pin(
                async move { Ok(Box::new(search_engine::SearchWriter::open(opening).await?) as _) },
            )
        }),
    }),
    alterable: &[
        "url",
        "username",
        "password",
        "api_key",
        "ssl.",
        "timeout",
        "batch_num_messages",
        "batch_size_kb",
    ],
    ..EMPTY_CONNECTOR
};

static CONNECTORS: [Connector; 28] = [
    Connector {
        name: CDC_TABLE,
        source: Some(CDC_SOURCE),
        alterable: &["snapshot.batch_size", "inherit", AUTO_SCHEMA_CHANGE],
        ..EMPTY_CONNECTOR
    },
    Connector { name: "azblob", ..FILES },
    Connector {
        name: "blackhole",
        sink: Some(SinkConnector { validate: validate_blackhole, ..INTERNAL_SINK }),
        ..EMPTY_CONNECTOR
    },
    Connector {
        name: "clickhouse",
        sink: Some(SinkConnector {
            validate: |spec| clickhouse::ClickHouseSpec::parse(spec).map(drop),
            check_connection: Some(|spec, _| Box::pin(clickhouse::check_connection(spec))),
            open: Some(|opening| {
                Box::pin(async move {
                    Ok(Box::new(clickhouse::ClickHouseWriter::open(opening).await?) as _)
                })
            }),
        }),
        alterable: &[
            "clickhouse.url",
            "clickhouse.user",
            "clickhouse.password",
            "ssl.",
            "timeout",
            "batch.",
        ],
        ..EMPTY_CONNECTOR
    },
    Connector {
        name: "datagen",
        source: Some(SourceConnector {
            validate: |spec| datagen::DatagenSpec::parse(spec).map(drop),
            open: Some(|spec, at| {
                Ok(Box::new(datagen::DatagenReader::new(
                    datagen::DatagenSpec::parse(spec)?,
                    at.index,
                    at.count,
                    &at.offsets,
                )?))
            }),
            gives_rows_at_once: true,
            ..SOURCE
        }),
        ..EMPTY_CONNECTOR
    },
    Connector { name: "elasticsearch", ..SEARCH_ENGINE },
    Connector { name: "file", ..FILES },
    Connector { name: "fs", ..FILE_SINK },
    Connector { name: "gcs", ..FILES },
    Connector {
        name: "http",
        sink: Some(SinkConnector {
            validate: |spec| http::HttpSinkSpec::parse(spec).map(drop),
            check_connection: Some(|spec, _| {
                Box::pin(async move {
                    Ok(Vec::from_iter(
                        http::HttpSinkSpec::parse(&spec)?.unreachable_warning().await,
                    ))
                })
            }),
            open: Some(|opening| {
                Box::pin(async move { Ok(Box::new(http::HttpWriter::open(opening)?) as _) })
            }),
        }),
        alterable: &["http.", "signature."],
        ..EMPTY_CONNECTOR
    },
    Connector {
        name: ICEBERG,
        source: Some(SourceConnector {
            validate: iceberg::source::validate,
            check_connection: Some(|spec, access| {
                Box::pin(iceberg::source::check_connection(spec, access))
            }),
            open: Some(|spec, at| Ok(Box::new(iceberg::source::IcebergReader::open(spec, at)?))),
            replay: |_, _, _, _| {
                Box::pin(async {
                    Err(Error::unsupported("REPLAY ERRORS is not supported for Iceberg tables"))
                })
            },
            ..SOURCE
        }),
        sink: Some(SinkConnector {
            validate: iceberg::sink::validate,
            check_connection: Some(|spec, access| {
                Box::pin(iceberg::sink::check_connection(spec, access))
            }),
            open: Some(|opening| {
                Box::pin(async move {
                    Ok(Box::new(iceberg::sink::IcebergWriter::open(opening).await?) as _)
                })
            }),
        }),
        alterable: &[
            "catalog.",
            "s3.",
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
        place: None,
    },
    Connector { name: "jdbc", ..DATABASE_SINK },
    Connector {
        name: "kafka",
        source: Some(SourceConnector {
            validate: |spec| kafka::KafkaSpec::parse(spec).map(drop),
            check_connection: Some(|spec, _| {
                Box::pin(async move { kafka::count_topics(spec).await.map(drop) })
            }),
            open: Some(kafka::shared),
            ..SOURCE
        }),
        sink: Some(SinkConnector {
            validate: |spec| kafka::KafkaSinkSpec::parse(spec).map(drop),
            check_connection: Some(|spec, _| {
                Box::pin(
                    async move { kafka::check_sink_connection(spec).await.map(|()| Vec::new()) },
                )
            }),
            open: Some(|opening| {
                Box::pin(async move { Ok(Box::new(kafka::KafkaWriter::open(opening).await?) as _) })
            }),
        }),
        alterable: &["properties.", "aws."],
        place: None,
    },
    Connector {
        name: "kinesis",
        source: Some(SourceConnector {
            validate: |spec| kinesis::source::KinesisSourceSpec::parse(spec).map(drop),
            check_connection: Some(|spec, _| Box::pin(kinesis::source::check_connection(spec))),
            open: Some(kinesis::source::open),
            ..SOURCE
        }),
        sink: Some(SinkConnector {
            validate: |spec| kinesis::sink::KinesisSinkSpec::parse(spec).map(drop),
            check_connection: Some(|spec, _| Box::pin(kinesis::sink::check_connection(spec))),
            open: Some(|opening| {
                Box::pin(async move {
                    Ok(Box::new(kinesis::sink::KinesisWriter::open(opening).await?) as _)
                })
            }),
        }),
        alterable: &[
            "aws.credentials.",
            "aws.sts.endpoint_url",
            "endpoint",
            "timeout",
            "poll_interval",
        ],
        place: None,
    },
    Connector { name: MONGODB_CDC, ..CDC },
    Connector {
        name: "mqtt",
        source: Some(SourceConnector {
            validate: |spec| mqtt::source::MqttSourceSpec::parse(spec).map(drop),
            check_connection: Some(|spec, _| Box::pin(mqtt::source::check_connection(spec))),
            open: Some(mqtt::source::open),
            ..SOURCE
        }),
        sink: Some(SinkConnector {
            validate: |spec| mqtt::sink::MqttSinkSpec::parse(spec).map(drop),
            check_connection: Some(|spec, _| Box::pin(mqtt::sink::check_connection(spec))),
            open: Some(|opening| {
                Box::pin(
                    async move { Ok(Box::new(mqtt::sink::MqttWriter::open(opening).await?) as _) },
                )
            }),
        }),
        alterable: &[
            "url",
            "username",
            "password",
            "ssl.",
            "timeout",
            "max_packet_size",
            "inflight_messages",
            "session_expiry",
        ],
        place: None,
    },
    Connector { name: "mysql", ..DATABASE_SINK },
    Connector { name: MYSQL_CDC, ..CDC },
    Connector {
        name: "nats",
        source: Some(SourceConnector {
            validate: |spec| nats::source::NatsSourceSpec::parse(spec).map(drop),
            check_connection: Some(|spec, _| Box::pin(nats::source::check_connection(spec))),
            open: Some(nats::source::open),
            ..SOURCE
        }),
        sink: Some(SinkConnector {
            validate: |spec| nats::sink::NatsSinkSpec::parse(spec).map(drop),
            check_connection: Some(|spec, _| Box::pin(nats::sink::check_connection(spec))),
            open: Some(|opening| {
                Box::pin(
                    async move { Ok(Box::new(nats::sink::NatsWriter::open(opening).await?) as _) },
                )
            }),
        }),
        alterable: &[
            "server_url",
            "connect_mode",
            "username",
            "password",
            "token",
            "jwt",
            "nkey",
            "ssl.",
            "timeout",
        ],
        place: None,
    },
    Connector {
        name: "nexmark",
        source: Some(SourceConnector {
            validate: |spec| nexmark::NexmarkSpec::parse(spec).map(drop),
            open: Some(|spec, at| {
                Ok(Box::new(nexmark::NexmarkReader::new(
                    nexmark::NexmarkSpec::parse(spec)?,
                    at.index,
                    at.count,
                    &at.offsets,
                )?))
            }),
            ..SOURCE
        }),
        ..EMPTY_CONNECTOR
    },
    Connector { name: "opensearch", ..SEARCH_ENGINE },
    Connector { name: "postgres", ..DATABASE_SINK },
    Connector { name: POSTGRES_CDC, ..CDC },
    Connector {
        name: PRELOAD,
        source: Some(SourceConnector {
            validate: preload::check,
            open: Some(|spec, at| {
                Ok(Box::new(preload::PreloadReader::new(spec, at.index, at.count, &at.offsets)?))
            }),
            ..SOURCE
        }),
        ..EMPTY_CONNECTOR
    },
    Connector {
        name: "redis",
        sink: Some(SinkConnector {
            validate: |spec| redis::RedisSpec::parse(spec).map(drop),
            check_connection: Some(|spec, _| {
                Box::pin(
                    async move { redis::RedisWriter::open(&spec, "").await.map(|_| Vec::new()) },
                )
            }),
            open: Some(|opening| {
                Box::pin(async move {
                    Ok(Box::new(redis::RedisWriter::open(&opening.spec, &opening.name).await?) as _)
                })
            }),
        }),
        alterable: &["redis.url", "redis.password", "ssl.", "timeout", "ttl"],
        ..EMPTY_CONNECTOR
    },
    Connector { name: "s3", ..FILES },
    // The planner has checked the options of CREATE SINK .. INTO.
    Connector { name: TABLE_SINK, sink: Some(INTERNAL_SINK), ..EMPTY_CONNECTOR },
    Connector {
        name: "webhook",
        source: Some(SourceConnector {
            validate: |spec| webhook::WebhookSpec::parse(spec).map(drop),
            ..SOURCE
        }),
        alterable: &["signature."],
        ..EMPTY_CONNECTOR
    },
];

const PRELOAD: &str = "preload";
/// Brokers that keep their messages at offsets.
const MESSAGE_LOGS: [&str; 3] = ["kafka", "kinesis", "nats"];

fn validate_blackhole(spec: &ConnectorSpec) -> Result<()> {
    let mut options = OptionReader::new(&spec.options);
    planner_options(&mut options);
    options.finish("connector \"blackhole\"")
}

fn find(spec: &ConnectorSpec) -> Option<&'static Connector> {
    CONNECTORS.iter().find(|connector| connector.name == spec.connector)
}

fn unknown(spec: &ConnectorSpec, kind: &str, is_of_kind: fn(&Connector) -> bool) -> Error {
    let known = CONNECTORS.iter().filter(|connector| {
        is_of_kind(connector) && ![PRELOAD, TABLE_SINK, CDC_TABLE].contains(&connector.name)
    });
    let message = match find(spec) {
        Some(_) => format!("connector \"{}\" cannot be a {kind}", spec.connector),
        None => format!("unknown connector \"{}\"", spec.connector),
    };
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message).with_hint(format!(
        "Known connectors of {kind}s: {}.",
        known.map(|connector| connector.name).collect::<Vec<_>>().join(", ")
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

/// Checks that a source's external system is reachable. Takes a few seconds at most.
pub async fn check_connection(spec: &ConnectorSpec, access: &AccessPolicy) -> Result<()> {
    let Some(check_connection) = source(spec)?.check_connection else { return Ok(()) };
    check_connection(common::of_source(spec)?.own, access.clone()).await
}

/// Opens the reader of one shard.
pub fn open(spec: &ConnectorSpec, mut start: ReaderStart) -> Result<Box<dyn SourceReader>> {
    let (common, count) = (common::of_source(spec)?, start.count);
    if spec.is_cdc() {
        return cdc::open(&common.own, start, common.limit);
    }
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
) -> Result<(RecordBatch, Vec<Error>)> {
    (source(spec)?.replay)(&common::of_source(spec)?.own, defaults, records, access).await
}

/// Whether a new view over the source is expected to have rows immediately.
pub fn gives_rows_at_once(spec: &ConnectorSpec) -> bool {
    source(spec).is_ok_and(|source| source.gives_rows_at_once)
}

/// Whether a source misses the messages that are published before its reader has started.
pub fn starts_at_subscription(spec: &ConnectorSpec) -> bool {
    !is_paused(spec)
        && (spec.acknowledges()
            || spec.options.get("scan.startup.mode").is_some_and(|mode| mode == "latest"))
}

/// Whether a source has stored messages to catch up with. A generator has none.
pub fn has_backlog(spec: &ConnectorSpec) -> bool {
    MESSAGE_LOGS.contains(&spec.connector.as_str())
        || spec.has_snapshots()
        || find(spec).is_some_and(|connector| connector.place.is_some())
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
        && (old.encode == new.encode || MESSAGE_LOGS.contains(&old.connector.as_str()))
        && changed_immutable_option(old, &new.options).is_none()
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
    common::throttled(
        &spec,
        open(SinkWriterParams { spec: common::of_sink(&spec)?.own, ..opening }).await?,
    )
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
