//! Copies backups with their files to a second object store, and back for a restore.
//!
//! The copy has the layout of a store. A backup is written after its files, so each that is there
//! can be restored. A damaged file is copied too, for the sake of the other tables, but it is marked
//! and copied again when its original has been put back.

use super::continuous::is_expired;
use super::{BackupInfo, FOLDER, candidates, content_key, decode, list, load};
use crate::deletion::DeletionAuthority;
use crate::{Store, verify};
use eddyline_env::clock;
use eddyline_objects::ObjectStorage;
use eddyline_protocol::fence::{OWNER_FOLDER, SST_FOLDER};
use eddyline_types::{Error, Result, SqlState};
use futures::{StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The folder with one object that names the database whose copy this is.
const ORIGIN_FOLDER: &str = "copy-of/";
/// The folder that names the files whose copies are damaged.
const DAMAGED_FOLDER: &str = "damaged/";
/// The pause before damaged files are read again doubles up to the longest.
const FIRST_RECHECK: Duration = Duration::from_secs(1);
const LONGEST_RECHECK: Duration = Duration::from_secs(300);
/// Each holds a whole file in memory.
const CONCURRENT_COPIES: usize = 2;

async fn names(objects: &ObjectStorage, folder: &str) -> Result<BTreeSet<String>> {
    Ok(objects.list(folder).await?.into_iter().map(|object| object.name).collect())
}

/// Copies a backup's files that are not `present`, each by `copy_file`, and then the backup.
async fn copy_backup<F: Future<Output = Result<String>>>(
    from: &ObjectStorage,
    to: &ObjectStorage,
    object: &str,
    present: &mut BTreeSet<String>,
    copy_file: impl Fn(String) -> F,
) -> Result<()> {
    let bytes = from.get(object).await?;
    let missing = &decode(object, &bytes)?.objects - present;
    let mut copies =
        futures::stream::iter(missing).map(copy_file).buffer_unordered(CONCURRENT_COPIES);
    while let Some(name) = copies.try_next().await? {
        present.insert(name);
    }
    to.put(object, bytes).await
}

/// Copies the backup that a restore asks for, and all named ones, out of a second store.
pub async fn import(from: &ObjectStorage, to: &ObjectStorage, target: &str) -> Result<()> {
    let wanted = candidates(from, target).await?.pop().ok_or_else(|| {
        Error::user(SqlState::UNDEFINED_OBJECT, format!("restore_url has no backup for {target}"))
    })?;
    let mut present = names(to, SST_FOLDER).await?;
    let copy_file =
        |name: String| async move { to.put(&name, from.get(&name).await?).await.map(|()| name) };
    for backup in list(from).await? {
        if !backup.is_automatic || backup.name == wanted.name {
            copy_backup(from, to, &backup.object(), &mut present, copy_file).await?;
        }
    }
    Ok(())
}

/// Keeps a second store up to date.
pub struct BackupCopy {
    store: Store,
    from: ObjectStorage,
    to: ObjectStorage,
    /// Names the database whose copy it is.
    identity: String,
    retention: Duration,
    /// The source's backups at the last update that was complete.
    copied: Option<Vec<BackupInfo>>,
    /// The files of the copy's backups, by their content keys.
    files: BTreeMap<String, BTreeSet<String>>,
    /// When damaged files are read again, and the pause after that.
    recheck: (clock::Instant, Duration),
}

impl BackupCopy {
    pub fn new(store: &Store, to: ObjectStorage, identity: String, retention: Duration) -> Self {
        BackupCopy {
            store: store.clone(),
            from: store.objects().clone().without_disk_cache(),
            to,
            identity,
            retention,
            copied: None,
            files: BTreeMap::new(),
            recheck: (clock::now(), FIRST_RECHECK),
        }
    }

    /// Copies the newest automatic backup and all named ones, and deletes what has expired.
    pub async fn update(&mut self, authority: &dyn DeletionAuthority) -> Result<()> {
        let backups = list(&self.from).await?;
        let is_recheck_due = self.recheck.0 <= clock::now();
        if self.copied.as_ref() == Some(&backups) && !is_recheck_due {
            return Ok(());
        }
        authority.verify_ownership().await?;
        if !self.is_claimed().await? {
            let marker = format!("{ORIGIN_FOLDER}{}", self.identity);
            self.to.put(&marker, self.identity.clone().into()).await?;
        }
        let mut present = names(&self.to, SST_FOLDER).await?;
        let needed = self.load_files().await?;
        let newest = backups.iter().rfind(|backup| backup.is_automatic);
        for backup in newest.into_iter().chain(backups.iter().filter(|backup| !backup.is_automatic))
        {
            let key = content_key(&self.from, &backup.name).await?;
            if self.files.get(&key).is_none_or(|files| !files.is_subset(&present)) {
                let copy_file = |name| self.copy_file(name);
                copy_backup(&self.from, &self.to, &backup.object(), &mut present, copy_file)
                    .await?;
            }
        }
        authority.verify_ownership().await?;
        self.expire(&backups, authority).await?;
        // Only the files of backups that were seen and deleted go: a listing may miss a backup.
        let garbage = &needed - &self.load_files().await?;
        self.to.delete_all(&Vec::from_iter(garbage)).await?;
        self.copied = Some(backups);
        if is_recheck_due {
            let pause = self.recheck.1;
            self.recheck = (clock::now() + pause, LONGEST_RECHECK.min(2 * pause));
            self.replace_damaged_files().await?;
        }
        Ok(())
    }

    async fn copy_file(&self, name: String) -> Result<String> {
        let contents = self.from.get(&name).await?;
        if !verify::is_intact(&name, contents.clone()).await? {
            tracing::warn!(object = name, "a file for backup_url is damaged");
            self.store.inner.context.suspects.add(&name);
            self.to.put(&format!("{DAMAGED_FOLDER}{name}"), name.clone().into()).await?;
        }
        self.to.put(&name, contents).await.map(|()| name)
    }

    async fn replace_damaged_files(&self) -> Result<()> {
        for marker in names(&self.to, DAMAGED_FOLDER).await? {
            let Some(name) = marker.strip_prefix(DAMAGED_FOLDER) else { continue };
            if self.to.stat(name).await?.is_some() {
                if self.from.stat(name).await?.is_none() {
                    continue;
                }
                let contents = self.from.get(name).await?;
                if !verify::is_intact(name, contents.clone()).await? {
                    continue;
                }
                self.to.put(name, contents).await?;
            }
            self.to.delete(&marker).await?;
        }
        Ok(())
    }

    /// Refuses a store that a database uses, or that has the copy of another.
    pub async fn is_claimed(&self) -> Result<bool> {
        let own = format!("{ORIGIN_FOLDER}{}", self.identity);
        let origins = names(&self.to, ORIGIN_FOLDER).await?;
        if origins.iter().any(|other| *other != own)
            || !names(&self.to, OWNER_FOLDER).await?.is_empty()
        {
            let message = "the object store of backup_url belongs to another database";
            return Err(Error::user(SqlState::OBJECT_IN_USE, message).with_hint(
                "Give an empty prefix, also after a restore into another store. --restore-url reads a copy.",
            ));
        }
        Ok(!origins.is_empty())
    }

    /// The files that the copy's backups need.
    async fn load_files(&mut self) -> Result<BTreeSet<String>> {
        let mut files = BTreeMap::new();
        for backup in list(&self.to).await? {
            let key = content_key(&self.to, &backup.name).await?;
            let own = match self.files.remove(&key) {
                Some(known) => known,
                None => load(&self.to, &backup.object()).await?.objects,
            };
            files.insert(key, own);
        }
        self.files = files;
        Ok(self.files.values().flatten().cloned().collect())
    }

    /// Deletes the automatic backups that the retention does not need or that are misdated, and
    /// the named ones that were dropped.
    async fn expire(&self, source: &[BackupInfo], authority: &dyn DeletionAuthority) -> Result<()> {
        let (automatic, named): (Vec<_>, Vec<_>) =
            list(&self.to).await?.into_iter().partition(|backup| backup.is_automatic);
        let newest_ms =
            source.iter().rfind(|backup| backup.is_automatic).map(|backup| backup.created_ms);
        let now_ms = clock::unix_millis();
        let is_misdated = |backup: &BackupInfo| {
            newest_ms.is_some_and(|newest_ms| {
                backup.created_ms > newest_ms.max(now_ms) + 2 * clock::JUMP_TOLERANCE_MS
            })
        };
        let (misdated, automatic): (Vec<_>, Vec<_>) = automatic.into_iter().partition(is_misdated);
        let retention_ms = self.retention.as_millis() as u64;
        let pairs = automatic.windows(2);
        let old = pairs.filter(|pair| {
            is_expired(pair[0].created_ms, pair[1].created_ms, now_ms, retention_ms)
        });
        let mut expired =
            Vec::from_iter(old.map(|pair| &pair[0]).chain(&misdated).map(BackupInfo::object));
        let kept = authority.named_backups();
        for BackupInfo { name, .. } in named {
            let object = format!("{FOLDER}{name}");
            if !kept.contains(&name) && self.from.stat(&object).await?.is_none() {
                expired.push(object);
            }
        }
        self.to.delete_all(&expired).await
    }
}
