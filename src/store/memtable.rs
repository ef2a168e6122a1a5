//! Reads the rows of the replicated memtable.
//!
//! Each table's blocks form a merge tree: [`FAN_IN`] runs of one height become one run, so a read
//! visits a logarithmic number of them. Versions share the runs, and a run is decoded and merged
//! only when it is first read.

use crate::block::SortedBlock;
use crate::merge::{BlockMerger, MergeOptions, MergeStep};
use crate::source::project_block;
use crate::sst::encode::{EncodedBlock, decode, decode_schema};
use crate::sst::format::{SectionIndex, SstByteReader};
use crate::sst::write::join;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use eddyline_protocol::StoreVersion;
use eddyline_protocol::memtable::{LoggedBlock, MemtableSegment};
use eddyline_protocol::persistent::PersistentMap;
use eddyline_types::{Epoch, Error, Result, TableId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;
use std::sync::Arc;

const FAN_IN: usize = 4;

/// Decodes the logged blocks of one table, which nearly always share their schema.
#[derive(Default)]
struct LoggedBlockDecoder(Option<(Vec<u8>, SchemaRef)>);

impl LoggedBlockDecoder {
    fn decode(&mut self, bytes: &[u8]) -> Result<SortedBlock, String> {
        let mut reader = SstByteReader { bytes };
        let index = SectionIndex::decode(reader.bytes()?)?;
        let schema = match &self.0 {
            Some((encoded, schema)) if *encoded == index.schema => schema,
            _ => &self.0.insert((index.schema.clone(), decode_schema(&index.schema)?)).1,
        };
        decode(
            &index,
            0,
            schema,
            None,
            &EncodedBlock { bytes: Bytes::copy_from_slice(reader.bytes), wide: None },
        )
    }
}

/// Merges one or more blocks, oldest first, and keeps tombstones.
///
/// Without history, each key keeps its newest row under the *oldest* epoch. The newest one could
/// collide with the same key in a file that another node wrote for that epoch.
pub(crate) fn merge(
    mut blocks: Vec<Arc<SortedBlock>>,
    keeps_history: bool,
) -> Result<Arc<SortedBlock>> {
    let [oldest, .., newest] = blocks.as_slice() else {
        return blocks.pop().ok_or_else(|| Error::internal("a merge has no input"));
    };
    let schema = newest.rows.schema();
    let options = MergeOptions {
        visible: Epoch::MAX,
        range: (Unbounded, Unbounded),
        keep_tombstones: true,
        reverse: false,
        keys: true,
        batch_rows: usize::MAX,
        batch_bytes: usize::MAX,
        slice_rows: usize::MAX,
        epoch: oldest.epoch_range().0,
        history: keeps_history.then_some(Epoch::ZERO),
    };
    let mut inputs = blocks
        .into_iter()
        .map(|block| widened(block, &schema).map(Some))
        .collect::<Result<Vec<_>>>()?;
    let mut merger = BlockMerger::new(inputs.len(), options);
    let mut output = Vec::new();
    loop {
        match merger.step()? {
            MergeStep::Need => merger
                .take_needed()
                .into_iter()
                .for_each(|input| merger.feed(input, inputs[input].take())),
            MergeStep::Out(block) => output.push(block),
            MergeStep::Done if output.len() == 1 => return Ok(Arc::new(output.remove(0))),
            MergeStep::Done => return join(&output).map(Arc::new),
        }
    }
}

/// A block under a later schema of its table, which may have more columns and allow more NULLs.
fn widened(block: Arc<SortedBlock>, schema: &SchemaRef) -> Result<Arc<SortedBlock>> {
    let block = project_block(block, None, schema)?;
    if block.rows.schema_ref() == schema {
        return Ok(block);
    }
    let rows = crate::block::batch(schema.clone(), block.rows.columns().to_vec(), block.len())?;
    Ok(Arc::new(SortedBlock { rows, ..Arc::unwrap_or_clone(block) }))
}

/// The rows of one table from consecutive checkpoints.
pub(crate) struct MemtableRun {
    height: u8,
    /// The epoch of its last checkpoint.
    pub newest: Epoch,
    keeps_history: bool,
    content: Mutex<RunContent>,
}

enum RunContent {
    /// One checkpoint, with a block from each node.
    Logged(Vec<Arc<LoggedBlock>>),
    /// Oldest first.
    Unmerged(Vec<Arc<MemtableRun>>),
    Merged(Arc<SortedBlock>),
}

impl RunContent {
    fn collect(
        &self,
        decoder: &mut LoggedBlockDecoder,
        blocks: &mut Vec<Arc<SortedBlock>>,
    ) -> Result<()> {
        match self {
            RunContent::Merged(block) => blocks.push(block.clone()),
            RunContent::Unmerged(runs) => {
                runs.iter().try_for_each(|run| run.content.lock().collect(decoder, blocks))?
            }
            RunContent::Logged(logged) => {
                for LoggedBlock { table, epoch, bytes, .. } in logged.iter().map(AsRef::as_ref) {
                    let damaged = |reason| {
                        Error::corruption(format!(
                            "the logged rows of table {table} at epoch {epoch} are damaged: \
                             {reason}"
                        ))
                    };
                    blocks.push(Arc::new(decoder.decode(bytes).map_err(damaged)?));
                }
            }
        }
        Ok(())
    }
}

impl MemtableRun {
    /// The run over some consecutive runs, oldest first.
    pub(crate) fn over(runs: Vec<Arc<MemtableRun>>) -> Arc<Self> {
        let MemtableRun { height, newest, keeps_history, .. } =
            **runs.last().expect("a table in the memtable has a run");
        Arc::new(MemtableRun {
            height: height + 1,
            newest,
            keeps_history,
            content: Mutex::new(RunContent::Unmerged(runs)),
        })
    }

    /// All its rows.
    pub(crate) fn block(&self) -> Result<Arc<SortedBlock>> {
        let mut content = self.content.lock();
        if let RunContent::Merged(block) = &*content {
            return Ok(block.clone());
        }
        let mut blocks = Vec::new();
        content.collect(&mut LoggedBlockDecoder::default(), &mut blocks)?;
        let block = merge(blocks, self.keeps_history)?;
        *content = RunContent::Merged(block.clone());
        Ok(block)
    }
}

/// A segment of the memtable, indexed by table.
pub(crate) struct OpenSegment {
    pub segment: MemtableSegment,
    /// Oldest run first.
    pub tables: PersistentMap<TableId, Arc<[Arc<MemtableRun>]>>,
}

impl OpenSegment {
    /// Indexes the blocks that the segments of an earlier version lack.
    pub(crate) fn open(
        version: &StoreVersion,
        segment: MemtableSegment,
        earlier: &[OpenSegment],
    ) -> Self {
        let known = earlier.iter().find(|open| open.segment.blocks.start == segment.blocks.start);
        let mut tables = known.map(|open| open.tables.clone()).unwrap_or_default();
        let mut checkpoints: BTreeMap<(TableId, Epoch), Vec<Arc<LoggedBlock>>> = BTreeMap::new();
        for block in version.memtable.range(
            known.map_or(segment.blocks.start, |open| open.segment.blocks.end)..segment.blocks.end,
        ) {
            checkpoints.entry((block.table, block.epoch)).or_default().push(block.clone());
        }
        for ((table, newest), blocks) in checkpoints {
            let mut runs = tables.get(&table).map(|runs| runs.to_vec()).unwrap_or_default();
            let keeps_history = version.history.contains_key(&table);
            runs.push(Arc::new(MemtableRun {
                height: 0,
                newest,
                keeps_history,
                content: Mutex::new(RunContent::Logged(blocks)),
            }));
            while let Some(first) = runs
                .len()
                .checked_sub(FAN_IN)
                .filter(|first| runs[*first].height == runs[runs.len() - 1].height)
            {
                let merged = MemtableRun::over(runs.split_off(first));
                runs.push(merged);
            }
            tables.insert(table, runs.into());
        }
        OpenSegment { segment, tables }
    }
}
