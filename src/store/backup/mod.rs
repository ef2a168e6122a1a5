//! Backups: a snapshot of meta's state in the object store. A backup protects its SSTs from garbage
//! collection, and `copy` copies both to a second store.

mod continuous;
mod copy;

pub use continuous::BackupSchedule;
pub use copy::{BackupCopy, import};

use crate::deletion::DeletionAuthority;
use crate::deletion::OwnershipCheck;
use crate::store::{Store, StoreInner};
use arrow::datatypes::{DataType, TimeUnit};
use bytes::Bytes;
use bytes::{BufMut, BytesMut};
use eddyline_env::clock;
use eddyline_objects::ObjectStorage;
use eddyline_protocol::fence::{SST_FOLDER, SstOrigin};
use eddyline_protocol::{StoreVersion, codec};
use eddyline_types::time_parse::parse_timestamp;
use eddyline_types::time_zone::Zone;
use eddyline_types::{Error, ErrorCause, ErrorKind, Result, SqlState};
use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

const FOLDER: &str = "backups/";
/// The name with which [`read`] selects the newest backup.
pub const LATEST: &str = "latest";

/// An automatic backup's name is this, its time in milliseconds, a dot and a random number. Users
/// cannot choose a name with a dot.
const AUTOMATIC: &str = "auto.";
const CONCURRENT_LOADS: usize = 8;
/// S3 refuses requests from a clock that differs by more.
const MAX_CLOCK_SKEW_MS: u64 = 900_000;

/// How often a backup starts again because garbage collection ran meanwhile.
const ATTEMPTS: usize = 5;

#[derive(Serialize, Deserialize)]
pub struct Backup {
    /// Files that it needs.
    pub objects: BTreeSet<String>,
    /// Total size of those files.
    pub bytes: u64,
    /// A snapshot of meta's state.
    pub state: Vec<u8>,
    /// As [`BackupInfo::created_ms`], by the server's clock. 0 before codec version 18.
    #[serde(deserialize_with = "codec::since::<18, _, _>")]
    pub created_ms: u64,
}

/// An entry of the list of backups.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupInfo {
    /// It has no commit after this time, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    pub name: String,
    pub is_automatic: bool,
    /// Without the files that it needs.
    pub size_bytes: u64,
}

impl BackupInfo {
    fn object(&self) -> String {
        format!("{FOLDER}{}", self.name)
    }
}

impl Backup {
    fn of(version: &StoreVersion, state: Vec<u8>, created_ms: u64) -> Self {
        let objects = version.files().map(|file| file.object.clone()).collect();
        Backup {
            objects,
            bytes: version.files().map(|file| file.size_bytes).sum(),
            state,
            created_ms,
        }
    }

    fn encode(&self) -> Result<Bytes> {
        let body = codec::encode(self)?;
        let mut bytes = BytesMut::with_capacity(body.len() + 4);
        bytes.put_u32_le(crc32fast::hash(&body));
        bytes.put_slice(&body);
        Ok(bytes.freeze())
    }

    fn file_hashes(&self) -> Arc<[u64]> {
        self.objects.iter().map(|name| xxh3_64(name.as_bytes())).collect()
    }
}

fn automatic_time(name: &str) -> Option<u64> {
    name.strip_prefix(AUTOMATIC)?.split_once('.')?.0.parse().ok()
}

fn object(name: &str) -> Result<String> {
    let is_good = !name.is_empty()
        && name != LATEST
        && name.len() <= 100
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
    if is_good {
        return Ok(format!("{FOLDER}{name}"));
    }
    Err(Error::user(
        SqlState::INVALID_PARAMETER_VALUE,
        "a backup name may contain only letters, digits, - and _",
    )
    .with_hint("It has at most 100 characters, and is not latest."))
}

async fn load(objects: &ObjectStorage, object: &str) -> Result<Backup> {
    decode(object, &objects.get(object).await?)
}

fn decode(object: &str, bytes: &[u8]) -> Result<Backup> {
    let damaged = || Error::corruption(format!("{object} is damaged"));
    let (sum, body) = bytes.split_first_chunk::<4>().ok_or_else(damaged)?;
    if crc32fast::hash(body) != u32::from_le_bytes(*sum) {
        return Err(damaged());
    }
    codec::decode(body).map_err(|error| codec::unreadable(object, error))
}

/// Writes a named backup of a database that is not running, if all its files exist.
pub async fn save(
    objects: &ObjectStorage,
    name: &str,
    version: &StoreVersion,
    state: Vec<u8>,
    created_ms: u64,
) -> Result<()> {
    let backup = Backup::of(version, state, created_ms);
    check_restorable(objects, &backup).await?;
    objects.put(&object(name)?, backup.encode()?).await
}

/// Whether a named backup is there, whatever a listing says.
pub async fn exists(objects: &ObjectStorage, name: &str) -> Result<bool> {
    Ok(objects.stat(&object(name)?).await?.is_some())
}

/// All backups, oldest first.
pub async fn list(objects: &ObjectStorage) -> Result<Vec<BackupInfo>> {
    let info = |object: eddyline_objects::ObjectInfo| {
        let name = object.name.strip_prefix(FOLDER)?.to_owned();
        // Some stores round times down to the second.
        let written_ms =
            object.modified_ms + if object.modified_ms.is_multiple_of(1000) { 999 } else { 0 };
        let time = automatic_time(&name);
        Some(BackupInfo {
            created_ms: time.unwrap_or(written_ms),
            is_automatic: time.is_some(),
            size_bytes: object.size_bytes,
            name,
        })
    };
    let mut backups: Vec<BackupInfo> =
        objects.list(FOLDER).await?.into_iter().filter_map(info).collect();
    // Such as the files that a file manager leaves.
    backups.retain(|backup| backup.is_automatic || object(&backup.name).is_ok());
    backups.sort();
    Ok(backups)
}

/// The backups that a restore may use, oldest first: one by its name, all for [`LATEST`], or those
/// up to a time, by default in UTC.
async fn candidates(objects: &ObjectStorage, target: &str) -> Result<Vec<BackupInfo>> {
    let mut backups = list(objects).await?;
    let until_ms = if target.contains(':') {
        let of = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
        parse_timestamp(&of, target, Some(Zone::Fixed(0)))?.max(0) as u64 / 1000
    } else if target == LATEST {
        u64::MAX
    } else {
        if automatic_time(target).is_none() {
            object(target)?;
        }
        backups.retain(|backup| backup.name == target);
        return Ok(backups);
    };
    // The listing dates manual backups by the store's clock, and automatic ones by the server's.
    let newest_ms =
        backups.iter().map(|backup| backup.created_ms).rfind(|time| *time <= until_ms).unwrap_or(0);
    let is_close =
        |time: u64| time.abs_diff(newest_ms).min(time.abs_diff(until_ms)) <= MAX_CLOCK_SKEW_MS;
    for backup in &mut backups {
        if !backup.is_automatic
            && is_close(backup.created_ms)
            && let Ok(Backup { created_ms: exact @ 1.., .. }) =
                load(objects, &backup.object()).await
        {
            backup.created_ms = exact;
        }
    }
    backups.retain(|backup| backup.created_ms <= until_ms);
    backups.sort();
    Ok(backups)
}

/// Reads a backup by its name, the [`LATEST`], or the last one before a time. Returns it with the
/// result of [`check_restorable`].
pub async fn read(objects: &ObjectStorage, target: &str) -> Result<(Backup, u64)> {
    let mut first_error = None;
    for info in candidates(objects, target).await?.iter().rev() {
        let checked = async {
            let mut backup = load(objects, &info.object()).await?;
            if info.is_automatic || backup.created_ms == 0 {
                backup.created_ms = info.created_ms;
            }
            check_restorable(objects, &backup).await.map(|first_version| (backup, first_version))
        };
        match checked.await {
            // It has just expired, so there is a newer one.
            Err(error) if error.sqlstate() == SqlState::UNDEFINED_OBJECT => {
                return Err(Error::unavailable(error.message()));
            }
            // A crash can leave one that garbage collection overtook. The one before it is still
            // there then.
            Err(error)
                if info.is_automatic
                    && error.kind() == ErrorKind::Corruption
                    && !error.is_caused_by(ErrorCause::NewerFormat) =>
            {
                tracing::warn!(backup = info.name, %error, "skipping an unusable backup");
                first_error.get_or_insert(error);
            }
            result => {
                return result.inspect(|_| {
                    tracing::info!(backup = info.name, "found the backup to restore")
                });
            }
        }
    }
    let message = if target.contains(':') {
        format!("the object store has no backup from {target} or earlier")
    } else {
        format!("backup {target} does not exist in the object store")
    };
    let hint = "Give a backup's name, latest, or a time within backup_retention such as \
                2026-03-01T12:00:00Z.";
    Err(first_error
        .unwrap_or_else(|| Error::user(SqlState::UNDEFINED_OBJECT, message).with_hint(hint)))
}

/// Whether garbage collection cannot have missed a backup of `version`, given a version from after
/// it was written.
fn is_protected(backup: &Backup, version: &StoreVersion, later: &StoreVersion) -> bool {
    // Garbage collection advances the fence between selecting files and reading the backups.
    later.fence.advances == version.fence.advances
        || backup.objects.is_subset(&later.files().map(|file| file.object.clone()).collect())
}

/// Checks that all files of a backup exist. Returns the version id to continue from, which is above
/// that of every compaction in the store: the fence could not close the writers of a predecessor's
/// files otherwise.
pub async fn check_restorable(objects: &ObjectStorage, backup: &Backup) -> Result<u64> {
    let listed: BTreeSet<String> =
        objects.list(SST_FOLDER).await?.into_iter().map(|o| o.name).collect();
    for missing in backup.objects.difference(&listed) {
        if objects.stat(missing).await?.is_none() {
            return Err(Error::corruption(format!(
                "the backup is incomplete: {missing} does not exist"
            )));
        }
    }
    let base = |name: &String| {
        if let Some(SstOrigin::Compaction(version)) = SstOrigin::of(name) { version } else { 0 }
    };
    Ok(listed.iter().map(base).max().unwrap_or(0).saturating_add(1))
}

impl Store {
    /// Sets the check that precedes each change to a manual backup. The first call wins.
    pub fn guard_backups(&self, check: OwnershipCheck) {
        self.inner.ownership_check.get_or_init(|| check);
    }

    async fn check_ownership(&self) -> Result<()> {
        match self.inner.ownership_check.get() {
            Some(check) => check().await,
            None => Ok(()),
        }
    }

    /// Keeps a snapshot of meta's state and the files that its version names. An existing backup of
    /// the name is replaced. `snapshot` returns the version and the state, with all that was
    /// decided before the call. `None`: garbage collection ran during each attempt, and no backup of
    /// the name is left.
    pub async fn back_up<F>(&self, name: &str, snapshot: impl Fn() -> F) -> Result<Option<Backup>>
    where
        F: Future<Output = Result<(Arc<StoreVersion>, Vec<u8>)>>,
    {
        let object = object(name)?;
        let mut next = snapshot().await?;
        for _ in 0..ATTEMPTS {
            let (version, state) = next;
            self.check_ownership().await?;
            let backup = self.put_backup(&object, &version, state).await?;
            next = snapshot().await?;
            if is_protected(&backup, &version, &next.0) {
                return Ok(Some(backup));
            }
        }
        self.inner.objects.delete(&object).await.map(|()| None)
    }

    async fn put_backup(
        &self,
        object: &str,
        version: &StoreVersion,
        state: Vec<u8>,
    ) -> Result<Backup> {
        let backup = Backup::of(version, state, clock::unix_millis() + 1);
        self.inner.objects.put(object, backup.encode()?).await.map(|()| backup)
    }

    /// Deletes a backup. Files that only it references become garbage.
    pub async fn drop_backup(&self, name: &str) -> Result<()> {
        if automatic_time(name).is_some() {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "an automatic backup cannot be dropped",
            )
            .with_hint("Lower backup_retention."));
        }
        let object = object(name)?;
        if self.inner.objects.stat(&object).await?.is_none() {
            return Err(Error::user(
                SqlState::UNDEFINED_OBJECT,
                format!("backup {name} does not exist"),
            ));
        }
        self.check_ownership().await?;
        self.inner.objects.delete(&object).await
    }
}

/// Removes the files that backups need. One that cannot be read is an error: nothing may be deleted
/// then. A listing alone does not show that a backup is gone.
pub(crate) async fn remove_needed(
    inner: &StoreInner,
    authority: &dyn DeletionAuthority,
    files: &mut BTreeSet<String>,
) -> Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    let mut names =
        BTreeSet::from_iter(list(&inner.objects).await?.into_iter().map(|info| info.name));
    names.extend(authority.named_backups());
    let cached = Vec::from_iter(inner.backups.0.lock().keys().cloned());
    for object in cached.iter().filter_map(|key| key.split(' ').next()) {
        let name = object.strip_prefix(FOLDER).unwrap_or(object);
        if !names.contains(name) && inner.objects.stat(object).await?.is_some() {
            names.insert(name.to_owned());
        }
    }
    let reads = futures::stream::iter(names).map(|name| files_of(inner, name));
    let all: Result<BTreeMap<String, Arc<[u64]>>> =
        reads.buffer_unordered(CONCURRENT_LOADS).try_collect().await;
    let all = all.map_err(|error| {
        error.context("garbage is kept until the backup is readable or dropped")
    })?;
    let mut unneeded: BTreeSet<u64> = files.iter().map(|name| xxh3_64(name.as_bytes())).collect();
    for hash in all.values().flat_map(|hashes| hashes.iter()) {
        unneeded.remove(hash);
    }
    files.retain(|name| unneeded.contains(&xxh3_64(name.as_bytes())));
    inner.backups.0.lock().retain(|key, _| all.contains_key(key));
    Ok(())
}

/// A backup's key and entry in the `BackupFileCache`.
async fn files_of(inner: &StoreInner, name: String) -> Result<(String, Arc<[u64]>)> {
    let key = content_key(&inner.objects, &name).await?;
    let known = inner.backups.0.lock().get(&key).cloned();
    let hashes = match known {
        Some(hashes) => hashes,
        None => load(&inner.objects, &format!("{FOLDER}{name}")).await?.file_hashes(),
    };
    inner.backups.0.lock().insert(key.clone(), hashes.clone());
    Ok((key, hashes))
}

/// A backup's object. Users may use a name again, so the checksum is added to theirs.
async fn content_key(objects: &ObjectStorage, name: &str) -> Result<String> {
    let object = format!("{FOLDER}{name}");
    if automatic_time(name).is_some() {
        return Ok(object);
    }
    Ok(format!("{object} {:x}", objects.get_range(&object, 0..4).await?))
}
