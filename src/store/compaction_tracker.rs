//! Records of recent compactions, and requests for a full compaction.

use crate::picker;
use crate::store::Store;
use eddyline_protocol::SstInfo;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

const MAX_RECORDS: usize = 256;

/// The number and total size of some files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileSetSize {
    pub files: u64,
    pub bytes: u64,
}

impl FileSetSize {
    pub(crate) fn of<'a>(files: impl IntoIterator<Item = &'a SstInfo>) -> Self {
        files
            .into_iter()
            .fold(FileSetSize::default(), |size, file| FileSetSize { files: size.files + 1, bytes: size.bytes + file.size_bytes })
    }
}

/// One compaction of this process.
#[derive(Clone, Copy, Debug)]
pub struct CompactionRecord {
    /// Milliseconds since the Unix epoch.
    pub finished_ms: u64,
    /// From picking the inputs to writing the last output.
    pub duration: Duration,
    /// The output level.
    pub level: u32,
    pub input: FileSetSize,
    pub output: FileSetSize,
}

/// Recent compactions and pending full compaction requests.
#[derive(Default)]
pub(crate) struct CompactionTracker {
    newest: Mutex<VecDeque<CompactionRecord>>,
    /// Number of waiting callers of [`Store::compact_all`].
    full_requests: AtomicUsize,
    /// Those callers wait for the flush of the memtable's blocks below this sequence number.
    flush_below: AtomicU64,
}

impl CompactionTracker {
    pub(crate) fn record(&self, compaction: CompactionRecord) {
        let mut newest = self.newest.lock();
        newest.truncate(MAX_RECORDS - 1);
        newest.push_front(compaction);
    }

    pub(crate) fn is_flush_requested(&self, block: u64) -> bool {
        block < self.flush_below.load(Ordering::Relaxed)
    }

    pub(crate) fn is_full_requested(&self) -> bool {
        self.full_requests.load(Ordering::Relaxed) > 0
    }
}

/// Requests a full compaction until it is dropped.
struct FullCompactionRequest<'a>(&'a AtomicUsize);

impl<'a> FullCompactionRequest<'a> {
    fn new(full_requests: &'a AtomicUsize) -> Self {
        full_requests.fetch_add(1, Ordering::Relaxed);
        FullCompactionRequest(full_requests)
    }
}

impl Drop for FullCompactionRequest<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Store {
    /// The newest compactions of this process, newest first.
    pub fn compactions(&self) -> Vec<CompactionRecord> {
        self.inner.compactions.newest.lock().iter().copied().collect()
    }

    /// Requests that all committed data be merged into one run, without deleted and superseded rows, and waits until
    /// [`Store::compact_once`] has done so. Dropping the future withdraws the request.
    pub async fn compact_all(&self) {
        let mut versions = self.versions();
        let logged = || self.inner.levels().version.memtable.sequence();
        let end = logged().end;
        self.inner.compactions.flush_below.fetch_max(end, Ordering::Relaxed);
        while logged().start < end && versions.changed().await.is_ok() {}
        let _request = FullCompactionRequest::new(&self.inner.compactions.full_requests);
        let newest = self.snapshot().version().files().map(|f| f.epochs.1).max().unwrap_or_default();
        while !picker::is_one_run(self.snapshot().version(), newest) {
            if versions.changed().await.is_err() {
                return;
            }
        }
    }
}
