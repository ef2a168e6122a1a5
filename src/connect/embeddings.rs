//! A client of OpenAI's `POST /embeddings`, which most model servers also speak.

use crate::external::{CallOutcome, ExternalFunction};
use crate::http::{LONGEST_PAUSE, retry_after};
use crate::options::{OptionReader, invalid};
use crate::redact::Redactor;
use crate::schema_registry::root_cause;
use arrow::array::{ArrayRef, AsArray, StringArray};
use async_trait::async_trait;
use eddyline_env::clock;
use eddyline_formats::convert::shown;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, ErrorKind, Result, SqlState, vector};
use reqwest::Url;
use reqwest::header::{HeaderMap, HeaderValue};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const DEFAULT_BASE: &str = "https://api.openai.com/v1";
const DEFAULT_BATCH: usize = 64;
/// OpenAI's limit.
const MAX_BATCH: u64 = 2048;
/// The response size limit per text: the longest vector with one line per element.
const BYTES_PER_TEXT: usize = 48 * vector::MAX_DIMENSIONS;

/// An embedding model and the URL that serves it.
pub struct EmbeddingEndpoint {
    url: Url,
    headers: HeaderMap,
    /// The request body without the texts.
    body: Value,
    dimensions: Option<usize>,
    batch_size: usize,
    interval: Duration,
    timeout: Duration,
    redactor: Redactor,
}

#[derive(Deserialize)]
struct EmbeddingResponse {
    data: Vec<Embedding>,
}

#[derive(Deserialize)]
struct Embedding {
    #[serde(default)]
    index: usize,
    embedding: Vec<f32>,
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
    for (option, header, prefix) in
        [("api_key", "authorization", "Bearer "), ("org_id", "openai-organization", ""), ("project_id", "openai-project", "")]
    {
        let Some(given) = options.text(option) else { continue };
        let value = HeaderValue::from_str(&format!("{prefix}{}", given.trim()));
        headers.insert(header, value.map_err(|_| invalid(option, "...", "a value that an HTTP header can hold"))?);
    }
    Ok(headers)
}

impl EmbeddingEndpoint {
    /// Validates the options without connecting. `revealed` is `declared` with its secrets decrypted.
    pub fn open(declared: &ConnectorSpec, revealed: &ConnectorSpec) -> Result<Self> {
        let redactor = Redactor::new(declared, revealed);
        redactor.result(Self::parse(revealed, redactor.clone()))
    }

    fn parse(spec: &ConnectorSpec, redactor: Redactor) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        let base = options.text("api_base").unwrap_or(DEFAULT_BASE);
        let url = Url::parse(base).ok().filter(|url| matches!(url.scheme(), "http" | "https") && url.has_host());
        let mut url = url.ok_or_else(|| invalid("api_base", base, "a URL such as 'https://host/v1'"))?;
        url.set_path(&format!("{}/embeddings", url.path().trim_end_matches('/')));
        let mut bounded = |name: &str, most: u64| match options.number(name, 1, 0)? {
            number if number > most => Err(invalid(name, &number.to_string(), &format!("at most {most}"))),
            number => Ok(Some(number as usize).filter(|number| *number > 0)),
        };
        let dimensions = bounded("dimensions", vector::MAX_DIMENSIONS as u64)?;
        let batch_size = bounded("batch_size", MAX_BATCH)?.unwrap_or(DEFAULT_BATCH);
        let interval =
            bounded("requests_per_minute", u32::MAX.into())?.map_or(Duration::ZERO, |count| Duration::from_secs(60) / count as u32);
        // Numbers are the default encoding everywhere, and some services refuse `encoding_format`.
        let mut body = json!({ "model": options.required("model", "the name of the model")? });
        for (name, value) in [("dimensions", dimensions.map(Value::from)), ("user", options.text("user").map(Value::from))] {
            value.into_iter().for_each(|value| body[name] = value);
        }
        let (headers, timeout) = (headers(&mut options)?, options.duration("timeout", Duration::from_secs(60))?);
        options.finish("openai_embedding()")?;
        Ok(EmbeddingEndpoint { url, headers, body, dimensions, batch_size, interval, timeout, redactor })
    }

    fn failure(&self, kind: ErrorKind, sqlstate: SqlState, why: &str) -> Error {
        let (scheme, host) = (self.url.scheme(), self.url.host_str().unwrap_or_default());
        let port = self.url.port().map(|port| format!(":{port}")).unwrap_or_default();
        self.redactor.error(&Error::new(kind, sqlstate, format!("the endpoint {scheme}://{host}{port} {why}")))
    }

    fn unavailable(&self, why: &str) -> Error {
        self.failure(ErrorKind::Unavailable, SqlState("08001"), why)
    }

    async fn embed(&self, texts: &[&str]) -> Result<CallOutcome> {
        let mut body = self.body.clone();
        body["input"] = json!(texts);
        let lost = |error: reqwest::Error| self.unavailable(&format!("does not answer: {}", root_cause(&error.without_url())));
        let request = client()?.post(self.url.clone()).headers(self.headers.clone()).header("content-type", "application/json");
        let mut response = request.timeout(self.timeout).body(body.to_string()).send().await.map_err(lost)?;
        let mut bytes = Vec::new();
        while let Some(piece) = response.chunk().await.map_err(lost)? {
            bytes.extend_from_slice(&piece);
            if bytes.len() > BYTES_PER_TEXT * texts.len() {
                return Err(self.unavailable("sends a response that is too large"));
            }
        }
        if response.status().is_success() {
            return self.vectors(&bytes, texts.len()).map(|vectors| CallOutcome::Results(vector::column(vectors.into_iter().map(Some))));
        }
        let explained = serde_json::from_slice::<Value>(&bytes).ok().and_then(|body| Some(body["error"]["message"].as_str()?.to_owned()));
        // Redact before truncating, which could leave part of a secret.
        let said = self.redactor.text(&explained.unwrap_or_else(|| String::from_utf8_lossy(&bytes).into_owned()));
        let why = format!("answers {}: {}", response.status(), shown(said.trim().as_bytes()));
        let rejected = || Ok(CallOutcome::Rejected(self.failure(ErrorKind::User, SqlState::DATA_EXCEPTION, &why)));
        match (
            response.status().as_u16(),
            response.headers().get("retry-after").and_then(|v| retry_after(v.to_str().ok()?, clock::unix_millis())),
        ) {
            (400 | 413 | 422, _) => rejected(),
            // OpenAI's answer to a request that alone exceeds the tokens of a minute.
            (429, _) if said.contains("Request too large") => rejected(),
            (_, Some(pause)) => Ok(CallOutcome::RetryAfter(pause.min(LONGEST_PAUSE), self.unavailable(&why))),
            // How Ollama, llama.cpp and TEI answer a text that their model cannot take.
            (424 | 500, None) => Ok(CallOutcome::Failed(self.unavailable(&why))),
            (_, None) => Err(self.unavailable(&why)),
        }
    }

    fn vectors(&self, body: &[u8], count: usize) -> Result<Vec<Vec<f32>>> {
        let EmbeddingResponse { mut data } =
            serde_json::from_slice(body).map_err(|error| self.unavailable(&format!("sends no embeddings: {error}")))?;
        if data.len() != count {
            return Err(self.unavailable(&format!("sends {} embeddings for {count} texts", data.len())));
        }
        data.sort_by_key(|item| item.index);
        let length = self.dimensions.or(data.first().map(|first| first.embedding.len())).unwrap_or(0);
        let checked = |Embedding { embedding, .. }| match vector::check(&embedding).and_then(|()| vector::check_length(&embedding, length))
        {
            Ok(()) => Ok(embedding),
            Err(error) => Err(self.unavailable(&format!("sends a wrong embedding: {}", error.message()))),
        };
        data.into_iter().map(checked).collect()
    }
}

#[async_trait]
impl ExternalFunction for EmbeddingEndpoint {
    fn batch_size(&self) -> usize {
        self.batch_size
    }

    fn interval(&self) -> Duration {
        self.interval
    }

    fn probe(&self) -> Vec<ArrayRef> {
        vec![Arc::new(StringArray::from(vec!["test"]))]
    }

    async fn call(&self, arguments: &[ArrayRef]) -> Result<CallOutcome> {
        self.embed(&Vec::from_iter(arguments[0].as_string::<i32>().iter().map(Option::unwrap_or_default))).await
    }
}
