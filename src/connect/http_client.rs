//! An HTTP client for services that get credentials. It follows no redirect, and bounds the time
//! and size of a response.

use crate::tls::{TlsCertificates, TlsMode};
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use futures::future::BoxFuture;
use reqwest::{Method, RequestBuilder, Url};
use serde_json::Value;
use std::fmt::Display;
use std::time::Duration;

pub(crate) const HTTP_SCHEMES: &[&str] = &["http", "https"];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// The message of the innermost error.
pub(crate) fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// The error of a server that cannot be used for now.
pub(crate) fn unavailable(server: impl Display, reason: impl Display) -> Error {
    Error::new(ErrorKind::Unavailable, SqlState("08001"), format!("{server}: {reason}"))
}

pub(crate) struct ServiceResponse {
    pub status: u16,
    pub headers: reqwest::header::HeaderMap,
    pub body: Vec<u8>,
}

impl ServiceResponse {
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Null if the body is no JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

#[derive(Clone)]
pub(crate) struct ServiceClient {
    client: reqwest::Client,
    pub url: Url,
    /// For errors.
    name: String,
}

impl ServiceClient {
    pub fn new(
        service: &str,
        url: &Url,
        certificates: &TlsCertificates,
        timeout: Duration,
    ) -> Result<Self> {
        let tls = certificates.config(if url.scheme() == "https" {
            TlsMode::VerifyFull
        } else {
            TlsMode::Disabled
        })?;
        let builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .redirect(reqwest::redirect::Policy::none());
        // Servers close idle connections after a few seconds.
        let client = builder
            .timeout(timeout)
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_idle_timeout(Duration::from_secs(2))
            .build();
        Ok(ServiceClient {
            client: client.map_err(|e| Error::internal(format!("no HTTP client: {e}")))?,
            name: format!("{service} at {}", url.origin().ascii_serialization()),
            url: url.clone(),
        })
    }

    pub fn error(&self, reason: impl Display) -> Error {
        unavailable(&self.name, reason)
    }

    /// A request below the URL. Path segments and parameters are escaped.
    pub fn request(
        &self,
        method: Method,
        path: &[&str],
        parameters: &[(&str, &str)],
    ) -> RequestBuilder {
        let mut url = self.url.clone();
        if let (false, Ok(mut segments)) = (path.is_empty(), url.path_segments_mut()) {
            segments.pop_if_empty().extend(path);
        }
        if !parameters.is_empty() {
            url.query_pairs_mut().extend_pairs(parameters);
        }
        self.client.request(method, url)
    }

    /// After an error the outcome is unknown.
    pub fn send(&self, request: RequestBuilder) -> BoxFuture<'_, Result<ServiceResponse>> {
        Box::pin(async move {
            let failed = |error: reqwest::Error| self.error(root_cause(&error.without_url()));
            let mut response = request.send().await.map_err(failed)?;
            let mut body = Vec::new();
            while let Some(piece) = response.chunk().await.map_err(failed)? {
                body.extend_from_slice(&piece);
                if body.len() > MAX_RESPONSE_BYTES {
                    return Err(self.error(format_args!(
                        "the response is larger than {} MiB",
                        MAX_RESPONSE_BYTES >> 20
                    )));
                }
            }
            Ok(ServiceResponse {
                status: response.status().as_u16(),
                headers: std::mem::take(response.headers_mut()),
                body,
            })
        })
    }
}
