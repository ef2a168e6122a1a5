//! `POST /v1/tickets`, and the parameter `ticket` of a change feed.

use crate::app::HttpState;
use crate::auth::{Login, login};
use crate::failure::HttpError;
use crate::rows::find;
use crate::{database, query};
use actix_web::{HttpRequest, HttpResponse, web};
use eddyline_protocol::RelationKind;
use eddyline_types::{Error, SqlState};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

const DEFAULT_SECONDS: u64 = 60;
const MAX_SECONDS: u64 = 3600;
const FEED_ROUTES: [&str; 3] =
    ["/v1/views/{name}/changes", "/v1/tables/{name}/changes", "/v1/subscriptions/{name}/changes"];

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"relation": "totals"})))]
struct TicketRequest {
    /// A table, materialized view or subscription.
    relation: String,
    /// Seconds in which the feed can be opened; default: 60.
    #[schema(minimum = 1, maximum = 3600)]
    expires_in: Option<u64>,
}

#[derive(Serialize, ToSchema)]
struct Ticket {
    ticket: String,
    expires_in: u64,
    /// The path of the feed, with the ticket.
    url: String,
}

#[utoipa::path(post, path = "/v1/tickets", operation_id = "createTicket", summary = "Get a short-lived ticket that opens one change feed without a header", request_body = TicketRequest, responses((status = 200, description = "The ticket", body = Ticket)))]
pub(crate) async fn post(
    request: HttpRequest,
    payload: web::Payload,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let asked: TicketRequest = query::object_body(&app.body(&request, payload).await?)?;
    let expires_in = asked.expires_in.unwrap_or(DEFAULT_SECONDS);
    if !(1..=MAX_SECONDS).contains(&expires_in) {
        return Err(HttpError::bad_request(format!(
            "\"expires_in\" must be between 1 and {MAX_SECONDS}"
        )));
    }
    let relation = find(&app.catalog(&request), &asked.relation)?;
    let kinds = [RelationKind::MaterializedView, RelationKind::Table, RelationKind::Subscription];
    let route = kinds.iter().position(|kind| *kind == relation.kind()).ok_or_else(|| {
        Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("{} \"{}\" has no change feed", relation.kind().name(), relation.name),
        )
    })?;
    let (user, proof) = login(&request);
    let expires_ms = eddyline_env::clock::unix_millis() + expires_in * 1000;
    let ticket = app.frontend.feed_ticket(&user, &proof, relation.id, expires_ms)?;
    let path = database::url(
        &request,
        &FEED_ROUTES[route].replace("{name}", &query::encoded(&asked.relation)),
    );
    let url = format!("{path}{}ticket={ticket}", if path.contains('?') { '&' } else { '?' });
    Ok(HttpResponse::Ok().insert_header(("cache-control", "no-store")).json(Ticket {
        ticket,
        expires_in,
        url,
    }))
}

/// The user of a request for a change feed that has a ticket. A bad one gets 403: on 401 a browser
/// would ask for a password.
pub(crate) fn holder(app: &HttpState, request: &HttpRequest) -> Option<Result<Login, HttpError>> {
    let ticket = request.query_string().split('&').find_map(|pair| pair.strip_prefix("ticket="))?;
    let name = FEED_ROUTES.iter().find_map(|route| {
        let (before, after) = route.split_once("{name}")?;
        request.path().strip_prefix(before)?.strip_suffix(after).filter(|name| !name.contains('/'))
    })?;
    let decoded =
        query::pairs(&format!("={}", name.replace('+', "%2B").replace('&', "%26"))).ok()?.pop()?.1;
    let user = find(&app.catalog(request), &decoded)
        .ok()
        .and_then(|relation| app.frontend.user_of_ticket(ticket, relation.id));
    Some(user.ok_or_else(|| {
        Error::user(SqlState::INSUFFICIENT_PRIVILEGE, "invalid or expired ticket").into()
    }))
}
