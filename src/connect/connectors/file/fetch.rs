//! Object store requests that retry through outages.

use crate::access::AccessPolicy;
use bytes::Bytes;
use eddyline_env::backoff::Backoff;
use eddyline_objects::ObjectStorage;
use eddyline_types::{ErrorKind, Result};
use std::future::Future;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

const BACKOFF: Backoff = Backoff::from_millis(200, 10_000);

/// A source's object store and its current outage, if any.
#[derive(Clone)]
pub(crate) struct SourceStore {
    pub(crate) objects: ObjectStorage,
    pub(crate) outage: Arc<parking_lot::Mutex<Option<String>>>,
    /// The access policy, for the local filesystem.
    access: Option<Arc<AccessPolicy>>,
    /// Whether requests wait for the end of an outage, as those of a job do.
    pub(super) is_patient: bool,
    pub(super) date_orders: Arc<parking_lot::Mutex<super::date_order::KnownDateOrders>>,
}

impl SourceStore {
    pub(crate) fn open(url: &str, access: &AccessPolicy) -> Result<Self> {
        let access = url.starts_with("fs:").then(|| Arc::new(access.clone()));
        Ok(SourceStore { access, ..SourceStore::of(ObjectStorage::open_to_read(url)?) })
    }

    pub(super) fn of(objects: ObjectStorage) -> Self {
        SourceStore {
            objects,
            outage: Default::default(),
            access: None,
            is_patient: true,
            date_orders: Default::default(),
        }
    }

    /// Rejects a link to a file that sources may not read.
    pub(crate) fn check(&self, name: &str) -> Result<()> {
        self.access.as_ref().map_or(Ok(()), |access| access.check_file(&Path::new("/").join(name)))
    }
}

/// Retries a request indefinitely while the store is unavailable.
pub(crate) async fn retry_while_unavailable<T, F: Future<Output = Result<T>>>(
    store: &SourceStore,
    what: &str,
    mut request: impl FnMut() -> F,
) -> Result<T> {
    let mut backoff = BACKOFF;
    loop {
        let answer = request().await;
        *store.outage.lock() = answer.as_ref().err().map(|error| format!("{what}: {error}"));
        match answer {
            Err(e) if e.kind() == ErrorKind::Unavailable && store.is_patient => {
                tracing::warn!(
                    error = crate::common::redact::for_log(&e),
                    "{what}: object store unavailable; retrying"
                );
                backoff.pause().await;
            }
            answer => return answer,
        }
    }
}

/// A byte range of an object, or why it is no longer available.
pub(crate) enum FetchedRange {
    Bytes(Bytes),
    Gone(&'static str),
}

/// Reads a range that existed when the object was listed.
pub(crate) async fn fetch(
    store: &SourceStore,
    name: &str,
    range: Range<u64>,
) -> Result<FetchedRange> {
    if range.is_empty() {
        return Ok(FetchedRange::Bytes(Bytes::new()));
    }
    let objects = &store.objects;
    retry_while_unavailable(store, "reading a file", || async {
        if store.check(name).is_err() {
            return Ok(FetchedRange::Gone(
                "the file became a link to one that sources may not read",
            ));
        }
        match objects.get_range(name, range.clone()).await {
            Ok(bytes) => Ok(FetchedRange::Bytes(bytes)),
            Err(e) => match objects.stat(name).await? {
                None => Ok(FetchedRange::Gone("the file vanished while it was read")),
                Some(info) if info.size_bytes < range.end => {
                    Ok(FetchedRange::Gone("the file became shorter while it was read"))
                }
                Some(_) => Err(e),
            },
        }
    })
    .await
}
