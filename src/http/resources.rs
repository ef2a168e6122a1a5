//! DDL as resources: list, describe, create and drop sources, tables, views and sinks.
//!
//! A creation becomes one SQL statement, so whatever SQL refuses is refused here with the same code, message and hint.

use crate::app::HttpState;
use crate::auth::user;
use crate::failure::HttpError;
use crate::prefer;
use crate::query::{self, RelationName, ident, literal};
use crate::rows::find;
use crate::run;
use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse, web};
use eddyline_protocol::visibility::HIDDEN;
use eddyline_protocol::{Catalog, JobStatus, Relation, RelationKind};
use eddyline_session::{HealthReport, ObjectHealth, relation_label};
use eddyline_types::sql_types::parse_name;
use eddyline_types::{Error, SqlState};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use utoipa::ToSchema;

/// The collection that a path segment under `/v1` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResourceKind {
    Sources,
    Tables,
    /// Materialized views and plain views.
    Views,
    Sinks,
}

impl ResourceKind {
    pub(crate) fn parse(segment: &str) -> Result<Self, HttpError> {
        Ok(match segment {
            "sources" => ResourceKind::Sources,
            "tables" => ResourceKind::Tables,
            "views" => ResourceKind::Views,
            "sinks" => ResourceKind::Sinks,
            "indexes" | "subscriptions" => return Err(Error::unsupported(format!("{segment} are not supported yet")).into()),
            _ => return Err(HttpError::not_found(format!("there is no resource \"{segment}\""))),
        })
    }

    fn holds(self, kind: RelationKind) -> bool {
        matches!(
            (self, kind),
            (ResourceKind::Sources, RelationKind::Source)
                | (ResourceKind::Tables, RelationKind::Table)
                | (ResourceKind::Views, RelationKind::MaterializedView | RelationKind::View)
                | (ResourceKind::Sinks, RelationKind::Sink)
        )
    }

    fn singular(self) -> &'static str {
        match self {
            ResourceKind::Sources => "source",
            ResourceKind::Tables => "table",
            ResourceKind::Views => "view",
            ResourceKind::Sinks => "sink",
        }
    }
}

/// A relation as a resource.
#[derive(Serialize, ToSchema)]
#[schema(as = Description)]
pub(crate) struct RelationResource {
    id: u32,
    schema: String,
    name: String,
    kind: &'static str,
    columns: Vec<DescribedColumn>,
    /// Primary key columns; for a view, the columns that identify a row.
    key: Vec<String>,
    append_only: bool,
    /// Names of the relations that it reads.
    depends_on: Vec<String>,
    /// The CREATE statement.
    definition: String,
    /// Milliseconds since 1970.
    created_ms: u64,
    /// `creating`, `running` or `quarantined`, if the relation has a job.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<&'static str>,
    /// Why it is quarantined.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// The newest readable epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    visible_epoch: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    durable_epoch: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    health: Option<HealthResource>,
}

/// As in `eddy_catalog.health`.
#[derive(Serialize, ToSchema)]
struct HealthResource {
    /// `healthy`, `lagging`, `stalled` or `failed`.
    status: &'static str,
    lag_ms: u64,
    target_ms: u64,
    reason: Option<&'static str>,
    at_fault: Option<String>,
    /// Milliseconds since 1970.
    since_ms: Option<u64>,
    cause: Option<String>,
    remedy: Option<&'static str>,
}

impl HealthResource {
    fn of(health: &ObjectHealth, catalog: &Catalog, user: &str) -> Self {
        let problem = health.problem();
        HealthResource {
            status: health.status().name(),
            lag_ms: health.lag_ms,
            target_ms: health.target_ms,
            reason: problem.map(|problem| problem.reason.code),
            at_fault: problem.and_then(|problem| catalog.relations.get(&problem.object)).map(|object| relation_label(object)),
            since_ms: problem.map(|problem| problem.since_ms),
            cause: problem.map(|problem| problem.cause(catalog, user)),
            remedy: problem.map(|problem| problem.reason.remedy),
        }
    }
}

#[derive(Serialize, ToSchema)]
struct DescribedColumn {
    name: String,
    r#type: String,
    nullable: bool,
}

fn describe(app: &HttpState, request: &HttpRequest, catalog: &Catalog, relation: &Relation, report: &HealthReport) -> RelationResource {
    let seen = relation.columns.iter().filter(|c| !c.hidden);
    let key = relation.key.iter().map(|&i| &relation.columns[i]).filter(|c| !c.hidden);
    let job = catalog.jobs.get(&relation.id.into());
    let (status, reason) = match job.map(|job| &job.status) {
        None => (None, None),
        Some(JobStatus::Creating) => (Some("creating"), None),
        Some(JobStatus::Running) => (Some("running"), None),
        Some(JobStatus::Quarantined { reason }) => {
            let is_visible = catalog.may_see_failure(&user(request), relation.id);
            (Some("quarantined"), Some(if is_visible { reason.as_str() } else { HIDDEN }.to_owned()))
        }
    };
    let frontier = job.and_then(|job| app.frontend.frontiers().jobs.get(&job.id).copied());
    RelationResource {
        id: relation.id.0,
        schema: relation.schema_name.clone(),
        name: relation.name.clone(),
        kind: relation.kind.name(),
        columns: seen.map(|c| DescribedColumn { name: c.name.clone(), r#type: c.type_name(), nullable: !c.is_required() }).collect(),
        key: key.map(|c| c.name.clone()).collect(),
        append_only: relation.append_only,
        depends_on: relation.depends_on.iter().filter_map(|id| catalog.relations.get(id)).map(|r| r.name.clone()).collect(),
        definition: eddyline_session::redacted_definition(relation),
        created_ms: relation.created_ms,
        status,
        reason,
        visible_epoch: frontier.map(|f| f.collected.0),
        durable_epoch: frontier.map(|f| f.committed.0),
        health: report.get(&relation.id).map(|health| HealthResource::of(health, catalog, &user(request))),
    }
}

/// `GET /v1/{family}`
#[utoipa::path(get, path = "/v1/{views|tables|sources|sinks}", operation_id = "list*s", summary = "List *s", description = "", responses((status = 200, description = "The relations, keyed by the collection name", body = HashMap<String, Vec<RelationResource>>)))]
pub(crate) async fn list(request: HttpRequest, path: web::Path<String>, app: web::Data<HttpState>) -> Result<HttpResponse, HttpError> {
    let family = ResourceKind::parse(&path)?;
    let catalog = app.frontend.default_catalog();
    let report = app.frontend.health().await;
    let all: Vec<RelationResource> =
        catalog.relations.values().filter(|r| family.holds(r.kind)).map(|r| describe(&app, &request, &catalog, r, &report)).collect();
    Ok(HttpResponse::Ok().json(json!({ path.as_str(): all })))
}

/// Finds a relation, even during its backfill.
fn find_any<'c>(catalog: &'c Catalog, name: &str) -> Option<&'c std::sync::Arc<Relation>> {
    let RelationName { schema, name } = RelationName::parse(name);
    catalog.find_any(&schema, &name)
}

/// The relation of `/v1/{family}/{name}`.
fn find_in(catalog: &Catalog, family: ResourceKind, name: &str) -> Result<std::sync::Arc<Relation>, HttpError> {
    let relation = find(catalog, name)?;
    if family.holds(relation.kind) {
        return Ok(relation);
    }
    let error = Error::user(SqlState::WRONG_OBJECT_TYPE, format!("\"{name}\" is not a {}", family.singular()));
    Err(HttpError { status: Some(StatusCode::NOT_FOUND), ..error.with_detail(format!("It is a {}.", relation.kind.name())).into() })
}

/// `GET /v1/{family}/{name}`
#[utoipa::path(get, path = "/v1/{views|tables|sources|sinks}/{name}", operation_id = "get*", summary = "Describe a *", description = "", responses((status = 200, description = "Definition and status", body = RelationResource)))]
pub(crate) async fn get(
    request: HttpRequest,
    path: web::Path<(String, String)>,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let catalog = app.frontend.default_catalog();
    let family = ResourceKind::parse(&path.0)?;
    let relation = match find_any(&catalog, &path.1) {
        Some(relation) if family.holds(relation.kind) => relation.clone(),
        _ => find_in(&catalog, family, &path.1)?,
    };
    Ok(HttpResponse::Ok().json(describe(&app, &request, &catalog, &relation, &*app.frontend.health().await)))
}

/// `DELETE /v1/{family}/{name}?cascade=true`
#[utoipa::path(delete, path = "/v1/{views|tables|sources|sinks}/{name}", operation_id = "drop*", summary = "Drop a *", description = "", params(("cascade" = Option<bool>, Query, description = "Also drop dependent objects")), responses((status = 204, description = "Dropped")))]
pub(crate) async fn delete(
    request: HttpRequest,
    path: web::Path<(String, String)>,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let family = ResourceKind::parse(&path.0)?;
    let mut parameters = query::pairs(request.query_string())?;
    let cascade = query::take_flag(&mut parameters, "cascade")?;
    query::none_left(&parameters)?;
    let relation = find_in(&app.frontend.default_catalog(), family, &path.1)?;
    // A definition has no `ETag`, so only `*` matches one that exists.
    let is_any = |header| request.headers().get(header).map(|tags| tags == "*");
    if is_any(actix_web::http::header::IF_MATCH) == Some(false) || is_any(actix_web::http::header::IF_NONE_MATCH) == Some(true) {
        let refusal = HttpError::bad_request("the request's precondition does not hold");
        return Err(HttpError { status: Some(actix_web::http::StatusCode::PRECONDITION_FAILED), ..refusal });
    }
    let name = RelationName::parse(&path.1).quoted();
    let sql = format!("DROP {} {name}{}", relation.kind.name().to_uppercase(), if cascade { " CASCADE" } else { "" });
    execute(&app, &request, sql, 0, vec![]).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// The definition of a new relation. The required fields depend on its kind.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Creation {
    name: String,
    /// Views and sinks: the SELECT.
    query: Option<String>,
    /// Sinks: the relation to read, instead of a query.
    from: Option<String>,
    columns: Option<Vec<Column>>,
    primary_key: Option<Vec<String>>,
    /// `WITH (...)`
    #[serde(default)]
    with: Map<String, Value>,
    format: Option<String>,
    encode: Option<String>,
    #[serde(default)]
    encode_options: Map<String, Value>,
    #[serde(default)]
    options: CreationOptions,
}

#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
struct CreationOptions {
    if_not_exists: bool,
    /// Views: `false` makes a plain view.
    materialized: Option<bool>,
    /// Tables: rows are never changed or removed.
    append_only: bool,
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Column {
    name: String,
    #[serde(rename = "type")]
    type_name: String,
    nullable: Option<bool>,
    default: Option<String>,
}

impl Creation {
    /// The statement, and where in it the user's query begins.
    fn sql(&self, family: ResourceKind) -> Result<(String, usize), HttpError> {
        let unwanted = match family {
            ResourceKind::Views => self.columns.is_some() || self.from.is_some() || !self.with.is_empty(),
            ResourceKind::Sinks => self.columns.is_some() || self.primary_key.is_some(),
            ResourceKind::Sources | ResourceKind::Tables => self.query.is_some() || self.from.is_some(),
        };
        if unwanted {
            return Err(HttpError::bad_request(format!("the body has fields that a {} does not have", family.singular())).with_hint(
                "Views have name, query, options; sinks name, query or from, with; tables and sources name, columns, primary_key, with.",
            ));
        }
        let kind = match (family, self.options.materialized) {
            (ResourceKind::Views, None | Some(true)) => "MATERIALIZED VIEW",
            (ResourceKind::Views, Some(false)) => "VIEW",
            (ResourceKind::Tables, _) => "TABLE",
            (ResourceKind::Sources, _) => "SOURCE",
            (ResourceKind::Sinks, _) => "SINK",
        };
        let exists = if self.options.if_not_exists { "IF NOT EXISTS " } else { "" };
        let mut sql = format!("CREATE {kind} {exists}{}", RelationName::parse(&self.name).quoted());
        let mut begins = 0;
        if matches!(family, ResourceKind::Sources | ResourceKind::Tables) {
            sql += &self.column_list()?;
            if self.options.append_only {
                sql += " APPEND ONLY";
            }
        }
        match (&self.query, &self.from) {
            (Some(query), None) => {
                sql += " AS ";
                begins = sql.chars().count();
                sql += query;
            }
            (None, Some(from)) => sql += &format!(" FROM {}", RelationName::parse(from).quoted()),
            (None, None) if matches!(family, ResourceKind::Sources | ResourceKind::Tables) => {}
            _ => return Err(HttpError::bad_request(format!("a {} needs \"query\"", family.singular()))),
        }
        sql += &self.connector()?;
        Ok((sql, begins))
    }

    fn column_list(&self) -> Result<String, HttpError> {
        let mut parts = vec![];
        for column in self.columns.as_deref().unwrap_or_default() {
            if parse_name(&column.type_name).is_none() {
                let error = Error::user(SqlState::UNDEFINED_OBJECT, format!("type \"{}\" does not exist", column.type_name));
                return Err(HttpError { status: Some(StatusCode::BAD_REQUEST), ..error.into() });
            }
            let null = if column.nullable == Some(false) { " NOT NULL" } else { "" };
            let default = column.default.as_ref().map_or(String::new(), |d| format!(" DEFAULT {d}"));
            parts.push(format!("{} {}{null}{default}", ident(&column.name), column.type_name));
        }
        if let Some(key) = &self.primary_key {
            parts.push(format!("PRIMARY KEY ({})", key.iter().map(|c| ident(c)).collect::<Vec<_>>().join(", ")));
        }
        Ok(format!(" ({})", parts.join(", ")))
    }

    fn connector(&self) -> Result<String, HttpError> {
        let options = |map: &Map<String, Value>| {
            let pairs = map.iter().map(|(name, value)| {
                // Option names are dotted words, not identifiers.
                if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '.')) {
                    return Err(HttpError::bad_request(format!("\"{name}\" is not a valid option name")));
                }
                Ok(format!("{name} = {}", literal(&query::scalar_text(value).unwrap_or_default())))
            });
            pairs.collect::<Result<Vec<_>, _>>().map(|p| p.join(", "))
        };
        let word = |what: &str, text: &str| {
            if text.is_empty() || !text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
                return Err(HttpError::bad_request(format!("\"{text}\" is no {what}")));
            }
            Ok(text.to_uppercase())
        };
        let mut sql = String::new();
        if !self.with.is_empty() {
            sql += &format!(" WITH ({})", options(&self.with)?);
        }
        if self.format.is_some() || self.encode.is_some() {
            let format = word("format", self.format.as_deref().unwrap_or("plain"))?;
            let encode = word("encoding", self.encode.as_deref().unwrap_or("json"))?;
            sql += &format!(" FORMAT {format} ENCODE {encode}");
        }
        if !self.encode_options.is_empty() {
            sql += &format!(" ({})", options(&self.encode_options)?);
        }
        Ok(sql)
    }
}

/// `POST /v1/{family}`
#[utoipa::path(post, path = "/v1/{views|tables|sources|sinks}", operation_id = "create*", summary = "Create a *", description = "", params(("Prefer" = Option<String>, Header, description = "`return=minimal`: no body; for views `respond-async`: respond before the backfill ends")),
    request_body = Creation, responses((status = 201, description = "Created", body = RelationResource), (status = 202, description = "Backfill in progress", body = RelationResource)))]
pub(crate) async fn create(
    request: HttpRequest,
    path: web::Path<String>,
    payload: web::Payload,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let family = ResourceKind::parse(&path)?;
    let creation: Creation = query::body(&app.body(&request, payload).await?)?;
    let (sql, begins) = creation.sql(family)?;
    let in_background = family == ResourceKind::Views && prefer::has(&request, prefer::ASYNC);
    let settings = if in_background { vec![("background_ddl".to_owned(), "on".to_owned())] } else { vec![] };
    execute(&app, &request, sql, begins, settings).await?;
    let catalog = app.frontend.default_catalog();
    let location = format!("/v1/{path}/{}", creation.name);
    let mut response = if in_background { HttpResponse::Accepted() } else { HttpResponse::Created() };
    response.insert_header(("location", location));
    let is_short = prefer::has(&request, prefer::MINIMAL);
    let mut response = match find_any(&catalog, &creation.name) {
        _ if is_short => response.finish(),
        Some(relation) => response.json(describe(&app, &request, &catalog, relation, &*app.frontend.health().await)),
        // Dropped concurrently.
        None => response.json(json!({ "name": creation.name })),
    };
    for (preference, is_followed) in [(prefer::ASYNC, in_background), (prefer::MINIMAL, is_short)] {
        if is_followed {
            prefer::applied(&mut response, preference);
        }
    }
    Ok(response)
}

/// Runs a generated statement. Error positions are made relative to the user's query, which starts at character `begins`.
async fn execute(
    app: &HttpState,
    request: &HttpRequest,
    sql: String,
    begins: usize,
    settings: Vec<(String, String)>,
) -> Result<(), HttpError> {
    let slot = app.admit().await?;
    let mut session = app.session(request, None, settings)?;
    let told = sql.clone();
    let done = app.work(async move {
        let _slot = slot;
        run::one(&mut session, &sql, &[]).await.map(drop)
    });
    done.await.map_err(|failure| match failure.error.position() {
        Some(position) if begins > 0 && position as usize > begins => HttpError {
            error: failure.error.with_position(position - begins as u32),
            statement: Some(told.chars().skip(begins).collect()),
            status: failure.status,
        },
        _ => failure,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sql(family: ResourceKind, body: Value) -> Result<String, String> {
        let creation: Creation = query::body(body.to_string().as_bytes()).map_err(|e| e.to_string())?;
        creation.sql(family).map(|(sql, _)| sql).map_err(|e| e.to_string())
    }

    #[test]
    fn creations_become_statements() {
        assert_eq!(
            sql(ResourceKind::Views, json!({"name": "v", "query": "SELECT 1", "options": {"if_not_exists": true}})).unwrap(),
            "CREATE MATERIALIZED VIEW IF NOT EXISTS \"public\".\"v\" AS SELECT 1"
        );
        let table = json!({"name": "t", "columns": [{"name": "id", "type": "bigint", "nullable": false}, {"name": "x y", "type": "numeric(10,2)"}],
            "primary_key": ["id"]});
        assert_eq!(
            sql(ResourceKind::Tables, table).unwrap(),
            "CREATE TABLE \"public\".\"t\" (\"id\" bigint NOT NULL, \"x y\" numeric(10,2), PRIMARY KEY (\"id\"))"
        );
        let source = json!({"name": "s", "columns": [{"name": "id", "type": "int"}], "with": {"connector": "datagen", "fields.id.max": 5},
            "format": "plain", "encode": "json"});
        assert_eq!(
            sql(ResourceKind::Sources, source).unwrap(),
            "CREATE SOURCE \"public\".\"s\" (\"id\" int) WITH (connector = 'datagen', fields.id.max = '5') FORMAT PLAIN ENCODE JSON"
        );
        assert_eq!(
            sql(ResourceKind::Sinks, json!({"name": "k", "from": "v", "with": {"connector": "blackhole"}})).unwrap(),
            "CREATE SINK \"public\".\"k\" FROM \"public\".\"v\" WITH (connector = 'blackhole')"
        );
    }

    #[test]
    fn wrong_bodies_are_refused() {
        for (family, body, part) in [
            (ResourceKind::Views, json!({"name": "v"}), "\"query\""),
            (ResourceKind::Views, json!({"query": "SELECT 1"}), "name"),
            (ResourceKind::Views, json!({"name": "v", "query": "SELECT 1", "columns": []}), "does not have"),
            (ResourceKind::Tables, json!({"name": "t", "columns": [{"name": "a", "type": "int); DROP TABLE x"}]}), "does not exist"),
            (ResourceKind::Sources, json!({"name": "s", "with": {"a = 'b') --": 1}}), "not a valid option name"),
            (ResourceKind::Sources, json!({"name": "s", "encode": "json ()"}), "no encoding"),
        ] {
            let error = sql(family, body).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
        assert_eq!(ResourceKind::parse("indexes").unwrap_err().error.sqlstate(), SqlState::FEATURE_NOT_SUPPORTED);
        assert_eq!(ResourceKind::parse("nothing").unwrap_err().status.unwrap(), StatusCode::NOT_FOUND);
    }
}
