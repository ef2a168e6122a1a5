//! Encodes and sorts rows by key for writes to state tables.

use arrow::array::{
    ArrayRef, BinaryArray, BooleanArray, RecordBatch, RecordBatchOptions, UInt32Array,
};
use eddyline_protocol::TableDesc;
use eddyline_protocol::TableWrite;
use eddyline_types::chunk::take_rows;
use eddyline_types::key::{KeyOrder, key_order, take_keys};
use eddyline_types::{Error, Result, TableKeyCodec};

/// A state table that an operator writes.
#[derive(Debug)]
pub struct StateTable {
    /// The table's schema and key.
    pub desc: TableDesc,
    /// Encodes its keys.
    pub codec: TableKeyCodec,
    key_columns: Vec<usize>,
}

/// Rows per batch of a large write.
const WRITE_BATCH_ROWS: usize = 1 << 15;

impl StateTable {
    /// The table of a descriptor.
    pub fn new(desc: TableDesc) -> Result<Self> {
        let codec = desc.key_codec()?;
        let key_columns = desc.key_columns();
        Ok(StateTable { desc, codec, key_columns })
    }

    /// Table keys of rows that have the table's columns in their first positions.
    pub fn keys(&self, columns: &[ArrayRef], rows: usize) -> Result<BinaryArray> {
        let key_columns: Vec<ArrayRef> =
            self.key_columns.iter().map(|c| columns[*c].clone()).collect();
        self.codec.encode(&key_columns, rows)
    }

    /// A batch of the table's columns.
    pub fn batch(&self, columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        Ok(RecordBatch::try_new_with_options(self.desc.schema.clone(), columns, &options)?)
    }

    /// A write of rows in any order. `deleted` says which are removed. Of several rows with one key
    /// a put wins over a delete; two puts of one key are an error: the plan's key is not unique.
    pub fn write(&self, columns: Vec<ArrayRef>, deleted: &[bool]) -> Result<Option<TableWrite>> {
        let rows = deleted.len();
        if rows == 0 {
            return Ok(None);
        }
        let keys = self.keys(&columns, rows)?;
        let order = UInt32Array::from(self.distinct_keys(key_order(&keys), deleted)?);
        let keys = take_keys(&keys, &order)?;
        let batch = take_rows(&self.batch(columns, rows)?, &order)?;
        let tombstones = order.values().iter().any(|i| deleted[*i as usize]).then(|| {
            BooleanArray::from_iter(order.values().iter().map(|i| Some(deleted[*i as usize])))
        });
        Ok(Some(TableWrite { table: self.desc.id, keys, rows: batch, tombstones }))
    }

    /// Writes rows given by number, in key order and in batches, copying each row once. `gather`
    /// returns one table column for some rows.
    /// `deleted` is as in [`StateTable::write`]. Each batch comes with the numbers of its rows.
    pub fn write_rows(
        &self,
        rows: &[u32],
        deleted: &[bool],
        gather: &dyn Fn(usize, &[u32]) -> Result<ArrayRef>,
    ) -> Result<Vec<(TableWrite, Vec<u32>)>> {
        let key_columns: Vec<ArrayRef> =
            self.key_columns.iter().map(|c| gather(*c, rows)).collect::<Result<_>>()?;
        let keys = self.codec.encode(&key_columns, rows.len())?;
        let order = self.distinct_keys(key_order(&keys), deleted)?;
        let write = |piece: &[u32]| {
            let picked: Vec<u32> = piece.iter().map(|i| rows[*i as usize]).collect();
            let columns = (0..self.desc.schema.fields().len())
                .map(|c| gather(c, &picked))
                .collect::<Result<_>>()?;
            let gone = |i: &u32| deleted[*i as usize];
            let tombstones = piece
                .iter()
                .any(gone)
                .then(|| piece.iter().map(|i| Some(gone(i))).collect::<BooleanArray>());
            let keys = take_keys(&keys, &UInt32Array::from(piece.to_vec()))?;
            Ok((
                TableWrite {
                    table: self.desc.id,
                    keys,
                    rows: self.batch(columns, piece.len())?,
                    tombstones,
                },
                picked,
            ))
        };
        order.chunks(WRITE_BATCH_ROWS).map(write).collect()
    }

    /// One row per key.
    fn distinct_keys(&self, order: KeyOrder, deleted: &[bool]) -> Result<Vec<u32>> {
        if order.repeats.is_none() {
            return Ok(order.rows);
        }
        let mut kept: Vec<u32> = Vec::with_capacity(order.rows.len());
        for (i, row) in order.rows.iter().enumerate() {
            match kept.last_mut() {
                Some(last) if order.repeats(i) => {
                    match (deleted[*last as usize], deleted[*row as usize]) {
                        (_, true) => {}
                        (true, false) => *last = *row,
                        (false, false) => {
                            return Err(Error::internal(format!(
                                "table {} would get two rows with one key",
                                self.desc.name
                            )));
                        }
                    }
                }
                Some(_) | None => kept.push(*row),
            }
        }
        Ok(kept)
    }
}
