//! Requests below the URL of a service that gets credentials.

use crate::network::tls::{TlsCertificates, TlsMode};
use eddyline_objects::{HttpClient, HttpResponse, HttpSettings};
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use reqwest::{Method, RequestBuilder, Url};
use std::fmt::Display;
use std::time::Duration;

pub(crate) const HTTP_SCHEMES: &[&str] = &["http", "https"];
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// The error of a server that cannot be used for now.
pub(crate) fn unavailable(server: impl Display, reason: impl Display) -> Error {
    Error::new(ErrorKind::Unavailable, SqlState("08001"), format!("{server}: {reason}"))
}

#[derive(Clone)]
pub(crate) struct ServiceClient {
    client: HttpClient,
    timeout: Duration,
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
        // Servers close idle connections after a few seconds.
        let settings = HttpSettings {
            tls: Some(tls),
            idle_timeout: Duration::from_secs(2),
            ..HttpSettings::default()
        };
        Ok(ServiceClient {
            client: HttpClient::new(settings)?,
            timeout,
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
        self.client.request(method, url, self.timeout)
    }

    /// After an error the outcome is unknown.
    pub async fn send(&self, request: RequestBuilder) -> Result<HttpResponse> {
        HttpClient::send(request, Some(MAX_RESPONSE_BYTES))
            .await
            .map_err(|failure| self.error(failure))
    }
}
