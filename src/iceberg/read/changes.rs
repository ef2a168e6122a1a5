//! The difference between the rows of two snapshots.

use super::deletes::DeleteLoader;
use super::files::{FileScanTask, SnapshotFiles};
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

/// Keeps the manifests and deletes that consecutive snapshots share.
pub struct ChangePlanner {
    files: SnapshotFiles,
    /// The last snapshot that was current when it had been read, and its tasks.
    remembered: Option<(i64, Vec<FileScanTask>)>,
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

impl ChangePlanner {
    pub fn new(spill_folder: PathBuf, memory_bytes: usize) -> Self {
        ChangePlanner {
            files: SnapshotFiles::default(),
            remembered: None,
            deletes: DeleteLoader::new(memory_bytes),
            spill_folder,
            memory_bytes,
        }
    }

    /// Keeps the files of the current snapshot for [`Self::child_of`].
    pub async fn remember_current(&mut self, table: &IcebergTable) -> Result<()> {
        let Some(current) = table.metadata.current() else { return Ok(()) };
        if self.remembered.as_ref().is_none_or(|(id, _)| *id != current.snapshot_id) {
            self.files.load(table, Some(current)).await?;
            self.remembered = Some((current.snapshot_id, self.files.tasks(&table.metadata)));
        }
        Ok(())
    }

    /// The table's oldest snapshot, if it has changed exactly the files of an expired one.
    /// PyIceberg removes the link between the two.
    pub async fn child_of<'a>(
        &mut self,
        table: &'a IcebergTable,
        expired: i64,
    ) -> Result<Option<&'a TableSnapshot>> {
        let Some((_, known)) = self.remembered.as_ref().filter(|(id, _)| *id == expired) else {
            return Ok(None);
        };
        let oldest = table.metadata.ancestors(table.metadata.current()).last();
        self.files.load(table, oldest).await?;
        let before = self.files.tasks_of_parent(&table.metadata);
        Ok(oldest.filter(|_| before.len() == known.len() && differing(&before, known).is_empty()))
    }

    /// Without `from`, all rows are added. If it has expired, it must be the parent of `to`. `key`
    /// has the positions of the fields by which the reader deletes, if any.
    pub fn plan<'a>(
        &'a mut self,
        table: &'a IcebergTable,
        from: Option<i64>,
        to: &'a TableSnapshot,
        fields: &'a [NestedField],
        key: &'a [usize],
    ) -> BoxFuture<'a, Result<SnapshotChanges>> {
        Box::pin(async move {
            let kept = from.and_then(|id| table.metadata.snapshot(id));
            if to.operation() == "replace"
                && from.is_some()
                && (kept.is_none() || from == to.parent_snapshot_id)
            {
                return Ok(SnapshotChanges::default());
            }
            self.files.load(table, kept).await?;
            let mut before = self.files.tasks(&table.metadata);
            self.files.load(table, Some(to)).await?;
            if from.is_some() && kept.is_none() {
                before = self.files.tasks_of_parent(&table.metadata);
            }
            let after = self.files.tasks(&table.metadata);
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
