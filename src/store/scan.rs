//! Range scans of a snapshot: which blocks take part, and the merge over them as a stream of
//! batches.

use crate::levels::TableRun;
use crate::merge::MergeOptions;
use crate::snapshot::StoreSnapshot;
use crate::source::prefetch::{PrefetchPlan, RunPrefetcher};
use crate::source::row_groups;
use crate::source::row_groups::ScanCondition;
use crate::source::{
    BlockSource, FileChain, KEEP_BLOCKS, MAX_REQUEST_BLOCKS, MergeReader, chains, project_block,
};
use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use eddyline_types::key::KeyRange;
use eddyline_types::{Epoch, Result, TableId};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Approximate number of rows per batch.
const BATCH_ROWS: usize = 4096;
/// The same in bytes. A query holds several batches of each partition while its client is slow.
const BATCH_BYTES: usize = 512 << 10;
/// Blocks that all local runs together read ahead.
const AHEAD_BLOCKS: usize = 1024;

/// Only the oldest runs, which are the largest, are read by row groups. That bounds a scan's
/// memory.
const GROUPED_RUNS: usize = 6;

/// [`FileChain::row_groups`] for a run with this many older ones. Only the oldest skips blocks: a
/// row of another may hide one that matches.
fn row_groups(options: &ScanOptions, older_runs: usize) -> Option<Vec<ScanCondition>> {
    let is_long =
        options.limit.is_none_or(|rows| rows > BATCH_ROWS) || options.read_ahead.is_some();
    let is_grouped =
        is_long && !options.reverse && options.columns.is_some() && older_runs < GROUPED_RUNS;
    is_grouped.then(|| if older_runs == 0 { options.conditions.clone() } else { Vec::new() })
}

/// See [`StoreSnapshot::scan`].
pub(crate) fn scan(
    snapshot: StoreSnapshot,
    table: TableId,
    epoch: Epoch,
    options: ScanOptions,
) -> BoxStream<'static, Result<RecordBatch>> {
    let prefetchers = prefetch(&snapshot, table, std::slice::from_ref(&options.range), &options);
    scan_range(snapshot, table, epoch, options, &prefetchers)
}

/// See [`StoreSnapshot::scan_ranges`].
pub(crate) fn scan_ranges(
    snapshot: StoreSnapshot,
    table: TableId,
    epoch: Epoch,
    ranges: Vec<KeyRange>,
    options: ScanOptions,
) -> BoxStream<'static, Result<RecordBatch>> {
    let precedes = |a: &KeyRange, b: &KeyRange| {
        is_empty(&(b.0.clone(), a.1.clone())) && !is_empty(a) && !is_empty(b)
    };
    let is_remote = snapshot.levels().files.context.objects.is_remote();
    let shares_prefetchers = is_remote && ranges.is_sorted_by(precedes);
    // Nothing is read until the stream is polled.
    let scans = futures::future::lazy(move |_| {
        let prefetchers = shares_prefetchers.then(|| prefetch(&snapshot, table, &ranges, &options));
        futures::stream::iter(ranges).flat_map(move |range| {
            let options = ScanOptions { range, ..options.clone() };
            match &prefetchers {
                Some(prefetchers) => {
                    scan_range(snapshot.clone(), table, epoch, options, prefetchers)
                }
                None => scan(snapshot.clone(), table, epoch, options),
            }
        })
    });
    scans.flatten_stream().boxed()
}

/// Starts or resumes the prefetching of ascending ranges: of the runs that need the network, and
/// those that a paged scan reads block by block.
fn prefetch(
    snapshot: &StoreSnapshot,
    table: TableId,
    ranges: &[KeyRange],
    options: &ScanOptions,
) -> Vec<Arc<RunPrefetcher>> {
    let is_paged = options.read_ahead.is_some();
    let may_be_long = options.limit.is_none_or(|rows| rows > BATCH_ROWS) || ranges.len() > 1;
    if options.reverse
        || !(is_paged || may_be_long && snapshot.levels().files.context.objects.is_remote())
    {
        return Vec::new();
    }
    let files_of = |run: TableRun<'_>| -> Vec<_> {
        run.parts()
            .iter()
            .filter(|part| ranges.iter().any(|range| part.overlaps(range)))
            .map(|part| part.file.clone())
            .collect()
    };
    let mut runs: Vec<_> =
        snapshot.levels().runs(table).into_iter().map(files_of).rev().enumerate().collect();
    runs.retain(|(older_runs, files)| {
        files.iter().any(|file| is_paged && *older_runs >= GROUPED_RUNS || !file.is_local())
    });
    let max_rows = options.limit.filter(|_| !is_paged && ranges.len() == 1).unwrap_or(usize::MAX);
    let count = runs.len();
    let plan = |older_runs| {
        Arc::new(PrefetchPlan {
            table,
            row_groups: row_groups(options, older_runs),
            ranges: ranges.to_vec(),
            columns: options.columns.clone(),
            max_rows,
            runs: count,
        })
    };
    let read_ahead = options.read_ahead.clone().unwrap_or_default();
    let mut running = read_ahead.0.lock();
    let resume = |(older_runs, files): (usize, Vec<_>)| {
        running
            .iter()
            .find(|known| known.ends_with(&files))
            .cloned()
            .unwrap_or_else(|| RunPrefetcher::start(&plan(older_runs), files))
    };
    *running = runs.into_iter().map(resume).collect();
    running.clone()
}

fn scan_range(
    snapshot: StoreSnapshot,
    table: TableId,
    epoch: Epoch,
    options: ScanOptions,
    prefetchers: &[Arc<RunPrefetcher>],
) -> BoxStream<'static, Result<RecordBatch>> {
    let scan = match RangeScan::start(&snapshot, table, epoch, options, prefetchers) {
        Ok(Some(scan)) => scan,
        Ok(None) => return Box::pin(futures::stream::empty()),
        Err(error) => return Box::pin(futures::stream::once(std::future::ready(Err(error)))),
    };
    // The snapshot lives as long as the stream: its files must not be deleted meanwhile.
    let stream = futures::stream::unfold(Some((scan, snapshot)), |state| async move {
        let (mut scan, snapshot) = state?;
        match scan.next().await {
            Ok(Some(batch)) => Some((Ok(batch), Some((scan, snapshot)))),
            Ok(None) => None,
            Err(error) => Some((Err(error), None)),
        }
    });
    stream.boxed()
}

struct RangeScan {
    reader: MergeReader,
    schema: SchemaRef,
    with_keys: bool,
    left: usize,
    buffered_bytes: Option<Arc<AtomicUsize>>,
}

impl RangeScan {
    /// `None` if the result is known to be empty.
    fn start(
        snapshot: &StoreSnapshot,
        table: TableId,
        epoch: Epoch,
        options: ScanOptions,
        prefetchers: &[Arc<RunPrefetcher>],
    ) -> Result<Option<RangeScan>> {
        let stored = snapshot.check(table, epoch)?;
        let mut schema = match &options.columns {
            None => stored.clone(),
            Some(columns) => Arc::new(stored.project(columns)?),
        };
        if is_empty(&options.range) || options.limit == Some(0) {
            return Ok(None);
        }
        if options.with_keys {
            let fields: Vec<_> = schema
                .fields()
                .iter()
                .cloned()
                .chain([Arc::new(Field::new("_key", DataType::Binary, false))])
                .collect();
            schema = Arc::new(Schema::new(fields));
        }
        let mut sources = memory_sources(snapshot, table, &stored, epoch, &options)?;
        sources.extend(run_sources(snapshot, table, &stored, epoch, &options, prefetchers)?);
        let left = options.limit.unwrap_or(usize::MAX);
        let slice_rows =
            if row_groups(&options, 0).is_some() { row_groups::MAX_ROWS } else { BATCH_ROWS };
        let merge = MergeOptions {
            // Later epochs of the buffer are not among the sources.
            visible: if snapshot.overlay.is_some() { Epoch::MAX } else { epoch },
            range: options.range,
            keep_tombstones: false,
            reverse: options.reverse,
            keys: options.with_keys,
            batch_rows: BATCH_ROWS.min(left),
            batch_bytes: BATCH_BYTES,
            slice_rows: slice_rows.min(left),
            epoch,
            history: None,
        };
        Ok(Some(RangeScan {
            reader: MergeReader::new(sources, merge),
            schema,
            with_keys: options.with_keys,
            left,
            buffered_bytes: options.buffered_bytes,
        }))
    }

    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        if self.left == 0 {
            return Ok(None);
        }
        let Some(block) = self.reader.next().await? else { return Ok(None) };
        if let Some(bytes) = &self.buffered_bytes {
            bytes.store(self.reader.buffered_bytes(), Ordering::Relaxed);
        }
        let rows = block.rows.num_rows().min(self.left);
        self.left -= rows;
        let mut columns = block.rows.columns().to_vec();
        if self.with_keys {
            columns.push(Arc::new(block.keys));
        }
        let batch = crate::block::batch(self.schema.clone(), columns, block.rows.num_rows())?;
        Ok(Some(batch.slice(0, rows)))
    }
}

fn memory_sources(
    snapshot: &StoreSnapshot,
    table: TableId,
    stored: &SchemaRef,
    epoch: Epoch,
    options: &ScanOptions,
) -> Result<Vec<BlockSource>> {
    let Some(buffer) = snapshot.buffer(table) else { return Ok(vec![]) };
    let mut sources = vec![];
    for (_, blocks) in buffer.epochs.range(..=epoch).rev() {
        for mut chain in chains(blocks) {
            if options.reverse {
                chain.reverse();
            }
            let mut ready = VecDeque::with_capacity(chain.len());
            for block in chain {
                let rows = block.range(&options.range.0, &options.range.1);
                if rows.is_empty() {
                    continue;
                }
                ready.push_back(project_block(block, options.columns.as_deref(), stored)?);
            }
            if !ready.is_empty() {
                sources.push(BlockSource::Memory(ready));
            }
        }
    }
    Ok(sources)
}

fn run_sources(
    snapshot: &StoreSnapshot,
    table: TableId,
    stored: &SchemaRef,
    epoch: Epoch,
    options: &ScanOptions,
    prefetchers: &[Arc<RunPrefetcher>],
) -> Result<Vec<BlockSource>> {
    let columns: Option<Arc<[usize]>> = options.columns.as_deref().map(Arc::from);
    let mut sources = vec![];
    let mut runs = snapshot.overlay_runs();
    runs.extend(snapshot.runs(table, epoch));
    let max_ahead = (AHEAD_BLOCKS / runs.len().max(1)).max(2);
    for (older_runs, run) in runs.into_iter().rev().enumerate() {
        let chain = match run {
            TableRun::Files(chain) => chain,
            TableRun::Memtable(run) => {
                let block = run.block()?;
                if !block.range(&options.range.0, &options.range.1).is_empty() {
                    sources.push(BlockSource::Memory(
                        [project_block(block, columns.as_deref(), stored)?].into(),
                    ));
                }
                continue;
            }
        };
        let mut files: VecDeque<_> = chain
            .iter()
            .filter(|part| part.overlaps(&options.range))
            .map(|part| part.file.clone())
            .collect();
        if files.is_empty() {
            continue;
        }
        if options.reverse {
            files.make_contiguous().reverse();
        }
        sources.push(BlockSource::Files(Box::new(FileChain {
            columns: columns.clone(),
            row_groups: row_groups(options, older_runs),
            schema: Some(stored.clone()),
            max_ahead: if files[0].is_local() {
                max_ahead.min(MAX_REQUEST_BLOCKS)
            } else {
                MAX_REQUEST_BLOCKS
            },
            reverse: options.reverse,
            keep: if options.read_ahead.is_some() { 0 } else { KEEP_BLOCKS },
            prefetcher: prefetchers
                .iter()
                .find(|prefetcher| prefetcher.position(&files[0]).is_some())
                .cloned(),
            ..FileChain::new(table, files, options.range.clone())
        })));
    }
    Ok(sources)
}

fn is_empty(range: &(Bound<Vec<u8>>, Bound<Vec<u8>>)) -> bool {
    match range {
        (Bound::Included(low), Bound::Included(high)) => low > high,
        (Bound::Included(low) | Bound::Excluded(low), Bound::Excluded(high))
        | (Bound::Excluded(low), Bound::Included(high)) => low >= high,
        _ => false,
    }
}

#[derive(Clone, Debug)]
pub struct ScanOptions {
    /// Range of table keys (vnode and memcomparable key).
    pub range: (Bound<Vec<u8>>, Bound<Vec<u8>>),
    /// Columns wanted (positions in the table's schema); `None`: all.
    pub columns: Option<Vec<usize>>,
    /// Descending key order.
    pub reverse: bool,
    /// Maximum number of rows.
    pub limit: Option<usize>,
    /// Also return the table keys, as a last column `_key` of type Binary.
    pub with_keys: bool,
    /// Set for a page of a longer scan.
    pub read_ahead: Option<crate::ReadAhead>,
    /// Rows that fail one of these may be left out.
    pub conditions: Vec<crate::ScanCondition>,
    /// Set with each batch to what the scan has read from files and not returned yet.
    pub buffered_bytes: Option<Arc<AtomicUsize>>,
}

impl Default for ScanOptions {
    fn default() -> Self {
        ScanOptions {
            range: (Bound::Unbounded, Bound::Unbounded),
            columns: None,
            reverse: false,
            limit: None,
            with_keys: false,
            read_ahead: None,
            conditions: Vec::new(),
            buffered_bytes: None,
        }
    }
}

impl StoreSnapshot {
    /// Rows of a table at an epoch, in key order, as batches of up to a few thousand rows.
    /// Tombstones and newer rows are not shown. An epoch below the table's committed one (a commit
    /// came in between) is an error of kind `Conflict`: read the frontier again.
    pub fn scan(
        &self,
        table: TableId,
        epoch: Epoch,
        options: ScanOptions,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        scan(self.clone(), table, epoch, options)
    }

    /// Scans one range after the other, in place of `options.range`. Ascending ranges are fetched
    /// concurrently from a remote store.
    pub fn scan_ranges(
        &self,
        table: TableId,
        epoch: Epoch,
        ranges: Vec<KeyRange>,
        options: ScanOptions,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        scan_ranges(self.clone(), table, epoch, ranges, options)
    }
}
