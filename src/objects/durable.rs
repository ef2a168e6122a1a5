//! Durable writes to a local filesystem: a temporary file in [`TEMPORARY`], fsync, rename, fsync of
//! the directory.
//!
//! These do not go through opendal, whose writer calls fsync on the caller's thread and whose retry
//! layer calls it again after a failure. Linux marks pages clean when their write fails, so a
//! second fsync succeeds without the data. Here a failed file is discarded.

use crate::failure::map_io;
use crate::faults::FaultInjector;
use bytes::Bytes;
use eddyline_env::{clock, random, simulation, spawn};
use eddyline_types::{Error, Result};
use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

/// The folder below the root where half-written files live. Listings leave it out.
pub(crate) const TEMPORARY: &str = ".tmp/";

/// Older temporary files are orphans: no put takes that long.
const TEMPORARY_AGE_MS: u64 = 60 * 60 * 1000;

/// A local root.
pub(crate) struct DurableDirectory {
    root: PathBuf,
    /// Directories whose own entry in their parent is known to be durable.
    anchored: Mutex<BTreeSet<PathBuf>>,
    /// Lets tests track which names are durable.
    watched: OnceLock<Arc<FaultInjector>>,
}

impl DurableDirectory {
    /// Creates the root durably and removes what earlier processes left half-written.
    pub(crate) fn create(root: &Path) -> Result<Self> {
        let temporary = root.join(TEMPORARY);
        std::fs::create_dir_all(&temporary).map_err(|e| map_io("create directory", root, e))?;
        for entry in std::fs::read_dir(&temporary)
            .map_err(|e| map_io("read directory", &temporary, e))?
            .flatten()
        {
            let modified = entry.metadata().and_then(|m| m.modified()).ok();
            let modified_ms = modified
                .and_then(|t| t.duration_since(std::time::UNIX_EPOCH).ok())
                .map_or(0, |d| d.as_millis() as u64);
            if clock::system_millis().saturating_sub(modified_ms) > TEMPORARY_AGE_MS {
                // Failure only wastes space, and another process may have removed the file.
                let _ = std::fs::remove_file(entry.path());
            }
        }
        sync(root)?;
        // The root's own entry; a root that was there before may have a parent that we may not
        // open.
        if let Some(parent) = root.parent() {
            let _ = sync(parent);
        }
        Ok(DurableDirectory {
            root: root.to_owned(),
            anchored: Mutex::default(),
            watched: OnceLock::new(),
        })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Writes and fsyncs a file and gives it its name. The name is durable after
    /// [`DurableDirectory::sync_parents`].
    pub(crate) async fn write(&self, name: &str, bytes: Bytes) -> Result<()> {
        let (path, temporary) =
            (self.path(name), self.root.join(format!("{TEMPORARY}{:016x}", random::next_u64())));
        let written = spawn::blocking(move || {
            write_and_rename(&temporary, &path, &bytes).map_err(|error| {
                // Failure only wastes space.
                let _ = std::fs::remove_file(&temporary);
                map_io("write", &path, error)
            })
        });
        written.await.map_err(|e| {
            Error::internal(format!("the task that writes object \"{name}\" ended: {e}"))
        })?
    }

    /// The same unless the name is taken; returns whether it was free. A link fails where a rename
    /// would replace.
    pub(crate) async fn write_if_absent(&self, name: &str, bytes: Bytes) -> Result<bool> {
        let own = format!("{TEMPORARY}{:016x}", random::next_u64());
        self.write(&own, bytes).await?;
        let (own, path) = (self.path(&own), self.path(name));
        let linked = spawn::blocking(move || {
            let linked = path
                .parent()
                .map_or(Ok(()), std::fs::create_dir_all)
                .and_then(|()| std::fs::hard_link(&own, &path));
            // Failure only wastes space.
            let _ = std::fs::remove_file(&own);
            match linked {
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(false),
                other => other.map(|()| true).map_err(|error| map_io("write", &path, error)),
            }
        });
        linked.await.map_err(|e| {
            Error::internal(format!("the task that writes object \"{name}\" ended: {e}"))
        })?
    }

    /// Fsyncs the directory of an object, and the parent of each directory that may be new.
    pub(crate) async fn sync_parents(&self, name: &str) -> Result<()> {
        let mut directories = vec![];
        for parent in Path::new(name).ancestors().skip(1) {
            let absolute = self.root.join(parent);
            let is_anchored =
                self.anchored.lock().unwrap_or_else(|e| e.into_inner()).contains(&absolute);
            directories.push(absolute);
            if is_anchored {
                break;
            }
        }
        let directories = spawn::blocking(move || {
            directories.iter().try_for_each(|d| sync(d)).map(|()| directories)
        })
        .await
        .map_err(|e| Error::internal(format!("the task that fsyncs a directory ended: {e}")))??;
        self.anchored.lock().unwrap_or_else(|e| e.into_inner()).extend(directories);
        if let Some(faults) = self.watched.get() {
            faults.synced(name);
        }
        Ok(())
    }

    /// Reports renames and directory syncs to the fault injector.
    pub(crate) fn watch(&self, faults: Arc<FaultInjector>) {
        let _ = self.watched.set(faults);
    }
}

fn write_and_rename(temporary: &Path, path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let mut file = std::fs::File::create_new(temporary)?;
    simulation::fail("file.write").and_then(|()| file.write_all(bytes))?;
    simulation::fail("file.fsync").and_then(|()| file.sync_all())?;
    if let Some(parent) = path.parent().filter(|parent| !parent.is_dir()) {
        std::fs::create_dir_all(parent)?;
    }
    simulation::fail("file.rename").and_then(|()| std::fs::rename(temporary, path))
}

fn sync(directory: &Path) -> Result<()> {
    simulation::fail("directory.fsync")
        .and_then(|()| std::fs::File::open(directory)?.sync_all())
        .map_err(|e| map_io("fsync directory", directory, e))
}
