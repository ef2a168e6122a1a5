//! The files of a snapshot, and which delete files apply to which data files.

use super::pruning::FilePredicate;
use crate::format::manifest::{ContentFile, ContentKind, ManifestFile, read_list};
use crate::format::partition::PartitionTransform;
use crate::{IcebergTable, NestedField, TableMetadata, TableSnapshot, concurrently, malformed};
use eddyline_types::{Error, Result};
use futures::FutureExt;
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;

/// A data file with its delete files.
#[derive(Clone)]
pub(crate) struct FileScanTask {
    pub file: Arc<ContentFile>,
    pub deletes: Vec<Arc<ContentFile>>,
}

impl FileScanTask {
    pub fn has_same_deletes(&self, other: &Self) -> bool {
        self.deletes.iter().map(|file| file.id()).eq(other.deletes.iter().map(|file| file.id()))
    }
}

/// The manifests of a snapshot, without their entries.
pub(crate) async fn manifest_list(
    table: &IcebergTable,
    snapshot: &TableSnapshot,
) -> Result<Vec<ManifestFile>> {
    if snapshot.key_id.is_some() {
        return Err(Error::unsupported("encrypted Iceberg tables are not supported"));
    }
    let Some(path) = &snapshot.manifest_list else {
        let paths = snapshot
            .manifests
            .as_ref()
            .ok_or_else(|| malformed("a snapshot has no manifest list"))?;
        return Ok(paths
            .iter()
            .map(|path| ManifestFile { path: path.clone(), ..ManifestFile::default() })
            .collect());
    };
    let manifests = read_list(&table.io.get(path).await?, &table.metadata)
        .map_err(|error| error.context(format_args!("manifest list \"{path}\"")))?;
    if manifests.is_empty()
        && snapshot.summary["total-data-files"].as_str().is_some_and(|count| count != "0")
    {
        return Err(malformed(format_args!("manifest list \"{path}\" is truncated")));
    }
    Ok(manifests)
}

pub(crate) async fn with_entries(
    table: &IcebergTable,
    mut manifest: ManifestFile,
) -> Result<ManifestFile> {
    let bytes = table.io.get(&manifest.path).await?;
    manifest
        .read_entries(&bytes, &table.metadata)
        .map_err(|error| error.context(format_args!("manifest \"{}\"", manifest.path)))?;
    Ok(manifest)
}

#[derive(Default)]
pub(crate) struct SnapshotFiles {
    pub snapshot_id: Option<i64>,
    pub manifests: Vec<ManifestFile>,
}

impl SnapshotFiles {
    /// Moves to another snapshot, and reads only the manifests that are new.
    pub async fn load(
        &mut self,
        table: &IcebergTable,
        snapshot: Option<&TableSnapshot>,
    ) -> Result<()> {
        self.load_matching(table, snapshot, &FilePredicate::default()).await
    }

    pub(super) async fn load_matching(
        &mut self,
        table: &IcebergTable,
        snapshot: Option<&TableSnapshot>,
        predicate: &FilePredicate,
    ) -> Result<()> {
        let Some(snapshot) = snapshot else {
            *self = SnapshotFiles::default();
            return Ok(());
        };
        if self.snapshot_id == Some(snapshot.snapshot_id) {
            return Ok(());
        }
        let known: HashMap<_, _> =
            self.manifests.iter().map(|manifest| (manifest.path.as_str(), manifest)).collect();
        let mut requests = Vec::new();
        for listed in manifest_list(table, snapshot).await? {
            match known
                .get(listed.path.as_str())
                .filter(|known| known.first_row_id == listed.first_row_id)
            {
                _ if !predicate.may_match_partitions(
                    table.metadata.spec(listed.spec_id)?,
                    &listed.partitions,
                ) => {}
                Some(known) => {
                    requests.push(std::future::ready(Ok(ManifestFile::clone(known))).boxed())
                }
                None => requests.push(with_entries(table, listed).boxed()),
            }
        }
        *self = SnapshotFiles {
            snapshot_id: Some(snapshot.snapshot_id),
            manifests: concurrently(requests).await?,
        };
        Ok(())
    }

    pub fn live(&self) -> impl Iterator<Item = &Arc<ContentFile>> {
        self.manifests.iter().flat_map(ManifestFile::live)
    }

    pub fn tasks(&self, table: &TableMetadata) -> Vec<FileScanTask> {
        plan(self.live().collect(), table)
    }

    /// The files of the snapshot before, from what this one records as added and deleted. A writer
    /// need not record the latter.
    pub fn of_parent(&self) -> Vec<&Arc<ContentFile>> {
        let entries = self.manifests.iter().flat_map(|manifest| manifest.entries.iter());
        entries
            .filter(|file| file.is_live() != (Some(file.snapshot_id) == self.snapshot_id))
            .collect()
    }
}

/// The specification's scan planning. The oldest file is first.
pub(super) fn plan(mut files: Vec<&Arc<ContentFile>>, table: &TableMetadata) -> Vec<FileScanTask> {
    files.sort_by_key(|file| (file.sequence_number, file.id()));
    let (data, deletes): (Vec<_>, Vec<_>) =
        files.into_iter().partition(|file| file.kind == ContentKind::Data);
    let is_unpartitioned = |id| {
        table.spec(id).is_ok_and(|spec| {
            spec.fields.iter().all(|field| field.transform() == PartitionTransform::Void)
        })
    };
    let mut by_path: HashMap<_, Vec<_>> = HashMap::new();
    let mut by_partition: HashMap<_, Vec<_>> = HashMap::new();
    let mut global = Vec::new();
    for file in deletes {
        match (file.kind, &file.referenced_file) {
            (ContentKind::PositionDeletes, Some(path)) => {
                by_path.entry(path).or_default().push(file)
            }
            (ContentKind::EqualityDeletes, _) if is_unpartitioned(file.spec_id) => {
                global.push(file)
            }
            _ => by_partition.entry((file.spec_id, &file.partition)).or_default().push(file),
        }
    }
    let equality = by_partition.values().flatten().chain(&global);
    let equality = equality.filter(|file| file.kind == ContentKind::EqualityDeletes);
    let deleted: HashMap<_, _> =
        equality.map(|file| (&file.path, FilePredicate::of_deletes(file, table))).collect();
    let tasks = data.into_iter().map(|file| {
        let known = RefCell::new(HashMap::new());
        let bounds = |field: &NestedField| {
            known.borrow_mut().entry(field.id).or_insert_with(|| file.metrics.bounds(field)).clone()
        };
        let candidates = [
            by_path.get(&file.path),
            by_partition.get(&(file.spec_id, &file.partition)),
            Some(&global),
        ]
        .into_iter()
        .flatten()
        .flatten();
        let has_vector = candidates.clone().any(|deletes| deletes.vector.is_some());
        let applicable = candidates.filter(|deletes| match deletes.kind {
            ContentKind::EqualityDeletes => {
                deletes.sequence_number > file.sequence_number
                    && deleted.get(&deletes.path).is_none_or(|keys| keys.may_match(&bounds))
            }
            _ => {
                deletes.sequence_number >= file.sequence_number
                    && deletes.vector.is_some() == has_vector
            }
        });
        FileScanTask { file: file.clone(), deletes: applicable.copied().cloned().collect() }
    });
    tasks.collect()
}
