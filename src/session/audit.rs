//! Audit events: logins, DDL and privilege changes. All are logged; `eddy_catalog.audit` shows this
//! node's most recent ones.

use crate::client::SessionOptions;
use eddyline_env::clock;
use eddyline_system::AuditRow;
use eddyline_types::Error;
use parking_lot::Mutex;
use std::collections::VecDeque;

const MAX_EVENTS: usize = 10_000;
const MAX_STATEMENT_BYTES: usize = 1024;

/// The newest events of a node.
#[derive(Default)]
pub struct AuditLog(Mutex<VecDeque<AuditRow>>);

impl AuditLog {
    /// Records a successful or failed login.
    pub fn login(&self, user: &str, peer: &str, protocol: &'static str, error: Option<&Error>) {
        self.note("login", user, peer, protocol, None, error);
    }

    /// Records DDL, a privilege change, or a statement that was denied.
    pub fn statement(&self, by: &SessionOptions, statement: &str, error: Option<&Error>) {
        let shown = eddyline_sql::without_secrets(statement);
        let shown = &shown[..shown.floor_char_boundary(MAX_STATEMENT_BYTES)];
        self.note("statement", &by.user, &by.peer, by.protocol.name(), Some(shown), error);
    }

    fn note(
        &self,
        event: &'static str,
        user: &str,
        peer: &str,
        protocol: &'static str,
        statement: Option<&str>,
        error: Option<&Error>,
    ) {
        let sqlstate = error.map_or("00000", |e| e.sqlstate().0);
        tracing::info!(target: "audit", event, user, peer, protocol, statement, sqlstate);
        let row = AuditRow {
            time_ms: clock::unix_millis(),
            event,
            user: user.to_owned(),
            peer: peer.to_owned(),
            protocol,
            statement: statement.map(str::to_owned),
            sqlstate: sqlstate.to_owned(),
        };
        let mut kept = self.0.lock();
        if kept.len() >= MAX_EVENTS {
            kept.pop_front();
        }
        kept.push_back(row);
    }

    /// The retained events, oldest first.
    pub fn list(&self) -> Vec<AuditRow> {
        self.0.lock().iter().cloned().collect()
    }
}
