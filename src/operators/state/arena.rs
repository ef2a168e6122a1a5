//! Rows by number: columnar values, a weight and a chain link per row. Numbers of removed rows are
//! used again.
//!
//! An arena knows which rows changed since the last checkpoint. A removed row keeps its values
//! until then, because its table key is needed for the tombstone.

use super::column::{ArenaColumn, NIL, keep_fixed};
use super::write::StateTable;
use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::datatypes::Schema;
use eddyline_protocol::TableWrite;
use eddyline_types::Result;
use std::sync::Arc;

/// The row is in its table.
const PERSISTED: u8 = 1;
/// The row is in the list of changes.
const CHANGED: u8 = 2;
/// The row exists (its weight is not 0).
const LIVE: u8 = 4;
/// The row is live, but stands for the deletion of a stored one.
const TOMBSTONE: u8 = 8;
/// Only its table has some of its values.
const PARTIAL: u8 = 16;

/// Columnar row storage with change tracking.
#[derive(Debug)]
pub struct RowArena {
    columns: Vec<ArenaColumn>,
    weights: Vec<i64>,
    flags: Vec<u8>,
    free: Vec<u32>,
    changed: Vec<u32>,
    live: usize,
}

/// What a checkpoint has to write.
#[derive(Debug, Default)]
pub struct ArenaChanges {
    /// Row numbers.
    pub rows: Vec<u32>,
    /// Whether each is to be removed from the table.
    pub deleted: Vec<bool>,
}

impl RowArena {
    /// An empty arena for rows of a schema.
    pub fn new(schema: &Schema) -> Result<Self> {
        let columns = schema
            .fields()
            .iter()
            .map(|f| ArenaColumn::new(f.data_type().clone()))
            .collect::<Result<_>>()?;
        Ok(RowArena {
            columns,
            weights: Vec::new(),
            flags: Vec::new(),
            free: Vec::new(),
            changed: Vec::new(),
            live: 0,
        })
    }

    /// The number of live rows.
    pub fn live(&self) -> usize {
        self.live
    }

    /// All row numbers are below this.
    pub fn capacity(&self) -> usize {
        self.weights.len()
    }

    /// Whether the row exists.
    pub fn is_live(&self, row: u32) -> bool {
        self.flags[row as usize] & LIVE != 0
    }

    /// Weight of a row.
    #[inline]
    pub fn weight(&self, row: u32) -> i64 {
        self.weights[row as usize]
    }

    /// Weights of all row numbers.
    pub fn weights(&self) -> &[i64] {
        &self.weights
    }

    /// Adds rows with their weights (`None`: 1 each); their numbers are put into `rows`.
    /// `persisted`: they come from the table.
    pub fn insert(
        &mut self,
        columns: &[ArrayRef],
        weights: Option<&[i64]>,
        count: usize,
        persisted: bool,
        rows: &mut Vec<u32>,
    ) -> Result<()> {
        rows.clear();
        let reuse = self.free.len().min(count);
        rows.extend(self.free.drain(self.free.len() - reuse..));
        let start = self.weights.len();
        rows.extend((start..start + count - reuse).map(|r| r as u32));
        let size = start + count - reuse;
        assert!(size < NIL as usize, "an arena holds less than 2^32 rows");
        self.weights.resize(size, 0);
        self.flags.resize(size, 0);
        for (column, array) in self.columns.iter_mut().zip(columns) {
            column.put(array, rows, size)?;
        }
        let flags = LIVE | if persisted { PERSISTED } else { CHANGED };
        for (i, row) in rows.iter().enumerate() {
            self.weights[*row as usize] = weights.map_or(1, |w| w[i]);
            self.flags[*row as usize] = flags;
        }
        if !persisted {
            self.changed.extend_from_slice(rows);
        }
        self.live += count;
        Ok(())
    }

    /// Undoes the insertion of a row from the last `insert`.
    pub fn forget(&mut self, row: u32) {
        self.weights[row as usize] = 0;
        self.flags[row as usize] &= !LIVE;
        self.live -= 1;
    }

    /// The same for a row that equals an earlier one, which stands for it from now on, also in the
    /// table.
    pub fn forget_copy(&mut self, row: u32, earlier: u32) {
        if self.flags[row as usize] & PERSISTED == 0 {
            return self.forget(row);
        }
        self.flags[earlier as usize] |= PERSISTED;
        self.evict(row);
    }

    /// Frees an unchanged row, which stays in the table.
    pub fn evict(&mut self, row: u32) {
        self.forget(row);
        self.flags[row as usize] = 0;
        self.columns.iter_mut().for_each(|column| column.clear(row));
        self.free.push(row);
    }

    /// Changes a row's weight; 0 removes the row (its values stay until the next checkpoint).
    pub fn set_weight(&mut self, row: u32, weight: i64) {
        let flags = &mut self.flags[row as usize];
        if weight == 0 && *flags & LIVE != 0 {
            *flags &= !LIVE;
            self.live -= 1;
        }
        if *flags & CHANGED == 0 {
            *flags |= CHANGED;
            self.changed.push(row);
        }
        self.weights[row as usize] = weight;
    }

    /// Makes the next checkpoint delete the key of a new row. The row must be evicted afterwards.
    pub fn mark_tombstone(&mut self, row: u32) {
        self.flags[row as usize] |= TOMBSTONE;
    }

    /// Whether a column's values can be [left to the table](Self::drop_values).
    pub fn can_drop(&self, column: usize) -> bool {
        self.columns[column].is_blob()
    }

    /// Frees some values of those rows that their table has. They are empty from then on, so such a
    /// row may only be removed.
    pub fn drop_values(&mut self, columns: &[usize], rows: &[u32]) {
        for row in rows {
            if self.flags[*row as usize] == LIVE | PERSISTED {
                self.flags[*row as usize] |= PARTIAL;
                columns.iter().for_each(|column| self.columns[*column].clear(*row));
            }
        }
        columns.iter().for_each(|column| self.columns[*column].compact());
    }

    /// Whether values of a row were dropped.
    pub fn is_partial(&self, row: u32) -> bool {
        self.flags[row as usize] & PARTIAL != 0
    }

    /// The rows that have changed since the last checkpoint, removed ones included.
    pub fn changed(&self) -> &[u32] {
        &self.changed
    }

    /// How many rows to gather at a time, up to `most`.
    pub fn batch_rows(&self, most: usize) -> usize {
        let row_bytes = self.memory_bytes() / self.capacity().max(1);
        (eddyline_expr::memory::batch_bytes() / row_bytes.max(1)).clamp(1, most)
    }

    /// Whether two rows are equal in all columns.
    pub fn equal(&self, a: u32, b: u32) -> bool {
        self.columns.iter().all(|c| c.equal(a, b))
    }

    /// One column of the given rows; `NIL` gives NULL.
    pub fn gather(&self, column: usize, rows: &[u32]) -> Result<ArrayRef> {
        self.columns[column].gather(rows)
    }

    /// Like `gather`, with the weights as an additional last column.
    pub fn gather_weighted(&self, column: usize, rows: &[u32]) -> Result<ArrayRef> {
        match self.columns.get(column) {
            Some(column) => column.gather(rows),
            None => {
                Ok(Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| self.weight(*row)))))
            }
        }
    }

    /// All columns of the given rows.
    pub fn gather_all(&self, rows: &[u32]) -> Result<Vec<ArrayRef>> {
        self.columns.iter().map(|c| c.gather(rows)).collect()
    }

    /// The writes of all changes since the last checkpoint. Their strings replace the arena's own,
    /// so that memory holds them once.
    pub fn checkpoint(&mut self, table: &StateTable) -> Result<Vec<TableWrite>> {
        let changes = self.changes();
        let writes = table.write_rows(&changes.rows, &changes.deleted, &|column, rows| {
            self.gather_weighted(column, rows)
        })?;
        for (write, rows) in writes.iter().filter(|(write, _)| write.tombstones.is_none()) {
            self.columns
                .iter_mut()
                .zip(write.rows.columns())
                .for_each(|(column, written)| column.share(written, rows));
        }
        self.checkpointed();
        Ok(writes.into_iter().map(|(write, _)| write).collect())
    }

    /// What changed since the last checkpoint: rows to put and rows to remove. Call `checkpointed`
    /// after writing them.
    pub fn changes(&self) -> ArenaChanges {
        let mut changes = ArenaChanges::default();
        for row in &self.changed {
            let flags = self.flags[*row as usize];
            if flags & (LIVE | PERSISTED) != 0 {
                changes.rows.push(*row);
                changes.deleted.push(flags & (LIVE | TOMBSTONE) != LIVE);
            }
        }
        changes
    }

    /// The changes are written: removed rows' numbers become free.
    pub fn checkpointed(&mut self) {
        for row in self.changed.drain(..) {
            let flags = &mut self.flags[row as usize];
            if *flags & LIVE != 0 {
                *flags = LIVE | PERSISTED;
            } else {
                *flags = 0;
                self.columns.iter_mut().for_each(|c| c.clear(row));
                self.free.push(row);
            }
        }
        self.columns.iter_mut().for_each(ArenaColumn::compact);
    }

    /// Evicts all rows except `kept`, which are renumbered 0, 1, ... in order. Requires that
    /// nothing has changed since the last checkpoint.
    pub fn keep(&mut self, kept: &[u32]) {
        self.columns.iter_mut().for_each(|column| column.keep(kept));
        keep_fixed(&mut self.weights, kept);
        keep_fixed(&mut self.flags, kept);
        (self.free, self.changed, self.live) = (Vec::new(), Vec::new(), kept.len());
    }

    /// The numbers of all live rows.
    pub fn live_rows(&self) -> Vec<u32> {
        (0..self.capacity() as u32).filter(|r| self.is_live(*r)).collect()
    }

    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        let columns: usize = self.columns.iter().map(ArenaColumn::memory_bytes).sum();
        columns
            + self.weights.capacity() * 8
            + self.flags.capacity()
            + (self.free.capacity() + self.changed.capacity()) * 4
    }
}

/// A batch's weights column, split off: the columns before it, and the weights.
pub fn split_weights(batch: &RecordBatch) -> Result<(Vec<ArrayRef>, Vec<i64>)> {
    use arrow::array::AsArray;
    let mut columns = batch.columns().to_vec();
    let weights = columns
        .pop()
        .ok_or_else(|| eddyline_types::Error::internal("a state row has no weight column"))?;
    let weights = weights
        .as_primitive_opt::<arrow::datatypes::Int64Type>()
        .ok_or_else(|| eddyline_types::Error::internal("a weight column is not int64"))?;
    Ok((columns, weights.values().to_vec()))
}
