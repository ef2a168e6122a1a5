//! Restores a backup. The takeover ends a server that still runs, so mistakes are looked for before
//! it.

use super::ownership::marks;
use super::ownership::{last_start, take_over, with_retries};
use super::preflight::utc;
use crate::config::Config;
use anyhow::Context;
use eddyline_actors::sink_log_end;
use eddyline_connect::SecretVault;
use eddyline_env::clock;
use eddyline_login::tls::ServerTls;
use eddyline_objects::ObjectStorage;
use eddyline_protocol::node::NodeRole;
use eddyline_protocol::timeline::TimelineFork;
use eddyline_protocol::{Catalog, codec};
use eddyline_raft_meta::MetaHandle;
use eddyline_raft_meta::state::MetaState;
use eddyline_raft_meta::store_record::StoreRecord;
use eddyline_store::{Store, StoreConfig, backup};
use eddyline_types::{Error, ErrorKind, ObjectId, Result, SqlState};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Well above the number of starts that the previous owner may be about to record.
const SKIPPED_STARTS: u64 = 1000;

/// The state in a backup whose files all exist, with the version ID to continue from, and the
/// backup's time.
pub(super) async fn read_backup(objects: &ObjectStorage, target: &str) -> Result<(MetaState, u64)> {
    let found = read_one(objects, target).await?;
    if target != backup::LATEST {
        return Ok(found);
    }
    // A named backup may have its date from a clock that was reset later.
    let listed = with_retries(|| backup::list(objects)).await?;
    let automatic = listed.iter().rfind(|backup| backup.is_automatic);
    let Some(automatic) = automatic.filter(|backup| backup.created_ms < found.1) else {
        return Ok(found);
    };
    let is_later = |later: &MetaState, earlier: &MetaState| {
        later.reserved.era() > earlier.reserved.era()
            && later.catalog.forks.len() >= earlier.catalog.forks.len()
    };
    match read_one(objects, &automatic.name).await {
        Ok(other) if is_later(&other.0, &found.0) => Ok(other),
        Err(error) if error.kind() == ErrorKind::Unavailable => Err(error),
        _ => Ok(found),
    }
}

async fn read_one(objects: &ObjectStorage, target: &str) -> Result<(MetaState, u64)> {
    let (found, first_version) = with_retries(|| backup::read(objects, target)).await?;
    let mut state =
        MetaState::decode(&found.state).map_err(|error| codec::unreadable("the backup", error))?;
    Arc::make_mut(&mut state.version).id = state.version.id.max(first_version);
    Ok((state, found.created_ms))
}

/// Checks that the backup can be restored with these settings.
pub(super) async fn check_backup(
    objects: &ObjectStorage,
    target: &str,
    config: &Config,
) -> Result<()> {
    let (state, _) = read_backup(objects, target).await?;
    config.tls.clone().map(ServerTls::load).transpose()?;
    config.secret_key.as_ref().map_or(Ok(()), |key| vault_for(&state.catalog, key).map(drop))
}

/// Before a restore into a store that has no database, copies the backups of `restore_url` into it.
pub(super) async fn import(config: &Config, url: &str, objects: &ObjectStorage) -> Result<()> {
    let is_first = config.cluster.as_ref().is_none_or(|c| c.meta.first() == Some(&c.advertise));
    let Some(target) = config.restore.as_ref().filter(|_| is_first && !config.read_only) else {
        return Ok(());
    };
    if !marks(objects).await?.is_empty() {
        return Ok(());
    }
    tracing::info!("copying the backups from restore_url");
    backup::import(&ObjectStorage::open_to_read(url)?, objects, target).await
}

/// Checks that the node's ports are free.
pub(super) fn check_ports(config: &Config) -> anyhow::Result<()> {
    let cluster = config.cluster.as_ref();
    let postgres = cluster
        .is_none_or(|cluster| cluster.roles.contains(&NodeRole::Frontend))
        .then_some(config.pg_listen);
    for address in [postgres, Some(config.http_listen), cluster.map(|cluster| cluster.listen)]
        .into_iter()
        .flatten()
    {
        std::net::TcpListener::bind(address)
            .with_context(|| format!("cannot listen on {address}, so nothing was restored"))?;
    }
    Ok(())
}

/// The vault of the setting `secret_key`, if it opens the catalog's secrets.
pub(super) fn vault_for(catalog: &Catalog, key: &[u8]) -> Result<SecretVault> {
    let vault = SecretVault::of_key(key)?;
    if catalog.secrets.is_empty()
        || catalog.secrets.values().any(|secret| vault.can_decrypt(secret))
    {
        return Ok(vault);
    }
    Err(Error::user(
        SqlState::INVALID_PARAMETER_VALUE,
        "secret_key is not the key that the database's secrets were encrypted with",
    ))
}

/// A restored node may be restarted with the same settings, so this is no error.
pub(super) fn warn_if_ignored(config: &Config) {
    if config.restore.is_some() {
        tracing::warn!(
            "--restore has no effect, because the data directory holds a database; remove the \
             setting, or use an empty directory"
        );
    }
}

/// Takes over the store and continues from a backup. Until the takeover the previous owner may
/// change backups, so it is read afterwards.
pub(super) async fn restore(
    config: &Config,
    objects: &ObjectStorage,
    meta: &MetaHandle,
    target: &str,
    owner: u64,
    key: Vec<u8>,
) -> Result<()> {
    take_over(objects, owner).await?;
    let (mut state, backup_ms) = read_backup(objects, target).await?;
    state.leads = state.leads.max(last_start(objects).await? + SKIPPED_STARTS);
    state.reserved = state.reserved.max(state.reserved.at_millis(clock::unix_millis()));
    let fork = with_retries(|| fork_of(objects, &state, backup_ms)).await?;
    Arc::make_mut(&mut state.catalog).forks.push(Arc::new(fork));
    let listed = with_retries(|| backup::list(objects)).await?;
    let mut backups: BTreeSet<String> = listed
        .into_iter()
        .filter(|backup| !backup.is_automatic)
        .map(|backup| backup.name)
        .collect();
    // The listing may omit what the backup's log knows.
    for name in &state.store.backups - &backups {
        if with_retries(|| backup::exists(objects, &name)).await? {
            backups.insert(name);
        }
    }
    // The database that the copy is of may still be running.
    let origin = if config.restore_url.is_some() { 0 } else { state.origin() };
    state.store = StoreRecord { name: config.store_name(), backups, origin };
    meta.restore(&state, owner, key).await?;
    tracing::info!("restored the commits up to {}", utc(backup_ms));
    Ok(())
}

async fn fork_of(
    objects: &ObjectStorage,
    state: &MetaState,
    backup_ms: u64,
) -> Result<TimelineFork> {
    let version = &state.version;
    let committed = version
        .history
        .keys()
        .filter_map(|table| Some((*table, *version.committed.get(table)?)))
        .collect();
    let mut fork = TimelineFork {
        backup_ms,
        restored_ms: clock::unix_millis(),
        epoch: state.reserved,
        committed,
        ..TimelineFork::default()
    };
    let store = Store::open(objects.clone(), StoreConfig::default(), version.clone()).await?;
    let jobs: Vec<_> = state.catalog.jobs.values().collect();
    for job in jobs {
        fork.log_ends.extend(
            sink_log_end(&store, &job.graph).await?.map(|end| (ObjectId::from(job.id), end)),
        );
    }
    Ok(fork)
}
