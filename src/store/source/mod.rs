//! Where a merge's blocks come from: the shared buffer or a chain of files; and the loop that feeds
//! the merge.

pub(crate) mod prefetch;
pub(crate) mod row_groups;

use crate::block::{self, SortedBlock};
use crate::merge::{BlockMerger, MergeOptions, MergeStep};
use crate::sst::encode::EncodedBlock;
use crate::sst::read::{SstFile, SstSection};
use arrow::array::RecordBatch;
use arrow::datatypes::{FieldRef, SchemaRef};
use eddyline_protocol::initial_default;
use eddyline_types::{Error, Result, TableId};
use prefetch::RunPrefetcher;
use row_groups::{MIN_SCAN_BLOCKS, RowGroup, RowGroupRequest, ScanCondition};
use std::collections::VecDeque;
use std::ops::{Bound, Range};
use std::sync::Arc;

/// Bytes that one request of a long scan reads.
const READ_BYTES: usize = 1 << 20;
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
    /// Blocks of the next request; it grows each time.
    pub ahead: usize,
    /// Limit of `ahead`.
    pub max_ahead: usize,
    /// Number of blocks to cache. The rest of a long scan decodes only the wanted columns and
    /// bypasses the cache.
    pub keep: usize,
    pub prefetcher: Option<Arc<RunPrefetcher>>,
    /// If long ranges are read by row groups: the conditions by which blocks may be skipped.
    pub row_groups: Option<Vec<ScanCondition>>,
    pub current: Option<FileCursor>,
}

/// The position of a chain in one of its files.
pub(crate) struct FileCursor {
    file: Arc<SstFile>,
    section: Arc<SstSection>,
    /// Blocks that the merge has not got yet.
    left: Range<usize>,
    /// The next ones of those, in order of reading.
    fetched: VecDeque<EncodedBlock>,
    /// The size of the last request, which stays allocated while a block of it is left.
    fetched_bytes: usize,
    /// The file's position for the prefetcher.
    position: Option<usize>,
    is_long: bool,
}

impl FileChain {
    /// Reads all columns, forward, past the block cache.
    pub(crate) fn new(
        table: TableId,
        files: VecDeque<Arc<SstFile>>,
        range: (Bound<Vec<u8>>, Bound<Vec<u8>>),
    ) -> Self {
        let (columns, schema, prefetcher, current) = Default::default();
        FileChain {
            table,
            files,
            range,
            columns,
            schema,
            reverse: false,
            ahead: 1,
            max_ahead: MAX_REQUEST_BLOCKS,
            keep: 0,
            row_groups: None,
            prefetcher,
            current,
        }
    }

    async fn next(&mut self) -> Result<Option<Arc<SortedBlock>>> {
        loop {
            if let Some(mut cursor) = self.current.take().filter(|cursor| !cursor.left.is_empty()) {
                let block = self.read(&mut cursor).await?;
                self.current = Some(cursor);
                if block.is_some() {
                    return Ok(block);
                }
                tokio::task::coop::consume_budget().await;
                continue;
            }
            let Some(file) = self.files.pop_front() else { return Ok(None) };
            let Some(section) = file.scanned_section(self.table).await? else { continue };
            if let Some(schema) = &self.schema {
                check_schema(self.table, &file, &section, schema)?;
            }
            let left = section.blocks_in(&self.range.0, &self.range.1);
            let position =
                self.prefetcher.as_ref().and_then(|prefetcher| prefetcher.position(&file));
            let is_long = left.len() >= MIN_SCAN_BLOCKS && !file.is_temporary();
            self.current = Some(FileCursor {
                file,
                section,
                left,
                is_long,
                fetched: VecDeque::new(),
                fetched_bytes: 0,
                position,
            });
        }
    }

    /// `None`: some blocks were skipped.
    async fn read(&mut self, cursor: &mut FileCursor) -> Result<Option<Arc<SortedBlock>>> {
        let (true, Some(conditions), Some(schema), Some(columns)) =
            (cursor.is_long, &self.row_groups, &self.schema, &self.columns)
        else {
            return self.read_block(cursor).await.map(Some);
        };
        let request = RowGroupRequest {
            schema,
            columns,
            conditions,
            prefetcher: self.prefetcher.as_deref().zip(cursor.position),
        };
        let group = RowGroup::of(&cursor.file, &cursor.section, cursor.left.start);
        let rows = Box::pin(group.read(&cursor.left, &request)).await?;
        cursor.left.start = group.blocks.end;
        Ok(rows.map(Arc::new))
    }

    async fn read_block(&mut self, cursor: &mut FileCursor) -> Result<Arc<SortedBlock>> {
        let number = if self.reverse { cursor.left.end - 1 } else { cursor.left.start };
        let mut whole = cursor
            .fetched
            .is_empty()
            .then(|| cursor.file.cached_block(&cursor.section, number))
            .flatten();
        if whole.is_none() && cursor.fetched.is_empty() {
            self.fetch(cursor, number).await?;
        }
        let FileCursor { file, section, left, fetched, .. } = cursor;
        *left = if self.reverse { left.start..number } else { number + 1..left.end };
        let encoded = fetched.pop_front();
        let schema = self.schema.as_ref().unwrap_or(&section.schema);
        if let Some(encoded) = encoded
            .as_ref()
            .filter(|block| self.keep > 0 && (block.wide.is_some() || !section.has_wide(None)))
        {
            whole = Some(file.decode_and_cache(section, number, encoded)?);
        }
        self.keep = self.keep.saturating_sub(1);
        if let Some(block) = whole {
            return project_block(block, self.columns.as_deref(), schema);
        }
        let encoded = encoded.ok_or_else(|| Error::internal("a block was not fetched"))?;
        // The file lacks columns that were added after it was written.
        let there = section.schema.fields().len();
        match self.columns.as_deref() {
            None => {
                project_block(Arc::new(file.decode(section, number, None, &encoded)?), None, schema)
            }
            Some(columns) if columns.iter().all(|column| *column < there) => {
                file.decode(section, number, Some(columns), &encoded).map(Arc::new)
            }
            Some(columns) => {
                let stored: Vec<usize> =
                    columns.iter().copied().filter(|column| *column < there).collect();
                let places: Vec<usize> = columns
                    .iter()
                    .map(|column| stored.iter().position(|at| at == column).unwrap_or(usize::MAX))
                    .collect();
                let block = file.decode(section, number, Some(&stored), &encoded)?;
                Ok(Arc::new(SortedBlock {
                    rows: spread(&block.rows, &places, &Arc::new(schema.project(columns)?))?,
                    ..block
                }))
            }
        }
    }

    /// Fetches the next block, and perhaps some after it.
    async fn fetch(&mut self, cursor: &mut FileCursor, next: usize) -> Result<()> {
        if let Some((prefetcher, position)) = self.prefetcher.as_ref().zip(cursor.position)
            && let Some(block) = prefetcher.block(position, next).await
        {
            cursor.fetched.push_back(block);
            return Ok(());
        }
        let with_wide = self.keep > 0 || cursor.section.has_wide(self.columns.as_deref());
        let mut numbers = Vec::new();
        let mut bytes = 0;
        while numbers.len() < self.ahead.min(cursor.left.len()) && bytes < READ_BYTES {
            let number = if self.reverse { next - numbers.len() } else { next + numbers.len() };
            bytes += cursor.section.block_bytes(number, with_wide);
            numbers.push(number);
        }
        numbers.sort_unstable();
        // On a remote store a request costs far more than its bytes.
        self.ahead = (self.ahead * if cursor.file.is_local() { 2 } else { 16 }).min(self.max_ahead);
        let mut blocks = Box::pin(cursor.file.fetch(&cursor.section, &numbers, with_wide)).await?;
        if self.reverse {
            blocks.reverse();
        }
        cursor.fetched = blocks.into();
        cursor.fetched_bytes = bytes;
        Ok(())
    }
}

/// The wanted columns of a block (`None`: all) of a table with the given schema.
pub(crate) fn project_block(
    block: Arc<SortedBlock>,
    columns: Option<&[usize]>,
    schema: &SchemaRef,
) -> Result<Arc<SortedBlock>> {
    let there = block.rows.num_columns();
    let rows = match columns {
        None if there == schema.fields().len() => return Ok(block),
        None => spread(&block.rows, &(0..schema.fields().len()).collect::<Vec<_>>(), schema)?,
        Some(columns) if columns.iter().all(|c| *c < there) => block.rows.project(columns)?,
        Some(columns) => spread(&block.rows, columns, &Arc::new(schema.project(columns)?))?,
    };
    Ok(Arc::new(SortedBlock {
        keys: block.keys.clone(),
        epochs: block.epochs.clone(),
        tombstones: block.tombstones.clone(),
        rows,
    }))
}

/// Selects columns by position. Columns that were added later have their initial defaults.
fn spread(rows: &RecordBatch, places: &[usize], schema: &SchemaRef) -> Result<RecordBatch> {
    let column = |(place, field): (&usize, &FieldRef)| match rows.columns().get(*place) {
        Some(column) => Ok(column.clone()),
        None => initial_default::column(field, rows.num_rows()),
    };
    block::batch(
        schema.clone(),
        places.iter().zip(schema.fields()).map(column).collect::<Result<_>>()?,
        rows.num_rows(),
    )
}

/// A file's schema must be a prefix of its table's schema.
pub(crate) fn check_schema(
    table: TableId,
    file: &SstFile,
    section: &SstSection,
    schema: &SchemaRef,
) -> Result<()> {
    let types =
        |s: &SchemaRef| s.fields().iter().map(|f| f.data_type().clone()).collect::<Vec<_>>();
    if section.schema.fields() != schema.fields()
        && !types(schema).starts_with(&types(&section.schema))
    {
        return Err(Error::corruption(format!(
            "object \"{}\" has other columns for table {table} than its definition",
            file.info.object
        )));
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

    /// What it has read from files and not returned yet.
    pub(crate) fn buffered_bytes(&self) -> usize {
        let of_source = |(input, source): (usize, &BlockSource)| {
            let BlockSource::Files(chain) = source else { return 0 };
            let fetched = chain.current.as_ref().map_or(0, |cursor| cursor.fetched_bytes);
            fetched + self.merge.input_bytes(input)
        };
        self.sources.iter().enumerate().map(of_source).sum()
    }

    async fn feed(&mut self) -> Result<()> {
        let needed = self.merge.take_needed();
        if let [input] = needed[..] {
            let block = self.sources[input].next().await?;
            self.merge.feed(input, block);
            return Ok(());
        }
        // At the start every input needs a block: read them concurrently.
        let mut wanted: Vec<(usize, &mut BlockSource)> =
            self.sources.iter_mut().enumerate().filter(|(i, _)| needed.contains(i)).collect();
        let blocks =
            futures::future::join_all(wanted.iter_mut().map(|(_, source)| source.next())).await;
        let inputs: Vec<usize> = wanted.iter().map(|(i, _)| *i).collect();
        for (input, block) in inputs.into_iter().zip(blocks) {
            self.merge.feed(input, block?);
        }
        Ok(())
    }
}

/// Chains the disjoint blocks of one epoch (shards own vnode ranges), so that the merge has fewer
/// inputs.
pub(crate) fn chains(blocks: &[Arc<SortedBlock>]) -> Vec<Vec<Arc<SortedBlock>>> {
    let mut sorted: Vec<&Arc<SortedBlock>> = blocks.iter().filter(|b| b.len() > 0).collect();
    sorted.sort_by(|a, b| a.key(0).cmp(b.key(0)));
    let mut chains: Vec<Vec<Arc<SortedBlock>>> = vec![];
    for block in sorted {
        let fits = chains
            .iter_mut()
            .find(|chain| chain.last().is_some_and(|last| last.key(last.len() - 1) < block.key(0)));
        match fits {
            Some(chain) => chain.push(block.clone()),
            None => chains.push(vec![block.clone()]),
        }
    }
    chains
}
