//! Remote stores: multipart uploads and batched deletes.

use crate::hedge::ReadHedger;
use crate::transport::{RequestStats, TransportLayer};
use crate::url::{TIMEOUT, with_retries};
use crate::{ObjectStorage, failure};
use bytes::Bytes;
use eddyline_types::{Error, Result};
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Larger objects are written in parts of this size, so that a broken connection costs one part and
/// not all.
pub(crate) const PART_BYTES: usize = 8 << 20;
/// Parts of one object in flight.
const CONCURRENT_PARTS: usize = 4;
/// The bandwidth that the timeout of an upload assumes: 1 Mbit/s.
const SLOW_BYTES_PER_SECOND: usize = 125_000;
/// Single deletes in flight, where a store has no batches.
const CONCURRENT_DELETES: usize = 32;
/// Limit on doublings of the upload timeout.
const MAX_DOUBLINGS: u32 = 6;

/// State that only remote stores have.
pub(crate) struct RemoteStorage {
    pub hedge: ReadHedger,
    pub transport: TransportLayer,
    /// Without timeout and retry: each upload adds its own.
    pub operator: opendal::Operator,
    /// Uploads that timed out. Each halves the assumed bandwidth, so uploads finish over slower
    /// links too.
    timeouts: AtomicU32,
}

impl RemoteStorage {
    pub(crate) fn new(operator: opendal::Operator, transport: TransportLayer) -> Self {
        RemoteStorage {
            hedge: ReadHedger::default(),
            transport,
            operator,
            timeouts: AtomicU32::new(0),
        }
    }

    /// The timeout of each request of an upload. Its parts share the link.
    fn upload_timeout(&self, bytes: usize) -> Duration {
        let seconds = (bytes.min(PART_BYTES * CONCURRENT_PARTS) / SLOW_BYTES_PER_SECOND) as u64;
        TIMEOUT
            + Duration::from_secs(
                seconds << self.timeouts.load(Ordering::Relaxed).min(MAX_DOUBLINGS),
            )
    }
}

impl ObjectStorage {
    /// Whether the store is behind a network.
    pub fn is_remote(&self) -> bool {
        self.remote.is_some()
    }

    /// Takes the code paths of a remote store, for tests.
    pub fn as_if_remote(&self) -> Self {
        ObjectStorage {
            remote: Some(Arc::new(RemoteStorage::new(
                self.operator.clone(),
                TransportLayer::default(),
            ))),
            ..self.clone()
        }
    }

    /// All zero for a local store.
    pub fn request_stats(&self) -> RequestStats {
        self.remote.as_ref().map(|remote| remote.transport.stats()).unwrap_or_default()
    }

    /// Deletes objects, in batches where the store has them. Missing objects are fine.
    pub async fn delete_all(&self, names: &[String]) -> Result<()> {
        self.check_writable()?;
        if self.is_remote() && names.len() > 1 {
            self.fail("objects.delete", &names[0])?;
            let batch = async {
                self.operator
                    .delete_iter(names.to_vec())
                    .await
                    .map_err(|e| failure::map("delete", &names[0], e))
            };
            let result = crate::request("delete", &names[0], Box::pin(batch)).await;
            crate::observe("delete", 0, &result);
            // Some S3-compatible servers lack batches, and each says so in its own way.
            if result.is_ok() {
                return Ok(());
            }
        }
        let concurrency = if self.is_remote() { CONCURRENT_DELETES } else { 1 };
        futures::stream::iter(0..names.len())
            .map(Ok)
            .try_for_each_concurrent(concurrency, |at| self.delete(&names[at]))
            .await
    }

    async fn upload_parts(
        &self,
        operator: &opendal::Operator,
        name: &str,
        bytes: &Bytes,
    ) -> Result<()> {
        let failed = |error: opendal::Error| match error.kind() {
            // NoSuchUpload: it was completed or has expired. Another upload can succeed.
            opendal::ErrorKind::NotFound => Error::unavailable(format!(
                "the multipart upload of object \"{name}\" no longer exists"
            )),
            _ => failure::map("write", name, error),
        };
        let mut writer = operator
            .writer_with(name)
            .chunk(PART_BYTES)
            .concurrent(CONCURRENT_PARTS)
            .await
            .map_err(failed)?;
        let written = match writer.write(bytes.clone()).await {
            Ok(()) => writer.close().await.map(drop),
            failed => failed,
        };
        let Err(error) = written else { return Ok(()) };
        // If the reply to CompleteMultipartUpload is lost, its retry fails although the object
        // exists.
        if self.holds(name, bytes).await {
            return Ok(());
        }
        // Uploaded parts are billed until aborted. If the abort fails, the bucket's lifecycle rules
        // remove them.
        writer.abort().await.ok();
        Err(failed(error))
    }

    /// Whether an object has this size and this beginning. Only backups reuse names, and they begin
    /// with a checksum.
    async fn holds(&self, name: &str, bytes: &Bytes) -> bool {
        let head = bytes.slice(..bytes.len().min(4096));
        matches!(self.stat(name).await, Ok(Some(info)) if info.size_bytes == bytes.len() as u64)
            && self.get_range(name, 0..head.len() as u64).await.is_ok_and(|stored| stored == head)
    }

    pub(crate) async fn upload(
        &self,
        remote: &RemoteStorage,
        name: &str,
        bytes: Bytes,
    ) -> Result<()> {
        let (timeout, start) = (remote.upload_timeout(bytes.len()), eddyline_env::clock::now());
        let operator = with_retries(remote.operator.clone(), timeout);
        let written = if bytes.len() <= PART_BYTES {
            operator
                .write(name, bytes.clone())
                .await
                .map(drop)
                .map_err(|e| failure::map("write", name, e))
        } else {
            self.upload_parts(&operator, name, &bytes).await
        };
        match &written {
            Err(_) if timeout > TIMEOUT && start.elapsed() >= timeout => {
                remote.timeouts.fetch_add(1, Ordering::Relaxed);
            }
            Ok(()) if bytes.len() > PART_BYTES && start.elapsed() < TIMEOUT => {
                remote.timeouts.store(0, Ordering::Relaxed)
            }
            _ => {}
        }
        written
    }
}
