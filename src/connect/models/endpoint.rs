//! The options that all model calls have, and what an HTTP status says about a request.

use crate::external::CallOutcome;
use crate::http::{LONGEST_PAUSE, retry_after};
use crate::http_client::root_cause;
use crate::options::{OptionReader, invalid};
use crate::redact::Redactor;
use eddyline_env::clock;
use eddyline_formats::convert::shown;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use reqwest::Url;
use reqwest::header::{HeaderMap, HeaderValue};
use serde_json::{Value, json};
use std::sync::OnceLock;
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

/// One pool of connections for all endpoints. A redirect would turn the request into a GET.
fn client() -> Result<&'static reqwest::Client> {
    static CLIENT: OnceLock<reqwest::Result<reqwest::Client>> = OnceLock::new();
    let client = CLIENT.get_or_init(|| {
        eddyline_objects::install_tls();
        reqwest::Client::builder().redirect(reqwest::redirect::Policy::none()).build()
    });
    client.as_ref().map_err(|error| Error::internal(format!("no HTTP client: {error}")))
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

    fn lost(&self, error: reqwest::Error) -> Result<CallOutcome> {
        // Some texts keep a model busy without end.
        let may_be_the_text = error.is_timeout() && !error.is_connect();
        let error =
            self.unavailable(&format!("does not answer: {}", root_cause(&error.without_url())));
        if may_be_the_text { Ok(CallOutcome::Failed(error)) } else { Err(error) }
    }

    /// Sends a request. `read` gets the body of a successful response.
    pub async fn post(
        &self,
        body: String,
        max_bytes: usize,
        read: impl FnOnce(&[u8]) -> Result<CallOutcome>,
    ) -> Result<CallOutcome> {
        let request = client()?
            .post(self.url.clone())
            .headers(self.headers.clone())
            .header("content-type", "application/json");
        let mut response = match request.timeout(self.timeout).body(body).send().await {
            Ok(response) => response,
            Err(error) => return self.lost(error),
        };
        let mut bytes = Vec::new();
        while bytes.len() <= max_bytes {
            match response.chunk().await {
                Ok(Some(piece)) => bytes.extend_from_slice(&piece),
                Ok(None) if response.status().is_success() => return read(&bytes),
                Ok(None) => return self.error_outcome(&response, &bytes),
                Err(error) => return self.lost(error),
            }
        }
        Ok(CallOutcome::Failed(self.unavailable("sends a response that is too large")))
    }

    fn error_outcome(&self, response: &reqwest::Response, body: &[u8]) -> Result<CallOutcome> {
        let explained = serde_json::from_slice::<Value>(body)
            .ok()
            .and_then(|body| Some(body["error"]["message"].as_str()?.to_owned()));
        let said = explained.unwrap_or_else(|| String::from_utf8_lossy(body).into_owned());
        let why = format!("answers {}: {}", response.status(), self.quoted(&said));
        let rejected = || {
            Ok(CallOutcome::Rejected(self.failure(ErrorKind::User, SqlState::DATA_EXCEPTION, &why)))
        };
        let pause = response
            .headers()
            .get("retry-after")
            .and_then(|value| retry_after(value.to_str().ok()?, clock::unix_millis()));
        match (response.status().as_u16(), pause) {
            (400 | 413 | 422, _) => rejected(),
            // OpenAI's answer to a request that alone exceeds the tokens of a minute.
            (429, _) if said.contains("Request too large") => rejected(),
            (_, Some(pause)) => {
                Ok(CallOutcome::RetryAfter(pause.min(LONGEST_PAUSE), self.unavailable(&why)))
            }
            // How Ollama, llama.cpp and TEI answer a text that their model cannot take, and a proxy
            // one that takes too long.
            (424 | 500 | 504, None) => Ok(CallOutcome::Failed(self.unavailable(&why))),
            (_, None) => Err(self.unavailable(&why)),
        }
    }
}
