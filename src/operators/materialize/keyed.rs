//! Keyed: the plan proves that at most one row per key is left when an epoch is consolidated.
//!
//! Chunks are forwarded at once and buffered until the barrier. They are then consolidated, and
//! each key gets a new row, a tombstone or no write. Several rows for one key mean a planner bug
//! and fail the job. No stored state is read.

use crate::spilling::{DivisibleInput, SuspendedEpoch};
use crate::state::consolidation::{ConsolidatedChunk, ConsolidatedRow};
use crate::state::write::StateTable;
use crate::{OpContext, Operator, OperatorStep, StateRows};
use arrow::array::{Array, BinaryArray, BooleanArray, UInt32Array};
use arrow::compute;
use eddyline_protocol::TableWrite;
use eddyline_protocol::{Barrier, BarrierKind, TableDesc};
use eddyline_types::chunk::take_rows;
use eddyline_types::{Chunk, Error, Result};

/// Buffered rows that trigger consolidation within an epoch, so that memory is proportional to the
/// number of changed keys.
const CONSOLIDATE_ROWS: usize = 1 << 20;

/// Materializes a stream with a unique key.
pub struct KeyedMaterializer {
    table: StateTable,
    pending: Option<Chunk>,
    epoch: Vec<Chunk>,
    epoch_rows: usize,
    limit: usize,
}

impl KeyedMaterializer {
    /// A writer of the given table.
    pub fn new(desc: TableDesc) -> Result<Self> {
        Ok(KeyedMaterializer {
            table: StateTable::new(desc)?,
            pending: None,
            epoch: Vec::new(),
            epoch_rows: 0,
            limit: CONSOLIDATE_ROWS,
        })
    }

    fn net(&mut self) -> Result<ConsolidatedChunk> {
        self.epoch_rows = 0;
        ConsolidatedChunk::of(&self.table, &self.table.desc.schema, std::mem::take(&mut self.epoch))
    }

    fn consolidate(&mut self) -> Result<()> {
        let net = self.net()?;
        let picks = UInt32Array::from_iter_values(net.order.iter().map(|l| l.row));
        let batch = take_rows(net.rows.batch(), &picks)?;
        let chunk = Chunk::compacted(batch, net.order.iter().map(|l| l.weight).collect())?;
        self.epoch_rows = chunk.num_rows();
        // Back off if consolidation removed few rows.
        self.limit = (self.epoch_rows * 2).max(CONSOLIDATE_ROWS);
        self.epoch.push(chunk);
        Ok(())
    }

    /// One put or tombstone per key that has changed.
    fn write(&mut self) -> Result<Option<TableWrite>> {
        if self.epoch.is_empty() {
            return Ok(None);
        }
        let ConsolidatedChunk { rows, keys, order } = self.net()?;
        let mut picks: Vec<u32> = Vec::with_capacity(order.len());
        let mut deleted: Vec<bool> = Vec::with_capacity(order.len());
        for ConsolidatedRow { row, weight, repeats: same } in order {
            let put = weight > 0;
            if put && (weight > 1 || same && deleted.last() == Some(&false)) {
                return Err(self.not_unique(&rows, row));
            }
            match (same, put) {
                (true, true) => {
                    *picks.last_mut().expect("a row with this key was picked") = row;
                    *deleted.last_mut().expect("a row with this key was picked") = false;
                }
                (true, false) => {}
                (false, _) => {
                    picks.push(row);
                    deleted.push(!put);
                }
            }
        }
        if picks.is_empty() {
            return Ok(None);
        }
        let picks = UInt32Array::from(picks);
        let keys = compute::take(&keys, &picks, None)?
            .as_any()
            .downcast_ref::<BinaryArray>()
            .expect("take keeps the type")
            .clone();
        let batch = take_rows(rows.batch(), &picks)?;
        let batch = self.table.batch(batch.columns().to_vec(), picks.len())?;
        let tombstones = deleted.contains(&true).then(|| BooleanArray::from(deleted));
        Ok(Some(TableWrite { table: self.table.desc.id, keys, rows: batch, tombstones }))
    }

    fn not_unique(&self, rows: &Chunk, row: u32) -> Error {
        let row = crate::row_errors::row_json(rows.batch(), row as usize).unwrap_or_default();
        Error::internal(format!(
            "table {} would hold more than one row of a key",
            self.table.desc.name
        ))
        .with_detail(row)
    }
}

impl Operator for KeyedMaterializer {
    fn push(&mut self, _port: usize, chunk: Chunk, _cx: &mut OpContext) -> Result<()> {
        self.epoch_rows += chunk.num_rows();
        self.epoch.push(chunk.clone());
        self.pending = Some(chunk);
        Ok(())
    }

    fn is_next_step_long(&self) -> bool {
        self.epoch_rows > self.limit
    }

    fn step(&mut self, _cx: &mut OpContext) -> Result<OperatorStep> {
        if self.is_next_step_long() {
            self.consolidate()?;
        }
        Ok(match self.pending.take() {
            Some(chunk) if !chunk.is_empty() => OperatorStep::Emit(chunk),
            Some(_) | None => OperatorStep::Done,
        })
    }

    fn supply(&mut self, rows: StateRows, _cx: &mut OpContext) -> Result<()> {
        Err(Error::internal(format!(
            "table {} was loaded and its writer keeps no state",
            rows.table
        )))
    }

    fn barrier(&mut self, barrier: &Barrier, cx: &mut OpContext) -> Result<()> {
        if barrier.kind != BarrierKind::Initial {
            cx.writes.extend(self.write()?);
            self.limit = CONSOLIDATE_ROWS;
        }
        Ok(())
    }

    fn divisible(&mut self) -> Option<&mut dyn DivisibleInput> {
        Some(self)
    }

    fn memory_bytes(&self) -> usize {
        /// What sorting the epoch adds for each row, at least.
        const SORT_BYTES: usize = 32;
        self.epoch.iter().map(Chunk::size_bytes).sum::<usize>() + self.epoch_rows * SORT_BYTES
    }
}

impl DivisibleInput for KeyedMaterializer {
    fn part_keys(&self, _port: usize, chunk: &Chunk) -> Result<Option<BinaryArray>> {
        self.table.keys(chunk.batch().columns(), chunk.num_rows()).map(Some)
    }

    fn suspend(&mut self) -> Result<SuspendedEpoch> {
        self.epoch_rows = 0;
        Ok(SuspendedEpoch { forwards_input: true, ..SuspendedEpoch::returning(0, &mut self.epoch) })
    }
}
