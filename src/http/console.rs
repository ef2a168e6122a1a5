//! Serves the console's files, which need no build step.

use crate::failure::HttpError;
use actix_web::{HttpResponse, web};

macro_rules! files {
    ($($name:literal),*) => { &[$(($name, include_str!(concat!("console/", $name)))),*] };
}

const FILES: &[(&str, &str)] = files![
    "index.html",
    "style.css",
    "add.js",
    "api.js",
    "chart.js",
    "cluster.js",
    "code-editor.js",
    "dashboard.js",
    "dom.js",
    "editor.js",
    "errors.js",
    "format.js",
    "graph.js",
    "health.js",
    "live-chart.js",
    "main.js",
    "overview.js",
    "rates.js",
    "relation.js",
    "statements.js",
    "storage.js",
    "vendor/codemirror.js",
    "vendor/uplot.js",
    "vendor/uplot.css",
    "vendor/LICENSES.txt"
];

/// `GET /`
pub(crate) async fn index() -> Result<HttpResponse, HttpError> {
    file("index.html")
}

/// `GET /console/{file}`
pub(crate) async fn part(path: web::Path<String>) -> Result<HttpResponse, HttpError> {
    file(&path)
}

/// `GET /console/vendor/{file}`
pub(crate) async fn library(path: web::Path<String>) -> Result<HttpResponse, HttpError> {
    file(&format!("vendor/{path}"))
}

fn file(name: &str) -> Result<HttpResponse, HttpError> {
    let (_, text) = FILES
        .iter()
        .find(|(known, _)| *known == name)
        .ok_or_else(|| HttpError::not_found(format!("the console has no {name}")))?;
    let kind = match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("txt") => "text/plain; charset=utf-8",
        _ => "text/html; charset=utf-8",
    };
    let mut response = HttpResponse::Ok();
    response.content_type(kind).insert_header((
        "content-security-policy",
        "default-src 'self'; img-src 'self' data:; frame-ancestors 'none'",
    ));
    // File names are not versioned, so browsers must revalidate.
    Ok(response.insert_header(("cache-control", "no-cache")).body(*text))
}

/// `GET /cluster`: redirects to the console.
pub(crate) async fn cluster_page() -> HttpResponse {
    HttpResponse::Found().insert_header(("location", "/#/cluster")).finish()
}
