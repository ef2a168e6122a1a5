//! Snapshots: the read interface of the store.

use crate::buffer::{TableBuffer, TableBuffers};
use crate::levels::{OpenVersion, TableRun};
use crate::spill::rows::SpilledRows;
use crate::window::{KeyWindow, WindowLimit, WindowPage};
use arrow::array::{BinaryArray, RecordBatch};
use arrow::datatypes::SchemaRef;
use eddyline_protocol::persistent::PersistentMap;
use eddyline_protocol::{StoreVersion, TableDesc};
use eddyline_types::key::KeyRange;
use eddyline_types::{Epoch, Error, Result, TableId};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use std::ops::Bound;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub struct ScanOptions {
    /// Range of table keys (vnode and memcomparable key).
    pub range: (Bound<Vec<u8>>, Bound<Vec<u8>>),
    /// Columns wanted (positions in the table's schema); `None`: all.
    pub columns: Option<Vec<usize>>,
    /// Descending key order.
    pub reverse: bool,
    /// Maximum number of rows.
    pub limit: Option<usize>,
    /// Also return the table keys, as a last column `_key` of type Binary.
    pub with_keys: bool,
    /// Set for a page of a longer scan.
    pub read_ahead: Option<crate::ReadAhead>,
    /// Rows that fail one of these may be left out.
    pub conditions: Vec<crate::ScanCondition>,
}

impl Default for ScanOptions {
    fn default() -> Self {
        ScanOptions {
            range: (Bound::Unbounded, Bound::Unbounded),
            columns: None,
            reverse: false,
            limit: None,
            with_keys: false,
            read_ahead: None,
            conditions: Vec::new(),
        }
    }
}

/// A pinned view of the store: a version and the shared buffer at one moment. Files of the version
/// are not deleted while it lives.
#[derive(Clone)]
pub struct StoreSnapshot {
    pub(crate) levels: Arc<OpenVersion>,
    pub(crate) tables: PersistentMap<TableId, SchemaRef>,
    pub(crate) buffers: TableBuffers,
    /// It is read below the committed epoch: see [`StoreSnapshot::at`].
    pub(crate) is_past: bool,
    pub(crate) overlay: Option<Arc<SpilledRows>>,
}

impl StoreSnapshot {
    /// Rows of a table at an epoch, in key order, as batches of up to a few thousand rows.
    /// Tombstones and newer rows are not shown. An epoch below the table's committed one (a commit
    /// came in between) is an error of kind `Conflict`: read the frontier again.
    pub fn scan(
        &self,
        table: TableId,
        epoch: Epoch,
        options: ScanOptions,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        crate::scan::scan(self.clone(), table, epoch, options)
    }

    /// Scans one range after the other, in place of `options.range`. Ascending ranges are fetched
    /// concurrently from a remote store.
    pub fn scan_ranges(
        &self,
        table: TableId,
        epoch: Epoch,
        ranges: Vec<KeyRange>,
        options: ScanOptions,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        crate::scan::scan_ranges(self.clone(), table, epoch, ranges, options)
    }

    /// Rows of the given table keys at an epoch (any order, duplicates allowed): for each found key
    /// its position in `keys`, and its row. Positions ascend.
    pub async fn get(
        &self,
        table: TableId,
        epoch: Epoch,
        keys: &BinaryArray,
        columns: Option<&[usize]>,
    ) -> Result<(Vec<usize>, RecordBatch)> {
        if arrow::array::Array::len(keys) > crate::get::KEYS_PER_PASS {
            return Box::pin(crate::get::get_in_passes(self, table, epoch, keys, columns)).await;
        }
        crate::get::get(self, table, epoch, keys, columns).await
    }

    /// All rows whose table keys start with one of the prefixes, at an epoch, in key order.
    /// Prefixes ascend, and none is the beginning of another. `None`: beyond the first block of
    /// each prefix in each file, they fill more than `max_blocks` blocks.
    pub async fn get_prefixes(
        &self,
        table: TableId,
        epoch: Epoch,
        prefixes: &BinaryArray,
        max_blocks: usize,
    ) -> Result<Option<RecordBatch>> {
        crate::prefixes::prefixes(self, table, epoch, prefixes, max_blocks).await
    }

    /// The rows of each prefix in turn, in key order. Prefixes come in any order and may repeat.
    /// `None`: the rows are too many or too large.
    pub fn read_prefixes<'a>(
        &'a self,
        table: TableId,
        epoch: Epoch,
        prefixes: &'a [&'a [u8]],
        max_rows: usize,
        columns: &'a [usize],
    ) -> BoxFuture<'a, Result<Option<crate::PrefixRows>>> {
        Box::pin(crate::prefixes::each_prefix(self, table, epoch, prefixes, max_rows, columns))
    }

    /// The first rows of a window, in its order. It ignores an overlay. `None`: they are too many
    /// or too large, and need a scan.
    pub fn read_window<'a>(
        &'a self,
        table: TableId,
        epoch: Epoch,
        window: &'a KeyWindow,
        limit: WindowLimit,
        columns: &'a [usize],
    ) -> BoxFuture<'a, Result<Option<WindowPage>>> {
        Box::pin(crate::window::read(self, table, epoch, window, limit, columns))
    }

    /// An upper bound on a table's rows: the number of its row versions, deletions included.
    pub fn row_versions(&self, table: TableId, epoch: Epoch) -> Result<usize> {
        let mut rows = self
            .buffer(table)
            .iter()
            .flat_map(|buffer| buffer.newest_first(epoch))
            .map(|block| block.len())
            .sum();
        for run in self.runs(table, epoch).into_iter().chain(self.overlay_runs()) {
            rows += match run {
                TableRun::Memtable(run) => run.block()?.len(),
                TableRun::Files(parts) => parts.iter().map(|part| part.table().rows as usize).sum(),
            };
        }
        Ok(rows)
    }

    /// Evenly spaced blocks of a table's row versions.
    pub fn sample(
        &self,
        table: TableId,
        epoch: Epoch,
    ) -> BoxFuture<'_, Result<crate::TableSample>> {
        Box::pin(crate::sample::sample(self, table, epoch))
    }

    /// The version that is pinned.
    pub fn version(&self) -> &Arc<StoreVersion> {
        &self.levels.version
    }

    /// The newest durable epoch of a table in this snapshot; zero if it has none. Reads must be at
    /// or above it.
    pub fn committed(&self, table: TableId) -> Epoch {
        self.levels.committed(table)
    }

    /// Makes scans and gets read a transaction's rows above the stored ones. The snapshot is then
    /// for their table only.
    pub fn set_overlay(&mut self, rows: SpilledRows) {
        self.overlay = Some(Arc::new(rows));
    }

    /// Newest first.
    pub(crate) fn overlay_runs(&self) -> Vec<TableRun<'_>> {
        self.overlay
            .iter()
            .flat_map(|rows| rows.runs.0.iter().rev())
            .map(crate::spill::SpilledRun::probe)
            .collect()
    }

    /// What is below a table's buffered blocks at an epoch, newest run first.
    pub(crate) fn runs(&self, table: TableId, epoch: Epoch) -> Vec<TableRun<'_>> {
        let mut runs = self.levels.runs(table);
        for run in self
            .buffer(table)
            .iter()
            .flat_map(|buffer| &buffer.spilled.0)
            .filter(|run| run.epoch <= epoch)
        {
            runs.insert(0, run.probe());
        }
        runs
    }

    pub(crate) fn levels(&self) -> &OpenVersion {
        &self.levels
    }

    pub(crate) fn buffer(&self, table: TableId) -> Option<&Arc<TableBuffer>> {
        self.buffers.get(&table)
    }

    /// Reads a table with these columns: the catalog may know an altered table before its shards
    /// do.
    pub fn register(&mut self, table: &TableDesc) {
        if self.tables.get(&table.id).is_some_and(|schema| *schema != table.schema) {
            self.tables.insert(table.id, table.schema.clone());
        }
    }

    /// The table's schema, if it can be read at the epoch.
    pub(crate) fn check(&self, table: TableId, epoch: Epoch) -> Result<SchemaRef> {
        let committed = self.committed(table);
        if epoch < committed && !self.is_past {
            return Err(crate::scan::too_old(table, epoch, committed));
        }
        let context = &self.levels.files.context;
        if context.objects.is_remote() {
            context.recent_reads.record(table);
        }
        self.tables.get(&table).cloned().ok_or_else(|| unknown(table))
    }
}

pub(crate) fn unknown(table: TableId) -> Error {
    Error::internal(format!("table {table} was not registered with the store"))
}
