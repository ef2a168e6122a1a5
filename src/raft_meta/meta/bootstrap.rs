//! Bootstrap, migration, backup and restore of the replicated state.

use super::MetaHandle;
use crate::cluster::leader::LeaderClient;
use crate::command::{ChangeOutcome, MetaChange, MetaCommand, MetaMigration};
use crate::state::MetaState;
use eddyline_env::clock;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::store_change::StoreChange;
use eddyline_protocol::{Catalog, StoreVersion};
use eddyline_types::{Error, Result};
use std::sync::Arc;
use std::time::Duration;

impl MetaHandle {
    /// Sets a new cluster's id and secret key. Only for its first member, as leader.
    pub async fn bootstrap(&self, cluster: u64, key: Vec<u8>) -> Result<()> {
        // The bootstrap is repeated if the node restarts before it has applied its log.
        self.write_at_start(MetaChange::Bootstrap { cluster, key })
            .await
            .or_else(|e| if self.cluster() == cluster { Ok(()) } else { Err(e) })
    }

    /// As [`MetaHandle::bootstrap`], with the state of a backup.
    pub async fn restore(&self, state: &MetaState, cluster: u64, key: Vec<u8>) -> Result<()> {
        self.write_at_start(MetaChange::Restore { state: state.encode()?, cluster, key }).await
    }

    /// The state to be migrated, if release 7d7718c wrote it.
    pub fn unmigrated(&self) -> Option<MetaMigration> {
        let state = Some(self.state())
            .filter(|state| state.catalog.relations.values().any(|r| r.needs_migration))?;
        Some(MetaMigration {
            catalog: Catalog::clone(&state.catalog),
            version: StoreVersion::clone(&state.version),
        })
    }

    /// Commits the migrated state. To be called before [`MetaHandle::start`].
    pub async fn migrate(&self, migration: MetaMigration) -> Result<()> {
        self.write_at_start(MetaChange::Migrate(Box::new(migration))).await
    }

    /// Records that a store bears this database's mark. In a rolling upgrade it does nothing.
    pub async fn name_store(&self, name: &str) -> Result<()> {
        let change = CatalogChange::from(StoreChange::Name(name.to_owned()));
        if self.is_standalone() {
            return self.write_at_start(MetaChange::Catalog(Box::new(change))).await;
        }
        if self.catalog().is_upgrading() { Ok(()) } else { self.change_catalog(change).await }
    }

    /// Writes a change while no coordinator runs.
    pub(super) async fn write_at_start(&self, change: MetaChange) -> Result<()> {
        let raft = self
            .inner
            .raft
            .as_ref()
            .ok_or_else(|| Error::internal("only a member writes the meta log"))?;
        let term = raft.await_leadership().await?;
        let outcomes = raft.write(&MetaCommand { term, changes: vec![change] }).await?;
        match outcomes.first() {
            Some(ChangeOutcome::Rejected(rejection)) => Err(rejection.to_error()),
            _ => Ok(()),
        }
    }

    /// The state for a backup, including all earlier changes. Omits the key, which must not be
    /// stored with the secrets.
    pub async fn backup(&self) -> Result<(Arc<StoreVersion>, Vec<u8>)> {
        self.confirm().await?;
        let state = MetaState { key: Vec::new(), ..self.state().as_ref().clone() };
        Ok((state.version.clone(), state.encode()?))
    }

    /// Waits until this node has the cluster's identity, and all that the leader had when it last
    /// answered.
    pub async fn wait_caught_up(&self, leader: &LeaderClient, wait: Duration) -> Result<()> {
        let mut state = self.inner.state.clone();
        let committed = leader.committed();
        let is_caught_up =
            |state: &Arc<MetaState>| state.cluster != 0 && state.commands >= committed;
        let caught_up = async { state.wait_for(is_caught_up).await.is_ok() };
        if clock::timeout(wait, caught_up).await == Some(true) {
            Ok(())
        } else {
            Err(Error::unavailable("this node has not caught up with the meta leader in time"))
        }
    }
}
