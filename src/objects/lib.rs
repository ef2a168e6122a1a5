//! Object stores: URLs, operators, durability, retry, timeout and concurrency layers, metrics. The
//! sole home of opendal.
//!
//! Reading order: [`url`] (which store a URL names), [`durable`] (what a local filesystem needs
//! beyond a write), [`remote`] (what a store behind a network needs), this file (the handle),
//! [`ranges`] and [`disk_cache`] (remote reads), [`transport`] and [`limiter`] (throttling).
//! Objects are written once under unique names and never changed, so nothing here locks or
//! overwrites.

mod disk_cache;
mod durable;
mod failure;
mod faults;
mod hedge;
mod http_client;
mod limiter;
mod local;
mod ranges;
mod read_only;
mod remote;
mod service;
mod signer;
mod streaming;
mod temporary;
mod transport;
mod url;

pub use disk_cache::DiskCacheStats;
pub use http_client::{HttpClient, HttpFailure, HttpResponse, HttpSettings};
pub use local::{LocalFile, raise_open_file_limit};
pub use service::CloudService;
pub use signer::{AwsKeys, AwsSignature, AwsSigner};
pub use temporary::TemporaryFile;
pub use transport::RequestStats;
pub use url::{check_store_host, install_tls, url_options};

use bytes::Bytes;
use eddyline_env::{failpoint, simulation, spawn};
use eddyline_types::{Error, ErrorCause, Result};
use faults::{FaultInjector, RequestFault, failed};
use futures::FutureExt;
use futures::future::try_join_all;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use tokio_util::task::AbortOnDropHandle;

/// An object store below a root. Cheap to clone.
#[derive(Clone)]
pub struct ObjectStorage {
    operator: opendal::Operator,
    /// The local directory, if the store is one: what was written must be made durable by us.
    directory: Option<Arc<durable::DurableDirectory>>,
    /// Only for stores behind a network.
    remote: Option<Arc<remote::RemoteStorage>>,
    cache: Option<Arc<disk_cache::DiskCache>>,
    is_read_only: bool,
    /// Names this store in fail points (`objects.put@label`), so that a test can make one of
    /// several stores fail.
    label: Arc<str>,
    /// Only in tests.
    faults: Option<Arc<FaultInjector>>,
}

impl fmt::Debug for ObjectStorage {
    // The operator's own output may hold credentials one day; the label never does.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Objects({})", self.label)
    }
}

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectInfo {
    /// Name below the root.
    pub name: String,
    pub size_bytes: u64,
    /// Milliseconds since the Unix epoch, 0 if the store does not tell.
    pub modified_ms: u64,
}

impl ObjectStorage {
    fn over(operator: opendal::Operator, label: &str) -> Self {
        ObjectStorage {
            operator,
            directory: None,
            remote: None,
            cache: None,
            is_read_only: false,
            label: label.into(),
            faults: None,
        }
    }

    /// Opens `fs:///dir`, a plain path, `memory://label`, or the URL of a [`CloudService`] such as
    /// `s3://bucket/prefix?region=..`. A local directory is created if it is missing; each
    /// `memory://` is a store of its own. Nothing is requested from a remote store.
    pub fn open(url: &str) -> Result<Self> {
        url::open(url)
    }

    /// Writes a new object durably (on a filesystem: fsync of file and directory). Never
    /// overwrites: names are unique.
    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<()> {
        self.check_writable()?;
        let size = bytes.len() as u64;
        let result = request("write", name, self.put_inner(name, bytes).boxed()).await;
        observe("put", size, &result);
        result
    }

    /// Writes a small object durably, unless there is one of that name. Returns whether it did.
    pub async fn put_if_absent(&self, name: &str, bytes: Bytes) -> Result<bool> {
        self.check_writable()?;
        let Some(directory) = &self.directory else {
            return match self.operator.write_with(name, bytes).if_not_exists(true).await {
                Ok(_) => Ok(true),
                Err(e) if e.kind() == opendal::ErrorKind::ConditionNotMatch => Ok(false),
                Err(e) => Err(failure::map("write", name, e)),
            };
        };
        let is_new = directory.write_if_absent(name, bytes).await?;
        directory.sync_parents(name).await.map(|()| is_new)
    }

    async fn put_inner(&self, name: &str, bytes: Bytes) -> Result<()> {
        self.fail("objects.put", name)?;
        let fault = self.fault().await;
        let written = match (fault, &self.faults) {
            (Some(RequestFault::Refused), _) => return Err(failed("put", name)),
            (Some(RequestFault::Truncated), Some(faults)) => {
                faults.corrupt_response(RequestFault::Truncated, bytes)
            }
            _ => bytes,
        };
        match (&self.directory, &self.remote) {
            (Some(directory), _) => directory.write(name, written).await?,
            (None, Some(remote)) => self.upload(remote, name, written).await?,
            (None, None) => drop(
                self.operator
                    .write(name, written)
                    .await
                    .map_err(|e| failure::map("write", name, e))?,
            ),
        }
        if let (Some(faults), Some(_)) = (&self.faults, &self.directory) {
            faults.renamed(name);
        }
        if let Some(RequestFault::ResponseLost | RequestFault::Truncated) = fault {
            return Err(failed("put", name));
        }
        self.fail("objects.put.sync", name)?;
        if let Some(directory) = &self.directory {
            directory.sync_parents(name).await?;
        }
        self.fail("objects.put.done", name)
    }

    // Read futures are boxed, to keep deeply nested future types out of all callers.

    /// Reads a range. A range beyond the end of the object is an error.
    pub async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes> {
        let wanted = range.end.saturating_sub(range.start);
        let result = match &self.remote {
            Some(remote) => {
                // A request holds a permit and may hold the rate limiter, so it must finish even if
                // its caller is no longer polled.
                let (objects, remote, object) = (self.clone(), remote.clone(), name.to_owned());
                let read = async move {
                    remote
                        .hedge
                        .read(|| objects.get_range_inner(&object, range.clone()).boxed())
                        .await
                };
                let ended = |e| {
                    Err(Error::internal(format!(
                        "the task that reads object \"{name}\" ended: {e}"
                    )))
                };
                AbortOnDropHandle::new(spawn::task("object-read", read)).await.unwrap_or_else(ended)
            }
            None => request("read", name, self.get_range_inner(name, range).boxed()).await,
        };
        observe("get", wanted, &result);
        result
    }

    async fn get_range_inner(&self, name: &str, range: Range<u64>) -> Result<Bytes> {
        self.fail("objects.get", name)?;
        let wanted = range.end.saturating_sub(range.start);
        let fault = self.fault().await;
        let bytes = match &self.directory {
            Some(directory) => local::read(directory.path(name), name, vec![range])
                .await?
                .pop()
                .unwrap_or_default(),
            None => self
                .operator
                .read_with(name)
                .range(range)
                .await
                .map_err(|e| failure::map("read", name, e))?
                .to_bytes(),
        };
        let bytes = self.corrupt_response(fault, name, bytes)?;
        if bytes.len() as u64 != wanted {
            return Err(Error::unavailable(format!(
                "object \"{name}\": asked for {wanted} bytes, got {}",
                bytes.len()
            )));
        }
        Ok(bytes)
    }

    /// Reads ranges of an object concurrently, through the disk cache. The caller verifies them,
    /// and sets `again` after a corrupt read.
    pub async fn get_ranges(
        &self,
        name: &str,
        size_bytes: u64,
        ranges: Vec<Range<u64>>,
        again: bool,
    ) -> Result<Vec<Bytes>> {
        match (&self.directory, &self.faults) {
            _ if self.is_remote() => {
                self.get_remote_ranges(name, size_bytes, ranges, again).boxed().await
            }
            (Some(directory), None) if ranges.len() > 1 => {
                self.fail("objects.get", name)?;
                let wanted = ranges.iter().map(|range| range.end - range.start).sum();
                let result = local::read(directory.path(name), name, ranges).await;
                observe("get", wanted, &result);
                result
            }
            _ => {
                try_join_all(ranges.into_iter().map(|range| self.get_range(name, range).boxed()))
                    .await
            }
        }
    }

    /// Opens an object for [`ObjectStorage::get_resident`]. `None`: the store is not local, or too
    /// many files are open.
    pub async fn open_local(&self, name: &str) -> Option<LocalFile> {
        let directory = self
            .directory
            .as_ref()
            .filter(|_| self.faults.is_none() && !self.is_remote() && !simulation::is_on())?;
        LocalFile::open(directory.path(name)).await
    }

    /// Reads ranges from the operating system's page cache, on the caller's thread. `None`: the
    /// read would block.
    pub fn get_resident(
        &self,
        name: &str,
        file: &LocalFile,
        ranges: &[Range<u64>],
    ) -> Result<Option<Vec<Bytes>>> {
        let Some(read) =
            ranges.iter().map(|range| file.read_resident(range)).collect::<Option<Vec<Bytes>>>()
        else {
            return Ok(None);
        };
        let result = self.fail("objects.get", name);
        observe("get", read.iter().map(|bytes| bytes.len() as u64).sum(), &result);
        result.map(|()| Some(read))
    }

    /// Reads a whole object.
    pub async fn get(&self, name: &str) -> Result<Bytes> {
        let result = async {
            self.fail("objects.get", name)?;
            let fault = self.fault().await;
            let bytes = self
                .operator
                .read(name)
                .await
                .map_err(|e| failure::map("read", name, e))?
                .to_bytes();
            self.corrupt_response(fault, name, bytes)
        };
        let result = request("read", name, result.boxed()).await;
        observe("get", result.as_ref().map_or(0, |b| b.len() as u64), &result);
        result
    }

    /// Size and age of one object; `None` if it is not there.
    pub async fn stat(&self, name: &str) -> Result<Option<ObjectInfo>> {
        request("stat", name, self.stat_inner(name).boxed()).await
    }

    async fn stat_inner(&self, name: &str) -> Result<Option<ObjectInfo>> {
        let result = match self.operator.stat(name).await {
            Ok(metadata) if metadata.is_file() => Ok(Some(info(name, &metadata))),
            Ok(_) => Ok(None),
            Err(e) if e.kind() == opendal::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(self.explain_failed_stat(name, e).await),
        };
        observe("stat", 0, &result);
        result
    }

    /// The response to a HEAD request has no body, so a GET is needed to learn why it was rejected.
    async fn explain_failed_stat(&self, name: &str, error: opendal::Error) -> Error {
        let kind = error.kind();
        let error = failure::map("stat", name, error);
        if !error.is_caused_by(ErrorCause::RequestRejected) {
            return error;
        }
        match self.operator.read_with(name).range(0..1).await {
            Err(explained) if explained.kind() == kind => {
                let explained = failure::map("stat", name, explained);
                if explained.is_caused_by(ErrorCause::RequestRejected) { explained } else { error }
            }
            _ => error,
        }
    }

    /// All objects whose name starts with `prefix` (a folder with a trailing slash, or empty for
    /// all), recursively, by name.
    pub async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>> {
        let result = request("list", prefix, self.list_inner(prefix, true).boxed()).await;
        observe("list", 0, &result);
        result
    }

    pub(crate) async fn list_inner(
        &self,
        prefix: &str,
        recursive: bool,
    ) -> Result<Vec<ObjectInfo>> {
        self.fail("objects.list", prefix)?;
        let entries = match self.operator.list_with(prefix).recursive(recursive).await {
            Ok(entries) => entries,
            Err(e)
                if e.kind() == opendal::ErrorKind::NotFound && !failure::is_missing_bucket(&e) =>
            {
                return Ok(vec![]);
            }
            Err(e) => return Err(failure::map("list", prefix, e)),
        };
        let mut found = Vec::with_capacity(entries.len());
        for entry in entries {
            if entry.path().starts_with(durable::TEMPORARY) || entry.path().ends_with('/') {
                continue;
            }
            // The filesystem's listing gives names only. An object may go away between the listing
            // and this request.
            if entry.metadata().last_modified().is_some() {
                found.push(info(entry.path(), entry.metadata()));
            } else if let Some(object) = self.stat_inner(entry.path()).await? {
                found.push(object);
            }
        }
        found.sort_by(|a, b| a.name.cmp(&b.name));
        match (self.fault().await, &self.faults) {
            (Some(RequestFault::Refused | RequestFault::ResponseLost), _) => {
                Err(failed("listing", prefix))
            }
            (Some(_), Some(faults)) => Ok(found.into_iter().filter(|_| faults.keeps()).collect()),
            _ => Ok(found),
        }
    }

    /// Deletes; a missing object is fine.
    pub async fn delete(&self, name: &str) -> Result<()> {
        self.check_writable()?;
        let result = async {
            self.fail("objects.delete", name)?;
            let fault = self.fault().await;
            if fault == Some(RequestFault::Refused) {
                return Err(failed("deletion", name));
            }
            self.operator.delete(name).await.map_err(|e| failure::map("delete", name, e))?;
            if fault.is_some() { Err(failed("deletion", name)) } else { Ok(()) }
        };
        let result = request("delete", name, result.boxed()).await;
        observe("delete", 0, &result);
        result
    }

    /// Exercises every operation on a small object, so that wrong credentials, buckets or
    /// permissions fail at startup.
    pub async fn probe(&self) -> Result<()> {
        let name = format!("probe/{:016x}", eddyline_env::random::next_u64());
        let bytes = Bytes::from_static(b"eddyline");
        self.put(&name, bytes.clone()).await?;
        let (read, listed, _) = futures::future::join3(
            self.get(&name),
            self.list("probe/"),
            self.probe_conditional_write(&name, bytes.clone()),
        )
        .await;
        self.delete(&name).await?;
        if read? != bytes {
            return Err(Error::corruption(
                "the object store returned different data than was written",
            ));
        }
        if !listed?.iter().any(|o| o.name == name) {
            return Err(Error::corruption(
                "the object store does not list an object that was written",
            ));
        }
        Ok(())
    }

    /// Checks that a remote store refuses to create an object that exists. See
    /// [`RequestStats::lacks_conditional_writes`]. `None`: that is unknown.
    pub async fn probe_conditional_write(&self, existing: &str, bytes: Bytes) -> Option<bool> {
        let remote = self.remote.as_ref()?;
        // Retries would turn a temporary error, which proves nothing, into a persistent one.
        let write = remote.operator.write_with(existing, bytes).if_not_exists(true).into_future();
        let is_supported = match eddyline_env::clock::timeout(url::TIMEOUT, write).await {
            Some(Ok(_)) => false,
            Some(Err(error)) if !error.is_temporary() => {
                error.kind() == opendal::ErrorKind::ConditionNotMatch
            }
            _ => return None,
        };
        remote.transport.set_conditional_writes(is_supported);
        if !is_supported {
            tracing::warn!(
                bucket = &*self.label,
                "the object store lacks conditional writes; state is safe, but a file sink into \
                 it may repeat rows after a failover"
            );
        }
        Some(is_supported)
    }

    async fn fault(&self) -> Option<RequestFault> {
        match &self.faults {
            Some(faults) => faults.next().await,
            None => None,
        }
    }

    /// Applies an injected fault to a response.
    fn corrupt_response(
        &self,
        fault: Option<RequestFault>,
        name: &str,
        bytes: Bytes,
    ) -> Result<Bytes> {
        match (fault, &self.faults) {
            (Some(RequestFault::Refused | RequestFault::ResponseLost), _) => {
                Err(failed("reading", name))
            }
            (Some(fault), Some(faults)) => Ok(faults.corrupt_response(fault, bytes)),
            _ => Ok(bytes),
        }
    }

    /// Fail points: `point` is for all stores, `point@label` for one.
    fn fail(&self, point: &str, name: &str) -> Result<()> {
        if failpoint::hit(point) || failpoint::hit_labelled(point, &self.label) {
            return Err(Error::unavailable(format!("object \"{name}\": fail point {point}")));
        }
        Ok(())
    }
}

/// In a simulation, a request and its reply may each be delayed or lost.
async fn request<T>(
    operation: &str,
    name: &str,
    work: futures::future::BoxFuture<'_, Result<T>>,
) -> Result<T> {
    let lost = |error| failure::map_io(operation, name.as_ref(), error);
    simulation::fault_point("store.request").await.map_err(lost)?;
    let result = work.await;
    simulation::fault_point("store.reply").await.map_err(lost)?;
    result
}

fn info(name: &str, metadata: &opendal::Metadata) -> ObjectInfo {
    let modified_ms =
        metadata.last_modified().map_or(0, |t| t.into_inner().as_millisecond().max(0) as u64);
    ObjectInfo { name: name.to_owned(), size_bytes: metadata.content_length(), modified_ms }
}

fn observe<T>(operation: &'static str, bytes: u64, result: &Result<T>) {
    let outcome = if result.is_ok() { "ok" } else { "error" };
    metrics::counter!("eddyline_object_store_requests_total", "operation" => operation, "outcome" => outcome).increment(1);
    if result.is_ok() && bytes > 0 {
        metrics::counter!("eddyline_object_store_bytes_total", "operation" => operation)
            .increment(bytes);
    }
}
