//! A private table in temporary files.

use super::{SpillTarget, on_blocking_thread};
use crate::block::{self, BlockEpochs, SortedBlock};
use crate::buffer::{TableBuffer, TableBuffers};
use crate::snapshot::StoreSnapshot;
use crate::spilled_runs::{MERGE_ROWS, SpilledRun, SpilledRuns, merge, merge_as};
use crate::store::Store;
use crate::upload::memory_sources;
use arrow::array::{Array, AsArray, BinaryArray, BooleanArray, RecordBatch, UInt32Array};
use arrow::compute::{concat, interleave};
use arrow::datatypes::SchemaRef;
use eddyline_protocol::TableWrite;
use eddyline_types::chunk::slice_bytes;
use eddyline_types::key::{key_order, take_keys};
use eddyline_types::{Epoch, Result, TableId};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Numbers the runs of all private tables, above any epoch of stored rows.
static NEXT_EPOCH: AtomicU64 = AtomicU64::new(u64::MAX - (1 << 48));
/// Bytes of sorted rows that are gathered at once.
const GATHER_BYTES: usize = 512 << 10;

/// Rows with their keys, in any order.
pub struct KeyedRows {
    pub keys: BinaryArray,
    pub rows: RecordBatch,
    pub are_tombstones: bool,
}

/// The last row that was added for each key. A clone is a snapshot, and the files go with the last
/// one.
#[derive(Clone)]
pub struct SpilledRows {
    target: SpillTarget,
    pub(crate) runs: SpilledRuns,
    /// The epoch of each addition.
    additions: Vec<Epoch>,
}

impl std::fmt::Debug for SpilledRows {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} spilled runs", self.runs.0.len())
    }
}

impl SpilledRows {
    /// `table`: the stored table that these rows overlay, if any.
    pub fn new(store: &Store, table: Option<TableId>, schema: SchemaRef) -> Self {
        let target =
            SpillTarget { store: store.clone(), table: table.unwrap_or(TableId(u32::MAX)), schema };
        SpilledRows { target, runs: SpilledRuns::default(), additions: Vec::new() }
    }

    pub fn store(&self) -> &Store {
        &self.target.store
    }

    /// Appends columns.
    pub fn widen(&mut self, schema: SchemaRef) {
        self.target.schema = schema;
    }

    /// Grows with every addition, also across clones.
    pub fn epoch(&self) -> Epoch {
        self.runs.0.last().map_or(Epoch::ZERO, |run| run.epoch)
    }

    /// Whether this is the snapshot with that [`SpilledRows::epoch`], or has grown from it.
    pub fn includes(&self, epoch: Epoch) -> bool {
        self.additions.binary_search(&epoch).is_ok()
    }

    /// Sorts rows and writes them as one run.
    pub fn add(&mut self, batches: Vec<KeyedRows>) -> BoxFuture<'_, Result<()>> {
        if batches.iter().all(|batch| batch.keys.is_empty()) {
            return Box::pin(async { Ok(()) });
        }
        let target = self.target.clone();
        self.add_run(Box::pin(async move { write_sorted(&target, batches) }))
    }

    /// Writes rows that are sorted already as one run. No key is in two of the writes.
    pub fn add_writes(&mut self, writes: Vec<TableWrite>) -> BoxFuture<'_, Result<()>> {
        let (target, epoch) = (self.target.clone(), next_epoch());
        self.add_run(Box::pin(async move {
            let writes = writes.into_iter().filter(|write| !write.keys.is_empty());
            let blocks = writes.map(|write| SortedBlock::of_write(write, epoch).map(Arc::new));
            let rows = merge(memory_sources(blocks.collect::<Result<_>>()?), epoch, true);
            target.write(&target.store.temporary_file()?, rows, epoch).await
        }))
    }

    fn add_run(
        &mut self,
        run: BoxFuture<'static, Result<SpilledRun>>,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let SpilledRows { target, mut runs, .. } = self.clone();
            let write = async move {
                runs.push(run.await?);
                runs.compact(&target).await.map(|()| runs)
            };
            self.runs = on_blocking_thread(write).await?;
            self.additions.push(self.epoch());
            Ok(())
        })
    }

    /// Puts the rows into the shared buffer of the table that they overlay, as [`Store::write`]
    /// does. They stay in a temporary file.
    pub fn publish(self, epoch: Epoch) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let SpilledRows { target, runs, .. } = self;
            let (store, table) = (target.store.clone(), target.table);
            let write = async move {
                let rows = merge_as(runs.sources(table, &target.schema), Epoch::MAX, epoch, true);
                target.write(&target.store.temporary_file()?, rows, epoch).await
            };
            let run = on_blocking_thread(write).await?;
            if run.parts.is_empty() {
                return Ok(());
            }
            store.with_buffer(|buffer| buffer.write_large(table, run))
        })
    }

    /// The rows and tombstones in key order: at least those that were added after an
    /// [`SpilledRows::epoch`].
    pub fn read_since(&self, epoch: Epoch) -> BoxStream<'static, Result<TableWrite>> {
        let table = self.target.table;
        let runs =
            SpilledRuns(self.runs.0.iter().filter(|run| run.epoch > epoch).cloned().collect());
        let reader = merge(runs.sources(table, &self.target.schema), Epoch::MAX, true);
        Box::pin(futures::stream::try_unfold(reader, move |mut reader| async move {
            let Some(SortedBlock { keys, rows, tombstones, .. }) = reader.next().await? else {
                return Ok(None);
            };
            tokio::task::yield_now().await;
            Ok(Some((
                TableWrite {
                    table,
                    keys,
                    rows,
                    tombstones: tombstones.map(|bits| BooleanArray::new(bits, None)),
                },
                reader,
            )))
        }))
    }

    /// See [`StoreSnapshot::get_prefixes`]. Only for rows that overlay no table.
    pub async fn get_prefixes(
        &self,
        prefixes: &BinaryArray,
        max_blocks: usize,
    ) -> Result<Option<RecordBatch>> {
        let SpillTarget { store, table, schema } = &self.target;
        let mut snapshot = StoreSnapshot { buffers: TableBuffers::new(), ..store.snapshot() };
        snapshot.tables.insert(*table, schema.clone());
        snapshot.buffers.insert(
            *table,
            Arc::new(TableBuffer { spilled: self.runs.clone(), ..TableBuffer::default() }),
        );
        snapshot.get_prefixes(*table, Epoch::MAX, prefixes, max_blocks).await
    }
}

fn next_epoch() -> Epoch {
    Epoch(NEXT_EPOCH.fetch_add(1, Ordering::Relaxed))
}

fn write_sorted(target: &SpillTarget, batches: Vec<KeyedRows>) -> Result<SpilledRun> {
    let epoch = next_epoch();
    let keys = concat(&batches.iter().map(|batch| &batch.keys as &dyn Array).collect::<Vec<_>>())?;
    let order = key_order(keys.as_binary());
    let is_last = |at: &usize| at + 1 == keys.len() || !order.repeats(at + 1);
    let kept: Vec<u32> = (0..keys.len()).filter(is_last).map(|at| order.rows[at]).collect();
    let places: Vec<(u32, u32)> = batches
        .iter()
        .zip(0..)
        .flat_map(|(batch, number)| (0..batch.keys.len() as u32).map(move |row| (number, row)))
        .collect();
    let row_bytes =
        batches.iter().map(|batch| slice_bytes(&batch.rows)).sum::<usize>() / keys.len();
    let has_tombstones = batches.iter().any(|batch| batch.are_tombstones);
    let mut writer = target.writer(&target.store.temporary_file()?);
    for rows in kept.chunks((GATHER_BYTES / row_bytes.max(1)).clamp(1, MERGE_ROWS)) {
        let picked: Vec<(usize, usize)> = rows
            .iter()
            .map(|row| places[*row as usize])
            .map(|(batch, row)| (batch as usize, row as usize))
            .collect();
        let gather = |column| {
            interleave(
                &batches.iter().map(|batch| batch.rows.column(column).as_ref()).collect::<Vec<_>>(),
                &picked,
            )
        };
        let columns = (0..target.schema.fields().len()).map(gather).collect::<Result<_, _>>()?;
        writer.add(SortedBlock {
            keys: take_keys(keys.as_binary(), &UInt32Array::from(rows.to_vec()))?,
            epochs: BlockEpochs::Same(epoch),
            tombstones: has_tombstones
                .then(|| picked.iter().map(|(batch, _)| batches[*batch].are_tombstones).collect()),
            rows: block::batch(target.schema.clone(), columns, rows.len())?,
        })?;
    }
    writer.finish(epoch)
}

impl StoreSnapshot {
    /// Makes scans, gets and prefix reads see these rows above the stored ones. The snapshot is then
    /// for their table only.
    pub fn set_overlay(&mut self, rows: SpilledRows) {
        self.overlay = Some(Arc::new(rows.runs));
    }
}
