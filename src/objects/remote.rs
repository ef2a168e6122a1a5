//! Remote stores: multipart uploads, hedged reads and the disk cache.

use crate::disk_cache::{DiskCache, MIN_CACHE_BYTES};
use crate::hedge::ReadHedger;
use crate::url::{TIMEOUT, with_retries};
use crate::{ObjectStorage, failure};
use bytes::Bytes;
use eddyline_types::{Error, Result, SqlState};
use futures::FutureExt;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Larger objects are written in parts of this size, so that a broken connection costs one part and not all.
const PART_BYTES: usize = 8 << 20;
/// Parts of one object in flight.
const CONCURRENT_PARTS: usize = 4;
/// The bandwidth that the timeout of an upload assumes: 1 Mbit/s.
const SLOW_BYTES_PER_SECOND: usize = 125_000;
/// Limit on doublings of the upload timeout.
const MAX_DOUBLINGS: u32 = 6;

/// State that only remote stores have.
pub(crate) struct RemoteStorage {
    pub hedge: ReadHedger,
    cache: Option<DiskCache>,
    /// Without timeout and retry: each upload adds its own.
    operator: opendal::Operator,
    /// Uploads that timed out. Each halves the assumed bandwidth, so uploads finish over slower links too.
    timeouts: AtomicU32,
}

impl RemoteStorage {
    pub(crate) fn new(operator: opendal::Operator, cache: Option<DiskCache>) -> Self {
        RemoteStorage { hedge: ReadHedger::default(), cache, operator, timeouts: AtomicU32::new(0) }
    }

    /// The timeout of each request of an upload. Its parts share the link.
    fn upload_timeout(&self, bytes: usize) -> Duration {
        let seconds = (bytes.min(PART_BYTES * CONCURRENT_PARTS) / SLOW_BYTES_PER_SECOND) as u64;
        TIMEOUT + Duration::from_secs(seconds << self.timeouts.load(Ordering::Relaxed).min(MAX_DOUBLINGS))
    }
}

impl ObjectStorage {
    /// Adds a persistent cache of up to `bytes` in a local folder. Fails if the store is local or the folder is unusable.
    pub async fn with_disk_cache(mut self, folder: &Path, bytes: u64) -> Result<Self> {
        let wrong = |what: String| Error::user(SqlState::INVALID_PARAMETER_VALUE, format!("the disk cache {what}"));
        if self.remote.is_none() {
            return Err(wrong("requires a remote object store".into()));
        }
        if bytes < MIN_CACHE_BYTES {
            return Err(wrong(format!("must have at least {} MiB", MIN_CACHE_BYTES >> 20)));
        }
        let info = self.operator.info();
        let cache = DiskCache::open(folder, bytes, format!("{}{}", info.name(), info.root())).await?;
        self.remote = self.remote.map(|remote| Arc::new(RemoteStorage::new(remote.operator.clone(), Some(cache))));
        Ok(self)
    }

    /// The same store without its disk cache.
    pub fn without_disk_cache(mut self) -> Self {
        self.remote = self.remote.map(|remote| Arc::new(RemoteStorage::new(remote.operator.clone(), None)));
        self
    }

    pub(crate) async fn get_cached(&self, name: &str, size_bytes: u64, range: Range<u64>, again: bool) -> Result<Bytes> {
        match self.remote.as_ref().and_then(|remote| remote.cache.as_ref()) {
            Some(cache) => cache.read(self, name, size_bytes, range, again).boxed().await,
            None => self.get_range(name, range).await,
        }
    }

    async fn upload_parts(&self, operator: &opendal::Operator, name: &str, bytes: &Bytes) -> Result<()> {
        let failed = |error: opendal::Error| match error.kind() {
            // NoSuchUpload: it was completed or has expired. Another upload can succeed.
            opendal::ErrorKind::NotFound => Error::unavailable(format!("the multipart upload of object \"{name}\" no longer exists")),
            _ => failure::map("write", name, error),
        };
        let mut writer = operator.writer_with(name).chunk(PART_BYTES).concurrent(CONCURRENT_PARTS).await.map_err(failed)?;
        let written = match writer.write(bytes.clone()).await {
            Ok(()) => writer.close().await.map(drop),
            failed => failed,
        };
        let Err(error) = written else { return Ok(()) };
        // If the reply to CompleteMultipartUpload is lost, its retry fails although the object exists.
        if self.holds(name, bytes).await {
            return Ok(());
        }
        // Uploaded parts are billed until aborted. If the abort fails, the bucket's lifecycle rules remove them.
        writer.abort().await.ok();
        Err(failed(error))
    }

    /// Whether an object has this size and this beginning. Only backups reuse names, and they begin with a checksum.
    async fn holds(&self, name: &str, bytes: &Bytes) -> bool {
        let head = bytes.slice(..bytes.len().min(4096));
        matches!(self.stat(name).await, Ok(Some(info)) if info.size_bytes == bytes.len() as u64)
            && self.get_range(name, 0..head.len() as u64).await.is_ok_and(|stored| stored == head)
    }

    pub(crate) async fn upload(&self, remote: &RemoteStorage, name: &str, bytes: Bytes) -> Result<()> {
        let (timeout, start) = (remote.upload_timeout(bytes.len()), eddyline_env::clock::now());
        let operator = with_retries(remote.operator.clone(), timeout);
        let written = if bytes.len() <= PART_BYTES {
            operator.write(name, bytes.clone()).await.map(drop).map_err(|e| failure::map("write", name, e))
        } else {
            self.upload_parts(&operator, name, &bytes).await
        };
        match &written {
            Err(_) if timeout > TIMEOUT && start.elapsed() >= timeout => drop(remote.timeouts.fetch_add(1, Ordering::Relaxed)),
            Ok(()) if bytes.len() > PART_BYTES && start.elapsed() < TIMEOUT => remote.timeouts.store(0, Ordering::Relaxed),
            _ => {}
        }
        written?;
        if let Some(cache) = &remote.cache {
            cache.written(name, &bytes);
        }
        Ok(())
    }
}
