//! DDL as resources: list, describe, create, replace, alter and drop relations.
//!
//! A creation becomes one SQL statement, so whatever SQL refuses is refused here with the same
//! code, message and hint.

use crate::app::HttpState;
use crate::auth::user;
use crate::failure::HttpError;
use crate::openapi::NoticeOfResult;
use crate::prefer;
use crate::query::{self, RelationName};
use crate::resource_sql::{Alteration, Creation};
use crate::rows::find;
use crate::run;
use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse, web};
use eddyline_protocol::visibility::HIDDEN;
use eddyline_protocol::{Catalog, JobStatus, Relation, RelationKind};
use eddyline_session::{HealthReport, Notice, ObjectHealth, relation_label};
use eddyline_types::{Error, SqlState};
use serde::Serialize;
use serde_json::json;
use utoipa::ToSchema;

/// The collection that a path segment under `/v1` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResourceKind {
    Sources,
    Tables,
    /// Materialized views and plain views.
    Views,
    Sinks,
    Indexes,
    Subscriptions,
}

impl ResourceKind {
    pub(crate) fn parse(segment: &str) -> Result<Self, HttpError> {
        Ok(match segment {
            "sources" => ResourceKind::Sources,
            "tables" => ResourceKind::Tables,
            "views" => ResourceKind::Views,
            "sinks" => ResourceKind::Sinks,
            "indexes" => ResourceKind::Indexes,
            "subscriptions" => ResourceKind::Subscriptions,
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
                | (ResourceKind::Indexes, RelationKind::Index)
                | (ResourceKind::Subscriptions, RelationKind::Subscription)
        )
    }

    pub(crate) fn with_article(self) -> String {
        format!("{} {}", if self == ResourceKind::Indexes { "an" } else { "a" }, self.singular())
    }

    /// A body that creates one.
    pub(crate) fn example(self) -> serde_json::Value {
        match self {
            ResourceKind::Sources => {
                json!({"name": "ticks", "columns": [{"name": "n", "type": "int"}], "with": {"connector": "datagen"}})
            }
            ResourceKind::Tables => {
                json!({"name": "orders", "columns": [{"name": "id", "type": "int"}, {"name": "shop", "type": "text"}], "primary_key": ["id"]})
            }
            ResourceKind::Views => {
                json!({"name": "totals", "query": "SELECT shop, count(id) FROM orders GROUP BY shop"})
            }
            ResourceKind::Sinks => {
                json!({"name": "discarded", "from": "totals", "with": {"connector": "blackhole"}})
            }
            ResourceKind::Indexes => {
                json!({"name": "orders_by_shop", "from": "orders", "key": ["shop"]})
            }
            ResourceKind::Subscriptions => {
                json!({"name": "totals_feed", "from": "totals", "with": {"retention": "1 day"}})
            }
        }
    }

    pub(crate) fn singular(self) -> &'static str {
        match self {
            ResourceKind::Sources => "source",
            ResourceKind::Tables => "table",
            ResourceKind::Views => "view",
            ResourceKind::Sinks => "sink",
            ResourceKind::Indexes => "index",
            ResourceKind::Subscriptions => "subscription",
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
    /// `creating`, `running`, `lagging` or `quarantined`, if the relation has a job.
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
    /// The same epochs as strings.
    #[serde(skip_serializing_if = "Option::is_none")]
    visible_epoch_str: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    durable_epoch_str: Option<String>,
    /// Of the statement that has just created or changed it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notices: Vec<NoticeOfResult>,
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
    /// Records that it or its inputs have rejected, and that are neither replayed nor dismissed.
    rejected_rows: u64,
}

impl HealthResource {
    fn of(health: &ObjectHealth, catalog: &Catalog, user: &str) -> Self {
        let problem = health.problem();
        HealthResource {
            status: health.status().name(),
            lag_ms: health.lag_ms,
            target_ms: health.target_ms,
            reason: problem.map(|problem| problem.reason.code),
            at_fault: problem
                .and_then(|problem| catalog.relations.get(&problem.object))
                .map(|object| relation_label(object)),
            since_ms: problem.map(|problem| problem.since_ms),
            cause: problem.map(|problem| problem.cause(catalog, user)),
            remedy: problem.map(|problem| problem.reason.remedy),
            rejected_rows: health.rejected_rows(),
        }
    }
}

#[derive(Serialize, ToSchema)]
struct DescribedColumn {
    name: String,
    r#type: String,
    nullable: bool,
}

fn describe(
    app: &HttpState,
    request: &HttpRequest,
    catalog: &Catalog,
    relation: &Relation,
    report: &HealthReport,
) -> RelationResource {
    let seen = relation.columns.iter().filter(|c| !c.hidden);
    let key = relation.key.iter().map(|&i| &relation.columns[i]).filter(|c| !c.hidden);
    let job = catalog.jobs.get(&relation.id.into());
    let (status, reason) = match job.map(|job| &job.status) {
        None => (None, None),
        Some(JobStatus::Creating) => (Some("creating"), None),
        Some(_) if catalog.lag_of(relation.id.into()).is_some() => (Some("lagging"), None),
        Some(JobStatus::Running) => (Some("running"), None),
        Some(JobStatus::Quarantined { reason }) => {
            let is_visible = catalog.may_see_failure(&user(request), relation.id);
            (
                Some("quarantined"),
                Some(if is_visible { reason.as_str() } else { HIDDEN }.to_owned()),
            )
        }
    };
    let frontier = job.and_then(|job| app.frontend.frontiers().jobs.get(&job.id).copied());
    RelationResource {
        id: relation.id.0,
        schema: relation.schema_name.clone(),
        name: relation.name.clone(),
        kind: relation.kind().name(),
        columns: seen
            .map(|c| DescribedColumn {
                name: c.name.clone(),
                r#type: c.ty.type_name(),
                nullable: !c.is_required(),
            })
            .collect(),
        key: key.map(|c| c.name.clone()).collect(),
        append_only: relation.append_only,
        depends_on: relation
            .depends_on
            .iter()
            .filter_map(|id| catalog.relations.get(id))
            .map(|r| r.name.clone())
            .collect(),
        definition: eddyline_session::redacted_definition(relation),
        created_ms: relation.created_ms,
        status,
        reason,
        visible_epoch: frontier.map(|f| f.collected.0),
        durable_epoch: frontier.map(|f| f.committed.0),
        visible_epoch_str: frontier.map(|f| f.collected.to_string()),
        durable_epoch_str: frontier.map(|f| f.committed.to_string()),
        notices: Vec::new(),
        health: report
            .get(&relation.id)
            .map(|health| HealthResource::of(health, catalog, &user(request))),
    }
}

/// `GET /v1/{family}`
#[utoipa::path(get, path = "/v1/{views|tables|sources|sinks|indexes|subscriptions}", operation_id = "list*s", summary = "List *s", description = "", responses((status = 200, description = "The relations, keyed by the collection name", body = HashMap<String, Vec<RelationResource>>)))]
pub(crate) async fn list(
    request: HttpRequest,
    path: web::Path<String>,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let family = ResourceKind::parse(&path)?;
    let catalog = app.catalog(&request);
    let report = app.frontend.health().await;
    let all: Vec<RelationResource> = catalog
        .relations
        .values()
        .filter(|r| family.holds(r.kind()))
        .map(|r| describe(&app, &request, &catalog, r, &report))
        .collect();
    Ok(HttpResponse::Ok().json(json!({ path.as_str(): all })))
}

/// Finds a relation, even during its backfill.
fn find_any<'c>(catalog: &'c Catalog, name: &str) -> Option<&'c std::sync::Arc<Relation>> {
    let RelationName { schema, name } = RelationName::parse(name);
    catalog.find_any(&schema, &name)
}

/// The relation of `/v1/{family}/{name}`.
fn find_in(
    catalog: &Catalog,
    family: ResourceKind,
    name: &str,
) -> Result<std::sync::Arc<Relation>, HttpError> {
    let relation = find(catalog, name)?;
    if family.holds(relation.kind()) {
        return Ok(relation);
    }
    let error = Error::user(
        SqlState::WRONG_OBJECT_TYPE,
        format!("\"{name}\" is not {}", family.with_article()),
    );
    Err(HttpError {
        status: Some(StatusCode::NOT_FOUND),
        ..error.with_detail(format!("It is a {}.", relation.kind().name())).into()
    })
}

/// `GET /v1/{family}/{name}`
#[utoipa::path(get, path = "/v1/{views|tables|sources|sinks|indexes|subscriptions}/{name}", operation_id = "get*", summary = "Describe a *", description = "", responses((status = 200, description = "Definition and status", body = RelationResource)))]
pub(crate) async fn get(
    request: HttpRequest,
    path: web::Path<(String, String)>,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let catalog = app.catalog(&request);
    let family = ResourceKind::parse(&path.0)?;
    let relation = match find_any(&catalog, &path.1) {
        Some(relation) if family.holds(relation.kind()) => relation.clone(),
        _ => find_in(&catalog, family, &path.1)?,
    };
    Ok(HttpResponse::Ok().json(describe(
        &app,
        &request,
        &catalog,
        &relation,
        &*app.frontend.health().await,
    )))
}

/// `DELETE /v1/{family}/{name}?cascade=true`
#[utoipa::path(delete, path = "/v1/{views|tables|sources|sinks|indexes|subscriptions}/{name}", operation_id = "drop*", summary = "Drop a *", description = "", params(("cascade" = Option<bool>, Query, description = "Also drop dependent objects")), responses((status = 204, description = "Dropped")))]
pub(crate) async fn delete(
    request: HttpRequest,
    path: web::Path<(String, String)>,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let family = ResourceKind::parse(&path.0)?;
    let mut parameters = query::pairs(&crate::database::other_parameters(&request))?;
    let cascade = query::take_flag(&mut parameters, "cascade")?;
    query::none_left(&parameters)?;
    let relation = find_in(&app.catalog(&request), family, &path.1)?;
    check_precondition(&request, true)?;
    let name = RelationName::parse(&path.1).quoted();
    let sql = format!(
        "DROP {} {name}{}",
        relation.kind().name().to_uppercase(),
        if cascade { " CASCADE" } else { "" }
    );
    execute(&app, &request, sql, 0, vec![]).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// A definition has no `ETag`, so only `*` matches one that exists.
fn check_precondition(request: &HttpRequest, exists: bool) -> Result<(), HttpError> {
    let matches = |header| request.headers().get(header).map(|tags| tags == "*" && exists);
    if matches(actix_web::http::header::IF_MATCH) == Some(false)
        || matches(actix_web::http::header::IF_NONE_MATCH) == Some(true)
    {
        let refusal = HttpError::bad_request("the request's precondition does not hold");
        return Err(HttpError { status: Some(StatusCode::PRECONDITION_FAILED), ..refusal });
    }
    Ok(())
}

/// A relation after a statement.
async fn changed(
    app: &HttpState,
    request: &HttpRequest,
    name: &str,
    notices: Vec<Notice>,
) -> serde_json::Value {
    let (catalog, notices) =
        (app.catalog(request), notices.into_iter().map(NoticeOfResult::from).collect());
    match find_any(&catalog, name) {
        Some(relation) => json!(RelationResource {
            notices,
            ..describe(app, request, &catalog, relation, &*app.frontend.health().await)
        }),
        // Dropped concurrently.
        None => json!({ "name": name }),
    }
}

/// `PUT /v1/{family}/{name}`
#[utoipa::path(put, path = "/v1/{views|sources|sinks}/{name}", operation_id = "replace*", summary = "Create or replace a *", description = "", params(("allow_state_loss" = Option<bool>, Query, description = "Go on even if a dependent loses state that cannot be recomputed")), request_body = Creation, responses((status = 200, description = "Replaced", body = RelationResource), (status = 201, description = "Created", body = RelationResource)))]
pub(crate) async fn replace(
    request: HttpRequest,
    path: web::Path<(String, String)>,
    payload: web::Payload,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let family = ResourceKind::parse(&path.0)?;
    let mut creation: Creation = query::body(&app.body(&request, payload).await?)?;
    if !creation.name.is_empty()
        && RelationName::parse(&creation.name) != RelationName::parse(&path.1)
    {
        return Err(HttpError::bad_request("the body has another name than the path"));
    }
    creation.name.clone_from(&path.1);
    let exists = find_any(&app.catalog(&request), &path.1).is_some();
    check_precondition(&request, exists)?;
    let (sql, begins) = creation.sql(family, true)?;
    let notices = execute(&app, &request, sql, begins, change_settings(&request)?).await?;
    Ok(HttpResponse::build(if exists { StatusCode::OK } else { StatusCode::CREATED })
        .json(changed(&app, &request, &path.1, notices).await))
}

fn change_settings(request: &HttpRequest) -> Result<Vec<(String, String)>, HttpError> {
    const SETTING: &str = "allow_state_loss";
    let mut parameters = query::pairs(&crate::database::other_parameters(request))?;
    let setting =
        query::take_flag(&mut parameters, SETTING)?.then(|| (SETTING.to_owned(), "on".to_owned()));
    query::none_left(&parameters).map(|()| Vec::from_iter(setting))
}

/// `PATCH /v1/{family}/{name}`
#[utoipa::path(patch, path = "/v1/{views|tables|sources|sinks|indexes|subscriptions}/{name}", operation_id = "alter*", summary = "Alter a * in one transaction", description = "", params(("allow_state_loss" = Option<bool>, Query, description = "Go on even if a dependent loses state that cannot be recomputed")), request_body = Alteration, responses((status = 200, description = "Altered", body = RelationResource)))]
pub(crate) async fn alter(
    request: HttpRequest,
    path: web::Path<(String, String)>,
    payload: web::Payload,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let alteration: Alteration = query::object_body(&app.body(&request, payload).await?)?;
    let relation = find_in(&app.catalog(&request), ResourceKind::parse(&path.0)?, &path.1)?;
    check_precondition(&request, true)?;
    let statements = alteration.statements(&relation)?;
    let slot = app.admit(&request).await?;
    let mut session = app.session(&request, None, change_settings(&request)?)?;
    let notices = app.work(async move {
        let (_slot, mut notices) = (slot, Vec::new());
        session.begin_text();
        for statement in statements {
            notices.extend(run::one(&mut session, &statement, &[]).await?.notices);
        }
        session.end_text().await?;
        Ok(notices)
    });
    let name =
        format!("{}.{}", relation.schema_name, alteration.name.as_ref().unwrap_or(&relation.name));
    Ok(HttpResponse::Ok().json(changed(&app, &request, &name, notices.await?).await))
}

/// `POST /v1/{family}`
#[utoipa::path(post, path = "/v1/{views|tables|sources|sinks|indexes|subscriptions}", operation_id = "create*", summary = "Create a *", description = "", params(("Prefer" = Option<String>, Header, description = "`return=minimal`: no body; for views `respond-async`: respond before the backfill ends")),
    request_body = Creation, responses((status = 201, description = "Created", body = RelationResource), (status = 202, description = "Backfill in progress", body = RelationResource)))]
pub(crate) async fn create(
    request: HttpRequest,
    path: web::Path<String>,
    payload: web::Payload,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let family = ResourceKind::parse(&path)?;
    let creation: Creation = query::body(&app.body(&request, payload).await?)?;
    let (sql, begins) = creation.sql(family, false)?;
    let in_background = family == ResourceKind::Views && prefer::has(&request, prefer::ASYNC);
    let settings =
        if in_background { vec![("background_ddl".to_owned(), "on".to_owned())] } else { vec![] };
    let notices = execute(&app, &request, sql, begins, settings).await?;
    let location =
        crate::database::url(&request, &format!("/v1/{path}/{}", query::encoded(&creation.name)));
    let mut response =
        if in_background { HttpResponse::Accepted() } else { HttpResponse::Created() };
    response.insert_header(("location", location));
    let is_short = prefer::has(&request, prefer::MINIMAL);
    let mut response = if is_short {
        response.finish()
    } else {
        response.json(changed(&app, &request, &creation.name, notices).await)
    };
    for (preference, is_followed) in [(prefer::ASYNC, in_background), (prefer::MINIMAL, is_short)] {
        if is_followed {
            prefer::applied(&mut response, preference);
        }
    }
    Ok(response)
}

/// Runs a generated statement. Error positions are made relative to the user's query, which starts
/// at character `begins`.
async fn execute(
    app: &HttpState,
    request: &HttpRequest,
    sql: String,
    begins: usize,
    settings: Vec<(String, String)>,
) -> Result<Vec<Notice>, HttpError> {
    let slot = app.admit(request).await?;
    let mut session = app.session(request, None, settings)?;
    let told = sql.clone();
    let done = app.work(async move {
        let _slot = slot;
        run::one(&mut session, &sql, &[]).await.map(|outcome| outcome.notices)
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
