//! `POST /v1/webhooks/{table}`: inserts webhook payloads and responds when they are durable.

use crate::app::HttpState;
use crate::failure::HttpError;
use crate::openapi::Inserted;
use crate::query::RelationName;
use crate::rows::find;
use actix_web::{HttpRequest, HttpResponse, web};
use eddyline_types::{Error, SqlState};
use serde_json::json;

#[utoipa::path(post, path = "/v1/webhooks/{table}", operation_id = "takeWebhook", summary = "Durably insert a webhook payload: a JSON object or array, signed as the table requires", description = "", request_body = Value, responses((status = 200, description = "The rows are durable", body = Inserted)))]
pub(crate) async fn post(
    request: HttpRequest,
    path: web::Path<String>,
    payload: web::Payload,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let relation = find(&app.catalog(&request), &path)?;
    let spec = relation.spec().filter(|s| s.is_pushed()).ok_or_else(|| {
        Error::user(SqlState::WRONG_OBJECT_TYPE, format!("\"{}\" takes no webhooks", relation.name))
            .with_hint("Create it as a table WITH (connector = 'webhook').")
    })?;
    if spec.options.get("paused").is_some_and(|value| value == "true") {
        let error = Error::unavailable(format!("\"{}\" is paused", relation.name));
        return Err(error.with_hint("Resume it with ALTER TABLE ... RESUME.").into());
    }
    let spec = app.frontend.authorizer(&app.frontend.catalog()).connector(&relation, spec)?.spec;
    let body = app.body(&request, payload).await?;
    let defaults = eddyline_session::column_defaults(
        &app.catalog(&request),
        &relation.schema_name,
        &spec.columns,
    );
    let mut warnings = Vec::new();
    let observe = |columns: &mut eddyline_formats::RowBatchBuilder| {
        warnings = app.missing_columns(relation.id, columns)
    };
    let rows = eddyline_connect::webhook_rows(
        &spec,
        &defaults,
        |name| request.headers().get(name)?.to_str().ok(),
        &body,
        observe,
    )
    .map_err(|e| HttpError {
        status: (e.sqlstate().0 == "28000").then_some(actix_web::http::StatusCode::UNAUTHORIZED),
        ..e.into()
    })?;
    if rows.num_rows() == 0 {
        return Ok(HttpResponse::Ok().json(json!({ "rows": 0 })));
    }
    let slot = app.admit(&request).await?;
    let mut session = app.session(&request, None, vec![])?;
    let name = RelationName::parse(&path);
    let table = relation.id;
    let done = app.work(async move {
        let _slot = slot;
        let columns: Vec<String> =
            rows.schema().fields().iter().map(|f| f.name().clone()).collect();
        let (count, epoch) = session.insert(&name.quoted(), &columns, rows).await?;
        session.record_warnings(table, warnings).await;
        Ok(json!({ "rows": count, "epoch": epoch.0 }))
    });
    Ok(HttpResponse::Ok().json(crate::format::with_epoch_strings(done.await?)))
}
