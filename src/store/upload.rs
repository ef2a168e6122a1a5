//! The write path from the shared buffer into files: merge, encode on the blocking pool, put, report.

use crate::block::{BlockEpochs, SortedBlock};
use crate::buffer::SealedTable;
use crate::merge::{BlockMerger, MergeOptions, MergeStep};
use crate::scan::chains;
use crate::sst::write::SstBuilder;
use bytes::Bytes;
use eddyline_protocol::SstInfo;
use eddyline_types::{Epoch, Result, TableId};
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Rows that the merge gathers at once.
const MERGE_ROWS: usize = 4096;

/// One table of an upload.
#[derive(Clone)]
pub(crate) struct UploadTable {
    pub table: TableId,
    /// Oldest epoch first.
    pub blocks: Vec<Arc<SortedBlock>>,
    /// Deleted keys may have rows in older files.
    pub keep_tombstones: bool,
    /// See [`SstBuilder::start_table`].
    pub prefix: Option<usize>,
}

impl UploadTable {
    pub(crate) fn new(sealed: SealedTable, has_files: bool, prefix: Option<usize>) -> Self {
        UploadTable { table: sealed.table, keep_tombstones: sealed.behind || has_files, blocks: sealed.blocks, prefix }
    }
}

/// Sizes and format of what is written.
#[derive(Clone, Copy, serde::Serialize, serde::Deserialize)]
pub(crate) struct SstOptions {
    pub block_bytes: usize,
    pub file_bytes: usize,
    /// The newest SST format that all nodes read.
    pub format: u32,
}

/// Merges and encodes the tables (ascending ids) into files, which go out one by one. Runs on a blocking thread.
/// Every row gets `epoch`: nobody reads below an epoch that is committed, and one epoch per file lets readers pass blocks through.
pub(crate) async fn encode(tables: Vec<UploadTable>, epoch: Epoch, sizes: SstOptions, files: mpsc::Sender<(Bytes, SstInfo)>) -> Result<()> {
    let mut left: usize = tables.iter().flat_map(|t| &t.blocks).map(|b| b.memory_bytes()).sum();
    // An upper bound: compression shrinks the data, but a file may overshoot its target by a block.
    let room = |left: usize| left.min(sizes.file_bytes + sizes.file_bytes / 8);
    let mut builder = SstBuilder::with_room(sizes, room(left))?;
    for table in tables {
        let Some(schema) = table.blocks.iter().find(|b| b.len() > 0).map(|b| b.rows.schema()) else { continue };
        builder.start_table(table.table, &schema, table.prefix)?;
        let mut merge = merge(&table, epoch);
        loop {
            match merge.0.step()? {
                MergeStep::Need => {
                    for input in merge.0.take_needed() {
                        merge.0.feed(input, merge.1[input].pop_front());
                    }
                }
                MergeStep::Out(block) => {
                    builder.add(block)?;
                    if builder.size() >= sizes.file_bytes {
                        left = left.saturating_sub(builder.size());
                        send(std::mem::replace(&mut builder, SstBuilder::with_room(sizes, room(left))?), &files).await?;
                        builder.start_table(table.table, &schema, table.prefix)?;
                    }
                }
                MergeStep::Done => break,
            }
        }
    }
    send(builder, &files).await
}

/// The merge of a table's buffered blocks and the inputs that feed it.
fn merge(table: &UploadTable, epoch: Epoch) -> (BlockMerger, Vec<VecDeque<Arc<SortedBlock>>>) {
    let mut epochs: Vec<Vec<Arc<SortedBlock>>> = vec![];
    for block in &table.blocks {
        let same = |other: &Vec<Arc<SortedBlock>>| matches!((&other[0].epochs, &block.epochs), (BlockEpochs::Same(a), BlockEpochs::Same(b)) if a == b);
        match epochs.last_mut() {
            Some(last) if same(last) => last.push(block.clone()),
            _ => epochs.push(vec![block.clone()]),
        }
    }
    let inputs: Vec<VecDeque<Arc<SortedBlock>>> = epochs.iter().flat_map(|blocks| chains(blocks)).map(VecDeque::from).collect();
    let options = MergeOptions {
        visible: epoch,
        range: (Bound::Unbounded, Bound::Unbounded),
        keep_tombstones: table.keep_tombstones,
        reverse: false,
        keys: true,
        batch_rows: MERGE_ROWS,
        slice_rows: 1 << 16,
        epoch,
        history: None,
    };
    (BlockMerger::new(inputs.len(), options), inputs)
}

/// Sends a finished file to the uploader. Backpressure bounds the number of files in memory.
pub(crate) async fn send(builder: SstBuilder, files: &mpsc::Sender<(Bytes, SstInfo)>) -> Result<()> {
    if let Some(file) = builder.finish(String::new())? {
        // If the receiver is closed, the uploader has failed and reports its own error.
        let _ = files.send(file).await;
    }
    Ok(())
}
