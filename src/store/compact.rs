//! Executes a compaction: merges the task's files, table by table, into new ones.
//!
//! Runs on a blocking thread, with a few blocks per input and one output file in memory. It is throttled to a fraction of one core
//! unless there are many sorted runs, when read amplification costs more than throttling saves.

use crate::block::SortedBlock;
use crate::compaction_tracker::{CompactionRecord, FileSetSize};
use crate::levels::OpenVersion;
use crate::merge::MergeOptions;
use crate::picker::CompactionTask;
use crate::source::{BlockSource, FileChain, MergeReader};
use crate::sst::read::SstFile;
use crate::sst::write::SstBuilder;
use crate::store::StoreInner;
use crate::upload::{SstOptions, send};
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use eddyline_env::clock;
use eddyline_protocol::fence::SstOrigin;
use eddyline_protocol::{SstInfo, VersionDelta};
use eddyline_types::{Epoch, Error, Result, TableId};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;

/// Rows that the merge gathers at once.
const MERGE_ROWS: usize = 4096;
/// Blocks of the first request of an input.
const READ_BLOCKS: usize = 16;
/// Blocks that all inputs together read ahead.
const AHEAD_BLOCKS: usize = 256;
const CONCURRENT_OPENS: usize = 16;
/// The fraction of one core that a throttled compaction uses.
const CPU_SHARE: f64 = 0.5;
/// With more sorted runs than this, compaction is not throttled.
const URGENT_RUNS: usize = 24;

/// Runs a task; the delta is to be committed.
pub(crate) async fn run(inner: &StoreInner, levels: Arc<OpenVersion>, task: CompactionTask) -> Result<VersionDelta> {
    let start = clock::now();
    let (level, input) = (task.level, FileSetSize::of(task.merged.iter().flatten().map(AsRef::as_ref)));
    let removed = task.deleted.iter().chain(&task.moved).chain(task.merged.iter().flatten());
    let mut delta = VersionDelta { removed: removed.map(|f| f.object.clone()).collect(), ..VersionDelta::default() };
    let history = inner.history.left(&task, &levels.version);
    delta.history = history.iter().map(|(table, first)| (*table, *first)).collect();
    delta.added.extend(task.moved.iter().map(|f| (task.level, f.as_ref().clone())));
    if !task.merged.is_empty() {
        let writer = SstOrigin::Compaction(levels.version.id);
        // Compacted files take most point reads, each of which decodes a whole block.
        let sizes = crate::upload::SstOptions { block_bytes: inner.sizes().block_bytes / 2, ..inner.sizes() };
        let (closing, hurry) = (inner.closing.clone(), inner.compactions.is_full_requested());
        let first_keys = inner.history.first_keys();
        let files = inner
            .put_files(
                writer,
                |_, _| None,
                move |files| async move {
                    {
                        let merge = CompactionJob::new(&levels, task, history, sizes, hurry, closing)?;
                        CompactionJob { first_keys, ..merge }.run(&files).await
                    }
                },
            )
            .await?;
        let (output, duration) = (FileSetSize::of(&files), clock::now().duration_since(start));
        metrics::counter!("eddyline_store_compaction_read_bytes_total").increment(input.bytes);
        metrics::counter!("eddyline_store_compaction_written_bytes_total").increment(output.bytes);
        inner.compactions.record(CompactionRecord { finished_ms: clock::unix_millis(), duration, level, input, output });
        delta.added.extend(files.into_iter().map(|f| (level, f)));
    }
    metrics::histogram!("eddyline_store_compaction_seconds").record(clock::now().duration_since(start).as_secs_f64());
    Ok(delta)
}

/// A task with its files open.
struct CompactionJob {
    /// Files of each table, by run from the newest to the oldest.
    tables: BTreeMap<TableId, Vec<VecDeque<Arc<SstFile>>>>,
    task: CompactionTask,
    /// The oldest readable epoch after this compaction, for tables that retain history.
    history: BTreeMap<TableId, Epoch>,
    /// The first retained key of tables whose old rows expire.
    first_keys: Arc<BTreeMap<TableId, Vec<u8>>>,
    sizes: SstOptions,
    urgent: bool,
    closing: Arc<AtomicBool>,
}

impl CompactionJob {
    fn new(
        levels: &OpenVersion,
        task: CompactionTask,
        history: BTreeMap<TableId, Epoch>,
        sizes: SstOptions,
        hurry: bool,
        closing: Arc<AtomicBool>,
    ) -> Result<Self> {
        let mut tables: BTreeMap<TableId, Vec<VecDeque<Arc<SstFile>>>> = BTreeMap::new();
        for run in &task.merged {
            let mut chains: BTreeMap<TableId, Vec<(&[u8], Arc<SstFile>)>> = BTreeMap::new();
            for info in run {
                let file = levels
                    .file(&info.object)
                    .ok_or_else(|| Error::internal(format!("object \"{}\" is not in the version", info.object)))?;
                for table in &info.tables {
                    chains.entry(table.table).or_default().push((&table.first_key, file.clone()));
                }
            }
            for (table, mut chain) in chains {
                chain.sort_by(|a, b| a.0.cmp(b.0));
                tables.entry(table).or_default().push(chain.into_iter().map(|(_, file)| file).collect());
            }
        }
        for dropped in &levels.version.dropped {
            tables.remove(dropped);
        }
        let runs =
            levels.version.levels.iter().enumerate().map(|(l, files)| if l == 0 { files.len() } else { usize::from(!files.is_empty()) });
        Ok(CompactionJob {
            tables,
            urgent: hurry || runs.sum::<usize>() > URGENT_RUNS,
            task,
            history,
            first_keys: Arc::default(),
            sizes,
            closing,
        })
    }

    async fn run(self, files: &mpsc::Sender<(Bytes, SstInfo)>) -> Result<()> {
        // Opening a small file reads all of it.
        let inputs: BTreeMap<&str, &Arc<SstFile>> =
            self.tables.values().flatten().flatten().map(|file| (&*file.info.object, file)).collect();
        let inputs: Vec<&Arc<SstFile>> = inputs.into_values().collect();
        for files in inputs.chunks(CONCURRENT_OPENS) {
            futures::future::try_join_all(files.iter().map(|file| file.footer())).await?;
        }
        let mut output = CompactionOutput { builder: SstBuilder::new(self.sizes)?, sizes: self.sizes, files, table: None };
        for (table, chains) in &self.tables {
            self.table(*table, chains, &mut output).await?;
        }
        output.end().await
    }

    async fn table(&self, table: TableId, chains: &[VecDeque<Arc<SstFile>>], output: &mut CompactionOutput<'_>) -> Result<()> {
        let (schema, epoch, prefix) = self.shape(table, chains).await?;
        let range = (self.first_keys.get(&table).map_or(Bound::Unbounded, |key| Bound::Included(key.clone())), Bound::Unbounded);
        let max_ahead = (AHEAD_BLOCKS / chains.len().max(1)).max(2);
        let source = |files: &VecDeque<Arc<SstFile>>| {
            BlockSource::Files(Box::new(FileChain {
                table,
                files: files.clone(),
                range: range.clone(),
                columns: None,
                schema: Some(schema.clone()),
                reverse: false,
                ahead: READ_BLOCKS.min(max_ahead),
                max_ahead,
                keep: 0,
                ready: VecDeque::new(),
                current: None,
            }))
        };
        let options = MergeOptions {
            visible: Epoch::MAX,
            range: range.clone(),
            keep_tombstones: self.older_has(table),
            reverse: false,
            keys: true,
            batch_rows: MERGE_ROWS,
            slice_rows: 1 << 16,
            epoch,
            history: self.history.get(&table).copied(),
        };
        let mut reader = MergeReader::new(chains.iter().map(source).collect(), options);
        let mut cuts = self.cuts(table);
        output.start(table, &schema, prefix)?;
        let mut worked = clock::now();
        while let Some(block) = reader.next().await? {
            // Stop during shutdown: further reads would need the runtime's timer.
            if self.closing.load(Ordering::Relaxed) {
                return Err(Error::cancelled("the compaction was cancelled"));
            }
            output.add(block, &mut cuts).await?;
            if !self.urgent {
                let rest = clock::now().duration_since(worked).mul_f64(1.0 / CPU_SHARE - 1.0);
                if rest > Duration::from_millis(2) {
                    clock::sleep_blocking(rest);
                    worked = clock::now();
                }
            }
        }
        Ok(())
    }

    /// The table's columns, the newest epoch among its rows, and the bytes of keys that a filter of its files covers. All rows get the epoch: it is
    /// committed, so nobody reads below it, and rows that were written later are newer.
    async fn shape(&self, table: TableId, chains: &[VecDeque<Arc<SstFile>>]) -> Result<(SchemaRef, Epoch, Option<usize>)> {
        let (mut schema, mut epoch, mut prefix): (Option<SchemaRef>, _, _) = (None, Epoch::ZERO, None);
        for file in chains.iter().flatten() {
            if let Some(section) = file.section(table).await? {
                epoch = section.index.blocks.iter().map(|b| b.epochs.1).fold(epoch, Epoch::max);
                prefix = prefix.or(section.prefix.as_ref().map(|(bytes, _)| *bytes));
                // Columns may have been added; the newest files have them all.
                if schema.as_ref().is_none_or(|s| s.fields().len() < section.schema.fields().len()) {
                    schema = Some(section.schema.clone());
                }
            }
        }
        let schema = schema.ok_or_else(|| Error::corruption(format!("table {table} is missing from the files that the version lists")))?;
        Ok((schema, epoch, prefix))
    }

    /// Whether files older than the task's may hold rows that a tombstone of the table must hide.
    fn older_has(&self, table: TableId) -> bool {
        let parts = |f: &Arc<SstInfo>| {
            f.tables.iter().filter(|t| t.table == table).map(|t| (t.first_key.clone(), t.last_key.clone())).collect::<Vec<_>>()
        };
        let merged: Vec<_> = self.task.merged.iter().flatten().flat_map(parts).collect();
        let meets = |(first, last): &(Vec<u8>, Vec<u8>)| merged.iter().any(|(f, l)| f <= last && first <= l);
        self.task.older.iter().flat_map(parts).any(|range| meets(&range))
    }

    /// Where files must end: the first keys of files that stay in or move to the output's level.
    fn cuts(&self, table: TableId) -> VecDeque<Vec<u8>> {
        let beside = self.task.beside.iter().chain(&self.task.moved).flat_map(|f| &f.tables);
        let mut cuts: Vec<Vec<u8>> = beside.filter(|t| t.table == table).map(|t| t.first_key.clone()).collect();
        cuts.sort();
        cuts.into()
    }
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
        // An output file may span a neighbouring file in table order, but not within one table's keys.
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
