//! The shared buffer: what operators wrote and no installed version covers yet.
//!
//! Pure bookkeeping, driven under the store's lock: which epochs of a table wait, which are being
//! uploaded, which uploads succeeded. Invariant: uploads of a table cover disjoint, increasing
//! spans of epochs, and one that fails takes all later ones of the table with it.

use crate::block::SortedBlock;
use crate::spilled_runs::{SpilledRun, SpilledRuns};
use eddyline_protocol::persistent::PersistentMap;
use eddyline_types::{Epoch, Error, ErrorKind, Result, SqlState, TableId};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The buffered blocks of one table, by epoch. Blocks of one epoch have disjoint keys.
#[derive(Clone, Default)]
pub(crate) struct TableBuffer {
    pub epochs: BTreeMap<Epoch, Vec<Arc<SortedBlock>>>,
    /// Writes that were too large for memory, oldest first. Like a block, each has one epoch, and
    /// may be newer than other blocks.
    pub large: Vec<SpilledRun>,
    /// Older than all of those.
    pub spilled: SpilledRuns,
}

impl TableBuffer {
    /// Blocks at or below an epoch, newest first.
    pub(crate) fn newest_first(&self, epoch: Epoch) -> impl Iterator<Item = &Arc<SortedBlock>> {
        self.epochs.range(..=epoch).rev().flat_map(|(_, blocks)| blocks)
    }

    /// Large writes at or below an epoch, oldest first.
    pub(crate) fn large_upto(&self, epoch: Epoch) -> &[SpilledRun] {
        &self.large[..self.large.partition_point(|run| run.epoch <= epoch)]
    }

    fn bytes(&self) -> usize {
        self.epochs.values().flatten().map(|b| b.memory_bytes()).sum()
    }
}

/// All tables' buffers; shared with snapshots.
pub(crate) type TableBuffers = PersistentMap<TableId, Arc<TableBuffer>>;

/// How far the uploads of one table are.
#[derive(Clone, Debug, Default)]
struct UploadProgress {
    /// Covered by the installed version.
    committed: Epoch,
    /// Covered by uploads that succeeded.
    uploaded: Epoch,
    /// Given to uploads, finished or not.
    sealed: Epoch,
    /// Uploads above `uploaded`, in order; true: it succeeded but one before it has not.
    running: Vec<(Epoch, bool)>,
    /// Grows with every failure and discard: an upload of an earlier generation is void.
    generation: u64,
}

/// Uncommitted writes and upload progress of all tables.
#[derive(Default)]
pub(crate) struct SharedBuffer {
    pub buffers: TableBuffers,
    progress: BTreeMap<TableId, UploadProgress>,
    pub bytes: usize,
}

/// A table's share of an upload.
pub(crate) struct SealedTable {
    pub table: TableId,
    /// Oldest epoch first.
    pub blocks: Vec<Arc<SortedBlock>>,
    pub large: SpilledRuns,
    pub spilled: SpilledRuns,
    /// An earlier upload of the table has not been installed yet.
    pub behind: bool,
    generation: u64,
}

impl SharedBuffer {
    /// Takes a write. Its epoch must be above what is committed or being uploaded.
    pub(crate) fn write(&mut self, table: TableId, epoch: Epoch, block: SortedBlock) -> Result<()> {
        self.check_open(table, epoch)?;
        self.bytes += block.memory_bytes();
        let buffer = Arc::make_mut(self.buffers.entry(table).or_default());
        buffer.epochs.entry(epoch).or_default().push(Arc::new(block));
        Ok(())
    }

    /// The same for a write in a temporary file.
    pub(crate) fn write_large(&mut self, table: TableId, run: SpilledRun) -> Result<()> {
        self.check_open(table, run.epoch)?;
        let buffer = Arc::make_mut(self.buffers.entry(table).or_default());
        buffer.large.insert(buffer.large_upto(run.epoch).len(), run);
        Ok(())
    }

    fn check_open(&mut self, table: TableId, epoch: Epoch) -> Result<()> {
        let progress = self.progress.entry(table).or_default();
        let closed = progress.committed.max(progress.sealed);
        if epoch <= closed {
            return Err(Error::internal(format!(
                "table {table} was written at epoch {epoch}, but {closed} is closed"
            )));
        }
        Ok(())
    }

    /// Seals the tables' unsealed writes up to `epoch` for an upload. Table IDs are ascending and
    /// distinct.
    pub(crate) fn seal(&mut self, tables: &[TableId], epoch: Epoch) -> Result<Vec<SealedTable>> {
        let mut tables = tables.to_vec();
        tables.sort_unstable();
        tables.dedup();
        for table in &tables {
            let progress = self.progress.entry(*table).or_default();
            if epoch <= progress.committed || epoch <= progress.sealed {
                return Err(Error::internal(format!(
                    "epoch {epoch} of table {table} was uploaded before"
                )));
            }
        }
        Ok(tables.into_iter().map(|table| self.seal_table(table, epoch)).collect())
    }

    fn seal_table(&mut self, table: TableId, epoch: Epoch) -> SealedTable {
        let share = self.unsealed(table, epoch);
        let progress = self.progress.entry(table).or_default();
        progress.sealed = epoch;
        progress.running.push((epoch, false));
        share
    }

    fn unsealed(&mut self, table: TableId, epoch: Epoch) -> SealedTable {
        let progress = self.progress.entry(table).or_default();
        let from = progress.sealed.max(progress.committed);
        let range = (Bound::Excluded(from), Bound::Included(epoch.max(from)));
        let buffer = self.buffers.get(&table).into_iter();
        let blocks = buffer
            .clone()
            .flat_map(|buffer| buffer.epochs.range(range))
            .flat_map(|(_, blocks)| blocks.clone())
            .collect();
        let is_unsealed = |run: &&SpilledRun| run.epoch > from;
        let large = buffer.clone().flat_map(|buffer| buffer.large_upto(epoch));
        let spilled = buffer.flat_map(|buffer| &buffer.spilled.0);
        SealedTable {
            table,
            blocks,
            large: SpilledRuns(large.filter(is_unsealed).cloned().collect()),
            spilled: SpilledRuns(spilled.filter(is_unsealed).cloned().collect()),
            behind: from > progress.committed,
            generation: progress.generation,
        }
    }

    /// The rows up to an epoch of those tables that have no upload in flight.
    pub(crate) fn spillable(&mut self, tables: &[TableId], epoch: Epoch) -> Vec<SealedTable> {
        tables
            .iter()
            .map(|table| self.unsealed(*table, epoch))
            .filter(|share| !share.behind)
            .collect()
    }

    /// Replaces a table's rows up to an epoch, unless they were rolled back.
    pub(crate) fn set_spilled(
        &mut self,
        (table, generation): (TableId, u64),
        epoch: Epoch,
        spilled: SpilledRuns,
    ) {
        if self.progress.get(&table).is_some_and(|progress| progress.generation == generation) {
            self.replace_upto(table, epoch, spilled);
        }
    }

    fn replace_upto(&mut self, table: TableId, epoch: Epoch, spilled: SpilledRuns) {
        let Some(buffer) = self.buffers.get_mut(&table).map(Arc::make_mut) else { return };
        let epochs = buffer.epochs.split_off(&Epoch(epoch.0.saturating_add(1)));
        let large = buffer.large.split_off(buffer.large_upto(epoch).len());
        self.bytes -= std::mem::replace(buffer, TableBuffer { epochs, large, spilled }).bytes();
        if buffer.epochs.is_empty() && buffer.large.is_empty() && buffer.spilled.0.is_empty() {
            self.buffers.remove(&table);
        }
    }

    /// An upload succeeded. An error if it was made void meanwhile.
    pub(crate) fn uploaded(&mut self, sealed: &[(TableId, u64)], epoch: Epoch) -> Result<()> {
        if sealed.iter().any(|(table, generation)| {
            self.progress.get(table).is_none_or(|p| p.generation != *generation)
        }) {
            return Err(Error::new(
                ErrorKind::Conflict,
                SqlState::SERIALIZATION_FAILURE,
                "the upload was overtaken by a rollback or an earlier upload's failure",
            ));
        }
        for (table, _) in sealed {
            let Some(progress) = self.progress.get_mut(table) else { continue };
            if let Some(run) = progress.running.iter_mut().find(|(e, _)| *e == epoch) {
                run.1 = true;
            }
            while progress.running.first().is_some_and(|(_, done)| *done) {
                progress.uploaded = progress.running.remove(0).0;
            }
        }
        Ok(())
    }

    /// An upload failed: it and all later ones of its tables are void, and the next one takes their
    /// rows.
    pub(crate) fn failed(&mut self, sealed: &[(TableId, u64)]) {
        for (table, generation) in sealed {
            if let Some(progress) =
                self.progress.get_mut(table).filter(|p| p.generation == *generation)
            {
                progress.generation += 1;
                progress.running.clear();
                progress.sealed = progress.uploaded.max(progress.committed);
            }
        }
    }

    /// Drops the writes that an installed version covers.
    pub(crate) fn committed(&mut self, table: TableId, epoch: Epoch) {
        let progress = self.progress.entry(table).or_default();
        if epoch <= progress.committed {
            return;
        }
        progress.committed = epoch;
        progress.uploaded = progress.uploaded.max(epoch);
        progress.sealed = progress.sealed.max(epoch);
        progress.running.retain(|(e, _)| *e > epoch);
        let Some(buffer) = self.buffers.get(&table) else { return };
        let oldest = buffer.spilled.0.first().into_iter().chain(buffer.large.first());
        let mut oldest = oldest.map(|run| &run.epoch).chain(buffer.epochs.keys().next());
        if oldest.any(|first| *first <= epoch) {
            self.replace_upto(
                table,
                epoch,
                SpilledRuns(
                    buffer.spilled.0.iter().filter(|run| run.epoch > epoch).cloned().collect(),
                ),
            );
        }
    }

    /// Drops a table's uncommitted writes after a rollback.
    pub(crate) fn discard(&mut self, table: TableId) {
        if let Some(progress) = self.progress.get_mut(&table) {
            progress.generation += 1;
            progress.running.clear();
            progress.uploaded = progress.committed;
            progress.sealed = progress.committed;
        }
        self.release(table);
    }

    /// Frees all that is known of a dropped table, unless a stalled upload still has it.
    pub(crate) fn forget(&mut self, table: TableId) {
        self.release(table);
        if self.progress.get(&table).is_some_and(|progress| progress.running.is_empty()) {
            self.progress.remove(&table);
        }
    }

    /// Frees a table's buffered rows. Uploads in flight stay valid for their other tables.
    pub(crate) fn release(&mut self, table: TableId) {
        if self.buffers.contains_key(&table)
            && let Some(buffer) = self.buffers.remove(&table)
        {
            self.bytes -= buffer.bytes();
        }
    }
}

impl SealedTable {
    /// Whether some of its rows are in temporary files.
    pub(crate) fn has_files(&self) -> bool {
        !self.large.0.is_empty() || !self.spilled.0.is_empty()
    }

    /// Identifies this table's part when the upload ends.
    pub(crate) fn ticket(&self) -> (TableId, u64) {
        (self.table, self.generation)
    }
}
