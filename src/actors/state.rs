//! How a task answers its operators' requests for state: scans and point reads of the store, within
//! the shard's vnodes.
//!
//! On arbiters the I/O runs on the shared runtime, a few batches ahead, so that neither waiting nor
//! decoding holds the arbiter; in the deterministic loop it runs in the task itself.

use crate::epoch_files::EpochFiles;
use arrow::array::{Array, ArrayRef, BinaryArray, RecordBatch, UInt64Array};
use arrow::compute;
use eddyline_env::{clock, spawn};
use eddyline_operators::{StateRequest, StateRows};
use eddyline_protocol::{TableDesc, TableWrite};
use eddyline_store::{ReadAhead, ScanOptions, Store, StoreSnapshot};
use eddyline_types::chunk::slice_bytes;
use eddyline_types::key::{KeyRange, prefix_range};
use eddyline_types::{Epoch, Error, Result, TableId, VNode};
use futures::stream::{BoxStream, StreamExt};
use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Batches that a scan on the shared runtime may be ahead.
const SCAN_AHEAD: usize = 4;
/// Bounds memory: the blocks of all keys in one read are loaded together.
const KEYS_PER_READ: usize = 1 << 11;
/// Prefixes that span more blocks are streamed.
const BLOCKS_PER_READ: usize = 1 << 10;
/// Prefixes that are read first, while the width of a table's rows is unknown.
const FIRST_PREFIXES: usize = 16;
/// About what one read of wide rows by their prefixes brings.
const PREFIX_READ_BYTES: usize = 2 << 20;
/// A page of wide rows ends early.
const PAGE_BYTES: usize = 16 << 20;
/// A shard that waits for a function checks this often whether its job was dropped.
const FUNCTION_WAIT: std::time::Duration = std::time::Duration::from_millis(100);

/// Applies the store's write backpressure to a job's input.
#[derive(Clone)]
pub struct WriteAdmission {
    store: Store,
    /// The job's tables.
    tables: Arc<[TableId]>,
}

impl WriteAdmission {
    /// See [`Store::admit`].
    pub async fn admit(&self, since: clock::Instant) {
        self.store.admit(&self.tables, since).await;
    }
}

/// Reads the state of one shard.
pub struct StateReader {
    store: Store,
    gate: WriteAdmission,
    tables: BTreeMap<TableId, Arc<TableDesc>>,
    vnodes: Range<VNode>,
    inline: bool,
    /// Of the backfills in progress, by their progress tables.
    read_aheads: parking_lot::Mutex<BTreeMap<TableId, ReadAhead>>,
    /// By table: the rest of an answer that is supplied in pages.
    pages: parking_lot::Mutex<BTreeMap<TableId, BoxStream<'static, Result<StateRows>>>>,
    /// By table: the width of the rows that were last read by prefix, or 0.
    row_bytes: BTreeMap<TableId, Arc<AtomicUsize>>,
    files: EpochFiles,
    /// Tables that all shards load, each with the one that takes its rows at the first barrier.
    pub predecessors: Vec<(TableDesc, TableId)>,
    /// The epoch that the shard started from.
    pub base: Epoch,
    /// The last barrier that the shard passed, or is passing.
    pub last_barrier: Epoch,
}

impl StateReader {
    /// A reader of `tables` for the shard that owns `vnodes`, starting from `base`. `inline`: no
    /// I/O on the shared runtime.
    pub fn new(
        store: Store,
        tables: BTreeMap<TableId, Arc<TableDesc>>,
        vnodes: Range<VNode>,
        inline: bool,
        base: Epoch,
    ) -> Self {
        let gate =
            WriteAdmission { store: store.clone(), tables: tables.keys().copied().collect() };
        StateReader {
            store,
            gate,
            row_bytes: tables.keys().map(|table| (*table, Arc::default())).collect(),
            tables,
            vnodes,
            inline,
            read_aheads: Default::default(),
            pages: Default::default(),
            files: EpochFiles::default(),
            predecessors: Vec::new(),
            base,
            last_barrier: base,
        }
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Whether the shard runs in the deterministic loop, which has no other threads.
    pub fn is_inline(&self) -> bool {
        self.inline
    }

    pub fn gate(&self) -> &WriteAdmission {
        &self.gate
    }

    pub fn table(&self, id: TableId) -> Result<&Arc<TableDesc>> {
        self.tables
            .get(&id)
            .ok_or_else(|| Error::internal(format!("table {id} is not a table of this job")))
    }

    fn snapshot(&self, table: TableId) -> StoreSnapshot {
        self.files.snapshot(&self.store, table)
    }

    /// Deletes what an epoch has spilled, because its job has failed or was dropped.
    pub fn discard_files(&mut self) {
        self.files = EpochFiles::default();
    }

    /// Puts an epoch's writes into the store: from here on they are readable at the epoch.
    pub async fn write(&mut self, epoch: Epoch, mut writes: Vec<TableWrite>) -> Result<()> {
        self.pages.get_mut().clear();
        if self.files.has_state() {
            writes = Box::pin(self.files.publish(epoch, writes)).await?;
        }
        writes.into_iter().try_for_each(|write| self.store.write(epoch, write))
    }

    /// Serves a request in one or more parts; the last one is flagged.
    pub async fn answer(
        &self,
        request: StateRequest,
    ) -> Result<BoxStream<'static, Result<StateRows>>> {
        let rows = match request {
            StateRequest::FirstPage(table, request) => {
                self.next_page(table, Some(self.read_table(*request).await?)).await?
            }
            StateRequest::NextPage(table) => self.next_page(table, None).await?,
            StateRequest::SpillInput(input, rows) => {
                Box::pin(self.files.add_input(&self.store, input, rows)).await.map(|()| None)?
            }
            StateRequest::ReadInput(input) => {
                let ahead = |rows| self.ahead("spilled-input", rows);
                Some(Box::pin(self.files.read_input(input, ahead)).await?)
            }
            StateRequest::SpillState(writes) => {
                Box::pin(self.files.add_state(&self.store, writes)).await.map(|()| None)?
            }
            StateRequest::Function(channel) => {
                let settled = std::future::poll_fn(|cx| channel.poll_settled(cx));
                clock::timeout(FUNCTION_WAIT, settled).await;
                None
            }
            request => return self.read_table(request).await,
        };
        Ok(futures::stream::iter(rows.map(Ok)).boxed())
    }

    /// The first of new pages, or else the next of the table's.
    async fn next_page(
        &self,
        table: TableId,
        new: Option<BoxStream<'static, Result<StateRows>>>,
    ) -> Result<Option<StateRows>> {
        let pages = new.or(self.pages.lock().remove(&table));
        let mut pages = pages.ok_or_else(|| Error::internal("a read has no further page"))?;
        let page = pages.next().await.transpose()?;
        if page.as_ref().is_some_and(|page| !page.last) {
            self.pages.lock().insert(table, pages);
        }
        Ok(page)
    }

    async fn read_table(
        &self,
        request: StateRequest,
    ) -> Result<BoxStream<'static, Result<StateRows>>> {
        match request {
            StateRequest::Load(table) => self.load(table, self.range(None)),
            StateRequest::LoadShared(table) => {
                self.load(table, (Bound::Unbounded, Bound::Unbounded))
            }
            StateRequest::Range { table, range, limit, reverse } => {
                let rows = self
                    .read(
                        table,
                        ScanOptions { range, reverse, ..ScanOptions::default() },
                        (limit, usize::MAX),
                    )
                    .await?;
                Ok(futures::stream::once(async { Ok(rows) }).boxed())
            }
            StateRequest::Read { table, position, limit } => {
                let rows = self
                    .read(
                        table,
                        ScanOptions { range: self.range(position), ..ScanOptions::default() },
                        (limit, PAGE_BYTES),
                    )
                    .await?;
                Ok(futures::stream::once(async { Ok(rows) }).boxed())
            }
            StateRequest::Backfill { table, progress, columns, position, limit } => {
                let read_ahead = (!self.inline)
                    .then(|| self.read_aheads.lock().entry(progress).or_default().clone());
                let options = ScanOptions {
                    range: self.range(position),
                    columns: Some(columns),
                    read_ahead,
                    ..ScanOptions::default()
                };
                let rows = self.read(table, options, (limit, PAGE_BYTES)).await?;
                if rows.last {
                    self.read_aheads.lock().remove(&progress);
                }
                Ok(futures::stream::once(async { Ok(rows) }).boxed())
            }
            StateRequest::Get { table, keys } => {
                let rows = self.get(table, keys).await?;
                Ok(futures::stream::once(async { Ok(rows) }).boxed())
            }
            StateRequest::Prefixes { table, prefixes } => self.prefixes(table, prefixes),
            StateRequest::Lookup { table, prefixes, are_keys, columns } => {
                self.lookup(table, prefixes, are_keys, columns).await
            }
            StateRequest::FirstPage(..)
            | StateRequest::NextPage(_)
            | StateRequest::SpillInput(..)
            | StateRequest::ReadInput(_)
            | StateRequest::SpillState(_)
            | StateRequest::Function(_) => Err(Error::internal("a request reads no table")),
        }
    }

    /// Reads a table of any job as it was last committed.
    pub fn scan_committed(
        &self,
        table: &TableDesc,
        options: ScanOptions,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        let mut snapshot = self.store.snapshot();
        snapshot.register(table);
        self.ahead("inherited-rows", snapshot.scan(table.id, snapshot.committed(table.id), options))
    }

    fn load(
        &self,
        table: TableId,
        range: KeyRange,
    ) -> Result<BoxStream<'static, Result<StateRows>>> {
        let desc = self.table(table)?;
        let end = StateRows {
            table,
            rows: RecordBatch::new_empty(desc.schema.clone()),
            keys: None,
            last: true,
        };
        let end = futures::stream::once(async { Ok(end) });
        if self.base == Epoch::ZERO {
            return Ok(end.boxed());
        }
        let options = ScanOptions { range, ..ScanOptions::default() };
        let rows = match self.predecessors.iter().find(|(_, new)| *new == table) {
            Some((old, _)) => self.scan_committed(old, options),
            None => self.scan(table, self.base, options),
        };
        Ok(rows
            .map(move |batch| batch.map(|rows| StateRows { table, rows, keys: None, last: false }))
            .chain(end)
            .boxed())
    }

    async fn read(
        &self,
        table: TableId,
        options: ScanOptions,
        (limit, max_bytes): (usize, usize),
    ) -> Result<StateRows> {
        let stored = &self.table(table)?.schema;
        let schema = options
            .columns
            .as_ref()
            .map_or_else(|| Ok(stored.clone()), |columns| stored.project(columns).map(Arc::new))?;
        let options = ScanOptions { limit: Some(limit), with_keys: true, ..options };
        let mut scan = self.scan(table, self.last_barrier, options);
        let (mut batches, mut keys, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < max_bytes
            && let Some(batch) = scan.next().await
        {
            let batch = batch?;
            bytes += slice_bytes(&batch);
            let columns = batch.num_columns() - 1;
            keys.push(batch.column(columns).clone());
            batches.push(
                batch.project(&(0..columns).collect::<Vec<_>>())?.with_schema(schema.clone())?,
            );
        }
        let rows = compute::concat_batches(&schema, &batches)?;
        let keys = match keys.as_slice() {
            [] => BinaryArray::from_iter_values(std::iter::empty::<&[u8]>()),
            keys => binary(compute::concat(
                &keys.iter().map(|k| k.as_ref() as &dyn Array).collect::<Vec<_>>(),
            )?)?,
        };
        let last = rows.num_rows() < limit && bytes < max_bytes;
        Ok(StateRows { table, rows, keys: Some(keys), last })
    }

    async fn get(&self, table: TableId, keys: BinaryArray) -> Result<StateRows> {
        let desc = self.table(table)?;
        if self.last_barrier == Epoch::ZERO || keys.is_empty() {
            let none = BinaryArray::from_iter_values(std::iter::empty::<&[u8]>());
            return Ok(StateRows {
                table,
                rows: RecordBatch::new_empty(desc.schema.clone()),
                keys: Some(none),
                last: true,
            });
        }
        let (snapshot, epoch, schema) =
            (self.snapshot(table), self.last_barrier, desc.schema.clone());
        let read = async move {
            let (mut found, mut rows) = (Vec::new(), Vec::new());
            for part in parts(&keys) {
                let (positions, batch) = snapshot.get(table, epoch, &part, None).await?;
                found.push(compute::take(
                    &part,
                    &UInt64Array::from_iter_values(positions.into_iter().map(|p| p as u64)),
                    None,
                )?);
                rows.push(batch);
            }
            let found = compute::concat(&found.iter().map(|k| k.as_ref()).collect::<Vec<_>>())?;
            Ok::<_, Error>((binary(found)?, compute::concat_batches(&schema, &rows)?))
        };
        let (keys, rows) = if self.inline {
            read.await?
        } else {
            spawn::state_read(read)
                .await
                .map_err(|e| Error::internal(format!("a state read ended: {e}")))??
        };
        Ok(StateRows { table, rows, keys: Some(keys), last: true })
    }

    async fn lookup(
        &self,
        table: TableId,
        keys: BinaryArray,
        are_keys: bool,
        columns: Vec<usize>,
    ) -> Result<BoxStream<'static, Result<StateRows>>> {
        if self.last_barrier > Epoch::ZERO
            && let Some(rows) =
                self.snapshot(table).scan_dense(table, self.last_barrier, &keys, &columns)?
        {
            let end = StateRows {
                table,
                rows: RecordBatch::new_empty(Arc::new(
                    self.table(table)?.schema.project(&columns)?,
                )),
                keys: None,
                last: true,
            };
            let rows = self.ahead("state-prefixes", rows).map(move |batch| {
                batch.map(|rows| StateRows { table, rows, keys: None, last: false })
            });
            return Ok(rows.chain(futures::stream::iter([Ok(end)])).boxed());
        }
        let parts = if are_keys {
            futures::stream::iter([self.get(table, keys).await]).boxed()
        } else {
            self.prefixes(table, keys)?
        };
        Ok(parts
            .map(move |part| {
                part.and_then(|part| Ok(StateRows { rows: part.rows.project(&columns)?, ..part }))
            })
            .boxed())
    }

    fn prefixes(
        &self,
        table: TableId,
        prefixes: BinaryArray,
    ) -> Result<BoxStream<'static, Result<StateRows>>> {
        let desc = self.table(table)?;
        let end = StateRows {
            table,
            rows: RecordBatch::new_empty(desc.schema.clone()),
            keys: None,
            last: true,
        };
        let end = futures::stream::once(async { Ok(end) });
        if self.last_barrier == Epoch::ZERO {
            return Ok(end.boxed());
        }
        let (snapshot, epoch) = (self.snapshot(table), self.last_barrier);
        let (row_bytes, learnt) = (self.row_bytes[&table].clone(), self.row_bytes[&table].clone());
        let mut done = 0;
        // The size of each part follows from the rows of those before it.
        let parts = std::iter::from_fn(move || {
            let most = match row_bytes.load(Ordering::Relaxed) {
                0 => FIRST_PREFIXES.max(done),
                bytes => PREFIX_READ_BYTES / bytes,
            };
            let most = most.clamp(1, KEYS_PER_READ);
            let part = prefixes.slice(done, most.min(prefixes.len() - done));
            done += part.len();
            (!part.is_empty()).then_some((part, most.min(BLOCKS_PER_READ)))
        });
        let reads = futures::stream::iter(parts).then(move |(part, blocks)| {
            let snapshot = snapshot.clone();
            async move {
                if let Some(rows) =
                    snapshot.get_prefixes(table, epoch, &part, blocks).await.transpose()
                {
                    return futures::stream::iter([rows]).boxed();
                }
                let ranges =
                    part.iter().flatten().map(|prefix| prefix_range(prefix.to_vec())).collect();
                snapshot.scan_ranges(table, epoch, ranges, ScanOptions::default())
            }
        });
        let reads = reads.flatten().inspect(move |rows| {
            if let Some(rows) = rows.as_ref().ok().filter(|rows| rows.num_rows() > 0) {
                learnt.store(slice_bytes(rows).div_ceil(rows.num_rows()), Ordering::Relaxed);
            }
        });
        let rows = self.ahead("state-prefixes", reads.boxed());
        Ok(rows
            .map(move |batch| batch.map(|rows| StateRows { table, rows, keys: None, last: false }))
            .chain(end)
            .boxed())
    }

    /// All rows of a table of this job, whatever vnode they are on (source offsets).
    pub fn scan_all(&self, table: TableId) -> BoxStream<'static, Result<RecordBatch>> {
        if self.base == Epoch::ZERO {
            return futures::stream::empty().boxed();
        }
        self.scan(table, self.base, ScanOptions::default())
    }

    fn range(&self, position: Option<Vec<u8>>) -> KeyRange {
        let start = match position {
            Some(position) => Bound::Excluded(position),
            None => Bound::Included(self.vnodes.start.to_be_bytes().to_vec()),
        };
        (start, Bound::Excluded(self.vnodes.end.to_be_bytes().to_vec()))
    }

    fn scan(
        &self,
        table: TableId,
        epoch: Epoch,
        options: ScanOptions,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        self.ahead("state-scan", self.snapshot(table).scan(table, epoch, options))
    }

    /// Reads on other threads, a few batches ahead.
    pub fn ahead<T: Send + 'static>(
        &self,
        what: &'static str,
        mut batches: BoxStream<'static, Result<T>>,
    ) -> BoxStream<'static, Result<T>> {
        if self.inline {
            return batches;
        }
        let (tx, rx) = tokio::sync::mpsc::channel(SCAN_AHEAD);
        // Ends when the reads do, or when the task no longer listens.
        tracing::trace!(task = what, "start");
        spawn::state_read(async move {
            while let Some(batch) = batches.next().await {
                if tx.send(batch).await.is_err() {
                    return;
                }
            }
        });
        futures::stream::unfold(rx, |mut rx| async { rx.recv().await.map(|batch| (batch, rx)) })
            .boxed()
    }
}

/// Splits keys into batches of `KEYS_PER_READ`.
fn parts(keys: &BinaryArray) -> Vec<BinaryArray> {
    (0..keys.len())
        .step_by(KEYS_PER_READ)
        .map(|at| keys.slice(at, KEYS_PER_READ.min(keys.len() - at)))
        .collect()
}

fn binary(array: ArrayRef) -> Result<BinaryArray> {
    array
        .as_any()
        .downcast_ref::<BinaryArray>()
        .cloned()
        .ok_or_else(|| Error::internal("keys are not binary"))
}
