//! Proves that a meta directory is no old copy. Raft would accept one, and then forget the commits
//! that it had acknowledged.
//!
//! Each node with a log records its length in the object store: at its start, every ten seconds,
//! and at shutdown. A copy from the last seconds of a running member would pass that, so its
//! directory also has a file that tells whether it was copied while in use.

use super::identity::stored_node;
use super::ownership::{numbers, point_to_mark, replace};
use super::preflight::refused;
use crate::config::Config;
use eddyline_env::clock;
use eddyline_objects::ObjectStorage;
use eddyline_raft_meta::MetaHandle;
use eddyline_raft_meta::state::MetaState;
use eddyline_types::{Error, NodeId, Result, SqlState};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

const RECORD_INTERVAL: Duration = Duration::from_secs(10);
/// It holds its own time of creation, which a copy does not keep.
const IN_USE: &str = "meta/in-use";
const REJOIN: &str = "Start it with an empty data directory: it joins as a new node. If no majority is left, use --force-new-cluster.";

fn folder(cluster: u64, node: NodeId) -> String {
    format!("progress/{cluster:016x}-{node}/")
}

/// Refuses a log that is shorter than it has been.
pub(super) async fn check(
    config: &Config,
    objects: &ObjectStorage,
    state: &MetaState,
) -> Result<()> {
    let node = stored_node(&config.data_dir).unwrap_or_default();
    let recorded = numbers(objects, &folder(state.cluster, node)).await?.into_iter().max();
    let Some(recorded) = recorded.filter(|recorded| *recorded > state.commands) else {
        return Ok(());
    };
    let message = format!(
        "the data directory is an old copy: the log in {} has {} commands, and the object store {} has seen it with {recorded}",
        config.data_dir.display(),
        state.commands,
        config.store_name()
    );
    let hint = match config.cluster {
        Some(_) => REJOIN,
        None => "Use the newest copy, or --restore latest with an empty data directory.",
    };
    Err(refused(message).with_hint(hint))
}

/// Empty if the file system does not keep it.
fn creation_time(file: &Path) -> String {
    let created = file.metadata().and_then(|metadata| metadata.created()).ok();
    let since_1970 = created.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    since_1970.map(|time| time.as_nanos().to_string()).unwrap_or_default()
}

/// Refuses a member's directory that was copied without a clean shutdown.
pub(super) fn check_not_copied(data_dir: &Path) -> Result<()> {
    let file = data_dir.join(IN_USE);
    let written = std::fs::read_to_string(&file).unwrap_or_default();
    if written.is_empty() || written == creation_time(&file) {
        return Ok(());
    }
    let message = format!(
        "the data directory may be an old copy: {} was copied while its node was in the cluster",
        data_dir.display()
    );
    let hint = format!(
        "{REJOIN} If the node has not run since the copy was made, delete {}.",
        file.display()
    );
    Err(refused(message).with_hint(hint))
}

/// Records the progress of this node's log.
pub(super) struct ProgressRecorder {
    objects: ObjectStorage,
    meta: MetaHandle,
    node: NodeId,
    /// Only a member of a cluster has it.
    in_use: Option<PathBuf>,
    recorded: tokio::sync::Mutex<Option<Vec<u64>>>,
}

impl ProgressRecorder {
    pub fn new(
        config: &Config,
        objects: &ObjectStorage,
        meta: &MetaHandle,
        node: NodeId,
    ) -> Result<Self> {
        let in_use = config.cluster.as_ref().map(|_| config.data_dir.join(IN_USE));
        if let Some(path) = &in_use {
            let write = |mut file: std::fs::File| file.write_all(creation_time(path).as_bytes());
            std::fs::File::create(path).and_then(write).map_err(|error| {
                Error::user(SqlState::IO_ERROR, format!("cannot write {}: {error}", path.display()))
            })?;
        }
        Ok(ProgressRecorder {
            objects: objects.clone(),
            meta: meta.clone(),
            node,
            in_use,
            recorded: None.into(),
        })
    }

    pub async fn record(&self) -> Result<()> {
        let mut recorded = self.recorded.lock().await;
        let state = self.meta.state();
        if recorded.as_deref() == Some(&[state.commands]) {
            return Ok(());
        }
        let folder = folder(state.cluster, self.node);
        let earlier = match recorded.take() {
            Some(earlier) => earlier,
            None => {
                point_to_mark(&self.objects, state.cluster).await?;
                numbers(&self.objects, &folder).await?
            }
        };
        // A member that has restarted applies its log again.
        if earlier.iter().all(|number| *number <= state.commands) {
            replace(&self.objects, &folder, state.commands, &earlier).await?;
            *recorded = Some(vec![state.commands]);
        }
        Ok(())
    }

    /// Runs until it is dropped.
    pub async fn run(&self) {
        loop {
            clock::sleep(RECORD_INTERVAL).await;
            if let Err(error) = self.record().await {
                tracing::debug!(%error, "could not record the progress of the meta log; retrying");
            }
        }
    }

    /// Follows the last write to the log. The directory may be moved afterwards.
    pub async fn finish(&self) -> Result<()> {
        self.record().await?;
        self.in_use.iter().for_each(|file| drop(std::fs::remove_file(file)));
        Ok(())
    }
}
