//! `GET /v1/definitions` and `POST /v1/apply`: pipelines as code.

use crate::app::HttpState;
use crate::failure::HttpError;
use crate::format::{JsonResponse, JsonRowLayout, result_json};
use crate::openapi::StatementResult;
use crate::{query, run};
use actix_web::{HttpRequest, HttpResponse, web};
use arrow::array::AsArray;
use eddyline_session::ApplyRequest;
use futures::TryStreamExt;
use serde::Deserialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// SQL files that say what a database should have.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"files": {"orders.sql": "CREATE TABLE orders (id int PRIMARY KEY)"}, "dry_run": true})))]
pub(crate) struct ApplyBody {
    /// Their texts by name.
    files: BTreeMap<String, String>,
    /// The values of `:'name'`.
    #[serde(default)]
    variables: BTreeMap<String, String>,
    database: Option<String>,
    #[serde(default)]
    dry_run: bool,
    /// Drops what the files lack.
    #[serde(default)]
    prune: bool,
    #[serde(default)]
    allow_state_loss: bool,
}

/// Ignoring `?dry_run=true` would apply the files.
fn refuse_parameters(request: &HttpRequest) -> Result<(), HttpError> {
    if crate::database::other_parameters(request).is_empty() {
        Ok(())
    } else {
        Err(HttpError::bad_request(format!(
            "{} takes no query parameters but \"database\"",
            request.path()
        )))
    }
}

#[utoipa::path(post, path = "/v1/apply", operation_id = "applyDefinitions", summary = "Bring a database to what SQL files define", request_body = ApplyBody, responses((status = 200, description = "A row for each object and statement", body = StatementResult)))]
pub(crate) async fn apply(
    request: HttpRequest,
    payload: web::Payload,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    refuse_parameters(&request)?;
    let body = app.body(&request, payload).await?;
    let ApplyBody { files, variables, database, dry_run, prune, allow_state_loss } =
        query::body(&body)?;
    let sql = ApplyRequest { files, variables, dry_run, prune, allow_state_loss }.to_sql();
    let slot = app.admit(&request).await?;
    let mut session = app.session(&request, database, Vec::new())?;
    let max_bytes = app.options.max_json_bytes;
    let answer = app.work(async move {
        let outcome = run::one(&mut session, &sql, &[])
            .await
            .map_err(|failure| HttpError::from(failure.error))?;
        let mut answer = JsonResponse::new(session.account());
        result_json(outcome, JsonRowLayout::Objects, max_bytes, &mut answer).await?;
        drop(slot);
        Ok(answer)
    });
    Ok(answer.await?.response())
}

#[utoipa::path(get, path = "/v1/definitions", operation_id = "getDefinitions", summary = "All definitions as SQL, without credentials", responses((status = 200, description = "The statements", body = String, content_type = "text/plain")))]
pub(crate) async fn definitions(
    request: HttpRequest,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    refuse_parameters(&request)?;
    let slot = app.admit(&request).await?;
    let mut session = app.session(&request, None, Vec::new())?;
    let text = app.work(async move {
        let batches: Vec<_> =
            run::one(&mut session, "SHOW DEFINITIONS", &[]).await?.rows.try_collect().await?;
        let statements =
            batches.iter().flat_map(|batch| batch.column(0).as_string::<i32>()).flatten();
        drop(slot);
        Ok(statements.map(|statement| format!("{statement};\n")).collect::<Vec<_>>().join("\n"))
    });
    Ok(HttpResponse::Ok().content_type("text/plain; charset=utf-8").body(text.await?))
}
