//! The HTTP layer of a remote store. It limits the request rate, repeats throttled requests, and
//! counts requests as they are billed.

use crate::limiter::RateLimiter;
use eddyline_env::clock::{self, Instant};
use http::{Method, Request, Response, StatusCode};
use opendal::raw::{Layer, Servicer};
use opendal::{Buffer, HttpBody, HttpTransport, HttpTransporter, OperationContext};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A store that has served no request for this long is down, not throttling.
const RECENT_SUCCESS: Duration = Duration::from_secs(2);
/// The least pause before a throttled request is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// A failure shows until a request of its kind succeeds, or for this long.
const FAILURE_LIFETIME: Duration = Duration::from_secs(20);
/// The error codes with which S3 and Azure mark a 503 as throttling.
const THROTTLING_CODES: [&str; 2] = ["SlowDown", "ServerBusy"];

/// HTTP requests to a remote store, including retries, parts of uploads and pages of listings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestStats {
    /// GET and HEAD of an object.
    pub reads: u64,
    pub writes: u64,
    pub lists: u64,
    pub deletes: u64,
    pub throttled: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// Whether the rate limiter is active.
    pub is_throttled: bool,
    /// Why the last read, write, listing or delete failed, if one did.
    pub error: Option<String>,
    /// Set if the probe found that the store ignores or refuses conditional writes.
    pub lacks_conditional_writes: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct TransportLayer(Arc<TransportState>);

#[derive(Debug, Default)]
struct TransportState {
    limiter: RateLimiter,
    stats: Mutex<RequestStats>,
    last_success: Mutex<Option<Instant>>,
    failures: Mutex<BTreeMap<RequestKind, (Instant, String)>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RequestKind {
    Read,
    Write,
    List,
    Delete,
}

impl RequestKind {
    fn of(request: &Request<Buffer>) -> Self {
        let path = request.uri().path();
        let query = request.uri().query().unwrap_or_default();
        let has = |parameters: [&str; 2]| {
            query.split('&').any(|pair| parameters.contains(&pair.trim_end_matches('=')))
        };
        // S3 and Azure name the operation in the query, GCS in the path.
        match *request.method() {
            Method::GET if has(["list-type=2", "comp=list"]) || path.ends_with("/o") => {
                RequestKind::List
            }
            Method::GET | Method::HEAD => RequestKind::Read,
            Method::POST if has(["delete", "comp=batch"]) || path == "/batch/storage/v1" => {
                RequestKind::Delete
            }
            Method::DELETE => RequestKind::Delete,
            _ => RequestKind::Write,
        }
    }
}

impl TransportLayer {
    pub(crate) fn stats(&self) -> RequestStats {
        let failures = self.0.failures.lock().clone();
        let error = failures
            .into_values()
            .max()
            .filter(|(at, _)| at.elapsed() < FAILURE_LIFETIME)
            .map(|(_, error)| error);
        RequestStats {
            error,
            is_throttled: self.0.limiter.spacing().is_some(),
            ..self.0.stats.lock().clone()
        }
    }

    pub(crate) fn set_conditional_writes(&self, are_supported: bool) {
        self.0.stats.lock().lacks_conditional_writes = !are_supported;
    }
}

impl Layer for TransportLayer {
    fn apply_context(&self, _: Servicer, context: OperationContext) -> OperationContext {
        let transport =
            LimitedTransport { inner: context.http_transport().clone(), state: self.0.clone() };
        context.with_http_transport(HttpTransporter::new(transport))
    }
}

struct LimitedTransport {
    inner: HttpTransporter,
    state: Arc<TransportState>,
}

impl HttpTransport for LimitedTransport {
    /// The operator's timeout bounds the loop.
    async fn fetch(&self, request: Request<Buffer>) -> opendal::Result<Response<HttpBody>> {
        let state = &self.state;
        let first_attempt = clock::now();
        let kind = RequestKind::of(&request);
        loop {
            let started = state.limiter.acquire().await;
            state.count(kind, &request);
            let sent = self.inner.fetch(request.clone()).await;
            let mut response =
                sent.inspect_err(|_| state.fail(kind, "the connection failed".into()))?;
            if !state.is_throttling(&mut response, first_attempt).await {
                state.record(kind, &request, &response);
                return Ok(response);
            }
            state.limiter.throttled(started);
            state.stats.lock().throttled += 1;
            metrics::counter!("eddyline_object_store_throttled_total").increment(1);
            clock::sleep(RETRY_DELAY).await;
        }
    }
}

impl TransportState {
    async fn is_throttling(
        &self,
        response: &mut Response<HttpBody>,
        first_attempt: Instant,
    ) -> bool {
        if !matches!(
            response.status(),
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
        ) {
            return false;
        }
        // Reading the body also lets the connection be reused.
        let body = response.body_mut().to_buffer().await.unwrap_or_default();
        let text = String::from_utf8_lossy(&body.to_bytes()).into_owned();
        *response.body_mut() = HttpBody::new(futures::stream::iter([Ok(body)]), None);
        let is_explicit = response.status() == StatusCode::TOO_MANY_REQUESTS
            || THROTTLING_CODES.iter().any(|code| text.contains(code));
        let is_up = self.last_success.lock().is_some_and(|at| at.elapsed() < RECENT_SUCCESS);
        is_up || is_explicit && first_attempt.elapsed() < RECENT_SUCCESS
    }

    fn count(&self, kind: RequestKind, request: &Request<Buffer>) {
        let mut stats = self.stats.lock();
        stats.written_bytes += request.body().len() as u64;
        match kind {
            RequestKind::Read => stats.reads += 1,
            RequestKind::Write => stats.writes += 1,
            RequestKind::List => stats.lists += 1,
            RequestKind::Delete => stats.deletes += 1,
        }
    }

    fn fail(&self, kind: RequestKind, cause: String) {
        self.failures.lock().insert(kind, (clock::now(), cause));
    }

    fn record(&self, kind: RequestKind, request: &Request<Buffer>, response: &Response<HttpBody>) {
        let status = response.status();
        // The earlier 503s were the beginning of this outage.
        if status == StatusCode::SERVICE_UNAVAILABLE {
            self.limiter.reset();
        }
        let is_served = match status {
            StatusCode::NOT_FOUND => matches!(kind, RequestKind::Read | RequestKind::Delete),
            StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED => true,
            // The answer to the probe, from a store without conditional writes.
            StatusCode::BAD_REQUEST | StatusCode::NOT_IMPLEMENTED => {
                request.headers().contains_key(http::header::IF_NONE_MATCH)
            }
            _ => status.is_success(),
        };
        if !is_served {
            return self.fail(kind, format!("{} returned status {status}", request.method()));
        }
        self.failures.lock().remove(&kind);
        if request.method() == Method::GET {
            self.stats.lock().read_bytes +=
                opendal::raw::parse_content_length(response.headers()).ok().flatten().unwrap_or(0);
        }
        *self.last_success.lock() = Some(clock::now());
        self.limiter.succeeded();
    }
}
