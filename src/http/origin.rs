//! Protection against cross-site requests and DNS rebinding.
//!
//! A foreign page can send requests from its visitor's machine, embed the responses, or point its
//! own domain at this server to appear same-origin. So the origin that a browser reports is
//! checked, and public host names are rejected unless they are configured.

use crate::app::HttpState;
use crate::failure::HttpError;
use actix_web::body::MessageBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::Method;
use actix_web::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_METHOD,
    CROSS_ORIGIN_RESOURCE_POLICY, HeaderName, HeaderValue, ORIGIN, VARY,
};
use actix_web::middleware::{DefaultHeaders, Next};
use actix_web::{HttpResponse, ResponseError, web};
use eddyline_types::{Error, SqlState};
use std::net::IpAddr;

/// Exempt from the host check: monitors may use any host name, and these paths return no table
/// data.
pub(crate) const MONITORING_PATHS: [&str; 3] = ["/healthz", "/readyz", "/metrics"];

/// Rejects cross-site requests.
pub(crate) async fn guard(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<impl MessageBody>, actix_web::Error> {
    let options = request
        .app_data::<web::Data<HttpState>>()
        .map(|app| (app.options.hosts.clone(), app.options.origins.clone()));
    let (hosts, origins) = options.unwrap_or_default();
    let origin = request
        .headers()
        .get(ORIGIN)
        .filter(|origin| origins.iter().any(|known| *known == **origin))
        .cloned();
    let is_preflight = request.method() == Method::OPTIONS
        && request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD);
    let mut response = match check(&request, &hosts, origin.is_some()) {
        Err(error) => request.into_response(HttpError::from(error).error_response()),
        Ok(()) if is_preflight && origin.is_some() => {
            request.into_response(HttpResponse::NoContent().finish())
        }
        Ok(()) => next.call(request).await?.map_into_boxed_body(),
    };
    if !origins.is_empty() {
        response.headers_mut().append(VARY, HeaderValue::from_static("Origin"));
    }
    if let Some(origin) = origin {
        for (name, value) in CORS_HEADERS {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response.headers_mut().insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    }
    Ok(response)
}

/// Sent to allowed origins, which authenticate with a header like any other client.
const CORS_HEADERS: [(HeaderName, &str); 5] = [
    (ACCESS_CONTROL_ALLOW_METHODS, "GET, HEAD, POST, PUT, PATCH, DELETE"),
    (
        ACCESS_CONTROL_ALLOW_HEADERS,
        "authorization, content-type, accept, idempotency-key, if-none-match, last-event-id, \
         prefer",
    ),
    (
        ACCESS_CONTROL_EXPOSE_HEADERS,
        "etag, idempotency-replayed, link, location, preference-applied, x-epoch, x-warning",
    ),
    (ACCESS_CONTROL_MAX_AGE, "3600"),
    (CROSS_ORIGIN_RESOURCE_POLICY, "cross-origin"),
];

/// Security headers for every response: no framing, no MIME sniffing, no cross-origin embedding.
pub(crate) fn headers() -> DefaultHeaders {
    DefaultHeaders::new()
        .add(("X-Frame-Options", "DENY"))
        .add(("Content-Security-Policy", "frame-ancestors 'none'"))
        .add(("X-Content-Type-Options", "nosniff"))
        .add(("Cross-Origin-Resource-Policy", "same-origin"))
        .add(("Referrer-Policy", "no-referrer"))
}

fn check(request: &ServiceRequest, hosts: &[String], is_known_site: bool) -> Result<(), Error> {
    let text = |name| request.headers().get(name).and_then(|v| v.to_str().ok());
    let host = text("host");
    if MONITORING_PATHS.contains(&request.path()) && request.method().is_safe() {
        return Ok(());
    }
    if let Some(host) = host
        && !is_allowed_host(host, hosts)
    {
        let error = Error::user(
            SqlState::INSUFFICIENT_PRIVILEGE,
            format!("\"{}\" is not an allowed host name", without_port(host)),
        );
        return Err(error.with_hint("Name it with --http-hosts, or use the server's address."));
    }
    // Somebody may follow a link to the console.
    let is_visit = request.method() == Method::GET
        && text("sec-fetch-mode") == Some("navigate")
        && text("sec-fetch-dest") == Some("document");
    let is_of_other_site =
        matches!(text("sec-fetch-site"), Some("cross-site" | "same-site")) && !is_visit;
    let has_other_origin = match (text("origin"), host) {
        (Some(origin), Some(host)) => {
            origin.split_once("://").is_none_or(|(_, o)| !o.eq_ignore_ascii_case(host))
        }
        (Some(_), None) => true,
        (None, _) => false,
    };
    if (is_of_other_site || has_other_origin) && !is_known_site {
        return Err(Error::user(
            SqlState::INSUFFICIENT_PRIVILEGE,
            "cross-site requests are not allowed",
        ));
    }
    Ok(())
}

/// Whether a host is safe from DNS rebinding, such as a configured name, an IP address or a local
/// name without a dot.
fn is_allowed_host(host: &str, hosts: &[String]) -> bool {
    let name = without_port(host);
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let is_local = !name.contains('.') || name.to_ascii_lowercase().ends_with(".localhost");
    is_address
        || is_local
        || hosts.iter().any(|known| known.eq_ignore_ascii_case(name.trim_end_matches('.')))
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::test::TestRequest;

    fn is_taken(method: Method, path: &str, headers: &[(&'static str, &'static str)]) -> bool {
        let request = headers
            .iter()
            .fold(TestRequest::with_uri(path).method(method), |r, header| r.insert_header(*header));
        check(&request.to_srv_request(), &["db.example.com".to_owned()], false).is_ok()
    }

    #[test]
    fn dns_rebinding_is_rejected() {
        for host in [
            "localhost:4567",
            "127.0.0.1:4567",
            "[::1]:4567",
            "eddyline",
            "a.localhost",
            "10.0.0.1",
            "DB.example.com:80",
            "db.example.com.",
        ] {
            assert!(is_taken(Method::POST, "/v1/sql", &[("host", host)]), "{host}");
        }
        for host in [
            "evil.example:4567",
            "127.0.0.1.evil.example",
            "db.example.com.evil.example",
            "evil.example.",
        ] {
            assert!(!is_taken(Method::POST, "/v1/sql", &[("host", host)]), "{host}");
            assert!(
                !is_taken(
                    Method::GET,
                    "/v1/views/v/rows",
                    &[("host", host), ("origin", "http://evil.example:4567")]
                ),
                "{host}"
            );
            assert!(is_taken(Method::GET, "/metrics", &[("host", host)]), "{host}");
        }
    }

    #[test]
    fn pages_of_other_sites_are_refused() {
        let host = ("host", "localhost:4567");
        assert!(is_taken(
            Method::POST,
            "/v1/sql",
            &[host, ("origin", "http://localhost:4567"), ("sec-fetch-site", "same-origin")]
        ));
        for origin in ["http://evil.example", "null", "http://localhost:4568"] {
            assert!(!is_taken(Method::POST, "/v1/sql", &[host, ("origin", origin)]), "{origin}");
            assert!(
                !is_taken(Method::GET, "/v1/views/v/rows", &[host, ("origin", origin)]),
                "{origin}"
            );
        }
        let script = [
            host,
            ("sec-fetch-site", "cross-site"),
            ("sec-fetch-mode", "no-cors"),
            ("sec-fetch-dest", "script"),
        ];
        assert!(!is_taken(Method::GET, "/v1/views/v/rows", &script));
        let frame = [
            host,
            ("sec-fetch-site", "same-site"),
            ("sec-fetch-mode", "navigate"),
            ("sec-fetch-dest", "iframe"),
        ];
        assert!(!is_taken(Method::GET, "/", &frame));
        let link = [
            host,
            ("sec-fetch-site", "cross-site"),
            ("sec-fetch-mode", "navigate"),
            ("sec-fetch-dest", "document"),
        ];
        assert!(is_taken(Method::GET, "/", &link));
        assert!(!is_taken(Method::POST, "/v1/sql", &link));
    }
}
