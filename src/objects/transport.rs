//! The HTTP layer of a remote store. It limits the request rate, repeats throttled requests, and counts requests as they are billed.

use crate::limiter::RateLimiter;
use eddyline_env::clock::{self, Instant};
use http::{Method, Request, Response, StatusCode};
use opendal::raw::{Layer, Servicer};
use opendal::{Buffer, HttpBody, HttpTransport, HttpTransporter, OperationContext};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// A store that has served no request for this long is down, not throttling.
const RECENT_SUCCESS: Duration = Duration::from_secs(2);
/// The least pause before a throttled request is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(20);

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
    /// Why the last request failed, if it did.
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
}

impl TransportLayer {
    pub(crate) fn stats(&self) -> RequestStats {
        RequestStats { is_throttled: self.0.limiter.spacing().is_some(), ..self.0.stats.lock().clone() }
    }

    pub(crate) fn set_conditional_writes(&self, are_supported: bool) {
        self.0.stats.lock().lacks_conditional_writes = !are_supported;
    }
}

impl Layer for TransportLayer {
    fn apply_context(&self, _: Servicer, context: OperationContext) -> OperationContext {
        let transport = LimitedTransport { inner: context.http_transport().clone(), state: self.0.clone() };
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
        let (state, first_attempt) = (&self.state, clock::now());
        loop {
            let started = state.limiter.acquire().await;
            state.count(&request);
            let sent = self.inner.fetch(request.clone()).await;
            let mut response = sent.inspect_err(|_| state.stats.lock().error = Some("the connection failed".into()))?;
            if !state.is_throttling(response.status(), first_attempt) {
                state.record(&request, &response);
                return Ok(response);
            }
            state.limiter.throttled(started);
            state.stats.lock().throttled += 1;
            metrics::counter!("eddyline_object_store_throttled_total").increment(1);
            // Reading the body lets the connection be reused.
            response.body_mut().to_buffer().await.ok();
            clock::sleep(RETRY_DELAY).await;
        }
    }
}

impl TransportState {
    fn is_throttling(&self, status: StatusCode, first_attempt: Instant) -> bool {
        let is_up = || self.last_success.lock().is_some_and(|at| at.elapsed() < RECENT_SUCCESS);
        match status {
            StatusCode::TOO_MANY_REQUESTS => is_up() || first_attempt.elapsed() < RECENT_SUCCESS,
            StatusCode::SERVICE_UNAVAILABLE => is_up(),
            _ => false,
        }
    }

    fn count(&self, request: &Request<Buffer>) {
        let (path, query) = (request.uri().path(), request.uri().query().unwrap_or_default());
        let has = |parameters: [&str; 2]| query.split('&').any(|pair| parameters.contains(&pair.trim_end_matches('=')));
        let mut stats = self.stats.lock();
        stats.written_bytes += request.body().len() as u64;
        // S3 and Azure name the operation in the query, GCS in the path.
        match *request.method() {
            Method::GET if has(["list-type=2", "comp=list"]) || path.ends_with("/o") => stats.lists += 1,
            Method::GET | Method::HEAD => stats.reads += 1,
            Method::POST if has(["delete", "comp=batch"]) || path == "/batch/storage/v1" => stats.deletes += 1,
            Method::DELETE => stats.deletes += 1,
            _ => stats.writes += 1,
        }
    }

    fn record(&self, request: &Request<Buffer>, response: &Response<HttpBody>) {
        let (status, mut stats) = (response.status(), self.stats.lock());
        // The earlier 503s were the beginning of this outage.
        if status == StatusCode::SERVICE_UNAVAILABLE {
            self.limiter.reset();
        }
        if status.is_server_error() || matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::TOO_MANY_REQUESTS) {
            stats.error = Some(format!("{} returned status {status}", request.method()));
            return;
        }
        stats.error = None;
        if request.method() == Method::GET {
            stats.read_bytes += opendal::raw::parse_content_length(response.headers()).ok().flatten().unwrap_or(0);
        }
        *self.last_success.lock() = Some(clock::now());
        self.limiter.succeeded();
    }
}
