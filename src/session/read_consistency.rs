//! Statements on a cluster are linearizable. Each begins when its node is known to be current, and
//! ends when all other nodes will show what it has seen or written.

use crate::{Frontend, Notice, Session};
use eddyline_serving::CancelToken;
use eddyline_sql::statement::BoundStatement;
use eddyline_types::Result;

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
}

impl Session {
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
        let coordinator = self.frontend.coordinator();
        if access == Access::Nothing || coordinator.is_current() || self.allows_stale(access) {
            return Ok(());
        }
        if access != Access::Catalog {
            return cancel.race(coordinator.synchronize()).await;
        }
        if !coordinator.try_synchronize().await {
            let message = "this node cannot confirm that its catalog is up to date";
            self.notices.push(Notice::warning("01000", message));
        }
        Ok(())
    }

    /// Follows a statement, also one that has failed: an error can show a row too.
    pub(crate) async fn publish(&self, access: Access) {
        let coordinator = self.frontend.coordinator();
        if access != Access::Nothing && !coordinator.is_published() && !self.allows_stale(access) {
            coordinator.publish().await;
        }
    }
}
