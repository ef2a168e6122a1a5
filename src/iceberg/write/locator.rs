//! Knows the file and position of each key of an upsert sink's table, and which positions the open
//! transaction deletes.
//!
//! It follows every commit alike, whether that is a compaction of ours or another engine's change:
//! the keys of new files are read, and those that the open transaction has written are deleted
//! there too.

use super::delete_files;
use super::snapshot::SnapshotUpdate;
use crate::format::manifest::{ContentFile, ContentKind};
use crate::key_index::{KeyDigest, KeyedAddress, RowAddress, RowKeyIndex};
use crate::read::changes::next_keys;
use crate::read::deletes::DeleteLoader;
use crate::read::files::{FileScanTask, SnapshotFiles};
use crate::{FileSelection, IcebergTable, NestedField, TableScanner};
use eddyline_env::spawn;
use eddyline_formats::writer_pool::WriterPool;
use eddyline_types::Result;
use roaring::RoaringBitmap;
use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;

/// A position delete file with fewer rows is always merged into the next one.
const SMALL_DELETE_ROWS: u64 = 4096;

#[derive(Default)]
struct IndexedFile {
    /// `None` while it is written.
    task: Option<FileScanTask>,
    /// The live rows in the table; `None` for a file of the open transaction.
    committed: Option<RoaringBitmap>,
    /// By the open transaction.
    deleted: RoaringBitmap,
}

fn is_live(files: &BTreeMap<u32, IndexedFile>, RowAddress { file, position }: RowAddress) -> bool {
    files.get(&file).is_some_and(|file| {
        !file.deleted.contains(position)
            && file.committed.as_ref().is_none_or(|live| live.contains(position))
    })
}

pub(super) struct RowLocator {
    pub key: Vec<NestedField>,
    index: RowKeyIndex,
    deletes: DeleteLoader,
    files: BTreeMap<u32, IndexedFile>,
    next_id: u32,
    /// The number under which the open transaction's deleted keys are indexed. Its data files have
    /// the numbers after it.
    tombstones: u32,
    snapshot_id: Option<i64>,
    pool: WriterPool,
}

impl RowLocator {
    pub fn new(key: Vec<NestedField>, folder: PathBuf, pool: WriterPool) -> Self {
        let index = RowKeyIndex::new(folder, pool.memory_bytes());
        RowLocator {
            key,
            index,
            deletes: DeleteLoader::new(pool.memory_bytes() / 2),
            files: BTreeMap::new(),
            next_id: 0,
            tombstones: 0,
            snapshot_id: None,
            pool,
        }
    }

    /// Follows the table to a snapshot. After an error the locator must be dropped.
    pub async fn follow(&mut self, table: &IcebergTable, snapshot: &SnapshotFiles) -> Result<()> {
        if self.snapshot_id == snapshot.snapshot_id {
            return Ok(());
        }
        let mut tasks = snapshot.tasks(&table.metadata);
        self.deletes.retain(&tasks);
        let committed = self.files.extract_if(.., |_, file| file.committed.is_some());
        let mut known: HashMap<_, _> = committed
            .filter_map(|(id, file)| Some((file.task.as_ref()?.file.path.clone(), (id, file))))
            .collect();
        tasks.retain(|task| {
            let is_same = known
                .get(&task.file.path)
                .and_then(|(_, file)| file.task.as_ref())
                .is_some_and(|old| old.has_same_deletes(task));
            self.files.extend(is_same.then(|| known.remove(&task.file.path)).flatten());
            !is_same
        });
        let mut unindexed = Vec::new();
        for (live, task) in self.deletes.live_rows(table, &tasks).await?.into_iter().zip(tasks) {
            // The index may have dropped a row that a rollback has brought back.
            let indexed = known.remove(&task.file.path).filter(|(_, file)| {
                file.committed.as_ref().is_some_and(|old| live.rows.is_subset(old))
            });
            let (id, old) = indexed.unwrap_or_else(|| {
                unindexed.push(FileSelection { index: self.next_id as usize, ..live.clone() });
                self.next_id += 1;
                (self.next_id - 1, IndexedFile::default())
            });
            self.files.insert(
                id,
                IndexedFile {
                    task: Some(task),
                    deleted: old.deleted & &live.rows,
                    committed: Some(live.rows),
                },
            );
        }
        let mut batches = TableScanner::new(table, &self.key, self.pool.memory_bytes() / 2)
            .read(unindexed, false);
        while let entries = next_keys(&mut batches).await?
            && !entries.is_empty()
        {
            spawn::waiting(|| self.add_committed(entries))?;
        }
        self.snapshot_id = snapshot.snapshot_id;
        Ok(())
    }

    fn add_committed(&mut self, mut entries: Vec<KeyedAddress>) -> Result<()> {
        if self.files.values().any(|file| file.committed.is_none()) {
            self.index.join(&mut entries, &mut |rows, other| {
                if self.files.get(&other.file).is_some_and(|file| file.committed.is_none()) {
                    rows.iter().for_each(|(_, row)| {
                        self.files.entry(row.file).or_default().deleted.extend([row.position])
                    });
                }
            })?;
        }
        self.index.insert(entries, &|row| is_live(&self.files, row))
    }

    pub fn begin(&mut self) {
        self.tombstones = self.next_id;
        self.next_id += 1;
    }

    /// Deletes the rows of some keys, which are sorted and distinct, and notes where the data
    /// writer has put their new ones.
    pub fn replace(&mut self, changes: Vec<(KeyDigest, Option<RowAddress>)>) -> Result<()> {
        let mut old = Vec::new();
        let keys = Vec::from_iter(changes.iter().map(|(key, _)| *key));
        self.index.find(&keys, &mut |_, row| {
            old.extend((row.file != self.tombstones && is_live(&self.files, row)).then_some(row))
        })?;
        old.sort_unstable();
        for rows in old.chunk_by(|a, b| a.file == b.file) {
            self.files.entry(rows[0].file).or_default().deleted |=
                RoaringBitmap::from_iter(rows.iter().map(|row| row.position));
        }
        let tombstone = RowAddress { file: self.tombstones, position: 0 };
        let entries = Vec::from_iter(changes.into_iter().map(|(key, row)| {
            (
                key,
                row.map_or(tombstone, |row| RowAddress {
                    file: tombstone.file + 1 + row.file,
                    ..row
                }),
            )
        }));
        self.next_id = entries.iter().map(|(_, row)| row.file + 1).fold(self.next_id, u32::max);
        for id in self.tombstones..self.next_id {
            self.files.entry(id).or_default();
        }
        self.index.insert(entries, &|row| is_live(&self.files, row))
    }

    /// For each of these rows, which are not indexed themselves, deletes one committed row with its
    /// key.
    pub fn delete_equal(
        &mut self,
        rows: &arrow::array::RecordBatch,
        fields: &[NestedField],
    ) -> Result<()> {
        let columns = self
            .key
            .iter()
            .filter_map(|key| fields.iter().position(|field| field.id == key.id))
            .map(|at| rows.column(at).clone());
        let mut keys = crate::key_index::digests(&Vec::from_iter(columns))?;
        keys.sort_unstable();
        let (keys, mut wanted): (Vec<_>, Vec<_>) =
            keys.chunk_by(|a, b| a == b).map(|equal| (equal[0], equal.len())).unzip();
        self.index.find(&keys, &mut |at, row| {
            if wanted[at] > 0 && is_live(&self.files, row) {
                wanted[at] -= 1;
                self.files.entry(row.file).or_default().deleted.insert(row.position);
            }
        })
    }

    /// By the open transaction.
    pub fn deleted_rows(&self) -> u64 {
        self.files.values().map(|file| file.deleted.len()).sum()
    }

    /// Takes the data writer's files.
    pub fn set_written(&mut self, written: &[ContentFile]) {
        for (file, id) in written.iter().zip(self.tombstones + 1..) {
            self.files.entry(id).or_default().task =
                Some(FileScanTask { file: Arc::new(file.clone()), deletes: Vec::new() });
        }
    }

    /// Writes the transaction's deletes. A file that loses all its rows is removed instead.
    pub async fn write_deletes(
        &mut self,
        table: &IcebergTable,
        update: &mut SnapshotUpdate,
    ) -> Result<()> {
        let mut deletes = Vec::new();
        for file in self.files.values().filter(|file| !file.deleted.is_empty()) {
            let Some(task) = &file.task else { continue };
            if file.deleted.len()
                == file.committed.as_ref().map_or(task.file.rows.into(), RoaringBitmap::len)
            {
                update.removed.insert(task.file.id());
                continue;
            }
            let mut positions = file.deleted.clone();
            for earlier in task
                .deletes
                .iter()
                .rev()
                .filter(|earlier| earlier.kind == ContentKind::PositionDeletes)
            {
                // A vector replaces all earlier deletes. Files are merged by size, so that a small
                // change stays cheap.
                let is_small = earlier.referenced_file.is_some()
                    && u64::from(earlier.rows) <= SMALL_DELETE_ROWS.max(2 * positions.len());
                if table.metadata.format_version > 2 || is_small {
                    self.deletes
                        .positions(earlier, &task.file)
                        .into_iter()
                        .for_each(|earlier| positions |= earlier);
                    update.removed.extend(earlier.referenced_file.as_ref().map(|_| earlier.id()));
                }
            }
            deletes.push((task.file.clone(), positions));
        }
        update.added.retain(|file| !update.removed.remove(&file.id()));
        for (file, (_, positions)) in
            delete_files::write(table, &deletes, &self.pool).await?.into_iter().zip(deletes)
        {
            self.deletes.insert(&file, positions);
            update.added.push(file);
        }
        Ok(())
    }

    /// The transaction is in the table.
    pub fn end(&mut self) {
        self.files.retain(|_, file| {
            let Some(task) = &file.task else { return false };
            let live = file.committed.take().unwrap_or_else(|| {
                FileSelection::without(0, &task.file, &RoaringBitmap::new()).rows
            });
            file.committed = Some(live - std::mem::take(&mut file.deleted));
            true
        });
    }
}
