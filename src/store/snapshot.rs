//! Snapshots: the read interface of the store.

use crate::buffer::{TableBuffer, TableBuffers};
use crate::levels::{OpenVersion, TableRun};
use crate::spilled_runs::SpilledRuns;
use arrow::datatypes::SchemaRef;
use eddyline_protocol::persistent::PersistentMap;
use eddyline_protocol::{StoreVersion, TableDesc};
use eddyline_types::{Epoch, Error, Result, TableId};
use std::sync::Arc;

/// A pinned view of the store: a version and the shared buffer at one moment. Files of the version
/// are not deleted while it lives.
#[derive(Clone)]
pub struct StoreSnapshot {
    pub(crate) levels: Arc<OpenVersion>,
    pub(crate) tables: PersistentMap<TableId, SchemaRef>,
    pub(crate) buffers: TableBuffers,
    /// It is read below the committed epoch: see [`StoreSnapshot::at`].
    pub(crate) is_past: bool,
    pub(crate) overlay: Option<Arc<SpilledRuns>>,
}

impl StoreSnapshot {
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

    /// The version that is pinned.
    pub fn version(&self) -> &Arc<StoreVersion> {
        &self.levels.version
    }

    /// The newest durable epoch of a table in this snapshot; zero if it has none. Reads must be at
    /// or above it.
    pub fn committed(&self, table: TableId) -> Epoch {
        self.levels.committed(table)
    }

    /// Newest first.
    pub(crate) fn overlay_runs(&self) -> Vec<TableRun<'_>> {
        self.overlay
            .iter()
            .flat_map(|runs| runs.0.iter().rev())
            .map(crate::spilled_runs::SpilledRun::probe)
            .collect()
    }

    /// What a table has besides its buffered blocks at an epoch, newest run first. Only
    /// [large writes](TableBuffer::large) can be newer than a block.
    pub(crate) fn runs(&self, table: TableId, epoch: Epoch) -> Vec<TableRun<'_>> {
        let mut runs = self.levels.runs(table);
        for run in self
            .buffer(table)
            .iter()
            .flat_map(|buffer| buffer.spilled.0.iter().chain(&buffer.large))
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
            return Err(crate::snapshot::too_old(table, epoch, committed));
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

/// The error for a read below the committed epoch, whose row versions uploads have merged away.
pub(crate) fn too_old(table: TableId, epoch: Epoch, committed: Epoch) -> Error {
    use eddyline_types::{ErrorKind, SqlState};
    Error::new(
        ErrorKind::Conflict,
        SqlState::SERIALIZATION_FAILURE,
        format!("epoch {epoch} of table {table} can no longer be read"),
    )
    .with_detail(format!("The table is committed at epoch {committed}."))
    .with_hint("Read the frontier again and take a new snapshot.")
}
