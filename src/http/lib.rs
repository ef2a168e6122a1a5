//! HTTP: SQL, DDL resources, rows, ingestion, status, metrics, health and the console, as docs/rest.md describes them.
//!
//! Reading order: [`server`] (threads, limits, start and stop), `app` (admission, deadlines), `routes`, `failure` (error responses),
//! `format` (row responses), `sql`, `resources`, `rows`, `changes` (feeds), `ingest`, `body` and `arrow_stream` (request decoding),
//! `etag`, `openapi`, `status`.
//! Requests reach the engines through a session, as on the PostgreSQL protocol. Only this crate depends on actix-web.

mod app;
mod arrow_answer;
mod arrow_schema;
mod arrow_stream;
mod body;
mod changes;
mod description;
mod failure;
mod figures;
mod format;
mod ingest;
mod origin;
mod page;
mod prefer;
mod query;
mod resources;
mod routes;
mod rows;
mod run;
pub mod server;
mod sql;
mod status;
mod users;
mod versions;
mod webhooks;

pub use server::{Options, Server, serve, serve_with};
