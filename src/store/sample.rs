//! Samples of tables, for the planner's statistics.

use crate::block::SortedBlock;
use crate::levels::TableRun;
use crate::snapshot::StoreSnapshot;
use crate::source::{check_schema, project_block};
use arrow::array::{RecordBatch, UInt32Array};
use eddyline_types::{Epoch, Error, Result, TableId};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::sync::Arc;

/// Places at which a table is sampled. A prime, so that they fall on different parts of the vnodes.
const CLUSTERS: usize = 97;
/// Adjacent rows at each place.
const CLUSTER_ROWS: usize = 48;
const CLUSTER_BYTES: usize = 16 << 10;
const CONCURRENT_READS: usize = 32;

/// Some rows of a table. Old versions that compaction has not removed yet are among them.
pub struct TableSample {
    /// The estimated rows of the table.
    pub rows: usize,
    /// Each has rows that are adjacent in key order.
    pub clusters: Vec<RecordBatch>,
}

/// See [`StoreSnapshot::sample`].
pub(crate) async fn sample(
    snapshot: &StoreSnapshot,
    table: TableId,
    epoch: Epoch,
) -> Result<TableSample> {
    let schema = &snapshot.check(table, epoch)?;
    let versions = snapshot.row_versions(table, epoch)?;
    let step = versions.div_ceil(CLUSTERS).max(CLUSTER_ROWS);
    let mut passed = 0;
    // The places within the next `rows` row versions. A small table is read whole.
    let mut places = |rows: usize| {
        let first = if step == CLUSTER_ROWS { 0 } else { (step - passed % step) % step };
        passed += rows;
        (first..rows).step_by(step)
    };
    let mut blocks: Vec<Arc<SortedBlock>> = snapshot
        .buffer(table)
        .iter()
        .flat_map(|buffer| buffer.newest_first(epoch))
        .cloned()
        .collect();
    let mut reads = Vec::new();
    for run in snapshot.runs(table, epoch) {
        if let TableRun::Memtable(run) = run {
            blocks.push(run.block()?);
        }
        for part in run.parts() {
            let read = async move |mut row: usize| {
                let section = part
                    .file
                    .section(table)
                    .await?
                    .ok_or_else(|| Error::internal("a file lacks its table"))?;
                check_schema(table, &part.file, &section, schema)?;
                let mut number = 0;
                while number + 1 < section.index.blocks.len()
                    && row >= section.index.blocks[number].rows as usize
                {
                    row -= section.index.blocks[number].rows as usize;
                    number += 1;
                }
                let block =
                    part.file.blocks(&section, number..number + 1, None).await?.swap_remove(0);
                cluster(&*project_block(Arc::new(block), None, schema)?, row)
            };
            reads.extend(
                places(part.table().rows as usize)
                    .map(|row| async move { read(row).await }.boxed()),
            );
        }
    }
    let row_bytes = snapshot
        .runs(table, epoch)
        .iter()
        .flat_map(|run| run.parts())
        .filter_map(|part| Some(part.table().size?.bytes / part.table().rows.max(1)))
        .max();
    let concurrency = if row_bytes > Some(CLUSTER_BYTES as u64) { 1 } else { CONCURRENT_READS };
    let mut clusters: Vec<_> =
        futures::stream::iter(reads).buffered(concurrency).try_collect().await?;
    for block in blocks {
        for row in places(block.len()) {
            clusters.push(cluster(&*project_block(block.clone(), None, schema)?, row)?);
        }
    }
    // A deletion also stands for the version that it hides.
    let deleted =
        clusters.iter().map(|(_, deleted)| deleted).sum::<f64>() / clusters.len().max(1) as f64;
    let rows = (versions as f64 * (1.0 - 2.0 * deleted).max(0.01)).ceil() as usize;
    Ok(TableSample { rows, clusters: clusters.into_iter().map(|(rows, _)| rows).collect() })
}

/// A copy of some rows from `start` on, and the share of deletions there.
fn cluster(block: &SortedBlock, start: usize) -> Result<(RecordBatch, f64)> {
    let start = start.min(block.len() - 1);
    let block = block.slice(start, CLUSTER_ROWS.min(block.len() - start));
    let mut live =
        Vec::from_iter((0..block.len() as u32).filter(|row| !block.is_tombstone(*row as usize)));
    let deleted = 1.0 - live.len() as f64 / block.len() as f64;
    live.truncate(CLUSTER_BYTES * block.len() / block.memory_bytes());
    let live = UInt32Array::from(live);
    let copy =
        |column| eddyline_types::numeric::compacted(&arrow::compute::take(column, &live, None)?);
    let columns =
        block.rows.columns().iter().map(|column| copy(column.as_ref())).collect::<Result<_>>()?;
    Ok((crate::block::batch(block.rows.schema(), columns, live.len())?, deleted))
}

impl StoreSnapshot {
    /// Evenly spaced blocks of a table's row versions.
    pub fn sample(
        &self,
        table: TableId,
        epoch: Epoch,
    ) -> BoxFuture<'_, Result<crate::TableSample>> {
        Box::pin(sample(self, table, epoch))
    }
}
