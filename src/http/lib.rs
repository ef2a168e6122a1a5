//! HTTP: SQL, DDL resources, rows, ingestion, status, metrics, health and the console, as
//! docs/rest.md describes them.
//!
//! Reading order: [`server`] (threads, limits, start and stop), `app` (admission, deadlines),
//! `routes`, `failure` (error responses), `format` (row responses), `sql`, `resources`, `rows`,
//! `changes` (feeds), `ingest`, `body` and `arrow_stream` (request decoding), `upload`, `tickets`,
//! `etag`, `openapi`, `status`, `console`. Requests reach the engines through a session, as on the
//! PostgreSQL protocol. Only this crate depends on actix-web.

// Proving `Send` for a handler that awaits a statement goes deeper than the default.
#![recursion_limit = "256"]

mod app;
mod arrow_response;
mod arrow_schema;
mod arrow_stream;
mod auth;
mod body;
mod changes;
mod console;
mod database;
mod deploy;
mod etag;
mod failure;
mod format;
mod ingest;
mod openapi;
mod origin;
mod page;
mod prefer;
mod prometheus;
mod query;
mod resource_sql;
mod resources;
mod routes;
mod rows;
mod run;
pub mod server;
mod sql;
mod status;
mod tickets;
mod upload;
mod webhooks;

pub use server::{HttpServerOptions, RestServer, serve, serve_with};
