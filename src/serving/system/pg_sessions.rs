//! The views of `pg_catalog` that describe sessions.

use super::postgres::database_oid;
use super::rights::role_oid;
use super::table::{LazyTable, Rows, int, text, time};
use super::{Origin, shapes};
use arrow::datatypes::SchemaRef;
use datafusion::catalog::TableProvider;
use eddyline_types::Result;
use std::sync::Arc;

/// `pg_settings` of a session: name, value and description.
pub fn settings(all: Vec<(String, String, String)>) -> Option<Arc<dyn TableProvider>> {
    Some(LazyTable::provider(shapes::schema("pg_settings")?, move |rows| {
        all.iter().try_for_each(|(name, value, description)| {
            rows.push(&[
                ("name", text(name)),
                ("setting", text(value)),
                ("short_desc", text(description)),
                ("context", text("user")),
                ("vartype", text("string")),
                ("source", text("session")),
                ("reset_val", text(value)),
            ])
        })
    }))
}

/// `pg_stat_gssapi`: no session uses GSSAPI.
pub(super) fn gssapi(origin: &Origin, rows: &mut Rows) -> Result<()> {
    let catalog = origin.view.catalog();
    let mut sessions = origin.system.sessions().into_iter().filter(|session| origin.may_see_role(&catalog, &session.user));
    sessions.try_for_each(|session| rows.push(&[("pid", int(session.id))]))
}

pub(super) fn activity(origin: Origin, columns: SchemaRef) -> Arc<dyn TableProvider> {
    LazyTable::provider(columns, move |rows| {
        let catalog = origin.view.catalog();
        for s in origin.system.sessions().into_iter().filter(|s| origin.may_see_role(&catalog, &s.user)) {
            rows.push(&[
                ("datid", int(database_oid(&catalog, &s.database))),
                ("datname", text(s.database)),
                ("pid", int(s.id)),
                ("usesysid", int(role_oid(&catalog, &s.user))),
                ("usename", text(s.user)),
                ("application_name", text(s.protocol)),
                ("client_addr", text(s.peer)),
                ("backend_start", time(s.started_ms)),
                ("state", text(s.state)),
                ("query", text(s.statement)),
                ("backend_type", text("client backend")),
            ])?;
        }
        Ok(())
    })
}
