//! Authenticated requests to a REST catalog.

use super::{RestSettings, conflict};
use crate::invalid;
use crate::io::MAX_METADATA_BYTES;
use eddyline_env::clock::{self, Instant};
use eddyline_objects::{HttpClient, HttpFailure};
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use parking_lot::Mutex;
use reqwest::{Method, RequestBuilder};
use serde_json::Value;
use std::time::Duration;

const UNAUTHORIZED: SqlState = SqlState("28000");
const MAX_TOKEN_SECONDS: u64 = 3600;
/// A shorter header value would match ordinary words.
const MIN_SECRET_BYTES: usize = 6;
const MAX_QUOTED_CHARACTERS: usize = 300;

pub(super) struct CatalogClient {
    pub settings: RestSettings,
    /// With the time to renew it.
    token: Mutex<Option<(String, Instant)>>,
}

impl CatalogClient {
    pub fn new(settings: RestSettings) -> Self {
        CatalogClient { settings, token: Mutex::default() }
    }

    fn http(&self) -> Result<&HttpClient> {
        self.settings.client.as_ref().map_or_else(|| HttpClient::shared(), Ok)
    }

    /// The client for the address that the catalog's configuration names, if that answers. A server
    /// behind a proxy may name one that only it can reach. Credentials never leave TLS.
    pub async fn moved_to(&self, uri: &str, path: &str) -> Option<Self> {
        let (uri, own) = (uri.trim_end_matches('/'), &self.settings);
        let is_safe = uri.starts_with("https://")
            || uri.starts_with("http://") && !own.uri.starts_with("https://");
        if !is_safe || uri == own.uri {
            return None;
        }
        let token_uri = own.token_uri.clone().or(Some(format!("{}/v1/oauth/tokens", own.uri)));
        let settings = RestSettings { uri: uri.to_owned(), token_uri, ..own.clone() };
        let moved = CatalogClient { settings, token: Mutex::new(self.token.lock().clone()) };
        let answer = moved.call(path, None).await;
        (!answer.is_err_and(|error| error.kind() == ErrorKind::Unavailable)).then_some(moved)
    }

    /// GET, or POST with a body. After an error of kind `Unavailable` the outcome is unknown.
    pub async fn call(&self, path: &str, body: Option<&Value>) -> Result<Value> {
        let mut may_log_in = true;
        loop {
            match self.send(self.request(path, body).await?, "the Iceberg catalog").await {
                Err(error)
                    if error.sqlstate() == UNAUTHORIZED
                        && self.token.lock().take().is_some()
                        && may_log_in =>
                {
                    may_log_in = false
                }
                result => return result,
            }
        }
    }

    async fn request(&self, path: &str, body: Option<&Value>) -> Result<RequestBuilder> {
        let url = format!("{}/v1/{path}", self.settings.uri);
        let body = body.map(Value::to_string);
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let mut request = self.http()?.request(method, url, self.settings.timeout);
        if let Some(body) = &body {
            request = request.header("content-type", "application/json").body(body.clone());
        }
        request = self
            .settings
            .headers
            .iter()
            .fold(request, |request, (name, value)| request.header(name, value));
        if self.settings.vended_credentials {
            request = request.header("x-iceberg-access-delegation", "vended-credentials");
        }
        if let Some(token) = self.token().await? {
            request = request.bearer_auth(token.trim());
        }
        let (client, request) = request.build_split();
        let request = request
            .map_err(|_| invalid("the catalog's URI, token or headers are not valid in HTTP"))?;
        let signature = match &self.settings.signer {
            Some(signer) => {
                signer
                    .sign(request.method(), request.url(), body.unwrap_or_default().as_bytes())
                    .await?
            }
            None => Default::default(),
        };
        Ok(RequestBuilder::from_parts(client, request).headers(signature))
    }

    /// The client credentials flow of OAuth 2.
    async fn token(&self) -> Result<Option<String>> {
        let Some(credential) = &self.settings.credential else {
            return Ok(self.settings.token.clone());
        };
        let known = self.token.lock().clone();
        if let Some((token, _)) = known.as_ref().filter(|(_, renewal)| clock::now() < *renewal) {
            return Ok(Some(token.clone()));
        }
        let (id, secret) = credential.split_once(':').unwrap_or(("", credential));
        let scope = self.settings.scope.as_deref().unwrap_or("catalog");
        let fields = [
            ("grant_type", "client_credentials"),
            ("client_id", id),
            ("client_secret", secret),
            ("scope", scope),
        ];
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(fields.iter().filter(|(_, value)| !value.is_empty()))
            .finish();
        let url = self
            .settings
            .token_uri
            .clone()
            .unwrap_or_else(|| format!("{}/v1/oauth/tokens", self.settings.uri));
        let is_catalog = url.starts_with(&format!("{}/", self.settings.uri));
        let headers = self.settings.headers.iter().filter(|_| is_catalog);
        let request = self.http()?.request(Method::POST, url, self.settings.timeout);
        let (client, request) = headers
            .fold(request, |request, (name, value)| request.header(name, value))
            .header("content-type", "application/x-www-form-urlencoded")
            .body(form)
            .build_split();
        let request = request.map_err(|_| invalid("the token endpoint is not a URL"))?;
        let answer = match (
            self.send(RequestBuilder::from_parts(client, request), "the token endpoint").await,
            known,
        ) {
            (Ok(answer), _) => answer,
            // It is renewed early, so it may still be valid.
            (Err(_), Some((token, _))) => return Ok(Some(token)),
            (Err(error), None) => {
                return Err(Error::new(error.kind(), UNAUTHORIZED, error.message()));
            }
        };
        let token = answer["access_token"]
            .as_str()
            .ok_or_else(|| Error::unavailable("the token endpoint has returned no access_token"))?;
        let lifetime = Duration::from_secs(
            answer["expires_in"].as_u64().unwrap_or(u64::MAX).min(MAX_TOKEN_SECONDS),
        );
        *self.token.lock() = Some((token.to_owned(), clock::now() + lifetime / 2));
        Ok(Some(token.to_owned()))
    }

    /// A server's text without the secrets that it was sent.
    fn redacted(&self, text: &str) -> String {
        let RestSettings { headers, token, credential, .. } = &self.settings;
        let issued = self.token.lock().as_ref().map(|(token, _)| token.clone());
        let secret = credential
            .as_deref()
            .map(|credential| credential.split_once(':').map_or(credential, |(_, secret)| secret));
        let headers = headers
            .iter()
            .map(|(_, value)| value.as_str())
            .filter(|value| value.len() >= MIN_SECRET_BYTES);
        let secrets = [issued.as_deref(), token.as_deref(), secret]
            .into_iter()
            .flatten()
            .chain(headers)
            .map(str::trim);
        secrets
            .filter(|secret| !secret.is_empty())
            .fold(text.to_owned(), |text, secret| text.replace(secret, "***"))
    }

    async fn send(&self, request: RequestBuilder, server: &str) -> Result<Value> {
        let response = HttpClient::send(request, Some(MAX_METADATA_BYTES as usize)).await;
        let response = response.map_err(|failure| {
            Error::unavailable(match failure {
                HttpFailure::TooLarge(limit) => {
                    format!("the response of {server} is larger than {} MiB", limit >> 20)
                }
                failure => format!("cannot reach {server}: {failure}"),
            })
        })?;
        let json = response.json();
        let reason = [
            &json["error"]["message"],
            &json["message"],
            &json["error_description"],
            &json["error"],
        ]
        .into_iter()
        .find_map(Value::as_str);
        let mut message = format!("{server} has answered {}", response.status);
        if let Some(reason) = reason {
            message.extend(
                ": ".chars().chain(self.redacted(reason).chars().take(MAX_QUOTED_CHARACTERS)),
            );
        }
        Err(match response.status.as_u16() {
            200..300 if json.is_object() => return Ok(json),
            200..300 => Error::unavailable(format!("{message}, but not in JSON")),
            401 | 419 => Error::user(UNAUTHORIZED, message),
            403 => Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message),
            404 => Error::user(SqlState::UNDEFINED_TABLE, message),
            409 => conflict(message),
            408 | 429 | 499.. => Error::unavailable(message),
            _ => invalid(message),
        })
    }
}
