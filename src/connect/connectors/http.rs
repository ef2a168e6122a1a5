//! The HTTP sink: sends changes as signed POST requests, at least once, with IDs for deduplication.
//!
//! Follows Standard Webhooks: `webhook-id`, `webhook-timestamp`, and `webhook-signature`, an
//! HMAC-SHA256 of ID, timestamp and body.

use super::entry::{Connector, EMPTY_CONNECTOR, SinkConnector};
use crate::messages::sink_format::SinkFormat;
use crate::options::{OptionReader, invalid};
use crate::sink::{
    SinkBatching, SinkChanges, SinkWriteOutcome, SinkWriter, SinkWriterParams, planner_options,
};
use async_trait::async_trait;
use eddyline_env::clock;
use eddyline_formats::decoder::ChangeFormat;
use eddyline_formats::message::{MessageEncoder, RowEncoder};
use eddyline_objects::{HttpClient, HttpSettings};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::connector::options::redacted;
use eddyline_protocol::guarantee::{Caveat, Delivery};
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use ring::hmac;
use std::time::Duration;

/// How long a receiver may take to answer.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The pause after a sign of overload without `Retry-After`.
const OVERLOAD_PAUSE: Duration = Duration::from_secs(2);

/// The settings of a sink.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct HttpSinkSpec {
    url: String,
    headers: Vec<(String, String)>,
    /// The keys that requests are signed with.
    secrets: Vec<Vec<u8>>,
    /// Messages per request. Above 1, the body is an array.
    batch_size: usize,
    format: ChangeFormat,
}

impl HttpSinkSpec {
    /// Reads and checks the options.
    pub(crate) fn parse(spec: &ConnectorSpec) -> Result<Self> {
        if !matches!(spec.encode.as_str(), "" | "json") {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "connector \"http\" writes ENCODE JSON only",
            ));
        }
        let format = SinkFormat::parse(spec)?.format;
        if format == ChangeFormat::Upsert {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "connector \"http\" cannot write FORMAT UPSERT: a request without a body says \
                 nothing",
            )
            .with_hint("Use FORMAT PLAIN for new rows, or DEBEZIUM for changes."));
        }
        let mut options = OptionReader::new(&spec.options);
        planner_options(&mut options);
        let url = options.required("url", "where requests are sent")?.to_owned();
        if !reqwest::Url::parse(&url)
            .is_ok_and(|u| matches!(u.scheme(), "http" | "https") && u.has_host())
        {
            return Err(invalid("url", &url, "a URL such as 'https://host/path'"));
        }
        let secrets = options
            .text("signature.secret")
            .map(crate::connectors::webhook::standard_keys)
            .unwrap_or_default();
        let batch_size = options.number("batch.rows", 1, 1)? as usize;
        let mut headers = Vec::new();
        for (name, value) in
            spec.options.iter().filter_map(|(n, v)| Some((n.strip_prefix("http.header.")?, v)))
        {
            options.text(&format!("http.header.{name}"));
            let is_good = reqwest::header::HeaderName::from_bytes(name.as_bytes()).is_ok()
                && reqwest::header::HeaderValue::from_str(value).is_ok();
            if !is_good {
                return Err(invalid(
                    &format!("http.header.{name}"),
                    "...",
                    "a name and a value that HTTP allows",
                ));
            }
            headers.push((name.to_owned(), value.clone()));
        }
        options.finish("connector \"http\"")?;
        Ok(HttpSinkSpec { url, headers, secrets, batch_size, format })
    }

    /// A warning if the receiver takes no connection. No request is sent: it could have an effect.
    pub(crate) async fn unreachable_warning(&self) -> Option<String> {
        let url = reqwest::Url::parse(&self.url).ok()?;
        let address = format!("{}:{}", url.host_str()?, url.port_or_known_default()?);
        let why = match clock::timeout(
            crate::connectors::discovery::PROBE_TIMEOUT,
            tokio::net::TcpStream::connect(address),
        )
        .await
        {
            Some(connected) => connected.err()?.to_string(),
            None => "timed out".to_owned(),
        };
        Some(format!("cannot connect to the host of option \"url\": {why}; the sink keeps trying"))
    }
}

/// Sends each batch as one request.
pub(crate) struct HttpWriter {
    spec: HttpSinkSpec,
    encoder: MessageEncoder,
    client: HttpClient,
    sink: SinkWriterParams,
}

impl HttpWriter {
    pub(crate) fn open(opening: SinkWriterParams) -> Result<Self> {
        let client = HttpClient::new(HttpSettings::default())?;
        let spec = HttpSinkSpec::parse(&opening.spec)?;
        let encoder = MessageEncoder {
            format: spec.format,
            value: RowEncoder::Json,
            key: RowEncoder::Json,
            key_columns: vec![],
            sink: opening.name.clone(),
        };
        Ok(HttpWriter { spec, encoder, client, sink: opening })
    }

    async fn post(&self, id: String, body: Vec<u8>) -> Result<SinkWriteOutcome> {
        let seconds = clock::system_millis() / 1000;
        let mut request = self
            .client
            .request(reqwest::Method::POST, &self.spec.url, TIMEOUT)
            .header("content-type", "application/json");
        for (name, value) in &self.spec.headers {
            request = request.header(name, value);
        }
        if !self.spec.secrets.is_empty() {
            let signed = [format!("{id}.{seconds}.").as_bytes(), &body].concat();
            let tag = |secret: &Vec<u8>| {
                eddyline_formats::to_base64(
                    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), &signed).as_ref(),
                )
            };
            let tags: Vec<String> =
                self.spec.secrets.iter().map(|secret| format!("v1,{}", tag(secret))).collect();
            request = request.header("webhook-signature", tags.join(" "));
        }
        request = request
            .header("webhook-timestamp", seconds)
            .header("idempotency-key", &id)
            .header("webhook-id", id);
        let url = redacted("url", &self.spec.url);
        let failed = |why: String| {
            Error::new(
                ErrorKind::Unavailable,
                SqlState("08001"),
                format!("{url} takes no request: {why}"),
            )
        };
        let answer = HttpClient::send(request.body(body), None).await;
        let answer = answer.map_err(|failure| failed(failure.to_string()))?;
        let error = failed(format!("it answers {}", answer.status));
        match (answer.status.as_u16(), answer.retry_after()) {
            (200..300, _) => Ok(SinkWriteOutcome::All),
            (410, _) => Ok(SinkWriteOutcome::Stopped(error)),
            (_, Some(pause)) => Ok(SinkWriteOutcome::RetryAfter(pause, error)),
            (429 | 502 | 504, None) => Ok(SinkWriteOutcome::RetryAfter(OVERLOAD_PAUSE, error)),
            // These statuses concern the body. Others, such as 401 and 404, would affect every row.
            (400 | 409 | 413 | 422, None) => Ok(SinkWriteOutcome::RejectedBatch(Error::user(
                SqlState::DATA_EXCEPTION,
                error.message(),
            ))),
            (_, None) => Err(error),
        }
    }
}

#[async_trait]
impl SinkWriter for HttpWriter {
    async fn position(&mut self, _first: i64) -> Result<Option<i64>> {
        Ok(None)
    }

    fn batching(&self) -> SinkBatching {
        SinkBatching { rows: self.spec.batch_size, ..SinkBatching::default() }
    }

    async fn write(&mut self, changes: SinkChanges) -> Result<SinkWriteOutcome> {
        let first = changes.end - changes.kinds.len() as i64;
        let mut bodies = Vec::new();
        self.encoder.each(&changes.kinds, &changes.rows, clock::unix_millis(), |message| {
            bodies.extend(message.value.map(<[u8]>::to_vec));
            Ok(())
        })?;
        // A single change always has the same ID. A batch may be regrouped after a restart, and
        // then gets a new ID.
        let body = match bodies.as_slice() {
            [] => return Ok(SinkWriteOutcome::All),
            [one] if self.spec.batch_size == 1 => one.clone(),
            many => [b"[", many.join(&b","[..]).as_slice(), b"]"].concat(),
        };
        let name = self.sink.name_at(changes.end - 1);
        let id = if self.spec.batch_size == 1 {
            format!("{name}-{first}")
        } else {
            format!("{name}-{first}-{}", changes.end)
        };
        self.post(id, body).await
    }
}

pub(super) const CONNECTOR: Connector = Connector {
    sink: Some(SinkConnector {
        validate: |spec| HttpSinkSpec::parse(spec).map(drop),
        check_connection: Some(|spec, _| {
            Box::pin(async move {
                Ok(Vec::from_iter(HttpSinkSpec::parse(&spec)?.unreachable_warning().await))
            })
        }),
        open: Some(|opening| {
            Box::pin(async move { Ok(Box::new(HttpWriter::open(opening)?) as _) })
        }),
    }),
    alterable: &["http.", "signature."],
    delivery: |_, _| {
        let remedy = "Let the receiver drop requests whose Idempotency-Key it has seen.";
        (Delivery::AtLeastOnce, Some(Caveat::advice("a request may be repeated", remedy)))
    },
    ..EMPTY_CONNECTOR
};
