//! `--force-new-cluster`: founds a cluster from the log of one meta node, after the majority was
//! lost. The log's state is saved as a backup, which the node then restores.

use super::core::Infrastructure;
use super::identity::{self, is_running};
use super::plain;
use super::preflight::utc;
use super::restore::read_backup;
use crate::config::{ClusterConfig, Config};
use anyhow::{Context, Result, bail, ensure};
use eddyline_connect::SecretVault;
use eddyline_raft_meta::StoredLog;
use eddyline_raft_meta::state::MetaState;
use eddyline_store::backup;
use eddyline_types::ErrorKind;

const BACKUP: &str = "surviving-meta-node";
/// The survivor's log, until the new cluster runs.
const OLD_LOG: &str = "meta.old";
/// The setting has done its work, and is ignored until the node has started without it.
const DONE: &str = "forced-new-cluster";

/// The settings with which the node restores its own log, if it is to do so.
pub(super) async fn prepare(
    config: &Config,
    infrastructure: &Infrastructure,
) -> Result<Option<Config>> {
    let dir = &config.data_dir;
    let Some(cluster) = config.cluster.as_ref().filter(|cluster| cluster.force_new_cluster) else {
        std::fs::remove_file(dir.join(DONE)).ok();
        return Ok(None);
    };
    if dir.join(DONE).exists() {
        tracing::warn!(
            "--force-new-cluster has no effect, because it has founded this cluster; remove the setting"
        );
        return Ok(None);
    }
    if !dir.join(OLD_LOG).exists() {
        save_log(config, cluster, infrastructure).await?;
        std::fs::remove_file(dir.join(identity::FILE)).ok();
        std::fs::rename(dir.join("meta"), dir.join(OLD_LOG)).context("cannot move the meta log")?;
    }
    let mut cluster = cluster.clone();
    cluster.meta.retain(|address| *address != cluster.advertise);
    cluster.meta.insert(0, cluster.advertise.clone());
    Ok(Some(Config { cluster: Some(cluster), restore: Some(BACKUP.into()), ..config.clone() }))
}

async fn save_log(
    config: &Config,
    cluster: &ClusterConfig,
    infrastructure: &Infrastructure,
) -> Result<()> {
    let Infrastructure { objects, transport, .. } = infrastructure;
    let log = StoredLog::read(&config.data_dir).await.map_err(plain)?;
    let state = log.map(|log| log.state()).transpose().map_err(plain)?;
    let Some(mut state) = state.filter(|state| state.cluster != 0) else {
        bail!(
            "--force-new-cluster needs the data directory of a meta node, and {} has no log",
            config.data_dir.display()
        );
    };
    ensure!(
        !is_running(state.cluster, cluster, transport).await,
        "the cluster is running: start this node without --force-new-cluster to rejoin it"
    );
    let newest: Option<(MetaState, u64)> = match read_backup(objects, backup::LATEST).await {
        Err(error) if error.kind() == ErrorKind::Unavailable => return Err(plain(error)),
        newest => newest.ok(),
    };
    if let Some((_, backup_ms)) = newest.filter(|(newest, _)| {
        newest.version.id > state.version.id && newest.commands > state.commands
    }) {
        bail!(
            "the backup of {} is newer than this node's log: use --restore latest with an empty data directory",
            utc(backup_ms)
        );
    }
    let key = std::mem::take(&mut state.key);
    if config.secret_key.is_none() {
        SecretVault::keep_key(&config.data_dir.join("secret.key"), &key).map_err(plain)?;
    }
    let last_commit_ms = state.version.committed.values().max().map_or(0, |epoch| epoch.millis());
    let bytes = state.encode().map_err(plain)?;
    backup::save(objects, BACKUP, &state.version, bytes, last_commit_ms + 1).await.map_err(plain)
}

/// Follows the start of a node of a cluster.
pub(super) fn finish(config: &Config) -> Result<()> {
    let old_log = config.data_dir.join(OLD_LOG);
    if old_log.exists() {
        std::fs::write(config.data_dir.join(DONE), "")
            .and_then(|()| std::fs::remove_dir_all(&old_log))
            .with_context(|| format!("cannot remove {}", old_log.display()))?;
    }
    Ok(())
}
