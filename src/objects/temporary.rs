//! Local files for data that does not fit in memory. They have no name, so even a crash leaves
//! nothing behind.

use crate::local::read_resident;
use bytes::Bytes;
use eddyline_env::{failpoint, spawn};
use eddyline_types::{Error, Result, SqlState};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// An append-only file, deleted on drop.
pub struct TemporaryFile {
    file: File,
    len: AtomicU64,
}

fn failed(error: io::Error) -> Error {
    let state = if error.kind() == io::ErrorKind::StorageFull {
        SqlState::DISK_FULL
    } else {
        SqlState::IO_ERROR
    };
    Error::user(state, format!("could not spill a large transaction to a temporary file: {error}"))
        .with_hint("Free space in the data directory, or change fewer rows in one transaction.")
}

impl TemporaryFile {
    /// Blocks the thread.
    pub fn create(folder: &Path) -> Result<Arc<Self>> {
        Ok(Arc::new(TemporaryFile {
            file: tempfile::tempfile_in(folder).map_err(failed)?,
            len: AtomicU64::new(0),
        }))
    }

    /// Fails as a full disk does if a folder has less than `bytes` free.
    pub fn check_room(folder: &Path, bytes: u64) -> Result<()> {
        match crate::disk_cache::free_bytes(folder) {
            Ok(free) if free < bytes => Err(failed(io::ErrorKind::StorageFull.into())),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns the offset of the bytes. Blocks the thread.
    pub fn append(&self, bytes: &[u8]) -> Result<u64> {
        if failpoint::hit("temporary_file.append") {
            return Err(failed(io::ErrorKind::StorageFull.into()));
        }
        let offset = self.len.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        metrics::gauge!("eddyline_spilled_bytes").increment(bytes.len() as f64);
        self.file.write_all_at(bytes, offset).map(|()| offset).map_err(failed)
    }

    pub async fn read(self: &Arc<Self>, range: Range<u64>) -> Result<Bytes> {
        if let Some(bytes) = read_resident(&self.file, &range) {
            return Ok(bytes);
        }
        let this = self.clone();
        // Allocated here, because each of the pool's many threads would keep an allocator cache.
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let read = spawn::blocking(move || {
            this.file.read_exact_at(&mut bytes, range.start).map(|()| bytes.into())
        });
        read.await.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(failed)
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        metrics::gauge!("eddyline_spilled_bytes").decrement(*self.len.get_mut() as f64);
        // Freeing gigabytes takes a while, and the caller may hold a lock.
        if let (Ok(_), Ok(file)) = (tokio::runtime::Handle::try_current(), self.file.try_clone()) {
            spawn::blocking(move || file.set_len(0));
        }
    }
}
