//! The difference between the rows of two snapshots.

use super::deletes::DeleteLoader;
use super::files::{self, FileScanTask, SnapshotFiles};
use super::ledger::{ChangedSlots, FileLedger};
use crate::key_index::{INDEX_BATCH, KeyedAddress, RowAddress, RowKeyIndex, digests};
use crate::{FileSelection, IcebergTable, NestedField, ScannedRows, TableScanner, TableSnapshot};
use eddyline_env::spawn;
use eddyline_types::Result;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use std::collections::{BTreeMap, BinaryHeap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;

/// The same snapshots and fields always give the same selections. They are numbered through both
/// lists.
#[derive(Default)]
pub struct SnapshotChanges {
    pub removed: Vec<FileSelection>,
    pub added: Vec<FileSelection>,
}

/// Keeps the files that were read, and the manifests and deletes that consecutive snapshots share.
pub struct ChangePlanner {
    files: SnapshotFiles,
    ledger: FileLedger,
    deletes: DeleteLoader,
    spill_folder: PathBuf,
    memory_bytes: usize,
}

/// The digests of the next rows of a scan; empty at its end.
pub(crate) async fn next_keys(
    batches: &mut BoxStream<'static, Result<ScannedRows>>,
) -> Result<Vec<KeyedAddress>> {
    let mut entries = Vec::new();
    while entries.len() < INDEX_BATCH
        && let Some(ScannedRows { index, positions, rows }) = batches.try_next().await?
    {
        entries.extend(digests(rows.columns())?.into_iter().zip(
            positions.into_iter().map(|position| RowAddress { file: index as u32, position }),
        ));
    }
    Ok(entries)
}

/// The tasks that the other snapshot lacks, or has with other deletes.
fn differing(tasks: &[FileScanTask], others: &[FileScanTask]) -> Vec<FileScanTask> {
    let mut by_path: HashMap<_, Vec<_>> = HashMap::new();
    others.iter().for_each(|task| by_path.entry(&task.file.path).or_default().push(task));
    // A file that was added twice counts twice.
    tasks
        .iter()
        .filter(|task| {
            by_path
                .get_mut(&task.file.path)
                .and_then(Vec::pop)
                .is_none_or(|other| !task.has_same_deletes(other))
        })
        .cloned()
        .collect()
}

/// The rows of a file that was overwritten cannot be retracted.
fn check_immutable(before: &[FileScanTask], after: &[FileScanTask]) -> Result<()> {
    let known: HashMap<_, _> =
        before.iter().map(|task| (&task.file.path, task.file.rows)).collect();
    let is_other = |task: &&FileScanTask| {
        known.get(&task.file.path).is_some_and(|rows| *rows != task.file.rows)
    };
    after.iter().find(is_other).map_or(Ok(()), |task| {
        Err(crate::malformed(format_args!("file \"{}\" was overwritten", task.file.path)))
    })
}

impl ChangePlanner {
    pub fn new(spill_folder: PathBuf, memory_bytes: usize) -> Self {
        ChangePlanner {
            files: SnapshotFiles::default(),
            ledger: FileLedger::default(),
            deletes: DeleteLoader::new(memory_bytes),
            spill_folder,
            memory_bytes,
        }
    }

    /// Continues with the slots that were stored.
    pub fn restore<'a>(&mut self, slots: impl Iterator<Item = (usize, &'a str)>) -> Result<()> {
        FileLedger::parse(slots).map(|ledger| self.ledger = ledger)
    }

    pub fn last_generation(&self) -> u64 {
        self.ledger.last_generation()
    }

    /// Makes the files of a snapshot the newest generation.
    pub async fn record(
        &mut self,
        table: &IcebergTable,
        snapshot: Option<&TableSnapshot>,
        generation: u64,
    ) -> Result<ChangedSlots> {
        self.files.load(table, snapshot).await?;
        self.ledger.record(self.files.live().collect(), generation)
    }

    /// The same for an expired parent, if its child says which files that had.
    pub async fn record_parent(
        &mut self,
        table: &IcebergTable,
        child: &TableSnapshot,
        generation: u64,
    ) -> Result<Option<ChangedSlots>> {
        self.files.load(table, Some(child)).await?;
        let files = self.files.of_parent();
        let is_known = matches!(child.operation(), "append" | "replace")
            || files.iter().any(|file| !file.is_live());
        is_known.then(|| self.ledger.record(files, generation)).transpose()
    }

    /// Whether the snapshot that was recorded last only rewrites the files of snapshot `parent`.
    /// Those may be gone by now.
    pub fn is_compaction(
        &self,
        table: &IcebergTable,
        snapshot: &TableSnapshot,
        parent: i64,
        generation: u64,
    ) -> bool {
        // PyIceberg removes the link to an expired parent.
        let has_its_files = || {
            let [known, stated] = [self.ledger.files(generation - 1), self.files.of_parent()]
                .map(|files| files::plan(files, &table.metadata));
            known.len() == stated.len() && differing(&stated, &known).is_empty()
        };
        snapshot.operation() == "replace"
            && snapshot.parent_snapshot_id.map_or_else(has_its_files, |id| id == parent)
    }

    /// The changes from the generation before. `key` has the positions of the fields by which the
    /// reader deletes, if any.
    pub fn plan<'a>(
        &'a mut self,
        table: &'a IcebergTable,
        generation: u64,
        fields: &'a [NestedField],
        key: &'a [usize],
    ) -> BoxFuture<'a, Result<SnapshotChanges>> {
        Box::pin(async move {
            let [before, after] = [generation - 1, generation]
                .map(|generation| files::plan(self.ledger.files(generation), &table.metadata));
            check_immutable(&before, &after)?;
            let mut removed = self.deletes.live_rows(table, &differing(&before, &after)).await?;
            let mut added = self.deletes.live_rows(table, &differing(&after, &before)).await?;
            self.deletes.retain(&after);
            let by_path: HashMap<Arc<str>, usize> =
                added.iter().map(|new| (new.file.path.clone(), new.index)).collect();
            for old in &mut removed {
                let Some(new) = by_path.get(&old.file.path).map(|at| &mut added[*at]) else {
                    continue;
                };
                (old.rows, new.rows) = (&old.rows - &new.rows, &new.rows - &old.rows);
            }
            if removed.iter().any(|old| !by_path.contains_key(&old.file.path))
                && added.iter().any(|new| new.len() > 0)
            {
                self.cancel_copies(table, fields, &mut removed, &mut added).await?;
            }
            if !key.is_empty() && removed.iter().any(|old| old.len() > 0) {
                self.add_survivors(
                    table,
                    &Vec::from_iter(key.iter().map(|at| fields[*at].clone())),
                    &after,
                    removed.clone(),
                    &mut added,
                )
                .await?;
            }
            [&mut removed, &mut added]
                .into_iter()
                .for_each(|selections| selections.retain(|selection| selection.len() > 0));
            removed
                .iter_mut()
                .chain(&mut added)
                .enumerate()
                .for_each(|(index, selection)| selection.index = index);
            Ok(SnapshotChanges { removed, added })
        })
    }

    /// Iceberg enforces no key. A deleted key that is not added again may have another row, which
    /// must take its place.
    async fn add_survivors(
        &mut self,
        table: &IcebergTable,
        key: &[NestedField],
        after: &[FileScanTask],
        mut removed: Vec<FileSelection>,
        added: &mut Vec<FileSelection>,
    ) -> Result<()> {
        self.cancel_copies(table, key, &mut removed, &mut added.clone()).await?;
        removed.retain(|old| old.len() > 0);
        let ranges = Vec::from_iter(removed.iter().map(|old| old.file.metrics.bounds(&key[0])));
        let mut candidates = after.to_vec();
        candidates.retain(|task| {
            let bounds = std::cell::LazyCell::new(|| task.file.metrics.bounds(&key[0]));
            ranges.iter().any(|range| {
                super::pruning::overlaps(&Some([range.lower.clone(), range.upper.clone()]), &bounds)
            })
        });
        let mut survivors = self.deletes.live_rows(table, &candidates).await?;
        let mut others = survivors.clone();
        removed.iter_mut().enumerate().for_each(|(index, old)| old.index = index);
        self.cancel_copies(table, key, &mut removed, &mut others).await?;
        survivors.iter_mut().zip(others).for_each(|(all, others)| all.rows -= others.rows);
        added.splice(..0, survivors);
        Ok(())
    }

    /// A copy-on-write engine rewrites a file to change one row. Equal rows cancel in pairs, the
    /// first ones on each side.
    async fn cancel_copies(
        &self,
        table: &IcebergTable,
        fields: &[NestedField],
        removed: &mut [FileSelection],
        added: &mut [FileSelection],
    ) -> Result<()> {
        let mut index = RowKeyIndex::new(self.spill_folder.clone(), self.memory_bytes);
        let mut old =
            TableScanner::new(table, fields, self.memory_bytes).read(removed.to_vec(), false);
        while let entries = next_keys(&mut old).await?
            && !entries.is_empty()
        {
            spawn::waiting(|| index.insert(entries, &|_| true))?;
        }
        let mut new =
            TableScanner::new(table, fields, self.memory_bytes).read(added.to_vec(), true);
        while let mut entries = next_keys(&mut new).await?
            && !entries.is_empty()
        {
            let mut matches = BTreeMap::new();
            let entries = &mut entries;
            spawn::waiting(|| {
                index.join(entries, &mut |copies, old| {
                    if removed[old.file as usize].rows.contains(old.position) {
                        let (_, originals) = matches
                            .entry(copies[0].1)
                            .or_insert((copies, BinaryHeap::with_capacity(1)));
                        originals.push(old);
                        if originals.len() > copies.len() {
                            originals.pop();
                        }
                    }
                })
            })?;
            for ((_, new), old) in
                matches.into_values().flat_map(|(copies, originals)| copies.iter().zip(originals))
            {
                added[new.file as usize].rows.remove(new.position);
                removed[old.file as usize].rows.remove(old.position);
            }
        }
        Ok(())
    }
}
