//! Rewrites small data files, and those with many deleted rows.

use super::data_files::{DataFileWriter, target_file_bytes};
use super::snapshot::SnapshotUpdate;
use crate::catalog::conflict;
use crate::format::schema::lineage_fields;
use crate::read::deletes::DeleteLoader;
use crate::read::files::{FileScanTask, SnapshotFiles};
use crate::{IcebergTable, IcebergType, TableScanner};
use eddyline_formats::writer_pool::WriterPool;
use eddyline_types::{ErrorKind, Result};
use futures::TryStreamExt;
use std::collections::{BTreeMap, HashMap};

const MIN_INPUT_FILES: usize = 5;
const MAX_INPUT_FILES: usize = 512;
/// Up to this size, a file is merged with any others.
const TINY_BYTES: u64 = 256 << 10;
/// A file is rewritten when one row in so many is deleted.
const DELETED_SHARE: u64 = 4;
/// The input of one round, in files of the target size.
const ROUND_FILES: u64 = 4;
const COMMIT_ATTEMPTS: usize = 4;

/// Of one partition. Only files of similar size are merged, so a row is rewritten a logarithmic
/// number of times.
fn pick(mut tasks: Vec<FileScanTask>, target_bytes: u64) -> Vec<FileScanTask> {
    let is_sparse = |task: &mut FileScanTask| {
        let deleted: u64 = task
            .deletes
            .iter()
            .filter(|file| file.referenced_file.is_some())
            .map(|file| u64::from(file.rows))
            .sum();
        deleted * DELETED_SHARE >= task.file.rows.into()
    };
    let sparse = Vec::from_iter(tasks.extract_if(.., is_sparse));
    tasks.sort_by_key(|task| task.file.size_bytes);
    let (mut count, mut smaller) = (0, 0);
    for (at, size) in tasks
        .iter()
        .map(|task| task.file.size_bytes)
        .take_while(|size| *size < target_bytes / 2)
        .enumerate()
    {
        if size <= TINY_BYTES.max(smaller / 2) && at + 1 + sparse.len() >= MIN_INPUT_FILES {
            count = at + 1;
        }
        smaller += size;
    }
    tasks.splice(count.., sparse);
    tasks
}

fn plan(table: &IcebergTable, files: &SnapshotFiles, target_bytes: u64) -> Vec<FileScanTask> {
    let mut partitions: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for task in
        files.tasks(&table.metadata).into_iter().filter(|task| task.file.format == "PARQUET")
    {
        partitions.entry((task.file.spec_id, task.file.partition.clone())).or_default().push(task);
    }
    let mut groups =
        Vec::from_iter(partitions.into_values().map(|tasks| pick(tasks, target_bytes)));
    groups.sort_by_key(|group| std::cmp::Reverse(group.len()));
    let (mut inputs, mut bytes) = (Vec::new(), 0);
    for group in groups {
        let start = inputs.len();
        for task in group {
            if bytes <= ROUND_FILES * target_bytes && inputs.len() < MAX_INPUT_FILES {
                bytes += task.file.size_bytes;
                inputs.push(task);
            }
        }
        // Rows that arrived together stay together, which keeps bounds narrow.
        inputs[start..].sort_by_key(|task| task.file.sequence_number);
    }
    inputs
}

/// One round. Returns whether there was anything to rewrite.
pub(super) async fn run(
    table: &mut IcebergTable,
    files: &mut SnapshotFiles,
    pool: &WriterPool,
) -> Result<bool> {
    files.load(table, table.metadata.current()).await?;
    let (memory_bytes, base) = (pool.lease().memory_bytes() / 2, table.metadata.clone());
    let inputs = plan(table, files, target_file_bytes(&base, pool).min(memory_bytes / 2) as u64);
    if inputs.is_empty() {
        return Ok(false);
    }
    let mut fields = Vec::from_iter(
        base.columns(None).iter().filter(|field| field.of != IcebergType::Unknown).cloned(),
    );
    fields.extend(lineage_fields().into_iter().filter(|_| base.format_version > 2));
    let mut writer = DataFileWriter::new(table, fields, pool)?;
    let live = DeleteLoader::new(memory_bytes).live_rows(table, &inputs).await?;
    let mut batches = TableScanner::new(table, &writer.fields, memory_bytes)
        .with_required(&writer.fields)
        .read(live, true);
    let mut partition = &inputs[0].file.partition;
    while let Some(batch) = batches.try_next().await? {
        if std::mem::replace(&mut partition, &inputs[batch.index].file.partition) != partition {
            writer.close_all().await?;
        }
        writer.write(&batch.rows).await?;
    }
    let added = writer.finish().await?;
    let update = SnapshotUpdate {
        is_rewrite: true,
        removed: inputs.iter().map(|task| task.file.id()).collect(),
        ..SnapshotUpdate::new(added)
    };
    for _ in 0..COMMIT_ATTEMPTS {
        let updates = update.clone().stage(table, files).await?;
        match table.commit(&updates).await {
            Err(error) if error.kind() == ErrorKind::Conflict => table.refresh().await?,
            committed => return committed.map(|()| true),
        }
        files.load(table, table.metadata.current()).await?;
        let now: HashMap<_, _> =
            files.tasks(&table.metadata).into_iter().map(|task| (task.file.id(), task)).collect();
        if !inputs
            .iter()
            .all(|input| now.get(&input.file.id()).is_some_and(|task| task.has_same_deletes(input)))
        {
            break;
        }
    }
    Err(conflict("another writer has changed the files"))
}
