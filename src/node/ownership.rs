//! Ownership of the object store. The owner marks it, and a standalone server also records each
//! start.
//!
//! A server with another identity, or with an old copy of the owner's data directory, is refused. A
//! successor deletes its predecessor's mark or start before it reads a backup or writes a file; the
//! predecessor checks both before it deletes files, and exits when they are replaced.

use super::preflight::{self, refused};
use super::progress;
use super::restore::{check_backup, restore, warn_if_ignored};
use crate::config::Config;
use eddyline_env::{clock, random};
use eddyline_objects::ObjectStorage;
use eddyline_protocol::fence::OWNER_FOLDER;
use eddyline_protocol::fence::SST_FOLDER;
use eddyline_raft_meta::MetaHandle;
use eddyline_raft_meta::state::MetaState;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The folder of starts: an object with the number of the owner's newest one.
const STARTS_FOLDER: &str = "starts/";
const POINTER_FOLDER: &str = "latest/";
/// In a data directory that was refused as an old copy: the number of that start.
const REFUSED_START: &str = "refused-start";
/// Interval between ownership checks and between retries.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Attempts at a required startup step.
const ATTEMPTS: usize = 5;

fn object(folder: &str, number: u64) -> String {
    format!("{folder}{number:016x}")
}

/// The object that repeats the number last written to a folder.
fn pointer(folder: &str) -> String {
    format!("{POINTER_FOLDER}{}", folder.trim_end_matches('/'))
}

fn parse_number(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

async fn pointed_number(objects: &ObjectStorage, folder: &str) -> Result<Option<u64>> {
    if objects.stat(&pointer(folder)).await?.is_none() {
        return Ok(None);
    }
    Ok(str::from_utf8(&objects.get(&pointer(folder)).await?).ok().and_then(parse_number))
}

/// The numbers in a folder. The last one written is found even if the listing omits it.
pub(super) async fn numbers(objects: &ObjectStorage, folder: &str) -> Result<Vec<u64>> {
    let (listed, pointed) =
        futures::try_join!(objects.list(folder), pointed_number(objects, folder))?;
    let mut numbers =
        Vec::from_iter(listed.iter().filter_map(|o| parse_number(o.name.strip_prefix(folder)?)));
    if let Some(number) = pointed.filter(|number| !numbers.contains(number))
        && objects.stat(&object(folder, number)).await?.is_some()
    {
        numbers.push(number);
    }
    Ok(numbers)
}

async fn point_to(objects: &ObjectStorage, folder: &str, number: u64) -> Result<()> {
    objects.put(&pointer(folder), format!("{number:016x}").into()).await
}

/// Adds the pointer to a mark of an earlier release.
pub(super) async fn point_to_mark(objects: &ObjectStorage, owner: u64) -> Result<()> {
    match objects.stat(&pointer(OWNER_FOLDER)).await? {
        Some(_) => Ok(()),
        None => point_to(objects, OWNER_FOLDER, owner).await,
    }
}

/// Writes `number`, then deletes `earlier`. Those are listed before the write, so a delayed caller
/// never deletes a successor's object.
pub(super) async fn replace(
    objects: &ObjectStorage,
    folder: &str,
    number: u64,
    earlier: &[u64],
) -> Result<()> {
    objects.put(&object(folder, number), format!("{number:016x}").into()).await?;
    point_to(objects, folder, number).await?;
    for other in earlier.iter().filter(|other| **other != number) {
        objects.delete(&object(folder, *other)).await?;
    }
    Ok(())
}

/// Repeats an idempotent step whose request or reply may have been lost.
pub(super) async fn with_retries<T, F: Future<Output = Result<T>>>(
    step: impl Fn() -> F,
) -> Result<T> {
    for _ in 1..ATTEMPTS {
        match step().await {
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                clock::sleep(CHECK_INTERVAL / 10).await
            }
            done => return done,
        }
    }
    step().await
}

fn foreign() -> Error {
    refused("the object store belongs to another database").with_hint(
        "Use that database's data directory, --restore latest if it is lost, or an empty object \
         store.",
    )
}

/// The owners that have marked a store: one, or none.
pub(super) async fn marks(objects: &ObjectStorage) -> Result<Vec<u64>> {
    with_retries(|| numbers(objects, OWNER_FOLDER)).await
}

pub(super) fn mark_name(owner: u64) -> String {
    object(OWNER_FOLDER, owner)
}

pub(super) async fn has_mark(objects: &ObjectStorage, owner: u64) -> Result<bool> {
    Ok(objects.stat(&mark_name(owner)).await?.is_some())
}

/// Marks a store in place of `predecessors`.
pub(super) async fn mark(objects: &ObjectStorage, owner: u64, predecessors: &[u64]) -> Result<()> {
    with_retries(|| replace(objects, OWNER_FOLDER, owner, predecessors)).await?;
    if marks(objects).await?.iter().all(|marked| *marked == owner) {
        return Ok(());
    }
    objects.delete(&object(OWNER_FOLDER, owner)).await?;
    objects.delete(&pointer(OWNER_FOLDER)).await?;
    Err(refused("another database was created in this object store at the same time"))
}

/// Fences the store's previous owner.
pub(super) async fn take_over(objects: &ObjectStorage, owner: u64) -> Result<()> {
    mark(objects, owner, &marks(objects).await?).await
}

/// The number of the newest start that a standalone owner has recorded.
pub(super) async fn last_start(objects: &ObjectStorage) -> Result<u64> {
    Ok(with_retries(|| numbers(objects, STARTS_FOLDER)).await?.into_iter().max().unwrap_or(0))
}

/// Has a cluster's log name its store, once a rolling upgrade allows that.
pub(super) async fn name_store(meta: MetaHandle, name: String) {
    while meta.state().store.name.is_empty() {
        if let Err(error) = meta.name_store(&name).await {
            tracing::debug!(%error, "could not record the object store's name; retrying");
        }
        clock::sleep(CHECK_INTERVAL).await;
    }
}

#[derive(Clone)]
enum OwnershipStatus {
    /// The store has been unavailable since the start.
    Unknown,
    Held,
    Lost(Error),
}

/// Tracks whether this node still owns its object store.
pub(super) struct StoreOwnership {
    objects: ObjectStorage,
    meta: MetaHandle,
    /// Set only for a standalone server.
    config: Option<Config>,
    /// This process has tried to record its start: finding that number later means that only the
    /// reply was lost.
    has_tried: AtomicBool,
    status: watch::Sender<OwnershipStatus>,
}

impl StoreOwnership {
    fn new(
        objects: &ObjectStorage,
        meta: &MetaHandle,
        config: Option<Config>,
        status: OwnershipStatus,
    ) -> Arc<Self> {
        let (has_tried, status) = (AtomicBool::new(false), watch::channel(status).0);
        Arc::new(StoreOwnership {
            objects: objects.clone(),
            meta: meta.clone(),
            config,
            has_tried,
            status,
        })
    }

    /// For a node that has found its cluster's mark.
    pub(super) fn of_cluster(objects: &ObjectStorage, meta: &MetaHandle) -> Arc<Self> {
        Self::new(objects, meta, None, OwnershipStatus::Held)
    }

    /// For a server that only reads a backup.
    pub(super) fn unclaimed(objects: &ObjectStorage, meta: &MetaHandle) -> Arc<Self> {
        Self::new(objects, meta, None, OwnershipStatus::Unknown)
    }

    /// For a standalone server. An error: the store is not ours. An unavailable one is claimed
    /// later, by [`StoreOwnership::watch`].
    pub(super) async fn claim(
        objects: &ObjectStorage,
        meta: &MetaHandle,
        config: &Config,
    ) -> Result<Arc<Self>> {
        if let Some(name) = config.restore.as_deref().filter(|_| meta.cluster() == 0) {
            // A mistake must not fence the running owner.
            if !meta.catalog().relations.is_empty() {
                return Err(refused("a backup can be restored into an empty data directory only"));
            }
            check_backup(objects, name, config).await?;
            restore(config, objects, meta, name, random::next_u64().max(1), Vec::new()).await?;
        } else {
            warn_if_ignored(config);
        }
        let this = Self::new(objects, meta, Some(config.clone()), OwnershipStatus::Unknown);
        match this.try_claim().await {
            Err(error) if error.kind() != ErrorKind::Unavailable => Err(error),
            _ => Ok(this),
        }
    }

    async fn try_claim(&self) -> Result<()> {
        let StoreOwnership { objects, meta, config: Some(config), .. } = self else {
            return Ok(());
        };
        let state = meta.state();
        if state.cluster != 0 {
            // The store may have been unavailable for the checks at the start.
            preflight::check_store(config, objects, &state, || Ok(MetaState::clone(&state)))
                .await?;
            progress::check(config, objects, &state).await?;
        }
        // Listed before the mark is checked, so none of them is a successor's.
        let starts = numbers(objects, STARTS_FOLDER).await?;
        let marked = numbers(objects, OWNER_FOLDER).await?;
        if meta.cluster() == 0 {
            let is_new = meta.version().files().next().is_none();
            if !marked.is_empty() || (is_new && !objects.list(SST_FOLDER).await?.is_empty()) {
                return Err(foreign());
            }
            meta.bootstrap(random::next_u64().max(1), Vec::new()).await?;
        }
        match marked.as_slice() {
            [] => mark(objects, meta.cluster(), &[]).await?,
            [known] if *known == meta.cluster() => {}
            _ => return Err(foreign()),
        }
        self.refuse_old_copy(&starts)?;
        self.has_tried.store(true, Ordering::Relaxed);
        replace(objects, STARTS_FOLDER, meta.leads(), &starts).await?;
        if state.store.name != config.store_name() {
            meta.name_store(&config.store_name()).await?;
        }
        self.status.send_replace(OwnershipStatus::Held);
        Ok(())
    }

    /// Every attempt to start counts in the log, so a refused copy remembers its number: restarts
    /// must not make it the newest.
    fn refuse_old_copy(&self, starts: &[u64]) -> Result<()> {
        let Some(file) = self.config.as_ref().map(|config| config.data_dir.join(REFUSED_START))
        else {
            return Ok(());
        };
        let remembered: Option<u64> =
            std::fs::read_to_string(&file).ok().and_then(|text| text.parse().ok());
        let own = remembered.unwrap_or_else(|| self.meta.leads());
        let is_old = starts.iter().any(|start| {
            *start > own || (*start == own && !self.has_tried.load(Ordering::Relaxed))
        });
        let recorded = match (is_old, remembered) {
            (true, None) => std::fs::write(&file, own.to_string()),
            (false, Some(_)) => std::fs::remove_file(&file),
            (true, Some(_)) | (false, None) => Ok(()),
        };
        recorded.map_err(|e| {
            Error::user(SqlState::IO_ERROR, format!("cannot write {}: {e}", file.display()))
        })?;
        if is_old {
            Err(refused(
                "the data directory is an old copy: the object store was used since with a newer \
                 one",
            ))
        } else {
            Ok(())
        }
    }

    /// Asks the store whether it is still ours. An error of kind `Unavailable` leaves that open.
    pub(super) async fn verify(&self) -> Result<()> {
        let start = self.config.as_ref().map(|_| (STARTS_FOLDER, self.meta.leads()));
        for (folder, own) in [(OWNER_FOLDER, self.meta.cluster())].into_iter().chain(start) {
            if self.objects.stat(&object(folder, own)).await?.is_some() {
                continue;
            }
            if numbers(&self.objects, folder).await?.iter().any(|other| *other != own) {
                return Err(refused("another server has taken over the object store"));
            }
            return Err(Error::unavailable(format!(
                "object \"{}\" is missing",
                object(folder, own)
            )));
        }
        Ok(())
    }

    /// Completes a claim, then checks it until it is lost.
    pub(super) async fn watch(self: Arc<Self>) {
        loop {
            clock::sleep(CHECK_INTERVAL).await;
            let checked = if self.is_held() { self.verify().await } else { self.try_claim().await };
            match checked {
                Err(error) if error.sqlstate() == SqlState::OBJECT_IN_USE => {
                    return drop(self.status.send_replace(OwnershipStatus::Lost(error)));
                }
                Err(error) => {
                    tracing::debug!(%error, "could not verify ownership of the object store; retrying")
                }
                Ok(()) => {}
            }
        }
    }

    /// Whether the store was ours at the last check.
    pub(super) fn is_held(&self) -> bool {
        matches!(*self.status.borrow(), OwnershipStatus::Held)
    }

    /// Returns when the claim is complete.
    pub(super) async fn wait_held(&self) {
        // The sender lives as long as we do.
        let _ = self
            .status
            .subscribe()
            .wait_for(|status| matches!(status, OwnershipStatus::Held))
            .await;
    }

    /// Returns when another server owns the store.
    pub(super) async fn wait_lost(&self) -> Error {
        match self
            .status
            .subscribe()
            .wait_for(|status| matches!(status, OwnershipStatus::Lost(_)))
            .await
            .as_deref()
        {
            Ok(OwnershipStatus::Lost(error)) => error.clone(),
            // The sender lives as long as we do.
            Ok(OwnershipStatus::Unknown | OwnershipStatus::Held) | Err(_) => foreign(),
        }
    }
}
