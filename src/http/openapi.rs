//! `GET /openapi.json`: the OpenAPI document, generated from the handlers' annotations.
//!
//! A path such as `/v1/{views|tables}/{name}/rows` expands to one path per alternative. `*` in its
//! operation ID becomes the resource kind: `getViewRows`, `getTableRows`.

use crate::{
    changes, deploy, ingest, prometheus, resources, rows, sql, status, tickets, upload, webhooks,
};
use actix_web::HttpResponse;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::LazyLock;
use utoipa::openapi::path::{Operation, Parameter, ParameterBuilder, ParameterIn, PathItem};
use utoipa::openapi::response::ResponseBuilder;
use utoipa::openapi::schema::{ObjectBuilder, Type};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa::openapi::{Content, Ref, RefOr, Required};
use utoipa::{Modify, OpenApi, ToSchema};

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Eddyline",
        description = "SQL views over event streams. `numeric` values are strings, `bigint` values numbers, timestamps ISO 8601. Rows come as JSON, NDJSON, CSV or an Arrow stream, by `Accept`."
    ),
    paths(
        status::healthz,
        status::readyz,
        prometheus::metrics,
        sql::post,
        deploy::apply,
        deploy::definitions,
        status::jobs,
        status::job,
        status::graph,
        status::cluster,
        status::errors,
        status::freshness,
        status::health,
        rows::get,
        rows::lookup,
        changes::get,
        ingest::post,
        webhooks::post,
        upload::post,
        tickets::post,
        resources::replace,
        resources::alter,
        resources::list,
        resources::create,
        resources::get,
        resources::delete
    ),
    components(schemas(ProblemDetails)),
    security((), ("password" = []), ("token" = [])),
    modifiers(&ExpandResourcePaths, &AddCommonParts)
)]
struct OpenApiDocument;

/// `GET /openapi.json`
pub(crate) async fn get() -> HttpResponse {
    static TEXT: LazyLock<String> = LazyLock::new(|| json!(OpenApiDocument::openapi()).to_string());
    HttpResponse::Ok().content_type("application/json").body(TEXT.as_str())
}

/// An error in RFC 9457 format, with the fields of a PostgreSQL error.
#[derive(ToSchema)]
#[expect(dead_code, reason = "only described: `failure` writes it")]
#[schema(as = Problem)]
pub(crate) struct ProblemDetails {
    /// The HTTP reason phrase.
    title: String,
    status: u16,
    /// The message.
    detail: String,
    error: SqlError,
}

#[derive(ToSchema)]
#[expect(dead_code, reason = "only described: `failure` writes it")]
struct SqlError {
    /// SQLSTATE
    code: String,
    message: String,
    detail: Option<String>,
    /// A suggested fix.
    hint: Option<String>,
    /// Character position of the error in the statement, starting at 1.
    position: Option<u32>,
    statement: Option<String>,
}

/// The result of one statement.
#[derive(ToSchema)]
#[expect(dead_code, reason = "only described: `format` writes it")]
pub(crate) struct StatementResult {
    /// The command tag of Postgres.
    tag: Option<String>,
    columns: Option<Vec<ColumnOfResult>>,
    /// Arrays or objects, depending on `shape`; `null` for a missing key.
    rows: Option<Vec<Value>>,
    /// Number of affected rows.
    count: Option<u64>,
    /// The epoch that was read or written.
    epoch: Option<u64>,
    /// The same as a string, since JavaScript rounds the number.
    epoch_str: Option<String>,
    /// Page token for `after`; present if there are more rows.
    next: Option<String>,
    notices: Option<Vec<NoticeOfResult>>,
}

#[derive(ToSchema)]
#[expect(dead_code, reason = "only described: `format` writes it")]
struct ColumnOfResult {
    name: String,
    r#type: String,
}

#[derive(serde::Serialize, ToSchema)]
pub(crate) struct NoticeOfResult {
    code: String,
    message: String,
}

impl From<eddyline_session::Notice> for NoticeOfResult {
    fn from(notice: eddyline_session::Notice) -> Self {
        NoticeOfResult { code: notice.sqlstate.to_owned(), message: notice.message }
    }
}

/// Objects by column name, or a single one.
#[derive(serde::Serialize, ToSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "only described: `body` reads it")]
pub(crate) enum JsonRowsBody {
    Many(Vec<BTreeMap<String, Value>>),
    One(BTreeMap<String, Value>),
}

/// The result of an insert.
#[derive(ToSchema)]
#[expect(dead_code, reason = "only described: `ingest` writes it")]
pub(crate) struct Inserted {
    rows: u64,
    /// The epoch at which the rows are durable.
    epoch: Option<u64>,
    epoch_str: Option<String>,
}

/// Makes one path of each alternative.
struct ExpandResourcePaths;

impl Modify for ExpandResourcePaths {
    fn modify(&self, api: &mut utoipa::openapi::OpenApi) {
        let mut all = BTreeMap::new();
        for (path, item) in std::mem::take(&mut api.paths.paths) {
            let Some((before, rest)) = path
                .split_once('{')
                .filter(|(_, rest)| rest.split('}').next().is_some_and(|p| p.contains('|')))
            else {
                all.insert(path, item);
                continue;
            };
            let (alternatives, after) = rest.split_once('}').unwrap_or((rest, ""));
            for family in alternatives.split('|') {
                let mut item = item.clone();
                operations(&mut item).for_each(|operation| name(operation, family));
                let path: &mut PathItem =
                    all.entry(format!("{before}{family}{after}")).or_default();
                path.merge_operations(item);
            }
        }
        api.paths.paths = all;
    }
}

/// `getViewRows` for `get*Rows`.
fn name(operation: &mut Operation, family: &str) {
    let singular = resources::ResourceKind::parse(family).map_or(family, |kind| kind.singular());
    if operation.operation_id.as_deref() == Some("create*") {
        let example = resources::ResourceKind::parse(family).ok().map(|kind| kind.example());
        if let Some(RefOr::T(body)) = &mut operation.request_body
            && let Some(RefOr::T(content)) = body.content.get_mut("application/json")
        {
            content.example = example;
        }
    }
    let (first, rest) = singular.split_at(1);
    for (text, with) in [
        (&mut operation.operation_id, format!("{}{rest}", first.to_uppercase())),
        (&mut operation.summary, singular.to_owned()),
    ] {
        if let Some(text) = text {
            *text = text
                .replace("*s", &format!("*{}", &family[singular.len()..]))
                .replace('*', &with)
                .replace(" a index", " an index");
        }
    }
}

fn operations(item: &mut PathItem) -> impl Iterator<Item = &mut Operation> {
    [&mut item.get, &mut item.post, &mut item.put, &mut item.patch, &mut item.delete]
        .into_iter()
        .flatten()
}

/// Adds the security schemes, and to every operation its common parameters and the error response.
struct AddCommonParts;

impl Modify for AddCommonParts {
    fn modify(&self, api: &mut utoipa::openapi::OpenApi) {
        for (name, scheme) in
            [("password", HttpAuthScheme::Basic), ("token", HttpAuthScheme::Bearer)]
        {
            api.components
                .get_or_insert_default()
                .add_security_scheme(name, SecurityScheme::Http(Http::new(scheme)));
        }
        for (path, item) in &mut api.paths.paths {
            for operation in operations(item) {
                let parameters = operation.parameters.get_or_insert_default();
                let places = path.split('{').skip(1).filter_map(|part| part.split('}').next());
                parameters.extend(places.map(|name| RefOr::T(in_path(name))));
                if path.starts_with("/v1/") {
                    let database = ParameterBuilder::from(in_path("database"))
                        .parameter_in(ParameterIn::Query)
                        .required(Required::False);
                    parameters.push(RefOr::T(database.description(Some("Default: dev")).build()));
                }
                let content = Content::new(Some(Ref::from_schema_name("Problem")));
                let problem = ResponseBuilder::new()
                    .description("An error")
                    .content("application/problem+json", content)
                    .build();
                operation.responses.responses.insert("default".into(), RefOr::T(problem));
            }
        }
    }
}

fn in_path(name: &str) -> Parameter {
    let text = ObjectBuilder::new().schema_type(Type::String).build();
    ParameterBuilder::new()
        .name(name)
        .parameter_in(ParameterIn::Path)
        .required(Required::True)
        .schema(Some(text))
        .build()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_operation_has_a_name_and_every_path_is_there() {
        let api = json!(OpenApiDocument::openapi());
        assert_eq!(api["openapi"], "3.1.0");
        let paths = api["paths"].as_object().expect("paths");
        let mut names = BTreeSet::new();
        for (path, item) in paths {
            for (method, operation) in item.as_object().expect("operations") {
                let name = operation["operationId"]
                    .as_str()
                    .unwrap_or_else(|| panic!("{method} {path} has no name"));
                assert!(names.insert(name.to_owned()), "two operations are called {name}");
                assert!(
                    operation["summary"].is_string() && !operation.to_string().contains('*'),
                    "{name} is described"
                );
            }
        }
        for name in [
            "runSql",
            "getViewRows",
            "getTableRows",
            "insertRows",
            "createView",
            "dropSource",
            "followSubscription",
            "findTableRows",
        ] {
            assert!(names.contains(name), "{name} is missing in {names:?}");
        }
        // Every route must be documented.
        let routes = include_str!("routes.rs");
        let served = routes
            .split("read(\"")
            .chain(routes.split("post(\""))
            .skip(1)
            .filter_map(|part| part.split('"').next());
        for path in served.filter(|path| path.starts_with("/v1") && !path.contains("{family}")) {
            assert!(paths.contains_key(path), "{path} is not described");
        }
    }
}
