//! Reads the row versions that commits wrote to a table. They are available within the table's
//! retained history.

use crate::block::{BlockEpochs, SortedBlock};
use crate::levels::TableRun;
use crate::snapshot::StoreSnapshot;
use crate::source::{check_schema, project_block};
use crate::sst::read::{SstFile, SstSection};
use arrow::array::{Array, BinaryArray, BooleanArray, RecordBatch, UInt64Array};
use arrow::compute::{filter, filter_record_batch};
use arrow::datatypes::SchemaRef;
use eddyline_types::{Epoch, Error, Result, TableId};
use futures::StreamExt;
use futures::stream::BoxStream;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

const BLOCKS_PER_REQUEST: usize = 32;
const CONCURRENT_REQUESTS: usize = 16;

/// Versions of rows, in no order. A key is there once for each epoch that has written it.
#[derive(Clone, Debug)]
pub struct RowVersions {
    /// Table keys.
    pub keys: BinaryArray,
    /// The commit epoch of each version.
    pub epochs: UInt64Array,
    /// Marks tombstones, whose columns are meaningless.
    pub is_deleted: BooleanArray,
    /// All columns of the table.
    pub rows: RecordBatch,
}

impl RowVersions {
    fn slice(&self, rows: Range<usize>) -> RowVersions {
        RowVersions {
            keys: self.keys.slice(rows.start, rows.len()),
            epochs: self.epochs.slice(rows.start, rows.len()),
            is_deleted: self.is_deleted.slice(rows.start, rows.len()),
            rows: self.rows.slice(rows.start, rows.len()),
        }
    }
}

/// A chain's blocks in a merge, and what is left of the current one.
struct VersionCursor {
    blocks: BoxStream<'static, Result<RowVersions>>,
    head: Option<RowVersions>,
}

/// The next rows of all inputs: those up to the smallest key that ends a current block.
async fn merge_step(inputs: &mut Vec<VersionCursor>) -> Result<Vec<RowVersions>> {
    for input in inputs.iter_mut().filter(|input| input.head.is_none()) {
        input.head = input.blocks.next().await.transpose()?;
    }
    inputs.retain(|input| input.head.is_some());
    let last_keys =
        inputs.iter().filter_map(|input| input.head.as_ref()?.keys.iter().next_back()?);
    let Some(bound) = last_keys.min().map(<[u8]>::to_vec) else { return Ok(Vec::new()) };
    let mut taken = Vec::new();
    for input in inputs {
        let Some(head) = input.head.take() else { continue };
        let count = head.keys.iter().flatten().take_while(|key| **key <= *bound).count();
        taken.extend((count > 0).then(|| head.slice(0..count)));
        input.head = (count < head.keys.len()).then(|| head.slice(count..head.keys.len()));
    }
    Ok(taken)
}

/// Blocks that are read at once.
enum BlockRun {
    File(Arc<SstFile>, Arc<SstSection>, Range<usize>),
    Memtable(Arc<SortedBlock>),
}

impl BlockRun {
    /// At least the given columns.
    async fn read(&self, columns: Option<&[usize]>) -> Result<Vec<SortedBlock>> {
        match self {
            BlockRun::File(file, section, numbers) => {
                file.blocks(section, numbers.clone(), columns).await
            }
            BlockRun::Memtable(block) => Ok(vec![block.as_ref().clone()]),
        }
    }

    fn may_have(&self, after: Epoch, upto: Epoch) -> bool {
        let overlaps = |(oldest, newest): (Epoch, Epoch)| oldest <= upto && newest > after;
        match self {
            BlockRun::File(_, section, numbers) => {
                section.index.blocks[numbers.clone()].iter().any(|block| overlaps(block.epochs))
            }
            BlockRun::Memtable(block) => overlaps(block.epoch_range()),
        }
    }
}

/// The blocks that hold the row versions of a range of epochs.
#[derive(Clone)]
pub struct RowVersionBlocks {
    /// Pins the files.
    _snapshot: StoreSnapshot,
    schema: SchemaRef,
    runs: Arc<[BlockRun]>,
    /// The runs of each chain of files: their keys ascend.
    chains: Arc<[Range<usize>]>,
    rows: u64,
}

impl StoreSnapshot {
    /// The row versions committed after `after`. History must be retained from that epoch on: see
    /// [`StoreSnapshot::first_epoch`].
    pub async fn written(&self, table: TableId, after: Epoch) -> Result<RowVersionBlocks> {
        let schema = self.check(table, self.committed(table))?;
        let mut runs = Vec::new();
        let mut chains = Vec::new();
        let mut rows = 0;
        for run in self.levels().runs(table) {
            let first_run = runs.len();
            let chain = match run {
                TableRun::Files(chain) => chain,
                TableRun::Memtable(run) if run.newest <= after => continue,
                TableRun::Memtable(run) => {
                    let block = run.block()?;
                    rows += block.len() as u64;
                    runs.push(BlockRun::Memtable(block));
                    &[]
                }
            };
            for part in chain.iter().filter(|part| part.file.info.epochs.1 > after) {
                let Some(section) = part.file.section(table).await? else { continue };
                check_schema(table, &part.file, &section, &schema)?;
                let blocks = &section.index.blocks;
                let mut next = 0;
                while let Some(start) = (next..blocks.len()).find(|n| blocks[*n].epochs.1 > after) {
                    let end = (start..blocks.len().min(start + BLOCKS_PER_REQUEST))
                        .take_while(|n| blocks[*n].epochs.1 > after)
                        .last()
                        .map_or(start, |n| n + 1);
                    rows += blocks[start..end].iter().map(|b| u64::from(b.rows)).sum::<u64>();
                    runs.push(BlockRun::File(part.file.clone(), section.clone(), start..end));
                    next = end;
                }
            }
            chains.push(first_run..runs.len());
        }
        Ok(RowVersionBlocks {
            _snapshot: self.clone(),
            schema,
            runs: runs.into(),
            chains: chains.into(),
            rows,
        })
    }
}

impl RowVersionBlocks {
    /// An upper bound on the number of versions.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// How many versions each commit after `after` has written.
    pub async fn epochs(&self, after: Epoch) -> Result<BTreeMap<Epoch, u64>> {
        let mut counts = BTreeMap::new();
        for runs in self.runs.chunks(CONCURRENT_REQUESTS) {
            let reads: Vec<_> = runs.iter().map(|run| run.read(Some(&[]))).collect();
            for block in futures::future::try_join_all(reads).await?.into_iter().flatten() {
                (0..block.len())
                    .map(|row| block.epoch(row))
                    .filter(|e| *e > after)
                    .for_each(|e| *counts.entry(e).or_default() += 1);
            }
        }
        Ok(counts)
    }

    /// The versions of epochs after `after`, up to `upto`.
    pub fn read(&self, after: Epoch, upto: Epoch) -> BoxStream<'static, Result<RowVersions>> {
        self.read_runs(0..self.runs.len(), after, upto)
    }

    /// The same in groups. Each group's keys are greater than those of the group before, except that
    /// the versions of one key may continue in the next.
    pub fn read_by_key(
        &self,
        after: Epoch,
        upto: Epoch,
    ) -> BoxStream<'static, Result<Vec<RowVersions>>> {
        let inputs: Vec<VersionCursor> = self
            .chains
            .iter()
            .map(|runs| VersionCursor {
                blocks: self.read_runs(runs.clone(), after, upto),
                head: None,
            })
            .collect();
        futures::stream::try_unfold(inputs, |mut inputs| async move {
            let group = merge_step(&mut inputs).await?;
            Ok((!group.is_empty()).then_some((group, inputs)))
        })
        .boxed()
    }

    fn read_runs(
        &self,
        runs: Range<usize>,
        after: Epoch,
        upto: Epoch,
    ) -> BoxStream<'static, Result<RowVersions>> {
        let blocks = self.clone();
        let runs: Vec<usize> = runs.filter(|run| self.runs[*run].may_have(after, upto)).collect();
        futures::stream::iter(runs)
            .then(move |run| {
                let blocks = blocks.clone();
                async move { blocks.run(run, after, upto).await }
            })
            .flat_map(|read| {
                futures::stream::iter(match read {
                    Ok(blocks) => blocks.into_iter().map(Ok).collect(),
                    Err(error) => vec![Err(error)],
                })
            })
            .boxed()
    }

    async fn run(&self, run: usize, after: Epoch, upto: Epoch) -> Result<Vec<RowVersions>> {
        let mut found = vec![];
        for block in self.runs[run].read(None).await? {
            let part = versions(
                project_block(Arc::new(block), None, &self.schema)?.as_ref(),
                after,
                upto,
            )?;
            found.extend(part.filter(|part| part.keys.len() > 0));
        }
        Ok(found)
    }
}

/// The rows of a block whose epochs are wanted.
fn versions(block: &SortedBlock, after: Epoch, upto: Epoch) -> Result<Option<RowVersions>> {
    let epochs = match &block.epochs {
        BlockEpochs::Same(epoch) if *epoch <= after || *epoch > upto => return Ok(None),
        BlockEpochs::Same(epoch) => UInt64Array::from(vec![epoch.0; block.len()]),
        BlockEpochs::Each(epochs) => UInt64Array::new(epochs.clone(), None),
    };
    let is_deleted = match &block.tombstones {
        Some(tombstones) => BooleanArray::new(tombstones.clone(), None),
        None => BooleanArray::from(vec![false; block.len()]),
    };
    let all =
        RowVersions { keys: block.keys.clone(), epochs, is_deleted, rows: block.rows.clone() };
    let wanted: BooleanArray =
        all.epochs.values().iter().map(|e| Some(*e > after.0 && *e <= upto.0)).collect();
    if wanted.true_count() == block.len() {
        return Ok(Some(all));
    }
    let cast = |_| Error::internal("a filter changed the type of a column");
    Ok(Some(RowVersions {
        keys: filter(&all.keys, &wanted)?
            .as_any()
            .downcast_ref()
            .cloned()
            .ok_or(())
            .map_err(cast)?,
        epochs: filter(&all.epochs, &wanted)?
            .as_any()
            .downcast_ref()
            .cloned()
            .ok_or(())
            .map_err(cast)?,
        is_deleted: filter(&all.is_deleted, &wanted)?
            .as_any()
            .downcast_ref()
            .cloned()
            .ok_or(())
            .map_err(cast)?,
        rows: filter_record_batch(&all.rows, &wanted)?,
    }))
}
