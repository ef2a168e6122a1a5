//! `POST /v1/sql`: runs statements.

use crate::app::HttpState;
use crate::failure::HttpError;
use crate::format::{JsonResponse, JsonRowLayout, ResponseFormat, result_json, stream};
use crate::openapi::StatementResult;
use crate::query;
use crate::run;
use actix_web::http::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderValue};
use actix_web::{HttpRequest, HttpResponse, web};
use eddyline_session::{Notice, TransactionStatus};
use eddyline_types::{Error, SqlState};
use serde::Deserialize;
use serde_json::{Map, Value};
use utoipa::ToSchema;

/// Warnings of earlier statements that a streamed response repeats. Clients limit the size of
/// headers.
const MAX_EARLIER_WARNINGS: usize = 8;

/// Statements to run, with their parameters and settings.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"sql": "SELECT $1::int + 1 AS next", "params": [41]})))]
pub(crate) struct SqlRequest {
    sql: String,
    #[serde(default)]
    params: Vec<Value>,
    database: Option<String>,
    #[serde(default)]
    settings: Map<String, Value>,
    #[serde(default)]
    shape: JsonRowLayout,
}

/// One result per statement.
#[derive(ToSchema)]
#[expect(dead_code, reason = "only described: it is written row by row")]
struct Results {
    results: Vec<StatementResult>,
}

/// Runs the statements in order and stops at the first error. Earlier statements are not rolled
/// back.
#[utoipa::path(post, path = "/v1/sql", operation_id = "runSql", summary = "Run statements", description = "", request_body(content((SqlRequest = "application/json"), (String = "text/plain"))), responses((status = 200, description = "A result for each statement; in the streamed formats the rows of the last one", content((Results = "application/json"), (String = "application/x-ndjson"), (String = "text/csv"), (String = "application/vnd.apache.arrow.stream")))))]
pub(crate) async fn post(
    request: HttpRequest,
    payload: web::Payload,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let format = ResponseFormat::of(&request)?;
    let body = app.body(&request, payload).await?;
    let asked = read(&request, &body)?;
    let slot = app.admit(&request).await?;
    let settings = asked
        .settings
        .iter()
        .map(|(n, v)| (n.to_lowercase(), query::scalar_text(v).unwrap_or_default()))
        .collect();
    let mut session = app.session(&request, asked.database, settings)?;
    let parameters: Vec<Option<String>> = asked.params.iter().map(query::scalar_text).collect();
    let max_bytes = app.options.max_json_bytes;
    let sql = asked.sql;
    if format == ResponseFormat::Json {
        let answer = app.work(async move {
            let statements = statements(&session, &sql, &parameters)?;
            let mut answer = JsonResponse::new(session.account());
            answer.json.extend_from_slice(b"{\"results\":[");
            for (i, statement) in statements.iter().enumerate() {
                if i > 0 {
                    answer.json.push(b',');
                }
                let outcome = run::statement_with(&mut session, statement, &parameters).await?;
                let outcome = outcome
                    .with_notices(uncommitted(&session).filter(|_| i + 1 == statements.len()));
                let result = result_json(outcome, asked.shape, max_bytes, &mut answer).await;
                result.map_err(|f| HttpError::of(f.error, statement.text()))?;
                session.apply_setting_changes().map_err(|e| HttpError::of(e, statement.text()))?;
            }
            answer.json.extend_from_slice(b"]}");
            drop(slot);
            Ok(answer)
        });
        return Ok(answer.await?.response());
    }
    let streamed = app.work(async move {
        let statements = statements(&session, &sql, &parameters)?;
        let Some((last, before)) = statements.split_last() else {
            return Err(HttpError::of(
                Error::user(SqlState::SYNTAX_ERROR, "there is no statement"),
                &sql,
            ));
        };
        let mut warnings = Vec::new();
        for statement in before {
            let mut outcome = run::statement_with(&mut session, statement, &parameters).await?;
            warnings.extend(
                outcome
                    .notices
                    .drain(..)
                    .filter(|notice| notice.severity == eddyline_session::NoticeSeverity::Warning),
            );
            warnings.truncate(MAX_EARLIER_WARNINGS);
            result_json(
                outcome,
                JsonRowLayout::Arrays,
                max_bytes,
                &mut JsonResponse::new(session.account()),
            )
            .await?;
            session.apply_setting_changes().map_err(|e| HttpError::of(e, statement.text()))?;
        }
        let outcome = run::statement_with(&mut session, last, &parameters)
            .await?
            .with_notices(uncommitted(&session))
            .with_notices(warnings);
        let is_feed =
            last.text().split_whitespace().any(|word| word.eq_ignore_ascii_case("subscribe"));
        Ok((
            stream(format, outcome, session, slot)
                .await
                .map_err(|f| HttpError::of(f.error, last.text()))?,
            is_feed,
        ))
    });
    let (streamed, is_feed) = streamed.await?;
    let mut response = streamed.response();
    if is_feed {
        // A compressor would hold changes back.
        response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("identity"));
    }
    Ok(response)
}

/// The warning for a request that ends inside a transaction block.
fn uncommitted(session: &eddyline_session::Session) -> Option<Notice> {
    let message = "the transaction is rolled back: the request ends without COMMIT";
    (session.transaction_status() != TransactionStatus::Idle)
        .then(|| Notice::warning("25001", message))
}

fn statements(
    session: &eddyline_session::Session,
    sql: &str,
    parameters: &[Option<String>],
) -> Result<Vec<eddyline_session::SessionStatement>, HttpError> {
    let statements = run::parse(session, sql)?;
    if !parameters.is_empty() && statements.len() != 1 {
        let message = format!("parameters need exactly one statement, found {}", statements.len());
        return Err(HttpError::of(Error::user(SqlState::SYNTAX_ERROR, message), sql));
    }
    Ok(statements)
}

/// JSON, or the statements themselves as `text/plain` or `application/sql`.
fn read(request: &HttpRequest, body: &[u8]) -> Result<SqlRequest, HttpError> {
    let content_type =
        request.headers().get(CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let kind = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    if kind == "text/plain" || kind == "application/sql" {
        let sql = std::str::from_utf8(body)
            .map_err(|_| HttpError::bad_request("the request's body is not UTF-8"))?;
        return Ok(SqlRequest {
            sql: sql.to_owned(),
            params: vec![],
            database: None,
            settings: Map::new(),
            shape: JsonRowLayout::Arrays,
        });
    }
    query::body(body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::test::TestRequest;

    #[test]
    fn bodies_are_checked() {
        let request = TestRequest::default().to_http_request();
        let good = read(
            &request,
            br#"{"sql":"SELECT $1","params":[1,null],"settings":{"TimeZone":"UTC"}}"#,
        )
        .unwrap();
        assert_eq!((good.sql.as_str(), good.params.len()), ("SELECT $1", 2));
        for (body, code) in [
            (&b"\x00\xffgarbage"[..], "22P02"),
            (b"", "22P02"),
            (b"{", "22P02"),
            (b"[]", "22023"),
            (b"{}", "22023"),
            (br#"{"sql":1}"#, "22023"),
            (br#"{"sql":"SELECT 1","parms":[]}"#, "22023"),
        ] {
            let failure = read(&request, body).unwrap_err();
            assert_eq!(failure.error.sqlstate().0, code, "{failure}");
        }
        let text = TestRequest::default()
            .insert_header((CONTENT_TYPE, "text/plain; charset=utf-8"))
            .to_http_request();
        assert_eq!(read(&text, b"SELECT 1").unwrap().sql, "SELECT 1");
    }
}
