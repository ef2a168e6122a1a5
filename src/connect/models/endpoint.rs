//! The options that all model calls have, and what an HTTP status says about a request.

use crate::common::redact::Redactor;
use crate::models::external::CallOutcome;
use crate::options::{OptionReader, invalid};
use eddyline_formats::convert::shown;
use eddyline_objects::{HttpClient, HttpFailure, HttpResponse};
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use reqwest::Url;
use reqwest::header::{HeaderMap, HeaderValue};
use serde_json::{Value, json};
use std::time::Duration;

const DEFAULT_BASE: &str = "https://api.openai.com/v1";

/// A model and the URL that serves it.
pub(super) struct ModelEndpoint {
    url: Url,
    headers: HeaderMap,
    /// The members that every request has.
    pub body: Value,
    pub interval: Duration,
    timeout: Duration,
    pub redactor: Redactor,
}

fn headers(options: &mut OptionReader<'_>) -> Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (option, header, prefix) in [
        ("api_key", "authorization", "Bearer "),
        ("org_id", "openai-organization", ""),
        ("project_id", "openai-project", ""),
    ] {
        let Some(given) = options.text(option) else { continue };
        let value = HeaderValue::from_str(&format!("{prefix}{}", given.trim()));
        headers.insert(
            header,
            value.map_err(|_| invalid(option, "...", "a value that an HTTP header can hold"))?,
        );
    }
    Ok(headers)
}

/// An option from 1 to `most`, if it is set.
pub(super) fn bounded(
    options: &mut OptionReader<'_>,
    name: &str,
    most: u64,
) -> Result<Option<u64>> {
    match options.number(name, 1, 0)? {
        number if number > most => {
            Err(invalid(name, &number.to_string(), &format!("at most {most}")))
        }
        number => Ok(Some(number).filter(|number| *number > 0)),
    }
}

impl ModelEndpoint {
    /// `path` is relative to `api_base`.
    pub fn parse(options: &mut OptionReader<'_>, path: &str, redactor: Redactor) -> Result<Self> {
        let base = options.text("api_base").unwrap_or(DEFAULT_BASE);
        let url = Url::parse(base)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https") && url.has_host());
        let mut url =
            url.ok_or_else(|| invalid("api_base", base, "a URL such as 'https://host/v1'"))?;
        url.set_path(&format!("{}/{path}", url.path().trim_end_matches('/')));
        let rate = bounded(options, "requests_per_minute", u32::MAX.into())?;
        let interval = rate.map_or(Duration::ZERO, |count| Duration::from_secs(60) / count as u32);
        let mut body = json!({ "model": options.required("model", "the name of the model")? });
        options.text("user").into_iter().for_each(|user| body["user"] = user.into());
        let (headers, timeout) =
            (headers(options)?, options.duration("timeout", Duration::from_secs(60))?);
        Ok(ModelEndpoint { url, headers, body, interval, timeout, redactor })
    }

    fn failure(&self, kind: ErrorKind, sqlstate: SqlState, why: &str) -> Error {
        let (scheme, host) = (self.url.scheme(), self.url.host_str().unwrap_or_default());
        let port = self.url.port().map(|port| format!(":{port}")).unwrap_or_default();
        self.redactor.error(&Error::new(
            kind,
            sqlstate,
            format!("the endpoint {scheme}://{host}{port} {why}"),
        ))
    }

    pub fn unavailable(&self, why: &str) -> Error {
        self.failure(ErrorKind::Unavailable, SqlState("08001"), why)
    }

    /// The beginning of a text from the endpoint, for a message.
    pub fn quoted(&self, text: &str) -> String {
        // Redact before truncating, which could leave part of a secret.
        shown(self.redactor.text(text).trim().as_bytes()).into_owned()
    }

    /// Sends a request. `read` gets the body of a successful response.
    pub async fn post(
        &self,
        body: String,
        max_bytes: usize,
        read: impl FnOnce(&[u8]) -> Result<CallOutcome>,
    ) -> Result<CallOutcome> {
        let request = HttpClient::shared()?
            .request(reqwest::Method::POST, self.url.clone(), self.timeout)
            .headers(self.headers.clone())
            .header("content-type", "application/json");
        let no_answer = |reason: String| self.unavailable(&format!("does not answer: {reason}"));
        match HttpClient::send(request.body(body), Some(max_bytes)).await {
            Ok(response) if response.is_success() => read(&response.body),
            Ok(response) => self.error_outcome(&response),
            Err(HttpFailure::Lost(reason)) => Err(no_answer(reason)),
            // Some texts keep a model busy without end.
            Err(HttpFailure::TimedOut(reason)) => Ok(CallOutcome::Failed(no_answer(reason))),
            Err(HttpFailure::TooLarge(_)) => {
                Ok(CallOutcome::Failed(self.unavailable("sends a response that is too large")))
            }
        }
    }

    fn error_outcome(&self, response: &HttpResponse) -> Result<CallOutcome> {
        let body = &response.body;
        let explained = serde_json::from_slice::<Value>(body)
            .ok()
            .and_then(|body| Some(body["error"]["message"].as_str()?.to_owned()));
        let said = explained.unwrap_or_else(|| String::from_utf8_lossy(body).into_owned());
        let why = format!("answers {}: {}", response.status, self.quoted(&said));
        let rejected = || {
            Ok(CallOutcome::Rejected(self.failure(ErrorKind::User, SqlState::DATA_EXCEPTION, &why)))
        };
        match (response.status.as_u16(), response.retry_after()) {
            (400 | 413 | 422, _) => rejected(),
            // OpenAI's answer to a request that alone exceeds the tokens of a minute.
            (429, _) if said.contains("Request too large") => rejected(),
            (_, Some(pause)) => Ok(CallOutcome::RetryAfter(pause, self.unavailable(&why))),
            // How Ollama, llama.cpp and TEI answer a text that their model cannot take, and a proxy
            // one that takes too long.
            (424 | 500 | 504, None) => Ok(CallOutcome::Failed(self.unavailable(&why))),
            (_, None) => Err(self.unavailable(&why)),
        }
    }
}
