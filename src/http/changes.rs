//! Change feeds: `GET /v1/views/{name}/changes`, as server-sent events, or as messages of a
//! WebSocket.
//!
//! Each event is one JSON object with its type in `event`. An event with an ID ends a commit, and a
//! client can resume from that ID after a disconnect. A commit's changes are serialized once for
//! all subscribers.

use crate::app::HttpState;
use crate::failure::HttpError;
use crate::format::{epoch_members, with_epoch_strings};
use crate::query;
use crate::rows::find;
use actix_web::http::header::{
    ACCEPT, CACHE_CONTROL, ContentEncoding, HeaderName, HeaderValue, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, HttpResponse, HttpResponseBuilder, ResponseError, web};
use arrow::array::RecordBatch;
use arrow::temporal_conversions::timestamp_ms_to_datetime;
use bytes::Bytes;
use eddyline_env::{clock, spawn};
use eddyline_formats::json_rows::{self, JsonRows};
use eddyline_protocol::plan::change;
use eddyline_session::{ChangeBatch, ChangeFeed, FeedEvent, FeedFrom};
use eddyline_types::chunk::slices;
use eddyline_types::{Epoch, Error, SqlState};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

const EVENT_QUEUE_LEN: usize = 4;
/// A client that reads nothing for this long is disconnected. It can resume from its last event.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time between two events.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const DEFINITION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const ROWS_PER_EVENT: usize = 1000;
const EVENT_BYTES: usize = 256 << 10;
/// Sent by a browser when it reconnects.
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
const EVENT_STREAM: &str = "text/event-stream";
const DATA_PREFIX: &[u8] = b"data: ";

/// `GET /v1/views/{name}/changes?from=snapshot|now|<epoch>`.
#[utoipa::path(get, path = "/v1/{views|tables|subscriptions}/{name}/changes", operation_id = "follow*", summary = "Stream a snapshot and later changes as server-sent events or WebSocket messages", description = "", params(
    ("from" = Option<String>, Query, description = "Start position: snapshot (default), now, or an epoch to resume after"),
    ("ticket" = Option<String>, Query, description = "From POST /v1/tickets, in the place of an Authorization header"),
    ("last_event_id" = Option<String>, Query, description = "Alternative to the Last-Event-ID header"),
    ("Last-Event-ID" = Option<String>, Header, description = "Resume after the event with this ID")
), responses((status = 200, description = "Events, each with the fields event, data and id", body = Object, content_type = "text/event-stream"), (status = 101, description = "A WebSocket")))]
pub(crate) async fn get(
    request: HttpRequest,
    path: web::Path<String>,
    payload: web::Payload,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    open(&request, &path, payload, &app).await.or_else(|failure| {
        let is_transient = matches!(
            failure.status_code(),
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT
        );
        if is_transient && is_event_source(&request) {
            Ok(ended_stream(&request, &failure))
        } else {
            Err(failure)
        }
    })
}

/// Whether a request has the headers of a browser's `EventSource`, or of a client that resumes like
/// one.
fn is_event_source(request: &HttpRequest) -> bool {
    let has = |name: HeaderName, value: &str| {
        request.headers().get(name).is_some_and(|given| given == value)
    };
    request.method() == Method::GET
        && has(ACCEPT, EVENT_STREAM)
        && (has(CACHE_CONTROL, "no-cache") || request.headers().contains_key(LAST_EVENT_ID))
}

/// A stream of one `end` event. `EventSource` reconnects when a stream ends, but never after an
/// error status.
fn ended_stream(request: &HttpRequest, failure: &HttpError) -> HttpResponse {
    tracing::warn!(error = %failure.error, code = failure.error.sqlstate().0, "a change feed could not be opened");
    // By the HTML standard, a stream's first event clears the client's position unless it has an
    // ID.
    let position = request.headers().get(LAST_EVENT_ID).and_then(|id| epoch(id.to_str().ok()?));
    stream_response().force_close().body(event("end", position, failure.to_json()))
}

fn stream_response() -> HttpResponseBuilder {
    let mut response = HttpResponse::Ok();
    response
        .content_type(EVENT_STREAM)
        .insert_header((CACHE_CONTROL, "no-store"))
        // Keep compressors and proxies from buffering events.
        .insert_header(ContentEncoding::Identity)
        .insert_header(("X-Accel-Buffering", "no"));
    response
}

async fn open(
    request: &HttpRequest,
    name: &str,
    payload: web::Payload,
    app: &HttpState,
) -> Result<HttpResponse, HttpError> {
    let mut pairs = query::pairs(&crate::database::other_parameters(request))?;
    let asked = query::take(&mut pairs, "from")?;
    let last = query::take(&mut pairs, "last_event_id")?;
    query::take(&mut pairs, "ticket")?;
    query::none_left(&pairs)?;
    let last = request
        .headers()
        .get(LAST_EVENT_ID)
        .and_then(|v| v.to_str().ok())
        .map(str::to_owned)
        .or(last)
        .filter(|id| !id.is_empty());
    let relation = find(&app.catalog(request), name)?;
    let slot = app.admit(request).await?;
    let session = app.session(request, None, vec![])?;
    let (mut from, mut begins_again) = (from(asked.as_deref())?, false);
    if let Some(id) = &last {
        from =
            FeedFrom::After(epoch(id).ok_or_else(|| {
                HttpError::bad_request(format!("\"{id}\" is not a valid event ID"))
            })?);
        begins_again = true;
    }
    let (session, feed, from_rows) = app
        .work(async move {
            let _slot = slot;
            let (feed, from_rows) = match session.follow(&relation, from).await {
                // The client's only remedy is a new snapshot, so send one.
                Err(e) if begins_again && is_unknown_position(&e) => {
                    (session.follow(&relation, FeedFrom::Snapshot).await?, true)
                }
                feed => (feed?, from == FeedFrom::Snapshot),
            };
            Ok((session, feed, from_rows))
        })
        .await?;
    let (sender, receiver) = mpsc::channel(EVENT_QUEUE_LEN);
    let cancelled = session.serve_feed(&feed);
    let task = AbortOnDrop(spawn::task("http changes", async move {
        let error = tokio::select! {
            error = cancelled => Some(error),
            error = events(feed, from_rows, &sender) => error,
        };
        if let Some(error) = error {
            let end = event("end", None, HttpError::from(error).to_json());
            clock::timeout(SEND_TIMEOUT, sender.send(end)).await;
        }
    }));
    // Other upgrades, such as h2c, may be ignored.
    if request
        .headers()
        .get_all(UPGRADE)
        .any(|to| to.to_str().is_ok_and(|to| to.to_lowercase().contains("websocket")))
    {
        return socket(request, payload, receiver, task);
    }
    if let Some(accept) = request.headers().get(ACCEPT).and_then(|v| v.to_str().ok())
        && ![EVENT_STREAM, "text/*", "*/*"].iter().any(|known| accept.contains(known))
    {
        let error = Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("changes are not offered as \"{accept}\""),
        );
        let failure = HttpError { status: Some(StatusCode::NOT_ACCEPTABLE), ..error.into() };
        return Err(failure.with_hint("Use text/event-stream, or a WebSocket."));
    }
    Ok(stream_response().streaming(futures::stream::unfold(
        (receiver, task),
        |(mut receiver, task)| async move {
            receiver.recv().await.map(|event| (Ok::<_, Error>(event), (receiver, task)))
        },
    )))
}

fn from(asked: Option<&str>) -> Result<FeedFrom, HttpError> {
    Ok(match asked {
        None | Some("snapshot") => FeedFrom::Snapshot,
        Some("now") => FeedFrom::Now,
        Some(text) => FeedFrom::After(epoch(text).ok_or_else(|| {
            HttpError::bad_request(format!(
                "parameter \"from\" must be snapshot, now or an epoch: \"{text}\""
            ))
        })?),
    })
}

fn epoch(text: &str) -> Option<Epoch> {
    text.parse().ok().map(Epoch)
}

/// Whether a resume position has expired or never existed, for example because it comes from
/// another server.
fn is_unknown_position(error: &Error) -> bool {
    [SqlState("72000"), SqlState::INVALID_PARAMETER_VALUE].contains(&error.sqlstate())
}

struct AbortOnDrop(spawn::JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Sends events until the feed fails, and returns its error. `None`: the client has left, or does
/// not read.
async fn events(
    mut feed: ChangeFeed,
    from_rows: bool,
    client: &mpsc::Sender<Bytes>,
) -> Option<Error> {
    let send = async |event: Bytes| clock::timeout(SEND_TIMEOUT, client.send(event)).await?.ok();
    if from_rows {
        send(event("reset", None, json!({ "columns": json_rows::columns(feed.schema()) }))).await?;
    }
    let (mut told, mut checked) = (clock::now(), clock::now());
    let progress = |feed: &ChangeFeed| {
        let mut fields = with_epoch_strings(
            json!({ "epoch": feed.position().0, "definition": feed.definition() }),
        );
        feed.warning().into_iter().for_each(|warning| fields["warning"] = warning.into());
        event("progress", Some(feed.position()), fields)
    };
    if !from_rows {
        send(progress(&feed)).await?;
    }
    loop {
        if let Err(error) = feed.check_access() {
            return Some(error);
        }
        if checked.elapsed() >= DEFINITION_CHECK_INTERVAL && feed.has_delivered(feed.position()) {
            checked = clock::now();
            if feed.refresh_definition() {
                send(progress(&feed)).await?;
            }
        }
        let wait = PROGRESS_INTERVAL.saturating_sub(told.elapsed()).min(DEFINITION_CHECK_INTERVAL);
        let next = match clock::timeout(wait, feed.next()).await {
            None if told.elapsed() < PROGRESS_INTERVAL => continue,
            // Its id would make a client that reconnects skip the rest of the snapshot.
            None if !feed.has_delivered(feed.position()) => {
                told = clock::now();
                continue;
            }
            None | Some(Ok(FeedEvent::SnapshotEnd)) => progress(&feed),
            Some(Ok(FeedEvent::Progress)) => continue,
            Some(Ok(FeedEvent::Changes(part))) => {
                Bytes::from_owner(part.text.get_or_init(|| changed(&part)).clone())
            }
            Some(Ok(FeedEvent::Rows(batch))) => {
                for part in slices(&batch, ROWS_PER_EVENT, EVENT_BYTES) {
                    send(rows(&part)).await?;
                }
                continue;
            }
            Some(Err(error)) => return Some(error),
        };
        send(next).await?;
        told = clock::now();
    }
}

/// The lines before an event's JSON.
fn head(name: &str, id: Option<Epoch>) -> Vec<u8> {
    let id = id.map_or_else(String::new, |id| format!("id: {id}\n"));
    let mut text = format!("{id}event: {name}\n").into_bytes();
    text.extend_from_slice(DATA_PREFIX);
    text.extend_from_slice(format!("{{\"event\":\"{name}\"").as_bytes());
    text
}

fn event(name: &str, id: Option<Epoch>, fields: serde_json::Value) -> Bytes {
    let mut text = head(name, id);
    let fields = fields.to_string();
    text.push(b',');
    text.extend_from_slice(&fields.as_bytes()[1..]);
    text.extend_from_slice(b"\n\n");
    text.into()
}

fn rows(batch: &RecordBatch) -> Bytes {
    let mut text = head("rows", None);
    text.extend_from_slice(b",\"rows\":[");
    let writer = JsonRows::new(batch);
    for row in 0..batch.num_rows() {
        if row > 0 {
            text.push(b',');
        }
        writer.write_object(row, &mut text);
    }
    text.extend_from_slice(b"]}\n\n");
    text.into()
}

/// `{"event":"changes","epoch":..,"time":..,"changes":[{"op":"insert","row":{..}},{"op":"update","old":{..},"row":{..}},{"op":"delete","row":{..}}]}`
fn changed(part: &ChangeBatch) -> Arc<[u8]> {
    let mut text = head("changes", part.is_last.then_some(part.epoch));
    let time = timestamp_ms_to_datetime(part.epoch.millis() as i64)
        .map_or_else(String::new, |t| t.format("%FT%T%.3fZ").to_string());
    text.extend_from_slice(
        format!("{},\"time\":\"{time}\",\"changes\":[", epoch_members(part.epoch)).as_bytes(),
    );
    let writer = JsonRows::new(&part.rows);
    for (row, kind) in part.kinds.iter().enumerate() {
        if row > 0 && *kind != change::AFTER {
            text.push(b',');
        }
        text.extend_from_slice(match *kind {
            change::PUT => b"{\"op\":\"insert\",\"row\":",
            change::DELETE => b"{\"op\":\"delete\",\"row\":",
            change::BEFORE => b"{\"op\":\"update\",\"old\":",
            _ => b",\"row\":",
        });
        writer.write_object(row, &mut text);
        if *kind != change::BEFORE {
            text.push(b'}');
        }
    }
    text.extend_from_slice(b"]}\n\n");
    text.into()
}

/// Sends the events as WebSocket text messages, without the SSE framing.
fn socket(
    request: &HttpRequest,
    payload: web::Payload,
    mut events: mpsc::Receiver<Bytes>,
    task: AbortOnDrop,
) -> Result<HttpResponse, HttpError> {
    if request.headers().get(SEC_WEBSOCKET_VERSION).is_some_and(|version| version != "13") {
        let mut refusal =
            HttpError::bad_request("only version 13 of WebSockets is spoken").error_response();
        *refusal.status_mut() = StatusCode::UPGRADE_REQUIRED;
        refusal.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        return Ok(refusal);
    }
    let (response, mut session, mut said) = actix_ws::handle(request, payload)
        .map_err(|e| HttpError::bad_request(format!("invalid WebSocket handshake: {e}")))?;
    actix_web::rt::spawn(async move {
        let _task = task;
        loop {
            tokio::select! {
                event = events.recv() => {
                    let Some(event) = event else { break };
                    let Some(text) = message(&event) else { continue };
                    if session.text(text).await.is_err() {
                        return;
                    }
                }
                said = said.recv() => match said {
                    Some(Ok(actix_ws::Message::Ping(bytes))) if session.pong(&bytes).await.is_ok() => {}
                    Some(Ok(actix_ws::Message::Pong(_) | actix_ws::Message::Text(_) | actix_ws::Message::Binary(_) | actix_ws::Message::Continuation(_))) => {}
                    // The client disconnected.
                    _ => break,
                },
            }
        }
        let _ = session.close(None).await;
    });
    Ok(response)
}

fn message(event: &[u8]) -> Option<String> {
    let start =
        event.windows(DATA_PREFIX.len()).position(|w| w == DATA_PREFIX)? + DATA_PREFIX.len();
    String::from_utf8(event[start..].trim_ascii_end().to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{Int32Array, StringArray};

    fn batch(ids: Vec<i32>) -> RecordBatch {
        let names = StringArray::from_iter_values(ids.iter().map(|i| format!("n\n{i}")));
        RecordBatch::try_from_iter([
            ("id", Arc::new(Int32Array::from(ids)) as _),
            ("name", Arc::new(names) as _),
        ])
        .unwrap()
    }

    #[test]
    fn a_commit_is_one_event_with_an_id() {
        let epoch = Epoch::from_millis(1_766_000_000_123);
        let kinds = vec![change::PUT, change::BEFORE, change::AFTER, change::DELETE];
        let part = ChangeBatch {
            relation: Default::default(),
            epoch,
            is_last: true,
            kinds,
            rows: batch(vec![1, 2, 3, 4]),
            columns: vec![0, 1],
            text: Default::default(),
        };
        let text = String::from_utf8(changed(&part).to_vec()).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 4, "{text}");
        assert_eq!(
            (lines[0], lines[1], lines[3]),
            (format!("id: {epoch}").as_str(), "event: changes", "")
        );
        let json: serde_json::Value =
            serde_json::from_str(&message(text.as_bytes()).unwrap()).unwrap();
        let row = |id: i32| json!({ "id": id, "name": format!("n\n{id}") });
        let changes = json!([{"op": "insert", "row": row(1)}, {"op": "update", "old": row(2), "row": row(3)}, {"op": "delete", "row": row(4)}]);
        assert_eq!(
            json,
            json!({"event": "changes", "epoch": epoch.0, "epoch_str": epoch.to_string(), "time": "2025-12-17T19:33:20.123Z", "changes": changes})
        );
        let text = changed(&ChangeBatch { is_last: false, text: Default::default(), ..part });
        assert!(text.starts_with(b"event: "), "the rest of the commit comes later");
    }

    #[test]
    fn where_feeds_begin() {
        assert_eq!(from(None).unwrap(), FeedFrom::Snapshot);
        assert_eq!(from(Some("now")).unwrap(), FeedFrom::Now);
        assert_eq!(from(Some("77")).unwrap(), FeedFrom::After(Epoch(77)));
        assert!(from(Some("yesterday")).is_err());
    }
}
