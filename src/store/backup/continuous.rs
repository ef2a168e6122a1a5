//! Continuous backups: an automatic backup at an interval, kept for a retention period.

use super::{ATTEMPTS, AUTOMATIC, BackupInfo, FOLDER, is_protected, list};
use crate::deletion::DeletionAuthority;
use crate::store::Store;
use eddyline_env::{clock, random};
use eddyline_protocol::StoreVersion;
use eddyline_protocol::timeline::TimelineFork;
use eddyline_types::{Error, Result};
use std::sync::Arc;
use std::time::Duration;

/// Backups older than this are thinned to one per `THINNED_INTERVAL_MS`.
const DENSE_PERIOD_MS: u64 = 3_600_000;
const THINNED_INTERVAL_MS: u64 = 600_000;
/// The backups that a restore went back past stay at least this long, so that it can be undone.
const UNDO_PERIOD_MS: u64 = 3_600_000;

/// Takes and expires automatic backups, for the duration of one compactor lease.
pub struct BackupSchedule {
    store: Store,
    retention: Duration,
    /// The time and object of each, oldest first.
    backups: Vec<(u64, String)>,
    /// The newest is known to be complete, so the others may expire.
    has_complete: bool,
    /// Backups from a clock that was ahead. They go when a later one is complete.
    misdated: Vec<String>,
    /// The time of the newest backup when the schedule began, and the monotonic time then.
    resumed: (u64, clock::Instant),
}

impl BackupSchedule {
    /// Continues from the backups in the store. Ownership is verified after this listing, so none
    /// of them is a successor's.
    pub async fn resume(store: Store, retention: Duration) -> Result<Self> {
        let automatic =
            |backup: BackupInfo| backup.is_automatic.then(|| (backup.created_ms, backup.object()));
        let backups: Vec<(u64, String)> =
            list(&store.inner.objects).await?.into_iter().filter_map(automatic).collect();
        let resumed =
            (backups.last().map_or_else(clock::unix_millis, |(time, _)| *time), clock::now());
        Ok(BackupSchedule {
            store,
            retention,
            backups,
            has_complete: false,
            misdated: Vec::new(),
            resumed,
        })
    }

    /// Whether the store has an automatic backup that this schedule does not know. An earlier lease
    /// holder's write may land late, and passes for the newest if its clock was ahead. A new
    /// schedule then continues after it.
    pub async fn is_outdated(&self) -> Result<bool> {
        let is_known = |backup: &BackupInfo| {
            self.backups.binary_search(&(backup.created_ms, backup.object())).is_ok()
        };
        Ok(list(&self.store.inner.objects)
            .await?
            .iter()
            .any(|backup| backup.is_automatic && !is_known(backup)))
    }

    /// The meta log agrees with this node's clock, so backups from the future are misdated. They
    /// would pass for the newest for ever.
    pub fn distrust_future_times(&mut self) {
        let limit_ms = clock::unix_millis() + 2 * clock::JUMP_TOLERANCE_MS;
        let future = self.backups.extract_if(.., |(time, _)| *time > limit_ms);
        self.misdated.extend(future.map(|(_, object)| object));
    }

    /// Takes a backup; `snapshot` is as for [`Store::back_up`]. An error may leave one behind,
    /// which the next schedule finds.
    pub async fn back_up<F>(
        &mut self,
        authority: &dyn DeletionAuthority,
        snapshot: impl Fn() -> F,
    ) -> Result<()>
    where
        F: Future<Output = Result<(Arc<StoreVersion>, Vec<u8>)>>,
    {
        authority.verify_ownership().await?;
        for _ in 0..ATTEMPTS {
            let (version, state) = snapshot().await?;
            let time =
                clock::unix_millis().max(self.backups.last().map_or(0, |(newest, _)| *newest)) + 1;
            let object = format!("{FOLDER}{AUTOMATIC}{time}.{:08x}", random::next_u64() as u32);
            let backup = self.store.put_backup(&object, &version, state).await?;
            // A server that was replaced meanwhile must not leave the latest backup.
            if authority.verify_ownership().await.is_ok()
                && is_protected(&backup, &version, &snapshot().await?.0)
            {
                self.store.inner.backups.0.lock().insert(object.clone(), backup.file_hashes());
                self.backups.push((time, object));
                self.has_complete = true;
                return self
                    .store
                    .inner
                    .objects
                    .delete_all(&std::mem::take(&mut self.misdated))
                    .await;
            }
            self.store.inner.objects.delete(&object).await?;
            authority.verify_ownership().await?;
        }
        Err(Error::unavailable("garbage collection ran during each attempt to write the backup"))
    }

    /// Deletes the backups that no time within the retention needs.
    pub async fn expire(&mut self, forks: &[Arc<TimelineFork>]) -> Result<()> {
        let (resumed_ms, resumed_at) = self.resumed;
        let mut now_ms = clock::unix_millis();
        if resumed_at.elapsed() < self.retention {
            // A clock that is ahead at the start must not expire all earlier backups at once.
            now_ms = now_ms.min(resumed_ms + resumed_at.elapsed().as_millis() as u64);
        }
        let retention_ms = self.retention.as_millis() as u64;
        let pairs = self.backups.windows(2).filter(|pair| {
            self.has_complete && is_expired(pair[0].0, pair[1].0, now_ms, retention_ms)
        });
        let recent = || forks.iter().filter(|fork| now_ms < fork.restored_ms + UNDO_PERIOD_MS);
        let is_skipped =
            |time: u64| recent().any(|fork| fork.backup_ms < time && time < fork.restored_ms);
        let expired: Vec<String> =
            pairs.filter(|pair| !is_skipped(pair[0].0)).map(|pair| pair[0].1.clone()).collect();
        self.store.inner.objects.delete_all(&expired).await?;
        self.backups.retain(|(_, object)| !expired.contains(object));
        self.store.inner.backups.0.lock().retain(|object, _| !expired.contains(object));
        Ok(())
    }

    /// Deletes all automatic backups, which would otherwise keep their files for ever once they are
    /// turned off.
    pub async fn clear(self, authority: &dyn DeletionAuthority) -> Result<()> {
        if !self.backups.is_empty() {
            authority.verify_ownership().await?;
        }
        self.store
            .inner
            .objects
            .delete_all(&self.backups.into_iter().map(|(_, object)| object).collect::<Vec<_>>())
            .await
    }
}

/// A backup serves the times until the next one.
pub(super) fn is_expired(time_ms: u64, next_ms: u64, now_ms: u64, retention_ms: u64) -> bool {
    let age_ms = now_ms.saturating_sub(next_ms);
    age_ms >= retention_ms
        || age_ms >= DENSE_PERIOD_MS
            && time_ms / THINNED_INTERVAL_MS == next_ms / THINNED_INTERVAL_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_of_backups_is_thinned_and_covers_the_retention() {
        let day = 24 * DENSE_PERIOD_MS;
        let mut times = Vec::new();
        for now in (0..=2 * day).step_by(10_000) {
            times.push(now);
            times = times
                .windows(2)
                .filter(|pair| !is_expired(pair[0], pair[1], now, day))
                .map(|pair| pair[0])
                .chain([now])
                .collect();
        }
        assert!(times[0] <= day && times[1] > day);
        assert!(times.windows(2).all(|pair| pair[1] - pair[0] <= THINNED_INTERVAL_MS));
        assert_eq!(times.len(), 23 * 6 + 360 + 2);
    }
}
