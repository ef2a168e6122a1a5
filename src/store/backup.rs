//! Backups: a snapshot of meta's state in the object store. SSTs are not copied; a backup only protects them from garbage collection.

use crate::garbage::DeletionAuthority;
use crate::store::{Store, StoreInner};
use bytes::{BufMut, BytesMut};
use eddyline_objects::ObjectStorage;
use eddyline_protocol::fence::{SST_FOLDER, SstOrigin};
use eddyline_protocol::{StoreVersion, codec};
use eddyline_types::{Error, Result, SqlState};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const FOLDER: &str = "backups/";
/// The name with which [`read`] selects the newest backup.
pub const LATEST: &str = "latest";

/// A scheduled backup's name is this and its time in milliseconds.
const SCHEDULED: &str = "scheduled-";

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
}

/// The files that backups need, by the backup's object.
#[derive(Default)]
pub(crate) struct BackupFileCache(Mutex<BTreeMap<String, BTreeSet<String>>>);

fn object(name: &str) -> Result<String> {
    let is_good =
        !name.is_empty() && name != LATEST && name.len() <= 100 && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
    if is_good {
        return Ok(format!("{FOLDER}{name}"));
    }
    Err(Error::user(SqlState::INVALID_PARAMETER_VALUE, "a backup name may contain only letters, digits, - and _"))
}

async fn load(objects: &ObjectStorage, object: &str) -> Result<Backup> {
    let bytes = objects.get(object).await?;
    let damaged = || Error::corruption(format!("{object} is damaged"));
    let (sum, body) = bytes.split_first_chunk::<4>().ok_or_else(damaged)?;
    if crc32fast::hash(body) != u32::from_le_bytes(*sum) {
        return Err(damaged());
    }
    codec::decode(body).map_err(|error| codec::unreadable(object, error))
}

/// Reads a backup, or the [`LATEST`].
pub async fn read(objects: &ObjectStorage, name: &str) -> Result<Backup> {
    let listed = objects.list(FOLDER).await?;
    let found = if name == LATEST {
        listed.into_iter().max_by_key(|o| (o.modified_ms, o.name.clone()))
    } else {
        let object = object(name)?;
        listed.into_iter().find(|o| o.name == object)
    };
    let Some(found) = found else {
        return Err(Error::user(SqlState::UNDEFINED_OBJECT, format!("backup {name} does not exist in the object store")));
    };
    load(objects, &found.name).await
}

/// Checks that all files of a backup exist. Returns the version id to continue from, which is above that of every compaction in the store:
/// the fence could not close the writers of a predecessor's files otherwise.
pub async fn check_restorable(objects: &ObjectStorage, backup: &Backup) -> Result<u64> {
    let listed: BTreeSet<String> = objects.list(SST_FOLDER).await?.into_iter().map(|o| o.name).collect();
    if let Some(missing) = backup.objects.difference(&listed).next() {
        return Err(Error::corruption(format!("the backup is incomplete: {missing} does not exist")));
    }
    let base = |name: &String| if let Some(SstOrigin::Compaction(version)) = SstOrigin::of(name) { version } else { 0 };
    Ok(listed.iter().map(base).max().unwrap_or(0).saturating_add(1))
}

impl Store {
    /// Keeps a snapshot of meta's state and the files that its version names. An existing backup of the name is replaced.
    /// `snapshot` returns the version and the state, with all that was decided before the call.
    pub async fn back_up<F>(&self, name: &str, snapshot: impl Fn() -> F) -> Result<Backup>
    where
        F: Future<Output = Result<(Arc<StoreVersion>, Vec<u8>)>>,
    {
        let object = object(name)?;
        let mut next = snapshot().await?;
        for _ in 0..ATTEMPTS {
            let (version, state) = next;
            let backup = self.put_backup(&object, &version, state).await?;
            next = snapshot().await?;
            // Garbage collection advances the fence between selecting files and reading the backups.
            let live: BTreeSet<String> = next.0.files().map(|f| f.object.clone()).collect();
            if next.0.fence.advances == version.fence.advances || backup.objects.is_subset(&live) {
                return Ok(backup);
            }
        }
        self.inner.objects.delete(&object).await?;
        Err(Error::unavailable("garbage collection ran during each attempt to write the backup").with_hint("Run it again."))
    }

    /// Takes a scheduled backup, then deletes the earlier ones.
    pub async fn rotate_backup<F>(&self, authority: &dyn DeletionAuthority, snapshot: impl Fn() -> F) -> Result<()>
    where
        F: Future<Output = Result<(Arc<StoreVersion>, Vec<u8>)>>,
    {
        // Listed before ownership is verified, so none of them is a successor's.
        let listed = self.inner.objects.list(FOLDER).await?;
        authority.verify_ownership().await?;
        let time_of = |object: &str| object.strip_prefix(FOLDER)?.strip_prefix(SCHEDULED).filter(|time| time.len() == 13)?.parse().ok();
        let earlier: BTreeMap<u64, &str> = listed.iter().filter_map(|o| Some((time_of(&o.name)?, o.name.as_str()))).collect();
        let time = earlier.keys().fold(eddyline_env::clock::unix_millis(), |time, earlier| time.max(earlier + 1));
        self.back_up(&format!("{SCHEDULED}{time:013}"), snapshot).await?;
        for object in earlier.into_values() {
            self.inner.objects.delete(object).await?;
        }
        Ok(())
    }

    async fn put_backup(&self, object: &str, version: &StoreVersion, state: Vec<u8>) -> Result<Backup> {
        let backup = Backup {
            objects: version.files().map(|f| f.object.clone()).collect(),
            bytes: version.files().map(|f| f.size_bytes).sum(),
            state,
        };
        let body = codec::encode(&backup)?;
        let mut bytes = BytesMut::with_capacity(body.len() + 4);
        bytes.put_u32_le(crc32fast::hash(&body));
        bytes.put_slice(&body);
        self.inner.objects.put(object, bytes.freeze()).await?;
        Ok(backup)
    }

    /// Deletes a backup. Files that only it references become garbage.
    pub async fn drop_backup(&self, name: &str) -> Result<()> {
        let object = object(name)?;
        if self.inner.objects.stat(&object).await?.is_none() {
            return Err(Error::user(SqlState::UNDEFINED_OBJECT, format!("backup {name} does not exist")));
        }
        self.inner.objects.delete(&object).await
    }
}

/// Files that backups need. One that cannot be read is an error: nothing may be deleted then.
pub(crate) async fn needed(inner: &StoreInner) -> Result<BTreeSet<String>> {
    let listed = inner.objects.list(FOLDER).await?;
    let mut known = std::mem::take(&mut *inner.backups.0.lock());
    let mut all = BTreeMap::new();
    for object in listed {
        // A name may be used again; the checksum tells the contents apart.
        let key = format!("{} {:x}", object.name, inner.objects.get_range(&object.name, 0..4).await?);
        let files = match known.remove(&key) {
            Some(files) => files,
            None => load(&inner.objects, &object.name).await.map_err(|e| e.context("garbage is kept"))?.objects,
        };
        all.insert(key, files);
    }
    let needed = all.values().flatten().cloned().collect();
    *inner.backups.0.lock() = all;
    Ok(needed)
}
