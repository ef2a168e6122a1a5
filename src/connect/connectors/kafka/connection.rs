//! The options that say how brokers are reached.

use super::tokens::TokenIssuer;
use crate::options::{OptionReader, invalid, refused};
use eddyline_protocol::connector::options::{KAFKA_CLIENT, KAFKA_CONSUMER, KAFKA_PRODUCER};
use eddyline_types::Result;
use std::collections::BTreeMap;
use std::time::Duration;

const CALL_TIMEOUT: &str = "properties.sync.call.timeout";

/// librdkafka has two names for these. With both in a configuration, either could win.
const ALIASES: [(&str, &str); 5] = [
    ("compression.codec", "compression.type"),
    ("queue.buffering.max.ms", "linger.ms"),
    ("request.required.acks", "acks"),
    ("message.send.max.retries", "retries"),
    ("message.timeout.ms", "delivery.timeout.ms"),
];

/// The endings of integer settings. librdkafka would read '64MB' as 64, and '010' as 8.
const INTEGER_SUFFIXES: [&str; 8] = [
    ".ms",
    "bytes",
    ".messages",
    ".size",
    ".ttl",
    ".per.connection",
    "retries",
    "compression.level",
];

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct KafkaConnection {
    /// By librdkafka's names.
    pub(super) settings: BTreeMap<String, String>,
    pub(super) issuer: Option<TokenIssuer>,
    /// What consumer groups and transactional IDs start with.
    pub(super) group_prefix: String,
    pub(super) transaction_prefix: String,
    call_timeout: Option<Duration>,
}

impl KafkaConnection {
    /// A connection may serve sources and sinks, so the settings of the other kind are accepted
    /// too.
    pub(super) fn parse(options: &mut OptionReader<'_>, is_sink: bool) -> Result<Self> {
        let servers = options
            .required("properties.bootstrap.server", "addresses such as 'host:9092,other:9092'")?;
        let mut settings = BTreeMap::from([("bootstrap.servers".to_owned(), servers.to_owned())]);
        for (list, applies) in
            [(KAFKA_CLIENT, true), (KAFKA_CONSUMER, !is_sink), (KAFKA_PRODUCER, is_sink)]
        {
            for (option, value) in list.iter().filter_map(|option| {
                Some((option.name, options.text(option.name).filter(|_| applies)?))
            }) {
                let name = option.trim_start_matches("properties.");
                let name = ALIASES
                    .iter()
                    .find(|(alias, _)| *alias == name)
                    .map_or(name, |(_, usual)| usual);
                let value = match name {
                    "acks" if !matches!(value, "all" | "-1" | "1") => {
                        return Err(invalid(option, value, "'all' or 1"));
                    }
                    _ if name.ends_with(".pem") => crate::network::tls::pem_text(value)
                        .ok_or_else(|| invalid(option, "...", "PEM text"))?,
                    "linger.ms" => {
                        let millis =
                            value.trim().parse::<f64>().ok().filter(|millis| millis.is_finite());
                        millis
                            .ok_or_else(|| invalid(option, value, "a number without a unit"))?
                            .to_string()
                    }
                    _ if INTEGER_SUFFIXES.iter().any(|suffix| name.ends_with(suffix)) => value
                        .trim()
                        .parse::<i32>()
                        .map_err(|_| invalid(option, value, "a 32-bit integer without a unit"))?
                        .to_string(),
                    _ => value.to_owned(),
                };
                if settings.insert(name.to_owned(), value).is_some() {
                    return Err(refused(format!(
                        "setting \"{name}\" is given under both of its names"
                    )));
                }
            }
        }
        if settings
            .get("enable.idempotence")
            .is_some_and(|value| eddyline_types::value_parse::parse_bool(value).is_ok_and(|on| !on))
        {
            // A retry would otherwise overtake later messages of its key.
            settings.entry("max.in.flight.requests.per.connection".into()).or_insert("1".into());
        }
        let mut prefix =
            |name: &str| options.text(name).map(|prefix| format!("{prefix}-")).unwrap_or_default();
        Ok(KafkaConnection {
            group_prefix: prefix("group.id.prefix"),
            transaction_prefix: prefix("transactional.id.prefix"),
            call_timeout: options
                .text(CALL_TIMEOUT)
                .map(|_| options.timeout(CALL_TIMEOUT, 1))
                .transpose()?,
            issuer: TokenIssuer::parse(options, &mut settings)?,
            settings,
        })
    }

    /// How long a request for metadata, offsets or a transaction may take.
    pub(super) fn timeout(&self, default: Duration) -> Duration {
        self.call_timeout.unwrap_or(default)
    }

    /// A setting in milliseconds, if it is given.
    pub(super) fn duration(&self, name: &str) -> Option<Duration> {
        Duration::try_from_secs_f64(self.settings.get(name)?.parse::<f64>().ok()? / 1000.0).ok()
    }

    /// Fails with the issuer's own error if it gives no token.
    pub(super) async fn check_token(&self) -> Result<()> {
        if let Some(issuer) = &self.issuer { issuer.token().await.map(drop) } else { Ok(()) }
    }
}
