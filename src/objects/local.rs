//! Reads from a local directory. Most hit the page cache, where the thread switches of opendal's
//! asynchronous files cost ten times the read itself. This module switches threads once for many
//! ranges of an object.

use crate::failure::map_io;
use bytes::Bytes;
use eddyline_env::spawn;
use eddyline_types::{Error, Result, SqlState};
use std::fs::File;
use std::io::ErrorKind;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Files that the process keeps open, well below the usual limit of 1,024 descriptors.
static OPEN_FILES: Semaphore = Semaphore::const_new(128);

/// Raises the soft limit on descriptors to the hard one, if possible. Each request to a remote
/// store takes a socket.
pub fn raise_open_file_limit() {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    rustix::process::setrlimit(
        rustix::process::Resource::Nofile,
        rustix::process::Rlimit { current: limit.maximum, ..limit },
    )
    .ok();
}

/// An open object.
pub struct LocalFile {
    file: File,
    _permit: SemaphorePermit<'static>,
}

impl LocalFile {
    pub(crate) async fn open(path: PathBuf) -> Option<Self> {
        let permit = OPEN_FILES.try_acquire().ok()?;
        Some(LocalFile {
            file: spawn::blocking(move || File::open(path)).await.ok()?.ok()?,
            _permit: permit,
        })
    }

    pub(crate) fn read_resident(&self, range: &Range<u64>) -> Option<Bytes> {
        read_resident(&self.file, range)
    }
}

/// Reads from the page cache. After any failure the caller makes a blocking read, which reports the
/// cause.
#[cfg(target_os = "linux")]
pub(crate) fn read_resident(file: &File, range: &Range<u64>) -> Option<Bytes> {
    let mut bytes = vec![0; range.end.saturating_sub(range.start) as usize];
    let buffers = &mut [std::io::IoSliceMut::new(&mut bytes)];
    let read =
        rustix::io::preadv2(file, buffers, range.start, rustix::io::ReadWriteFlags::NOWAIT).ok()?;
    (read == bytes.len()).then(|| bytes.into())
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn read_resident(_: &File, _: &Range<u64>) -> Option<Bytes> {
    None
}

/// Reads ranges of an object.
pub(crate) async fn read(path: PathBuf, name: &str, ranges: Vec<Range<u64>>) -> Result<Vec<Bytes>> {
    let read = spawn::blocking(move || {
        let read = File::open(&path)
            .and_then(|file| ranges.iter().map(|range| read_range(&file, range)).collect());
        read.map_err(|e| (path, e))
    });
    let read: Result<Vec<Bytes>, (PathBuf, std::io::Error)> = read.await.map_err(|e| {
        Error::internal(format!("the task that reads object \"{name}\" ended: {e}"))
    })?;
    read.map_err(|(path, error)| match error.kind() {
        ErrorKind::NotFound => {
            Error::user(SqlState::UNDEFINED_OBJECT, format!("object \"{name}\" does not exist"))
        }
        ErrorKind::UnexpectedEof => {
            Error::unavailable(format!("object \"{name}\" is shorter than the requested range"))
        }
        _ => map_io("read", &path, error),
    })
}

fn read_range(file: &File, range: &Range<u64>) -> std::io::Result<Bytes> {
    let mut bytes = vec![0; range.end.saturating_sub(range.start) as usize];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes.into())
}
