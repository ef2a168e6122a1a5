//! The Raft log as openraft sees it.
//!
//! All writes go through one thread, in order. Entries are readable from memory as soon as `append`
//! returns. The log in memory is bounded by the snapshot policy.

use super::TypeConfig;
use super::log_files::{LogEntry, LogWriteResult, RaftLogCache, RaftLogFiles, SNAPSHOT, VOTE};
use super::wal::EncodedEntries;
use eddyline_env::simulation;
use eddyline_protocol::codec;
use eddyline_types::{Error, Result};
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, LogId, LogState, RaftLogReader, StorageError, StorageIOError, Vote};
use parking_lot::Mutex;
use std::fmt::Debug;
use std::ops::RangeBounds;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// A follower gets about this much at a time, because a request times out after one heartbeat
/// interval.
const REPLICATION_BYTES: usize = 256 << 10;
/// Writes that may wait for the disk.
const WRITE_QUEUE_CAPACITY: usize = 64;

type StorageResult<T> = std::result::Result<T, StorageError<u64>>;

enum RaftLogWrite {
    Append { entries: EncodedEntries, done: LogFlushed<TypeConfig> },
    Truncate { from: u64, done: WriteAckSender },
    Purge { upto: u64, id: Vec<u8>, done: WriteAckSender },
    Put { key: &'static str, value: Vec<u8>, done: WriteAckSender },
    EnableWal,
    Close { done: WriteAckSender },
}

type WriteAckSender = oneshot::Sender<std::io::Result<()>>;

/// The durable log. Clones share it.
#[derive(Clone)]
pub(super) struct LogStore {
    cached: Arc<Mutex<RaftLogCache>>,
    writer: RaftLogWriter,
}

/// Handle of the writer thread.
#[derive(Clone)]
pub(super) struct RaftLogWriter(mpsc::Sender<RaftLogWrite>);

impl LogStore {
    /// Opens or creates the file; returns the log and the bytes of the current snapshot. Blocks.
    pub fn open(path: &Path) -> Result<(Self, Option<Vec<u8>>)> {
        let (files, cached, snapshot) = RaftLogFiles::open(path)?;
        let (sender, receiver) = mpsc::channel(WRITE_QUEUE_CAPACITY);
        eddyline_env::spawn::dedicated("meta-log", write_loop(files, receiver))
            .map_err(|e| Error::internal(format!("cannot start the meta log's thread: {e}")))?;
        Ok((
            LogStore { cached: Arc::new(Mutex::new(cached)), writer: RaftLogWriter(sender) },
            snapshot,
        ))
    }

    /// For the state machine's snapshots.
    pub fn writer(&self) -> RaftLogWriter {
        self.writer.clone()
    }

    pub fn last_log_id(&self) -> Option<LogId<u64>> {
        let cached = self.cached.lock();
        cached.entries.last_key_value().map(|(_, e)| e.log_id).or(cached.purged)
    }

    /// Nothing was ever written.
    pub fn is_empty(&self) -> bool {
        let cached = self.cached.lock();
        cached.entries.is_empty() && cached.vote.is_none() && cached.purged.is_none()
    }
}

/// The writer thread: ends when it is told to or all handles are gone.
async fn write_loop(mut files: RaftLogFiles, mut queue: mpsc::Receiver<RaftLogWrite>) {
    let mut may_use_wal = false;
    while let Some(write) = queue.recv().await {
        match write {
            RaftLogWrite::Close { done } => {
                queue.close();
                return finish(done, files.close());
            }
            RaftLogWrite::Append { entries, done } => {
                if eddyline_env::failpoint::hit("meta.log_append") {
                    done.log_io_completed(Err(std::io::Error::other("fail point meta.log_append")));
                    continue;
                }
                let start = eddyline_env::clock::now();
                let result = with_simulated_faults(|| files.append(entries, may_use_wal)).await;
                // Durable, but not yet acknowledged.
                eddyline_env::failpoint::hit("meta.log_appended");
                let elapsed = start.elapsed();
                done.log_io_completed(result.map_err(std::io::Error::other));
                metrics::histogram!("eddyline_raft_log_append_seconds").record(elapsed);
            }
            RaftLogWrite::Truncate { from, done } => finish(done, files.truncate(from)),
            RaftLogWrite::Purge { upto, id, done } => finish(done, files.purge(upto, &id)),
            RaftLogWrite::Put { key, value, done } => {
                finish(done, with_simulated_faults(|| files.put(key, &value)).await)
            }
            RaftLogWrite::EnableWal => may_use_wal = true,
        }
    }
}

/// In a simulation a write may be slow, and may fail before or after it reaches the disk.
async fn with_simulated_faults(write: impl FnOnce() -> LogWriteResult) -> LogWriteResult {
    simulation::fault_point("log.write").await?;
    write()?;
    Ok(simulation::fault_point("log.fsync").await?)
}

fn finish(done: WriteAckSender, result: LogWriteResult) {
    // The receiver may have given up; the write stands.
    let _ = done.send(result.map_err(std::io::Error::other));
}

impl RaftLogWriter {
    async fn run(&self, write: impl FnOnce(WriteAckSender) -> RaftLogWrite) -> std::io::Result<()> {
        let (done, wait) = oneshot::channel();
        let gone = || std::io::Error::other("the meta log's thread has ended");
        self.0.send(write(done)).await.map_err(|_| gone())?;
        // No timeout: nothing can proceed until the write completes or fails.
        wait.await.map_err(|_| gone())?
    }

    /// Lets later appends use the write-ahead log. `false`: the queue is full.
    pub fn try_enable_wal(&self) -> bool {
        self.0.try_send(RaftLogWrite::EnableWal).is_ok()
    }

    /// Closes the file; later writes fail.
    pub async fn close(&self) {
        if let Err(error) = self.run(|done| RaftLogWrite::Close { done }).await {
            tracing::debug!(%error, "could not close the meta log");
        }
    }

    /// Makes a snapshot the current one, durably.
    pub async fn put_snapshot(&self, bytes: Vec<u8>) -> std::io::Result<()> {
        if eddyline_env::failpoint::hit("meta.snapshot") {
            return Err(std::io::Error::other("fail point meta.snapshot"));
        }
        self.run(|done| RaftLogWrite::Put { key: SNAPSHOT, value: bytes, done }).await
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> StorageResult<Vec<LogEntry>> {
        Ok(self.cached.lock().entries.range(range).map(|(_, e)| e.clone()).collect())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> StorageResult<Vec<LogEntry>> {
        let mut bytes = 0;
        let fits = |entry: &&LogEntry| {
            let has_room = bytes < REPLICATION_BYTES;
            bytes += if let openraft::EntryPayload::Normal(command) = &entry.payload {
                command.0.len()
            } else {
                0
            };
            has_room
        };
        Ok(self
            .cached
            .lock()
            .entries
            .range(start..end)
            .map(|(_, entry)| entry)
            .take_while(fits)
            .cloned()
            .collect())
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> StorageResult<LogState<TypeConfig>> {
        let last_purged_log_id = self.cached.lock().purged;
        Ok(LogState { last_purged_log_id, last_log_id: self.last_log_id() })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> StorageResult<()> {
        let value =
            codec::encode(vote).map_err(|e| StorageIOError::write_vote(AnyError::new(&e)))?;
        self.writer
            .run(|done| RaftLogWrite::Put { key: VOTE, value, done })
            .await
            .map_err(|e| StorageIOError::write_vote(AnyError::new(&e)))?;
        self.cached.lock().vote = Some(*vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> StorageResult<Option<Vote<u64>>> {
        Ok(self.cached.lock().vote)
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> StorageResult<()>
    where
        I: IntoIterator<Item = LogEntry> + Send,
        I::IntoIter: Send,
    {
        let mut encoded = Vec::new();
        {
            let mut cached = self.cached.lock();
            for entry in entries {
                let bytes = codec::encode(&entry).map_err(|e| {
                    StorageIOError::write_log_entry(entry.log_id, AnyError::new(&e))
                })?;
                encoded.push((entry.log_id.index, bytes));
                cached.entries.insert(entry.log_id.index, entry);
            }
        }
        let sent =
            self.writer.0.send(RaftLogWrite::Append { entries: encoded, done: callback }).await;
        sent.map_err(|_| {
            StorageIOError::write_logs(AnyError::error("the meta log's thread has ended")).into()
        })
    }

    async fn truncate(&mut self, log_id: LogId<u64>) -> StorageResult<()> {
        self.cached.lock().entries.split_off(&log_id.index);
        self.writer
            .run(|done| RaftLogWrite::Truncate { from: log_id.index, done })
            .await
            .map_err(|e| StorageIOError::write_logs(AnyError::new(&e)).into())
    }

    async fn purge(&mut self, log_id: LogId<u64>) -> StorageResult<()> {
        {
            let mut cached = self.cached.lock();
            cached.entries = cached.entries.split_off(&(log_id.index + 1));
            cached.purged = Some(log_id);
        }
        let id =
            codec::encode(&log_id).map_err(|e| StorageIOError::write_logs(AnyError::new(&e)))?;
        self.writer
            .run(|done| RaftLogWrite::Purge { upto: log_id.index, id, done })
            .await
            .map_err(|e| StorageIOError::write_logs(AnyError::new(&e)).into())
    }
}
