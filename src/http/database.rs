//! `?database=`, which every route below `/v1` takes.

use crate::app::HttpState;
use crate::failure::HttpError;
use crate::query;
use crate::rows::find;
use actix_web::dev::ServiceRequest;
use actix_web::{HttpMessage, HttpRequest};
use eddyline_protocol::Catalog;
use eddyline_protocol::database::DEFAULT_DATABASE;
use std::borrow::Cow;
use std::sync::Arc;

const PREFIX: &str = "database=";

/// Among the extensions of a request that names one.
struct SelectedDatabase(String);

/// Reads the parameter, unless it has another meaning on this route.
pub(crate) fn select(app: &HttpState, request: &ServiceRequest) -> Result<(), HttpError> {
    let own =
        Vec::from_iter(request.query_string().split('&').filter(|pair| pair.starts_with(PREFIX)));
    let Some(path) = request.match_info().as_str().strip_prefix("/v1/").filter(|_| !own.is_empty())
    else {
        return Ok(());
    };
    let has_column = |name| {
        find(&app.frontend.default_catalog(), name)
            .is_ok_and(|relation| relation.position_of("database").is_some())
    };
    if request.method().is_safe()
        && path
            .strip_suffix("/rows")
            .and_then(|path| path.split_once('/'))
            .is_some_and(|(_, name)| has_column(name))
    {
        return Ok(());
    }
    let name = query::take(&mut query::pairs(&own.join("&"))?, "database")?;
    // A webhook's sender may add parameters of its own.
    if let Some(name) = name
        .filter(|name| !path.starts_with("webhooks/") || app.frontend.catalog().has_database(name))
    {
        request.extensions_mut().insert(SelectedDatabase(name));
    }
    Ok(())
}

/// The database of a request.
pub(crate) fn name(request: &HttpRequest) -> String {
    request
        .extensions()
        .get::<SelectedDatabase>()
        .map_or(DEFAULT_DATABASE, |selected| &selected.0)
        .to_owned()
}

/// The query string without the parameter.
pub(crate) fn other_parameters(request: &HttpRequest) -> Cow<'_, str> {
    if !request.extensions().contains::<SelectedDatabase>() {
        return request.query_string().into();
    }
    Vec::from_iter(request.query_string().split('&').filter(|pair| !pair.starts_with(PREFIX)))
        .join("&")
        .into()
}

/// The URL of a path in the request's database.
pub(crate) fn url(request: &HttpRequest, path: &str) -> String {
    request.extensions().get::<SelectedDatabase>().map_or(path.to_owned(), |selected| {
        format!("{path}?{PREFIX}{}", query::encoded(&selected.0))
    })
}

impl HttpState {
    /// The catalog of a request's database, which must exist.
    pub(crate) fn catalog(&self, request: &HttpRequest) -> Arc<Catalog> {
        self.frontend.catalog_of(&name(request))
    }
}
