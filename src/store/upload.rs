//! The write path from the shared buffer into files: merge, encode on the blocking pool, put,
//! report.

use crate::block::{BlockEpochs, SortedBlock};
use crate::buffer::SealedTable;
use crate::source::{BlockSource, chains};
use crate::spilled_runs::{SpilledRuns, merge};
use crate::sst::write::{SstBuilder, SstOptions};
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use eddyline_protocol::SstInfo;
use eddyline_types::{Epoch, Result, TableId};
use std::sync::Arc;
use tokio::sync::mpsc;

/// One table of an upload.
#[derive(Clone)]
pub(crate) struct UploadTable {
    pub table: TableId,
    /// Oldest epoch first.
    pub blocks: Vec<Arc<SortedBlock>>,
    pub spilled: SpilledRuns,
    /// Deleted keys may have rows in older files.
    pub keep_tombstones: bool,
    /// See [`SstBuilder::start_table`].
    pub prefix: Option<usize>,
}

impl UploadTable {
    pub(crate) fn new(sealed: SealedTable, has_files: bool, prefix: Option<usize>) -> Self {
        UploadTable {
            table: sealed.table,
            keep_tombstones: sealed.behind || has_files,
            blocks: sealed.blocks,
            spilled: SpilledRuns([sealed.spilled.0, sealed.large.0].concat()),
            prefix,
        }
    }

    async fn schema(&self) -> Result<Option<SchemaRef>> {
        match self.spilled.0.last() {
            Some(run) => Ok(run.parts[0]
                .file
                .section(self.table)
                .await?
                .map(|section| section.schema.clone())),
            None => Ok(self.blocks.first().map(|block| block.rows.schema())),
        }
    }
}

/// Merges and encodes the tables (ascending ids) into files, which go out one by one. Runs on a
/// blocking thread. Every row gets `epoch`: nobody reads below an epoch that is committed, and one
/// epoch per file lets readers pass blocks through.
pub(crate) async fn encode(
    tables: Vec<UploadTable>,
    epoch: Epoch,
    sizes: SstOptions,
    files: mpsc::Sender<(Bytes, SstInfo)>,
) -> Result<()> {
    let mut left: usize = tables.iter().flat_map(|t| &t.blocks).map(|b| b.memory_bytes()).sum();
    if tables.iter().any(|table| !table.spilled.0.is_empty()) {
        left = usize::MAX;
    }
    // An upper bound: compression shrinks the data, but a file may overshoot its target by a block.
    let room = |left: usize| left.min(sizes.file_bytes + sizes.file_bytes / 8);
    let mut builder = SstBuilder::with_room(sizes, room(left))?;
    for table in tables {
        let Some(schema) = table.schema().await? else { continue };
        builder.start_table(table.table, &schema, table.prefix)?;
        let mut sources = memory_sources(table.blocks);
        sources.extend(table.spilled.sources(table.table, &schema));
        let mut rows = merge(sources, epoch, table.keep_tombstones);
        while let Some(block) = rows.next().await?.filter(|_| !files.is_closed()) {
            builder.add(block)?;
            if builder.size() >= sizes.file_bytes {
                left = left.saturating_sub(builder.size());
                send(
                    std::mem::replace(&mut builder, SstBuilder::with_room(sizes, room(left))?),
                    &files,
                )
                .await?;
                builder.start_table(table.table, &schema, table.prefix)?;
            }
        }
    }
    send(builder, &files).await
}

/// The inputs of a merge of buffered blocks, which are in epoch order.
pub(crate) fn memory_sources(blocks: Vec<Arc<SortedBlock>>) -> Vec<BlockSource> {
    let mut epochs: Vec<Vec<Arc<SortedBlock>>> = vec![];
    for block in blocks {
        let same = |other: &Vec<Arc<SortedBlock>>| matches!((&other[0].epochs, &block.epochs), (BlockEpochs::Same(a), BlockEpochs::Same(b)) if a == b);
        match epochs.last_mut() {
            Some(last) if same(last) => last.push(block),
            _ => epochs.push(vec![block]),
        }
    }
    epochs
        .iter()
        .flat_map(|blocks| chains(blocks))
        .map(|chain| BlockSource::Memory(chain.into()))
        .collect()
}

/// Sends a finished file to the uploader. Backpressure bounds the number of files in memory.
pub(crate) async fn send(
    builder: SstBuilder,
    files: &mpsc::Sender<(Bytes, SstInfo)>,
) -> Result<()> {
    if let Some(file) = builder.finish(String::new())? {
        // If the receiver is closed, the uploader has failed and reports its own error.
        let _ = files.send(file).await;
    }
    Ok(())
}
