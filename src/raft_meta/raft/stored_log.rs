//! A data directory's log, read before Raft starts: to check it, or to found a cluster from it.

use super::CommandBytes;
use super::log_files::{LogEntry, RaftLogFiles};
use crate::command::{MetaChange, MetaCommand};
use crate::lock::DirectoryLock;
use crate::state::MetaState;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::codec;
use eddyline_protocol::store_change::StoreChange;
use eddyline_types::{Error, Result};
use openraft::{BasicNode, EntryPayload, SnapshotMeta};
use std::path::Path;

/// A snapshot and the entries after it, which may end in some that were never committed.
pub struct StoredLog {
    snapshot: MetaState,
    entries: Vec<LogEntry>,
}

impl StoredLog {
    /// `None` if the directory has no log.
    pub async fn read(data_dir: &Path) -> Result<Option<Self>> {
        let path = data_dir.join("meta/raft.redb");
        if !path.exists() {
            return Ok(None);
        }
        let _lock = DirectoryLock::acquire(data_dir)?;
        let read = eddyline_env::spawn::blocking(move || Self::load(&path)).await;
        read.map_err(|e| Error::internal(format!("reading the meta log failed: {e}")))?.map(Some)
    }

    fn load(path: &Path) -> Result<Self> {
        let (_files, mut log, snapshot) = RaftLogFiles::open(path)?;
        let unreadable = |error| codec::unreadable("meta snapshot", error);
        let mut state = MetaState::default();
        if let Some(bytes) = snapshot {
            let (meta, CommandBytes(bytes)): (SnapshotMeta<u64, BasicNode>, _) =
                codec::decode(&bytes).map_err(unreadable)?;
            state = MetaState::decode(&bytes).map_err(unreadable)?;
            log.entries = log.entries.split_off(&meta.last_log_id.map_or(0, |id| id.index + 1));
        }
        Ok(StoredLog { snapshot: state, entries: log.entries.into_values().collect() })
    }

    /// The state after all entries.
    pub fn state(&self) -> Result<MetaState> {
        self.apply(|_| true)
    }

    /// A state in which only the cluster ID, the store's name, the reserved epochs and the number
    /// of commands are current. That takes far less time.
    pub fn summary(&self) -> Result<MetaState> {
        self.apply(|change| match change {
            MetaChange::Catalog(change) => matches!(
                **change,
                CatalogChange::Store(StoreChange::Name(_) | StoreChange::ResetClock(_))
            ),
            change => matches!(
                change,
                MetaChange::Bootstrap { .. }
                    | MetaChange::Restore { .. }
                    | MetaChange::ReserveEpochs { .. }
            ),
        })
    }

    fn apply(&self, is_needed: impl Fn(&MetaChange) -> bool) -> Result<MetaState> {
        let mut state = self.snapshot.clone();
        for entry in &self.entries {
            if let EntryPayload::Normal(bytes) = &entry.payload {
                let mut command = MetaCommand::decode(&bytes.0)?;
                command.changes.retain(&is_needed);
                state.apply(&command, entry.log_id.leader_id.term);
            }
        }
        Ok(state)
    }
}
