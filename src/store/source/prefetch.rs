//! Prefetching for forward scans. Per sorted run, a task plans the blocks of all key ranges and
//! keeps a window of requests in flight.
//!
//! It only saves time: a scan reads for itself whatever was not prefetched, and so also reports
//! errors.

use super::row_groups::{MIN_SCAN_BLOCKS, RowGroup, ScanCondition};
use crate::sst::encode::EncodedBlock;
use crate::sst::read::{SstFile, SstSection};
use eddyline_env::spawn;
use eddyline_types::TableId;
use eddyline_types::key::KeyRange;
use futures::future::{BoxFuture, MaybeDone, maybe_done};
use futures::{FutureExt, StreamExt};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_util::task::AbortOnDropHandle;

/// Batches in flight per run.
const WINDOW_BATCHES: usize = 16;
const MIN_BATCH_BYTES: usize = 64 << 10;
const MAX_BATCH_BYTES: usize = 2 << 20;
/// Batches that stay after the scan has reached them, because the next page of a paged scan may
/// start in the previous one.
const HELD_BATCHES: usize = 2;
const CONCURRENT_OPENS: usize = 32;

/// Keeps prefetching between the pages of a scan, also across snapshots. All pages must have the
/// same table, columns and end.
#[derive(Clone, Default)]
pub struct ReadAhead(pub(crate) Arc<parking_lot::Mutex<Vec<Arc<RunPrefetcher>>>>);

impl std::fmt::Debug for ReadAhead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ReadAhead")
    }
}

/// What a scan is going to read.
pub(crate) struct PrefetchPlan {
    pub table: TableId,
    /// Ascending.
    pub ranges: Vec<KeyRange>,
    pub columns: Option<Vec<usize>>,
    /// No run is prefetched beyond this many rows.
    pub max_rows: usize,
    /// The runs that share the scan's memory.
    pub runs: usize,
    /// As in [`crate::source::FileChain`].
    pub row_groups: Option<Vec<ScanCondition>>,
}

/// Blocks of one file that are fetched together.
struct BlockBatch {
    /// The position in the run.
    file: usize,
    numbers: Arc<[usize]>,
    blocks: MaybeDone<BoxFuture<'static, Option<Vec<EncodedBlock>>>>,
    _memory: Option<OwnedSemaphorePermit>,
}

pub(crate) struct RunPrefetcher {
    files: Vec<Arc<SstFile>>,
    /// Batches ahead of the scan, and those that it has reached.
    batches: tokio::sync::Mutex<(mpsc::Receiver<BlockBatch>, VecDeque<BlockBatch>)>,
    _planner: AbortOnDropHandle<Option<()>>,
}

impl RunPrefetcher {
    /// Starts prefetching sorted, disjoint files.
    pub(crate) fn start(plan: &Arc<PrefetchPlan>, files: Vec<Arc<SstFile>>) -> Arc<Self> {
        let (sender, receiver) = mpsc::channel(WINDOW_BATCHES);
        let planner = AbortOnDropHandle::new(spawn::task(
            "prefetch-plan",
            plan.clone().run(files.clone(), sender),
        ));
        Arc::new(RunPrefetcher {
            files,
            batches: (receiver, VecDeque::new()).into(),
            _planner: planner,
        })
    }

    /// Whether these are its last files.
    pub(crate) fn ends_with(&self, files: &[Arc<SstFile>]) -> bool {
        files.len() <= self.files.len()
            && files.iter().rev().zip(self.files.iter().rev()).all(|(a, b)| Arc::ptr_eq(a, b))
    }

    pub(crate) fn position(&self, file: &Arc<SstFile>) -> Option<usize> {
        self.files.iter().position(|own| Arc::ptr_eq(own, file))
    }

    /// Waits for a block of the file at a position, and gives up the earlier ones. `None`: it was
    /// not prefetched.
    pub(crate) async fn block(&self, file: usize, number: usize) -> Option<EncodedBlock> {
        let (ahead, held) = &mut *self.batches.lock().await;
        while held
            .back()
            .is_none_or(|last| (last.file, last.numbers.last()) < (file, Some(&number)))
        {
            held.push_back(ahead.recv().await?);
            if held.len() > HELD_BATCHES {
                held.pop_front();
            }
        }
        let mut of_file = held.iter_mut().filter(|batch| batch.file == file);
        let (at, blocks) = of_file.find_map(|batch| {
            Some((batch.numbers.binary_search(&number).ok()?, &mut batch.blocks))
        })?;
        (&mut *blocks).await;
        Pin::new(blocks).output_mut()?.as_ref()?.get(at).cloned()
    }
}

impl PrefetchPlan {
    fn uncached_blocks(
        &self,
        file: &SstFile,
        section: &SstSection,
        (low, high): &KeyRange,
    ) -> Vec<usize> {
        let mut left = section.blocks_in(low, high);
        let (MIN_SCAN_BLOCKS.., Some(conditions), Some(columns)) =
            (left.len(), &self.row_groups, &self.columns)
        else {
            return left.filter(|number| !file.is_block_cached(section, *number)).collect();
        };
        let mut numbers = Vec::new();
        while !left.is_empty() {
            let group = RowGroup::of(file, section, left.start);
            if !group.is_cached(columns) {
                numbers.extend(group.candidates(&left, conditions));
            }
            left.start = group.blocks.end;
        }
        numbers
    }

    async fn run(
        self: Arc<Self>,
        files: Vec<Arc<SstFile>>,
        batches: mpsc::Sender<BlockBatch>,
    ) -> Option<()> {
        let table = self.table;
        let mut rows = 0;
        // Spawned, because the scan waits for the same sections while this task is blocked on the
        // window.
        let open = move |file: Arc<SstFile>| {
            AbortOnDropHandle::new(spawn::task("prefetch-open", async move {
                Some((file.section(table).await.ok()??, file))
            }))
        };
        // A single range reads its files from end to end, so there is time to open the next ones.
        let ahead = if self.ranges.len() == 1 { CONCURRENT_OPENS / 8 } else { CONCURRENT_OPENS };
        let mut opened = futures::stream::iter(files).map(open).buffered(ahead).enumerate().boxed();
        while rows < self.max_rows
            && let Some((position, opened)) = opened.next().await
        {
            let (section, file) = opened.ok()??;
            let mut numbers: Vec<usize> = self
                .ranges
                .iter()
                .flat_map(|range| self.uncached_blocks(&file, &section, range))
                .collect();
            numbers.dedup();
            let is_within_limit = |number: &&usize| {
                let block_rows = section.index.blocks[**number].rows as usize;
                rows += block_rows;
                // The scan may start at the end of its first block.
                rows.saturating_sub(2 * block_rows) < self.max_rows
            };
            numbers.truncate(numbers.iter().take_while(is_within_limit).count());
            // The block cache takes only whole blocks.
            let with_wide = section.has_wide(self.columns.as_deref())
                || numbers.len() <= crate::source::KEEP_BLOCKS;
            // Two scans fit into the budget.
            let limit = (file.context.prefetch.total_bytes / (2 * WINDOW_BATCHES * self.runs))
                .clamp(MIN_BATCH_BYTES, MAX_BATCH_BYTES);
            let mut first = 0;
            let mut bytes = 0;
            for at in 0..numbers.len() {
                bytes += section.block_bytes(numbers[at], with_wide);
                if numbers
                    .get(at + 1)
                    .is_none_or(|next| bytes + section.block_bytes(*next, with_wide) > limit)
                {
                    let slot = batches.reserve().await.ok()?;
                    slot.send(BlockBatch::start(
                        position,
                        file.clone(),
                        section.clone(),
                        numbers[first..=at].into(),
                        with_wide,
                    ));
                    (first, bytes) = (at + 1, 0);
                }
            }
        }
        Some(())
    }
}

impl BlockBatch {
    /// Without free memory, the batch is fetched only when the scan reaches it.
    fn start(
        position: usize,
        file: Arc<SstFile>,
        section: Arc<SstSection>,
        numbers: Arc<[usize]>,
        with_wide: bool,
    ) -> Self {
        let bytes: usize =
            numbers.iter().map(|number| section.block_bytes(*number, with_wide)).sum();
        let memory = file
            .context
            .prefetch
            .free_bytes
            .clone()
            .try_acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX))
            .ok();
        let wanted = numbers.clone();
        let mut fetch = async move { file.fetch(&section, &wanted, with_wide).await.ok() }.boxed();
        if memory.is_some() {
            fetch = AbortOnDropHandle::new(spawn::task("prefetch", fetch))
                .map(|fetched| fetched.ok()?)
                .boxed();
        }
        BlockBatch { file: position, numbers, blocks: maybe_done(fetch), _memory: memory }
    }
}
