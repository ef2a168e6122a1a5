//! Uncommitted rows in temporary files, as sorted runs in the SST format.
//!
//! [`rows`] holds what a transaction has written, and [`buffer`] what its commit makes the
//! operators write.

mod buffer;
pub(crate) mod rows;

use crate::block::SortedBlock;
use crate::levels::FilePart;
use crate::source::MergeReader;
use crate::spilled_runs::{SpilledRun, SpilledRuns, merge};
use crate::sst::read::SstFile;
use crate::sst::write::{SstBuilder, SstOptions};
use crate::store::Store;
use arrow::datatypes::SchemaRef;
use eddyline_env::spawn;
use eddyline_objects::TemporaryFile;
use eddyline_types::{Epoch, Error, Result, TableId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A merge holds the index and filter of one SST for each input.
const SST_BYTES: usize = 1 << 20;
const RESERVED_DISK_BYTES: u64 = 256 << 20;

/// The table that runs are written for.
#[derive(Clone)]
pub(crate) struct SpillTarget {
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

    /// Fails while the disk of the temporary files is nearly full. The meta log may be on it too.
    pub fn check_spill_room(&self) -> Result<()> {
        TemporaryFile::check_room(&self.inner.config.spill_folder, RESERVED_DISK_BYTES)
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

/// Runs of one size class that are merged, if keys are looked up in them.
const PROBED_FAN_IN: usize = 8;

/// The same if they are only read in order.
const SCANNED_FAN_IN: usize = 128;

impl SpilledRuns {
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
}
