//! Statements on a cluster are linearizable. Each begins when its node is known to be current, and
//! ends when all other nodes will show what it has seen or written.

use crate::{Frontend, Notice, Session};
use eddyline_protocol::Catalog;
use eddyline_serving::CancelToken;
use eddyline_sql::statement::BoundStatement;
use eddyline_types::{Error, Result, SqlState};

/// What a statement needs of the cluster's state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Nothing,
    /// Names and system tables. They stay readable without a leader, to find out why.
    Catalog,
    Read,
    Write,
}

impl Access {
    pub fn of(statement: &BoundStatement) -> Self {
        use BoundStatement as S;
        match statement {
            S::Transaction(_)
            | S::Fetch { .. }
            | S::Close { .. }
            | S::Deallocate { .. }
            | S::Discard(_)
            | S::ShowVariable { .. }
            | S::SetVariable { .. }
            | S::ResetVariable { .. }
            | S::Nothing { .. } => Access::Nothing,
            S::Query(query) if query.reads.is_empty() => Access::Catalog,
            S::Explain { .. }
            | S::ExplainExecute { .. }
            | S::Prepare { .. }
            | S::Execute { .. } => Access::Catalog,
            S::Query(query) if query.locking.is_empty() => Access::Read,
            S::Declare { .. } | S::CopyOut { .. } | S::Analyze { .. } | S::Subscribe(_) => {
                Access::Read
            }
            _ => Access::Write,
        }
    }
}

impl Frontend {
    /// Catches up with the cluster if that takes only a moment. Returns whether it is current.
    pub async fn try_synchronize(&self) -> bool {
        self.coordinator().is_current() || self.coordinator().try_synchronize().await
    }

    /// Precedes a login, or a request that reads the catalog without a statement. A node that is
    /// cut off goes on with what it has.
    pub async fn synchronize_catalog(&self) {
        if !self.coordinator().is_current() {
            self.coordinator().synchronize_if_reachable().await;
        }
    }
}

impl Session {
    /// Ends a session whose login an old catalog has accepted, if its role has changed since.
    fn check_login(&self) -> Result<()> {
        let Some(then) = &self.unconfirmed_login else { return Ok(()) };
        let user = &self.entry.options().user;
        let credentials = |catalog: &Catalog| {
            let role = catalog.roles.get(user);
            role.map(|role| (role.verifier.clone(), role.cannot_login, role.valid_until_ms))
        };
        let now = self.frontend.catalog();
        let is_same = credentials(then) == credentials(&now)
            && then.requires_authentication() == now.requires_authentication();
        if is_same {
            return Ok(());
        }
        let message = "terminating connection because its login was accepted by an outdated node";
        let error = Error::user(SqlState("28000"), message);
        self.entry.terminate_with(error.clone());
        Err(error)
    }

    /// The same for the last time, because the node is current.
    fn confirm_login(&mut self) -> Result<()> {
        self.check_login()?;
        self.unconfirmed_login = None;
        Ok(())
    }

    fn allows_stale(&self, access: Access) -> bool {
        access != Access::Write && self.variables.get("read_consistency") == Some("stale")
    }

    /// Precedes binding.
    pub(crate) async fn refresh_catalog(&self) {
        if !self.frontend.coordinator().is_current() && !self.allows_stale(Access::Catalog) {
            self.frontend.coordinator().try_synchronize().await;
        }
    }

    /// Precedes a statement.
    pub(crate) async fn synchronize(&mut self, access: Access, cancel: &CancelToken) -> Result<()> {
        if access == Access::Nothing {
            return Ok(());
        }
        self.catch_up(access, cancel).await?;
        self.check_role()
    }

    async fn catch_up(&mut self, access: Access, cancel: &CancelToken) -> Result<()> {
        let coordinator = self.frontend.coordinator();
        if coordinator.is_current() {
            return self.confirm_login();
        }
        if self.allows_stale(access) {
            // It must not go on to read what is newer than its login.
            return self.check_login();
        }
        if access != Access::Catalog {
            cancel.race(coordinator.synchronize()).await?;
        } else if !coordinator.try_synchronize().await {
            let message = "this node cannot confirm that its catalog is up to date";
            self.notices.push(Notice::warning("01000", message));
            return Ok(());
        }
        self.confirm_login()
    }

    /// Follows a statement, also one that has failed: an error can show a row too.
    pub(crate) async fn publish(&self, access: Access) {
        let coordinator = self.frontend.coordinator();
        if access != Access::Nothing && !coordinator.is_published() && !self.allows_stale(access) {
            coordinator.publish().await;
        }
    }
}
