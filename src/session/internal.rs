//! Sessions and tables that the server makes for itself.

use crate::client::{ClientProtocol, DATABASE, SessionOptions};
use crate::frontend::Frontend;
use crate::registry::SessionLimits;
use crate::session::Session;
use eddyline_env::clock;
use eddyline_protocol::Relation;
use eddyline_protocol::role::ROOT;
use eddyline_types::{Error, Result};
use std::sync::Arc;
use std::time::Duration;

/// The schema of the key tables.
pub(crate) const SCHEMA: &str = eddyline_protocol::catalog::REQUESTS_SCHEMA;

/// Gets or creates an internal key table.
pub(crate) async fn internal_table(frontend: &Frontend, name: &str) -> Result<Arc<Relation>> {
    if let Some(found) = frontend.catalog().find(SCHEMA, name) {
        return Ok(found.clone());
    }
    as_root(frontend, &format!("CREATE SCHEMA IF NOT EXISTS {SCHEMA}")).await?;
    let columns = "key VARCHAR PRIMARY KEY, body VARCHAR, rows BIGINT, at BIGINT";
    as_root(frontend, &format!("CREATE TABLE IF NOT EXISTS {SCHEMA}.{name} ({columns})")).await?;
    // Another request may be making it.
    for _ in 0..MAX_POLLS {
        if let Some(found) = frontend.catalog().find(SCHEMA, name) {
            return Ok(found.clone());
        }
        clock::sleep(POLL_INTERVAL).await;
    }
    Err(Error::unavailable("idempotency key table is not ready")
        .with_hint("Send the request again."))
}

fn internal_options(user: &str, database: &str) -> SessionOptions {
    SessionOptions {
        protocol: ClientProtocol::Http,
        user: user.into(),
        proof: Default::default(),
        database: database.into(),
        peer: "the server itself".into(),
        settings: vec![
            ("synchronous_commit".into(), "on".into()),
            ("default_transaction_isolation".into(), "read committed".into()),
        ],
    }
}

/// An internal session with synchronous commit.
pub fn internal_session(frontend: &Frontend, database: &str) -> Result<Session> {
    frontend.open(internal_options(ROOT, database))
}

/// The same with only the privileges of an object's owner.
pub(crate) fn owner_session(frontend: &Frontend, database: &str, owner: &str) -> Result<Session> {
    let limits =
        SessionLimits { total: frontend.limits().sessions(true), of_user: None, group: None };
    Session::admitted(frontend.clone(), internal_options(owner, database), limits)
}

pub(crate) async fn as_root(frontend: &Frontend, sql: &str) -> Result<()> {
    let mut session = internal_session(frontend, DATABASE)?;
    for statement in session.parse(sql)? {
        session.run(&statement).await?;
    }
    Ok(())
}

pub(crate) const MAX_POLLS: usize = 1000;

/// How often the catalog is polled for a new key table.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);
