//! Sorted runs in local files, which `spill` writes.

use crate::levels::{FilePart, TableRun};
use crate::merge::MergeOptions;
use crate::source::{BlockSource, FileChain, MergeReader};
use arrow::datatypes::SchemaRef;
use eddyline_types::{Epoch, TableId};
use std::ops::Bound::Unbounded;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Sorted, disjoint SSTs of one table.
#[derive(Clone)]
pub(crate) struct SpilledRun {
    pub parts: Arc<[FilePart]>,
    /// Of its newest rows.
    pub epoch: Epoch,
    /// The number of spills that it holds.
    pub(crate) spills: usize,
    /// It was read since the last spill.
    pub(crate) is_probed: Arc<AtomicBool>,
}

impl SpilledRun {
    pub(crate) fn probe(&self) -> TableRun<'_> {
        self.is_probed.store(true, Ordering::Relaxed);
        TableRun::Files(&self.parts)
    }
}

/// The runs of one table, oldest first.
#[derive(Clone, Default)]
pub(crate) struct SpilledRuns(pub Vec<SpilledRun>);

impl SpilledRuns {
    /// Rows that come in key order stay one run.
    pub(crate) fn push(&mut self, run: SpilledRun) {
        let Some(first) = run.parts.first() else { return };
        match self.0.last_mut() {
            Some(last)
                if last.parts[last.parts.len() - 1].table().last_key < first.table().first_key =>
            {
                *last = SpilledRun {
                    parts: [&*last.parts, &*run.parts].concat().into(),
                    spills: last.spills + run.spills,
                    ..run
                };
            }
            _ => self.0.push(run),
        }
    }

    /// The inputs of a merge of all rows.
    pub(crate) fn sources(&self, table: TableId, schema: &SchemaRef) -> Vec<BlockSource> {
        let ahead = (AHEAD_BLOCKS / self.0.len().max(1)).max(2);
        let source = |run: &SpilledRun| {
            let chain = FileChain::new(
                table,
                run.parts.iter().map(|part| part.file.clone()).collect(),
                (Unbounded, Unbounded),
            );
            BlockSource::Files(Box::new(FileChain {
                schema: Some(schema.clone()),
                ahead,
                max_ahead: ahead,
                ..chain
            }))
        };
        self.0.iter().map(source).collect()
    }
}

/// The newest row of each key, under one epoch.
pub(crate) fn merge(sources: Vec<BlockSource>, epoch: Epoch, keep_tombstones: bool) -> MergeReader {
    merge_as(sources, epoch, epoch, keep_tombstones)
}

/// The same for the rows up to `visible`.
pub(crate) fn merge_as(
    sources: Vec<BlockSource>,
    visible: Epoch,
    epoch: Epoch,
    keep_tombstones: bool,
) -> MergeReader {
    let options = MergeOptions {
        visible,
        range: (Unbounded, Unbounded),
        keep_tombstones,
        reverse: false,
        keys: true,
        batch_rows: MERGE_ROWS,
        batch_bytes: crate::merge::BATCH_BYTES,
        slice_rows: 1 << 16,
        epoch,
        history: None,
    };
    MergeReader::new(sources, options)
}

/// Blocks that all inputs of a merge together read ahead.
const AHEAD_BLOCKS: usize = 256;

pub(crate) const MERGE_ROWS: usize = 4096;
