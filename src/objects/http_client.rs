//! The HTTP client of connectors, catalogs and models. It bounds the size of a response, keeps the
//! URL out of errors, and follows no redirect unless asked: a redirected POST becomes a GET, whose
//! success would look like a delivery.

use eddyline_env::clock;
use eddyline_types::{Error, Result};
use futures::future::BoxFuture;
use reqwest::header::HeaderMap;
use reqwest::redirect::Policy;
use reqwest::{IntoUrl, Method, RequestBuilder, StatusCode};
use rustls::{ClientConfig, RootCertStore};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The cap on `Retry-After`.
const LONGEST_PAUSE: Duration = Duration::from_secs(3600);

/// How a client differs from the ordinary one.
pub struct HttpSettings {
    /// `None` trusts the system's certificate authorities.
    pub tls: Option<ClientConfig>,
    pub follows_redirects: bool,
    /// How long an unused connection is kept.
    pub idle_timeout: Duration,
}

impl Default for HttpSettings {
    fn default() -> Self {
        HttpSettings { tls: None, follows_redirects: false, idle_timeout: Duration::from_secs(90) }
    }
}

/// A pool of connections. Cheap to clone.
#[derive(Clone)]
pub struct HttpClient(reqwest::Client);

pub struct HttpResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

/// Why there is no response. The request may have had its effect.
#[derive(Debug)]
pub enum HttpFailure {
    /// No connection was made, or it broke.
    Lost(String),
    /// The server has the request, and has not answered in time.
    TimedOut(String),
    /// The body is above this many bytes.
    TooLarge(usize),
}

impl std::fmt::Display for HttpFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Lost(reason) | Self::TimedOut(reason) => f.write_str(reason),
            Self::TooLarge(limit) => write!(f, "the response is larger than {} MiB", limit >> 20),
        }
    }
}

impl From<reqwest::Error> for HttpFailure {
    fn from(error: reqwest::Error) -> Self {
        let has_timed_out = error.is_timeout() && !error.is_connect();
        let error = error.without_url();
        let mut cause: &dyn std::error::Error = &error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        if has_timed_out {
            Self::TimedOut(cause.to_string())
        } else {
            Self::Lost(cause.to_string())
        }
    }
}

fn no_client(error: impl std::fmt::Display) -> Error {
    Error::internal(format!("no HTTP client: {error}"))
}

fn system_tls() -> Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let provider = Arc::new(eddyline_env::crypto::provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    Ok(builder.map_err(no_client)?.with_root_certificates(roots).with_no_client_auth())
}

impl HttpClient {
    pub fn new(settings: HttpSettings) -> Result<Self> {
        let HttpSettings { tls, follows_redirects, idle_timeout } = settings;
        let client = reqwest::Client::builder()
            .user_agent("Eddyline")
            .tls_backend_preconfigured(tls.map_or_else(system_tls, Ok)?)
            .redirect(if follows_redirects { Policy::default() } else { Policy::none() })
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_idle_timeout(idle_timeout);
        client.build().map(HttpClient).map_err(no_client)
    }

    /// The process's client with the default settings.
    pub fn shared() -> Result<&'static Self> {
        static CLIENT: LazyLock<Result<HttpClient>> =
            LazyLock::new(|| HttpClient::new(HttpSettings::default()));
        CLIENT.as_ref().map_err(Error::clone)
    }

    /// `timeout` covers the response's body too.
    pub fn request(&self, method: Method, url: impl IntoUrl, timeout: Duration) -> RequestBuilder {
        self.0.request(method, url).timeout(timeout)
    }

    /// Sends a request, and reads a body of at most `max_bytes`; `None` leaves the body unread.
    pub fn send(
        request: RequestBuilder,
        max_bytes: Option<usize>,
    ) -> BoxFuture<'static, Result<HttpResponse, HttpFailure>> {
        Box::pin(async move {
            let mut response = request.send().await?;
            let mut body = Vec::new();
            while let Some(limit) = max_bytes
                && let Some(piece) = response.chunk().await?
            {
                body.extend_from_slice(&piece);
                if body.len() > limit {
                    return Err(HttpFailure::TooLarge(limit));
                }
            }
            let headers = std::mem::take(response.headers_mut());
            Ok(HttpResponse { status: response.status(), headers, body })
        })
    }
}

impl HttpResponse {
    pub fn is_success(&self) -> bool {
        self.status.is_success()
    }

    /// Null if the body is no JSON.
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// The pause that the server asks for.
    pub fn retry_after(&self) -> Option<Duration> {
        let value = self.headers.get("retry-after")?.to_str().ok()?;
        Some(pause(value, clock::system_millis())?.min(LONGEST_PAUSE))
    }
}

/// Parses `Retry-After`: seconds or an HTTP date.
fn pause(value: &str, now_ms: u64) -> Option<Duration> {
    if let Ok(seconds) = value.trim().parse() {
        return Some(Duration::from_secs(seconds));
    }
    let until_ms = chrono::DateTime::parse_from_rfc2822(value).ok()?.timestamp_millis().max(0);
    Some(Duration::from_millis((until_ms as u64).saturating_sub(now_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        assert_eq!(pause("6", 0), Some(Duration::from_secs(6)));
        assert_eq!(pause("Thu, 01 Jan 1970 00:01:00 GMT", 15_000), Some(Duration::from_secs(45)));
        assert_eq!(pause("soon", 0), None);
    }
}
