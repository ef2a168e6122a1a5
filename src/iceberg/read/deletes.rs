//! Turns position deletes, deletion vectors and equality deletes into the live positions of each
//! data file.

use super::files::FileScanTask;
use super::pruning::FilePredicate;
use crate::format::manifest::{ContentFile, ContentId, ContentKind};
use crate::format::puffin::read_vector;
use crate::format::schema::{path_to, position_delete_fields};
use crate::io::MAX_METADATA_BYTES;
use crate::key_index::{KeyDigest, digests};
use crate::{FileSelection, IcebergTable, NestedField, TableScanner, concurrently, malformed};
use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use eddyline_types::Result;
use futures::{FutureExt, TryStreamExt};
use roaring::RoaringBitmap;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

fn whole(files: &[Arc<ContentFile>]) -> Vec<FileSelection> {
    files
        .iter()
        .enumerate()
        .map(|(index, file)| FileSelection::without(index, file, &RoaringBitmap::new()))
        .collect()
}

fn delete_files(tasks: &[FileScanTask], kind: ContentKind) -> Vec<Arc<ContentFile>> {
    let mut distinct = BTreeMap::new();
    distinct.extend(
        tasks
            .iter()
            .flat_map(|task| &task.deletes)
            .filter(|file| file.kind == kind)
            .map(|file| (file.id(), file.clone())),
    );
    distinct.into_values().collect()
}

/// Keeps the position deletes that it has read.
pub(crate) struct DeleteLoader {
    positions: HashMap<ContentId, HashMap<Arc<str>, RoaringBitmap>>,
    memory_bytes: usize,
}

impl DeleteLoader {
    pub fn new(memory_bytes: usize) -> Self {
        DeleteLoader { positions: HashMap::new(), memory_bytes }
    }

    /// Forgets the files that no task needs.
    pub fn retain(&mut self, tasks: &[FileScanTask]) {
        let needed: HashSet<_> =
            tasks.iter().flat_map(|task| &task.deletes).map(|file| file.id()).collect();
        self.positions.retain(|id, _| needed.contains(id));
    }

    /// Notes the content of a delete file for one data file.
    pub fn insert(&mut self, file: &ContentFile, positions: RoaringBitmap) {
        self.positions.insert(
            file.id(),
            [(file.referenced_file.clone().unwrap_or_default(), positions)].into(),
        );
    }

    /// What a file that was loaded deletes from a data file.
    pub fn positions(&self, deletes: &ContentFile, data: &ContentFile) -> Option<&RoaringBitmap> {
        self.positions.get(&deletes.id())?.get(&data.path)
    }

    /// A selection for each task.
    pub async fn live_rows(
        &mut self,
        table: &IcebergTable,
        tasks: &[FileScanTask],
    ) -> Result<Vec<FileSelection>> {
        self.load_positions(table, tasks).await?;
        let mut selections = Vec::new();
        for (index, task) in tasks.iter().enumerate() {
            let deleted = task
                .deletes
                .iter()
                .filter_map(|deletes| self.positions(deletes, &task.file))
                .fold(RoaringBitmap::new(), |all, more| all | more);
            selections.push(FileSelection::without(index, &task.file, &deleted));
        }
        let files = delete_files(tasks, ContentKind::EqualityDeletes);
        for ids in BTreeSet::from_iter(files.iter().map(|file| file.equality_ids.clone())) {
            let files =
                Vec::from_iter(files.iter().filter(|file| file.equality_ids == ids).cloned());
            self.apply_equality_deletes(table, &files, tasks, &mut selections).await?;
        }
        Ok(selections)
    }

    async fn load_positions(&mut self, table: &IcebergTable, tasks: &[FileScanTask]) -> Result<()> {
        let mut files = delete_files(tasks, ContentKind::PositionDeletes);
        files.retain(|file| !self.positions.contains_key(&file.id()));
        let vectors = Vec::from_iter(files.extract_if(.., |file| file.vector.is_some()));
        let requests = Vec::from_iter(vectors.iter().map(|file| load_vector(table, file).boxed()));
        concurrently(requests)
            .await?
            .into_iter()
            .zip(&vectors)
            .for_each(|(positions, file)| self.insert(file, positions));
        let mut loaded = vec![HashMap::<Arc<str>, RoaringBitmap>::new(); files.len()];
        let mut batches = TableScanner::new(table, &position_delete_fields(), self.memory_bytes)
            .read(whole(&files), false);
        while let Some(batch) = batches.try_next().await? {
            let pairs = batch
                .rows
                .column(0)
                .as_string::<i32>()
                .iter()
                .zip(batch.rows.column(1).as_primitive::<Int64Type>());
            let pairs: Option<Vec<_>> =
                pairs.map(|(path, position)| path.zip(u32::try_from(position?).ok())).collect();
            for run in pairs
                .ok_or_else(|| malformed("a position delete lacks its file or position"))?
                .chunk_by(|a, b| a.0 == b.0)
            {
                loaded[batch.index]
                    .entry(run[0].0.into())
                    .or_default()
                    .extend(run.iter().map(|(_, position)| position));
            }
        }
        self.positions.extend(files.iter().map(|file| file.id()).zip(loaded));
        Ok(())
    }

    /// The files compare the same columns. Those that do not fit into memory together take further
    /// passes over the data.
    async fn apply_equality_deletes(
        &self,
        table: &IcebergTable,
        files: &[Arc<ContentFile>],
        tasks: &[FileScanTask],
        live: &mut [FileSelection],
    ) -> Result<()> {
        let fields: Option<Vec<NestedField>> = files[0]
            .equality_ids
            .iter()
            .map(|id| table.metadata.schemas.iter().find_map(|schema| path_to(&schema.fields, *id)))
            .collect();
        let fields = fields
            .filter(|fields| !fields.is_empty())
            .ok_or_else(|| malformed("an equality delete names no known column"))?;
        let numbers: HashMap<_, _> = files.iter().map(|file| file.id()).zip(0usize..).collect();
        let applicable = Vec::from_iter(tasks.iter().map(|task| {
            BTreeSet::from_iter(
                task.deletes.iter().filter_map(|file| numbers.get(&file.id()).copied()),
            )
        }));
        let mut deletes =
            TableScanner::new(table, &fields, self.memory_bytes).read(whole(files), false);
        let mut has_more = true;
        while has_more {
            let mut keys: Vec<(KeyDigest, usize)> = Vec::new();
            while has_more && keys.len() * size_of::<(KeyDigest, usize)>() <= self.memory_bytes {
                match deletes.try_next().await? {
                    Some(batch) => keys.extend(
                        digests(batch.rows.columns())?.into_iter().map(|key| (key, batch.index)),
                    ),
                    None => has_more = false,
                }
            }
            keys.sort_unstable();
            let affected = Vec::from_iter(
                live.iter().filter(|selection| !applicable[selection.index].is_empty()).cloned(),
            );
            let deleted = files.iter().map(|file| FilePredicate::of_deletes(file, &table.metadata));
            let mut batches = TableScanner::new(table, &fields, self.memory_bytes)
                .with_predicate(FilePredicate::Any(deleted.collect()))
                .read(affected, false);
            while let Some(batch) = batches.try_next().await? {
                for (key, position) in
                    digests(batch.rows.columns())?.into_iter().zip(batch.positions)
                {
                    let mut same = keys[keys.partition_point(|(other, _)| *other < key)..]
                        .iter()
                        .take_while(|(other, _)| *other == key);
                    if same.any(|(_, file)| applicable[batch.index].contains(file)) {
                        live[batch.index].rows.remove(position);
                    }
                }
            }
        }
        Ok(())
    }
}

async fn load_vector(table: &IcebergTable, file: &ContentFile) -> Result<RoaringBitmap> {
    let is_valid = |(offset, length): &(i64, i64)| {
        *offset >= 0 && *length as u64 <= MAX_METADATA_BYTES && file.referenced_file.is_some()
    };
    let (offset, length) = file
        .vector
        .filter(is_valid)
        .ok_or_else(|| malformed("the entry of a deletion vector is invalid"))?;
    read_vector(
        &table.io.get_range(&file.path, offset as u64..offset as u64 + length as u64).await?,
    )
}
