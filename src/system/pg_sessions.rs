//! The views of `pg_catalog` that describe sessions.

use super::postgres::database_oid;
use super::privileges::role_oid;
use super::table::{LazyTable, SystemRows, int, maybe_text, text, time};
use super::{SystemTableContext, pg_columns};
use arrow::datatypes::SchemaRef;
use datafusion::catalog::TableProvider;
use datafusion::common::ScalarValue;
use eddyline_types::Result;
use std::net::SocketAddr;
use std::sync::Arc;

/// `pg_settings` of a session: name, value and description.
pub fn settings(all: Vec<(String, String, String)>) -> Option<Arc<dyn TableProvider>> {
    Some(LazyTable::provider(pg_columns::schema("pg_settings")?, move |rows| {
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
pub(super) fn gssapi(ctx: &SystemTableContext, rows: &mut SystemRows) -> Result<()> {
    let catalog = ctx.view.catalog();
    let mut sessions = ctx
        .system
        .sessions()
        .into_iter()
        .filter(|session| ctx.may_see_role(&catalog, &session.user));
    sessions.try_for_each(|session| rows.push(&[("pid", int(session.id))]))
}

fn timestamp(micros: Option<u64>) -> ScalarValue {
    ScalarValue::TimestampMicrosecond(micros.map(|micros| micros as i64), Some("UTC".into()))
}

pub(super) fn activity(ctx: SystemTableContext, columns: SchemaRef) -> Arc<dyn TableProvider> {
    LazyTable::provider(columns, move |rows| {
        let catalog = ctx.view.catalog();
        for s in ctx.system.sessions().into_iter().filter(|s| ctx.may_see_role(&catalog, &s.user)) {
            // Background sessions have no address.
            let peer = s.peer.parse::<SocketAddr>().ok();
            rows.push(&[
                ("datid", int(database_oid(&catalog, &s.database))),
                ("datname", text(s.database)),
                ("pid", int(s.id)),
                ("usesysid", int(role_oid(&catalog, &s.user))),
                ("usename", text(s.user)),
                ("application_name", text(s.application)),
                ("client_addr", maybe_text(peer.map(|peer| peer.ip().to_canonical().to_string()))),
                ("client_port", ScalarValue::Int32(peer.map(|peer| i32::from(peer.port())))),
                ("backend_start", time(s.started_ms)),
                ("xact_start", timestamp(s.times.transaction_start)),
                ("query_start", timestamp(s.times.statement_start)),
                ("state_change", timestamp(Some(s.times.state_change))),
                ("state", text(s.state)),
                ("query", text(s.statement)),
                ("backend_type", text("client backend")),
            ])?;
        }
        Ok(())
    })
}
