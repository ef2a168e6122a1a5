//! HTTP: SQL, DDL resources, rows, ingestion, status, metrics, health and the console, as docs/rest.md describes them.
//!
//! Reading order: [`server`] (threads, limits, start and stop), `app` (what handlers share: admission, deadlines), `routes` (which path does what),
//! `failure` (errors as status and JSON), `format` and `json` (answers), `sql`, `resources`, `rows`, `changes` (feeds), `ingest`, `body` and `arrow_stream` (rows of requests), `versions` (ETag), `description` (OpenAPI), `status`.
//! This crate knows nothing of engines: everything goes through a session, as over the Postgres wire. It is the sole home of actix-web.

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
