//! librdkafka clients and their settings. They reconnect indefinitely and report errors to a
//! context.

use super::KafkaConnection;
use super::ends::PartitionEnds;
use super::tokens::{KafkaHandle, TokenIssuer};
use crate::network::expiring::with_renewal_error;
use eddyline_env::clock::{self, Instant};
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use parking_lot::Mutex;
use rdkafka::Statistics;
use rdkafka::client::{Client, ClientContext};
use rdkafka::config::{ClientConfig, FromClientConfigAndContext, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, ConsumerContext, StreamConsumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{BaseProducer, DeliveryResult, ProducerContext};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Collects a client's errors, end offsets and delivery failures.
#[derive(Clone, Debug, Default)]
pub(crate) struct KafkaClientContext {
    status: Arc<Mutex<ClientStatus>>,
    metadata_events: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct ClientStatus {
    issuer: Option<TokenIssuer>,
    reason: Option<String>,
    /// Why there is no valid token. It is the cause of any other error.
    token_error: Option<String>,
    /// The number of errors so far.
    count: u64,
    /// When an error was last logged.
    logged: Option<Instant>,
    ends: Arc<PartitionEnds>,
    /// The first delivery failure.
    undelivered: Option<KafkaError>,
}

/// Limits logging: the client reports every retry, many times a second.
const LOG_EVERY: Duration = Duration::from_secs(10);

impl ClientContext for KafkaClientContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        if facility == "METADATA" {
            self.metadata_events.fetch_add(1, Ordering::Relaxed);
            return;
        }
        tracing::debug!(?level, facility, "kafka: {}", crate::common::redact::for_log(&message));
    }

    fn stats(&self, statistics: Statistics) {
        Arc::make_mut(&mut self.status.lock().ends).update(&statistics, clock::unix_millis());
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let mut last = self.status.lock();
        last.count += 1;
        let rejected = last
            .issuer
            .as_ref()
            .filter(|_| error.rdkafka_error_code() == Some(RDKafkaErrorCode::Authentication));
        let reason = with_renewal_error(reason, rejected.and_then(TokenIssuer::invalidate_token));
        if last.logged.is_none_or(|at| at.elapsed() > LOG_EVERY) {
            last.logged = Some(clock::now());
            tracing::warn!(%error, "kafka: {}", crate::common::redact::for_log(&reason));
        }
        // "All brokers are down" is less specific than the last broker's error.
        if last.reason.is_none() || !reason.contains("brokers are down") {
            last.reason = Some(reason);
        }
    }
}

impl KafkaClientContext {
    /// The last error.
    pub(crate) fn last(&self) -> Option<String> {
        let status = self.status.lock();
        status.token_error.as_ref().or(status.reason.as_ref()).cloned()
    }

    pub(super) fn set_token_error(&self, error: Option<String>) {
        self.status.lock().token_error = error;
    }

    /// The number of errors so far.
    pub(crate) fn count(&self) -> u64 {
        self.status.lock().count
    }

    pub(super) fn ends(&self) -> Arc<PartitionEnds> {
        self.status.lock().ends.clone()
    }

    /// Rises with each metadata response of a reader's [`consumer`], before that gives any message
    /// which it has fetched since.
    pub(super) fn metadata_events(&self) -> u64 {
        self.metadata_events.load(Ordering::Relaxed)
    }

    pub(super) fn has_undelivered(&self) -> bool {
        self.status.lock().undelivered.is_some()
    }

    /// The first delivery failure since the last call.
    pub(crate) fn undelivered(&self) -> Option<KafkaError> {
        self.status.lock().undelivered.take()
    }

    /// An error of the client, with the reason that it gave.
    pub(crate) fn unavailable(&self, what: &str, error: &KafkaError) -> Error {
        let cause = self.status.lock().token_error.clone().unwrap_or_else(|| error.to_string());
        let error =
            Error::new(ErrorKind::Unavailable, SqlState("08001"), format!("{what}: {cause}"));
        match self.last().filter(|reason| *reason != cause) {
            Some(reason) => error.with_detail(reason),
            None => error,
        }
    }
}

impl ConsumerContext for KafkaClientContext {}

impl ProducerContext for KafkaClientContext {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, _: ()) {
        if let Err((error, _)) = result {
            let first = &mut self.status.lock().undelivered;
            // A failure in a transaction purges the other messages, whose reports can come before
            // its own.
            if first.as_ref().is_none_or(|first| {
                first.rdkafka_error_code() == Some(RDKafkaErrorCode::PurgeQueue)
            }) {
                *first = Some(error.clone());
            }
        }
    }
}

/// A consumer with manually assigned partitions.
pub(crate) type Consumer = StreamConsumer<KafkaClientContext>;

/// Returns the client's error once it has lasted for the given time. The client reports errors only
/// while it is polled.
pub(crate) async fn wait_for_persistent_error(
    consumer: &Consumer,
    grace_period: Duration,
) -> Error {
    let deadline = clock::now() + grace_period;
    loop {
        let _ = clock::timeout(Duration::from_millis(100), consumer.recv()).await;
        let reason = rdkafka::consumer::Consumer::context(consumer).last();
        if let Some(reason) = reason.filter(|_| clock::now() >= deadline) {
            return Error::new(
                ErrorKind::Unavailable,
                SqlState("08001"),
                format!("Kafka cannot be reached: {reason}"),
            );
        }
    }
}

/// Builds and validates a client configuration. The connection's settings override `ours`.
pub(crate) fn settings(
    connection: &KafkaConnection,
    ours: &[(&str, &str)],
) -> Result<ClientConfig> {
    // Without this, OpenSSL frees its state at exit, and a client thread that is still running
    // crashes the process.
    openssl_sys::init();
    let first_backoff: u64 =
        connection.settings.get("reconnect.backoff.ms").and_then(|ms| ms.parse().ok()).unwrap_or(0);
    let mut config = ClientConfig::new();
    config
        .set("socket.connection.setup.timeout.ms", "5000")
        .set("reconnect.backoff.max.ms", first_backoff.max(1000).to_string())
        .set("allow.auto.create.topics", "false");
    for (name, value) in ours
        .iter()
        .copied()
        .chain(connection.settings.iter().map(|(n, v)| (n.as_str(), v.as_str())))
    {
        config.set(name, value);
    }
    config.create_native_config().map_err(|e| {
        let message = match &e {
            KafkaError::ClientConfig(_, why, name, _) => {
                format!("invalid value for option \"properties.{name}\": {why}")
            }
            other => format!("invalid Kafka client settings: {other}"),
        };
        Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
    })?;
    Ok(config)
}

/// Settings of a consumer.
pub(crate) const CONSUMER: [(&str, &str); 7] = [
    ("enable.auto.commit", "false"),
    ("enable.auto.offset.store", "false"),
    // The reader handles out-of-range offsets itself, so nothing is skipped silently.
    ("auto.offset.reset", "error"),
    ("isolation.level", "read_committed"),
    ("enable.partition.eof", "false"),
    ("queued.max.messages.kbytes", "32768"),
    // Some brokers return more than requested, which would stall the consumer.
    ("receive.message.max.bytes", "2000000000"),
];

/// A client that is supplied with tokens, if it needs any.
pub(super) fn create<C: KafkaHandle + FromClientConfigAndContext<KafkaClientContext>>(
    connection: &KafkaConnection,
    config: &ClientConfig,
) -> Result<Arc<C>> {
    let status = ClientStatus { issuer: connection.issuer.clone(), ..ClientStatus::default() };
    let context =
        KafkaClientContext { status: Arc::new(status.into()), ..KafkaClientContext::default() };
    let created = config.create_with_context(context);
    let client = Arc::new(created.map_err(|error| {
        crate::options::refused(format!("could not create a Kafka client: {error}"))
    })?);
    if let Some(issuer) = connection.issuer.clone() {
        issuer.supply(Arc::<C>::downgrade(&client));
    }
    Ok(client)
}

/// Without a `group`, the default only names the client in the brokers' logs, and nothing is
/// committed to it.
pub(super) fn consumer_settings(
    connection: &KafkaConnection,
    group: Option<&str>,
) -> Result<ClientConfig> {
    let mut config = settings(connection, &CONSUMER)?;
    config.set(
        "group.id",
        group.map_or_else(|| format!("{}eddyline", connection.group_prefix), str::to_owned),
    );
    Ok(config)
}

/// A consumer without partitions. Requires a Tokio runtime.
pub(crate) fn consumer(connection: &KafkaConnection, group: Option<&str>) -> Result<Arc<Consumer>> {
    let mut config = consumer_settings(connection, group)?;
    // Only the debug log tells of metadata responses. It shares its queue with the messages.
    config.set("statistics.interval.ms", "2000").set("debug", "metadata");
    create(connection, config.set_log_level(RDKafkaLogLevel::Debug))
}

/// A client for questions about topics. It has no consumer group, so it needs no ACL on one.
pub(super) fn metadata_client(connection: &KafkaConnection) -> Result<Arc<Consumer>> {
    create(connection, &settings(connection, &CONSUMER)?)
}

impl KafkaHandle for Consumer {
    fn native(&self) -> &Client<KafkaClientContext> {
        rdkafka::consumer::Consumer::client(self)
    }
}

impl KafkaHandle for BaseConsumer<KafkaClientContext> {
    fn native(&self) -> &Client<KafkaClientContext> {
        rdkafka::consumer::Consumer::client(self)
    }
}

impl KafkaHandle for BaseProducer<KafkaClientContext> {
    fn native(&self) -> &Client<KafkaClientContext> {
        rdkafka::producer::Producer::client(self)
    }
}

impl KafkaHandle for rdkafka::admin::AdminClient<KafkaClientContext> {
    fn native(&self) -> &Client<KafkaClientContext> {
        self.inner()
    }
}
