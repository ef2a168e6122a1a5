//! The store's handle: what operators, readers and meta call.
//!
//! One lock guards the current version and the shared buffer; it is never held over I/O. Readers
//! take both at once as a [`StoreSnapshot`] and then need no lock. The store decides nothing about
//! commits: whoever calls it does.

use crate::block::SortedBlock;
use crate::buffer::{SealedTable, SharedBuffer};
use crate::deletion::{BackupFileCache, DeadFiles, OwnershipCheck};
use crate::levels::{OpenFiles, OpenVersion};
use crate::logged::{EncodedSchemas, encode_all};
use crate::retention::HistoryRetention;
use crate::scheduler::CompactionScheduler;
use crate::scheduler::records::CompactionLog;
use crate::snapshot::{StoreSnapshot, unknown};
use crate::sst::read::ReadContext;
use crate::sst::write::SstOptions;
use crate::upload::{self, UploadTable};
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use eddyline_env::{clock, random, spawn};
use eddyline_objects::ObjectStorage;
use eddyline_protocol::fence::SstOrigin;
use eddyline_protocol::persistent::PersistentMap;
use eddyline_protocol::{SstInfo, StoreVersion, TableDesc, TableWrite, VersionDelta};
use eddyline_types::{Epoch, Error, Result, TableId};
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, mpsc, watch};

#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// Uncompressed size of a block.
    pub block_size_bytes: usize,
    /// Bytes of decoded blocks and of file metadata kept in memory.
    pub block_cache_bytes: usize,
    /// Writers wait when the shared buffer holds more.
    pub shared_buffer_bytes: usize,
    /// Target size of an SST.
    pub file_size_bytes: usize,
    /// How long dead files are kept for reads on other nodes. A read that takes longer may fail;
    /// committed data does not depend on it.
    pub reader_grace: Duration,
    /// How long rows stay in the replicated memtable. Zero: every checkpoint is uploaded.
    pub flush_interval: Duration,
    /// A larger checkpoint is uploaded.
    pub logged_checkpoint_bytes: usize,
    /// While the memtable holds this much, every checkpoint is uploaded. So writers wait if the
    /// object store is down.
    pub memtable_bytes: u64,
    /// Memory for blocks that scans have fetched ahead.
    pub prefetch_bytes: usize,
    /// Subcompactions that this node runs at once.
    pub compaction_slots: usize,
    /// See [`Store::spill_bytes`].
    pub spill_bytes: usize,
    pub spill_folder: std::path::PathBuf,
}

impl Default for StoreConfig {
    fn default() -> Self {
        StoreConfig {
            block_size_bytes: 16 << 10,
            block_cache_bytes: 256 << 20,
            shared_buffer_bytes: 512 << 20,
            file_size_bytes: 64 << 20,
            reader_grace: Duration::ZERO,
            flush_interval: Duration::ZERO,
            logged_checkpoint_bytes: 256 << 10,
            memtable_bytes: 16 << 20,
            prefetch_bytes: 256 << 20,
            compaction_slots: 2,
            spill_bytes: 64 << 20,
            spill_folder: std::env::temp_dir(),
        }
    }
}

/// The longest that [`Store::admit`] stalls a writer. One stuck domain must not block the others,
/// and memory has other limits too.
const ADMIT_DEADLINE: Duration = Duration::from_secs(10);

/// Shards and uploads of a dropped table may go on for a while.
const DROPPED_TABLE_GRACE: Duration = Duration::from_secs(600);

/// Sorted runs that a table may have before its writers are throttled.
const UNTHROTTLED_RUNS: usize = 32;
/// Files that level 0 may have before all writers are throttled. Four more count as one excess run.
const UNTHROTTLED_FILES: usize = 4 * UNTHROTTLED_RUNS;
/// With more sorted runs than this, read amplification costs more than throttling compaction saves.
const URGENT_RUNS: usize = 24;
/// The write delay per excess run, and its maximum.
const DELAY: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(500));

/// Files in flight to a remote store. Those of a checkpoint are together smaller than the rows that
/// it frees.
const CHECKPOINT_UPLOADS: usize = 4;
const COMPACTION_UPLOADS: usize = 2;

/// A handle to the LSM state store. Cheap to clone.
#[derive(Clone)]
pub struct Store {
    pub(crate) inner: Arc<StoreInner>,
}

pub(crate) struct StoreInner {
    pub objects: ObjectStorage,
    pub config: StoreConfig,
    pub context: Arc<ReadContext>,
    pub scheduler: Mutex<CompactionScheduler>,
    pub compaction_slots: Semaphore,
    pub costs: Mutex<crate::costs::CostEstimator>,
    state: Mutex<StoreState>,
    /// Notified when the buffer shrinks.
    admitted: Notify,
    /// The newest version.
    installed: watch::Sender<u64>,
    /// Changes whenever the set of files does.
    pub level_0_files: watch::Sender<usize>,
    is_logging_suspended: AtomicBool,
    logged_schemas: Arc<EncodedSchemas>,
    buffer_gauge: metrics::Gauge,
    memtable_gauge: metrics::Gauge,
    /// Set at shutdown to cancel compactions.
    pub closing: Arc<AtomicBool>,
    /// Held by every encoder on a blocking thread.
    encoders: Arc<()>,
    pub compactions: CompactionLog,
    pub history: HistoryRetention,
    /// Files that other nodes may still read.
    pub dead: DeadFiles,
    pub backups: BackupFileCache,
    pub ownership_check: OnceLock<OwnershipCheck>,
}

struct StoreState {
    levels: Arc<OpenVersion>,
    tables: PersistentMap<TableId, SchemaRef>,
    /// Prefix filter lengths of tables that are read by key prefix.
    prefixes: BTreeMap<TableId, usize>,
    buffer: SharedBuffer,
    /// Files that readers may still hold.
    pins: Vec<Weak<OpenFiles>>,
    /// Tables that are still registered, with the time of their drop.
    dropped: VecDeque<(TableId, clock::Instant)>,
    /// See [`Store::commits`].
    watchers: BTreeMap<TableId, watch::Sender<u64>>,
}

impl Store {
    /// Opens a store over an object store, reading `version` (from meta's state). Does no I/O
    /// beyond what is needed to use it.
    pub async fn open(
        objects: ObjectStorage,
        config: StoreConfig,
        version: Arc<StoreVersion>,
    ) -> Result<Self> {
        // Export the counter at 0, so that alerts see its first increase.
        metrics::counter!("eddyline_store_write_stalls_total").increment(0);
        let context =
            ReadContext::new(objects.clone(), config.block_cache_bytes, config.prefetch_bytes);
        let levels = Arc::new(OpenVersion::open(version, None, &context));
        let mut buffer = SharedBuffer::default();
        for (table, epoch) in &levels.version.committed {
            buffer.committed(*table, *epoch);
        }
        observe_version(&levels.version);
        let level_0_files = levels.version.levels.first().map_or(0, Vec::len);
        let state = StoreState {
            levels,
            tables: PersistentMap::new(),
            prefixes: BTreeMap::new(),
            buffer,
            pins: vec![],
            dropped: VecDeque::new(),
            watchers: BTreeMap::new(),
        };
        let inner = StoreInner {
            objects,
            compaction_slots: Semaphore::new(config.compaction_slots),
            config,
            context,
            scheduler: Mutex::default(),
            costs: Mutex::default(),
            level_0_files: watch::channel(level_0_files).0,
            is_logging_suspended: AtomicBool::new(false),
            logged_schemas: Arc::default(),
            buffer_gauge: metrics::gauge!("eddyline_store_buffer_bytes"),
            memtable_gauge: metrics::gauge!("eddyline_store_memtable_bytes"),
            state: Mutex::new(state),
            admitted: Notify::new(),
            installed: watch::channel(0).0,
            closing: Arc::default(),
            encoders: Arc::default(),
            compactions: CompactionLog::default(),
            history: HistoryRetention::default(),
            dead: DeadFiles::default(),
            backups: BackupFileCache::default(),
            ownership_check: OnceLock::new(),
        };
        inner.memtable_gauge.set(inner.levels().version.memtable.bytes() as f64);
        Ok(Store { inner: Arc::new(inner) })
    }

    /// Makes a table known; idempotent. Must come before writes to it and reads of it.
    pub fn register(&self, table: &TableDesc) {
        let mut state = self.inner.state.lock();
        if state.tables.get(&table.id) != Some(&table.schema) {
            state.tables.insert(table.id, table.schema.clone());
        }
        // A key that cannot be encoded is an error where it is written.
        if let Some(bytes) = table.key_codec().ok().and_then(|codec| codec.distribution_bytes())
            && !state.prefixes.contains_key(&table.id)
        {
            state.prefixes.insert(table.id, bytes);
        }
    }

    /// Puts an operator's changes of an epoch into the shared buffer, readable at once at `epoch`
    /// and later. Several writes of one table and epoch are allowed if their keys are disjoint
    /// (shards own different vnodes).
    pub fn write(&self, epoch: Epoch, write: TableWrite) -> Result<()> {
        let table = write.table;
        let block = SortedBlock::of_write(write, epoch)?;
        if block.len() == 0 {
            return Ok(());
        }
        let mut state = self.inner.state.lock();
        let schema = state.tables.get(&table).ok_or_else(|| unknown(table))?;
        if schema.fields() != block.rows.schema().fields() {
            return Err(Error::internal(format!(
                "a write to table {table} has other columns than the table"
            )));
        }
        state.buffer.write(table, epoch, block)?;
        self.inner.buffer_gauge.set(state.buffer.bytes as f64);
        Ok(())
    }

    /// Cancels compactions and waits until no file is being encoded, so that the runtime can stop.
    /// Returns `false` on timeout.
    pub async fn close(&self, wait: Duration) -> bool {
        self.inner.closing.store(true, Ordering::Relaxed);
        let deadline = clock::now() + wait;
        while Arc::strong_count(&self.inner.encoders) > 1 {
            if clock::now() >= deadline {
                return false;
            }
            clock::sleep(Duration::from_millis(5)).await;
        }
        true
    }

    /// Whether compaction should run without pauses: there is a backlog, or a full compaction was
    /// requested.
    pub(crate) fn is_behind(&self) -> bool {
        let StoreVersion { levels, vacuum, .. } = &*self.inner.levels().version;
        let runs = *self.inner.level_0_files.borrow()
            + levels.iter().skip(1).filter(|files| !files.is_empty()).count();
        runs > URGENT_RUNS || vacuum.requested > vacuum.completed
    }

    /// Waits until the compaction backlog is close to throttling writers.
    pub async fn wait_for_backlog(&self) {
        // The sender lives as long as the store.
        let _ = self
            .inner
            .level_0_files
            .subscribe()
            .wait_for(|files| *files > UNTHROTTLED_RUNS / 2)
            .await;
    }

    /// The largest number of sorted runs of these tables in excess of the unthrottled number, or
    /// the excess of the whole store.
    fn debt(&self, tables: &[TableId]) -> usize {
        let levels = self.inner.state.lock().levels.clone();
        let runs = tables.iter().map(|table| levels.file_runs(*table)).max();
        let of_store =
            levels.version.levels.first().map_or(0, Vec::len).saturating_sub(UNTHROTTLED_FILES) / 4;
        runs.unwrap_or(0).saturating_sub(UNTHROTTLED_RUNS).max(of_store)
    }

    /// Throttles a writer between epochs. Waits up to a deadline while the shared buffer is over
    /// its limit, and in proportion to the compaction debt, so that writes slow down before reads
    /// do. The writer's own tables count first, so one busy job does not slow the others.
    /// `since` is the start of the first epoch with waiting rows.
    pub async fn admit(&self, tables: &[TableId], since: clock::Instant) {
        self.room().await;
        let delay = DELAY.0.saturating_mul(self.debt(tables) as u32).min(DELAY.1);
        let left = (since + delay).saturating_duration_since(clock::now());
        if !left.is_zero() {
            metrics::counter!("eddyline_store_write_stalls_total").increment(1);
            clock::sleep(left).await;
        }
    }

    async fn room(&self) {
        let deadline = clock::now() + ADMIT_DEADLINE;
        loop {
            let freed = self.inner.admitted.notified();
            if self.inner.state.lock().buffer.bytes <= self.inner.config.shared_buffer_bytes {
                return;
            }
            metrics::counter!("eddyline_store_write_stalls_total").increment(1);
            let left = deadline.saturating_duration_since(clock::now());
            if left.is_zero() || clock::timeout(left, freed).await.is_none() {
                tracing::warn!(
                    "the shared buffer is over its limit for {ADMIT_DEADLINE:?}; admitting writes \
                     anyway"
                );
                return;
            }
        }
    }

    /// Writes all that the tables have buffered up to `epoch` into SSTs, or into the delta itself
    /// if it is small. Rows of one key are merged: only the newest at or below `epoch` is kept. The
    /// buffer stays readable until the delta is installed. Nothing buffered: a delta without files.
    ///
    /// Several uploads of a table may run at once, in increasing epochs; their deltas must be
    /// committed in that order. When one fails, those after it fail too, and a later one takes the
    /// rows of all of them.
    pub async fn upload(&self, tables: &[TableId], epoch: Epoch) -> Result<VersionDelta> {
        self.upload_with_retries(tables, epoch, |_, _| None).await
    }

    /// [`Store::upload`] that retries failed puts. The callback gets the error and the failure
    /// count, and returns a delay or `None` to give up.
    pub async fn upload_with_retries(
        &self,
        tables: &[TableId],
        epoch: Epoch,
        retry_delay: impl Fn(&Error, u32) -> Option<Duration>,
    ) -> Result<VersionDelta> {
        let start = clock::now();
        let (mut shares, levels) = {
            let mut state = self.inner.state.lock();
            (state.buffer.seal(tables, epoch)?, state.levels.clone())
        };
        let tickets: Vec<_> = shares.iter().map(|s| s.ticket()).collect();
        let committed: Vec<_> = shares.iter().map(|s| (s.table, epoch)).collect();
        let history = self.inner.history.begins(&committed, &levels.version);
        shares.retain(|share| !share.blocks.is_empty() || share.has_files());
        let mut guard = UploadGuard { store: self, tickets: Some(&tickets) };
        let mut logged = Vec::new();
        if self.fits_in_log(&shares, &levels.version) {
            logged =
                encode_all(std::mem::take(&mut shares), epoch, self.inner.logged_schemas.clone())
                    .await?;
        }
        let shares = shares.into_iter().map(|share| {
            let table = share.table;
            UploadTable::new(share, !levels.runs(table).is_empty(), self.inner.prefix_bytes(table))
        });
        let shares: Vec<_> = shares.collect();
        // A stalled upload must not pin files.
        drop(levels);
        let mut files = vec![];
        if !shares.is_empty() {
            let sizes = self.inner.sizes();
            let put = self.inner.put_files(SstOrigin::Checkpoint(epoch), retry_delay, |files| {
                upload::encode(shares, epoch, sizes, files)
            });
            files = Box::pin(put).await?;
        }
        guard.tickets = None;
        self.inner.state.lock().buffer.uploaded(&tickets, epoch)?;
        metrics::histogram!("eddyline_store_upload_seconds")
            .record(clock::now().duration_since(start).as_secs_f64());
        Ok(VersionDelta {
            added: files.into_iter().map(|f| (0, f)).collect(),
            committed,
            history,
            logged,
            ..VersionDelta::default()
        })
    }

    fn fits_in_log(&self, shares: &[SealedTable], version: &StoreVersion) -> bool {
        let config = &self.inner.config;
        let mut sizes =
            shares.iter().flat_map(|share| &share.blocks).map(|block| block.memory_bytes());
        !config.flush_interval.is_zero()
            && !self.inner.is_logging_suspended.load(Ordering::Relaxed)
            && version.memtable.bytes() < config.memtable_bytes
            && !shares.iter().any(SealedTable::has_files)
            && sizes.try_fold(config.logged_checkpoint_bytes, usize::checked_sub).is_some()
    }

    /// While set, every checkpoint needs the object store.
    pub fn suspend_logging(&self, is_suspended: bool) {
        self.inner.is_logging_suspended.store(is_suspended, Ordering::Relaxed);
    }

    /// Makes a committed version readable and forgets buffered writes that it covers. Versions come
    /// in increasing ids.
    pub fn install(&self, version: Arc<StoreVersion>) {
        let previous = self.inner.state.lock().levels.clone();
        if !supersedes(&version, &previous.version) {
            return;
        }
        let levels =
            Arc::new(OpenVersion::open(version.clone(), Some(&previous), &self.inner.context));
        let mut state = self.inner.state.lock();
        // Another install may have come in between.
        if !supersedes(&version, &state.levels.version) {
            return;
        }
        let old = std::mem::replace(&mut state.levels, levels);
        for (table, epoch) in version.committed.changes_since(&old.version.committed) {
            match epoch {
                Some(epoch) => state.buffer.committed(table, *epoch),
                None => state.dropped.push_back((table, clock::now())),
            }
            if state.watchers.get(&table).is_some_and(|watcher| watcher.send(version.id).is_err()) {
                state.watchers.remove(&table);
            }
        }
        while let Some((table, _)) =
            state.dropped.pop_front_if(|(_, at)| at.elapsed() > DROPPED_TABLE_GRACE)
        {
            state.tables.remove(&table);
            state.prefixes.remove(&table);
            state.watchers.remove(&table);
            state.buffer.forget(table);
            self.inner.history.forget_table(table);
        }
        if !Arc::ptr_eq(&old.files, &state.levels.files) {
            state.pins.retain(|pin| pin.strong_count() > 0);
            state.pins.push(Arc::downgrade(&old.files));
            self.inner.level_0_files.send_replace(version.levels.first().map_or(0, Vec::len));
            observe_version(&version);
            self.inner.logged_schemas.clear();
        }
        self.inner.buffer_gauge.set(state.buffer.bytes as f64);
        self.inner.memtable_gauge.set(version.memtable.bytes() as f64);
        drop(state);
        self.inner.admitted.notify_waiters();
        self.inner.installed.send_replace(version.id);
    }

    /// Changes with every version that commits or drops a table.
    pub fn commits(&self, table: TableId) -> watch::Receiver<u64> {
        self.inner
            .state
            .lock()
            .watchers
            .entry(table)
            .or_insert_with(|| watch::channel(0).0)
            .subscribe()
    }

    /// Changes with every version that is installed.
    pub fn versions(&self) -> watch::Receiver<u64> {
        self.inner.installed.subscribe()
    }

    /// Waits until a version, or a later one, is installed.
    pub async fn wait_for(&self, version: u64) {
        let mut versions = self.versions();
        while self.inner.state.lock().levels.version.id < version {
            versions.borrow_and_update();
            if self.inner.state.lock().levels.version.id < version
                && versions.changed().await.is_err()
            {
                return;
            }
        }
    }

    /// Forgets what the tables have buffered and not committed (their domain was rolled back).
    /// Uploads of them that still run will fail.
    pub fn discard(&self, tables: &[TableId]) {
        self.with_buffer(|buffer| tables.iter().for_each(|table| buffer.discard(*table)));
    }

    /// Changes the shared buffer, and wakes the writers that wait for room.
    pub(crate) fn with_buffer<T>(&self, change: impl FnOnce(&mut SharedBuffer) -> T) -> T {
        let buffer = &mut self.inner.state.lock().buffer;
        let result = change(buffer);
        self.inner.buffer_gauge.set(buffer.bytes as f64);
        self.inner.admitted.notify_waiters();
        result
    }

    /// Frees what the tables have buffered: their job has left a domain that continues.
    pub fn release(&self, tables: impl Iterator<Item = TableId>) {
        self.with_buffer(|buffer| tables.for_each(|table| buffer.release(table)));
    }

    /// Pins the current version and buffer.
    pub fn snapshot(&self) -> StoreSnapshot {
        let state = self.inner.state.lock();
        StoreSnapshot {
            levels: state.levels.clone(),
            tables: state.tables.clone(),
            buffers: state.buffer.buffers.clone(),
            is_past: false,
            overlay: None,
        }
    }

    /// Bytes in the shared buffer.
    pub fn buffered_bytes(&self) -> usize {
        self.inner.state.lock().buffer.bytes
    }

    /// Bytes of decoded blocks and metadata in memory.
    pub fn cached_bytes(&self) -> usize {
        self.inner.context.cache.usage_bytes()
    }

    /// Sets the capacity of that cache, and evicts what exceeds it.
    pub fn resize_block_cache(&self, bytes: usize) {
        self.inner.context.cache.resize(bytes);
    }

    /// The object store.
    pub fn objects(&self) -> &ObjectStorage {
        &self.inner.objects
    }
}

/// Unseals an upload's rows if it fails or is cancelled.
struct UploadGuard<'a> {
    store: &'a Store,
    tickets: Option<&'a [(TableId, u64)]>,
}

impl Drop for UploadGuard<'_> {
    fn drop(&mut self) {
        if let Some(tickets) = self.tickets {
            self.store.inner.state.lock().buffer.failed(tickets);
        }
    }
}

impl StoreInner {
    /// The current version.
    pub(crate) fn levels(&self) -> Arc<OpenVersion> {
        self.state.lock().levels.clone()
    }

    /// See [`crate::sst::write::SstBuilder::start_table`].
    pub(crate) fn prefix_bytes(&self, table: TableId) -> Option<usize> {
        self.state.lock().prefixes.get(&table).copied()
    }

    pub(crate) fn sizes(&self) -> SstOptions {
        SstOptions {
            block_bytes: self.config.block_size_bytes,
            file_bytes: self.config.file_size_bytes,
            format: crate::sst::format::VERSION,
        }
    }

    /// Runs an encoder on the blocking pool and puts its files as they come. Few are in memory at
    /// once. `retry_delay`: as for [`Store::upload_with_retries`].
    pub(crate) async fn put_files<E>(
        &self,
        writer: SstOrigin,
        retry_delay: impl Fn(&Error, u32) -> Option<Duration>,
        encode: impl FnOnce(mpsc::Sender<(Bytes, SstInfo)>) -> E,
    ) -> Result<Vec<SstInfo>>
    where
        E: Future<Output = Result<()>> + Send + 'static,
    {
        let (sender, mut receiver) = mpsc::channel(1);
        let running = self.encoders.clone();
        let encode = encode(sender);
        let encoder = spawn::computing(async move {
            let _running = running;
            encode.await
        });
        let concurrency = match writer {
            _ if !self.objects.is_remote() => 1,
            SstOrigin::Compaction(_) => COMPACTION_UPLOADS,
            _ => CHECKPOINT_UPLOADS,
        };
        let files = futures::stream::poll_fn(move |cx| receiver.poll_recv(cx));
        let written = files
            .map(|file| self.put_file(writer, file, &retry_delay))
            .buffered(concurrency)
            .try_collect::<Vec<_>>()
            .await;
        let encoded = encoder
            .await
            .unwrap_or_else(|e| Err(Error::internal(format!("the encoder of a file ended: {e}"))));
        written.and_then(|written| encoded.map(|()| written))
    }

    async fn put_file(
        &self,
        writer: SstOrigin,
        (bytes, mut info): (Bytes, SstInfo),
        retry_delay: &impl Fn(&Error, u32) -> Option<Duration>,
    ) -> Result<SstInfo> {
        info.object = writer.object_name(random::next_u64());
        metrics::counter!("eddyline_store_written_bytes_total").increment(info.size_bytes);
        metrics::counter!("eddyline_store_written_rows_total").increment(info.rows);
        let mut failures = 0;
        while let Err(error) = self.objects.put_cached(&info.object, bytes.clone()).await {
            failures += 1;
            let Some(wait) = retry_delay(&error, failures) else { return Err(error) };
            clock::sleep(wait).await;
        }
        Ok(info)
    }

    /// The files of the current version, and of those that readers hold.
    pub(crate) fn live_files(&self) -> Vec<Arc<OpenFiles>> {
        let state = self.state.lock();
        state.pins.iter().filter_map(Weak::upgrade).chain([state.levels.files.clone()]).collect()
    }
}

/// Enabling a codec version keeps the ID.
fn supersedes(version: &StoreVersion, installed: &StoreVersion) -> bool {
    (version.id, version.codec) > (installed.id, installed.codec) || version.id == 0
}

fn observe_version(version: &StoreVersion) {
    for (level, files) in version.levels.iter().enumerate() {
        let bytes: u64 = files.iter().map(|f| f.size_bytes).sum();
        metrics::gauge!("eddyline_store_files", "level" => level.to_string())
            .set(files.len() as f64);
        metrics::gauge!("eddyline_store_bytes", "level" => level.to_string()).set(bytes as f64);
    }
    let mut runs = version.levels.iter().filter(|files| !files.is_empty());
    let oldest = runs.next_back().map_or(0, |files| files.len());
    let young = version.files().count() - oldest;
    let debt: u64 = version.levels.iter().flatten().take(young).map(|f| f.size_bytes).sum();
    metrics::gauge!("eddyline_store_compaction_debt_bytes").set(debt as f64);
}
