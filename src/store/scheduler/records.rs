//! Records of recent compactions.

use eddyline_protocol::SstInfo;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::time::Duration;

const MAX_RECORDS: usize = 256;

/// The number and total size of some files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSetSize {
    pub files: u64,
    pub bytes: u64,
}

impl FileSetSize {
    pub(crate) fn of<'a>(files: impl IntoIterator<Item = &'a SstInfo>) -> Self {
        files.into_iter().fold(FileSetSize::default(), |size, file| FileSetSize {
            files: size.files + 1,
            bytes: size.bytes + file.size_bytes,
        })
    }
}

/// One subcompaction that this process ran.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CompactionRecord {
    /// Milliseconds since the Unix epoch.
    pub finished_ms: u64,
    /// From opening the inputs to writing the last output.
    pub duration: Duration,
    /// The output level.
    pub level: u32,
    pub input: FileSetSize,
    pub output: FileSetSize,
}

#[derive(Default)]
pub(crate) struct CompactionLog(pub Mutex<VecDeque<CompactionRecord>>);

impl CompactionLog {
    pub(crate) fn record(&self, compaction: CompactionRecord) {
        metrics::counter!("eddyline_store_compaction_read_bytes_total")
            .increment(compaction.input.bytes);
        metrics::counter!("eddyline_store_compaction_written_bytes_total")
            .increment(compaction.output.bytes);
        let mut newest = self.0.lock();
        newest.truncate(MAX_RECORDS - 1);
        newest.push_front(compaction);
    }
}
