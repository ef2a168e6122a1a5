//! Where a merge's blocks come from: the shared buffer or a chain of files; and the loop that feeds the merge.

use crate::block::{self, SortedBlock};
use crate::merge::{BlockMerger, MergeOptions, MergeStep};
use crate::sst::read::{SstFile, SstSection};
use arrow::array::{RecordBatch, new_null_array};
use arrow::datatypes::{FieldRef, SchemaRef};
use eddyline_types::{Error, Result, TableId};
use std::collections::VecDeque;
use std::ops::{Bound, Range};
use std::sync::Arc;

/// Bytes that one request of a long scan reads.
const READ_BYTES: u64 = 1 << 20;
pub(crate) const MAX_REQUEST_BLOCKS: usize = 256;
/// Blocks of one chain that a scan puts into the cache.
pub(crate) const KEEP_BLOCKS: usize = 16;

/// One sorted input of a merge.
pub(crate) enum BlockSource {
    /// Blocks in memory, in order of reading.
    Memory(VecDeque<Arc<SortedBlock>>),
    /// Sorted, disjoint files of one table.
    Files(Box<FileChain>),
}

impl BlockSource {
    async fn next(&mut self) -> Result<Option<Arc<SortedBlock>>> {
        match self {
            BlockSource::Memory(blocks) => Ok(blocks.pop_front()),
            BlockSource::Files(chain) => chain.next().await,
        }
    }
}

/// Reads one table's blocks from sorted, disjoint files.
pub(crate) struct FileChain {
    pub table: TableId,
    /// In order of reading.
    pub files: VecDeque<Arc<SstFile>>,
    pub range: (Bound<Vec<u8>>, Bound<Vec<u8>>),
    /// Positions in the table's schema; `None`: all.
    pub columns: Option<Arc<[usize]>>,
    /// What the table's columns must be; `None`: whatever the file says.
    pub schema: Option<SchemaRef>,
    pub reverse: bool,
    /// Blocks of the next request, doubled each time.
    pub ahead: usize,
    /// Limit of `ahead`. It counts blocks, because they are held decoded.
    pub max_ahead: usize,
    /// Number of blocks to cache. The rest of a long scan decodes only the wanted columns and bypasses the cache.
    pub keep: usize,
    pub ready: VecDeque<Arc<SortedBlock>>,
    pub current: Option<(Arc<SstFile>, Arc<SstSection>, Range<usize>)>,
}

impl FileChain {
    async fn next(&mut self) -> Result<Option<Arc<SortedBlock>>> {
        loop {
            if let Some(block) = self.ready.pop_front() {
                return Ok(Some(block));
            }
            if self.current.as_ref().is_none_or(|(_, _, left)| left.is_empty()) {
                let Some(file) = self.files.pop_front() else { return Ok(None) };
                self.current = self.open(file).await?;
                continue;
            }
            self.fill().await?;
        }
    }

    async fn open(&self, file: Arc<SstFile>) -> Result<Option<(Arc<SstFile>, Arc<SstSection>, Range<usize>)>> {
        let Some(section) = file.section(self.table).await? else { return Ok(None) };
        if let Some(schema) = &self.schema {
            check_schema(self.table, &file, &section, schema)?;
        }
        let blocks = section.blocks_in(&self.range.0, &self.range.1);
        Ok(Some((file, section, blocks)))
    }

    /// Reads the next one or more blocks into `ready`.
    async fn fill(&mut self) -> Result<()> {
        let Some((file, section, left)) = &mut self.current else { return Ok(()) };
        let schema = self.schema.as_ref().unwrap_or(&section.schema);
        let wanted = |block: Arc<SortedBlock>| project_block(block, self.columns.as_deref(), schema);
        let first = if self.reverse { left.end - 1 } else { left.start };
        if let Some(block) = file.cached_block(section, first) {
            *left = if self.reverse { left.start..first } else { first + 1..left.end };
            self.keep = self.keep.saturating_sub(1);
            self.ready.push_back(wanted(block)?);
            return Ok(());
        }
        let mut total = 0;
        let mut fits = |n: &usize| {
            total += u64::from(section.index.blocks[*n].part.len);
            total <= READ_BYTES
        };
        let most = self.ahead.min(left.len());
        let count = match self.reverse {
            false => left.clone().take(most).take_while(&mut fits).count().max(1),
            true => left.clone().rev().take(most).take_while(&mut fits).count().max(1),
        };
        let numbers = if self.reverse { left.end - count..left.end } else { left.start..left.start + count };
        *left = if self.reverse { left.start..numbers.start } else { numbers.end..left.end };
        self.ahead = (self.ahead * 2).min(self.max_ahead);
        let mut blocks = vec![];
        if self.keep > 0 {
            self.keep = self.keep.saturating_sub(count);
            for block in file.blocks_to_keep(self.table, section, vec![numbers]).await? {
                blocks.push(wanted(block)?);
            }
        } else {
            // The file lacks columns that were added after it was written.
            let there = section.schema.fields().len();
            let read: Option<Vec<usize>> = self.columns.as_ref().map(|c| c.iter().copied().filter(|c| *c < there).collect());
            let places: Option<Vec<usize>> = self.columns.as_ref().map(|columns| {
                let mut next = 0..;
                columns.iter().map(|c| if *c < there { next.next().unwrap_or(*c) } else { usize::MAX }).collect()
            });
            for block in file.blocks(self.table, section, numbers, read.as_deref()).await? {
                blocks.push(match (&self.columns, &places) {
                    (Some(columns), Some(places)) if places.contains(&usize::MAX) => {
                        let rows = spread(&block.rows, places, &Arc::new(schema.project(columns)?))?;
                        Arc::new(SortedBlock { rows, ..block })
                    }
                    (None, _) => project_block(Arc::new(block), None, schema)?,
                    _ => Arc::new(block),
                });
            }
        }
        if self.reverse {
            blocks.reverse();
        }
        self.ready.extend(blocks);
        Ok(())
    }
}

/// The wanted columns of a block (`None`: all) of a table with the given schema.
pub(crate) fn project_block(block: Arc<SortedBlock>, columns: Option<&[usize]>, schema: &SchemaRef) -> Result<Arc<SortedBlock>> {
    let there = block.rows.num_columns();
    let rows = match columns {
        None if there == schema.fields().len() => return Ok(block),
        None => spread(&block.rows, &(0..schema.fields().len()).collect::<Vec<_>>(), schema)?,
        Some(columns) if columns.iter().all(|c| *c < there) => block.rows.project(columns)?,
        Some(columns) => spread(&block.rows, columns, &Arc::new(schema.project(columns)?))?,
    };
    Ok(Arc::new(SortedBlock { keys: block.keys.clone(), epochs: block.epochs.clone(), tombstones: block.tombstones.clone(), rows }))
}

/// Selects columns by position. Columns that were added later are NULL.
fn spread(rows: &RecordBatch, places: &[usize], schema: &SchemaRef) -> Result<RecordBatch> {
    let column = |(place, field): (&usize, &FieldRef)| match rows.columns().get(*place) {
        Some(column) => column.clone(),
        None => new_null_array(field.data_type(), rows.num_rows()),
    };
    block::batch(schema.clone(), places.iter().zip(schema.fields()).map(column).collect(), rows.num_rows())
}

/// A file's schema must be a prefix of its table's schema.
pub(crate) fn check_schema(table: TableId, file: &SstFile, section: &SstSection, schema: &SchemaRef) -> Result<()> {
    let types = |s: &SchemaRef| s.fields().iter().map(|f| f.data_type().clone()).collect::<Vec<_>>();
    if section.schema.fields() != schema.fields() && !types(schema).starts_with(&types(&section.schema)) {
        return Err(Error::corruption(format!("object \"{}\" has other columns for table {table} than its definition", file.info.object)));
    }
    Ok(())
}

/// A merge with its sources.
pub(crate) struct MergeReader {
    merge: BlockMerger,
    sources: Vec<BlockSource>,
}

impl MergeReader {
    pub(crate) fn new(sources: Vec<BlockSource>, options: MergeOptions) -> Self {
        MergeReader { merge: BlockMerger::new(sources.len(), options), sources }
    }

    /// The next rows, not empty; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<SortedBlock>> {
        loop {
            match self.merge.step()? {
                MergeStep::Out(block) => return Ok(Some(block)),
                MergeStep::Done => return Ok(None),
                MergeStep::Need => self.feed().await?,
            }
        }
    }

    async fn feed(&mut self) -> Result<()> {
        let needed = self.merge.take_needed();
        if let [input] = needed[..] {
            let block = self.sources[input].next().await?;
            self.merge.feed(input, block);
            return Ok(());
        }
        // At the start every input needs a block: read them concurrently.
        let mut wanted: Vec<(usize, &mut BlockSource)> = self.sources.iter_mut().enumerate().filter(|(i, _)| needed.contains(i)).collect();
        let blocks = futures::future::join_all(wanted.iter_mut().map(|(_, source)| source.next())).await;
        let inputs: Vec<usize> = wanted.iter().map(|(i, _)| *i).collect();
        for (input, block) in inputs.into_iter().zip(blocks) {
            self.merge.feed(input, block?);
        }
        Ok(())
    }
}
