//! Records of recent compactions, and requests for a full compaction.

use crate::picker;
use crate::store::Store;
use eddyline_protocol::SstInfo;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const REMEMBERED: usize = 256;

/// The number and total size of some files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub files: u64,
    pub bytes: u64,
}

impl Size {
    pub(crate) fn of<'a>(files: impl IntoIterator<Item = &'a SstInfo>) -> Self {
        files.into_iter().fold(Size::default(), |size, file| Size { files: size.files + 1, bytes: size.bytes + file.size_bytes })
    }
}

/// One compaction of this process.
#[derive(Clone, Copy, Debug)]
pub struct Compaction {
    /// Milliseconds since the Unix epoch.
    pub finished_ms: u64,
    /// From picking the inputs to writing the last output.
    pub duration: Duration,
    /// The output level.
    pub level: u32,
    pub input: Size,
    pub output: Size,
}

/// Recent compactions and pending full compaction requests.
#[derive(Default)]
pub(crate) struct Compactions {
    newest: Mutex<VecDeque<Compaction>>,
    /// Number of waiting callers of [`Store::compact_all`].
    wishes: AtomicUsize,
}

impl Compactions {
    pub(crate) fn record(&self, compaction: Compaction) {
        let mut newest = self.newest.lock();
        newest.truncate(REMEMBERED - 1);
        newest.push_front(compaction);
    }

    pub(crate) fn all_wanted(&self) -> bool {
        self.wishes.load(Ordering::Relaxed) > 0
    }
}

/// Requests a full compaction until it is dropped.
struct Wish<'a>(&'a AtomicUsize);

impl<'a> Wish<'a> {
    fn new(wishes: &'a AtomicUsize) -> Self {
        wishes.fetch_add(1, Ordering::Relaxed);
        Wish(wishes)
    }
}

impl Drop for Wish<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Store {
    /// The newest compactions of this process, newest first.
    pub fn compactions(&self) -> Vec<Compaction> {
        self.inner.compactions.newest.lock().iter().copied().collect()
    }

    /// Requests that all committed data be merged into one run, without deleted and superseded rows, and waits until
    /// [`Store::compact_once`] has done so. Dropping the future withdraws the request.
    pub async fn compact_all(&self) {
        let _wish = Wish::new(&self.inner.compactions.wishes);
        let mut versions = self.versions();
        let newest = self.snapshot().version().files().map(|f| f.epochs.1).max().unwrap_or_default();
        while !picker::is_one_run(self.snapshot().version(), newest) {
            if versions.changed().await.is_err() {
                return;
            }
        }
    }
}
