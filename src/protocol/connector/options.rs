//! The options of all connectors, with their types. Redaction and authorization follow from these
//! declarations.
//!
//! A name has one type in all connectors, because `CREATE CONNECTION` and `ALTER ... SET` name no
//! connector. The value of an option that is not declared is never shown: it may be a password
//! under a misspelt name.

use super::urls;
use crate::catalog::secret_name;
use OptionType::{Boolean, Duration, File, Integer, Location, Secret, Text, Url};
use std::borrow::Cow;

/// What is shown in the place of a credential.
pub const REDACTED: &str = "***";

/// The type of an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionType {
    /// Any text that may be shown.
    Text,
    /// A whole number.
    Integer,
    /// `true` or `false`.
    Boolean,
    /// Such as `10s`.
    Duration,
    /// A credential.
    Secret,
    /// A URL or host. Its password is a credential, as is each parameter but these.
    Url(&'static [&'static str]),
    /// A local path, or the URL of an object store.
    Location,
    /// The path of a file on the server.
    File,
}

/// How an option decides who receives the connector's credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialRouting {
    /// Not at all.
    None,
    /// It names the server.
    Address,
    /// It says how the server's identity is verified.
    Trust,
    /// It says how credentials are sent. Its default is the weakest choice.
    Transport,
}

/// The declaration of an option.
#[derive(Clone, Copy, Debug)]
pub struct OptionDef {
    /// A name that ends with a dot stands for all that start with it.
    pub name: &'static str,
    /// The type of its value.
    pub value: OptionType,
    /// See [`CredentialRouting`].
    pub routing: CredentialRouting,
}

const fn option(name: &'static str, value: OptionType) -> OptionDef {
    OptionDef { name, value, routing: CredentialRouting::None }
}

const fn address(name: &'static str, value: OptionType) -> OptionDef {
    OptionDef { name, value, routing: CredentialRouting::Address }
}

const fn trust(name: &'static str, value: OptionType) -> OptionDef {
    OptionDef { name, value, routing: CredentialRouting::Trust }
}

const fn transport(name: &'static str) -> OptionDef {
    OptionDef { name, value: Text, routing: CredentialRouting::Transport }
}

const PLAIN_URL: OptionType = Url(&[]);

/// The parameters of an object store's URL that may be shown.
const STORE_PARAMETERS: &[&str] = &[
    "region",
    "endpoint",
    "anonymous",
    "virtual_host_style",
    "role_arn",
    "kms_key_id",
    "account_name",
    "service_account",
];

const COMMON: &[OptionDef] = &[
    option("connector", Text),
    option("connection", Text),
    option("source_rate_limit", Integer),
    option("sink_rate_limit", Integer),
    option("paused", Boolean),
    option("freshness", Duration),
    option("on_error", Text),
    option("validate", Boolean),
    option("type", Text),
    option("primary_key", Text),
    option("force_append_only", Boolean),
    option("timeout", Duration),
    option("timezone", Text),
    option("watermark.", Text),
    option("upload.", Text),
    option("retention_seconds", Integer),
    option("parallelism", Integer),
    option("table.id", Integer),
    option("table.columns", Text),
];

const ENCODINGS: &[OptionDef] = &[
    option("header", Boolean),
    option("without_header", Boolean),
    option("delimiter", Text),
    option("quote", Text),
    option("null", Text),
    option("skip_lines", Integer),
    option("skip_empty_rows", Boolean),
    option("skip_initial_space", Boolean),
    option("comment", Text),
    option("trailing_delimiter", Boolean),
    option("sheet", Text),
    option("inferred", Boolean),
    option("century_start", Integer),
    option("date_order", Text),
    option("decimal_separator", Text),
    option("thousands_separator", Text),
    option("escape_formulas", Boolean),
    option("encoding", Text),
    option("timestamp.unit", Text),
    option("time.unit", Text),
    option("decimal.handling.mode", Text),
    option("binary.handling.mode", Text),
    option("unavailable.value.placeholder", Text),
    option("key.format", Text),
    option("message", Text),
    option("auto.register.schemas", Boolean),
    option("schema.location", File),
    address("schema.registry", PLAIN_URL),
    option("schema.registry.username", Text),
    option("schema.registry.password", Secret),
    option("schema.registry.context", Text),
    option("schema.registry.bearer.auth.token", Secret),
    address("schema.registry.bearer.auth.issuer.endpoint.url", PLAIN_URL),
    option("schema.registry.bearer.auth.client.id", Text),
    option("schema.registry.bearer.auth.client.secret", Secret),
    trust("schema.registry.bearer.auth.scope", Text),
    trust("schema.registry.bearer.auth.logical.cluster", Text),
    trust("schema.registry.bearer.auth.identity.pool.id", Text),
];

const FILES: &[OptionDef] = &[
    option("path", Location),
    option("mode", Text),
    option("poll_interval", Duration),
    option("settle", Duration),
    option("bounded", Boolean),
    option("max_record_bytes", Integer),
    option("max_decompressed_bytes", Integer),
    option("partition_by", Text),
    option("path_partition_prefix", Text),
    option("max_row_count", Integer),
    option("rollover_seconds", Integer),
    option("fs.path", Location),
    option("s3.bucket_name", Text),
    option("s3.path", Text),
    option("s3.region_name", Text),
    address("s3.endpoint_url", PLAIN_URL),
    option("s3.credentials.access", Secret),
    option("s3.credentials.secret", Secret),
    option("s3.assume_role", Text),
    option("s3.external_id", Secret),
    option("s3.kms_key_id", Text),
    option("azblob.container_name", Text),
    option("azblob.path", Text),
    address("azblob.endpoint_url", PLAIN_URL),
    address("azblob.credentials.account_name", Text),
    option("azblob.credentials.account_key", Secret),
    option("azblob.credentials.sas_token", Secret),
    option("gcs.bucket_name", Text),
    option("gcs.path", Text),
    address("gcs.endpoint_url", PLAIN_URL),
    option("gcs.credential", Secret),
    option("gcs.service_account", Text),
    option("match_pattern", Text),
];

const ICEBERG: &[OptionDef] = &[
    option("warehouse.path", Location),
    option("catalog.type", Text),
    option("catalog.name", Text),
    address("catalog.uri", PLAIN_URL),
    option("catalog.credential", Secret),
    option("catalog.token", Secret),
    address("catalog.oauth2_server_uri", PLAIN_URL),
    option("catalog.scope", Text),
    trust("catalog.header", Secret),
    option("catalog.rest.sigv4_enabled", Boolean),
    option("catalog.rest.signing_name", Text),
    option("catalog.rest.signing_region", Text),
    option("vended_credentials", Boolean),
    address("s3.endpoint", PLAIN_URL),
    option("s3.region", Text),
    option("s3.access.key", Secret),
    option("s3.secret.key", Secret),
    option("s3.session.token", Secret),
    option("s3.iam_role_arn", Text),
    option("s3.path.style.access", Boolean),
    address("azblob.account_name", Text),
    option("azblob.account_key", Secret),
    option("table.location", Location),
    option("format_version", Integer),
    option("write_mode", Text),
    option("is_exactly_once", Boolean),
    option("enable_pk_index", Boolean),
    option("commit_checkpoint_interval", Integer),
    option("enable_compaction", Boolean),
    option("enable_snapshot_expiration", Boolean),
    option("snapshot_expiration_max_age_millis", Integer),
    option("snapshot_expiration_retain_last", Integer),
    option("orphan_file_min_age", Duration),
    option("snapshot_id", Text),
    option("as_of", Text),
    option("metadata_table", Text),
];

const KAFKA: &[OptionDef] = &[
    option("topic", Text),
    option("topic.pattern", Text),
    option("topic.create", Boolean),
    option("topic.partitions", Integer),
    option("topic.replication.factor", Integer),
    option("exactly_once", Boolean),
    option("include.", Text),
    option("scan.startup.mode", Text),
    option("scan.startup.timestamp.millis", Integer),
    option("scan.startup.offsets", Text),
    address("properties.bootstrap.server", PLAIN_URL),
    option("properties.group.id", Text),
    option("properties.message.max.bytes", Integer),
    option("properties.sync.call.timeout", Duration),
    option("group.id.prefix", Text),
    option("transactional.id.prefix", Text),
    option("properties.sasl.oauthbearer.method", Text),
    address("properties.sasl.oauthbearer.token.endpoint.url", PLAIN_URL),
    option("properties.sasl.oauthbearer.client.id", Text),
    option("properties.sasl.oauthbearer.client.secret", Secret),
    trust("properties.sasl.oauthbearer.scope", Text),
    trust("properties.sasl.oauthbearer.extensions", Text),
    trust("properties.https.ca.location", File),
    trust("properties.https.ca.pem", Text),
];

/// The settings that librdkafka gets as they are. Those that run code, or that a delivery guarantee
/// rests on, are not among them.
pub const KAFKA_CLIENT: &[OptionDef] = &[
    transport("properties.security.protocol"),
    transport("properties.sasl.mechanism"),
    option("properties.sasl.username", Text),
    option("properties.sasl.password", Secret),
    trust("properties.ssl.ca.location", File),
    trust("properties.ssl.ca.pem", Text),
    trust("properties.ssl.crl.location", File),
    trust("properties.ssl.cipher.suites", Text),
    trust("properties.ssl.endpoint.identification.algorithm", Text),
    trust("properties.enable.ssl.certificate.verification", Boolean),
    option("properties.ssl.certificate.location", File),
    // A bundle may hold the key too.
    option("properties.ssl.certificate.pem", Secret),
    option("properties.ssl.key.location", File),
    option("properties.ssl.key.pem", Secret),
    option("properties.ssl.key.password", Secret),
    option("properties.ssl.keystore.location", File),
    option("properties.ssl.keystore.password", Secret),
    option("properties.client.id", Text),
    option("properties.client.rack", Text),
    option("properties.client.dns.lookup", Text),
    option("properties.broker.address.family", Text),
    option("properties.socket.keepalive.enable", Boolean),
    option("properties.socket.nagle.disable", Boolean),
    option("properties.broker.address.ttl", Integer),
    option("properties.socket.timeout.ms", Integer),
    option("properties.socket.connection.setup.timeout.ms", Integer),
    option("properties.socket.send.buffer.bytes", Integer),
    option("properties.socket.receive.buffer.bytes", Integer),
    option("properties.connections.max.idle.ms", Integer),
    option("properties.reconnect.backoff.ms", Integer),
    option("properties.reconnect.backoff.max.ms", Integer),
    option("properties.retry.backoff.ms", Integer),
    option("properties.retry.backoff.max.ms", Integer),
    option("properties.metadata.max.age.ms", Integer),
    option("properties.topic.metadata.refresh.interval.ms", Integer),
    option("properties.receive.message.max.bytes", Integer),
];

/// The same for sources only.
pub const KAFKA_CONSUMER: &[OptionDef] = &[
    option("properties.isolation.level", Text),
    option("properties.check.crcs", Boolean),
    option("properties.fetch.min.bytes", Integer),
    option("properties.fetch.max.bytes", Integer),
    option("properties.fetch.wait.max.ms", Integer),
    option("properties.fetch.queue.backoff.ms", Integer),
    option("properties.fetch.error.backoff.ms", Integer),
    option("properties.max.partition.fetch.bytes", Integer),
    option("properties.queued.min.messages", Integer),
    option("properties.queued.max.messages.kbytes", Integer),
];

/// The same for sinks only.
pub const KAFKA_PRODUCER: &[OptionDef] = &[
    option("properties.compression.type", Text),
    option("properties.compression.codec", Text),
    option("properties.partitioner", Text),
    option("properties.acks", Text),
    option("properties.request.required.acks", Text),
    option("properties.enable.idempotence", Boolean),
    option("properties.compression.level", Integer),
    option("properties.linger.ms", Integer),
    option("properties.queue.buffering.max.ms", Integer),
    option("properties.queue.buffering.max.messages", Integer),
    option("properties.queue.buffering.max.kbytes", Integer),
    option("properties.batch.size", Integer),
    option("properties.batch.num.messages", Integer),
    option("properties.retries", Integer),
    option("properties.message.send.max.retries", Integer),
    option("properties.max.in.flight.requests.per.connection", Integer),
    option("properties.request.timeout.ms", Integer),
    option("properties.delivery.timeout.ms", Integer),
    option("properties.message.timeout.ms", Integer),
    option("properties.transaction.timeout.ms", Integer),
];

const AWS: &[OptionDef] = &[
    address("aws.region", Text),
    address("aws.endpoint_url", PLAIN_URL),
    address("endpoint", PLAIN_URL),
    address("aws.sts.endpoint_url", PLAIN_URL),
    option("aws.credentials.access_key_id", Secret),
    option("aws.credentials.secret_access_key", Secret),
    option("aws.credentials.session_token", Secret),
    trust("aws.credentials.role.arn", Text),
    option("aws.credentials.role.external_id", Secret),
    option("aws.glue.schema_arn", Text),
];

/// Of NATS, MQTT and Kinesis.
const BROKERS: &[OptionDef] = &[
    address("server_url", PLAIN_URL),
    option("stream", Text),
    option("subject", Text),
    option("connect_mode", Text),
    option("token", Secret),
    option("jwt", Secret),
    option("nkey", Secret),
    option("allow_create_stream", Boolean),
    option("consumer.durable_name", Text),
    option("consumer.ack_policy", Text),
    option("jetstream.domain", Text),
    option("inbox_prefix", Text),
    option("qos", Text),
    option("client_id", Text),
    option("clean_start", Boolean),
    option("session_expiry", Duration),
    option("max_packet_size", Integer),
    option("inflight_messages", Integer),
    option("retain", Boolean),
    option("topic.field", Text),
];

/// Of OpenSearch and Elasticsearch.
const SEARCH_ENGINES: &[OptionDef] = &[
    option("index", Text),
    option("index_column", Text),
    option("routing_column", Text),
    option("batch_num_messages", Integer),
    option("batch_size_kb", Integer),
];

const CLICKHOUSE: &[OptionDef] = &[
    address("clickhouse.url", PLAIN_URL),
    option("clickhouse.user", Text),
    option("clickhouse.password", Secret),
    option("clickhouse.database", Text),
    option("clickhouse.table", Text),
    option("clickhouse.delete.column", Text),
    option("batch.interval", Duration),
];

const DATABASES: &[OptionDef] = &[
    address("host", PLAIN_URL),
    address("hostname", PLAIN_URL),
    address("port", Integer),
    address(
        "jdbc.url",
        Url(&[
            "user",
            "sslmode",
            "sslrootcert",
            "currentschema",
            "ssl",
            "usessl",
            "requiressl",
            "verifyservercertificate",
        ]),
    ),
    address(
        "mongodb.url",
        Url(&[
            "replicaset",
            "authsource",
            "authmechanism",
            "directconnection",
            "tls",
            "ssl",
            "appname",
            "retrywrites",
            "serverselectiontimeoutms",
            "connecttimeoutms",
            "sockettimeoutms",
            "w",
        ]),
    ),
    option("user", Text),
    option("username", Text),
    option("password", Secret),
    trust("ssl.mode", Text),
    trust("ssl_mode", Text),
    trust("ssl.root.cert", File),
    option("ssl.cert", File),
    option("ssl.key", Secret),
    option("ssl.key.location", File),
    option("database", Text),
    option("database.name", Text),
    option("collection.name", Text),
    option("drop_with_tables", Boolean),
    option("schema", Text),
    option("schema.name", Text),
    option("table", Text),
    option("table.name", Text),
    option("progress.table", Text),
    option("create_table_if_not_exists", Boolean),
    option("transactional", Boolean),
    option("auto.schema.change", Boolean),
    option("slot.name", Text),
    option("publication.name", Text),
    option("publication.create.enable", Boolean),
    option("server.id", Integer),
    option("backfill.parallelism", Integer),
    option("snapshot", Boolean),
    option("snapshot.batch_size", Integer),
    option("snapshot.request", Text),
    option("identity.columns", Integer),
    option("rewrite.of", Integer),
    option("rewrite.converted", Boolean),
    option("events", Boolean),
    option("inherit", Boolean),
    option("auto.import.schema", Text),
    option("auto.import.into", Text),
    option("auto.import.except", Text),
];

const HTTP: &[OptionDef] = &[
    address("url", PLAIN_URL),
    option("http.header.", Secret),
    option("batch.rows", Integer),
    option("signature.secret", Secret),
    option("signature.header", Text),
    option("signature.prefix", Text),
    option("signature.algorithm", Text),
];

const REDIS: &[OptionDef] = &[
    address("redis.url", PLAIN_URL),
    option("redis.password", Secret),
    option("ttl", Duration),
    option("redis_value_type", Text),
    option("key_format", Text),
    option("field_format", Text),
    option("value_format", Text),
];

const GENERATORS: &[OptionDef] = &[
    option("datagen.", Integer),
    option("fields.", Text),
    option("nexmark.", Text),
    option("preload.", Text),
];

/// Of `openai_embedding()` and `openai_chat()`, besides `connection`, `user` and `timeout`.
const MODELS: &[OptionDef] = &[
    address("api_base", PLAIN_URL),
    option("api_key", Secret),
    option("api_key_secret", Text),
    option("model", Text),
    option("dimensions", Integer),
    option("org_id", Text),
    option("project_id", Text),
    option("batch_size", Integer),
    option("requests_per_minute", Integer),
    option("system_prompt", Text),
    option("temperature", Text),
    option("max_tokens", Integer),
    option("max_completion_tokens", Integer),
    option("concurrency", Integer),
    option("budget_requests", Integer),
    option("budget_tokens", Integer),
    option("budget_period", Duration),
    option("cap_requests", Integer),
    option("cap_tokens", Integer),
    option("cap_period", Duration),
    option("cap_connection", Text),
];

/// These must wait for the end of a rolling upgrade. A name with a trailing dot is a prefix.
const NEW_OPTIONS: &[&str] = &[
    "validate",
    "schema.registry.context",
    "schema.registry.bearer.",
    "jetstream.domain",
    "inbox_prefix",
    "drop_with_tables",
];

/// Whether the last release refuses an option.
pub fn is_new(name: &str) -> bool {
    NEW_OPTIONS.iter().any(|new| name == *new || new.ends_with('.') && name.starts_with(new))
}

/// All declarations.
pub fn all() -> impl Iterator<Item = &'static OptionDef> {
    let streams = [KAFKA, KAFKA_CLIENT, KAFKA_CONSUMER, KAFKA_PRODUCER, AWS, BROKERS];
    let others = [
        COMMON,
        ENCODINGS,
        FILES,
        ICEBERG,
        DATABASES,
        HTTP,
        REDIS,
        SEARCH_ENGINES,
        CLICKHOUSE,
        GENERATORS,
        MODELS,
    ];
    others.into_iter().chain(streams).flatten()
}

/// Our name for an option that RisingWave also spells in another way.
pub fn canonical_name(name: &str) -> &str {
    match name {
        "kafka.brokers" => "properties.bootstrap.server",
        "kafka.topic" => "topic",
        "kafka.scan.startup.mode" => "scan.startup.mode",
        "kafka.time.offset" => "scan.startup.timestamp.millis",
        other => other,
    }
}

/// The declaration of an option.
pub fn find(name: &str) -> Option<&'static OptionDef> {
    let name = canonical_name(name);
    all().find(|option| {
        option.name == name || option.name.ends_with('.') && name.starts_with(option.name)
    })
}

/// Where the credentials are in an option's value: ascending byte ranges. The name of a secret is
/// none.
pub fn credentials(name: &str, value: &str) -> Vec<std::ops::Range<usize>> {
    let is_remote =
        || value.split_once("://").is_some_and(|(scheme, _)| !matches!(scheme, "fs" | "file"));
    match find(name).map(|option| option.value) {
        _ if value.is_empty() || secret_name(value).is_some() => Vec::new(),
        None | Some(Secret) => vec![0..value.len()],
        Some(Url(public)) => urls::credentials(value, public),
        Some(Location | File) if is_remote() => urls::credentials(value, STORE_PARAMETERS),
        Some(Text | Integer | Boolean | Duration | Location | File) => Vec::new(),
    }
}

/// An option's value as it may be shown.
pub fn redacted<'a>(name: &str, value: &'a str) -> Cow<'a, str> {
    let mut shown = Cow::Borrowed(value);
    for range in credentials(name, value).into_iter().rev() {
        shown.to_mut().replace_range(range, REDACTED);
    }
    shown
}
