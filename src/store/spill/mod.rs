//! Uncommitted rows in temporary files, as sorted runs in the SST format.
//!
//! [`rows`] holds what a transaction has written, and [`buffer`] what its commit makes the
//! operators write.

mod buffer;
pub(crate) mod rows;

use crate::block::SortedBlock;
use crate::levels::{FilePart, TableRun};
use crate::merge::MergeOptions;
use crate::source::{BlockSource, FileChain, MergeReader};
use crate::sst::read::SstFile;
use crate::sst::write::SstBuilder;
use crate::store::Store;
use crate::upload::SstOptions;
use arrow::datatypes::SchemaRef;
use eddyline_env::spawn;
use eddyline_objects::TemporaryFile;
use eddyline_types::{Epoch, Error, Result, TableId};
use std::ops::Bound::Unbounded;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Runs of one size class that are merged, if keys are looked up in them.
const PROBED_FAN_IN: usize = 8;
/// The same if they are only read in order.
const SCANNED_FAN_IN: usize = 128;
/// Blocks that all inputs of a merge together read ahead.
const AHEAD_BLOCKS: usize = 256;
/// A merge holds the index and filter of one SST for each input.
const SST_BYTES: usize = 1 << 20;
const MERGE_ROWS: usize = 4096;

/// Sorted, disjoint SSTs of one table.
#[derive(Clone)]
pub(crate) struct SpilledRun {
    pub parts: Arc<[FilePart]>,
    /// Of its newest rows.
    pub epoch: Epoch,
    /// The number of spills that it holds.
    spills: usize,
    /// It was read since the last spill.
    is_probed: Arc<AtomicBool>,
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
    fn push(&mut self, run: SpilledRun) {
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

    /// Merges the newest runs while enough of them are of one size class.
    async fn compact(&mut self, target: &SpillTarget) -> Result<()> {
        let is_probed =
            self.0.first().is_some_and(|run| run.is_probed.swap(false, Ordering::Relaxed));
        let fan_in = if is_probed { PROBED_FAN_IN } else { SCANNED_FAN_IN };
        let class = |run: &SpilledRun| run.spills.ilog(fan_in);
        while let Some(newest) = self.0.last().cloned() {
            let count = self.0.iter().rev().take_while(|run| class(run) <= class(&newest)).count();
            if count < fan_in {
                break;
            }
            let inputs = SpilledRuns(self.0.split_off(self.0.len() - count));
            let reader = merge(inputs.sources(target.table, &target.schema), newest.epoch, true);
            let run = target.write(&target.store.temporary_file()?, reader, newest.epoch).await?;
            self.push(SpilledRun { spills: inputs.0.iter().map(|run| run.spills).sum(), ..run });
        }
        Ok(())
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
    let options = MergeOptions {
        visible: epoch,
        range: (Unbounded, Unbounded),
        keep_tombstones,
        reverse: false,
        keys: true,
        batch_rows: MERGE_ROWS,
        slice_rows: 1 << 16,
        epoch,
        history: None,
    };
    MergeReader::new(sources, options)
}

/// The table that runs are written for.
#[derive(Clone)]
struct SpillTarget {
    store: Store,
    table: TableId,
    schema: SchemaRef,
}

impl SpillTarget {
    async fn write(
        &self,
        file: &Arc<TemporaryFile>,
        mut rows: MergeReader,
        epoch: Epoch,
    ) -> Result<SpilledRun> {
        let mut writer = self.writer(file);
        while let Some(block) = rows.next().await? {
            writer.add(block)?;
        }
        writer.finish(epoch)
    }

    fn writer(&self, file: &Arc<TemporaryFile>) -> RunWriter<'_> {
        RunWriter { target: self, file: file.clone(), builder: None, parts: Vec::new() }
    }
}

/// Writes ascending blocks as one run. It blocks its thread.
struct RunWriter<'a> {
    target: &'a SpillTarget,
    file: Arc<TemporaryFile>,
    builder: Option<SstBuilder>,
    parts: Vec<FilePart>,
}

impl RunWriter<'_> {
    fn add(&mut self, block: SortedBlock) -> Result<()> {
        let SpillTarget { store: Store { inner }, table, schema } = self.target;
        if inner.closing.load(Ordering::Relaxed) {
            return Err(Error::cancelled("the store was closed"));
        }
        let builder = match &mut self.builder {
            Some(builder) => builder,
            none => {
                // Whole rows are read, so column groups would only add reads.
                let builder = none.insert(SstBuilder::with_room(
                    SstOptions { format: 2, ..inner.sizes() },
                    SST_BYTES / 2 * 3,
                )?);
                builder.start_table(*table, schema, inner.prefix_bytes(*table))?;
                builder
            }
        };
        builder.add(block)?;
        if builder.size() >= SST_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        if let Some(builder) = self.builder.take()
            && let Some((bytes, info)) = builder.finish("temporary file".to_owned())?
        {
            let file = SstFile::new(Arc::new(info), self.target.store.inner.context.clone());
            self.parts.push(FilePart::whole(
                file.spilled_to(self.file.clone(), self.file.append(&bytes)?),
            ));
        }
        Ok(())
    }

    fn finish(mut self, epoch: Epoch) -> Result<SpilledRun> {
        self.flush()?;
        Ok(SpilledRun { parts: self.parts.into(), epoch, spills: 1, is_probed: Arc::default() })
    }
}

impl Store {
    fn temporary_file(&self) -> Result<Arc<TemporaryFile>> {
        TemporaryFile::create(&self.inner.config.spill_folder)
    }

    /// The size from which the rows of a transaction go to temporary files.
    pub fn spill_bytes(&self) -> usize {
        // Lets tests spill a few rows.
        if eddyline_env::failpoint::hit("store.spill_early") {
            256
        } else {
            self.inner.config.spill_bytes
        }
    }
}

async fn on_blocking_thread<T: Send + 'static>(
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    spawn::computing(work)
        .await
        .unwrap_or_else(|error| Err(Error::internal(format!("a spill ended: {error}"))))
}
