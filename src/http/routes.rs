//! The route table and request metrics.

use crate::failure::HttpError;
use crate::{
    changes, console, deploy, ingest, openapi, prometheus, resources, rows, sql, status, tickets,
    upload, webhooks,
};
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{ALLOW, HeaderValue, UPGRADE, VARY};
use actix_web::http::{ConnectionType, Method, StatusCode, Version};
use actix_web::middleware::Next;
use actix_web::{
    FromRequest, Handler, HttpRequest, HttpResponse, Resource, Responder, ResponseError, Route,
    guard, web,
};
use eddyline_env::clock;
use eddyline_types::Error;

/// Registers all routes, the most specific first.
pub(crate) fn configure(config: &mut web::ServiceConfig) {
    config
        .service(read("/", console::index))
        .service(read("/console/{file}", console::part))
        .service(read("/console/vendor/{file}", console::library))
        .service(read("/cluster", console::cluster_page))
        .service(read("/healthz", status::healthz))
        .service(read("/readyz", status::readyz))
        .service(read("/metrics", prometheus::metrics))
        .service(read("/openapi.json", openapi::get))
        .service(post("/v1/sql", sql::post))
        .service(post("/v1/apply", deploy::apply))
        .service(read("/v1/definitions", deploy::definitions))
        .service(read("/v1/jobs", status::jobs))
        .service(read("/v1/jobs/{id}", status::job))
        .service(read("/v1/graph", status::graph))
        .service(read("/v1/cluster", status::cluster))
        .service(read("/v1/errors", status::errors))
        .service(read("/v1/freshness", status::freshness))
        .service(read("/v1/health", status::health))
        .service(post("/v1/views/{name}/lookup", rows::lookup))
        .service(read("/v1/views/{name}/rows", rows::get))
        .service(read("/v1/views/{name}/changes", changes::get))
        .service(read("/v1/tables/{name}/changes", changes::get))
        .service(read("/v1/subscriptions/{name}/changes", changes::get))
        .service(post("/v1/tickets", tickets::post))
        .service(post("/v1/tables/{name}/file", upload::post))
        .service(post("/v1/webhooks/{table}", webhooks::post))
        .service(
            read("/v1/tables/{name}/rows", rows::get)
                .route(web::post().to(ingest::post))
                .default_service(others("GET, HEAD, POST")),
        )
        .service(post("/v1/tables/{name}/lookup", rows::lookup))
        .service(
            relation("/v1/{family}/{name}")
                .guard(guard::fn_guard(is_replaceable))
                .route(web::put().to(resources::replace))
                .default_service(others("GET, HEAD, PUT, PATCH, DELETE")),
        )
        .service(
            relation("/v1/{family}/{name}").default_service(others("GET, HEAD, PATCH, DELETE")),
        )
        .service(
            read("/v1/{family}", resources::list)
                .route(web::post().to(resources::create))
                .default_service(others("GET, HEAD, POST")),
        );
}

/// The methods that every kind of relation has.
fn relation(path: &'static str) -> Resource {
    read(path, resources::get)
        .route(web::patch().to(resources::alter))
        .route(web::delete().to(resources::delete))
}

fn is_replaceable(request: &guard::GuardContext<'_>) -> bool {
    matches!(request.head().uri.path().split('/').nth(2), Some("views" | "sources" | "sinks"))
}

/// A GET route.
fn read<F, Args>(path: &'static str, handler: F) -> Resource
where
    F: Handler<Args>,
    Args: FromRequest + 'static,
    F::Output: Responder + 'static,
{
    web::resource(path)
        .route(web::get().to(handler.clone()))
        .route(web::head().to(handler))
        .default_service(others("GET, HEAD"))
}

/// A POST route.
fn post<F, Args>(path: &'static str, handler: F) -> Resource
where
    F: Handler<Args>,
    Args: FromRequest + 'static,
    F::Output: Responder + 'static,
{
    web::resource(path).route(web::post().to(handler)).default_service(others("POST"))
}

/// The fallback for other methods. OPTIONS returns the allowed ones.
fn others(allowed: &'static str) -> Route {
    web::to(move |request: HttpRequest| async move {
        let mut response = match *request.method() {
            Method::OPTIONS => HttpResponse::NoContent().finish(),
            _ => {
                let error = Error::unsupported(format!(
                    "{} does not take {}",
                    request.path(),
                    request.method()
                ));
                HttpError { status: Some(StatusCode::METHOD_NOT_ALLOWED), ..error.into() }
                    .error_response()
            }
        };
        response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
        response
    })
}

/// No such path.
pub(crate) async fn unknown(request: HttpRequest) -> Result<HttpResponse, HttpError> {
    Err(HttpError::not_found(format!("there is nothing at {}; see /openapi.json", request.path())))
}

/// Fixes response framing: no body for HEAD, no chunked encoding for HTTP/1.0, and `Vary` for
/// compression.
pub(crate) async fn frame(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, actix_web::Error> {
    // actix does not use chunked encoding in response to a WebSocket request either.
    let is_socket = request
        .headers()
        .get(UPGRADE)
        .is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(b"websocket"));
    let (is_head, has_no_chunks) =
        (request.method() == Method::HEAD, request.version() < Version::HTTP_11 || is_socket);
    Ok(next.call(request).await?.map_body(|head, body| {
        if !head
            .headers()
            .get_all(VARY)
            .any(|value| value.as_bytes().eq_ignore_ascii_case(b"accept-encoding"))
        {
            head.headers_mut().append(VARY, HeaderValue::from_static("accept-encoding"));
        }
        let is_streamed = body.size() == BodySize::Stream;
        if is_streamed && has_no_chunks && head.status != StatusCode::SWITCHING_PROTOCOLS {
            head.no_chunking(true);
            head.set_connection_type(ConnectionType::Close);
        }
        if is_streamed && is_head { actix_web::body::None::new().boxed() } else { body.boxed() }
    }))
}

/// Counts and times requests by the pattern of their path: the labels are bounded.
pub(crate) async fn observe(
    request: ServiceRequest,
    next: Next<impl MessageBody>,
) -> Result<ServiceResponse<impl MessageBody>, actix_web::Error> {
    let start = clock::monotonic_nanos();
    let response = next.call(request).await?;
    let path = response.request().match_pattern().unwrap_or_else(|| "unknown".to_owned());
    let status = response.status().as_u16().to_string();
    let seconds = (clock::monotonic_nanos() - start) as f64 / 1e9;
    metrics::histogram!("eddyline_http_request_seconds", "path" => path.clone()).record(seconds);
    metrics::counter!("eddyline_http_requests_total", "path" => path, "status" => status)
        .increment(1);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::test::{TestRequest, call_service, init_service, read_body_json};
    use actix_web::{App as WebApp, middleware};

    /// Paths that need no engine behind them.
    #[tokio::test]
    async fn paths_and_methods() {
        let app = WebApp::new()
            .wrap(middleware::from_fn(observe))
            .configure(configure)
            .default_service(web::to(unknown));
        let app = init_service(app).await;
        for (path, status) in [
            ("/", 200),
            ("/healthz", 200),
            ("/console/main.js", 200),
            ("/console/none.js", 404),
            ("/openapi.json", 200),
            ("/nothing/here", 404),
            ("/v1/sql", 405),
        ] {
            let response = call_service(&app, TestRequest::get().uri(path).to_request()).await;
            assert_eq!(response.status().as_u16(), status, "{path}");
            if status >= 400 {
                let body: serde_json::Value = read_body_json(response).await;
                assert!(body["error"]["code"].is_string(), "{body}");
            }
        }
        for (method, path, status, allowed) in [
            (Method::HEAD, "/healthz", 200, None),
            (Method::OPTIONS, "/v1/tables/t/rows", 204, Some("GET, HEAD, POST")),
            (Method::PUT, "/v1/tables", 405, Some("GET, HEAD, POST")),
            (Method::GET, "/v1/sql", 405, Some("POST")),
        ] {
            let response =
                call_service(&app, TestRequest::with_uri(path).method(method).to_request()).await;
            let said = response.headers().get(ALLOW).and_then(|v| v.to_str().ok());
            assert_eq!((response.status().as_u16(), said), (status, allowed), "{path}");
        }
        let api: serde_json::Value = read_body_json(
            call_service(&app, TestRequest::get().uri("/openapi.json").to_request()).await,
        )
        .await;
        for path in [
            "/v1/sql",
            "/v1/views/{name}/lookup",
            "/v1/tables/{name}/rows",
            "/v1/views",
            "/v1/graph",
        ] {
            assert!(api["paths"][path].is_object(), "{path} is described");
        }
    }
}
