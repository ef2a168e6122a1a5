//! Continuous backups, taken by the node with the compactor lease.

use super::compactor::LeaseHolder;
use crate::config::Config;
use eddyline_actors::CompactorLease;
use eddyline_env::clock;
use eddyline_objects::ObjectStorage;
use eddyline_protocol::Catalog;
use eddyline_raft_meta::MetaHandle;
use eddyline_raft_meta::epochs;
use eddyline_store::Store;
use eddyline_store::backup::BackupCopy;
use eddyline_store::backup::BackupSchedule;
use eddyline_types::{Result, SqlState};
use std::sync::Arc;
use std::time::Duration;

/// After a failure, and between checks for the lease.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Between searches for the late backups of earlier lease holders.
const LISTING_INTERVAL: Duration = Duration::from_secs(30);

/// The longest time between two looks for backups to copy.
const COPY_INTERVAL: Duration = Duration::from_secs(10);
/// How long a start waits for `backup_url`. If that is unavailable, each copy checks it.
const COPY_CHECK: Duration = Duration::from_secs(3);
/// A backup that takes longer casts doubt on this node's access to the store.
const SLOW_BACKUP: Duration = Duration::from_secs(2);
/// How long the last backup waits for a checkpoint.
const LAST_FLUSH: Duration = Duration::from_secs(3);

/// Opens `backup_url`, unless another database uses it.
pub(super) async fn open_copy(
    config: &Config,
    store: &Store,
    meta: &MetaHandle,
) -> Result<Option<BackupCopy>> {
    let Some(url) = &config.backup_url else { return Ok(None) };
    let identity = meta.state().copy_identity(&config.store_name());
    let to = ObjectStorage::open(url)?;
    let copy = BackupCopy::new(store, to, identity, config.backup_retention);
    match clock::timeout(COPY_CHECK, copy.is_claimed()).await {
        Some(Err(error)) if error.sqlstate() == SqlState::OBJECT_IN_USE => Err(error),
        _ => Ok(Some(copy)),
    }
}

#[derive(Clone)]
pub(super) struct ContinuousBackup {
    pub store: Store,
    pub meta: MetaHandle,
    pub lease: Arc<LeaseHolder>,
    /// Zero: backups are off.
    pub interval: Duration,
    pub retention: Duration,
    /// Given with `backup_url`.
    pub copy: Option<Arc<tokio::sync::Mutex<BackupCopy>>>,
}

impl ContinuousBackup {
    pub(super) async fn run(self) {
        metrics::counter!("eddyline_backup_failures_total").increment(0);
        loop {
            if let Some(lease) = self.lease.held() {
                match self.run_under(lease).await {
                    Ok(()) if self.interval.is_zero() => return,
                    Ok(()) => {}
                    Err(error) => {
                        self.lease.doubt_store();
                        metrics::counter!("eddyline_backup_failures_total").increment(1);
                        tracing::warn!(%error, "could not take the automatic backup; retrying");
                        clock::sleep(self.interval.min(RETRY_DELAY * 10)).await;
                    }
                }
            }
            clock::sleep(RETRY_DELAY).await;
        }
    }

    async fn run_under(&self, lease: u64) -> Result<()> {
        let mut schedule = BackupSchedule::resume(self.store.clone(), self.retention).await?;
        if self.interval.is_zero() {
            return schedule.clear(&*self.lease).await;
        }
        let mut saved: Option<(u64, Arc<Catalog>)> = None;
        let mut listed_at = clock::now();
        while self.lease.held() == Some(lease) {
            if listed_at.elapsed() >= LISTING_INTERVAL {
                if schedule.is_outdated().await? {
                    return Ok(());
                }
                listed_at = clock::now();
            }
            let start = clock::now();
            let start_ms = clock::unix_millis();
            let version = self.meta.version().id;
            let catalog = self.meta.catalog();
            if saved
                .as_ref()
                .is_none_or(|saved| saved.0 != version || !Arc::ptr_eq(&saved.1, &catalog))
            {
                self.back_up(&mut schedule).await?;
                saved = Some((version, catalog));
            }
            metrics::gauge!("eddyline_backup_timestamp_seconds").set(start_ms as f64 / 1000.0);
            schedule.expire(&self.meta.catalog().forks).await?;
            clock::sleep_until(start + self.interval).await;
        }
        Ok(())
    }

    async fn back_up(&self, schedule: &mut BackupSchedule) -> Result<()> {
        if !epochs::is_ahead(self.meta.state().reserved, clock::unix_millis()) {
            schedule.distrust_future_times();
        }
        let mut backup = std::pin::pin!(schedule.back_up(&*self.lease, || self.meta.backup()));
        loop {
            match clock::timeout(SLOW_BACKUP, &mut backup).await {
                Some(result) => return result,
                None => self.lease.doubt_store(),
            }
        }
    }

    /// Keeps the second store up to date while this node has the lease.
    pub(super) async fn copy(self) {
        while self.copy.is_some() {
            let start_ms = clock::unix_millis();
            if self.lease.held().is_some() {
                match self.update_copy().await {
                    Ok(()) => metrics::gauge!("eddyline_backup_copy_timestamp_seconds")
                        .set(start_ms as f64 / 1000.0),
                    Err(error) => {
                        metrics::counter!("eddyline_backup_failures_total").increment(1);
                        tracing::warn!(%error, "could not copy the backups to backup_url; retrying");
                    }
                }
            }
            let interval = if self.interval.is_zero() { COPY_INTERVAL } else { self.interval };
            clock::sleep(interval.min(COPY_INTERVAL)).await;
        }
    }

    async fn update_copy(&self) -> Result<()> {
        let Some(copy) = &self.copy else { return Ok(()) };
        copy.lock().await.update(&*self.lease).await
    }

    /// Takes a last backup at shutdown, with the commits that are not durable yet.
    pub(super) async fn finish(&self) -> Result<()> {
        if self.interval.is_zero() || self.lease.held().is_none() {
            return Ok(());
        }
        let flushed = self.meta.flush(LAST_FLUSH).await;
        self.back_up(&mut BackupSchedule::resume(self.store.clone(), self.retention).await?)
            .await?;
        self.update_copy().await.and(flushed)
    }
}
