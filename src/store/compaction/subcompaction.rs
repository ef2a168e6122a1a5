//! Executes a subcompaction: merges its files, table by table, into new ones.
//!
//! Runs on a blocking thread, with a few blocks per input and one output file in memory. Unless
//! compaction is behind, it is throttled to a fraction of one core.

use super::CompactionExecutor;
use crate::block::SortedBlock;
use crate::merge::MergeOptions;
use crate::scheduler::records::{CompactionRecord, FileSetSize};
use crate::source::prefetch::{PrefetchPlan, RunPrefetcher};
use crate::source::{BlockSource, FileChain, MergeReader};
use crate::sst::read::{CACHED_WHOLE_READ, SstFile};
use crate::sst::write::{SstBuilder, SstOptions};
use crate::store::Store;
use crate::store::StoreInner;
use crate::upload::send;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use eddyline_env::clock;
use eddyline_protocol::SstInfo;
use eddyline_protocol::codec;
use eddyline_protocol::fence::SstOrigin;
use eddyline_types::{Epoch, Error, Result, TableId};
use futures::future::{BoxFuture, try_join_all};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;

/// Rows that the merge gathers at once.
const MERGE_ROWS: usize = 4096;
/// Blocks that all local inputs together read ahead.
const AHEAD_BLOCKS: usize = 256;
const CONCURRENT_OPENS: usize = 16;
/// A throttled subcompaction pauses for this multiple of the time that it computes.
const PAUSE_FACTOR: u32 = 2;
const MIN_PAUSE: Duration = Duration::from_millis(2);

/// One key range of a task.
#[derive(Clone, Serialize, Deserialize)]
pub struct Subcompaction {
    /// The ID of the version that the task read, which names the new files.
    pub(super) base: u64,
    pub(super) level: u32,
    /// Newest first.
    pub(super) runs: Vec<Vec<Arc<SstInfo>>>,
    /// Ascending.
    pub(super) tables: Vec<TableMerge>,
    pub(super) sizes: SstOptions,
    pub(super) input: FileSetSize,
    pub(super) is_urgent: bool,
    /// Tables that are merged without their unreadable rows.
    #[serde(
        deserialize_with = "codec::since::<27, _, _>",
        serialize_with = "codec::added_in::<27, _, _>"
    )]
    pub(super) salvaged: Vec<TableId>,
}

/// How one table is merged.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct TableMerge {
    pub table: TableId,
    /// Included.
    pub start: Option<Vec<u8>>,
    /// Excluded.
    pub end: Option<Vec<u8>>,
    /// Older files may hold rows that tombstones must hide.
    pub keeps_tombstones: bool,
    /// See [`MergeOptions::history`].
    pub history: Option<Epoch>,
    /// Where files must end: the first keys of files that stay in or move to the output's level.
    pub cuts: BTreeSet<Vec<u8>>,
}

impl Subcompaction {
    async fn open_runs(&self, inner: &StoreInner) -> Result<Vec<Vec<Arc<SstFile>>>> {
        let mut runs = Vec::new();
        for run in &self.runs {
            let mut files = Vec::new();
            for info in run {
                if self.salvaged.iter().any(|table| info.part(*table).is_some()) {
                    files.extend(
                        SstFile::salvaged(info, &self.salvaged, &inner.context)
                            .await?
                            .map(Arc::new),
                    );
                } else {
                    files.push(inner.levels().open_file(info));
                }
            }
            runs.push(files);
        }
        Ok(runs)
    }
}

impl CompactionExecutor for Store {
    fn slots(&self) -> usize {
        self.inner.config.compaction_slots
    }

    fn execute(&self, work: Subcompaction) -> BoxFuture<'_, Result<Vec<SstInfo>>> {
        Box::pin(async move {
            let inner = &self.inner;
            let _slot = inner.compaction_slots.acquire().await;
            let start = clock::now();
            let level = work.level;
            let input = work.input;
            let writer = SstOrigin::Compaction(work.base);
            let runs = work.open_runs(inner).await?;
            let job = CompactionJob { runs, work, closing: inner.closing.clone() };
            let files = inner
                .put_files(writer, |_, _| None, move |files| async move { job.run(&files).await })
                .await?;
            let output = FileSetSize::of(&files);
            inner.compactions.record(CompactionRecord {
                finished_ms: clock::unix_millis(),
                duration: start.elapsed(),
                level,
                input,
                output,
            });
            Ok(files)
        })
    }
}

/// A subcompaction with its files open.
struct CompactionJob {
    work: Subcompaction,
    runs: Vec<Vec<Arc<SstFile>>>,
    closing: Arc<AtomicBool>,
}

/// Adds the time that a future computes, without the time that it waits.
async fn timed<T>(busy: &mut Duration, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    std::future::poll_fn(|context| {
        let start = clock::now();
        let poll = work.as_mut().poll(context);
        *busy += start.elapsed();
        poll
    })
    .await
}

impl CompactionJob {
    async fn run(self, files: &mpsc::Sender<(Bytes, SstInfo)>) -> Result<()> {
        for inputs in self.runs.concat().chunks(CONCURRENT_OPENS) {
            try_join_all(inputs.iter().map(|file| self.open(file)).collect::<Vec<_>>()).await?;
        }
        let sizes = self.work.sizes;
        let mut output =
            CompactionOutput { builder: SstBuilder::new(sizes)?, sizes, files, table: None };
        let mut busy = Duration::ZERO;
        let has_rows = |merge: &&TableMerge| {
            self.runs.iter().flatten().any(|file| file.info.part(merge.table).is_some())
        };
        for merge in self.work.tables.iter().filter(has_rows) {
            let mut reader = timed(&mut busy, self.start_table(merge, &mut output)).await?;
            let mut cuts = merge.cuts.iter().cloned().collect();
            while let Some(block) = timed(&mut busy, reader.next()).await? {
                // During shutdown, further reads would need the runtime's timer.
                if self.closing.load(Ordering::Relaxed) || files.is_closed() {
                    return Err(Error::cancelled("the compaction was cancelled"));
                }
                timed(&mut busy, output.add(block, &mut cuts)).await?;
                if !self.work.is_urgent && busy * PAUSE_FACTOR > MIN_PAUSE {
                    clock::sleep_blocking(std::mem::take(&mut busy) * PAUSE_FACTOR);
                }
            }
        }
        output.end().await
    }

    /// Downloads the small sections of a file together. One after the other, each would cost two
    /// rounds of requests.
    async fn open(&self, file: &Arc<SstFile>) -> Result<()> {
        let is_small = |table| {
            file.info
                .part(table)
                .is_some_and(|part| file.info.size_of(part).bytes <= CACHED_WHOLE_READ)
        };
        file.download(|table| {
            is_small(table)
                && self.work.tables.binary_search_by_key(&table, |merge| merge.table).is_ok()
        })
        .await?;
        file.footer().await.map(drop)
    }

    async fn start_table(
        &self,
        merge: &TableMerge,
        output: &mut CompactionOutput<'_>,
    ) -> Result<MergeReader> {
        let table = merge.table;
        let mut chains = self.runs.clone();
        for chain in &mut chains {
            chain.retain(|file| file.info.part(table).is_some());
            chain.sort_by_cached_key(|file| {
                file.info.part(table).map(|part| part.first_key.clone())
            });
        }
        chains.retain(|chain| !chain.is_empty());
        let (schema, epoch, prefix) = shape(table, &chains.concat()).await?;
        output.start(table, &schema, prefix)?;
        let range = (
            merge.start.clone().map_or(Bound::Unbounded, Bound::Included),
            merge.end.clone().map_or(Bound::Unbounded, Bound::Excluded),
        );
        let plan = Arc::new(PrefetchPlan {
            table,
            row_groups: None,
            ranges: vec![range.clone()],
            columns: None,
            max_rows: usize::MAX,
            runs: chains.len(),
        });
        let ahead = (AHEAD_BLOCKS / chains.len()).max(2);
        let source = |files: Vec<Arc<SstFile>>| {
            let prefetcher = files
                .iter()
                .any(|file| !file.is_local())
                .then(|| RunPrefetcher::start(&plan, files.clone()));
            let chain = FileChain::new(table, files.into(), range.clone());
            BlockSource::Files(Box::new(FileChain {
                schema: Some(schema.clone()),
                ahead,
                max_ahead: ahead,
                prefetcher,
                ..chain
            }))
        };
        let options = MergeOptions {
            visible: Epoch::MAX,
            range: range.clone(),
            keep_tombstones: merge.keeps_tombstones,
            reverse: false,
            keys: true,
            batch_rows: MERGE_ROWS,
            batch_bytes: crate::merge::BATCH_BYTES,
            slice_rows: 1 << 16,
            epoch,
            history: merge.history,
        };
        Ok(MergeReader::new(chains.into_iter().map(source).collect(), options))
    }
}

/// The table's columns, the newest epoch among its rows, and the bytes of keys that a filter of its
/// files covers. All rows get the epoch: it is committed, so nobody reads below it, and rows that
/// were written later are newer.
async fn shape(
    table: TableId,
    files: &[Arc<SstFile>],
) -> Result<(SchemaRef, Epoch, Option<usize>)> {
    let sections =
        try_join_all(files.iter().map(|file| file.section(table)).collect::<Vec<_>>()).await?;
    let sections = || sections.iter().flatten();
    // Columns may have been added; the newest files have them all.
    let schema =
        sections().rev().map(|section| &section.schema).max_by_key(|schema| schema.fields().len());
    let schema = schema.ok_or_else(|| {
        Error::corruption(format!("table {table} is missing from the files that the version lists"))
    })?;
    let epoch = sections()
        .flat_map(|section| &section.index.blocks)
        .map(|block| block.epochs.1)
        .fold(Epoch::ZERO, Epoch::max);
    Ok((schema.clone(), epoch, sections().find_map(|section| Some(section.prefix.as_ref()?.0))))
}

/// The files being written.
struct CompactionOutput<'a> {
    builder: SstBuilder,
    sizes: SstOptions,
    files: &'a mpsc::Sender<(Bytes, SstInfo)>,
    /// The table being written.
    table: Option<(TableId, SchemaRef, Option<usize>)>,
}

impl CompactionOutput<'_> {
    fn start(&mut self, table: TableId, schema: &SchemaRef, prefix: Option<usize>) -> Result<()> {
        // An output file may span a neighbouring file in table order, but not within one table's
        // keys.
        self.table = Some((table, schema.clone(), prefix));
        self.builder.start_table(table, schema, prefix)
    }

    /// Adds rows; a file ends at each cut that they pass, and when it is large enough.
    async fn add(&mut self, mut block: SortedBlock, cuts: &mut VecDeque<Vec<u8>>) -> Result<()> {
        while let Some(cut) = cuts.front() {
            let before = block.seek(0, cut, false);
            if before == block.len() {
                break;
            }
            self.builder.add(block.slice(0, before))?;
            block = block.slice(before, block.len() - before);
            cuts.pop_front();
            self.next().await?;
        }
        self.builder.add(block)?;
        if self.builder.size() >= self.sizes.file_bytes {
            self.next().await?;
        }
        Ok(())
    }

    async fn next(&mut self) -> Result<()> {
        let empty = SstBuilder::new(self.sizes)?;
        send(std::mem::replace(&mut self.builder, empty), self.files).await?;
        match &self.table {
            Some((table, schema, prefix)) => self.builder.start_table(*table, schema, *prefix),
            None => Ok(()),
        }
    }

    async fn end(self) -> Result<()> {
        send(self.builder, self.files).await
    }
}
