//! State shared by the handlers: the frontend, admission control, deadlines and body limits.
//!
//! A request's work runs as a task of the shared runtime and ends when the client goes away; the
//! server's own threads only move bytes.

use crate::auth::{login, user};
use crate::failure::HttpError;
use crate::server::HttpServerOptions;
use actix_web::{HttpRequest, web};
use bytes::{Bytes, BytesMut};
use eddyline_env::{clock, spawn};
use eddyline_formats::{MissingColumns, RowBatchBuilder};
use eddyline_ledger::MemoryKind;
use eddyline_protocol::ErrorRecord;
use eddyline_session::{ClientProtocol, Frontend, MemoryCharge, Session, SessionOptions};
use eddyline_types::{Error, ErrorKind, ObjectId, SqlState};
use futures::StreamExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::Future;
use std::ops::Deref;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Memory charged per byte of a body. It covers the decoded columns, which are larger than short
/// values.
const BODY_FACTOR: usize = 4;
const CHARGE_STEP: usize = 1 << 20;

/// Shared by all handlers.
pub(crate) struct HttpState {
    pub(crate) frontend: Frontend,
    pub(crate) options: HttpServerOptions,
    slots: Arc<Semaphore>,
    /// Only superusers take these, when the others are taken.
    reserved_slots: Arc<Semaphore>,
    /// By webhook table.
    missing_columns: Mutex<BTreeMap<ObjectId, MissingColumns>>,
}

/// An admission permit, held until the response is sent.
pub(crate) type RequestPermit = OwnedSemaphorePermit;

impl HttpState {
    pub(crate) fn new(frontend: Frontend, options: HttpServerOptions) -> Self {
        let slots = Arc::new(Semaphore::new(options.max_requests.max(1)));
        let reserved_slots = Arc::new(Semaphore::new(frontend.limits().reserved_sessions));
        HttpState { frontend, options, slots, reserved_slots, missing_columns: Mutex::default() }
    }

    /// The warnings about columns of a webhook table that no field of its requests fills.
    pub(crate) fn missing_columns(
        &self,
        table: ObjectId,
        columns: &mut RowBatchBuilder,
    ) -> Vec<ErrorRecord> {
        let mut tables = self.missing_columns.lock();
        if !tables.contains_key(&table) {
            let catalog = self.frontend.catalog();
            tables.retain(|known, _| catalog.relations.contains_key(known));
        }
        tables.entry(table).or_default().observe(columns, || None)
    }

    /// Waits for a slot.
    pub(crate) async fn admit(&self, request: &HttpRequest) -> Result<RequestPermit, HttpError> {
        if self.slots.available_permits() == 0
            && self.frontend.catalog().is_superuser(&user(request))
            && let Ok(slot) = self.reserved_slots.clone().try_acquire_owned()
        {
            return Ok(slot);
        }
        match clock::timeout(self.options.admission_wait, self.slots.clone().acquire_owned()).await
        {
            Some(Ok(slot)) => Ok(slot),
            Some(Err(_)) | None => {
                let error = Error::new(
                    ErrorKind::Unavailable,
                    SqlState::TOO_MANY_CONNECTIONS,
                    "too many concurrent requests",
                );
                Err(error.with_hint("Try again later.").into())
            }
        }
    }

    /// Opens a session for one request, as its user.
    pub(crate) fn session(
        &self,
        request: &HttpRequest,
        database: Option<String>,
        settings: Vec<(String, String)>,
    ) -> Result<Session, HttpError> {
        let (user, proof) = login(request);
        let options = SessionOptions {
            protocol: ClientProtocol::Http,
            user,
            proof,
            database: database.unwrap_or_else(|| crate::database::name(request)),
            peer: request.peer_addr().map_or_else(String::new, |a| a.to_string()),
            settings,
        };
        Ok(self.frontend.open(options)?)
    }

    /// Runs a request's work on the shared runtime, until the deadline. Dropping the call ends the
    /// work.
    pub(crate) async fn work<T, F>(&self, future: F) -> Result<T, HttpError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, HttpError>> + Send + 'static,
    {
        let mut task = AbortOnDrop(spawn::task("http request", future));
        match clock::timeout(self.options.deadline, &mut task.0).await {
            Some(Ok(answer)) => answer,
            Some(Err(e)) if e.is_panic() => {
                Err(Error::internal("request handler panicked; see the server log").into())
            }
            Some(Err(_)) => Err(Error::new(
                ErrorKind::Unavailable,
                SqlState::ADMIN_SHUTDOWN,
                "the server is shutting down",
            )
            .into()),
            None => Err(Error::cancelled(format!(
                "the request took longer than {} s",
                self.options.deadline.as_secs()
            ))
            .into()),
        }
    }

    /// The whole body, up to the limit.
    pub(crate) async fn body(
        &self,
        request: &HttpRequest,
        payload: web::Payload,
    ) -> Result<RequestBody, HttpError> {
        let is_known = |value: &[u8]| {
            ["identity", "gzip", "deflate"]
                .iter()
                .any(|known| value.eq_ignore_ascii_case(known.as_bytes()))
        };
        let codings = || request.headers().get_all(actix_web::http::header::CONTENT_ENCODING);
        if codings().count() > 1 || !codings().all(|value| is_known(value.as_bytes())) {
            let refusal = HttpError::bad_request("the request's Content-Encoding is not supported")
                .with_hint("Use gzip or deflate.");
            return Err(HttpError {
                status: Some(actix_web::http::StatusCode::UNSUPPORTED_MEDIA_TYPE),
                ..refusal
            });
        }
        // The limit applies to the decompressed size.
        let mut payload = actix_web::dev::Decompress::from_headers(payload, request.headers());
        let mut body = BytesMut::new();
        let mut held = self.frontend.budget().account(&user(request)).charge(MemoryKind::Request);
        let too_large = || {
            Error::user(
                SqlState::LIMIT_EXCEEDED,
                format!("the request's body is larger than {} bytes", self.options.max_body_bytes),
            )
        };
        let length = request
            .headers()
            .get(actix_web::http::header::CONTENT_LENGTH)
            .and_then(|length| length.to_str().ok()?.parse().ok());
        let read = async {
            while let Some(part) = payload.next().await {
                let part = part.map_err(|e| {
                    Error::user(
                        SqlState::PROTOCOL_VIOLATION,
                        format!("the request's body cannot be read: {e}"),
                    )
                })?;
                if body.len() + part.len() > self.options.max_body_bytes {
                    return Err(HttpError::from(too_large()));
                }
                let bytes = BODY_FACTOR * (body.len() + part.len());
                if bytes > held.bytes() {
                    let charged = held
                        .resize_or_wait(bytes.next_power_of_two().min(bytes + CHARGE_STEP))
                        .await;
                    charged.map_err(|error| {
                        if length > Some(self.options.max_body_bytes) { too_large() } else { error }
                    })?;
                }
                body.extend_from_slice(&part);
            }
            Ok(())
        };
        match clock::timeout(self.options.deadline, read).await {
            Some(done) => done?,
            None => return Err(Error::cancelled("timed out reading the request body").into()),
        }
        Ok(RequestBody { bytes: body.freeze(), _held: held })
    }
}

/// A request body with its memory charge.
pub(crate) struct RequestBody {
    bytes: Bytes,
    _held: MemoryCharge,
}

impl RequestBody {
    pub(crate) fn bytes(&self) -> Bytes {
        self.bytes.clone()
    }
}

impl Deref for RequestBody {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

struct AbortOnDrop<T>(spawn::JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
