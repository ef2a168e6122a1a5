//! `POST /v1/tables/{name}/rows`: inserts rows atomically and responds when they are durable.

use crate::app::HttpState;
use crate::failure::HttpError;
use crate::openapi::{Inserted, JsonRowsBody};
use crate::query::RelationName;
use crate::rows::find;
use actix_web::http::header::CONTENT_TYPE;
use actix_web::{HttpRequest, HttpResponse, web};
use eddyline_env::watchdog;
use eddyline_protocol::RelationKind;
use eddyline_session::{IdempotentRequest, column_defaults};
use eddyline_types::{Error, SqlState};
use serde_json::json;

/// Decoding a larger body would hold up other sessions.
const LARGE_BODY_BYTES: usize = 1 << 20;

/// Takes a JSON object or an array of them, NDJSON, CSV with a header, or an Arrow stream, by
/// `Content-Type`.
#[utoipa::path(post, path = "/v1/tables/{name}/rows", operation_id = "insertRows", summary = "Insert rows atomically and wait until they are durable", description = "", params(("Idempotency-Key" = Option<String>, Header, description = "A retry with the same key within 24 hours succeeds without inserting again")),
    request_body(content((JsonRowsBody = "application/json", example = json!([{"id": 1, "shop": "north"}])), (String = "application/x-ndjson"), (String = "text/csv"), (String = "application/vnd.apache.arrow.stream"))),
    responses((status = 200, description = "The rows are durable", body = Inserted)))]
pub(crate) async fn post(
    request: HttpRequest,
    path: web::Path<String>,
    payload: web::Payload,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let key = key(&request)?;
    let kind = request
        .headers()
        .get(CONTENT_TYPE)
        .and_then(|v| v.to_str().ok())
        .unwrap_or("application/json");
    let kind = kind.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let relation = find(&app.catalog(&request), &path)?;
    if relation.kind() != RelationKind::Table {
        let error = Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("\"{}\" is a {}, not a table", relation.name, relation.kind().name()),
        );
        return Err(error.into());
    }
    let body = app.body(&request, payload).await?;
    let slot = app.admit(&request).await?;
    let mut session = app.session(&request, None, vec![])?;
    let name = RelationName::parse(&path);
    let done = app.work(async move {
        let _slot = slot;
        let defaults =
            || column_defaults(&session.catalog(), &relation.schema_name, &relation.columns);
        let rows = watchdog::block_in_place_if(
            || body.len() > LARGE_BODY_BYTES,
            || crate::body::decode(&kind, &body, &relation, &defaults()),
        )?;
        let columns: Vec<String> =
            rows.schema().fields().iter().map(|f| f.name().clone()).collect();
        if rows.num_rows() == 0 {
            return Ok((json!({ "rows": 0 }), false));
        }
        if columns.is_empty() {
            return Err(HttpError::bad_request("the rows have no columns"));
        }
        let Some(key) = key else {
            let (count, epoch) = session.insert(&name.quoted(), &columns, rows).await?;
            return Ok((json!({ "rows": count, "epoch": epoch.0 }), false));
        };
        let done = session
            .insert_once(&relation, &columns, rows, IdempotentRequest { key: &key, body: &body })
            .await?;
        Ok((json!({ "rows": done.rows, "epoch": done.epoch.0 }), done.again))
    });
    let (told, again) = done.await?;
    let mut response = HttpResponse::Ok();
    if again {
        response.insert_header(("idempotency-replayed", "true"));
    }
    Ok(response.json(crate::format::with_epoch_strings(told)))
}

/// The `Idempotency-Key` header. Some clients quote it, as the IETF draft does.
fn key(request: &HttpRequest) -> Result<Option<String>, HttpError> {
    let Some(value) = request.headers().get("idempotency-key") else { return Ok(None) };
    let key =
        value.to_str().map_err(|_| HttpError::bad_request("the Idempotency-Key is not ASCII"))?;
    Ok(Some(key.trim().trim_matches('"').to_owned()))
}
