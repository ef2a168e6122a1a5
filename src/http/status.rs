//! Status endpoints (jobs, graph, cluster, errors, freshness) and health checks.

use crate::app::HttpState;
use crate::failure::HttpError;
use crate::query;
use crate::rows::{find, objects};
use actix_web::{HttpRequest, HttpResponse, web};
use eddyline_protocol::JobStatus;
use eddyline_protocol::plan::EdgeFrom;
use serde_json::{Value, json};

/// Rows of `/v1/errors` without a `limit`.
const DEFAULT_ERRORS: u64 = 100;

/// `GET /healthz`: the liveness probe.
#[utoipa::path(get, path = "/healthz", operation_id = "isAlive", summary = "Check liveness", description = "", responses((status = 200, description = "Alive", body = Object)))]
pub(crate) async fn healthz() -> HttpResponse {
    HttpResponse::Ok().json(json!({ "status": "ok" }))
}

/// `GET /readyz`: the node is current, statements can be run, and every job that should run does;
/// if not, 503 and the reason.
#[utoipa::path(get, path = "/readyz", operation_id = "isReady", summary = "Check readiness: statements are accepted and all jobs are running", description = "", responses((status = 200, description = "Ready", body = Object), (status = 503, description = "Not ready", body = Object)))]
pub(crate) async fn readyz(request: HttpRequest, app: web::Data<HttpState>) -> HttpResponse {
    let is_current = app.frontend.try_synchronize().await;
    let catalog = app.catalog(&request);
    let frontiers = app.frontend.frontiers();
    let name = |id: eddyline_types::JobId| {
        catalog.relations.get(&id.into()).map_or_else(|| id.to_string(), |r| r.name.clone())
    };
    let mut waiting: Vec<String> = vec![];
    let mut quarantined: Vec<String> = vec![];
    for job in catalog.jobs.values() {
        match &job.status {
            JobStatus::Quarantined { .. } => quarantined.push(name(job.id)),
            JobStatus::Running if !frontiers.jobs.contains_key(&job.id) => {
                waiting.push(name(job.id))
            }
            JobStatus::Running | JobStatus::Creating => {}
        }
    }
    // Opening a session is what a client would do next; it fails while the server is shutting down
    // or full.
    let reason = match app.session(&request, None, vec![]) {
        Err(failure) => Some(failure.to_string()),
        Ok(_) if !is_current => Some("this node has not caught up with a meta leader".to_owned()),
        Ok(_) if waiting.is_empty() => None,
        Ok(_) => Some(format!(
            "{} of {} jobs do not run yet: {}",
            waiting.len(),
            catalog.jobs.len(),
            waiting.join(", ")
        )),
    };
    match reason {
        None => HttpResponse::Ok().json(
            json!({ "status": "ready", "jobs": catalog.jobs.len(), "quarantined": quarantined }),
        ),
        Some(reason) => HttpResponse::ServiceUnavailable()
            .json(json!({ "status": "not ready", "reason": reason, "quarantined": quarantined })),
    }
}

async fn table(
    app: &HttpState,
    request: &HttpRequest,
    key: &str,
    sql: &str,
) -> Result<HttpResponse, HttpError> {
    let rows = objects(app, request, sql.to_owned(), vec![]).await?;
    Ok(HttpResponse::Ok().json(json!({ key: rows })))
}

/// `GET /v1/jobs`
#[utoipa::path(get, path = "/v1/jobs", operation_id = "listJobs", summary = "List jobs", description = "", responses((status = 200, description = "Rows of eddy_catalog.jobs", body = Object)))]
pub(crate) async fn jobs(
    request: HttpRequest,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    table(&app, &request, "jobs", "SELECT * FROM eddy_catalog.jobs ORDER BY id").await
}

/// `GET /v1/jobs/{id}`
#[utoipa::path(get, path = "/v1/jobs/{id}", operation_id = "getJob", summary = "Get a job", description = "", responses((status = 200, description = "A row of eddy_catalog.jobs", body = Object)))]
pub(crate) async fn job(
    request: HttpRequest,
    path: web::Path<String>,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let id: i32 = path
        .parse()
        .map_err(|_| HttpError::bad_request(format!("\"{path}\" is not a valid job ID")))?;
    let mut rows =
        objects(&app, &request, format!("SELECT * FROM eddy_catalog.jobs WHERE id = {id}"), vec![])
            .await?;
    match rows.pop() {
        Some(job) => Ok(HttpResponse::Ok().json(job)),
        None => Err(HttpError::not_found(format!("there is no job {id}"))),
    }
}

/// `GET /v1/freshness`
#[utoipa::path(get, path = "/v1/freshness", operation_id = "getFreshness", summary = "Get the freshness of each job", description = "", responses((status = 200, description = "Rows of eddy_catalog.freshness", body = Object)))]
pub(crate) async fn freshness(
    request: HttpRequest,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    table(&app, &request, "freshness", "SELECT * FROM eddy_catalog.freshness ORDER BY job").await
}

/// `GET /v1/health`
#[utoipa::path(get, path = "/v1/health", operation_id = "getHealth", summary = "Get the health of each relation, the worst first", description = "", responses((status = 200, description = "Rows of eddy_catalog.health", body = Object)))]
pub(crate) async fn health(
    request: HttpRequest,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    table(&app, &request, "health", "SELECT * FROM eddy_catalog.health ORDER BY severity DESC, id")
        .await
}

/// `GET /v1/cluster`
#[utoipa::path(get, path = "/v1/cluster", operation_id = "listNodes", summary = "List cluster nodes", description = "", responses((status = 200, description = "Rows of eddy_catalog.nodes", body = Object)))]
pub(crate) async fn cluster(
    request: HttpRequest,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    table(&app, &request, "nodes", "SELECT * FROM eddy_catalog.nodes").await
}

/// `GET /v1/errors?job=..&limit=..`, the newest first.
#[utoipa::path(get, path = "/v1/errors", operation_id = "listErrors", summary = "List row errors, newest first", description = "", params(("job" = Option<String>, Query, description = "Job ID or relation name"), ("limit" = Option<usize>, Query, description = "Maximum rows; default: 100")), responses((status = 200, description = "Rows of eddy_catalog.errors", body = Object)))]
pub(crate) async fn errors(
    request: HttpRequest,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let mut parameters = query::pairs(&crate::database::other_parameters(&request))?;
    let limit = query::take_number(&mut parameters, "limit")?.unwrap_or(DEFAULT_ERRORS);
    let job = match query::take(&mut parameters, "job")? {
        Some(text) if text.parse::<u32>().is_ok() => Some(text),
        Some(name) => Some(find(&app.catalog(&request), &name)?.id.to_string()),
        None => None,
    };
    query::none_left(&parameters)?;
    let filter = job.map_or(String::new(), |id| format!(" WHERE job = {id}"));
    table(
        &app,
        &request,
        "errors",
        &format!("SELECT * FROM eddy_catalog.errors{filter} ORDER BY epoch DESC LIMIT {limit}"),
    )
    .await
}

/// `GET /v1/graph`: relations and what they read, jobs and their fragments.
#[utoipa::path(get, path = "/v1/graph", operation_id = "getGraph", summary = "Get the dependency graph and each job's fragments", description = "", responses((status = 200, description = "The graph", body = Object)))]
pub(crate) async fn graph(request: HttpRequest, app: web::Data<HttpState>) -> HttpResponse {
    let catalog = app.catalog(&request);
    let relations: Vec<Value> = catalog
        .relations
        .values()
        .map(|r| {
            // Rows flow from a sink into its table.
            let writers = catalog.dependents(r.id).filter(|sink| sink.target_table() == Some(r.id)).map(|sink| sink.id);
            let depends_on: Vec<u32> = r.depends_on.iter().copied().filter(|id| Some(*id) != r.target_table()).chain(writers).map(|id| id.0).collect();
            let output = catalog.output_of(r.id).map(|id| id.0);
            json!({ "id": r.id.0, "schema": r.schema_name, "name": r.name, "kind": r.kind().name(), "depends_on": depends_on, "output": output })
        })
        .collect();
    let (mut fragments, mut edges) = (vec![], vec![]);
    for job in catalog.jobs.values() {
        for fragment in &job.graph.fragments {
            let operators: Vec<&str> = std::iter::once(fragment.head.name())
                .chain(fragment.chain.iter().map(|n| n.kind.name()))
                .collect();
            fragments.push(json!({ "id": fragment.id.0, "job": job.id.0, "operators": operators }));
        }
        for edge in &job.graph.edges {
            let from = match edge.from {
                EdgeFrom::Fragment(id) => json!({ "fragment": id.0 }),
                EdgeFrom::Relation(id) => json!({ "relation": id.0 }),
            };
            edges.push(json!({ "id": edge.id.0, "job": job.id.0, "from": from, "to": { "fragment": edge.to.0 } }));
        }
    }
    HttpResponse::Ok().json(json!({ "version": catalog.version, "relations": relations, "fragments": fragments, "edges": edges }))
}
