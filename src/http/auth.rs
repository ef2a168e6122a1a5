//! HTTP Basic and Bearer authentication, required once any user has a password.

use crate::app::HttpState;
use crate::failure::HttpError;
use crate::origin::MONITORING_PATHS;
use crate::rows::find;
use crate::{database, tickets};
use actix_web::body::MessageBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::http::header::AUTHORIZATION;
use actix_web::middleware::Next;
use actix_web::{HttpMessage, HttpRequest, ResponseError, web};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use eddyline_protocol::role::ROOT;
use eddyline_session::{LoginCredentials, LoginProof};
use eddyline_types::{Error, SqlState};
use std::net::{IpAddr, Ipv4Addr};

/// The user of a request, among its extensions.
#[derive(Clone)]
struct AuthenticatedUser(Login);

/// A user, and how that was proved.
pub(crate) type Login = (String, LoginProof);

/// Authenticates a request.
pub(crate) async fn guard(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<impl MessageBody>, actix_web::Error> {
    let app = request.app_data::<web::Data<HttpState>>().cloned();
    if let Some(app) = app.filter(|_| !MONITORING_PATHS.contains(&request.path())) {
        match authenticate(&app, &request).await {
            Ok(user) => drop(request.extensions_mut().insert(AuthenticatedUser(user))),
            Err(failure) => return Ok(request.into_response(failure.error_response())),
        }
    }
    Ok(next.call(request).await?.map_into_boxed_body())
}

/// These must answer during an election too.
const MONITORING: [&str; 4] = ["/metrics", "/readyz", "/v1/health", "/healthz"];

async fn authenticate(app: &HttpState, request: &ServiceRequest) -> Result<Login, HttpError> {
    if MONITORING.contains(&request.match_info().as_str()) {
        app.frontend.try_synchronize().await;
    } else {
        app.frontend.synchronize_catalog().await;
    }
    database::select(app, request)?;
    let (path, database) = (request.match_info().as_str(), database::name(request.request()));
    let exists = app.frontend.catalog().has_database(&database);
    let header = request.headers().get(AUTHORIZATION).and_then(|v| v.to_str().ok());
    let peer = request.peer_addr().map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |peer| peer.ip());
    let user = match exists
        .then(|| {
            signed(app, request.request())
                .map(Ok)
                .or_else(|| tickets::holder(app, request.request()))
        })
        .flatten()
    {
        Some(user) => user?,
        None => {
            let user = app.frontend.user_of(header.and_then(credentials), peer).await;
            user.map_err(|error| HttpError {
                status: Some(StatusCode::UNAUTHORIZED),
                ..error.into()
            })?
        }
    };
    // The body of `/v1/sql` may name a database, and its session checks that one. Some other routes
    // open no session.
    if path.starts_with("/v1/") && path != "/v1/sql" {
        if !exists {
            return Err(Error::user(
                SqlState::INVALID_CATALOG_NAME,
                format!("database \"{database}\" does not exist"),
            )
            .into());
        }
        app.frontend.check_login(&user.0, &database)?;
    }
    Ok(user)
}

/// The owner of the table, if the path is a signed webhook. Its sender authenticates by signature
/// instead of a password.
fn signed(app: &HttpState, request: &HttpRequest) -> Option<Login> {
    let name = request.path().strip_prefix("/v1/webhooks/")?;
    let table = find(&app.catalog(request), name).ok()?;
    let has_secret = table.spec().is_some_and(eddyline_connect::is_signed_webhook);
    has_secret.then(|| (table.owner.clone(), LoginProof::default()))
}

/// The authenticated user.
pub(crate) fn login(request: &HttpRequest) -> Login {
    let found = request.extensions().get::<AuthenticatedUser>().map(|user| user.0.clone());
    found.unwrap_or_else(|| (ROOT.to_owned(), LoginProof::default()))
}

/// Its name.
pub(crate) fn user(request: &HttpRequest) -> String {
    login(request).0
}

/// `Basic <base64 of name:password>`, `Bearer <token>`.
fn credentials(header: &str) -> Option<LoginCredentials> {
    let (scheme, encoded) = header.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(LoginCredentials::Token(encoded.trim().to_owned()));
    }
    let text = String::from_utf8(BASE64.decode(encoded.trim()).ok()?).ok()?;
    let (name, password) = text.split_once(':')?;
    scheme
        .eq_ignore_ascii_case("basic")
        .then(|| LoginCredentials::Password(name.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_passwords_of_a_header() {
        let pair = |name: &str, password: &str| {
            Some(LoginCredentials::Password(name.to_owned(), password.to_owned()))
        };
        assert!(credentials("Basic cm9vdDphOmI=") == pair("root", "a:b"));
        assert!(credentials("basic Og==") == pair("", ""));
        assert!(credentials("bearer eddy_x") == Some(LoginCredentials::Token("eddy_x".into())));
        for wrong in ["", "Basic", "Basic !", "Basic cm9vdA==", "Digest cm9vdDphOmI=", "Basic /w=="]
        {
            assert!(credentials(wrong).is_none(), "{wrong}");
        }
    }
}
